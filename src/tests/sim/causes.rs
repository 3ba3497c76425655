//! Tests that a diagnosis names the fault that was injected, whatever happened before.
//!
//! Only the tests themselves cause faults here, one at a time. Under random faults, each process
//! checks for itself that its diagnoses claim nothing false.

use std::time::Duration;

use fastrand::Rng;

use super::endings::{end, has_ended, start_anew, with_quiet_servers, with_quiet_servers_of};
use super::id::ProcessId;
use super::mistakes::{Mistake, Url};
use super::plan::{HEARTBEAT, LINGER, NEVER, PEER_TIMEOUT, Plan, pick, up_to};
use super::process::Change;
use super::runner::{run_seeds, seeds, trace};
use super::world::World;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::link::OnOutage;
use crate::link::frame::{ClusterId, Frame, FrameHeader, Payload};
use crate::report::Loss;
use crate::server_kind::ServerKind;
use crate::tests::fixtures;
use crate::threads::stop::ending::Ending;
use crate::transport::memory::network::NetworkRoute;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const ONE_TO_TWO: NetworkRoute = NetworkRoute { from: ONE, to: TWO };

/// A little more than the time after which a server replaces a connection on which the peer
/// confirms nothing.
const SILENT_CONNECTION: Duration = PEER_TIMEOUT.saturating_mul(3);

/// Why server 1 cannot talk to server 2.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    NotRunning,
    Restarted(Mistake),
    Suspended,
    Partition,
    /// A firewall drops the packets to server 2.
    Drops,
    /// A firewall rejects the connections to server 2.
    Rejects,
    WrongUrl(Url),
}

const TROUBLES: [Trouble; 10] = [
    Trouble::NotRunning,
    Trouble::Restarted(Mistake::ClusterName),
    Trouble::Restarted(Mistake::Key),
    Trouble::Restarted(Mistake::RunsJob),
    Trouble::Suspended,
    Trouble::Partition,
    Trouble::Drops,
    Trouble::Rejects,
    Trouble::WrongUrl(Url::ClosedPort),
    Trouble::WrongUrl(Url::OwnAddress),
];

/// The kinds of `Trouble` during which server 1 still hears server 2.
const ONE_WAY: [Trouble; 4] = [
    Trouble::Drops,
    Trouble::Rejects,
    Trouble::WrongUrl(Url::ClosedPort),
    Trouble::WrongUrl(Url::OwnAddress),
];

impl Trouble {
    fn begin(self, world: &mut World) {
        let now = world.now;
        trace(now, format_args!("{self:?} begins"));
        match self {
            Self::NotRunning => stop_in_any_way(world),
            Self::Restarted(mistake) => {
                stop_in_any_way(world);
                world.mistakes.insert(TWO, mistake);
                world.start(TWO);
            }
            Self::Suspended => world.process(TWO).suspend(now + SILENT_CONNECTION * 2, now),
            Self::Partition => world.isolate(TWO, NEVER),
            Self::Drops => world.network.cut(ONE_TO_TWO, NEVER),
            Self::Rejects => {
                world.network.set_firewall(ONE_TO_TWO, true);
                world.network.network.reset(ONE_TO_TWO, 1.0);
            }
            Self::WrongUrl(url) => reroute(world, url),
        }
    }

    fn cure(self, world: &mut World) {
        match self {
            Self::NotRunning => world.start(TWO),
            Self::Restarted(_) => {
                world.kill(TWO, NEVER);
                world.run_for(HEARTBEAT / 10);
                world.start(TWO);
            }
            Self::Suspended => {
                let rest = world.process(TWO).suspended_until.duration_since(world.now);
                world.run_for(rest);
            }
            Self::Partition | Self::Drops | Self::Rejects => world.network.heal(world.now),
            Self::WrongUrl(_) => reroute(world, Url::Right),
        }
    }

