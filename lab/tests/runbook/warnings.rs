//! Causes the warnings that have a procedure in the runbook.

use lab::waits::poll;

use crate::site::Site;

/// Makes the snapshots of all servers fail until their next start.
///
/// raft-kv has no state that it cannot write. So broken links take the names of the next temporary files.
pub fn break_snapshots(site: &Site) {
    site.run(
        r#"for pid in $(pids); do
            for notes in kv-$pid$data/*.notes; do
                for number in {0..99}; do ln -s /missing/file "${notes%.notes}-$number.new"; done
            done
            if ctl $pid snapshot; then exit 1; fi
        done"#,
    );
}

/// Waits until each server has a warning of this kind.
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
    let kinds = site.run(&format!("ctl {pid} status --json | jq -r '.warnings[].kind'"));
    kinds.lines().map(str::to_owned).collect()
}
