//! `member`: changes one server in the cluster's list, and in a configuration file.
//!
//! The edit of the file is checked first, and saved only after the cluster commits the list, so a
//! refused change leaves the file untouched. If the command is interrupted between the commit and
//! the save, running it again edits the file. Only the save locks the file's folder, so other
//! commands can edit the file while this one waits for the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use raft_keygen::{ConfigFile, quote, this_program};
use raft_replica::admin::{ListedServer, ServerList};
use raft_replica::{Config, Pid};
use serde_json::json;

use crate::args::{Args, Change, Member, wrong_use};
use crate::output::{Outcome, note, warn};
use crate::{change, config};

pub fn run(args: &Args, member: &Member) -> Result<Outcome> {
    let Member { change, config: path, no_wait, file_only, dry_run } = member;
    if *file_only {
        let path = path.as_deref().ok_or_else(|| wrong_use("--file-only needs --config <FILE>"))?;
        return change_file_only(change, path);
    }
    let client = args.client()?;
    let base = change::server_list(&client)?;
    let list = changed(&base, change)?;
    let text = config::render(&list, None)?;
    if let Some(path) = path {
        edit(&mut ConfigFile::read(path)?, change, &list)?;
    } else if change.info().is_some() {
        warn("the cluster does not store `info`, so --info has no effect without --config");
    }
    let plan = change::plan(&client, &text)?;
    if *dry_run {
        return Ok(change::describe_dry_run(&plan));
    }
    note(change::describe(&plan));

    if *no_wait {
        change::begin(&client, &base, &text)?;
        save_file(args, member, &list)?;
    } else if matches!(change, Change::Add { .. }) {
        // Save the file before waiting. The change completes only after the new server has started,
        // and that server needs the updated file in order to start.
        change::begin(&client, &base, &text)?;
        save_file(args, member, &list)?;
        change::complete(args, &list, &text, &plan)?;
    } else {
        // Begin the change and wait for it in a single request. If we talk to a leader that is
        // being removed, it would not answer a second request.
        change::complete(args, &base, &text, &plan)?;
        save_file(args, member, &list)?;
    }

    let mut text = describe("The cluster", change.pid(), &list);
    if *no_wait {
        text.push_str(" `raftctl status` shows whether the change is complete.");
    }
    Ok(Outcome::new(text, json!({"steps": change::steps_to_json(&plan)})))
}

fn change_file_only(change: &Change, path: &Path) -> Result<Outcome> {
    let list = ConfigFile::update(path, |file| {
        let base = ServerList::try_from(file.config())?;
        let list = changed(&base, change)?;
        edit(file, change, &list)?;
        Ok(list)
    })?;
    let text = describe(&path.display().to_string(), change.pid(), &list);
    Ok(Outcome::new(text, json!({"steps": []})))
}

/// Returns `base` with `change` applied. If `base` already reflects the change, it is returned as
/// it is, which makes the command safe to repeat.
fn changed(base: &ServerList, change: &Change) -> Result<ServerList> {
    let pid = change.pid();
    let mut list = base.clone();
    match change {
        Change::Add { url, learner, key, .. } => {
            let keys = key.iter().map(ToString::to_string).collect();
            list.servers.insert(pid, ListedServer { url: url.clone(), keys, voter: !learner });
        }
        Change::Remove { .. } => {
            list.servers.remove(&pid);
            ensure!(!list.servers.is_empty(), "server {pid} is the only one, so it must stay");
        }
        Change::Promote { .. } => listed(&mut list, pid)?.voter = true,
        Change::Update { url, add_key, key, .. } => {
            let server = listed(&mut list, pid)?;
            if let Some(url) = url {
                server.url.clone_from(url);
            }
            if let Some(key) = add_key {
                server.keys.insert(key.to_string());
            }
            if let Some(key) = key {
                server.keys = BTreeSet::from([key.to_string()]);
            }
        }
    }
    if let Some(is_voter) = config::stated_role(pid, change.info())? {
        ensure!(
            is_voter == listed(&mut list, pid)?.voter,
            "--info cannot change the role of server {pid}; use `member add --learner`, `member \
             promote` or `reconfigure`"
        );
    }
    // Render the list and parse it again. This validates the list, and normalizes its urls for the
    // comparison below.
    let config = config::render(&list, None)?.parse::<Config>();
    let config = config.context("the new list of servers would be invalid")?;
    let list = ServerList::try_from(&config)?;
    if matches!(change, Change::Add { .. }) && base.servers.contains_key(&pid) && list != *base {
        bail!(
            "server {pid} is listed already, with another url, key or role; choose another pid, or use \
             `member update` or `member promote`"
        );
    }
    Ok(list)
}

