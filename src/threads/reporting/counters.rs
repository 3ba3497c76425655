//! The counters behind [`Stats`], and the observations behind a [`Diagnosis`]. The input thread and
//! the output thread both write them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::config::Config;
use crate::diagnosis::{Diagnosis, Observations, PeerCondition, RejectedFrames};
use crate::id::Pid;
use crate::rejection::Rejection;
use crate::stats::{PeerStats, Stats};
use crate::sync::Mutex;
use crate::time::Time;

/// Everything that a server counts.
#[derive(Debug, Default)]
pub(crate) struct ServerCounters {
    /// The server-wide counters. The message totals stored here include only the messages of
    /// removed peers, and the list of peers is always empty. `snapshot` adds the counts of the
    /// current peers to the totals, and fills in the list.
    server: Mutex<Stats>,
    /// The current peers, in the order of the configuration.
    peers: RwLock<Vec<Arc<PeerCounters>>>,
    /// The most recent rejected frames that suggest a configuration mistake, but cannot be traced
    /// to a particular peer, such as frames from an unknown pid.
    untraced: Mutex<Option<RejectedFrames<Rejection>>>,
    /// The frames that were dropped because only one of the two servers runs a job. `Stats` leaves
    /// them out, because they are no fault.
    frames_of_other_kind: AtomicU64,
}

/// The counters of one peer.
#[derive(Debug)]
pub(crate) struct PeerCounters {
    pid: Pid,
    output: Mutex<PublishedStats>,
    input: Mutex<InputCounts>,
    observations: Mutex<Observations>,
}

/// The counters that the output thread last published, and when it did.
#[derive(Clone, Copy, Debug)]
struct PublishedStats {
    stats: PeerStats,
    at: Time,
}

/// The part of [`PeerStats`] that the input thread counts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InputCounts {
    /// When the last frame arrived, by the server's clock.
    pub(crate) heard_at: Option<Time>,
    pub(crate) bytes_received: u64,
    pub(crate) received: u64,
    pub(crate) missed: u64,
}

impl ServerCounters {
    pub(crate) fn new(peers: &[Pid]) -> Self {
        let counters = Self::default();
        counters.set_peers(peers);
        counters
    }

