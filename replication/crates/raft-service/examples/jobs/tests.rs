use std::collections::BTreeSet;
use std::time::Duration;

use raft_service::clap::{self, Args};
use raft_service::raft_replica::EventId;
use raft_service::testing::{Failure, Rng, simulation};
use raft_service::{Caller, Entry, Service, StateMachine};

use super::Options;
use super::api::{Answer, Command, Query, Receipt, Refusal, Status};
use super::queues::{KEPT_CHANGES, MAX_NOTIFICATIONS_PER_TEAM, Queues, Timer};

fn random_command(queues: &Queues, random: &mut Rng) -> Command {
    let team = if random.bool() { "red" } else { "blue" }.to_owned();
    let jobs = queues.teams.get(&team).into_iter().flat_map(|team| team.jobs.values());
    let claim = jobs.rev().find_map(|job| match &job.status {
        Status::Claimed { lease, .. } => Some((job.id.clone(), lease.clone())),
        _ => None,
    });
    match (random.u8(..4), claim) {
        (0, Some((job, lease))) => Command::Finish { team, job, lease, result: "ok".into() },
        (1, _) => Command::Claim { team, worker: "ada".into(), lease_seconds: random.u32(..60) },
        (2, _) => Command::Notified { through: queues.outbox.last() },
        _ => Command::Enqueue { team, task: "resize".into(), delay_seconds: random.u32(..3) },
    }
}

fn timers_match_the_jobs(queues: &Queues) -> bool {
    let teams = queues.teams.iter();
    let timers =
        teams.flat_map(|(name, team)| team.jobs.values().filter_map(|job| Timer::of(name, job)));
    timers.collect::<BTreeSet<_>>() == queues.timers
}

fn counts_match_the_outbox(queues: &Queues) -> bool {
    queues.teams.iter().all(|(name, team)| {
        let waiting = queues.outbox.iter().filter(|(_, change)| change.team == *name);
        waiting.count() == team.notifications
    })
}

#[test]
fn all_copies_agree_and_no_command_panics() -> Result<(), Failure> {
    simulation(Queues::default, random_command)
        .invariant("each delay and each lease has one timer", timers_match_the_jobs)
        .invariant("each team counts its notifications", counts_match_the_outbox)
        .seeds(0..5)
        .entries(50)
        .run()
}

#[test]
fn a_job_passes_to_the_next_worker_when_its_lease_ends() {
    let mut queues = Queues::default();
    let mut entry = Entry::default();
    let mut apply_after = |seconds, command| {
        entry.index += 1;
        entry.time += Duration::from_secs(seconds);
        queues.on_deadline(&entry);
        queues.apply(command, &entry)
    };
    let claim = |worker: &str| Command::Claim {
        team: "red".into(),
        worker: worker.into(),
        lease_seconds: 30,
    };
    let finish = |claim| {
        let Ok(Receipt::Claimed { job, lease, .. }) = claim else { panic!("{claim:?}") };
        Command::Finish { team: "red".into(), job, lease, result: "ok".into() }
    };

    let enqueue = Command::Enqueue { team: "red".into(), task: "resize".into(), delay_seconds: 10 };
    apply_after(0, enqueue).unwrap();
    assert_eq!(apply_after(9, claim("ada")), Err(Refusal::NoWork));
    let adas_claim = apply_after(1, claim("ada"));
    assert_eq!(apply_after(29, claim("bob")), Err(Refusal::NoWork));
    let bobs_claim = apply_after(1, claim("bob"));
    assert_eq!(apply_after(0, finish(adas_claim)), Err(Refusal::LeaseLost));
    assert_eq!(apply_after(0, finish(bobs_claim)), Ok(Receipt::Accepted));

    assert_eq!(queues.outbox.len(), 1);
    let Answer::Audit(records) = queues.query(&Query::Audit { after: None }) else { panic!() };
    assert_eq!(records.len(), 6, "delayed, ready, claimed, ready, claimed and done");
}

#[test]
fn the_notifications_of_a_team_block_only_that_team() {
    let mut queues = Queues::default();
    let mut entry = Entry::default();
    let mut apply = |queues: &mut Queues, command| {
        entry.index += 1;
        queues.apply(command, &entry)
    };
    let enqueue = |team: &str| Command::Enqueue {
        team: team.into(),
        task: "resize".into(),
        delay_seconds: 0,
    };
    for _ in 0..MAX_NOTIFICATIONS_PER_TEAM {
        apply(&mut queues, enqueue("blue")).unwrap();
        let claim = Command::Claim { team: "blue".into(), worker: "ada".into(), lease_seconds: 30 };
        let Ok(Receipt::Claimed { job, lease, .. }) = apply(&mut queues, claim) else { panic!() };
        let finish = Command::Finish { team: "blue".into(), job, lease, result: "ok".into() };
        apply(&mut queues, finish).unwrap();
    }
    assert_eq!(apply(&mut queues, enqueue("blue")), Err(Refusal::Full));
    apply(&mut queues, enqueue("red")).unwrap();

    let (through, _) = queues.outbox.iter().next().unwrap();
    apply(&mut queues, Command::Notified { through }).unwrap();
    apply(&mut queues, enqueue("blue")).unwrap();
}

#[test]
fn a_new_auditor_learns_that_changes_were_dropped() {
    let mut queues = Queues::default();
    for team in 0..=KEPT_CHANGES {
        let enqueue =
            Command::Enqueue { team: team.to_string(), task: "resize".into(), delay_seconds: 0 };
        queues.apply(enqueue, &Entry::default()).unwrap();
    }
    let Answer::Gone { floor } = queues.query(&Query::Audit { after: None }) else { panic!() };
    let Answer::Audit(page) = queues.query(&Query::Audit { after: Some(floor) }) else { panic!() };
    assert_eq!(page[0].change.team, "1");
}

#[test]
fn the_operator_can_skip_a_notification_that_the_webhook_always_refuses() {
    let skip = Command::Notified { through: EventId::START };
    assert!(Queues::may_propose(&Caller::named("operator"), &skip));
}

#[test]
fn a_webhook_that_the_worker_cannot_call_is_refused_at_the_start() {
    let is_accepted = |url| {
        let command = Options::augment_args(clap::Command::new("jobs"));
        command.try_get_matches_from(["jobs", "--webhook", url]).is_ok()
    };
    assert!(is_accepted("http://localhost:9000/done"));
    for url in ["https://hooks.test/done", "localhost:9000", "/done"] {
        assert!(!is_accepted(url), "{url}");
    }
}

#[test]
fn a_team_reaches_only_its_own_queue() {
    let red = Caller::named("red");
    let claim =
        |team: &str| Command::Claim { team: team.into(), worker: "ada".into(), lease_seconds: 1 };
    assert!(Queues::may_propose(&red, &claim("red")));
    assert!(!Queues::may_propose(&red, &claim("blue")));
    assert!(!Queues::may_propose(&red, &Command::Notified { through: EventId::START }));
    assert!(!Queues::may_query(&red, &Query::Jobs { team: "blue".into() }));
    assert!(!Queues::may_query(&red, &Query::Audit { after: None }));
}
