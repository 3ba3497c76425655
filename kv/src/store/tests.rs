//! Tests what the comparison with Redis in `lab/` cannot show: exact times, limits, and options of later versions.

use std::time::{Duration, UNIX_EPOCH};

use raft_replica::testing::{Failure, Rng, Simulation};

use super::*;
use crate::request::Request;
use crate::resp::Protocol;

fn operation(text: &str) -> Operation {
    let words: Vec<Bytes> = text.split(' ').map(|word| word.to_owned().into()).collect();
    match Request::parse(&words[0], &words[1..]) {
        Ok(Request::Operation(operation)) => operation,
        _ => panic!("`{text}` is not an operation"),
    }
}

fn at(millis: u64) -> Entry {
    Entry { time: UNIX_EPOCH + Duration::from_millis(millis), ..Entry::default() }
}

/// Applies a request one second after 1970, and returns the reply in one line.
fn apply(store: &mut Store, text: &str) -> String {
    let mut output = Vec::new();
    let reply = store.apply(Command::Single(operation(text)), &at(1_000));
    Protocol::Resp2.encode(&reply, &mut output).unwrap();
    String::from_utf8(output).unwrap().trim_end().replace("\r\n", " ")
}

fn check(cases: &[(&str, &str)]) -> Store {
    let mut store = Store::default();
    for (request, reply) in cases {
        assert_eq!(apply(&mut store, request), *reply, "{request}");
    }
    store
}

#[test]
fn a_transaction_passes_on_full_disks_only_if_it_adds_nothing() {
    let passes = |texts: &[&str]| {
        let operations = texts.iter().map(|text| operation(text)).collect();
        Store::frees_space(&Command::Transaction { watched: Vec::new(), operations })
    };
    assert!(passes(&["DEL a", "UNLINK a", "GETDEL a", "DELEX a IFEQ 1", "FLUSHALL", "FLUSHDB"]));
    assert!(passes(&["GET a", "TTL a", "EXPIRE a 1", "PING"]));
    for write in ["SET a 1", "MSET a 1", "MSETNX a 1", "INCR a", "PERSIST a"] {
        assert!(!passes(&["DEL a", write]), "{write}");
    }
}

#[test]
fn conditional_writes_need_their_condition() {
    check(&[
        ("SET a 1 IFEQ 1", "$-1"),
        ("SET a 1 XX", "$-1"),
        ("SET a 1 NX", "+OK"),
        ("SET a 2 NX GET", "$1 1"),
        ("SET a 3 IFEQ 2", "$-1"),
        ("SET a 3 IFEQ 1", "+OK"),
        ("SET a 4 IFEQ 3 NX", "-ERR syntax error"),
        ("MSETNX b 1 a 1", ":0"),
        ("DELEX a IFEQ 1", ":0"),
        ("DELEX a IFEQ 3", ":1"),
        ("DBSIZE", ":0"),
    ]);
}

#[test]
fn keys_expire_at_their_deadline() {
    let mut store = check(&[
        ("SET a 1 PX 1500", "+OK"),
        ("INCR a", ":2"),
        ("SET a 3 KEEPTTL", "+OK"),
        ("PTTL a", ":1500"),
        ("TTL a", ":2"),
        ("SET b 1 PXAT 2501", "+OK"),
        ("SETEX c 1 1", "+OK"),
        ("SET c 1", "+OK"),
        ("SET d 1 EXAT 1", "+OK"),
        ("EXISTS d", ":0"),
    ]);
    assert_eq!(store.deadline(), Some(at(2_500).time));
    store.on_deadline(&at(2_500));
    assert_eq!(apply(&mut store, "MGET a b c"), "*3 $-1 $1 1 $1 1");
    apply(&mut store, "PERSIST b");
    assert_eq!(store.deadline(), None);
}

#[test]
fn a_transaction_runs_only_if_its_watched_key_is_unchanged() {
    let commits = |key: &'static str, meanwhile: &[&str]| {
        let mut store = check(&[("SET present 1", "+OK")]);
        let watched = vec![(key.into(), store.keys.version(&key.into()))];
        for request in meanwhile {
            apply(&mut store, request);
        }
        let operations = vec![operation("SET done 1")];
        store.apply(Command::Transaction { watched, operations }, &at(1_000));
        apply(&mut store, "EXISTS done") == ":1"
    };
    assert!(commits("present", &["SET other 1", "SET present 2 NX"]));
    assert!(commits("absent", &["SET other 1", "DEL absent", "FLUSHALL"]));
    assert!(!commits("present", &["EXPIRE present 0"]));
    assert!(!commits("present", &["FLUSHALL", "SET present 1"]));
    assert!(!commits("absent", &["SET absent 1", "DEL absent"]));
}

#[test]
fn the_replies_of_a_transaction_share_one_limit() {
    let mut store = Store::default();
    store.keys.insert("big".into(), vec![0; MAX_REPLY_BYTES / 2].into(), None);
    let operations = ["MGET big big", "GET big", "INCR a"].map(operation).into();
    let reply = store.apply(Command::Transaction { watched: Vec::new(), operations }, &at(0));
    assert_eq!(reply.size(), MAX_REPLY_BYTES);
    let Reply::Array(replies) = reply else { panic!("the transaction has failed") };
    assert_eq!(replies[1..], [Error::ReplyTooLarge.into(), Reply::Integer(1)]);
}

#[test]
fn a_scan_finds_each_key_once_while_others_are_added() {
    let mut store = Store::default();
    let keys: Vec<_> = (10..99).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        apply(&mut store, &format!("SET {key} 1"));
    }
    let mut found = Vec::new();
    let mut cursor = 0;
    loop {
        apply(&mut store, &format!("SET other:{cursor} 1"));
        let page = store.keys.scan(cursor, 7);
        assert!(page.keys.len() <= 7);
        found.extend(page.keys.into_iter().filter(|key| key.starts_with(b"key:")).cloned());
        cursor = page.next;
        if cursor == 0 {
            break;
        }
    }
    found.sort();
    assert_eq!(found, keys);
}

#[test]
fn all_copies_stay_equal() -> Result<(), Failure> {
    Simulation::new(Store::default, |store, random| {
        if random.bool() {
            return Command::Single(random_operation(random));
        }
        let watched = vec![("0".into(), store.keys.version(&"0".into()))];
        let operations = (0..3).map(|_| random_operation(random)).collect();
        Command::Transaction { watched, operations }
    })
    .invariant("the deadline is the first expiry", |Store { keys }| {
        let all = keys.scan(0, usize::MAX).keys;
        all.iter().filter_map(|key| keys.get(key)?.expires).min() == keys.next_expiry()
    })
    .run()
}

fn random_operation(random: &mut Rng) -> Operation {
    let key = random.u8(..5);
    let other = random.u8(..5);
    let number = random.u32(..3_000);
    operation(&match random.u8(..10) {
        0 => format!("MSET {key} {number} {other} text"),
        1 => format!("SET {key} {other} EX {number}"),
        2 => format!("SET {key} {number} IFEQ {other} GET KEEPTTL"),
        3 => format!("INCRBY {key} {number}"),
        4 => format!("DEL {key} {other}"),
        5 => format!("PEXPIRE {key} {number} LT"),
        6 => format!("PERSIST {key}"),
        7 => format!("PTTL {key}"),
        8 if key == 0 => "FLUSHALL".to_owned(),
        _ => format!("MGET {key} {other}"),
    })
}
