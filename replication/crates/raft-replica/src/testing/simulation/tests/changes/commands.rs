//! Mistakes in the type of a command. They show before any command is applied.

use std::fmt::Debug;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;

use super::*;
use crate::testing::simulation::proposer::Proposer;

/// A machine whose commands all require version 0.
#[derive(Clone, Serialize, Deserialize)]
struct Accepts<C>(PhantomData<fn(C)>);

impl<C: Clone + Serialize + DeserializeOwned + 'static> StateMachine for Accepts<C> {
    type Command = C;
    type Response = ();

    fn apply(&mut self, _: C, _: &Entry) {}
}

#[derive(Clone, Serialize, Deserialize)]
struct Plain {
    job: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Labelled {
    job: u32,
    label: Option<u8>,
}

#[track_caller]
fn assert_old_version_refuses<Old, New>(command: &New, details: &str)
where
    Old: Clone + Serialize + DeserializeOwned + 'static,
    New: Clone + Serialize + DeserializeOwned + Debug + 'static,
{
    let mut proposer = Proposer::<Accepts<New>>::new();
    proposer.upgrade_from::<Accepts<Old>>();
    let failure = Failure::new(0, NO_ENTRIES, proposer.request(0, command).unwrap_err());
    assert_finds(Err(failure), Check::OldCommand, 0, details);
}

#[test]
fn a_new_field_must_be_an_option_even_if_it_has_a_default() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Urgent {
        job: u32,
        #[serde(default)]
        is_urgent: bool,
    }
    let command = Urgent { job: 1, is_urgent: false };
    assert_old_version_refuses::<Plain, _>(&command, "unknown field `is_urgent`");
}

#[test]
fn clearing_a_new_field_needs_the_new_version() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Patch {
        job: u32,
        #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
        label: Option<Option<u8>>,
    }

    fn present<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(from).map(Some)
    }

    let command = Patch { job: 1, label: Some(None) };
    assert_old_version_refuses::<Plain, _>(&command, "the new version reads its old form as");
}

#[test]
fn an_absent_field_must_decode_as_none() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Retried {
        job: u32,
        #[serde(default = "three")]
        retries: Option<u8>,
    }
    fn three() -> Option<u8> {
        Some(3)
    }
    let command = Retried { job: 1, retries: None };
    assert_old_version_refuses::<Plain, _>(&command, r#""retries": 3"#);
}

#[test]
fn a_value_that_serde_hides_from_the_old_version_is_found() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Plain(Plain),
    }
    let command = Labelled { job: 1, label: Some(0) };
    assert_old_version_refuses::<Untagged, _>(&command, r#"reads it as {"job": 1}"#);
}

#[test]
fn an_old_version_that_denies_unknown_fields_refuses_even_none() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Strict {
        job: u32,
    }
    let command = Labelled { job: 1, label: None };
    assert_old_version_refuses::<Strict, _>(&command, "unknown field `label`");
}

#[test]
fn a_field_can_be_neither_renamed_nor_removed() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "job")]
        task: u32,
    }
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Removed {}
    assert_old_version_refuses::<Plain, _>(&Renamed { task: 1 }, "unknown field `task`");
    assert_old_version_refuses::<Plain, _>(&Removed {}, "missing field `job`");
}
