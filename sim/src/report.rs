//! Formats failure reports and coverage summaries, and saves failing scenarios.

use crate::run::Outcome;
use crate::sometimes::{Coverage, MEMBERSHIP_FLOORS, RARE, RARE_WITH_CHANGES, has_changes, missing, missing_required};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use wukong_check::history::Violation;
use wukong_check::oracle::{Cases, Oracle};
use wukong_check::scenario::Scenario;
use wukong_check::scenario::line::{Nanos, Value};

/// The number of lines of a violation's message that a report shows.
const LINES_MAX: usize = 8;
/// The number of characters of each such line.
const LINE_CHARS_MAX: usize = 500;

/// Returns the directory in which failing scenarios and their pages are saved.
#[must_use]
pub fn failures_dir() -> PathBuf {
    std::env::temp_dir().join("wukong-sim")
}

/// Formats nanoseconds as seconds with three decimals, such as `1.250s`. `u64::MAX` is formatted as `the end`.
#[must_use]
pub fn format_seconds(ns: u64) -> String {
    if ns == u64::MAX { "the end".into() } else { format!("{}.{:03}s", ns / 1_000_000_000, ns / 1_000_000 % 1_000) }
}

/// Shortens each line of a violation's message, so that a long expectation does not hide the request after it.
#[must_use]
pub fn abbreviate_lines(message: &str) -> String {
    let abbreviate = |line: &str| match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    };
    Vec::from_iter(message.lines().take(LINES_MAX).map(abbreviate)).join("\n")
}

/// Formats a short report of a failed run. The report has the first five violations, up to three faults that preceded
/// the first violation, and the commands to replay and shrink the scenario file `file`. Also writes the failure's page.
#[must_use]
pub fn format_failure(scenario: &Scenario, outcome: &Outcome, file: &Path) -> String {
    let mut out = String::new();
    for (i, v) in outcome.violations.iter().take(5).enumerate() {
        let label = if i == 0 { "FAILED" } else { "also  " };
        let _ = writeln!(out, "{label} {}  at {}  seed {:#x}", v.invariant, format_seconds(v.at), scenario.seed);
        let _ = writeln!(out, "  {}", abbreviate_lines(&v.message));
    }
    let at = outcome.violations.first().map_or(u64::MAX, |v| v.at);
    let recent_faults = scenario.faults.iter().filter(|f| f.fields.at.0 <= at).rev().take(3);
    for fault in recent_faults {
        let _ = writeln!(out, "  before: {}", fault.line());
    }
    let _ = writeln!(
        out,
        "  {} inputs, {} acked, {} received, {} crashes, simulated {}, trace {:016x}",
        outcome.inputs,
        outcome.acked,
        outcome.received,
        outcome.crashes,
        Nanos(outcome.simulated_ns / 1_000_000_000 * 1_000_000_000).show(),
        outcome.trace_hash
    );
    let _ = writeln!(out, "  page:   {}", write_page(scenario, outcome, file));
    let _ = writeln!(out, "  replay: sim replay {}", file.display());
    let _ = writeln!(out, "  shrink: sim shrink {}", file.display());
    out
}

/// Returns the path for a file about a failure, without an extension, and creates its directory.
#[must_use]
pub fn failure_path(scenario: &Scenario, violation: &Violation) -> PathBuf {
    let folder = failures_dir();
    // Writing the file reports the error.
    let _ = std::fs::create_dir_all(&folder);
    folder.join(format!("{}-{:x}", violation.invariant.to_lowercase(), scenario.seed))
}

/// Writes the page for the earliest violation of a run of the scenario in `file`. Returns its path, or the reason why
/// there is no page.
#[must_use]
pub fn write_page(scenario: &Scenario, outcome: &Outcome, file: &Path) -> String {
    let Some(violation) = outcome.earliest_violation() else { return "none, because the run passed".to_owned() };
    let extension = if file.to_string_lossy().ends_with(".shrunk.scn") { "shrunk.html" } else { "html" };
    let path = failure_path(scenario, violation).with_extension(extension);
    match crate::page::write(scenario, violation, &path) {
        Ok(()) => path.display().to_string(),
        Err(error) => format!("failed to write {}: {error}", path.display()),
    }
}

