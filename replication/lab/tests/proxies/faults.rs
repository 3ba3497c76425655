//! Servers restart, or lose their majority.

use harness::poll;
use service_harness::http::query;

use crate::deployment::{Deployment, authorized, restock, stock_query};
use crate::load::assert_harmless;
use crate::proxy::{PROXY, await_checks, behind_each_proxy, start_haproxy, start_nginx};

#[test]
fn a_rolling_restart_under_load_fails_no_request() {
    behind_each_proxy(|deployment| {
        assert_harmless(|| {
            for pid in 1..=3 {
                deployment.restart(pid);
            }
        });
    });
}

#[test]
fn haproxy_avoids_a_server_for_as_long_as_it_has_no_majority() {
    Deployment::run(|deployment| {
        let _haproxy = start_haproxy(deployment.servers.site(), "");
        let partition = deployment.cut_off_first_server();
        await_checks("bookings", ["DOWN L7STS", "UP L7OK", "UP L7OK"]);
        assert_eq!(send_commands(), [200; 6]);

        partition.heal().unwrap();
        await_checks("bookings", ["UP L7OK"; 3]);
        assert_eq!(send_commands(), [200; 6]);
    });
}

#[test]
fn nginx_repeats_only_queries_and_learns_from_them_to_avoid_a_server() {
    Deployment::run(|deployment| {
        let _nginx = start_nginx(deployment.servers.site());
        let _partition = deployment.cut_off_first_server();
        let statuses = send_commands();
        assert!(statuses.contains(&503), "{statuses:?}");
        assert_eq!(deployment.total(r#"raft_service_responses_total{path="/v1/command""#), 6);

        // nginx tries the server again after a while, which can fail a command on a slow machine.
        let commands_after_queries = || {
            for _ in 0..3 {
                authorized(query(&stock_query())).send(PROXY).ok();
            }
            send_commands()
        };
        poll("commands to succeed", commands_after_queries, |statuses| *statuses == [200; 6]);
    });
}

/// Sends enough commands to reach each server in the pool, and returns their statuses.
fn send_commands() -> [u16; 6] {
    [(); 6].map(|()| restock().send(PROXY).status)
}
