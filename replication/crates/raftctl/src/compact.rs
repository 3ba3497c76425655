//! `compact`: lets a program turn the commands of a backup into a snapshot.
//!
//! The result has no commands left, so it keeps their results whichever release loads it. That is
//! how a rollback preserves what clients were told.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use raft_replica::backup;

use crate::args::Compact;
use crate::backup::{describe, require_same_program};
use crate::new_file::{Existing, NewFile};
use crate::output::Outcome;
use crate::replay::{Replay, Stage};

pub fn run(args: &Compact) -> Result<Outcome> {
    if !args.allow_replay && has_commands(&args.backup)? {
        let info = backup::verify(open(&args.backup)?)?;
        require_same_program(&info, Some(&args.program))?;
    }
    let existing = if args.force { Existing::Replace } else { Existing::Keep };
    let cannot_write = || format!("cannot write {}", args.output.display());
    let output = NewFile::create(&args.output, existing).with_context(cannot_write)?;

    let stage = Stage::new("compaction", &args.options)?;
    let saved = stage.path("compacted.backup");
    let replay = Replay { save: Some(&saved), ..Replay::of(&args.program, &args.backup) };
    stage.run("the program replays the backup", replay)?;
    let info = backup::verify(open(&saved)?).context("the program has written no valid backup")?;

    let mut file = output.file();
    io::copy(&mut open(&saved)?, &mut file).with_context(cannot_write)?;
    file.sync_all().with_context(cannot_write)?;
    output.publish().with_context(cannot_write)?;
    describe(&info, &format!("{} has the results of all commands.", args.output.display()))
}

fn has_commands(path: &Path) -> Result<bool> {
    let first = backup::commands(open(path)?)?.next().transpose()?;
    Ok(first.is_some())
}

fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("cannot read {}", path.display()))
}
