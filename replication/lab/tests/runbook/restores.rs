//! What a restore checks and says before it stops the cluster, and what it means a second time.

use replication_lab::jobs::Command;

use crate::queue::{SCRIPT, assert_jobs, client, enqueue, with_queue};
use crate::site::Site;
use crate::voters;

#[test]
fn a_restore_that_is_declined_or_cannot_succeed_leaves_the_cluster_serving() {
    with_queue(|site| {
        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        let too_old = enqueue("first");
        site.run("for machine in 1 2 3; do await $machine ready; ctl $machine snapshot; done");
        let mistake = enqueue("second");
        enqueue("third");

        site.assert_harmless(&format!("restore.yml -e before={too_old}"), "already includes entry");
        let question = decline(site, &format!("-e before={mistake}"));
        assert!(question.contains("Commands that this drops: 2,"), "{question}");
        site.run("sed -i s/10.0.0.3/10.0.1.3/ inventory.yml");
        let question = decline(site, "");
        assert!(question.contains("Server 3 MOVES from tcp://10.0.0.3:4001 to"), "{question}");
        site.list(&[1, 2, 3], &[]);

        // Only the leader can still go back, so the restore must use its log.
        let leader = &site.status(1)["leader"];
        site.run(&format!(
            "for machine in 1 2 3; do test $machine = {leader} || ctl $machine snapshot; done"
        ));
        let go_back = format!("restore.yml -e before={mistake}");
        site.play(&go_back);
        enqueue("fourth");
        site.assert_harmless(&go_back, "already includes entry");
        assert_jobs(&["first", "fourth"]);
    });
}

#[test]
fn a_repeated_restore_says_what_it_drops_and_never_brings_the_mistake_back() {
    with_queue(|site| {
        enqueue("kept");
        site.follow("Back up");
        client(SCRIPT).propose(&Command::Clear).unwrap();
        site.run("for machine in 1 2 3; do await $machine ready; ctl $machine snapshot; done");
        let end = r#"raftctl inspect backups/latest.backup --json | jq -j '"index \(.index), at \(.time)"'"#;
        let end = site.run(end);

        let options = "-e backup=backups/latest.backup";
        let first_question = decline(site, options);
        site.follow("Restore");
        assert_jobs(&["kept"]);
        for name in ["one", "two", "three"] {
            enqueue(name);
        }
        let second_question = decline(site, options);
        site.follow("Restore");
        assert_jobs(&["kept"]);

        assert!(first_question.contains(&end), "{first_question}");
        assert!(first_question.contains("Commands that this drops: 1,"), "{first_question}");
        assert!(second_question.contains(&end), "{second_question}");
        assert!(second_question.contains("this drops: AT LEAST 3."), "{second_question}");
    });
}

#[test]
fn a_restore_replaces_a_revoked_key_and_a_late_failure_starts_the_old_cluster_again() {
    with_queue(|site| {
        enqueue("first");
        let key = site.run("on 3 cat /etc/$name/public.key");
        site.run("ctl 1 member remove 3");

        // The folder for the old cluster's log cannot be created.
        site.run("touch backups");
        site.assert_refused("restore.yml", "has started the servers that it had stopped");
        enqueue("second");
        assert_eq!(site.run("rm backups; find machine-?$data* -name hold -o -name 'data.*'"), "");

        site.run("for machine in 1 2; do on $machine systemctl stop $name; done");
        site.play("restore.yml");
        assert_eq!(voters(site, 1), [1, 2, 3]);
        assert!(!site.run("ctl 1 config").contains(key.trim()));
        assert_jobs(&["first", "second"]);
    });
}

#[test]
fn a_restore_leaves_no_old_server_running_and_says_if_it_leaves_all_stopped() {
    with_queue(|site| {
        enqueue("kept");
        site.list(&[1], &[]);
        site.assert_harmless("restore.yml -e majority_lost=true", "10.0.0.2:4001 to stop");

        site.list(&[1, 2, 3], &[]);
        site.run("on 3 mount --bind -o ro /etc/systemd/system /etc/systemd/system");
        site.run("set_variable options \"'--insecure --tokens clients/tokens --drain 1'\"");
        site.assert_refused("restore.yml", "THE CLUSTER IS STOPPED");
        site.play("restore.yml --limit '!10.0.0.3'");
        assert_jobs(&["kept"]);
    });
}

/// Runs a restore without confirming it, and returns its output.
fn decline(site: &Site, options: &str) -> String {
    let script = format!("ansible-playbook restore.yml {options}");
    let output = site.assert_harmless_script(&script, "The restore is declined");
    site.run("for machine in 1 2 3; do test ! -e machine-$machine/var/lib/$name/restored; done");
    output
}
