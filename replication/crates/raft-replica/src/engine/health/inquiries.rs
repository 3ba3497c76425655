//! Answers the questions that concern the whole cluster: `cluster_status`, `ready` and `can_stop`.
//!
//! Each question begins an *inquiry*, which asks all members for their state. An inquiry uses only
//! the responses to its own requests, so its answer never depends on information from before the
//! question was asked.

mod evidence;

use std::collections::BTreeMap;
use std::time::Duration;

use self::evidence::Evidence;
use super::availability::Availability;
use crate::consensus::Raft;
use crate::engine::output::InquiryResult;
use crate::engine::packet::{Goal, InquiryId, PeerIdentity, StatusRequest, StatusResponse};
use crate::engine::routing::Router;
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::MemberId;
use crate::machine::Sessions;
use crate::membership::Servers;
use crate::status::{Capability, CheckError, ClusterStatus, Status};

/// The longest time that an inquiry waits for members to respond or to catch up, in election
/// timeouts.
const MAX_WAIT: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    Status,
    Ready,
    CanStop,
}

#[derive(Debug)]
pub(in crate::engine) struct Inquiries {
    settings: Settings,
    last_id: InquiryId,
    open: BTreeMap<InquiryId, Inquiry>,
    /// Whether a response has arrived since the inquiries were last evaluated. Requests are
    /// repeated periodically, and this server responds to its own requests, so the flag is set
    /// regularly even if all other members are silent.
    has_news: bool,
    /// The members from which a link test (a large test packet) has arrived recently. A member is
    /// removed from the map when its timer expires.
    link_tests: BTreeMap<MemberId, Timer>,
}

#[derive(Debug)]
struct Inquiry {
    question: Question,
    age: Duration,
    timeout: Duration,
    retry: Timer,
    evidence: Evidence,
}

impl Inquiries {
    /// Creates an instance with no open inquiries. The inquiry ids start at `nonce`, which must be
    /// random. After a restart, a late response to an inquiry of the previous process then cannot
    /// be mistaken for a response to a new inquiry.
    pub(in crate::engine) fn new(settings: Settings, nonce: u64) -> Self {
        let last_id = InquiryId(nonce);
        Self {
            settings,
            last_id,
            open: BTreeMap::new(),
            has_news: false,
            link_tests: BTreeMap::new(),
        }
    }

    pub(in crate::engine) fn begin(&mut self, question: Question, timeout: Duration) -> InquiryId {
        self.last_id = InquiryId(self.last_id.0.wrapping_add(1));
        let inquiry = Inquiry {
            question,
            age: Duration::ZERO,
            timeout: timeout.min(self.settings.election_timeouts(MAX_WAIT)),
            retry: Timer::default(),
            evidence: Evidence::default(),
        };
        self.open.insert(self.last_id, inquiry);
        self.last_id
    }

    pub(in crate::engine) fn tick(&mut self, elapsed: Duration) {
        for inquiry in self.open.values_mut() {
            inquiry.age += elapsed;
            inquiry.retry.tick(elapsed);
        }
        self.link_tests.retain(|_, lifetime| {
            lifetime.tick(elapsed);
            !lifetime.has_expired()
        });
    }

    /// Records that a link test (a large test packet) has arrived directly from a member, and not
    /// through a relay. This shows that the link from that member can carry large packets.
    pub(in crate::engine) fn handle_link_test(&mut self, from: MemberId) {
        self.link_tests.insert(from, Timer::after(self.settings.peer_timeout()));
    }

    pub(in crate::engine) fn link_tests_from(&self) -> Vec<MemberId> {
        self.link_tests.keys().copied().collect()
    }

    pub(in crate::engine) fn handle_response(&mut self, from: MemberId, response: StatusResponse) {
        if let Some(inquiry) = self.open.get_mut(&response.request.inquiry) {
            inquiry.evidence.add(from, response);
            self.has_news = true;
        }
    }

    /// Returns the status requests that are due. The caller sends each of them to all members,
    /// including this server itself.
    pub(in crate::engine) fn poll_requests(&mut self) -> Vec<StatusRequest> {
        let mut requests = Vec::new();
        for (&id, inquiry) in &mut self.open {
            if inquiry.retry.fire(self.settings.heartbeat_interval()) {
                requests.push(StatusRequest {
                    inquiry: id,
                    sent: inquiry.age,
                    goal: inquiry.goal(),
                    tests_links: inquiry.question == Question::CanStop,
                });
            }
        }
        requests
    }

    /// Returns whether any inquiry could be complete. The engine checks this before it calls
    /// [`poll_answers`](Self::poll_answers), whose arguments are too expensive to build in every
    /// turn.
    pub(in crate::engine) fn may_have_answers(&self) -> bool {
        self.has_news || self.open.values().any(|inquiry| inquiry.age >= inquiry.timeout)
    }

    /// Ends the inquiries that are finished, and returns their ids and results. An inquiry is
    /// finished when its answer is yes, when it has timed out, or when it expects no further
    /// responses.
    pub(in crate::engine) fn poll_answers(
        &mut self,
        local: &Status,
        availability: &Availability,
        file: &Servers,
        raft: &Raft,
        router: &Router,
        sessions: &Sessions,
    ) -> Vec<(InquiryId, InquiryResult)> {
        self.has_news = false;
        let lifetime = self.settings.election_timeouts(MAX_WAIT);
        let mut answers = Vec::new();
        self.open.retain(|&id, Inquiry { question, age, timeout, evidence, .. }| {
            evidence.drop_stale(age.saturating_sub(lifetime), router);
            let has_timed_out = *age >= *timeout;
            let verdict = match question {
                Question::Status => Ok(()),
                // Once the inquiry has timed out, require only that this server has written the
                // leader's recent entry, even if it has not applied the entry yet. This does not
                // hide a slow server: a server that lags behind the others reports a problem, and
                // `ready` fails for that reason. So the relaxed check passes only if the other
                // servers have a similar backlog.
                Question::Ready if has_timed_out => evidence.ready(Capability::Write, local, raft),
                Question::Ready => evidence.ready(Capability::Serve, local, raft),
                Question::CanStop => evidence.can_stop(local, raft.id(), availability),
            };
            // During the first election timeout of an inquiry, wait even for members that seem
            // unreachable, because their responses may still arrive through a relay.
            let is_young = *age < self.settings.election_timeouts(1);
            let may_respond = |pid| router.reaches(pid) || is_young;
            let is_yes = *question != Question::Status && verdict.is_ok();
            let is_complete = evidence.is_complete(raft.log().membership(), may_respond);
            let awaits_link_tests = verdict == Err(CheckError::OnlyRelay);
            let has_ended = is_yes || has_timed_out || is_complete && !awaits_link_tests;
            if has_ended {
                let me = PeerIdentity { pid: router.pid(), member: raft.id() };
                let membership = raft.log().membership();
                let status = ClusterStatus {
                    pid: me.pid,
                    local: local.clone(),
                    servers: evidence.servers(me, file, membership, sessions),
                    failure_tolerance: evidence.failure_tolerance(availability),
                };
                answers.push((id, InquiryResult { status, verdict }));
            }
            !has_ended
        });
        answers
    }
}

impl Inquiry {
    /// Returns what kind of entry to request from the leader as the inquiry's *baseline*. The
    /// baseline is the entry that a member must have applied to count as healthy. Returns `None` if
    /// the leader has already named one.
    fn goal(&self) -> Option<Goal> {
        if self.evidence.has_baseline() {
            return None;
        }
        match self.question {
            Question::Status | Question::Ready => Some(Goal::Committed),
            Question::CanStop => Some(Goal::Canary),
        }
    }
}
