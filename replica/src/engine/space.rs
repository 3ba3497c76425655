//! Notices when servers run short of space, and keeps their reserves for the cure.
//!
//! All disks fill up together, and a deletion is a write too. So the proposers stop other commands before the space is
//! gone. The log has no flag for that: a leader cannot drop a command that was sent, since later ones wait behind it.

mod disk;

use std::collections::BTreeMap;
use std::time::Duration;

use self::disk::{Disk, Level, Needs};
use super::context::Context;
use super::output::LogJob;
use super::packet::{Content, Room};
use super::settings::Settings;
use super::snapshots::{Compaction, Snapshots};
use super::timer::Timer;
use crate::consensus::Raft;
use crate::entry::LogEntry;
use crate::id::MemberId;
use crate::machine::Sessions;
use crate::status::Warning;
use crate::storage::DiskSpace;

/// For how many election timeouts a full log only delays commands, while its snapshot is under way.
const MAX_LOG_WAIT: u32 = 10;

/// How many election timeouts a short leader waits between two transfers, since each attempt delays commands.
const TRANSFER_PAUSE: u32 = 10;

#[derive(Debug)]
pub(super) struct Space {
    settings: Settings,
    disk: Disk,
    /// Runs while the log is full, and waits for a snapshot.
    log_wait: Option<Timer>,
    /// Runs during a snapshot and shortly after it, until the measurements show the deletion of the old files.
    compacting: Timer,
    /// The recent reports of the other voters.
    reports: BTreeMap<MemberId, RoomReport>,
    /// The last report of this server.
    reported: Room,
    next_report: Timer,
    next_transfer: Timer,
}

#[derive(Debug)]
struct RoomReport {
    room: Room,
    lifetime: Timer,
}

