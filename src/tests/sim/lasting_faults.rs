//! Tests that each ending returns within its documented limit, while all peers suffer from a fault
//! that never ends.
//!
//! [`Case::limit`] restates `docs/ending.md`. It uses only what the applications have done, and
//! never the state of a link, so it cannot share a mistake with the library.

use std::time::Duration;

use fastrand::Rng;

use super::endings::{end, has_ended};
use super::plan::{HEARTBEAT, LINGER, NEVER, PEER_TIMEOUT, Plan, pick, up_to};
use super::runner::{run_seeds, seeds};
use super::services::drain;
use super::world::World;
use crate::id::Pid;
use crate::link::FrameSizes;
use crate::message::Envelope;
use crate::threads::stop::ending::Ending;
use crate::transport::memory::network::NetworkRoute;

/// The server that ends.
const ONE: Pid = Pid::new(1);

const INBOX_CAPACITY: usize = 4;

/// The timeout of a drain. It exceeds all other limits, so it cannot hide a wait that is too long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(13);

/// A margin on top of each limit, for frames to travel and threads to wake.
const SLACK: Duration = Duration::from_millis(500);

/// What is wrong with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Killed,
    Stopped,
    Frozen,
    /// Server 1 hears the peer, but does not reach it.
    Deaf,
    /// Server 1 reaches the peer, but does not hear it.
    Mute,
    /// The peer runs, but does not read its inbox.
    Stuck,
    /// Each process of the peer fails just after its start, and is restarted.
    CrashLoop,
    /// Each process of the peer receives for a moment before it fails. No two peers are up at once.
    ShortLived,
}

/// The messages that server 1 broadcasts, in one batch, once the `Trouble` of its peers has begun.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    ordinary: usize,
    /// How many envelopes with `or_return` follow the ordinary ones.
    heartbeats: usize,
}

const TRAFFIC: [Traffic; 4] = [
    Traffic { ordinary: 0, heartbeats: 0 },
    Traffic { ordinary: 0, heartbeats: INBOX_CAPACITY + 1 },
    Traffic { ordinary: INBOX_CAPACITY, heartbeats: 3 },
    Traffic { ordinary: INBOX_CAPACITY + 1, heartbeats: 3 },
];

#[derive(Clone, Copy, Debug)]
struct Case {
    trouble: Trouble,
    traffic: Traffic,
    drains: bool,
    ending: Ending,
}

impl Case {
    /// Returns how long the ending may take, or `None` if it must go on waiting.
    fn limit(self) -> Option<Duration> {
        let arrived = if self.trouble == Trouble::Stuck { INBOX_CAPACITY } else { 0 };
        let lacks_ordinary = self.traffic.ordinary > arrived;
        let is_heard = matches!(self.trouble, Trouble::Stuck | Trouble::Deaf);
        let detection_time = match self.trouble {
            Trouble::Stopped | Trouble::Stuck | Trouble::CrashLoop | Trouble::ShortLived => {
                Duration::ZERO
            }
            Trouble::Killed => HEARTBEAT,
            Trouble::Frozen | Trouble::Deaf | Trouble::Mute => PEER_TIMEOUT,
        };
        match self.ending {
            Ending::Panic => Some(LINGER),
            _ if self.drains && lacks_ordinary && is_heard => Some(DRAIN_TIMEOUT),
            _ if self.drains && lacks_ordinary => Some(detection_time + LINGER),
            // Two waits add up here. Server 1 first waits one heartbeat interval for the deaf peer
            // to take its messages. It then waits the linger time for that peer to confirm the last
            // acknowledgement of server 1.
            Ending::Drop | Ending::Shutdown if self.drains && self.trouble == Trouble::Deaf => {
                Some(HEARTBEAT + LINGER)
            }
            Ending::Drop | Ending::Shutdown => Some(LINGER),
            // The inbox stays open for a peer that may still send.
            Ending::Leave if is_heard || self.trouble.restarts() => None,
            Ending::Finish if lacks_ordinary && self.trouble == Trouble::Stuck => None,
            Ending::Leave | Ending::Finish => Some(detection_time + LINGER),
        }
    }

    fn check(self, seed: u64) {
        let mut world = World::new(seed, with_healthy_servers);
        world.heal();
        world.run_for(HEARTBEAT * 2);
        for peer in peers(&world) {
            self.trouble.begin(&mut world, peer);
        }
        world.run_for(HEARTBEAT / 10);
        self.traffic.send(&mut world);
        world.run_for(HEARTBEAT / 10);

        if self.drains {
            drain(&mut world, ONE, DRAIN_TIMEOUT);
        }
        match self.ending {
            Ending::Leave => world.leave_one(ONE),
            ending => end(&mut world, ONE, ending),
        }
        self.trouble.go_on_for(&mut world, self.limit().unwrap_or(DRAIN_TIMEOUT) + SLACK);
        assert_eq!(has_ended(&world, ONE), self.limit().is_some(), "{self:?}");
    }
}

