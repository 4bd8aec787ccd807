//! Many seeds; stops at the first failure and keeps its scenario.

use super::failures_dir;
use super::seeds::{SweepOptions, run_seeds};
use crate::report;
use crate::run::{Outcome, run_catching_panics};
use crate::sometimes::{Coverage, missing, missing_required};
use crate::world::RunOptions;
use crate::world::retention;
use std::time::Instant;
use wukong_check::scenario::{Scenario, plan};
use wukong_core::Shard;

#[derive(Default)]
struct Totals {
    runs: u64,
    /// Of the heap: what arrived, completed, or was due.
    events: u64,
    inputs: u64,
    acked: u64,
    received: u64,
    crashes: u64,
    simulated_ns: u64,
    failures: Vec<(u64, Outcome)>,
    coverage: Coverage,
    checks: std::collections::BTreeMap<&'static str, u64>,
}

/// A sweep of fewer seeds need not reach everything.
const COVERAGE_SEEDS_MIN: u64 = 200;
const RETENTION_COVERAGE_SEEDS_MIN: u64 = 30;
/// Some things happen in one world of a hundred. A sweep that has not met them yet goes on, up to so many times its seeds.
const SEEDS_FACTOR_MAX: u64 = 4;
/// Seeds between two lines that say how far a sweep is.
const PROGRESS_INTERVAL: u64 = 250;

/// What every drawn world gets.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WorkloadFlags {
    /// Receivers and checkers in every world, not only in some
    #[arg(long)]
    hooks: bool,
    /// A back end that deletes messages, in the place of most people
    #[arg(long, conflicts_with = "hooks")]
    retention: bool,
}

impl WorkloadFlags {
    #[must_use]
    pub fn apply(self, scenario: Scenario) -> Scenario {
        match self {
            Self { hooks: true, .. } => scenario.with_hooks(),
            Self { retention: true, .. } => scenario.with_retention(),
            _ => scenario,
        }
    }

    const fn flag(self) -> &'static str {
        match self {
            Self { hooks: true, .. } => " --hooks",
            Self { retention: true, .. } => " --retention",
            _ => "",
        }
    }
}

impl Totals {
    fn has_unused_oracle(&self) -> bool {
        self.checks.values().any(|n| *n == 0)
    }

    /// Everything required was seen, and every oracle had something to judge.
    fn has_required_coverage(&self, workload: WorkloadFlags) -> bool {
        if workload.retention {
            return self.runs < RETENTION_COVERAGE_SEEDS_MIN || missing(&self.coverage, retention::REQUIRED).is_empty();
        }
        self.runs < COVERAGE_SEEDS_MIN || (!self.has_unused_oracle() && missing_required(&self.coverage).is_empty())
    }

    fn add(&mut self, seed: u64, o: Outcome) {
        self.runs += 1;
        self.events += o.heap_events;
        self.inputs += o.inputs;
        self.acked += o.acked;
        self.received += o.received;
        self.crashes += o.crashes;
        self.simulated_ns += o.simulated_ns;
        self.coverage.merge(&o.coverage);
        for (name, n) in &o.checks {
            *self.checks.entry(name).or_default() += n;
        }
        if !o.violations.is_empty() {
            self.failures.push((seed, o));
        }
    }
}

/// Runs the seeds, each for so many inputs at least; true when all of them passed and everything required was seen.
#[must_use]
pub fn sweep(seeds: u64, events: u64, nodes: u8, workload: WorkloadFlags, options: SweepOptions) -> bool {
    let started = Instant::now();
    let mut totals = Totals::default();
    let generate = |seed| workload.apply(plan::generate_on(nodes, seed, events));
    let run = |seed| run_catching_panics::<Shard>(&generate(seed), RunOptions::default());
    let mut next = options.from;
    while next == options.from
        || (totals.failures.is_empty()
            && !totals.has_required_coverage(workload)
            && next < options.from + SEEDS_FACTOR_MAX * seeds)
    {
        let batch = if next == options.from { seeds } else { seeds / 4 };
        run_seeds(next..next + batch, options.jobs, run, |seed, outcome| {
            let passed = outcome.violations.is_empty();
            if let Some(violation) = outcome.violations.first().filter(|_| options.keep_going) {
                eprintln!("seed {seed} violates {}", violation.invariant);
            }
            totals.add(seed, outcome);
            if totals.runs.is_multiple_of(PROGRESS_INTERVAL) {
                eprintln!(
                    "{} of {seeds} seeds, {} failed, {} s",
                    totals.runs,
                    totals.failures.len(),
                    started.elapsed().as_secs()
                );
            }
            passed || options.keep_going
        });
        next += batch;
    }
    totals.failures.sort_by_key(|(seed, _)| *seed);
    let elapsed_secs = started.elapsed().as_secs_f64();
    println!(
        "{} seeds from {}  {} events  {} inputs  {} acked  {} received  {} crashes  simulated {} h  {:.1} s  {:.1} seeds/s  {:.0} events/s",
        totals.runs,
        options.from,
        totals.events,
        totals.inputs,
        totals.acked,
        totals.received,
        totals.crashes,
        totals.simulated_ns / 3_600_000_000_000,
        elapsed_secs,
        totals.runs as f64 / elapsed_secs,
        totals.events as f64 / elapsed_secs
    );
    let checks: Vec<String> = totals.checks.iter().map(|(name, n)| format!("{name} {n}")).collect();
    println!("judged: {}", checks.join(", "));
    if workload.retention && !options.all {
        retention::REQUIRED.iter().for_each(|name| println!("{:>8} {name}", totals.coverage.count(name)));
    } else {
        print!("{}", report::format_coverage(&totals.coverage, options.all));
    }
    for (seed, outcome) in totals.failures.iter().take(options.failures_shown_max()) {
        let scenario = generate(*seed);
        match report::save_scenario(&failures_dir(), &scenario, outcome) {
            Ok(path) if options.keep_going => {
                let v = &outcome.violations[0];
                let message: String = v.message.chars().take(200).collect();
                println!("FAILED {} seed {seed}: {message}  {}", v.invariant, path.display());
            }
            Ok(path) => print!("{}", report::format_failure(&scenario, outcome, &path)),
            Err(e) => eprintln!("cannot keep the scenario: {e}"),
        }
    }
    if totals.runs >= COVERAGE_SEEDS_MIN && totals.has_unused_oracle() && !workload.retention {
        println!("an oracle had nothing to judge in the whole batch");
    }
    if options.keep_going && !totals.failures.is_empty() {
        print!("{}", report::format_failure_table(&totals.failures));
        println!(
            "{} of {} seeds failed; one of them: sim run --nodes {nodes} --events {events}{} --seed N",
            totals.failures.len(),
            totals.runs,
            workload.flag()
        );
    }
    totals.failures.is_empty() && totals.has_required_coverage(workload)
}
