//! Wrong arguments and configurations: exit status 2, a message on stderr, and nothing on stdout.

use std::net::TcpListener;

use harness::{Finished, Site, configuration};

use crate::support::RunNode;

#[test]
fn a_wrong_argument_is_named() {
    let site = Site::of(&[1, 2]);
    site.refuses("", "--pid <N>|--all|--demo");
    site.refuses("--pid 1 --all", "cannot be used with");
    site.refuses("--demo --json", "'--demo' cannot be used with");
    site.refuses("--all --metrics [::1]:1", "'--all' cannot be used with '--metrics <ADDR>'");
    site.refuses("--pid 1 --stay --idle-timeout 1", "'--stay' cannot be used with");
    site.refuses("--pid -1", "invalid value '-1'");
    site.refuses("--pid 3", "1, 2");
    site.refuses("--pid 1 --config elsewhere.json", "elsewhere.json");
    site.refuses("--pid 1 --idle-timeout soon", "or `never`");
    for address in ["localhost:9150", ":9150", "9150"] {
        site.refuses(&format!("--pid 1 --metrics {address}"), "such as 127.0.0.1:9150 or *:9150");
    }
    for seconds in ["never", "-2", "NaN", "1e99"] {
        site.refuses(&format!("--pid 1 --linger {seconds}"), "a number of seconds is expected");
    }
}

#[test]
fn the_pid_may_have_a_single_dash_as_in_go() {
    let site = Site::of(&[7]);
    for line in ["-pid=7", "-pid 7"] {
        assert!(site.succeeds(line)[0].starts_with("server 7 listens"));
    }
}

#[test]
fn a_wrong_configuration_is_named_with_its_cause() {
    let site = Site::empty();
    site.configure("{\n\"object\": 3x}");
    for mode in ["--pid 1", "--all"] {
        site.refuses(mode, "config.json");
        site.refuses(mode, "line 2");
    }
}

#[test]
fn a_missing_configuration_leads_to_the_options_that_help() {
    let site = Site::empty();
    for mode in ["--pid 1", "--all"] {
        site.refuses(mode, "--config FILE, or try --demo");
    }
}

#[test]
fn a_port_in_use_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let site = Site::of(&[1, 2]);
    let error = format!("cannot serve metrics on {address}: ");
    site.refuses(&format!("--pid 1 --metrics {address}"), &error);
    site.configure(&configuration(&[(1, address.to_string())]));
    site.refuses("--pid 1", "in use");
    // The port for metrics comes first, because a server that has started acknowledges messages.
    site.refuses(&format!("--pid 1 --metrics {address}"), &error);
}

#[test]
fn the_parent_alone_prints_the_warnings_of_a_configuration() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = u32::from(taken.local_addr().unwrap().port());
    let site = Site::empty();
    let wrapping = (port + 65536).to_string();
    let urls = [(1, format!("127.0.0.1:{wrapping}")), (2, site.url(2))];
    site.configure(&configuration(&urls));
    let Finished { code, stdout, stderr } = site.node(&["--all", "--linger=0.2"]).finish();
    assert_eq!(code, Some(2), "{stdout:#?}");
    let warnings: Vec<_> = stderr.iter().filter(|line| line.contains(&wrapping)).collect();
    assert_eq!(warnings.len(), 1, "{stderr:#?}");
    assert!(warnings[0].contains(&port.to_string()), "{stderr:#?}");
}

#[test]
fn help_and_version_are_on_stdout() {
    let site = Site::empty();
    let libzmq = raft_cluster::libzmq_version();
    let protocol = raft_cluster::PROTOCOL_VERSION;
    let version =
        format!("node {} (protocol {protocol}, libzmq {libzmq})", env!("CARGO_PKG_VERSION"));
    assert_eq!(site.succeeds("--version"), [version]);
    let help = site.succeeds("--help").join("\n");
    assert!(help.contains("--pid") && !help.contains("supervised"), "{help}");
}
