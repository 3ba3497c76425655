//! Breaks clusters, and checks that `raftctl status` alone names the cause.

use harness::poll;

use crate::load::{Load, fill};
use crate::site::Site;

#[test]
fn status_names_the_server_that_a_first_start_lacks() {
    Site::with(|site| {
        site.run(
            "for pid in $(pids); do set_up_machine $pid; done
            create_keys
            for pid in 1 2; do ssh server-$pid systemctl start raft-kv; done",
        );
        await_diagnosis(site, "no answer from server 3; a new cluster needs all");
    });
}

#[test]
fn status_names_a_lost_majority() {
    Site::with(|site| {
        site.follow("First start");
        site.lose_disk(2);
        site.lose_disk(3);
        await_diagnosis(site, "no connection with servers 2 and 3");
        site.run("for pid in 2 3; do ssh server-$pid systemctl start raft-kv; done");
        await_diagnosis(site, "server 3 has lost its data");
    });
}

#[test]
fn status_names_a_rejected_key() {
    Site::with(|site| {
        site.follow("First start");
        // The operator replaces a key only in the files.
        site.run(
            r#"./raftctl member update 3 --key $(new_key 3) --config config.json --file-only
            copy_config
            use_new_key 3
            ssh server-3 systemctl restart raft-kv"#,
        );
        await_diagnosis(site, "their key is not listed");
    });
}

#[test]
fn status_names_a_full_disk() {
    Site::with(|site| {
        site.run("ssh server-3 mount --mkdir -t tmpfs -o size=200m tmpfs /var/lib/raft-kv");
        site.follow("First start");
        site.run("ssh server-3 '! cat /dev/zero >/var/lib/raft-kv/filler'");
        // The log preallocated some space.
        fill(48 << 20);
        let _load = Load::start();
        await_diagnosis(site, "write_failed on server 3: cannot write the log");
    });
}

#[test]
fn status_names_a_cloned_server() {
    Site::with(|site| {
        site.follow("First start");
        site.run(
            r#"set_up_machine 4
            ssh server-3 systemctl stop raft-kv
            ssh server-3 tar -c /etc/raft-kv /var/lib/raft-kv | ssh server-4 tar -x
            ssh server-4 sed -i s/10.0.0.3/10.0.0.4/g $config
            for pid in 3 4; do ssh server-$pid systemctl start raft-kv; done"#,
        );
        await_diagnosis(site, "server 3 is cloned");
    });
}

/// Waits until server 1 names the cause.
pub fn await_diagnosis(site: &Site, cause: &str) {
    // The server may not have opened its socket yet.
    let status = || site.run("ctl 1 status 2>&1 || true");
    println!("{}", poll(cause, status, |status| status.contains(cause)));
}
