//! The metrics and the liveness check of a replica survive a flood of connections.
//!
//! The test builds `raft-kv`, unless `PROGRAMS` is a directory that contains it.

use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Result;
use harness::{Site, free_address, wait_until};
use lab::flood::Flood;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use replication_lab::programs;
use serde_json::json;
use service_harness::{Server, ServiceSite};

#[test]
fn the_metrics_are_served_beside_thousands_of_idle_and_slow_connections() -> Result<()> {
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;

    let target = free_address();
    let site = Site::with_clients(1);
    site.set_info("metrics", |_| json!(target));
    let raft_kv = programs::programs()?.join("raft-kv");
    let server = Server::start(site.server_command(raft_kv, 1, &[]));
    let folder = format!("/proc/{}/fd", server.process.id());
    let count_descriptors = || fs::read_dir(&folder).unwrap().count();
    assert_is_served(target, "/metrics")?;
    let descriptors = count_descriptors();
    let mebibytes = server.process.peak_mebibytes();

    for bytes in [Vec::new(), b"GET /metr".to_vec()] {
        Flood { target, per_second: 2_000, addresses: 1, bytes }.during(|| {
            wait_until(|| count_descriptors() >= descriptors + 60);
            for _ in 0..100 {
                assert_is_served(target, "/metrics")?;
                assert_is_served(target, "/live")?;
            }
            assert!(count_descriptors() < descriptors + 70);
            assert!(server.process.peak_mebibytes() < mebibytes + 16);
            Ok(())
        })?;
    }
    Ok(())
}

fn assert_is_served(address: SocketAddr, path: &str) -> Result<()> {
    let mut connection = TcpStream::connect(address)?;
    // A connection of the flood may last longer.
    connection.set_read_timeout(Some(Duration::from_secs(5)))?;
    connection.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes())?;
    let response = io::read_to_string(connection)?;
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    Ok(())
}
