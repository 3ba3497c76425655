//! `backup`, `inspect` and `restore`.

use std::fs::{self, File};

use harness::{Site, wait_until};

use crate::support::Operate;

#[test]
fn backups_of_a_running_and_of_a_stopped_server_start_new_clusters() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    site.expect("-d 1 snapshot", 0, "the snapshot has all entries");
    server.propose(&2).unwrap();
    site.expect("-d 1 backup online", 0, "written and verified");
    server.propose(&4).unwrap();
    drop(server);
    site.expect("-d 1 backup offline", 0, "The server does not run");
    site.expect("-d 1 inspect", 0, "intact");
    site.expect("-d 1 restore online --config config.json --pid 1 --allow-replay", 1, "not empty");
    let both =
        "-d 1 restore online --config config.json --pid 1 --allow-replay --reset-time --keep-time";
    site.expect(both, 2, "cannot be used with");
    for (file, time, text, sum) in
        [("online", "--reset-time", "Request ids", 3), ("offline", "--keep-time", "Restored", 7)]
    {
        fs::remove_dir_all(site.path("1")).unwrap();
        site.expect(&format!("inspect {file} --json"), 0, r#""corruption": null"#);
        let restore =
            format!("-d 1 restore {file} --config config.json --pid 1 --allow-replay {time}");
        site.expect(&restore, 0, text);
        assert_eq!(site.start(1).propose(&0).unwrap(), sum);
    }
}

#[test]
fn only_the_program_that_has_applied_the_commands_may_apply_them_again() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    site.until("-d 1 backup without-commands", 0, "written and verified");
    server.propose(&1).unwrap();
    site.expect("-d 1 backup with-commands", 0, "written and verified");
    std::os::unix::fs::symlink(std::env::current_exe().unwrap(), site.path("same")).unwrap();
    site.write("other", "another release");

    let restore = |rest| format!("-d new restore --config config.json --pid 1 --dry-run {rest}");
    site.expect(&restore("with-commands"), 1, "name its executable with --program");
    site.expect(&restore("with-commands --program other"), 1, "other has not applied");
    for allowed in [
        "with-commands --program same",
        "with-commands --program other --allow-replay",
        "with-commands --program other --before 1",
        "without-commands --program other",
    ] {
        site.expect(&restore(allowed), 0, "can be restored");
    }
}

#[test]
fn a_directory_is_set_aside_only_for_the_best_log_of_a_stopped_majority() {
    let site = Site::of(&[1, 2, 3]);
    let mut servers = site.start_all();
    site.expect("-d 3 set-aside --accept-loss", 1, "a server runs in");
    servers.pop();
    // Without server 3, only these two logs can have the command.
    servers[0].propose(&1).unwrap();
    drop(servers);
    for pid in [1, 3] {
        let description = site.stdout(&format!("-d {pid} inspect --json"));
        let mark = if pid == 1 { "\u{feff}" } else { "" }; // as some editors save it
        site.write(&format!("{pid}.json"), format!("{mark}{description}"));
    }
    site.expect("choose-log 3.json", 1, "only 1 of 3 voters");
    site.expect("choose-log 3.json --allow-minority", 0, "Server 3 has the most");
    site.expect("choose-log 1.json 3.json", 0, "Server 1 has the most");

    site.expect("-d 1 set-aside", 1, "pass --replacement");
    site.expect("-d 1 set-aside --replacement 3.json", 1, "is newer than the backup");
    let moved = site.stdout("-d 3 set-aside --replacement 1.json --json");
    let moved: serde_json::Value = moved.parse().unwrap();
    site.expect(&format!("-d {} inspect", moved["moved_to"].as_str().unwrap()), 0, "intact");
    site.expect("-d 3 set-aside", 0, "no data");
    site.expect("-d 1 set-aside --accept-loss", 0, "The data is now in");
}

#[test]
fn a_restore_before_an_index_announces_what_it_drops_and_needs_consent() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    for add in [1, 2, 4] {
        server.propose(&add).unwrap();
    }
    site.expect("-d 1 backup file", 0, "written and verified");
    drop(server);
    fs::remove_dir_all(site.path("1")).unwrap();
    let log = site.stdout("log file");
    let second: serde_json::Value = serde_json::from_str(log.lines().nth(1).unwrap()).unwrap();
    let index = second["index"].as_str().unwrap();

    let restore = "-d 1 restore file --config config.json --pid 1 --allow-replay";
    site.expect(&format!("{restore} --before 1000 --yes"), 1, "has no entry 1000");
    site.expect(&format!("{restore} --before {index}"), 1, "This drops 2 applied commands");
    site.expect(&format!("{restore} --before {index}"), 1, "deadlines that fired from there on");
    assert!(!site.path("1").exists());
    site.expect(&format!("{restore} --before {index} --yes --json"), 0, r#""dropped_commands": 2"#);
    assert_eq!(site.start(1).propose(&0).unwrap(), 1);
}

