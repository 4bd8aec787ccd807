//! The page of a real node against the list in docs/operating.md, and through `promtool` against the board and the alert rules.

use super::world::{PATIENCE, Sink, connect, group, options, say, series, take};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::{Cluster, TempDir, wait_for};
use wukong_tests::workspace_root;

/// `/metrics` of a node that has done a little of everything.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let back_end = Sink::start(200);
    let cluster = Cluster::start(&options().env("WK_WEBHOOK_HTTPADDR", &back_end.url));
    let node = &cluster.nodes[0];
    group(node, json!(["ann", "bob"]));
    let mut bob = connect(node, "bob");
    say(&mut connect(node, "ann"), "n");
    take(&mut bob);
    assert!(Connection::connect(&node.tcp(), &Login::new(&"x".repeat(200))).is_err());
    // A part that is slow to answer is left out.
    let parts = ["wukongim_recv_seconds", "wukongim_feed_calls", "wukongim_cluster_nodes", "wukongim_data_bytes"];
    wait_for("a whole page", PATIENCE, || {
        Some(node.api().get("/metrics").body).filter(|page| parts.iter().all(|part| page.contains(part)))
    })
});

fn read(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).unwrap()
}

/// Names with their types.
fn served() -> BTreeSet<(String, &'static str)> {
    let types = PAGE.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    types.map(|(name, kind)| (name.to_owned(), kind)).collect()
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
fn names_types_and_labels_are_those_of_the_manual() {
    let (manual, mut listed) = (read("docs/operating.md"), BTreeSet::new());
    let section = manual.split("\n## ").find(|section| section.starts_with("All metrics")).unwrap();
    for row in section.lines().filter(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for name in cells[4].split('`').skip(1).step_by(2) {
            let foreign = ["process_", "app_", "system_"].iter().any(|prefix| name.starts_with(prefix));
            let name = if foreign { name.to_owned() } else { format!("wukongim_{name}") };
            for (series, _) in series(&PAGE).filter(|(series, _)| series.split('{').next() == Some(&name)) {
                let labels = series.split(['{', ',']).filter_map(|pair| Some(pair.split_once('=')?.0));
                assert_eq!(labels.collect::<Vec<_>>().join(", "), cells[3], "{series}");
            }
            listed.insert((name, cells[2]));
        }
    }
    let (unlisted, unserved) = (&served() - &listed, &listed - &served());
    assert!(
        unlisted.is_empty() && unserved.is_empty(),
        "docs/operating.md lacks {unlisted:?}, and wrongly has {unserved:?}"
    );
}

#[test]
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
fn each_alert_fires_and_names_what_is_served() {
    let (rules, tests) = (read("packaging/alerts.yml"), read("tests/monitor/alerts.yml"));
    passes(&workspace_root().join("tests/monitor/alerts.yml"));
    let served = served();
    for word in rules.split(|c: char| !c.is_alphanumeric() && c != '_') {
        if word.starts_with("WuKongIM") {
            assert!(tests.contains(&format!("\"{word}\"")), "no test makes {word} fire");
        } else if word.starts_with("wukongim_") || word.starts_with("process_") {
            assert!(served.iter().any(|(name, _)| name == word.trim_end_matches("_bucket")), "{word} is not served");
        }
    }
}
