//! A word count in which all servers send to all: `cargo run --example word_count`.
//!
//! Each server has a part of the text, and each word has one server that counts it. A slow server
//! only delays the result. If one crashes, the others fail instead of printing wrong counts.
//!
//! The servers are threads here, and would be processes in production.

use std::collections::BTreeMap;
use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::thread;

use raft_cluster::{Config, Envelope, Mailbox, Pid, Server};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Counts = BTreeMap<String, u64>;

const PARTS: [&str; 3] = ["to be or not to be ", "that is the question ", "to sleep to dream "];

fn main() -> Result<()> {
    let config = &Config::local(3);
    thread::scope(|scope| {
        let mut servers = Vec::new();
        for (&pid, part) in config.pids().iter().zip(PARTS) {
            servers.push(scope.spawn(move || count_words(config, pid, &part.repeat(10_000))));
        }
        for server in servers {
            for (word, count) in server.join().expect("the thread does not panic")? {
                println!("{word} {count}");
            }
        }
        Ok(())
    })
}

/// Sends each word of the text to its owner. Returns the counts of the words that this server owns.
fn count_words(config: &Config, pid: Pid, text: &str) -> Result<Counts> {
    let (Mailbox { outbox, inbox, .. }, server) = Server::start(config, pid)?;

    // Read while sending. If all servers sent first, each would wait for the others to read.
    let reader = thread::spawn(move || {
        let mut counts = Counts::new();
        for envelope in inbox {
            *counts.entry(String::from_utf8_lossy(&envelope.msg).into_owned()).or_default() += 1;
        }
        counts
    });

    // A server cannot send to itself, so it keeps its own words.
    let mut own_words = Vec::new();
    for word in text.split_whitespace() {
        let owner = owner_of(word, config.pids());
        if owner == pid {
            own_words.push(word);
        } else {
            outbox.send(Envelope::to(owner, word.to_owned()))?;
        }
    }

    // The inbox ends once all servers have dropped their outboxes, or are lost.
    drop(outbox);
    let mut counts = reader.join().expect("the thread does not panic");
    server.finish()?;

    for word in own_words {
        *counts.entry(word.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

/// All servers agree on the owner, as long as they run the same build.
fn owner_of(word: &str, pids: &[Pid]) -> Pid {
    let mut hasher = DefaultHasher::new();
    word.hash(&mut hasher);
    pids[hasher.finish() as usize % pids.len()]
}
