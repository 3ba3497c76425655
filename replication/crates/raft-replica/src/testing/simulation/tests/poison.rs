//! With a generator of ordinary commands, the simulation finds poison commands and reports the
//! shortest one.

use std::cell::Cell;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    OverflowsTime,
    DividesByZero,
    IndexesEmptyList,
    CutsCharacter,
    DividesByStoredZero,
    OverflowsIfSome,
}

thread_local! {
    static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Enqueue { name: String, delay_s: u64, retries: Option<u8> },
    Split { amount: u32, parts: u32 },
    Assign { workers: Vec<String> },
    SetShards(u16),
    Route { key: u16 },
}

fn ordinary_command(random: &mut Rng) -> Command {
    match random.u8(..5) {
        0 => Command::Enqueue { name: "report".into(), delay_s: random.u64(..600), retries: None },
        1 => Command::Split { amount: random.u32(..100), parts: random.u32(1..5) },
        2 => Command::Assign { workers: vec!["Ada".into(), "Grace".into()] },
        3 => Command::SetShards(random.u16(1..9)),
        _ => Command::Route { key: random.u16(..100) },
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Jobs {
    shards: u16,
}

impl StateMachine for Jobs {
    type Command = Command;
    type Response = String;

    fn apply(&mut self, command: Command, entry: &Entry) -> String {
        use self::Command::{Assign, Enqueue, Route, SetShards, Split};
        match (BUG.get(), command) {
            (Some(Bug::OverflowsTime), Enqueue { delay_s, .. }) => {
                format!("{:?}", entry.time + Duration::from_secs(delay_s))
            }
            (Some(Bug::DividesByZero), Split { amount, parts }) => (amount / parts).to_string(),
            (Some(Bug::IndexesEmptyList), Assign { workers }) => workers[0].clone(),
            (Some(Bug::CutsCharacter), Enqueue { name, .. }) => {
                name[..name.len().min(4)].to_owned()
            }
            (Some(Bug::DividesByStoredZero), Route { key }) => (key % self.shards).to_string(),
            (Some(Bug::OverflowsIfSome), Enqueue { retries: Some(count), .. }) => {
                (count + 1).to_string()
            }
            (_, SetShards(count)) => {
                self.shards = count;
                String::new()
            }
            _ => String::new(),
        }
    }
}

fn simulation() -> Simulation<Jobs> {
    Simulation::new(|| Jobs { shards: 1 }, |_, random| ordinary_command(random))
}

/// Checks the commands of each report, without their times. Small numbers are as short as zero, so
/// they stay random.
#[test]
fn finds_each_poison_command() {
    let expected: [(Bug, &[&str]); 6] = [
        (Bug::OverflowsTime, &[r#"Enqueue { name: "", delay_s: "#]),
        (Bug::DividesByZero, &[", parts: 0 }"]),
        (Bug::IndexesEmptyList, &["Assign { workers: [] }"]),
        (Bug::CutsCharacter, &[r#"Enqueue { name: "€€", "#]),
        (Bug::DividesByStoredZero, &["SetShards(0)", "Route { key: "]),
        (Bug::OverflowsIfSome, &["retries: Some(255) }"]),
    ];
    for (bug, commands) in expected {
        BUG.set(Some(bug));
        let Err(failure) = simulation().run() else { panic!("{bug:?} is not found") };
        assert_eq!(failure.check, Check::Panic.to_string());
        assert!(failure.details.contains("extreme variants"), "{failure}");
        assert_eq!(failure.entries.len(), commands.len(), "{failure}");
        for (entry, command) in failure.entries.iter().zip(commands) {
            assert!(entry.contains(command), "{failure}");
        }
    }
}

#[test]
fn variants_that_check_refuses_are_not_applied() {
    BUG.set(Some(Bug::DividesByZero));
    let check = |command: &Command| match command {
        Command::Split { parts: 0, .. } => Err("there must be a part".to_owned()),
        _ => Ok(()),
    };
    simulation().check(check).seeds(0..20).run().unwrap();
}

#[test]
fn invariants_need_not_hold_for_variants() {
    simulation()
        .invariant("there are few shards", |jobs| jobs.shards < 9)
        .seeds(0..20)
        .run()
        .unwrap();
}
