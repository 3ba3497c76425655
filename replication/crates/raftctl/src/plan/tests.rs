//! Each test edits the input for a healthy cluster of three servers, whose machines are named after
//! their pids, as in `10.0.0.1`.

use serde_json::{Value, json};

use super::decide;

const RELEASE: &str = "1111111111111111111111111111111111111111111111111111111111111111";
const NEXT_RELEASE: &str = "2222222222222222222222222222222222222222222222222222222222222222";

struct Site {
    servers: Vec<Value>,
    retired: Vec<Value>,
    variables: Vec<&'static str>,
}

impl Site {
    /// Server 2 leads.
    fn healthy() -> Self {
        let mut site = Self {
            servers: vec![member(1), member(2), member(3)],
            retired: vec![],
            variables: vec![],
        };
        site.survey(2)["server"]["role"] = json!("Leader");
        site
    }

    fn stopped() -> Self {
        let mut site = Self::healthy();
        for number in 1..=3 {
            site.stop(number);
        }
        site
    }

    /// Returns a line under `servers`, counted from 1.
    fn line(&mut self, number: usize) -> &mut Value {
        &mut self.servers[number - 1]
    }

    fn survey(&mut self, number: usize) -> &mut Value {
        &mut self.line(number)["survey"]
    }

    fn stop(&mut self, number: usize) {
        let survey = self.survey(number);
        survey["is_started"] = json!(false);
        survey["server"]["role"] = Value::Null;
        survey["server"]["list"] = Value::Null;
        survey["server"]["voters"] = json!([]);
    }

    fn leave_out(&mut self, number: usize) {
        *self.survey(number) = Value::Null;
    }

    fn decide(&self, request: &Value) -> anyhow::Result<Value> {
        // Ansible passes the output of a machine on as a string.
        let mut servers = self.servers.clone();
        for line in &mut servers {
            for output in ["survey", "log"] {
                if line[output].is_object() {
                    line[output] = line[output].to_string().into();
                }
            }
        }
        let input = json!({
            "request": request, "variables": self.variables,
            "servers": servers, "retired": self.retired,
        });
        decide(serde_json::from_value(input).unwrap())
    }

    #[track_caller]
    fn plan(&self, request: &Value) -> Value {
        self.decide(request).unwrap()
    }

    /// Returns the message of the refusal.
    #[track_caller]
    fn assert_refused(&self, request: &Value, reason: &str) -> String {
        let message = format!("{:#}", self.decide(request).unwrap_err());
        assert!(message.contains(reason), "{message}");
        message
    }
}

fn line(host: &str, pid: u32) -> Value {
    json!({"host": host, "url": format!("{host}:4001"), "pid": pid, "voter": true})
}

fn empty_machine(host: &str, pid: u32) -> Value {
    let mut line = line(host, pid);
    line["survey"] = json!({
        "release": "", "earlier_releases": "", "key": "",
        "has_identity": false, "is_held": false, "is_started": false, "server": null,
    });
    line
}

fn member(pid: u32) -> Value {
    let listed = |pid: u32| {
        let url = format!("tcp://10.0.0.{pid}:4001");
        json!({"url": url, "keys": [format!("key {pid}")], "voter": true})
    };
    let list = json!({"servers": {"1": listed(1), "2": listed(2), "3": listed(3)}});
    let mut line = line(&format!("10.0.0.{pid}"), pid);
    line["survey"] = json!({
        "release": RELEASE, "earlier_releases": "", "key": format!("key {pid}"),
        "has_identity": true, "is_held": false, "is_started": true,
        "server": {"pid": pid, "role": "Follower", "voters": [1, 2, 3], "list": list, "configured": list},
    });
    line
}

fn log(pid: u32, index: u64) -> Value {
    let members = [1, 2, 3].map(|pid| json!({"member_id": pid.to_string(), "voter": true}));
    json!({
        "pid": pid, "member_id": pid.to_string(), "cluster_id": "a", "members": members,
        "term": 1, "index": index, "time": "2026-01-01T00:00:00Z", "program": RELEASE,
    })
}

