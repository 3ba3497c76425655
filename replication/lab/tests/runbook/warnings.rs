//! Causes the warnings that the runbook covers with a procedure.

use harness::poll;

use crate::site::Site;

/// Makes the snapshots of a server fail until its next start.
///
/// The programs of the tests can serialize every state, so this puts broken links at the names of
/// the next temporary files.
pub fn break_snapshots_of(site: &Site, pid: u32) {
    site.run(&format!(
        r#"for notes in machine-{pid}$data/*.notes; do
            for number in {{0..99}}; do ln -s /missing/file "${{notes%.notes}}-$number.new"; done
        done
        if ctl {pid} snapshot; then exit 1; fi"#
    ));
}

/// Runs all servers with clocks that are a year ahead, and then with correct ones again.
pub fn set_clocks_ahead_for_a_while(site: &Site) {
    site.run(
        r#"cc -shared -fPIC -o clock_ahead.so "$LAB"/../crates/raft-service/tests/programs/clock_ahead.c
        for pid in 1 2 3; do
            cp clock_ahead.so machine-$pid/etc/raft-kv/
            on $pid systemctl set-environment LD_PRELOAD=/etc/raft-kv/clock_ahead.so
        done"#,
    );
    site.follow("Rolling restart");
    site.run("for pid in 1 2 3; do on $pid systemctl unset-environment LD_PRELOAD; done");
    site.follow("Rolling restart");
}

/// Waits until each server reports a warning of this kind.
pub fn await_warning(site: &Site, kind: &str) {
    for pid in 1..=3 {
        poll(kind, || kinds(site, pid), |kinds| kinds.iter().any(|other| other == kind));
    }
    print!("{}", site.run("ctl 1 status"));
}

pub fn await_no_warnings(site: &Site) {
    for pid in 1..=3 {
        poll("the end of the warnings", || kinds(site, pid), Vec::is_empty);
    }
}

fn kinds(site: &Site, pid: u32) -> Vec<String> {
    let kinds = site.run(&format!(
        r#"ctl {pid} status --json | jq -r '.conditions[] | select(.severity == "warning").kind'"#
    ));
    kinds.lines().map(str::to_owned).collect()
}
