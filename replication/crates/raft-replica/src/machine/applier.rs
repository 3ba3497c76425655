//! Applies committed entries to the state machine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::checksum::Checksums;
use super::dyn_machine::{DynMachine, EncodedResponse};
use super::error::MachineError;
use super::excerpt::TextExcerpt;
use super::item::Item;
use super::outcomes::{NoResponse, Outcomes};
use super::rehearsal::Rehearsal;
use super::requests::RequestLimits;
use super::shared::SharedMachine;
use super::snapshot::{CapturedSnapshot, SnapshotHeader, StoredSnapshot, catch_panic};
use super::{Entry, State};
use crate::entry::{Command, LogEntry, Payload};
use crate::id::{Index, SessionId};
use crate::secret::{Callback, RandomFields};
use crate::timestamp::Timestamp;

/// Applies committed entries to the state machine in log order, and ensures that no command is
/// applied twice.
pub(crate) struct Applier {
    machine: Arc<SharedMachine<dyn DynMachine>>,
    /// The `VERSION` of the state machine.
    version: u32,
    header: SnapshotHeader,
    checksums: Checksums,
    /// What the state machine's `deadline` method last returned.
    deadline: Option<Timestamp>,
    /// The [`Entry::index`] at which the state last changed, through `apply`, `on_deadline` or the
    /// loading of a snapshot. If the application's `deadline` method fails, the error message names
    /// this index.
    last_change: u64,
    /// The session of this process.
    own: SessionId,
    /// How many bytes of responses are kept for each session.
    max_response_bytes: usize,
    request_limits: RequestLimits,
    /// Records the responses and deadlines during a rehearsal, in which a temporary server replays
    /// a backup. It is `None` on ordinary servers.
    rehearsal: Option<Rehearsal>,
    /// During a rehearsal, the entries before this index come from the backup.
    backup_end: Index,
    failed_command: Option<FailedCommand>,
    progress: ApplyProgress,
}

/// The index of the last completed command, which other threads can read while entries are being
/// applied.
///
/// Readers use the index only to see that the state machine advances, never to access other data,
/// so relaxed ordering is enough.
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
    /// The sequence number of the last batch from this process that has been applied. The outcomes
    /// of this batch and all earlier ones have been reported.
    pub answered: u64,
    /// Whether the state machine has applied the entry that opened this process's session.
    pub has_session: bool,
    pub checksums: Checksums,
    pub deadline: Option<Deadline>,
    /// The time of the last entry.
    pub time: Timestamp,
}

impl Applier {
    /// Creates an applier. The caller must pass `machine` in its initial state, with no entry
    /// applied yet.
    pub(crate) fn new(
        machine: Arc<SharedMachine<dyn DynMachine>>,
        version: u32,
        own: SessionId,
        max_response_bytes: usize,
        request_limits: RequestLimits,
    ) -> Self {
        Self {
            machine,
            version,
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

    /// Starts a rehearsal, which replays a backup to compare two releases of a program. The entries
    /// before `backup_end` come from the backup, and their responses and deadlines are recorded in
    /// `rehearsal`. For all later entries, `on_deadline` is not called, so that the passing of time
    /// does not change the replayed state.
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
        }
    }

    /// Applies the entries that follow the last applied one. Returns the outcomes of the batches
    /// that this process proposed.
    pub(crate) fn apply(
        &mut self,
        entries: &[LogEntry],
    ) -> Result<Vec<Arc<Outcomes>>, MachineError> {
        let mut outcomes = Vec::new();
        Arc::clone(&self.machine).write(|machine| {
            for entry in entries {
                if let Some(own) = self.apply_entry(machine, entry)? {
                    outcomes.push(own);
                }
            }
            self.update_deadline(machine)
        })?;
        self.header.responses.release(&self.header.sessions);
        Ok(outcomes)
    }

