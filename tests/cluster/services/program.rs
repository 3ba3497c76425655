//! A service that stops gracefully, and logs its work on stdout.
//!
//! Each of the three sends messages to the next, which forwards them to the third. Each also calls
//! both peers. Before server 2 answers server 1, it asks server 3.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{env, process, thread};

use harness::BOUND;
use raft_cluster::{Config, Envelope, Mailbox, Pid, SecretKey, Server};
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;

use crate::support::{ONE, THREE, TWO};

/// Has the timeout of the drain and the linger time, in seconds.
pub const TIMEOUT_VARIABLE: &str = "SERVICE_TIMEOUT";

/// The `msg_id` of a message that has been forwarded.
const FORWARDED: i64 = 1;

struct Service {
    mailbox: Mailbox,
    server: Server,
    next_id: AtomicU64,
    is_quiet: AtomicBool,
}

/// Runs until SIGTERM. SIGUSR1 only ends the load that this service creates. SIGINT drains
/// without waiting for its own calls, which leaves it to the timeout to end them.
pub fn run(pid: Pid) {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGUSR1]).unwrap();
    let timeout = Duration::from_secs(env::var(TIMEOUT_VARIABLE).unwrap().parse().unwrap());
    let service = Service::start(pid, timeout);
    thread::scope(|scope| {
        let service = &service;
        scope.spawn(|| service.handle_inbox());
        let mut clients = Vec::new();
        for peer in service.server.peers().repeat(2) {
            clients.push(scope.spawn(move || service.create_load(peer)));
        }
        for peer in service.server.peers() {
            service.call(peer);
        }
        println!("ready");

        let signal = signals.forever().next();
        service.is_quiet.store(true, Ordering::Relaxed);
        if signal != Some(SIGINT) {
            for client in clients {
                client.join().unwrap();
            }
        }
        if signal == Some(SIGUSR1) {
            println!("quiet");
            signals.forever().next();
        }
        service.server.drain(timeout);
    });
    if let Err(error) = service.server.shutdown() {
        eprintln!("{error}");
        process::exit(1);
    }
}

impl Service {
    fn start(pid: Pid, linger: Duration) -> Self {
        let config = Config::load("config.json").unwrap();
        let mut builder = Server::builder(&config, pid).linger(linger).peer_timeout(BOUND);
        // Only a site with TLS has this file.
        if let Ok(key) = SecretKey::load(format!("server-{pid}.key")) {
            builder = builder.secret_key(key);
        }
        let (mailbox, server) = builder.start().unwrap();
        Self { mailbox, server, next_id: AtomicU64::new(0), is_quiet: AtomicBool::new(false) }
    }

    fn next_server(&self) -> Pid {
        Pid::new(self.server.pid().as_u32() % 3 + 1)
    }

    fn new_id(&self) -> String {
        let number = self.next_id.fetch_add(1, Ordering::Relaxed);
        format!("{}/{}/{number}", self.server.pid(), self.server.incarnation())
    }

    fn create_load(&self, peer: Pid) {
        while !self.is_quiet.load(Ordering::Relaxed) {
            for _ in 0..5 {
                let id = self.new_id();
                match self.mailbox.outbox.send(Envelope::to(self.next_server(), id.clone())) {
                    Ok(()) => println!("sent {id}"),
                    Err(error) => eprintln!("cannot send {id}: {error}"),
                }
            }
            self.call(peer);
        }
    }

    fn call(&self, peer: Pid) {
        let id = self.new_id();
        println!("called {id}");
        match self.server.asker().ask(peer, id.clone(), BOUND) {
            Ok(answer) => assert_eq!(answer.msg, id),
            Err(error) => eprintln!("the call {id} has failed: {error}"),
        }
    }

    fn handle_inbox(&self) {
        for envelope in &self.mailbox.inbox {
            let id = String::from_utf8_lossy(&envelope.msg);
            if envelope.is_question() {
                println!("ran {id}");
                self.answer(&envelope);
            } else if envelope.msg_id == FORWARDED {
                println!("received {id}");
            } else {
                let forwarded = Envelope::to(self.next_server(), envelope.msg.clone());
                if let Err(error) = self.mailbox.outbox.send(forwarded.with_id(FORWARDED)) {
                    eprintln!("cannot forward {id}: {error}");
                }
            }
        }
    }

    fn answer(&self, question: &Envelope) {
        if self.server.pid() == TWO && question.from == ONE {
            self.call(THREE);
        }
        if let Err(error) = self.server.asker().answer(question, question.msg.clone()) {
            eprintln!("cannot answer: {error}");
        }
    }
}
