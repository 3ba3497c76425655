//! The rules of `replication/docs/writing/changing.md` about queries and clients.

use harness::Site;
use raft_service_client::Client;
use serde::Deserialize;
use serde_json::{Value, json};
use service_harness::ServiceSite;
use service_harness::http::{command, query};

use crate::tally::{add, start};

#[test]
fn a_server_refuses_the_variants_and_fields_of_a_newer_client_even_if_they_are_null() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let new_field = command(&json!({"Add": {"name": "a", "amount": 1, "label": null}}));
    assert_eq!(new_field.send(&server.url).problem(), "400 malformed no");
    assert_eq!(query(&json!("Newest")).send(&server.url).problem(), "400 malformed");
}

#[test]
fn a_client_tolerates_added_and_missing_fields_of_an_answer_but_no_renamed_ones() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Answer {
        All { known: u64, upcoming: Option<u64> },
    }

    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let client = Client::<Value, Value, Value, Answer>::builder([&server.url]).build().unwrap();

    command(&add("renamed", 1)).send(&server.url).ok();
    assert!(client.query(&json!("All")).is_err());

    command(&add("known", 2)).send(&server.url).ok();
    assert_eq!(client.query(&json!("All")).unwrap(), Answer::All { known: 2, upcoming: None });
}
