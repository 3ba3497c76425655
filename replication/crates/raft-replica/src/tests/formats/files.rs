//! A data directory, its backup, and the effects of their entries.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_cluster::Config;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::RequestId;
use crate::backup::{self, Source};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{Index, LogId, Term};
use crate::machine::{
    Applier, Entry, NoResponse, RequestLimits, SharedMachine, StateMachine, StoredSnapshot,
    encode_command, encode_once,
};
use crate::program::ProgramHash;
use crate::storage::{self, Opened, Owner, SimulatedDisk, SimulatedFiles, record};
use crate::testing::Cluster;
use crate::testing::server::file;
use crate::timestamp::Timestamp;

const STATE: HardState = HardState { term: Term(8), vote: Some(MemberId(0xa2)) };
const SEGMENT_BYTES: u64 = 512;

/// How many of the entries the snapshot includes.
const COMPACTED: usize = 4;

/// Records each call as a line, with all the values that the library passed in.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Calls {
    lines: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum Request {
    Echo { text: String },
    Upgrade,
}

impl Calls {
    fn record(&mut self, text: &str, Entry { index, time, seed, tag, version }: &Entry) {
        let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_micros();
        self.lines.push(format!(
            "{text}: index {index}, time {time}, seed {seed}, tag {tag}, version {version}\n"
        ));
    }
}

impl StateMachine for Calls {
    type Command = Request;
    type Response = String;
    const VERSION: u32 = 3;

    fn apply(&mut self, request: Request, entry: &Entry) -> String {
        let Request::Echo { text } = request else { panic!("server 2 has no session") };
        self.record(&text, entry);
        text
    }

    fn required_version(request: &Request) -> u32 {
        if matches!(request, Request::Upgrade) { 3 } else { 0 }
    }

    /// Is due between the commands "three" and "four".
    fn deadline(&self) -> Option<SystemTime> {
        (self.lines.len() == 3).then_some(SystemTime::UNIX_EPOCH)
    }

    fn on_deadline(&mut self, entry: &Entry) {
        self.record("deadline", entry);
    }
}

fn id(second: u64) -> RequestId {
    RequestId::from_parts(Duration::from_secs(second), [0x1d; 10])
}

pub(super) fn entries() -> Vec<LogEntry> {
    let echo = |text: &str| Request::Echo { text: text.into() };
    // The second command of each batch carries a request id with an owner.
    let batch = |sequence: u64, [first, second]: [Request; 2]| {
        let mut body = encode_command::<Calls>(&first).unwrap();
        let second = encode_once::<Calls>(Some("owner"), id(sequence), &second).unwrap();
        body.append(&second, usize::MAX).unwrap();
        Payload::command(SESSION, sequence, body.close())
    };
    // This does not reach the state machine.
    let repetition = encode_once::<Calls>(Some("owner"), id(1), &echo("two")).unwrap();
    let payloads = all_variants([
        Payload::Membership(membership().into()),
        Payload::OpenSession(open_session().into()),
        batch(1, ["one", "two"].map(echo)),
        batch(2, [Request::Upgrade, Request::Upgrade]),
        Payload::Membership(Membership { version: 301, ..membership() }.into()),
        Payload::OpenSession(open_session().into()),
        batch(1, ["one", "two"].map(echo)),
        batch(3, ["three", "four"].map(echo)),
        Payload::command(SESSION, 4, repetition.close()),
        Payload::Acknowledge { session: SESSION, sequence: 3 },
        Payload::Noop,
        Payload::MarkDiverged(SESSION),
    ]);
    let mut index = 0;
    let entry = |payload: Payload| {
        index += payload.width();
        LogEntry {
            id: LogId { term: Term(7), index: Index(index) },
            time: Timestamp(index * 1_000_000),
            payload,
        }
    };
    payloads.into_iter().map(entry).collect()
}

fn applier(machine: Arc<SharedMachine<Calls>>) -> Applier {
    Applier::new(machine, Calls::VERSION, SESSION, 1_000, RequestLimits::default())
}

fn owner(new_member: MemberId) -> Owner {
    Owner { pid: PID, cluster_name: Some("name".into()), new_member, listed_servers: 2 }
}

fn open(disk: &SimulatedDisk, new_member: MemberId) -> Opened<SimulatedFiles> {
    storage::open(disk.start_process(), &owner(new_member)).unwrap()
}

/// Returns a directory with a retired member and its successor.
fn write_directory() -> SimulatedDisk {
    let disk = SimulatedDisk::new(SEGMENT_BYTES);
    let entries = entries();
    open(&disk, MemberId(0xa3)).wal.retire().unwrap();
    let Opened { mut wal, mut maintenance, snapshots, .. } = open(&disk, MEMBER);
    let (compacted, rest) = entries.split_at(COMPACTED);
    let replaced = LogEntry { id: LogId { term: Term(6), index: Index(1) }, ..entries[0].clone() };
    wal.write(CLUSTER, HardState { term: Term(6), vote: None }, &[replaced]).unwrap();
    wal.write(CLUSTER, STATE, compacted).unwrap();
    let mut applier = applier(SharedMachine::new(Calls::default()).into());
    applier.apply(compacted).unwrap();
    let mut writer = snapshots.create(compacted[COMPACTED - 1].id).unwrap();
    applier.capture().unwrap().write_to(&mut writer).unwrap();
    wal.compact(writer.finish().unwrap().last);
    for batch in rest.chunks(3) {
        wal.write(CLUSTER, STATE, batch).unwrap();
    }
    maintenance.run().unwrap();
    let program = ProgramHash::of("/dev/null".as_ref()).unwrap();
    snapshots.files().set_program(Some(program), Index(2)).unwrap();
    disk
}

