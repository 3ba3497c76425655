//! Checks which parts of a database its transfers and backups contain.

use redb::{MultimapTableDefinition, ReadableMultimapTable};

use super::corruption::write_a_wrong_page;
use super::*;
use crate::encoding::encode;
use crate::storage::Pieces;
use crate::storage::piece::Piece;

const TEXTS: TableDefinition<&str, &str> = TableDefinition::new("texts");
const NUMBERS: TableDefinition<u32, u128> = TableDefinition::new("numbers");
const COUNTS: TableDefinition<&str, u16> = TableDefinition::new("counts");
const TAGS: MultimapTableDefinition<u8, &str> = MultimapTableDefinition::new("tags");
const LINKS: MultimapTableDefinition<&str, u64> = MultimapTableDefinition::new("links");

const SECRET: &str = "a secret to forget";

/// Returns the encoded pieces of the latest checkpoint.
fn encoded_pieces(process: &Process) -> Vec<u8> {
    let frozen = process.freeze();
    let size = frozen.id().size;
    let mut bytes = Vec::new();
    for offset in (0..size).step_by(Piece::MAX_BYTES.try_into().unwrap()) {
        encode(&frozen.read(offset, Piece::MAX_BYTES.min(size - offset)).unwrap(), &mut bytes);
    }
    bytes
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
}

/// Adds or removes a row in each kind of table. The sizes reach from a few bytes to several pages.
fn change_all_tables(tx: &WriteTransaction, random: &mut Rng) {
    let number = random.u32(..600);
    let key = format!("{number:0width$}", width = 4 + number as usize % 7 * 50);
    let text = "x".repeat(random.usize(..20_000) >> random.u8(..14));
    // The first keys of a multimap get so many values that these need a tree of their own.
    let owner = random.u8(..) >> random.u8(..8);
    let mut texts = tx.open_table(TEXTS).unwrap();
    let mut numbers = tx.open_table(NUMBERS).unwrap();
    let mut counts = tx.open_table(COUNTS).unwrap();
    let mut tags = tx.open_multimap_table(TAGS).unwrap();
    let mut links = tx.open_multimap_table(LINKS).unwrap();
    if random.u8(..3) == 0 {
        texts.remove(&*key).unwrap();
        numbers.remove(number).unwrap();
        counts.remove(&*key).unwrap();
        tags.remove(owner, &*key).unwrap();
        links.remove_all(&*key).unwrap();
    } else {
        texts.insert(&*key, &*text).unwrap();
        numbers.insert(number, random.u128(..)).unwrap();
        counts.insert(&*key, random.u16(..)).unwrap();
        tags.insert(owner, &*key).unwrap();
        for _ in 0..if number % 100 == 0 { 700 } else { 1 } {
            links.insert(&*key, random.u64(..)).unwrap();
        }
    }
}

fn all_rows(process: &Process) -> Vec<String> {
    let read = |tx: &redb::ReadTransaction| -> Result<_, redb::Error> {
        let mut rows = Vec::new();
        for row in tx.open_table(TEXTS)?.iter()? {
            rows.push(row.map(|(key, text)| format!("{} {}", key.value(), text.value()))?);
        }
        for row in tx.open_table(NUMBERS)?.iter()? {
            rows.push(row.map(|(key, number)| format!("{} {}", key.value(), number.value()))?);
        }
        for row in tx.open_table(COUNTS)?.iter()? {
            rows.push(row.map(|(key, count)| format!("{} {}", key.value(), count.value()))?);
        }
        for row in tx.open_multimap_table(TAGS)?.iter()? {
            for tag in row?.1 {
                rows.push(tag?.value().to_owned());
            }
        }
        for row in tx.open_multimap_table(LINKS)?.iter()? {
            for link in row?.1 {
                rows.push(link?.value().to_string());
            }
        }
        Ok(rows)
    };
    process.database.read(read).unwrap().unwrap()
}

#[test]
fn a_copy_has_all_rows_of_all_kinds_of_tables_and_can_be_changed() {
    let mut random = Rng::with_seed(1);
    let mut process = Process::filled(&new_disk());
    for _ in 0..3 {
        process.change(|tx| (0..500).for_each(|_| change_all_tables(tx, &mut random)));
        process.checkpoint().unwrap();
        let rows = all_rows(&process);
        process.checkpoints.trim().unwrap();

        let frozen = process.freeze();
        let disk = new_disk();
        Process::start(&disk).unwrap().receive(&frozen, frozen.id().size).unwrap();
        process = Process::start(&disk).unwrap();
        assert!(all_rows(&process) == rows);
    }
}

#[test]
fn a_copy_has_no_deleted_value_even_in_the_unused_rest_of_a_page() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    // redb removes a row from a page of the same transaction in place.
    process.change(|tx| {
        let mut texts = tx.open_table(TEXTS).unwrap();
        texts.insert("kept", &*"x".repeat(3_000)).unwrap();
        texts.insert("removed", &*SECRET.repeat(10)).unwrap();
        texts.remove("removed").unwrap();
    });
    process.checkpoint().unwrap();
    assert!(has_secret(&disk.content(&database_name(&disk)).unwrap()));
    assert!(!has_secret(&encoded_pieces(&process)));
}

#[test]
fn a_copy_is_about_as_large_as_the_rows_that_are_left() {
    let process = Process::filled(&new_disk());
    let before = encoded_pieces(&process).len();
    let key = |number: u32| format!("{number:04}");
    let is_kept = |number: u32| number % 100 == 0;
    process.change(|tx| {
        let mut texts = tx.open_table(TEXTS).unwrap();
        for number in 0..3_000 {
            let word = if is_kept(number) { "x" } else { SECRET };
            texts.insert(&*key(number), &*word.repeat(1_000 / word.len())).unwrap();
        }
    });
    process.checkpoint().unwrap();
    process.change(|tx| {
        let mut texts = tx.open_table(TEXTS).unwrap();
        for number in (0..3_000).filter(|number| !is_kept(*number)) {
            texts.remove(&*key(number)).unwrap();
        }
    });
    process.checkpoint().unwrap();

    let bytes = encoded_pieces(&process);
    assert!(!has_secret(&bytes));
    assert!(bytes.len() < before + 3 * 30_000, "{} bytes after {before}", bytes.len());
}

#[test]
fn a_transfer_cannot_write_outside_of_its_piece() {
    let leader = Process::filled(&new_disk());
    let frozen = leader.freeze();
    let follower = Process::start(&new_disk()).unwrap();
    let mut incoming = follower.checkpoints.open_incoming(frozen.id()).unwrap();
    let second = frozen.read(4096, 100_000).unwrap();
    let first = frozen.read(0, 100_000).unwrap();
    incoming.write_chunk(0, &first.to_chunk()).unwrap();
    let error = incoming.write_chunk(100_000, &second.to_chunk()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn the_pieces_for_a_backup_fail_if_a_restore_would_reject_them() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    // The check reaches the wrong page only after these, whose table comes first.
    process.change(|tx| {
        let earlier = TableDefinition::<u8, &[u8]>::new("earlier");
        for key in 0..10 {
            tx.open_table(earlier).unwrap().insert(key, &[1; 60_000][..]).unwrap();
        }
    });
    write_a_wrong_page(&disk, &process);
    let frozen = process.freeze();
    let error = frozen.read_all().find_map(Result::err).unwrap();
    assert!(error.to_string().contains("invalid page"), "{error}");
}
