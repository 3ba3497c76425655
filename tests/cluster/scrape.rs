//! The book's recipe for serving metrics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use hyper::{Response, header::HeaderValue, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use raft_cluster::Monitor;
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::{encoding::prometheus_text, registry::Registry};
use tokio::net::{TcpListener, TcpStream};
use tokio::{runtime, task::JoinSet, time};

/// Serves the metrics at every path, until the process ends. Pass `server.monitor()`.
fn serve_metrics(address: SocketAddr, monitor: Monitor) -> io::Result<()> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Collector::new(monitor)));
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind(address))?;
    thread::Builder::new().spawn(move || runtime.block_on(accept(listener, registry.into())))?;
    Ok(())
}

async fn accept(listener: TcpListener, registry: Arc<Registry>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == 16 {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            time::sleep(Duration::from_millis(100)).await; // descriptors may have run out
            continue;
        };
        connections.spawn(time::timeout(Duration::from_secs(10), answer(stream, registry.clone())));
    }
}

async fn answer(stream: TcpStream, registry: Arc<Registry>) -> hyper::Result<()> {
    let service = service_fn(|_| async {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry)?;
        let mut response = Response::new(text);
        let content_type = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
        response.headers_mut().insert("Content-Type", content_type);
        Ok::<_, fmt::Error>(response)
    });
    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service).await
}

#[test]
fn the_recipe_of_the_book_answers_a_scrape_once() {
    use std::fs;
    use std::io::Write;
    use std::net::TcpStream;

    use crate::support::{Cluster, ONE};

    let page = fs::read_to_string("docs/monitoring.md").unwrap();
    let (_, rest) = page.split_once("```rust\n").unwrap();
    let (recipe, _) = rest.split_once("```").unwrap();
    assert!(include_str!("scrape.rs").contains(recipe), "the book has another recipe");

    let (_mailbox, server) = Cluster::simulated(1).start(ONE);
    let address = harness::free_address();
    serve_metrics(address, server.monitor()).unwrap();
    let mut scrape = TcpStream::connect(address).unwrap();
    scrape.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let response = io::read_to_string(scrape).unwrap();
    assert_eq!(response.matches("HTTP/1.").count(), 1, "{response}");
    assert!(response.contains("raft_cluster_server_info{pid=\"1\""), "{response}");
}
