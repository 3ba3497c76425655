//! One table of values runs through HTTP in both formats, the log, `raftctl log`, a snapshot and
//! OpenAPI.
//!
//! The test needs `raftctl`, which `cargo test --workspace` builds. Then run:
//!
//! ```sh
//! cargo test --workspace --features value-tests/types --test values
//! ```
//!
//! Any crate in a program can enable features of serde_json that change how a `Value` is decoded.
//! `raw_value` is always on here. To test the other one, add
//! `--features serde_json/arbitrary_precision`.

#[path = "../src/sample.rs"]
mod sample;

use std::collections::BTreeMap;
use std::path::Path;

use harness::Site;
use raft_service_client::ProposeError;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use service_harness::ServiceSite;
use service_harness::http::{get, post};

use crate::sample::{Sample, Seen};

type Client = raft_service_client::Client<Sample, Seen, (), Vec<Seen>>;

const SERVICE: &str = env!("CARGO_BIN_EXE_samples");

const ID: &str = "7c1f0b52-93ad-4e68-b1d4-05e2a9c3f871";

/// The fields of an `Order`.
const ORDER: &str = r#""id": "$ID", "host": "10.1.2.3", "placed": "2031-05-06T07:08:09Z",
    "due": "2031-06-01T00:00:00Z", "price": "19.90""#;

/// These arrive unchanged, and `raftctl log` prints them as a client can send them again.
const UNCHANGED: &[&str] = &[
    r#"{"Uuid": {"$ID": "$ID"}}"#,
    r#"{"ChronoUtc": {"1969-07-20T20:17:40Z": "2031-05-06T07:08:09.123456789Z"}}"#,
    r#"{"ChronoOffset": {"2031-05-06T07:08:09+05:45": "2016-12-31T15:59:60-08:00"}}"#,
    r#"{"ChronoDate": {"2028-02-29": "0001-01-01"}}"#,
    r#"{"JiffTimestamp": {"1969-07-20T20:17:40Z": "2031-05-06T07:08:09.123456789Z"}}"#,
    r#"{"JiffZoned": {"2031-05-06T07:08:09-08:00[-08:00]": "2031-05-06T07:08:09+05:45[+05:45]"}}"#,
    r#"{"JiffDate": {"2028-02-29": "0001-01-01"}}"#,
    r#"{"JiffSpan": "P1M2DT90M"}"#,
    r#"{"Decimal": {"1.10": "-7922816251426433759354395033.5", "5": "0.000"}}"#,
    r#"{"Json": {"a": [null, 1, 1.0, 18446744073709551615, -9223372036854775808, {}], "": "b"}}"#,
    r#"{"Json": null}"#,
    r#"{"Address": {"10.1.2.3": "2001:db8::7"}}"#,
    r#"{"Socket": {"10.1.2.3:80": "[2001:db8::7]:443"}}"#,
    r#"{"Integer": {"-3": 9007199254740993}}"#,
    r#"{"Unsigned128": {"5": 18446744073709551615}}"#,
    r#"{"Signed128": {"-5": -9223372036854775808}}"#,
    r#"{"Letter": {"ß": "€"}}"#,
    r#"{"Switch": {"true": false}}"#,
    r#"{"Colour": {"red": "mauve"}}"#,
    r#"{"Floats": [0.1, -0.0]}"#,
    r#"{"Bytes": [0, 255, 128]}"#,
    r#"{"Bytes": [104, 105]}"#,
    r#"{"Time": [{"secs_since_epoch": 1900000000, "nanos_since_epoch": 1}, {"secs": 2, "nanos": 3}]}"#,
    r#"{"renamed": {"firstName": "Ada"}}"#,
    r#"{"aliased": {"firstName": "Ada"}}"#,
    r#"{"Default": {}}"#,
    r#"{"Skip": {}}"#,
    r#"{"SkipIf": {"tags": []}}"#,
    r#"{"With": 1900000000}"#,
    r#"{"Transparent": {"$ID": "$ID"}}"#,
    r#"{"Converted": "19%"}"#,
    r#"{"DenyUnknownFields": {}}"#,
    r#"{"Tag": {"kind": "Order", $ORDER}}"#,
    r#"{"TagAndContent": {"content": {$ORDER}, "kind": "Order"}}"#,
    r#"{"Untagged": [1, "10.1.2.3", "one", {$ORDER}]}"#,
    r#"{"Flatten": {$ORDER, "floor": 3, "owner": null}}"#,
    r#"{"Patch": {"city": null}}"#,
    r#"{"FlatPatch": {"city": "Harbour"}}"#,
    r#"{"SparsePatch": {}}"#,
    r#"{"SparsePatch": {"city": null}}"#,
];

