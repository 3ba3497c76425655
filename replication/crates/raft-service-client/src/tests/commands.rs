//! The guarantees that come with the result of a command.

use serde::{Serialize, Serializer, ser};

use super::world::Behaviour::*;
use super::world::{Behaviour, TIMEOUT, World};
use crate::{Error, ProposeError};

const HARMLESS: [Behaviour; 4] = [Down, Unreachable, Busy, RejectsToken];
const ALL: [Behaviour; 9] =
    [Works, Down, Unreachable, Busy, RejectsToken, Frozen, DropsResponse, CutOff, LosesResponse];

/// Returns all sequences of four attempts.
fn all_scripts() -> impl Iterator<Item = [Behaviour; 4]> {
    let count = ALL.len();
    (0..count.pow(4))
        .map(move |number| [0, 1, 2, 3].map(|digit| ALL[number / count.pow(digit) % count]))
}

#[test]
fn the_result_is_true_after_every_sequence_of_four_attempts() {
    for script in all_scripts() {
        // After the script, all servers are down until the timeout.
        let world = World::new(&[Works; 3]);
        let client = world.client(TIMEOUT);
        client.new_id().unwrap();
        world.state().servers.fill(Down);
        world.state().script.extend(script);

        let result = client.propose::<u64>(&());

        world.state().thaw();
        let times_applied = world.state().counter;
        let attempt_count = world.state().attempts.len();
        let is_harmless = script.iter().take(attempt_count).all(|it| HARMLESS.contains(it));
        match result {
            Ok(response) => assert_eq!([response, times_applied], [1, 1], "{script:?}"),
            Err(ProposeError::NotApplied(_)) => assert_eq!(times_applied, 0, "{script:?}"),
            Err(ProposeError::Unknown { id, .. }) => {
                assert!(!is_harmless, "needlessly unknown: {script:?}");
                world.state().servers.fill(Works);
                world.state().script.clear();
                let other_process = world.client(TIMEOUT);
                assert_eq!(other_process.propose_once::<u64>(id, &()).unwrap(), 1, "{script:?}");
                assert_eq!(world.state().counter, 1, "{script:?}");
            }
        }
    }
}

#[test]
fn a_command_survives_all_transient_failures() {
    let world = World::new(&[Works; 3]);
    world.state().script.extend([Down, Frozen, DropsResponse, Busy, CutOff]);
    assert_eq!(world.client(TIMEOUT).propose::<u64>(&()).unwrap(), 1);
}

#[test]
fn refusals_and_internal_errors_are_not_retried() {
    for behaviour in [RejectsToken, LosesResponse] {
        let world = World::new(&[Works; 3]);
        world.state().script.push_back(behaviour);
        world.client(TIMEOUT).propose::<u64>(&()).unwrap_err();
        assert_eq!(world.state().attempts, [0]);
    }
}

#[test]
fn propose_once_begins_as_ambiguous() {
    for behaviour in HARMLESS {
        let world = World::new(&[Works]);
        let client = world.client(TIMEOUT);
        let given = client.new_id().unwrap();
        world.state().servers.fill(behaviour);
        let result = client.propose_once::<u64>(given, &());
        assert!(matches!(result, Err(ProposeError::Unknown { id, .. }) if id == given));
    }
}

#[test]
fn a_response_of_another_type_is_not_reported_as_not_applied() {
    let result = World::new(&[Works]).client(TIMEOUT).propose::<String>(&());
    assert!(matches!(result, Err(ProposeError::Unknown { source: Error::Decode(_), .. })));
}

#[test]
fn an_unencodable_command_is_not_applied_unless_its_id_was_used_before() {
    #[derive(serde::Deserialize)]
    struct Unencodable;

    impl Serialize for Unencodable {
        fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(ser::Error::custom("unencodable"))
        }
    }

    let client = World::new(&[Works]).client(TIMEOUT);
    let result = client.propose::<u64>(&Unencodable);
    assert!(matches!(result, Err(ProposeError::NotApplied(Error::Encode(_)))));
    let result = client.propose_once::<u64>(client.new_id().unwrap(), &Unencodable);
    assert!(matches!(result, Err(ProposeError::Unknown { source: Error::Encode(_), .. })));
}
