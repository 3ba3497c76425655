//! The process of one server. One thread sends and reconfigures, and another one audits the inbox.

use std::time::Duration;
use std::{array, thread};

use anyhow::{Context, Result, ensure};
use crossbeam_channel::{Receiver, Sender, bounded, select, tick};
use harness::poll;
use lab::process::peak_memory_bytes;
use lab::servers::Servers;
use lab::waits::await_peers;
use lab::worker;
use parking_lot::Mutex;
use raft_cluster::{Envelope, Event, PeerState, Pid, Rejection, Server};
use serde::{Deserialize, Serialize};

use super::audit::{Audit, Epoch, Stamp};
use super::members::{SERVERS, peers_of};

const MESSAGE_BYTES: usize = 600_000;
const WINDOW_BYTES: usize = 2 << 20;
const OUTBOX_CAPACITY: usize = 32;

/// The memory that the options above allow.
pub const MAX_MEMORY_BYTES: usize = {
    let frame = 1 << 20;
    let streams = 8;
    let program = 12 << 20;
    let in_libzmq = 2 * WINDOW_BYTES + frame;
    // Each stream has a window in each direction, and one message may arrive in fragments.
    let peer = 2 * (streams * WINDOW_BYTES + in_libzmq) + MESSAGE_BYTES;
    let inbox = WINDOW_BYTES + frame;
    let events = WINDOW_BYTES + MESSAGE_BYTES;
    (SERVERS - 1) * peer + OUTBOX_CAPACITY * MESSAGE_BYTES + inbox + events + program
};

/// The `msg_id` of a process's last message.
const FINAL: i64 = -1;

/// The first request to a worker.
#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub servers: Servers,
    pub index: usize,
    pub generation: u32,
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Lists a peer at this url, or removes it.
    Reconfigure { peer: usize, url: Option<String> },
    /// Exchanges the final messages, and ends the process.
    Finish,
}

#[derive(Serialize, Deserialize)]
pub struct Report {
    pub sent: u64,
    pub resent: u64,
    pub received: u64,
    pub memory_bytes: usize,
    pub heard: [Epoch; SERVERS],
}

/// The state of a peer that both threads share.
#[derive(Default)]
struct Peer {
    audit: Audit,
    epoch: Epoch,
    /// The counts before the last removal, which resets the server's statistics.
    earlier_acknowledged: u64,
    earlier_missed: u64,
    /// How many messages returned since the last removal, and how many must.
    returned: u64,
    must_return: u64,
    events_missed_at_removal: u64,
    has_finished: bool,
}

pub fn run(setup: &Setup) -> Result<()> {
    let base_memory_bytes = peak_memory_bytes()?;
    let (mailbox, server) = setup.servers.start_with(pid(setup.index), |builder| {
        let builder = builder.window(WINDOW_BYTES).max_message(MESSAGE_BYTES);
        builder.outbox_capacity(OUTBOX_CAPACITY).inbox_capacity(256)
    })?;
    let epoch = Epoch { generation: setup.generation, removals: 0 };
    let peers = &array::from_fn(|_| Mutex::new(Peer { epoch, ..Peer::default() }));
    let servers = setup.servers.clone();
    let outbox = mailbox.outbox;
    let producer = Producer { server: &server, peers, servers, outbox, stamps: Default::default() };
    let consumer = Consumer { server: &server, peers, base_memory_bytes };
    thread::scope(|scope| {
        scope.spawn(|| producer.run().unwrap());
        consumer.run(&mailbox.inbox).unwrap();
    });
    // The audit has accounted for each message, so the report adds nothing.
    let _ = server.shutdown();
    Ok(())
}

struct Producer<'a> {
    server: &'a Server,
    peers: &'a [Mutex<Peer>; SERVERS],
    servers: Servers,
    outbox: Sender<Envelope>,
    /// Each message carries a stamp for each server, so that it can be broadcast.
    stamps: [Stamp; SERVERS],
}