fn deploy() -> Value {
    json!({"deploy": {"release": RELEASE, "bootstrap": false, "downgrade": false, "prepare": true}})
}

fn deploy_with(option: &str, value: impl Into<Value>) -> Value {
    let mut request = deploy();
    request["deploy"][option] = value.into();
    request
}

fn rejoin(hosts: &[&str]) -> Value {
    deploy_with("rejoining", hosts)
}

fn restore() -> Value {
    json!({"restore": {"has_backup": false, "majority_lost": false}})
}

fn choose_log() -> Value {
    json!({"choose_log": restore()["restore"]})
}

#[test]
fn a_healthy_cluster_needs_no_step() {
    let plan = Site::healthy().plan(&deploy());
    let expected = json!({
        "guide": "10.0.0.1", "serving": ["10.0.0.1", "10.0.0.2", "10.0.0.3"],
        "new": [], "other_release": [], "replaced": [],
        "listed_keys": {"10.0.0.1": "key 1", "10.0.0.2": "key 2", "10.0.0.3": "key 3"},
        "bootstraps": false, "upgrades": false, "changes_members": false,
    });
    assert_eq!(plan, expected);
}

#[test]
fn every_playbook_refuses_swapped_pids_whether_the_servers_run_or_not() {
    for mut site in [Site::healthy(), Site::stopped()] {
        site.line(1)["pid"] = json!(2);
        site.line(2)["pid"] = json!(1);
        for request in [json!("backup"), deploy(), rejoin(&["10.0.0.1"]), restore()] {
            site.assert_refused(&request, "its data directory belongs to server 1");
        }
    }
}

#[test]
fn a_line_needs_its_own_pid_and_address_and_a_clear_role() {
    for (field, value, reason) in [
        ("pid", Value::Null, "a number as its `pid`"),
        ("pid", json!("three"), "a number as its `pid`"),
        ("pid", json!(1), "to both 10.0.0.1 and 10.0.0.3"),
        ("voter", json!("flase"), "must be true or false"),
        ("url", json!("10.0.0.3:"), "the line of 10.0.0.3"),
    ] {
        let mut site = Site::healthy();
        site.line(3)[field] = value;
        site.assert_refused(&deploy(), reason);
    }
    let mut site = Site::healthy();
    site.retired.push(line("10.0.0.3", 3));
    site.assert_refused(&deploy(), "under both");
}

#[test]
fn a_mistyped_address_is_refused_whether_a_machine_answers_there_or_not() {
    let reason = "the cluster knows it at tcp://10.0.0.3:4001";
    for mut site in [Site::healthy(), Site::stopped()] {
        for mistyped in [empty_machine("10.0.0.33", 3), line("10.0.0.33", 3)] {
            *site.line(3) = mistyped;
            site.assert_refused(&deploy(), reason);
        }
    }
    let mut site = Site::healthy();
    *site.line(3) = empty_machine("10.0.0.33", 3);
    site.assert_refused(&rejoin(&["10.0.0.33"]), reason);
    site.servers.pop();
    site.retired.push(line("10.0.0.33", 3));
    site.assert_refused(&deploy(), reason);
}

#[test]
fn one_outdated_file_does_not_keep_a_stopped_cluster_from_starting() {
    let mut site = Site::stopped();
    site.survey(1)["server"]["configured"]["servers"]["3"]["url"] = json!("tcp://old:4001");
    assert_eq!(site.plan(&deploy())["guide"], Value::Null);
}

#[test]
fn a_member_leaves_only_if_it_is_retired_and_its_successor_takes_part() {
    let mut site = Site::healthy();
    site.servers.pop();
    site.assert_refused(&deploy(), "inventory.yml lacks: server 3");
    site.retired.push(line("10.0.0.3", 3));
    assert_eq!(site.plan(&deploy())["changes_members"], true);
    site.servers.push(line("10.0.0.44", 4));
    site.assert_refused(&deploy(), "cannot replace a retired one");
    *site.line(3) = empty_machine("10.0.0.4", 4);
    assert_eq!(site.plan(&deploy())["new"], json!(["10.0.0.4"]));
}

