//! A service that keeps each command, and tells how `apply` saw it.

mod sample;

use std::process::ExitCode;

use raft_service::{Entry, Program, Service, StateMachine};
use serde::{Deserialize, Serialize};

use crate::sample::{Sample, Seen};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Samples(Vec<Sample>);

impl StateMachine for Samples {
    type Command = Sample;
    type Response = Seen;

    fn apply(&mut self, sample: Sample, _: &Entry) -> Seen {
        let seen = see(&sample);
        self.0.push(sample);
        seen
    }
}

impl Service for Samples {
    type Query = ();
    type Answer = Vec<Seen>;

    fn query(&self, (): &()) -> Vec<Seen> {
        self.0.iter().map(see).collect()
    }

    fn check(sample: &Sample) -> Result<(), String> {
        match sample {
            Sample::SkipSerializing { password } if password.is_empty() => {
                Err("the password is empty".to_owned())
            }
            _ => Ok(()),
        }
    }
}

fn see(sample: &Sample) -> Seen {
    Seen { debug: format!("{sample:?}"), sample: sample.clone() }
}

fn main() -> ExitCode {
    Program::new(Samples::default).openapi("samples", "1").run()
}
