//! `sim sweep`: runs the generated scenarios of many seeds and checks their combined coverage.
//!
//! Coverage counters count how often the runs reached states of interest. A large sweep must reach every *required*
//! state at least once, and every oracle must reach its floors: a number and a percentage of checked cases.
//!
//! By default, the sweep stops at the first failure and saves its scenario.

use super::seeds::{SweepOptions, run_seeds};
use super::{GeneratorOptions, failures_dir};
use crate::report;
use crate::run::{Outcome, run_catching_panics};
use crate::sometimes::{Coverage, missing_required, missing_with_only_requests};
use crate::world::RunOptions;
use std::time::Instant;
use wukong_check::oracle::{self, Cases, Oracle};
use wukong_core::Shard;

/// Counters summed over all runs of a sweep.
#[derive(Default)]
struct Totals {
    /// Number of nodes in each run.
    nodes: u8,
    /// Whether the runs have only the request workload, and therefore cannot reach most states.
    has_only_requests: bool,
    runs: u64,
    /// Number of events popped from the event heap: arrivals, completions and timers.
    events: u64,
    inputs: u64,
    acked: u64,
    received: u64,
    crashes: u64,
    simulated_ns: u64,
    failures: Vec<(u64, Outcome)>,
    coverage: Coverage,
    /// The checked and exempted cases, by oracle name.
    checks: std::collections::BTreeMap<&'static str, Cases>,
}

/// A sweep of at least this many seeds must reach the required coverage.
const COVERAGE_SEEDS_MIN: u64 = 200;
/// If required coverage is still missing after the requested seeds, the sweep runs more seeds, up to this multiple of
/// the requested number. A sweep can miss a state by chance: only one cluster seed in 250 has a SEND on a full disk.
const SEEDS_FACTOR_MAX: u64 = 10;
/// Number of seeds between two progress lines.
const PROGRESS_INTERVAL: u64 = 250;

impl Totals {
    /// Returns each oracle that has checked a run and has a floor in this sweep, with its cases.
    fn oracles(&self) -> impl Iterator<Item = (&'static Oracle, Cases)> {
        let oracles = oracle::ALL.iter().filter(|oracle| !self.has_only_requests || oracle.name == "model");
        oracles.filter_map(|oracle| Some((oracle, *self.checks.get(oracle.name)?)))
    }

    /// Returns the names of the oracles whose cases are below a floor.
    fn oracles_below_floor(&self) -> Vec<&'static str> {
        self.oracles()
            .filter(|(oracle, cases)| !oracle.meets_floors(*cases, self.nodes))
            .map(|(oracle, _)| oracle.name)
            .collect()
    }

    /// Returns the required states that no run has reached, and the oracles below a floor. The result is empty if there
    /// were too few runs to require coverage.
    fn missing_coverage(&self) -> Vec<String> {
        let oracles = self.oracles_below_floor().into_iter().map(|name| format!("floor of {name}"));
        let missing = if self.has_only_requests { missing_with_only_requests } else { missing_required };
        missing(&self.coverage).into_iter().chain(oracles).filter(|_| self.runs >= COVERAGE_SEEDS_MIN).collect()
    }

    fn print_progress(&self, started: Instant) {
        let failed = self.failures.len();
        let seconds = started.elapsed().as_secs();
        let missing = self.missing_coverage();
        eprintln!("{} seeds, {failed} failed, {seconds} s, missing coverage: {missing:?}", self.runs);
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
        for (name, cases) in &o.checks {
            *self.checks.entry(name).or_default() += *cases;
        }
        if !o.violations.is_empty() {
            self.failures.push((seed, o));
        }
    }
}