    /// Checks what server 1 says about server 2.
    fn check(self, diagnosis: &str) {
        let causes: &[&str] = match self {
            Self::NotRunning => &["down: connections are refused", "has stopped", "has finished"],
            Self::Restarted(Mistake::ClusterName) => &["another cluster name"],
            Self::Restarted(Mistake::Key) => &["its key differs"],
            Self::Restarted(Mistake::RunsJob) => &["runs a job"],
            Self::Suspended => &["it has fallen silent", "but nothing comes back"],
            Self::Partition => &["attempts to connect time out"],
            Self::Drops => {
                &["does not hear this server: attempts to connect time out, so a firewall"]
            }
            Self::Rejects | Self::WrongUrl(Url::ClosedPort) => {
                &["does not hear this server: it runs, but connections are refused"]
            }
            Self::WrongUrl(_) => &["does not hear this server: that address leads back"],
        };
        let is_named = causes.iter().any(|cause| diagnosis.contains(cause));
        assert!(is_named, "{self:?}: {diagnosis}");
        if matches!(self, Self::NotRunning) {
            assert!(!diagnosis.contains("Since then"), "{self:?}: {diagnosis}");
        }
    }

    /// Returns a phrase that server 2's diagnosis of server 1 must contain. Returns `None` if the
    /// test requires no such diagnosis for this `Trouble`.
    fn cause_at_server_two(self) -> Option<&'static str> {
        match self {
            Self::Restarted(Mistake::ClusterName) => Some("another cluster name"),
            Self::Restarted(Mistake::Key) => Some("does not list the key of this server"),
            Self::Restarted(Mistake::RunsJob) => Some("runs no job"),
            _ => None,
        }
    }
}

fn stop_in_any_way(world: &mut World) {
    match pick(&mut world.rng, &[None, Some(Ending::Shutdown), Some(Ending::Finish)]) {
        Some(ending) => end(world, TWO, ending),
        None => world.kill(TWO, NEVER),
    }
    world.expect_within(PEER_TIMEOUT + LINGER * 2, |world| has_ended(world, TWO));
    let downtime = up_to(&mut world.rng, HEARTBEAT);
    world.run_for(downtime);
}

fn reroute(world: &mut World, url: Url) {
    let now = world.now;
    world.process(ONE).change(TWO, Change::Reroute(url), now);
    world.run_for(HEARTBEAT / 1_000);
}

fn diagnose(world: &World, pid: Pid, peer: Pid) -> Option<String> {
    let at = world.newest(pid).expect("the server runs");
    let diagnosis = world.processes[at].diagnose(peer, &world.audit)?;
    Some(diagnosis.to_string())
}

/// Begins `trouble`, and checks the diagnoses of both servers repeatedly while it lasts.
fn suffer(world: &mut World, trouble: Trouble) {
    trouble.begin(world);
    world.run_for(SILENT_CONNECTION);
    for _ in 0..10 {
        let diagnosis = diagnose(world, ONE, TWO).unwrap_or_default();
        if !may_lack_cause(world) || names_cause(&diagnosis) {
            trouble.check(&diagnosis);
        }
        if let Some(cause) = trouble.cause_at_server_two() {
            let diagnosis = diagnose(world, TWO, ONE).unwrap_or_default();
            assert!(diagnosis.contains(cause), "{trouble:?} at server 2: {diagnosis}");
        }
        let interval = up_to(&mut world.rng, HEARTBEAT);
        world.run_for(interval);
    }
}

/// Returns whether the diagnosis of server 1 may lack a cause. That happens if the first frame of a
/// misconfigured process has overtaken the last frame of its predecessor, because server 1 then
/// cannot tell that process from a stranger.
fn may_lack_cause(world: &mut World) -> bool {
    let Some(at) = world.newest(TWO) else { return false };
    let successor = world.processes[at].id;
    world.process(ONE).saw_overtaking(TWO, successor)
}

fn names_cause(diagnosis: &str) -> bool {
    let bare_endings = ["has stopped", "has closed its inbox", "it has fallen silent"];
    !bare_endings.iter().any(|ending| diagnosis.ends_with(ending))
}

fn await_recovery(world: &mut World) {
    world.run_for(SILENT_CONNECTION);
    assert_eq!(diagnose(world, ONE, TWO), None);
    assert_eq!(diagnose(world, TWO, ONE), None);
}

