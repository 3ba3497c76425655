//! `status`, `ready`, `can-stop` and `transfer-leader`.

use harness::Site;
use serde_json::Value;

use crate::support::Operate;

#[test]
fn the_status_and_the_checks_follow_a_cluster_that_loses_its_servers() {
    let site = Site::of(&[0, 1, 2]);
    let zero = site.start(0);
    let _one = site.start(1);
    let two = site.start(2);
    site.until("-d 1 ready", 0, "yes");
    site.until("-d 1 can-stop", 0, "yes");
    let status = site.until("-d 1 status --json", 0, r#""failure_tolerance": 1"#);
    let status: Value = status.parse().unwrap();
    for field in ["leader", "term", "applied"] {
        assert!(status[field].is_u64(), "{status}");
    }
    assert_eq!(status["pid"], 1);
    assert_eq!(status["members"][2]["pid"], 2);
    assert_eq!(status["members"][2]["voter"], true);
    site.until("-d 1 transfer-leader 2", 0, "server 2 leads");

    drop(zero);
    site.expect("-d 1 can-stop", 1, "no: ");
    site.until("-d 1 status", 0, "warning unreachable on servers 1, 2: server 0 ");

    drop(two);
    site.expect("-d 1 ready --json", 1, r#""ready": false"#);
    let table = site.until("-d 1 status", 0, "no connection with servers 0 and 2");
    let first_row = table.lines().nth(1).unwrap();
    assert_eq!(table.find("URL"), first_row.find("ipc://"), "{table}");
    site.expect("-d 1 reconfigure config.json --timeout 10ms", 1, "no leader");
}

#[test]
fn conditions_show_in_the_table_below_it_and_in_json() {
    let site = Site::of(&[1]);
    let _servers = site.start_all();
    site.stdout(&format!("-d 1 member add 2 {} --no-wait", site.url(2)));
    let status = site.until("-d 1 status", 0, "healthy (warning)");
    assert!(status.contains("\nnotice missing_voters on server 1: fewer voters"), "{status}");
    let status: Value = site.stdout("-d 1 status --json").parse().unwrap();
    let first = &status["conditions"][0];
    assert_eq!(first["kind"], "unreachable", "{status}");
    assert_eq!(first["severity"], "warning");
    assert_eq!(first["servers"][0], 2);
}

#[test]
fn a_survey_names_the_owner_of_a_directory_whether_its_server_runs_or_not() {
    let site = Site::of(&[7]);
    let survey = || -> Value { site.stdout("-d 7 survey --config config.json").parse().unwrap() };
    assert_eq!(survey()["pid"], Value::Null);

    let servers = site.start_all();
    let running = survey();
    assert_eq!(running["pid"], 7);
    assert_eq!(running["role"], "Leader");
    assert_eq!(running["list"], running["configured"]);

    drop(servers);
    let stopped = survey();
    assert_eq!(stopped["pid"], 7);
    assert_eq!(stopped["list"], Value::Null);
    assert_eq!(stopped["configured"], running["list"]);
}
