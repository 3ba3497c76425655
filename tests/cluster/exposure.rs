//! Without TLS, a server listens on a public address only if it is told to.

#![cfg(target_os = "linux")]

use std::net::TcpListener;

use harness::{free_address, with_system_faults};
use raft_cluster::{ServerEntry, StartError};

use crate::support::{Cluster, ONE, builder, config, free_url, start_at_free_port};

#[test]
fn a_host_name_is_refused_on_a_machine_with_a_public_address() {
    with_system_faults(&["getifaddrs:public:100"], || {
        let config = config([ServerEntry::new(ONE, "db-1:4001")]);
        let error = builder(&config, ONE).start().unwrap_err();
        assert!(matches!(error, StartError::PublicAddress { .. }), "{error}");
        for advice in ["public address 11.0.0.1", r#""listen": "*:4001""#] {
            assert!(error.to_string().contains(advice), "{error}");
        }
    });
}

#[test]
fn keys_or_an_explicit_address_allow_the_start_on_such_a_machine() {
    with_system_faults(&["getifaddrs:public:100"], || {
        let named = ServerEntry::new(ONE, "db-1:4001");
        builder(&config([named.clone()]), ONE).start().unwrap_err();

        drop(builder(&config([named.clone()]), ONE).listen(&free_url()).start().unwrap());
        drop(builder(&config([named.listen(free_address().to_string())]), ONE).start().unwrap());
        let port = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let everywhere = ServerEntry::new(ONE, "db-1:4001").listen(format!("*:{port}"));
        // Another program may have taken the port meanwhile.
        let started = builder(&config([everywhere]), ONE).start();
        assert!(matches!(started, Ok(_) | Err(StartError::Bind { .. })), "{started:?}");
        drop(start_at_free_port(&Cluster::new(1).with_keys(), ONE, "db-1").unwrap());
        drop(start_at_free_port(&Cluster::new(1), ONE, "localhost").unwrap());
    });
}

#[test]
fn a_host_name_is_enough_on_a_machine_with_only_private_addresses() {
    with_system_faults(&["getifaddrs:private:100"], || {
        drop(start_at_free_port(&Cluster::new(1), ONE, "db-1").unwrap());
    });
}

#[test]
fn a_host_name_is_refused_if_the_addresses_of_the_machine_are_unknown() {
    with_system_faults(&["getifaddrs:EMFILE:100"], || {
        let config = config([ServerEntry::new(ONE, "db-1:4001")]);
        let error = format!("{:?}", builder(&config, ONE).start().unwrap_err());
        assert!(error.contains("set the field `listen`"), "{error}");
    });
}
