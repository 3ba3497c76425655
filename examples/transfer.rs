//! Sends a file of any size from server 1 of `config.json` to server 2.
//!
//! ```text
//! cargo run --release --example transfer -- receive copy.iso
//! cargo run --release --example transfer -- send original.iso  # in a second terminal
//! ```
//!
//! If you stop or kill either side before the copy is complete, run it again, and it continues.
//!
//! **Run one transfer at a time.** A receiver takes the file of whichever sender comes first.
//!
//! The sender asks one question for each chunk, so only one chunk is in flight. The receiver
//! appends it to `copy.iso.part`, and answers with the offset that it needs next. The file gets its
//! name only if it has the checksum that the original had when the sender started. It keeps the
//! owner and the permissions of a file that it replaces. Otherwise only its owner can read it.
//!
//! A copy of this file needs the crates `raft-cluster`, `serde`, `serde_json`, and `xxhash-rust`
//! with the features `std` and `xxh3`.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{self, Path};
use std::time::Duration;

use raft_cluster::crossbeam_channel::RecvTimeoutError;
use raft_cluster::{
    Asker, BoxError, Bytes, Config, Envelope, Mailbox, NoAnswer, PeerState, PeerStats, Pid, Server,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

const SENDER: Pid = Pid::new(1);
const RECEIVER: Pid = Pid::new(2);

/// The size of a chunk, in bytes. Each takes a round trip, so raise this on a long-distance link.
const CHUNK: usize = 1 << 20;

/// How long the sender waits for an answer at first, also if the receiver is away.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The permissions of an incomplete copy: only its owner can read and write it.
const PRIVATE: u32 = 0o600;

/// The first line of a question. The chunk follows it.
///
/// It has no file name, because a peer must not choose which file the receiver overwrites.
#[derive(Serialize, Deserialize)]
struct Header {
    file_size: u64,
    file_checksum: u128,
    offset: u64,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    ContinueAt(u64),
    Complete,
    /// The receiver has discarded its copy, because that differed from the original.
    Mismatch,
}

fn main() -> Result<(), BoxError> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let config = Config::load("config.json")?;
    let (path, result) = match &arguments[..] {
        [role, path] if role == "send" => (path, send(&config, path.as_ref())),
        [role, path] if role == "receive" => (path, receive(&config, path.as_ref())),
        _ => return Err("usage: transfer send|receive FILE".into()),
    };
    result.map_err(|error| format!("cannot transfer {}: {error}", Path::new(path).display()).into())
}

fn send(config: &Config, path: &Path) -> Result<(), BoxError> {
    if !fs::metadata(path)?.is_file() {
        return Err("it is a folder, a pipe or a device".into());
    }
    let file = File::open(path)?;
    let (file_size, hasher) = hash(&file)?;
    let mut header = Header { file_size, file_checksum: hasher.digest128(), offset: 0 };
    let (_mailbox, server) = Server::start(config, SENDER)?;
    let asker = server.asker();
    let mut timeout = TIMEOUT;
    loop {
        match ask_until_answered(&asker, &read_question(&file, &header)?, &mut timeout)? {
            Answer::ContinueAt(offset) => header.offset = offset,
            Answer::Complete => return Ok(()),
            Answer::Mismatch => {
                let cause = "the file has changed, or the receiver had a part of another one";
                return Err(format!("{cause}: send it again").into());
            }
        }
    }
}

