//! Generates the page docs/reference/compatibility.md from the tables in the other modules of this directory. The tests
//! check that the page is up to date, and that every test, file and mutant (deliberately injected bug) that the page
//! cites exists.

use super::api_checklist::{API_DEFECTS, CHECKLIST};
use super::api_table::{CompatEntry, CompatStatus, OTHER_ROUTES, P0_ROUTES};
use super::semantic_defects::{Coverage, SEMANTIC_DEFECTS};
use std::fmt::Write;
use std::fs;
use wukong_tests::workspace_root;

const INTRO: &str = "\
# Compatibility

This page compares this server with upstream WuKongIM v2.2.5, and lists the tests that verify each item. Use it to check
whether an existing backend will work unchanged. Section numbers refer to the
[HTTP API specification](../spec/http-api.md), which has the rules of each route.

| Status | Meaning |
|---|---|
| Same | This server behaves like upstream. |
| Better | This server differs on purpose, to fix a defect or add a feature. Numbers in parentheses refer to the \
[upstream HTTP API defects](#upstream-http-api-defects). |
| Missing | This server does not support the item. The reason follows the status. |

Three rules of the [client protocol](../spec/wire-protocol.md) differ for the mobile SDKs: an empty device ID equals no
other ID, version 4 gets retries of only the newest RECV, and a login that cannot be checked is repeated.

The tests are cited in these forms:

- `module::test` is an end-to-end test in `tests/e2e/compat/`, which runs against the real server.
- `path::test` is a test in the given file of the repository.
- A path without a test name is an oracle (an invariant check) or a scenario of the
  [simulator](../internals/simulation.md).
- `mutant:Name` is a deliberately injected bug that the tests must detect.

This page is generated from the tables in `tests/e2e/compat/`, and a test checks that everything it cites exists. To
change the page, edit the tables and run `UPDATE=1 cargo test --test e2e compat::document`.
";

/// Splits the `evidence` string of a table row into its citations, each of which names a test, a file or a mutant.
fn split_citations(evidence: &str) -> impl Iterator<Item = &str> {
    evidence.split_whitespace()
}

fn format_evidence(evidence: &str) -> String {
    split_citations(evidence).map(|citation| format!("`{citation}`")).collect::<Vec<_>>().join(", ")
}

/// Appends a section with one table. `columns` holds the Markdown headers of the first two columns.
fn write_table(out: &mut String, title: &str, intro: &str, columns: &str, entries: &[CompatEntry]) {
    let count = |predicate: fn(&CompatStatus) -> bool| entries.iter().filter(|entry| predicate(&entry.status)).count();
    let same = count(|v| matches!(v, CompatStatus::Same));
    let better = count(|v| matches!(v, CompatStatus::Better(_)));
    let missing = count(|v| matches!(v, CompatStatus::Missing(_)));
    let total = entries.len();
    // Writing to a `String` cannot fail.
    let _ = writeln!(out, "\n## {title}\n\n{intro}\n");
    let _ = writeln!(out, "{total} items: {same} same, {better} better, {missing} missing.\n");
    let _ = writeln!(out, "| {columns} | Status | Tests |\n|---|---|---|---|");
    for entry in entries {
        let status = match entry.status {
            CompatStatus::Same => "Same".to_owned(),
            CompatStatus::Better("") => "Better".to_owned(),
            CompatStatus::Better(defects) => format!("Better ({defects})"),
            CompatStatus::Missing(reason) => format!("Missing: {reason}"),
        };
        let _ = writeln!(out, "| {} | {} | {status} | {} |", entry.id, entry.title, format_evidence(entry.evidence));
    }
}

fn write_semantic_defects(out: &mut String) {
    let covered = SEMANTIC_DEFECTS.iter().filter(|(_, _, coverage)| matches!(coverage, Coverage::CoveredBy(_))).count();
    let total = SEMANTIC_DEFECTS.len();
    let _ = writeln!(out, "\n## Upstream message processing defects\n");
    let _ = writeln!(
        out,
        "These problems can occur in upstream.\n\
         The last column lists the tests that would fail if this server had the same problem.\n\n\
         {covered} of {total} defects are covered by such a test.\n"
    );
    let _ = writeln!(out, "| No. | Upstream defect | Tests |\n|---|---|---|");
    for (number, title, coverage) in SEMANTIC_DEFECTS {
        let cell = match coverage {
            Coverage::CoveredBy(evidence) => format_evidence(evidence),
            Coverage::SameAsUpstream(reason, evidence) => {
                format!("Same as upstream, because {reason}: {}", format_evidence(evidence))
            }
            Coverage::NotCovered(reason) => format!("No test: {reason}."),
        };
        let _ = writeln!(out, "| {number} | {title} | {cell} |");
    }
}

fn render_document() -> String {
    let mut out = INTRO.to_owned();
    write_table(
        &mut out,
        "Main routes",
        "Application backends and load balancers call these routes. The specification gives them priority P0.",
        "Section | Route",
        P0_ROUTES,
    );
    write_table(
        &mut out,
        "Other routes",
        "These routes are for administration or internal use, or come from other upstream versions.",
        "Section | Route",
        OTHER_ROUTES,
    );
    write_table(
        &mut out,
        "Acceptance checklist",
        "Backends and tools that were written for upstream rely on these requirements.",
        "No. | Requirement",
        CHECKLIST,
    );
    write_table(
        &mut out,
        "Upstream HTTP API defects",
        "Callers of upstream's API can encounter these problems. This server fixes those marked Better, and keeps\n\
         those marked Same because backends depend on them.",
        "No. | Upstream defect",
        API_DEFECTS,
    );
    write_semantic_defects(&mut out);
    out
}

#[test]
fn compatibility_document_is_up_to_date() {
    let path = workspace_root().join("docs/reference/compatibility.md");
    let expected = render_document();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &expected).expect("failed to write the page");
    }
    let actual = fs::read_to_string(&path).unwrap_or_default();
    assert!(actual == expected, "docs/reference/compatibility.md is out of date: run this test with UPDATE=1");
}

