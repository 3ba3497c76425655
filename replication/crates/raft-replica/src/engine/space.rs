//! Tracks free space, and reserves some of it for commands that delete data.
//!
//! All servers store the same data, so their disks tend to fill up together, and even a deletion
//! must first be written to the log. Each server therefore stops proposing ordinary commands while
//! some space is still left.
//!
//! The server that proposes a command must refuse it before sending it to the leader. The leader
//! cannot refuse the command by dropping it: a session's commands are applied in order, so all
//! later commands of that session would wait for the dropped one.

mod disk;
mod pressure;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::disk::{Disk, Level, Needs};
pub(super) use self::pressure::{Pressure, Work};
use super::output::LogJob;
use super::packet::FreeSpace;
use super::refusal::Refusal;
use super::routing::Router;
use super::settings::Settings;
use super::snapshots::{Compaction, SnapshotCoordinator};
use super::timer::Timer;
use crate::consensus::Raft;
use crate::entry::LogEntry;
use crate::id::MemberId;
use crate::status::{Condition, ConditionKind, list};
use crate::storage::DiskUsage;

/// How many election timeouts commands may wait for a snapshot to free space in a full log. If the
/// log is still full after this time, the server reports itself as `Overloaded`.
const MAX_LOG_WAIT: u32 = 10;

#[derive(Debug)]
pub(super) struct Space {
    settings: Settings,
    disk: Disk,
    /// Counts down `MAX_LOG_WAIT` while the log is full and a snapshot is due. The field is `None`
    /// at all other times.
    log_wait: Option<Timer>,
    log_free_space: FreeSpace,
    /// Runs while a snapshot is being written, and for a short time afterwards. During this time,
    /// the measured free space is misleadingly low. The extra time is needed because measurements
    /// do not show at once that the old files were deleted.
    compacting: Timer,
    /// The level of free space that each other member has recently reported.
    reports: BTreeMap<MemberId, FreeSpaceReport>,
    /// The level of free space that this server last reported to the others.
    reported: FreeSpace,
    next_report: Timer,
    /// Starts to run when this server learns that some member is low on space. Until the timer
    /// expires, the other voters are given time to report their free space, and a voter without a
    /// report does not count as unreachable.
    first_reports: Timer,
}

#[derive(Debug)]
struct FreeSpaceReport {
    free_space: FreeSpace,
    lifetime: Timer,
}

impl Space {
    pub(super) fn new(settings: Settings) -> Self {
        let peer_timeout = settings.peer_timeout();
        Self {
            settings,
            disk: Disk::default(),
            log_wait: None,
            log_free_space: FreeSpace::Enough,
            compacting: Timer::default(),
            reports: BTreeMap::new(),
            reported: FreeSpace::Enough,
            next_report: Timer::default(),
            first_reports: Timer::after(peer_timeout),
        }
    }

    pub(super) fn pressure(&self, compaction: &Compaction, raft: &Raft) -> Pressure {
        Pressure::of(raft.log(), compaction, self.own_free_space(), &self.settings)
    }

