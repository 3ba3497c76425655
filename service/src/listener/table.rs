//! Decides which connections to close. It has no sockets and no clock.
//!
//! A full server that refused new connections would be easy to block, probes included. So it closes old ones instead:
//! those that have waited longest for their clients. An honest request is young, since it arrives at once.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::metrics::Metrics;

/// How long a client may take to send a request, or may leave a response unread.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection stays open after a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many bytes all incomplete requests and handshakes may have.
const MAX_RECEIVING_BYTES: usize = 32 << 20;

/// If fewer than one in this many connections wait for their clients, a full server closes a working one. New
/// connections would otherwise only replace each other.
const RESERVE_RATIO: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ConnectionId(u64);

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The client must complete a request. A new connection begins here.
    Receiving,
    /// The server must respond. Each handler has a deadline of its own.
    Working,
    /// The client must read, since the socket is full.
    Sending,
    /// The client may begin another request.
    Idle,
}

/// What has happened on a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    Received { bytes: usize },
    RequestComplete,
    Responded,
    WriteBlocked,
    Flushed,
}

#[derive(Debug)]
pub(super) struct Table {
    connections: HashMap<ConnectionId, Connection>,
    /// The connections in each phase, oldest first.
    queues: [BTreeSet<(Instant, ConnectionId)>; 4],
    receiving_bytes: usize,
    next_id: u64,
    metrics: Metrics,
}

#[derive(Debug)]
struct Connection {
    phase: Phase,
    since: Instant,
    /// The size of the incomplete request.
    receiving_bytes: usize,
    /// The connection closes when this is dropped.
    _keep_open: oneshot::Sender<()>,
}

impl Table {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            connections: HashMap::new(),
            queues: Default::default(),
            receiving_bytes: 0,
            next_id: 0,
            metrics,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn insert(&mut self, keep_open: oneshot::Sender<()>, now: Instant) -> ConnectionId {
        let id = ConnectionId(self.next_id);
        self.next_id += 1;
        let phase = Phase::Receiving;
        let connection =
            Connection { phase, since: now, receiving_bytes: 0, _keep_open: keep_open };
        self.connections.insert(id, connection);
        self.queues[phase as usize].insert((now, id));
        self.metrics.connections.inc();
        id
    }

    pub(super) fn remove(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.remove(&id) {
            self.queues[connection.phase as usize].remove(&(connection.since, id));
            self.receiving_bytes -= connection.receiving_bytes;
            self.metrics.connections.dec();
        }
    }

