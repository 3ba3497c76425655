//! Commands, ids, queries and their errors.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use harness::{Site, wait_until};
use raft_replica::{Pid, Replica, RequestId};
use raft_service::axum::Router;
use raft_service::axum::extract::Request;
use raft_service::{Access, Api, Server};
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{command, get, metric, post, query, watch};
use tower_service::Service;

use crate::tally::{Command, Number, Output, Query, Tally, add, options, start};

const KEY: &str = "idempotency-key";

#[test]
fn a_command_with_a_key_is_applied_once_on_whichever_servers_it_arrives() {
    let site = Site::with_clients(3);
    let servers = start(&site, [1, 2, 3]);
    let quoted_id = post("/v1/ids", "").send(&servers[0].url).ok();
    let request = command(&add("a", 5));
    for server in &servers {
        assert_eq!(
            request.clone().header(KEY, &quoted_id).send(&server.url).ok(),
            json!({"Sum": 5})
        );
    }
    let other = command(&add("a", 6)).header(KEY, quoted_id.as_str().unwrap());
    assert_eq!(other.send(&servers[1].url).problem(), "422 reused no");

    assert_eq!(request.send(&servers[0].url).ok(), json!({"Sum": 10}));
    assert_eq!(request.send(&servers[0].url).ok(), json!({"Sum": 15}));
    assert_eq!(query(&json!({"Get": "a"})).send(&servers[2].url).ok(), json!({"Sum": 15}));
}

#[test]
fn ids_and_responses_have_the_time_of_the_cluster_without_an_entry() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let before = server.replica.applied_position();
    let response = post("/v1/ids", "").send(&server.url);
    assert_eq!(server.replica.applied_position(), before);

    let id: RequestId = serde_json::from_value(response.ok()).unwrap();
    let time = UNIX_EPOCH + Duration::from_millis(response.header("raft-time").parse().unwrap());
    assert!(RequestId::at(time - Duration::from_secs(3_600)) < id);
    assert!(id < RequestId::at(time + Duration::from_millis(1)));
    command(&add("a", 1)).header(KEY, RequestId::at(time)).send(&server.url).ok();
}

#[test]
fn responses_name_the_leader() {
    let site = Site::with_clients(3);
    site.set_info("public_url", |pid| json!(format!("http://server-{pid}.test")));
    let [one, _two, _three] = start(&site, [1, 2, 3]);
    for pid in [2, 3] {
        wait_until(|| one.replica.transfer_leadership(Pid::new(pid)).is_ok());
        let url = format!("http://server-{pid}.test");
        wait_until(|| query(&json!("All")).send(&one.url).header("raft-leader") == url);
    }
}

#[test]
fn the_server_with_the_highest_priority_takes_over() {
    let site = Site::with_clients(3);
    site.set_info("leader_priority", |pid| json!(pid));
    let [one, _two, _three] = start(&site, [1, 2, 3]);
    wait_until(|| one.replica.status().leader == Some(Pid::new(3)));
}

#[test]
fn each_mistake_has_its_status_and_says_whether_the_command_was_applied() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let valid = command(&add("a", 1));
    let future = RequestId::at(UNIX_EPOCH + Duration::from_secs(1 << 36));
    let version_4 = "6fa459ea-ee8a-4ca4-894e-db77e160355e";
    let unknown_field = json!({"Add": {"name": "a", "amount": 1, "colour": 2}});

    for (request, expected) in [
        (post("/v1/command", "{"), "400 malformed no"),
        (command(&unknown_field), "400 malformed no"),
        (command(&json!("Internal")), "400 refused no"),
        (valid.clone().header(KEY, version_4), "400 invalid_id no"),
        (valid.clone().header(KEY, future), "422 wrong_clock unknown"),
        (valid.clone().header("content-type", "text/plain"), "415 unsupported_media_type no"),
        (valid.clone().header("host", "rebound.test"), "403 forbidden no"),
        (command(&json!("PanicInCheck")), "500 panicked no"),
        (command(&json!("NoJson")), "500 invalid_response yes"),
        (get("/v1/command"), "405 method_not_allowed no"),
        (query(&json!("Panic")), "500 panicked"),
        (watch(&json!("Panic"), "0", 60), "500 panicked"),
        (watch(&json!("Other"), "0", 60), "400 malformed"),
        (watch(&json!("All"), "no-digest", 60), "400 malformed"),
        (post("/v1/query?unless=0&wait=-1", "\"All\""), "400 malformed"),
        (post("/v1/query?until=0", "\"All\""), "400 malformed"),
        (get("/unknown"), "404 not_found"),
    ] {
        assert_eq!(request.send(&server.url).problem(), expected);
    }

    assert_eq!(query(&json!("All")).send(&server.url).ok(), json!({"All": {}}));
    let series = r#"raft_service_responses_total{path="/v1/query",code="panicked"}"#;
    assert_eq!(metric(&server.url, series), 2);
}

