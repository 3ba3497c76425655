//! Which processes take part in a run, whether they can be reached, and what they last said.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use crate::id::{Incarnation, Pid};
use crate::job::error::Failure;
use crate::job::status::{Manifest, Outcome, Stage, Status, View};

/// How long a port may refuse connections before its process counts as crashed. It gets some time,
/// because a firewall can refuse them too.
pub(super) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// For how many absent servers an error gives the cause. It only counts the others.
const MAX_CAUSES: usize = 3;

#[derive(Debug)]
pub(super) struct Roster {
    pid: Pid,
    view: View,
    /// Until the view is final, a new process replaces its predecessor. Afterwards it belongs to
    /// another run.
    is_final: bool,
    peers: BTreeMap<Pid, Peer>,
}

#[derive(Debug)]
struct Peer {
    attendance: Attendance,
    /// The last status that was meant for this process. A status and the event about its sender
    /// arrive in any order, so the sender need not be in the view: see [`Roster::status`].
    status: Option<Status>,
}

/// Each `cause` is a sentence for the error message, such as "peer 2 is down".
#[derive(Debug)]
enum Attendance {
    Up,
    /// The peer was not heard yet, is down, or does not hear this server.
    Away {
        cause: String,
        since: Duration,
    },
    /// The process in the view will not return.
    Gone {
        cause: String,
    },
}

impl Roster {
    pub(super) fn new(pid: Pid, incarnation: Incarnation, servers: &[Pid]) -> Self {
        let mut peers = BTreeMap::new();
        for &peer in servers.iter().filter(|&&server| server != pid) {
            let cause = format!("peer {peer} has not been heard yet");
            let attendance = Attendance::Away { cause, since: Duration::ZERO };
            peers.insert(peer, Peer { attendance, status: None });
        }
        Self { pid, view: View::from([(pid, incarnation)]), is_final: false, peers }
    }

    pub(super) fn view(&self) -> &View {
        &self.view
    }

    pub(super) fn finalize(&mut self) {
        self.is_final = true;
    }

    /// Returns whether the view has a process of every server.
    pub(super) fn is_complete(&self) -> bool {
        self.view.len() > self.peers.len()
    }

    pub(super) fn contains(&self, server: Pid, incarnation: Incarnation) -> bool {
        self.view.get(&server) == Some(&incarnation)
    }

    /// Returns the peers in the view.
    pub(super) fn heard(&self) -> impl Iterator<Item = Pid> {
        self.view.keys().copied().filter(|&server| server != self.pid)
    }

    pub(super) fn away(&self) -> impl Iterator<Item = Pid> {
        let is_away = |peer: &Peer| matches!(peer.attendance, Attendance::Away { .. });
        self.peers.iter().filter_map(move |(&pid, peer)| is_away(peer).then_some(pid))
    }

    /// Returns whether the view has changed.
    pub(super) fn handle_up(&mut self, pid: Pid, incarnation: Incarnation) -> bool {
        let is_new = !self.contains(pid, incarnation);
        if is_new && self.is_final {
            let cause = format!(
                "peer {pid} has restarted, or another job uses the same ports and cluster name"
            );
            self.handle_gone(pid, cause);
            return false;
        }
        let Some(peer) = self.peers.get_mut(&pid) else { return false };
        peer.attendance = Attendance::Up;
        self.view.insert(pid, incarnation);
        is_new
    }

    pub(super) fn handle_away(&mut self, pid: Pid, new_cause: String, now: Duration) {
        let Some(Peer { attendance, .. }) = self.peers.get_mut(&pid) else { return };
        match attendance {
            Attendance::Up => {
                *attendance = Attendance::Away { cause: new_cause, since: now };
            }
            Attendance::Away { cause, .. } => *cause = new_cause,
            Attendance::Gone { .. } => {}
        }
    }

    pub(super) fn handle_refusals(&mut self, pid: Pid, refused_for: Duration) {
        let Some(Peer { attendance, .. }) = self.peers.get_mut(&pid) else { return };
        let Attendance::Away { cause, .. } = attendance else { return };
        // Until the view is final, a closed port only means that the peer has yet to start.
        if self.is_final && refused_for >= REFUSAL_TIMEOUT {
            *attendance = Attendance::Gone { cause: mem::take(cause) };
        }
    }

    pub(super) fn handle_gone(&mut self, pid: Pid, cause: String) {
        if let Some(peer) = self.peers.get_mut(&pid) {
            peer.attendance = Attendance::Gone { cause };
        }
    }

