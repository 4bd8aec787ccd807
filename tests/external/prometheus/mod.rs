//! The page of a real node through `promtool` against the board and the alert rules.

use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::support::TempDir;
use wukong_tests::support::monitor::{PAGE, series, served};
use wukong_tests::workspace_root;

fn read(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap()
}

fn promtool() -> Command {
    let found = Command::new(workspace_root().join("scripts/promtool.sh")).stderr(Stdio::inherit()).output().unwrap();
    assert!(found.status.success(), "scripts/promtool.sh failed");
    Command::new(String::from_utf8(found.stdout).unwrap().trim())
}

fn passes(tests: &Path) {
    let out = promtool().args(["test", "rules"]).arg(tests).output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&[out.stdout, out.stderr].concat()));
}

#[test]
#[ignore = "needs promtool"]
fn prometheus_reads_the_page() {
    let folder = TempDir::new();
    let path = folder.path().join("page");
    fs::write(&path, &*PAGE).unwrap();
    let out = promtool().args(["check", "metrics"]).stdin(File::open(path).unwrap()).output().unwrap();
    let said = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
    // The one remark is about the unit of a name that the reference chose.
    assert!(said.trim().lines().count() == 1 && said.starts_with("app_message_latency_milliseconds"), "{said}");
}

#[test]
#[ignore = "needs promtool"]
fn each_query_of_the_board_finds_a_number() {
    let board: Value = serde_json::from_str(&read("packaging/grafana.json")).unwrap();
    let targets = board["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let test = |target: &Value| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "5m").replace("$instance", ".*");
        json!({"expr": format!("group(({query}) >= 0)"), "eval_time": "1m", "exp_samples": [{"labels": "{}", "value": 1}]})
    };
    let tests: Vec<Value> = targets.map(test).collect();
    assert!(tests.len() > 20);
    let input: Value =
        series(&PAGE).map(|(series, value)| json!({"series": series, "values": format!("0 {value}")})).collect();
    let folder = TempDir::new();
    let path = folder.path().join("board.yml");
    fs::write(
        &path,
        json!({"tests": [{"interval": "1m", "input_series": input, "promql_expr_test": tests}]}).to_string(),
    )
    .unwrap();
    passes(&path);
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_and_names_what_is_served() {
    let (rules, tests) = (read("packaging/alerts.yml"), read("tests/external/prometheus/alerts.yml"));
    passes(&workspace_root().join("tests/external/prometheus/alerts.yml"));
    let served = served();
    for word in rules.split(|c: char| !c.is_alphanumeric() && c != '_') {
        if word.starts_with("WuKongIM") {
            assert!(tests.contains(&format!("\"{word}\"")), "no test makes {word} fire");
        } else if word.starts_with("wukongim_") || word.starts_with("process_") {
            assert!(served.iter().any(|(name, _)| name == word.trim_end_matches("_bucket")), "{word} is not served");
        }
    }
}
