//! Three real processes forward messages and ask each other, and are restarted with SIGTERM.

mod program;

use std::{env, thread};

use harness::seeds::setting;
use harness::{Process, Signal, Site, wait_until};

/// If this variable is set, a test runs the service with that pid instead.
const PID_VARIABLE: &str = "SERVICE_PID";

/// Runs the calling test again in a new process, as a service.
fn start(site: &Site, pid: usize, timeout_seconds: u32) -> Process {
    let mut command = site.command(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap(), "--nocapture", "--quiet"]);
    command.env(PID_VARIABLE, pid.to_string());
    command.env(program::TIMEOUT_VARIABLE, timeout_seconds.to_string());
    Process::spawn(&mut command)
}

fn sites() -> [Site; 2] {
    [Site::of(&[1, 2, 3]), Site::of(&[1, 2, 3]).with_keys()]
}

/// Returns the sorted ids of the messages or calls that the services have logged with this verb.
fn ids<'a>(log: &'a [String], verb: &str) -> Vec<&'a str> {
    let mut ids: Vec<_> = log.iter().filter_map(|line| line.strip_prefix(verb)).collect();
    ids.sort_unstable();
    ids
}

/// Stops a service, which must have nothing to complain of. Returns the rest of its log.
fn stop(service: &mut Process) -> Vec<String> {
    service.signal(Signal::TERM);
    let finished = service.finish();
    assert!(finished.stderr.is_empty(), "{:#?}", finished.stderr);
    assert_eq!(finished.code, Some(0));
    finished.stdout
}

#[test]
fn rolling_restarts_fail_no_call_and_lose_or_repeat_no_message() {
    if let Ok(pid) = env::var(PID_VARIABLE) {
        return program::run(pid.parse().unwrap());
    }
    // `.ci/nightly` asks for more.
    let restarts = setting("RESTARTS").unwrap_or(9);
    for site in sites() {
        let mut services = [1, 2, 3].map(|pid| start(&site, pid, 60));
        let mut log = Vec::new();
        for service in &services {
            log.extend(service.stdout.until("ready"));
        }
        for at in (0..3).cycle().take(restarts as usize) {
            log.extend(stop(&mut services[at]));
            services[at] = start(&site, at + 1, 60);
            log.extend(services[at].stdout.until("ready"));
        }

        for service in &services {
            service.signal(Signal::USR1);
            log.extend(service.stdout.until("quiet"));
        }
        wait_until(|| {
            for service in &services {
                log.extend(service.stdout.unread());
            }
            ids(&log, "received").len() >= ids(&log, "sent").len()
        });
        for service in &mut services {
            log.extend(stop(service));
        }
        println!("{} messages, {} calls", ids(&log, "sent").len(), ids(&log, "called").len());
        assert!(ids(&log, "received") == ids(&log, "sent"), "a message was lost or repeated");
        assert!(ids(&log, "ran") == ids(&log, "called"), "a question did not run exactly once");
    }
}

#[test]
fn services_that_stop_at_once_end_and_report_what_is_lost() {
    if let Ok(pid) = env::var(PID_VARIABLE) {
        return program::run(pid.parse().unwrap());
    }
    for site in sites() {
        let mut services = [1, 2, 3].map(|pid| start(&site, pid, 1));
        let mut log = Vec::new();
        for service in &services {
            log.extend(service.stdout.until("ready"));
        }
        for service in &services {
            service.signal(Signal::INT);
        }
        let mut warnings = Vec::new();
        for service in &mut services {
            let finished = service.finish();
            let is_loss =
                |line: &String| count_reported(line) > 0 || line.contains("drain has timed out");
            let has_failed = finished.stderr.iter().any(is_loss);
            assert_eq!(finished.code, Some(has_failed.into()), "{:#?}", finished.stderr);
            log.extend(finished.stdout);
            warnings.extend(finished.stderr);
        }
        let lost = ids(&log, "sent").len() - ids(&log, "received").len();
        let reported: usize = warnings.iter().map(|warning| count_reported(warning)).sum();
        assert!(reported >= lost, "{lost} messages are lost: {warnings:#?}");
    }
}

/// Returns how many lost messages a line on stderr reports.
fn count_reported(warning: &str) -> usize {
    match warning.split_once("has not acknowledged ") {
        Some((_, rest)) => rest.split(' ').next().unwrap().parse().unwrap(),
        None => usize::from(warning.starts_with("cannot forward")),
    }
}
