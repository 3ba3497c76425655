//! The state machine.

#[cfg(test)]
mod tests;

use std::time::SystemTime;

use bytes::Bytes;
use raft_replica::{Entry, StateMachine};
use serde::{Deserialize, Serialize};

use crate::command::{Command, ExpireIf, Expiry, Operation, Proposal, Query, Set, Transfer, Unit};
use crate::keyspace::{Keyspace, Timestamp};
use crate::reply::{Error, Reply};
use crate::word::{float, integer};

/// The longest value that a command can build. A request cannot carry a longer one either.
const MAX_VALUE_BYTES: usize = 8 << 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Store {
    keys: Keyspace,
}

/// How much more a command may [cost](Proposal).
struct Allowance {
    bytes: usize,
}

impl StateMachine for Store {
    type Command = Proposal;
    type Response = Reply;

    fn apply(&mut self, proposal: Proposal, entry: &Entry) -> Reply {
        let (command, bytes) = match proposal {
            Proposal::Small(command) => (command, Proposal::MAX_SMALL_BYTES),
            Proposal::Large(command) => (command, Proposal::MAX_LARGE_BYTES),
        };
        let allowance = &mut Allowance { bytes };
        let now = entry.time.into();
        let reply = match command {
            Command::Single(operation) => self.execute(operation, now, allowance),
            Command::Transaction { watched, operations } => {
                if watched.iter().any(|(key, version)| self.keys.version(key) != *version) {
                    return Reply::NullArray;
                }
                self.execute_all(operations, now, allowance)
            }
        };
        reply.unwrap_or_else(Reply::Error)
    }

