//! `docs/compatibility.md` is made from the tables, and every piece of evidence that they name exists.

use super::semantics::{Proof, SEMANTICS};
use super::table::{CHECKLIST, DEFECTS, Line, OTHERS, ROUTES, Verdict};
use std::fmt::Write;
use std::fs;
use wukong_tests::workspace_root;

const HEAD: &str = "\
# Compatibility

Written by `UPDATE=1 cargo test --test e2e compat::document`, which also holds it to the truth: each line names the \
tests that show it, and they exist. Those named like `module::test` lie in `tests/e2e/compat/` and run against the \
real server; the others are named by their file.

The contract is the HTTP API of WuKongIM v2.2.5. *Same*: as the reference. *Better*: on purpose otherwise; the number is that of \
the defect below. *Missing*: not there, and why.
";

/// The evidence of one line, each piece on its own.
fn pieces(shown_by: &str) -> impl Iterator<Item = &str> {
    shown_by.split_whitespace()
}

fn cell(shown_by: &str) -> String {
    pieces(shown_by).map(|piece| format!("`{piece}`")).collect::<Vec<_>>().join(", ")
}

fn table(out: &mut String, title: &str, column: &str, lines: &[Line]) {
    let count = |wanted: fn(&Verdict) -> bool| lines.iter().filter(|l| wanted(&l.verdict)).count();
    let same = count(|v| matches!(v, Verdict::Same));
    let better = count(|v| matches!(v, Verdict::Better(_)));
    let missing = count(|v| matches!(v, Verdict::Missing(_)));
    let total = lines.len();
    // Writing to a string does not fail.
    let _ = writeln!(out, "\n## {title}\n\n{total} lines: {same} same, {better} better, {missing} missing.\n");
    let _ = writeln!(out, "| {column} | What | Verdict | Shown by |\n|---|---|---|---|");
    for line in lines {
        let verdict = match line.verdict {
            Verdict::Same => "same".to_owned(),
            Verdict::Better("") => "better".to_owned(),
            Verdict::Better(defects) => format!("better ({defects})"),
            Verdict::Missing(why) => format!("missing: {why}"),
        };
        let _ = writeln!(out, "| {} | {} | {verdict} | {} |", line.id, line.title, cell(line.shown_by));
    }
}

fn semantics(out: &mut String) {
    let shown = SEMANTICS.iter().filter(|(_, _, proof)| matches!(proof, Proof::By(_))).count();
    let total = SEMANTICS.len();
    let _ = writeln!(out, "\n## Defects of the reference's semantics\n");
    let _ = writeln!(
        out,
        "What would fail, should a defect of the reference be repeated: a test, an oracle of the simulator (`sim/check/src/oracle/`), or \
         what must notice a planted bug (`mutant:`). {shown} of {total} are held so.\n"
    );
    let _ = writeln!(out, "| No. | Defect | What would fail |\n|---|---|---|");
    for (number, title, proof) in SEMANTICS {
        let told = match proof {
            Proof::By(shown_by) => cell(shown_by),
            Proof::Kept(why, shown_by) => format!("kept, because {why}: {}", cell(shown_by)),
            Proof::Not(why) => format!("nothing: {why}"),
        };
        let _ = writeln!(out, "| {number} | {title} | {told} |");
    }
}

fn document() -> String {
    let mut out = HEAD.to_owned();
    table(&mut out, "Routes that every back end uses (P0)", "Section", ROUTES);
    table(&mut out, "Other routes", "Section", OTHERS);
    table(&mut out, "Acceptance checklist", "No.", CHECKLIST);
    table(&mut out, "Defects of the reference's HTTP API", "No.", DEFECTS);
    semantics(&mut out);
    out
}

#[test]
fn the_document_is_up_to_date() {
    let path = workspace_root().join("docs/compatibility.md");
    let wanted = document();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &wanted).expect("written");
    }
    let have = fs::read_to_string(&path).unwrap_or_default();
    assert!(have == wanted, "docs/compatibility.md is out of date: run this test with UPDATE=1");
}

/// Where a piece of evidence lies, and what must stand there.
fn place(piece: &str) -> (String, String) {
    if let Some(mutant) = piece.strip_prefix("mutant:") {
        return ("core/base/src/mutants.rs".to_owned(), format!("    {mutant},"));
    }
    match piece.split_once("::") {
        Some((file, test)) if file.contains('/') => (file.to_owned(), format!("#[test]\nfn {test}() {{")),
        Some((module, test)) => (format!("tests/e2e/compat/{module}.rs"), format!("#[test]\nfn {test}() {{")),
        None => (piece.to_owned(), String::new()),
    }
}

#[test]
fn all_evidence_exists() {
    let lines = [ROUTES, OTHERS, CHECKLIST, DEFECTS].into_iter().flatten();
    let missing_or_shown = lines.clone().all(|l| matches!(l.verdict, Verdict::Missing(_)) == l.shown_by.is_empty());
    assert!(missing_or_shown, "a line is missing or shown, not both");
    let shown = lines.map(|l| l.shown_by).chain(SEMANTICS.iter().map(|(_, _, proof)| match proof {
        Proof::By(shown_by) | Proof::Kept(_, shown_by) => *shown_by,
        Proof::Not(_) => "",
    }));
    for piece in shown.flat_map(pieces) {
        let (file, wanted) = place(piece);
        let text = fs::read_to_string(workspace_root().join(&file)).unwrap_or_else(|e| panic!("{piece}: {file}: {e}"));
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("#[ignore"));
        let text = lines.collect::<Vec<_>>().join("\n");
        // Tests within a module are indented.
        let text = text.replace("    #[test]\n    fn ", "#[test]\nfn ");
        assert!(text.contains(&wanted), "{piece} is not in {file}");
    }
}

#[test]
fn every_line_of_the_contract_has_its_place() {
    let numbers = |lines: &[Line]| lines.iter().map(|l| l.id.parse::<usize>().expect("a number")).collect::<Vec<_>>();
    assert_eq!(numbers(CHECKLIST), (1..=14).collect::<Vec<_>>());
    assert_eq!(numbers(DEFECTS), (1..=27).collect::<Vec<_>>());
    assert_eq!(SEMANTICS.iter().map(|(n, _, _)| usize::from(*n)).collect::<Vec<_>>(), (1..=68).collect::<Vec<_>>());
}
