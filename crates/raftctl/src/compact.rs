//! `compact`: shrinks the database of a stopped server.

use std::path::Path;

use anyhow::Result;
use indicatif::HumanBytes;
use raft_replica::backup::{Compacted, compact_directory};
use serde_json::json;

use crate::output::{Outcome, spinner};

pub fn run(directory: &Path) -> Result<Outcome> {
    let _progress = spinner("compacting");
    let Compacted { bytes_before, bytes_after, .. } = compact_directory(directory)?;
    let text = format!(
        "the database takes {} instead of {}",
        HumanBytes(bytes_after),
        HumanBytes(bytes_before)
    );
    Ok(Outcome::new(text, json!({"bytes_before": bytes_before, "bytes_after": bytes_after})))
}
