//! Threads that call the service with `raft-service-client`, and record the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use lab::BOUND;
use lab::console::log;
use parking_lot::Mutex;
use raft_replica::Bytes;
use raft_service_client::{Error, ProposeError};

use crate::counters::{Add, Added, Key, Query};
use crate::history::{History, Record, now};

type Client = raft_service_client::Client<(Add, Bytes), Added, Query, BTreeMap<Key, u64>>;

/// Many faults last longer, so calls fail in all the ways that they can.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// The longest pause of a thread between its calls.
const SHORT_PAUSE: Duration = Duration::from_millis(10);

/// Other writers are usually in the middle of a write when a fault begins. A writer with this pause
/// begins one afterwards.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The writers that use the servers directly. As many use the proxies.
const WRITER_PAUSES: [Duration; 5] =
    [SHORT_PAUSE, SHORT_PAUSE, SHORT_PAUSE, LONG_PAUSE, LONG_PAUSE];

/// Each read includes a random counter of at most this age.
const READ_AGE_NANOS: i64 = 1_000_000_000;

/// The padding of each command has a random size below this.
const MAX_PADDING_BYTES: usize = 2 << 10;

pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Result<()>>>,
}

#[derive(Default)]
struct Shared {
    history: Mutex<History>,
    is_stopping: AtomicBool,
    not_applied: AtomicU64,
    unknown: AtomicU64,
    watched: AtomicU64,
}

impl Clients {
    pub fn start(server_urls: &[String], proxy_urls: &[String]) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut clients = Self { shared, threads: Vec::new() };
        let mut writer = 0;
        for urls in [server_urls, proxy_urls] {
            for max_pause in WRITER_PAUSES {
                writer += 1;
                clients
                    .spawn(urls, move |shared, client| shared.write(client, writer, max_pause))?;
            }
            clients.spawn(urls, Shared::read)?;
            clients.spawn(urls, Shared::watch)?;
        }
        // The other readers prefer the leader. These stay with a server that is cut off or behind.
        for url in server_urls.chunks(1) {
            clients.spawn(url, Shared::read)?;
        }
        Ok(clients)
    }

    pub fn are_running(&self) -> bool {
        !self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Waits for the response to each write. Returns the history, which ends with the state of each
    /// server.
    pub fn finish(self, server_urls: &[String]) -> Result<History> {
        let shared = self.shared;
        shared.is_stopping.store(true, Ordering::SeqCst);
        // A watch returns only after a change, so one last writer continues until all threads end.
        let client = Client::new(server_urls)?;
        let mut number = 0;
        while !self.threads.iter().all(JoinHandle::is_finished) {
            number += 1;
            shared.write_one(&client, 0, number)?;
        }
        for thread in self.threads {
            thread.join().map_err(|_| anyhow!("a client has panicked"))??;
        }

        let not_applied = shared.not_applied.load(Ordering::Relaxed);
        let unknown = shared.unknown.load(Ordering::Relaxed);
        let watched = shared.watched.load(Ordering::Relaxed);
        log(&format!(
            "errors: {not_applied} NotApplied, {unknown} Unknown; {watched} answers to watches"
        ));

        let mut history = std::mem::take(&mut *shared.history.lock());
        for url in server_urls {
            history.record_final_state(Client::new([url])?.query(&Query::Sums)?);
        }
        Ok(history)
    }

    fn spawn(
        &mut self,
        urls: &[String],
        run: impl FnOnce(&Shared, &Client) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let mut urls = urls.to_vec();
        fastrand::shuffle(&mut urls);
        let client = Client::builder(urls).timeout(TIMEOUT).build()?;
        let shared = Arc::clone(&self.shared);
        self.threads.push(thread::spawn(move || run(&shared, &client)));
        Ok(())
    }
}

impl Shared {
    fn write(&self, client: &Client, writer: u32, max_pause: Duration) -> Result<()> {
        let mut number = 0;
        while self.pause_and_go_on(max_pause) {
            number += 1;
            self.write_one(client, writer, number)?;
        }
        Ok(())
    }

    /// Repeats a write as the client's errors advise. A wrong `NotApplied` would apply it twice.
    fn write_one(&self, client: &Client, writer: u32, number: u32) -> Result<()> {
        let begun = now()?;
        let add = Add { key: Key::at(begun), writer, number };
        let padding = vec![b' '; fastrand::usize(..MAX_PADDING_BYTES)];
        let command = (add, Bytes::from(padding));
        self.history.lock().record(Record::Invoked { add, begun });

        let started = Instant::now();
        let mut result = client.propose(&command);
        let response = loop {
            ensure!(started.elapsed() < 2 * BOUND, "{add:?} gets no response: {result:?}");
            result = match result {
                Err(ProposeError::NotApplied(Error::TimedOut { .. })) => {
                    self.not_applied.fetch_add(1, Ordering::Relaxed);
                    client.propose(&command)
                }
                Err(ProposeError::Unknown { id, source: Error::TimedOut { .. }, .. }) => {
                    self.unknown.fetch_add(1, Ordering::Relaxed);
                    client.propose_once(id, &command)
                }
                result => break result.with_context(|| format!("{add:?}"))?,
            };
        };
        let ended = now()?;
        self.history.lock().record(Record::Answered { add, response, ended });
        Ok(())
    }

    fn read(&self, client: &Client) -> Result<()> {
        while self.pause_and_go_on(SHORT_PAUSE) {
            let begun = now()?;
            let key = Key::at(begun - fastrand::i64(0..READ_AGE_NANOS));
            self.record_read(client.query(&Query::Sample(key)), begun)?;
        }
        Ok(())
    }

    /// Records each item of a watch as a read, so that a watch that goes backwards is not
    /// linearizable.
    fn watch(&self, client: &Client) -> Result<()> {
        let mut watch = client.watch(&Query::Sample(Key::at(now()?)));
        while self.pause_and_go_on(SHORT_PAUSE) {
            let begun = now()?;
            let answer = watch.next().context("the watch has ended")?;
            self.watched.fetch_add(answer.is_ok().into(), Ordering::Relaxed);
            self.record_read(answer, begun)?;
        }
        Ok(())
    }

    fn record_read(&self, answer: Result<BTreeMap<Key, u64>, Error>, begun: i64) -> Result<()> {
        let sums = match answer {
            Err(Error::TimedOut { .. }) => return Ok(()),
            answer => answer?,
        };
        let ended = now()?;
        self.history.lock().record(Record::Read { sums, begun, ended });
        Ok(())
    }

    fn pause_and_go_on(&self, max_pause: Duration) -> bool {
        thread::sleep(max_pause.mul_f64(fastrand::f64()));
        !self.is_stopping.load(Ordering::SeqCst)
    }
}
