//! Takes backups during the faults, and continues the run in a cluster that is restored from one of
//! them.
//!
//! The restore may come after any wrong clocks, and may drop the end of the backup or its whole
//! state.

use std::collections::BTreeMap;

use super::bases::Bases;
use super::durability::recover;
use super::faults::wrong_clock;
use super::model::{ListedCommand, Model};
use super::*;
use crate::backup::forgery::{entries, forge};
use crate::backup::{
    self, BackupError, BackupInfo, LoggedCommands, RestoreOptions, RestoreTime, Source, verify,
};
use crate::entry::{LogEntry, Payload};
use crate::id::{LogId, Term};
use crate::machine::{CommandOutcome, Entry, RequestLimits, is_from_the_future};
use crate::membership::Membership;
use crate::storage::DiskFault;
use crate::timestamp::{MAX_TIME_AHEAD, Timestamp};

pub(super) struct Backup {
    bytes: Vec<u8>,
    /// The commands after its snapshot.
    listed: Vec<ListedCommand>,
    /// The state after its last entry.
    model: Model,
    /// The calls of the state machine that a restore must repeat exactly, as far as they have
    /// happened.
    calls: BTreeMap<u64, Entry>,
    has_base: bool,
}

/// The backups of all clusters of a run, and the fencing tokens that these clusters issued.
#[derive(Default)]
pub(super) struct Archive {
    backups: Vec<Backup>,
    pub bases: Bases,
    greatest_token: u64,
    /// A restore used a clock that was ahead, so later tokens need not be above all earlier ones.
    was_clock_ahead: bool,
}

/// A backup that has just begun.
#[derive(Clone, Copy)]
struct Attempt {
    pid: Pid,
    is_running: bool,
    /// How many commands the clients have seen.
    seen: usize,
    has_base: bool,
}

impl Attempt {
    fn begin(site: &Site, pid: Pid) -> Self {
        let is_running = site.cluster.process(pid).is_some();
        let seen = site.checks.borrow().history.seen();
        Self { pid, is_running, seen, has_base: false }
    }
}

impl Archive {
    /// Backs up a server, unless a fault prevents that.
    pub(super) fn back_up(&mut self, site: &mut Site, pid: Pid) {
        use BackupError::{Directory, NoData, Stopped, TimedOut};
        let attempt = Attempt::begin(site, pid);
        let bytes = match site.cluster.backup(pid) {
            Err(Directory(_) | NoData(_) | Stopped | TimedOut) => return,
            result => result.unwrap(),
        };
        self.check_and_keep(site, attempt, bytes);
    }

    /// Continues an earlier backup at a server, if there is one and the server can.
    pub(super) fn back_up_with_base(&mut self, site: &mut Site, pid: Pid, random: &mut Rng) {
        let Some(base) = self.bases.choose(random) else { return };
        let attempt = Attempt { has_base: true, ..Attempt::begin(site, pid) };
        let Some(bytes) = base.continue_at(site, pid) else { return };
        self.check_and_keep(site, attempt, bytes);
    }

    fn check_and_keep(&mut self, site: &Site, attempt: Attempt, bytes: Vec<u8>) {
        let Attempt { pid, is_running, seen, has_base } = attempt;
        let info = verify(&bytes[..]).unwrap();
        let last = LogId { term: Term(info.term), index: Index::from(info.index) };
        let checks = site.checks.borrow();
        let is_committed = checks.safety.is_committed(last);
        assert!(is_committed || !is_running, "a backup has uncommitted entries");
        // A corrupt directory may end before the first entry of its cluster.
        let Some(model) = checks.model_at(last) else { return };
        if is_running {
            assert!(model.journal.len() >= seen, "a backup lacks answered commands");
        } else {
            check_directory(site, pid, &info, &model);
        }
        check_info(&info, &model);
        assert!(model.log().ends_with(&entries(&bytes)), "a backup contains other entries");
        let snapshot = Index::from(info.snapshot);
        let limits = site.cluster.settings.requests;
        let listed = list_commands(&bytes, limits);
        assert_eq!(listed, model.commands_after(snapshot), "a backup lists other commands");
        let calls = if is_committed { site.record.lock().clone() } else { BTreeMap::new() };
        self.bases.add(bytes.clone());
        self.backups.push(Backup { bytes, listed, model, calls, has_base });
    }

    pub(super) fn len(&self) -> usize {
        self.backups.len()
    }