    /// Updates the server-wide counters.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Stats)) {
        change(&mut self.server.lock());
    }

    pub(crate) fn count_frame_of_other_kind(&self) {
        self.frames_of_other_kind.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many frames and connections were rejected, including the frames of the other
    /// kind of server.
    pub(crate) fn rejections(&self) -> u64 {
        self.server.lock().rejections.total() + self.frames_of_other_kind.load(Ordering::Relaxed)
    }

    fn read<T>(&self, look: impl FnOnce(&[Arc<PeerCounters>]) -> T) -> T {
        look(&self.peers.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the peers in the order of the configuration.
    pub(crate) fn listed(&self) -> Vec<Pid> {
        self.read(|peers| peers.iter().map(|peer| peer.pid).collect())
    }

    /// Returns the number of peers.
    pub(crate) fn peers(&self) -> usize {
        self.read(<[_]>::len)
    }

    /// Returns the counters of a peer, or `None` if the pid is unknown.
    pub(crate) fn of(&self, pid: Pid) -> Option<Arc<PeerCounters>> {
        self.read(|peers| peers.iter().find(|peer| peer.pid == pid).cloned())
    }

    /// Replaces the list of peers. The counts of each removed peer are added to the server-wide
    /// totals, because the totals would otherwise decrease when a peer is removed.
    pub(crate) fn set_peers(&self, pids: &[Pid]) {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        for peer in peers.iter().filter(|peer| !pids.contains(&peer.pid)) {
            // `snapshot` needs the current time only for ages such as `last_heard`. They are unused
            // here, so any time will do.
            let peer = peer.snapshot(Time::START);
            self.update(|stats| {
                stats.messages_sent += peer.sent;
                stats.messages_received += peer.received;
                stats.removed += peer.accepted - peer.acknowledged;
            });
        }
        let counters = |pid: &Pid| {
            let known = peers.iter().find(|peer| peer.pid == *pid).cloned();
            known.unwrap_or_else(|| PeerCounters::new(*pid))
        };
        *peers = pids.iter().map(counters).collect();
    }

    /// Copies each current peer's url from the configuration, so that diagnoses can name it.
    pub(crate) fn set_urls(&self, config: &Config) {
        self.read(|peers| {
            for peer in peers {
                if let Some(url) = config.endpoint(peer.pid) {
                    peer.update_observations(|observations| observations.set_url(url));
                }
            }
        });
    }

    pub(crate) fn record_untraced_rejection(&self, frame: RejectedFrames<Rejection>) {
        let mut untraced = self.untraced.lock();
        *untraced = Some(frame.merged_with(*untraced));
    }

    /// Explains why a peer is unavailable. Returns `None` if it is available, or is not a peer.
    pub(crate) fn diagnose(&self, pid: Pid, now: Time) -> Option<Diagnosis> {
        let peer = self.of(pid)?;
        let untraced = *self.untraced.lock();
        let observations = peer.observations.lock();
        Some(observations.diagnose(pid, observations.condition()?, untraced, now))
    }

    /// Explains why the peer is in the given `condition`, such as `Down`.
    pub(crate) fn explain(
        &self,
        peer: &PeerCounters,
        condition: PeerCondition,
        now: Time,
    ) -> Diagnosis {
        let untraced = *self.untraced.lock();
        peer.observations.lock().diagnose(peer.pid, condition, untraced, now)
    }

    /// Returns a copy of all statistics.
    pub(crate) fn snapshot(&self, now: Time) -> Stats {
        self.read(|peers| {
            let server = self.server.lock().clone();
            let peers: Vec<_> = peers.iter().map(|peer| peer.snapshot(now)).collect();
            let sum = |number: fn(&PeerStats) -> u64| peers.iter().map(number).sum::<u64>();
            Stats {
                messages_sent: server.messages_sent + sum(|peer| peer.sent),
                messages_received: server.messages_received + sum(|peer| peer.received),
                peers,
                ..server
            }
        })
    }
}

impl PeerCounters {
    pub(crate) fn new(pid: Pid) -> Arc<Self> {
        let stats = PeerStats { pid, ..PeerStats::default() };
        let output = Mutex::new(PublishedStats { stats, at: Time::START });
        Arc::new(Self {
            pid,
            output,
            input: Mutex::default(),
            observations: Mutex::new(Observations::new()),
        })
    }

    pub(crate) fn update_observations(&self, change: impl FnOnce(&mut Observations)) {
        change(&mut self.observations.lock());
    }

    /// Replaces the counters that the output thread keeps for this peer.
    pub(crate) fn publish_output(&self, stats: PeerStats, now: Time) {
        *self.output.lock() = PublishedStats { stats, at: now };
    }

    /// Updates the counters that the input thread keeps for this peer.
    pub(crate) fn update_input(&self, change: impl FnOnce(&mut InputCounts)) {
        change(&mut self.input.lock());
    }

    /// Combines the counters of both threads.
    pub(crate) fn snapshot(&self, now: Time) -> PeerStats {
        let output = *self.output.lock();
        // The pattern names each field, so that a new one cannot be forgotten here.
        let InputCounts { heard_at, bytes_received, received, missed } = *self.input.lock();
        PeerStats {
            last_heard: heard_at.map(|heard_at| now - heard_at),
            bytes_received,
            received,
            missed,
            oldest_unacknowledged: output
                .stats
                .oldest_unacknowledged
                .map(|age| age + (now - output.at)),
            ..output.stats
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{at, ms};

    #[test]
    fn ages_keep_growing_after_their_times_are_stored() {
        let peer = PeerCounters::new(Pid::new(2));
        let before = peer.snapshot(at(1_000));
        assert_eq!(before.last_heard, None);
        assert_eq!(before.oldest_unacknowledged, None);
        peer.update_input(|counts| counts.heard_at = Some(at(1_500)));
        peer.publish_output(
            PeerStats { oldest_unacknowledged: Some(ms(100)), ..before },
            at(2_000),
        );
        let after = peer.snapshot(at(5_000));
        assert_eq!(after.last_heard, Some(ms(3_500)));
        assert_eq!(after.oldest_unacknowledged, Some(ms(3_100)));
        let early = peer.snapshot(at(1_400));
        assert_eq!(early.last_heard, Some(ms(0)), "the input thread may be ahead");
    }
}
