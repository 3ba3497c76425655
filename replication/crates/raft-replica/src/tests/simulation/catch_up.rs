//! A follower returns after a long time, and the old segments that it needs have rotted.
//!
//! This scenario creates a cluster of its own, since the other checks must know which members
//! corruption costs.

use super::history::History;
use super::restores::{await_voters, three_or_more_servers};
use super::*;

/// The follower must catch up and see every command, whether it gets the history or a snapshot.
pub(super) fn run(limits: RequestLimits, random: &mut Rng) {
    let mut cluster = three_or_more_servers(random, &Record::default(), limits);
    let pids = cluster.pids();
    await_voters(&mut cluster, &pids);
    let mut history = History::default();
    let absent = *random.choice(&pids).unwrap();
    cluster.kill(absent);
    let server = cluster.running().next().unwrap();
    for _ in 0..random.u8(1..40) {
        let ticket = history.propose(&mut cluster, server, random.usize(..=clients::MAX_PADDING));
        cluster.wait(ticket).unwrap();
        history.check(&cluster, server);
    }

    let disk = cluster.disk(cluster.leader().unwrap_or(server)).clone();
    let mut segments = disk.names();
    segments.retain(|name| name.ends_with(".log"));
    let name = &segments[random.usize(..segments.len().div_ceil(4))];
    let offset = random.usize(..200);
    trace(&cluster, format_args!("operator: corrupts {name} at {offset}"));
    if random.bool() {
        disk.make_unreadable(name, offset);
    } else {
        disk.corrupt(name, |file| {
            if let Some(byte) = file.get_mut(offset) {
                *byte ^= 1;
            }
        });
    }

    cluster.start(absent);
    let read = history.read(&mut cluster, absent);
    let limit = cluster.settings.election_timeouts(promises::LIMIT);
    // A leader that retries without a pause would take hours to reach the limit.
    let max_reads = disk.reads() + 10_000;
    cluster.run_until(limit, |cluster| cluster.is_read_ready(read) || disk.reads() > max_reads);
    assert!(cluster.is_read_ready(read), "a follower stays behind: {cluster:#?}");
    history.check(&cluster, absent);
}
