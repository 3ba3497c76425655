//! `backup`, `restore` and `inspect`.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::{self, Path};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use indicatif::HumanBytes;
use raft_replica::admin::{AdminError, Client};
use raft_replica::backup::{RestoreOptions, RestoreTime};
use raft_replica::{BackupInfo, Config, LogPosition, backup};
use tempfile::TempDir;

use crate::args::{Location, Restore, wrong_use};
use crate::loss::Loss;
use crate::new_file::{Existing, NewFile};
use crate::output::{Outcome, ask, byte_bar, cell, escape, note, spinner, table};

/// A backup file is synced each time this many bytes have been written. Syncing much more at once
/// would delay the log writes of a server that uses the same disk.
const SYNC_BYTES: usize = 8 << 20;

/// The beginning of the year 10000, in seconds since 1970. RFC 3339 cannot represent this time or
/// any later one.
const END_OF_RFC_3339: u64 = 253_402_300_800;

/// How to treat the directory of a stopped server that is no longer a member.
#[derive(Clone, Copy)]
pub enum Stale {
    Refuse,
    Allow,
}

/// Selects the snapshot with which a new backup begins.
pub enum Content {
    /// The backup begins with the server's latest snapshot.
    Latest(Stale),
    /// The backup begins with the snapshot in this earlier backup, and contains every command since
    /// then.
    WithBase(File),
}

pub fn write(
    client: &Client,
    to: &Location,
    existing: Existing,
    content: &Content,
) -> Result<Outcome> {
    match to {
        Location::Standard => write_stdout(client, content),
        Location::File(path) => write_file(client, path, existing, content),
    }
}

fn write_stdout(client: &Client, content: &Content) -> Result<Outcome> {
    let stdout = duplicate(io::stdout()).context("cannot write to stdout")?;
    ensure!(!stdout.is_terminal(), "stdout is a terminal; redirect it, or name a file");
    let info = if stdout.metadata()?.is_file() {
        copy(client, SyncingWriter::new(&stdout), content)?
    } else {
        copy(client, &stdout, content)?
    };
    describe(&info, "The backup is written. `raftctl inspect` verifies it where it arrives.")
}

/// Writes a backup to a file, and verifies it by reading it back. The file appears at `path` only
/// after that.
fn write_file(
    client: &Client,
    path: &Path,
    existing: Existing,
    content: &Content,
) -> Result<Outcome> {
    let cannot_write = || format!("cannot write {}", path.display());
    let new = NewFile::create(path, existing).with_context(cannot_write)?;
    let mut file = new.file();
    copy(client, SyncingWriter::new(file), content)?;
    file.sync_all().with_context(cannot_write)?;
    file.rewind()?;
    let reader = with_progress(file.try_clone()?, "verifying")?;
    let info = backup::verify(reader).context("the written file fails its verification")?;
    new.publish().with_context(cannot_write)?;
    describe(&info, &format!("{} is written and verified.", path.display()))
}

fn copy(client: &Client, to: impl Write, content: &Content) -> Result<BackupInfo> {
    let progress = byte_bar("writing", None);
    let mut writer = progress.wrap_write(to);
    let result = match content {
        Content::Latest(_) => client.backup(&mut writer),
        Content::WithBase(base) => client.backup_with_base(base, &mut writer),
    };
    match result {
        Err(AdminError::NotRunning(directory)) => {
            let info = match content {
                Content::Latest(Stale::Refuse) => backup::from_directory(&directory, writer)?,
                Content::Latest(Stale::Allow) => backup::from_stale_directory(&directory, writer)?,
                Content::WithBase(base) => {
                    backup::from_directory_with_base(&directory, base, writer)?
                }
            };
            progress.finish_and_clear();
            note(format_args!(
                "The server does not run. Other servers may have entries after {}.",
                info.index
            ));
            Ok(info)
        }
        result => Ok(result?),
    }
}