    pub(super) fn record(&mut self, id: ConnectionId, activity: Activity, now: Instant) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let phase = match (connection.phase, activity) {
            (_, Activity::RequestComplete) => Phase::Working,
            (_, Activity::Responded) | (Phase::Sending, Activity::Flushed) => Phase::Idle,
            (Phase::Idle, Activity::Received { .. }) => Phase::Receiving,
            (Phase::Idle, Activity::WriteBlocked) => Phase::Sending,
            (unchanged, _) => unchanged,
        };
        if phase != connection.phase {
            self.queues[connection.phase as usize].remove(&(connection.since, id));
            self.queues[phase as usize].insert((now, id));
            self.receiving_bytes -= connection.receiving_bytes;
            connection.receiving_bytes = 0;
            connection.phase = phase;
            connection.since = now;
        }
        if let (Phase::Receiving, Activity::Received { bytes }) = (phase, activity) {
            connection.receiving_bytes += bytes;
            self.receiving_bytes += bytes;
            self.free_memory();
        }
    }

    /// Closes the connections whose clients have missed a deadline.
    pub(super) fn expire(&mut self, now: Instant) {
        for (phase, timeout, reason) in [
            (Phase::Receiving, TRANSFER_TIMEOUT, "slow_request"),
            (Phase::Sending, TRANSFER_TIMEOUT, "unread_response"),
            (Phase::Idle, IDLE_TIMEOUT, "idle"),
        ] {
            while let Some((_, id)) =
                self.oldest(phase).filter(|&(since, _)| since + timeout <= now)
            {
                self.close(id, reason);
            }
        }
    }

    /// Closes one connection, to make room for a new one.
    pub(super) fn make_room(&mut self) {
        let total = self.connections.len();
        let waiting = total - self.queues[Phase::Working as usize].len();
        let phases: &[Phase] = if waiting * RESERVE_RATIO < total {
            &[Phase::Working]
        } else {
            &[Phase::Receiving, Phase::Sending, Phase::Idle]
        };
        if let Some((_, id)) = phases.iter().filter_map(|&phase| self.oldest(phase)).min() {
            self.close(id, "too_many_connections");
        }
    }

    fn free_memory(&mut self) {
        while self.receiving_bytes > MAX_RECEIVING_BYTES {
            let Some((_, id)) = self.oldest(Phase::Receiving) else {
                return;
            };
            self.close(id, "too_many_bytes");
        }
    }

    fn oldest(&self, phase: Phase) -> Option<(Instant, ConnectionId)> {
        self.queues[phase as usize].first().copied()
    }

    fn close(&mut self, id: ConnectionId, reason: &'static str) {
        self.remove(id);
        self.metrics.disconnects.get_or_create(&[("reason", reason)]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTE: Activity = Activity::Received { bytes: 1 };
    const SECOND: Duration = Duration::from_secs(1);

    /// A table in virtual time.
    struct Trial {
        table: Table,
        now: Instant,
    }

    impl Trial {
        fn new() -> Self {
            Self { table: Table::new(Metrics::default()), now: Instant::now() }
        }

        fn connect(&mut self, activities: &[Activity]) -> ConnectionId {
            let id = self.table.insert(oneshot::channel().0, self.now);
            for &activity in activities {
                self.table.record(id, activity, self.now);
            }
            id
        }

        fn pass(&mut self, time: Duration) {
            self.now += time;
            self.table.expire(self.now);
        }

        fn are_open<const N: usize>(&self, ids: [ConnectionId; N]) -> [bool; N] {
            ids.map(|id| self.table.connections.contains_key(&id))
        }
    }

    #[test]
    fn a_trickle_of_bytes_does_not_extend_the_deadline() {
        let mut trial = Trial::new();
        let slow = trial.connect(&[Activity::Responded]);
        for _ in 0..TRANSFER_TIMEOUT.as_secs() {
            assert_eq!(trial.are_open([slow]), [true]);
            trial.table.record(slow, BYTE, trial.now);
            trial.pass(SECOND);
        }
        assert_eq!(trial.are_open([slow]), [false]);
        assert_eq!(trial.table.receiving_bytes, 0);
    }

    #[test]
    fn each_phase_has_its_deadline() {
        use Activity::{Flushed, RequestComplete, Responded, WriteBlocked};
        let mut trial = Trial::new();
        let silent = trial.connect(&[]);
        let deaf = trial.connect(&[Responded, WriteBlocked, BYTE]);
        let idle = trial.connect(&[Responded, WriteBlocked, Flushed]);
        let watcher = trial.connect(&[BYTE, RequestComplete, BYTE]);
        let all = [silent, deaf, idle, watcher];
        trial.pass(TRANSFER_TIMEOUT);
        assert_eq!(trial.are_open(all), [false, false, true, true]);
        trial.pass(IDLE_TIMEOUT);
        assert_eq!(trial.are_open(all), [false, false, false, true]);
    }

    #[test]
    fn a_new_connection_replaces_the_one_that_has_waited_longest_for_its_client() {
        let mut trial = Trial::new();
        let watcher = trial.connect(&[Activity::RequestComplete]);
        let idle = trial.connect(&[Activity::Responded]);
        trial.pass(SECOND);
        let probe = trial.connect(&[]);
        trial.table.make_room();
        assert_eq!(trial.are_open([watcher, idle, probe]), [true, false, true]);
    }

    #[test]
    fn watchers_cannot_take_all_connections() {
        let mut trial = Trial::new();
        let oldest = trial.connect(&[Activity::RequestComplete]);
        for _ in 0..RESERVE_RATIO {
            trial.connect(&[Activity::RequestComplete]);
        }
        let probe = trial.connect(&[]);
        trial.table.make_room();
        assert_eq!(trial.are_open([oldest, probe]), [false, true]);
    }

    #[test]
    fn incomplete_requests_give_their_memory_to_newer_ones() {
        let half = Activity::Received { bytes: MAX_RECEIVING_BYTES / 2 };
        let mut trial = Trial::new();
        let complete = trial.connect(&[half, Activity::RequestComplete]);
        let oldest = trial.connect(&[half]);
        let second = trial.connect(&[half]);
        let newest = trial.connect(&[BYTE]);
        assert_eq!(trial.are_open([complete, oldest, second, newest]), [true, false, true, true]);
    }
}