#[test]
fn message_pack_gets_message_pack_and_the_digest_of_json() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let send = |path, body| {
        let response =
            post(path, body).header("content-type", "application/msgpack").send(&server.url);
        assert_eq!(response.header("content-type"), "application/msgpack");
        assert_eq!(
            rmp_serde::from_slice::<Output>(&response.body).unwrap(),
            Output::Sum(Number(7))
        );
        response
    };
    let add = Command::Add { name: "a".to_owned(), amount: Number(7) };
    send("/v1/command", rmp_serde::to_vec_named(&add).unwrap());
    let packed = send("/v1/query", rmp_serde::to_vec_named(&Query::Get("a".to_owned())).unwrap());
    let plain = query(&json!({"Get": "a"})).send(&server.url);
    assert_eq!(packed.header("etag").len(), 18);
    assert_eq!(packed.header("etag"), plain.header("etag"));
}

#[test]
fn a_server_without_a_majority_is_live_but_answers_nothing() {
    let site = Site::with_clients(3);
    let [one, two, three] = start(&site, [1, 2, 3]);
    let all = json!("All");
    let current = query(&all).send(&one.url);
    drop((two, three));

    let waiting = [
        command(&add("a", 1)),
        query(&all),
        watch(&all, current.header("etag"), 0),
        post("/v1/ids", ""),
    ];
    let waiting = waiting.map(|request| request.begin(&one.url));
    assert_eq!(get("/live").send(&one.url).status, 200);
    for mut connection in waiting {
        let problem = connection.response().unwrap().problem();
        assert!(problem.starts_with("503 unavailable"), "{problem}");
    }
    assert_eq!(get("/ready").send(&one.url).problem(), "503 unavailable");
}

#[test]
fn a_server_ends_with_an_error_if_its_replica_stops() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let response = command(&json!("PanicInApply")).send(&server.url);
    assert_eq!(response.problem(), "503 unavailable unknown");
    let error = server.join().unwrap_err().to_string();
    assert!(error.contains("`apply` has panicked"), "{error}");
}

#[test]
fn a_program_adds_routes_of_its_own() {
    let site = Site::with_clients(1);
    let server = Server::start(&options(&site, 1), Tally::default()).unwrap();
    let url = server.url();
    let replica = Arc::clone(server.replica());
    let routes = Router::new().route("/version", axum::routing::get(|| async { "7" }));
    let thread = std::thread::spawn(|| server.run_with(routes));
    assert_eq!(get("/version").send(&url).ok(), 7);
    assert_eq!(get("/live").send(&url).status, 200);
    replica.shutdown();
    thread.join().unwrap().unwrap();
}

#[test]
fn the_router_works_in_another_application() {
    let site = Site::with_clients(1);
    let config = site.config();
    let replica = Replica::start(&config, Pid::new(1), site.data(1), Tally::default()).unwrap();
    replica.read(|_| ()).unwrap();
    let api = Api::new(Arc::new(replica), &config, Access::Loopback).unwrap();
    let mut application = Router::new().nest("/tally", api.router());

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let request =
        Request::post("/tally/v1/query?unless=0").header("content-type", "application/json");
    let request = request.body("\"All\"".to_owned()).unwrap();
    assert_eq!(runtime.block_on(application.call(request)).unwrap().status(), 200);
}