/// Formats a table of the number of failed seeds per invariant and oracle, most frequent first. The oracle `(world)`
/// stands for the checks that the simulator makes during the run.
///
/// Each row lists up to five of its seeds, choosing those whose runs had the fewest inputs.
#[must_use]
pub fn format_failure_table(failures: &[(u64, Outcome)]) -> String {
    let mut seeds_by_oracle = BTreeMap::<_, BTreeSet<(u64, u64)>>::new();
    for (seed, outcome) in failures {
        for v in &outcome.violations {
            seeds_by_oracle
                .entry((v.invariant, wukong_check::oracle::oracle_name(v).unwrap_or("(world)")))
                .or_default()
                .insert((outcome.inputs, *seed));
        }
    }
    let mut rows: Vec<_> = seeds_by_oracle.into_iter().collect();
    rows.sort_by_key(|(_, seeds)| std::cmp::Reverse(seeds.len()));
    let mut out =
        String::from("invariant       oracle                seeds  shortest runs: seed (thousands of inputs)\n");
    for ((invariant, oracle), seeds) in rows {
        let shortest_runs: Vec<String> =
            seeds.iter().take(5).map(|(inputs, seed)| format!("{seed} ({})", inputs / 1_000)).collect();
        let _ = writeln!(out, "{invariant:<15} {oracle:<21} {:>5}  {}", seeds.len(), shortest_runs.join(", "));
    }
    out
}

/// Formats a table of the checked and exempted cases of each oracle, with the floors that a full sweep with `nodes`
/// nodes must reach.
#[must_use]
pub fn format_oracle_table<'a>(oracles: impl Iterator<Item = (&'a Oracle, Cases)>, nodes: u8) -> String {
    let mut out = String::from("oracle                kind        checked   exempted  share  floors\n");
    for (oracle, cases) in oracles {
        let Oracle { name, checked_min, .. } = oracle;
        let Cases { checked, exempted } = cases;
        let percent = cases.percent_checked();
        let kind = if oracle.is_safety() { "safety" } else { "liveness" };
        let floors = format!("{checked_min}, {}%", oracle.percent_min(nodes));
        let _ = writeln!(out, "{name:<21} {kind:<8} {checked:>10} {exempted:>10} {percent:>5}%  {floors}");
    }
    out
}

/// Formats a table of how often each named exemption was used.
#[must_use]
pub fn format_exemption_table(coverage: &Coverage) -> String {
    let used = coverage.variants.iter().filter(|((group, _), _)| *group == "exemption");
    used.fold("    uses  exemption\n".to_owned(), |out, ((_, name), uses)| format!("{out}{uses:>8}  {name}\n"))
}

/// Formats a table of the checked cases of membership changes, with their floors, and lists the rare states that were
/// not reached. The result is empty if no run had such changes.
#[must_use]
pub fn format_membership_table(coverage: &Coverage) -> String {
    if !has_changes(coverage) {
        return String::new();
    }
    let mut out = String::from("membership check               checked  floor\n");
    for (name, floor) in MEMBERSHIP_FLOORS {
        let _ = writeln!(out, "{name:<27} {:>10}  {floor}", coverage.count(name));
    }
    let rare = missing(coverage, RARE_WITH_CHANGES);
    if !rare.is_empty() {
        let _ = writeln!(out, "never reached (rare, with membership changes): {}", rare.join(", "));
    }
    out
}

/// Saves a failing scenario in `folder`, with its violations as comments, and returns the path of the file.
///
/// # Errors
///
/// Returns an error if the folder cannot be created or the file cannot be written.
pub fn save_scenario(folder: &Path, scenario: &Scenario, outcome: &Outcome) -> std::io::Result<PathBuf> {
    std::fs::create_dir_all(folder)?;
    let invariant = outcome.violations.first().map_or("ok", |v| v.invariant);
    let path = folder.join(format!("{}-{:x}.scn", invariant.to_lowercase(), scenario.seed));
    let mut comments = String::new();
    for v in &outcome.violations {
        let _ = writeln!(comments, "# {} at {}: {}", v.invariant, format_seconds(v.at), v.message.replace('\n', " "));
    }
    // Insert the comments after the `wukong-scenario` header, so that the header stays the first line of the file.
    let body = scenario.to_text();
    let (magic, rest) = body.split_once('\n').unwrap_or((&body, ""));
    std::fs::write(&path, format!("{magic}\n{comments}{rest}"))?;
    Ok(path)
}

/// Lists the coverage counters that stayed at zero, in two groups: states that the runs are required to reach, and rare
/// states that they may miss. If `all_counters` is `true`, also lists every counter with its value.
#[must_use]
pub fn format_coverage(coverage: &Coverage, all_counters: bool) -> String {
    let mut out = String::new();
    if all_counters {
        for (name, count) in coverage.all_counts() {
            let _ = writeln!(out, "  {name:<40} {count}");
        }
    }
    let required = missing_required(coverage);
    let rare = missing(coverage, RARE);
    if !required.is_empty() {
        let _ = writeln!(out, "never reached (required): {}", required.join(", "));
    }
    if !rare.is_empty() {
        let _ = writeln!(out, "never reached (rare): {}", rare.join(", "));
    }
    out
}
