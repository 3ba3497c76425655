//! Elects a leader by heartbeats: `cargo run --example election`.
//!
//! The leader is the server with the lowest pid that is alive. The library exchanges the heartbeats
//! and reports as events which peers are up, so the program needs no messages of its own. To let
//! the example end, each leader stops after a short term.
//!
//! During a network partition, each side has a leader. Use this only where that is harmless, such
//! as for refreshing a cache. A leader that must be unique needs a consensus protocol.
//!
//! The servers are threads here, and would be processes in production.

use std::collections::BTreeSet;
use std::error::Error;
use std::thread;
use std::time::Duration;

use raft_cluster::crossbeam_channel::{after, never, select};
use raft_cluster::{Config, Event, Pid, Server};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const TERM: Duration = Duration::from_millis(300);

fn main() -> Result<()> {
    let config = &Config::local(3);
    thread::scope(|scope| {
        let mut servers = Vec::new();
        for &pid in config.pids() {
            servers.push(scope.spawn(move || run(config, pid)));
        }
        for server in servers {
            server.join().expect("the thread does not panic")?;
        }
        Ok(())
    })
}

fn run(config: &Config, pid: Pid) -> Result<()> {
    let (_mailbox, server) = Server::start(config, pid)?;
    // Each peer counts as alive until an event says otherwise. If the set started empty, every
    // server would begin as the leader.
    let mut alive = BTreeSet::from_iter(server.peers());
    let mut last_leader = None;
    let mut end_of_term = never();
    loop {
        let leader = alive.first().map_or(pid, |lowest| pid.min(*lowest));
        if last_leader != Some(leader) {
            println!("server {pid}: the leader is {leader}");
            last_leader = Some(leader);
            end_of_term = if leader == pid { after(TERM) } else { never() };
        }
        select! {
            recv(server.events()) -> event => match event? {
                Event::Up { peer, .. } => {
                    alive.insert(peer);
                }
                Event::Absent { peer, .. } | Event::Down { peer, .. } | Event::Left { peer, .. } => {
                    alive.remove(&peer);
                }
                _ => {}
            },
            recv(end_of_term) -> _ => break,
        }
    }
    // This program receives no messages, so it has no inbox to drain.
    server.shutdown()?;
    Ok(())
}