pub fn restore(args: &Restore, directory: &Path) -> Result<Outcome> {
    let Restore { pid, before, .. } = *args;
    let config = Config::load(&args.config)?;
    let time = args.time.choice();
    let mut options = RestoreOptions::new().time(time);
    if let Some(index) = before {
        options = options.before(index);
    }
    if args.without_state {
        options = options.without_state();
    }
    let reader = with_progress(open(&args.file)?, "restoring")?;
    let temporary = if args.dry_run { Some(temporary_directory_beside(directory)?) } else { None };
    let target = temporary.as_ref().map_or(directory, TempDir::path);
    let prepared = options.prepare(reader, target, &config, pid)?;
    if prepared.replays_commands() && !args.allow_replay {
        require_same_program(prepared.info(), args.program.as_deref())?;
    }
    let loss = match (&args.replaces, &args.file) {
        (None, _) => None,
        (Some(current), Location::File(file)) => {
            Some(Loss::count(file, prepared.info().time, current)?)
        }
        (Some(_), Location::Standard) => {
            return Err(wrong_use("with --replaces, the backup must be a file").into());
        }
    };
    if let Some(loss) = &loss {
        note(loss);
    }
    let dropped = prepared.dropped_commands();
    if let Some(index) = before {
        let noun = if dropped == 1 { "command" } else { "commands" };
        note(format_args!(
            "This drops {dropped} applied {noun} from index {index} on. Their effects are lost, even if their clients got a \
             response."
        ));
        note(format_args!(
            "Any deadlines that fired from there on will run again. Their events get new ids, so a receiver cannot tell \
             that they are duplicates."
        ));
        if !args.yes && !args.dry_run {
            ask("dropping commands needs --yes; nothing was changed")?;
        }
    }
    let info = prepared.commit()?;
    if time == RestoreTime::Reset {
        note(format_args!(
            "Request ids that are ahead of this machine's clock are dropped, and their commands could be applied \
             again. Stop the clients that still retry such commands."
        ));
    }
    let directory = directory.display();
    let advice =
        format!("Start server {pid} in {directory}, and the others with empty directories");
    let extent = match (before, args.without_state) {
        (Some(index), _) => format!(" the entries before index {index}"),
        (None, true) => " without the state".to_owned(),
        (None, false) => String::new(),
    };
    let conclusion = if args.dry_run {
        "The backup can be restored. This was a dry run: nothing has changed.".to_owned()
    } else {
        format!("Restored{extent}. {advice}.")
    };
    let mut outcome = describe(&info, &conclusion)?;
    if let Some(loss) = loss {
        outcome.json["dropped_commands"] = (dropped + loss.commands).into();
        outcome.json["may_drop_more"] = (!loss.is_complete).into();
    } else if before.is_some() {
        outcome.json["dropped_commands"] = dropped.into();
    }
    Ok(outcome)
}

/// Fails unless `program` is the executable that has applied the commands of a backup.
pub fn require_same_program(info: &BackupInfo, program: Option<&Path>) -> Result<()> {
    const RISK: &str = "another program could give them other results than their clients got";
    let Some(recorded) = &info.program else {
        bail!(
            "the backup does not name one program that has applied all its commands, and {RISK}; \
             pass --allow-replay to accept that"
        );
    };
    let Some(program) = program else {
        bail!(
            "the new cluster will apply commands of the backup again, and {RISK}; name its \
             executable with --program"
        );
    };
    let name = program.display();
    let hash = backup::program_hash(program).with_context(|| format!("cannot read {name}"))?;
    ensure!(
        hash == *recorded,
        "{name} has not applied the commands of this backup, and {RISK}; use the executable whose \
         SHA-256 hash is {recorded}, let that one `compact` the backup, or pass --allow-replay"
    );
    Ok(())
}

/// Creates a temporary directory in the nearest existing ancestor of `directory`. That is normally
/// on the same disk as the data directory, even if the data directory does not exist yet.
fn temporary_directory_beside(directory: &Path) -> Result<TempDir> {
    let directory = path::absolute(directory)?;
    let parent = directory.ancestors().skip(1).find(|ancestor| ancestor.exists());
    let parent = parent.context("the data directory has no parent")?;
    let temporary = TempDir::with_prefix_in("dry-run-", parent);
    temporary.with_context(|| format!("cannot create a directory in {}", parent.display()))
}