/// Finishes server 1, and returns the diagnoses in its error.
fn finish(world: &mut World) -> Vec<String> {
    let id = world.process(ONE).id;
    end(world, ONE, Ending::Finish);
    world.expect_within(PEER_TIMEOUT + LINGER * 2, |world| has_ended(world, ONE));
    world.audit.endings.ended[&id].diagnoses.clone()
}

fn send(world: &mut World, pid: Pid, peer: Pid) {
    world.process(pid).write_to(peer);
    world.run_for(Duration::ZERO);
}

#[test]
fn each_trouble_is_named_although_a_stranger_uses_a_pid() {
    with_quiet_servers(|world| {
        world.start_stranger(ONE, TWO, NEVER);
        for trouble in TROUBLES {
            await_recovery(world);
            suffer(world, trouble);
            trouble.cure(world);
        }
    });
}

/// Server 1 is suspended either before it has noticed the `Trouble`, or long after. In both cases,
/// its diagnosis must name the cause once it has resumed.
#[test]
fn a_suspension_erases_no_cause() {
    with_quiet_servers(|world| {
        for trouble in [Trouble::Restarted(Mistake::ClusterName), Trouble::Drops, Trouble::Rejects]
        {
            for delay in [HEARTBEAT / 10, SILENT_CONNECTION] {
                trouble.begin(world);
                world.run_for(delay);
                let now = world.now;
                world.process(ONE).suspend(now + PEER_TIMEOUT * 2, now);
                world.run_for(PEER_TIMEOUT * 2 + HEARTBEAT / 100);
                world.run_for(SILENT_CONNECTION - delay);
                if !may_lack_cause(world) {
                    trouble.check(&diagnose(world, ONE, TWO).unwrap());
                }
                trouble.cure(world);
                await_recovery(world);
            }
        }
    });
}

#[test]
fn a_cured_trouble_is_not_named_for_the_next_one() {
    with_quiet_servers(|world| {
        for _ in 0..10 {
            let trouble = pick(&mut world.rng, &TROUBLES);
            suffer(world, trouble);
            trouble.cure(world);
            if world.rng.bool() {
                await_recovery(world);
            }
        }
    });
}

#[test]
fn a_peer_that_never_answered_and_gave_up_is_explained_until_its_url_changes() {
    with_quiet_servers(|world| {
        let trouble =
            Trouble::Restarted(pick(&mut world.rng, &[Mistake::ClusterName, Mistake::Key]));
        start_anew(world, ONE);
        if let Trouble::Restarted(mistake) = trouble {
            world.mistakes.insert(TWO, mistake);
        }
        world.start(TWO);
        world.run_for(PEER_TIMEOUT);
        world.kill(TWO, NEVER);
        world.run_for(PEER_TIMEOUT);
        let diagnosis = diagnose(world, ONE, TWO).unwrap();
        trouble.check(&diagnosis);
        assert!(diagnosis.ends_with("Now connections are refused"), "{diagnosis}");

        reroute(world, Url::ClosedPort);
        let diagnosis = diagnose(world, ONE, TWO).unwrap();
        assert!(diagnosis.contains("never answered: connections are refused"), "{diagnosis}");
    });
}

/// The diagnosis must be right even just after the new process has started, because `ask` reads it
/// as soon as the first frame of that process has arrived.
#[test]
fn a_new_process_is_one_way_only_once_it_has_had_time_to_answer() {
    fn start_unreachable(world: &mut World, expected: &str) {
        Trouble::Drops.begin(world);
        world.start(TWO);
        world.run_for(HEARTBEAT / 2);
        let diagnosis = diagnose(world, ONE, TWO).unwrap();
        assert!(diagnosis.contains(expected), "{diagnosis}");
        world.run_for(PEER_TIMEOUT);
        Trouble::Drops.check(&diagnose(world, ONE, TWO).unwrap());
    }

    with_quiet_servers(|world| {
        world.kill(TWO, NEVER);
        start_unreachable(world, "has restarted");

        for delay in [Duration::ZERO, PEER_TIMEOUT * 2] {
            start_anew(world, ONE);
            world.run_for(delay);
            start_unreachable(world, "is up, but has not answered yet");
        }
    });
}

