//! One set of tests for the clients in Rust, Python and JavaScript, against servers that follow a
//! script.

mod server;

use harness::{free_address, wait_until, within_bound};
use serde_json::{Value, json};

use self::server::Step::{self, Freeze, Send, SendAndClose, SendEarly, SendForever};
use self::server::{ID, Server, new_id, problem, response, success, success_with, untrusted_url};
use crate::drivers::{Driver, Language, tests};

const COMMAND: &str = "/v1/command";

tests!([rust, python, javascript]:
    calls_avoid_a_server_whose_proxy_responds_by_itself,
    a_refusal_after_refusals_and_failed_connections_is_not_applied,
    a_refusal_after_any_other_attempt_is_unknown,
    a_frozen_server_is_abandoned,
    only_transient_errors_are_retried,
    refused_certificates_end_a_call_unless_another_server_may_work,
    an_undecodable_response_is_unknown,
    every_error_of_a_continued_command_is_unknown,
    a_refusal_is_read_before_the_upload_ends,
    a_large_body_is_sent_to_a_server_that_does_not_ask_for_it,
    the_timeout_ends_a_response_that_keeps_arriving,
    calls_follow_the_leader_only_among_their_urls,
    ids_take_their_time_from_the_cluster,
    a_command_is_never_sent_without_a_valid_id,
    a_time_that_no_id_can_hold_is_ignored,
    the_longest_timeout_and_the_latest_time_cause_no_overflow,
    a_watch_yields_only_new_answers_and_ends_with_a_refusal,
    a_watch_fails_without_a_valid_entity_tag,
    requests_carry_the_host_the_path_and_the_token,
    an_answer_is_unchanged_when_it_returns_as_a_command,
    invalid_options_are_refused,
);

// Rust's types exclude these values, and its watch ends only between two answers.
tests!([python, javascript]:
    a_value_is_sent_exactly_or_refused,
    a_waiting_watch_can_be_closed,
);

fn calls_avoid_a_server_whose_proxy_responds_by_itself(language: Language) {
    let mut client = Driver::start(language);
    for status in [200, 401, 404, 500, 503, 521] {
        let proxy = Server::start([Send(response(status, "text/plain", "404"))]);
        let server = Server::start([new_id(), success(1)]);
        client.create(json!({"urls": [proxy.url, server.url]}));

        assert_eq!(client.propose(&json!(0)), 1, "status {status}");
        assert_eq!(client.query(&json!(0)), 1, "status {status}");
        assert_eq!(proxy.requests("/").len(), 1, "status {status}");
    }
}

fn a_refusal_after_refusals_and_failed_connections_is_not_applied(language: Language) {
    let server = Server::start([new_id(), Send(problem(503, "busy", "no")), refusal()]);
    let mut client = Driver::with_client(language, json!({"urls": [server.url, dead_url()]}));
    assert_eq!(client.propose(&json!(0)), json!({"Failed": "forbidden"}));
}

