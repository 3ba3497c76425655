//! The programs of the API documentation that need files or signals.

use std::fs;

use harness::{BOUND, Site};
use raft_cluster::{Config, Envelope, SecretKey, ServerEntry};

use crate::{
    BUILDER_SECRET_KEY, JOB_OPTIONS, ONE, PUBLIC_UMASK, Peer, SCOPE_EVERY, SCOPE_SPAWN,
    SERVER_RECONFIGURE_WITH_KEY, SERVICE_ON_EVENT, SERVICE_OPTIONS, SERVICE_SERVICE, TWO,
    assert_private, await_success, stop,
};

#[test]
fn a_server_with_its_key_reaches_a_peer_over_tls() {
    let site = Site::of(&[1, 2]).with_keys();
    let program = BUILDER_SECRET_KEY.start(&site);
    let peer = Peer::start(&site, TWO);
    assert_eq!(peer.receive().msg, "hello");
    await_success(program);
}

#[test]
fn a_server_with_a_new_key_reaches_a_peer_that_knows_only_that_one() {
    let site = Site::of(&[1, 2]).with_keys();
    let key_of = |pid| SecretKey::load(site.key_file(pid)).unwrap();
    let new_key = SecretKey::generate().unwrap();
    new_key.save(site.path("server-1.new.key")).unwrap();
    let peers_config = Config::builder()
        .entry(ServerEntry::new(ONE, site.url(1)).public_key(new_key.public_key()))
        .entry(ServerEntry::new(TWO, site.url(2)).public_key(key_of(2).public_key()))
        .build()
        .unwrap();
    let old = format!("\"{}\"", key_of(1).public_key());
    let both = format!("[{old}, \"{}\"]", new_key.public_key());
    site.configure(&fs::read_to_string(site.config_file()).unwrap().replace(&old, &both));

    let builder = raft_cluster::Server::builder(&peers_config, TWO).secret_key(key_of(2));
    let (mailbox, _server) = builder.start().unwrap();
    let program = SERVER_RECONFIGURE_WITH_KEY.start(&site);
    assert_eq!(mailbox.inbox.recv_timeout(BOUND).unwrap().msg, "hello");
    await_success(program);
}

#[test]
fn a_job_with_its_key_runs_beside_a_peer_over_tls() {
    let site = Site::of(&[1, 2]).with_keys();
    let program = JOB_OPTIONS.start(&site);
    let key = SecretKey::load(site.key_file(2)).unwrap();
    let job = raft_cluster::Job::new(&site.config(), TWO, []);
    job.options(|server| server.secret_key(key)).run(|_mailbox| Ok(())).unwrap();
    await_success(program);
}

#[test]
fn the_divider_answers_and_refuses_and_survives_a_stray_message() {
    let site = Site::of(&[1, 2]);
    let divider = SERVICE_SERVICE.start(&site);
    let peer = Peer::start(&site, TWO);
    peer.tell(ONE, "hello");
    let divide = |a: u32, b: u32| peer.server.asker().ask_json::<u32>(ONE, &(a, b), BOUND);
    assert!(divide(1, 0).unwrap_err().to_string().contains("division by zero"));
    assert_eq!(divide(84, 2).unwrap(), 42);
    stop(divider);
}

#[test]
fn a_service_with_its_key_takes_a_message_over_tls() {
    let site = Site::of(&[1, 2]).with_keys();
    let service = SERVICE_OPTIONS.start(&site);
    Peer::start(&site, TWO).tell(ONE, "hello");
    stop(service);
}

#[test]
fn the_handler_of_events_welcomes_a_peer() {
    let site = Site::of(&[1, 2]);
    let service = SERVICE_ON_EVENT.start(&site);
    let peer = Peer::start(&site, TWO);
    assert_eq!(peer.receive().msg, "welcome");
    peer.tell(ONE, "hello");
    stop(service);
}

#[test]
fn the_journal_has_every_message_after_the_stop() {
    let site = Site::of(&[1, 2]);
    let journal = SCOPE_SPAWN.start_after(PUBLIC_UMASK, &site);
    let peer = Peer::start(&site, TWO);
    for _ in 0..1_000 {
        peer.mailbox.outbox.send(Envelope::to(ONE, "record ")).unwrap();
    }
    peer.tell(ONE, "last");
    stop(journal);
    assert_eq!(site.read("journal"), "record ".repeat(1_000) + "last");
    assert_private(&site.path("journal"));
}

#[test]
fn the_last_report_of_the_timer_includes_the_last_message() {
    let site = Site::of(&[1, 2]);
    let reporter = SCOPE_EVERY.start(&site);
    let collector = Peer::start(&site, TWO);
    for _ in 0..3 {
        collector.tell(ONE, "hello");
    }
    stop(reporter);
    let counts = collector.mailbox.inbox.try_iter().map(|it| it.parse_json::<u64>().unwrap());
    assert_eq!(counts.sum::<u64>(), 3);
}
