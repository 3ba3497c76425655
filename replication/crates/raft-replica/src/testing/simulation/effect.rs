//! Applies an entry or a snapshot to one copy of a state machine, as a server does.

use std::fmt::{self, Debug};
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::difference::{difference, is_alike};
use super::failure::{Check, Finding};
use super::log::Step;
use crate::machine::{Entry, Snapshot, State, StateMachine, codec};
use crate::secret::Callback;

/// A state machine that the simulation can compare with another copy, and print in a report.
pub(super) trait Comparable: StateMachine<Response: Debug> + PartialEq + Debug {}

impl<M: StateMachine<Response: Debug> + PartialEq + Debug> Comparable for M {}

/// The results of an entry, apart from the state.
#[derive(Debug, PartialEq)]
pub(crate) struct Effect {
    pub response: Option<Response>,
    pub deadline: Option<SystemTime>,
}

/// A state machine's response to a command. Two responses are equal if their encodings are, which
/// is also how real servers compare them.
pub(crate) struct Response {
    bytes: Vec<u8>,
    text: String,
}

impl Response {
    /// Encodes a response. Fails if the response cannot be encoded and decoded again, or if that
    /// changes its `Debug` output in more than the order of the lines.
    pub(crate) fn new<R: Serialize + DeserializeOwned + Debug>(
        response: &R,
    ) -> Result<Self, Finding> {
        let text = format!("{response:?}");
        let invalid = |error| Check::Encoding.failed(format_args!("{text}: {error}"));
        let mut bytes = Vec::new();
        codec::encode_response(response, &mut bytes).map_err(invalid)?;
        let decoded: R = codec::decode_response(&bytes).map_err(invalid)?;
        if !is_alike(response, &decoded) {
            let difference = difference(response, &decoded);
            return Err(Check::Encoding.failed(format_args!("{text}:\n{difference}")));
        }
        Ok(Self { bytes, text })
    }
}

impl PartialEq for Response {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Applies an entry of a log that begins at `start`, as a server does.
pub(super) fn apply(
    machine: &mut impl Comparable,
    step: &Step,
    start: SystemTime,
) -> Result<Effect, Finding> {
    handle_deadline(machine, &step.entry_for(Callback::OnDeadline, start))?;
    handle_command(machine, step, &step.entry_for(Callback::Apply, start))
}

pub(super) fn handle_deadline<M: Comparable>(
    machine: &mut M,
    entry: &Entry,
) -> Result<(), Finding> {
    let is_due = |machine: &M| machine.deadline().is_some_and(|time| time <= entry.time);
    if is_due(machine) {
        machine.on_deadline(entry);
        if is_due(machine) {
            return Err(Check::Deadline.failed(format_args!("{entry:?}\n{machine:#?}")));
        }
    }
    Ok(())
}

pub(super) fn handle_command<M: Comparable>(
    machine: &mut M,
    step: &Step,
    entry: &Entry,
) -> Result<Effect, Finding> {
    let Some(request) = &step.request else {
        return Ok(Effect { response: None, deadline: machine.deadline() });
    };
    let command = codec::decode_command(request.bytes())
        .map_err(|error| Check::RequiredVersion.failed(error))?;
    let response = Response::new(&machine.apply(command, entry))?;
    Ok(Effect { response: Some(response), deadline: machine.deadline() })
}

/// Encodes `snapshot`, and restores `machine` from the bytes. Any error is reported as a failure of
/// `check`.
pub(super) fn load_snapshot(
    machine: &mut impl State,
    snapshot: Snapshot,
    check: Check,
) -> Result<(), Finding> {
    let mut file = Vec::new();
    let result = snapshot.write_to(&mut file).and_then(|_| machine.restore(&mut &file[..]));
    result.map_err(|error| check.failed(format_args!("the snapshot cannot be restored: {error}")))
}