    /// Gives up a cluster, and restores any backup on new machines. The checks continue from that
    /// backup.
    pub(super) fn restore(&mut self, old: &Site, retries: &mut Retries, random: &mut Rng) -> Site {
        self.greatest_token = self.greatest_token.max(old.checks.borrow().model.token());
        let with_base =
            self.backups.iter().rfind(|backup| backup.has_base).filter(|_| random.bool());
        let backup = with_base.or_else(|| random.choice(&self.backups)).unwrap();
        let extent = backup.choose_extent(random);
        let record = Record::default();
        record.lock().clone_from(&backup.calls);
        record.lock().retain(|number, _| *number <= extent.kept.call_count());
        let file = random_file(random);
        let mut cluster = random_cluster(&file, old.cluster.settings.requests, &record, random);
        let epoch = old.epoch + Duration::from_secs(old.cluster.now().as_secs() + 1);
        for server in cluster.servers.values_mut() {
            server.clock_offset = epoch;
        }
        let first = random.choice(listed_voters(&file).collect::<Vec<_>>()).unwrap();
        let clock = if random.bool() { epoch } else { wrong_clock(epoch, random) };
        cluster.server(first).clock_offset = clock;
        cluster.wipe(first);

        backup.check_mistakes(&mut cluster, first, random);
        if random.u8(..16) == 0 {
            directories::restore_and_back_up(&backup.bytes);
        }
        let time = backup.restore(&mut cluster, first, &extent, random);
        if random.u8(..4) == 0 {
            backup.rewind_again(&mut cluster, first, random);
        }
        cluster.start(first);
        let log = cluster.raft(first).unwrap().log();
        let entry = log.get(log.last().index).unwrap();
        let token = backup.check_first_entry(entry, &extent, time);
        let is_above_all = token > self.greatest_token;
        assert!(is_above_all || clock < epoch || self.was_clock_ahead, "a fencing token repeats");
        self.was_clock_ahead |= clock > epoch;
        if time < backup.model.time {
            retries.give_up_from(time);
        }

        let mut checks = Checks::new(extent.kept.clone());
        checks.safety = Safety::restored(log);
        checks.safety.allow_ballast(backup.bytes.len());
        checks.history = std::mem::take(&mut old.checks.borrow_mut().history);
        checks.history.rewind(&extent.kept.journal);
        checks.feed_reader = old.checks.borrow().feed_reader.after_restore();
        Site::new(cluster, checks, record, epoch, first)
    }
}

/// The part of a backup that a restore keeps.
struct Extent {
    options: RestoreOptions,
    kept: Model,
    version: u32,
    /// How many applied commands a cut before an index drops.
    dropped_commands: usize,
}

impl Backup {
    fn choose_extent(&self, random: &mut Rng) -> Extent {
        let whole = RestoreOptions::new();
        // The floor of the request ids depends on this command alone.
        let greatest_id = self.greatest_request().filter(|_| random.bool());
        let cut = greatest_id.or_else(|| random.choice(&self.listed).map(|&(token, ..)| token));
        let (options, end) = match (random.u8(..8), cut) {
            (0, _) => (whole.without_state(), 0),
            (1..4, Some(token)) => (whole.before(token), token),
            (4..7, Some(token)) if self.has_base => (whole.before(token), token),
            _ => (whole, u64::MAX),
        };
        let kept = self.model.before(end);
        // The program that begins without a state succeeds the latest one.
        let version = if end == 0 { self.model.version } else { kept.version };
        let dropped_commands = if end == 0 { 0 } else { count_applied(&self.listed, end) };
        Extent { options, kept, version, dropped_commands }
    }

    /// Returns the `Entry::index` of the last command with the greatest request id.
    fn greatest_request(&self) -> Option<u64> {
        let commands = backup::commands(&self.bytes[..]).unwrap().map(Result::unwrap);
        commands.filter_map(|it| Some((it.request_id?, it.index))).max().map(|(_, index)| index)
    }

