//! Tests that use `Config::local` run in parallel. This is a program of its own, because it lowers
//! the limit of open files for its whole process.

use std::sync::Barrier;
use std::thread;

use harness::BOUND;
use raft_cluster::{Config, Envelope, Server};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const TESTS: usize = 16;

#[test]
fn sixteen_clusters_run_at_once_despite_the_limit_of_a_terminal() {
    let limit = Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let all_started = Barrier::new(TESTS);
    thread::scope(|scope| {
        for test in 0..TESTS {
            let all_started = &all_started;
            scope.spawn(move || {
                let config = Config::local(3);
                let started: Result<Vec<_>, _> =
                    config.pids().iter().map(|pid| Server::start(&config, *pid)).collect();
                all_started.wait();

                let servers = started.unwrap();
                let ((sender, _), receivers) = servers.split_first().unwrap();
                sender.outbox.send(Envelope::broadcast(test.to_string())).unwrap();
                for (mailbox, _) in receivers {
                    assert_eq!(mailbox.inbox.recv_timeout(BOUND).unwrap().msg, test.to_string());
                }
            });
        }
    });
}
