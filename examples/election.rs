//! Raft's leader election, without the replicated log. It follows Figure 2 and §5.2 of Ongaro and
//! Ousterhout, "In Search of an Understandable Consensus Algorithm" (extended version).
//!
//! No term has two leaders, because a leader needs the votes of a majority, and each server votes
//! once per term. A leader that is frozen or cut off may not know yet that a later term has begun.
//! There is no pre-vote (Ongaro's thesis, §9.6), so a follower that returns from a partition can
//! depose a healthy leader. Every server of `config.json` counts towards the quorum, even a client
//! that never votes.
//!
//! Run it once for each server of `config.json`. If that lists three servers, you can kill, freeze
//! or restart the leader, and the other two elect a new one:
//!
//! ```text
//! cargo run --example election -- 1
//! ```
//!
//! Server 1 stores its term and its vote in `election-1.json`.
//!
//! A copy of this file needs the crates `raft-cluster`, `fastrand`, `serde_json`, and `serde` with
//! its feature `derive`.

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_cluster::crossbeam_channel::{at, select};
use raft_cluster::{BoxError, Config, Envelope, Pid, Recipient, Scope, Sender, Service, Stop};
use serde::{Deserialize, Serialize};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// How far one message can advance the term, so that a bogus one cannot make the term overflow. A
/// server that really is this far behind catches up in several steps.
const MAX_TERM_STEP: u64 = 1_000_000;

fn main() -> Result<(), BoxError> {
    let pid: Pid = env::args().nth(1).ok_or("usage: election PID")?.parse()?;
    let config = Config::load("config.json")?;
    let quorum = config.pids().len() / 2 + 1;
    Service::new(&config, pid, Stop::on_signals()?).run(|service| elect(service, quorum))?;
    Ok(())
}