/// Returns the file that `citation` refers to, and the text that the file must contain.
fn resolve_citation(citation: &str) -> (String, String) {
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
    assert!(evidence_matches_status, "a row must cite tests if and only if its status is not Missing");
    let all_evidence =
        entries.map(|entry| entry.evidence).chain(SEMANTIC_DEFECTS.iter().map(|(_, _, coverage)| match coverage {
            Coverage::CoveredBy(evidence) | Coverage::SameAsUpstream(_, evidence) => *evidence,
            Coverage::NotCovered(_) => "",
        }));
    let mutant_files = fs::read_dir(workspace_root().join("sim/mutants")).unwrap().flatten();
    let mutants: String = mutant_files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
    for citation in all_evidence.flat_map(split_citations) {
        if let Some(name) = citation.strip_prefix("mutant:") {
            assert!(mutants.contains(&format!("\n[{name}]\n")), "sim/mutants has no mutant {name}");
            continue;
        }
        let (file, expected) = resolve_citation(citation);
        let text =
            fs::read_to_string(workspace_root().join(&file)).unwrap_or_else(|e| panic!("{citation}: {file}: {e}"));
        // Remove the `ignore` attributes, which would separate the `test` attribute from its function.
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("#[ignore"));
        let text = lines.collect::<Vec<_>>().join("\n");
        // Remove the indentation of tests in inline modules.
        let text = text.replace("    #[test]\n    fn ", "#[test]\nfn ");
        assert!(text.contains(&expected), "{citation} is not in {file}");
    }
}

#[test]
fn tables_cover_every_numbered_spec_item() {
    let numbers = |entries: &[CompatEntry]| {
        entries.iter().map(|entry| entry.id.parse::<usize>().expect("the id is a number")).collect::<Vec<_>>()
    };
    // Update a count when its table gets a new item.
    assert_eq!(numbers(CHECKLIST), (1..=14).collect::<Vec<_>>());
    assert_eq!(numbers(API_DEFECTS), (1..=27).collect::<Vec<_>>());
    assert_eq!(
        SEMANTIC_DEFECTS.iter().map(|(n, _, _)| usize::from(*n)).collect::<Vec<_>>(),
        (1..=68).collect::<Vec<_>>()
    );
}
