//! Tests the parser of redb's pages. Each part of the input is a block of a database, without its trailing zeros. The
//! checksums are corrected first.
//!
//! If a valid database can be copied, the copy must be valid too. A copy contains only the bytes that the parser considers
//! in use, and a trim frees all other blocks.

#![no_main]

mod parts;

use libfuzzer_sys::fuzz_target;
use raft_replica::internals::Database;

const BLOCK: usize = 4096;
const MAX_BLOCKS: usize = 64;

/// Pieces of this size end within blocks, and within large pages.
const PIECE_BYTES: usize = 10_000;

fuzz_target!(|data: &[u8]| {
    let mut file = Vec::new();
    for block in parts::split(data).into_iter().take(MAX_BLOCKS) {
        let end = file.len() + BLOCK;
        file.extend_from_slice(block);
        file.resize(end, 0);
    }
    let database = Database::forge(file).unwrap();
    // A sender does not check its database first.
    let Ok(copy) = database.copy(PIECE_BYTES) else {
        return drop(database.check());
    };
    if database.check().is_ok() {
        copy.check().expect("the copy of a valid database is valid");
    }
});