#[test]
fn a_dry_run_tries_a_restore_beside_a_running_server_and_leaves_nothing_behind() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    site.expect("-d 1 backup file", 0, "written and verified");
    let files = || fs::read_dir(site.directory()).unwrap().count();
    let before = files();

    let restore = "-d 1 restore file --config config.json --pid 1 --allow-replay --dry-run";
    site.expect(restore, 0, "This was a dry run");
    site.expect(&format!("{restore} --before 1"), 0, "This drops 1 applied command");
    site.expect(&format!("{restore} --before 1000"), 1, "has no entry 1000");
    assert_eq!(files(), before);
    assert_eq!(server.propose(&1).unwrap(), 2);
}

#[test]
fn a_backup_with_a_base_undoes_a_command_that_a_snapshot_has_replaced() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    server.snapshot().unwrap();
    server.propose(&2).unwrap();
    site.expect("-d 1 backup monday", 0, "written and verified");
    server.propose(&4).unwrap();
    server.propose(&8).unwrap();
    server.snapshot().unwrap();
    assert_eq!(site.stdout("-d 1 log"), "");
    site.expect("-d 1 backup online --base monday", 0, "written and verified");
    server.propose(&16).unwrap();
    drop(server);
    let base = File::open(site.path("online")).unwrap();
    let output = site.raftctl("-d 1 backup offline --base -").stdin(base).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let log = site.stdout("log offline");
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let commands: Vec<_> = lines.iter().map(|line| &line["command"]).collect();
    assert_eq!(commands, [2, 4, 8, 16]);
    fs::remove_dir_all(site.path("1")).unwrap();
    let index = lines[2]["index"].as_str().unwrap();
    let restore = format!(
        "-d 1 restore offline --config config.json --pid 1 --allow-replay --before {index} --yes"
    );
    site.expect(&restore, 0, "This drops 2 applied commands");
    let server = site.start(1);
    assert_eq!(server.propose(&0).unwrap(), 7);

    site.expect("-d 1 backup later --base offline", 1, "another cluster");
    site.expect("-d 1 backup later --base config.json", 1, "cannot use the base");
    assert!(!site.path("later").exists());
}

#[test]
fn a_restore_without_the_state_prepares_the_directory_for_one_kind_of_machine() {
    let site = Site::of(&[1]);
    site.start(1).propose(&5).unwrap();
    site.expect("-d 1 backup file", 0, "written and verified");
    fs::remove_dir_all(site.path("1")).unwrap();
    let restore = "restore file --config config.json --pid 1 --without-state";
    site.expect(&format!("-d 1 {restore}"), 0, "Restored without the state");
    assert_eq!(site.start(1).propose(&1).unwrap(), 1);
}

#[test]
fn the_directory_of_a_removed_server_needs_allow_stale() {
    let site = Site::of(&[1, 2]);
    let servers = site.start_all();
    servers[1].propose(&1).unwrap();
    site.expect("-d 1 member remove 2 --config config.json", 0, "does not list server 2");
    wait_until(|| {
        let mut files = fs::read_dir(site.path("2")).unwrap();
        files.any(|file| file.unwrap().path().extension().is_some_and(|end| end == "retired"))
    });
    drop(servers);
    site.expect("-d 2 backup stale", 1, "--allow-stale");
    assert!(!site.path("stale").exists());
    site.expect("-d 2 backup stale --allow-stale", 0, "written and verified");
}

