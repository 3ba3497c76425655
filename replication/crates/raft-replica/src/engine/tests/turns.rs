//! Tests sequences of inputs that rarely occur in simulated clusters.

use std::io;

use bytes::Bytes;

use super::*;
use crate::consensus::{Attempt, Body, Message};
use crate::engine::Stop;
use crate::engine::output::{JobResult, LogJob, Receipt, SnapshotReport};
use crate::engine::packet::Chunk;
use crate::entry::{LogEntry, OpenSession, Payload};
use crate::id::{Index, LogId, Term};
use crate::machine::StoredSnapshot;
use crate::storage::Recovered;

const LEADER: MemberId = MemberId(2);

/// Returns member 1 after it committed the first entry.
fn engine() -> Engine {
    let recovered = Recovered {
        member: MemberId(1),
        is_join_only: false,
        corruption: None,
        state: HardState::default(),
        snapshot: None,
        entries: Vec::new(),
    };
    let membership = voters(&[1, 2, 3]);
    let mut engine = Engine::new(setup(1, membership.target.clone()), recovered, None);
    commit(&mut engine, Payload::Membership(membership.into()));
    engine.poll_output();
    engine
}

fn commit(engine: &mut Engine, payload: Payload) {
    let previous = engine.raft().log().last();
    let id = LogId { term: Term(1), index: previous.index + 1 };
    let entries = vec![LogEntry { id, time: Timestamp(0), payload }];
    let body = Body::AppendEntries { attempt: Attempt(0), previous, entries, commit: id.index };
    engine.handle_message(LEADER, Message { term: Term(1), body });
}

/// Passes a snapshot to the engine. Returns the report that it is durable.
fn receive_snapshot(engine: &mut Engine, index: u64) -> JobResult {
    let snapshot = StoredSnapshot::of(LogId { term: Term(1), index: Index(index) }, io::empty());
    let chunk = Chunk { snapshot: snapshot.id, attempt: 0, offset: 0 };
    engine.handle_chunk(LEADER, chunk, Bytes::new());
    assert_eq!(engine.poll_output().snapshots.len(), 1);
    let result = Ok(Receipt::Complete(snapshot));
    JobResult::Snapshot(SnapshotReport::ChunkWritten { from: LEADER, chunk, result })
}

#[test]
fn entries_are_written_before_a_snapshot_replaces_their_log() {
    let mut engine = engine();
    let written = receive_snapshot(&mut engine, 9);
    commit(&mut engine, Payload::Noop);
    engine.handle_report(written);
    let mut jobs = engine.poll_output().log;
    jobs.retain(|job| !matches!(job, LogJob::Retain(_)));
    assert!(matches!(jobs[..], [LogJob::Write(_), LogJob::Compact(_)]), "{jobs:?}");
}

#[test]
fn a_snapshot_that_the_log_has_overtaken_does_not_roll_the_state_back() {
    let mut engine = engine();
    let written = receive_snapshot(&mut engine, 2);
    commit(&mut engine, Payload::Noop);
    commit(&mut engine, Payload::Noop);
    engine.poll_output();
    engine.handle_report(written);
    assert!(engine.poll_output().apply.is_empty());
}

/// If a running virtual machine is cloned, both copies of the process propose commands in the same
/// session.
#[test]
fn the_commands_of_a_cloned_process_answer_no_command_of_this_one() {
    let mut engine = engine();
    let session = engine.session();
    commit(&mut engine, Payload::OpenSession(OpenSession::of(session, None).into()));
    engine.propose("own".into());
    for sequence in [1, 2] {
        commit(&mut engine, Payload::command(session, sequence, "other"));
    }
    assert!(engine.poll_output().apply.is_empty());
    assert_eq!(engine.stopped(), Some(Stop::SessionEnded));
}