/// Takes part in the elections until the service stops.
fn elect(service: Scope, quorum: usize) -> Result<(), BoxError> {
    // Most services load their state before they start, so that a failure loses no messages. Raft
    // tolerates that loss, but not a forgotten vote. Now that this process holds the server's
    // address, its predecessor can cast no more votes.
    let pid = service.monitor.pid();
    let path = PathBuf::from(format!("election-{pid}.json"));
    let state = PersistentState::load(&path)
        .map_err(|error| format!("cannot load {}: {error}", path.display()))?;
    let mut election = Election {
        pid,
        quorum,
        outbox: service.outbox.clone(),
        path,
        state,
        role: Role::Follower { leader: None },
        deadline: random_election_deadline(),
    };
    loop {
        select! {
            recv(service.inbox) -> envelope => {
                let Ok(envelope) = envelope else { return Ok(()) }; // the stop has ended the inbox
                match envelope.parse_json() {
                    Ok(message) => election.handle_message(envelope.from, message)?,
                    Err(error) => eprintln!("server {} sent a bad message: {error}", envelope.from),
                }
            }
            recv(at(election.deadline)) -> _ => election.handle_timeout()?,
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Message {
    /// The sender's current term.
    term: u64,
    kind: Kind,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Kind {
    RequestVote,
    Vote,
    /// The paper's `AppendEntries`, without entries.
    Heartbeat,
    /// Tells the receiver that its term is over.
    StaleTerm,
}

#[derive(PartialEq)]
enum Role {
    Follower { leader: Option<Pid> },
    Candidate { votes: BTreeSet<Pid> },
    Leader,
}

/// One server's part in the election.
struct Election {
    pid: Pid,
    quorum: usize,
    outbox: Sender<Envelope>,
    /// The file that stores `state`.
    path: PathBuf,
    state: PersistentState,
    role: Role,
    /// When a leader sends its next heartbeat, or any other server starts an election.
    deadline: Instant,
}

impl Election {
    fn handle_timeout(&mut self) -> Result<(), BoxError> {
        match self.role {
            Role::Leader => self.send_heartbeat(),
            Role::Follower { .. } | Role::Candidate { .. } => self.campaign(),
        }
    }

    fn handle_message(&mut self, from: Pid, message: Message) -> Result<(), BoxError> {
        // §5.1: a server rejects messages from earlier terms, and adopts any later term.
        if message.term < self.state.term {
            return self.send(from, Kind::StaleTerm);
        }
        if message.term - self.state.term > MAX_TERM_STEP {
            return self.enter_term(self.state.term + MAX_TERM_STEP);
        }
        if message.term > self.state.term {
            self.enter_term(message.term)?;
        }
        match message.kind {
            Kind::RequestVote => self.consider_candidate(from)?,
            Kind::Vote => self.count_vote(from)?,
            Kind::Heartbeat => self.follow(from),
            Kind::StaleTerm => {}
        }
        Ok(())
    }

    fn enter_term(&mut self, term: u64) -> Result<(), BoxError> {
        self.persist(PersistentState { term, voted_for: None })?;
        if self.role == Role::Leader {
            println!("term {term}: stepping down");
            self.deadline = random_election_deadline();
        }
        self.role = Role::Follower { leader: None };
        Ok(())
    }

    fn campaign(&mut self) -> Result<(), BoxError> {
        let term = self.state.term + 1;
        self.persist(PersistentState { term, voted_for: Some(self.pid) })?;
        println!("term {term}: campaigning");
        self.role = Role::Candidate { votes: BTreeSet::new() };
        self.deadline = random_election_deadline();
        self.send(Recipient::Broadcast, Kind::RequestVote)?;
        self.count_vote(self.pid)
    }

    /// Votes for the first candidate of the term. If you add a log, also refuse a candidate whose
    /// log is less up to date than this server's (§5.4.1).
    fn consider_candidate(&mut self, candidate: Pid) -> Result<(), BoxError> {
        if self.state.voted_for.is_some_and(|choice| choice != candidate) {
            return Ok(());
        }
        self.persist(PersistentState { term: self.state.term, voted_for: Some(candidate) })?;
        self.deadline = random_election_deadline();
        self.send(candidate, Kind::Vote)
    }

    fn count_vote(&mut self, voter: Pid) -> Result<(), BoxError> {
        let Role::Candidate { votes } = &mut self.role else { return Ok(()) };
        votes.insert(voter);
        if votes.len() < self.quorum {
            return Ok(());
        }
        println!("term {}: leading", self.state.term);
        self.role = Role::Leader;
        self.send_heartbeat()
    }

    fn follow(&mut self, leader: Pid) {
        if self.role == Role::Leader {
            eprintln!("server {leader} violates Raft: term {} has a leader", self.state.term);
        }
        let role = Role::Follower { leader: Some(leader) };
        if self.role != role {
            println!("term {}: following server {leader}", self.state.term);
            self.role = role;
        }
        self.deadline = random_election_deadline();
    }

    fn send_heartbeat(&mut self) -> Result<(), BoxError> {
        self.deadline = Instant::now() + HEARTBEAT_INTERVAL;
        self.send(Recipient::Broadcast, Kind::Heartbeat)
    }

    /// Sends with `or_return`, so that a dead or stuck peer neither blocks the loop nor fails the
    /// stop. The next heartbeat or election makes up for a lost message.
    fn send(&self, to: impl Into<Recipient>, kind: Kind) -> Result<(), BoxError> {
        let message = Message { term: self.state.term, kind };
        let envelope = Envelope::json(to, &message)?;
        self.outbox.send(envelope.or_return())?;
        Ok(())
    }

    /// Changes the state on disk first, so that no peer learns of a vote that a crash could undo.
    fn persist(&mut self, state: PersistentState) -> Result<(), BoxError> {
        if let Err(error) = state.save(&self.path) {
            return Err(format!("cannot save {}: {error}", self.path.display()).into());
        }
        self.state = state;
        Ok(())
    }
}

/// Picks a random timeout, so that servers rarely campaign together and split the vote.
fn random_election_deadline() -> Instant {
    Instant::now() + MIN_ELECTION_TIMEOUT.mul_f64(1.0 + fastrand::f64())
}

/// The state that must survive a crash. A server that forgot it could vote twice in one term.
#[derive(Default, Serialize, Deserialize)]
struct PersistentState {
    term: u64,
    voted_for: Option<Pid>,
}

impl PersistentState {
    fn load(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            Ok(json) => Ok(serde_json::from_slice(&json)?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Replaces the file atomically, so that a crash leaves either the old state or the new one.
    fn save(&self, path: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let new_path = path.with_extension("new");
        let mut file = File::create(&new_path)?;
        file.write_all(&json)?;
        file.sync_all()?;
        fs::rename(&new_path, path)?;
        // The rename survives a power failure only once its directory is on disk too.
        let directory = File::open(path.with_file_name("."))?;
        directory.sync_all()
    }
}
