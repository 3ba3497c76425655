//! The least that a write can take: one write to the disk, and one round trip between two servers.
//! Three servers on one machine take longer, since they share its cores and its disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use lab::addresses::free_addresses;
use lab::children::Process;
use lab::{BOUND, Result, config_text};
use raft_cluster::{Config, Envelope, Event, Mailbox, Pid, Server};

use super::server::Role;
use super::work::latencies;

/// About the size of the log entry of a small command.
const ENTRY: usize = 160;

const FILE: usize = 16 << 20;

/// A message of this kind is written to the disk before it is returned.
const DURABLE: u8 = 1;

pub struct Floor {
    log: Log,
    mailbox: Mailbox,
    _server: Server,
    _echoes: [Process; 2],
}

/// A file that has its full size already, as in the log of raft-replica.
struct Log {
    file: File,
    offset: usize,
}

impl Log {
    fn create(folder: &Path, pid: u32) -> io::Result<Self> {
        let mut file = File::create_new(folder.join(format!("floor-{pid}")))?;
        file.write_all(&vec![0; FILE])?;
        file.sync_all()?;
        Ok(Self { file, offset: 0 })
    }

    fn write(&mut self) -> io::Result<()> {
        self.offset = (self.offset + ENTRY) % (FILE - ENTRY);
        self.file.write_all_at(&[7; ENTRY], self.offset as u64)?;
        self.file.sync_data()
    }
}

impl Floor {
    pub fn start(folder: &Path) -> Result<Self> {
        let urls: Vec<String> = free_addresses(3)?.iter().map(ToString::to_string).collect();
        let config = config_text(&urls);
        let echo = |pid| {
            let role = Role::Echo { config: config.clone(), pid, folder: folder.to_owned() };
            Process::start(&role, |(): ()| ())
        };
        let echoes = [echo(2)?, echo(3)?];
        let (mailbox, server) = start(&config.parse()?, 1)?;
        for _ in &echoes {
            while !matches!(server.events().recv_timeout(BOUND)?, Event::Up(_)) {}
        }
        Ok(Self { log: Log::create(folder, 1)?, mailbox, _server: server, _echoes: echoes })
    }

    /// Returns the median and the 99th percentile of the time that the disk takes, in seconds.
    pub fn disk(&mut self, lasts: Duration) -> Result<Vec<f64>> {
        Ok(latencies(lasts, || self.log.write())?)
    }

    /// Returns the same for a round trip of a message.
    pub fn round_trip(&self, lasts: Duration) -> Result<Vec<f64>> {
        latencies(lasts, || {
            self.mailbox.outbox.send(Envelope::to(Pid::new(2), vec![0; ENTRY]))?;
            self.mailbox.inbox.recv_timeout(BOUND)?;
            Ok(())
        })
    }

    /// Returns the same for the messages and writes of Raft, without its logic and threads. Three servers
    /// write, and the first one waits for one of the others.
    pub fn quorum(&mut self, lasts: Duration) -> Result<Vec<f64>> {
        let (mut sent, mut answers) = (0, [0; 2]);
        let inbox = &self.mailbox.inbox;
        let figures = latencies(lasts, || -> Result<()> {
            self.mailbox.outbox.send(Envelope::broadcast(vec![DURABLE; ENTRY]))?;
            sent += 1;
            self.log.write()?;
            while !answers.contains(&sent) {
                answers[inbox.recv_timeout(BOUND)?.from.as_u32() as usize - 2] += 1;
            }
            Ok(())
        })?;
        for _ in answers[0] + answers[1]..2 * sent {
            inbox.recv_timeout(BOUND)?;
        }
        Ok(figures)
    }
}

fn start(config: &Config, pid: u32) -> Result<(Mailbox, Server)> {
    Ok(Server::builder(config, Pid::new(pid)).idle_timeout(None).start()?)
}

/// Returns all messages.
pub fn echo(config: &Config, pid: u32, folder: &Path) -> Result<()> {
    let mut log = Log::create(folder, pid)?;
    let (mailbox, _server) = start(config, pid)?;
    let _end = lab::children::orders::<()>();
    for envelope in &mailbox.inbox {
        if envelope.msg[0] == DURABLE {
            log.write()?;
        }
        mailbox.outbox.send(envelope.reply(envelope.msg.clone()))?;
    }
    Ok(())
}
