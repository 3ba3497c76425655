//! Takes the place of `adapter.rs` in a program without the feature `redb`, which refuses all databases.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::file::Checkpoint;
use super::volume::{View, Volume};

pub(crate) fn create(_: &Arc<Volume>) -> io::Result<()> {
    Err(unsupported())
}

pub(crate) fn compact(_: &Arc<Volume>) -> io::Result<()> {
    Err(unsupported())
}

pub(crate) fn read_checkpoint(_: &View) -> io::Result<Checkpoint> {
    Err(unsupported())
}

fn unsupported() -> io::Error {
    let text = "the data belongs to a machine on disk; use a program with the feature `redb`";
    io::Error::new(ErrorKind::Unsupported, text)
}
