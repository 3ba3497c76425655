//! A transport for tests, which passes frames through channels within one process.
//!
//! This transport is used in three ways. With the feature `testing`, servers run over the simulated
//! [`network`] in real time. The simulation tests run servers over the same network in virtual
//! time. The model checker and the unit tests use no network: they hold the other ends of the
//! channels themselves, and decide which frames arrive.

#[cfg(feature = "testing")]
pub(crate) mod attachment;
#[cfg(feature = "testing")]
pub(crate) mod driver;
pub(crate) mod network;

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, Select, Sender, bounded, unbounded};

use crate::link::frame::Frame;
use crate::link::wire;
use crate::time::Time;
use crate::transport::{
    ConnectTimeouts, ConnectionEvent, FrameReceiver, FrameSender, InputWaker, ReceivedFrame,
};

/// What a server passes to the simulated network: a frame, or a request to connect.
#[derive(Clone, Debug)]
pub(crate) enum NetworkRequest {
    Frame(Frame),
    /// The server asks for a new connection to the peer. Frames that are still in flight on the old
    /// connection may be lost.
    Connect,
}

/// Sends frames to one peer.
pub(crate) struct MemoryFrameSender {
    /// Passes a frame or a connection request to the network. Returns an error if the network no
    /// longer exists.
    send: Box<dyn FnMut(NetworkRequest) -> io::Result<()> + Send>,
    events: Receiver<ConnectionEvent>,
}

/// Lets the simulated network tell the server that owns a connection when the connection is made,
/// is lost or fails.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionOwner {
    events: Sender<ConnectionEvent>,
    /// Wakes the output thread.
    notify: Sender<()>,
}

/// The channel on which a test receives everything that a server sends to one peer.
#[cfg(test)]
pub(crate) type Departures = Receiver<NetworkRequest>;

#[cfg(test)]
impl MemoryFrameSender {
    /// Creates a fake connection that puts every outgoing frame into the returned channel.
    /// Connection attempts always succeed.
    pub(crate) fn new() -> (Self, Departures) {
        let (sender, departures) = unbounded();
        let (notify, _) = bounded(1);
        let (owner, events) = ConnectionOwner::new(notify);
        let send = move |request| {
            if matches!(request, NetworkRequest::Connect) {
                owner.report(ConnectionEvent::Made);
            }
            sender.send(request).map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        (Self { send: Box::new(send), events }, departures)
    }

    /// Creates a fake connection that puts every outgoing frame into the returned channel. The
    /// simulation decides whether connection attempts succeed and when connections break, and
    /// reports this through `events`.
    pub(crate) fn simulated(events: Receiver<ConnectionEvent>) -> (Self, Departures) {
        let (sender, departures) = unbounded();
        let send =
            move |request| sender.send(request).map_err(|_| io::ErrorKind::BrokenPipe.into());
        (Self { send: Box::new(send), events }, departures)
    }
}

impl ConnectionOwner {
    /// Creates a `ConnectionOwner` for the simulated network, and a receiver for the server. Each
    /// call of `report` sends an event to that receiver, and wakes the output thread through
    /// `notify`.
    pub(crate) fn new(notify: Sender<()>) -> (Self, Receiver<ConnectionEvent>) {
        let (events, receiver) = unbounded();
        (Self { events, notify }, receiver)
    }

    /// Reports a connection event to the server, and wakes its output thread. Does nothing if the
    /// server has stopped.
    pub(crate) fn report(&self, event: ConnectionEvent) {
        let _ = self.events.send(event);
        let _ = self.notify.try_send(());
    }
}

impl FrameSender for MemoryFrameSender {
    /// Asks the network for a new connection. Ignores the time limits, because a simulated attempt
    /// either ends at once, or fails after the network's own timeout.
    fn connect(&mut self, _timeouts: ConnectTimeouts) {
        // Discard the pending events, which belong to the previous connection.
        while self.events.try_recv().is_ok() {}
        // Sending fails only if the network no longer exists, in which case there is nothing to
        // connect to.
        let _ = (self.send)(NetworkRequest::Connect);
    }

