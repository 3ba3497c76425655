//! The timer for backups, their retention, and the metric of their age.

use crate::site::Site;

const FOLDER: &str = "machine-1/var/backups/raft-kv";
const METRICS: &str = "machine-1/var/lib/prometheus/node-exporter/raft-kv-backup.prom";

#[test]
fn only_a_successful_backup_displaces_old_ones_and_updates_the_metric() {
    Site::with(|site| {
        site.follow("First start");
        site.run("on 1 systemctl is-active $name-backup.timer");
        // The service's user can name files in this folder, but must not reach the operator's shell.
        site.run(&format!("touch '{FOLDER}/z;touch injected'"));
        site.follow("Scheduled backups");
        site.run("test ! -e machine-1/home/admin/injected");
        let metrics = site.run(&format!("cat {METRICS}"));
        assert!(metrics.starts_with(r#"raft_backup_timestamp_seconds{program="raft-kv"} 1"#));

        let list = || site.run(&format!("ls {FOLDER}"));
        let back_up = "on 1 systemctl start $name-backup.service";
        site.run(&format!(
            "on 1 systemctl stop $name-backup.timer
            rm {FOLDER}/* {METRICS}
            touch {FOLDER}/raft-kv.200001{{01..30}}T000000Z.backup
            on 1 systemctl stop $name
            if {back_up}; then exit 1; fi
            test ! -e {METRICS}"
        ));
        assert_eq!(list().lines().count(), 30);

        site.run(&format!(
            "on 1 systemctl start $name
            await 1 ready
            {back_up}
            test -e {METRICS}"
        ));
        let kept = list();
        assert_eq!(kept.lines().count(), 24);
        assert!(kept.starts_with("raft-kv.20000108T"), "{kept}");
    });
}

/// A mount of rclone has neither hard links nor `RENAME_NOREPLACE`.
#[test]
fn a_backup_works_on_a_mounted_bucket_and_replaces_no_file() {
    Site::with(|site| {
        site.follow("First start");
        site.run(
            r#"mkdir bucket mounted
            unshare --mount bash -ec '
                rclone mount --daemon --config /dev/null --vfs-cache-mode writes --cache-dir cache bucket mounted
                trap "umount --lazy mounted" EXIT
                touch mounted/probe
                if ln mounted/probe mounted/link; then exit 1; fi
                ./raftctl -d machine-1/var/lib/raft-kv/data backup mounted/first
                ./raftctl inspect mounted/first
                if ./raftctl -d machine-1/var/lib/raft-kv/data backup mounted/first; then exit 1; fi
                test "$(ls mounted | xargs)" = "first probe"'"#,
        );
    });
}
