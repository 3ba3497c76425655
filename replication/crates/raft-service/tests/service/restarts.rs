//! A service keeps its state when its processes end.

use harness::{Site, example};
use serde_json::{Value, json};
use service_harness::http::{await_watchers, command, post, query, watch};
use service_harness::{Server, ServiceSite};

#[test]
fn documents_and_request_ids_survive_a_crash_of_all_servers() {
    let site = Site::with_clients(3).with_keys();
    let servers = start(&site, [1, 2, 3]);
    let get_a = json!({"Get": {"key": "a"}});
    let missing = query(&get_a).send(&servers[2].url);
    assert_eq!(missing.ok(), Value::Null);
    let mut watcher = watch(&get_a, missing.header("etag"), 300).begin(&servers[2].url);
    await_watchers(&servers[2].url, 1);

    let url = &servers[0].url;
    let id = post("/v1/ids", "").send(url).ok();
    let first = command(&put("a", "first")).header("Idempotency-Key", id.as_str().unwrap());
    assert_eq!(first.send(url).ok(), json!({"existed": false}));
    assert_eq!(watcher.response().unwrap().ok(), json!("first"));
    assert_eq!(command(&put("a", "second")).send(url).ok(), json!({"existed": true}));
    command(&put("b", "deleted")).send(url).ok();
    command(&json!({"Delete": {"key": "b"}})).send(url).ok();

    drop(servers);
    for server in &start(&site, [1, 2, 3]) {
        assert_eq!(first.send(&server.url).ok(), json!({"existed": false}));
        assert_eq!(query(&get_a).send(&server.url).ok(), json!("second"));
        assert_eq!(query(&json!("Count")).send(&server.url).ok(), json!(1));
    }
}

fn start<const N: usize>(site: &Site, pids: [u32; N]) -> [Server; N] {
    site.start_service(example("documents"), pids, &[])
}

fn put(key: &str, value: &str) -> Value {
    json!({"Put": {"key": key, "value": value}})
}
