//! Follows the procedures of `docs/reconfiguring.md`, while all servers send messages.
//!
//! The order of the steps, their commands and their confirmations come from the page, or from the
//! hint that `keygen` prints. A test says only what each step means, and recognizes a step by its
//! [opening](Step::opening). If you reword an opening, change it here too.

mod cluster;
mod hosts;
mod server;
mod steps;
mod thief;
mod traffic;

use std::fs;

use harness::free_address;
use serde_json::json;

use self::cluster::{Cluster, Reload, Transport};
use self::steps::Step;
use self::thief::Thief;

/// The opening of the step that moves a new key into place. These servers need no group.
const INSTALL_KEY: &str = "If the server reads its key through a group";

/// Defines two tests of each procedure: one for each way to reload.
macro_rules! tests {
    ($($(#[$attribute:meta])* $name:ident: $procedure:ident($transport:ident),)*) => {$(
        mod $name {
            use super::*;

            #[test]
            $(#[$attribute])*
            fn with_sighup() {
                $procedure(Cluster::start(Transport::$transport, Reload::Sighup));
            }

            #[test]
            $(#[$attribute])*
            fn with_watch_config() {
                $procedure(Cluster::start(Transport::$transport, Reload::WatchConfig));
            }
        }
    )*};
}

tests! {
    a_server_is_added: add_a_server(Tls),
    a_server_is_removed: remove_a_server(Plain),
    a_server_is_moved: move_a_server(Plain),
    a_key_is_rotated_by_the_page: rotate_a_key_by_the_page(Tls),
    a_key_is_rotated_by_the_hints: rotate_a_key_by_the_hints(Tls),
    a_stolen_key_is_revoked: revoke_a_key(Tls),
    tls_is_turned_on: turn_tls_on(Plain),
    all_servers_are_upgraded: upgrade(Plain),

    #[ignore = "the other transport runs nightly"]
    a_server_is_added_without_tls: add_a_server(Plain),
    #[ignore = "the other transport runs nightly"]
    a_server_is_removed_with_tls: remove_a_server(Tls),
    #[ignore = "the other transport runs nightly"]
    a_server_is_moved_with_tls: move_a_server(Tls),
    #[ignore = "the other transport runs nightly"]
    all_servers_are_upgraded_with_tls: upgrade(Tls),
    #[ignore = "runs nightly"]
    a_rotation_is_abandoned_and_repeated: abandon_a_rotation(Tls),
}

fn add_a_server(mut cluster: Cluster) {
    let mut entry = json!({"mypid": 4, "url": free_address().to_string()});
    for step in steps::on_page("Adding a server") {
        match step.opening() {
            "Run" if cluster.hosts.use_tls() => entry["public_key"] = json!(cluster.run(&step)),
            "Run" => {}
            "Add server 4 to every configuration file" => {
                cluster.edit_entries(|entries| entries.push(entry.clone()));
            }
            "Reload the running servers" => {
                cluster.reload(&[1, 2, 3], step.confirmation());
                cluster.traffic.promise_delivery_to(&[1, 2, 3, 4]);
            }
            "Start server 4" => cluster.start_server(4),
            _ => step.is_unknown(),
        }
        cluster.exchange_messages(&[1, 2, 3]);
    }
    cluster.audit(&[1, 2, 3, 4]);
}

fn remove_a_server(mut cluster: Cluster) {
    // Server 3 may miss any message that is still in flight when it stops.
    cluster.traffic.promise_delivery_to(&[1, 2]);
    cluster.exchange_messages(&[1, 2, 3]);
    for step in steps::on_page("Removing a server") {
        match step.opening() {
            "Stop server 3" => cluster.stop_server(3),
            "Remove server 3 from every configuration file" => {
                cluster.edit_entries(|entries| entries.retain(|entry| entry["mypid"] != 3));
            }
            "Reload the other servers" => cluster.reload(&[1, 2], step.confirmation()),
            _ => step.is_unknown(),
        }
        cluster.exchange_messages(&[1, 2]);
    }
    for pid in [1, 2] {
        cluster.await_line(pid, "to peer 3 was returned to the sender: the peer was removed");
    }
    cluster.audit(&[1, 2]);
}

fn move_a_server(mut cluster: Cluster) {
    let url = free_address().to_string();
    for step in steps::on_page("Moving a server") {
        match step.opening() {
            "Stop server 3" => cluster.stop_server(3),
            "Write the new URL into every configuration file" => {
                cluster.edit_entries(|entries| entries[2]["url"] = json!(url));
            }
            "Start server 3 at the new address" => cluster.start_server(3),
            "Reload the other servers" => cluster.reload(&[1, 2], step.confirmation()),
            _ => step.is_unknown(),
        }
        cluster.exchange_messages(&[1, 2]);
    }
    assert!(cluster.server(3).url.ends_with(&url));
    cluster.audit(&[1, 2, 3]);
}

fn rotate_a_key_by_the_page(mut cluster: Cluster) {
    let thief = Thief::steal_key(&cluster, 3);
    for step in steps::on_page("Rotating a key") {
        take_step_of_rotation(&mut cluster, &step);
    }
    thief.assert_is_refused(&mut cluster, &[1, 2]);
    cluster.audit(&[1, 2, 3]);
}

fn abandon_a_rotation(mut cluster: Cluster) {
    for step in &steps::on_page("Rotating a key")[..2] {
        take_step_of_rotation(&mut cluster, step);
    }
    cluster.edit_entries(|entries| {
        entries[2]["public_key"].as_array_mut().unwrap().remove(1);
    });
    cluster.reload(&[1, 2, 3], "changed 3");
    fs::remove_file(cluster.hosts.key_file(3).with_extension("new.key")).unwrap();
    cluster.exchange_messages(&[1, 2, 3]);
    rotate_a_key_by_the_page(cluster);
}

/// Takes only the first step from the page.
fn rotate_a_key_by_the_hints(mut cluster: Cluster) {
    let thief = Thief::steal_key(&cluster, 3);
    follow_hints(&mut cluster, &steps::on_page("Rotating a key")[0]);
    thief.assert_is_refused(&mut cluster, &[1, 2]);
    cluster.audit(&[1, 2, 3]);
}

fn follow_hints(cluster: &mut Cluster, step: &Step) {
    for next in take_step_of_rotation(cluster, step) {
        follow_hints(cluster, &next);
    }
}

/// Returns the steps that the command of `step` has printed, if any.
fn take_step_of_rotation(cluster: &mut Cluster, step: &Step) -> Vec<Step> {
    let mut hint = Vec::new();
    match step.opening() {
        "Run" | INSTALL_KEY => hint = steps::parse(&cluster.run(step)),
        "Copy the configuration to every server" => {
            cluster.hosts.copy_configuration();
            cluster.reload(&[1, 2, 3], step.confirmation());
        }
        "Reload server 3" => cluster.reload(&[3], step.confirmation()),
        // The thief's copy is out of reach.
        "Delete all copies of the old secret key" => {}
        _ => step.is_unknown(),
    }
    cluster.exchange_messages(&[1, 2, 3]);
    hint
}

fn revoke_a_key(mut cluster: Cluster) {
    let thief = Thief::steal_key(&cluster, 3);
    let mut output = String::new();
    for step in steps::on_page("Revoking a stolen key") {
        match step.opening() {
            "Run" | INSTALL_KEY => output = cluster.run(&step),
            "Replace the old public key in every configuration file" => {
                cluster.edit_entries(|entries| entries[2]["public_key"] = json!(output));
            }
            "Reload the other servers" => {
                cluster.reload(&[1, 2], step.confirmation());
                thief.assert_is_refused(&mut cluster, &[1, 2]);
            }
            "Reload server 3" => cluster.reload(&[3], step.confirmation()),
            _ => step.is_unknown(),
        }
        cluster.exchange_messages(&[1, 2]);
    }
    thief.assert_is_refused(&mut cluster, &[1, 2]);
    cluster.audit(&[1, 2, 3]);
}

fn turn_tls_on(mut cluster: Cluster) {
    for step in steps::on_page("Turning TLS on") {
        match step.opening() {
            "Stop the traffic" => cluster.stop_traffic(),
            "Stop all servers" => cluster.stop_all_servers(),
            "Run" => {
                cluster.run(&step);
            }
            "Copy the configuration to every server" => {
                cluster.hosts.copy_configuration();
                cluster.hosts.hand_out_keys();
            }
            "Start all servers" => cluster.start_all_servers(),
            _ => step.is_unknown(),
        }
    }
    assert!(cluster.hosts.use_tls());
    cluster.audit(&[1, 2, 3]);
}

fn upgrade(mut cluster: Cluster) {
    for (pid, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        cluster.forget_lines();
        for step in steps::on_page("Upgrading") {
            match step.opening() {
                "Stop the server" => cluster.stop_server(pid),
                "Start the new version" => cluster.start_server(pid),
                "Wait until all others report the server as" => {
                    for other in others {
                        cluster.await_line(other, &format!("peer {pid} is up"));
                        cluster.await_line(pid, &format!("peer {other} is up"));
                    }
                }
                _ => step.is_unknown(),
            }
            cluster.exchange_messages(&others);
        }
    }
    cluster.audit(&[1, 2, 3]);
}
