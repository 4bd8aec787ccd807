//! Implements the subcommands of the `sim` binary.
//!
//! This module contains the helpers that load, run and replay a single scenario.

pub mod check;
pub mod determinism;
pub mod exhaustive;
pub mod raft;
pub mod recording;
pub mod search;
pub mod seeds;
pub mod shrink;
pub mod sweep;

pub use crate::report::failures_dir;

use crate::report;
use crate::run::{Outcome, run_catching_panics};
use crate::world::RunOptions;
use anyhow::Result;
use std::path::{Path, PathBuf};
use wukong_check::scenario::generate::{generate, generate_requests};
use wukong_check::scenario::{NODES_MAX, Scenario};
use wukong_core::Shard;

/// The default of [`GeneratorOptions::events`].
const EVENTS_DEFAULT: u64 = 10_000;

/// The options that, with a seed, determine a generated scenario.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct GeneratorOptions {
    /// Number of nodes in a generated scenario
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub nodes: u8,
    /// Minimum number of inputs in a generated scenario
    #[arg(long, default_value_t = EVENTS_DEFAULT)]
    pub events: u64,
    /// Generate short scenarios that have only API requests
    #[arg(long, conflicts_with = "events")]
    pub requests: bool,
}

impl GeneratorOptions {
    /// Returns the scenario of `seed`.
    #[must_use]
    pub fn scenario(self, seed: u64) -> Scenario {
        if self.requests { generate_requests(self.nodes, seed) } else { generate(self.nodes, seed, self.events) }
    }
}

impl std::fmt::Display for GeneratorOptions {
    /// Writes the options as command-line arguments.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { nodes, events, requests } = *self;
        if requests { write!(f, "--nodes {nodes} --requests") } else { write!(f, "--nodes {nodes} --events {events}") }
    }
}

/// Returns the sorted paths of the `.scn` files in `tests/scenarios/<folder>`. The list is empty if the folder does not
/// exist.
#[must_use]
pub fn scenarios_in(folder: &str) -> Vec<PathBuf> {
    // Read `CARGO_MANIFEST_DIR` at run time, not at compile time, so that one build works in any clone of the
    // repository (see .ci/run). If the binary is not started by cargo, the variable is not set, and the working
    // directory must be the repository root.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| "sim".into());
    let folder = Path::new(&package).join("../tests/scenarios").join(folder);
    let mut files: Vec<_> = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|e| e.path()).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "scn"));
    files.sort();
    files
}

/// Reads and parses a scenario file.
///
/// # Errors
/// Returns an error if the file cannot be read or is not a valid scenario.
pub fn load(path: &Path) -> Result<Scenario> {
    seeds::load(path, Scenario::parse)
}

/// Runs one scenario and prints the result. Returns `true` if no invariant was violated.
///
/// `path` is the scenario's file, and is used only in the failure report. If `all_counters` is set, all coverage
/// counters are printed too.
#[must_use]
pub fn run_and_report(scenario: &Scenario, path: &Path, options: RunOptions, all_counters: bool) -> bool {
    let outcome = run_catching_panics::<Shard>(scenario, options);
    if outcome.violations.is_empty() {
        println!("{}", summary(scenario, &outcome));
        warnings(scenario, &outcome).iter().for_each(|warning| println!("  warning: {warning}"));
        for (oracle, cases) in &outcome.checks {
            println!("  {oracle:<21} checked {}, exempted {}", cases.checked, cases.exempted);
        }
        print!("{}", if all_counters { report::format_coverage(&outcome.coverage, true) } else { String::new() });
        return true;
    }
    print!("{}", report::format_failure(scenario, &outcome, path));
    print!("{}", if all_counters { report::format_coverage(&outcome.coverage, true) } else { String::new() });
    false
}

/// Describes the faults and changes of a scenario that had no effect.
fn warnings(scenario: &Scenario, outcome: &Outcome) -> Vec<String> {
    use wukong_check::scenario::fault::FaultKind::{DiskStall, Isolate, OneWay, Partition, Pause, ReadStall, SlowDisk};
    let mut warnings = Vec::new();
    for fault in &scenario.faults {
        let needs_duration =
            matches!(fault.kind, DiskStall | ReadStall | SlowDisk | Pause | Partition | OneWay | Isolate);
        if needs_duration && fault.fields.duration.0 == 0 {
            warnings.push(format!("`{}` ends at once; add `duration=`", fault.line()));
        } else if fault.fields.at.0 > scenario.run.min_length() {
            warnings.push(format!("`{}` may be after the active phase; raise `run length=`", fault.line()));
        }
    }
    if let skipped @ 1.. = outcome.coverage.count("change skipped") {
        warnings.push(format!("{skipped} of the changes could not start; --event-log names them"));
    }
    warnings
}

fn summary(scenario: &Scenario, o: &Outcome) -> String {
    format!(
        "ok  seed {:#x}  {} inputs  {} acked  {} received  {} crashes  simulated {}  trace {:016x}",
        scenario.seed,
        o.inputs,
        o.acked,
        o.received,
        o.crashes,
        report::format_seconds(o.simulated_ns),
        o.trace_hash
    )
}

/// Replays a scenario file, or the flight recordings (recorded shard inputs) of a real server. Returns `true` if the
/// scenario violates no invariant, or if the replay matches the recordings.
///
/// If `path` is a directory, all recordings in it are replayed together. If `path` is one recording, all recordings in
/// the same directory are replayed.
#[must_use]
pub fn replay(path: &Path, options: RunOptions, all_counters: bool) -> bool {
    if path.is_dir() {
        return recording::replay_run(path, options.print);
    }
    match std::fs::read(path) {
        Err(e) => {
            eprintln!("{}: {e}", path.display());
            false
        }
        Ok(bytes) if bytes.starts_with(recording::MAGIC) => recording::replay_run(path, options.print),
        Ok(_) => match load(path) {
            Ok(scenario) => run_and_report(&scenario, path, options, all_counters),
            Err(e) => {
                eprintln!("{e}");
                false
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_without_effect_causes_a_warning() {
        for (fault, count) in
            [("pause at=1s", 1), ("pause at=1s duration=1s", 0), ("crash at=30s", 1), ("crash at=1s", 0)]
        {
            let scenario = Scenario::parse(&format!("wukong-scenario 1\nrun length=10s\nfault {fault}\n")).unwrap();
            assert_eq!(warnings(&scenario, &Outcome::default()).len(), count, "{fault}");
        }
    }
}