#[test]
fn a_demotion_changes_the_members() {
    let mut site = Site::healthy();
    site.line(3)["voter"] = json!(false);
    assert_eq!(site.plan(&deploy())["changes_members"], true);
}

#[test]
fn a_server_with_an_unlisted_key_is_replaced_only_if_it_has_no_data_or_rejoins() {
    let mut site = Site::healthy();
    site.stop(3);
    site.survey(3)["key"] = json!("key");
    site.assert_refused(&deploy(), "run rejoin.yml -e server=10.0.0.3");
    assert_eq!(site.plan(&rejoin(&["10.0.0.3"]))["replaced"], json!(["10.0.0.3"]));
    site.survey(3)["server"]["role"] = json!("Joining");
    assert_eq!(site.plan(&deploy())["replaced"], json!(["10.0.0.3"]));
}

#[test]
fn a_retired_machine_can_rejoin_with_another_pid() {
    let mut site = Site::healthy();
    site.servers.push(member(4));
    site.stop(4);
    site.survey(4)["key"] = json!("");
    site.line(4)["pid"] = json!(5);
    site.assert_refused(&deploy(), "run rejoin.yml -e server=10.0.0.4");
    assert_eq!(site.plan(&rejoin(&["10.0.0.4"]))["new"], json!(["10.0.0.4"]));
}

#[test]
fn only_a_minority_of_named_and_present_machines_can_rejoin() {
    let mut site = Site::healthy();
    site.assert_refused(&rejoin(&[]), "needs a server");
    site.assert_refused(&rejoin(&["3"]), "has no machine 3");
    site.assert_refused(&rejoin(&["10.0.0.1", "10.0.0.2"]), "only a minority");
    assert_eq!(site.plan(&rejoin(&["10.0.0.1"]))["guide"], "10.0.0.2");
    site.leave_out(3);
    site.assert_refused(&rejoin(&["10.0.0.3"]), "takes no part");
    Site::stopped().assert_refused(&rejoin(&["10.0.0.3"]), "has a leader");
}

#[test]
fn learners_do_not_turn_most_voters_into_a_minority() {
    let mut site = Site::healthy();
    let learner = json!({"url": "tcp://10.0.0.4:4001", "keys": ["key 4"], "voter": false});
    for number in 1..=3 {
        site.survey(number)["server"]["list"]["servers"]["4"] = learner.clone();
    }
    // The inventory promotes the learner, which has no vote yet.
    site.servers.push(line("10.0.0.4", 4));
    site.assert_refused(&rejoin(&["10.0.0.1", "10.0.0.2"]), "only a minority");
}

#[test]
fn a_machine_that_claims_to_be_the_whole_cluster_gets_no_healthy_majority_emptied() {
    let mut site = Site::healthy();
    let servers = &mut site.survey(3)["server"]["list"]["servers"];
    *servers = json!({"3": servers["3"]});
    site.assert_refused(&rejoin(&["10.0.0.1", "10.0.0.2"]), "disagree");

    site.stop(1);
    site.stop(2);
    let advice = site.assert_refused(&deploy(), "most of the voters");
    assert!(!advice.contains("rejoin"), "{advice}");
    site.assert_refused(&rejoin(&["10.0.0.1", "10.0.0.2"]), "only a minority");
}

#[test]
fn a_rejoin_rolls_a_minority_back_but_begins_no_upgrade() {
    let mut site = Site::healthy();
    site.survey(1)["release"] = json!(NEXT_RELEASE);
    site.survey(1)["earlier_releases"] = json!(RELEASE);
    site.assert_refused(&deploy(), "10.0.0.1 runs a later release");
    site.assert_refused(&rejoin(&["10.0.0.2"]), "10.0.0.1 runs a later release");
    assert_eq!(site.plan(&deploy_with("downgrade", true))["other_release"], json!(["10.0.0.1"]));

    let mut request = rejoin(&["10.0.0.1"]);
    assert_eq!(site.plan(&request)["other_release"], json!([]));
    request["deploy"]["release"] = json!(NEXT_RELEASE);
    site.assert_refused(&request, "upgrade afterwards");
}

