//! Decides which connections to close, and which uploads may proceed. This module does no I/O and
//! never reads the clock.
//!
//! At its connection limit, the server closes an old connection to make room for each new one. If
//! it refused new connections instead, an attacker could easily lock out all clients, including
//! health checks. The server prefers to close the connections that have waited longest for their
//! clients. This rarely hits a legitimate request, which normally arrives in full right away.
//!
//! An *upload*, which is a large request body, is different, because it legitimately takes time. If
//! many uploads share a slow network link, closing the oldest one would discard the one that is
//! closest to completion. The server therefore reads only a few uploads at a time, and queues the
//! others. Commands have a queue of their own, called a [`Lane`].
//!
//! An idle connection never times out. Whatever timeout the server chose, some proxy would keep its
//! idle connections for longer, and would occasionally send a request just as the server closes the
//! connection.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::mem;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use crate::metrics::Metrics;
use crate::min_rate;

/// The timeout for three situations: a client is sending a request that is not an upload, an upload
/// is waiting in the queue, or a client that may be unauthenticated is not reading its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How far an upload may fall behind the minimum transfer rate while other uploads are queued in
/// its lane.
const MAX_LAG_WHILE_OTHERS_WAIT: Duration = Duration::from_secs(2);

/// The total number of bytes that the server buffers for incomplete requests and TLS handshakes.
/// Uploads have a separate limit.
const MAX_RECEIVING_BYTES: usize = 32 << 20;

/// The memory budget for the active uploads of each lane. Further uploads stay queued while it is
/// used up.
const MAX_UPLOADING_BYTES: usize = 16 << 20;

/// The maximum number of bytes that one upload reserves from its lane's budget. A body of unknown
/// length always reserves this much.
pub(super) const MAX_RESERVATION_BYTES: usize = 1 << 20;

/// At its connection limit, the server normally closes an [`EXPENDABLE`] connection. It closes a
/// [`BUSY`] one instead if fewer than one in `RESERVE_RATIO` connections are expendable. Otherwise
/// busy connections could occupy almost all slots, and each new connection would evict the previous
/// one before its request had arrived.
const RESERVE_RATIO: usize = 16;

/// When the server must evict an expendable connection, it chooses among this many of the oldest
/// ones.
const CANDIDATES: usize = 64;

/// The phases in which closing a connection loses little, because the server has no work in
/// progress for an authenticated client.
const EXPENDABLE: [Phase; 5] = [
    Phase::Receiving,
    Phase::Queued(Lane::Commands),
    Phase::Queued(Lane::Others),
    Phase::Sending,
    Phase::Idle,
];
const BUSY: [Phase; 4] = [
    Phase::Uploading(Lane::Commands),
    Phase::Uploading(Lane::Others),
    Phase::Working,
    Phase::Delivering,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ConnectionId(u64);

/// What a connection is currently waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The server waits for the client to send a complete request. A new connection starts in this
    /// phase.
    Receiving,
    /// The request has a large body, which waits in the queue of uploads until the server has
    /// memory for it.
    Queued(Lane),
    /// The server is reading a large body, which the client must send at the minimum rate or
    /// faster.
    Uploading(Lane),
    /// The server is handling the request. The table sets no timeout here, because each handler
    /// enforces its own.
    Working,
    /// The socket is full, and the server waits for an authenticated client to read its response.
    Delivering,
    /// The socket is full, and the server waits for a client that may be unauthenticated to read
    /// its response. The timeout is shorter than in `Delivering`.
    Sending,
    /// The server has responded, and the client may send another request.
    Idle,
}

/// A class of uploads with its own queue and memory budget. Commands have a separate lane, so that
/// a client with read-only access cannot block them by uploading large queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Commands,
    Others,
}

/// An event on a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    Received { bytes: usize },
    RequestComplete,
    Responded(Recipient),
    WriteBlocked,
    Flushed,
}

/// Whether a response goes to an authenticated client. This determines how long the server waits
/// for the client to read the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recipient {
    /// The request was a POST, and it passed the token check if there is one. The response may
    /// report the result of an applied command, so the server tries harder to deliver it.
    Caller,
    Anyone,
}

