//! The state machine.

#[cfg(test)]
mod tests;

use std::time::SystemTime;

use bytes::Bytes;
use raft_replica::{Entry, StateMachine};
use serde::{Deserialize, Serialize};

use crate::command::{Command, ExpireIf, Expiry, Operation, Query, Set, Unit};
use crate::keyspace::{Keyspace, Timestamp};
use crate::reply::{Error, MAX_REPLY_BYTES, Reply};
use crate::word::integer;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Store {
    keys: Keyspace,
}

impl StateMachine for Store {
    type Command = Command;
    type Response = Reply;

    fn apply(&mut self, command: Command, entry: &Entry) -> Reply {
        let now = entry.time.into();
        match command {
            Command::Single(operation) => self.execute(operation, now).unwrap_or_else(Reply::Error),
            Command::Transaction { watched, operations } => {
                if watched.iter().any(|(key, version)| self.keys.version(key) != *version) {
                    return Reply::NullArray;
                }
                self.execute_all(operations, now)
            }
        }
    }

    fn frees_space(command: &Command) -> bool {
        command.frees_space()
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.keys.next_expiry()?.to_system_time()
    }

    fn on_deadline(&mut self, entry: &Entry) {
        self.keys.remove_expired(entry.time.into());
    }
}

impl Store {
    pub fn keys(&self) -> &Keyspace {
        &self.keys
    }

    pub fn query(&self, query: &Query) -> Reply {
        match query {
            Query::Get(key) => self.get(key),
            Query::GetAll(keys) => Reply::Array(keys.iter().map(|key| self.get(key)).collect()),
            Query::Exists(keys) => {
                Reply::count(keys.iter().filter_map(|key| self.data(key)).count())
            }
            Query::Length(key) => Reply::count(self.data(key).map_or(0, Bytes::len)),
            Query::Type(key) => Reply::Status(self.data(key).map_or("none", |_| "string").into()),
            Query::Count => Reply::count(self.keys.len()),
        }
    }

    /// Executes a transaction. As in Redis, an operation that fails does not affect the others.
    fn execute_all(&mut self, operations: Vec<Operation>, now: Timestamp) -> Reply {
        // Every server encodes the response. Without a limit, one command could exhaust the memory of all.
        let mut room = MAX_REPLY_BYTES;
        let mut replies = Vec::new();
        for operation in operations {
            let reply = self.execute(operation, now).unwrap_or_else(Reply::Error);
            let reply = reply.limit(room);
            room -= reply.size();
            replies.push(reply);
        }
        Reply::Array(replies)
    }

    fn execute(&mut self, operation: Operation, now: Timestamp) -> Result<Reply, Error> {
        let reply = match operation {
            Operation::Constant(reply) => reply,
            Operation::Query(query) => self.query(&query),
            Operation::Ttl(key, unit) => Reply::Integer(self.ttl(&key, unit, now)),
            Operation::Set(set) => self.set(set, now)?,
            Operation::SetAll(pairs) => {
                self.set_all(pairs);
                Reply::Ok
            }
            Operation::SetAllIfAbsent(pairs) => self.set_all_if_absent(pairs).into(),
            Operation::Increment(key, amount) => Reply::Integer(self.increment(key, amount)?),
            Operation::Expire(key, expiry, conditions) => {
                self.expire(key, expiry, &conditions, now)?.into()
            }
            Operation::Persist(key) => self.persist(key).into(),
            Operation::Delete(keys) => Reply::count(self.delete(&keys)),
            Operation::DeleteIf(key, condition) => {
                if condition.holds(self.data(&key)) {
                    Reply::count(self.delete(&[key]))
                } else {
                    Reply::count(0)
                }
            }
            Operation::GetDelete(key) => {
                self.keys.remove(&key).map_or(Reply::Null, |old| Reply::String(old.data))
            }
            Operation::Flush => {
                self.keys.clear();
                Reply::Ok
            }
        };
        // The operation may have set an expiry time in the past.
        self.keys.remove_expired(now);
        Ok(reply)
    }

    fn data(&self, key: &Bytes) -> Option<&Bytes> {
        self.keys.get(key).map(|value| &value.data)
    }

    fn get(&self, key: &Bytes) -> Reply {
        self.data(key).cloned().map_or(Reply::Null, Reply::String)
    }

    fn ttl(&self, key: &Bytes, unit: Unit, now: Timestamp) -> i64 {
        let Some(value) = self.keys.get(key) else { return -2 };
        let Some(expires) = value.expires else { return -1 };
        (expires.0 - now.0).saturating_add(unit.millis() / 2) / unit.millis()
    }

    fn set(&mut self, set: Set, now: Timestamp) -> Result<Reply, Error> {
        let old = self.keys.get(&set.key);
        let expires = match set.expiry {
            Some(expiry) => expiry.resolve(old.and_then(|old| old.expires), now)?,
            None => None,
        };
        let requested = set.get.then(|| self.get(&set.key));
        if set.condition.is_some_and(|condition| !condition.holds(old.map(|old| &old.data))) {
            return Ok(requested.unwrap_or(Reply::Null));
        }
        self.keys.insert(set.key, set.data, expires);
        Ok(requested.unwrap_or(Reply::Ok))
    }

    /// Returns how many of the keys existed.
    fn delete(&mut self, keys: &[Bytes]) -> usize {
        let before = self.keys.len();
        for key in keys {
            self.keys.remove(key);
        }
        before - self.keys.len()
    }

    fn set_all(&mut self, pairs: Vec<(Bytes, Bytes)>) {
        for (key, data) in pairs {
            self.keys.insert(key, data, None);
        }
    }

    fn set_all_if_absent(&mut self, pairs: Vec<(Bytes, Bytes)>) -> bool {
        let are_absent = pairs.iter().all(|(key, _)| self.keys.get(key).is_none());
        if are_absent {
            self.set_all(pairs);
        }
        are_absent
    }

    fn increment(&mut self, key: Bytes, amount: i64) -> Result<i64, Error> {
        let old = self.keys.get(&key);
        let expires = old.and_then(|old| old.expires);
        let number = match old {
            Some(old) => integer(&old.data)?,
            None => 0,
        };
        let sum = number.checked_add(amount).ok_or(Error::Overflow)?;
        self.keys.insert(key, sum.to_string().into(), expires);
        Ok(sum)
    }

    fn expire(
        &mut self,
        key: Bytes,
        expiry: Expiry,
        conditions: &[ExpireIf],
        now: Timestamp,
    ) -> Result<bool, Error> {
        let old = self.keys.get(&key);
        let expires = expiry.resolve(old.and_then(|old| old.expires), now)?;
        let Some(old) = old else { return Ok(false) };
        let holds = conditions.iter().all(|condition| condition.holds(old.expires, expires));
        if holds {
            self.keys.insert(key, old.data.clone(), expires);
        }
        Ok(holds)
    }

    fn persist(&mut self, key: Bytes) -> bool {
        let Some(old) = self.keys.get(&key).filter(|old| old.expires.is_some()) else {
            return false;
        };
        self.keys.insert(key, old.data.clone(), None);
        true
    }
}
