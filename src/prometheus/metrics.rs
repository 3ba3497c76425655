//! Names each metric by the conventions of Prometheus, and reads its value from `Stats`.

use std::time::Duration;

use prometheus_client::metrics::MetricType;

use crate::stats::{PeerState, PeerStats, Stats};

pub(super) type Labels = Vec<(&'static str, String)>;

/// The labels of a sample, and its value.
type Sample = (Labels, f64);

type Samples = fn(&Stats) -> Vec<Sample>;

/// A metric of a server or of its peers.
pub(super) struct Metric {
    /// The name, without the prefix `raft_cluster_` and without a suffix such as a counter's
    /// `_total`.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: MetricType,
    pub(super) samples: Samples,
}

const fn counter(name: &'static str, help: &'static str, samples: Samples) -> Metric {
    Metric { name, help, kind: MetricType::Counter, samples }
}

const fn gauge(name: &'static str, help: &'static str, samples: Samples) -> Metric {
    Metric { name, help, kind: MetricType::Gauge, samples }
}

/// Returns a single sample without labels, for a metric of the whole server.
fn one(value: f64) -> Vec<Sample> {
    vec![(Vec::new(), value)]
}

/// Returns a sample for each peer.
fn each(stats: &Stats, value: fn(&PeerStats) -> u64) -> Vec<Sample> {
    stats.peers.iter().map(|peer| (of(peer), value(peer) as f64)).collect()
}

/// Returns a sample in seconds for each peer, and skips the peers whose duration is `None`.
fn each_time(stats: &Stats, value: fn(&PeerStats) -> Option<Duration>) -> Vec<Sample> {
    let time = |peer: &PeerStats| Some((of(peer), value(peer)?.as_secs_f64()));
    stats.peers.iter().filter_map(time).collect()
}

/// Returns several samples for each peer: one for each value of a second label, such as `reason`.
fn each_by<V: ToString, const N: usize>(
    stats: &Stats,
    label: &'static str,
    values: fn(&PeerStats) -> [(V, u64); N],
) -> Vec<Sample> {
    let sample = |peer: &PeerStats, (name, value): (V, u64)| {
        ([of(peer), vec![(label, name.to_string())]].concat(), value as f64)
    };
    let samples = |peer| values(peer).into_iter().map(move |value| sample(peer, value));
    stats.peers.iter().flat_map(samples).collect()
}

fn of(peer: &PeerStats) -> Labels {
    vec![("peer", peer.pid.to_string())]
}

/// All metrics except the pid and the version of the server. There are no totals over all peers,
/// because a Prometheus query can compute them.
pub(super) const METRICS: &[Metric] = &[
    counter("no_such_peer_messages", "Messages to a pid that is not a peer.", |stats| {
        one(stats.no_such_peer as f64)
    }),
    counter("discarded_messages", "Messages lost in an outbox during the shutdown.", |stats| {
        one(stats.discarded as f64)
    }),
    counter("removed_messages", "Undelivered messages to removed peers.", |stats| {
        one(stats.removed as f64)
    }),
    counter("expired_questions", "Questions dropped after their timeout.", |stats| {
        one(stats.expired_questions as f64)
    }),
    counter("expired_answers", "Answers dropped because nobody waited for them.", |stats| {
        one(stats.expired_answers as f64)
    }),
    counter("missed_events", "Events that the application did not read in time.", |stats| {
        one(stats.events_missed as f64)
    }),
    gauge("inbox_messages", "Messages that wait in the inbox.", |stats| {
        one(stats.inbox_messages as f64)
    }),
    counter("inbox_blocked_seconds", "Time for which the inbox was full.", |stats| {
        one(stats.inbox_blocked.as_secs_f64())
    }),
    counter("paused_seconds", "Time for which the server was ready and did not run.", |stats| {
        one(stats.paused.as_secs_f64())
    }),
    counter("rejected", "Rejected frames and connections, by reason.", rejected),
    gauge("peer_state", "1 for the current state of the peer, 0 for the others.", |stats| {
        each_by(stats, "state", |peer| STATES.map(|state| (state, (peer.state == state).into())))
    }),
    gauge("peer_draining", "1 from the peer's drain until its restart.", |stats| {
        each(stats, |peer| peer.draining.into())
    }),
    counter("peer_accepted_messages", "Messages taken from the outboxes.", |stats| {
        each(stats, |peer| peer.accepted)
    }),
    counter("peer_sent_messages", "Messages sent, each counted once.", |stats| {
        each(stats, |peer| peer.sent)
    }),
    counter("peer_acknowledged_messages", "Messages in the peer's inbox.", |stats| {
        each(stats, |peer| peer.acknowledged)
    }),
    counter("peer_resent_messages", "Messages resent, counted each time.", |stats| {
        each(stats, |peer| peer.resent)
    }),
    counter("peer_received_messages", "Messages received for the inbox.", |stats| {
        each(stats, |peer| peer.received)
    }),
    counter("peer_missed_messages", "Messages to this server that the peer gave up.", |stats| {
        each(stats, |peer| peer.missed)
    }),
    counter("peer_accepted_bytes", "Bytes of the accepted messages.", |stats| {
        each(stats, |peer| peer.accepted_bytes)
    }),
    counter("peer_acknowledged_bytes", "Bytes of the acknowledged messages.", |stats| {
        each(stats, |peer| peer.acknowledged_bytes)
    }),
    counter("peer_sent_bytes", "Bytes of all frames sent.", |stats| {
        each(stats, |peer| peer.bytes_sent)
    }),
    counter("peer_received_bytes", "Bytes of all frames received.", |stats| {
        each(stats, |peer| peer.bytes_received)
    }),
    counter("peer_blocked_seconds", "Time for which the peer blocked an outbox.", |stats| {
        each_time(stats, |peer| Some(peer.blocked))
    }),
    counter("peer_returned_messages", "Messages returned to the application, by reason.", returned),
    counter("peer_connection_failures", "Failed attempts to connect, by cause.", failures),
    gauge("peer_queued_messages", "Messages that wait to be sent.", |stats| {
        each(stats, |peer| peer.queued)
    }),
    gauge("peer_in_flight_messages", "Messages sent and not acknowledged.", |stats| {
        each(stats, |peer| peer.in_flight)
    }),
    gauge("peer_window_bytes", "Bytes queued or in flight in the fullest stream.", |stats| {
        each(stats, |peer| peer.window_bytes)
    }),
    gauge("peer_window_limit_bytes", "Bytes from which a stream blocks its outboxes.", |stats| {
        each(stats, |peer| peer.window_limit)
    }),
    gauge("peer_last_heard_seconds", "Time since the peer was heard.", |stats| {
        each_time(stats, |peer| peer.last_heard)
    }),
    gauge("peer_rtt_seconds", "The smoothed round trip of the network.", |stats| {
        each_time(stats, |peer| peer.rtt)
    }),
    gauge("peer_oldest_unacknowledged_seconds", "Age of the oldest open message.", |stats| {
        each_time(stats, |peer| Some(peer.oldest_unacknowledged.unwrap_or_default()))
    }),
];

const STATES: [PeerState; 5] =
    [PeerState::Awaited, PeerState::Up, PeerState::OneWay, PeerState::Down, PeerState::Left];

fn rejected(stats: &Stats) -> Vec<Sample> {
    let rejections = &stats.rejections;
    let samples = [
        ("malformed", rejections.malformed),
        ("version", rejections.version),
        ("other_cluster", rejections.other_cluster),
        ("other_recipient", rejections.other_recipient),
        ("unknown_sender", rejections.unknown_sender),
        ("conflict", rejections.conflict),
        ("too_large", rejections.too_large),
        ("false_acknowledgement", rejections.false_acknowledgement),
        ("unlisted_key", rejections.unlisted_key),
        ("impostor", rejections.impostor),
        ("other_security", rejections.other_security),
        ("wrong_server_key", rejections.wrong_server_key),
        ("handshake", rejections.handshake),
        ("public_address", rejections.public_address),
    ];
    let sample = |(reason, count)| (vec![("reason", String::from(reason))], count as f64);
    samples.map(sample).into()
}

fn returned(stats: &Stats) -> Vec<Sample> {
    each_by(stats, "reason", |PeerStats { returned, .. }| {
        [
            ("too_large", returned.too_large),
            ("peer_down", returned.peer_down),
            ("window_full", returned.window_full),
            ("restarted", returned.restarted),
            ("inbox_closed", returned.inbox_closed),
            ("removed", returned.removed),
        ]
    })
}

fn failures(stats: &Stats) -> Vec<Sample> {
    each_by(stats, "cause", |PeerStats { connection_failures: failures, .. }| {
        [
            ("name", failures.name),
            ("refused", failures.refused),
            ("unanswered", failures.unanswered),
            ("unreachable", failures.unreachable),
            ("handshake", failures.handshake),
            ("silent", failures.silent),
        ]
    })
}