#[derive(Debug)]
pub(super) struct Table {
    connections: FxHashMap<ConnectionId, Connection>,
    /// The connections in each phase, oldest first.
    queues: [BTreeSet<(Instant, ConnectionId)>; Phase::COUNT],
    /// The sum of `received_bytes` in the phase `Receiving`.
    receiving_bytes: usize,
    /// The sum of `reserved_bytes` in the phase `Uploading`, for each lane.
    uploading_bytes: [usize; Lane::ALL.len()],
    next_id: u64,
    metrics: Metrics,
}

#[derive(Debug)]
struct Connection {
    client: IpAddr,
    phase: Phase,
    /// The time at which the current phase began. During an upload, received bytes advance this
    /// time by as long as they would take at the minimum rate, but never beyond the present. Its
    /// age is therefore how far the upload lags behind that rate.
    since: Instant,
    /// The number of bytes of the current request that have arrived in this phase.
    received_bytes: usize,
    /// The number of bytes that the latest upload reserves from its lane's budget while it is
    /// active.
    reserved_bytes: usize,
    /// The recipient of the latest response.
    recipient: Recipient,
    /// A queued upload proceeds when this is dropped.
    hold_upload: Option<oneshot::Sender<()>>,
    /// The connection closes when this is dropped.
    _keep_open: oneshot::Sender<()>,
}

impl Table {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            connections: FxHashMap::default(),
            queues: Default::default(),
            receiving_bytes: 0,
            uploading_bytes: Default::default(),
            next_id: 0,
            metrics,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn insert(
        &mut self,
        client: IpAddr,
        keep_open: oneshot::Sender<()>,
        now: Instant,
    ) -> ConnectionId {
        let id = ConnectionId(self.next_id);
        self.next_id += 1;
        let connection = Connection {
            client,
            phase: Phase::Receiving,
            since: now,
            received_bytes: 0,
            reserved_bytes: 0,
            recipient: Recipient::Anyone,
            hold_upload: None,
            _keep_open: keep_open,
        };
        self.connections.insert(id, connection);
        self.queues[Phase::Receiving.index()].insert((now, id));
        self.metrics.connections.inc();
        id
    }

