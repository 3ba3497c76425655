//! The example `election` keeps the rules of Raft.

use std::collections::BTreeMap;

use harness::{Process, Signal, Site, example, wait_until};
use raft_cluster::{Pid, Server};

use crate::peer::{Peer, raft_message};
use crate::program::Program;

#[test]
fn a_vote_survives_a_crash() {
    let site = Site::of(&[1, 2, 3]);
    let mut voter = Program::Election.start(&site);
    let candidate = Peer::start(&site);
    assert!(gets_vote(&candidate, 1_000));
    voter.process.kill();

    let _voter = Program::Election.start(&site);
    let rival = Peer::start_with(Server::builder(&site.config(), Pid::new(3)));
    assert!(!gets_vote(&rival, 1_000));
    assert!(gets_vote(&rival, 2_000));
}

#[test]
fn a_candidates_vote_for_itself_survives_a_crash() {
    let site = Site::of(&[1, 2, 3]);
    let mut candidate = Program::Election.start(&site);
    candidate.process.stdout.until("term 1: campaigning");
    candidate.process.kill();

    let _candidate = Program::Election.start(&site);
    let rival = Peer::start(&site);
    assert!(!gets_vote(&rival, 1));
    assert!(gets_vote(&rival, 1_000));
}

/// Returns whether the program votes for the candidate before it moves on to a later term.
fn gets_vote(candidate: &Peer, term: u64) -> bool {
    // The program loses its responses until it knows that the candidate is up. This message
    // establishes that, and has no other effect.
    candidate.deliver([raft_message("StaleTerm", 0)]);
    candidate.deliver([raft_message("RequestVote", term)]);
    let mut messages = candidate.raft_messages().take_while(|message| message.term <= term);
    messages.any(|message| message.kind == "Vote")
}

#[test]
fn stale_and_repeated_votes_make_no_majority() {
    let site = Site::of(&[1, 2, 3, 4]);
    let repeater = Peer::start(&site);
    let laggard = Peer::start_with(Server::builder(&site.config(), Pid::new(3)));
    let _candidate = Program::Election.start(&site);
    let mut messages = repeater.raft_messages().filter(|message| message.kind != "StaleTerm");
    let term = messages.next().unwrap().term;
    laggard.send(raft_message("Vote", term - 1));
    repeater.send(raft_message("Vote", term));
    repeater.send(raft_message("Vote", term));
    assert_eq!(messages.next().unwrap().kind, "RequestVote");
}

#[test]
fn a_server_with_a_corrupt_vote_refuses_to_start() {
    let site = Site::of(&[1, 2]);
    site.write("election-2.json", "{");
    let finished = Program::Election.start(&site).assert_exits_with(1);
    assert!(finished.text().contains("cannot load election-2.json"), "{finished:?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn no_term_has_two_leaders_while_servers_are_killed_frozen_and_restarted() {
    let mut cluster = Cluster::start();
    for _ in 0..5 {
        let leader = cluster.await_new_leader();
        cluster.servers[&leader].signal(Signal::STOP);
        let successor = cluster.await_new_leader();
        cluster.servers[&leader].signal(Signal::CONT);
        cluster.restart(successor, Signal::KILL);

        let leader = cluster.await_new_leader();
        assert_eq!(cluster.restart(leader, Signal::TERM), Some(0));

        cluster.await_new_leader();
        for pid in PIDS {
            cluster.restart(pid, Signal::KILL);
        }
    }
}

const PIDS: [u32; 3] = [1, 2, 3];

struct Cluster {
    servers: BTreeMap<u32, Process>,
    /// The leader of each term that has had one.
    leaders: BTreeMap<u64, u32>,
    /// The term of the last leader that `await_new_leader` has returned.
    term: u64,
    site: Site,
}

impl Cluster {
    fn start() -> Self {
        let site = Site::of(&PIDS);
        let servers = PIDS.map(|pid| (pid, start_server(&site, pid))).into();
        Self { servers, leaders: BTreeMap::new(), term: 0, site }
    }

    fn await_new_leader(&mut self) -> u32 {
        wait_until(|| {
            for pid in PIDS {
                let lines = self.servers[&pid].stdout.unread();
                self.record(pid, &lines);
            }
            self.leaders.keys().any(|term| *term > self.term)
        });
        let (&term, &leader) = self.leaders.last_key_value().unwrap();
        self.term = term;
        leader
    }

    /// Ends a server with a signal, and starts it again. Returns the exit code of the old process.
    fn restart(&mut self, pid: u32, signal: Signal) -> Option<i32> {
        let mut server = self.servers.remove(&pid).unwrap();
        server.signal(signal);
        let finished = server.finish();
        self.record(pid, &finished.stdout);

        let server = start_server(&self.site, pid);
        // Only now is it certain that the new process handles SIGTERM.
        server.stderr.until("is up");
        self.servers.insert(pid, server);
        finished.code
    }

    /// Records the terms that a server has won according to its output. No term may be won twice.
    fn record(&mut self, pid: u32, lines: &[String]) {
        for line in lines {
            let Some(term) = line.strip_suffix(": leading") else { continue };
            let term = term.strip_prefix("term ").unwrap().parse().unwrap();
            let rival = self.leaders.insert(term, pid);
            assert_eq!(rival, None, "server {pid} is the second leader of term {term}");
        }
    }
}

fn start_server(site: &Site, pid: u32) -> Process {
    Process::spawn(site.command(example("election")).arg(pid.to_string()))
}
