//! The attacked server in a process of its own, and a peer whose messages it echoes.

use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;
use std::{fs, thread};

use anyhow::Result;
use harness::{BOUND, try_poll};
use lab::process::peak_memory_bytes;
use lab::servers::{ONE, Servers, THREE, TWO};
use lab::waits::receive;
use lab::worker::{self, Worker};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use raft_cluster::{Builder, Envelope, Mailbox, Server, Stats};
use serde::{Deserialize, Serialize};

pub struct Victim {
    pub address: SocketAddr,
    /// The state before the attack.
    pub initial: Report,
    pub servers: Servers,
    peer: (Mailbox, Server),
    worker: Worker,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Report,
    StopReading,
    ResumeReading,
    ShutDown,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub rejected: u64,
    /// The rejections that blame the key of a listed server.
    pub blamed_keys: u64,
    pub descriptors: usize,
    memory_bytes: usize,
}

impl Victim {
    /// Runs an attack on a server without keys, and on one with keys.
    pub fn each(attack: impl Fn(Self) -> Result<()>) -> Result<()> {
        attack(Self::start(Servers::on_loopback(3))?)?;
        attack(Self::with_keys()?)
    }

    pub fn with_keys() -> Result<Self> {
        Self::start(Servers::on_loopback(3).with_keys())
    }

    fn start(servers: Servers) -> Result<Self> {
        let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        assert!(max_files > 11_000, "raise the hard limit of open files");
        setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
        let mut worker = Worker::spawn(&servers)?;
        let peer = servers.start_with(TWO, options)?;
        let (mailbox, _) = &peer;
        assert_echoes(mailbox, 0..200);
        let address = servers.url(ONE).parse()?;
        let initial = worker.call(&Request::Report)?;
        Ok(Self { address, initial, servers, peer, worker })
    }

    pub fn call(&mut self, request: Request) -> Result<Report> {
        self.worker.call(&request)
    }

    pub fn await_report(&mut self, is_wanted: impl Fn(&Report) -> bool) -> Result<Report> {
        try_poll("the victim", || self.call(Request::Report), is_wanted)
    }

    /// Sends one message, and waits for its echo.
    pub fn round_trip(&self) {
        let (mailbox, _) = &self.peer;
        assert_echoes(mailbox, 0..1);
    }

    /// Starts a peer that has not connected before.
    pub fn start_late_peer(&self) -> Result<(Mailbox, Server)> {
        self.servers.start_with(THREE, options)
    }

    /// Checks that the victim serves its peer, and that its peak memory grew by no more than this
    /// bound.
    pub fn assert_unharmed(&mut self, max_growth_mib: usize) -> Result<Report> {
        let (mailbox, _) = &self.peer;
        assert_echoes(mailbox, 0..200);
        let report = self.call(Request::Report)?;
        let growth = report.memory_bytes.saturating_sub(self.initial.memory_bytes);
        assert!(growth <= max_growth_mib << 20, "the victim has grown by {growth} bytes");
        Ok(report)
    }
}

pub fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_write_timeout(Some(BOUND)).unwrap();
    stream.set_read_timeout(Some(BOUND)).unwrap();
    stream
}

pub fn assert_echoes(mailbox: &Mailbox, ids: Range<i64>) {
    for id in ids.clone() {
        mailbox.outbox.send_timeout(Envelope::to(ONE, "genuine").with_id(id), BOUND).unwrap();
    }
    for id in ids {
        assert_eq!(receive(mailbox).msg, id.to_string());
    }
}

pub fn options(builder: Builder) -> Builder {
    builder
        .heartbeat(Duration::from_millis(100))
        .peer_timeout(Duration::from_secs(1))
        .linger(Duration::from_millis(200))
        .window(1 << 20)
        .max_message(1 << 20)
}

#[test]
#[ignore = "the other tests run it as the victim"]
fn worker() -> Result<()> {
    static READING: Mutex<()> = Mutex::new(());
    let Some(servers) = worker::role::<Servers>()? else { return Ok(()) };
    let (mailbox, server) = servers.start_with(ONE, options)?;
    thread::spawn(move || {
        for envelope in mailbox.inbox {
            drop(READING.lock());
            let is_genuine = [TWO, THREE].contains(&envelope.from) && envelope.msg == "genuine";
            assert!(is_genuine, "{envelope:?}");
            mailbox.outbox.send(envelope.reply(envelope.msg_id.to_string())).unwrap();
        }
    });
    let respond = |stats: Stats| {
        let descriptors = fs::read_dir("/proc/self/fd")?.count();
        worker::respond(&Report {
            rejected: stats.rejections.total(),
            blamed_keys: stats.rejections.wrong_server_key + stats.rejections.impostor,
            descriptors,
            memory_bytes: peak_memory_bytes()?,
        })
    };
    let mut pause = None;
    loop {
        match worker::request()? {
            Request::Report => {}
            Request::StopReading => pause = Some(READING.lock()),
            Request::ResumeReading => drop(pause.take()),
            Request::ShutDown => {
                let report = server.shutdown().unwrap_or_else(|error| *error.report);
                return respond(report.stats);
            }
        }
        respond(server.stats())?;
    }
}
