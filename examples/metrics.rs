//! Serves the metrics of a server to Prometheus, for a program that has no HTTP server of its own.
//!
//! ```text
//! cargo run --example metrics -- 127.0.0.1:9150
//! curl http://127.0.0.1:9150/metrics  # in a second terminal
//! ```
//!
//! A copy of this file needs the crate `raft-cluster` with the feature `prometheus`, and these:
//!
//! ```text
//! cargo add hyper hyper-util tokio --features hyper/http1,hyper/server,hyper-util/tokio,tokio/net,tokio/rt,tokio/time
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, io, thread};

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use raft_cluster::crossbeam_channel::bounded;
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::{encoding::prometheus_text, registry::Registry};
use raft_cluster::{BoxError, Config, Monitor, Pid, Sender, Server};
use tokio::net::{TcpListener, TcpStream};
use tokio::{runtime, task::JoinSet, time};

/// Further connections wait, so that HTTP clients cannot use up the server's file descriptors.
const MAX_CONNECTIONS: usize = 16;

/// How long a connection may last. This equals the default scrape timeout of Prometheus.
const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), BoxError> {
    let address = env::args().nth(1).ok_or("usage: metrics ADDRESS:PORT")?.parse()?;
    // Start the server last. It accepts messages at once, and they would be lost if the port for
    // the metrics turned out to be taken.
    let metrics = serve_metrics(address)?;
    let (mailbox, server) = Server::start(&Config::local(1), Pid::new(1))?;
    metrics.send(server.monitor())?;
    println!("serving http://{address}/metrics");

    for envelope in &mailbox.inbox {
        println!("a message from server {}", envelope.from);
    }
    Ok(())
}

/// Listens on `address`, and returns a channel that takes the server's monitor. A thread then serves
/// its metrics at every path, until the process ends. Async code may call this too.
pub(crate) fn serve_metrics(address: SocketAddr) -> io::Result<Sender<Monitor>> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener)?
    };
    let (sender, monitors) = bounded(1);
    thread::Builder::new().spawn(move || {
        let Ok(monitor) = monitors.recv() else { return }; // the server has not started
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Collector::new(monitor)));
        runtime.block_on(accept(listener, Arc::new(registry)));
    })?;
    Ok(sender)
}

async fn accept(listener: TcpListener, registry: Arc<Registry>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == MAX_CONNECTIONS {
            connections.join_next().await; // an error concerns only its client
        }
        let Ok((stream, _)) = listener.accept().await else {
            time::sleep(Duration::from_millis(100)).await; // descriptors may have run out
            continue;
        };
        connections.spawn(time::timeout(TIMEOUT, answer(stream, Arc::clone(&registry))));
    }
}

async fn answer(stream: TcpStream, registry: Arc<Registry>) -> hyper::Result<()> {
    let service = service_fn(|_| async {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry)?;
        let mut response = Response::new(text);
        let content_type = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        Ok::<_, fmt::Error>(response)
    });
    http1::Builder::new()
        .keep_alive(false)
        .half_close(true) // clients such as `nc` close their side before they read the response
        .writev(false) // `writev` can raise SIGPIPE, which ends a host program in C
        .serve_connection(TokioIo::new(stream), service)
        .await
}
