//! Applies committed entries to the state machine.
//!
//! With a state machine on disk, even small commands can change many pages of the database, and only a checkpoint frees
//! the old versions of those pages. To limit the disk space that old pages take, the applier can end a transaction
//! after any command, even in the middle of a batch, so that a checkpoint can be taken.
//!
//! In that case, the snapshot header names the entry before the batch as the last applied entry. The header also stores
//! the outcomes of those commands of the batch that were already applied. When the batch is passed to the applier
//! again, in this process or in one that has loaded the checkpoint, the applier skips the commands that have an
//! outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::Entry;
use super::checksum::Checksums;
use super::error::MachineError;
use super::excerpt::TextExcerpt;
use super::host::{Captured, DynMachine, EncodedResponse, StateWriter};
use super::item::Item;
use super::outcomes::{NoResponse, Outcomes};
use super::rehearsal::Rehearsal;
use super::requests::{KnownOutcome, Request, RequestLimits, RequestTable};
use super::snapshot::{SnapshotHeader, StoredSnapshot, UnfinishedBatch};
use crate::entry::{Command, LogEntry, Payload};
use crate::id::{Index, SessionId};
use crate::secret::{Callback, RandomFields};
use crate::timestamp::Timestamp;

/// Applies committed entries to the state machine in log order, and ensures that no command is applied twice.
pub(crate) struct Applier {
    machine: Arc<dyn DynMachine>,
    header: SnapshotHeader,
    checksums: Checksums,
    /// What the state machine's `deadline` method last returned.
    deadline: Option<Timestamp>,
    /// The [`Entry::index`] at which the state last changed, through `apply`, `on_deadline` or the loading of a
    /// snapshot. If the application's `deadline` method fails, the error message names this index.
    last_change: u64,
    /// The session of this process.
    own: SessionId,
    /// How many bytes of responses are kept for each session.
    max_response_bytes: usize,
    request_limits: RequestLimits,
    /// Records the responses and deadlines during a rehearsal, in which a temporary server replays a backup. It is
    /// `None` on ordinary servers.
    rehearsal: Option<Rehearsal>,
    /// During a rehearsal, the entries before this index come from the backup.
    backup_end: Index,
    failed_command: Option<FailedCommand>,
    progress: ApplyProgress,
}

/// The index of the last completed command, which other threads can read in the middle of a transaction.
///
/// Readers use the index only to see that the state machine advances, never to access other data, so relaxed ordering
/// is enough.
#[derive(Clone, Debug, Default)]
pub(crate) struct ApplyProgress(Arc<AtomicU64>);

impl ApplyProgress {
    pub(crate) fn get(&self) -> Index {
        Index(self.0.load(Ordering::Relaxed))
    }

    fn set(&self, index: Index) {
        self.0.store(index.0, Ordering::Relaxed);
    }
}

/// Identifies a command that this process proposed, and on which the application's `apply` failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedCommand {
    /// The sequence number of its batch.
    pub sequence: u64,
    /// Its position in that batch.
    pub position: usize,
    /// Its [`Entry::index`].
    pub index: u64,
}

/// The deadline that the state machine reported after it had applied the entry `after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    pub time: Timestamp,
    pub after: Index,
}

/// The report that tells the engine how far the state machine has got.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub index: Index,
    /// The sequence number of the last batch from this process that has been applied. The outcomes of this batch and
    /// all earlier ones have been reported.
    pub answered: u64,
    /// Whether the state machine has applied the entry that opened this process's session.
    pub has_session: bool,
    pub checksums: Checksums,
    pub deadline: Option<Deadline>,
    /// The time of the last entry.
    pub time: Timestamp,
    /// Whether so many pages of the database have changed that a checkpoint is due. The applier leaves this `false`,
    /// and the apply worker sets it.
    pub needs_snapshot: bool,
}

/// The result of one call to `Applier::transact`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// How many entries are completely applied.
    pub entries: usize,
    /// The outcomes of the completely applied batches that this process proposed.
    pub outcomes: Vec<Arc<Outcomes>>,
}