    /// Returns whether this server has only its reserved space left, either on its disk or within
    /// the size limit of its log.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.own_free_space() != FreeSpace::Enough
    }

    pub(super) fn is_disk_almost_full(&self) -> bool {
        self.disk.level() == Level::AlmostFull
    }

    /// Returns the error with which this server currently refuses ordinary commands, or `None` if
    /// it accepts them. The result does not apply to commands that free space.
    ///
    /// A server that cannot reach a quorum refuses nothing, even if its own disk is full. Its
    /// commands wait, as they do during any partition. This is because a client treats `NoSpace` as
    /// final, and would not try the other servers, which may have enough space.
    pub(super) fn refusal(&self, raft: &Raft, router: &Router) -> Option<Refusal> {
        match self.free_space_of_quorum(raft, router)? {
            FreeSpace::Enough => None,
            FreeSpace::Overloaded => Some(Refusal::Busy),
            FreeSpace::Exhausted => Some(Refusal::NoSpace),
        }
    }

    /// Returns the members whose level of free space is worse than the level that a quorum of the
    /// voters has. For example, if two of three voters have `Enough` and the third is `Exhausted`,
    /// the result is the third voter. If all three are `Exhausted`, the result is empty.
    pub(super) fn below_quorum(&self, raft: &Raft, router: &Router) -> BTreeSet<MemberId> {
        let Some(needed) = self.free_space_of_quorum(raft, router) else { return BTreeSet::new() };
        let members = raft.log().membership().members.keys().copied();
        members
            .filter(|id| {
                self.free_space_of(*id, raft).is_some_and(|free_space| free_space < needed)
            })
            .collect()
    }

    /// Returns the best level of free space that a quorum of the voters has. For example, if two of
    /// three voters have `Enough`, the result is `Enough`. Returns `None` if no member is low on
    /// space or no quorum is reachable.
    fn free_space_of_quorum(&self, raft: &Raft, router: &Router) -> Option<FreeSpace> {
        if !self.knows_of_shortage() {
            return None;
        }
        raft.log().membership().quorum_value(|id| match self.free_space_of(id, raft) {
            Some(free_space) => Some(free_space),
            // Assume that a reachable voter has enough space if it has sent no report. A voter with
            // enough space stays silent until it learns that another member is low on space.
            None if router.reaches_member(id) => Some(FreeSpace::Enough),
            // This voter seems unreachable, but the shortage has only just begun, and its report
            // may still arrive through a relay. Count the voter as `Overloaded` for now. Clients
            // then get `Busy` and retry, whereas they would give up after `NoSpace`.
            None if !self.first_reports.has_expired() => Some(FreeSpace::Overloaded),
            None => None,
        })
    }

    /// Returns how much free space this server keeps as its reserve.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.disk.reserved_bytes()
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    pub(super) fn conditions(&self, raft: &Raft, router: &Router) -> Vec<Condition> {
        let mut conditions = Vec::new();
        match self.disk.level() {
            Level::Ample => {}
            Level::Low => {
                let message = "the disk is low on free space; enlarge it, or delete data";
                conditions.push(Condition::warning(ConditionKind::DiskLow, message));
            }
            Level::AlmostFull => {
                let message = "the disk has only its reserve left; enlarge it, or delete data";
                conditions.push(Condition::warning(ConditionKind::DiskAlmostFull, message));
            }
        }
        if self.log_free_space != FreeSpace::Enough {
            let message = "the log is full, because snapshots fail or take too long";
            conditions.push(Condition::warning(ConditionKind::LogFull, message));
        }
        if self.refusal(raft, router) == Some(Refusal::NoSpace) {
            let out_of_space = raft.log().membership().pids(self.voters_out_of_space(raft));
            let message = format!(
                "commands fail unless they free space, because there is no space left on {}",
                list(&out_of_space)
            );
            conditions
                .push(Condition::warning(ConditionKind::NoSpace, message).about(out_of_space));
        }
        conditions
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some(wait) = &mut self.log_wait {
            wait.tick(elapsed);
        }
        self.compacting.tick(elapsed);
        self.next_report.tick(elapsed);
        if self.knows_of_shortage() {
            self.first_reports.tick(elapsed);
        } else {
            self.first_reports = Timer::after(self.settings.peer_timeout());
        }
        self.reports.retain(|_, report| {
            report.lifetime.tick(elapsed);
            !report.lifetime.has_expired()
        });
    }

    pub(super) fn handle_measured(&mut self, usage: DiskUsage) {
        self.disk.handle_measured(usage);
    }

    /// Subtracts the entries that this turn writes to the log from the free disk space.
    pub(super) fn handle_log_jobs(&mut self, jobs: &[LogJob]) {
        for job in jobs {
            if let LogJob::Write(write) = job {
                let bytes: usize = write.entries.iter().map(LogEntry::size_on_disk).sum();
                self.disk.handle_logged(bytes as u64);
            }
        }
    }

    pub(super) fn handle_report(&mut self, from: MemberId, free_space: FreeSpace, raft: &Raft) {
        if raft.log().membership().members.contains_key(&from) {
            let lifetime = Timer::after(self.settings.peer_timeout());
            self.reports.insert(from, FreeSpaceReport { free_space, lifetime });
        }
    }

    /// Makes the next report of free space due at once, because a process has just connected. If
    /// space is short, that process should learn so before it opens its session and starts to send
    /// commands.
    pub(super) fn handle_link_up(&mut self) {
        self.next_report = Timer::default();
    }

    /// Decides whether this server is low on space.
    pub(super) fn update(&mut self, snapshots: &SnapshotCoordinator, raft: &Raft) {
        self.check_log(snapshots, raft);
        self.check_disk(snapshots, raft);
    }

    fn check_log(&mut self, snapshots: &SnapshotCoordinator, raft: &Raft) {
        let compaction = snapshots.compaction();
        let without_reserve =
            Pressure::of(raft.log(), compaction, FreeSpace::Enough, &self.settings);
        if without_reserve.admits(Work::Commands) || !compaction.is_due() {
            self.log_wait = None;
            self.log_free_space = FreeSpace::Enough;
            return;
        }
        // A burst of commands can fill the log faster than a healthy server writes its snapshot. At
        // first, only delay the commands (backpressure) instead of failing them.
        let patience = Timer::after(self.settings.election_timeouts(MAX_LOG_WAIT));
        let wait = self.log_wait.get_or_insert(patience);
        if snapshots.are_failing() {
            self.log_free_space = FreeSpace::Exhausted;
        } else if wait.has_expired() || self.log_free_space == FreeSpace::Exhausted {
            self.log_free_space = FreeSpace::Overloaded;
        }
    }

    fn check_disk(&mut self, snapshots: &SnapshotCoordinator, raft: &Raft) {
        let compaction = snapshots.compaction();
        if compaction.is_writing() {
            self.compacting = Timer::after(self.settings.peer_timeout());
        }
        self.disk.update(Needs {
            reserve: self.settings.reserve_bytes(raft.log().membership()) as u64,
            snapshot: compaction.snapshot_bytes() as u64,
            entries: snapshots.replaceable_bytes() as u64,
            is_compacting: !self.compacting.has_expired(),
        });
    }

    /// Returns whether to take a snapshot early because space is getting scarce. A snapshot lets
    /// the server delete log segments, and taking it early ensures that it still fits on the disk.
    /// Its size also tells the server how large the state has become.
    pub(super) fn wants_snapshot(&self, snapshots: &SnapshotCoordinator) -> bool {
        if self.is_low_on_space() {
            // Pause between two snapshots. A failed snapshot releases the disk space that it had
            // taken, and the pause gives the log a chance to use that space.
            return self.compacting.has_expired();
        }
        let compaction = snapshots.compaction();
        let is_worthwhile = compaction.committed_bytes() > compaction.interval_bytes() / 4;
        self.disk.level() == Level::Low && is_worthwhile && !snapshots.are_failing()
    }

    /// Returns this server's level of free space if it is time to report that level to all members.
    /// A report is due when the level changes, and once per heartbeat interval while any member is
    /// low on space.
    ///
    /// Learners report too, so that the leader does not replace a voter by a learner that is low on
    /// space.
    pub(super) fn poll_report(&mut self) -> Option<FreeSpace> {
        let free_space = self.own_free_space();
        let is_due = self.knows_of_shortage() && self.next_report.has_expired();
        if free_space == self.reported && !is_due {
            return None;
        }
        self.reported = free_space;
        self.next_report = Timer::after(self.settings.heartbeat_interval());
        Some(free_space)
    }

    fn knows_of_shortage(&self) -> bool {
        self.is_low_on_space()
            || self.reports.values().any(|report| report.free_space != FreeSpace::Enough)
    }

    fn voters_out_of_space(&self, raft: &Raft) -> impl Iterator<Item = MemberId> {
        let voters = raft.log().membership().voters();
        voters.filter(move |id| self.free_space_of(*id, raft) == Some(FreeSpace::Exhausted))
    }

    fn free_space_of(&self, id: MemberId, raft: &Raft) -> Option<FreeSpace> {
        if id == raft.id() {
            return Some(self.own_free_space());
        }
        self.reports.get(&id).map(|report| report.free_space)
    }

    pub(super) fn own_free_space(&self) -> FreeSpace {
        if self.is_disk_almost_full() { FreeSpace::Exhausted } else { self.log_free_space }
    }
}

