//! The randomized simulation: clients, faults and an operator act at the same time, and checks run
//! after each step.
//!
//! Each seed runs one loop of steps ([`exercise`]). Then the faults end, and the cluster must
//! recover. If the operator took a backup, the run continues in a cluster that is restored from it.
//!
//! | role | modules |
//! |---|---|
//! | what happens | `clients`, `retries`, `faults`, `connections`, `storm`, `leader_changes`, `operator`, `releases`, `backups`, `bases`, `bootstrap` |
//! | what must hold after each turn | the fields of [`Checks`] |
//! | what must happen while the faults last | `promises`, `stops` |
//! | what must happen after them | `recovery`, `health`, `clocks`, `space`, `overload` |
//! | what some seeds add at their end | `restores`, `application`, `mistakes`, `catch_up`, `large`, `directories`, `speeds`, `imports` |
//!
//! [`harness::seeds`] lists the variables that select the seeds. The trace has all packets, and the
//! actions of the operator.

mod application;
mod backups;
mod bases;
mod bootstrap;
mod catch_up;
mod clients;
mod clocks;
mod connections;
mod corruption;
mod directories;
mod divergence;
mod durability;
mod faults;
mod feeds;
mod health;
mod history;
mod imports;
mod inquiries;
mod interceptor;
mod keys;
mod large;
mod leader_changes;
mod leadership;
mod members;
mod mistakes;
mod model;
mod operator;
mod outcomes;
mod overload;
mod plans;
mod promises;
mod protocol;
mod recovery;
mod releases;
mod restores;
mod retries;
mod safety;
mod site;
mod snapshots;
mod space;
mod speeds;
mod steps;
mod stops;
mod storm;
mod test_requests;
mod values;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use harness::seeds::{is_traced, run_seeds, seed_count};
use raft_cluster::Pid;

use self::clients::Clients;
use self::faults::Faults;
use self::model::Model;
use self::operator::Operator;
use self::recovery::await_recovery;
use self::releases::Releases;
use self::retries::Retries;
use self::safety::Safety;
use self::site::{Checks, Site};
use self::snapshots::check_restarts;
use self::storm::Storm;
use super::NameSeed;
use super::journal::{Journal, Record};
use crate::consensus::Config;
use crate::engine::Settings;
use crate::id::Index;
use crate::machine::RequestLimits;
use crate::membership::{Key, Servers, Suffrage, listed_voters};
use crate::status::ConditionKind;
use crate::testing::cluster::Cluster;
use crate::testing::process::Exit;
use crate::testing::server::{EPOCH, file};

type Journals = Cluster<Journal<1>>;

#[test]
fn histories_are_linearizable() {
    run_seeds(seed_count(10), run);
}

fn run(seed: u64) {
    let _name = NameSeed(seed);
    let random = &mut Rng::with_seed(!seed);
    let record = Record::default();
    let limits = random_limits(random);
    let mut cluster = random_cluster(&random_file(random), limits, &record, random);
    bootstrap::disturb(&mut cluster, random);
    let checks = Checks::new(Model::new(limits));
    let mut site = Site::new(cluster, checks, record, EPOCH, Pid::new(random.u32(1..=4)));
    let mut operator = Operator::new(random.fork());
    let mut retries = Retries::default();
    let mut steps = if seed % 100 == 99 { 400 } else { 50 };
    for restores in 0.. {
        let backups = operator.archive.len();
        exercise(&mut site, &mut operator, &mut retries, steps, random);
        let has_new_backup = operator.archive.len() > backups;
        let repeats_restore = restores == 1 && random.u8(..4) == 0;
        if !has_new_backup && !repeats_restore {
            break;
        }
        site = operator.archive.restore(&site, &mut retries, random);
        operator = operator.successor();
        retries.repeat_latest(&mut site, random);
        steps = 30;
    }
    run_extra_scenario(seed, limits, random);
}

