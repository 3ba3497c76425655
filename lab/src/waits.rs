//! Waits with a time limit. The message of a timeout names the awaited condition.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use raft_cluster::{Envelope, Mailbox, PeerState, PeerStats, Server};

/// The limit for one wait. No wait comes near it, even on a busy machine.
pub const BOUND: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Calls `observe` until its result is as wanted, and returns that result.
pub fn try_poll<T: Debug>(
    what: &str,
    mut observe: impl FnMut() -> Result<T>,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<T> {
    let started = Instant::now();
    loop {
        let value = observe()?;
        if is_wanted(&value) {
            return Ok(value);
        }
        ensure!(started.elapsed() < BOUND, "timed out waiting for {what}: {value:?}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Works like [`try_poll`], but panics at the timeout.
#[track_caller]
pub fn poll<T: Debug>(
    what: &str,
    mut observe: impl FnMut() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    try_poll(what, || Ok(observe()), is_wanted).unwrap()
}

/// Waits until the statistics of all peers are as wanted.
#[track_caller]
pub fn await_peers(server: &Server, is_wanted: impl Fn(&PeerStats) -> bool) {
    let what = format!("the peers of server {}", server.pid());
    poll(&what, || server.stats().peers, |peers| peers.iter().all(&is_wanted));
}

#[track_caller]
pub fn await_all_up(server: &Server) {
    await_peers(server, |peer| peer.state == PeerState::Up);
}

#[track_caller]
pub fn receive(mailbox: &Mailbox) -> Envelope {
    mailbox.inbox.recv_timeout(BOUND).expect("an envelope arrives")
}
