//! The example `metrics`.

#[path = "../../examples/metrics.rs"]
#[expect(dead_code, reason = "its `main` runs as a program")]
mod recipe;

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use harness::{BOUND, Process, command, example, free_address};

use crate::support::{Cluster, ONE};

const REQUEST: &[u8] = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// Sends a request, and then closes this half of the connection, as `nc` does.
fn request(address: SocketAddr) -> TcpStream {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(REQUEST).unwrap();
    connection.shutdown(Shutdown::Write).unwrap();
    connection
}

#[track_caller]
fn assert_answered_once(connection: TcpStream) {
    connection.set_read_timeout(Some(BOUND)).unwrap();
    let response = io::read_to_string(connection).unwrap();
    assert_eq!(response.matches("HTTP/1.").count(), 1, "{response}");
    assert!(response.contains("raft_cluster_server_info{pid=\"1\""), "{response}");
}

#[test]
fn the_program_answers_a_scrape() {
    let address = free_address();
    let program = Process::spawn(command(example("metrics")).arg(address.to_string()));
    program.stdout.until("serving");
    assert_answered_once(request(address));
}

#[tokio::test]
async fn async_code_can_start_serving_before_the_server_starts() {
    let address = free_address();
    let metrics = recipe::serve_metrics(address).unwrap();
    let early = request(address);
    let (_mailbox, server) = Cluster::simulated(1).start(ONE);
    metrics.send(server.monitor()).unwrap();
    assert_answered_once(early);
}

#[test]
#[cfg(target_os = "linux")]
fn a_client_is_answered_although_it_closes_its_half_with_the_request() {
    use rustix::net::{SendFlags, send};

    let address = free_address();
    let (_mailbox, server) = Cluster::simulated(1).start(ONE);
    recipe::serve_metrics(address).unwrap().send(server.monitor()).unwrap();
    let client = TcpStream::connect(address).unwrap();
    // The answer to a later connection shows that the example waits for the request of this one.
    assert_answered_once(request(address));
    // With this flag, the request and the end of the stream travel in one packet.
    send(&client, REQUEST, SendFlags::MORE).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    assert_answered_once(client);
}

#[test]
#[cfg(target_os = "linux")]
fn a_client_that_resets_its_connection_raises_no_sigpipe() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    // The handler would also see the signals of other tests, so this one needs its own process.
    harness::with_system_faults(&[], || {
        let was_raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, Arc::clone(&was_raised)).unwrap();
        let address = free_address();
        let metrics = recipe::serve_metrics(address).unwrap();
        let impatient = request(address);
        socket2::SockRef::from(&impatient).set_linger(Some(Duration::ZERO)).unwrap();
        drop(impatient);

        let (_mailbox, server) = Cluster::simulated(1).start(ONE);
        metrics.send(server.monitor()).unwrap();
        assert_answered_once(request(address));
        assert!(!was_raised.load(Ordering::SeqCst));
    });
}