/// Runs `seeds` generated scenarios, and prints a report. Runs additional seeds if required coverage is still missing.
///
/// Returns `true` if all runs passed and the required coverage was reached. A small sweep does not need to reach that
/// coverage (see `COVERAGE_SEEDS_MIN`).
#[must_use]
pub fn sweep(seeds: u64, generator: GeneratorOptions, options: SweepOptions) -> bool {
    let started = Instant::now();
    let mut totals = Totals { nodes: generator.nodes, has_only_requests: generator.requests, ..Totals::default() };
    let run = |seed| run_catching_panics::<Shard>(&generator.scenario(seed), RunOptions::default());
    let mut next = options.from;
    while next == options.from
        || (totals.failures.is_empty()
            && !totals.missing_coverage().is_empty()
            && next < options.from + SEEDS_FACTOR_MAX * seeds)
    {
        let is_first = next == options.from;
        if !is_first {
            totals.print_progress(started);
        }
        let batch = if is_first { options.seed_count(seeds) } else { seeds.div_ceil(10) };
        run_seeds(next..next + batch, options.jobs, run, |seed, outcome| {
            let passed = outcome.violations.is_empty();
            if let Some(violation) = outcome.violations.first().filter(|_| options.keep_going) {
                eprintln!("seed {seed} violates {}", violation.invariant);
            }
            totals.add(seed, outcome);
            if totals.runs.is_multiple_of(PROGRESS_INTERVAL) {
                totals.print_progress(started);
            }
            (passed || options.keep_going) && !(is_first && options.is_out_of_time(started))
        });
        next = options.from + totals.runs;
    }
    totals.failures.sort_by_key(|(seed, _)| *seed);
    let elapsed_secs = started.elapsed().as_secs_f64();
    println!(
        "{} seeds from {}  {} events  {} inputs  {} acked  {} received  {} crashes  simulated {} h  {:.1} s  {:.1} \
         seeds/s  {:.0} events/s",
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
    print!("{}", report::format_exemption_table(&totals.coverage));
    print!("{}", report::format_oracle_table(totals.oracles(), generator.nodes));
    if !generator.requests || options.all {
        print!("{}", report::format_membership_table(&totals.coverage));
        print!("{}", report::format_coverage(&totals.coverage, options.all));
    }
    for (seed, outcome) in totals.failures.iter().take(options.failures_shown_max()) {
        let scenario = generator.scenario(*seed);
        match report::save_scenario(&failures_dir(), &scenario, outcome) {
            Ok(path) if options.keep_going => {
                let v = &outcome.violations[0];
                let message: String = v.message.chars().take(200).collect();
                let page = report::write_page(&scenario, outcome, &path);
                println!("FAILED {} seed {seed}: {message}  {}  {page}", v.invariant, path.display());
            }
            Ok(path) => print!("{}", report::format_failure(&scenario, outcome, &path)),
            Err(e) => eprintln!("failed to save the scenario: {e}"),
        }
    }
    let below_floor = totals.oracles_below_floor();
    if totals.runs >= COVERAGE_SEEDS_MIN && !below_floor.is_empty() {
        println!("FAILED: these oracles checked too few cases: {}", below_floor.join(", "));
    }
    if options.keep_going && !totals.failures.is_empty() {
        print!("{}", report::format_failure_table(&totals.failures));
        println!(
            "{} of {} seeds failed; to rerun one: sim run {generator} --seed N",
            totals.failures.len(),
            totals.runs,
        );
    }
    totals.failures.is_empty() && totals.missing_coverage().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oracle_is_below_floor_with_too_few_checked_cases() {
        let below_floor = |checked, exempted| {
            let mut totals = Totals { nodes: 3, ..Totals::default() };
            let checks = vec![("send_progress", Cases { checked, exempted })];
            totals.add(1, Outcome { checks, ..Outcome::default() });
            totals.oracles_below_floor()
        };
        assert_eq!(below_floor(100_000, 100_000), [""; 0]);
        assert_eq!(below_floor(100_000, 100_001), ["send_progress"]);
        assert_eq!(below_floor(100, 0), ["send_progress"]);
    }
}
