//! `set-aside`: renames a data directory, so that its server can start with an empty one.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde_json::json;

use crate::args::{Location, SetAside};
use crate::backup;
use crate::description::Description;
use crate::output::Outcome;

pub fn run(args: &SetAside, directory: &Path) -> Result<Outcome> {
    let replacement = args.replacement.as_ref().map(read_one).transpose()?;
    let cannot_read = || format!("cannot read {}", directory.display());
    let directory = match fs::canonicalize(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(nothing_to_do()),
        result => result.with_context(cannot_read)?,
    };
    let _lock = keep_servers_out(&directory)?;
    if fs::read_dir(&directory).with_context(cannot_read)?.next().is_none() {
        return Ok(nothing_to_do());
    }
    if !args.accept_loss {
        let log = inspect(&directory).context("cannot tell what is lost without --accept-loss")?;
        check(&log, replacement.as_ref())?;
    }
    let target = rename(&directory)?;
    let text = format!("The data is now in {}.", target.display());
    Ok(Outcome::new(text, json!({"moved_to": target.display().to_string()})))
}

fn nothing_to_do() -> Outcome {
    Outcome::new("There is no data to set aside.".to_owned(), json!({"moved_to": null}))
}

fn read_one(from: &Location) -> Result<Description> {
    let Ok([description]) = <[_; 1]>::try_from(Description::read_all(from)?) else {
        bail!("--replacement must describe exactly one backup");
    };
    Ok(description)
}

/// Takes a shared lock on the directory, on which a server needs an exclusive one. No server can
/// thus start between the check of the log and the rename.
fn keep_servers_out(directory: &Path) -> Result<File> {
    let name = directory.display();
    let handle = File::open(directory).with_context(|| format!("cannot read {name}"))?;
    match flock(&handle, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => bail!("a server runs in {name}; stop it first"),
        result => result.with_context(|| format!("cannot lock {name}"))?,
    }
    Ok(handle)
}

fn inspect(directory: &Path) -> Result<Description> {
    let outcome = backup::inspect_directory(directory)?;
    Ok(serde_json::from_value(outcome.json)?)
}

/// Fails if `log` has entries that `replacement` may lack.
fn check(log: &Description, replacement: Option<&Description>) -> Result<()> {
    if log.cluster_id.is_none() {
        return Ok(());
    }
    let Some(backup) = replacement else {
        bail!("the log reaches {}; pass --replacement, or --accept-loss", log.end());
    };
    // Indexes mean nothing in another cluster, so compare the times. A restore can keep the time of
    // the last entry, but always raises its term.
    let is_newer = if log.cluster_id == backup.cluster_id {
        (log.term, log.index) > (backup.term, backup.index)
    } else {
        (log.time, log.term) > (backup.time, backup.term)
    };
    ensure!(
        !is_newer,
        "the log ({}) is newer than the backup ({}); back up this server, or pass --accept-loss",
        log.end(),
        backup.end(),
    );
    Ok(())
}

/// Appends the time to the name of a directory, durably. Returns the new path.
fn rename(directory: &Path) -> Result<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "the name tells an operator the date")]
    let now = SystemTime::now();
    let time = humantime::format_rfc3339_millis(now).to_string();
    let mut target = directory.as_os_str().to_owned();
    target.push(format!(".{}", time.replace(['-', ':'], "")));
    let failed = || format!("cannot rename {}", directory.display());
    fs::rename(directory, &target).with_context(failed)?;
    let parent = directory.parent().with_context(failed)?;
    File::open(parent).and_then(|parent| parent.sync_all()).with_context(failed)?;
    Ok(target.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::description::tests::{log, second};

    #[test]
    fn within_a_cluster_the_backup_must_be_as_up_to_date_as_the_log() {
        let backup = log(2);
        let is_allowed = |term, index| check(&Description { term, index, ..log(1) }, Some(&backup));
        assert!(is_allowed(backup.term, backup.index).is_ok());
        assert!(is_allowed(backup.term - 1, backup.index + 1).is_ok());
        assert!(is_allowed(backup.term, backup.index + 1).is_err());
        assert!(is_allowed(backup.term + 1, backup.index - 1).is_err());
    }

    #[test]
    fn the_log_of_another_cluster_must_not_end_after_the_backup() {
        let backup = Description { time: second(50), ..log(2) };
        let other = |time, index| Description {
            cluster_id: Some("other".to_owned()),
            time,
            index,
            ..log(1)
        };
        assert!(check(&other(second(49), 900), Some(&backup)).is_ok());
        assert!(check(&other(second(51), 1), Some(&backup)).is_err());
    }

    #[test]
    fn only_a_log_without_entries_needs_no_replacement() {
        assert!(check(&Description { cluster_id: None, ..log(1) }, None).is_ok());
        assert!(check(&log(1), None).is_err());
    }
}