pub fn inspect_file(from: &Location) -> Result<Outcome> {
    let reader = with_progress(open(from)?, "verifying")?;
    let info = backup::verify(reader)?;
    if info.is_in_the_future() {
        note(format_args!(
            "The backup is in the future. `restore` needs --reset-time or --keep-time."
        ));
    }
    describe(&info, "The backup is intact.")
}

pub fn inspect_directory(directory: &Path) -> Result<Outcome> {
    let _progress = spinner("verifying");
    let info = backup::inspect_directory(directory)?;
    match info.corruption {
        None => describe(&info, "The data directory is intact."),
        Some(_) => describe(&info, "The data directory is corrupt.").map(Outcome::failed),
    }
}

pub fn open(from: &Location) -> Result<File> {
    let file = match from {
        Location::Standard => duplicate(io::stdin()).context("cannot read stdin")?,
        Location::File(path) => {
            File::open(path).with_context(|| format!("cannot read {}", path.display()))?
        }
    };
    ensure!(!file.is_terminal(), "the input is a terminal; redirect it, or name a file");
    Ok(file)
}

/// Duplicates the descriptor of a standard stream as a `File`, which bypasses the line buffering of
/// `Stdout`.
fn duplicate(stream: impl AsFd) -> io::Result<File> {
    let descriptor = stream.as_fd().try_clone_to_owned()?;
    Ok(File::from(descriptor))
}

/// Wraps a file in a reader that shows a progress bar.
fn with_progress(file: File, message: &'static str) -> Result<impl Read> {
    let metadata = file.metadata()?;
    let total = metadata.is_file().then_some(metadata.len());
    Ok(byte_bar(message, total).wrap_read(file))
}

pub fn describe(info: &BackupInfo, conclusion: &str) -> Result<Outcome> {
    let time = format_time(info.time);
    let snapshot = if info.snapshot == LogPosition::default() {
        "-".to_owned()
    } else {
        format!("up to index {}", info.snapshot)
    };
    let corruption = match &info.corruption {
        Some(corruption) => format!("{corruption}; entries after {} may be missing", info.index),
        None => "none".to_owned(),
    };
    let row = |name: &str, value: String| [name.to_owned(), escape(&value)];
    let mut rows = vec![
        row("server", format!("{}, with the member id {}", cell(info.pid), info.member_id)),
        row("cluster", cell(info.cluster_id.as_ref())),
        row("version", info.version.to_string()),
        row("program", cell(info.program.as_ref())),
        row("snapshot", snapshot),
        row("last entry", format!("term {}, index {}, at {time}", info.term, info.index)),
        row("size", HumanBytes(info.size).to_string()),
        row("corruption", corruption),
    ];
    for member in &info.members {
        let role = if member.voter { "voter" } else { "learner" };
        rows.push(row(role, format!("{} at {}", member.pid, member.url)));
    }
    let mut json = serde_json::to_value(info)?;
    json["time"] = time.into();
    Ok(Outcome::new(format!("{}\n\n{conclusion}", table(&rows)), json))
}

/// Formats a time as RFC 3339. Times outside the years 1970 to 9999 are described in words, because
/// `humantime` would panic on them.
pub fn format_time(time: SystemTime) -> String {
    let Ok(since_epoch) = time.duration_since(UNIX_EPOCH) else {
        return "a time before 1970".to_owned();
    };
    if since_epoch.as_secs() >= END_OF_RFC_3339 {
        return "a time after the year 9999".to_owned();
    }
    humantime::format_rfc3339_micros(time).to_string()
}

struct SyncingWriter<'a> {
    file: &'a File,
    unsynced_bytes: usize,
}

impl<'a> SyncingWriter<'a> {
    fn new(file: &'a File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }
}

impl Write for SyncingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES {
            self.flush()?;
        }
        let count = self.file.write(bytes)?;
        self.unsynced_bytes += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn any_time_is_formatted() {
        let second = Duration::from_secs(1);
        let end = UNIX_EPOCH + Duration::from_secs(END_OF_RFC_3339);
        assert_eq!(format_time(UNIX_EPOCH - second), "a time before 1970");
        assert_eq!(format_time(end - second), "9999-12-31T23:59:59.000000Z");
        assert_eq!(format_time(end), "a time after the year 9999");
    }
}
