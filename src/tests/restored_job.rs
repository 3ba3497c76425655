//! Tests a job whose process seems to have been restored from a snapshot. A bare transport plays
//! the peer, and forges the acknowledgement that a restored process would get.

use std::thread;
use std::time::Duration;

use harness::{BOUND, poll, within_bound};

use super::fixtures::{OWN, PEER, header, ms};
use crate::link::LinkLimits;
use crate::link::frame::{Frame, FrameHeader, Payload, StreamId, StreamProgress};
use crate::time::Time;
use crate::transport::{ConnectTimeouts, ConnectionEvent, zmq};
use crate::{Config, Job};

#[test]
fn a_false_acknowledgement_fails_the_job() {
    let config = Config::local(2);
    let mut peer = zmq::listen(PEER, config.endpoint(PEER).unwrap(), LinkLimits::TEST).unwrap();
    let job = Job::new(&config, OWN, [PEER]).timeout(Duration::MAX);
    let job = job.options(|server| server.heartbeat(ms(50)).peer_timeout(ms(200)));
    let run = thread::spawn(move || job.run(|_| Ok(())));

    let first = poll("a frame", || peer.frame_receiver.receive().unwrap(), Option::is_some);
    let first = first.unwrap().frame.unwrap().header;
    let mut forged = FrameHeader { cluster: first.cluster, ..header(1) };
    forged.acknowledgement.of = Some(first.incarnation);
    forged.acknowledgement.streams[StreamId::MAILBOX] =
        StreamProgress::up_to(header(1_000).position);
    let mut frame_sender = peer.dialer.frame_sender(OWN, config.endpoint(OWN).unwrap(), None);
    frame_sender.connect(ConnectTimeouts { connect: BOUND, handshake: BOUND });
    peer.notified.recv_timeout(BOUND).unwrap();
    assert_eq!(frame_sender.poll(Time::START), Some(ConnectionEvent::Made));
    frame_sender.send(Frame { header: forged, payload: Payload::HEARTBEAT }).unwrap();

    let error = within_bound("the job ends", move || run.join().unwrap()).unwrap_err();
    assert_eq!(error.server(), OWN);
    assert!(error.to_string().contains("restored from a snapshot"), "{error}");
}