impl Applier {
    /// Creates an applier. The caller must pass `machine` in its initial state, with no entry applied yet.
    pub(crate) fn new(
        machine: Arc<dyn DynMachine>,
        own: SessionId,
        max_response_bytes: usize,
        request_limits: RequestLimits,
    ) -> Self {
        Self {
            machine,
            header: SnapshotHeader::default(),
            checksums: Checksums::after(Index::ZERO),
            deadline: None,
            last_change: 0,
            own,
            max_response_bytes,
            request_limits,
            rehearsal: None,
            backup_end: Index::ZERO,
            failed_command: None,
            progress: ApplyProgress::default(),
        }
    }

    /// Starts a rehearsal, which replays a backup to compare two releases of a program. The entries before `backup_end`
    /// come from the backup, and their responses and deadlines are recorded in `rehearsal`. For all later entries,
    /// `on_deadline` is not called, so that the passing of time does not change the replayed state.
    pub(crate) fn rehearse(&mut self, rehearsal: Rehearsal, backup_end: Index) {
        self.rehearsal = Some(rehearsal);
        self.backup_end = backup_end;
    }

    /// Returns the command that caused the last error, if this process proposed it.
    pub(crate) fn failed_command(&self) -> Option<FailedCommand> {
        self.failed_command
    }

    pub(crate) fn progress(&self) -> ApplyProgress {
        self.progress.clone()
    }

    pub(crate) fn applied(&self) -> Applied {
        let answered = self.header.sessions.get(self.own).map_or(0, |session| session.last);
        let index = self.header.last.index;
        let deadline = self.deadline().map(|time| Deadline { time, after: index });
        Applied {
            index,
            answered,
            has_session: self.header.sessions.get(self.own).is_some(),
            checksums: self.checksums,
            deadline,
            time: self.header.time,
            needs_snapshot: false,
        }
    }

    /// Returns how many bytes of the database have changed since its checkpoint.
    pub(crate) fn changed_bytes(&self) -> u64 {
        self.machine.changed_bytes()
    }

    /// Applies the entries that follow the last applied one, in one transaction.
    ///
    /// The transaction ends early, as soon as a command makes the [changed bytes](Self::changed_bytes) exceed
    /// `max_changed_bytes`. The caller must then take a checkpoint, and pass the remaining entries again.
    pub(crate) fn transact(
        &mut self,
        entries: &[LogEntry],
        max_changed_bytes: u64,
    ) -> Result<Transaction, MachineError> {
        let mut transaction = Transaction::default();
        Arc::clone(&self.machine).write(&mut |writer| {
            for entry in entries {
                if let Some(own) = self.apply_entry(writer, entry, max_changed_bytes)? {
                    transaction.outcomes.push(own);
                }
                if self.header.unfinished.is_none() {
                    transaction.entries += 1;
                }
                if self.header.unfinished.is_some() || self.changed_bytes() > max_changed_bytes {
                    break;
                }
            }
            self.update_deadline(writer)
        })?;
        self.header.responses.release(&self.header.sessions);
        Ok(transaction)
    }

    /// Applies one entry. If the entry is a batch of commands, this stops in the middle of the batch once more than
    /// `max_changed_bytes` of the database have changed. Returns the outcomes of the batch if it is now completely
    /// applied and this process proposed it.
    fn apply_entry(
        &mut self,
        writer: &mut dyn StateWriter,
        entry: &LogEntry,
        max_changed_bytes: u64,
    ) -> Result<Option<Arc<Outcomes>>, MachineError> {
        let previous = self.header.last;
        assert_eq!(entry.previous_index(), previous.index, "a committed entry is missing");
        self.checksums.add_entry(entry.id.index, self.header.time, entry.time);
        if let Some(origin) = entry.origin() {
            self.header.requests.raise_floor(origin.request_floor);
        }
        // The time of the log goes backwards only if an operator has restored a backup with `--reset-time`. Some of the
        // remembered request ids may then lie in the future. Drop them, or they would displace the ids of new requests.
        if entry.time < self.header.time {
            self.with_requests(writer, |requests| requests.reset_time(entry.time))?;
        }
        let unfinished = self.header.unfinished.take();
        let takes_effect = self.header.apply(entry);
        self.header.sessions.check_version(self.machine.version())?;
        let command = match &entry.payload {
            Payload::Command(command) if takes_effect => command,
            _ => {
                self.handle_deadline(writer, entry.id.index)?;
                return Ok(None);
            }
        };

        let count = command.body.count();
        let mut outcomes =
            unfinished.map_or_else(|| Outcomes::with_capacity(count), |batch| batch.outcomes);
        let result =
            self.apply_batch(writer, command, previous.index, &mut outcomes, max_changed_bytes);
        if let Err(error) = result {
            if command.session == self.own {
                let sequence = command.sequence;
                let position = outcomes.count();
                self.failed_command =
                    error.failed_apply().map(|index| FailedCommand { sequence, position, index });
            }
            return Err(error);
        }
        if outcomes.count() < count.into() {
            let Some(entry) = entry.beginning(outcomes.count()) else {
                unreachable!("each transaction applies at least one command");
            };
            let batch = UnfinishedBatch { entry, outcomes };
            self.header.interrupt(previous, command.session, batch);
            return Ok(None);
        }
        let outcomes = Arc::new(outcomes);
        self.header.responses.push(command.session, Arc::clone(&outcomes), self.max_response_bytes);
        Ok((command.session == self.own).then_some(outcomes))
    }

