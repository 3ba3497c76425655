//! Breaks clusters, and checks that `raftctl status` alone names the cause.

use harness::poll;

use crate::load::{Load, fill};
use crate::site::Site;

#[test]
fn status_names_the_server_that_a_first_start_lacks() {
    Site::with(|site| {
        site.run(
            r"on 3 'mkdir /etc/systemd/system/raft-kv.service.d'
            printf '[Unit]\nConditionPathExists=/missing\n' \
                >machine-3/etc/systemd/system/raft-kv.service.d/broken.conf",
        );
        site.interrupt("deploy.yml -e bootstrap=true", "Start the new servers");
        await_diagnosis(site, "no answer from server 3; a new cluster needs all");

        site.run("on 3 'rm -r /etc/systemd/system/raft-kv.service.d'");
        site.follow("First start");
    });
}

#[test]
fn status_names_a_lost_majority() {
    Site::with(|site| {
        site.follow("First start");
        site.lose_disk(2);
        site.lose_disk(3);
        await_diagnosis(site, "no connection with servers 2 and 3");
        site.run("for pid in 2 3; do on $pid systemctl start raft-kv; done");
        await_diagnosis(site, "server 3 has lost its data");
    });
}

#[test]
fn status_names_a_rejected_key() {
    Site::with(|site| {
        site.follow("First start");
        // The operator replaces a key only in the files of its server.
        site.run(
            r#"key=$(on 3 "cd /etc/$name; rm secret.key; raftctl keygen --out secret.key; chown $name secret.key")
            on 3 raftctl member update 3 --key $key --config $config --file-only
            on 3 systemctl restart raft-kv"#,
        );
        await_diagnosis(site, "their key is not listed");
    });
}

#[test]
fn status_names_a_full_disk() {
    Site::with(|site| {
        site.run("on 3 mount --mkdir -t tmpfs -o size=200m tmpfs /var/lib/raft-kv");
        site.follow("First start");
        site.run("on 3 '! cat /dev/zero >/var/lib/raft-kv/filler'");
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
            r#"on 4 useradd --system --user-group raft-kv
            on 3 systemctl stop raft-kv
            on 3 tar -c /{etc,opt,var/lib,usr/local/bin}/raft-kv /etc/systemd/system/raft-kv.service | on 4 tar -x
            on 4 sed -i s/10.0.0.3/10.0.0.4/g $config
            for pid in 3 4; do on $pid systemctl start raft-kv; done"#,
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
