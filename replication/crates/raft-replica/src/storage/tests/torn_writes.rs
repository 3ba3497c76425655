//! A batch that is torn by a power cut does not count as corruption, and leaves nothing behind.

use super::crashes::check_restart;
use super::*;
use crate::storage::DiskFault;
use crate::storage::files::SECTOR;

const SEGMENT: u64 = 4096;

/// Each large batch of these tests spans at most this many sectors.
const SECTORS: usize = 5;

/// Cuts the power. The disk keeps the sectors of each write whose bits are set.
fn keep_sectors(disk: &SimulatedDisk, bits: u32) {
    disk.cut_power(|change| match change {
        Unsynced::Sector(number) => number < SECTORS && bits & (1 << number) != 0,
        Unsynced::Name | Unsynced::Size => false,
    });
}

/// Writes an entry, and crashes before its sync.
fn write_without_sync(disk: &SimulatedDisk, server: &mut Server, entry: LogEntry) {
    disk.inject(disk.changes() + 1, DiskFault::Crash);
    server.write(&[entry]).unwrap_err();
}

fn log_of(entries: &[LogEntry]) -> Expected {
    Expected { entries: entries.to_vec(), ..Expected::default() }
}

/// The first entry moves the batch to each place of a sector, and at last into the next segment.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_batch_with_any_selection_of_its_sectors_is_complete_or_cut_off() {
    let with_zeros = [vec![1; 100], vec![0; 2 * SECTOR], vec![1; 400]].concat();
    for command in [vec![1; 3 * SECTOR], vec![0; 3 * SECTOR], with_zeros] {
        for length in (0..SECTOR).step_by(16).chain([3_000]) {
            let log = [entry_with(1, vec![1; length]), entry_with(2, command.clone())];
            for bits in 0..1 << SECTORS {
                println!("after {length} bytes, with the sectors {bits:b}");
                let (disk, mut server) = Server::new(SEGMENT);
                server.write(&log[..1]).unwrap();
                server.run_maintenance().unwrap();
                write_without_sync(&disk, &mut server, log[1].clone());
                keep_sectors(&disk, bits);
                check_restart(&disk, &[log_of(&log[..1]), log_of(&log)]);
            }
        }
    }
}

/// Returns a disk whose only entry lacks one sector.
fn torn(lost: usize) -> SimulatedDisk {
    let (disk, mut server) = Server::new(SEGMENT);
    write_without_sync(&disk, &mut server, entry_with(1, vec![1; 3 * SECTOR]));
    keep_sectors(&disk, !(1 << lost));
    disk
}

/// Starts a server, tears another batch at the place of the torn one, and checks the next start.
fn tear_again(disk: &SimulatedDisk, bits: u32) {
    let (mut server, found) = Server::start(disk).unwrap();
    assert_eq!(Expected::from(found), log_of(&[]));
    let entry = entry_with(1, vec![2; 2 * SECTOR]);
    write_without_sync(disk, &mut server, entry.clone());
    keep_sectors(disk, bits);
    check_restart(disk, &[log_of(&[]), log_of(&[entry])]);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_torn_batch_never_mixes_with_the_next_one_whatever_interrupts_the_start() {
    for lost in 0..4 {
        let complete = torn(lost).copy();
        restart(&complete);
        // The last number is beyond the start, which then succeeds.
        for change in 0..=complete.changes() {
            for fault in [DiskFault::Crash, DiskFault::Error, DiskFault::Full] {
                for power_cut in POWER_CUTS {
                    for bits in 0..8 {
                        println!("sector {lost} lost, {fault:?} at {change}, then {bits:b}");
                        let disk = torn(lost);
                        disk.inject(disk.changes() + change, fault);
                        assert!(matches!(Server::start(&disk), Ok(_) | Err(OpenError::Io(_))));
                        disk.cancel_faults();
                        if let Some(survives) = power_cut {
                            disk.cut_power(survives);
                        }
                        tear_again(&disk, bits);
                    }
                }
            }
        }
    }
}
