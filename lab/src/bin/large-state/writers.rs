//! The clients. They know which document each key must hold.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::{Value, json};

type Client = raft_service_client::Client<Value, Value, Value, Value>;

const WRITERS: u64 = 16;

/// With its key, a document almost fills a page of 16 KiB.
const DOCUMENT_BYTES: usize = 16_000;

/// With this pause after each write, all writers together send at most 8.5 MB per second.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(30);

const TIMEOUT: Duration = Duration::from_secs(120);

/// How many documents of each writer are compared.
const SAMPLES: usize = 64;

pub struct Writers {
    writers: Vec<Writer>,
}

/// Writes its own keys, one after the other. After the last one, it overwrites the first.
struct Writer {
    number: u64,
    keys: u64,
    writes: u64,
    /// Each document is a part of this random text.
    text: String,
}

impl Writers {
    pub fn new(state_bytes: u64) -> Self {
        let keys = writes_for(state_bytes);
        let writer = |number| {
            let text = (0..2 * DOCUMENT_BYTES).map(|_| fastrand::alphanumeric()).collect();
            Writer { number, keys, writes: 0, text }
        };
        Self { writers: (0..WRITERS).map(writer).collect() }
    }

    /// Writes this many bytes as quickly as possible. Returns the time of each response.
    pub fn write(&mut self, urls: &[String], bytes: u64) -> Result<Vec<Duration>> {
        let count = writes_for(bytes);
        self.in_threads(urls, |writer, client| (0..count).map(|_| writer.write(client)).collect())
    }

    /// Writes at a moderate rate until a task ends. Returns the time of each response.
    pub fn write_during(
        &mut self,
        urls: &[String],
        task: impl FnOnce() -> Result<()>,
    ) -> Result<Vec<Duration>> {
        let has_ended = AtomicBool::new(false);
        let write = |writer: &mut Writer, client: &Client| {
            let mut times = Vec::new();
            while !has_ended.load(Ordering::Relaxed) {
                times.push(writer.write(client)?);
                thread::sleep(BACKGROUND_PAUSE);
            }
            Ok(times)
        };
        thread::scope(|scope| {
            let writing = scope.spawn(|| self.in_threads(urls, write));
            let result = task();
            has_ended.store(true, Ordering::Relaxed);
            let times = writing.join().expect("a writer does not panic");
            result.and(times)
        })
    }

    /// Checks the number of documents at one server, and compares a sample. Each key must have been written.
    pub fn verify(&self, url: &str) -> Result<()> {
        let client = Client::builder([url]).timeout(TIMEOUT).build()?;
        let count = client.query(&json!("Count"))?;
        let expected: u64 = self.writers.iter().map(|writer| writer.keys).sum();
        ensure!(count == expected, "{url} has {count} documents instead of {expected}");
        for writer in &self.writers {
            writer.verify(&client).with_context(|| url.to_owned())?;
        }
        Ok(())
    }

    fn in_threads(
        &mut self,
        urls: &[String],
        run: impl Fn(&mut Writer, &Client) -> Result<Vec<Duration>> + Sync,
    ) -> Result<Vec<Duration>> {
        let client = Client::builder(urls).timeout(TIMEOUT).build()?;
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for writer in &mut self.writers {
                threads.push(scope.spawn(|| run(writer, &client)));
            }
            let mut times = Vec::new();
            for thread in threads {
                times.extend(thread.join().expect("a writer does not panic")?);
            }
            Ok(times)
        })
    }
}

impl Writer {
    fn write(&mut self, client: &Client) -> Result<Duration> {
        let key = self.key(self.writes);
        let command = json!({"Put": {"key": key, "value": self.document(self.writes)}});
        let started = Instant::now();
        let receipt = client.propose(&command)?;
        let time = started.elapsed();
        let existed = self.writes >= self.keys;
        ensure!(receipt["existed"] == existed, "a write of {key} was lost or doubled: {receipt}");
        self.writes += 1;
        Ok(time)
    }

    fn verify(&self, client: &Client) -> Result<()> {
        // No later write overwrote these.
        let current = self.writes - self.keys..self.writes;
        let samples = (0..SAMPLES).map(|_| fastrand::u64(current.clone()));
        for write in samples.chain([self.writes - 1]) {
            let key = self.key(write);
            let document = client.query(&json!({"Get": {"key": key}}))?;
            ensure!(document == self.document(write), "the document {key} is wrong");
        }
        Ok(())
    }

    /// Scatters the writes over the whole table. A product with an odd number keeps the keys distinct.
    fn key(&self, write: u64) -> String {
        let position = (write % self.keys) * WRITERS + self.number;
        format!("{:016x}", position.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn document(&self, write: u64) -> &str {
        let start = Rng::with_seed(write).usize(..DOCUMENT_BYTES);
        &self.text[start..start + DOCUMENT_BYTES]
    }
}

/// Returns how often each writer must write, so that all of them together write this many bytes.
fn writes_for(bytes: u64) -> u64 {
    bytes.div_ceil(WRITERS * DOCUMENT_BYTES as u64)
}
