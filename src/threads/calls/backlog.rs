//! The calls that wait for a peer, or for capacity at a peer.
//!
//! A million calls may be waiting. Calls with equal [routes](CallRoute) would choose the same peer,
//! so they share a queue, and only the first call of each queue, its *head*, is scheduled. A head
//! is either *runnable*, which means that it must try to choose a peer, or *parked* until a peer
//! changes its state or gains capacity.
//!
//! When an answer frees capacity at a peer, only the heads that wait for that capacity are
//! examined. When the state of a peer changes, all heads are examined. There are usually few heads,
//! but if the application shuffles a long list of candidates for each call, nearly every call has a
//! queue of its own.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;

use super::call::CallRoute;
use super::id::CallPriority;
use crate::id::Pid;

#[derive(Default)]
pub(super) struct CallBacklog {
    /// The waiting calls, in one queue per route. A queue is removed when it becomes empty.
    pub(super) queues: HashMap<CallRoute, BTreeSet<CallPriority>>,
    /// The heads that must try to choose a peer when calls are next scheduled.
    runnable: BTreeSet<CallPriority>,
    /// The heads that cannot proceed at the moment. The value is the peer at which the head waits
    /// for capacity, or `None` if none of the head's candidates can take the question.
    pub(super) parked: BTreeMap<CallPriority, Option<Pid>>,
    /// The parked heads that have chosen a peer, sorted by that peer.
    blocked: BTreeSet<(Pid, CallPriority)>,
    /// The peers that may have gained capacity for the heads in `blocked`.
    unblocked: BTreeSet<Pid>,
}

impl CallBacklog {
    pub(super) fn push(&mut self, route: &CallRoute, call: CallPriority) {
        let queue = self.queues.entry(route.clone()).or_default();
        let head = queue.first().copied();
        queue.insert(call);
        match head {
            Some(head) if head < call => return,
            // The call goes ahead of the previous head, because a call that repeats its question
            // keeps its original priority.
            Some(head) => self.unschedule(head),
            None => {}
        }
        self.runnable.insert(call);
    }

    pub(super) fn remove(&mut self, route: &CallRoute, call: CallPriority) {
        let Some(queue) = self.queues.get_mut(route) else { return };
        queue.remove(&call);
        match queue.first() {
            Some(head) if *head < call => return,
            Some(head) => _ = self.runnable.insert(*head),
            None => _ = self.queues.remove(route),
        }
        self.unschedule(call);
    }

    /// Parks a head until [`wake_all`](Self::wake_all), or until the peer that it has chosen has
    /// capacity.
    pub(super) fn park(&mut self, head: CallPriority, chosen: Option<Pid>) {
        self.unschedule(head);
        self.parked.insert(head, chosen);
        if let Some(peer) = chosen {
            self.blocked.insert((peer, head));
        }
    }

    fn unschedule(&mut self, head: CallPriority) {
        self.runnable.remove(&head);
        if let Some(Some(peer)) = self.parked.remove(&head) {
            self.blocked.remove(&(peer, head));
        }
    }

    /// Makes all parked heads runnable, so that they choose a peer again. Call this when the state
    /// of a peer has changed.
    pub(super) fn wake_all(&mut self) {
        self.blocked.clear();
        self.runnable.append(&mut mem::take(&mut self.parked).into_keys().collect());
    }

    /// Records that a peer may have capacity for more questions.
    pub(super) fn unblock(&mut self, peer: Pid) {
        if self.first_blocked(peer).is_some() {
            self.unblocked.insert(peer);
        }
    }

    /// Returns the first head that can make progress. The caller must remove or park it.
    pub(super) fn next(
        &mut self,
        has_capacity: impl Fn(Pid, CallPriority) -> bool,
    ) -> Option<CallPriority> {
        let mut unblocked = mem::take(&mut self.unblocked);
        unblocked.retain(|&peer| self.first_blocked(peer).is_some_and(|it| has_capacity(peer, it)));
        self.unblocked = unblocked;
        let heads = self.unblocked.iter().filter_map(|peer| self.first_blocked(*peer));
        heads.chain(self.runnable.first().copied()).min()
    }

    /// Returns whether there is nothing to schedule: no head is runnable, and no peer may have
    /// gained capacity for a parked head.
    pub(super) fn is_idle(&self) -> bool {
        self.runnable.is_empty() && self.unblocked.is_empty()
    }

    /// Returns the first head that waits for capacity at this peer.
    pub(super) fn first_blocked(&self, peer: Pid) -> Option<CallPriority> {
        let (pid, head) = self.blocked.range((peer, CallPriority::FIRST)..).next()?;
        (*pid == peer).then_some(*head)
    }
}
