//! Gathers the commands that this process proposes into batches, and tracks each batch until its
//! outcomes arrive.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::signal::Signal;
use super::slot::{Claim, Completion, MAX_HOLD, Slot};
use crate::engine::{GateChange, Refusal, Settings};
use crate::entry::{CommandBatch, OpenBatch};
use crate::machine::{FailedCommand, Outcomes, SpaceUse};

/// The size of a full batch, in bytes. A larger command is a batch of its own.
const BATCH_BYTES: usize = 128 << 10;

/// After a batch completes, its callers are likely to propose again, so the next batch waits
/// briefly for them. It waits for `LINGER` per command of the completed batch, up to a total of
/// `MAX_LINGER`.
const LINGER: Duration = Duration::from_micros(10);
const MAX_LINGER: Duration = Duration::from_micros(500);

/// The queue in which proposed commands form batches. A batch costs hardly more than a single
/// command.
///
/// A batch that is not full is held back until the earlier batches are complete, as in Nagle's
/// algorithm (RFC 896), but for no longer than [`MAX_HOLD`]. Most callers propose again as soon as
/// they get a response, so the batch then waits a little longer, until the queue holds as many
/// commands as it did before the last batch completed. A lone caller is therefore never delayed.
#[derive(Debug)]
pub(crate) struct CommandQueue {
    state: Mutex<State>,
    batch_bytes: usize,
    max_count: u32,
    max_bytes: usize,
    engine: Signal,
}

#[derive(Debug, Default)]
struct State {
    /// The batches that the engine has not taken yet. All but the last one are full.
    fresh: Vec<(OpenBatch, WaitingBatch)>,
    /// The batches that the engine has taken and that are not complete yet, oldest first.
    proposed: VecDeque<WaitingBatch>,
    /// The time until which the last batch in `fresh` is held back to gather more commands, unless
    /// it fills up.
    held_until: Option<Instant>,
    /// The number of commands that were in the queue just before the latest batch completed. Once
    /// the queue holds this many again, all callers have probably proposed their next command, so
    /// waiting longer is pointless.
    expected: u32,
    count: u32,
    bytes: usize,
    /// The reason why the engine currently refuses commands, or `None` if it accepts them.
    refusal: Option<Refusal>,
    /// The sequence number of the last complete batch.
    completed: u64,
    /// The command on which the state machine failed, if this process proposed it. The server is
    /// about to stop.
    failed: Option<FailedCommand>,
    is_closed: bool,
}

#[derive(Debug)]
struct WaitingBatch {
    slot: Arc<Slot>,
    count: u32,
    bytes: usize,
    since: Instant,
    /// The positions of the commands that free space, such as deletions. If the engine refuses
    /// commands because it is busy or low on space, only these stay in the batch. They get no batch
    /// of their own, because sharing is faster.
    freeing: Vec<usize>,
    /// Set if a refusal has removed all commands from the batch except those in `freeing`.
    refusal: Option<Refusal>,
}

/// Why a command was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Busy,
    Refused(Refusal),
    Stopped,
}

impl CommandQueue {
    pub(crate) fn new(engine: Signal, settings: &Settings) -> Self {
        Self {
            state: Mutex::default(),
            batch_bytes: BATCH_BYTES.min(settings.raft.max_append_bytes),
            max_count: settings.waiting_commands,
            max_bytes: settings.waiting_bytes,
            engine,
        }
    }

