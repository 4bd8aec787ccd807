//! Compares the metrics of a real node with the list in docs/operations/operating.md.

use std::collections::BTreeSet;
use std::fs;
use wukong_tests::support::monitor::{SAMPLE_METRICS, series, served_metrics};
use wukong_tests::workspace_root;

#[test]
fn metric_names_types_and_labels_match_docs() {
    let (docs, mut documented) =
        (fs::read_to_string(workspace_root().join("docs/operations/operating.md")).unwrap(), BTreeSet::new());
    let section = docs.split("\n## ").find(|section| section.starts_with("All metrics")).unwrap();
    for row in section.lines().filter(|line| line.starts_with('|')) {
        // Cell 2 is the metric type, cell 3 lists the labels, and cell 4 lists the metric names in backticks.
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for name in cells[4].split('`').skip(1).step_by(2) {
            let has_own_prefix = ["process_", "app_", "system_"].iter().any(|prefix| name.starts_with(prefix));
            let name = if has_own_prefix { name.to_owned() } else { format!("wukongim_{name}") };
            for (series, _) in series(&SAMPLE_METRICS).filter(|(series, _)| series.split('{').next() == Some(&name)) {
                let labels = series.split(['{', ',']).filter_map(|pair| Some(pair.split_once('=')?.0));
                assert_eq!(labels.collect::<Vec<_>>().join(", "), cells[3], "{series}");
            }
            documented.insert((name, cells[2]));
        }
    }
    let (undocumented, not_served) = (&served_metrics() - &documented, &documented - &served_metrics());
    assert!(
        undocumented.is_empty() && not_served.is_empty(),
        "docs/operations/operating.md is out of date; undocumented: {undocumented:?}; not served: {not_served:?}"
    );
}