    /// Applies one entry. Returns its outcomes if it is a batch that this process proposed.
    fn apply_entry(
        &mut self,
        machine: &mut dyn DynMachine,
        entry: &LogEntry,
    ) -> Result<Option<Arc<Outcomes>>, MachineError> {
        let previous = self.header.last.index;
        assert_eq!(entry.previous_index(), previous, "a committed entry is missing");
        self.checksums.add_entry(entry.id.index, self.header.time, entry.time);
        if let Some(origin) = entry.origin() {
            self.header.requests.raise_floor(origin.request_floor);
        }
        // The time of the log goes backwards only if an operator has restored a backup with
        // `--reset-time`. Some of the remembered request ids may then lie in the future. Drop them,
        // or they would displace the ids of new requests.
        if entry.time < self.header.time {
            self.header.requests.reset_time(entry.time);
        }
        let takes_effect = self.header.apply(entry);
        self.header.sessions.check_version(self.version)?;
        let command = match &entry.payload {
            Payload::Command(command) if takes_effect => command,
            _ => {
                self.handle_deadline(machine, entry.id.index)?;
                return Ok(None);
            }
        };

        let mut outcomes = Outcomes::with_capacity(command.body.count());
        if let Err(error) = self.apply_batch(machine, command, previous, &mut outcomes) {
            if let MachineError::ApplyPanicked { index, .. } = error {
                let failed =
                    FailedCommand { sequence: command.sequence, position: outcomes.count(), index };
                self.failed_command = (command.session == self.own).then_some(failed);
            }
            return Err(error);
        }
        let outcomes = Arc::new(outcomes);
        self.header.responses.push(command.session, Arc::clone(&outcomes), self.max_response_bytes);
        Ok((command.session == self.own).then_some(outcomes))
    }

    /// Applies the commands of a batch. The application sees each command as a separate entry with
    /// its own index.
    fn apply_batch(
        &mut self,
        machine: &mut dyn DynMachine,
        Command { session, body, .. }: &Command,
        previous: Index,
        outcomes: &mut Outcomes,
    ) -> Result<(), MachineError> {
        let sessions = &self.header.sessions;
        let older = (body.version > sessions.version()).then(|| sessions.older_than(body.version));
        let older = older.as_deref();
        let max_bytes = if *session == self.own { usize::MAX } else { self.max_response_bytes };
        let now = self.header.time;
        let limits = self.request_limits;
        outcomes.first_index = Some(self.header.entry_index(previous + 1));
        let mut buffer = Vec::new();
        for (number, item) in (1..).zip(body.commands()) {
            let index = previous + number;
            self.handle_deadline(machine, index)?;
            match Item::parse(item) {
                Item::Command(command) => {
                    let outcome =
                        self.apply_command(machine, command, index, older, &mut buffer)?;
                    outcomes.push(outcome, max_bytes);
                }
                Item::Once(request, command) => {
                    match self.header.requests.answer(request, now, limits) {
                        // The command is a retry or its request id was refused, so the outcome
                        // comes from the request table. Do not add this outcome to the checksum
                        // that the servers compare. It can legitimately differ, because some
                        // servers may still store the original response while others have dropped
                        // it.
                        Some(answer) => {
                            outcomes.push(answer.as_deref().map_err(Clone::clone), max_bytes);
                        }
                        None => {
                            let outcome =
                                self.apply_command(machine, command, index, older, &mut buffer)?;
                            self.header.requests.record(request, outcome.as_deref(), now, limits);
                            outcomes.push(outcome, max_bytes);
                        }
                    }
                }
            }
            self.progress.set(index);
        }
        Ok(())
    }

