//! Checks each diagnosis against the faults that the process has met.

use std::collections::BTreeMap;
use std::time::Duration;

use super::state::Process;
use crate::diagnosis::Diagnosis;
use crate::id::Pid;
use crate::link::frame::{Frame, FrameHeader};
use crate::stats::{ConnectionFailure, KeyMismatch};
use crate::tests::sim::audit::Audit;
use crate::tests::sim::context::Context;
use crate::tests::sim::id::ProcessId;
use crate::tests::sim::mistakes::{Mistake, Url};
use crate::tests::sim::network::Answer;
use crate::tests::sim::plan::HEARTBEAT;
use crate::time::Time;
use crate::transport::ConnectionEvent;
use crate::transport::memory::network::NetworkRoute;

/// The longest time from the start of an attempt to connect until the process learns its result.
const ATTEMPT: Duration = Duration::from_millis(1_010);

/// What the simulation has done to an attempt to connect, or to the frames of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Accepted,
    Refused,
    Unanswered,
    PeerKey,
    OwnKey,
    OwnAddress,
    OtherClusterName,
    OtherKind,
}

/// Phrases that can occur in a diagnosis, each with a fact that must then be true.
const CLAIMS: [(&str, Fact); 12] = [
    ("accepts connections", Fact::Accepted),
    ("are refused", Fact::Refused),
    ("time out", Fact::Unanswered),
    ("its key differs", Fact::PeerKey),
    ("does not list the key", Fact::OwnKey),
    ("leads back", Fact::OwnAddress),
    ("another cluster name", Fact::OtherClusterName),
    ("runs a job", Fact::OtherKind),
    ("runs no job", Fact::OtherKind),
    // Rejected frames explain the peer's absence only if a server accepts connections at the peer's
    // url.
    ("another cluster name", Fact::Accepted),
    ("runs a job", Fact::Accepted),
    ("runs no job", Fact::Accepted),
];

/// Phrases that no diagnosis may contain, because they describe faults that the simulation never
/// injects.
const IMPOSSIBLE: [&str; 4] = ["handshake", "host name", "takes this server for", "its frames"];

/// What has really happened between a process and one peer.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The last time at which each fact was true. Cleared when the peer's url changes.
    facts: BTreeMap<Fact, Time>,
    /// When the process last accepted a frame of the peer.
    heard_at: Time,
    /// When the peer last heard the process, according to the accepted frames.
    confirmed_at: Time,
    /// When the first frame of each process with another cluster id arrived.
    first_rejected_at: BTreeMap<ProcessId, Time>,
}

impl History {
    pub(super) fn handle_new_url(&mut self) {
        self.facts.clear();
    }

    /// Extends the recent facts to the end of a suspension, because the process learns the result
    /// of its last attempt to connect only when it resumes.
    pub(super) fn handle_suspension(&mut self, until: Time, now: Time) {
        for at in self.facts.values_mut().filter(|at| **at + ATTEMPT >= now) {
            *at = until.max(*at);
        }
    }
}

impl Process {
    /// Makes an attempt to connect to a peer.
    pub(super) fn connect(&mut self, peer: Pid, world: &mut Context<'_>) {
        let route = NetworkRoute { from: self.pid, to: peer };
        let fact = match (self.link(peer).url, world.network.answer(route, world.now)) {
            (Url::ClosedPort, _) | (Url::Right, Answer::Refusal) => Fact::Refused,
            (Url::OwnAddress, _) => Fact::Accepted,
            (Url::Right, Answer::Silence) => Fact::Unanswered,
            (Url::Right, Answer::Listener(Some(Mistake::Key))) => Fact::PeerKey,
            (Url::Right, Answer::Listener(_)) if self.mistake == Some(Mistake::Key) => Fact::OwnKey,
            (Url::Right, Answer::Listener(_)) => Fact::Accepted,
        };
        let link = self.link_mut(peer);
        link.stuck = false;
        world.network.has_had_mistakes |= link.url != Url::Right;
        link.history.facts.insert(fact, world.now);
        // The memory network models neither keys nor wrong urls, so report those results here.
        let fail = |failure| link.owner.report(ConnectionEvent::Failed(failure));
        match (fact, link.url) {
            (Fact::PeerKey, _) => fail(ConnectionFailure::Keys(KeyMismatch::PeerKeyUnlisted)),
            (Fact::OwnKey, _) => fail(ConnectionFailure::Keys(KeyMismatch::OwnKeyRejected)),
            (_, Url::ClosedPort) => fail(ConnectionFailure::Refused),
            (_, Url::OwnAddress) => link.owner.report(ConnectionEvent::Made),
            (_, Url::Right) => world.network.connect(link.connection, world.now),
        }
    }

