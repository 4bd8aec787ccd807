//! Uses `promtool` to check the metrics of a real node, the Grafana dashboard and the alert rules.

use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::support::TempDir;
use wukong_tests::support::monitor::{SAMPLE_METRICS, series};
use wukong_tests::workspace_root;

fn read_workspace_file(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap()
}

/// Returns a command that runs `promtool`. `scripts/promtool.sh` provides the binary and prints its path.
fn promtool() -> Command {
    let output = Command::new(workspace_root().join("scripts/promtool.sh")).stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "scripts/promtool.sh failed");
    Command::new(String::from_utf8(output.stdout).unwrap().trim())
}

fn assert_rule_tests_pass(tests: &Path) {
    let out = promtool().args(["test", "rules"]).arg(tests).output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&[out.stdout, out.stderr].concat()));
}

#[test]
#[ignore = "needs promtool"]
fn metrics_pass_promtool_check() {
    let dir = TempDir::new();
    let path = dir.path().join("metrics");
    fs::write(&path, &*SAMPLE_METRICS).unwrap();
    let out = promtool().args(["check", "metrics"]).stdin(File::open(path).unwrap()).output().unwrap();
    let output = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
    // Exactly one warning is expected: the unit of `app_message_latency_milliseconds` is not seconds. That metric keeps
    // its name for compatibility with upstream.
    assert!(output.trim().lines().count() == 1 && output.starts_with("app_message_latency_milliseconds"), "{output}");
}

#[test]
#[ignore = "needs promtool"]
fn every_dashboard_query_returns_value() {
    let dashboard: Value = serde_json::from_str(&read_workspace_file("packaging/grafana.json")).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let test = |target: &Value| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "5m").replace("$instance", ".*");
        let expr = format!("group(({query}) >= 0)");
        json!({"expr": expr, "eval_time": "1m", "exp_samples": [{"labels": "{}", "value": 1}]})
    };
    let tests: Vec<Value> = targets.map(test).collect();
    assert!(tests.len() > 20);
    let input: Value = series(&SAMPLE_METRICS)
        .map(|(series, value)| json!({"series": series, "values": format!("0 {value}")}))
        .collect();
    let dir = TempDir::new();
    let path = dir.path().join("dashboard.yml");
    fs::write(
        &path,
        json!({"tests": [{"interval": "1m", "input_series": input, "promql_expr_test": tests}]}).to_string(),
    )
    .unwrap();
    assert_rule_tests_pass(&path);
}

#[test]
#[ignore = "needs promtool"]
fn every_alert_fires() {
    let (rules, tests) =
        (read_workspace_file("packaging/alerts.yml"), read_workspace_file("tests/external/prometheus/alerts.yml"));
    assert_rule_tests_pass(&workspace_root().join("tests/external/prometheus/alerts.yml"));
    for word in rules.split(|c: char| !c.is_alphanumeric() && c != '_') {
        if word.starts_with("WuKongIM") {
            assert!(tests.contains(&format!("\"{word}\"")), "the alert {word} has no test");
        }
    }
}
