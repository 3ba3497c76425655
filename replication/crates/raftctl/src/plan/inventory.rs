//! The inventory, what its machines have answered, and the checks that every playbook needs.

use anyhow::{Context, Result, bail, ensure};
use raft_replica::admin::ServerList;
use raft_replica::{Config, Pid, Role};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::survey::Survey;

/// A line of the inventory, as the operator has typed it, and the output of its machine.
#[derive(Deserialize)]
pub struct Line {
    host: String,
    url: String,
    pid: Value,
    voter: Value,
    /// The output of `tasks/describe.yml`, unless the machine takes no part in the run.
    survey: Option<String>,
    /// The output of `inspect --json`, once a restore has stopped the server.
    #[serde(default)]
    log: String,
}

/// An inventory in which each machine has a pid of its own, which is that of its data directory.
pub struct Inventory {
    pub servers: Vec<Machine>,
    pub retired: Vec<Machine>,
}

pub struct Machine {
    pub host: String,
    /// The url of its server, in the form in which the cluster lists it.
    pub url: String,
    pub pid: Pid,
    pub is_voter: bool,
    /// `None` if the machine takes no part in the run, because of `--limit` or a failure.
    pub state: Option<State>,
    pub log: String,
}

/// What `tasks/describe.yml` has found on a machine. The default describes a new machine.
#[derive(Default, Deserialize)]
pub struct State {
    /// The release that is selected.
    #[serde(deserialize_with = "ProgramHash::deserialize_or_empty")]
    pub release: Option<ProgramHash>,
    /// The releases that came to the machine before that one, separated by spaces.
    earlier_releases: String,
    /// The public key, or an empty string.
    pub key: String,
    has_identity: bool,
    /// Whether a restore keeps the server from starting.
    pub is_held: bool,
    /// Whether systemd runs the server, or keeps restarting it.
    pub is_started: bool,
    /// `None` if the machine has no working `raftctl`.
    pub server: Option<Survey>,
}

/// The name of a release on the machines. It has only hexadecimal digits, so it is safe in a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ProgramHash(String);

impl Inventory {
    pub fn new(servers: Vec<Line>, retired: Vec<Line>) -> Result<Self> {
        let servers = servers.into_iter().map(Machine::new).collect::<Result<_>>()?;
        let retired = retired.into_iter().map(Machine::new).collect::<Result<_>>()?;
        let inventory = Self { servers, retired };
        inventory.require_distinct_lines()?;
        inventory.require_own_directories()?;
        Ok(inventory)
    }

    pub fn all(&self) -> impl Iterator<Item = &Machine> {
        self.servers.iter().chain(&self.retired)
    }

    /// Returns the machines that take part in the run.
    pub fn present(&self) -> impl Iterator<Item = (&Machine, &State)> {
        self.servers.iter().filter_map(|machine| Some((machine, machine.state.as_ref()?)))
    }

    /// Returns the names of the machines that take part, and that meet a condition.
    pub fn hosts(&self, condition: impl Fn(&Machine, &State) -> bool) -> Vec<String> {
        let matching = self.present().filter(|(machine, state)| condition(machine, state));
        matching.map(|(machine, _)| machine.host.clone()).collect()
    }

    /// Returns the pids that are to vote, whether their machines take part in the run or not.
    pub fn voters(&self) -> Vec<Pid> {
        let voters = self.servers.iter().filter(|machine| machine.is_voter);
        voters.map(|machine| machine.pid).collect()
    }

    /// Returns the names of the machines under `servers` that take no part in the run.
    pub fn absent(&self) -> Vec<&str> {
        let absent = self.servers.iter().filter(|machine| machine.state.is_none());
        absent.map(|machine| machine.host.as_str()).collect()
    }

    /// Returns the cluster's list of servers, or `None` if no server has a leader. Fails if the
    /// machines belong to two clusters that both serve.
    pub fn agreed_list(&self) -> Result<Option<&ServerList>> {
        let mut lists =
            self.present().filter_map(|(machine, state)| Some((&machine.host, state.list()?)));
        let Some((first, list)) = lists.next() else { return Ok(None) };
        if let Some((other, _)) = lists.find(|&(_, other_list)| other_list != list) {
            bail!(
                "{first} and {other} disagree about the members; check their addresses in \
                 inventory.yml, and stop any server that has missed a restore"
            );
        }
        Ok(Some(list))
    }

