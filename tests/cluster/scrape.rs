//! The book's recipe for serving metrics.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use oxhttp::model::{Body, HeaderValue, Response, StatusCode, Version};
use raft_cluster::Monitor;
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::encoding::prometheus_text;
use raft_cluster::prometheus::prometheus_client::registry::Registry;

/// Serves the metrics at every path, until the process ends. Pass `server.monitor()`.
fn serve_metrics(address: SocketAddr, monitor: Monitor) -> io::Result<()> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Collector::new(monitor)));

    let http = oxhttp::Server::new(move |request| {
        // Make oxhttp close the connection, because it sends a 500 when an idle one times out.
        request.headers_mut().insert("Connection", HeaderValue::from_static("close"));
        let mut text = String::new();
        let status = match prometheus_text::encode(&mut text, &registry) {
            Ok(()) => StatusCode::OK,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Response::builder()
            .version(Version::HTTP_10) // tells the client that the connection closes
            .status(status)
            .header("Content-Type", prometheus_text::CONTENT_TYPE)
            .body(Body::from(text))
            .expect("the header is valid")
    });
    // Each connection takes a thread, so limit their number and how long they may be idle.
    http.with_max_concurrent_connections(16)
        .with_global_timeout(Duration::from_secs(10))
        .bind(address)
        .spawn()?;
    Ok(())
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
