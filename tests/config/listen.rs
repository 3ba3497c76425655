//! Where servers listen.

use raft_cluster::{Config, ConfigError, Pid, ServerEntry};

fn config(url: &str, listen: &str) -> Result<Config, ConfigError> {
    Config::builder().entry(ServerEntry::new(Pid::new(1), url).listen(listen)).build()
}

#[test]
fn the_address_is_numeric_and_has_a_port() {
    for (listed, address) in [
        ("0.0.0.0:34465", "0.0.0.0:34465"),
        ("tcp://10.0.0.1:34465", "10.0.0.1:34465"),
        ("[::]:34465", "[::]:34465"),
        ("*:34465", "[::]:34465"),
    ] {
        let config = config("db-1:34465", listed).unwrap();
        assert_eq!(config.listen(Pid::new(1)), Some(address.parse().unwrap()));
    }
    for wrong in ["", "0.0.0.0", "0.0.0.0:0", "0.0.0.0:100001", ":34465", "*:0", "eth0:34465"] {
        let message = config("db-1:34465", wrong).unwrap_err().to_string();
        let words = ["server 1 (pid 1)", "field `listen`", &format!("{wrong:?}"), "`0.0.0.0:4001`"];
        assert!(words.iter().all(|word| message.contains(word)), "{message}");
    }
}

#[test]
fn a_wildcard_that_the_url_refuses_can_move_to_listen() {
    for wildcard in ["*:4001", "tcp://*:4001", "TCP://*:4001", "0.0.0.0:4001", "tcp://[::]:4001"] {
        let error = Config::builder().server(Pid::new(1), wildcard).build().unwrap_err();
        assert!(error.to_string().contains("the field `listen`"), "{error}");
        let address = config("db-1:4001", wildcard).unwrap().listen(Pid::new(1)).unwrap();
        assert!(address.ip().is_unspecified(), "{wildcard}");
        assert_eq!(address.port(), 4001);
    }
}

#[test]
fn several_servers_may_listen_on_the_same_address() {
    let config: Config = r#"{"object": {"total": 3, "Servers": [
        {"mypid": 1, "url": "203.0.113.1:34465", "listen": "0.0.0.0:34465"},
        {"mypid": 2, "url": "203.0.113.2:34465", "Listen": "0.0.0.0:34465"},
        {"mypid": 3, "url": "203.0.113.3:34465"}]}}"#
        .parse()
        .unwrap();
    let listen = [1, 2, 3].map(|pid| config.listen(Pid::new(pid)).is_some());
    assert_eq!(listen, [true, true, false]);
}