/// The first attempt uses the pooled connection of the request for an id.
fn a_refusal_after_any_other_attempt_is_unknown(language: Language) {
    let cut_short = "HTTP/1.1 200 OK\r\ncontent-type: {type}\r\ncontent-length: 9\r\n\r\n1";
    let redirect = "HTTP/1.1 307 Moved\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n";
    let imitation = r#"{"code": "busy", "detail": "a proxy", "this_attempt_applied": "no"}"#;
    let problem_type = "application/problem+json";
    let first_steps = [
        SendAndClose(String::new()),
        SendAndClose(cut_short.to_owned()),
        SendAndClose("not HTTP\r\n\r\n".to_owned()),
        Send(redirect.to_owned()),
        Send(response(200, "text/html", "1")),
        Send(response(200, "{type}", "")),
        Send(response(204, "{type}", "")),
        Send(response(400, "text/html", "<h1>Bad Request</h1>")),
        Send(response(503, "text/html", "<h1>Unavailable</h1>")),
        Send(response(503, "application/json", imitation)),
        Send(response(400, problem_type, r#"{"title": "a proxy"}"#)),
        Send(response(400, problem_type, "null")),
        Send(response(504, problem_type, r#"{"code": "upstream", "detail": "a proxy"}"#)),
        Send(problem(503, "unavailable", "unknown")),
    ];
    let mut client = Driver::start(language);
    for first_step in first_steps {
        assert_is_retried_and_unknown(&mut client, &first_step);
    }
}

fn a_frozen_server_is_abandoned(language: Language) {
    assert_is_retried_and_unknown(&mut Driver::start(language), &Freeze);
}

fn assert_is_retried_and_unknown(client: &mut Driver, first_step: &Step) {
    let server = Server::start([new_id(), first_step.clone(), refusal()]);
    client.create(json!({"urls": [server.url]}));

    let result = client.propose(&json!(0));

    assert_eq!(result, json!({"Unknown": "forbidden", "id": ID}), "after {first_step:?}");
    assert_eq!(keys(&server), [ID, ID], "after {first_step:?}");
}

fn refused_certificates_end_a_call_unless_another_server_may_work(language: Language) {
    let settings = json!({"urls": [untrusted_url(), untrusted_url()], "seconds": null});
    let result = within_bound("the call ends without a timeout", move || {
        Driver::with_client(language, settings).propose(&json!(0))
    });
    assert_eq!(result, json!({"Failed": null}));

    let server = Server::start([new_id(), Send(problem(503, "busy", "no")), success(1)]);
    let mut client = Driver::with_client(language, json!({"urls": [untrusted_url(), server.url]}));
    assert_eq!(client.propose(&json!(0)), 1);
}

fn only_transient_errors_are_retried(language: Language) {
    let cases = [
        (problem(408, "slow", "no"), json!(1)),
        (problem(422, "wrong_clock", "unknown"), json!(1)),
        (problem(429, "limited", "no"), json!(1)),
        (problem(503, "busy", "no"), json!(1)),
        (problem(400, "refused", "no"), json!({"Failed": "refused"})),
        (problem(507, "no_space", "no"), json!({"Failed": "no_space"})),
        (problem(410, "expired", "unknown"), json!({"Unknown": "expired", "id": ID})),
        (problem(500, "panicked", "yes"), json!({"Unknown": "panicked", "id": ID})),
    ];
    let mut client = Driver::start(language);
    for (error, expected) in cases {
        let server = Server::start([new_id(), Send(error.clone()), success(1)]);
        client.create(json!({"urls": [server.url]}));
        assert_eq!(client.propose(&json!(0)), expected, "after {error}");
    }
}

fn an_undecodable_response_is_unknown(language: Language) {
    // In MessagePack, this begins a string that is longer than the response.
    let server = Server::start([new_id(), Send(response(200, "{type}", "\u{67f}"))]);
    let mut client = client_of(language, &server);
    assert_eq!(client.propose(&json!(0)), json!({"Unknown": null, "id": ID}));
    assert_eq!(keys(&server), [ID]);
}

fn every_error_of_a_continued_command_is_unknown(language: Language) {
    let continuation = json!(["propose", 0, ID]);
    let mut client = client_of(language, &Server::start([refusal()]));
    assert_eq!(client.call(&continuation), json!({"Unknown": "forbidden", "id": ID}));

    client.create(json!({"urls": [dead_url()], "seconds": 0.05}));
    assert_eq!(client.call(&continuation), json!({"Unknown": null, "id": ID}));
    assert_eq!(client.propose(&json!(0)), json!({"Failed": null}));
}

/// The command exceeds the buffers of the sockets, so its upload cannot end.
fn a_refusal_is_read_before_the_upload_ends(language: Language) {
    let server = Server::start([new_id(), SendEarly(problem(413, "too_large", "no")), success(1)]);
    let mut client = client_of(language, &server);
    assert_eq!(client.propose(&json!("x".repeat(8 << 20))), json!({"Failed": "too_large"}));

    // The next request must not become part of the missing body.
    assert_eq!(client.query(&json!(0)), 1);
}

fn a_large_body_is_sent_to_a_server_that_does_not_ask_for_it(language: Language) {
    let server = Server::start([success(1)]);
    let query = json!("x".repeat(100_000));
    assert_eq!(client_of(language, &server).query(&query), 1);
    assert_eq!(server.requests("/")[0].value(), query);
}

fn the_timeout_ends_a_response_that_keeps_arriving(language: Language) {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: {type}\r\ntransfer-encoding: chunked\r\n\r\n";
    let server = Server::start([SendForever(head, "1\r\n \r\n")]);
    let mut client = Driver::with_client(language, json!({"urls": [server.url], "seconds": 0.2}));
    // On a busy machine, the time may end before the request is sent.
    wait_until(|| {
        assert_eq!(client.query(&json!(0)), json!({"Failed": null}));
        !server.requests("/").is_empty()
    });
}

fn calls_follow_the_leader_only_among_their_urls(language: Language) {
    let leader = Server::start([success("leader")]);
    let hint = format!("raft-leader: {}/", leader.url);
    let follower = Server::start([success_with("follower", &hint)]);

    let mut client = client_of(language, &follower);
    for _ in 0..2 {
        assert_eq!(client.query(&json!(0)), "follower");
    }

    client.create(json!({"urls": [follower.url, leader.url]}));
    assert_eq!(client.query(&json!(0)), "follower");
    assert_eq!(client.query(&json!(0)), "leader");
}

fn ids_take_their_time_from_the_cluster(language: Language) {
    let server = Server::start([
        success_with(1, &format!("raft-time: {}", 0x0123_4500_0000_u64)),
        Send(problem(422, "wrong_clock", "unknown")),
        Send(problem(410, "expired", "unknown")),
        new_id(),
    ]);
    let mut client = client_of(language, &server);
    client.query(&json!(0));

    let error = client.propose(&json!(0));
    let id = error["id"].as_str().unwrap();
    assert!(id.starts_with("01234500-"), "{id}");
    assert_eq!(keys(&server), [id, id]);

    // The client no longer trusts its estimate. It asks once, and counts on from the time of that
    // id.
    assert_eq!(client.call(&json!(["new_id"])), ID);
    let next_id = client.call(&json!(["new_id"]));
    assert_eq!(next_id.as_str().unwrap()[..8], ID[..8]);
    assert_eq!(server.requests("/v1/ids").len(), 1);
}

fn a_command_is_never_sent_without_a_valid_id(language: Language) {
    let version_4 = "7c1f0b52-93ad-4e68-b1d4-05e2a9c3f871";
    let server = Server::start([success(Value::Null), success(""), success(version_4)]);
    let mut client = client_of(language, &server);
    for _ in 0..3 {
        assert_eq!(client.propose(&json!(0)), json!({"Failed": null}));
    }
    for id in ["", version_4, &format!("{ID}\n")] {
        assert_eq!(client.call(&json!(["propose", 0, id])), "invalid argument", "{id:?}");
    }
    assert!(server.requests(COMMAND).is_empty());
}

fn a_time_that_no_id_can_hold_is_ignored(language: Language) {
    let mut client = Driver::start(language);
    for time in ["281474976710656", "-1", "soon"] {
        let server = Server::start([success_with(1, &format!("raft-time: {time}")), new_id()]);
        client.create(json!({"urls": [server.url]}));
        assert_eq!(client.query(&json!(0)), 1, "{time}");
        assert_eq!(client.call(&json!(["new_id"])), ID, "{time}");
    }
}

fn the_longest_timeout_and_the_latest_time_cause_no_overflow(language: Language) {
    let latest_id = success("ffffffff-ffff-7fff-bfff-ffffffffffff");
    let server = Server::start([latest_id, success(1), answer(2, "b"), answer(3, "c")]);
    let mut client = Driver::with_client(language, json!({"urls": [server.url], "seconds": null}));

    assert_eq!(client.propose(&json!(0)), 1);
    assert_eq!(client.next_answer(), 2);
    assert_eq!(client.next_answer(), 3);
    assert_eq!(client.call(&json!(["new_id"])).as_str().unwrap().len(), ID.len());
}

/// A proxy that compresses an answer changes its tag, which then still names the same answer.
fn a_watch_yields_only_new_answers_and_ends_with_a_refusal(language: Language) {
    let server = Server::start([
        answer(1, "W/\"abc-gzip\""),
        Send(response(204, "{type}", "")),
        Send(response(404, "text/plain", "no route")),
        answer(1, "\"abc\""),
        answer(2, "\"def\""),
        refusal(),
    ]);
    let mut client = client_of(language, &server);

    assert_eq!(client.next_answer(), 1);
    assert_eq!(client.next_answer(), 2);
    assert_eq!(server.requests("/v1/query?unless=abc&wait=10 ").len(), 3);
    assert_eq!(client.next_answer(), json!({"Failed": "forbidden"}));
    assert_eq!(client.next_answer(), "ended");
}

fn a_watch_fails_without_a_valid_entity_tag(language: Language) {
    let mut client = Driver::start(language);
    for step in [success(1), answer(1, "\"\""), answer(1, "a&wait=0"), answer(1, &"a".repeat(300))]
    {
        client.create(json!({"urls": [Server::start([step.clone()]).url]}));
        assert_eq!(client.next_answer(), json!({"Failed": null}), "{step:?}");
        assert_eq!(client.next_answer(), "ended");
    }
}

fn a_waiting_watch_can_be_closed(language: Language) {
    let closes: &[_] = match language {
        Language::Python => &["close_watch", "close_client"],
        _ => &["close_watch"],
    };
    for close in closes {
        let server = Server::start([answer(1, "a"), Freeze, success(2)]);
        let mut client = client_of(language, &server);
        assert_eq!(client.next_answer(), 1);
        client.begin(&json!(["next"]));
        wait_until(|| server.requests("/").len() == 2);

        client.begin(&json!([close]));

        assert_eq!(client.result(), "ended");
        assert_eq!(client.query(&json!(0)), 2);
    }
}

fn requests_carry_the_host_the_path_and_the_token(language: Language) {
    let server = Server::start([success(1)]);
    let host = server.url.replace("http://127.0.0.1", "localhost");
    let settings = json!({"urls": [format!("http://{host}/seats/")], "token": "secret"});

    assert_eq!(Driver::with_client(language, settings).query(&json!(0)), 1);

    let request = &server.requests("/seats/v1/query ")[0];
    assert_eq!(request.header("host"), Some(host.as_str()));
    assert_eq!(request.header("authorization"), Some("bearer secret"));
}

fn an_answer_is_unchanged_when_it_returns_as_a_command(language: Language) {
    let value = json!({
        "integers": [0, -1, (1_u64 << 53) - 1, 1_u64 << 53, (1_u64 << 53) + 1, u64::MAX, i64::MIN],
        "floats": [-0.0, 0.1, 0.123_456_789_012_345_68, 1e16, 1e20, 5e-324, f64::MAX],
        "strings": ["9007199254740993", "\" 9007199254740993 \\", "\u{0}\u{2028}\u{1f980}"],
        "__proto__": {"9007199254740993": u64::MAX, "": null, "toJSON": true},
    });
    let server = Server::start([success(value.clone()), new_id(), success(1)]);

    assert_eq!(client_of(language, &server).call(&json!(["propose_answer", 0])), 1);

    // As values, 0.0 and -0.0 would be equal.
    assert_eq!(server.requests(COMMAND)[0].value().to_string(), value.to_string());
}

fn a_value_is_sent_exactly_or_refused(language: Language) {
    let python = [
        ("2**100", Some("1267650600228229401496703205376")),
        ("{1: (2,), False: None}", Some(r#"{"1":[2],"false":null}"#)),
        ("[math.nan]", None),
        ("-math.inf", None),
        ("[{1: 'a', '1': 'b'}]", None),
        ("{None: 1}", None),
        ("{1, 2}", None),
        ("b'bytes'", None),
        (r"'\ud800'", None),
    ];
    let javascript = [
        ("2n ** 100n", Some("1267650600228229401496703205376")),
        ("2 ** 60", Some("1.152921504606847e+18")),
        ("{ absent: undefined, empty: null }", Some(r#"{"empty":null}"#)),
        ("new Date(0)", Some(r#""1970-01-01T00:00:00.000Z""#)),
        ("undefined", Some("null")),
        ("Array(2).fill({})", Some("[{},{}]")),
        ("(list => list[0] = { list })([])", None),
        ("[NaN]", None),
        ("-Infinity", None),
        ("[undefined]", None),
        ("Array(1)", None),
        ("{ call() {} }", None),
        ("{ [Symbol()]: 1 }", None),
        ("new Map([[1, 2]])", None),
        ("new Uint8Array(1)", None),
        ("new Date(NaN)", None),
        (r"{ '\ud800': 1 }", None),
    ];
    let cases = if language == Language::Python { &python[..] } else { &javascript[..] };
    let mut client = Driver::start(language);
    for (source, expected) in cases {
        let server = Server::start([new_id(), success(1)]);
        client.create(json!({"urls": [server.url]}));

        let result = client.call(&json!(["propose_expression", source]));

        let body = server.requests(COMMAND).pop().map(|request| request.body);
        let sent = body.map(|body| String::from_utf8(body).unwrap());
        assert_eq!(sent.as_deref(), *expected, "{source}");
        assert_eq!(result == "invalid argument", expected.is_none(), "{source}");
    }
}

fn invalid_options_are_refused(language: Language) {
    let urls = [
        "",
        "10.0.0.1:80",
        "ftp://host",
        "http://:80",
        "http://a@host",
        "http://host/?a",
        "http://host/a b",
        "http://host:80800",
        "http://host:http",
        "http://[]",
    ];
    let tokens = ["", "secret\n", "secret read"];
    let mut cases = vec![json!({"urls": []}), json!({"urls": ["http://host"], "seconds": 0})];
    cases.extend(urls.map(|url| json!({"urls": [url]})));
    cases.extend(tokens.map(|token| json!({"urls": ["http://host"], "token": token})));
    let mut client = Driver::start(language);
    for settings in cases {
        assert_eq!(client.create(settings.clone()), "invalid argument", "{settings}");
    }
}

fn client_of(language: Language, server: &Server) -> Driver {
    Driver::with_client(language, json!({"urls": [server.url]}))
}

fn dead_url() -> String {
    format!("http://{}", free_address())
}

fn answer(value: u64, tag: &str) -> Step {
    success_with(value, &format!("etag: {tag}"))
}

fn refusal() -> Step {
    Send(problem(403, "forbidden", "no"))
}

/// Returns the idempotency key of each command that the server received.
fn keys(server: &Server) -> Vec<String> {
    let commands = server.requests(COMMAND);
    commands.iter().map(|command| command.header("idempotency-key").unwrap().to_owned()).collect()
}
