//! Collects a client's requests from `WATCH` and `MULTI` up to `EXEC`, and makes one command of
//! them.

use std::mem;

use bytes::Bytes;

use crate::command::{Command, Operation};
use crate::keyspace::{Keyspace, Version};
use crate::reply::{Error, Reply};
use crate::resp::{self, MAX_REQUEST_BYTES};

#[derive(Default)]
pub struct Transaction {
    watched: Vec<(Bytes, Version)>,
    /// Is `None` before `MULTI`.
    operations: Option<Vec<Operation>>,
    bytes: usize,
    is_aborted: bool,
}

impl Transaction {
    /// Returns whether the client sent `MULTI`.
    pub fn is_open(&self) -> bool {
        self.operations.is_some()
    }

    pub fn watch(&mut self, keys: &[Bytes], keyspace: &Keyspace) -> Result<Reply, Error> {
        self.reserve(resp::size(keys))?;
        self.watched.extend(keys.iter().map(|key| (key.clone(), keyspace.version(key))));
        Ok(Reply::Ok)
    }

    pub fn open(&mut self) -> Result<Reply, Error> {
        if self.is_open() {
            return Err(Error::NestedMulti);
        }
        self.operations = Some(Vec::new());
        Ok(Reply::Ok)
    }

    pub fn queue(&mut self, operation: Operation, bytes: usize) -> Result<Reply, Error> {
        self.reserve(bytes)?;
        self.operations.get_or_insert_default().push(operation);
        Ok(Reply::Status("QUEUED".into()))
    }

    /// Makes `EXEC` fail, and returns the cause. A client may send `EXEC` before it sees the error.
    pub fn abort(&mut self, cause: Error) -> Error {
        self.is_aborted = true;
        cause
    }

    pub fn reset(&mut self) -> Reply {
        *self = Self::default();
        Reply::Ok
    }

    pub fn finish(&mut self) -> Result<Command, Error> {
        let operations = self.operations.take().ok_or(Error::ExecWithoutMulti)?;
        let Self { watched, is_aborted, .. } = mem::take(self);
        if is_aborted {
            Err(Error::ExecAbort)
        } else {
            Ok(Command::Transaction { watched, operations })
        }
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        if self.bytes + bytes > MAX_REQUEST_BYTES {
            return Err(self.abort(Error::TransactionTooLarge));
        }
        self.bytes += bytes;
        Ok(())
    }
}