    /// Queues one command.
    pub(crate) fn submit(
        &self,
        command: OpenBatch,
        space_use: SpaceUse,
    ) -> Result<Claim, Rejection> {
        let bytes = command.content_size();
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Rejection::Stopped);
        }
        if let Some(refusal) = state.refusal.filter(|refusal| refusal.applies_to(space_use)) {
            return Err(Rejection::Refused(refusal));
        }
        if state.count >= self.max_count || state.bytes + bytes > self.max_bytes {
            return Err(Rejection::Busy);
        }
        let claim = state.push(command, space_use, self.batch_bytes);
        let ends_hold = state.proposed.is_empty()
            && state.count >= state.expected
            && state.held_until.is_some();
        if ends_hold {
            state.held_until = None;
        }
        drop(state);
        if claim.is_first() || ends_hold {
            self.engine.notify();
        }
        Ok(claim)
    }

    /// Returns the batches to propose now.
    pub(crate) fn poll(&self, now: Instant) -> Vec<CommandBatch> {
        let State { fresh, proposed, held_until, .. } = &mut *self.state.lock();
        let has_capacity = fresh.last().is_some_and(|(batch, _)| batch.size() < self.batch_bytes);
        let held = usize::from(has_capacity && held_until.is_some_and(|time| now < time));
        let mut batches = Vec::new();
        for (batch, waiting) in fresh.drain(..fresh.len() - held) {
            batches.push(batch.close());
            proposed.push_back(waiting);
            *held_until = Some(now + MAX_HOLD);
        }
        batches
    }

    /// Starts or stops refusing commands, as the engine requests. A refusal also applies to queued
    /// commands that have not been sent to a leader yet. Returns batches with the commands that are
    /// exempt from the refusal, which the caller must propose now.
    pub(crate) fn change_gate(&self, change: GateChange) -> Vec<CommandBatch> {
        let mut state = self.state.lock();
        state.refusal = change.refusal;
        let Some(refusal) = change.refusal else { return Vec::new() };
        let mut batches = Vec::new();
        let mut refused = Vec::new();
        for (batch, mut waiting) in state.take_unsent(change.withdrawn) {
            state.count -= waiting.count;
            state.bytes -= waiting.bytes;
            let Some(rest) = waiting.refuse(batch, refusal) else {
                refused.push(waiting.slot);
                continue;
            };
            state.count += waiting.count;
            state.bytes += waiting.bytes;
            state.proposed.push_back(waiting);
            batches.push(rest);
        }
        drop(state);
        for slot in refused {
            slot.fill(Completion::Refused(refusal));
        }
        if !batches.is_empty() {
            self.engine.notify();
        }
        batches
    }

    /// Returns how long it is until the next batch is due, or `None` if no batch is waiting to be
    /// proposed.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Duration> {
        let state = self.state.lock();
        if state.fresh.is_empty() {
            return None;
        }
        Some(state.held_until.unwrap_or(now).saturating_duration_since(now))
    }

    /// Passes `outcomes` to the callers of the oldest proposed batch. Returns the time at which the
    /// first command of that batch was submitted, or `None` if the queue is closed.
    ///
    /// No id is needed to match the outcomes with their batch, because the batches of one process
    /// are applied exactly once each, in the order in which they were proposed. This holds even if
    /// the server skips some of them by loading a snapshot: the applier then takes their outcomes
    /// from the snapshot, in the same order.
    pub(crate) fn complete(&self, outcomes: Arc<Outcomes>, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        let WaitingBatch { slot, count, bytes, since, freeing, refusal } =
            state.proposed.pop_front()?;
        state.completed += 1;
        state.expected = state.count;
        state.count -= count;
        state.bytes -= bytes;
        if state.proposed.is_empty() {
            state.held_until = Some(now + (LINGER * count).min(MAX_LINGER));
        }
        let has_new_timeout = state.proposed.is_empty() && !state.fresh.is_empty();
        drop(state);
        slot.fill(match refusal {
            None => Completion::Applied(outcomes),
            Some(refusal) => Completion::PartlyApplied { outcomes, kept: freeing, refusal },
        });
        if has_new_timeout {
            self.engine.notify();
        }
        Some(since)
    }

    /// Records the command on which the state machine failed. [`close`](Self::close) then tells the
    /// caller who proposed this command that it stopped the server.
    pub(super) fn blame(&self, command: FailedCommand) {
        self.state.lock().failed = Some(command);
    }

    /// Fails all commands in the queue, and makes the queue reject any that are submitted later.
    pub(super) fn close(&self) {
        let closed = State { is_closed: true, ..State::default() };
        let State { proposed, fresh, completed, failed, .. } =
            std::mem::replace(&mut *self.state.lock(), closed);
        let batches = proposed.iter().chain(fresh.iter().map(|(_, waiting)| waiting));
        for (sequence, waiting) in (completed + 1..).zip(batches) {
            waiting.slot.fill(match failed {
                Some(command) if command.sequence == sequence => Completion::Failed {
                    position: waiting.position_of_claim(command.position),
                    index: command.index,
                },
                _ => Completion::Stopped,
            });
        }
    }
}

