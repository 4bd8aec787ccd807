//! Alert rules and the dashboard refer to metrics by name. If such a name is out of date, the rule or panel silently
//! stops working. These tests compare the names with the metrics of a real node.

use serde_json::Value;
use std::fs;
use wukong_tests::support::monitor::{SAMPLE_METRICS, list, series};
use wukong_tests::workspace_root;

/// PromQL keywords that are followed by a list of label names.
const LABEL_LIST_KEYWORDS: [&str; 4] = ["by", "without", "on", "ignoring"];
/// Words that look like metric names but do not come from the server: operators, and the `up` metric of Prometheus.
const BUILT_IN_WORDS: [&str; 5] = ["and", "or", "unless", "offset", "up"];

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the selectors of a PromQL expression, each as its metric name and the label matchers between its braces.
fn selectors(expr: &str) -> Vec<(&str, &str)> {
    let (mut rest, mut found) = (expr, Vec::new());
    while let Some(start) = rest.find(|c: char| is_word_char(c) || c == '[') {
        rest = &rest[start..];
        if rest.starts_with('[') {
            rest = rest.split_once(']').expect("a closing bracket").1;
            continue;
        }
        let (word, tail) = rest.split_at(rest.find(|c: char| !is_word_char(c)).unwrap_or(rest.len()));
        rest = tail.trim_start();
        let is_function = ["(", "by ", "without "].iter().any(|next| rest.starts_with(*next));
        let is_number = word.starts_with(|c: char| c.is_ascii_digit());
        if LABEL_LIST_KEYWORDS.contains(&word) {
            rest = rest.split_once(')').expect("a closing parenthesis").1;
        } else if !is_function && !is_number && !BUILT_IN_WORDS.contains(&word) {
            let braces = rest.strip_prefix('{').map(|inner| inner.split_once('}').expect("a closing brace"));
            let (matchers, tail) = braces.unwrap_or(("", rest));
            found.push((word, matchers));
            rest = tail;
        }
    }
    found
}

/// Returns `true` if a real node serves the metric `name` with labels that satisfy every `label="value"` in `matchers`.
/// Other kinds of matchers are ignored.
fn is_served(name: &str, matchers: &str) -> bool {
    let labels: Vec<&str> = matchers.split(',').map(str::trim).filter(|m| m.contains("=\"")).collect();
    series(&SAMPLE_METRICS)
        .any(|(served, _)| served.split('{').next() == Some(name) && labels.iter().all(|label| served.contains(*label)))
}

fn assert_selects_served_metrics(file: &str, expr: &str) {
    let found = selectors(expr);
    assert!(!found.is_empty(), "{file}: no metric in `{expr}`");
    for (name, matchers) in found {
        assert!(is_served(name, matchers), "{file}: the server does not serve {name}{{{matchers}}}, used in `{expr}`");
    }
}

#[test]
fn alerts_use_only_served_metrics() {
    let file = "packaging/alerts.yml";
    let rules = fs::read_to_string(workspace_root().join(file)).unwrap();
    let exprs: Vec<&str> = rules.lines().filter_map(|line| line.trim_start().strip_prefix("expr: ")).collect();
    assert!(!exprs.is_empty());
    assert_eq!(exprs.len(), rules.matches("- alert: ").count(), "each alert needs a one-line `expr`");
    for expr in exprs {
        assert_selects_served_metrics(file, expr);
    }
}

#[test]
fn dashboard_uses_only_served_metrics() {
    let file = "packaging/grafana.json";
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(workspace_root().join(file)).unwrap()).unwrap();
    let targets: Vec<&Value> = list(&dashboard["panels"]).iter().flat_map(|panel| list(&panel["targets"])).collect();
    assert!(targets.len() > 20);
    for target in targets {
        assert_selects_served_metrics(file, target["expr"].as_str().unwrap());
    }
    for variable in list(&dashboard["templating"]["list"]).iter().filter(|variable| variable["type"] == "query") {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
        assert_selects_served_metrics(file, arguments.rsplit_once(',').unwrap().0);
    }
}

#[test]
fn unknown_metrics_and_label_values_are_detected() {
    let expr = r#"up == 0 and on (job) sum by (le) (rate(a_total{reason="X"}[5m])) / misspelled > 0.8"#;
    assert_eq!(selectors(expr), [("a_total", r#"reason="X""#), ("misspelled", "")]);
    assert!(is_served("wukongim_sends_refused_total", r#"reason="SystemError",instance=~"$instance""#));
    assert!(!is_served("wukongim_sends_refused_total", r#"reason="NoSuchReason""#));
    // The name of a counter needs the suffix `_total`. The name of a histogram needs a suffix such as `_count`.
    assert!(!is_served("wukongim_sends", "") && !is_served("wukongim_sendack_seconds", ""));
}
