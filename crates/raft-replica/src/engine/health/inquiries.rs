//! Answers the questions that concern the whole cluster: `cluster_status`, `ready` and `can_stop`.
//!
//! Each question begins an *inquiry*, which asks all members for their state. An inquiry uses only the responses to its
//! own requests, so its answer never depends on information from before the question was asked.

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

/// For how many election timeouts an inquiry waits for members that are silent or behind.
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
    /// Whether a response has arrived since the inquiries were last evaluated. This server also responds to its own
    /// requests, so the flag is set at least each time that a request is repeated.
    has_news: bool,
    /// The members from which a link probe (a large test packet) arrived recently, each with the time until that probe
    /// expires.
    probes: BTreeMap<MemberId, Timer>,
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
    /// Starts the inquiry ids at the random `nonce`, so that a late response to an earlier process of this server
    /// matches no inquiry of this process.
    pub(in crate::engine) fn new(settings: Settings, nonce: u64) -> Self {
        let last_id = InquiryId(nonce);
        Self { settings, last_id, open: BTreeMap::new(), has_news: false, probes: BTreeMap::new() }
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
        self.probes.retain(|_, lifetime| {
            lifetime.tick(elapsed);
            !lifetime.has_expired()
        });
    }

    /// Records that a link probe arrived from a member without a relay, which shows that the direct link carries large
    /// packets.
    pub(in crate::engine) fn handle_probe(&mut self, from: MemberId) {
        self.probes.insert(from, Timer::after(self.settings.peer_timeout()));
    }

    pub(in crate::engine) fn probed_by(&self) -> Vec<MemberId> {
        self.probes.keys().copied().collect()
    }

    pub(in crate::engine) fn handle_response(&mut self, from: MemberId, response: StatusResponse) {
        if let Some(inquiry) = self.open.get_mut(&response.request.inquiry) {
            inquiry.evidence.add(from, response);
            self.has_news = true;
        }
    }

    /// Returns the status requests that are due. The caller sends each of them to all members, including this server
    /// itself.
    pub(in crate::engine) fn poll_requests(&mut self) -> Vec<StatusRequest> {
        let mut requests = Vec::new();
        for (&id, inquiry) in &mut self.open {
            if inquiry.retry.fire(self.settings.heartbeat_interval()) {
                requests.push(StatusRequest {
                    inquiry: id,
                    sent: inquiry.age,
                    goal: inquiry.goal(),
                    probes_links: inquiry.question == Question::CanStop,
                });
            }
        }
        requests
    }

    /// Returns whether any inquiry could be complete. The engine checks this before it calls
    /// [`poll_answers`](Self::poll_answers), whose arguments are too expensive to build in every turn.
    pub(in crate::engine) fn may_have_answers(&self) -> bool {
        self.has_news || self.open.values().any(|inquiry| inquiry.age >= inquiry.timeout)
    }

    /// Ends each inquiry whose answer is yes, that has timed out, or that expects no further responses. Returns the ids
    /// and the results of these inquiries.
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
                // At the timeout, count this server as ready even if it is still applying a backlog. That is safe
                // because a server that lags behind the others reports a problem, and is then not ready anyway. If
                // there is no such problem, the other servers have the same backlog.
                Question::Ready if has_timed_out => evidence.ready(Capability::Write, local, raft),
                Question::Ready => evidence.ready(Capability::Serve, local, raft),
                Question::CanStop => evidence.can_stop(local, raft.id(), availability),
            };
            // Wait one election timeout even for a member that seems unreachable, because it may respond through a
            // relay.
            let is_young = *age < self.settings.election_timeouts(1);
            let may_respond = |pid| router.reaches(pid) || is_young;
            let is_yes = *question != Question::Status && verdict.is_ok();
            let is_complete = evidence.is_complete(raft.log().membership(), may_respond);
            let awaits_probes = verdict == Err(CheckError::OnlyRelay);
            let has_ended = is_yes || has_timed_out || is_complete && !awaits_probes;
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
    /// Returns which entry the leader should choose as the *baseline*, the entry that a member must have applied to
    /// count as healthy. Returns `None` if the inquiry already has a baseline.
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
