//! A snapshot with several terms, and with all that the table of request ids can hold.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer, ser};

use super::*;
use crate::RequestId;
use crate::entry::{LogEntry, Payload};
use crate::id::{LogId, Term};
use crate::machine::{
    Applier, Entry, RequestLimits, SharedMachine, SnapshotHeader, StateMachine, encode_once,
};
use crate::timestamp::Timestamp;

#[derive(Clone, Serialize, Deserialize)]
struct Echo;

#[derive(Serialize, Deserialize)]
enum Command {
    Answer(u8),
    Fail,
    Upgrade,
}

#[derive(Serialize, Deserialize)]
enum Response {
    Answer(u8),
    #[serde(serialize_with = "fail")]
    Unencodable,
}

fn fail<S: Serializer>(_: S) -> Result<S::Ok, S::Error> {
    Err(ser::Error::custom("cause"))
}

impl StateMachine for Echo {
    type Command = Command;
    type Response = Response;
    const VERSION: u32 = 3;

    fn apply(&mut self, command: Command, _: &Entry) -> Response {
        match command {
            Command::Answer(number) => Response::Answer(number),
            Command::Fail => Response::Unencodable,
            Command::Upgrade => panic!("server 2 has no session"),
        }
    }

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Upgrade) { 3 } else { 0 }
    }
}

fn entries() -> Vec<LogEntry> {
    let mut payloads =
        vec![Payload::Membership(membership().into()), Payload::OpenSession(open_session().into())];
    let commands = [Command::Answer(0x11), Command::Answer(0x22), Command::Fail, Command::Upgrade];
    for (sequence, command) in (1..).zip(commands) {
        let id = RequestId::from_parts(Duration::from_millis(sequence), [0x1d; 10]);
        // A service gives the ids of unnamed callers an empty owner.
        let owner = (sequence == 4).then_some("");
        let batch = encode_once::<Echo>(owner, id, &command).unwrap();
        payloads.push(Payload::command(SESSION, sequence, batch.close()));
    }
    payloads.push(Payload::Noop);
    let entry = |(index, payload)| LogEntry {
        id: LogId { term: Term(10 + index / 3), index: Index(index) },
        time: Timestamp(10_000 + index),
        payload,
    };
    (1..).zip(payloads).map(entry).collect()
}

#[test]
fn request_ids_and_terms_keep_their_encoding() {
    // The table evicts before it inserts, so the last of the four ids makes the first id the floor.
    let limits = RequestLimits { max_ids: 2, ..RequestLimits::default() };
    let mut applier =
        Applier::new(Arc::new(SharedMachine::new(Echo)), Echo::VERSION, SESSION, 1_000, limits);
    applier.apply(&entries()).unwrap();

    let mut content = Vec::new();
    applier.capture().unwrap().write_to(&mut content).unwrap();
    let header = format!("{:?}", SnapshotHeader::read(&mut &content[..]).unwrap());
    for part in ["floor: Some", "Encoded(", "Invalid(", "not_upgraded: Some"] {
        assert!(header.contains(part), "the sample lacks {part}: {header}");
    }
    assert_frozen("snapshot-with-request-ids", content);
}
