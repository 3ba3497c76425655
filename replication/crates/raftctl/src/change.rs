//! Plans and runs a membership change, and shows its progress. The commands `member` and
//! `reconfigure` share this code.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use console::style;
use raft_replica::admin::{Client, ReconfigureUntil, ServerList};
use raft_replica::{Plan, Status, Step};
use serde_json::{Value, json};

use crate::args::Args;
use crate::output::{Outcome, note, servers, spinner};
use crate::status::{explain, waiting};

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

pub fn server_list(client: &Client) -> Result<ServerList> {
    let _progress = spinner("reading the list of servers");
    let list = client.server_list().map_err(|error| explain(error, client));
    list.context("cannot read the cluster's list of servers")
}

pub fn plan(client: &Client, config: &str) -> Result<Plan> {
    let _progress = spinner("planning the steps");
    let plan = client.plan(config).map_err(|error| explain(error, client));
    plan.context("the change has not begun")
}

pub fn describe(plan: &Plan) -> String {
    let mut lines = Vec::new();
    for (number, step) in (1..).zip(&plan.steps) {
        lines.push(format!("{number}. {step}"));
    }
    if let Some(waiting) = &plan.waiting {
        lines.push(format!("At present, {waiting}."));
    }
    if !plan.dropped_voters.is_empty() {
        lines.push(format!("The change takes the vote from {}.", servers(&plan.dropped_voters)));
    }
    if lines.is_empty() { "No step is needed.".to_owned() } else { lines.join("\n") }
}

/// Returns the outcome of `--dry-run`, which is a failure if the change would have to wait.
pub fn describe_dry_run(plan: &Plan) -> Outcome {
    let text = format!("{}\nThis was a dry run: nothing has changed.", describe(plan));
    let json = json!({
        "steps": steps_to_json(plan),
        "waiting": plan.waiting.as_ref().map(ToString::to_string),
        "dropped_voters": plan.dropped_voters,
    });
    let outcome = Outcome::new(text, json);
    if plan.waiting.is_some() { outcome.failed() } else { outcome }
}

pub fn steps_to_json(plan: &Plan) -> Value {
    plan.steps.iter().map(ToString::to_string).collect()
}

/// Replaces the cluster's list of servers with the list in `config`. Fails if the current list is
/// neither `base` nor the new list. Returns as soon as the cluster has accepted the new list,
/// without waiting for the membership to change.
pub fn begin(client: &Client, base: &ServerList, config: &str) -> Result<()> {
    let _progress = spinner("changing the list of servers");
    client
        .reconfigure_from(base, config, ReconfigureUntil::Listed)
        .map_err(|error| explain(error, client))
}

/// Works like [`begin`], but also waits until the membership matches the new list. Prints each step
/// of `plan` when that step is done.
pub fn complete(args: &Args, base: &ServerList, config: &str, plan: &Plan) -> Result<()> {
    let client = args.client()?;
    let slow_client = args.slow_client()?;
    let mut open = plan.steps.clone();
    let result = thread::scope(|scope| {
        let (_running, ended) = sync_channel(0);
        scope.spawn(|| show_progress(&client, &mut open, ended));
        slow_client.reconfigure_from(base, config, ReconfigureUntil::Complete)
    });
    result.map_err(|error| explain(error, &client))?;
    for step in &open {
        show_done(step);
    }
    Ok(())
}

/// Polls the cluster's status until `ended` disconnects. Prints each step that is done, and removes
/// it from `open`.
#[expect(clippy::needless_pass_by_value, reason = "a thread must own its receiver")]
fn show_progress(client: &Client, open: &mut Vec<Step>, ended: Receiver<()>) {
    let progress = spinner("changing the members");
    let mut shown = None;
    while ended.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // Ignore errors here. If the server is gone, the request in `complete` fails too, and
        // reports the error.
        let Ok(cluster) = client.cluster_status() else { continue };
        for step in std::mem::take(open) {
            if is_done(&step, &cluster.local) {
                progress.suspend(|| show_done(&step));
            } else {
                open.push(step);
            }
        }
        let Some(waiting) = waiting(&cluster) else { continue };
        if shown.as_ref() != Some(waiting) {
            progress.suspend(|| note(waiting));
            shown = Some(waiting.clone());
        }
    }
}

/// Returns whether the membership in `status` shows that `step` is done. Returns `false` for steps
/// that the membership does not reveal. `complete` prints those when the whole change has finished.
fn is_done(step: &Step, status: &Status) -> bool {
    let member = |pid| status.members.iter().find(|member| member.pid == pid);
    match *step {
        Step::Add(pid) => member(pid).is_some(),
        Step::Promote(pid) => member(pid).is_some_and(|member| member.voter),
        Step::Demote(pid) => member(pid).is_some_and(|member| !member.voter),
        Step::Remove(pid) => member(pid).is_none(),
        _ => false,
    }
}

fn show_done(step: &Step) {
    note(format_args!("{} {step}", style("done:").for_stderr().green()));
}
