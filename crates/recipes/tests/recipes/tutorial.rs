//! Takes the steps of the tutorial. Each diff makes a new version of its program.

use std::fs;

use harness::{Process, Signal, Site};

use crate::{
    ONE, Peer, Program, TUTORIAL_ADD_TLS_COLLECTOR as TLS_COLLECTOR,
    TUTORIAL_ADD_TLS_SENSOR as TLS_SENSOR, TUTORIAL_STOP_CLEANLY_COLLECTOR as SERVICE_COLLECTOR,
    TUTORIAL_SURVIVE_AN_OUTAGE_SENSOR as TINY_SENSOR,
    TUTORIAL_SURVIVE_AN_OUTAGE_SENSOR_AGAIN as WAITING_SENSOR,
    TUTORIAL_TWO_PROCESSES_COLLECTOR as COLLECTOR, TUTORIAL_TWO_PROCESSES_SENSOR as SENSOR, TWO,
    stop,
};

/// Returns the numbers of the readings that a collector has printed.
fn numbers(lines: &[String]) -> Vec<usize> {
    let number = |line: &String| {
        let number = line.strip_prefix("reading ")?.strip_suffix(" of sensor 1: 21.5 °C")?;
        number.parse().ok()
    };
    lines.iter().map(|line| number(line).expect(line)).collect()
}

#[track_caller]
fn assert_complete(lines: &[String]) {
    assert_eq!(numbers(lines), Vec::from_iter(1..=lines.len()));
}

#[test]
fn a_late_collector_gets_all_readings_and_continues_after_a_crash() {
    let site = Site::of(&[1, 2]);
    let sensor = SENSOR.start(&site);
    sensor.stdout.until("never answered");
    let mut collector = COLLECTOR.start(&site);
    let mut lines = collector.stdout.until("reading 12 ");
    // Ctrl-C has the same effect, but a test that a shell runs in the background ignores it.
    collector.signal(Signal::TERM);
    lines.extend(collector.finish().stdout);
    assert_complete(&lines);
    sensor.stdout.until("is down");

    let collector = COLLECTOR.start(&site);
    sensor.stdout.until_all(&["peer 2 has restarted", "peer 2 is up"]);
    let later = numbers(&collector.stdout.until(&format!("reading {} ", lines.len() + 4)));
    assert!(later[0] > 1 && later.array_windows().all(|[a, b]| a + 1 == *b), "{later:?}");
}

/// Suspends a collector until its sensor has printed these texts. Returns the collector, its first
/// readings, and the sensor.
fn outage(site: &Site, sensor: Program, texts: &[&str]) -> (Process, Vec<String>, Process) {
    let collector = COLLECTOR.start(site);
    let sensor = sensor.start(site);
    let lines = collector.stdout.until("reading 1 ");
    collector.signal(Signal::STOP);
    sensor.stdout.until_all(texts);
    collector.signal(Signal::CONT);
    (collector, lines, sensor)
}

#[test]
fn an_outage_loses_no_reading() {
    let site = Site::of(&[1, 2]);
    let (collector, mut lines, _sensor) = outage(&site, SENSOR, &["it has fallen silent"]);
    lines.extend(collector.stdout.until("reading 14 "));
    assert_complete(&lines);
}

#[test]
fn a_tiny_window_returns_readings_in_an_outage() {
    let site = Site::of(&[1, 2]);
    let texts = ["is slow or away", "message 0 to peer 2 was returned to the sender"];
    let (collector, mut lines, _sensor) = outage(&site, TINY_SENSOR, &texts);
    while numbers(&lines).last() == Some(&lines.len()) {
        assert!(lines.len() < 40, "no reading is missing");
        lines.extend(collector.stdout.until("reading"));
    }
}

#[test]
fn a_sensor_that_waits_returns_no_reading() {
    let site = Site::of(&[1, 2]);
    let texts = ["is slow or away", "it has fallen silent"];
    let (collector, mut lines, _sensor) = outage(&site, WAITING_SENSOR, &texts);
    lines.extend(collector.stdout.until("reading 14 "));
    assert_complete(&lines);
}

fn assert_restarts_cleanly(site: &Site, sensor: Program, collector: Program) {
    let sensor = sensor.start(site);
    let mut lines = Vec::new();
    for _ in 0..2 {
        let collector = collector.start(site);
        lines.extend(collector.stdout.until("reading"));
        lines.extend(stop(collector));
        sensor.stdout.until("peer 2 has stopped");
    }
    assert_complete(&lines);
}

#[test]
fn a_service_continues_with_exactly_the_next_reading() {
    assert_restarts_cleanly(&Site::of(&[1, 2]), SENSOR, SERVICE_COLLECTOR);
}

#[test]
fn both_programs_work_as_before_with_keys() {
    let site = Site::of(&[1, 2]).with_keys();
    fs::create_dir(site.path("keys")).unwrap();
    for pid in [1, 2] {
        fs::rename(site.key_file(pid), site.path(&format!("keys/server-{pid}.key"))).unwrap();
    }
    assert_restarts_cleanly(&site, TLS_SENSOR, TLS_COLLECTOR);
}

#[test]
fn each_collector_survives_a_stray_message() {
    for collector in [COLLECTOR, SERVICE_COLLECTOR] {
        let site = Site::of(&[1, 2]);
        let collector = collector.start(&site);
        let sensor = Peer::start(&site, ONE);
        sensor.tell(TWO, "hello");
        collector.stderr.until("sensor 1 sent no reading");
        sensor.tell(TWO, r#"{"number": 1, "celsius": 21.5}"#);
        assert_complete(&collector.stdout.until("reading"));
    }
}