    pub(super) fn remove(&mut self, id: ConnectionId, now: Instant) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };
        self.queues[connection.phase.index()].remove(&(connection.since, id));
        self.receiving_bytes -= connection.receiving_bytes();
        if let Phase::Uploading(lane) = connection.phase {
            self.uploading_bytes[lane as usize] -= connection.reserved_bytes;
        }
        self.metrics.connections.dec();
        self.start_uploads(now);
    }

    pub(super) fn record(&mut self, id: ConnectionId, activity: Activity, now: Instant) {
        self.update(id, |connection| connection.record(activity, now));
        self.free_memory(now);
        self.start_uploads(now);
    }

    /// Queues an upload. The table drops `hold` when the upload may proceed.
    pub(super) fn queue_upload(
        &mut self,
        id: ConnectionId,
        lane: Lane,
        bytes: usize,
        hold: oneshot::Sender<()>,
        now: Instant,
    ) {
        self.update(id, |connection| {
            connection.enter(Phase::Queued(lane), now);
            connection.reserved_bytes = bytes.min(MAX_RESERVATION_BYTES);
            connection.hold_upload = Some(hold);
        });
        self.start_uploads(now);
    }

    /// Closes the connections that missed a deadline.
    pub(super) fn expire(&mut self, now: Instant) {
        self.close_overdue(Phase::Receiving, REQUEST_TIMEOUT, "slow_request", now);
        for lane in Lane::ALL {
            let is_contended = self.oldest(Phase::Queued(lane)).is_some();
            let max_lag = if is_contended { MAX_LAG_WHILE_OTHERS_WAIT } else { min_rate::MAX_LAG };
            self.close_overdue(Phase::Uploading(lane), max_lag, "slow_request", now);
            self.close_overdue(Phase::Queued(lane), REQUEST_TIMEOUT, "too_many_uploads", now);
        }
        self.close_overdue(Phase::Delivering, min_rate::MAX_PAUSE, "unread_response", now);
        self.close_overdue(Phase::Sending, REQUEST_TIMEOUT, "unread_response", now);
    }

    fn close_overdue(
        &mut self,
        phase: Phase,
        timeout: Duration,
        reason: &'static str,
        now: Instant,
    ) {
        while let Some((since, id)) = self.oldest(phase) {
            if now < since + timeout {
                break;
            }
            self.close(id, reason, now);
        }
    }

    /// Closes one connection, so that a new one can be accepted.
    pub(super) fn evict(&mut self, now: Instant) {
        let count = |phase: Phase| self.queues[phase.index()].len();
        let expendable: usize = EXPENDABLE.into_iter().map(count).sum();
        let victim = if expendable * RESERVE_RATIO < self.connections.len() {
            self.least_valuable_busy(now)
        } else {
            self.least_valuable_expendable()
        };
        if let Some((_, id)) = victim {
            self.close(id, "too_many_connections", now);
        }
    }

    /// Chooses an expendable connection to close. It takes the `CANDIDATES` oldest ones, finds the
    /// client address that occurs most often among them, and returns the oldest connection from
    /// that address.
    ///
    /// Age alone is not enough. The monitoring listener allows so few connections that a flood from
    /// one address would evict a health check from another address within milliseconds.
    fn least_valuable_expendable(&self) -> Option<(Instant, ConnectionId)> {
        let oldest_of = |phase: Phase| self.queues[phase.index()].iter().take(CANDIDATES).copied();
        let mut candidates: Vec<_> = EXPENDABLE.into_iter().flat_map(oldest_of).collect();
        candidates.sort();
        candidates.truncate(CANDIDATES);

        let mut counts = HashMap::<IpAddr, usize>::new();
        for (_, id) in &candidates {
            *counts.entry(self.connections[id].client).or_default() += 1;
        }
        candidates.into_iter().min_by_key(|(_, id)| Reverse(counts[&self.connections[id].client]))
    }

    /// Chooses a busy connection to close.
    ///
    /// A request that has been handled for `REQUEST_TIMEOUT` or longer is presumably a watch. It is
    /// the first choice, because its client can repeat it without losing anything. If there is no
    /// such request, the newest request is chosen: it is probably still queued, whereas older
    /// requests may be commands that have already been proposed. If no request is being handled at
    /// all, the oldest upload or delivery is chosen.
    fn least_valuable_busy(&self, now: Instant) -> Option<(Instant, ConnectionId)> {
        let working = &self.queues[Phase::Working.index()];
        match working.first() {
            Some(&(since, id)) if now >= since + REQUEST_TIMEOUT => Some((since, id)),
            Some(_) => working.last().copied(),
            None => self.oldest_in(&BUSY),
        }
    }

    /// Starts queued uploads while their lane has memory left.
    ///
    /// The newest upload starts first, for two reasons. Under overload, the clients of the oldest
    /// uploads are about to give up. And in a first-in, first-out queue, an attacker could delay
    /// everyone by announcing many uploads and never sending them.
    fn start_uploads(&mut self, now: Instant) {
        for lane in Lane::ALL {
            while self.uploading_bytes[lane as usize] < MAX_UPLOADING_BYTES {
                let newest = self.queues[Phase::Queued(lane).index()].last().copied();
                let Some((_, id)) = newest else {
                    break;
                };
                self.update(id, |connection| connection.enter(Phase::Uploading(lane), now));
            }
        }
    }

    fn free_memory(&mut self, now: Instant) {
        while self.receiving_bytes > MAX_RECEIVING_BYTES {
            let Some((_, id)) = self.oldest(Phase::Receiving) else {
                return;
            };
            self.close(id, "too_many_bytes", now);
        }
    }

    fn oldest(&self, phase: Phase) -> Option<(Instant, ConnectionId)> {
        self.queues[phase.index()].first().copied()
    }

    fn oldest_in(&self, phases: &[Phase]) -> Option<(Instant, ConnectionId)> {
        phases.iter().filter_map(|&phase| self.oldest(phase)).min()
    }

    fn close(&mut self, id: ConnectionId, reason: &'static str, now: Instant) {
        self.remove(id, now);
        self.metrics.count_disconnect(reason);
    }

    /// Applies `change` to a connection, and updates `queues` and the byte counts to match. This
    /// must be fast, because it runs several times per request under a lock that all connections
    /// share.
    fn update(&mut self, id: ConnectionId, change: impl FnOnce(&mut Connection)) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let old_phase = connection.phase;
        let old_since = connection.since;
        self.receiving_bytes -= connection.receiving_bytes();
        if let Phase::Uploading(lane) = connection.phase {
            self.uploading_bytes[lane as usize] -= connection.reserved_bytes;
        }
        change(connection);
        self.receiving_bytes += connection.receiving_bytes();
        if let Phase::Uploading(lane) = connection.phase {
            self.uploading_bytes[lane as usize] += connection.reserved_bytes;
        }
        if connection.phase != old_phase || connection.since != old_since {
            self.queues[old_phase.index()].remove(&(old_since, id));
            self.queues[connection.phase.index()].insert((connection.since, id));
        }
    }
}

