//! A map of strings, whose values may be large.

use std::collections::BTreeMap;
use std::process::ExitCode;

use raft_service::schemars::{self, JsonSchema};
use raft_service::{Entry, Program, Service, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Documents(BTreeMap<String, String>);

#[derive(Serialize, Deserialize, JsonSchema)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Receipt {
    /// Whether the key had a document before the command.
    existed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Query {
    Get { key: String },
    Count,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Answer {
    Document(Option<String>),
    Count(usize),
}

impl StateMachine for Documents {
    type Command = Command;
    type Response = Receipt;

    fn apply(&mut self, command: Command, _: &Entry) -> Receipt {
        let previous = match command {
            Command::Put { key, value } => self.0.insert(key, value),
            Command::Delete { key } => self.0.remove(&key),
        };
        Receipt { existed: previous.is_some() }
    }
}

impl Service for Documents {
    type Query = Query;
    type Answer = Answer;

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Get { key } => Answer::Document(self.0.get(key).cloned()),
            Query::Count => Answer::Count(self.0.len()),
        }
    }
}

fn main() -> ExitCode {
    Program::new(Documents::default).openapi("documents", "1").run()
}
