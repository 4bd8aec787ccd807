//! The metrics of a real node against the list in docs/operating.md.

use std::collections::BTreeSet;
use std::fs;
use wukong_tests::support::monitor::{PAGE, series, served};
use wukong_tests::workspace_root;

#[test]
fn names_types_and_labels_are_those_of_the_manual() {
    let (manual, mut listed) =
        (fs::read_to_string(workspace_root().join("docs/operating.md")).unwrap(), BTreeSet::new());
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
