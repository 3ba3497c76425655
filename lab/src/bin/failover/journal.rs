//! The replicated state: a list to which commands are added. Each response and each read names the last
//! two commands of the list, which is enough to check the order of all commands.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};

use raft_replica::{Bytes, Entry, Snapshot, StateMachine};
use serde::{Deserialize, Serialize};

/// How many commands the state keeps. The older ones are only counted.
const KEPT: usize = 4_096;

/// Identifies a command: the process that proposed it, and its number there. Both begin with 1.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Id {
    pub writer: u32,
    pub number: u32,
}

/// The end of the list, as an operation has seen it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub length: u64,
    /// The command before the last one, and the last one.
    pub last: [Option<Id>; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Journal {
    length: u64,
    kept: VecDeque<Bytes>,
}

/// Returns a command with this many bytes of filling.
pub fn command(id: Id, filling: usize) -> Bytes {
    let mut command = vec![0; 8 + filling];
    command[..4].copy_from_slice(&id.writer.to_le_bytes());
    command[4..8].copy_from_slice(&id.number.to_le_bytes());
    command.into()
}

impl Id {
    fn of(command: &[u8]) -> Option<Self> {
        let (writer, rest) = command.split_first_chunk()?;
        let number = rest.first_chunk()?;
        Some(Self { writer: u32::from_le_bytes(*writer), number: u32::from_le_bytes(*number) })
    }
}

impl Journal {
    pub fn end(&self) -> End {
        let mut newest = self.kept.iter().rev().map(|command| Id::of(command));
        let [last, before] = std::array::from_fn(|_| newest.next().flatten());
        End { length: self.length, last: [before, last] }
    }

    pub fn checksum(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

impl StateMachine for Journal {
    fn apply(&mut self, entry: &Entry) -> Bytes {
        self.length += 1;
        self.kept.push_back(entry.command.clone());
        if self.kept.len() > KEPT {
            self.kept.pop_front();
        }
        serde_json::to_vec(&self.end()).expect("numbers can be written").into()
    }

    fn snapshot(&self) -> Snapshot {
        let Self { length, kept } = self.clone();
        Snapshot::new(move |file| {
            file.write_all(&length.to_le_bytes())?;
            kept.iter().try_for_each(|command| {
                file.write_all(&(command.len() as u64).to_le_bytes())?;
                file.write_all(command)
            })
        })
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let mut number = [0; 8];
        file.read_exact(&mut number)?;
        *self = Self { length: u64::from_le_bytes(number), kept: VecDeque::new() };
        for _ in 0..self.length.min(KEPT as u64) {
            file.read_exact(&mut number)?;
            let length = usize::try_from(u64::from_le_bytes(number)).map_err(io::Error::other)?;
            let mut command = vec![0; length];
            file.read_exact(&mut command)?;
            self.kept.push_back(command.into());
        }
        Ok(())
    }
}