#[test]
fn an_upgrade_is_prepared_once_and_only_with_all_machines_on_one_release() {
    let mut upgrade = deploy_with("release", NEXT_RELEASE);
    let mut site = Site::healthy();
    assert_eq!(site.plan(&upgrade)["upgrades"], true);
    site.survey(1)["release"] = json!(NEXT_RELEASE);
    assert_eq!(site.plan(&upgrade)["upgrades"], false);
    site.assert_refused(&deploy_with("release", "3".repeat(64)), "run different releases");
    site.leave_out(1);
    site.assert_refused(&upgrade, "an upgrade needs all machines");
    upgrade["deploy"]["prepare"] = json!(false);
    assert_eq!(site.plan(&upgrade)["other_release"], json!(["10.0.0.2", "10.0.0.3"]));
}

#[test]
fn a_bootstrap_is_advised_and_allowed_only_if_all_machines_have_answered() {
    let servers = vec![empty_machine("10.0.0.1", 1), empty_machine("10.0.0.2", 2)];
    let mut site = Site { servers, retired: vec![], variables: vec![] };
    let bootstrap = deploy_with("bootstrap", true);
    site.assert_refused(&deploy(), "-e bootstrap=true");
    assert_eq!(site.plan(&bootstrap)["bootstraps"], true);

    site.leave_out(1);
    let advice = site.assert_refused(&deploy(), "leave out --limit");
    assert!(!advice.contains("bootstrap") && !advice.contains("restore"), "{advice}");
    site.assert_refused(&bootstrap, "a new cluster needs all machines");
    assert_eq!(Site::healthy().plan(&bootstrap)["bootstraps"], false);
}

#[test]
fn a_deployment_stops_at_an_unfinished_restore() {
    let mut site = Site::stopped();
    site.survey(2)["is_held"] = json!(true);
    site.assert_refused(&deploy(), "a restore has stopped the server on 10.0.0.2");
}

#[test]
fn a_machine_of_another_cluster_is_neither_deployed_nor_restored() {
    let mut site = Site::healthy();
    site.survey(3)["server"]["list"]["servers"]["1"]["keys"] = json!(["another key"]);
    site.assert_refused(&deploy(), "10.0.0.1 and 10.0.0.3 disagree");
    site.assert_refused(&restore(), "10.0.0.1 and 10.0.0.3 disagree");
}

#[test]
fn a_restore_is_tried_on_the_leader_with_the_release_of_most_servers() {
    let mut site = Site::healthy();
    site.survey(2)["release"] = json!(NEXT_RELEASE);
    site.stop(3);
    let expected = json!({
        "serving": ["10.0.0.1", "10.0.0.2"], "leader": "10.0.0.2", "voter": "10.0.0.2",
        "started": ["10.0.0.1", "10.0.0.2"], "held": [], "outsiders": [], "changes": [],
        "program": NEXT_RELEASE, "prevailing_program": RELEASE,
    });
    assert_eq!(site.plan(&restore()), expected);
    site.line(2)["voter"] = json!(false);
    assert_eq!(site.plan(&restore())["voter"], "10.0.0.1");
    assert_eq!(Site::stopped().plan(&restore())["leader"], Value::Null);
}

#[test]
fn a_restore_names_the_servers_that_move_join_or_leave() {
    let mut site = Site::healthy();
    site.line(1)["url"] = json!("10.0.1.1:4001");
    site.leave_out(3);
    site.servers.push(empty_machine("10.0.0.4", 4));
    let expected = json!([
        "Server 1 MOVES from tcp://10.0.0.1:4001 to tcp://10.0.1.1:4001.",
        "Server 4 at tcp://10.0.0.4:4001 is new.",
        "Server 3 at tcp://10.0.0.3:4001 is LEFT OUT.",
    ]);
    assert_eq!(site.plan(&restore())["changes"], expected);
}

