//! Many watchers in one thread. Each keeps a connection open, and sends its next long poll as soon
//! as it gets a response.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use replication_lab::http::Message;
use socket2::SockRef;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::{self, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::store::Query;

const BUFFER_BYTES: usize = 512;

/// How many watchers may wait for their first answer. A server would refuse 10,000 plain queries at
/// once.
const MAX_STARTING: usize = 256;

/// How long a watcher waits after a 503.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Dropping this closes all connections.
pub struct Watchers {
    tasks: JoinSet<Result<Infallible>>,
    counters: Arc<Counters>,
    _runtime: Runtime,
}

/// The responses to all watchers so far.
pub struct Responses {
    /// The answers that differed from the previous one.
    pub answers: usize,
    /// The responses with the status 503.
    pub unavailable: usize,
}

#[derive(Default)]
struct Counters {
    answers: AtomicUsize,
    unavailable: AtomicUsize,
}

struct Watcher {
    stream: BufReader<TcpStream>,
    address: SocketAddr,
    query: String,
    counters: Arc<Counters>,
}

impl Watchers {
    pub fn start(address: SocketAddr, queries: impl Iterator<Item = Query>) -> Result<Self> {
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let counters = Arc::default();
        let mut tasks = JoinSet::new();
        let starting = Arc::new(Semaphore::new(MAX_STARTING));
        for query in queries {
            let permit = runtime.block_on(Arc::clone(&starting).acquire_owned())?;
            let watcher = runtime.block_on(Watcher::connect(address, &query, &counters))?;
            tasks.spawn_on(watcher.run(permit), runtime.handle());
        }
        Ok(Self { tasks, counters, _runtime: runtime })
    }

    /// Fails if a watcher ended.
    pub fn responses(&mut self) -> Result<Responses> {
        if let Some(result) = self.tasks.try_join_next() {
            let Err(error) = result?;
            return Err(error.context("a watcher has failed"));
        }
        Ok(Responses {
            answers: self.counters.answers.load(Ordering::Relaxed),
            unavailable: self.counters.unavailable.load(Ordering::Relaxed),
        })
    }
}

impl Watcher {
    async fn connect(address: SocketAddr, query: &Query, counters: &Arc<Counters>) -> Result<Self> {
        let stream = open(address).await?;
        let query = serde_json::to_string(query)?;
        Ok(Self { stream, address, query, counters: Arc::clone(counters) })
    }

    async fn run(mut self, starting: OwnedSemaphorePermit) -> Result<Infallible> {
        let mut response = self.post("/v1/query").await?;
        drop(starting);
        loop {
            let digest = response.header("etag").context("there is no ETag")?.trim_matches('"');
            let path = format!("/v1/query?unless={digest}&wait=300");
            response = self.post(&path).await?;
            if response.status()? == 200 {
                self.counters.answers.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Repeats a request while the server is unavailable.
    async fn post(&mut self, path: &str) -> Result<Message> {
        let Self { stream, address, query, counters } = self;
        let length = query.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n\r\n{query}"
        );
        loop {
            stream.write_all(request.as_bytes()).await?;
            let response = Message::read(stream).await?;
            match response.status()? {
                200 | 204 => return Ok(response),
                503 => counters.unavailable.fetch_add(1, Ordering::Relaxed),
                _ => bail!("{}", String::from_utf8_lossy(&response.to_bytes())),
            };
            sleep(RETRY_PAUSE).await;
            // A crowded server closes the connection after an error.
            *stream = open(*address).await?;
        }
    }
}

async fn open(address: SocketAddr) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    // A reset frees the port at once, for the next round.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, stream))
}
