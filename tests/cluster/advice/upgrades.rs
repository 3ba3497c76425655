//! `reconfiguring.md`, "Upgrading": what an old replica makes of a changed JSON type.

use raft_cluster::Envelope;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::ONE;

#[derive(Serialize)]
enum New {
    Delete { id: u32, dry_run: bool },
    Purge,
}

#[derive(Debug, PartialEq, Deserialize)]
enum Old {
    Delete { id: u32 },
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
enum Strict {
    Delete { id: u32 },
}

fn parse<T: DeserializeOwned>(question: &New) -> Result<T, String> {
    Envelope::json(ONE, question).unwrap().parse_json().map_err(|error| error.to_string())
}

#[test]
fn an_old_type_refuses_a_new_variant_but_a_new_field_only_with_deny_unknown_fields() {
    let dry_run = New::Delete { id: 7, dry_run: true };
    assert!(parse::<Old>(&New::Purge).unwrap_err().contains("unknown variant `Purge`"));
    assert_eq!(parse(&dry_run), Ok(Old::Delete { id: 7 }));
    assert!(parse::<Strict>(&dry_run).unwrap_err().contains("unknown field `dry_run`"));
}