impl Phase {
    const COUNT: usize = EXPENDABLE.len() + BUSY.len();

    fn index(self) -> usize {
        match self {
            Self::Receiving => 0,
            Self::Queued(Lane::Commands) => 1,
            Self::Queued(Lane::Others) => 2,
            Self::Uploading(Lane::Commands) => 3,
            Self::Uploading(Lane::Others) => 4,
            Self::Working => 5,
            Self::Delivering => 6,
            Self::Sending => 7,
            Self::Idle => 8,
        }
    }
}

impl Lane {
    const ALL: [Self; 2] = [Self::Commands, Self::Others];
}

impl Connection {
    fn receiving_bytes(&self) -> usize {
        if self.phase == Phase::Receiving { self.received_bytes } else { 0 }
    }

    fn record(&mut self, activity: Activity, now: Instant) {
        match (self.phase, activity) {
            (_, Activity::RequestComplete) => self.enter(Phase::Working, now),
            (_, Activity::Responded(recipient)) => {
                self.enter(Phase::Idle, now);
                self.recipient = recipient;
            }
            (Phase::Idle, Activity::WriteBlocked) => match self.recipient {
                Recipient::Caller => self.enter(Phase::Delivering, now),
                Recipient::Anyone => self.enter(Phase::Sending, now),
            },
            (Phase::Delivering | Phase::Sending, Activity::Flushed) => self.enter(Phase::Idle, now),
            (Phase::Idle, Activity::Received { bytes }) => {
                self.enter(Phase::Receiving, now);
                self.received_bytes = bytes;
            }
            (Phase::Receiving, Activity::Received { bytes }) => self.received_bytes += bytes,
            (Phase::Uploading(_), Activity::Received { bytes }) => self.record_upload(bytes, now),
            _ => {}
        }
    }

    fn record_upload(&mut self, bytes: usize, now: Instant) {
        self.received_bytes += bytes;
        self.since = now.min(self.since + min_rate::time_for(bytes));
        // If the body turns out to be much larger than its reservation, stop treating it as an
        // upload. The timeout and the memory limit for ordinary incomplete requests then apply to
        // it. This only happens on a user-defined route, because the API rejects such bodies. The
        // factor 2 allows for the overhead of TLS and chunked encoding.
        if self.received_bytes > 2 * self.reserved_bytes {
            self.phase = Phase::Receiving;
        }
    }