    /// Applies a command, and adds its response to the checksum. If some servers run a program that
    /// is too old for the command, the caller lists those servers in `older`. The command is then
    /// not applied, and its outcome is `NotUpgraded`.
    fn apply_command<'a>(
        &mut self,
        machine: &mut dyn DynMachine,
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
                let response = MachineError::catch(
                    || machine.apply_encoded(command, &entry, buffer),
                    on_panic,
                )??;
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
        machine: &mut dyn DynMachine,
        index: Index,
    ) -> Result<(), MachineError> {
        self.update_deadline(machine)?;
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
        MachineError::catch(|| machine.handle_deadline(&entry), on_panic)
    }

    /// Returns the recorder of the rehearsal, if this server is replaying a backup in a rehearsal,
    /// and the entry at `index` comes from that backup.
    fn rehearsal_at(&self, index: Index) -> Option<&Rehearsal> {
        self.rehearsal.as_ref().filter(|_| index < self.backup_end)
    }

    /// Returns the `Entry` that is passed to the application's callback at `index`. A log entry
    /// with a batch has one index for each command, and `index` must belong to the log entry that
    /// is being applied.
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

    fn update_deadline(&mut self, machine: &dyn DynMachine) -> Result<(), MachineError> {
        let on_panic = || MachineError::DeadlinePanicked { index: self.last_change };
        let deadline = MachineError::catch(|| machine.next_deadline(), on_panic)?;
        self.deadline = deadline.map(|time| {
            // Treat a deadline before 1970 as due at once. A `Timestamp` counts whole microseconds,
            // so round the deadline up. Rounding down could make `on_deadline` run just before the
            // deadline.
            let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
            Timestamp::after_epoch(since_epoch.saturating_add(Duration::from_nanos(999)))
        });
        Ok(())
    }

    /// Captures the state after the last applied entry. An error fails only this snapshot, and does
    /// not stop the server.
    pub(crate) fn capture(&self) -> io::Result<CapturedSnapshot> {
        let state = catch_panic(|| self.machine.read(Duration::MAX, State::snapshot))?;
        let state = state.map_err(|_| io::Error::other("the state machine has failed"))?;
        Ok(CapturedSnapshot { header: self.header.clone(), state })
    }

    /// Replaces the state with the state in a snapshot. The snapshot may cover batches that this
    /// process proposed but has not applied itself. Callers are still waiting for those batches, so
    /// this method returns their outcomes, which it takes from the snapshot.
    pub(crate) fn load_snapshot(
        &mut self,
        snapshot: StoredSnapshot,
    ) -> Result<Vec<Arc<Outcomes>>, MachineError> {
        let StoredSnapshot { header, mut state, .. } = snapshot;
        // Loading an older snapshot would undo changes that callers have already seen. It would
        // also apply their batches again, and deliver the outcomes a second time.
        assert!(header.last.index >= self.header.last.index, "a snapshot rolls the state back");
        header.sessions.check_version(self.version)?;
        self.machine
            .write(|machine| {
                catch_panic(|| machine.restore(&mut state))??;
                // Read the rest of the file. If `restore` ignored a read error, the reader returns
                // that error again here, so a partly loaded state is never accepted.
                io::copy(&mut state, &mut io::sink()).map(drop)
            })
            .map_err(MachineError::LoadSnapshot)?;
        let answered = self.applied().answered;
        self.checksums = Checksums::after(header.last.index);
        self.header = header;
        self.last_change = self.header.entry_index(self.header.last.index);
        Arc::clone(&self.machine).write(|machine| self.update_deadline(machine))?;
        // The snapshot may lack the outcomes of a batch, because stored responses have a size
        // limit. Return an empty `Outcomes` for such a batch, which reports each of its responses
        // as lost.
        let outcome = |sequence| self.header.responses.get(self.own, sequence).unwrap_or_default();
        Ok((answered + 1..=self.applied().answered).map(outcome).collect())
    }
}

#[cfg(test)]
impl Applier {
    /// Checks that the applier's own state is consistent between two jobs. Tests that feed the
    /// applier forged entries or snapshots must not call this, because such input can make the
    /// checks fail.
    pub(crate) fn check_invariants(&self) {
        let SnapshotHeader { last, sessions, responses, requests, terms, .. } = &self.header;
        assert!(self.header.is_consistent(), "a restore would refuse this state");
        assert_eq!(terms.last(), last.index, "the terms do not end with the last entry");
        let checked = self.checksums.current.last;
        assert_eq!(checked, last.index, "the checksum covers other entries");
        responses.check_invariants(sessions);
        requests.check_invariants(self.request_limits);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::id::{LogId, MemberId};
    use crate::machine::{Snapshot, StateMachine};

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
        let mut applier = Applier::new(machine, 0, OWN, 0, RequestLimits::default());
        let result = applier.load_snapshot(StoredSnapshot::of(LogId::default(), BrokenFile));
        assert!(matches!(result, Err(MachineError::LoadSnapshot(_))), "{result:?}");
    }
}