    /// Returns whether to [`store`](Self::store) a status. It may belong to another run: a server
    /// resends to a new process what the old one has not acknowledged, and a peer may start its
    /// next run while this one ends.
    pub(super) fn accepts(&self, from: Pid, status: &Status) -> bool {
        self.agrees_on(self.pid, status) && (self.agrees_on(from, status) || !self.is_final)
    }

    pub(super) fn store(&mut self, from: Pid, status: Status) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.status = Some(status);
        }
    }

    fn agrees_on(&self, server: Pid, status: &Status) -> bool {
        status.view.get(&server).is_some_and(|&incarnation| self.contains(server, incarnation))
    }

    /// Returns whether the status names another process than we do for some server. Its sender is
    /// then in another run. A view that merely lacks a server does not conflict.
    fn conflicts_with(&self, status: &Status) -> bool {
        let differs = |(server, ours)| status.view.get(server).is_some_and(|theirs| theirs != ours);
        self.view.iter().any(differs)
    }

    /// Returns the last status of the peer's process in the view.
    pub(super) fn status(&self, pid: Pid) -> Option<&Status> {
        let status = self.peers.get(&pid)?.status.as_ref()?;
        self.agrees_on(pid, status).then_some(status)
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = (Pid, &Status)> {
        self.peers.keys().filter_map(|&pid| Some((pid, self.status(pid)?)))
    }

    /// Returns whether a peer has announced this stage, or a later one.
    pub(super) fn has_reached(&self, peer: Pid, stage: Stage) -> bool {
        self.status(peer).is_some_and(|status| status.stage >= stage)
    }

    /// Returns whether all peers have announced this stage, or a later one.
    pub(super) fn have_all_reached(&self, stage: Stage) -> bool {
        self.peers.keys().all(|&peer| self.has_reached(peer, stage))
    }

    /// Returns the `first` servers, those that their statuses name as `next`, and so on.
    pub(super) fn follow(&self, first: &[Pid], next: fn(&Status) -> &[Pid]) -> BTreeSet<Pid> {
        let mut found = BTreeSet::new();
        let mut open = first.to_vec();
        while let Some(server) = open.pop() {
            let is_new = found.insert(server);
            if is_new {
                open.extend(self.status(server).map_or(&[][..], next));
            }
        }
        found
    }

    /// Returns an outcome that a peer has announced for this run, and the view of that peer.
    pub(super) fn announced_outcome(&self) -> Option<(&Outcome, &View)> {
        self.statuses().find_map(|(_, status)| {
            let outcome = status.outcome.as_ref().filter(|_| !self.conflicts_with(status))?;
            Some((outcome, &status.view))
        })
    }

    /// Returns the failure of a peer whose manifest differs from ours.
    pub(super) fn mismatch(&self, manifest: &Manifest) -> Option<Failure> {
        let (peer, status) = self.statuses().find(|(_, status)| status.manifest != *manifest)?;
        let reason = format!(
            "has {}, but server {} has {}; give all servers the same configuration and run id",
            status.manifest.difference_from(manifest),
            self.pid,
            manifest.difference_from(&status.manifest)
        );
        Some(Failure::new(peer, reason))
    }

    /// Returns whether all peers are up, and have announced the view that we have.
    pub(super) fn have_all_met(&self) -> bool {
        let is_up = |peer: &Peer| matches!(peer.attendance, Attendance::Up);
        self.peers.values().all(is_up) && self.first_with_other_view().is_none()
    }

    fn first_with_other_view(&self) -> Option<Pid> {
        let has_our_view = |pid| self.status(pid).is_some_and(|status| status.view == self.view);
        self.peers.keys().copied().find(|&pid| !has_our_view(pid))
    }

    /// Says why the servers have not met within the timeout.
    pub(super) fn no_show(&self, timeout: Duration) -> Option<Failure> {
        let absent = self.peers.iter().filter_map(|(&pid, peer)| match &peer.attendance {
            Attendance::Up => None,
            Attendance::Away { cause, .. } | Attendance::Gone { cause } => {
                Some((pid, cause.as_str()))
            }
        });
        let (absent, causes): (Vec<Pid>, Vec<&str>) = absent.unzip();
        let (server, cause) = match absent.first() {
            Some(&first) => (first, summarize(&causes)),
            None => {
                let cause = "it is up, but does not hear the same servers, or runs no job";
                (self.first_with_other_view()?, cause.to_owned())
            }
        };
        let reason = format!("did not join server {} within {timeout:?}: {cause}", self.pid);
        Some(Failure::new(server, reason))
    }

    /// Returns the failure of a peer that is gone, or has been away for the timeout.
    pub(super) fn loss(&self, now: Duration, timeout: Duration) -> Option<Failure> {
        self.peers.iter().find_map(|(&pid, peer)| match &peer.attendance {
            Attendance::Gone { cause } => Some(Failure::new(pid, format!("is gone: {cause}"))),
            Attendance::Away { cause, since } if now - *since >= timeout => {
                let own = self.pid;
                let reason = format!("was out of reach of server {own} for {timeout:?}: {cause}");
                Some(Failure::new(pid, reason))
            }
            Attendance::Away { .. } | Attendance::Up => None,
        })
    }

    /// Returns the peers for which we should stay until they have repeated the outcome. After a
    /// failure, a peer that is away is not worth the wait: it will fail anyway when it finds us gone.
    pub(super) fn uninformed(&self, outcome: &Outcome) -> impl Iterator<Item = Pid> {
        self.peers.iter().filter_map(move |(&pid, peer)| {
            let is_worth_waiting = match peer.attendance {
                Attendance::Up => true,
                Attendance::Away { .. } => outcome.is_ok(),
                Attendance::Gone { .. } => false,
            };
            let is_over = |status: &Status| status.outcome.is_some() || self.conflicts_with(status);
            (is_worth_waiting && !self.status(pid).is_some_and(is_over)).then_some(pid)
        })
    }
}

