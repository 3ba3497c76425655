//! Tests what the comparison with Redis in `replication/lab/` cannot show: exact times, limits, and
//! options of later versions.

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

fn transaction(texts: &[&str]) -> Command {
    let operations = texts.iter().map(|text| operation(text)).collect();
    Command::Transaction { watched: Vec::new(), operations }
}

fn at(millis: u64) -> Entry {
    Entry::new(0, UNIX_EPOCH + Duration::from_millis(millis))
}

/// Applies a request one second after 1970, and returns the reply in one line.
fn apply(store: &mut Store, text: &str) -> String {
    let mut output = Vec::new();
    let reply = store.apply(Proposal::Small(Command::Single(operation(text))), &at(1_000));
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
    let passes = |texts: &[&str]| Store::frees_space(&Proposal::Small(transaction(texts)));
    assert!(passes(&["DEL a", "UNLINK a", "GETDEL a", "DELEX a IFEQ 1", "FLUSHALL", "FLUSHDB"]));
    assert!(passes(&["GET a", "TTL a", "EXPIRE a 1", "GETEX a EX 1", "TIME", "PING"]));
    for write in
        ["SET a 1", "MSET a 1", "MSETNX a 1", "INCR a", "PERSIST a", "APPEND a 1", "COPY a b"]
    {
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
        let command = Command::Transaction { watched, operations };
        store.apply(Proposal::Small(command), &at(1_000));
        apply(&mut store, "EXISTS done") == ":1"
    };
    assert!(commits(
        "present",
        &["SET other 1", "SET present 2 NX", "GETEX present", "COPY present a"]
    ));
    assert!(!commits("present", &["RENAME present a", "RENAME a present"]));
    assert!(commits("absent", &["SET other 1", "DEL absent", "FLUSHALL"]));
    assert!(!commits("present", &["EXPIRE present 0"]));
    assert!(!commits("present", &["FLUSHALL", "SET present 1"]));
    assert!(!commits("absent", &["SET absent 1", "DEL absent"]));
}

#[test]
fn edits_renames_and_copies_keep_the_expiry_time() {
    check(&[
        ("SET a 1 PXAT 2500", "+OK"),
        ("APPEND a 2", ":2"),
        ("SETRANGE a 1 30", ":3"),
        ("SETBIT a 23 1", ":0"),
        ("INCRBYFLOAT a 0.5", "$5 131.5"),
        ("RENAME a b", "+OK"),
        ("COPY b c", ":1"),
        ("GETRANGE c 1 -2", "$3 31."),
        ("PEXPIRETIME c", ":2500"),
        ("GETEX c EX 9", "$5 131.5"),
        ("EXPIRETIME c", ":10"),
        ("GETEX c PERSIST", "$5 131.5"),
        ("EXPIRETIME c", ":-1"),
        ("EXPIRETIME a", ":-2"),
        ("TIME", "*2 $1 1 $1 0"),
    ]);
}

#[test]
fn floats_have_double_precision_and_no_exponent() {
    check(&[
        ("INCRBYFLOAT a 0.1", "$3 0.1"),
        ("INCRBYFLOAT a 0.2", "$19 0.30000000000000004"),
        ("INCRBYFLOAT b 1e21", "$22 1000000000000000000000"),
        ("SET c -0", "+OK"),
        ("INCRBYFLOAT c -0", "$1 0"),
        ("INCRBYFLOAT c inf", "-ERR increment would produce NaN or Infinity"),
        ("INCRBYFLOAT c nan", "-ERR value is not a valid float"),
        ("GET c", "$1 0"),
    ]);
}

#[test]
fn no_command_builds_a_value_beyond_the_limit() {
    let mut store = Store::default();
    store.keys.insert("full".into(), vec![0; MAX_VALUE_BYTES].into(), None);
    for request in ["APPEND full x", "SETRANGE a 9223372036854775807 x", "SETBIT a 4294967295 1"] {
        let command = Command::Single(operation(request));
        let reply = store.apply(Proposal::Large(command), &at(0));
        assert_eq!(reply, Error::ValueTooLarge.into(), "{request}");
    }
}

#[test]
fn a_command_beyond_its_allowance_has_no_effect() {
    let mut before = Store::default();
    before.keys.insert("big".into(), vec![0; Proposal::MAX_LARGE_BYTES / 3].into(), None);
    for request in [
        "GET big",
        "MGET big",
        "GETRANGE big 1 -1",
        "GETEX big EX 9",
        "GETDEL big",
        "GETSET big 1",
        "APPEND big x",
        "SETRANGE new 6000000 x",
        "SETBIT big 0 1",
        "COPY big new REPLACE",
    ] {
        let single = Command::Single(operation(request));
        assert!(single.has_cost(), "{request}");
        let too_large = transaction(&["INCR a", "GET big", "GET big", request]);
        let mut store = before.clone();
        for proposal in [Proposal::Small(single.clone()), Proposal::Large(too_large)] {
            assert_eq!(store.apply(proposal, &at(0)), Error::TooCostly.into(), "{request}");
            assert!(store == before, "{request}");
        }
        let reply = store.apply(Proposal::Large(single), &at(0));
        assert!(!matches!(reply, Reply::Error(_)), "{request}");
    }
}