/// With `arbitrary_precision`, serde_json itself cannot decode a float within an untagged enum.
const UNTAGGED_FLOAT: &str = r#"{"Untagged": [1, 1.0]}"#;

/// These arrive unchanged too, but the log stores their numbers as bytes.
const BEYOND_64_BITS: &[&str] = &[
    r#"{"Unsigned128": {"18446744073709551616": 340282366920938463463374607431768211455}}"#,
    r#"{"Signed128": {"-9223372036854775809": -170141183460469231731687303715884105728}}"#,
];

/// Each of these is refused for this reason.
const REFUSED: &[(&str, &str)] = &[
    (r#"{"RenameOneWay": {"a": 1}}"#, "unknown field `b`"),
    (r#"{"Skip": {"cache": 1}}"#, "unknown field `cache`"),
    (r#"{"SkipSerializing": {"password": "secret"}}"#, "the password is empty"),
    (r#"{"SkipDeserializing": {}}"#, "unknown field `count`"),
    (r#"{"SkipIfWithoutDefault": {"tags": []}}"#, "missing field `tags`"),
    (r#"{"SkipIfWithOtherDefault": {"count": 0}}"#, "decodes as another value"),
    (r#"{"SerializeWith": 8}"#, "decodes as another value"),
    (r#"{"DeserializeWith": 8}"#, "decodes as another value"),
    (r#"{"Tag": {"kind": "Wide", "amount": 5}}"#, "u128 is not supported"),
    (r#"{"Patch": {}}"#, "decodes as another value"),
    (r#"{"FlatPatch": {}}"#, "decodes as another value"),
];

fn has_arbitrary_precision() -> bool {
    let number: serde_json::Number = "1.10".parse().unwrap();
    number.to_string() == "1.10"
}

/// Returns the rows that arrive unchanged with the current features of serde_json.
fn unchanged() -> Vec<&'static str> {
    let mut rows = UNCHANGED.to_vec();
    if !has_arbitrary_precision() {
        rows.push(UNTAGGED_FLOAT);
    }
    rows
}

fn body(row: &str) -> String {
    row.replace("$ORDER", ORDER).replace("$ID", ID)
}

fn parse(json: &str) -> Sample {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

/// Compares by `Debug`, because `==` would miss the scale of a decimal and the offset of a time.
#[track_caller]
fn assert_unchanged(seen: &Seen, sent: &Sample) {
    assert_eq!(seen.debug, format!("{sent:?}"), "on its way to the state");
    assert_eq!(format!("{:?}", seen.sample), seen.debug, "on its way back");
}

fn raftctl(site: &Site, arguments: &[&str]) -> String {
    let program = Path::new(SERVICE).with_file_name("raftctl");
    let output = site.command(program).args(["-d", "1"]).args(arguments).output();
    let output = output.expect("`cargo test --workspace` has built raftctl");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn each_value_survives_http_the_log_and_a_snapshot() {
    let site = Site::with_clients(1);
    let [server] = site.start_service(SERVICE, [1], &[]);
    let client = Client::new([&server.url]).unwrap();
    let mut sent = Vec::new();
    for row in [&unchanged(), BEYOND_64_BITS].concat() {
        let sample = parse(&body(row));
        let response = post("/v1/command", body(row)).send(&server.url);
        assert_eq!(response.status, 200, "{row}: {response:?}");
        assert_unchanged(&serde_json::from_slice(&response.body).unwrap(), &sample);
        assert_unchanged(&client.propose(&sample).unwrap(), &sample);
        sent.extend([sample.clone(), sample]);
    }
    let only_in_message_pack = Sample::Pair(BTreeMap::from([((1, 2), (3, 4))]));
    assert_unchanged(&client.propose(&only_in_message_pack).unwrap(), &only_in_message_pack);
    sent.push(only_in_message_pack);

    raftctl(&site, &["snapshot"]);
    assert_eq!(raftctl(&site, &["log"]), "", "the snapshot has replaced all commands");
    drop(server);
    let [_restarted] = site.start_service(SERVICE, [1], &[]);
    let state = client.query(&()).unwrap();
    assert_eq!(state.len(), sent.len());
    for (seen, sample) in state.iter().zip(&sent) {
        assert_unchanged(seen, sample);
    }
}

#[test]
fn raftctl_prints_each_value_as_a_client_sends_it() {
    #[derive(Deserialize)]
    struct Line {
        command: Box<RawValue>,
    }

    let site = Site::with_clients(1);
    let [server] = site.start_service(SERVICE, [1], &[]);
    for row in unchanged() {
        post("/v1/command", body(row)).send(&server.url).ok();
    }
    let log = raftctl(&site, &["log"]);
    assert_eq!(log.lines().count(), unchanged().len());
    for (line, row) in log.lines().zip(unchanged()) {
        assert_eq!(line.contains(ID), body(row).contains(ID), "{line}");
        // The book names this exception: with that feature, the log stores each number of a `Value`
        // as a map.
        if has_arbitrary_precision() && line.contains("$serde_json::private::Number") {
            assert!(row.starts_with(r#"{"Json""#) || row.starts_with(r#"{"Flatten""#), "{line}");
            continue;
        }
        let Line { command } = serde_json::from_str(line).unwrap();
        let response = post("/v1/command", command.get()).send(&server.url);
        assert_eq!(response.status, 200, "{line}: {response:?}");
        assert_unchanged(&serde_json::from_slice(&response.body).unwrap(), &parse(&body(row)));
    }
}

#[test]
fn an_attribute_that_would_change_a_command_keeps_it_out_of_the_log() {
    let site = Site::with_clients(1);
    let [server] = site.start_service(SERVICE, [1], &[]);
    for (row, reason) in REFUSED {
        let response = post("/v1/command", *row).send(&server.url);
        assert_eq!(response.status, 400, "{row}: {response:?}");
        let problem = response.json();
        assert_eq!(problem["this_attempt_applied"], "no");
        assert!(problem["detail"].as_str().unwrap().contains(reason), "{row}: {problem}");
    }
    // In the Rust client, the change would happen before the service sees the command.
    let client = Client::new([&server.url]).unwrap();
    for (row, _) in REFUSED.iter().filter(|(_, reason)| *reason == "decodes as another value") {
        let result = client.propose(&parse(row));
        assert!(matches!(result, Err(ProposeError::NotApplied(_))), "{row}: {result:?}");
    }
    assert_eq!(raftctl(&site, &["log"]), "");
}

#[test]
fn a_private_key_of_serde_json_is_refused_in_both_formats() {
    let site = Site::with_clients(1);
    let [server] = site.start_service(SERVICE, [1], &[]);
    let client = Client::new([&server.url]).unwrap();
    for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
        for text in [json!("1"), json!("[1]"), json!(1)] {
            let sample = Sample::Json(json!({"list": [{key: text}]}));
            let response =
                post("/v1/command", serde_json::to_vec(&sample).unwrap()).send(&server.url);
            assert_eq!(response.problem(), "400 malformed no", "{sample:?}");
            let result = client.propose(&sample);
            assert!(matches!(result, Err(ProposeError::NotApplied(_))), "{sample:?}: {result:?}");
        }
    }
    assert_eq!(raftctl(&site, &["log"]), "");

    let as_values = Sample::Json(json!(["$serde_json::private::RawValue", {"$": 1.5}]));
    assert_unchanged(&client.propose(&as_values).unwrap(), &as_values);
}

#[test]
fn openapi_describes_each_variant_under_its_encoded_name() {
    let site = Site::with_clients(1);
    let [server] = site.start_service(SERVICE, [1], &[]);
    let document = get("/v1/openapi.json").send(&server.url).ok();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    for row in unchanged() {
        let encoded = serde_json::to_value(parse(&body(row))).unwrap();
        let variant = encoded.as_object().unwrap().keys().next().unwrap();
        let is_described = schemas.values().any(|schema| schema["required"][0] == **variant);
        assert!(is_described, "{variant} is missing in {document:#}");
    }
}