    /// Delivers a frame directly, bypassing the simulated network. The frame comes from a stranger,
    /// or from this process itself through a wrong url.
    pub(crate) fn receive(&mut self, frame: Frame) {
        self.handle_arrival(&frame.header);
        self.arrivals.put(frame);
    }

    /// Records that the input thread has read a frame that is not from the peer's current process.
    pub(super) fn handle_foreign_frame(&mut self, header: &FrameHeader, now: Time) {
        let cluster = self.shared.options.cluster;
        let (peer, fact) = if header.incarnation.to_wire() == self.id {
            (header.to, Fact::OwnAddress)
        } else if header.cluster == cluster || header.from == self.pid {
            return;
        } else if header.cluster == cluster.of_other_kind() {
            (header.from, Fact::OtherKind)
        } else {
            (header.from, Fact::OtherClusterName)
        };
        let history = &mut self.link_mut(peer).history;
        history.facts.insert(fact, now);
        if fact != Fact::OwnAddress {
            history.first_rejected_at.entry(header.incarnation.to_wire()).or_insert(now);
        }
    }

    /// Returns whether a frame of `successor`, the peer's next process, has overtaken the last
    /// valid frame of the peer. Only frames that were rejected for their cluster id count.
    pub(crate) fn saw_overtaking(&self, peer: Pid, successor: ProcessId) -> bool {
        let history = &self.link(peer).history;
        history.first_rejected_at.get(&successor).is_some_and(|at| *at < history.heard_at)
    }

    /// Records that the input thread has read a frame of the peer's current process.
    pub(super) fn handle_current_frame(&mut self, header: &FrameHeader, now: Time) {
        let ack = header.acknowledgement;
        let is_for_this_process = ack.of.is_some_and(|process| process.to_wire() == self.id);
        let history = &mut self.link_mut(header.from).history;
        history.heard_at = now;
        if is_for_this_process && ack.silence.duration().is_some_and(|it| it < HEARTBEAT) {
            history.confirmed_at = now.saturating_sub(HEARTBEAT);
        }
    }

    /// Returns what `Server::diagnose` says about a peer, and checks it.
    pub(crate) fn diagnose(&self, peer: Pid, audit: &Audit) -> Option<Diagnosis> {
        let diagnosis = self.shared.counters.diagnose(peer, self.own_time(self.ran_at))?;
        self.check_diagnosis(&diagnosis, audit);
        Some(diagnosis)
    }

    /// Checks that each claim of the diagnosis was true at some time during the current absence of
    /// the peer, and for its current url.
    pub(super) fn check_diagnosis(&self, diagnosis: &Diagnosis, audit: &Audit) {
        let peer = diagnosis.peer();
        let text = diagnosis.to_string();
        let history = &self.link(peer).history;
        let absent_since = match text {
            _ if text.contains("never answered") => Time::START,
            _ if text.contains("does not hear") => history.confirmed_at,
            _ if text.contains("has not answered yet") => history.confirmed_at,
            _ => history.heard_at,
        };
        for (_, fact) in CLAIMS.iter().filter(|(words, _)| text.contains(words)) {
            let is_true = history.facts.get(fact).is_some_and(|at| *at + ATTEMPT >= absent_since);
            assert!(is_true, "{} says {text:?} without {fact:?}: {history:?}", self.id);
        }
        let is_impossible = IMPOSSIBLE.iter().any(|words| text.contains(words));
        assert!(!is_impossible, "{} says {text:?}", self.id);

        let endings = &audit.endings;
        let has_finished = || endings.finished.contains(&self.peer_states.process_of(peer));
        let has_stopped = || endings.stopped.contains(&self.peer_states.process_of(peer));
        let is_true = match text {
            _ if text.contains("has finished") => has_finished(),
            // A peer that has finished can appear to have stopped, because it says no goodbye if it
            // could not deliver everything.
            _ if text.contains("has stopped") => has_stopped() || has_finished(),
            _ if text.contains("has removed") => {
                audit.has_removed(self.peer_states.process_of(peer), self.pid)
            }
            _ => true,
        };
        assert!(is_true, "{} says {text:?}", self.id);
    }
}
