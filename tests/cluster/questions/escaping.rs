//! Text from a peer cannot forge a line in a log, however the application prints an error.

use std::error::Error;
use std::{iter, thread};

use harness::BOUND;
use raft_cluster::{AskError, Asker, Envelope};

use crate::support::{Cluster, TWO, receive};

const HOSTILE: &str = "one\ntwo\u{1b}\u{202e}";
const ESCAPED: &str = r"one\ntwo\u{1b}\u{202e}";

/// Returns the error of a call that expects an enum, and whose peer responds like this.
fn error_after(respond: impl FnOnce(&Asker, &Envelope)) -> AskError {
    let [(_one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    let asker = server_one.asker();
    let call = thread::spawn(move || asker.ask_json::<Result<u8, u8>>(TWO, "get", BOUND));
    respond(&server_two.asker(), &receive(&two));
    call.join().unwrap().unwrap_err()
}

#[track_caller]
fn assert_escaped(error: &(dyn Error + 'static)) {
    assert!(format!("{error:?}").contains(ESCAPED), "{error:?}");
    for error in iter::successors(Some(error), |&error| error.source()) {
        let text = format!("{error} {error:#} {error:?} {error:#?}");
        assert!(!text.contains(['\n', '\u{1b}', '\u{202e}']), "{text}");
    }
}

#[test]
fn the_reason_of_a_refusal_is_escaped() {
    assert_escaped(&error_after(|asker, question| asker.refuse(question, HOSTILE).unwrap()));
}

#[test]
fn an_unknown_variant_in_an_answer_is_escaped() {
    assert_escaped(&error_after(|asker, question| asker.answer_json(question, HOSTILE).unwrap()));
}