    /// Applies the commands of a batch, skipping those that already have an outcome from an earlier transaction. The
    /// application sees each command as a separate entry with its own index. Stops early once more than
    /// `max_changed_bytes` of the database have changed.
    fn apply_batch(
        &mut self,
        writer: &mut dyn StateWriter,
        Command { session, body, .. }: &Command,
        previous: Index,
        outcomes: &mut Outcomes,
        max_changed_bytes: u64,
    ) -> Result<(), MachineError> {
        let sessions = &self.header.sessions;
        let older = (body.version > sessions.version()).then(|| sessions.older_than(body.version));
        let older = older.as_deref();
        let max_bytes = if *session == self.own { usize::MAX } else { self.max_response_bytes };
        let now = self.header.time;
        let limits = self.request_limits;
        outcomes.first_index = Some(self.header.entry_index(previous + 1));
        let mut buffer = Vec::new();
        for (number, item) in (1..).zip(body.commands()).skip(outcomes.count()) {
            let index = previous + number;
            self.handle_deadline(writer, index)?;
            match Item::parse(item) {
                Item::Command(command) => {
                    let outcome = self.apply_command(writer, command, index, older, &mut buffer)?;
                    outcomes.push(outcome, max_bytes);
                }
                Item::Once(request, command) => match self.answer(writer, request)? {
                    // The command is a retry or its request id was refused, so the outcome comes from the request
                    // table. Do not add this outcome to the checksum that the servers compare. It can legitimately
                    // differ, because some servers may still store the original response while others have dropped it.
                    Some(answer) => {
                        outcomes.push(answer.as_deref().map_err(Clone::clone), max_bytes);
                    }
                    None => {
                        let outcome =
                            self.apply_command(writer, command, index, older, &mut buffer)?;
                        self.with_requests(writer, |requests| {
                            requests.record(request, outcome.as_deref(), now, limits)
                        })?;
                        outcomes.push(outcome, max_bytes);
                    }
                },
            }
            self.progress.set(index);
            if self.changed_bytes() > max_changed_bytes {
                break;
            }
        }
        Ok(())
    }

    /// Looks up a request in the request table. Returns `None` if the request is new, in which case the caller must
    /// apply its command.
    fn answer(
        &mut self,
        writer: &dyn StateWriter,
        request: Request,
    ) -> Result<Option<KnownOutcome>, MachineError> {
        let now = self.header.time;
        let limits = self.request_limits;
        self.with_requests(writer, |requests| {
            requests.forget_old(now, limits)?;
            requests.answer(request, now)
        })
    }