    /// Tries restores that must fail, and must leave the directory empty.
    fn check_mistakes(&self, cluster: &mut Journals, first: Pid, random: &mut Rng) {
        let refuse = |cluster: &mut Journals, bytes: &[u8]| {
            let result = cluster.restore_with(first, bytes, RestoreTime::Keep);
            assert_eq!(cluster.disk(first).names(), [""; 0], "a restore gives {result:?}");
            result.unwrap_err()
        };
        let corrupted = corrupt(&self.bytes, random);
        assert!(verify(&corrupted[..]).is_err(), "a corrupt backup passes the verification");
        refuse(cluster, &corrupted);

        let first_index = backup::commands(&self.bytes[..]).unwrap().first_index();
        let outside = random.choice([first_index - 1, self.model.token() + 1]).unwrap();
        let options = RestoreOptions::new().before(outside).time(RestoreTime::Keep);
        let error = cluster.prepare_restore(first, &self.bytes, options).err();
        let is_refused =
            matches!(error, Some(BackupError::InSnapshot { .. } | BackupError::NoSuchEntry { .. }));
        assert!(is_refused, "a cut outside the entries gives {error:?}");

        let file = cluster.server(first).file.clone();
        cluster.server(first).file.get_mut(&first).unwrap().suffrage = Suffrage::Learner;
        assert!(matches!(refuse(cluster, &self.bytes), BackupError::NotAVoter(_)));
        cluster.server(first).file.clone_from(&file);
        if let Some(key) = random.choice(&self.model.membership.revoked) {
            let listed = cluster.server(first).file.values_mut();
            random.choice(listed).unwrap().keys.insert(key.clone());
            assert!(matches!(refuse(cluster, &self.bytes), BackupError::KeyRevoked(_)));
            cluster.server(first).file = file;
        }

        let info = verify(&self.bytes[..]).unwrap();
        if info.index > info.snapshot {
            let forged = forge(&self.bytes, random);
            if verify(&forged[..]).is_err() {
                refuse(cluster, &forged);
                return;
            }
            cluster.restore_with(first, &forged, RestoreTime::Keep).unwrap();
            cluster.start(first);
            assert!(cluster.raft(first).unwrap().log().last().index > Index::ZERO);
            cluster.wipe(first);
        }
    }

    /// Restores the backup, sometimes after an attempt that the power cuts short. Returns where the
    /// time must continue.
    fn restore(
        &self,
        cluster: &mut Journals,
        first: Pid,
        extent: &Extent,
        random: &mut Rng,
    ) -> Timestamp {
        let clock = cluster.servers[&first].wall_clock(cluster.now());
        let choices = [RestoreTime::Check, RestoreTime::Keep, RestoreTime::Reset];
        let mut time = random.choice(choices).unwrap();
        if time == RestoreTime::Check && self.model.time.ahead_of(clock) > MAX_TIME_AHEAD {
            let result = cluster.restore(first, &self.bytes);
            assert!(matches!(result, Err(BackupError::InTheFuture(_))), "{result:?}");
            time = RestoreTime::Reset;
        }
        trace(
            cluster,
            format_args!("operator: restores on {first} with {time:?}, {:?}", extent.options),
        );
        let restore = |cluster: &mut Journals| {
            let prepared =
                cluster.prepare_restore(first, &self.bytes, extent.options.time(time))?;
            assert_eq!(prepared.commands.dropped, extent.dropped_commands as u64);
            prepared.commit()
        };
        let disk = cluster.disk(first).clone();
        disk.inject(disk.changes() + random.u64(..64), DiskFault::Crash);
        let is_restored = restore(cluster).is_ok();
        cluster.cut_power(first);
        match restore(cluster) {
            // The rename may have survived, although its sync was cut short.
            Err(BackupError::NotEmpty(_)) => {}
            second => assert!(second.is_ok() && !is_restored, "a second restore gives {second:?}"),
        }
        if time == RestoreTime::Reset { clock } else { clock.max(self.model.time) }
    }

    /// Tries a second restore from the new directory, which drops the first restore. Its ids must
    /// stay refused.
    fn rewind_again(&self, cluster: &mut Journals, first: Pid, random: &mut Rng) {
        let restored = cluster.backup(first).unwrap();
        let listed = list_commands(&restored, cluster.settings.requests);
        assert!(self.listed.starts_with(&listed), "a restore changes the list of commands");
        let Some(&(cut, ..)) = random.choice(&listed) else { return };

        let directory = cluster.disk(first).copy();
        cluster.wipe(first);
        let options = RestoreOptions::new().before(cut).time(RestoreTime::Keep);
        cluster.prepare_restore(first, &restored, options).unwrap().commit().unwrap();
        let rewound = cluster.backup(first).unwrap();
        let floor = |backup| entries(backup).last().unwrap().origin().unwrap().request_floor;
        assert!(floor(&rewound) >= floor(&restored), "a second restore admits dropped ids");
        cluster.replace_disk(first, directory);
    }