#[test]
fn a_dash_streams_the_backup_and_sends_the_text_to_stderr() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&5).unwrap();
    for (backup, consumer, conclusion) in [
        ("-d 1 backup - --json", "inspect -", "intact"),
        (
            "-d 1 backup -",
            "-d restored restore - --config config.json --pid 1 --allow-replay",
            "Restored",
        ),
    ] {
        let mut producer = site.raftctl(backup).spawn().unwrap();
        let pipe = producer.stdout.take().unwrap();
        let consumed = site.raftctl(consumer).stdin(pipe).output().unwrap();
        assert!(producer.wait().unwrap().success());
        assert!(consumed.status.success(), "{consumed:?}");
        assert!(consumed.stdout.is_empty(), "{consumed:?}");
        assert!(String::from_utf8(consumed.stderr).unwrap().contains(conclusion));
    }
    assert!(!site.path("-").exists());

    let file = File::create(site.path("redirected")).unwrap();
    let output = site.raftctl("-d 1 backup -").stdout(file).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    site.expect("inspect redirected", 0, "intact");

    drop(server);
    fs::remove_dir_all(site.path("1")).unwrap();
    fs::rename(site.path("restored"), site.path("1")).unwrap();
    assert_eq!(site.start(1).propose(&0).unwrap(), 5);
}

#[test]
fn only_force_replaces_a_file_and_only_a_regular_one() {
    let site = Site::of(&[1]);
    let _servers = site.start_all();
    site.write("file", "earlier");
    site.expect("-d 1 backup file", 1, "--force");
    assert_eq!(site.read("file"), "earlier");
    site.expect("-d 1 backup file --force", 0, "written and verified");
    site.expect("inspect file", 0, "intact");

    std::os::unix::fs::symlink("/dev/stdout", site.path("link")).unwrap();
    for special in [".", "link"] {
        site.expect(&format!("-d 1 backup {special} --force"), 1, "not a regular file");
    }
}

#[test]
fn a_failed_backup_leaves_only_the_earlier_file() {
    let site = Site::of(&[1, 2]);
    let _leaderless = site.start(1);
    fs::create_dir(site.path("backups")).unwrap();
    site.write("backups/file", "earlier");
    site.expect("-d 1 backup backups/file --force --timeout 10ms", 1, "no leader");
    assert_eq!(site.read("backups/file"), "earlier");
    assert_eq!(fs::read_dir(site.path("backups")).unwrap().count(), 1);
}

#[cfg(target_os = "linux")]
mod linux {
    use harness::Process;

    use super::*;
    use crate::support::{expect_end, expect_end_at_terminal};

    /// Starts a backup that waits for a leader, and returns after it opens its file.
    fn begin_backup(site: &Site) -> Process {
        fs::create_dir(site.path("backups")).unwrap();
        let directory = fs::canonicalize(site.path("backups")).unwrap();
        let backup = site.spawn("-d 1 backup backups/file --timeout 60s");
        wait_until(|| {
            let descriptors = fs::read_dir(format!("/proc/{}/fd", backup.id())).unwrap();
            // A descriptor may be closed meanwhile.
            let mut paths = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
            paths.any(|path| path.starts_with(&directory))
        });
        backup
    }

    #[test]
    fn sigkill_leaves_no_file() {
        let site = Site::of(&[1, 2]);
        let _leaderless = site.start(1);
        begin_backup(&site).kill();
        assert_eq!(fs::read_dir(site.path("backups")).unwrap().count(), 0);
    }

    #[test]
    fn a_file_that_appears_during_the_backup_stays() {
        let site = Site::of(&[1, 2]);
        let _one = site.start(1);
        let backup = begin_backup(&site);
        site.write("backups/file", "newer");
        let _two = site.start(2);
        expect_end(backup, 1, "exists already");
        assert_eq!(site.read("backups/file"), "newer");
    }

    #[test]
    fn a_terminal_neither_gets_nor_gives_a_backup() {
        let site = Site::of(&[1]);
        expect_end_at_terminal(site.at_terminal("-d 1 backup -"), 1, "is a terminal");
        expect_end_at_terminal(site.at_terminal("inspect -"), 1, "is a terminal");
    }
}

#[test]
fn a_restore_counts_the_commands_that_the_present_cluster_would_lose() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    site.expect("-d 1 backup old", 0, "written and verified");
    server.propose(&2).unwrap();
    site.expect("-d 1 snapshot", 0, "the snapshot has all entries");
    server.propose(&4).unwrap();
    site.expect("-d 1 backup continued --base old", 0, "written and verified");
    site.expect("-d 1 backup latest", 0, "written and verified");

    let restore = "-d new restore old --config config.json --pid 1 --allow-replay --dry-run";
    site.expect(&format!("{restore} --replaces continued"), 0, "the backup lacks: 2");
    site.expect(&format!("{restore} --replaces latest"), 0, "the backup lacks: at least 1");
    let everything = format!("{restore} --replaces continued --before 1 --json");
    site.expect(&everything, 0, r#""dropped_commands": 3"#);
}
