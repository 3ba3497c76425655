//! The service under test: a map of strings, as in etcd.

use std::collections::BTreeMap;

use raft_replica::{Entry, StateMachine};
use raft_service::Service;
use serde::{Deserialize, Serialize};

pub type Client = raft_service_client::Client<Put, u64, Query, Answer>;

/// The role of a worker process.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Store,
    /// The example `bookings` of `raft-service`.
    Bookings,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    values: BTreeMap<String, String>,
    /// The number of applied commands.
    revision: u64,
}

/// In JSON, this is also a request for etcd.
#[derive(Serialize, Deserialize)]
pub struct Put {
    pub key: String,
    pub value: String,
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Value(String),
    Revision,
}

#[derive(Serialize, Deserialize)]
pub enum Answer {
    Value(Option<String>),
    Revision(u64),
}

impl StateMachine for Store {
    type Command = Put;
    /// The new revision.
    type Response = u64;

    fn apply(&mut self, put: Put, _: &Entry) -> u64 {
        self.values.insert(put.key, put.value);
        self.revision += 1;
        self.revision
    }
}

impl Service for Store {
    type Query = Query;
    type Answer = Answer;

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Value(key) => Answer::Value(self.values.get(key).cloned()),
            Query::Revision => Answer::Revision(self.revision),
        }
    }
}
