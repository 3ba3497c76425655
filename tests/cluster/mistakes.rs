//! Servers that run but cannot talk to each other: each error names the mistake.

use std::os::unix::fs::symlink;
use std::thread;
use std::time::Duration;

use harness::mistakes::{self, Mistake, Setup};
use harness::poll;
use raft_cluster::{
    Builder, Config, Envelope, Event, Job, Mailbox, Pid, SecretKey, Server, ServerEntry,
};

use crate::support::{
    Cluster, ONE, THREE, TWO, await_event, config, fail_to_finish, shut_down, start,
};

fn for_each_mistake(check: fn(&Mistake)) {
    thread::scope(|scope| {
        for mistake in mistakes::all() {
            scope.spawn(move || check(&mistake));
        }
    });
}

fn configure(builder: Builder, setup: &Setup) -> Builder {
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
        let run_jobs = || {
            thread::scope(|scope| {
                // The others must outlast the witness, because their end changes its diagnosis.
                for other in &mistake.others {
                    scope.spawn(|| fail_job(other, Duration::from_secs(9)));
                }
                fail_job(&mistake.witness, Duration::from_secs(8))
            })
        };
        // On a busy machine, the job can time out before it has the full diagnosis.
        poll(&mistake.diagnosis, run_jobs, |error| error.contains(&mistake.diagnosis));
    });
}

/// Runs a job that must fail, and returns its error.
fn fail_job(setup: &Setup, timeout: Duration) -> String {
    let config = Config::load(&setup.config).unwrap();
    let job = Job::new(&config, setup.pid, []).timeout(timeout);
    job.options(|server| configure(server, setup)).run(|_| Ok(())).unwrap_err().to_string()
}

fn await_diagnosis(server: &Server, peer: Pid, wanted: &str) {
    let diagnose = || server.diagnose(peer).map(|diagnosis| diagnosis.to_string());
    poll(wanted, diagnose, |text| text.as_ref().is_some_and(|text| text.contains(wanted)));
}

#[test]
fn a_new_key_is_named_after_a_clean_stop_until_it_is_listed() {
    let cluster = Cluster::new(2).with_keys();
    let [(_one, server_one), (_two, server_two)] = cluster.start_all();
    shut_down(server_two);
    await_event(&server_one, |event| matches!(event, Event::Left { .. }));

    let new_key = SecretKey::generate().unwrap();
    let entry =
        |pid, key: &SecretKey| ServerEntry::new(pid, cluster.url(pid)).public_key(key.public_key());
    let new_config = config([entry(ONE, cluster.secret_key(ONE)), entry(TWO, &new_key)]);
    let (_two, server_two) = start(cluster.builder_with(&new_config, TWO).secret_key(new_key));
    await_diagnosis(&server_one, TWO, "its key differs");
    await_diagnosis(&server_two, ONE, "does not list the key of this server");

    server_two.abort();
    server_one.reconfigure(&new_config).unwrap();
    let diagnosis = server_one.diagnose(TWO).unwrap().to_string();
    assert!(!diagnosis.contains("key differs"), "{diagnosis}");
}

#[test]
fn the_address_of_another_server_is_not_taken_for_a_wrong_key() {
    let cluster = Cluster::new(3).with_keys();
    let _three = cluster.start(THREE);
    for listener in [ONE, THREE] {
        // A configuration may list no url twice, but a symbolic link hides that.
        let url = cluster.url(listener);
        let path = url.trim_start_matches("ipc://");
        symlink(path, format!("{path}2")).unwrap();
        let config = cluster.moved(TWO, &format!("{url}2"));
        let (_one, server_one) = start(cluster.builder_with(&config, ONE));
        await_diagnosis(&server_one, TWO, "leads to another server, or back to this one");
    }
}
