//! Generates docs/reference/metrics.md from the metrics of a real node, and checks their HELP texts.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use wukong_tests::support::monitor::{SAMPLE_METRICS, series, served_metrics};
use wukong_tests::workspace_root;

const INTRODUCTION: &str = "# Metrics

<!-- Generated from the HELP texts. Do not edit; run `UPDATE=1 cargo test --test e2e monitor::metric_docs`. -->

`GET /metrics` serves these metrics. A standalone node omits those of clusters and links between nodes. Counters reset
to 0 when the server starts. [Monitoring](../operations/monitoring.md) explains the latencies, queues and handlers. The
[glossary](glossary.md) defines terms such as shard, slot and feed.

| Name | Type | Labels | Description |
|---|---|---|---|
";

/// Returns the HELP text of each metric, by name.
fn help_texts() -> BTreeMap<&'static str, &'static str> {
    let lines = SAMPLE_METRICS.lines().filter_map(|line| line.strip_prefix("# HELP "));
    lines.map(|line| line.split_once(' ').unwrap_or((line, ""))).collect()
}

/// Returns the label names of the metric `name`, separated by commas.
fn labels(name: &str) -> String {
    let names = [name.to_owned(), format!("{name}_count")];
    let first = series(&SAMPLE_METRICS).find(|(series, _)| names.iter().any(|n| series.split('{').next() == Some(n)));
    let (first, _) = first.unwrap_or_else(|| panic!("{name} has no series; make SAMPLE_METRICS produce one"));
    first.split(['{', ',']).filter_map(|pair| Some(pair.split_once('=')?.0)).collect::<Vec<_>>().join(", ")
}

#[test]
fn metrics_page_is_up_to_date() {
    let (help, mut expected) = (help_texts(), INTRODUCTION.to_owned());
    for (name, kind) in served_metrics() {
        writeln!(expected, "| `{name}` | {kind} | {} | {} |", labels(&name), help[&*name]).unwrap();
    }
    let path = workspace_root().join("docs/reference/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    let actual = fs::read_to_string(&path).unwrap_or_default();
    assert!(actual == expected, "docs/reference/metrics.md is out of date: run this test with UPDATE=1");
}

#[test]
fn every_metric_has_its_own_name_and_help_text() {
    let mut names_by_help = BTreeMap::new();
    for (name, help) in help_texts() {
        assert!(help.ends_with('.'), "the HELP text of {name} must be a sentence: {help:?}");
        assert_eq!(names_by_help.insert(help, name), None, "{name} repeats the HELP text {help:?}");
    }
    assert_eq!(names_by_help.len(), SAMPLE_METRICS.matches("# TYPE ").count(), "two metrics have the same name");
}