#[cfg(test)]
impl Space {
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.reported, self.own_free_space(), "the others were not told of a change");
        let is_log_full = self.log_free_space != FreeSpace::Enough;
        assert!(!is_log_full || self.log_wait.is_some(), "a shortage outlasts the full log");
    }
}

#[cfg(test)]
mod tests {
    use raft_cluster::Pid;

    use super::*;
    use crate::engine::tests::{follower_of, peer};
    use crate::membership::tests::voters;

    /// A follower with enough free space, which is connected to the voters 2 and 3.
    struct Server {
        raft: Raft,
        router: Router,
        space: Space,
    }

    impl Server {
        fn new() -> Self {
            let raft = follower_of(MemberId(2), voters(&[1, 2, 3]));
            let mut router = Router::new(peer(1, 1), Settings::default());
            router.handle_membership(raft.log().membership());
            router.handle_connected(Pid::new(2));
            router.handle_connected(Pid::new(3));
            Self { raft, router, space: Space::new(Settings::default()) }
        }

        fn hear_of_shortage(&mut self, member: u64) {
            self.space.handle_report(MemberId(member), FreeSpace::Exhausted, &self.raft);
        }

        fn refusal(&self) -> Option<Refusal> {
            self.space.refusal(&self.raft, &self.router)
        }
    }