    fn poll(&mut self, _now: Time) -> Option<ConnectionEvent> {
        self.events.try_recv().ok()
    }

    /// Passes the frame to the network. The frame is first encoded and decoded again, so that tests
    /// also exercise the wire format.
    fn send(&mut self, frame: Frame) -> io::Result<()> {
        // Check that the payload's cached checksum matches its body. The libzmq transport sends the
        // cached value, so an outdated one would make the peer reject this payload for ever.
        #[cfg(test)]
        assert_eq!(
            frame.payload.checksums.of(&frame.payload.body, crc32fast::hash),
            crc32fast::hash(&frame.payload.body)
        );
        let header = wire::encode_header(&frame.header, &frame.payload);
        let frame = wire::decode(&header, frame.payload.body).map_err(io::Error::other)?;
        (self.send)(NetworkRequest::Frame(frame))
    }

    /// Drops the connection. Frames that are already in flight still arrive.
    fn close(self: Box<Self>, _linger: Duration) {}
}

/// Receives the frames of all peers.
pub(crate) struct MemoryFrameReceiver {
    arrivals: Receiver<ReceivedFrame>,
    wake_ups: Receiver<()>,
    /// A guard that releases the server's address in the simulated network when it is dropped.
    _address: Option<Box<dyn Send>>,
}

/// Lets the simulated network deliver frames to one server's `MemoryFrameReceiver`.
#[derive(Clone, Debug)]
pub(crate) struct ArrivalSender {
    frames: Sender<ReceivedFrame>,
    #[cfg(test)]
    wake_ups: Receiver<()>,
}

/// Wakes the input thread while it is blocked in `MemoryFrameReceiver::wait`.
pub(crate) struct MemoryWaker(Sender<()>);

impl MemoryFrameReceiver {
    pub(crate) fn new() -> (Self, MemoryWaker, ArrivalSender) {
        let (frames, arrivals) = unbounded();
        let (waker, wake_ups) = bounded(1);
        let arrival_sender = ArrivalSender {
            frames,
            #[cfg(test)]
            wake_ups: wake_ups.clone(),
        };
        let frame_receiver = Self { arrivals, wake_ups, _address: None };
        (frame_receiver, MemoryWaker(waker), arrival_sender)
    }
}

impl ArrivalSender {
    /// Delivers a frame to the server. The frame is discarded if the server has stopped.
    pub(crate) fn put(&self, frame: Frame) {
        let _ = self.frames.send(ReceivedFrame { frame: Ok(frame), authenticated: None });
    }

    /// Returns the number of unread frames.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }

    /// Clears the pending wake-up signal, as `FrameReceiver::wait` would.
    #[cfg(test)]
    pub(crate) fn take_wake_up(&self) {
        let _ = self.wake_ups.try_recv();
    }

    /// Returns whether `FrameReceiver::wait` would return at once, because a frame or a wake-up
    /// signal is pending.
    #[cfg(test)]
    pub(crate) fn is_ready(&self) -> bool {
        !self.frames.is_empty() || !self.wake_ups.is_empty()
    }
}

impl FrameReceiver for MemoryFrameReceiver {
    fn receive(&mut self) -> io::Result<Option<ReceivedFrame>> {
        Ok(self.arrivals.try_recv().ok())
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let mut select = Select::new();
        select.recv(&self.arrivals);
        select.recv(&self.wake_ups);
        // The caller checks for itself whether a frame has arrived.
        let _ = select.ready_timeout(timeout.unwrap_or(Duration::MAX));
        let _ = self.wake_ups.try_recv();
        Ok(())
    }
}

impl InputWaker for MemoryWaker {
    fn wake(&self) {
        // Sending fails if a wake-up is already pending, or if the receiver is gone. Neither case
        // needs another wake-up.
        let _ = self.0.try_send(());
    }
}
