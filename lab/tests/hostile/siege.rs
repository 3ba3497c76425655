//! An attack: the victim, a real peer that exchanges messages with it, and connections for the
//! attacker.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use raft_cluster::{Builder, Config, Envelope, Mailbox, Pid, SecretKey, Server, ServerEntry};

use crate::victim::{Order, PEER_TIMEOUT, Report, Role, Victim, WINDOW};
use lab::addresses::free_addresses;
use lab::waits::{Watchdog, poll};
use lab::{BOUND, keys, receive};

pub const VICTIM: Pid = Pid::new(1);

/// The real peer, in this process, and another one that starts later.
pub const PEER: Pid = Pid::new(2);
pub const LATE: Pid = Pid::new(3);

/// How many messages go in each direction to check that the victim works.
const MESSAGES: i64 = 200;

pub struct Siege {
    /// Dropped before the victim. Otherwise the peer would wait for the victim to acknowledge that
    /// it leaves.
    peer: (Mailbox, Server),
    pub victim: Victim,
    addresses: Vec<SocketAddr>,
    /// The secret keys of all servers, as text.
    keys: Option<Vec<String>>,
    config: Config,
    /// The peak memory of the victim before the attack, in KiB.
    before: u64,
    said: i64,
    _watchdog: Watchdog,
}

/// Sets the options of all servers: small bounds and short timeouts.
pub fn tuned(builder: Builder<'_>) -> Builder<'_> {
    builder
        .idle_timeout(None)
        .heartbeat(Duration::from_millis(100))
        .peer_timeout(PEER_TIMEOUT)
        .linger(Duration::from_millis(200))
        .window(WINDOW)
        .max_message(WINDOW)
}

/// Raises the limit of open files to the maximum, and returns it.
pub fn raise_file_limit() -> u64 {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    most
}

impl Siege {
    /// Runs a case without keys, and then with keys.
    pub fn each(case: impl Fn(&mut Siege)) {
        case(&mut Self::without_keys());
        case(&mut Self::with_keys());
    }

    pub fn without_keys() -> Self {
        Self::lay(None)
    }

    pub fn with_keys() -> Self {
        Self::lay(Some([VICTIM, PEER, LATE].map(keys::pem).into()))
    }

    fn lay(keys: Option<Vec<String>>) -> Self {
        let addresses = free_addresses(3).unwrap();
        let text = config_text(&addresses, keys.as_deref());
        let secret = |pid: Pid| keys.as_ref().map(|keys| secret_text(keys, pid));
        let (config, friends) = (text.clone(), vec![PEER.as_u32(), LATE.as_u32()]);
        let victim = Victim::start(&Role { config, secret: secret(VICTIM), friends });
        let config = text.parse().unwrap();
        let peer = start(&config, PEER, secret(PEER));
        let mut siege = Self {
            victim,
            peer,
            addresses,
            keys,
            config,
            before: 0,
            said: 0,
            _watchdog: Watchdog::of_this_test(),
        };
        siege.assert_serving();
        siege.before = siege.victim.peak();
        siege
    }

    pub fn address(&self, pid: Pid) -> SocketAddr {
        self.addresses[pid.as_u32() as usize - 1]
    }

    /// Opens a TCP connection to the victim.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address(VICTIM)).unwrap();
        stream.set_write_timeout(Some(BOUND)).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        stream
    }

    /// Starts a server whose key is not listed. It keeps connecting to the victim.
    pub fn stranger(&self) -> (Mailbox, Server) {
        let key = SecretKey::generate().unwrap();
        let victim = ServerEntry::new(VICTIM, self.address(VICTIM).to_string());
        let own = ServerEntry::new(PEER, free_addresses(1).unwrap()[0].to_string());
        let config = Config::builder()
            .entry(victim.public_key(keys::secret(VICTIM).public_key()))
            .entry(own.public_key(key.public_key()));
        let config = config.build().unwrap();
        Server::builder(&config, PEER).secret_key(key).linger(Duration::ZERO).start().unwrap()
    }

    /// Starts another real peer, which the victim has not heard yet.
    pub fn late_peer(&self) -> (Mailbox, Server) {
        start(&self.config, LATE, self.keys.as_ref().map(|keys| secret_text(keys, LATE)))
    }

    /// Checks that messages between the victim and its peer arrive in both directions, once and in
    /// order.
    pub fn assert_serving(&mut self) {
        assert_answers(&self.peer.0, self.said..self.said + MESSAGES);
        self.said += MESSAGES;
    }

    /// Checks the victim after an attack. It must serve its peer, must not have grown by more than
    /// `most_growth` KiB, and must have delivered messages of listed peers only.
    pub fn assert_unharmed(&mut self, most_growth: u64) -> Report {
        self.assert_serving();
        self.assert_small(most_growth)
    }

    /// Does the same for a victim that is not serving its peer now.
    pub fn assert_small(&mut self, most_growth: u64) -> Report {
        let report = self.victim.order(Order::Report);
        let growth = self.growth();
        println!("{growth} KiB, {report:?}");
        assert!(growth <= most_growth, "grown by {growth} KiB: {report:?}");
        assert!(report.delivered.keys().all(|pid| [2, 3].contains(pid)), "{report:?}");
        report
    }

    /// Returns how much the peak memory of the victim has grown, in KiB.
    pub fn growth(&self) -> u64 {
        self.victim.peak() - self.before
    }

    /// Waits until the victim's report is as wanted.
    pub fn await_report(&mut self, wanted: impl Fn(&Report) -> bool) -> Report {
        let what = "the victim's report to be as wanted";
        poll(what, || self.victim.order(Order::Report), wanted)
    }
}

/// Sends these messages to the victim, and checks that it answers them in order.
pub fn assert_answers(mailbox: &Mailbox, ids: std::ops::Range<i64>) {
    for id in ids.clone() {
        let envelope = Envelope::to(VICTIM, format!("message {id}")).with_id(id);
        mailbox.outbox.send_timeout(envelope, BOUND).unwrap();
    }
    for id in ids {
        let answer = receive(mailbox);
        assert_eq!((answer.from, answer.msg_id), (VICTIM, id));
        assert_eq!(answer.msg, format!("message {id}"));
    }
}

fn start(config: &Config, pid: Pid, secret: Option<String>) -> (Mailbox, Server) {
    let builder = tuned(Server::builder(config, pid));
    let builder = match secret {
        Some(secret) => builder.secret_key(secret.parse().unwrap()),
        None => builder,
    };
    builder.start().unwrap()
}

fn secret_text(keys: &[String], pid: Pid) -> String {
    keys[pid.as_u32() as usize - 1].clone()
}

fn config_text(addresses: &[SocketAddr], keys: Option<&[String]>) -> String {
    let servers: Vec<_> = addresses
        .iter()
        .enumerate()
        .map(|(at, address)| {
            let mut server = serde_json::json!({"mypid": at + 1, "url": address.to_string()});
            if let Some(keys) = keys {
                let key: SecretKey = keys[at].parse().unwrap();
                server["public_key"] = key.public_key().to_string().into();
            }
            server
        })
        .collect();
    serde_json::json!({"object": {"total": servers.len(), "Servers": servers}}).to_string()
}
