//! `survey`: describes a server for [`plan`](crate::plan), whether it runs or not.

use std::path::Path;

use anyhow::Result;
use raft_replica::admin::{Client, ServerList};
use raft_replica::{Config, Pid, Role, backup};
use serde::{Deserialize, Serialize};

use crate::output::Outcome;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    /// The server that owns the data directory.
    pub pid: Option<Pid>,
    /// The role of the server, if it runs.
    pub role: Option<Role>,
    /// The voters that a running server knows of.
    pub voters: Vec<Pid>,
    /// The cluster's list of servers, if this server has a leader.
    pub list: Option<ServerList>,
    /// The list in the server's configuration file.
    pub configured: Option<ServerList>,
}

/// Leaves out whatever cannot be read, because the playbooks must be able to repair such a server.
pub fn run(client: &Client, directory: &Path, config: &Path) -> Result<Outcome> {
    let mut survey = Survey::default();
    if let Ok(pid) = backup::directory_pid(directory) {
        survey.pid = pid;
    }
    if let Ok(config) = Config::load(config) {
        survey.configured = ServerList::try_from(&config).ok();
    }
    if let Ok(status) = client.status() {
        let voters = status.members.iter().filter(|member| member.voter);
        survey.voters = voters.map(|member| member.pid).collect();
        survey.role = Some(status.role);
        // A server that has not joined would only wait for the timeout.
        if status.role != Role::Joining {
            survey.list = client.server_list().ok();
        }
    }
    let json = serde_json::to_value(survey)?;
    Ok(Outcome::new(json.to_string(), json))
}
