//! `reconfiguring.md`, "Changing a JSON type": what a service makes of the traffic from a server
//! that has another version of a type.

use std::thread::{self, JoinHandle};

use harness::{BOUND, within_bound};
use raft_cluster::crossbeam_channel::unbounded;
use raft_cluster::{AskError, Envelope, NoAnswer, Scope, Service, ServiceError, Stop};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, ONE, TWO, shut_down};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Old {
    Delete { id: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum New {
    Delete {
        id: u32,
        #[serde(default)]
        dry_run: bool,
    },
    Purge,
}

#[derive(Debug, PartialEq, Deserialize)]
enum NewWithoutDefault {
    Delete { id: u32, dry_run: bool },
}

const OLD_DELETE: Old = Old::Delete { id: 7 };
const DRY_RUN: New = New::Delete { id: 7, dry_run: true };

/// Runs server 1 as a service on a thread of its own.
fn start_service(
    cluster: &Cluster,
    stop: &Stop,
    serve: impl FnOnce(Scope) + Send + 'static,
) -> JoinHandle<Result<(), ServiceError>> {
    let service = Service::new(&cluster.config, ONE, stop.clone());
    thread::spawn(move || {
        service.run(|service| {
            serve(service);
            Ok(())
        })
    })
}

/// Calls a replica that parses its questions as `Q`. Returns the question as its handler saw it, or
/// the reason for which the replica refused it.
fn call<Q: DeserializeOwned + Send + Sync + 'static>(
    question: &impl Serialize,
) -> Result<Q, String> {
    let cluster = Cluster::new(2);
    let stop = Stop::new();
    let (record, handled) = unbounded();
    let replica = start_service(&cluster, &stop, move |service| {
        service.serve_json(|question: Q| Ok(record.send(question)?));
    });
    let (_mailbox, caller) = cluster.start(TWO);
    let answer = caller.asker().ask_json::<()>(ONE, question, BOUND);
    shut_down(caller);
    stop.request();
    within_bound("the replica exits", move || replica.join().unwrap().unwrap());

    match answer {
        Ok(()) => Ok(handled.try_recv().unwrap()),
        Err(AskError::NoAnswer(NoAnswer::Refused { reason, .. })) => {
            assert!(handled.is_empty());
            Err(reason)
        }
        Err(error) => panic!("the call has failed: {error}"),
    }
}

/// Sends a message to a service whose handler parses it as `M`, and fails if it cannot. Returns the
/// message as the handler saw it, or the error with which the service has stopped by itself.
fn send<M: DeserializeOwned + Send + Sync + 'static>(
    message: &impl Serialize,
) -> Result<M, String> {
    let cluster = Cluster::new(2);
    let stop = Stop::new();
    let stop_after_success = stop.clone();
    let (record, handled) = unbounded();
    let receiver = start_service(&cluster, &stop, move |service| {
        service.serve(|envelope| {
            record.send(envelope.parse_json::<M>()?)?;
            stop_after_success.request();
            Ok(())
        });
    });
    let (mailbox, _sender) = cluster.start(TWO);
    mailbox.outbox.send(Envelope::json(ONE, message).unwrap()).unwrap();

    match within_bound("the receiver exits", move || receiver.join().unwrap()) {
        Ok(()) => Ok(handled.try_recv().unwrap()),
        Err(error) => Err(error.to_string()),
    }
}

#[track_caller]
fn assert_fails<T>(result: Result<T, String>, text: &str) {
    let Err(error) = result else { panic!("the service has accepted the value") };
    assert!(error.contains(text), "{error}");
}

#[test]
fn an_upgraded_service_accepts_old_traffic_if_the_new_field_has_a_default_or_is_an_option() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum NewWithOption {
        Delete { id: u32, dry_run: Option<bool> },
    }

    assert_eq!(call(&OLD_DELETE), Ok(New::Delete { id: 7, dry_run: false }));
    assert_eq!(send(&OLD_DELETE), Ok(New::Delete { id: 7, dry_run: false }));
    assert_eq!(call(&OLD_DELETE), Ok(NewWithOption::Delete { id: 7, dry_run: None }));
}

#[test]
fn without_a_default_an_upgraded_service_refuses_old_calls_and_stops_at_an_old_message() {
    assert_fails(call::<NewWithoutDefault>(&OLD_DELETE), "missing field `dry_run`");
    assert_fails(send::<NewWithoutDefault>(&OLD_DELETE), "missing field `dry_run`");
}

