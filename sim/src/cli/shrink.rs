//! `sim shrink`: minimizes a failing scenario, keeping each change only if the same check still fails.
//!
//! It ends the active phase early, removes actions (see `world::actions`) and lines, and resets keys to their defaults.

use crate::panics::PANIC;
use crate::report::{abbreviate_lines, failure_path, format_seconds};
use crate::run::{Outcome, finish, run_catching_panics, run_guarded};
use crate::world::{Phase, RunOptions, World};
use anyhow::Context;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::Violation;
use wukong_check::oracle::oracle_name;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::actions::ActionId;
use wukong_check::scenario::fault::Trigger;
use wukong_core::Shard;

/// The default time limit of a minimization, in seconds.
pub const SECONDS: u64 = 120;
/// A scenario with at most this many actions and faults is not worth more runs with other latencies.
const SIZE_GOAL: usize = 8;
/// The numbers of `time variant=` values with which each candidate runs, in successive rounds. A failure that needs a
/// race often disappears with an unrelated action, and returns with other latencies.
const VARIANTS: [u64; 3] = [1, 4, 16];
/// Lines that only other steps change.
const FIXED_LINES: [&str; 4] = ["wukong-scenario", "seed", "run", "actions"];
/// Lines whose keys stay, because the defaults could destroy the last copy of a row, or select another operation.
const LINES_WITH_FIXED_KEYS: [&str; 4] = ["fault", "change", "device", "at"];
/// Keys whose defaults are not simpler, or describe a cluster that cannot survive the faults.
const FIXED_KEYS: [&str; 7] = ["nodes", "initial", "replicas", "zones", "slots", "length", "end"];

/// Removes as many elements from `list` as possible, as long as `still_fails` returns `true` for the remaining
/// elements.
///
/// Tries to remove contiguous chunks, starting with half of the list and halving the chunk size in each pass.
pub fn minimize<T: Clone>(list: &[T], mut still_fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut best = list.to_vec();
    let mut chunk = best.len().div_ceil(2);
    while chunk > 0 {
        let mut at = 0;
        while at < best.len() {
            let mut candidate = best.clone();
            candidate.drain(at..(at + chunk).min(candidate.len()));
            if still_fails(&candidate) {
                best = candidate;
            } else {
                at += chunk;
            }
        }
        chunk /= 2;
    }
    best
}

/// Identifies the check behind a violation: the invariant, and the oracle or the location of the panic.
fn check_of(violation: &Violation) -> (&'static str, Option<&str>) {
    (violation.invariant, oracle_name(violation))
}

/// Runs a candidate. Stops at once if the simulator reports `target` during the run, or after `inputs_max` inputs.
#[must_use]
pub fn run_candidate(scenario: &Scenario, target: Option<&Violation>, inputs_max: u64) -> Outcome {
    let is_target = |v: &Violation| target.is_some_and(|target| check_of(v) == check_of(target));
    let run = |world: &mut World<Shard>| {
        while world.phase != Phase::Finished && world.step() {
            if world.inputs > inputs_max || world.violations.iter().any(is_target) {
                return Outcome::unfinished(world);
            }
        }
        finish(world)
    };
    run_guarded(scenario, RunOptions::default(), run).0
}

/// The result of a minimization.
#[derive(Debug)]
pub struct Shrunk {
    /// The smallest failing scenario that was found.
    pub scenario: Scenario,
    /// The violation in the run of `scenario`.
    pub violation: Violation,
    /// The actions that `scenario` runs, in order.
    pub actions: Vec<ActionId>,
    /// Number of actions in the original run.
    pub actions_before: usize,
    /// Number of candidates that were run.
    pub runs: u32,
}

/// The state of one minimization.
struct Shrinker<R> {
    best: Shrunk,
    /// Has the signature of [`run_candidate`].
    run: R,
    /// Number of inputs after which a candidate counts as passed, because it is not simpler.
    inputs_max: u64,
    /// Number of `time variant=` values to try when actions or lines are removed.
    variants: u64,
    deadline: Instant,
}

