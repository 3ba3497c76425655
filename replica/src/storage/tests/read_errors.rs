//! A read error fails a start, and changes nothing. An inspection takes what is readable.

use super::*;
use crate::storage::files::SECTOR;
use crate::storage::inspect;

#[test]
fn a_passing_read_error_is_no_damage() {
    let (disk, _) = Server::with_data();
    let intact = disk.copy();
    let expected = restart(&intact);
    for read in 0..intact.reads() {
        let disk = disk.copy();
        disk.inject_read_error(read);
        let result = Server::start(&disk);
        assert!(matches!(result, Err(OpenError::Io(_) | OpenError::Unreadable(_))), "read {read}");
        assert_eq!(restart(&disk), expected);
    }
}

#[test]
fn an_unreadable_file_fails_the_start_with_advice() {
    let (intact, _) = Server::with_data();
    for name in intact.names() {
        let disk = intact.copy();
        disk.make_unreadable(&name, 0);
        let Err(error) = Server::start(&disk) else { panic!("{name}") };
        let text = error.to_string();
        assert!(text.starts_with(&name) && text.contains("rejoins"), "{text}");
        assert_eq!(disk.changes(), 0);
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
            truncated.damage(&name, |content| content.truncate(offset));
            let expected = inspect(truncated.start_process()).unwrap().recovered;

            let disk = intact.copy();
            disk.make_unreadable(&name, offset);
            let found = inspect(disk.start_process()).unwrap();
            assert!(found.recovered.damage.is_some(), "{name} at {offset}");
            assert_eq!(found.recovered, expected);
            assert!(found.read_error.unwrap().to_string().starts_with(&name));
        }
    }
}
