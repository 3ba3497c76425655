//! Test helpers that take backups apart, and that forge backups with correct checksums but invalid
//! content.

use std::sync::Arc;

use fastrand::Rng;

use super::format::{self, Reader};
use super::manifest::Manifest;
use crate::entry::{CommandBatch, LogEntry, Payload};
use crate::id::{Index, Term};
use crate::machine::SnapshotHeader;
use crate::membership::Membership;
use crate::timestamp::Timestamp;

/// The encoding of `u64::MAX`.
const LARGEST_VARINT: [u8; 10] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];

/// Returns the entries that follow the snapshot of a backup.
pub(crate) fn entries(backup: &[u8]) -> Vec<LogEntry> {
    let mut reader = Reader::new(backup).unwrap();
    reader.skip_snapshot().unwrap();
    let checked = std::iter::from_fn(|| reader.next_entry().unwrap());
    checked.map(|checked| checked.entry).collect()
}

/// Returns a copy of a backup with a random change to the library's own data, such as an index, a
/// term or a membership. The application's state and commands can still be decoded.
pub(crate) fn forge(backup: &[u8], random: &mut Rng) -> Vec<u8> {
    let mut forgery = Forgery::read(backup);
    forgery.change(random);
    if random.u8(..4) != 0 {
        forgery.correct_manifest();
    }
    let mut content = forgery.header.as_ref().map(SnapshotHeader::encode);
    if let Some(content) = &mut content {
        if random.u8(..3) == 0 {
            change_encoded_header(content, random);
        }
        content.extend(forgery.state);
    }
    let mut forged = Vec::new();
    let entries = forgery.entries.into_iter().map(Ok);
    format::write(forgery.manifest, content.as_deref(), entries, &mut forged).unwrap();
    forged
}

struct Forgery {
    manifest: Manifest,
    header: Option<SnapshotHeader>,
    state: Vec<u8>,
    entries: Vec<LogEntry>,
}

impl Forgery {
    fn read(backup: &[u8]) -> Self {
        let mut reader = Reader::new(backup).unwrap();
        let mut content = Vec::new();
        while let Some(block) = reader.next_block().unwrap() {
            content.extend(block);
        }
        let mut state = &content[..];
        let header = reader.manifest().snapshot.map(|_| SnapshotHeader::read(&mut state).unwrap());
        let checked = std::iter::from_fn(|| reader.next_entry().unwrap());
        let entries = checked.map(|checked| checked.entry).collect();
        Self { manifest: reader.manifest().clone(), header, state: state.to_vec(), entries }
    }

    fn change(&mut self, random: &mut Rng) {
        let number = any_number(random);
        let position = random.usize(..self.entries.len());
        let membership = Arc::new(any_membership(&self.manifest.membership, random));
        let later = &mut self.entries[position..];
        match random.u8(..12) {
            0 => later[0].id.index = Index(number),
            1 => later[0].id.term = Term(number),
            2 => {
                for entry in later {
                    entry.id.term = Term(number);
                }
            }
            3 => {
                for entry in later {
                    entry.time = Timestamp(number);
                }
            }
            4 => later[0].payload = Payload::Membership(membership),
            5 => remove_commands(&mut later[0]),
            6 => drop(self.entries.remove(position)),
            7 => self.entries.truncate(position),
            8 => self.shift_indexes(number),
            9 => self.manifest.membership = membership,
            10 => {
                if let Some(header) = &mut self.header {
                    header.membership = membership;
                }
            }
            _ => {
                if let Some(header) = &mut self.header {
                    header.last.term = Term(number);
                }
            }
        }
    }

    fn shift_indexes(&mut self, distance: u64) {
        if let Some(header) = &mut self.header {
            header.last.index.0 = header.last.index.0.saturating_add(distance);
        }
        for entry in &mut self.entries {
            entry.id.index.0 = entry.id.index.0.saturating_add(distance);
        }
    }

    fn correct_manifest(&mut self) {
        let mut end = self.header.clone().unwrap_or_default();
        for entry in &self.entries {
            end.apply(entry);
        }
        self.manifest.snapshot = self.header.as_ref().map(|header| header.last);
        self.manifest.last = end.last;
        self.manifest.time = end.time;
        self.manifest.version = end.sessions.version();
        self.manifest.membership = end.membership;
    }
}

fn any_number(random: &mut Rng) -> u64 {
    match random.u8(..4) {
        0 => random.u64(..3),
        1 => u64::MAX - random.u64(..3),
        _ => 1 << random.u8(30..64),
    }
}

fn any_membership(original: &Membership, random: &mut Rng) -> Membership {
    let mut membership = original.clone();
    match random.u8(..6) {
        0 => membership.members.clear(),
        1 => membership.target.clear(),
        2 => membership.origin.index = Index(any_number(random)),
        3 => membership.origin.offset = any_number(random),
        4 => membership.version = any_number(random),
        _ => membership.awaits_voters = true,
    }
    membership
}

fn remove_commands(entry: &mut LogEntry) {
    if let Payload::Command(command) = &mut entry.payload {
        command.body = CommandBatch::of_count(command.body.count());
    }
}

/// Replaces a random byte of an encoded snapshot header with the encoding of 0 or `u64::MAX`.
/// Working on the bytes lets the test change the header's private fields too.
fn change_encoded_header(encoded: &mut Vec<u8>, random: &mut Rng) {
    let mut header = encoded.split_off(size_of::<u64>());
    let position = random.usize(..header.len());
    if random.bool() {
        header[position] = 0;
    } else {
        header.splice(position..=position, LARGEST_VARINT);
    }
    encoded.copy_from_slice(&(header.len() as u64).to_le_bytes());
    encoded.extend(header);
}
