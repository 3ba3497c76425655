//! `promtool` checks the metrics, the alert rules in `docs/alerts/`, and `docs/grafana.json`.

mod alerts;

use harness::promtool::{self, Rules};
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::encoding::prometheus_text;
use raft_cluster::prometheus::prometheus_client::registry::Registry;
use serde_json::json;

use crate::support::Cluster;

/// A metric of one server: its pid, the name without the prefix, further labels, and the values.
type Series = (u32, &'static str, &'static str, &'static str);

const RULES: Rules = Rules::in_files(&[
    include_str!("../../docs/alerts/servers.yaml"),
    include_str!("../../docs/alerts/peers.yaml"),
    include_str!("../../docs/alerts/culprit.yaml"),
]);

const CONSTANT: &str = "1x8";
const RISING: &str = "0+10x8";
const FAILURES: &str = "peer_connection_failures_total";

const THREE_RUNS: Series = (3, "server_info", "pid='3'", CONSTANT);
const THREE_IS_UP: Series = (2, "peer_state", "peer='3',state='up'", CONSTANT);
const THREE_IS_DOWN: Series = (2, "peer_state", "peer='3',state='down'", CONSTANT);
const THREE_HAS_LEFT: Series = (2, "peer_state", "peer='3',state='left'", CONSTANT);
const THREE_DRAINS: Series = (2, "peer_draining", "peer='3'", CONSTANT);
const THREE_BLOCKS_TWO: Series = (2, "peer_blocked_seconds_total", "peer='3'", RISING);
const RESENDS: Series = (2, "peer_resent_messages_total", "peer='3'", RISING);

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_metrics_are_valid() {
    let cluster = Cluster::new(2);
    let [(_mailbox, one), _two] = cluster.start_all();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Collector::new(one.monitor())));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).unwrap();
    promtool::run("check metrics <text", &[("text", &text)]);
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_rules_are_valid() {
    RULES.assert_valid();
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_expressions_of_the_dashboard_are_valid() {
    promtool::assert_valid_dashboard(include_str!("../../docs/grafana.json"));
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_rules_name_a_faulty_server() {
    for (fault, state, symptom) in [
        ("name unknown", THREE_IS_DOWN, (2, FAILURES, "peer='3',cause='name'", RISING)),
        ("port taken", THREE_IS_DOWN, (2, FAILURES, "peer='3',cause='handshake'", RISING)),
        ("not running", THREE_IS_DOWN, (2, FAILURES, "peer='3',cause='refused'", RISING)),
        ("not running", THREE_HAS_LEFT, (2, FAILURES, "peer='3',cause='refused'", RISING)),
        ("stopped", THREE_IS_DOWN, (2, FAILURES, "peer='3',cause='unanswered'", RISING)),
        ("other cluster", THREE_RUNS, (3, "rejected_total", "reason='other_cluster'", RISING)),
        ("other key", THREE_RUNS, (3, "rejected_total", "reason='wrong_server_key'", RISING)),
        ("slow reader", THREE_RUNS, (3, "inbox_blocked_seconds_total", "", RISING)),
    ] {
        assert_culprit(&[state, symptom], Some(&format!("fault='{fault}',pid='3'")));
    }
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_rules_name_a_faulty_link() {
    for (fault, state, symptom) in [
        ("link cut", THREE_IS_DOWN, (1, "peer_state", "peer='3',state='up'", CONSTANT)),
        ("lossy link", THREE_IS_UP, RESENDS),
        ("window full", THREE_IS_UP, THREE_BLOCKS_TWO),
    ] {
        let culprit = format!("fault='{fault}',pid='2',peer='3'");
        assert_culprit(&[THREE_RUNS, state, symptom], Some(&culprit));
    }
}

/// A server that has dropped its outboxes has left, but may keep receiving for a long time.
#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn a_server_that_has_left_but_still_runs_is_no_culprit() {
    assert_culprit(&[THREE_RUNS, THREE_HAS_LEFT], None);
}

/// Server 3 takes no more messages while it stops, so those of server 2 wait.
const LONG_STOP: &[Series] = &[
    THREE_RUNS,
    THREE_IS_UP,
    THREE_DRAINS,
    THREE_BLOCKS_TWO,
    (3, "inbox_blocked_seconds_total", "", RISING),
];

/// Server 1 runs, and its inbox is full.
const ONE_DOES_NOT_READ: &[Series] =
    &[(1, "server_info", "pid='1'", CONSTANT), (1, "inbox_blocked_seconds_total", "", RISING)];

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn a_server_in_a_long_stop_is_no_culprit() {
    assert_culprit(LONG_STOP, None);
}

/// Server 1 sends to server 2, which sends to server 3. Both stop reading while they are blocked.
#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_relays_in_front_of_a_long_stop_are_no_culprits() {
    let relays = [
        (2, "inbox_blocked_seconds_total", "", RISING),
        (1, "peer_blocked_seconds_total", "peer='2'", RISING),
    ];
    assert_culprit(&[LONG_STOP, ONE_DOES_NOT_READ, &relays].concat(), None);
}

/// Server 3 has taken leave of server 2, and still waits for its last messages to reach server 1.
#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn no_link_is_blamed_while_a_stopping_server_has_left_only_some_peers() {
    let series = [
        THREE_RUNS,
        THREE_HAS_LEFT,
        THREE_DRAINS,
        (1, "peer_state", "peer='3',state='up'", CONSTANT),
        (1, "peer_draining", "peer='3'", CONSTANT),
    ];
    assert_culprit(&series, None);
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn a_slow_reader_is_named_beside_a_long_stop() {
    assert_culprit(&[LONG_STOP, ONE_DOES_NOT_READ].concat(), Some("fault='slow reader',pid='1'"));
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn a_slow_reader_is_named_after_its_restart() {
    let series = [
        THREE_RUNS,
        THREE_IS_UP,
        (2, "peer_draining", "peer='3'", "1 1 0x6"),
        (3, "inbox_blocked_seconds_total", "", RISING),
    ];
    assert_culprit(&series, Some("fault='slow reader',pid='3'"));
}

/// Server 2 never hears the next process of server 3, so it keeps reporting the drain.
#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn an_earlier_stop_does_not_hide_a_link_that_is_cut_since_the_restart() {
    let series = [
        THREE_RUNS,
        THREE_HAS_LEFT,
        THREE_DRAINS,
        (1, "peer_state", "peer='3',state='up'", CONSTANT),
        (1, "peer_draining", "peer='3'", "1 1 0x6"),
    ];
    assert_culprit(&series, Some("fault='link cut',pid='2',peer='3'"));
}

/// A suspended server acknowledges late, so its peers resend messages.
#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn a_link_is_not_blamed_for_a_suspended_server() {
    for (paused, culprit) in [("0+1.5x8", None), ("0+6x8", Some("fault='starved',pid='3'"))] {
        let pauses = (3, "paused_seconds_total", "", paused);
        assert_culprit(&[THREE_RUNS, THREE_IS_UP, RESENDS, pauses], culprit);
    }
    let one_burst = (2, "peer_resent_messages_total", "peer='3'", "0x4 20 40x2");
    assert_culprit(&[THREE_RUNS, THREE_IS_UP, one_burst], None);
}

/// Checks the labels of the only culprit after two minutes. Server 2 always runs and hears
/// server 1.
fn assert_culprit(series: &[Series], culprit: Option<&str>) {
    let healthy = [
        (2, "server_info", "pid='2'", CONSTANT),
        (2, "peer_state", "peer='1',state='up'", CONSTANT),
    ];
    let input = healthy.iter().chain(series).map(|(pid, name, labels, values)| {
        let series = format!("raft_cluster_{name}{{instance='{pid}',{labels}}}");
        json!({"series": series, "values": values})
    });
    let expected = culprit.map(|labels| json!({"labels": format!("{{{labels}}}"), "value": 1}));
    let test = json!({
        "interval": "15s",
        "input_series": input.collect::<Vec<_>>(),
        "promql_expr_test": [{
            "expr": "group by (fault, pid, peer) (raft_cluster:culprit)",
            "eval_time": "2m",
            "exp_samples": expected.as_slice(),
        }],
    });
    RULES.test("15s", &[test]);
}