/// Some seeds end with a random scenario that needs clusters of its own.
fn run_extra_scenario(seed: u64, limits: RequestLimits, random: &mut Rng) {
    match seed % 16 {
        1 | 9 => application::run(random),
        2 => restores::restore_next_to_a_cluster(limits, random),
        3 => mistakes::run(random),
        4 => restores::restore_without_state(limits, random),
        5 => catch_up::run(limits, random),
        6 if seed % 128 == 6 => large::run(random),
        7 if seed % 32 == 7 => speeds::run(limits, random),
        0 | 8 => imports::run(limits, random),
        _ => {}
    }
}

/// Runs clients, faults and the operator for a while. Then the cluster must recover.
fn exercise(
    site: &mut Site,
    operator: &mut Operator,
    retries: &mut Retries,
    steps: u32,
    random: &mut Rng,
) {
    let mut clients = Clients::new(random.fork());
    let mut faults = Faults::new(random.fork());
    let mut releases = Releases::new(site, random.fork());
    let mut storm = Storm::new(site, random.fork());
    if random.u8(..4) != 0 {
        // Otherwise the faults hit the bootstrap, which needs all servers.
        site.cluster
            .run_until(Duration::from_secs(2), |cluster| cluster.committed(Pid::new(1)) > Index(0));
    }
    for _ in 0..steps {
        operator.step(site);
        releases.step(site);
        clients.step(site, retries);
        if storm.is_due() {
            storm.step(site);
        } else {
            faults.step(site);
        }
        if random.u8(..40) == 0 {
            promises::check(site, &faults, random);
        }
    }
    releases.end(&mut site.cluster);
    Storm::end(site);
    stops::stop_if_allowed(site, &mut faults, random);
    faults.end(site);

    await_recovery(site, health::check_status);
    check_restarts(site);
    operator.prepare_undo(site);
    match random.u8(..16) {
        0 => destroy_a_majority(site, random),
        1..4 => await_recovery(site, health::check_idleness),
        4..7 => space::fill_all_disks(site, random),
        7 => overload::slow_down_commands(site, random),
        8 => overload::block_leader(site, random),
        9 => overload::wipe_during_snapshots(site, random),
        _ => await_recovery(site, clocks::check_pace),
    }
    check_reports(site);
}

/// Returns limits for the request ids. Unlike the other settings, a restore cannot change these.
fn random_limits(random: &mut Rng) -> RequestLimits {
    let max_ids = tiny_limit(0..7, random);
    let max_response_bytes = tiny_limit(6..14, random);
    RequestLimits { max_ids, max_response_bytes }
}

/// Returns a configuration file, mostly with three voters. Half of the files list keys.
fn random_file(random: &mut Rng) -> Servers {
    let count = [1, 1, 2, 4, 5, 5].get(random.usize(..16)).copied().unwrap_or(3);
    let mut file = file((1..=count).map(Pid::new));
    if random.bool() {
        for address in file.values_mut() {
            // The keys that the operator makes later sort behind these.
            address.keys = [Key(format!("k{:08x}", random.u32(..)))].into();
        }
    }
    if count > 1 && random.u8(..8) == 0 {
        random.choice(file.values_mut()).unwrap().suffrage = Suffrage::Learner;
    }
    file
}

/// Returns a power of two with an exponent in this range. The smallest one is the most likely.
fn tiny_limit(exponents: Range<u8>, random: &mut Rng) -> usize {
    let exponent = if random.u8(..8) == 0 { exponents.start } else { random.u8(exponents) };
    1 << exponent
}

/// Returns settings whose limits are small, so that a few commands reach them.
fn random_settings(requests: RequestLimits, random: &mut Rng) -> Settings {
    let usual = Settings::default();
    let mut settings = Settings {
        raft: Config {
            election_timeout: Duration::from_millis(random.choice([300, 500, 500, 800]).unwrap()),
            max_append_bytes: tiny_limit(6..15, random),
            max_inflight_bytes: tiny_limit(7..17, random),
            max_pending_reads: tiny_limit(0..5, random),
        },
        snapshot_after_bytes: random.usize(300..12_000),
        trailing_bytes: random.usize(..4_000) >> random.u8(..4),
        history_bytes: tiny_limit(8..18, random) as _,
        chunk_bytes: random.u64(100..1_000),
        chunks_in_flight: tiny_limit(0..4, random) as _,
        queued_chunks: tiny_limit(0..5, random),
        waiting_commands: usual.waiting_commands,
        waiting_bytes: usual.waiting_bytes,
        confirmed_reads: tiny_limit(0..4, random),
        kept_checksums: tiny_limit(1..7, random),
        excerpt_entries: tiny_limit(1..8, random),
        response_bytes: tiny_limit(6..14, random),
        requests,
        reserve_bytes_per_member: tiny_limit(8..14, random),
    };
    settings.queued_chunks = settings.queued_chunks.max(settings.chunks_in_flight as usize);
    // A short queue keeps batches small and backlogs away, so most seeds need the usual one. As in
    // production, the queue always has space for the largest command.
    if random.u8(..4) == 0 {
        settings.waiting_commands = tiny_limit(0..8, random) as u32;
        settings.waiting_bytes = tiny_limit(11..16, random) + space::ballast_bytes(&settings);
    }
    settings
}

