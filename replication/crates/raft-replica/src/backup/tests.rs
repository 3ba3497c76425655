//! Real servers and restores take their secrets from the operating system, which the simulation
//! replaces. Only they have an executable, too.

use std::path::Path;

use raft_cluster::{Config, Pid};
use serde::{Deserialize, Serialize};

use crate::backup::{self, Reader};
use crate::id::Index;
use crate::program::ProgramHash;
use crate::secret::Secret;
use crate::storage::{self, Directory};
use crate::{Entry, Replica, StateMachine};

const PID: Pid = Pid::new(1);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lottery {
    seeds: Vec<u64>,
}

impl StateMachine for Lottery {
    type Command = ();
    type Response = Vec<u64>;

    fn apply(&mut self, (): (), entry: &Entry) -> Vec<u64> {
        self.seeds.push(entry.seed);
        self.seeds.clone()
    }
}

/// What a server knows after it has applied one more command.
struct Run {
    seeds: Vec<u64>,
    secret: Secret,
    backup: Vec<u8>,
}

fn run(directory: &Path, from: Option<&Run>) -> Run {
    let config = Config::local(1);
    if let Some(earlier) = from {
        backup::restore(&earlier.backup[..], directory, &config, PID).unwrap();
    }
    let server = Replica::builder(&config, PID, directory).start(Lottery::default()).unwrap();
    let seeds = server.propose(&()).unwrap();
    let mut backup = Vec::new();
    server.backup(&mut backup).unwrap();
    let secret = Reader::new(&backup[..]).unwrap().manifest().membership.secret;
    Run { seeds, secret, backup }
}

#[test]
fn each_cluster_generates_its_own_secret_and_replays_a_backup_with_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let original = run(&folder.path().join("original"), None);
    let unrelated = run(&folder.path().join("unrelated"), None);
    assert_ne!(original.secret, unrelated.secret);

    let restored = run(&folder.path().join("restored"), Some(&original));
    let sibling = run(&folder.path().join("sibling"), Some(&original));
    assert_ne!(restored.secret, original.secret);
    assert_ne!(restored.secret, sibling.secret);
    assert_eq!(restored.seeds[0], original.seeds[0]);
    assert_eq!(sibling.seeds[0], original.seeds[0]);
}

#[test]
fn a_backup_names_the_executable_that_has_applied_its_commands() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let executable = backup::program_hash(&std::env::current_exe().unwrap()).unwrap();
    let running = run(&data, None).backup;
    assert_eq!(backup::verify(&running[..]).unwrap().program.as_ref(), Some(&executable));
    assert_eq!(backup::inspect_directory(&data).unwrap().program.as_ref(), Some(&executable));

    let restored = folder.path().join("restored");
    backup::restore(&running[..], &restored, &Config::local(1), PID).unwrap();
    assert_eq!(backup::inspect_directory(&restored).unwrap().program, Some(executable));
}

#[test]
fn a_backup_that_spans_another_release_names_no_executable() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let base = run(&data, None).backup;
    let program_since_base =
        || backup::from_directory_with_base(&data, &base[..], std::io::sink()).unwrap().program;
    let server = Replica::builder(&Config::local(1), PID, &data).start(Lottery::default()).unwrap();
    server.propose(&()).unwrap();
    server.snapshot().unwrap();
    drop(server);
    assert!(program_since_base().is_some());

    let other_release = ProgramHash::of(Path::new("/dev/null")).unwrap();
    let inspection = storage::inspect(Directory::open(&data).unwrap()).unwrap();
    inspection.snapshots.files().set_program(Some(other_release), Index::ZERO).unwrap();
    drop(inspection);
    assert_eq!(program_since_base(), None);

    // The first release returns, but starts from a snapshot that the other one has left.
    run(&data, None);
    assert_eq!(program_since_base(), None);
}