    /// Checks the entry that begins the new cluster, and returns its fencing token.
    fn check_first_entry(&self, entry: &LogEntry, extent: &Extent, time: Timestamp) -> u64 {
        let Payload::Membership(new) = &entry.payload else { panic!("{entry:?}") };
        let old = &self.model.membership;
        assert_eq!(entry.previous_index(), extent.kept.index, "a restore loses entries");
        assert_eq!(entry.time, time, "the time is wrong after a restore");
        assert_ne!(new.cluster, old.cluster);
        assert_eq!(new.revoked, old.revoked, "a restore forgets revoked keys");
        assert_eq!(new.first_program_version, extent.version, "a restore changes the version");
        assert_eq!(new.awaits_voters, listed_voters(&new.target).count() > 1);
        self.check_request_floor(new, extent, time);
        let token = entry.id.index.0 + new.origin.offset;
        assert!(token > self.model.token(), "a fencing token has gone back");
        token
    }

    /// The new cluster must refuse the ids of dropped commands, but not those of new ones.
    fn check_request_floor(&self, new: &Membership, extent: &Extent, now: Timestamp) {
        let floor = new.origin.request_floor;
        assert!(floor.is_none_or(|floor| !is_from_the_future(floor, now)), "{floor:?} is too high");
        assert!(floor.is_none() || extent.kept.index < self.model.index, "{floor:?} is needless");
        let kept = extent.kept.request_ids();
        for id in self.model.request_ids().into_iter().filter(|id| !kept.contains(id)) {
            let is_protected = now >= self.model.time
                || now.ahead_of(Timestamp::of_id(id)) >= Duration::from_millis(1);
            assert!(Some(id) <= floor || !is_protected, "a dropped command can return");
        }
    }
}

fn list_commands(backup: &[u8], limits: RequestLimits) -> Vec<ListedCommand> {
    let commands = LoggedCommands::new(backup, limits).unwrap().map(Result::unwrap);
    commands.map(|command| (command.index, command.time, command.outcome)).collect()
}

/// Counts the applied commands from an `Entry::index` on.
fn count_applied(listed: &[ListedCommand], from: u64) -> usize {
    let later = listed.iter().filter(|(index, ..)| *index >= from);
    later.filter(|(.., outcome)| *outcome == CommandOutcome::Applied).count()
}

fn check_info(info: &BackupInfo, model: &Model) {
    let membership = &model.membership;
    let members = info.members.iter().map(|member| member.pid);
    let voters = info.members.iter().filter(|member| member.voter).map(|member| member.pid);
    let is_true = info.time == model.time.to_system_time()
        && info.version == model.version
        && members.eq(membership.pids(membership.members.keys().copied()))
        && voters.eq(membership.pids(membership.voters()));
    assert!(is_true, "{info:?} does not describe its backup");
}

/// The backup of a stopped server must contain its whole log, and must count as stale unless it
/// comes from a member.
fn check_directory(site: &Site, pid: Pid, info: &BackupInfo, model: &Model) {
    let checks = site.checks.borrow();
    let Some(member) = checks.members.at(pid).filter(|id| !checks.members.is_lost(*id)) else {
        return;
    };
    let disk = site.cluster.disk(pid).copy();
    let is_own = info.member_id == member.to_string();
    let is_retired = disk.names().contains(&format!("{member}.retired"));
    let is_member = is_own && !is_retired && model.membership.members.contains_key(&member);
    let is_accepted = Source::stopped(disk.start_process()).unwrap().require_member().is_ok();
    // The successor of a removed member may have started without a turn.
    let is_removed = checks.model.membership.removed.contains(&member);
    assert!(is_accepted == is_member || is_removed && !is_accepted, "{info:?} is wrongly stale");
    if let Some(last) = recover(&disk, member).and_then(|mut it| it.entries.pop()) {
        assert!(!is_own || info.index == last.id.index.position(), "{info:?} lacks entries");
    }
}

fn corrupt(backup: &[u8], random: &mut Rng) -> Vec<u8> {
    let mut corrupted = backup.to_vec();
    let place = random.usize(..backup.len());
    match random.u8(..4) {
        0 => corrupted.truncate(place),
        1 => corrupted.push(0),
        _ => corrupted[place] ^= 1 << random.u8(..8),
    }
    corrupted
}