    /// Runs `step` on the request table. With a state machine on disk, the table is stored in the application's
    /// database, where the application's code may delete it. The table is therefore opened for each step, instead of
    /// being kept open.
    fn with_requests<R>(
        &mut self,
        writer: &dyn StateWriter,
        step: impl FnOnce(&mut RequestTable<'_>) -> Result<R, MachineError>,
    ) -> Result<R, MachineError> {
        let requests = &mut self.header.requests;
        match writer.stored_requests()? {
            Some(mut stored) => step(&mut requests.table_with(&mut stored)),
            None => step(&mut requests.table()),
        }
    }

    /// Applies a command, and adds its response to the checksum. If some servers run a program that is too old for the
    /// command, the caller lists those servers in `older`. The command is then not applied, and its outcome is
    /// `NotUpgraded`.
    fn apply_command<'a>(
        &mut self,
        writer: &mut dyn StateWriter,
        command: &[u8],
        index: Index,
        older: Option<&[Pid]>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError> {
        let outcome = match older {
            Some(pids) => Err(NoResponse::NotUpgraded(pids.to_vec())),
            None => {
                let entry = self.entry_for(Callback::Apply, index);
                self.last_change = entry.index;
                let on_panic = || MachineError::ApplyPanicked {
                    index: entry.index,
                    command: TextExcerpt::of_command(command),
                };
                let response =
                    MachineError::catch(|| writer.apply(command, &entry, buffer), on_panic)?;
                if let Some(rehearsal) = self.rehearsal_at(index) {
                    rehearsal.add_response(entry.index, response.as_deref().unwrap_or(&[]));
                }
                response
            }
        };
        self.checksums.add_response(outcome.as_deref().unwrap_or(&[]));
        Ok(outcome)
    }

    /// Calls `on_deadline` if the time of the current entry is at or after the deadline.
    fn handle_deadline(
        &mut self,
        writer: &mut dyn StateWriter,
        index: Index,
    ) -> Result<(), MachineError> {
        self.update_deadline(writer)?;
        if let Some(rehearsal) = self.rehearsal_at(index) {
            let deadline = self.deadline.map(Timestamp::to_system_time);
            rehearsal.add_deadline(self.header.entry_index(index), deadline);
        }
        if self.deadline().is_none_or(|deadline| deadline > self.header.time) {
            return Ok(());
        }
        let entry = self.entry_for(Callback::OnDeadline, index);
        self.last_change = entry.index;
        let on_panic = || MachineError::OnDeadlinePanicked { index: entry.index };
        MachineError::catch(|| writer.on_deadline(&entry), on_panic)
    }

    /// Returns the recorder of the rehearsal, if this server is replaying a backup in a rehearsal, and the entry at
    /// `index` comes from that backup.
    fn rehearsal_at(&self, index: Index) -> Option<&Rehearsal> {
        self.rehearsal.as_ref().filter(|_| index < self.backup_end)
    }

    /// Returns the `Entry` that is passed to the application's callback at `index`. A log entry with a batch has one
    /// index for each command, and `index` must belong to the log entry that is being applied.
    fn entry_for(&self, callback: Callback, index: Index) -> Entry {
        let SnapshotHeader { time, membership, sessions, .. } = &self.header;
        let RandomFields { seed, tag } = membership.secret.derive(callback, index, *time);
        Entry {
            index: membership.origin.entry_index(index),
            time: time.to_system_time(),
            seed,
            tag,
            version: sessions.version(),
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        let is_after_backup = self.rehearsal.is_some() && self.header.last.index >= self.backup_end;
        if is_after_backup || self.header.membership.awaits_voters {
            return None;
        }
        self.deadline
    }

    fn update_deadline(&mut self, writer: &dyn StateWriter) -> Result<(), MachineError> {
        let on_panic = || MachineError::DeadlinePanicked { index: self.last_change };
        let deadline = MachineError::catch(|| writer.deadline(self.last_change), on_panic)?;
        self.deadline = deadline.map(|time| {
            // Treat a deadline before 1970 as due at once. A `Timestamp` counts whole microseconds, so round the
            // deadline up. Rounding down could make `on_deadline` run just before the deadline.
            let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
            Timestamp::after_epoch(since_epoch.saturating_add(Duration::from_nanos(999)))
        });
        Ok(())
    }

    /// Captures the state after the last applied entry.
    pub(crate) fn capture(&self) -> Result<Captured, MachineError> {
        let Some(unfinished) = &self.header.unfinished else {
            return self.machine.capture(&self.header);
        };
        // The batch is only partly applied, so the snapshot must store its outcomes so far. If this process proposed
        // the batch, its responses were collected without a size limit. Apply the usual limit now, so that they cannot
        // fill the disk.
        let outcomes = unfinished.outcomes.limited_to(self.max_response_bytes);
        let unfinished =
            Some(Box::new(UnfinishedBatch { entry: unfinished.entry.clone(), outcomes }));
        self.machine.capture(&SnapshotHeader { unfinished, ..self.header.clone() })
    }

    /// Calls [`DynMachine::end_reads`].
    #[cfg(feature = "redb")]
    pub(crate) fn end_reads(&self) -> Result<(), MachineError> {
        self.machine.end_reads()
    }

    /// Replaces the state with the state in a snapshot. The snapshot may cover batches that this process proposed but
    /// has not applied itself. Callers are still waiting for those batches, so this method returns their outcomes,
    /// which it takes from the snapshot.
    pub(crate) fn load_snapshot(
        &mut self,
        snapshot: StoredSnapshot,
    ) -> Result<Vec<Arc<Outcomes>>, MachineError> {
        let StoredSnapshot { header, state, .. } = snapshot;
        // Loading an older snapshot would undo changes that callers have already seen. It would also apply their
        // batches again, and deliver the outcomes a second time.
        assert!(header.last.index >= self.header.last.index, "a snapshot rolls the state back");
        header.sessions.check_version(self.machine.version())?;
        self.machine.load(state)?;
        let answered = self.applied().answered;
        self.checksums = Checksums::after(header.last_applied());
        self.header = header;
        self.last_change = self.header.entry_index(self.header.last_applied());
        Arc::clone(&self.machine).write(&mut |writer| self.update_deadline(writer))?;
        // The snapshot may lack the outcomes of a batch, because stored responses have a size limit. Return an empty
        // `Outcomes` for such a batch, which reports each of its responses as lost.
        let outcome = |sequence| self.header.responses.get(self.own, sequence).unwrap_or_default();
        Ok((answered + 1..=self.applied().answered).map(outcome).collect())
    }
}

#[cfg(test)]
impl Applier {
    /// Applies entries without a limit. Returns the outcomes of the batches of this process.
    pub(crate) fn apply(
        &mut self,
        entries: &[LogEntry],
    ) -> Result<Vec<Arc<Outcomes>>, MachineError> {
        Ok(self.transact(entries, u64::MAX)?.outcomes)
    }

    /// Checks that the applier's own state is consistent between two jobs. Tests that feed the applier forged entries
    /// or snapshots must not call this, because such input can make the checks fail.
    pub(crate) fn check_invariants(&self) {
        let SnapshotHeader { last, sessions, responses, requests, terms, .. } = &self.header;
        assert!(self.header.is_consistent(), "a restore would refuse this state");
        assert_eq!(terms.last(), last.index, "the terms do not end with the last entry");
        let checked = self.checksums.current.last;
        assert_eq!(checked, self.header.last_applied(), "the checksum covers other entries");
        responses.check_invariants(sessions);
        requests.check_invariants(self.request_limits);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};

    use super::*;
    use crate::id::{LogId, MemberId};
    use crate::machine::shared::SharedMachine;
    use crate::machine::{Snapshot, State, StateMachine};

    const OWN: SessionId = SessionId { member: MemberId(1), nonce: 0 };

    /// Takes any error for the end of its snapshot.
    struct Careless;

    impl StateMachine for Careless {
        type Command = ();
        type Response = ();

        fn apply(&mut self, (): (), _: &Entry) {}
    }

    impl State for Careless {
        fn snapshot(&self) -> Snapshot {
            Snapshot::new(|_| Ok(()))
        }

        fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
            while file.read_exact(&mut [0]).is_ok() {}
            Ok(())
        }
    }

    struct BrokenFile;

    impl Read for BrokenFile {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::InvalidData.into())
        }
    }

    #[test]
    fn loading_a_snapshot_fails_although_the_application_ignores_a_read_error() {
        let machine = Arc::new(SharedMachine::new(Careless));
        let mut applier = Applier::new(machine, OWN, 0, RequestLimits::default());
        let result = applier.load_snapshot(StoredSnapshot::of(LogId::default(), BrokenFile));
        assert!(matches!(result, Err(MachineError::LoadSnapshot(_))), "{result:?}");
    }
}