fn listed(list: &mut ServerList, pid: Pid) -> Result<&mut ListedServer> {
    let server = list.servers.get_mut(&pid);
    server.with_context(|| format!("server {pid} is not listed; `member add` adds it"))
}

/// Applies the change to the file given with `--config`, if any, and saves it. The file is read
/// afresh, because someone may have edited it while the membership change was running.
fn save_file(args: &Args, member: &Member, list: &ServerList) -> Result<()> {
    let Some(path) = &member.config else { return Ok(()) };
    let advice = "the cluster has the new list, but the file was not updated; repeat the command";
    let config =
        ConfigFile::update(path, |file| edit(file, &member.change, list)).context(advice)?;
    if ServerList::try_from(&config)? != *list {
        // Either side may be the outdated one, so only the operator can decide which must change.
        warn(format_args!(
            "{} differs from the cluster's list; `{} -d {} reconfigure {} --dry-run` shows how",
            path.display(),
            this_program(),
            quote(args.directory()?),
            quote(path),
        ));
    }
    Ok(())
}

/// Makes the change in the file's text in memory, with the values from `list`, and returns the
/// resulting configuration. Fields that already match are left untouched.
fn edit(file: &mut ConfigFile<'_>, change: &Change, list: &ServerList) -> Result<Config> {
    let pid = change.pid();
    let in_file = ServerList::try_from(file.config())?;
    ensure!(
        in_file.cluster == list.cluster,
        "{} has another cluster name than the running cluster; check --config and -d",
        file.path().display()
    );
    let old = in_file.servers.get(&pid);
    let Some(listed) = list.servers.get(&pid) else {
        if old.is_some() {
            file.remove_server(pid)?;
        }
        return file.edited_config();
    };
    let new = match old {
        Some(old) => with_named_fields(old, change, listed)?,
        None => {
            file.add_server(pid)?;
            listed.clone()
        }
    };
    if old.is_none_or(|old| old.url != new.url) {
        let url = change.url().unwrap_or(&new.url);
        file.set_field(pid, "url", &json!(url).to_string())?;
    }
    let has_other_keys = old.map_or(!new.keys.is_empty(), |old| old.keys != new.keys);
    if has_other_keys {
        let keys = config::render_keys(&new.keys, file.config().public_keys(pid));
        file.set_field(pid, "public_key", &keys)?;
    }
    let info = change.info().or(file.field(pid, "info"));
    if let Some(info) = config::info_with_role(pid, info, &new)? {
        file.set_field(pid, "info", &info)?;
    }
    file.edited_config()
}

/// Returns a server's entry in the file, with the fields that `change` names taken from `listed`.
///
/// The other fields must stay, because the file can be ahead of the cluster. Between
/// `keygen --retire` and `reconfigure`, for example, the cluster still lists the retired key.
fn with_named_fields(
    in_file: &ListedServer,
    change: &Change,
    listed: &ListedServer,
) -> Result<ListedServer> {
    let mut server = in_file.clone();
    match change {
        Change::Add { .. } | Change::Remove { .. } => {
            server.clone_from(listed);
            // An addition may be repeated after `keygen --replace` has added a second key.
            if in_file.keys.is_superset(&listed.keys) && !listed.keys.is_empty() {
                server.keys.clone_from(&in_file.keys);
            }
        }
        Change::Promote { .. } => server.voter = listed.voter,
        Change::Update { pid, url, add_key, key, info } => {
            if url.is_some() {
                server.url.clone_from(&listed.url);
            }
            if let Some(key) = add_key {
                server.keys.insert(key.to_string());
            }
            if key.is_some() {
                server.keys.clone_from(&listed.keys);
            }
            if config::stated_role(*pid, info.as_deref())?.is_some() {
                server.voter = listed.voter;
            }
        }
    }
    Ok(server)
}

fn describe(owner: &str, pid: Pid, list: &ServerList) -> String {
    let Some(server) = list.servers.get(&pid) else {
        return format!("{owner} does not list server {pid}.");
    };
    let role = if server.voter { "voter" } else { "learner" };
    format!("{owner} lists server {pid} as a {role} at {}.", server.url)
}

impl Change {
    fn pid(&self) -> Pid {
        match *self {
            Self::Add { pid, .. }
            | Self::Remove { pid }
            | Self::Promote { pid }
            | Self::Update { pid, .. } => pid,
        }
    }

    /// Returns the new url, as the operator spelled it.
    fn url(&self) -> Option<&str> {
        match self {
            Self::Add { url, .. } => Some(url),
            Self::Update { url, .. } => url.as_deref(),
            Self::Remove { .. } | Self::Promote { .. } => None,
        }
    }

    fn info(&self) -> Option<&str> {
        match self {
            Self::Add { info, .. } | Self::Update { info, .. } => info.as_deref(),
            Self::Remove { .. } | Self::Promote { .. } => None,
        }
    }
}
