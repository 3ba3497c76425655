//! `config`: writes a list of servers as a configuration file.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use raft_keygen::{ConfigFile, object_with_field};
use raft_replica::admin::{Client, ListedServer, ServerList, voter_field};
use raft_replica::{Config, Pid, PublicKey};
use serde_json::{Value, json};

use crate::change;
use crate::output::{Outcome, servers, warn};

pub fn print(client: &Client, path: Option<&Path>) -> Result<Outcome> {
    let file = path.map(ConfigFile::read).transpose()?;
    let list = change::server_list(client)?;
    let text = render(&list, file.as_ref())?;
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
/// `info` are copied from `file` if it is given, but the list decides who is a voter.
pub fn render(list: &ServerList, file: Option<&ConfigFile>) -> Result<String> {
    let mut head = format!(r#""total": {}"#, list.servers.len());
    if let Some(name) = &list.cluster {
        head.push_str(&format!(r#", "cluster": {}"#, json!(name)));
    }
    let mut lines = Vec::new();
    for (&pid, server) in &list.servers {
        lines.push(render_server(pid, server, file)?);
    }
    let lines = lines.join(",\n    ");
    Ok(format!("{{\"object\": {{{head}, \"Servers\": [\n    {lines}]}}}}"))
}

fn render_server(pid: Pid, server: &ListedServer, file: Option<&ConfigFile>) -> Result<String> {
    let mut fields = vec![format!(r#""mypid": {pid}"#), format!(r#""url": {}"#, json!(server.url))];
    if !server.keys.is_empty() {
        let earlier = file.map(|file| file.config().public_keys(pid)).unwrap_or_default();
        fields.push(format!(r#""public_key": {}"#, render_keys(&server.keys, earlier)));
    }
    if let Some(listen) = file.and_then(|file| file.field(pid, "listen")) {
        fields.push(format!(r#""listen": {listen}"#));
    }
    let info = file.and_then(|file| file.field(pid, "info"));
    if let Some(info) = info_with_role(pid, info, server)? {
        fields.push(format!(r#""info": {info}"#));
    }
    Ok(format!("{{{}}}", fields.join(", ")))
}

/// Returns the JSON of an `info` whose field `voter` gives a server its listed role. An `info` that
/// already does so stays as it is. A voter needs no such field, and therefore no `info`.
pub fn info_with_role(
    pid: Pid,
    info: Option<&str>,
    server: &ListedServer,
) -> Result<Option<String>> {
    let is_voter = stated_role(pid, info)?.unwrap_or(true);
    if is_voter == server.voter {
        return Ok(info.map(str::to_owned));
    }
    let edited = object_with_field(info.unwrap_or("{}"), "voter", &server.voter.to_string());
    let edited = edited.with_context(|| {
        format!(r#"server {pid} is a learner, so its `info` must be an object that can hold `"voter": false`"#)
    })?;
    Ok(Some(edited))
}

/// Returns the field `voter` in the JSON of an `info`, if there is one.
pub fn stated_role(pid: Pid, info: Option<&str>) -> Result<Option<bool>> {
    let info: Option<Value> = info.map(serde_json::from_str).transpose()?;
    Ok(voter_field(pid, info.as_ref())?)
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