/// Starts a cluster with random settings, on a random network.
fn random_cluster(
    file: &Servers,
    limits: RequestLimits,
    record: &Record,
    random: &mut Rng,
) -> Journals {
    let settings = random_settings(limits, random);
    let mut cluster = Cluster::with_file(file, random.u64(..), settings, Journal::factory(record));
    // A read error lets the state machine fail to load a snapshot.
    cluster.expects_machine_failures = true;
    cluster.network.delay = Duration::from_micros(100 << random.u8(..9));
    if random.u8(..4) == 0 {
        cluster.network.rate = Some(10_000 << random.u8(..6));
    }
    cluster.network.max_backlog_bytes = Some(1 << random.u8(10..=20));
    for server in cluster.servers.values_mut() {
        server.turn_delay = Duration::from_micros(10 << random.u8(..10));
    }
    cluster
}

/// Corrupts one voter, and corrupts or wipes others, until no quorum is left. None of them sets
/// `join_only`. They must neither answer nor bootstrap another cluster.
fn destroy_a_majority(site: &mut Site, random: &mut Rng) {
    let file = site.with_real_urls(site.membership().unwrap().target.clone());
    let mut victims: Vec<Pid> = listed_voters(&file).collect();
    random.shuffle(&mut victims);
    victims.truncate(random.usize(victims.len().div_ceil(2)..=victims.len()));
    for &pid in &victims {
        let disk = site.cluster.disk(pid).copy();
        site.wipe(pid);
        if pid == victims[0] || random.bool() {
            disk.corrupt("identity", |content| content.truncate(10));
            site.cluster.replace_disk(pid, disk);
        }
        site.copy_file(pid, &file);
        site.cluster.server(pid).is_join_only = false;
        site.cluster.supervise(pid);
    }
    let running: Vec<Pid> = site.cluster.running().collect();
    let tickets: Vec<_> = running.into_iter().map(|pid| site.append(pid, 0)).collect();
    let cluster = &mut site.cluster;
    cluster.run(cluster.settings.election_timeouts(8));
    let is_answered = tickets.iter().any(|ticket| cluster.outcome(*ticket).is_some());
    // A late change may have removed the victims just in time.
    let is_unchanged = listed_voters(&site.membership().unwrap().target).eq(listed_voters(&file));
    assert!(!(is_answered && is_unchanged), "a minority has answered");
}

fn check_reports(site: &Site) {
    let checks = site.checks.borrow();
    checks.members.check_targets(&site.cluster, checks.safety.memberships());
    checks.model.check_calls(&site.record);
    checks.divergence.check_reports(&site.cluster);
    for (&pid, server) in &site.cluster.servers {
        assert_eq!(site.cluster.raised(pid, ConditionKind::SafetyViolation).first(), None);
        let panics =
            |exit: &&Exit| matches!(exit, Exit::MachineFailed(cause) if cause.contains("panicked"));
        assert_eq!(server.exits.iter().find(panics), None);
        let cannot_decode = |exit: &&Exit| matches!(exit, Exit::MachineFailed(cause) if cause.contains("decode the command"));
        assert_eq!(server.exits.iter().find(cannot_decode), None);
    }
}

fn trace(cluster: &Journals, line: fmt::Arguments) {
    if is_traced() {
        println!("{:.6} {line}", cluster.now().as_secs_f64());
    }
}
