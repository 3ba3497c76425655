//! Clients that write all the time, and remember which writes were answered.
//!
//! Each write increments a key of its own, so the key is missing if the write was lost, and 2 if it
//! was applied twice.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use std::{mem, thread};

use harness::{BOUND, poll};

use crate::site::PASSWORD;

/// Limits each client to 4 writes per second, which leaves the CPU to Ansible.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);

/// One client for each machine. Dropping this ends them.
#[derive(Default)]
pub struct Load {
    next_key: AtomicU64,
    answered: Mutex<Vec<u64>>,
    /// When each write was answered.
    times: Mutex<Vec<Instant>>,
}

impl Load {
    pub fn start() -> Arc<Self> {
        let load = Arc::default();
        for pid in 1..=4 {
            let load = Arc::downgrade(&load);
            thread::spawn(move || write(pid, &load));
        }
        load
    }

    /// Waits for further writes. Returns the keys of all writes that were answered since the last
    /// call.
    pub fn take_answered(&self) -> Vec<u64> {
        let count = || self.answered.lock().unwrap().len();
        let before = count();
        poll("answers to further writes", count, |count| *count >= before + 20);
        mem::take(&mut self.answered.lock().unwrap())
    }

    /// Returns the longest time without any answer since the last call.
    pub fn take_longest_pause(&self) -> Duration {
        let times = mem::take(&mut *self.times.lock().unwrap());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    fn record_answer(&self, key: u64) {
        self.answered.lock().unwrap().push(key);
        self.times.lock().unwrap().push(Instant::now());
    }
}

fn write(pid: u32, load: &Weak<Load>) {
    let mut connection = Client::connect(pid);
    while let Some(load) = load.upgrade() {
        let key = load.next_key.fetch_add(1, Ordering::Relaxed);
        match connection.as_mut().map(|client| client.request(&["INCR", &key.to_string()])) {
            Ok(Ok(reply)) if reply.starts_with(':') => load.record_answer(key),
            // The outcome is unknown, so the test expects nothing of this key.
            _ => connection = Client::connect(pid),
        }
        drop(load);
        thread::sleep(WRITE_INTERVAL);
    }
}

/// Stores this many bytes.
pub fn fill(bytes: usize) {
    const VALUE_BYTES: usize = 16 << 10;
    const VALUES_PER_REQUEST: usize = 64;
    let mut client = Client::connect(1).unwrap();
    let value = "x".repeat(VALUE_BYTES);
    let keys: Vec<_> = (0..bytes / VALUE_BYTES).map(|key| format!("large:{key}")).collect();
    for keys in keys.chunks(VALUES_PER_REQUEST) {
        let mut words = vec!["MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_str(), &value]));
        // A request is refused or times out whenever the snapshots cannot keep up, which is likely
        // in a debug build. Storing the same values again is harmless.
        let store = || client.request(&words).unwrap();
        poll("the end of an overload", store, |reply| reply == "+OK");
    }
}

/// Stores values until the cluster keeps refusing them for a while. A short refusal only waits for
/// a snapshot.
pub fn fill_until_refused(prefix: &str) {
    const REFUSALS: u32 = 50;
    let mut client = Client::connect(1).unwrap();
    let value = "x".repeat(256 << 10);
    let mut refusals = 0;
    let mut key = 0;
    while refusals < REFUSALS {
        let reply = client.request(&["SET", &format!("{prefix}{key}"), &value]).unwrap();
        if reply.starts_with("-OOM") {
            refusals += 1;
            thread::sleep(Duration::from_millis(100));
        } else {
            assert_eq!(reply, "+OK");
            refusals = 0;
            key += 1;
        }
    }
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    /// Connects to a server at its first address, or at its new address once the runbook has moved
    /// it.
    pub fn connect(pid: u32) -> io::Result<Self> {
        let connect = |subnet| TcpStream::connect(format!("10.0.{subnet}.{pid}:6379"));
        let stream = connect(0).or_else(|_| connect(1))?;
        stream.set_read_timeout(Some(BOUND))?;
        let mut client = Self(BufReader::new(stream));
        assert_eq!(client.request(&["AUTH", PASSWORD])?, "+OK");
        Ok(client)
    }

    /// Sends a request, and returns the first line of the reply.
    pub fn request(&mut self, words: &[&str]) -> io::Result<String> {
        let mut text = format!("*{}\r\n", words.len());
        text.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        self.0.get_mut().write_all(text.as_bytes())?;
        self.line()
    }

    pub fn assert_applied_once(&mut self, keys: &[u64]) {
        for keys in keys.chunks(10_000) {
            let keys: Vec<_> = keys.iter().map(u64::to_string).collect();
            let words: Vec<_> =
                ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
            assert_eq!(self.request(&words).unwrap(), format!("*{}", keys.len()));
            for key in keys {
                let is_nil = self.line().unwrap() == "$-1";
                let value = if is_nil { None } else { Some(self.line().unwrap()) };
                assert_eq!(value.as_deref(), Some("1"), "key {key}");
            }
        }
    }

    fn line(&mut self) -> io::Result<String> {
        (&mut self.0).lines().next().ok_or(io::ErrorKind::UnexpectedEof)?
    }
}
