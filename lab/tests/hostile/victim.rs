//! The attacked server, in a process of its own. The process is this test program, which runs
//! [`a_server_under_attack`].
//!
//! The server returns every message of a real peer. It answers every order with a [`Report`] on its
//! standard output, which no attack reaches.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Stdio, exit};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, never, select, unbounded};
use raft_cluster::{Config, Envelope, Mailbox, Pid, Server};
use serde::{Deserialize, Serialize};

use lab::process::{own_role, program_with};
use lab::{BOUND, within};

/// The window and the largest message of all servers, in bytes.
pub const WINDOW: usize = 1 << 20;

/// The peer timeout of all servers.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub struct Role {
    pub config: String,
    pub secret: Option<String>,
    /// The pids whose messages it answers.
    pub friends: Vec<u32>,
}

/// Orders to the server. It answers each one with a report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Order {
    Report,
    /// Stop reading the inbox.
    Ignore,
    /// Read the inbox again.
    Listen,
    /// Shut down.
    End,
}

/// The state of the server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub rejected: u64,
    /// How many messages were delivered, by the pid of the sender.
    pub delivered: BTreeMap<u32, u64>,
}

/// The running server. Dropping this kills it.
pub struct Victim {
    process: Child,
    orders: ChildStdin,
    reports: Receiver<Report>,
}

impl Victim {
    /// Starts the server. It listens when this returns.
    pub fn start(role: &Role) -> Self {
        let mut program = program_with("victim::a_server_under_attack", role);
        let mut process = program.stdout(Stdio::piped()).spawn().unwrap();
        let orders = process.stdin.take().unwrap();
        let reports = reports(process.stdout.take().unwrap());
        let mut victim = Self { process, orders, reports };
        victim.order(Order::Report);
        victim
    }

    pub fn order(&mut self, order: Order) -> Report {
        writeln!(self.orders, "{}", serde_json::to_string(&order).unwrap()).unwrap();
        self.reports.recv_timeout(BOUND).expect("the server answers")
    }

    /// Returns how many file descriptors the server has open.
    pub fn descriptors(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.process.id())).unwrap().count()
    }

    /// Returns the peak memory of the server, in KiB.
    pub fn peak(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        peak.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

fn reports(stdout: ChildStdout) -> Receiver<Report> {
    let (sender, reports) = unbounded();
    thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            // The test runner prints some text before the first report.
            let Some(report) = line.find("{\"rejected\"") else { continue };
            let _ = sender.send(serde_json::from_str(&line[report..]).unwrap());
        }
    });
    reports
}

impl Drop for Victim {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = within(BOUND, "the killed victim to end", || self.process.wait());
    }
}

#[test]
#[ignore = "the other tests run it as a separate process"]
fn a_server_under_attack() {
    let Some(role) = own_role::<Role>() else { return };
    crate::siege::raise_file_limit();
    let config: Config = role.config.parse().unwrap();
    let builder = crate::siege::tuned(Server::builder(&config, Pid::new(1)));
    let builder = match &role.secret {
        Some(secret) => builder.secret_key(secret.parse().unwrap()),
        None => builder,
    };
    let (mailbox, server) = builder.start().unwrap();
    let report = serve(&mailbox, &server, &role.friends);
    server.shutdown();
    report.tell();
}

fn serve(mailbox: &Mailbox, server: &Server, friends: &[u32]) -> Report {
    let orders = orders();
    let nothing = never();
    let mut inbox = &mailbox.inbox;
    let mut report = Report::default();
    loop {
        select! {
            recv(inbox) -> envelope => {
                let Envelope { from, msg_id, msg, .. } = envelope.expect("the inbox stays open");
                *report.delivered.entry(from.as_u32()).or_default() += 1;
                if friends.contains(&from.as_u32()) {
                    let answer = Envelope::to(from, msg).with_id(msg_id);
                    mailbox.outbox.send_timeout(answer, BOUND).unwrap();
                }
            }
            recv(orders) -> order => {
                match order.unwrap() {
                    Order::Report => {}
                    Order::Ignore => inbox = &nothing,
                    Order::Listen => inbox = &mailbox.inbox,
                    Order::End => return report,
                }
                report.rejected = server.stats().rejected;
                report.tell();
            }
        }
    }
}

/// Reads the orders from standard input. The process exits when that is closed.
fn orders() -> Receiver<Order> {
    let (sender, orders) = bounded(0);
    thread::spawn(move || {
        for line in io::stdin().lines() {
            sender.send(serde_json::from_str(&line.unwrap()).unwrap()).unwrap();
        }
        exit(1);
    });
    orders
}

impl Report {
    fn tell(&self) {
        println!("{}", serde_json::to_string(self).unwrap());
    }
}
