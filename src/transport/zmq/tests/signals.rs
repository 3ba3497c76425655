//! Tests that the transport works while signals interrupt libzmq's calls, and that the transport
//! does not raise `SIGPIPE`.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use harness::{with_system_faults, within_bound};

use super::*;
use crate::tests::fixtures::{at, ms};
use crate::tests::sigpipe::assert_no_sigpipe;

#[test]
fn an_interrupted_socket_binds_connects_and_releases_its_address() {
    with_system_faults(&["poll:EINTR:50"], || {
        let address = harness::free_address();
        let url = format!("tcp://{address}");
        for _ in 0..50 {
            // Keep the context alive, so that only the frame receiver's `Drop` can release the
            // address. Terminating the context would release it too.
            let context = Arc::new(zmq::Context::new());
            let frame_receiver =
                ZmqFrameReceiver::bind(Arc::clone(&context), PEER, &Endpoint::parse(&url), 1_000)
                    .unwrap();
            assert_eq!(result(&url), Some(ConnectionEvent::Made));
            drop(frame_receiver);
            assert!(TcpStream::connect(address).is_err());
        }
    });
}

#[test]
fn an_interrupted_connection_does_not_look_lost() {
    with_system_faults(&["poll:EINTR:50"], || {
        let mut pair = Pair::connect();
        for second in 0..100 {
            assert_eq!(pair.frame_sender.poll(at(1_000 * second)), None);
        }
    });
}

/// The test needs a signal to arrive between sending a frame's header and sending its body. A
/// signal can interrupt a send only in `poll`, which libzmq calls at most once per millisecond. So
/// the test also slows `poll` down, to make libzmq call it again for the body.
#[test]
fn interrupted_frames_arrive_whole_and_wake_the_frame_receiver() {
    with_system_faults(&["poll:delay:30", "poll:EINTR:30"], || {
        let mut pair = Pair::connect();
        for _ in 0..100 {
            for bytes in [10, 500] {
                pair.frame_sender.send(frame(bytes)).unwrap();
                assert_eq!(pair.receive(), frame(bytes));
            }
        }
    });
}

#[test]
fn a_handshake_times_out_although_every_wait_is_interrupted() {
    with_system_faults(&["poll:EINTR:90", "recv:EINTR:100"], || {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        // With `has_alternatives`, the opener first uses the plain socket to find out which server
        // listens at the address. That read must time out too.
        for has_alternatives in [false, true] {
            let url = format!("tcp://{address}");
            let candidate = CandidateAddress {
                address: address.into(),
                url: Endpoint::parse(&url),
                has_alternatives,
            };
            let socket = TcpStream::connect(address).unwrap().into();
            let opener = ZmqOpener { peer: PEER, context: Arc::default(), max_queued_bytes: 0 };
            let open = move || opener.open(socket, &candidate, None, ms(50)).err();
            let error = within_bound("the handshake times out", open).unwrap();
            assert_eq!(error.cause, ConnectionFailure::Unanswered);
        }
    });
}

#[test]
fn greeting_a_closed_connection_raises_no_sigpipe() {
    assert_no_sigpipe(|| {
        let (socket, other_end) = UnixStream::pair().unwrap();
        let socket = Socket::from(OwnedFd::from(socket));
        drop(other_end);
        let error = identity::is_expected_server(PEER, &socket, BOUND).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    });
}
