//! A read error replaces a member only if it repeats on a disk that works. An inspection uses the
//! readable parts.

use super::*;
use crate::storage::files::SECTOR;
use crate::storage::identity::IDENTITY;

#[test]
fn a_passing_read_error_is_not_corruption() {
    let (disk, _) = Server::with_data();
    let intact = disk.copy();
    let expected = restart(&intact);
    for read in 0..intact.reads() {
        let disk = disk.copy();
        disk.inject_read_error(read);
        let result = Server::start(&disk);
        assert!(
            matches!(result, Ok(_) | Err(OpenError::Io(_) | OpenError::Unreadable(_))),
            "read {read}"
        );
        assert_eq!(restart(&disk), expected);
    }
}

#[test]
fn an_outage_that_begins_during_the_start_replaces_no_member() {
    let (disk, _) = Server::with_data();
    let intact = disk.copy();
    let expected = restart(&intact);
    for first in 0..intact.reads() {
        let disk = disk.copy();
        for read in first..first + 1_000 {
            disk.inject_read_error(read);
        }
        assert!(Server::start(&disk).is_err(), "read {first}");
        disk.cancel_faults();
        assert_eq!(restart(&disk), expected);
    }
}

#[test]
fn a_member_with_an_unreadable_file_is_replaced() {
    let (intact, _) = Server::with_data();
    for name in intact.names() {
        let disk = intact.copy();
        disk.make_unreadable(&name, 0);
        if name == IDENTITY || name == Name::Cluster.of(FIRST) {
            // Without these, the server cannot tell whether the directory is its own.
            let Err(error) = Server::start(&disk) else { panic!("{name}") };
            let text = error.to_string();
            assert!(text.starts_with(&name) && text.contains("rejoins"), "{text}");
            assert_eq!(disk.changes(), 0);
        } else {
            let recovered = open(disk.start_process(), &owner(2)).unwrap().recovered;
            assert!(recovered.corruption.is_some() && recovered.member != FIRST, "{name}");
        }
    }
}

#[test]
fn an_inspection_takes_all_that_precedes_an_unreadable_sector() {
    let (intact, _) = Server::with_data();
    for (name, content) in contents(&intact, "") {
        if name == Name::Cluster.of(FIRST) {
            continue;
        }
        for offset in (0..content.len()).step_by(SECTOR) {
            let truncated = intact.copy();
            truncated.corrupt(&name, |content| content.truncate(offset));
            let expected = inspect(truncated.start_process()).unwrap().recovered;

            let disk = intact.copy();
            disk.make_unreadable(&name, offset);
            let found = inspect(disk.start_process()).unwrap();
            assert!(found.recovered.corruption.is_some(), "{name} at {offset}");
            assert_eq!(found.recovered, expected);
            assert!(found.read_error.unwrap().to_string().starts_with(&name));
        }
    }
}
