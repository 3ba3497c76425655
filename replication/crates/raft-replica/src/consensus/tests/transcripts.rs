//! Runs the scripts in `consensus/transcripts/`, and compares their output. Its `README.md` explains them.
//!
//! The servers are those of the other tests, so the audit checks each step of a transcript too.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use goldenscript::{Command, Context};

use super::cluster::{Cluster, Content, Envelope, id, voters};
use super::disk::Job;
use super::notation::{self, View};
use crate::consensus::{Body, Raft};
use crate::id::Term;
use crate::timestamp::Timestamp;

/// Makes a test of each transcript.
macro_rules! transcripts {
    ($($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            let path = concat!("src/consensus/transcripts/", stringify!($name), ".txt");
            goldenscript::run(&mut Transcript::new(), path).unwrap();
        }
    )*};
}

transcripts![
    election,
    split_vote,
    pre_vote,
    log_repair,
    figure_8,
    reads,
    follower_read,
    membership_change,
    leadership_transfer,
    snapshot,
    rollback,
];

struct Transcript {
    cluster: Cluster,
    /// These servers reach only each other.
    partition: BTreeSet<u64>,
    /// The network loses the messages with entries of this term.
    lost_term: Option<Term>,
    /// The messages that the network holds back.
    delayed: Vec<Envelope>,
    output: String,
}

impl goldenscript::Runner for Transcript {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut numbers = Vec::new();
        for argument in &command.args {
            numbers.push(argument.to_string().parse::<u64>()?);
        }
        self.execute(&command.name, &numbers)?;
        Ok(std::mem::take(&mut self.output))
    }
}

impl Transcript {
    fn new() -> Self {
        Self {
            cluster: Cluster::without_members(0, 0),
            partition: BTreeSet::new(),
            lost_term: None,
            delayed: Vec::new(),
            output: String::new(),
        }
    }

    fn execute(&mut self, name: &str, numbers: &[u64]) -> Result<(), String> {
        match (name, numbers) {
            ("cluster", &[size]) => self.cluster = Cluster::new(size),
            ("cluster", &[size, empty]) => self.cluster = Cluster::with_seed(size, size + empty, 0),
            ("one_entry_per_message", []) => self.limit_messages(),
            ("status", []) => self.print_status(),

            ("timeout", &[server]) => self.tick(server, self.cluster.at(server).poll_timeout()),
            ("heartbeat", &[server]) => self.tick(server, self.cluster.config.heartbeat_interval()),
            ("wait", &[server, millis]) => self.tick(server, Duration::from_millis(millis)),

            ("campaign", &[server]) => self.act(server, Raft::campaign_now),
            ("propose", &[server]) => self.propose(server),
            ("read", &[server]) => self.observe(server, |cluster| _ = cluster.read(server)),
            ("voters", &[server, ref next @ ..]) => self.change_voters(server, next),
            ("transfer", &[server, to]) => {
                self.act(server, |raft| raft.transfer_leadership(id(to)));
            }
            ("snapshot", &[server]) => {
                self.observe(server, |cluster| cluster.take_snapshot(server));
            }
            ("send_snapshots", &[server]) => self.cluster.send_snapshots(server),

            ("deliver", []) => self.deliver(),
            ("sync", &[server]) => self.sync(server),
            ("settle", []) => self.settle(),

            ("crash", &[server]) => self.cluster.crash(server),
            ("restart", &[server]) => self.cluster.start(server),
            ("roll_back", &[server]) => self.roll_back(server),
            ("partition", servers) => self.partition = servers.iter().copied().collect(),
            ("lose_entries_of_term", &[term]) => self.lost_term = Some(Term(term)),
            ("delay", []) => self.delayed.append(&mut self.cluster.network),
            ("release", []) => self.cluster.network.append(&mut self.delayed),
            ("heal", []) => self.heal(),
            _ => return Err(format!("unknown command: {name} {numbers:?}")),
        }
        Ok(())
    }