impl<R: Fn(&Scenario, Option<&Violation>, u64) -> Outcome> Shrinker<R> {
    /// Runs `candidate` and makes it the new best if it fails the same check. Returns `true` in that case.
    fn try_candidate(&mut self, mut candidate: Scenario) -> bool {
        if candidate == self.best.scenario || Instant::now() > self.deadline {
            return false;
        }
        self.best.runs += 1;
        let outcome = (self.run)(&candidate, Some(&self.best.violation), self.inputs_max);
        let Some(violation) = outcome.violations.iter().find(|v| check_of(v) == check_of(&self.best.violation)) else {
            return false;
        };
        self.best.violation = violation.clone();
        self.best.actions = outcome.actions;
        candidate.actions = Some(self.best.actions.iter().collect());
        self.best.scenario = candidate;
        true
    }

    fn try_edit(&mut self, edit: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.best.scenario.clone();
        edit(&mut candidate);
        self.try_candidate(candidate)
    }

    fn try_actions<'a>(&mut self, actions: impl Iterator<Item = &'a ActionId>) -> bool {
        let candidate = Scenario { actions: Some(actions.collect()), ..self.best.scenario.clone() };
        // An earlier step may already have dropped these actions, because they no longer ran.
        if self.best.actions.iter().all(|a| candidate.actions.iter().any(|set| set.contains(&a.source, a.number))) {
            return true;
        }
        self.try_variants(candidate, self.variants)
    }

    /// Tries `candidate` with `count` different latencies.
    fn try_variants(&mut self, mut candidate: Scenario, count: u64) -> bool {
        (0..count).any(|_| {
            let fails = self.try_candidate(candidate.clone());
            candidate.time.variant += 1;
            fails
        })
    }

    /// Ends the active phase shortly after the violation, or else as early as a bisection allows.
    fn shrink_length(&mut self) {
        let at = self.best.violation.at;
        let mut too_early = 0;
        if at < self.best.scenario.run.end.0 && self.try_edit(|s| s.run.end.0 = (at + 1).next_multiple_of(100 * MS)) {
            return;
        }
        while self.best.scenario.run.end.0 > too_early + SEC {
            let middle = self.best.scenario.run.end.0.midpoint(too_early).next_multiple_of(100 * MS);
            if !self.try_edit(|s| s.run.end.0 = middle) {
                too_early = middle;
            }
        }
    }

    /// Removes whole sources first, because the actions of a device depend on its first one.
    fn shrink_actions(&mut self) {
        let all = self.best.actions.clone();
        let sources = Vec::from_iter(all.iter().map(|action| &action.source).collect::<BTreeSet<_>>());
        minimize(&sources, |kept| self.try_actions(all.iter().filter(|a| kept.binary_search(&&a.source).is_ok())));
        let all = self.best.actions.clone();
        minimize(&all, |kept| self.try_actions(kept.iter()));
    }

    /// Removes lines, and then keys. This works on the text, so it covers every kind of line.
    fn shrink_text(&mut self) {
        for removes_lines in [true, false] {
            let text = Scenario { actions: None, ..self.best.scenario.clone() }.to_text();
            let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(' ').collect()).collect();
            let parts = removable_parts(&lines, removes_lines);
            let variants = if removes_lines { self.variants } else { 1 };
            minimize(&parts, |kept| {
                let is_kept = |part| kept.contains(&part) || !parts.contains(&part);
                let rest = lines.iter().enumerate().filter(|(l, _)| is_kept((*l, 0))).map(|(l, words)| {
                    let words = words.iter().enumerate().filter(|(w, _)| is_kept((l, *w)));
                    words.map(|(_, word)| *word).collect::<Vec<_>>().join(" ")
                });
                let actions = self.best.scenario.actions.clone();
                Scenario::parse(&rest.collect::<Vec<_>>().join("\n"))
                    .is_ok_and(|candidate| self.try_variants(Scenario { actions, ..candidate }, variants))
            });
        }
    }

    /// Lowers the numbers whose default is not their simplest value.
    fn shrink_numbers(&mut self) {
        while self.try_edit(|s| s.node.slots = (s.node.slots / 4).max(1)) {}
        while self.try_edit(|s| s.node.shards = (s.node.shards / 2).max(1)) {}
        while self.try_edit(|s| s.populations.iter_mut().for_each(|p| p.scripted_sends -= p.scripted_sends / 2)) {}
        for index in 0..self.best.scenario.faults.len() {
            // A fault that counts events needs that many messages.
            self.try_edit(|s| s.faults[index].fields.trigger = Trigger::default());
            while self.try_edit(|s| s.faults[index].fields.after /= 2) {}
        }
    }
}

