//! A state of several megabytes. Only that exceeds the fixed blocks and batches of snapshots,
//! backups and restores.
//!
//! This scenario creates clusters of its own, since the other checks would take too long with such
//! a state.

use super::restores::await_voters;
use super::*;
use crate::backup::BackupError;
use crate::tests::journal::{self, Command};

const FIRST: Pid = Pid::new(1);

pub(super) fn run(random: &mut Rng) {
    let mut cluster = new_cluster(3, random);
    let pids = cluster.pids();
    let mut ballast = Vec::new();
    let mut base = None;
    for _ in 0..random.u8(4..16) {
        await_voters(&mut cluster, &pids);
        let server = *random.choice(&pids).unwrap();
        let mut bytes = vec![0; random.usize(..900_000)];
        random.fill(&mut bytes);
        ballast.extend(&bytes);
        let ticket = cluster.propose(server, Command::AddBallast(bytes.into()));
        cluster.wait(ticket).unwrap();

        let victim = *random.choice(&pids).unwrap();
        match random.u8(..4) {
            0 => cluster.wipe(victim),
            1 => cluster.cut_power(victim),
            2 if base.is_none() => base = Some(cluster.backup(victim).unwrap()),
            _ => {}
        }
        // This power cut may hit a transfer or a snapshot.
        cluster.start(victim);
        cluster.run(Duration::from_millis(random.u64(..1_000) >> random.u8(..8)));
        cluster.cut_power(victim);
        cluster.start(victim);
        check_ballast(&mut cluster, victim, &ballast);
    }

    let backup = match base.map(|base| cluster.backup_with_base(FIRST, &base)) {
        None | Some(Err(BackupError::Gap { .. })) => cluster.backup(FIRST).unwrap(),
        Some(result) => result.unwrap(),
    };
    let mut restored = new_cluster(1, random);
    restored.wipe(FIRST);
    restored.restore(FIRST, &backup).unwrap();
    restored.cut_power(FIRST);
    restored.start(FIRST);
    check_ballast(&mut restored, FIRST, &ballast);

    check_scrub(&mut cluster, random);
    check_ballast(&mut cluster, FIRST, &ballast);
}

fn new_cluster(servers: u32, random: &mut Rng) -> Journals {
    let settings = Settings {
        snapshot_after_bytes: 1 << random.u8(20..24),
        trailing_bytes: 0,
        history_bytes: random.choice([0, 1 << 24]).unwrap(),
        chunk_bytes: random.u64(50_000..1 << 20),
        ..Settings::default()
    };
    Cluster::with_settings(servers, random.u64(..), settings, Journal::factory(&Record::default()))
}

fn check_ballast(cluster: &mut Journals, pid: Pid, expected: &[u8]) {
    assert!(cluster.read(pid, |_| ()).is_some(), "server {pid} does not answer: {cluster:#?}");
    let is_same = journal::read(cluster, pid, |content| content.ballast == expected);
    assert!(is_same, "server {pid} has another state");
}

/// The scrub must accept a sound snapshot, and must find a flipped bit in any block of it.
fn check_scrub(cluster: &mut Journals, random: &mut Rng) {
    let limit = cluster.settings.election_timeouts(promises::LIMIT);
    cluster.request_snapshot(FIRST);
    cluster.run(limit);
    assert_eq!(cluster.raised(FIRST, ConditionKind::Corruption).first(), None);

    let disk = cluster.disk(FIRST).clone();
    let name = disk.names().into_iter().rfind(|name| name.ends_with(".snapshot")).unwrap();
    let offset = random.usize(..disk.content(&name).unwrap().len());
    disk.corrupt(&name, |file| file[offset] ^= 1);
    cluster.run(limit);
    let is_noticed = !cluster.raised(FIRST, ConditionKind::Corruption).is_empty();
    assert!(is_noticed, "{name} rots unnoticed at {offset}");

    // A corrupt snapshot would cost the member.
    let member = cluster.raft(FIRST).unwrap().id();
    cluster.cut_power(FIRST);
    cluster.start(FIRST);
    assert_eq!(cluster.raft(FIRST).unwrap().id(), member, "{name} stays corrupt");
}
