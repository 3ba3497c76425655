//! Counts the commands that a cluster loses when it goes back to a backup.

use std::fmt;
use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};
use raft_replica::backup::{self, CommandOutcome, LoggedCommands};

pub struct Loss {
    /// The applied commands that only the present cluster has.
    pub commands: u64,
    /// Whether these are all. A snapshot of the present cluster hides the commands that it includes.
    pub is_complete: bool,
}

impl Loss {
    /// Compares the backup `restored`, whose last entry has the time `end`, with `current`, a backup
    /// of the present cluster.
    pub fn count(restored: &Path, end: SystemTime, current: &Path) -> Result<Self> {
        let kept = commands(restored)?;
        let first_kept = kept.first_index();
        let mut first_lost = first_kept;
        for command in kept {
            first_lost = command?.index + 1;
        }

        let present = commands(current)?;
        let is_complete = (first_kept..=first_lost).contains(&present.first_index());
        let mut count = 0;
        for command in present {
            let command = command?;
            // Indexes keep growing through a restore, but begin again after a bootstrap.
            let is_later = command.index >= first_lost || command.time > end;
            if is_later && command.outcome == CommandOutcome::Applied {
                count += 1;
            }
        }
        Ok(Self { commands: count, is_complete })
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_complete { "" } else { "at least " };
        write!(f, "Applied commands that the backup lacks: {bound}{}", self.commands)
    }
}

fn commands(path: &Path) -> Result<LoggedCommands<File>> {
    let cannot_read = || format!("cannot read {}", path.display());
    let file = File::open(path).with_context(cannot_read)?;
    backup::commands(file).with_context(cannot_read)
}