impl State {
    /// Adds a command to the last batch, or begins a new one.
    fn push(&mut self, command: OpenBatch, space_use: SpaceUse, batch_bytes: usize) -> Claim {
        let bytes = command.content_size();
        self.count += 1;
        self.bytes += bytes;
        if let Some((batch, waiting)) = self.fresh.last_mut()
            && let Some(position) = batch.append(&command, batch_bytes)
        {
            return waiting.add(position, bytes, space_use);
        }
        let mut waiting = WaitingBatch::new();
        let claim = waiting.add(0, bytes, space_use);
        self.fresh.push((command, waiting));
        claim
    }

    /// Removes and returns all batches that have not been sent to a leader, oldest first. These are
    /// the `withdrawn` batches, which the engine has given back, followed by the batches in
    /// `fresh`. The withdrawn batches always correspond to the last elements of `proposed`.
    fn take_unsent(&mut self, withdrawn: Vec<CommandBatch>) -> Vec<(CommandBatch, WaitingBatch)> {
        // The subtraction saturates because `proposed` is empty if the queue has been closed in the
        // meantime.
        let first = self.proposed.len().saturating_sub(withdrawn.len());
        let withdrawn = withdrawn.into_iter().zip(self.proposed.drain(first..));
        let fresh = self.fresh.drain(..).map(|(batch, waiting)| (batch.close(), waiting));
        withdrawn.chain(fresh).collect()
    }
}

impl WaitingBatch {
    fn new() -> Self {
        Self {
            slot: Arc::default(),
            count: 0,
            bytes: 0,
            since: Instant::now(),
            freeing: Vec::new(),
            refusal: None,
        }
    }

    fn add(&mut self, position: usize, bytes: usize, space_use: SpaceUse) -> Claim {
        self.count += 1;
        self.bytes += bytes;
        if space_use == SpaceUse::Frees {
            self.freeing.push(position);
        }
        self.slot.claim(position)
    }

    /// Converts a command's position in the proposed batch to the position that its caller's
    /// `Claim` holds. The two differ if a refusal has removed other commands from the batch.
    fn position_of_claim(&self, position: usize) -> usize {
        if self.refusal.is_some() { self.freeing[position] } else { position }
    }

