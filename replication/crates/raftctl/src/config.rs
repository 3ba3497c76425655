//! `config`: writes a list of servers as a configuration file.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use raft_keygen::ConfigFile;
use raft_replica::admin::{Client, ListedServer, ServerList};
use raft_replica::{Config, Pid, PublicKey};
use serde_json::json;

use crate::change;
use crate::output::{Outcome, servers, warn};

/// The fields of a server's entry that exist only in configuration files. The cluster does not
/// store them.
const LOCAL_FIELDS: [&str; 2] = ["listen", "info"];

pub fn print(client: &Client, path: Option<&Path>) -> Result<Outcome> {
    let file = path.map(ConfigFile::read).transpose()?;
    let list = change::server_list(client)?;
    let text = render(&list, file.as_ref());
    text.parse::<Config>().context("the cluster's list is not a valid configuration at present")?;
    if let Some(file) = &file {
        let mut missing: Vec<Pid> = list.servers.keys().copied().collect();
        missing.retain(|pid| !file.config().pids().contains(pid));
        if !missing.is_empty() {
            warn(format_args!("the file has no `info` or `listen` for {}", servers(&missing)));
        }
    }
    let json = serde_json::from_str(&text)?;
    Ok(Outcome::new(text, json))
}

/// Formats `list` as a configuration file, with one server on each line. The fields `listen` and
/// `info`, which the list lacks, are copied from `file` if it is given.
pub fn render(list: &ServerList, file: Option<&ConfigFile>) -> String {
    let mut head = format!(r#""total": {}"#, list.servers.len());
    if let Some(name) = &list.cluster {
        head.push_str(&format!(r#", "cluster": {}"#, json!(name)));
    }
    let mut lines = Vec::new();
    for (&pid, server) in &list.servers {
        lines.push(render_server(pid, server, file));
    }
    let lines = lines.join(",\n    ");
    format!("{{\"object\": {{{head}, \"Servers\": [\n    {lines}]}}}}")
}

fn render_server(pid: Pid, server: &ListedServer, file: Option<&ConfigFile>) -> String {
    let mut fields = vec![format!(r#""mypid": {pid}"#), format!(r#""url": {}"#, json!(server.url))];
    if !server.keys.is_empty() {
        let earlier = file.map(|file| file.config().public_keys(pid)).unwrap_or_default();
        fields.push(format!(r#""public_key": {}"#, render_keys(&server.keys, earlier)));
    }
    if !server.voter {
        fields.push(r#""voter": false"#.to_owned());
    }
    for name in LOCAL_FIELDS {
        if let Some(json) = file.and_then(|file| file.field(pid, name)) {
            fields.push(format!(r#""{name}": {json}"#));
        }
    }
    format!("{{{}}}", fields.join(", "))
}

/// Formats `keys` as the JSON value of the field `public_key`. `earlier` holds the keys that the
/// file listed so far. Those come first, in their old order, because `keygen --retire` assumes that
/// the first key is the old one.
pub fn render_keys(keys: &BTreeSet<String>, earlier: &[PublicKey]) -> String {
    let position = |key: &str| earlier.iter().position(|known| known.to_string() == key);
    let mut keys: Vec<&String> = keys.iter().collect();
    keys.sort_by_key(|key| position(key).unwrap_or(usize::MAX));
    match keys[..] {
        [only] => json!(only).to_string(),
        _ => json!(keys).to_string(),
    }
}
