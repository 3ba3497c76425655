//! Servers that run but cannot talk to each other.

use harness::mistakes::{self, Setup};
use harness::{Process, Site};

use crate::support::RunNode;

fn start(site: &Site, setup: &Setup) -> Process {
    let mut command = site.node_command(&["--stay", "--pid", &setup.pid.to_string()]);
    command.arg("--config").arg(&setup.config);
    if let Some(key) = &setup.secret_key {
        command.arg("--secret-key").arg(key);
    }
    Process::spawn(&mut command)
}

#[test]
fn node_names_each_mistake() {
    let mistakes = mistakes::all();
    let mut clusters = Vec::new();
    for mistake in &mistakes {
        let others: Vec<_> = mistake.others.iter().map(|it| start(&mistake.site, it)).collect();
        clusters.push((start(&mistake.site, &mistake.witness), others));
    }
    for (mistake, (witness, _others)) in mistakes.iter().zip(&clusters) {
        witness.stdout.until(&mistake.diagnosis);
    }
}
