//! The clients in `clients/` and the service agree on the protocol. They call the example
//! `bookings`.

use harness::{Process, Site, example};
use serde_json::{Value, json};
use service_harness::ServiceSite;
use service_harness::http::await_watchers;

use crate::drivers::{Driver, Language, tests};

const TOKEN: &str = "the-token-of-a-writer";

tests!([python, javascript]:
    the_example_in_the_book_works,
    an_id_is_applied_once_and_a_watch_continues_after_their_server_is_killed,
);
tests!([rust, python, javascript]: the_service_explains_its_refusals);

fn the_example_in_the_book_works(language: Language) {
    let site = Site::with_clients(1);
    let [server] = site.start_service(example("bookings"), [1], &[]);
    let page = include_str!("../../../../docs/calling/python-and-javascript.md");
    let fence = if language == Language::Python { "```python\n" } else { "```js\n" };
    let (_, from_code) = page.split_once(fence).unwrap();
    let (code, _) = from_code.split_once("```").unwrap();
    // `.ci/client-packages` tests the installed packages. This script runs beside a copy.
    let code = code.replace(r#"from "raft-service-client""#, r#"from "./raft-service-client.mjs""#);

    let finished = Process::spawn(language.script(&site, &code).arg(&server.url)).finish();

    assert_eq!(finished.code, Some(0), "{finished:#?}");
    assert_eq!(finished.text().matches("Booked").count(), 2, "{finished:#?}");
}

/// The driver's clock is an hour ahead, so the cluster would refuse an id with that time.
fn an_id_is_applied_once_and_a_watch_continues_after_their_server_is_killed(language: Language) {
    let site = Site::with_clients(3);
    let mut servers = site.start_service(example("bookings"), [1, 2, 3], &[]);
    let urls: Vec<_> = servers.iter().map(|server| &server.url).collect();
    let settings = json!({"urls": urls, "watch": {"Stock": {"item": "seat"}}});
    let mut watcher = Driver::with_client(language, settings);
    let mut writer = Driver::with_client(language, json!({"urls": urls}));
    let first_command = json!(["propose", restock("seat"), writer.call(&json!(["new_id"]))]);
    assert_eq!(writer.call(&first_command), restocked(1));
    assert_eq!(watcher.next_answer(), json!({"Stock": 1}));
    watcher.begin(&json!(["next"]));
    await_watchers(&servers[0].url, 1);

    servers[0].process.kill();

    assert_eq!(writer.call(&first_command), restocked(1));
    assert_eq!(writer.propose(&restock("seat")), restocked(2));
    assert_eq!(watcher.result(), json!({"Stock": 2}));
}

fn the_service_explains_its_refusals(language: Language) {
    let site = Site::with_clients(1);
    site.write("tokens", TOKEN);
    let [server] = site.start_service(example("bookings"), [1], &["--tokens", "tokens"]);
    let mut client = Driver::with_client(language, json!({"urls": [server.url], "token": TOKEN}));
    for (bytes, code) in [(0, "refused"), (100_000, "refused"), (2_000_000, "too_large")] {
        assert_eq!(client.propose(&restock(&"x".repeat(bytes))), json!({"Failed": code}));
    }
    assert_eq!(client.propose(&restock("seat")), restocked(1));

    client.create(json!({"urls": [server.url]}));
    assert_eq!(client.propose(&restock("seat")), json!({"Failed": "unauthorized"}));
}

fn restock(item: &str) -> Value {
    json!({"Restock": {"item": item, "count": 1}})
}

fn restocked(stock: u64) -> Value {
    json!({"Ok": {"Restocked": {"stock": stock}}})
}