/// Joins the causes for which servers are absent.
fn summarize(causes: &[&str]) -> String {
    if causes.len() <= MAX_CAUSES {
        return causes.join("; ");
    }
    format!("{}; in all, {} servers are absent", causes[..MAX_CAUSES].join("; "), causes.len())
}

#[cfg(test)]
mod tests {
    //! What the simulation does not reach: narrow races between runs, and large jobs.

    use super::*;
    use crate::id::IncarnationNumber;

    const SERVERS: [Pid; 3] = [Pid::new(1), Pid::new(2), Pid::new(3)];
    const TWO: Pid = SERVERS[1];

    fn process(number: u64) -> Incarnation {
        Incarnation::of(IncarnationNumber::from_wire(number).unwrap())
    }

    /// Returns the roster of server 1, with these processes for the three servers.
    fn roster(processes: [u64; 3]) -> Roster {
        let mut roster = Roster::new(SERVERS[0], process(processes[0]), &SERVERS);
        roster.handle_up(SERVERS[1], process(processes[1]));
        roster.handle_up(SERVERS[2], process(processes[2]));
        roster
    }

    fn failed_in(processes: [u64; 3]) -> Status {
        Status {
            manifest: Manifest { servers: SERVERS.to_vec(), run_id: None },
            view: SERVERS.into_iter().zip(processes.map(process)).collect(),
            sources: Vec::new(),
            stage: Stage::Working,
            sent: 0,
            waits_for: Vec::new(),
            outcome: Some(Err(Failure::new(TWO, "failed"))),
        }
    }

    #[test]
    fn a_failure_does_not_spread_to_a_run_with_a_restarted_server() {
        let mut roster = roster([10, 20, 30]);
        roster.store(TWO, failed_in([10, 20, 30]));
        assert!(roster.announced_outcome().is_some());
        roster.handle_up(SERVERS[2], process(31));
        assert_eq!(roster.announced_outcome(), None);
    }

    #[test]
    fn the_error_for_many_absent_servers_is_short() {
        let servers = Vec::from_iter((1..=201).map(Pid::new));
        let roster = Roster::new(servers[0], process(10), &servers);
        let error = roster.no_show(Duration::from_secs(60)).unwrap().to_string();
        assert!(error.ends_with("peer 4 has not been heard yet; in all, 200 servers are absent"));
        assert!(error.len() < 200, "{error}");
    }

    #[test]
    fn the_plan_of_a_replaced_process_does_not_count() {
        let manifest = Manifest { servers: SERVERS.to_vec(), run_id: Some("Monday".to_owned()) };
        let mut roster = roster([10, 20, 30]);
        roster.store(TWO, failed_in([10, 20, 30]));
        assert!(roster.mismatch(&manifest).is_some());
        roster.handle_up(TWO, process(21));
        assert_eq!(roster.mismatch(&manifest), None);
    }

    #[test]
    fn the_next_run_of_a_peer_cannot_replace_its_last_status() {
        let mut roster = roster([10, 20, 30]);
        assert!(roster.accepts(TWO, &failed_in([10, 21, 30])));
        roster.finalize();
        assert!(!roster.accepts(TWO, &failed_in([10, 21, 30])));
    }
}