#[test]
fn a_directory_keeps_its_encoding_and_its_effects() {
    let written = write_directory();
    let disk = SimulatedDisk::new(SEGMENT_BYTES);
    for name in written.names() {
        assert_frozen(&format!("directory/{name}"), written.content(&name).unwrap());
    }
    for file in fs::read_dir(path("directory")).unwrap().map(Result::unwrap) {
        disk.put(file.file_name().to_str().unwrap(), &fs::read(file.path()).unwrap());
    }
    let Opened { recovered, snapshots, .. } = open(&disk, MemberId(0));
    assert_eq!(recovered.member, MEMBER);
    assert_eq!(recovered.state, STATE);
    assert_eq!(&recovered.entries[..], &entries()[COMPACTED..]);

    let machine = Arc::new(SharedMachine::new(Calls::default()));
    let mut applier = applier(Arc::clone(&machine));
    let snapshot = StoredSnapshot::open(&snapshots, recovered.snapshot.unwrap()).unwrap();
    assert_eq!(*snapshot.header.membership, membership());
    let kept = applier.load_snapshot(snapshot).unwrap();
    assert_eq!(kept[0].get(1), Ok(&b"\xa3two"[..]));
    assert_eq!(kept[1].get(0), Err(&NoResponse::NotUpgraded(vec![Pid::new(2)])));
    applier.apply(&recovered.entries).unwrap();
    assert_frozen("calls.txt", machine.read(Duration::MAX, |calls| calls.lines.concat()).unwrap());
    let checksum = applier.applied().checksums.current;
    assert_frozen("checksum.json", serde_json::to_vec(&checksum).unwrap());
}

#[test]
fn a_backup_keeps_its_encoding_and_its_effects() {
    let mut bytes = Vec::new();
    Source::stopped(write_directory().start_process()).unwrap().write(&mut bytes).unwrap();
    assert_frozen("backup", &bytes);
    let mut cluster = Cluster::new(1, 0, Calls::default);
    cluster.rebuild(&file([PID]), PID, &bytes);
    cluster.start(PID);
    // The sample contains copies of entries, which no leader would append.
    cluster.server(PID).process.as_mut().unwrap().audit.expect_forgeries();
    assert_frozen("calls.txt", cluster.read(PID, |calls| calls.lines.concat()).unwrap());
}

/// The snapshot in the directory consists of only one block, and lacks some kinds of outcome.
#[test]
fn a_large_snapshot_keeps_its_encoding() {
    use NoResponse::*;
    let outcomes = all_variants([
        Invalid("cause".into()),
        Lost,
        NotUpgraded(vec![PID]),
        Reused,
        Expired,
        WrongClock,
        AlreadyApplied,
    ]);
    let Opened { snapshots, .. } = open(&SimulatedDisk::new(SEGMENT_BYTES), MEMBER);
    let mut writer = snapshots.create(LogId { term: Term(1), index: Index(2) }).unwrap();
    writer.write_all(&postcard::to_vec(&outcomes).unwrap()).unwrap();
    io::copy(&mut io::repeat(7).take(600_000), &mut writer).unwrap();
    let id = writer.finish().unwrap();
    let hash = xxh3_64(&snapshots.open_outgoing(id).unwrap().read_chunk(0, id.size).unwrap());
    assert_frozen("large-snapshot.xxh3", format!("{hash:016x}\n"));
}

/// Replaces the version that follows the magic of an identity or a backup.
fn raise_version(file: &mut [u8]) {
    const MAGIC_BYTES: usize = 8;
    let version = record::to_vec(&2_u32, 0);
    file[MAGIC_BYTES..][..version.len()].copy_from_slice(&version);
}

#[track_caller]
fn assert_names_the_version<T>(result: Result<T, impl ToString>) {
    let error = result.err().expect("the format is refused").to_string();
    assert!(error.contains("has format 2"), "{error}");
}

#[test]
fn a_directory_of_another_format_is_refused_unchanged() {
    let disk = write_directory();
    let snapshot = disk.names().into_iter().find(|name| name.ends_with(".snapshot")).unwrap();
    disk.corrupt(&snapshot, |bytes| bytes.reverse());
    let new_member = MemberId(0xa4);

    // Under its own version, the server takes this snapshot for corrupt, and rejoins.
    assert_eq!(open(&disk.copy(), new_member).recovered.member, new_member);

    disk.corrupt("identity", |bytes| raise_version(bytes));
    let changes = disk.changes();
    assert_names_the_version(storage::open(disk.start_process(), &owner(new_member)));
    assert_names_the_version(storage::inspect(disk.start_process()));
    assert_eq!(disk.changes(), changes);
}

#[test]
fn a_backup_of_another_format_is_refused_before_anything_is_written() {
    let mut bytes = Vec::new();
    Source::stopped(write_directory().start_process()).unwrap().write(&mut bytes).unwrap();
    raise_version(&mut bytes);
    assert_names_the_version(backup::verify(&bytes[..]));

    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    assert_names_the_version(backup::restore(&bytes[..], &directory, &Config::local(1), PID));
    assert!(!directory.exists());
}
