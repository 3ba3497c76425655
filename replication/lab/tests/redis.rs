//! Sends the same random requests to `raft-kv` and to `redis-server` 7, and compares the replies.
//!
//! Three clients take turns, each at another server of `raft-kv`. `SEED=N` repeats a run. The test
//! builds `raft-kv`, unless `PROGRAMS` is a directory that contains it.

use std::collections::BTreeSet;
use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use fastrand::Rng;
use harness::{BOUND, Process, Site, free_address, poll};
use replication_lab::programs::programs;
use service_harness::{Server, ServiceSite};

const STEPS: usize = 10_000;

/// [`expand`] replaces the words in lower case.
const REQUESTS: &[&str] = &[
    "GET key",
    "MGET key key key",
    "EXISTS key key",
    "STRLEN key",
    "TYPE key",
    "DBSIZE",
    "TTL key",
    "PTTL key",
    "SET key value",
    "SET key value option",
    "SET key value option option",
    "SET key value option option option",
    "SETNX key value",
    "SETEX key span value",
    "PSETEX key span value",
    "GETSET key value",
    "GETDEL key",
    "MSET key value key value",
    "MSETNX key value key value",
    "DEL key key",
    "UNLINK key",
    "INCR key",
    "DECR key",
    "INCRBY key value",
    "DECRBY key value",
    "EXPIRE key span",
    "EXPIRE key span if",
    "PEXPIRE key span if if",
    "EXPIREAT key time if",
    "PEXPIREAT key time",
    "PERSIST key",
    "EXPIRETIME key",
    "PEXPIRETIME key",
    "GETEX key",
    "GETEX key lifetime",
    "APPEND key value",
    "GETRANGE key offset offset",
    "SUBSTR key offset offset",
    "SETRANGE key offset value",
    "GETBIT key offset",
    "SETBIT key offset bit",
    "RENAME key key",
    "RENAMENX key key",
    "COPY key key",
    "COPY key key DB 0 REPLACE",
    "TOUCH key key",
    "PING",
    "ECHO value",
    "SELECT 0",
    "UNWATCH",
    "WATCH key key",
];

/// Frequent use of these would leave the store empty, or abort most transactions.
const RARE_REQUESTS: &[&str] = &["FLUSHALL", "FLUSHDB ASYNC", "FLUSHDB value", "NONSENSE"];

/// `raft-kv` rejects these in a transaction.
const SCANS: &[&str] =
    &["KEYS pattern", "SCAN 0 COUNT 1000 MATCH pattern", "SCAN x", "SCAN 0 COUNT 0"];

