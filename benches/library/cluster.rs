//! Starts the servers of a benchmark.

use raft_cluster::{Config, Event, Mailbox, Pid, Server};

pub const ONE: Pid = Pid::new(1);
pub const TWO: Pid = Pid::new(2);

/// Starts servers, and waits until all of them are connected.
pub fn start(total: u16) -> Vec<(Mailbox, Server)> {
    let config = Config::local(total);
    let start = |pid: &Pid| Server::start(&config, *pid);
    let servers: Vec<_> = config.pids().iter().map(|pid| start(pid).expect("it starts")).collect();
    for (_, server) in &servers {
        let mut absent = total - 1;
        while absent > 0 {
            let event = server.events().recv().expect("it runs");
            if matches!(event, Event::Up { .. }) {
                absent -= 1;
            }
        }
    }
    servers
}

pub fn start_pair() -> [(Mailbox, Server); 2] {
    start(2).try_into().expect("there are two")
}
