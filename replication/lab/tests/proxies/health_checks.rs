//! The health checks that balancers send by default, or that people configure, all work.

use std::net::TcpStream;

use crate::deployment::Deployment;
use crate::proxy::{await_checks, start_haproxy};

/// The checks, as settings of haproxy.
const HTTP_CHECKS: [&str; 6] = [
    // `OPTIONS / HTTP/1.0`, without `Host`.
    "option httpchk",
    // `OPTIONS /ready HTTP/1.0`
    "option httpchk /ready",
    "option httpchk HEAD /ready",
    "option httpchk GET /",
    "option httpchk HEAD /",
    // A cloud balancer names the address of its target.
    "option httpchk\n http-check send meth GET uri /ready ver HTTP/1.1 hdr host 10.0.0.1",
];

/// The address for clients, and the one for monitoring.
const TARGETS: [&str; 2] = ["8080 ssl verify none", "9101"];

#[test]
fn each_kind_of_http_check_finds_the_server_without_a_majority() {
    let mut names = Vec::new();
    let mut sections = String::new();
    for (number, check) in HTTP_CHECKS.iter().enumerate() {
        for target in TARGETS {
            let name = format!("check-{number}-at-{}", target.replace(' ', "-"));
            sections += &backend(&name, check, target);
            names.push(name);
        }
    }
    sections += &backend("live", "option httpchk /live", TARGETS[0]);

    Deployment::run(|deployment| {
        let _haproxy = start_haproxy(deployment.servers.site(), &sections);
        for name in &names {
            await_checks(name, ["UP L7OK"; 3]);
        }
        let _partition = deployment.cut_off_first_server();
        for name in &names {
            await_checks(name, ["DOWN L7STS", "UP L7OK", "UP L7OK"]);
        }
        await_checks("live", ["UP L7OK"; 3]);
    });
}

/// Without `option httpchk`, haproxy connects and at once resets the connection. Other balancers
/// close it normally.
#[test]
fn tcp_checks_are_not_counted_as_failures() {
    Deployment::run(|deployment| {
        drop(TcpStream::connect("10.0.0.1:8080").unwrap());
        let _haproxy = start_haproxy(deployment.servers.site(), &backend("tcp", "", "8080"));
        await_checks("tcp", ["UP L4OK"; 3]);
        assert_eq!(deployment.total("raft_service_handshake_failures_total"), 0);
        assert_eq!(deployment.total("raft_service_disconnects_total"), 0);
    });
}

fn backend(name: &str, check: &str, target: &str) -> String {
    let mut section = format!("backend {name}\n {check}\n");
    for pid in 1..=3 {
        section += &format!(" server {pid} 10.0.0.{pid}:{target} check\n");
    }
    section
}
