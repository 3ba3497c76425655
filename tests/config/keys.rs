//! The public keys in the configuration. Each server lists one key, or an old and a new one.

use raft_cluster::{Config, ConfigError, Pid, PublicKey};
use serde_json::{Value, json};

const KEYS: [&str; 4] = [
    "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
    "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
    "0000000000000000000000000000000000000000000000000000000000000000",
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
