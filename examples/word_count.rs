//! A word count in which all servers send to all: `cargo run --example word_count`.
//!
//! Each server counts the words in its part of the text. Each word is assigned to one server, its
//! owner, which adds up the counts from all servers. So a server sends each word only once, however
//! often it occurs. A slow server only delays the result. If one fails, the others name it instead
//! of printing wrong counts.
//!
//! Without arguments, three servers run within this process. With `--pid`, the process is one server
//! of `config.json`, and reads its part from standard input. Start one for each pid:
//!
//! ```text
//! cargo run --example word_count -- --pid 1 < README.md
//! ```

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead};
use std::{env, thread};

use raft_cluster::{BoxError, Config, Envelope, Job, JobError, Pid};

const PARTS: [&str; 3] = ["to be or not to be\n", "that is the question\n", "to sleep to dream\n"];

fn count_words(config: &Config, pid: Pid, text: impl BufRead) -> Result<(), JobError> {
    let counts = Job::new(config, pid, config.pids()).run(|mailbox| {
        eprintln!("server {pid} has begun");
        for (word, count) in count_locally(text)? {
            let owner = owner(&word, config.pids());
            mailbox.outbox.send(Envelope::json(owner, &(word, count))?)?;
        }
        // The inbox ends once all servers have dropped their outboxes.
        drop(mailbox.outbox);
        let mut counts = BTreeMap::new();
        for envelope in mailbox.inbox {
            let (word, count): (String, u64) = envelope.parse_json()?;
            *counts.entry(word).or_insert(0) += count;
        }
        Ok(counts)
    })?;

    // Print only after `run` has returned `Ok`. If a server failed, the counts could be incomplete.
    for (word, count) in counts {
        println!("{word} {count}");
    }
    Ok(())
}

fn count_locally(text: impl BufRead) -> Result<HashMap<String, u64>, BoxError> {
    let mut counts = HashMap::new();
    for line in text.lines() {
        let line = line?;
        // Some editors begin a file with a byte order mark.
        let line = line.trim_prefix('\u{feff}');
        for word in line.split_whitespace() {
            *counts.entry(word.to_owned()).or_insert(0) += 1;
        }
    }
    Ok(counts)
}

/// Returns the server that adds up the counts for this word. All servers compute the same hash, as
/// long as they run the same build.
fn owner(word: &str, pids: &[Pid]) -> Pid {
    let mut hasher = DefaultHasher::new();
    word.hash(&mut hasher);
    pids[hasher.finish() as usize % pids.len()]
}

fn main() -> Result<(), BoxError> {
    match &Vec::from_iter(env::args().skip(1))[..] {
        [] => run_all_servers(),
        [flag, pid] if flag == "--pid" => {
            count_words(&Config::load("config.json")?, pid.parse()?, io::stdin().lock())?;
        }
        _ => return Err("usage: word_count [--pid PID]".into()),
    }
    Ok(())
}

fn run_all_servers() {
    let config = &Config::local(3);
    thread::scope(|scope| {
        for (&pid, part) in config.pids().iter().zip(PARTS) {
            scope.spawn(move || count_words(config, pid, part.repeat(10_000).as_bytes()).unwrap());
        }
    });
}