#[test]
fn an_upgraded_caller_parses_old_answers_only_if_the_new_field_has_a_default() {
    let cluster = Cluster::new(2);
    let stop = Stop::new();
    let replica = start_service(&cluster, &stop, |service| {
        service.serve_json(|_: String| Ok(OLD_DELETE));
    });
    let (_mailbox, caller) = cluster.start(TWO);

    let answer: New = caller.asker().ask_json(ONE, "next", BOUND).unwrap();
    assert_eq!(answer, New::Delete { id: 7, dry_run: false });
    let answer = caller.asker().ask_json::<NewWithoutDefault>(ONE, "next", BOUND);
    assert!(matches!(answer, Err(AskError::Decode(_))), "{answer:?}");

    shut_down(caller);
    stop.request();
    within_bound("the replica exits", move || replica.join().unwrap().unwrap());
}

#[test]
fn an_old_service_refuses_a_new_variant_but_a_new_field_only_with_deny_unknown_fields() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    enum Strict {
        Delete { id: u32 },
    }

    assert_fails(call::<Old>(&New::Purge), "unknown variant `Purge`");
    assert_eq!(call(&DRY_RUN), Ok(OLD_DELETE));
    assert_fails(call::<Strict>(&DRY_RUN), "unknown field `dry_run`");
}

#[test]
fn a_default_does_not_help_a_tuple_or_a_variant_that_had_no_braces() {
    #[derive(Serialize)]
    enum Before {
        Purge,
        Remove(u32),
        Archive {},
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum After {
        Purge { dry_run: Option<bool> },
        Remove(u32, #[serde(default)] bool),
        Archive { dry_run: Option<bool> },
    }

    assert_fails(call::<(u32, u32, Option<bool>)>(&(84, 2)), "invalid length 2");
    assert_fails(call::<After>(&Before::Purge), "invalid type: unit variant");
    assert_fails(call::<After>(&Before::Remove(7)), "invalid type: integer");
    assert_eq!(call(&Before::Archive {}), Ok(After::Archive { dry_run: None }));
}

#[test]
fn the_first_of_two_upgrades_sends_the_old_form_only_if_it_skips_the_unset_field() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct StrictDelete {
        id: u32,
    }

    #[derive(Serialize)]
    struct WithNull {
        id: u32,
        dry_run: Option<bool>,
    }

    #[derive(Serialize)]
    struct Skipping {
        id: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        dry_run: Option<bool>,
    }

    assert_fails(call::<StrictDelete>(&WithNull { id: 7, dry_run: None }), "unknown field");
    assert_eq!(call(&Skipping { id: 7, dry_run: None }), Ok(StrictDelete { id: 7 }));
}

#[test]
fn a_nested_struct_needs_deny_unknown_fields_of_its_own() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Request<T> {
        delete: T,
    }

    #[derive(Serialize)]
    struct NewDelete {
        id: u32,
        dry_run: bool,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct OldDelete {
        id: u32,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct StrictDelete {
        id: u32,
    }

    let dry_run = Request { delete: NewDelete { id: 7, dry_run: true } };
    assert_eq!(call(&dry_run), Ok(Request { delete: OldDelete { id: 7 } }));
    assert_fails(call::<Request<StrictDelete>>(&dry_run), "unknown field `dry_run`");
}

#[test]
fn deny_unknown_fields_protects_an_empty_variant_of_a_tagged_enum_only_if_it_has_braces() {
    #[derive(Serialize)]
    #[serde(tag = "type")]
    enum WithField {
        Purge { dry_run: bool },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "type", deny_unknown_fields)]
    enum Unit {
        Purge,
    }

    #[derive(Deserialize)]
    #[serde(tag = "type", deny_unknown_fields)]
    enum WithBraces {
        Purge {},
    }

    let dry_run = WithField::Purge { dry_run: true };
    assert_eq!(call(&dry_run), Ok(Unit::Purge));
    assert_fails(call::<WithBraces>(&dry_run), "unknown field `dry_run`");
}

#[test]
fn an_untagged_enum_takes_a_new_variant_for_an_old_one_despite_deny_unknown_fields() {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum NewUntagged {
        Archive { id: u32 },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged, deny_unknown_fields)]
    enum OldUntagged {
        Delete { id: u32 },
    }

    assert_eq!(call(&NewUntagged::Archive { id: 7 }), Ok(OldUntagged::Delete { id: 7 }));
}
