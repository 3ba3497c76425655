//! A proxy for each server. It drops some responses, after the server did its work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use lab::BOUND;
use replication_lab::http::Message;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;

/// One in so many responses is dropped.
const DROP_ONE_IN: u32 = 20;

const BAD_GATEWAY: &[u8] = b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n";

/// How a proxy treats request ids.
#[derive(Clone, Copy)]
pub enum Ids {
    Keep,
    Remove,
}

/// Dropping this ends the proxies.
pub struct Proxies {
    urls: Vec<String>,
    dropped: Arc<AtomicU64>,
    _runtime: Runtime,
}

#[derive(Clone)]
struct Proxy {
    server: SocketAddr,
    ids: Ids,
    dropped: Arc<AtomicU64>,
}

impl Proxies {
    pub fn start(servers: impl Iterator<Item = SocketAddr>, ids: Ids) -> Result<Self> {
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let dropped = Arc::default();
        let mut urls = Vec::new();
        for server in servers {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
            urls.push(format!("http://{}", listener.local_addr()?));
            runtime.spawn(Proxy { server, ids, dropped: Arc::clone(&dropped) }.accept(listener));
        }
        Ok(Self { urls, dropped, _runtime: runtime })
    }

    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    pub fn dropped_responses(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

impl Proxy {
    async fn accept(self, listener: TcpListener) {
        loop {
            let (client, _) = listener.accept().await.expect("the proxy can accept");
            // An error closes the connection, and so the client sees it.
            tokio::spawn(self.clone().forward(client));
        }
    }

    /// Forwards the requests of one connection, until it drops a response.
    async fn forward(self, client: TcpStream) -> Result<()> {
        let mut client = BufReader::new(client);
        let mut server = BufReader::new(TcpStream::connect(self.server).await?);
        loop {
            let mut request = Message::read(&mut client).await?;
            if let Ids::Remove = self.ids {
                request.remove_header("idempotency-key");
            }
            server.write_all(&request.to_bytes()).await?;
            let response = timeout(BOUND, Message::read(&mut server)).await??;
            if fastrand::u32(..DROP_ONE_IN) == 0 {
                break;
            }
            client.write_all(&response.to_bytes()).await?;
        }
        self.dropped.fetch_add(1, Ordering::Relaxed);
        if fastrand::bool() {
            client.write_all(BAD_GATEWAY).await?;
        }
        Ok(())
    }
}
