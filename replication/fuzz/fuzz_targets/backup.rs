//! Tests the tools that read a backup. The first byte of the input chooses how much a restore
//! keeps. Each part of the rest is the value of a record, which gets a correct checksum.
//!
//! All tools must accept the same backups. A restored directory must contain exactly the commands
//! that the restore kept.

#![no_main]

mod parts;

use libfuzzer_sys::fuzz_target;
use raft_replica::backup::{
    self, BackupError, CommandOutcome, LoggedCommand, RestoreOptions, RestoreTime,
};
use raft_replica::internals::Restored;
use xxhash_rust::xxh3::xxh3_64_with_seed;

fuzz_target!(|data: &[u8]| {
    if let Some((&extent, values)) = data.split_first() {
        check(&with_checksums(values), extent);
    }
});

fn check(backup: &[u8], extent: u8) {
    let mut commands = Vec::new();
    let listed = list(backup, &mut commands);
    let options = RestoreOptions::new().time(RestoreTime::Keep);
    let cut = usize::from(extent);
    let (options, kept, dropped) = match commands.get(cut) {
        Some(first) => (options.before(first.index), &commands[..cut], &commands[cut..]),
        None if extent == u8::MAX => (options.without_state(), &[][..], &[][..]),
        None => (options, &commands[..], &[][..]),
    };
    let restored = Restored::new(backup, options);

    if backup::verify(backup).is_err() {
        assert!(listed.is_err(), "an invalid backup is listed");
        assert!(restored.is_err(), "an invalid backup is restored");
        return;
    }
    let restored = listed.and(restored).expect("a valid backup is accepted");
    assert!(commands.is_sorted_by(|earlier, later| earlier.index < later.index));
    let applied = dropped.iter().filter(|command| command.outcome == CommandOutcome::Applied);
    assert_eq!(restored.dropped_commands, applied.count() as u64);

    let second = restored.backup().expect("a restored directory is readable");
    let mut found = Vec::new();
    match list(&second, &mut found) {
        Ok(()) => assert_eq!(found, kept),
        // A restore raises the term, the index and the fencing tokens, which may have been at their
        // limits.
        Err(BackupError::Invalid(reason)) if reason.ends_with("too large") => return,
        Err(error) => panic!("the backup of a restored directory is refused: {error}"),
    }
    assert_eq!(backup::verify(&second[..]).unwrap().corruption, None);
}

/// Collects the commands up to the first error.
fn list(backup: &[u8], commands: &mut Vec<LoggedCommand>) -> Result<(), BackupError> {
    for command in backup::commands(backup)? {
        commands.push(command?);
    }
    Ok(())
}

/// Returns a backup whose records contain these values.
fn with_checksums(values: &[u8]) -> Vec<u8> {
    let mut backup = b"RAFT#BAK".to_vec();
    let mut checksum = 0;
    for value in parts::split(values) {
        checksum = xxh3_64_with_seed(value, checksum);
        backup.extend(checksum.to_le_bytes());
        backup.extend((value.len() as u64).to_le_bytes());
        backup.extend(value);
    }
    backup
}
