//! Tests the rules for Prometheus and the dashboards of the documentation with `promtool`.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};

/// Series in the notation of `promtool`, each followed by `: ` and its values. There is one value
/// per minute, so `1x20` is a constant, and `0+60x20` grows by one per second. A series belongs to
/// the job `shop` and the instance `a`, unless it names others.
pub type Situation = &'static [&'static str];

/// The time at which the alerts are checked.
const END: &str = "20m";

/// A fault for which an alert fires, and a similar situation that is harmless.
pub struct Case {
    /// The name of the alert.
    pub alert: &'static str,
    /// The fault.
    pub fires: Situation,
    /// The harmless situation.
    pub quiet: Situation,
}

/// The rules in the YAML blocks of a page, or in files of their own.
pub struct Rules {
    page: &'static str,
    files: &'static [&'static str],
}

impl Rules {
    /// Takes the text of a page.
    pub const fn on_page(page: &'static str) -> Self {
        Self { page, files: &[] }
    }

    /// Takes the texts of rule files, each of which counts as a block.
    pub const fn in_files(files: &'static [&'static str]) -> Self {
        Self { page: "", files }
    }

    /// Asserts that each block is valid by itself.
    pub fn assert_valid(&self) {
        for block in self.blocks() {
            run("check rules file", &[("file", block)]);
        }
    }

    /// Asserts that the cases name all alerts, and no others. This needs no `promtool`.
    pub fn assert_each_alert_has_a_case<'a>(&self, cases: impl Iterator<Item = &'a Case>) {
        let lines = self.blocks().flat_map(str::lines);
        let documented: BTreeSet<_> =
            lines.filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
        let tested: BTreeSet<_> = cases.map(|case| case.alert).collect();
        assert_eq!(documented, tested);
    }

    /// Asserts that the alert of each case fires for its fault.
    pub fn assert_alerts_fire<'a>(&self, cases: impl Iterator<Item = &'a Case>) {
        let firing = [json!({"labels": "{job='shop'}", "value": 1})];
        let tests: Vec<_> =
            cases.map(|case| alert_test(case.alert, case.fires, END, &firing)).collect();
        self.test("1m", &tests);
    }

    /// Asserts that the alert of each case stays quiet in its harmless situation.
    pub fn assert_alerts_stay_quiet<'a>(&self, cases: impl Iterator<Item = &'a Case>) {
        let tests: Vec<_> =
            cases.map(|case| alert_test(case.alert, case.quiet, END, &[])).collect();
        self.test("1m", &tests);
    }

    /// Runs unit tests of `promtool` with all rules, which are evaluated at this interval.
    pub fn test(&self, interval: &str, tests: &[Value]) {
        let mut all_rules = "groups:\n".to_owned();
        for block in self.blocks() {
            let (_comments, groups) = block.split_once("groups:\n").unwrap();
            all_rules += groups;
        }
        let file =
            json!({"rule_files": ["rules"], "evaluation_interval": interval, "tests": tests});
        run("test rules tests", &[("rules", &all_rules), ("tests", &file.to_string())]);
    }

    fn blocks(&self) -> impl Iterator<Item = &'static str> {
        let on_page = self.page.split("```yaml\n").skip(1).map(|block| {
            let (rules, _) = block.split_once("```").unwrap();
            rules
        });
        on_page.chain(self.files.iter().copied())
    }
}

/// Asserts that all expressions in the JSON of a Grafana dashboard are valid.
pub fn assert_valid_dashboard(dashboard: &str) {
    let dashboard: Value = serde_json::from_str(dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let rule = |(number, target): (usize, &Value)| {
        // Grafana replaces this variable. The others are in strings, where any text is valid.
        let expression = target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        json!({"record": format!("target:{number}"), "expr": expression})
    };
    let rules: Vec<_> = targets.enumerate().map(rule).collect();
    assert!(!rules.is_empty());
    let file = json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string();
    run("check rules file", &[("file", &file)]);
}

/// Returns a test for `promtool` that expects the jobs for which an alert fires.
pub fn alert_test(alert: &str, situation: Situation, time: &str, expected: &[Value]) -> Value {
    let input: Vec<_> = situation.iter().copied().map(input_series).collect();
    json!({
        "interval": "1m",
        "input_series": input,
        "promql_expr_test": [{
            "expr": format!("group by (job) (ALERTS{{alertname='{alert}',alertstate='firing'}})"),
            "eval_time": time,
            "exp_samples": expected,
        }],
    })
}

fn input_series(line: &str) -> Value {
    let (series, values) = line.split_once(": ").unwrap();
    let mut series = series.to_owned();
    for (label, default) in [("job=", "shop"), ("instance=", "a")] {
        if !series.contains(label) {
            series = series.replace('{', &format!("{{{label}'{default}',"));
        }
    }
    json!({"series": series, "values": values})
}

/// Runs `promtool` in a directory with these files, and asserts that it succeeds.
pub fn run(arguments: &str, files: &[(&str, &str)]) {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("promtool {arguments}")).current_dir(&directory);
    let output = shell.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "`promtool {arguments}` failed: {stdout}{stderr}");
}
