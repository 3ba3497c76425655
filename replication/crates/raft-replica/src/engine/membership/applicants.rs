//! Tracks the servers that ask to join.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::packet::PeerIdentity;
use crate::id::MemberId;

/// Verifies that join requests are recent. Each server that asks to join gets a *challenge*, a
/// random number that it must echo in its next request. A process that has exited cannot do that,
/// so a delayed request from such a process is never accepted.
#[derive(Debug)]
pub(super) struct Applicants {
    by_pid: BTreeMap<Pid, Applicant>,
    challenge_lifetime: Duration,
    random: Rng,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Applicant {
    pub member: MemberId,
    /// The time since the challenge was made.
    pub age: Duration,
    /// The random number that the server must echo, or `None` once the server has echoed it.
    challenge: Option<u64>,
}

impl Applicants {
    pub(super) fn new(challenge_lifetime: Duration, random: Rng) -> Self {
        Self { by_pid: BTreeMap::new(), challenge_lifetime, random }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_pid.is_empty()
    }

    /// Returns the applicant with this pid, if it has answered a recent challenge.
    pub(super) fn verified(&self, pid: Pid) -> Option<Applicant> {
        self.by_pid.get(&pid).copied().filter(|applicant| applicant.challenge.is_none())
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.by_pid.retain(|_, applicant| {
            applicant.age += elapsed;
            applicant.age < self.challenge_lifetime
        });
    }

    /// Handles a join request. `answer` is the challenge that the request echoes, if any. Returns
    /// the challenge to send to the applicant, or `None` if nothing needs to be sent.
    pub(super) fn handle_request(
        &mut self,
        from: PeerIdentity,
        answer: Option<u64>,
    ) -> Option<u64> {
        let known = self.by_pid.get_mut(&from.pid).filter(|known| known.member == from.member);
        match (known, answer) {
            (Some(known), None) => known.challenge,
            (Some(known), Some(answer)) => {
                if known.challenge == Some(answer) {
                    known.challenge = None;
                }
                None
            }
            (None, Some(_)) => None,
            (None, None) => {
                let challenge = Some(self.random.u64(..));
                let applicant = Applicant { member: from.member, age: Duration::ZERO, challenge };
                self.by_pid.insert(from.pid, applicant);
                challenge
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{INSTANT, peer};

    fn challenged() -> (Applicants, Option<u64>) {
        let mut applicants = Applicants::new(2 * INSTANT, Rng::with_seed(0));
        let challenge = applicants.handle_request(peer(1, 7), None);
        (applicants, challenge)
    }

    fn passes(applicants: &mut Applicants, member: u64, answer: Option<u64>) -> bool {
        assert_eq!(applicants.handle_request(peer(1, member), answer), None);
        applicants.verified(Pid::new(1)).is_some()
    }

    #[test]
    fn only_the_challenged_member_passes_and_only_with_the_right_answer() {
        let (mut applicants, challenge) = challenged();
        assert_eq!(applicants.handle_request(peer(1, 7), None), challenge);
        assert!(!passes(&mut applicants, 7, Some(0)));
        assert!(!passes(&mut applicants, 8, challenge));
        assert!(passes(&mut applicants, 7, challenge));
    }

    #[test]
    fn another_member_at_the_same_pid_voids_the_challenge() {
        let (mut applicants, challenge) = challenged();
        assert_ne!(applicants.handle_request(peer(1, 8), None), challenge);
        assert!(!passes(&mut applicants, 7, challenge));
    }

    #[test]
    fn a_challenge_expires_together_with_its_answer() {
        let (mut applicants, challenge) = challenged();
        applicants.tick(INSTANT);
        assert!(passes(&mut applicants, 7, challenge) && !applicants.is_empty());
        applicants.tick(INSTANT);
        assert!(!passes(&mut applicants, 7, challenge) && applicants.is_empty());
    }
}