impl Producer<'_> {
    fn run(mut self) -> Result<()> {
        let (forward, requests) = bounded(1);
        thread::spawn(move || while forward.send(worker::request()).is_ok() {});
        loop {
            self.update_stamps();
            for _ in 0..fastrand::u32(1..2_000) {
                self.send_random()?;
            }
            let pause = Duration::from_millis(fastrand::u64(..30));
            let Ok(request) = requests.recv_timeout(pause) else { continue };
            match request? {
                Request::Reconfigure { peer, url: Some(url) } => self.list(peer, url)?,
                Request::Reconfigure { peer, url: None } => self.remove(peer)?,
                Request::Finish => break,
            }
        }
        await_peers(self.server, |peer| {
            matches!(peer.state, PeerState::Up | PeerState::Left)
                && peer.queued + peer.in_flight == 0
        });
        self.update_stamps();
        let message = postcard::to_vec(&self.stamps)?;
        Ok(self.outbox.send(Envelope::broadcast(message).with_id(FINAL))?)
    }

    fn update_stamps(&mut self) {
        for (at, stamp) in self.stamps.iter_mut().enumerate() {
            let acknowledged = self.server.stats_of(pid(at)).map_or(0, |stats| stats.acknowledged);
            let peer = self.peers[at].lock();
            stamp.acknowledged = peer.earlier_acknowledged + acknowledged;
            stamp.epoch = peer.epoch;
            stamp.heard = peer.audit.epoch();
        }
    }

    fn send_random(&mut self) -> Result<()> {
        let max_bytes = if fastrand::u16(..1_000) == 0 { MESSAGE_BYTES } else { 700 };
        let mut message = postcard::to_vec(&self.stamps)?;
        message.resize(fastrand::usize(message.len()..max_bytes), padding(&self.stamps));
        if fastrand::u8(..3) == 0 {
            for stamp in &mut self.stamps {
                stamp.sequence += 1;
            }
            return Ok(self.outbox.send(Envelope::broadcast(message))?);
        }
        let to = (index(self.server.pid()) + fastrand::usize(1..SERVERS)) % SERVERS;
        self.stamps[to].sequence += 1;
        if !self.servers.urls.contains_key(&pid(to).as_u32()) {
            self.peers[to].lock().must_return += 1;
        }
        Ok(self.outbox.send(Envelope::to(pid(to), message))?)
    }

    fn remove(&mut self, at: usize) -> Result<()> {
        let mut peer = self.peers[at].lock();
        let before = self.server.stats();
        let Some(stats) = self.server.stats_of(pid(at)) else { return Ok(()) };
        peer.epoch.removals += 1;
        peer.earlier_acknowledged += stats.acknowledged;
        peer.earlier_missed += stats.missed;
        peer.returned = 0;
        peer.events_missed_at_removal = before.events_missed;
        drop(peer);

        self.servers.urls.remove(&pid(at).as_u32());
        self.server.reconfigure(&self.servers.config()?)?;
        // This count includes the messages that were dropped before the removal.
        let removed = self.server.stats().removed - before.removed;
        self.peers[at].lock().must_return = removed - stats.returned.total();
        Ok(())
    }

    fn list(&mut self, at: usize, url: String) -> Result<()> {
        let previous = self.servers.urls.insert(pid(at).as_u32(), url);
        if previous.is_none() {
            self.await_returns(at)?;
        }
        self.server.reconfigure(&self.servers.config()?)?;
        Ok(())
    }

    /// Waits until all unacknowledged messages to a removed peer return.
    fn await_returns(&self, at: usize) -> Result<()> {
        // When this undeliverable message leaves the outbox, all earlier ones have been handled.
        self.outbox.send(Envelope::to(self.server.pid(), ""))?;
        let outstanding = || {
            // While the channel of events is full, returned messages are only counted.
            let events_missed = self.server.stats().events_missed;
            let peer = self.peers[at].lock();
            let returned = peer.returned + events_missed - peer.events_missed_at_removal;
            (self.outbox.len(), peer.must_return.saturating_sub(returned))
        };
        poll("messages to a removed peer to return", outstanding, |counts| *counts == (0, 0));
        Ok(())
    }
}

struct Consumer<'a> {
    server: &'a Server,
    peers: &'a [Mutex<Peer>; SERVERS],
    base_memory_bytes: usize,
}

impl Consumer<'_> {
    fn run(&self, inbox: &Receiver<Envelope>) -> Result<()> {
        let reports = tick(Duration::from_millis(200));
        loop {
            select! {
                recv(inbox) -> envelope => match envelope {
                    Ok(envelope) => self.check(&envelope)?,
                    Err(_) => break,
                },
                recv(self.server.events()) -> event => {
                    if let Ok(event) = event {
                        self.observe(&event);
                    }
                }
                recv(reports) -> _ => self.report()?,
            }
        }
        for at in peers_of(index(self.server.pid())) {
            ensure!(self.peers[at].lock().has_finished, "no final message from server {}", pid(at));
        }
        self.report()
    }

    fn check(&self, envelope: &Envelope) -> Result<()> {
        let from = envelope.from;
        let to = self.server.pid();
        let (stamps, rest) = postcard::take_from_bytes(&envelope.msg)?;
        ensure!(rest == vec![padding(&stamps); rest.len()], "a message from {from} is corrupt");
        let stamp = stamps[index(to)];
        let peer = &mut *self.peers[index(from)].lock();
        peer.has_finished = envelope.msg_id == FINAL;
        let missed = || peer.earlier_missed + self.server.stats_of(from).map_or(0, |it| it.missed);
        peer.audit.check(stamp, peer.epoch, missed).with_context(|| {
            format!("from {from} to {to} in {:?}: {stamp:?} after {:?}", peer.epoch, peer.audit)
        })
    }

    fn observe(&self, event: &Event) {
        match event {
            Event::Returned { peer, .. } => self.peers[index(*peer)].lock().returned += 1,
            // A removed peer continues to send.
            Event::Rejected { reason: Rejection::UnknownSender(_), .. } => {}
            Event::Rejected { reason, .. } => eprintln!("server {}: {reason}", self.server.pid()),
            _ => {}
        }
    }

    /// Checks the statistics and the memory, and reports them to the parent.
    fn report(&self) -> Result<()> {
        let stats = self.server.stats();
        for peer in &stats.peers {
            let sum = peer.acknowledged + peer.returned.total() + peer.queued + peer.in_flight;
            ensure!(peer.accepted == sum, "the statistics do not add up: {peer:?}");
        }
        let memory_bytes = peak_memory_bytes()?.saturating_sub(self.base_memory_bytes);
        ensure!(memory_bytes <= MAX_MEMORY_BYTES, "the server took {memory_bytes} bytes of memory");
        worker::notify(&Report {
            sent: stats.messages_sent,
            resent: stats.peers.iter().map(|peer| peer.resent).sum(),
            received: stats.messages_received,
            memory_bytes,
            heard: self.peers.each_ref().map(|peer| peer.lock().audit.epoch()),
        })
    }
}

/// Returns the byte that fills the rest of a message.
fn padding(stamps: &[Stamp; SERVERS]) -> u8 {
    stamps.iter().map(|stamp| stamp.sequence).sum::<u64>() as u8
}

fn pid(index: usize) -> Pid {
    Pid::new(index as u32 + 1)
}

fn index(pid: Pid) -> usize {
    pid.as_u32() as usize - 1
}