#[test]
fn a_restore_names_each_address_at_which_it_cannot_stop_a_server() {
    let request = json!({"restore": {"has_backup": true, "majority_lost": false}});
    let address = |host: &str| json!({"host": host, "port": 4001});
    for mut site in [Site::healthy(), Site::stopped()] {
        // Server 1 moves with its data, 2 gets a new machine, and the line of 3 is missing.
        site.line(1)["url"] = json!("10.0.1.1:4001");
        *site.line(2) = empty_machine("10.0.0.22", 2);
        site.servers.pop();
        site.retired.push(line("10.0.0.4", 4));
        let expected = ["10.0.0.2", "10.0.0.3", "10.0.0.4"].map(address);
        assert_eq!(site.plan(&request)["outsiders"], json!(expected));
    }
}

#[test]
fn a_restore_needs_most_machines_and_the_data_of_most_voters() {
    let mut site = Site::healthy();
    *site.line(1) = empty_machine("10.0.0.11", 1);
    *site.line(3) = empty_machine("10.0.0.33", 3);
    site.assert_refused(&restore(), "only 1 of 3 voters");
    site.plan(&json!({"restore": {"has_backup": true, "majority_lost": false}}));
    site.plan(&json!({"restore": {"has_backup": false, "majority_lost": true}}));
    site.leave_out(1);
    site.leave_out(3);
    site.assert_refused(&restore(), "needs most machines");
}

#[test]
fn the_best_log_of_a_majority_is_chosen_and_the_leader_wins_a_tie() {
    let mut site = Site::healthy();
    site.assert_refused(&choose_log(), "none of the machines has a log");
    site.line(2)["log"] = log(2, 10);
    site.assert_refused(&choose_log(), "only 1 of 3 voters");
    site.line(3)["log"] = log(3, 10);
    assert_eq!(site.plan(&choose_log())["best"], "10.0.0.2");
    site.line(3)["log"] = log(3, 11);
    assert_eq!(site.plan(&choose_log())["best"], "10.0.0.3");
}

#[test]
fn a_machine_can_neither_name_a_path_nor_answer_for_another() {
    let reason = "the answer of 10.0.0.1 makes no sense";
    let mut site = Site::healthy();
    site.survey(1)["release"] = json!("../../bin/sh");
    site.assert_refused(&restore(), reason);

    let mut site = Site::healthy();
    site.line(1)["log"] = log(1, 10);
    site.line(1)["log"]["program"] = json!("../../bin/sh");
    site.assert_refused(&choose_log(), reason);
    site.line(1)["log"] = format!("{}{}", log(1, 10), log(2, 10)).into();
    site.assert_refused(&choose_log(), reason);
}

#[test]
fn an_unknown_variable_is_refused_only_if_it_resembles_a_known_one() {
    let mut site = Site::healthy();
    site.variables = vec!["before", "service", "saved_as", "backup_bucket", "time_server"];
    site.plan(&restore());

    for typo in ["befor", "beforre", "bifore", "befroe", "BEFORE"] {
        site.variables = vec![typo];
        site.assert_refused(&restore(), &format!("`{typo}` looks like a typo of `before`"));
    }
}

#[test]
fn only_a_backup_ignores_the_options_of_a_rejoin_or_a_restore() {
    let mut site = Site::healthy();
    site.variables = vec!["server"];
    site.plan(&json!("backup"));
    site.plan(&rejoin(&["10.0.0.3"]));
    site.assert_refused(&deploy(), "an option of rejoin.yml");
    site.assert_refused(&restore(), "an option of rejoin.yml");

    site.variables = vec!["backup"];
    site.assert_refused(&deploy(), "an option of restore.yml");
    site.assert_refused(&rejoin(&["10.0.0.3"]), "an option of restore.yml");
}
