//! A state machine that remembers every command. Its responses show the whole order.

use std::io::{self, Read};

use bytes::Bytes;

use crate::machine::{Entry, Snapshot, StateMachine};

/// The ids of the applied commands, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal(pub Vec<u64>);

impl StateMachine for Journal {
    /// A command begins with its id. Responds with the position of the command, from 1.
    fn apply(&mut self, entry: &Entry) -> Bytes {
        self.0.push(u64::from_le_bytes(entry.command[..8].try_into().unwrap()));
        Bytes::copy_from_slice(&(self.0.len() as u64).to_le_bytes())
    }

    fn snapshot(&self) -> Snapshot {
        let ids = self.0.clone();
        Snapshot::new(move |file| ids.iter().try_for_each(|id| file.write_all(&id.to_le_bytes())))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        self.0 = bytes.chunks(8).map(|id| u64::from_le_bytes(id.try_into().unwrap())).collect();
        Ok(())
    }
}
