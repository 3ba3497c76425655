//! Floating-point numbers in JSON. `.ci/package` repeats this without the features of the tests.

use std::thread;

use harness::BOUND;
use raft_cluster::{Config, Envelope, ServerEntry};

use crate::support::{Cluster, ONE, TWO, receive};

/// An inexact parser changes the last bit of several of these.
fn fractions() -> Vec<f64> {
    (1..100).map(|divisor| 1.0 / f64::from(divisor)).collect()
}

#[test]
fn questions_and_answers_keep_each_bit() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] = cluster.start_all();
    let asker = server_one.asker();
    let asking = thread::spawn(move || asker.ask_json::<Vec<f64>>(TWO, &fractions(), BOUND));

    let question = receive(&two);
    assert_eq!(question.parse_json::<Vec<f64>>().unwrap(), fractions());
    server_two.asker().answer_json(&question, &fractions()).unwrap();
    assert_eq!(asking.join().unwrap().unwrap(), fractions());
}

#[test]
fn the_info_of_a_server_keeps_each_bit() {
    let entry = ServerEntry::new(ONE, "localhost:4001").info(fractions());
    let config = Config::builder().entry(entry).build().unwrap();
    assert_eq!(config.info(ONE), Some(&fractions().into()));
}

#[test]
fn nan_and_the_infinities_arrive_as_null() {
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let envelope = Envelope::json(TWO, &Some(number)).unwrap();
        assert_eq!(envelope.parse_json::<Option<f64>>().unwrap(), None);
        envelope.parse_json::<f64>().unwrap_err();
    }
}