impl Space {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            disk: Disk::default(),
            log_wait: None,
            compacting: Timer::default(),
            reports: BTreeMap::new(),
            reported: Room::Enough,
            next_report: Timer::default(),
            next_transfer: Timer::default(),
        }
    }

    /// Returns whether this server has reached its reserve, on its disk or in the limit of its log.
    pub(super) fn is_short(&self) -> bool {
        self.disk.level() == Level::Short || self.is_log_short()
    }

    fn is_log_short(&self) -> bool {
        self.log_wait.is_some_and(Timer::has_expired)
    }

    /// Returns whether a voter is short, and the answering voters with room are no quorum.
    pub(super) fn refuses_commands(&self, cx: &Context) -> bool {
        if !self.knows_of_shortage() || self.short_voters(&cx.raft).next().is_none() {
            return false;
        }
        let has_room = |id| match self.room_of(id, &cx.raft) {
            Some(room) => room == Room::Enough,
            // A voter with room reports only after it has heard of the shortage.
            None => cx.router.pid_of(id).is_some_and(|pid| cx.router.reaches(pid)),
        };
        !cx.raft.log().membership().has_quorum(has_room)
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    pub(super) fn warnings(&self, cx: &Context) -> Vec<Warning> {
        let mut warnings = Vec::new();
        match self.disk.level() {
            Level::Ample => {}
            Level::Low => warnings.push(Warning::DiskLow),
            Level::Short => warnings.push(Warning::DiskShort),
        }
        if self.is_log_short() {
            warnings.push(Warning::LogFull);
        }
        if self.refuses_commands(cx) {
            let membership = cx.raft.log().membership();
            warnings.push(Warning::NoSpace(membership.pids(self.short_voters(&cx.raft))));
        }
        warnings
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some(wait) = &mut self.log_wait {
            wait.tick(elapsed);
        }
        self.compacting.tick(elapsed);
        self.next_report.tick(elapsed);
        self.next_transfer.tick(elapsed);
        self.reports.retain(|_, report| {
            report.lifetime.tick(elapsed);
            !report.lifetime.has_expired()
        });
    }

    pub(super) fn handle_measured(&mut self, space: Option<DiskSpace>) {
        self.disk.handle_measured(space);
    }

    /// Counts the entries that a turn passes to the log.
    pub(super) fn handle_log_jobs(&mut self, jobs: &[LogJob]) {
        for job in jobs {
            if let LogJob::Write(write) = job {
                let bytes: usize = write.entries.iter().map(LogEntry::size).sum();
                self.disk.handle_logged(bytes as u64);
            }
        }
    }

    pub(super) fn handle_report(&mut self, from: MemberId, room: Room, raft: &Raft) {
        if raft.log().membership().is_voter(from) {
            let lifetime = Timer::after(self.settings.peer_timeout());
            self.reports.insert(from, RoomReport { room, lifetime });
        }
    }

    /// Reports at once, so that a new process hears of a shortage before its session is open.
    pub(super) fn handle_link_up(&mut self) {
        self.next_report = Timer::default();
    }

    pub(super) fn poll(&mut self, snapshots: &mut Snapshots, cx: &mut Context) {
        self.check_log(snapshots, &cx.raft);
        self.check_disk(snapshots.compaction(), &cx.raft);
        if self.wants_snapshot(snapshots) {
            snapshots.hurry();
        }
        self.send_reports(cx);
        if !self.is_short() {
            // The others often become short at the same time, and then a transfer is useless.
            self.next_transfer = Timer::after(2 * self.settings.heartbeat_interval());
        } else if cx.raft.accepts_proposals() {
            self.transfer_leadership(&mut cx.raft, cx.applying.sessions());
        }
    }

    fn check_log(&mut self, snapshots: &Snapshots, raft: &Raft) {
        if !snapshots.compaction().blocks(raft.log()) {
            self.log_wait = None;
        } else if snapshots.are_failing() {
            self.log_wait = Some(Timer::default());
        } else if self.log_wait.is_none() {
            // A burst can outrun a sound snapshot. It needs backpressure, and no errors.
            self.log_wait = Some(Timer::after(self.settings.election_timeouts(MAX_LOG_WAIT)));
        }
    }

    fn check_disk(&mut self, compaction: &Compaction, raft: &Raft) {
        if compaction.is_writing() {
            self.compacting = Timer::after(self.settings.peer_timeout());
        }
        self.disk.update(Needs {
            reserve: self.settings.reserve_bytes(raft.log().membership()) as u64,
            snapshot: compaction.snapshot_bytes() as u64,
            entries: compaction.committed_bytes() as u64,
            is_compacting: !self.compacting.has_expired(),
        });
    }

    /// A snapshot on a low disk deletes entries while it still fits, and shows how large the state has become.
    fn wants_snapshot(&self, snapshots: &Snapshots) -> bool {
        if self.is_short() {
            // In the pause between two attempts, the log can take the space that a failed one has given back.
            return self.compacting.has_expired();
        }
        let compaction = snapshots.compaction();
        let is_worthwhile = compaction.committed_bytes() > compaction.interval_bytes() / 4;
        self.disk.level() == Level::Low && is_worthwhile && !snapshots.are_failing()
    }

    /// Tells all members about the room of this voter. Without a shortage, there is no traffic.
    fn send_reports(&mut self, cx: &mut Context) {
        let room = self.own_room();
        let is_due = self.knows_of_shortage() && self.next_report.has_expired();
        if room == self.reported && !is_due {
            return;
        }
        self.reported = room;
        self.next_report = Timer::after(self.settings.heartbeat_interval());
        let membership = cx.raft.log().membership();
        if membership.is_voter(cx.raft.id()) {
            for &member in membership.members.keys() {
                cx.router.send(member, Content::Room(room));
            }
        }
    }

    /// Lets a voter with room lead. Otherwise the others would use up the reserve of this leader, and then stall.
    fn transfer_leadership(&mut self, raft: &mut Raft, sessions: &Sessions) {
        let successor = raft.progress().find(|(id, progress)| {
            // A diverged server would hand the leadership back.
            let has_diverged = sessions.diverged().any(|marked| marked == *id);
            let has_room = self.room_of(*id, raft) == Some(Room::Enough);
            has_room && !has_diverged && progress.matched() >= raft.commit()
        });
        let Some((successor, _)) = successor else { return };
        if self.next_transfer.fire(self.settings.election_timeouts(TRANSFER_PAUSE)) {
            raft.transfer_leadership(successor);
        }
    }

    fn knows_of_shortage(&self) -> bool {
        self.is_short() || self.reports.values().any(|report| report.room == Room::Short)
    }

    fn short_voters(&self, raft: &Raft) -> impl Iterator<Item = MemberId> {
        let voters = raft.log().membership().voters();
        voters.filter(move |id| self.room_of(*id, raft) == Some(Room::Short))
    }

    fn room_of(&self, id: MemberId, raft: &Raft) -> Option<Room> {
        if id == raft.id() {
            return Some(self.own_room());
        }
        self.reports.get(&id).map(|report| report.room)
    }

    fn own_room(&self) -> Room {
        if self.is_short() { Room::Short } else { Room::Enough }
    }
}
