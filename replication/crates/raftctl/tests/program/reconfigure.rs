//! `reconfigure`.

use harness::{BOUND, Process, Site};
use raft_replica::Pid;

use crate::support::Operate;

#[test]
fn reconfigure_shows_its_steps_and_what_it_waits_for() {
    let site = Site::of(&[1]);
    let one = site.start(1);
    site.list(&[1, 2]);
    let steps = "1. add server 2 as a learner\n2. promote";
    site.until("-d 1 reconfigure config.json --dry-run", 0, steps);
    assert_eq!(one.status().target, [Pid::new(1)]);
    site.until("-d 1 reconfigure config.json --timeout 500ms", 1, "waits for server 2 to start");
    let _two = site.start(2);
    site.expect("-d 1 reconfigure config.json", 0, "The members are as listed");
    // The plan includes the step only if server 2 is healthy.
    site.until("-d 2 ready", 0, "yes");
    site.list(&[1]);
    site.expect("-d 1 reconfigure config.json --yes", 0, "done: remove server 2");
}

#[test]
fn without_a_terminal_only_the_loss_of_a_vote_needs_yes() {
    let site = Site::of(&[1, 2]);
    let servers = site.start_all();
    let demoting =
        site.read("config.json").replace(r#""mypid":2"#, r#""mypid":2,"info":{"voter":false}"#);
    site.write("demoting.json", &demoting);
    site.list(&[1]);
    site.expect("-d 1 reconfigure config.json", 1, "needs --yes");
    site.expect("-d 1 reconfigure demoting.json", 1, "needs --yes");
    assert!(servers[0].status().members[1].voter);

    site.expect("-d 1 reconfigure demoting.json --yes", 0, "The members are as listed");
    site.expect("-d 1 reconfigure config.json", 0, "The members are as listed");
}

#[test]
fn a_voter_counts_although_the_plan_waits_before_its_removal() {
    let site = Site::of(&[1, 2, 3]);
    let mut servers = site.start_all();
    site.until("-d 1 transfer-leader 1", 0, "server 1 leads");
    drop(servers.pop());
    site.list(&[1, 3]);
    let plan = site.until("-d 1 reconfigure config.json", 1, "needs --yes");
    assert!(plan.contains("takes the vote from server 2"), "{plan}");
    assert!(!plan.contains("remove server 2"), "{plan}");
    assert_eq!(servers[0].status().target.len(), 3);
}

#[test]
#[cfg(target_os = "linux")]
fn at_a_terminal_the_answer_holds_only_for_the_list_of_the_plan() {
    use crate::support::expect_end_at_terminal;

    let site = Site::of(&[1, 2]);
    let servers = site.start_all();
    site.list(&[1]);
    let ask = || {
        let terminal = site.at_terminal("-d 1 reconfigure config.json");
        terminal.stdout.until("Continue?");
        terminal
    };

    let terminal = ask();
    terminal.write_line("");
    expect_end_at_terminal(terminal, 1, "cancelled");

    let terminal = ask();
    site.stdout(&format!("-d 2 member add 3 {} --no-wait", site.url(3)));
    terminal.write_line("y");
    expect_end_at_terminal(terminal, 1, "another change of the members came first");
    assert_eq!(servers[0].status().target.len(), 3);

    let terminal = ask();
    terminal.write_line("y");
    expect_end_at_terminal(terminal, 0, "The members are as listed");
    assert_eq!(servers[0].status().target, [Pid::new(1)]);
}

/// Returns the commands of a hint, which stand between backticks.
fn commands(hint: &str) -> Vec<&str> {
    hint.split('`').skip(1).step_by(2).collect()
}

/// Runs a line in a shell, and returns its output.
#[track_caller]
fn paste(site: &Site, line: &str) -> String {
    let finished = Process::spawn(site.command("sh").args(["-c", line])).finish();
    assert_eq!(finished.code, Some(0), "{line}: {finished:#?}");
    finished.text()
}

#[test]
fn the_hints_of_keygen_rotate_a_key() {
    let site = Site::of(&[1]);
    site.expect("keygen --all", 0, "server-1.key");
    let server = site.start(1);
    let config = site.write("new config.json", site.read("config.json"));
    let mut replace = site.raftctl("-d 1 keygen --pid 1 --replace");
    let hint = Process::spawn(replace.arg("--config").arg(config)).finish().text();
    let [accept, install, retire] = commands(&hint)[..] else { panic!("{hint}") };
    // The default timeout may be too short for a busy machine.
    let reconfigure = |line| paste(&site, &format!("{line} --timeout {}s", BOUND.as_secs()));

    assert!(reconfigure(accept).contains("done: accept the key"));
    paste(&site, install);
    drop(server);
    site.configure(&site.read("new config.json"));
    let _server = site.start(1);
    site.until("-d 1 ready", 0, "yes");
    let hint = paste(&site, retire);
    let [revoke] = commands(&hint)[..] else { panic!("{hint}") };
    assert!(reconfigure(revoke).contains("done: revoke the key"));
}

#[test]
fn reconfigure_keeps_the_key_that_a_server_uses() {
    let site = Site::of(&[1]);
    site.expect("keygen --all", 0, "server-1.key");
    let _server = site.start(1);
    site.expect("keygen --pid 1 --replace", 0, "adding -d and the data directory");
    site.expect("-d 1 reconfigure config.json", 0, "done: accept the key");
    site.expect("keygen --pid 1 --retire", 0, "revokes the old key");
    site.expect("-d 1 reconfigure config.json --dry-run", 1, "drops the key that server 1 uses");
}
