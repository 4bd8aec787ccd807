//! Checks that docs/internals/guarantees.md matches the specification, the error codes and the oracles.

use super::ALL;
use std::path::{Path, PathBuf};
use wukong_proto::ReasonCode;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("failed to read {path}: {e}"))
}

/// One row of the table.
struct Row {
    /// The comma-separated names in the first column.
    names: Vec<String>,
    /// The oracles and paths in the last column.
    checks: Vec<String>,
}

fn rows() -> Vec<Row> {
    let page = read("docs/internals/guarantees.md");
    let parse = |line: &str| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let names = cells[0].split(',').map(|name| name.trim().trim_matches('`').to_owned()).collect();
        Row { names, checks: cells[cells.len() - 1].split('`').skip(1).step_by(2).map(str::to_owned).collect() }
    };
    // The first two lines of the table are its header.
    page.lines().filter(|line| line.starts_with('|')).skip(2).map(parse).collect()
}

/// Returns the source code of the oracle `check`.
fn source_of(check: &str) -> String {
    // The second argument of the oracle's entry is the path of its function.
    let registry = read("sim/check/src/oracle/registry.rs");
    let (_, entry) = registry.split_once(&format!("(\"{check}\", ")).unwrap();
    let module = entry.split_once("::check").unwrap().0.replace("::", "/");
    match module.strip_prefix("crate/") {
        Some(folder) => read(&format!("sim/check/src/{folder}/mod.rs")),
        None => read(&format!("sim/check/src/oracle/{module}.rs")),
    }
}

/// Returns the labels such as `INV-4` that occur in `text`.
fn invariants(text: &str) -> Vec<String> {
    let number = |rest: &str| rest.chars().take_while(char::is_ascii_digit).collect::<String>();
    text.split("INV-").skip(1).map(number).filter(|n| !n.is_empty()).map(|n| format!("INV-{n}")).collect()
}

fn assert_listed(names: impl IntoIterator<Item = String>) {
    let (rows, names) = (rows(), Vec::from_iter(names));
    assert!(names.len() > 5, "too few names were found: {names:?}");
    let missing = Vec::from_iter(names.iter().filter(|name| !rows.iter().any(|row| row.names.contains(name))));
    assert!(missing.is_empty(), "add rows for {missing:?} to docs/internals/guarantees.md");
}

#[test]
fn every_invariant_has_a_row() {
    assert_listed(invariants(&read("docs/spec/semantics.md")));
}

#[test]
fn every_reason_code_has_a_row() {
    assert_listed((0..=u8::MAX).filter_map(|code| Some(format!("{} ({code})", ReasonCode(code).name()?))));
}

#[test]
fn every_refusal_has_a_row() {
    let source = read("core/base/src/error.rs");
    let body = source.split_once("pub enum Refusal {").unwrap().1.split_once("\n}").unwrap().0;
    let variants = body.lines().map(str::trim).filter(|line| line.starts_with(char::is_uppercase));
    assert_listed(variants.map(|line| format!("Refusal::{}", line.split(['(', ',', ' ']).next().unwrap())));
}

#[test]
fn every_oracle_checks_a_guarantee() {
    let rows = rows();
    for oracle in ALL {
        let is_listed = rows.iter().any(|row| row.checks.iter().any(|check| check == oracle.name));
        assert!(is_listed, "add the oracle {} to docs/internals/guarantees.md", oracle.name);
    }
}

#[test]
fn every_row_names_existing_checks() {
    for Row { names, checks } in rows() {
        assert!(!checks.is_empty(), "the row {names:?} names no check");
        for check in checks {
            let exists = ALL.iter().any(|oracle| oracle.name == check) || root().join(&check).exists();
            assert!(exists, "the row {names:?} names {check}, which is neither an oracle nor a path");
        }
    }
}

#[test]
fn oracles_are_listed_for_the_invariants_that_they_report() {
    let rows = rows();
    for oracle in ALL {
        let source = source_of(oracle.name);
        let code = source.split("#[cfg(test)]").next().unwrap();
        for label in invariants(code).into_iter().filter(|label| code.contains(&format!("\"{label}\""))) {
            let checks = rows.iter().filter(|row| row.names.contains(&label)).flat_map(|row| &row.checks);
            // Several oracles may share a source file.
            let is_listed = checks.filter(|check| !check.contains('/')).any(|check| source_of(check) == source);
            assert!(is_listed, "{} reports {label}, but the row {label} does not name it", oracle.name);
        }
    }
}
