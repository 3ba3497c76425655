//! The book's recipes for feeds and workers, through a full disk, a failover and a rewind.
//!
//! The tests with real servers are ignored, because they mount a small disk for each server.
//! `.ci/nightly` runs them.

mod cluster;

#[path = "../programs/recipes/shop/state.rs"]
mod shop;

use std::path::Path;

use harness::{Process, Signal};
use raft_replica::EventId;
use raft_service::{Entry, Service, StateMachine};
use serde_json::{Value, json};
use service_harness::http::{Request, post};

use self::cluster::{Recipe, WEBHOOK_SECRET};

#[test]
#[ignore = "needs user namespaces"]
fn the_worker_of_the_shop_sends_each_mail_under_one_key() {
    let cluster = Recipe::start("shop", "mail.txt");
    deliver_through_faults(cluster, |name| json!({"Order": {"item": name}}));
}

#[test]
#[ignore = "needs user namespaces"]
fn the_worker_of_the_tutorial_sends_each_message_under_one_key() {
    let cluster = Recipe::start("tutorial", "chat.txt");
    deliver_through_faults(
        cluster,
        |name| json!({"Add": {"team": "red", "task": {"title": name}}}),
    );
}

/// `command` returns a command that causes one mail.
/// The guarantees say that commands fail "with `NoSpace` before the disks are full".
fn deliver_through_faults(mut cluster: Recipe, command: impl Fn(&str) -> Value) {
    cluster.stop_receiver();
    for name in ["first", "second", "mistake"] {
        cluster.propose(&command(name));
    }
    cluster.kill_leader();
    cluster.start_receiver();
    let before_rewind = cluster.await_mails(3);

    // This drops all acknowledgements.
    cluster.rewind_to("second");
    assert_eq!(cluster.await_mails(2), before_rewind[..2]);

    cluster.stop_receiver();
    for name in ["third", "fourth"] {
        cluster.propose(&command(name));
    }
    cluster.fill_disks();
    cluster.start_receiver();
    // A worker that cannot acknowledge the third mail never gets to the fourth.
    let mails = cluster.await_mails(4);
    assert!(mails.iter().all(|mail| mail.key != before_rewind[2].key), "{mails:#?}");
}

#[test]
#[ignore = "needs user namespaces and python3"]
fn the_reader_gets_each_order_once_or_starts_over() {
    let mut cluster = Recipe::start("shop", "mail.txt");
    let reader = start_reader(&cluster);
    let order = |item: &str| json!({"Order": {"item": item}});
    let next_line = || reader.stdout.until("").concat();
    cluster.propose(&order("tea"));
    assert_eq!(next_line(), "ordered tea");

    cluster.kill_leader();
    cluster.propose(&order("mistake"));
    assert_eq!(next_line(), "ordered mistake");

    cluster.rewind_to("tea");
    assert_eq!(next_line(), "starting over after 1 orders");

    reader.signal(Signal::STOP);
    cluster.propose(&order("jam"));
    cluster.propose(&order("rye"));
    cluster.fill_disks();
    reader.signal(Signal::CONT);
    assert_eq!([next_line(), next_line()], ["ordered jam", "ordered rye"]);
}

/// Runs the Python code of the chapter on feeds.
fn start_reader(cluster: &Recipe) -> Process {
    let (_, from_code) =
        include_str!("../../../../docs/writing/feeds.md").split_once("```python\n").unwrap();
    let (code, _) = from_code.split_once("```").unwrap();
    let urls = json!(cluster.urls());
    let script = format!(
        "from raft_service_client import Client\nclient = Client({urls}, timeout=60)\n{code}"
    );
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients");
    let mut python = harness::command("python3");
    Process::spawn(python.args(["-B", "-u", "-c", &script]).env("PYTHONPATH", clients))
}

#[test]
#[ignore = "needs user namespaces"]
fn the_webhook_accepts_an_event_only_once_it_is_applied_and_applies_it_once() {
    let mut cluster = Recipe::start("shop", "mail.txt");
    let unsigned = post("/webhook", json!({"id": "evt_0", "item": "gold"}).to_string());
    assert_eq!(cluster.send(&unsigned).status, 401);
    assert_eq!(cluster.send(&unsigned.header("webhook-secret", "guess")).status, 401);
    assert_eq!(cluster.send(&event("evt_0", &"x".repeat(101))).status, 400);
    assert_eq!(cluster.send(&event(&"x".repeat(20_000), "gold")).status, 413);
    let forged = json!({"Forwarded": {"event": "evt_1", "item": "gold"}});
    assert_eq!(cluster.send(&service_harness::http::command(&forged)).status, 403);

    let send_both = |cluster: &Recipe| {
        cluster.send_until_ok(&event("evt_1", "tea"));
        cluster.send_until_ok(&event("evt_2", "jam"));
        assert_eq!(ordered_items(cluster), ["tea", "jam"]);
    };
    send_both(&cluster);
    cluster.kill_leader();
    send_both(&cluster);
    cluster.rewind_to("evt_1");
    assert_eq!(ordered_items(&cluster), ["tea"]);
    send_both(&cluster);

    cluster.fill_disks();
    assert_eq!(cluster.send(&event("evt_3", "rye")).status, 503);
    cluster.free_disks();
    cluster.send_until_ok(&event("evt_3", "rye"));
    assert_eq!(ordered_items(&cluster), ["tea", "jam", "rye"]);

    // Without a quorum, only the route's timeout ends the request.
    cluster.kill_majority();
    assert_eq!(cluster.send(&event("evt_4", "oil")).status, 503);
}

fn ordered_items(cluster: &Recipe) -> Vec<String> {
    let answer = cluster.query(&json!({"Orders": {}}));
    let page: Vec<(EventId, String)> = serde_json::from_value(answer["Orders"].clone()).unwrap();
    page.into_iter().map(|(_, item)| item).collect()
}

fn event(id: &str, item: &str) -> Request {
    let body = json!({"id": id, "item": item});
    post("/webhook", body.to_string()).header("webhook-secret", WEBHOOK_SECRET)
}

#[test]
fn a_new_reader_learns_that_orders_were_dropped_while_it_waited() {
    let mut state = shop::Shop::default();
    let first_call = shop::Query::Orders { after: None };
    assert_eq!(json!(state.query(&first_call)), json!({"Orders": []}));
    for _ in 0..10_001 {
        let order = shop::Command::Order { item: "tea".to_owned() };
        state.apply(order, &Entry::default()).unwrap();
    }
    assert_eq!(json!(state.query(&first_call))["Gone"]["sold"], 10_001);
}
