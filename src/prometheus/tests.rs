use std::collections::BTreeSet;
use std::time::Duration;

use prometheus_client::encoding::text;
use prometheus_client::registry::Registry;

use super::*;
use crate::stats::{ConnectionFailures, Dropped, PeerState, PeerStats, Rejections};
use metrics::STATES;

/// Exports statistics that are made up.
#[derive(Debug)]
struct Fixed(Stats);

impl collector::Collector for Fixed {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        encode(encoder, Pid::new(1), &self.0)
    }
}

fn exported(stats: Stats) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Fixed(stats)));
    let mut exported = String::new();
    text::encode(&mut exported, &registry).unwrap();
    exported
}

fn samples_of(stats: Stats) -> Vec<String> {
    let exported = exported(stats);
    let samples = exported.lines().filter(|line| !line.starts_with('#'));
    samples.map(|line| line.trim_start_matches("raft_cluster_").to_owned()).collect()
}

fn peer(pid: u32) -> PeerStats {
    PeerStats { pid: Pid::new(pid), ..PeerStats::default() }
}

fn stats(peers: Vec<PeerStats>) -> Stats {
    Stats { peers, ..Stats::default() }
}

/// Returns statistics in which each number is different.
fn stats_of_different_numbers() -> Stats {
    let dropped = Dropped { too_large: 11, peer_down: 12, window_full: 13, ..Dropped::default() };
    let dropped = Dropped { restarted: 14, inbox_closed: 15, removed: 16, ..dropped };
    let (accepted, queued, in_flight, window_bytes) = (21, 22, 23, 24);
    let (window_limit, sent, acknowledged, resent) = (25, 26, 27, 28);
    let (accepted_bytes, acknowledged_bytes) = (31, 32);
    let (bytes_sent, bytes_received, received, missed) = (33, 34, 35, 36);
    let connection_failures = ConnectionFailures {
        name: 51,
        refused: 52,
        unanswered: 53,
        unreachable: 54,
        handshake: 55,
        silent: 56,
    };
    let seconds = Duration::from_secs;
    Stats {
        messages_sent: 1,
        messages_received: 2,
        no_such_peer: 3,
        discarded: 4,
        removed: 5,
        rejected: 91,
        rejections: rejections_from(61),
        events_missed: 7,
        inbox_messages: 10,
        inbox_blocked: seconds(8),
        paused: seconds(9),
        peers: vec![PeerStats {
            pid: Pid::new(2),
            state: PeerState::OneWay,
            session: None,
            last_heard: Some(seconds(41)),
            rtt: Some(seconds(42)),
            oldest_unacknowledged: Some(seconds(43)),
            blocked: seconds(44),
            accepted,
            queued,
            in_flight,
            window_bytes,
            window_limit,
            sent,
            acknowledged,
            resent,
            accepted_bytes,
            acknowledged_bytes,
            bytes_sent,
            bytes_received,
            dropped,
            connection_failures,
            received,
            missed,
        }],
    }
}

#[test]
fn each_number_of_the_statistics_has_one_series() {
    let samples = samples_of(stats_of_different_numbers());
    let values: Vec<_> =
        samples.iter().map(|line| line.rsplit_once(' ').unwrap().1.to_owned()).collect();
    let server = (3..=5).chain(7..=10).chain(61..=73);
    let peer = (11..=16).chain(21..=28).chain(31..=36).chain(41..=44).chain(51..=56);
    let expected = server.chain(peer);
    for number in expected {
        let found = |value: &&String| value.parse() == Ok(f64::from(number));
        assert_eq!(values.iter().filter(found).count(), 1, "{number} in {samples:#?}");
    }
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(samples[0], format!(r#"server_info{{pid="1",version="{version}"}} 1"#));
    assert!(
        samples.contains(&r#"peer_sent_messages_total{peer="2"} 26.0"#.to_owned()),
        "{samples:#?}"
    );
    let too_large = r#"peer_dropped_messages_total{peer="2",reason="too_large"} 11.0"#;
    assert!(samples.contains(&too_large.to_owned()), "{samples:#?}");
}

/// Returns a different number for each reason, beginning with this one.
fn rejections_from(first: u64) -> Rejections {
    Rejections {
        malformed: first,
        version: first + 1,
        other_cluster: first + 2,
        other_recipient: first + 3,
        unknown_sender: first + 4,
        conflict: first + 5,
        too_large: first + 6,
        false_acknowledgement: first + 7,
        stranger: first + 8,
        impostor: first + 9,
        other_security: first + 10,
        wrong_server_key: first + 11,
        handshake: first + 12,
    }
}

#[test]
fn the_total_of_rejections_includes_every_reason() {
    let all = rejections_from(1);
    assert_eq!(all.total(), (1..=13).sum::<u64>());
    let samples = samples_of(Stats { rejections: all, ..Stats::default() });
    for line in [
        r#"rejected_total{reason="other_cluster"} 3.0"#,
        r#"rejected_total{reason="handshake"} 13.0"#,
    ] {
        assert!(samples.contains(&line.to_owned()), "{samples:#?}");
    }
}

#[test]
fn a_peer_is_in_exactly_one_state() {
    for (state, name) in STATES {
        let samples = samples_of(stats(vec![PeerStats { state, ..peer(2) }]));
        let samples: Vec<_> =
            samples.iter().filter(|line| line.starts_with("peer_state")).collect();
        let is = format!(r#"peer_state{{peer="2",state="{name}"}} 1.0"#);
        assert_eq!(samples.iter().filter(|line| line.ends_with(" 1.0")).count(), 1, "{samples:#?}");
        assert!(samples.len() == 5 && samples.contains(&&is), "{samples:#?}");
    }
}

#[test]
fn unknown_times_have_no_series() {
    let samples = samples_of(stats(vec![peer(2), peer(3)]));
    let of = |name: &str| samples.iter().filter(|line| line.starts_with(name)).count();
    assert_eq!((of("peer_last_heard"), of("peer_rtt")), (0, 0));
    let ages =
        [2, 3].map(|pid| format!(r#"peer_oldest_unacknowledged_seconds{{peer="{pid}"}} 0.0"#));
    assert!(ages.iter().all(|line| samples.contains(line)), "{samples:#?}");
}

#[test]
fn a_server_without_peers_has_only_its_own_series() {
    let samples = samples_of(stats(Vec::new()));
    assert_eq!(samples.len(), 21, "{samples:#?}");
}

/// Returns the names of the metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    let starts = text.match_indices("raft_cluster_").map(|(start, _)| &text[start..]);
    let is_part = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    starts.map(|text| text.split(|letter| !is_part(letter)).next().unwrap()).collect()
}

#[test]
fn the_documentation_and_the_dashboard_name_every_metric_and_no_others() {
    let exported = exported(stats_of_different_numbers());
    let samples: Vec<_> = exported.lines().filter(|line| !line.starts_with('#')).collect();
    let exported = samples.join("\n");
    assert_eq!(names(include_str!("../../docs/operations.md")), names(&exported));
    assert_eq!(names(include_str!("../../docs/grafana.json")), names(&exported));
}
