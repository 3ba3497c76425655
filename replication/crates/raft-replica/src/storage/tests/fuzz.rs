//! Recovery of randomly changed files: a member either keeps everything that it noted, or is
//! replaced.

use fastrand::Rng;

use super::crashes::random_action;
use super::*;
use crate::id::Index;
use crate::storage::log::batch;
use crate::storage::log::notes::{self, Note};
use crate::storage::log::segment::START;
use crate::storage::record;

/// The data of a server at one time, and its files.
struct Version {
    expected: Expected,
    files: Vec<(String, Vec<u8>)>,
}

fn random_history(random: &mut Rng) -> (SimulatedDisk, Vec<Version>) {
    let (disk, mut server) = Server::new(1 << random.u64(9..13));
    let mut expected = Expected::default();
    let mut term = 1;
    let mut history = Vec::new();
    for _ in 0..random.usize(1..12) {
        let action = random_action(random, &expected, &mut term);
        server.do_action(&action).unwrap();
        server.run_maintenance().unwrap();
        expected = expected.after(&action);
        history.push(Version { expected: expected.clone(), files: contents(&disk, "") });
    }
    (disk, history)
}

/// Checks that recovery returns a well-formed log, and the same one after a power cut.
fn recover(disk: &SimulatedDisk) -> Recovered {
    let inspection = inspect(disk.start_process()).unwrap();
    let Recovered { snapshot, entries, corruption, .. } = inspection.recovered;
    let mut end = match snapshot {
        Some(id) => read_snapshot(&inspection.snapshots, id.last).unwrap().len() as u64,
        None => 0,
    };
    for entry in inspection.replaced.map(Result::unwrap).chain(entries) {
        assert_eq!(entry.previous_index(), Index(end));
        end = entry.id.index.0;
    }
    let (mut server, found) = Server::start(disk).unwrap();
    assert_eq!(found.member != FIRST, corruption.is_some());
    assert_eq!(found.is_join_only, corruption.is_some());
    server.run_maintenance().unwrap();
    disk.cut_power(|_| false);
    assert_eq!(restart(disk), Recovered { corruption: None, ..found.clone() });
    found
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn changed_files_lose_nothing_or_make_a_new_member() {
    let mut kept = 0;
    for seed in 0..3_000 {
        println!("seed {seed}");
        let random = &mut Rng::with_seed(seed);
        let (disk, history) = random_history(random);
        let latest = &history.last().unwrap().expected;
        let mut noted = latest;
        for _ in 0..random.usize(..3) {
            let Version { expected: then, files } = random.choice(&history).unwrap();
            let (name, content) = random.choice(files).unwrap();
            disk.put(name, content);
            if *name == Name::Notes.of(FIRST) {
                noted = then;
            }
        }
        for _ in 0..random.usize(..4) {
            mutate(&disk, random);
        }
        let found = recover(&disk);
        if found.member == FIRST {
            let found = Expected::from(found);
            assert!(found.last() >= noted.last() && found.state.term >= noted.state.term);
            assert!(noted != latest || found == *latest, "{found:?} instead of {latest:?}");
            kept += 1;
        }
    }
    assert!((500..2_500).contains(&kept), "{kept} members were kept");
}

fn mutate(disk: &SimulatedDisk, random: &mut Rng) {
    let (name, mut content) = random.choice(contents(disk, "")).unwrap();
    let (other_name, other) = random.choice(contents(disk, "")).unwrap();
    let start = random.usize(..=content.len());
    let end = random.usize(start..=content.len());
    match random.u32(..9) {
        0 => return disk.remove(&name),
        1 if start < end => content[start] ^= 1 << random.u32(..8),
        2 => content.truncate(start),
        3 => content[start..end].fill(0),
        4 => random.fill(&mut content[start..end]),
        5 => content.copy_within(start..end, random.usize(..=start)),
        6 => content.extend(other),
        7 => content = other,
        _ => {
            disk.put(&other_name, &content);
            content = other;
        }
    }
    disk.put(&name, &content);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn nonsense_with_valid_checksums_gives_a_well_formed_log() {
    for seed in 0..2_000 {
        println!("seed {seed}");
        let random = &mut Rng::with_seed(seed);
        let (disk, _) = random_history(random);
        forge_log(&disk, random);
        recover(&disk);
    }
}

/// Changes numbers in the batches, and makes the checksums and notes match.
fn forge_log(disk: &SimulatedDisk, random: &mut Rng) {
    let mut forge = |number: &mut u64| {
        let values = [0, number.wrapping_sub(1), *number + 1, u64::MAX];
        *number = *values.get(random.usize(..80)).unwrap_or(number);
    };
    let mut note = Note::default();
    for (name, content) in contents(disk, "").iter().filter(|(name, _)| name.ends_with(".log")) {
        let mut forged = vec![0; START as usize];
        for (batch, mut entries) in SegmentContent::decode(0, content, FIRST).batches {
            let mut header = batch::BatchHeader { previous: note.checksum, ..batch.header };
            forge(&mut header.number);
            let ids = entries.iter_mut().map(|entry| &mut entry.id);
            for id in ids.chain([&mut header.last, &mut header.snapshot]) {
                forge(&mut id.term.0);
                forge(&mut id.index.0);
            }
            let mut bytes = Vec::new();
            note.batch = header.number;
            note.checksum = header.encode(FIRST, &entries, &mut bytes);
            batch::seal(&mut bytes, forged.len() as u64, FIRST);
            forged.extend(bytes);
        }
        let size = record::to_vec(&(forged.len() as u64), FIRST.0);
        forged[..size.len()].copy_from_slice(&size);
        disk.put(name, &forged);
    }
    notes::create(&MemberFiles::new(&disk.start_process(), FIRST), note).unwrap();
}
