//! The public keys in the configuration. Each server lists one key, or an old and a new one.

use raft_cluster::{Config, ConfigError, Pid, PublicKey, ServerEntry};
use serde_json::{Value, json};

const KEYS: [&str; 4] = [
    "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
    "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
    "278117fc144c72340f67d0f2316e8386ceffbf2b2428c9c51fef7c597f1d426e",
];

/// Returns a configuration of servers 1, 2 and so on with these values in `public_key`.
pub fn parse(keys: &[Value]) -> Result<Config, ConfigError> {
    let server = |(pid, key)| json!({"mypid": pid, "url": format!("a:{pid}"), "public_key": key});
    let servers: Vec<Value> = (1_u32..).zip(keys).map(server).collect();
    json!({"object": {"total": keys.len(), "Servers": servers}}).to_string().parse()
}

fn key(index: usize) -> PublicKey {
    KEYS[index].parse().unwrap()
}

#[test]
fn a_server_has_one_key_or_two_in_the_order_of_the_file() {
    let [a, b, c, d] = KEYS;
    let config = parse(&[json!(a), json!([b]), json!([d, c])]).unwrap();
    assert_eq!(config.public_keys(Pid::new(1)), [key(0)]);
    assert_eq!(config.public_keys(Pid::new(2)), [key(1)]);
    assert_eq!(config.public_keys(Pid::new(3)), [key(3), key(2)]);
    assert_eq!(config.public_keys(Pid::new(4)), []);
    let first = [1, 2, 3].map(|pid| config.public_key(Pid::new(pid)));
    assert_eq!(first, [0, 1, 3].map(|index| Some(key(index))));
}

#[test]
fn invalid_keys_are_rejected_with_the_full_message() {
    let [a, b, c, d] = KEYS;
    let field = "field `public_key`";
    let wrong = [
        (json!([]), "{F} lists 0 keys; it must list one, or the old one and the new"),
        (json!([a, c, d]), "{F} lists 3 keys; it must list one, or the old one and the new"),
        (json!([7]), "entry 1 of {F} must be a string, a public key, not 7"),
        (json!([c, null]), "entry 2 of {F} must be a string, a public key, not null"),
        (json!([[c], d]), "entry 1 of {F} must be a string, a public key, not a list"),
        (
            json!([c, c]),
            "{F} lists the same key twice; list the old one and the new, or the one alone",
        ),
        (json!(b), "{F} is the key of pid 1; each must have its own"),
        (json!([a]), "{F} is the key of pid 1; each must have its own"),
        (json!([b, c]), "entry 1 of {F} is the key of pid 1; each must have its own"),
        (json!([c, a]), "entry 2 of {F} is the key of pid 1; each must have its own"),
        (json!(["~", c]), "entry 1 of {F}: a key has 64 characters, not 1"),
        (json!([c, &d[1..]]), "entry 2 of {F}: a key has 64 characters, not 63"),
        (json!("~"), "{F}: a key has 64 characters, not 1"),
        (json!([&d[1..]]), "{F}: a key has 64 characters, not 63"),
        (
            json!({"old": c}),
            "{F} must be a string, the server's public key, or a list of two, the old key and the \
             new one, not an object",
        ),
    ];
    for (key, message) in wrong {
        let error = parse(&[json!([a, b]), key]).unwrap_err().to_string();
        let message = message.replace("{F}", field);
        assert_eq!(error, format!("the configuration, server 2 (pid 2): {message}"));
    }
}

/// Returns all 14 encodings of the curve's points of small order.
fn keys_of_small_order() -> Vec<PublicKey> {
    let small = |y: u8| format!("{y:02x}{}", "00".repeat(31));
    let near_prime = |lowest_byte: u8| format!("{lowest_byte:02x}{}7f", "ff".repeat(30));
    let y_coordinates = [
        small(0),
        small(1),
        near_prime(0xec),
        near_prime(0xed),
        near_prime(0xee),
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05".into(),
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a".into(),
    ];
    let mut keys = Vec::new();
    for y in y_coordinates {
        let key: PublicKey = y.parse().unwrap();
        let mut with_negative_x = *key.as_bytes();
        with_negative_x[31] |= 0x80;
        keys.extend([key, PublicKey::from_bytes(with_negative_x)]);
    }
    keys
}

#[test]
fn a_key_whose_signatures_anyone_can_forge_is_rejected_in_files_and_in_code() {
    for key in keys_of_small_order() {
        let text = key.to_string();
        let entry = ServerEntry::new(Pid::new(1), "a:1").public_key(key);
        let results = [
            parse(&[json!(text)]),
            parse(&[json!(text.to_uppercase())]),
            parse(&[json!([text, KEYS[0]])]),
            parse(&[json!([KEYS[0], text])]),
            Config::builder().entry(entry).build(),
        ];
        for result in results {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("field `public_key` is a placeholder"), "{error}");
        }
    }
}

#[test]
fn servers_without_a_key_are_named() {
    let [a, b, ..] = KEYS;
    let servers = json!([
        {"mypid": 1, "url": "a:1"},
        {"mypid": 2, "url": "a:2", "public_key": [a, b]},
        {"mypid": 3, "url": "a:3", "public_key": null},
    ]);
    let text = json!({"object": {"total": 3, "Servers": servers}}).to_string();
    let error = text.parse::<Config>().unwrap_err().to_string();
    assert!(error.contains("these have none: 1, 3;"), "{error}");
}
