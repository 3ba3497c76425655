//! `export`: writes the state of a `DiskMachine` to a plain redb database file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use raft_replica::backup::{self, ExportInfo};
use serde_json::json;

use crate::args::{Args, Export};
use crate::backup::Stale;
use crate::new_file::{Existing, NewFile};
use crate::output::{Outcome, byte_bar};
use crate::source;

pub fn write(args: &Args, export: &Export) -> Result<Outcome> {
    let cannot_write = || format!("cannot write {}", export.file.display());
    let existing = if export.force { Existing::Replace } else { Existing::Keep };
    let new = NewFile::create(&export.file, existing).with_context(cannot_write)?;
    let info = source::read(args, export.source.as_ref(), Stale::Refuse, |from| {
        let from = byte_bar("exporting", None).wrap_read(from);
        Ok(backup::export(from, new.file())?)
    })?;
    ensure!(
        info.missing_commands == 0 || export.allow_incomplete,
        "the last checkpoint lacks {}, which only your program can apply. Stop the clients, run `raftctl snapshot` at a \
         running server, and try again. With --allow-incomplete, you get the checkpoint as it is",
        later_commands(&info)
    );
    new.file().sync_all().with_context(cannot_write)?;
    new.publish().with_context(cannot_write)?;
    Ok(describe(&export.file, &info))
}

fn describe(path: &Path, info: &ExportInfo) -> Outcome {
    let mut text = format!("{} has the state at index {}.", path.display(), info.index);
    if info.missing_commands > 0 {
        text.push_str(&format!(" It lacks {}.", later_commands(info)));
    }
    // The index is a string, because jq rounds large numbers.
    let json = json!({"index": info.index.to_string(), "missing_commands": info.missing_commands});
    Outcome::new(text, json)
}

fn later_commands(info: &ExportInfo) -> String {
    match info.missing_commands {
        1 => "1 later command".to_owned(),
        count => format!("{count} later commands"),
    }
}
