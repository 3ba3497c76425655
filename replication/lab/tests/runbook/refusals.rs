//! Mistakes in the inventory, in the working directory and on the command line.
//!
//! A refused run changes nothing, so many cases can share one cluster.

use std::net::TcpListener;

use crate::queue::{SCRIPT, WRONG_IDS, assert_jobs, enqueue, stage_release, with_queue};
use crate::site::Site;

/// Runs each case with the same files. A token is revoked in them, so that a run which installs
/// anything shows in the fingerprint.
fn run_cases(cases: &[fn(&Site)]) {
    with_queue(|site| {
        enqueue("kept");
        site.run(&format!(
            "sed -i /{SCRIPT}/d clients/tokens
            tar -cf files.tar inventory.yml group_vars clients"
        ));
        for case in cases {
            case(site);
            site.run("rm -r clients; tar -xf files.tar");
        }
        assert_jobs(&["kept"]);
    });
}

#[test]
fn a_wrong_inventory_changes_nothing() {
    run_cases(&[
        swapped_pids,
        mistyped_address,
        repeated_line,
        new_machine_alone,
        retired_machine_alone,
        removal_of_a_needed_server,
    ]);
}

#[test]
fn a_wrong_file_or_option_changes_nothing() {
    run_cases(&[
        rejoin_by_pid,
        rejoin_with_wrong_tokens,
        dot_file_and_folder,
        missing_release,
        folder_as_backup,
        failed_rehearsal,
    ]);
}

#[test]
fn a_typo_or_an_unusable_address_changes_nothing() {
    run_cases(&[
        misplaced_line,
        mistyped_name,
        mistyped_switch,
        mistyped_port,
        occupied_port,
        foreign_address,
        name_of_a_loopback_address,
    ]);
}

fn swapped_pids(site: &Site) {
    site.run("sed -i '/10.0.0.1:/s/pid: 1/pid: 2/; /10.0.0.2:/s/pid: 2/pid: 1/' inventory.yml");
    for playbook in ["deploy.yml", "rejoin.yml -e server=10.0.0.1", "restore.yml", "backup.yml"] {
        site.assert_harmless(playbook, "its data directory belongs to server 1");
    }
}

fn mistyped_address(site: &Site) {
    let reason = "the cluster knows it at tcp://10.0.0.3:4001";
    site.run("sed -i s/10.0.0.3/10.0.0.4/ inventory.yml");
    site.assert_harmless("deploy.yml", reason);
    site.assert_harmless("rejoin.yml -e server=10.0.0.4", reason);
    site.run("test ! -e machine-4/etc/$name");

    // No machine answers at this address.
    site.run("sed -i s/10.0.0.4/10.0.0.33/ inventory.yml");
    site.assert_harmless("deploy.yml", reason);
}

fn repeated_line(site: &Site) {
    site.list(&[1, 2, 3], &[3]);
    site.assert_harmless("deploy.yml", "under both `servers` and `retired`");
    site.list(&[1, 2, 3, 3], &[]);
    site.assert_harmless("deploy.yml", "duplicate");
}

fn misplaced_line(site: &Site) {
    site.list(&[1, 2, 3, 4], &[]);
    site.run("sed -i 's/  10.0.0.4/10.0.0.4/' inventory.yml");
    site.assert_harmless("deploy.yml", "indent the line of 10.0.0.4");
}

fn new_machine_alone(site: &Site) {
    site.list(&[1, 2, 3, 4], &[]);
    let output = site.assert_harmless("deploy.yml --limit 10.0.0.4", "leave out --limit");
    assert!(!output.contains("bootstrap=true") && !output.contains("restore.yml"), "{output}");
}

fn retired_machine_alone(site: &Site) {
    site.list(&[1, 2], &[3]);
    site.assert_harmless("deploy.yml --limit 10.0.0.3", "leave out --limit");
}

