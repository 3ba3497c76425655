//! Sends a file of any size from server 1 of `config.json` to server 2.
//!
//! ```text
//! cargo run --release --example transfer -- receive copy.iso
//! cargo run --release --example transfer -- send original.iso  # in a second terminal
//! ```
//!
//! If you stop or kill either side before the copy is complete, run it again, and it continues.
//!
//! The sender asks one question for each chunk, so only one chunk is in flight. The receiver
//! appends it to `copy.iso.part`, and answers with the offset that it needs next. The file gets its
//! name only if it has the checksum that the original had when the sender started.
//!
//! A copy of this file needs the crates `raft-cluster`, `serde`, `serde_json`, and `xxhash-rust`
//! with the features `std` and `xxh3`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{self, Path};
use std::time::Duration;

use raft_cluster::{Asker, BoxError, Bytes, Config, NoAnswer, Pid, Server};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

const SENDER: Pid = Pid::new(1);
const RECEIVER: Pid = Pid::new(2);

/// The size of a chunk, in bytes. Each takes a round trip, so raise this on a long-distance link.
const CHUNK: usize = 1 << 20;

/// How long the sender waits for a receiver that is away.
const TIMEOUT: Duration = Duration::from_secs(60);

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
        [_, path] if Path::new(path).is_dir() => (path, Err("it is a folder".into())),
        [role, path] if role == "send" => (path, send(&config, path.as_ref())),
        [role, path] if role == "receive" => (path, receive(&config, &path::absolute(path)?)),
        _ => return Err("usage: transfer send|receive FILE".into()),
    };
    result.map_err(|error| format!("cannot transfer {}: {error}", Path::new(path).display()).into())
}

fn send(config: &Config, path: &Path) -> Result<(), BoxError> {
    let file = File::open(path)?;
    let (file_size, hasher) = hash(&file)?;
    let mut header = Header { file_size, file_checksum: hasher.digest128(), offset: 0 };
    let (_mailbox, server) = Server::start(config, SENDER)?;
    let asker = server.asker();
    loop {
        match ask_until_answered(&asker, &read_question(&file, &header)?)? {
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
    file.read_exact_at(&mut question[start..], header.offset)?;
    Ok(question.into())
}

/// Repeats a question while the receiver restarts or is busy. A repeat is harmless, because the
/// receiver ignores a chunk that it does not need next.
fn ask_until_answered(asker: &Asker, question: &Bytes) -> Result<Answer, BoxError> {
    loop {
        let error = match asker.ask(RECEIVER, question.clone(), TIMEOUT) {
            Ok(answer) => return Ok(answer.parse_json()?),
            Err(error) => error,
        };
        if !matches!(error, NoAnswer::PeerGone { .. } | NoAnswer::TimedOut { diagnosis: None, .. })
        {
            return Err(error.into());
        }
        eprintln!("trying again: {error}");
    }
}

fn receive(config: &Config, path: &Path) -> Result<(), BoxError> {
    // Start the server first. That fails while another receiver still runs and writes the file.
    let (mailbox, server) = Server::start(config, RECEIVER)?;
    let asker = server.asker();
    let mut part_path = path.as_os_str().to_owned();
    part_path.push(".part");
    let mut part = File::options().read(true).append(true).create(true).open(&part_path)?;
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
            // The sender may delete the original, so the copy must first survive a power failure.
            part.sync_all()?;
            fs::rename(&part_path, path)?;
            File::open(path.parent().ok_or("the file has no folder")?)?.sync_all()?;
            asker.answer_json(&question, &Answer::Complete)?;
            server.shutdown()?; // delivers the answer
            return Ok(());
        }
        part.set_len(0)?;
        stored = 0;
        hasher.reset();
        asker.answer_json(&question, &Answer::Mismatch)?;
    }
    Err("the server has failed".into())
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
