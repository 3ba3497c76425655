//! Floating-point numbers in JSON. `.ci/package` repeats this without the features of the tests.

use std::assert_matches;
use std::thread;

use harness::BOUND;
use raft_cluster::{AnswerError, AskError, Config, Envelope, ServerEntry};

use crate::support::{Call, Cluster, ONE, TWO, receive};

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
fn each_method_that_encodes_json_refuses_nan_and_the_infinities() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] = cluster.start_all();
    let call = Call::start(&server_one, TWO, "how much?");
    let question = receive(&two);

    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY].map(Some) {
        Envelope::json(TWO, &number).unwrap_err();
        question.reply_json(&number).unwrap_err();
        let answered = server_two.asker().answer_json(&question, &number);
        assert_matches!(answered, Err(AnswerError::Encode(_)));
        let asked = server_one.asker().ask_json::<()>(TWO, &number, BOUND);
        assert_matches!(asked, Err(AskError::Encode(_)));
        let asked = server_one.asker().ask_any_json::<()>(&[TWO], &number, BOUND);
        assert_matches!(asked, Err(AskError::Encode(_)));
    }

    server_two.asker().answer_json(&question, &1.5).unwrap();
    assert_eq!(call.result().unwrap().msg, "1.5");
}