#[test]
fn replies_equal_those_of_redis() {
    let seed = env::var("SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("SEED={seed}");
    let random = &mut Rng::with_seed(seed);
    let program = programs().unwrap().join("raft-kv");
    let site = Site::with_clients(3);
    let redis_address = free_address();
    let _redis = start_redis(&site, redis_address);
    let servers = [1, 2, 3].map(|pid| Server::start(site.server_command(&program, pid, &[])));
    let mut clients = servers
        .each_ref()
        .map(|server| [server.url.parse().unwrap(), redis_address].map(Client::connect));
    for client in &mut clients[0] {
        client.send(&[expand("HELLO 3", random)]);
    }

    let mut in_transaction = [false; 3];
    let mut outcomes = BTreeSet::new();
    for step in 0..STEPS {
        let at = random.usize(..clients.len());
        let pipeline: Vec<_> =
            (0..random.u8(1..4)).map(|_| request(&mut in_transaction[at], random)).collect();
        let [our_client, their_client] = &mut clients[at];
        let ours = our_client.send(&pipeline);
        let theirs = their_client.send(&pipeline);
        for ((request, mut ours), mut theirs) in pipeline.iter().zip(ours).zip(theirs) {
            if ["KEYS", "SCAN"].contains(&&*request[0]) {
                ours.sort();
                theirs.sort();
            }
            assert!(
                ours.len() == theirs.len() && ours.iter().zip(&theirs).all(|(a, b)| agree(a, b)),
                "step {step}, {request:?}: raft-kv replies {ours:?}, Redis {theirs:?}"
            );
            if request[0] == "EXEC" {
                let first_word = ours[0].split(' ').next().unwrap();
                outcomes.insert(first_word.to_owned());
            }
        }
    }
    for outcome in ["*3", "*-1", "_", "-EXECABORT"] {
        assert!(outcomes.contains(outcome), "no transaction has ended with {outcome}");
    }
}

fn agree(ours: &str, theirs: &str) -> bool {
    // The two stores execute a request at different times. Only times are in this range.
    let ttl = |line: &str| {
        let number: i64 = line.strip_prefix(':')?.parse().ok()?;
        (10_000..1 << 60).contains(&number).then_some(number)
    };
    ours == theirs || ttl(ours).zip(ttl(theirs)).is_some_and(|(a, b)| a.abs_diff(b) < 10_000)
}

fn request(in_transaction: &mut bool, random: &mut Rng) -> Vec<String> {
    let templates = match random.u8(..100) {
        0..5 => &["MULTI"][..],
        5..17 => &["EXEC"],
        17 => &["DISCARD"],
        18 => RARE_REQUESTS,
        19..22 if !*in_transaction => SCANS,
        _ => REQUESTS,
    };
    let mut words = expand(random.choice(templates).unwrap(), random);
    match (&*words[0], random.u8(..60)) {
        ("MULTI", _) => *in_transaction = true,
        ("EXEC" | "DISCARD", _) => *in_transaction = false,
        (_, 0) => words.push("extra".into()),
        (_, 1) if words.len() > 1 => words.truncate(words.len() - 1),
        _ => {}
    }
    words
}

fn expand(template: &str, random: &mut Rng) -> Vec<String> {
    let words = template.split(' ').flat_map(|word| {
        let choices = match word {
            "key" => "a|b|ab|c\r\n|",
            "value" => "0|1|7|-3|12|text||+1|01|-0|9223372036854775807|-9223372036854775808",
            "pattern" => r"*|a*|?|*b|x|[a-b]|[^a]*|a[cb|\a?",
            "offset" => "0|1|2|7|13|30|-1|-2|-30|x",
            "bit" => "0|1|1|2",
            "lifetime" => "PERSIST|EX long|PX long|EXAT late|PXAT late|PXAT 1|PERSIST EX long|NX",
            "option" => "NX|nx|XX|GET|GET|KEEPTTL|EX span|PX span|EXAT time|PXAT time",
            "if" => "NX|XX|GT|LT",
            "span" => "long|long|long|long|long|0|-5|x|9223372036854775807",
            "time" => "late|late|late|late|0|x|-5",
            // No key expires during the test, and the times are too far apart to depend on the
            // clock.
            "long" => return vec![(random.u64(10..1_000_000) * 10_000_000).to_string()],
            "late" => return vec![(random.u64(1..10) * 20_000_000_000_000).to_string()],
            _ => return vec![word.to_owned()],
        };
        expand(random.choice(choices.split('|').collect::<Vec<_>>()).unwrap(), random)
    });
    words.collect()
}

/// A client that shares no code with `raft-kv`.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let stream =
            poll("a server to listen", || TcpStream::connect(address), Result::is_ok).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        Self(BufReader::new(stream))
    }

    /// Returns the frames of each reply.
    fn send(&mut self, pipeline: &[Vec<String>]) -> Vec<Vec<String>> {
        let mut text = String::new();
        for words in pipeline {
            text += &format!("*{}\r\n", words.len());
            text.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        }
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
        let mut replies = Vec::new();
        for _ in pipeline {
            replies.push(self.receive());
        }
        replies
    }

    fn receive(&mut self) -> Vec<String> {
        let mut frame = self.0.by_ref().lines().next().expect("the server replies").unwrap();
        let children = match (&frame[..1], frame[1..].parse::<u64>()) {
            ("$", Ok(length)) => {
                let mut data = Vec::new();
                self.0.by_ref().take(length + 2).read_to_end(&mut data).unwrap();
                frame += &data.escape_ascii().to_string();
                0
            }
            ("*", Ok(count)) => count,
            ("%", Ok(count)) => 2 * count,
            _ => 0,
        };
        [frame].into_iter().chain((0..children).flat_map(|_| self.receive())).collect()
    }
}

fn start_redis(site: &Site, address: SocketAddr) -> Process {
    let mut command = site.command("redis-server");
    command.args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()]);
    Process::spawn(command.args(["--save", "", "--protected-mode", "no"]))
}