/// Returns the `(line, word)` positions of the lines or of the keys that may be removed. Word 0 stands for its line.
fn removable_parts(lines: &[Vec<&str>], removes_lines: bool) -> Vec<(usize, usize)> {
    let positions = lines.iter().enumerate().flat_map(|(l, words)| (0..words.len()).map(move |w| (l, w)));
    let is_removable = |&(l, w): &(usize, usize)| {
        let keyword = lines[l][0];
        match lines[l][w].split_once('=') {
            None => removes_lines && w == 0 && keyword != "node" && !FIXED_LINES.contains(&keyword),
            Some((key, _)) => !removes_lines && !LINES_WITH_FIXED_KEYS.contains(&keyword) && !FIXED_KEYS.contains(&key),
        }
    };
    positions.filter(is_removable).collect()
}

/// Returns the smallest failing scenario found within `budget`, or `None` if `scenario` does not fail. `run` is
/// [`run_candidate`], except in tests.
pub fn shrink(
    scenario: &Scenario,
    budget: Duration,
    run: impl Fn(&Scenario, Option<&Violation>, u64) -> Outcome,
) -> Option<Shrunk> {
    let deadline = Instant::now() + budget;
    let outcome = run(scenario, None, u64::MAX);
    let violation = outcome.earliest_violation()?.clone();
    let Outcome { actions, inputs, active_ns, .. } = outcome;
    let best = Shrunk { scenario: scenario.clone(), violation, actions_before: actions.len(), actions, runs: 1 };
    let mut s = Shrinker { best, run, inputs_max: 2 * inputs + 10_000, variants: 1, deadline };
    // Without a fixed end, a run with fewer actions would last longer to reach its number of inputs.
    s.try_edit(|scenario| scenario.run.end.0 = active_ns.max(1));
    for variants in VARIANTS {
        s.variants = variants;
        loop {
            let previous = s.best.scenario.clone();
            s.shrink_length();
            s.shrink_actions();
            s.shrink_text();
            s.shrink_numbers();
            if s.best.scenario == previous {
                break;
            }
        }
        if s.best.actions.len() + s.best.scenario.faults.len() <= SIZE_GOAL {
            break;
        }
    }
    Some(s.best)
}

/// Shrinks a scenario, prints the result, and saves it with its page.
///
/// # Errors
/// Returns an error if the scenario passes, or if a file cannot be written.
pub fn shrink_and_report(scenario: &Scenario, budget: Duration) -> anyhow::Result<()> {
    let started = Instant::now();
    let shrunk = shrink(scenario, budget, run_candidate).context("nothing to shrink, because the scenario passes")?;
    let steps_before = scenario.steps.len();
    let Shrunk { scenario, mut violation, actions, actions_before, runs } = shrunk;
    if violation.invariant == PANIC {
        // The candidates ran without the text of the input.
        let outcome = run_catching_panics::<Shard>(&scenario, RunOptions::default());
        violation = outcome.violations.into_iter().find(|v| v.invariant == PANIC).unwrap_or(violation);
    }
    let text = scenario.to_text();
    let path = failure_path(&scenario, &violation);
    let [file, page] = ["shrunk.scn", "shrunk.html"].map(|extension| path.with_extension(extension));
    std::fs::write(&file, &text).with_context(|| format!("cannot write {}", file.display()))?;
    crate::page::write(&scenario, &violation, &page).with_context(|| format!("cannot write {}", page.display()))?;
    print!("{text}");
    eprintln!("{} at {}: {}", violation.invariant, format_seconds(violation.at), abbreviate_lines(&violation.message));
    let before = actions_before + steps_before;
    let after = actions.len() + scenario.steps.len();
    eprintln!("{after} of {before} actions and {} faults left after {runs} runs", scenario.faults.len());
    if started.elapsed() > budget {
        eprintln!("stopped at the time limit of {} s; raise it with --seconds", budget.as_secs());
    }
    eprintln!("scenario: {}\npage:     {}", file.display(), page.display());
    Ok(())
}
