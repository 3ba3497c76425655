//! Servers that run but cannot talk to each other: each error names the mistake.

use std::thread;
use std::time::Duration;

use harness::mistakes::{self, Mistake, Setup};
use harness::poll;
use raft_cluster::{Builder, Config, Envelope, Job, Mailbox, SecretKey, Server};

use crate::support::{fail_to_finish, start};

fn for_each_mistake(check: fn(&Mistake)) {
    thread::scope(|scope| {
        for mistake in mistakes::all() {
            scope.spawn(move || check(&mistake));
        }
    });
}

fn configure<'a>(builder: Builder<'a>, setup: &Setup) -> Builder<'a> {
    let builder =
        builder.heartbeat(Duration::from_millis(200)).peer_timeout(Duration::from_secs(2));
    match &setup.secret_key {
        Some(path) => builder.secret_key(SecretKey::load(path).unwrap()),
        None => builder,
    }
}

fn start_server(setup: &Setup) -> (Mailbox, Server) {
    let config = Config::load(&setup.config).unwrap();
    start(configure(Server::builder(&config, setup.pid), setup).linger(Duration::ZERO))
}

#[test]
fn ask_and_finish_name_each_mistake() {
    for_each_mistake(|mistake| {
        let _others: Vec<_> = mistake.others.iter().map(start_server).collect();
        let (mailbox, server) = start_server(&mistake.witness);
        let asker = server.asker();
        let ask = || asker.ask(server.peers()[0], "?", Duration::from_millis(10)).unwrap_err();
        poll(&mistake.diagnosis, ask, |error| error.to_string().contains(&mistake.diagnosis));

        mailbox.outbox.send(Envelope::broadcast("is anyone there?")).unwrap();
        let error = fail_to_finish(server).to_string();
        assert!(error.contains(&mistake.diagnosis), "{error}");
    });
}

#[test]
fn a_job_names_each_mistake() {
    for_each_mistake(|mistake| {
        let _others: Vec<_> = mistake.others.iter().map(start_server).collect();
        let witness = &mistake.witness;
        let config = Config::load(&witness.config).unwrap();
        let job = Job::new(&config, witness.pid, []).options(|server| configure(server, witness));
        let error = job.timeout(Duration::from_secs(8)).run(|_| Ok(())).unwrap_err().to_string();
        assert!(error.contains(&mistake.diagnosis), "{error}");
    });
}
