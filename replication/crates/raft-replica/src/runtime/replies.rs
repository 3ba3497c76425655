//! Passes requests to the engine. If the engine cannot answer a request at once, this module keeps
//! the caller's reply channel until the result appears in the engine's output.

use std::collections::BTreeMap;

use crossbeam_channel::Sender;

use super::control::{Request, SnapshotError};
use super::signal::deliver;
use crate::engine::output::Output;
use crate::engine::{CallError, CallId, Engine, InquiryId, InquiryResult};
use crate::event::Event;
use crate::id::Index;
use crate::position::LogPosition;

/// The reply channels of the requests that have no result yet. Dropping this value disconnects the
/// channels, which tells the callers that the server has stopped.
#[derive(Debug, Default)]
pub(super) struct Replies {
    calls: BTreeMap<CallId, Sender<Result<(), CallError>>>,
    inquiries: BTreeMap<InquiryId, Sender<InquiryResult>>,
    snapshots: Vec<AwaitedSnapshot>,
}

#[derive(Debug)]
struct AwaitedSnapshot {
    /// The caller waits for a snapshot that includes at least the entry at this index.
    index: Index,
    reply: Sender<Result<LogPosition, SnapshotError>>,
}

impl Replies {
    /// Passes a request to the engine. Replies at once if possible, and otherwise keeps the reply
    /// channel for later.
    pub(super) fn handle_request(&mut self, request: Request, engine: &mut Engine) {
        match request {
            Request::Status(reply) => deliver(&reply, engine.status()),
            Request::Plan(target, status, reply) => deliver(&reply, engine.plan(target, &status)),
            Request::Target(reply) => deliver(&reply, engine.target()),
            Request::Excerpt(after, reply) => deliver(&reply, engine.excerpt(after)),
            Request::Call(call, timeout, reply) => {
                let id = engine.call(call, timeout);
                self.calls.insert(id, reply);
            }
            Request::Inquire(question, timeout, reply) => {
                let id = engine.inquire(question, timeout);
                self.inquiries.insert(id, reply);
            }
            Request::Snapshot(reply) => match engine.snapshot() {
                Some(index) => self.snapshots.push(AwaitedSnapshot { index, reply }),
                None => deliver(&reply, Err(SnapshotError::NoState)),
            },
            Request::Shutdown => engine.shutdown(),
        }
    }

    /// Takes the results of finished requests from the engine's output, and sends each to the
    /// caller that waits for it.
    pub(super) fn handle_output(&mut self, output: &mut Output) {
        for (id, result) in output.replies.drain(..) {
            if let Some(reply) = self.calls.remove(&id) {
                deliver(&reply, result);
            }
        }
        for (id, answer) in output.answers.drain(..) {
            if let Some(reply) = self.inquiries.remove(&id) {
                deliver(&reply, answer);
            }
        }
        for event in &output.events {
            if let Event::Snapshot(position) = *event {
                self.handle_snapshot(position.into());
            }
        }
        if let Some(cause) = &output.snapshot_failure {
            for awaited in self.snapshots.drain(..) {
                deliver(&awaited.reply, Err(SnapshotError::Failed(cause.clone())));
            }
        }
    }

    fn handle_snapshot(&mut self, index: Index) {
        for awaited in std::mem::take(&mut self.snapshots) {
            if index >= awaited.index {
                deliver(&awaited.reply, Ok(index.position()));
            } else {
                self.snapshots.push(awaited);
            }
        }
    }
}