    fn enter(&mut self, phase: Phase, now: Instant) {
        if mem::replace(&mut self.phase, phase) != phase {
            self.since = now;
            self.received_bytes = 0;
            self.hold_upload = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTE: Activity = Activity::Received { bytes: 1 };
    const RESPONDED: Activity = Activity::Responded(Recipient::Caller);
    const SECOND: Duration = Duration::from_secs(1);
    const MIN_BYTES_PER_SECOND: usize = 16 << 10;
    const MAX_UPLOADS: usize = MAX_UPLOADING_BYTES / MAX_RESERVATION_BYTES;

    /// A table in virtual time.
    struct Fixture {
        table: Table,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            Self { table: Table::new(Metrics::default()), now: Instant::now() }
        }

        fn connect(&mut self, activities: &[Activity]) -> ConnectionId {
            let id = self.table.insert([192, 0, 2, 1].into(), oneshot::channel().0, self.now);
            for &activity in activities {
                self.table.record(id, activity, self.now);
            }
            id
        }

        fn upload(&mut self) -> ConnectionId {
            self.upload_in(Lane::Others)
        }

        /// Opens a connection that asks to upload a body of the largest size.
        fn upload_in(&mut self, lane: Lane) -> ConnectionId {
            let id = self.connect(&[BYTE]);
            self.table.queue_upload(
                id,
                lane,
                MAX_RESERVATION_BYTES,
                oneshot::channel().0,
                self.now,
            );
            id
        }

        fn fill_with_uploads(&mut self) -> [ConnectionId; MAX_UPLOADS] {
            [(); MAX_UPLOADS].map(|()| self.upload())
        }

        /// Advances the time by a second, while each of these connections receives `bytes` bytes.
        fn receive_for_a_second(&mut self, ids: &[ConnectionId], bytes: usize) {
            for &id in ids {
                self.table.record(id, Activity::Received { bytes }, self.now + SECOND);
            }
            self.pass(SECOND);
        }

        fn is_held(&self, id: ConnectionId) -> bool {
            self.table.connections[&id].hold_upload.is_some()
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
        let mut fixture = Fixture::new();
        let slow = fixture.connect(&[RESPONDED]);
        for _ in 0..REQUEST_TIMEOUT.as_secs() {
            assert_eq!(fixture.are_open([slow]), [true]);
            fixture.table.record(slow, BYTE, fixture.now);
            fixture.pass(SECOND);
        }
        assert_eq!(fixture.are_open([slow]), [false]);
        assert_eq!(fixture.table.receiving_bytes, 0);
    }

    #[test]
    fn only_a_client_that_must_act_has_a_deadline() {
        use Activity::{Flushed, RequestComplete, Responded, WriteBlocked};
        let mut fixture = Fixture::new();
        let silent = fixture.connect(&[]);
        let deaf_stranger = fixture.connect(&[Responded(Recipient::Anyone), WriteBlocked, BYTE]);
        let deaf_caller = fixture.connect(&[RESPONDED, WriteBlocked, BYTE]);
        let idle = fixture.connect(&[RESPONDED, WriteBlocked, Flushed]);
        let watcher = fixture.connect(&[BYTE, RequestComplete, BYTE]);
        let all = [silent, deaf_stranger, deaf_caller, idle, watcher];
        fixture.pass(REQUEST_TIMEOUT);
        assert_eq!(fixture.are_open(all), [false, false, true, true, true]);
        fixture.pass(min_rate::MAX_PAUSE - REQUEST_TIMEOUT);
        assert_eq!(fixture.are_open(all), [false, false, false, true, true]);
        fixture.pass(24 * 3_600 * SECOND);
        assert_eq!(fixture.are_open(all), [false, false, false, true, true]);
    }

    #[test]
    fn a_flood_of_connections_does_not_displace_the_transfers_of_callers() {
        let mut fixture = Fixture::new();
        let download = fixture.connect(&[RESPONDED, Activity::WriteBlocked]);
        let upload = fixture.upload();
        fixture.pass(SECOND);
        for _ in 0..10 {
            fixture.connect(&[]);
            fixture.table.evict(fixture.now);
        }
        assert_eq!(fixture.are_open([download, upload]), [true, true]);
    }

    #[test]
    fn a_flood_of_connections_does_not_displace_a_health_check_from_another_address() {
        let mut fixture = Fixture::new();
        let check = fixture.table.insert([192, 0, 2, 2].into(), oneshot::channel().0, fixture.now);
        for _ in 1..CANDIDATES {
            fixture.connect(&[]);
        }
        for _ in 0..2 * CANDIDATES {
            fixture.table.evict(fixture.now);
            fixture.connect(&[]);
        }
        assert_eq!(fixture.are_open([check]), [true]);
        assert_eq!(fixture.table.len(), CANDIDATES);
    }

    #[test]
    fn a_server_full_of_commands_closes_the_newest_one() {
        let mut fixture = Fixture::new();
        let proposed = fixture.connect(&[Activity::RequestComplete]);
        fixture.pass(SECOND);
        let waiting = fixture.connect(&[Activity::RequestComplete]);
        fixture.table.evict(fixture.now);
        assert_eq!(fixture.are_open([proposed, waiting]), [true, false]);
    }

    #[test]
    fn a_new_connection_replaces_the_one_that_has_waited_longest_for_its_client() {
        let mut fixture = Fixture::new();
        let watcher = fixture.connect(&[Activity::RequestComplete]);
        let idle = fixture.connect(&[RESPONDED]);
        fixture.pass(SECOND);
        let check = fixture.connect(&[]);
        fixture.table.evict(fixture.now);
        assert_eq!(fixture.are_open([watcher, idle, check]), [true, false, true]);
    }

    #[test]
    fn watchers_cannot_take_all_connections() {
        let mut fixture = Fixture::new();
        let oldest = fixture.connect(&[Activity::RequestComplete]);
        for _ in 0..RESERVE_RATIO {
            fixture.connect(&[Activity::RequestComplete]);
        }
        fixture.pass(REQUEST_TIMEOUT);
        let check = fixture.connect(&[]);
        fixture.table.evict(fixture.now);
        assert_eq!(fixture.are_open([oldest, check]), [false, true]);
    }

    #[test]
    fn incomplete_requests_give_their_memory_to_newer_ones() {
        let half = Activity::Received { bytes: MAX_RECEIVING_BYTES / 2 };
        let mut fixture = Fixture::new();
        let complete = fixture.connect(&[half, Activity::RequestComplete]);
        let oldest = fixture.connect(&[half]);
        let second = fixture.connect(&[half]);
        let newest = fixture.connect(&[BYTE]);
        assert_eq!(fixture.are_open([complete, oldest, second, newest]), [true, false, true, true]);
    }

    #[test]
    fn an_upload_may_take_long_if_it_keeps_the_minimum_rate() {
        let mut fixture = Fixture::new();
        let steady = fixture.upload();
        let slow = fixture.upload();
        for _ in 0..MAX_RESERVATION_BYTES / MIN_BYTES_PER_SECOND {
            fixture.table.record(slow, Activity::Received { bytes: 1_000 }, fixture.now);
            fixture.receive_for_a_second(&[steady], MIN_BYTES_PER_SECOND);
        }
        assert_eq!(fixture.are_open([steady, slow]), [true, false]);
    }

    #[test]
    fn further_uploads_wait_for_those_that_have_begun_and_the_newest_goes_first() {
        let mut fixture = Fixture::new();
        let begun = fixture.fill_with_uploads();
        let older = fixture.upload();
        fixture.receive_for_a_second(&begun, MIN_BYTES_PER_SECOND);
        let newer = fixture.upload();
        assert!(fixture.is_held(older) && fixture.is_held(newer));

        fixture.table.record(begun[0], Activity::RequestComplete, fixture.now);
        assert!(fixture.is_held(older) && !fixture.is_held(newer));

        let proceeding = [&begun[1..], &[newer]].concat();
        for _ in 0..REQUEST_TIMEOUT.as_secs() {
            fixture.receive_for_a_second(&proceeding, MIN_BYTES_PER_SECOND);
        }
        assert_eq!(fixture.are_open(begun), [true; MAX_UPLOADS]);
        assert_eq!(fixture.are_open([older, newer]), [false, true]);
    }

    #[test]
    fn other_uploads_do_not_hold_up_a_command() {
        let mut fixture = Fixture::new();
        fixture.fill_with_uploads();
        let query = fixture.upload();
        let command = fixture.upload_in(Lane::Commands);
        assert!(fixture.is_held(query) && !fixture.is_held(command));
    }

    #[test]
    fn stalled_uploads_soon_give_way_to_a_waiting_one() {
        let mut fixture = Fixture::new();
        let stalled = fixture.fill_with_uploads();
        fixture.pass(MAX_LAG_WHILE_OTHERS_WAIT);
        assert_eq!(fixture.are_open(stalled), [true; MAX_UPLOADS]);
        let waiting = fixture.upload();
        fixture.pass(Duration::ZERO);
        assert_eq!(fixture.are_open([stalled[0], waiting]), [false, true]);
        assert!(!fixture.is_held(waiting));
    }

    #[test]
    fn a_body_far_beyond_its_reservation_counts_as_an_incomplete_request() {
        let mut fixture = Fixture::new();
        let endless = fixture.upload();
        fixture.receive_for_a_second(&[endless], MAX_RECEIVING_BYTES);
        assert_eq!(fixture.are_open([endless]), [true]);
        fixture.receive_for_a_second(&[endless], 1);
        assert_eq!(fixture.are_open([endless]), [false]);
        assert_eq!(fixture.table.uploading_bytes, [0, 0]);
    }
}