    /// Returns the lists from which the servers' addresses are known: those of the servers that
    /// have a leader, or else the configuration files of the servers that have data.
    pub fn known_lists(&self) -> Vec<&ServerList> {
        let lists: Vec<_> = self.present().filter_map(|(_, state)| state.list()).collect();
        if !lists.is_empty() {
            return lists;
        }
        let with_data = self.present().filter(|(_, state)| state.has_data());
        with_data.filter_map(|(_, state)| state.server.as_ref()?.configured.as_ref()).collect()
    }

    /// Returns the url at which the cluster knows a machine's server, if that is not the machine's.
    /// A configuration file can be outdated, so one list that agrees with the inventory is enough.
    pub fn other_url(&self, machine: &Machine) -> Option<&str> {
        let lists = self.known_lists().into_iter();
        let entries = lists.filter_map(|list| list.servers.get(&machine.pid));
        let urls: Vec<&str> = entries.map(|server| server.url.as_str()).collect();
        if urls.contains(&machine.url.as_str()) {
            return None;
        }
        urls.first().copied()
    }

    fn require_distinct_lines(&self) -> Result<()> {
        for (position, machine) in self.all().enumerate() {
            let Machine { host, pid, .. } = machine;
            for earlier in self.all().take(position) {
                ensure!(
                    earlier.host != *host,
                    "inventory.yml has {host} under both `servers` and `retired`; delete one line"
                );
                ensure!(
                    earlier.pid != *pid,
                    "inventory.yml gives the pid {pid} to both {} and {host}; each machine needs \
                     a pid of its own",
                    earlier.host
                );
            }
        }
        Ok(())
    }

    fn require_own_directories(&self) -> Result<()> {
        for (Machine { host, pid, .. }, state) in self.present() {
            // A retired machine has lost its key but not its data, and may return with another pid.
            if state.key.is_empty() {
                continue;
            }
            let Some(owner) = state.server.as_ref().and_then(|server| server.pid) else { continue };
            ensure!(
                owner == *pid,
                "inventory.yml gives {host} the pid {pid}, but its data directory belongs to \
                 server {owner}; correct inventory.yml"
            );
        }
        Ok(())
    }
}

impl Machine {
    fn new(line: Line) -> Result<Self> {
        let Line { host, url, pid, voter, survey, log } = line;
        let Ok(pid) = Pid::deserialize(&pid) else {
            bail!("inventory.yml must give {host} a number as its `pid`, as in {{pid: 1}}");
        };
        let Some(is_voter) = voter.as_bool() else {
            bail!("`voter` of {host} in inventory.yml must be true or false");
        };
        let url = normalize(pid, &url);
        let url = url.with_context(|| format!("the line of {host} in inventory.yml is invalid"))?;
        let state = survey.as_deref().map(serde_json::from_str).transpose();
        let state = state.with_context(|| nonsense_from(&host))?;
        Ok(Self { host, url, pid, is_voter, state, log })
    }
}

impl State {
    /// Returns whether the data directory belongs to a cluster. A server that still waits to join
    /// has an identity too.
    pub fn has_data(&self) -> bool {
        self.has_identity && self.role() != Some(Role::Joining)
    }

    pub fn role(&self) -> Option<Role> {
        self.server.as_ref()?.role
    }

    /// Returns the cluster's list of servers, if this server has a leader.
    pub fn list(&self) -> Option<&ServerList> {
        self.server.as_ref()?.list.as_ref()
    }

    pub fn runs_later_release_than(&self, release: &ProgramHash) -> bool {
        self.earlier_releases.split(' ').any(|name| name == release.0)
    }
}

impl ProgramHash {
    fn deserialize_or_empty<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.is_empty() {
            return Ok(None);
        }
        Self::try_from(text).map(Some).map_err(serde::de::Error::custom)
    }
}

impl TryFrom<String> for ProgramHash {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        let is_hash = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        ensure!(is_hash, "{text:?} is not the hash of a release");
        Ok(Self(text))
    }
}

/// Describes the error of an answer that no healthy machine gives.
pub fn nonsense_from(host: &str) -> String {
    format!("the answer of {host} makes no sense; leave that machine out with --limit '!{host}'")
}

/// Returns a url in the form in which the cluster lists it.
fn normalize(pid: Pid, url: &str) -> Result<String> {
    let config = json!({"object": {"total": 1, "Servers": [{"mypid": pid, "url": url}]}});
    let config: Config = config.to_string().parse()?;
    let list = ServerList::try_from(&config)?;
    Ok(list.servers[&pid].url.clone())
}