fn read_question(file: &File, header: &Header) -> Result<Bytes, BoxError> {
    let mut question = serde_json::to_vec(header)?;
    question.push(b'\n');
    let start = question.len();
    let rest = header.file_size.saturating_sub(header.offset);
    question.resize(start + rest.min(CHUNK as u64) as usize, 0);
    match file.read_exact_at(&mut question[start..], header.offset) {
        Ok(()) => Ok(question.into()),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            Err("the file has become shorter: send it again".into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Repeats a question while the receiver restarts or is busy. A repeat is harmless, because the
/// receiver ignores a chunk that it does not need next.
fn ask_until_answered(
    asker: &Asker,
    question: &Bytes,
    timeout: &mut Duration,
) -> Result<Answer, BoxError> {
    loop {
        let error = match asker.ask(RECEIVER, question.clone(), *timeout) {
            Ok(answer) => return Ok(answer.parse_json()?),
            Err(error) => error,
        };
        match error {
            NoAnswer::PeerGone { .. } => {}
            // The receiver is up, so the line or its disk is slow. The same timeout could fail
            // for ever.
            NoAnswer::TimedOut { diagnosis: None, .. } => *timeout *= 2,
            _ => return Err(error.into()),
        }
        eprintln!("trying again: {error}");
    }
}

fn receive(config: &Config, path: &Path) -> Result<(), BoxError> {
    // `Path` ignores a trailing `/` or `/.`, so only the last rename would fail.
    let ends_with = |name: &OsStr| path.as_os_str().as_bytes().ends_with(name.as_bytes());
    if !path.file_name().is_some_and(ends_with) {
        return Err("it names a folder: add the name of the file".into());
    }
    let path = &path::absolute(path)?;
    if existing_file(path)?.is_some() {
        // A rename would also replace a file that is protected against writing.
        File::options().write(true).open(path)?;
    }
    // A failure after this start loses nothing, because the sender repeats its question.
    let (mailbox, server) = Server::start(config, RECEIVER)?;
    let asker = server.asker();
    let part_path = &path.with_added_extension("part");
    let mut part = open_part(part_path)
        .map_err(|error| format!("cannot open {}: {error}", part_path.display()))?;
    let (mut stored, mut hasher) = hash(&part)?;
    eprintln!("{stored} bytes are already here");

    for question in &mailbox.inbox {
        let Some((header, chunk)) = parse_question(&question.msg) else {
            eprintln!("ignoring a message of server {}", question.from);
            continue;
        };
        let chunk = if header.offset == stored { chunk } else { &[] };
        stored += chunk.len() as u64;
        if stored < header.file_size {
            // Answer first, so that the next chunk travels while this one is written.
            asker.answer_json(&question, &Answer::ContinueAt(stored))?;
        }
        part.write_all(chunk)?;
        hasher.update(chunk);
        if stored < header.file_size {
            continue;
        }
        if hasher.digest128() == header.file_checksum {
            install(&part, part_path, path)?;
            return confirm(&question, &mailbox, &server);
        }
        part.set_len(0)?;
        stored = 0;
        hasher.reset();
        asker.answer_json(&question, &Answer::Mismatch)?;
    }
    Err("the server has failed".into())
}

/// Returns the metadata of the regular file at `path`, or `None` if nothing is there.
fn existing_file(path: &Path) -> Result<Option<Metadata>, BoxError> {
    match fs::symlink_metadata(path) {
        Ok(file) if file.is_file() => Ok(Some(file)),
        Ok(_) => Err("it is a folder, a link, a pipe or a device".into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Opens or creates the incomplete copy, and locks it against other receivers. Refuses links,
/// because they lead to another file.
fn open_part(path: &Path) -> Result<File, BoxError> {
    let is_new = match existing_file(path)? {
        Some(part) if part.nlink() > 1 => return Err("it is a hard link".into()),
        part => part.is_none(),
    };
    let part =
        File::options().read(true).append(true).create_new(is_new).mode(PRIVATE).open(path)?;
    match part.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err("another receiver is writing it".into()),
        Err(TryLockError::Error(error)) => return Err(error.into()),
    }
    // The previous holder of the lock may have renamed the part since this process opened it.
    let inode = part.metadata()?.ino();
    if existing_file(path)?.is_none_or(|file| file.ino() != inode) {
        return Err("another receiver has just completed it".into());
    }
    part.set_permissions(Permissions::from_mode(PRIVATE))?; // in case it is not new
    Ok(part)
}

/// Gives the complete copy its name. It then survives a power failure, so the sender may delete the
/// original.
fn install(part: &File, part_path: &Path, path: &Path) -> Result<(), BoxError> {
    if let Some(old) = existing_file(path)? {
        fchown(part, Some(old.uid()), Some(old.gid()))
            .map_err(|error| format!("cannot keep its owner and group: {error}"))?;
        part.set_permissions(Permissions::from_mode(old.mode() & 0o777))?;
    }
    part.sync_all()?;
    fs::rename(part_path, path)?;
    match File::open(path.parent().ok_or("the file has no folder")?) {
        Ok(folder) => folder.sync_all()?,
        // A folder that cannot be listed cannot be synced. Common file systems also commit a rename
        // with the file.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => part.sync_all()?,
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Answers the last question until the sender has gone. It repeats that question if `install` has
/// taken longer than its timeout.
fn confirm(last: &Envelope, mailbox: &Mailbox, server: &Server) -> Result<(), BoxError> {
    let asker = server.asker();
    asker.answer_json(last, &Answer::Complete)?;
    let is_there =
        |peer: PeerStats| peer.state == PeerState::Up && peer.incarnation == Some(last.incarnation);
    while server.stats_of(SENDER).is_some_and(is_there) {
        match mailbox.inbox.recv_timeout(Duration::from_millis(100)) {
            Ok(repeat) if repeat.msg == last.msg => {
                asker.answer_json(&repeat, &Answer::Complete)?;
            }
            Err(RecvTimeoutError::Disconnected) => break,
            _ => {}
        }
    }
    Ok(())
}

fn parse_question(mut question: &[u8]) -> Option<(Header, &[u8])> {
    let mut line = Vec::new();
    question.read_until(b'\n', &mut line).ok()?;
    Some((serde_json::from_slice(&line).ok()?, question))
}

/// Reads a whole file. Returns its size, and a hasher that has seen its content.
fn hash(file: &File) -> io::Result<(u64, Xxh3Default)> {
    let mut hasher = Xxh3Default::new();
    let size = io::copy(&mut BufReader::with_capacity(CHUNK, file), &mut hasher)?;
    Ok((size, hasher))
}