fn removal_of_a_needed_server(site: &Site) {
    site.crash(3);
    site.list(&[1, 3], &[2]);
    site.assert_harmless("deploy.yml", "At present");
    site.run("on 3 systemctl start $name; await 3 ready");
}

fn rejoin_by_pid(site: &Site) {
    site.assert_harmless("rejoin.yml -e server=3", "has no machine 3");
}

fn rejoin_with_wrong_tokens(site: &Site) {
    site.run("echo 'a-token-with-a-typo # comment' >>clients/tokens");
    site.assert_harmless("rejoin.yml -e server=10.0.0.3", "line 2");
}

fn dot_file_and_folder(site: &Site) {
    site.run("mkdir clients/folder; touch clients/{.hidden,folder/secret}");
    let output = site.assert_harmless("deploy.yml", "clients/.hidden");
    assert!(output.contains("clients/folder"), "{output}");
}

fn missing_release(site: &Site) {
    site.select_release(7);
    site.assert_harmless("deploy.yml", "releases/jobs-7 is not a readable file");
}

fn mistyped_name(site: &Site) {
    site.assert_harmless("restore.yml -e befor=18", "a typo of `before`");
    site.assert_harmless("deploy.yml -e server=10.0.0.3", "an option of rejoin.yml");
    site.run("sed -i 's/pid: 3/&, votr: false/' inventory.yml");
    site.assert_harmless("deploy.yml", "a typo of `voter`");
}

fn mistyped_switch(site: &Site) {
    site.assert_harmless("deploy.yml -e restart=ture", "Set restart to true or false");
    site.run("set_variable raft_service ture");
    site.assert_harmless("restore.yml", "Set raft_service to true or false");
}

fn mistyped_port(site: &Site) {
    site.run("set_variable client_port 808");
    site.assert_harmless("restore.yml", "Correct the client_port 808");
}

fn occupied_port(site: &Site) {
    let _other_program = TcpListener::bind("10.0.0.3:8081").unwrap();
    site.run("set_variable client_port 8081");
    for playbook in ["deploy.yml", "restore.yml"] {
        site.assert_harmless(playbook, "cannot listen at 10.0.0.3:8081");
    }
}

fn foreign_address(site: &Site) {
    site.run(r#"sed -i 's/pid: 3/&, info: {metrics: "10.9.9.9:9090"}/' inventory.yml"#);
    site.assert_harmless("restore.yml", "cannot listen at 10.9.9.9:9090");
}

/// Debian gives a machine's own name the address 127.0.1.1.
fn name_of_a_loopback_address(site: &Site) {
    site.run(
        r"sed -i s/10.0.0.3/127.0.1.1/ machine-3/etc/hosts
        sed -i s/10.0.0.3/machine-3/ inventory.yml
        printf 'Host machine-3\n HostName 10.0.0.3\n' >>ssh_config",
    );
    site.assert_harmless("restore.yml", "machine-3 is 127.0.1.1");
}

fn folder_as_backup(site: &Site) {
    site.assert_harmless("backup.yml -e base=clients/", "is not a file");
    assert_eq!(site.run("find machine-?/var/lib -name incoming.backup"), "");
}

fn failed_rehearsal(site: &Site) {
    stage_release(site, WRONG_IDS);
    site.assert_harmless("deploy.yml", "--accept responses");
}

#[test]
fn a_failed_rollout_shows_the_journal_of_its_server() {
    with_queue(|site| {
        site.run("on 1 chown root /etc/$name/secret.key");
        let rollout = "deploy.yml -e restart=true -e patience=20";
        let output = site.assert_refused(rollout, "The journal of 10.0.0.1 ends with");
        assert!(output.contains("Permission denied"), "{output}");

        // The next run does not wait for a server that was down, and so fails at the second one.
        site.run("on 1 systemctl stop $name");
        let output = site.assert_refused(rollout, "10.0.0.2 cannot stop");
        assert!(output.contains("The journal of 10.0.0.1 ends with"), "{output}");
    });
}