impl Trouble {
    fn restarts(self) -> bool {
        matches!(self, Self::CrashLoop | Self::ShortLived)
    }

    fn begin(self, world: &mut World, peer: Pid) {
        let now = world.now;
        match self {
            Self::Killed => world.kill(peer, NEVER),
            Self::Stopped | Self::CrashLoop | Self::ShortLived => {
                end(world, peer, Ending::Shutdown);
            }
            Self::Frozen => world.process(peer).suspend(NEVER, now),
            Self::Deaf => world.network.cut(NetworkRoute { from: ONE, to: peer }, NEVER),
            Self::Mute => world.network.cut(NetworkRoute { from: peer, to: ONE }, NEVER),
            Self::Stuck => world.process(peer).stop_reading(),
        }
    }

    /// Runs until server 1 has ended, but for at most `time`. Peers that keep failing are restarted
    /// meanwhile.
    fn go_on_for(self, world: &mut World, time: Duration) {
        let deadline = world.now + time;
        for peer in peers(world).into_iter().cycle() {
            if world.now >= deadline || has_ended(world, ONE) {
                break;
            }
            if self.restarts() && has_ended(world, peer) {
                self.start_and_fail(world, peer);
            }
            let step = up_to(&mut world.rng, HEARTBEAT / 2);
            world.run_for(step.min(deadline.duration_since(world.now)));
        }
    }

    fn start_and_fail(self, world: &mut World, peer: Pid) {
        world.start(peer);
        if self == Self::ShortLived {
            world.run_for(HEARTBEAT / 5);
        } else if world.rng.bool() {
            // Broadcast a message just before the failure. The process then waits for its own peers
            // that are away, and so takes seconds to exit.
            world.send(peer, message());
        }
        let ending = pick(&mut world.rng, &[Ending::Drop, Ending::Panic]);
        end(world, peer, ending);
    }
}

impl Traffic {
    fn send(self, world: &mut World) {
        for _ in 0..self.ordinary {
            world.send(ONE, message());
        }
        for _ in 0..self.heartbeats {
            world.send(ONE, message().or_return());
        }
    }
}

fn with_healthy_servers(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        servers: pick(rng, &[2, 3, 4]),
        inbox: INBOX_CAPACITY,
        outbox: 8,
        window: Some(8_000),
        frames: FrameSizes::DEFAULT,
        questions: false,
        think_time: HEARTBEAT,
        ..plan.undisturbed(rng)
    }
}

fn peers(world: &World) -> Vec<Pid> {
    world.plan.pids().filter(|pid| *pid != ONE).collect()
}

fn message() -> Envelope {
    Envelope::broadcast(vec![0; 20])
}

fn check_each_ending(troubles: &[Trouble]) {
    run_seeds(seeds() / 20, |seed| {
        let mut rng = Rng::with_seed(seed);
        for traffic in TRAFFIC {
            let mut check = |ending, drains| {
                let trouble = pick(&mut rng, troubles);
                Case { trouble, traffic, drains, ending }.check(rng.u64(..));
            };
            check(Ending::Leave, false);
            for ending in [Ending::Finish, Ending::Drop, Ending::Shutdown, Ending::Panic] {
                for drains in [false, true] {
                    check(ending, drains);
                }
            }
        }
    });
}

#[test]
fn each_ending_keeps_its_limit_beside_peers_that_are_gone() {
    check_each_ending(&[Trouble::Killed, Trouble::Stopped, Trouble::Frozen]);
}

#[test]
fn each_ending_keeps_its_limit_over_one_way_links() {
    check_each_ending(&[Trouble::Deaf, Trouble::Mute]);
}

#[test]
fn a_goodbye_to_a_peer_that_does_not_hear_it_does_not_use_up_the_drain() {
    let traffic = Traffic { ordinary: 0, heartbeats: 0 };
    let case = Case { trouble: Trouble::Deaf, traffic, drains: true, ending: Ending::Shutdown };
    run_seeds(seeds() / 20, |seed| case.check(seed));
}

#[test]
fn each_ending_keeps_its_limit_beside_peers_that_do_not_read() {
    check_each_ending(&[Trouble::Stuck]);
}

#[test]
fn each_ending_keeps_its_limit_beside_peers_in_a_crash_loop() {
    check_each_ending(&[Trouble::CrashLoop]);
}

#[test]
fn each_ending_keeps_its_limit_beside_peers_that_restart_in_turns() {
    check_each_ending(&[Trouble::ShortLived]);
}
