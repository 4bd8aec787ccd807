//! Uses `promtool` to check the metrics of a real node, the Grafana dashboard and the alert rules. Also runs Prometheus
//! with the packaged configuration.

use crate::programs::{Daemon, addr, locate, packaged};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use wukong_tests::support::monitor::{SAMPLE_METRICS, series};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, Cluster, Options, TempDir, wait_until};
use wukong_tests::workspace_root;

fn read_workspace_file(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap()
}

/// Returns a command that runs `promtool`. `scripts/promtool.sh` provides the binary and prints its path.
fn promtool() -> Command {
    Command::new(locate("promtool.sh", &[]))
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
fn every_alert_fires_only_for_unhealthy_instance() {
    let (rules, tests) =
        (read_workspace_file("packaging/alerts.yml"), read_workspace_file("tests/external/prometheus/alerts.yml"));
    assert_rule_tests_pass(&workspace_root().join("tests/external/prometheus/alerts.yml"));
    // A case expects exactly one sample, so it also shows that the alert does not fire for the healthy instance.
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let case = tests.split("- interval:").find(|case| case.contains(&format!("alertname=\"{alert}\"")));
        let case = case.unwrap_or_else(|| panic!("the alert {alert} has no test"));
        assert!(case.contains("instance=\"healthy\""), "the test of {alert} has no healthy instance");
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_scrapes_every_node_with_metrics_token() {
    let cluster = Cluster::start(&Options::default().env("WK_MANAGERTOKEN", "boss").env("WK_METRICSTOKEN", "scraper"));
    let (dir, port) = (TempDir::new(), Port::claim());
    let targets = (1..).zip(&cluster.nodes).map(|(n, node)| (format!("10.0.0.{n}:5001"), node.http()));
    let replacements: Vec<_> = targets.chain([("15s".to_owned(), "2s".to_owned())]).collect();
    let rules = packaged("alerts.yml", &[]);
    fs::write(dir.path().join("prometheus.yml"), packaged("prometheus.yml", &replacements)).unwrap();
    fs::write(dir.path().join("alerts.yml"), &rules).unwrap();
    fs::write(dir.path().join("wukongim-token"), "scraper\n").unwrap();
    let mut command = Command::new(locate("debian.sh", &["prometheus", "usr/bin/prometheus"]));
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address", &addr(&port)]);
    let _prometheus = Daemon::start(&mut command, dir.path(), &port);
    let get = |path: &str| Api::new(&addr(&port)).get(&format!("/api/v1/{path}")).body;
    wait_until("the metrics of three nodes", || get("query?query=count(wukongim_build_info)").contains(",\"3\"]"));
    wait_until("all rules to be evaluated without an error", || {
        get("rules").matches("\"health\":\"ok\"").count() == rules.matches("- alert: ").count()
    });
}
