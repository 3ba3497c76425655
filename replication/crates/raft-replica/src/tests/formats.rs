//! Compares the encodings with the samples in `tests/formats`, and reads these. See
//! `replication/docs/internals/formats.md`.
//!
//! Each field of a sample gets a different value, so that reordering the fields changes the
//! encoding.

mod files;
pub(super) mod packets;
mod requests;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{any, fs, mem};

use raft_cluster::Pid;
use serde::de::{DeserializeOwned, IntoDeserializer, value};

use super::setting;
use crate::entry::OpenSession;
use crate::id::{ClusterId, Index, MemberId, SessionId};
use crate::membership::{Address, Key, Member, Membership, Origin, Suffrage};
use crate::secret::Secret;

const PID: Pid = Pid::new(1);
const CLUSTER: ClusterId = ClusterId(0xc1);
const MEMBER: MemberId = MemberId(0xa1);
const SESSION: SessionId = SessionId { member: MEMBER, nonce: 0x51 };

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/1").join(name)
}

/// Checks that a sample equals `content`. With `WRITE_FORMATS=1`, writes a sample that is missing.
fn assert_frozen(name: &str, content: impl AsRef<[u8]>) {
    let path = path(name);
    if setting("WRITE_FORMATS") == Some(1) && !path.exists() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, &content).unwrap();
    }
    let frozen = fs::read(path).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(
        frozen == content.as_ref(),
        "the format of {name} has changed; see replication/docs/internals/formats.md"
    );
}

/// Returns the samples of an enum, and checks that they cover every variant.
fn all_variants<T: DeserializeOwned>(samples: impl IntoIterator<Item = T>) -> Vec<T> {
    let samples = Vec::from_iter(samples);
    let count = samples.iter().map(mem::discriminant).collect::<HashSet<_>>().len();
    let next: Result<T, value::Error> = T::deserialize((count as u32).into_deserializer());
    let is_complete = next.is_err_and(|error| error.to_string().contains("variant index"));
    assert!(is_complete, "a variant of {} has no sample", any::type_name::<T>());
    samples
}

fn membership() -> Membership {
    let roles = || (1..).zip(all_variants([Suffrage::Voter, Suffrage::Learner]));
    let member = |(pid, suffrage)| {
        (MemberId(0xa0 + u64::from(pid)), Member { pid: Pid::new(pid), suffrage })
    };
    let server = |(pid, suffrage)| {
        let keys = [Key(format!("key {pid}"))].into();
        (Pid::new(pid), Address { url: format!("host-{pid}:7000"), keys, suffrage })
    };
    let request_floor = "00000000-0000-7f1f-b1f1-f1f1f1f1f1f1".parse().unwrap();
    Membership {
        cluster: CLUSTER,
        secret: Secret::from_bytes(*b"sixteen bytes..."),
        version: 300,
        first_program_version: 2,
        members: roles().map(member).collect(),
        target: roles().map(server).collect(),
        leaving: [server((3, Suffrage::Voter))].into(),
        removed: [MemberId(0xa3)].into(),
        former_keys: [(PID, [Key("former".into())].into())].into(),
        revoked: [Key("revoked".into())].into(),
        origin: Origin { index: Index(1), offset: 1_000, request_floor: Some(request_floor) },
        awaits_voters: false,
    }
}

fn open_session() -> OpenSession {
    OpenSession {
        session: SESSION,
        replaces: None,
        key: Some(Key("key 1".into())),
        version: 3,
        protocol: 4,
    }
}