    /// Removes the refused commands from the batch. Returns the remaining commands, or `None` if
    /// all were refused.
    fn refuse(&mut self, batch: CommandBatch, refusal: Refusal) -> Option<CommandBatch> {
        if refusal.applies_to(SpaceUse::Frees) {
            return None;
        }
        // If every command frees space, there is nothing to remove. This includes a batch that an
        // earlier refusal has already reduced. Such a batch must not reach `select`, because
        // `freeing` still holds the old positions.
        if self.freeing.len() == usize::from(batch.count()) {
            return Some(batch);
        }
        let rest = batch.select(&self.freeing)?;
        self.count = rest.count().into();
        self.bytes = rest.content_size();
        self.refusal = Some(refusal);
        Some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::INDEX_OVERHEAD;
    use crate::machine::SpaceUse::{Frees, MayGrow};

    /// Submits commands, and returns the sizes of the batches that are due then.
    fn submit(commands: &CommandQueue, count: usize, now: Instant) -> Vec<u16> {
        for _ in 0..count {
            commands.submit("".into(), MayGrow).unwrap();
        }
        commands.poll(now).iter().map(CommandBatch::count).collect()
    }

    #[test]
    fn callers_that_return_at_once_end_up_in_one_batch() {
        let (signal, woken) = Signal::new();
        let now = Instant::now();
        let commands = CommandQueue::new(signal, &Settings::default());
        assert_eq!(submit(&commands, 2, now), [2]);
        assert!(submit(&commands, 3, now).is_empty());
        assert!(woken.try_recv().is_ok());
        commands.complete(Arc::default(), now);
        assert!(woken.try_recv().is_ok(), "the timeout has changed");
        assert!(submit(&commands, 1, now).is_empty());
        assert!(woken.is_empty());
        assert_eq!(submit(&commands, 1, now), [5]);
        assert_eq!(woken.len(), 1);
    }

    #[test]
    fn a_batch_waits_only_briefly_and_not_if_it_is_full() {
        let mut settings = Settings::default();
        settings.raft.max_append_bytes = 3 * INDEX_OVERHEAD;
        let commands = CommandQueue::new(Signal::new().0, &settings);
        let now = Instant::now();
        assert_eq!(submit(&commands, 1, now), [1]);
        assert_eq!(submit(&commands, 4, now), [3]);
        assert_eq!(commands.poll_timeout(now), Some(MAX_HOLD));
        let now = now + MAX_HOLD;
        assert_eq!(submit(&commands, 1, now), [2]);
        assert_eq!(submit(&commands, 3, now), [3]);
        while commands.complete(Arc::default(), now).is_some() {}
        assert!(submit(&commands, 1, now).is_empty());
        assert_eq!(commands.poll_timeout(now), Some(3 * LINGER));
    }

    #[test]
    fn a_full_queue_rejects_commands_until_one_is_complete() {
        let commands = CommandQueue::new(Signal::new().0, &Settings::default());
        let submit = |size| commands.submit(vec![0; size].into(), MayGrow);
        let first = submit(commands.max_bytes / 2).unwrap();
        let second = submit(commands.max_bytes / 2).unwrap();
        assert_eq!(submit(1).unwrap_err(), Rejection::Busy);
        commands.poll(Instant::now());
        commands.complete(Arc::default(), Instant::now());
        let third = submit(1).unwrap();
        assert!(first.outcome().is_some() && !second.is_ready());
        commands.close();
        assert!([second, third].iter().all(|claim| claim.is_ready() && claim.outcome().is_none()));
        assert_eq!(submit(1).unwrap_err(), Rejection::Stopped);
    }

    #[test]
    fn a_refusal_spares_sent_and_freeing_commands_and_gives_the_space_of_the_others_back() {
        let commands = CommandQueue::new(Signal::new().0, &Settings::default());
        let submit = |text: &str, space_use| commands.submit(text.into(), space_use).unwrap();
        let refuse = |withdrawn| {
            commands.change_gate(GateChange { refusal: Some(Refusal::NoSpace), withdrawn })
        };
        let now = Instant::now();
        let sent = submit("sent", MayGrow);
        commands.poll(now);
        let mixed = [submit("set", MayGrow), submit("delete", Frees)];
        let withdrawn = commands.poll(now + MAX_HOLD);
        let fresh = submit("fresh", MayGrow);

        let rest = refuse(withdrawn);
        assert_eq!(refuse(rest), [CommandBatch::from("delete")]);
        assert_eq!(fresh.refusal(), Some(Refusal::NoSpace));
        let rejection = commands.submit("late".into(), MayGrow).unwrap_err();
        assert_eq!(rejection, Rejection::Refused(Refusal::NoSpace));

        while commands.complete(Arc::default(), now).is_some() {}
        assert!(sent.outcome().is_some() && mixed[1].outcome().is_some());
        assert_eq!(mixed.map(|claim| claim.refusal()), [Some(Refusal::NoSpace), None]);
        let state = commands.state.lock();
        assert_eq!(state.count, 0);
        assert_eq!(state.bytes, 0);
    }

    #[test]
    fn only_the_claim_of_a_failed_command_learns_its_index() {
        let commands = CommandQueue::new(Signal::new().0, &Settings::default());
        let submit = |space_use| commands.submit("".into(), space_use).unwrap();
        let now = Instant::now();
        submit(MayGrow);
        commands.poll(now);
        commands.complete(Arc::default(), now);
        let second_batch = [submit(Frees), submit(Frees)];
        commands.poll(now + MAX_HOLD);
        // A refusal removes the first command of the third batch.
        let third_batch = [submit(MayGrow), submit(Frees), submit(Frees)];
        commands.change_gate(GateChange { refusal: Some(Refusal::NoSpace), withdrawn: Vec::new() });

        commands.blame(FailedCommand { sequence: 3, position: 1, index: 93 });
        commands.close();
        assert_eq!(second_batch.map(|claim| claim.index()), [None, None]);
        assert_eq!(third_batch.map(|claim| claim.index()), [None, None, Some(93)]);
    }

    #[test]
    fn small_commands_are_limited_by_count_and_give_all_their_space_back() {
        let commands = CommandQueue::new(Signal::new().0, &Settings::default());
        let now = Instant::now();
        for _ in 0..commands.max_count {
            commands.submit("x".into(), MayGrow).unwrap();
        }
        assert_eq!(commands.submit("x".into(), MayGrow).unwrap_err(), Rejection::Busy);
        commands.poll(now);
        while commands.complete(Arc::default(), now).is_some() {}
        let state = commands.state.lock();
        assert_eq!(state.count, 0);
        assert_eq!(state.bytes, 0);
    }
}