    #[test]
    fn commands_are_refused_only_without_a_quorum_that_has_space() {
        let mut server = Server::new();
        server.hear_of_shortage(2);
        assert_eq!(server.refusal(), None);
        server.hear_of_shortage(3);
        assert_eq!(server.refusal(), Some(Refusal::NoSpace));
    }

    #[test]
    fn a_quorum_that_only_needs_a_snapshot_to_end_is_busy() {
        let mut server = Server::new();
        server.hear_of_shortage(2);
        server.space.handle_report(MemberId(3), FreeSpace::Overloaded, &server.raft);
        assert_eq!(server.refusal(), Some(Refusal::Busy));
    }

    #[test]
    fn a_disconnected_voter_counts_as_having_no_space_only_during_a_shortage() {
        let mut server = Server::new();
        server.router.handle_disconnected(Pid::new(3));
        server.hear_of_shortage(2);
        assert_eq!(
            server.refusal(),
            Some(Refusal::Busy),
            "voter 3 may still report through a relay"
        );
        server.space.tick(Settings::default().peer_timeout());
        server.hear_of_shortage(2);
        assert_eq!(server.refusal(), Some(Refusal::NoSpace));
        server.space.tick(Settings::default().peer_timeout());
        assert_eq!(server.refusal(), None, "the report has expired");
    }

    #[test]
    fn a_voter_with_space_reports_only_while_another_is_low_on_space() {
        let mut server = Server::new();
        assert_eq!(server.space.poll_report(), None);
        server.hear_of_shortage(2);
        assert_eq!(server.space.poll_report(), Some(FreeSpace::Enough));
        assert_eq!(server.space.poll_report(), None);
    }
}
