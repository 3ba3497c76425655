//! Corrupts a file, and knows which corruption a server must notice.

use super::*;
use crate::id::MemberId;
use crate::storage;
use crate::storage::{OpenError, Owner, SimulatedDisk};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Corruption {
    Removed,
    Truncated,
    ZeroedEnd,
    FlippedBit,
}

impl Corruption {
    /// Returns whether the result can equal that of a power cut. Only a note reveals such
    /// corruption.
    pub(super) fn can_look_unwritten(self) -> bool {
        matches!(self, Self::Removed | Self::ZeroedEnd)
    }
}

/// Corrupts any file. Half of the time, it aims at the end of the log.
pub(super) fn corrupt_a_file(disk: &SimulatedDisk, random: &mut Rng) -> Corruption {
    let Place { name, offset } = choose_place(disk, random);
    let mut content = disk.content(&name).unwrap();
    let kinds =
        [Corruption::Removed, Corruption::Truncated, Corruption::ZeroedEnd, Corruption::FlippedBit];
    let corruption =
        if content.is_empty() { Corruption::Removed } else { random.choice(kinds).unwrap() };
    match corruption {
        Corruption::Removed => {
            disk.remove(&name);
            return corruption;
        }
        Corruption::Truncated => content.truncate(offset),
        Corruption::ZeroedEnd => content[offset..].fill(0),
        Corruption::FlippedBit => content[offset] ^= 1 << random.u8(..8),
    }
    disk.put(&name, &content);
    corruption
}

/// Makes a sector of a copy unreadable. A start must not use the rest of that file, and an
/// inspection must work.
pub(super) fn check_read_error(disk: &SimulatedDisk, pid: Pid, random: &mut Rng) {
    let owner = Owner { pid, cluster_name: None, new_member: MemberId(0), listed_servers: 3 };
    let expected = storage::open(disk.copy().start_process(), &owner).unwrap().recovered;
    let can_inspect = storage::inspect(disk.copy().start_process()).is_ok();

    let disk = disk.copy();
    let Place { name, offset } = choose_place(&disk, random);
    disk.make_unreadable(&name, offset);
    match storage::inspect(disk.start_process()) {
        Ok(_) | Err(OpenError::SeveralClusters(_)) => {}
        Err(error) => assert!(!can_inspect, "{error}"),
    }
    match storage::open(disk.start_process(), &owner) {
        Ok(opened) if opened.recovered.corruption.is_some() => {
            assert_eq!(opened.recovered.member, owner.new_member);
        }
        // The member does not need this file.
        Ok(opened) => assert_eq!(opened.recovered, expected),
        Err(error) => assert!(matches!(error, OpenError::Unreadable(_)), "{error}"),
    }
}

/// Starts another server on a copy of a member's directory. It must change nothing.
pub(super) fn check_wrong_owner(disk: &SimulatedDisk, pid: Pid) {
    let pid = Pid::new(pid.as_u32() + 1);
    let owner = Owner { pid, cluster_name: None, new_member: MemberId(0), listed_servers: 3 };
    let disk = disk.copy();
    let changes = disk.changes();
    let error = storage::open(disk.start_process(), &owner).err();
    let is_refused = matches!(error, Some(OpenError::OtherServer { .. }));
    assert!(is_refused && disk.changes() == changes, "a start on foreign data gives {error:?}");
}

struct Place {
    name: String,
    /// The offset is within the data of the file.
    offset: usize,
}

fn choose_place(disk: &SimulatedDisk, random: &mut Rng) -> Place {
    let last_byte = |name: &str| {
        let content = disk.content(name).unwrap();
        content.iter().rposition(|byte| *byte != 0).unwrap_or(0)
    };
    let names = disk.names();
    // A segment without batches contains only the record of its size.
    let last_segment = names.iter().rfind(|name| name.ends_with(".log") && last_byte(name) > 64);
    let aims_at_end = random.bool();
    if let Some(name) = last_segment.filter(|_| aims_at_end) {
        return Place { name: name.clone(), offset: last_byte(name) - random.usize(..64) };
    }
    let name = random.choice(&names).unwrap();
    Place { name: name.clone(), offset: random.usize(..=last_byte(name)) }
}
