//! `rehearse`: lets two releases replay a backup, and names the differences.
//!
//! Each replay is a process of the user's program, which writes a [`Report`] and a backup of its
//! final state. There are five of them, one after the other:
//!
//! 1. The old program replays the backup. Its report is the reference.
//! 2. The new program replays the backup. Its responses and deadlines must equal the reference.
//! 3. The old program loads the final state of step 2, which must equal the reference. It also
//!    decodes the commands as the new program encodes them, as it must during the rollout.
//! 4. The new program loads the final state of step 1, as it will load a snapshot during the
//!    rollout.
//! 5. The old program loads the final state of step 4, which must also equal the reference.
//!
//! Because the old program computes all checksums of the state, a field that the new release adds
//! makes no difference, whereas one that it renames or loses does. Steps 3 and 5 also prove that
//! the old program can read the new snapshots, which a rollback depends on.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;
use serde_json::json;

use crate::args::Rehearse;
use crate::output::{Outcome, escape};
use crate::replay::{REPORT, Replay, Report, Stage};

struct Difference {
    /// The name that the operator passes to `--accept` in order to accept this difference.
    name: String,
    description: String,
}

pub fn run(args: &Rehearse) -> Result<Outcome> {
    let stage = Stage::new("rehearsal", &args.options)?;
    let Rehearse { old, new, backup, before, .. } = args;
    let old_state = stage.path("old.backup");
    let new_state = stage.path("new.backup");
    let new_report = stage.path("new.json");
    let whole = |program| Replay { before: *before, ..Replay::of(program, backup) };

    let reference = stage.run(
        "the old program replays the backup",
        Replay { save: Some(&old_state), ..whole(old) },
    )?;
    let replayed = stage.run(
        "the new program replays the backup",
        Replay { save: Some(&new_state), ..whole(new) },
    )?;
    fs::rename(stage.path(REPORT), &new_report)?;
    let after_replay = stage.run(
        "the old program loads the new one's result",
        Replay { other_report: Some(&new_report), ..Replay::of(old, &new_state) },
    )?;
    stage.run(
        "the new program loads the old one's snapshot",
        Replay { save: Some(&new_state), ..Replay::of(new, &old_state) },
    )?;
    let after_load =
        stage.run("the old program loads that state again", Replay::of(old, &new_state))?;

    let mut differences = compare_behaviour(&reference, &replayed);
    if let Some(index) = after_replay.undecodable {
        let description = format!(
            "the old program cannot decode command {index} as the new one encodes it, so the first \
             such request at an upgraded server would stop all old servers; declare an added field \
             as an `Option` without another default, and keep an old name with `#[serde(rename)]` \
             instead of `alias`"
        );
        differences.push(Difference { name: "commands".to_owned(), description });
    }
    for part in differing_parts(&reference, &after_replay) {
        let description = "this part of the state differs after the last command".to_owned();
        differences.push(Difference { name: part.to_owned(), description });
    }
    for part in differing_parts(&reference, &after_load) {
        let description = "the new program changes this part when it loads a snapshot".to_owned();
        differences.push(Difference { name: format!("loaded.{part}"), description });
    }
    Ok(describe(reference.responses.len(), &differences, &args.accept))
}

fn compare_behaviour(old: &Report, new: &Report) -> Vec<Difference> {
    let mut differences = Vec::new();
    let mut add = |name: &str, description: String| {
        differences.push(Difference { name: name.to_owned(), description });
    };
    if old.responses.is_empty() {
        let advice = "let the clients work for a while, and use a later backup";
        add("no-commands", format!("the backup has no commands to compare; {advice}"));
    }
    if let Some(index) = first_difference(&old.responses, &new.responses) {
        let advice = format!("`raftctl log BACKUP --from {index}` shows it");
        add("responses", format!("command {index} is the first with another response; {advice}"));
    }
    if let Some(index) = first_difference(&old.deadlines, &new.deadlines) {
        // The server calls `deadline` before it applies each entry, so a deadline that is recorded
        // at `index` was set by the previous entry.
        let cause = index.saturating_sub(1);
        add("deadlines", format!("the next deadline first differs after entry {cause}"));
    }
    differences
}

/// Returns the lowest log index at which two lists differ. Both lists must be sorted by index.
fn first_difference<T: PartialEq>(old: &[(u64, T)], new: &[(u64, T)]) -> Option<u64> {
    let common = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let next = [old.get(common), new.get(common)];
    next.into_iter().flatten().map(|&(index, _)| index).min()
}

fn differing_parts<'a>(old: &'a Report, new: &'a Report) -> BTreeSet<&'a str> {
    // Use the names from both reports, because a field with `skip_serializing_if` can be missing
    // from either one.
    let parts = old.state.keys().chain(new.state.keys());
    parts.filter(|&part| old.state.get(part) != new.state.get(part)).map(String::as_str).collect()
}

fn describe(commands: usize, differences: &[Difference], accepted: &[String]) -> Outcome {
    let mut lines = vec![format!("Commands that both programs have applied: {commands}")];
    let mut list = Vec::new();
    let mut options = Vec::new();
    for Difference { name, description } in differences {
        let is_accepted = accepted.contains(name);
        list.push(json!({"name": name, "description": description, "accepted": is_accepted}));
        let name = escape(name);
        if is_accepted {
            lines.push(format!("{name} (accepted): {description}"));
        } else {
            lines.push(format!("{name}: {description}"));
            options.push(format!("--accept {name}"));
        }
    }
    let json = json!({"commands": commands, "differences": list});
    if options.is_empty() {
        lines.push("The rehearsal has passed.".to_owned());
        return Outcome::new(lines.join("\n"), json);
    }
    let options = options.join(" ");
    lines.push(format!("The rehearsal has failed. If you intend all of this, add: {options}"));
    Outcome::new(lines.join("\n"), json).failed()
}
