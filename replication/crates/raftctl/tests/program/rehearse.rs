//! `rehearse` and `compact`, with the releases of `tests/programs/work_queue.rs`.

use harness::{Site, example};
use serde_json::{Value, json};
use service_harness::ServiceSite;
use service_harness::http::{command, query};

use crate::support::Operate;

/// Returns a site with a backup of the first release, which has no snapshot. Its clients have
/// finished 20 jobs, and its server has stopped.
fn site_with_backup() -> Site {
    let site = Site::with_clients(1);
    let [server] = site.start_service(example("work_queue"), [1], &[]);
    let send = |body: Value| command(&body).send(&server.url).ok();
    for job in 0..20 {
        send(json!({"Add": job}));
        // A lease can end on a busy machine, and the job is then claimed again.
        while send(json!({"Finish": send(json!("Claim"))})).is_null() {}
    }
    site.expect("-d 1 backup backup", 0, "written and verified");
    site
}

/// Creates the executable of a release, under its name.
fn build(site: &Site, release: &str) {
    // Another process writes the program, since Linux refuses to run a file that a forked test
    // thread has open.
    let mut shell = site.command("sh");
    shell.args(["-c", r#"cp "$0" $1 && printf '\nRELEASE=%s' $1 >>$1"#]);
    assert!(shell.arg(example("work_queue")).arg(release).status().unwrap().success());
}

/// Returns the arguments that compare a release with the first one.
fn rehearse(site: &Site, release: &str) -> String {
    build(site, "first");
    build(site, release);
    format!("rehearse backup --old first --new {release}")
}

/// Returns the differences that the rehearsal of a release finds, and checks its exit status.
fn differences(site: &Site, release: &str) -> Vec<Value> {
    let finished = site.spawn(&format!("{} --json", rehearse(site, release))).finish();
    let result: Value = serde_json::from_str(&finished.stdout.join("\n"))
        .unwrap_or_else(|error| panic!("{error}: {finished:#?}"));
    let differences = result["differences"].as_array().unwrap().clone();
    assert_eq!(finished.code, Some((!differences.is_empty()).into()), "{finished:#?}");
    differences
}

fn names(site: &Site, release: &str) -> Vec<String> {
    let name = |difference: &Value| difference["name"].as_str().unwrap().to_owned();
    differences(site, release).iter().map(name).collect()
}

#[test]
fn an_unchanged_release_with_a_hash_set_passes_and_so_does_an_added_field() {
    let site = site_with_backup();
    assert_eq!(names(&site, "unchanged"), [""; 0]);
    assert_eq!(names(&site, "added-field"), [""; 0]);
}

#[test]
fn a_renamed_field_is_named_although_no_response_shows_it() {
    let site = site_with_backup();
    assert_eq!(names(&site, "renamed-field"), ["state.finished", "loaded.state.finished"]);
}

#[test]
fn a_command_that_the_old_program_cannot_decode_in_its_new_encoding_is_named() {
    let site = site_with_backup();
    let index = index_of(&site, &json!("Claim"));
    let rehearse = rehearse(&site, "renamed-command");
    site.expect(&rehearse, 1, &format!("commands: the old program cannot decode command {index} "));
}

#[test]
fn a_field_that_is_lost_when_a_snapshot_is_loaded_is_named_although_the_backup_has_no_snapshot() {
    let site = site_with_backup();
    site.expect("inspect backup --json", 0, r#""snapshot": 0"#);
    assert_eq!(names(&site, "unloaded-field"), ["loaded.state.finished"]);
}

#[test]
fn a_wrong_timer_is_named_although_its_leases_have_ended() {
    let site = site_with_backup();
    let differences = differences(&site, "wrong-timer");
    let deadlines = differences.iter().find(|difference| difference["name"] == "deadlines");
    let first_claim = index_of(&site, &json!("Claim"));
    let expected = format!("the next deadline first differs after entry {first_claim}");
    assert_eq!(deadlines.unwrap()["description"], expected);
}

#[test]
fn a_wrong_event_is_named_and_can_be_accepted() {
    let site = site_with_backup();
    let rehearse = rehearse(&site, "wrong-event");
    site.expect(&format!("{rehearse} --accept responses"), 1, "add: --accept state.events");
    site.expect(&format!("{rehearse} --accept state.events"), 0, "state.events (accepted)");
}

#[test]
fn the_first_command_with_another_response_is_named() {
    let site = site_with_backup();
    let index = index_of(&site, &json!({"Add": 3}));
    let rehearse = rehearse(&site, "wrong-response");
    site.expect(&rehearse, 1, &format!("responses: command {index} is the first"));
    site.expect(&format!("{rehearse} --before {index}"), 0, "The rehearsal has passed");
}

#[test]
fn a_backup_without_commands_and_a_program_that_fails_do_not_pass() {
    let site = Site::with_clients(1);
    let [_server] = site.start_service(example("work_queue"), [1], &[]);
    site.expect("-d 1 backup backup", 0, "written and verified");
    assert_eq!(names(&site, "unchanged"), ["no-commands"]);
    let unknown_option = format!("{} -- --relay", rehearse(&site, "unchanged"));
    site.expect(&unknown_option, 1, "failed while the old program replays the backup");
}

#[test]
fn a_compacted_backup_keeps_its_results_under_a_release_that_would_give_others() {
    let site = site_with_backup();
    build(&site, "wrong-response");
    std::os::unix::fs::symlink(example("work_queue"), site.path("original")).unwrap();
    site.expect("compact backup compacted --program wrong-response", 1, "has not applied");
    site.expect("compact backup compacted --program original", 0, "results of all commands");

    std::fs::rename(site.path("1"), site.path("old")).unwrap();
    site.expect("-d 1 restore compacted --config config.json --pid 1", 0, "Restored");
    let [server] = site.start_service(site.path("wrong-response"), [1], &[]);
    let state = query(&Value::Null).send(&server.url).ok();
    assert_eq!(state["finished"], json!(Vec::from_iter(0..20)));
}

/// Returns the index of the first command in the backup that equals this one.
fn index_of(site: &Site, command: &Value) -> String {
    let log = site.stdout("log backup");
    let mut lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let line = lines.find(|line| line["command"] == *command).unwrap();
    line["index"].as_str().unwrap().to_owned()
}
