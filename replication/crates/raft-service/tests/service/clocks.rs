//! Servers whose wall clocks are a year ahead. The comment of each test quotes its statement from
//! the guarantees.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use harness::{Site, example};
use raft_replica::Pid;
use raft_replica::backup::{self, RestoreOptions, RestoreTime};
use serde_json::json;
use service_harness::http::{Request, command, post};
use service_harness::{Cluster, ServiceSite};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Starts the example `bookings`, with a wrong clock on some servers. Server 1 leads.
fn start(site: Site, wrong_clocks: &'static [u32]) -> Cluster {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs/clock_ahead.c");
    let library = site.path("clock_ahead.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source);
    assert!(compiler.status().unwrap().success());

    site.set_info("leader_priority", |pid| json!(u8::from(pid == 1)));
    let mut cluster = Cluster::new(site, move |site, pid| {
        let mut server = site.server_command(example("bookings"), pid, &[]);
        if wrong_clocks.contains(&pid) {
            server.env("LD_PRELOAD", &library);
        }
        server
    });
    cluster.start_all().unwrap();
    harness::wait_until(|| cluster.settle().unwrap() == 1);
    cluster
}

fn restock(count: u32) -> Request {
    command(&json!({"Restock": {"item": "tea", "count": count}}))
}

/// Stops all servers, and returns a backup of server 1 with the time of its last entry.
fn stop_and_back_up(mut cluster: Cluster) -> (Vec<u8>, SystemTime) {
    cluster.kill_all().unwrap();
    let mut file = Vec::new();
    let info = backup::from_directory(&cluster.folder(1), &mut file).unwrap();
    (file, info.time)
}

/// "Clocks never affect which entries are committed", and "a wrong clock on a minority of the
/// voters cannot move that time ahead by more than a second."
#[test]
#[expect(clippy::disallowed_methods, reason = "the true date is what the log is compared with")]
fn only_a_majority_of_wrong_clocks_moves_the_time() {
    let time_of_log = |wrong_clocks| {
        let cluster = start(Site::with_clients(3), wrong_clocks);
        for (stock, url) in (1..).zip(cluster.urls()) {
            assert_eq!(restock(1).send(&url).ok(), json!({"Ok": {"Restocked": {"stock": stock}}}));
        }
        stop_and_back_up(cluster).1
    };
    assert!(time_of_log(&[1]) <= SystemTime::now() + Duration::from_secs(1));
    assert!(time_of_log(&[1, 2]) > SystemTime::now() + 364 * DAY);
}

/// "`--reset-time` also drops the ids that are then in the future."
#[test]
fn a_reset_of_the_time_drops_the_ids_from_the_future() {
    let old = start(Site::with_clients(1), &[1]);
    restock(0).send(&old.url(1)).ok();
    let id = post("/v1/ids", "").send(&old.url(1)).ok();
    let request = restock(5).header("Idempotency-Key", id.as_str().unwrap());
    let first_response = request.send(&old.url(1)).ok();
    let (file, _) = stop_and_back_up(old);

    let retry_after_restore = |time| {
        let site = Site::with_clients(1);
        let options = RestoreOptions::new().time(time);
        let restore = options.prepare(&file[..], &site.data(1), &site.config(), Pid::new(1));
        restore.unwrap().commit().unwrap();
        request.send(&start(site, &[]).url(1))
    };
    assert_eq!(retry_after_restore(RestoreTime::Keep).ok(), first_response);
    assert!(retry_after_restore(RestoreTime::Reset).problem().contains("wrong_clock"));
}