/// A `OneWay` event requires that the peer was heard recently. That holds for server 2 when the
/// event becomes due, but server 1 is suspended at that time. When it resumes and emits the event,
/// server 2 has been silent for longer. The checks in `PeerStates` must still accept the event.
#[test]
fn a_short_suspension_may_delay_a_one_way_event() {
    run_seeds(seeds(), |seed| {
        let mut world = World::new(seed, |plan, rng| Plan { servers: 3, ..plan.undisturbed(rng) });
        world.run_for(HEARTBEAT * 2);
        world.network.cut(ONE_TO_TWO, NEVER);
        world.run_for(HEARTBEAT * 2);
        world.network.cut(ONE_TO_TWO.reversed(), NEVER);
        let until_suspension = HEARTBEAT * 5 / 2 + up_to(&mut world.rng, HEARTBEAT / 2);
        world.run_for(until_suspension);
        let suspension = HEARTBEAT * 9 / 10 + up_to(&mut world.rng, HEARTBEAT / 10);
        world.processes[0].suspend(world.now + suspension, world.now);
        world.run_for(HEARTBEAT * 2);
    });
}

/// Ends server 2, and checks that server 1 eventually tries to connect to it only every ten
/// seconds.
fn end_for_long(world: &mut World) {
    let minute = Duration::from_secs(60);
    let refusals =
        |world: &mut World| world.process(ONE).stats().peers[0].connection_failures.refused;
    let ending = pick(&mut world.rng, &[Ending::Shutdown, Ending::Finish]);
    end(world, TWO, ending);
    let downtime = minute / 2 + up_to(&mut world.rng, minute);
    world.run_for(downtime);
    let before = refusals(world);
    world.run_for(minute);
    let attempts = refusals(world) - before;
    assert!((5..=7).contains(&attempts), "{attempts} attempts in a minute");
}

#[test]
fn a_peer_that_ended_long_ago_is_served_at_once_when_it_returns() {
    with_quiet_servers(|world| {
        end_for_long(world);
        world.start(TWO);
        world.expect_within(HEARTBEAT / 10, |world| world.is_up(ONE, TWO) && world.is_up(TWO, ONE));
    });
}

#[test]
fn the_mistake_of_a_peer_that_ended_long_ago_is_soon_named_on_both_sides() {
    with_quiet_servers(|world| {
        end_for_long(world);
        world.mistakes.insert(TWO, Mistake::ClusterName);
        world.start(TWO);
        world.run_for(PEER_TIMEOUT / 2);
        for (pid, peer) in [(ONE, TWO), (TWO, ONE)] {
            Trouble::Restarted(Mistake::ClusterName).check(&diagnose(world, pid, peer).unwrap());
        }
    });
}

#[test]
fn the_job_of_a_peer_that_ended_long_ago_is_soon_named_on_both_sides() {
    with_quiet_servers(|world| {
        end_for_long(world);
        world.mistakes.insert(TWO, Mistake::RunsJob);
        world.start(TWO);
        world.run_for(PEER_TIMEOUT);
        assert!(diagnose(world, ONE, TWO).unwrap().contains("runs a job"));
        assert!(diagnose(world, TWO, ONE).unwrap().contains("runs no job"));
    });
}

/// A process of server 2 that has run before all processes of the world.
const PREDECESSOR: ProcessId = 1;

/// A process of server 2 that has started after all processes of the world.
const SUCCESSOR: ProcessId = 1_000_000;

/// Passes server 1 a heartbeat from a process of server 2 that is of the other kind. Returns
/// whether server 1 then believes that this process has taken the address of server 2.
fn hear_other_kind(world: &mut World, sender: ProcessId) -> bool {
    let header = FrameHeader {
        cluster: ClusterId::new(None, ServerKind::Job),
        from: TWO,
        to: ONE,
        incarnation: fixtures::process(sender),
        ..fixtures::header(1)
    };
    world.process(ONE).receive(Frame { header, payload: Payload::HEARTBEAT });
    world.run_for(HEARTBEAT / 10);
    let at = world.newest(ONE).expect("the server runs");
    world.processes[at].diagnose(TWO, &world.audit).is_some_and(|it| it.is_of_other_kind())
}

