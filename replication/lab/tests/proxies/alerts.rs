//! Prometheus scrapes the servers, and evaluates the rules of the documentation.

use harness::{Process, Site, poll};
use replication_lab::http::agent;
use serde_json::{Value, json};

use crate::deployment::Deployment;

const PROMETHEUS: &str = "127.0.0.1:9090";

const PAGE: &str = include_str!("../../../docs/operating/monitoring.md");

const RULES_OF_THE_CONNECTIONS: [&str; 3] = [
    include_str!("../../../../docs/alerts/servers.yaml"),
    include_str!("../../../../docs/alerts/peers.yaml"),
    include_str!("../../../../docs/alerts/culprit.yaml"),
];

/// Stands in for the node_exporter of a machine whose scheduled backups succeed.
const RECENT_BACKUP: &str = "
groups:
  - name: backups
    rules:
      - record: raft_backup_timestamp_seconds
        expr: vector(time())
";

#[test]
fn healthy_servers_raise_no_alert_and_killing_all_of_them_does() {
    Deployment::run(|deployment| {
        let _prometheus = start_prometheus(deployment.servers.site());
        poll("the first scrapes", || evaluate("raft_service_connections"), |it| it.len() == 3);
        poll("the rules to know the job", || evaluate("raft_cluster:job"), |it| it.len() == 1);
        poll("all rules to be evaluated", unhealthy_rules, Vec::is_empty);
        poll("all alerts to end", || evaluate("ALERTS"), Vec::is_empty);

        deployment.servers.kill_all().unwrap();
        let alert = "ALERTS{alertname='RaftClusterAllServersDown', alertstate='firing'}";
        poll("the alert", || evaluate(alert), |series| series.len() == 1);
    });
}

fn start_prometheus(site: &Site) -> Process {
    let mut rule_files = vec![site.write("backup.yaml", RECENT_BACKUP)];
    let blocks = PAGE.split("```yaml\n").skip(1).map(|block| block.split_once("```").unwrap().0);
    let on_page = blocks.filter(|code| code.starts_with("groups:"));
    for code in on_page.chain(RULES_OF_THE_CONNECTIONS) {
        // The test `rules` checks the real delays, in virtual time.
        let rules = code.replace("for: 1m", "for: 5s");
        rule_files.push(site.write(&format!("rules-{}.yaml", rule_files.len()), rules));
    }
    let targets = [1, 2, 3].map(|pid| format!("10.0.0.{pid}:9101"));
    let config = json!({
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": rule_files,
        "scrape_configs": [{"job_name": "bookings", "static_configs": [{"targets": targets}]}],
    });
    site.write("prometheus.yaml", config.to_string());
    let mut command = site.command("prometheus");
    command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb"]);
    let prometheus = Process::spawn(command.args(["--web.listen-address", PROMETHEUS]));
    prometheus.stderr.until("Server is ready to receive web requests");
    prometheus
}

/// Returns the series that an expression currently yields.
fn evaluate(expression: &str) -> Vec<Value> {
    let data = call("query", &[("query", expression)]);
    data["result"].as_array().unwrap().clone()
}

/// Returns the rules whose evaluation failed, or is still pending.
fn unhealthy_rules() -> Vec<Value> {
    let data = call("rules", &[]);
    let groups = data["groups"].as_array().unwrap();
    let rules = groups.iter().flat_map(|group| group["rules"].as_array().unwrap());
    rules.filter(|rule| rule["health"] != "ok").cloned().collect()
}

fn call(endpoint: &str, parameters: &[(&str, &str)]) -> Value {
    let request = agent().get(format!("http://{PROMETHEUS}/api/v1/{endpoint}"));
    let mut response = request.query_pairs(parameters.iter().copied()).call().unwrap();
    let mut body: Value = serde_json::from_reader(response.body_mut().as_reader()).unwrap();
    body["data"].take()
}