    fn frees_space(proposal: &Proposal) -> bool {
        let (Proposal::Small(command) | Proposal::Large(command)) = proposal;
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
            Query::GetRange { key, start, end } => {
                let data = self.data(key).cloned().unwrap_or_default();
                Reply::String(substring(&data, *start, *end))
            }
            Query::GetBit { key, offset } => self.bit(key, *offset).into(),
            Query::ExpireTime(key, unit) => self.time_to_expiry(key, Timestamp(0), *unit),
            Query::RandomKey(random) => {
                self.keys.random_key(*random).cloned().map_or(Reply::Null, Reply::String)
            }
            Query::Exists(keys) => {
                Reply::count(keys.iter().filter(|key| self.contains(key)).count())
            }
            Query::Length(key) => Reply::count(self.length(key)),
            Query::Type(key) => Reply::Status(self.data(key).map_or("none", |_| "string").into()),
            Query::Count => Reply::count(self.keys.len()),
        }
    }

    /// Executes a transaction. As in Redis, an operation that fails does not affect the others. But
    /// a transaction that exceeds its allowance has no effect at all.
    fn execute_all(
        &mut self,
        operations: Vec<Operation>,
        now: Timestamp,
        allowance: &mut Allowance,
    ) -> Result<Reply, Error> {
        let mut changed = self.clone();
        let mut replies = Vec::new();
        for operation in operations {
            match changed.execute(operation, now, allowance) {
                Ok(reply) => replies.push(reply),
                Err(Error::TooCostly) => return Err(Error::TooCostly),
                Err(error) => replies.push(error.into()),
            }
        }
        *self = changed;
        Ok(Reply::Array(replies))
    }

    /// Executes an operation. It pays its cost before it writes, so a failure changes nothing.
    fn execute(
        &mut self,
        operation: Operation,
        now: Timestamp,
        allowance: &mut Allowance,
    ) -> Result<Reply, Error> {
        let reply = match operation {
            Operation::Constant(reply) => reply,
            Operation::Query(query) if query.has_cost() => allowance.pay_for(self.query(&query))?,
            Operation::Query(query) => self.query(&query),
            Operation::Ttl(key, unit) => self.time_to_expiry(&key, now, unit),
            Operation::Time => time(now),
            Operation::Set(set) => self.set(set, now, allowance)?,
            Operation::SetAll(pairs) => {
                self.set_all(pairs);
                Reply::Ok
            }
            Operation::SetAllIfAbsent(pairs) => self.set_all_if_absent(pairs).into(),
            Operation::Increment(key, amount) => Reply::Integer(self.increment(key, amount)?),
            Operation::IncrementFloat(key, amount) => {
                Reply::String(self.increment_float(key, amount)?)
            }
            Operation::Append(key, data) => {
                let end = self.length(&key);
                Reply::count(self.overwrite(key, end, &data, allowance)?)
            }
            Operation::SetRange { key, data, .. } if data.is_empty() => {
                Reply::count(self.length(&key))
            }
            Operation::SetRange { key, offset, data } => {
                let offset = usize::try_from(offset).map_err(|_| Error::ValueTooLarge)?;
                Reply::count(self.overwrite(key, offset, &data, allowance)?)
            }
            Operation::SetBit { key, offset, bit } => {
                let old = self.bit(&key, offset);
                let Bit { index, mask } = Bit::at(offset);
                let byte = self.byte(&key, index);
                let byte = if bit { byte | mask } else { byte & !mask };
                self.overwrite(key, index, &[byte], allowance)?;
                old.into()
            }
            Operation::Rename(transfer) => {
                self.rename(transfer)?;
                Reply::Ok
            }
            Operation::RenameIfAbsent(transfer) => self.rename_if_absent(transfer)?.into(),
            Operation::CopyIfAbsent(transfer) if self.contains(&transfer.to) => false.into(),
            Operation::Copy(transfer) | Operation::CopyIfAbsent(transfer) => {
                self.copy(transfer, allowance)?.into()
            }
            Operation::GetExpire(key, expiry) => {
                let reply = allowance.pay_for(self.get(&key))?;
                if expiry.resolve(self.expires(&key), now) != self.expires(&key) {
                    self.expire(key, expiry, &[], now);
                }
                reply
            }
            Operation::Expire(key, expiry, conditions) => {
                self.expire(key, expiry, &conditions, now).into()
            }
            Operation::Persist(key) => {
                self.expire(key, Expiry::Never, &[ExpireIf::Volatile], now).into()
            }
            Operation::Delete(keys) => Reply::count(self.delete(&keys)),
            Operation::DeleteIf(key, condition) => {
                if condition.holds(self.data(&key)) {
                    Reply::count(self.delete(&[key]))
                } else {
                    Reply::count(0)
                }
            }
            Operation::GetDelete(key) => {
                let reply = allowance.pay_for(self.get(&key))?;
                self.keys.remove(&key);
                reply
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

    fn contains(&self, key: &Bytes) -> bool {
        self.keys.get(key).is_some()
    }

    fn length(&self, key: &Bytes) -> usize {
        self.data(key).map_or(0, Bytes::len)
    }

    /// Returns zero beyond the end of the value.
    fn byte(&self, key: &Bytes, index: usize) -> u8 {
        self.data(key).and_then(|data| data.get(index)).copied().unwrap_or(0)
    }

    fn bit(&self, key: &Bytes, offset: u32) -> bool {
        let Bit { index, mask } = Bit::at(offset);
        self.byte(key, index) & mask != 0
    }

    fn expires(&self, key: &Bytes) -> Option<Timestamp> {
        self.keys.get(key)?.expires
    }

    /// Replies with -2 for a missing key, and with -1 for a key that never expires.
    fn time_to_expiry(&self, key: &Bytes, from: Timestamp, unit: Unit) -> Reply {
        let Some(value) = self.keys.get(key) else { return Reply::Integer(-2) };
        let Some(expires) = value.expires else { return Reply::Integer(-1) };
        Reply::Integer(unit.round(expires.0 - from.0))
    }

    fn set(&mut self, set: Set, now: Timestamp, allowance: &mut Allowance) -> Result<Reply, Error> {
        let old = if set.get { Some(allowance.pay_for(self.get(&set.key))?) } else { None };
        if set.condition.is_some_and(|condition| !condition.holds(self.data(&set.key))) {
            return Ok(old.unwrap_or(Reply::Null));
        }
        let expires = set.expiry.resolve(self.expires(&set.key), now);
        self.keys.insert(set.key, set.data, expires);
        Ok(old.unwrap_or(Reply::Ok))
    }

    /// Changes the value of a key, and keeps its expiry time.
    fn update(&mut self, key: Bytes, data: Bytes) {
        let expires = self.expires(&key);
        self.keys.insert(key, data, expires);
    }

    /// Writes into a value, and fills a gap with zeros. Returns the new length.
    fn overwrite(
        &mut self,
        key: Bytes,
        offset: usize,
        data: &[u8],
        allowance: &mut Allowance,
    ) -> Result<usize, Error> {
        let end = offset.saturating_add(data.len());
        let length = self.length(&key).max(end);
        if length > MAX_VALUE_BYTES {
            return Err(Error::ValueTooLarge);
        }
        // Snapshots and replies share the old value, so this must copy all of it.
        allowance.pay(length)?;
        // `vec![0; length]` would get untouched pages, which take no memory until a server loads
        // them from a snapshot.
        let mut new = Vec::with_capacity(length);
        if let Some(old) = self.data(&key) {
            new.extend_from_slice(old);
        }
        new.resize(length, 0);
        new[offset..end].copy_from_slice(data);
        self.update(key, new.into());
        Ok(length)
    }

    fn rename(&mut self, Transfer { from, to }: Transfer) -> Result<(), Error> {
        if from == to && self.contains(&from) {
            return Ok(());
        }
        let value = self.keys.remove(&from).ok_or(Error::NoSuchKey)?;
        self.keys.insert(to, value.data, value.expires);
        Ok(())
    }

    fn rename_if_absent(&mut self, transfer: Transfer) -> Result<bool, Error> {
        if self.contains(&transfer.from) && self.contains(&transfer.to) {
            return Ok(false);
        }
        self.rename(transfer)?;
        Ok(true)
    }

    /// Returns whether the source exists.
    fn copy(&mut self, transfer: Transfer, allowance: &mut Allowance) -> Result<bool, Error> {
        let Some(value) = self.keys.get(&transfer.from) else { return Ok(false) };
        // The two keys share the memory, also after a restart, but a snapshot stores the value
        // twice.
        allowance.pay(value.data.len())?;
        self.keys.insert(transfer.to, value.data.clone(), value.expires);
        Ok(true)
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
        let are_absent = pairs.iter().all(|(key, _)| !self.contains(key));
        if are_absent {
            self.set_all(pairs);
        }
        are_absent
    }

    fn increment(&mut self, key: Bytes, amount: i64) -> Result<i64, Error> {
        let number = match self.data(&key) {
            Some(old) => integer(old)?,
            None => 0,
        };
        let sum = number.checked_add(amount).ok_or(Error::Overflow)?;
        self.update(key, sum.to_string().into());
        Ok(sum)
    }

    /// All servers get the same text: IEEE 754 defines the sum, and Rust formats it without the
    /// platform's C library.
    fn increment_float(&mut self, key: Bytes, amount: f64) -> Result<Bytes, Error> {
        let number = match self.data(&key) {
            Some(old) => float(old)?,
            None => 0.0,
        };
        let sum = number + amount;
        if !sum.is_finite() {
            return Err(Error::NotFinite);
        }
        // A negative zero equals zero, but it would get a sign.
        let text = if sum == 0.0 { Bytes::from("0") } else { Bytes::from(sum.to_string()) };
        self.update(key, text.clone());
        Ok(text)
    }

    /// Returns whether the key exists and meets the conditions.
    fn expire(
        &mut self,
        key: Bytes,
        expiry: Expiry,
        conditions: &[ExpireIf],
        now: Timestamp,
    ) -> bool {
        let Some(old) = self.keys.get(&key) else { return false };
        let expires = expiry.resolve(old.expires, now);
        let holds = conditions.iter().all(|condition| condition.holds(old.expires, expires));
        if holds {
            self.keys.insert(key, old.data.clone(), expires);
        }
        holds
    }
}

impl Allowance {
    fn pay(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Error::TooCostly)?;
        Ok(())
    }

    fn pay_for(&mut self, reply: Reply) -> Result<Reply, Error> {
        self.pay(reply.size())?;
        Ok(reply)
    }
}

/// The place of a bit in a value.
struct Bit {
    index: usize,
    mask: u8,
}

impl Bit {
    /// Offset 0 is the highest bit of the first byte.
    fn at(offset: u32) -> Self {
        Self { index: offset as usize / 8, mask: 0x80 >> (offset % 8) }
    }
}

/// Returns the seconds since 1970, and the microseconds of the current second.
fn time(now: Timestamp) -> Reply {
    let seconds = now.0 / 1_000;
    let micros = now.0 % 1_000 * 1_000;
    Reply::Array(vec![Reply::text(seconds.to_string()), Reply::text(micros.to_string())])
}

/// Returns the result of [`Query::GetRange`].
fn substring(data: &Bytes, start: i64, end: i64) -> Bytes {
    if end < start && start < 0 {
        return Bytes::new();
    }
    let index = |offset: i64| {
        let distance = usize::try_from(offset.unsigned_abs()).unwrap_or(usize::MAX);
        if offset < 0 { data.len().saturating_sub(distance) } else { distance }
    };
    let end = index(end).saturating_add(1).min(data.len());
    let start = index(start).min(end);
    let part = data.slice(start..end);
    // A short reply must not keep a long value in memory.
    if part.len() <= Proposal::MAX_SMALL_BYTES { Bytes::copy_from_slice(&part) } else { part }
}