/// A connection pipelines such commands, so it could not repeat one in its place.
#[test]
fn a_command_without_cost_never_exceeds_its_allowance() {
    let mut random = Rng::with_seed(1);
    let mut store = Store::default();
    for _ in 0..2_000 {
        let operation = random_operation(&mut random);
        let bytes = if Command::Single(operation.clone()).has_cost() { usize::MAX } else { 0 };
        let reply = store.execute(operation.clone(), Timestamp(0), &mut Allowance { bytes });
        assert_ne!(reply, Err(Error::TooCostly), "{operation:?}");
    }
}

#[test]
fn all_copies_stay_equal() -> Result<(), Failure> {
    Simulation::new(Store::default, |store, random| {
        if random.bool() {
            return Proposal::Small(Command::Single(random_operation(random)));
        }
        let watched = vec![("0".into(), store.keys.version(&"0".into()))];
        let operations = (0..3).map(|_| random_operation(random)).collect();
        Proposal::Small(Command::Transaction { watched, operations })
    })
    .invariant("the deadline is the first expiry", |store| {
        let times = store.keys.keys_from(0).filter_map(|(_, key)| store.expires(key));
        times.min() == store.keys.next_expiry()
    })
    .seeds(0..50)
    .run()
}

fn random_operation(random: &mut Rng) -> Operation {
    let key = random.u8(..5);
    let other = random.u8(..5);
    let number = random.u32(..3_000);
    let request = match random.u8(..22) {
        0 => format!("MSET {key} {number} {other} text"),
        1 => format!("SET {key} {other} EX {number}"),
        2 => format!("SET {key} {number} IFEQ {other} GET KEEPTTL"),
        3 => format!("INCRBY {key} {number}"),
        4 => format!("DEL {key} {other}"),
        5 => format!("PEXPIRE {key} {number} LT"),
        6 => format!("PERSIST {key}"),
        7 => format!("PTTL {key}"),
        8 if key == 0 => "FLUSHALL".to_owned(),
        9 => format!("INCRBYFLOAT {key} 0.{number}"),
        10 => format!("APPEND {key} {other}"),
        11 => format!("SETRANGE {key} {other} {number}"),
        // This exceeds the allowance, so a transaction is rolled back.
        12 => format!("SETRANGE {key} {} x", Proposal::MAX_SMALL_BYTES),
        13 => format!("SETBIT {key} {other} 1"),
        14 => format!("RENAME {key} {other}"),
        15 => format!("RENAMENX {key} {other}"),
        16 => format!("COPY {key} {other}"),
        17 => format!("GETEX {key} PX {number}"),
        18 => format!("EXPIRETIME {key}"),
        19 => "TIME".to_owned(),
        20 => return Operation::Query(Query::RandomKey(random.u64(..))),
        _ => format!("MGET {key} {other}"),
    };
    operation(&request)
}

#[test]
fn a_loaded_store_shares_the_memory_that_the_original_shared() {
    let original = check(&[
        ("SETRANGE first 999 x", ":1000"),
        ("COPY first copy", ":1"),
        ("SETRANGE other 999 y", ":1000"),
        ("EXPIRE copy 10", ":1"),
    ]);
    let snapshot = rmp_serde::to_vec_named(&original).unwrap();
    let mut loaded = Store::default();
    raft_replica::State::restore(&mut loaded, &mut snapshot.as_slice()).unwrap();

    assert_eq!(loaded, original);
    let address = |key: &'static str| loaded.data(&key.into()).unwrap().as_ptr();
    assert_eq!(address("copy"), address("first"));
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[test]
fn the_gap_before_a_distant_offset_takes_its_memory_at_once() {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    let mut store = Store::default();
    let command = Command::Single(operation("SETRANGE sparse 8000000 x"));
    store.apply(Proposal::Large(command), &at(0));
    let gap = &store.data(&"sparse".into()).unwrap()[4_000_000..];

    // The file contains eight bytes for each page. Their two highest bits say whether it is in
    // memory or swapped out.
    let page = gap.as_ptr().addr() / 4_096;
    let mut flags = [0; 8];
    File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut flags, 8 * page as u64).unwrap();
    assert_ne!(u64::from_ne_bytes(flags) >> 62, 0);
}