/// A job gives up on a peer once the diagnosis names the other kind.
#[test]
fn frames_of_the_other_kind_explain_a_silence_only_if_they_keep_coming() {
    with_quiet_servers(|world| {
        Trouble::Suspended.begin(world);
        world.run_for(SILENT_CONNECTION);
        for _ in 0..8 {
            assert!(!hear_other_kind(world, PREDECESSOR), "a burst counts");
        }
        world.run_for(HEARTBEAT / 2);
        assert!(hear_other_kind(world, PREDECESSOR));
    });
}

#[test]
fn frames_of_an_older_process_explain_no_silence_that_began_after_the_first_of_them() {
    with_quiet_servers(|world| {
        assert!(!hear_other_kind(world, PREDECESSOR));
        world.run_for(HEARTBEAT * 2);
        Trouble::Suspended.begin(world);
        world.run_for(SILENT_CONNECTION);
        for _ in 0..20 {
            assert!(!hear_other_kind(world, PREDECESSOR));
        }
    });
}

#[test]
fn successors_of_the_other_kind_are_named_although_each_crashes_after_its_first_frame() {
    with_quiet_servers(|world| {
        Trouble::Suspended.begin(world);
        world.run_for(SILENT_CONNECTION);
        assert!(!hear_other_kind(world, SUCCESSOR));
        world.run_for(HEARTBEAT);
        assert!(hear_other_kind(world, SUCCESSOR + 1));
    });
}

/// On a slow link, the last frames of a killed process can still be on their way when its successor
/// starts.
#[test]
fn a_successor_of_the_other_kind_is_named_although_it_overtakes_the_last_frames_of_the_peer() {
    with_quiet_servers(|world| {
        assert!(!hear_other_kind(world, SUCCESSOR));
        world.run_for(HEARTBEAT * 2);
        Trouble::Suspended.begin(world);
        world.run_for(SILENT_CONNECTION);
        assert!(hear_other_kind(world, SUCCESSOR));
    });
}

#[test]
fn finish_names_the_trouble_although_the_peer_finishes_too() {
    with_quiet_servers(|world| {
        let trouble = pick(&mut world.rng, &ONE_WAY);
        let is_from_the_start = world.rng.bool();
        if is_from_the_start {
            start_anew(world, ONE);
        }
        trouble.begin(world);
        if is_from_the_start {
            world.start(TWO);
        }
        send(world, ONE, TWO);
        send(world, TWO, ONE);
        end(world, TWO, Ending::Finish);
        trouble.check(&finish(world).concat());
    });
}

#[test]
fn finish_names_the_trouble_of_a_sink_that_gives_up() {
    with_quiet_servers(|world| {
        world.leave_one(TWO);
        world.run_for(HEARTBEAT * 2);
        let trouble = pick(&mut world.rng, &ONE_WAY);
        trouble.begin(world);
        send(world, ONE, TWO);
        trouble.check(&finish(world).concat());
    });
}

#[test]
fn messages_that_returned_in_an_earlier_outage_get_no_later_cause() {
    fn returning(plan: Plan, rng: &mut Rng) -> Plan {
        Plan { on_outage: Some(OnOutage::Return), ..plan.with_small_inboxes(rng) }
    }

    with_quiet_servers_of(returning, |world| {
        let id = world.process(ONE).id;
        world.kill(TWO, NEVER);
        while world.process(ONE).stats().peers[0].returned.peer_down == 0 {
            world.process(ONE).app.extra_writes = 8;
            world.run_for(HEARTBEAT / 10);
        }
        world.start(TWO);
        world.leave_one(TWO);
        world.run_for(PEER_TIMEOUT);
        assert_eq!(finish(world), [""; 0]);
        let is_for_outage =
            |loss: &Loss| matches!(loss, Loss::Returned { reason: ReturnReason::PeerDown, .. });
        assert!(world.audit.endings.ended[&id].losses.iter().any(is_for_outage));
    });
}
