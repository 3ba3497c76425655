//! Decodes any bytes as the body of a request to `raft-service`.

#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use raft_service::internals::decode;
use serde::{Deserialize, Serialize};

/// The limit that `replication/docs/calling/http.md` promises.
const MAX_DEPTH: usize = 64;

/// A command that recurses through each kind of type.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Unit,
    Text(String),
    Numbers(u128, i64),
    Inner(Box<Command>),
    List(Vec<Command>),
    Map(BTreeMap<String, Command>),
    Fields { name: String, next: Option<Box<Command>> },
}

impl Command {
    /// Each of these levels needs at least one array or map in the body.
    fn depth(&self) -> usize {
        match self {
            Self::Unit => 0,
            Self::Text(_) | Self::Numbers(..) => 1,
            Self::Inner(inner) => 1 + inner.depth(),
            Self::List(list) => 1 + deepest(list.iter()),
            Self::Map(map) => 1 + deepest(map.values()),
            Self::Fields { next, .. } => 1 + deepest(next.as_deref().into_iter()),
        }
    }
}

fn deepest<'a>(commands: impl Iterator<Item = &'a Command>) -> usize {
    commands.map(Command::depth).max().unwrap_or(0)
}

fuzz_target!(|body: &[u8]| {
    for command in decode::<Command>(body) {
        let depth = command.depth();
        assert!(depth <= MAX_DEPTH);
        // JSON takes up to two levels for each of the command.
        if 2 * depth <= MAX_DEPTH {
            let json = serde_json::to_vec(&command).unwrap();
            assert_eq!(decode::<Command>(&json), [command]);
        }
    }
});
