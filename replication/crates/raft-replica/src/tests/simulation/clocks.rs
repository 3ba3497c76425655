//! Checks the pace of the log's time after the faults, whatever they have done to it.

use super::health::{Verdict, require};
use super::*;

/// Measures how far the log's time advances in twenty election timeouts. It must keep up with the
/// true time, except that it must run a tenth slower while it is ahead of all wall clocks.
pub(super) fn check_pace(site: &mut Site) -> Verdict {
    let settings = site.cluster.settings.clone();
    let first = measure_offset(site)?;
    let begun = site.cluster.now();
    site.cluster.run(settings.election_timeouts(20));
    let second = measure_offset(site)?;

    let tenth = (site.cluster.now() - begun) / 10;
    // A reading of another server's clock is up to a heartbeat and a round trip old.
    let error = 2 * settings.heartbeat_interval() + 4 * site.cluster.network.delay;
    require(second <= first + error, "the time of the log runs too fast")?;
    require(second + tenth + error >= first, "the time of the log runs over a tenth slower")?;

    let offsets = || site.cluster.servers.values().map(|server| server.clock_offset);
    if offsets().all(|offset| offset + error < second) {
        require(second + tenth <= first + error, "a lead of the log does not shrink")?;
    }
    if offsets().all(|offset| offset == site.epoch) && first <= site.epoch {
        require(second + error >= site.epoch, "the time of the log falls behind correct clocks")?;
    }
    Ok(())
}

/// Appends an entry, and returns the offset of a clock that agrees with its time.
fn measure_offset(site: &mut Site) -> Result<Duration, String> {
    let leader = site.cluster.leader().ok_or("there is no leader")?;
    let ticket = site.append(leader, 0);
    site.cluster.wait(ticket).ok_or("a command has no response")?;
    let offset = site.checks.borrow().safety.clock_offset();
    offset.ok_or_else(|| "the log does not show the leader's time".to_owned())
}
