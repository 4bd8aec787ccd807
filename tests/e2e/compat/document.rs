//! `docs/reference/compatibility.md` is made from the tables, and every piece of evidence that they name exists.

use super::api_table::{API_DEFECTS, CHECKLIST, CompatEntry, CompatStatus, OTHER_ROUTES, P0_ROUTES};
use super::semantic_defects::{Coverage, SEMANTIC_DEFECTS};
use std::fmt::Write;
use std::fs;
use wukong_tests::workspace_root;

const INTRO: &str = "\
# Compatibility

Written by `UPDATE=1 cargo test --test e2e compat::document`, which also holds it to the truth: each line names the \
tests that show it, and they exist. Those named like `module::test` lie in `tests/e2e/compat/` and run against the \
real server; the others are named by their file.

The contract is the HTTP API of WuKongIM v2.2.5. *Same*: as the reference. *Better*: on purpose otherwise; the number is that of \
the defect below. *Missing*: not there, and why.
";

/// The evidence of one line, each piece on its own.
fn split_citations(evidence: &str) -> impl Iterator<Item = &str> {
    evidence.split_whitespace()
}

fn format_evidence(evidence: &str) -> String {
    split_citations(evidence).map(|citation| format!("`{citation}`")).collect::<Vec<_>>().join(", ")
}

fn write_table(out: &mut String, title: &str, id_column: &str, entries: &[CompatEntry]) {
    let count = |predicate: fn(&CompatStatus) -> bool| entries.iter().filter(|entry| predicate(&entry.status)).count();
    let same = count(|v| matches!(v, CompatStatus::Same));
    let better = count(|v| matches!(v, CompatStatus::Better(_)));
    let missing = count(|v| matches!(v, CompatStatus::Missing(_)));
    let total = entries.len();
    // Writing to a string does not fail.
    let _ = writeln!(out, "\n## {title}\n\n{total} lines: {same} same, {better} better, {missing} missing.\n");
    let _ = writeln!(out, "| {id_column} | What | Verdict | Shown by |\n|---|---|---|---|");
    for entry in entries {
        let status = match entry.status {
            CompatStatus::Same => "same".to_owned(),
            CompatStatus::Better("") => "better".to_owned(),
            CompatStatus::Better(defects) => format!("better ({defects})"),
            CompatStatus::Missing(reason) => format!("missing: {reason}"),
        };
        let _ = writeln!(out, "| {} | {} | {status} | {} |", entry.id, entry.title, format_evidence(entry.evidence));
    }
}

fn write_semantic_defects(out: &mut String) {
    let covered = SEMANTIC_DEFECTS.iter().filter(|(_, _, coverage)| matches!(coverage, Coverage::CoveredBy(_))).count();
    let total = SEMANTIC_DEFECTS.len();
    let _ = writeln!(out, "\n## Defects of the reference's semantics\n");
    let _ = writeln!(
        out,
        "What would fail, should a defect of the reference be repeated: a test, an oracle of the simulator (`sim/check/src/oracle/`), or \
         what must notice a planted bug (`mutant:`). {covered} of {total} are held so.\n"
    );
    let _ = writeln!(out, "| No. | Defect | What would fail |\n|---|---|---|");
    for (number, title, coverage) in SEMANTIC_DEFECTS {
        let cell = match coverage {
            Coverage::CoveredBy(evidence) => format_evidence(evidence),
            Coverage::SameAsUpstream(reason, evidence) => {
                format!("kept, because {reason}: {}", format_evidence(evidence))
            }
            Coverage::NotCovered(reason) => format!("nothing: {reason}"),
        };
        let _ = writeln!(out, "| {number} | {title} | {cell} |");
    }
}

fn render_document() -> String {
    let mut out = INTRO.to_owned();
    write_table(&mut out, "Routes that every back end uses (P0)", "Section", P0_ROUTES);
    write_table(&mut out, "Other routes", "Section", OTHER_ROUTES);
    write_table(&mut out, "Acceptance checklist", "No.", CHECKLIST);
    write_table(&mut out, "Defects of the reference's HTTP API", "No.", API_DEFECTS);
    write_semantic_defects(&mut out);
    out
}

#[test]
fn compatibility_document_is_up_to_date() {
    let path = workspace_root().join("docs/reference/compatibility.md");
    let expected = render_document();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &expected).expect("written");
    }
    let actual = fs::read_to_string(&path).unwrap_or_default();
    assert!(actual == expected, "docs/reference/compatibility.md is out of date: run this test with UPDATE=1");
}

/// Where a piece of evidence lies, and what must stand there.
fn resolve_citation(citation: &str) -> (String, String) {
    if let Some(mutant) = citation.strip_prefix("mutant:") {
        return ("core/base/src/mutants.rs".to_owned(), format!("    {mutant},"));
    }
    match citation.split_once("::") {
        Some((file, test)) if file.contains('/') => (file.to_owned(), format!("#[test]\nfn {test}() {{")),
        Some((module, test)) => (format!("tests/e2e/compat/{module}.rs"), format!("#[test]\nfn {test}() {{")),
        None => (citation.to_owned(), String::new()),
    }
}

#[test]
fn all_cited_tests_files_and_mutants_exist() {
    let entries = [P0_ROUTES, OTHER_ROUTES, CHECKLIST, API_DEFECTS].into_iter().flatten();
    let evidence_matches_status =
        entries.clone().all(|entry| matches!(entry.status, CompatStatus::Missing(_)) == entry.evidence.is_empty());
    assert!(evidence_matches_status, "a line is missing or shown, not both");
    let all_evidence =
        entries.map(|entry| entry.evidence).chain(SEMANTIC_DEFECTS.iter().map(|(_, _, coverage)| match coverage {
            Coverage::CoveredBy(evidence) | Coverage::SameAsUpstream(_, evidence) => *evidence,
            Coverage::NotCovered(_) => "",
        }));
    for citation in all_evidence.flat_map(split_citations) {
        let (file, expected) = resolve_citation(citation);
        let text =
            fs::read_to_string(workspace_root().join(&file)).unwrap_or_else(|e| panic!("{citation}: {file}: {e}"));
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("#[ignore"));
        let text = lines.collect::<Vec<_>>().join("\n");
        // Tests within a module are indented.
        let text = text.replace("    #[test]\n    fn ", "#[test]\nfn ");
        assert!(text.contains(&expected), "{citation} is not in {file}");
    }
}

#[test]
fn tables_cover_every_numbered_spec_item() {
    let numbers = |entries: &[CompatEntry]| {
        entries.iter().map(|entry| entry.id.parse::<usize>().expect("a number")).collect::<Vec<_>>()
    };
    assert_eq!(numbers(CHECKLIST), (1..=14).collect::<Vec<_>>());
    assert_eq!(numbers(API_DEFECTS), (1..=27).collect::<Vec<_>>());
    assert_eq!(
        SEMANTIC_DEFECTS.iter().map(|(n, _, _)| usize::from(*n)).collect::<Vec<_>>(),
        (1..=68).collect::<Vec<_>>()
    );
}
