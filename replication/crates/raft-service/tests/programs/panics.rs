//! A service whose `apply` and `query` panic.

use std::process::ExitCode;

use raft_service::{Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Panics;

impl StateMachine for Panics {
    type Command = String;
    type Response = ();

    fn apply(&mut self, message: String, _: &Entry) {
        panic!("{message}");
    }
}

impl Service for Panics {
    type Query = String;
    type Answer = ();

    fn query(&self, message: &String) {
        panic!("{message}");
    }
}

fn main() -> ExitCode {
    raft_service::run(Panics::default)
}
