//! Commands that share one entry of the log.

use std::num::NonZeroU16;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;

/// The bytes that each index counts for in addition to its content, so that limits in bytes also
/// bound the number of commands.
pub(crate) const INDEX_OVERHEAD: usize = 64;

/// The further bytes that each entry of commands counts for, so that limits in bytes bound the
/// memory even if commands come one at a time. They cover its slot in the log, which may have twice
/// the capacity that it needs, its allocations, and on a follower the rest of the packet that it is
/// a slice of.
pub(crate) const ENTRY_OVERHEAD: usize = 320;

/// The size of the length before each command, in bytes.
const PREFIX: usize = size_of::<u32>();

/// Consecutive commands of one process. Only the state machine looks at them one by one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct CommandBatch {
    /// The version that each command requires. Older programs cannot decode them.
    pub version: u32,
    count: NonZeroU16,
    /// The encoded commands, each after its length as a little-endian `u32`.
    #[serde(with = "encoding::shared")]
    bytes: Bytes,
}

impl CommandBatch {
    pub(crate) fn count(&self) -> u16 {
        self.count.get()
    }

    /// Returns how many bytes the batch counts for as an entry of the log.
    pub(crate) fn size(&self) -> usize {
        ENTRY_OVERHEAD + size(self.count, &self.bytes)
    }

    /// Returns whether the batch contains as many commands as it declares.
    pub(crate) fn is_complete(&self) -> bool {
        self.commands().all(|command| !command.is_empty())
    }

    /// Returns the encoded commands. A missing one is empty, so it cannot be decoded.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        (0..self.count()).map(move |_| take_command(&mut rest).unwrap_or(&[]))
    }

    /// Returns the total size of the commands in bytes.
    pub(crate) fn content_size(&self) -> usize {
        self.commands().map(<[u8]>::len).sum()
    }

    /// Returns a batch of only the commands at these sorted positions, or `None` if it would be
    /// empty.
    pub(crate) fn select(&self, positions: &[usize]) -> Option<Self> {
        let mut bytes = Vec::new();
        let mut count = 0;
        let mut start = 0;
        for (position, command) in self.commands().enumerate() {
            let end = start + PREFIX + command.len();
            if positions.binary_search(&position).is_ok() {
                bytes.extend_from_slice(self.bytes.get(start..end)?);
                count += 1;
            }
            start = end;
        }
        let count = NonZeroU16::new(count)?;
        Some(OpenBatch { version: self.version, count, bytes }.close())
    }
}

/// A batch that can still grow.
#[derive(Clone, Debug)]
pub(crate) struct OpenBatch {
    version: u32,
    count: NonZeroU16,
    bytes: Vec<u8>,
}

impl OpenBatch {
    /// Returns a batch of the one command that `encode` appends.
    pub(crate) fn new<E>(
        version: u32,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut bytes = Vec::with_capacity(128);
        bytes.extend([0; PREFIX]);
        encode(&mut bytes)?;
        // The caller refuses a command that is so large.
        let length = u32::try_from(bytes.len() - PREFIX).unwrap_or(u32::MAX);
        bytes[..PREFIX].copy_from_slice(&length.to_le_bytes());
        Ok(Self { version, count: NonZeroU16::MIN, bytes })
    }

    /// Returns how many bytes the commands count for, without the [`ENTRY_OVERHEAD`].
    pub(crate) fn size(&self) -> usize {
        size(self.count, &self.bytes)
    }

    /// Returns the total size of the commands in bytes.
    pub(crate) fn content_size(&self) -> usize {
        self.bytes.len() - PREFIX * usize::from(self.count.get())
    }

    /// Appends other commands if they fit, and require the same version. Returns the position of
    /// the first one.
    pub(crate) fn append(&mut self, other: &Self, max_size: usize) -> Option<usize> {
        if self.version != other.version || self.size() + other.size() > max_size {
            return None;
        }
        let position = self.count.get();
        self.count = other.count.checked_add(position)?;
        self.bytes.extend_from_slice(&other.bytes);
        Some(position.into())
    }

    pub(crate) fn close(self) -> CommandBatch {
        // The log must not hold spare capacity.
        let bytes = self.bytes.into_boxed_slice().into();
        CommandBatch { version: self.version, count: self.count, bytes }
    }
}

fn size(count: NonZeroU16, bytes: &[u8]) -> usize {
    (INDEX_OVERHEAD - PREFIX) * usize::from(count.get()) + bytes.len()
}

#[inline]
fn take_command<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (command, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(command)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    impl<B: AsRef<[u8]>> From<B> for OpenBatch {
        fn from(command: B) -> Self {
            Self::new(0, |bytes| bytes.write_all(command.as_ref())).unwrap()
        }
    }

    impl<B: AsRef<[u8]>> From<B> for CommandBatch {
        fn from(command: B) -> Self {
            OpenBatch::from(command).close()
        }
    }

    impl CommandBatch {
        pub(crate) fn of_count(count: u16) -> Self {
            Self { version: 0, count: count.try_into().unwrap(), bytes: Bytes::new() }
        }
    }

    #[test]
    fn a_batch_takes_commands_of_one_version_up_to_its_size() {
        let mut batch = OpenBatch::from("one");
        let max_size = 2 * INDEX_OVERHEAD + 6;
        assert_eq!(batch.append(&OpenBatch { version: 1, .."new".into() }, max_size), None);
        assert_eq!(batch.append(&"three".into(), max_size), None);
        assert_eq!(batch.append(&"two".into(), max_size), Some(1));
        assert!(batch.close().commands().eq([b"one", b"two"]));
    }
}