    fn limit_messages(&mut self) {
        self.cluster.config.max_append_bytes = 1;
        for server in self.cluster.numbers() {
            self.act(server, |raft| raft.node.config.max_append_bytes = 1);
        }
    }

    fn print_status(&mut self) {
        for server in self.cluster.numbers() {
            let status = self.view(server).map_or("is down".to_owned(), |view| view.to_string());
            self.print(&format!("n{server} {status}"));
        }
    }

    fn tick(&mut self, server: u64, elapsed: Duration) {
        self.act(server, |raft| raft.tick(elapsed));
    }

    fn propose(&mut self, server: u64) {
        if self.cluster.at(server).accepts_proposals() {
            self.observe(server, |cluster| _ = cluster.propose(server));
        } else {
            self.print(&format!("    n{server} refuses the proposal"));
        }
    }

    fn change_voters(&mut self, server: u64, next: &[u64]) {
        let mut index = None;
        self.act(server, |raft| index = raft.change_membership(voters(next), Timestamp(0)));
        if index.is_none() {
            self.print(&format!("    n{server} refuses the change"));
        }
    }

    fn roll_back(&mut self, server: u64) {
        self.cluster.server(server).disk.lose_entry();
        self.cluster.audit.rolled_back = Some(id(server));
    }

    fn heal(&mut self) {
        self.partition.clear();
        self.lost_term = None;
    }

    /// Completes all writes and delivers all messages, until nothing more happens.
    fn settle(&mut self) {
        loop {
            for server in self.cluster.numbers() {
                self.sync(server);
            }
            if self.cluster.network.is_empty() {
                return;
            }
            self.deliver();
        }
    }

    /// Delivers the messages that are in flight now.
    fn deliver(&mut self) {
        for envelope in std::mem::take(&mut self.cluster.network) {
            let line = notation::envelope(&envelope);
            if self.is_lost(&envelope) {
                self.print(&format!("{line}  (lost)"));
            } else {
                self.print(&line);
                self.observe(envelope.to.0, |cluster| cluster.deliver(envelope));
            }
        }
    }

    fn is_lost(&self, envelope: &Envelope) -> bool {
        let Envelope { from, to, content } = envelope;
        let is_cut = self.partition.contains(&from.0) != self.partition.contains(&to.0);
        let is_down = self.cluster.servers[to].process.is_none();
        let Content::Message(message) = content else { return is_cut || is_down };
        let has_lost_term = matches!(&message.body, Body::AppendEntries { entries, .. }
            if entries.iter().any(|entry| Some(entry.id.term) == self.lost_term));
        is_cut || is_down || has_lost_term
    }

    /// Completes the writes of a server.
    fn sync(&mut self, server: u64) {
        loop {
            let disk = &self.cluster.server(server).disk;
            let written = match disk.jobs.front() {
                Some(Job::Write(write)) => notation::write(write, disk.state),
                Some(Job::Install(log)) => format!("snapshot {}", notation::entry_id(log.start())),
                None => return,
            };
            self.print(&format!("n{server} disk   {written}"));
            self.observe(server, |cluster| _ = cluster.end_write(server));
        }
    }

    fn act(&mut self, server: u64, action: impl FnOnce(&mut Raft)) {
        self.observe(server, |cluster| _ = cluster.act(server, action));
    }

    /// Runs an action, and prints how it changed a server.
    fn observe(&mut self, server: u64, action: impl FnOnce(&mut Cluster)) {
        let before = self.view(server).expect("the server runs");
        action(&mut self.cluster);
        self.cluster.collect(server);
        let after = self.view(server).expect("the server runs");
        for change in after.changes_since(&before) {
            self.print(&format!("    n{server} {change}"));
        }
    }

    fn view(&self, server: u64) -> Option<View> {
        let process = self.cluster.servers[&id(server)].process.as_ref()?;
        Some(View::of(&process.raft))
    }

    fn print(&mut self, line: &str) {
        self.output.push_str(line);
        self.output.push('\n');
    }
}
