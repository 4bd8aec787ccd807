//! `sim mutants`: mutation testing of the oracles (the checks that validate a simulation run).
//!
//! A mutant is a deliberate bug that can be enabled in the core. An oracle must detect each mutant within a limited
//! number of runs. The output reports a mutant as `caught`, as `SURVIVED` (no run failed), or as `UNPROVEN` (a scenario
//! could not be loaded, or also fails without the mutant).

use wukong_core::mutants::RaftMutant;

/// Looks up a Raft mutant by name. The error lists the known names.
pub(super) fn find_raft_mutant(name: &str) -> Result<RaftMutant, String> {
    let mutant = RaftMutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
    mutant.ok_or_else(|| format!("unknown Raft mutant `{name}`; expected one of {:?}", RaftMutant::ALL))
}

/// Tests the single-node mutants if `nodes` is 1, and the cluster and retention mutants otherwise. Uses two threads. If
/// `only` is set, tests only the mutant with that name. Returns `true` if all tested mutants were caught.
#[cfg(feature = "mutants")]
#[must_use]
pub fn run_mutants(only: Option<&str>, nodes: u8, seeds_max: u64, events: u64) -> bool {
    use wukong_core::mutants::Mutant;

    let all =
        if nodes == 1 { Mutant::SINGLE_NODE.to_vec() } else { [&Mutant::CLUSTER[..], &Mutant::RETENTION].concat() };
    let is_selected = |m: &Mutant| only.is_none_or(|o| o == format!("{m:?}"));
    let selected: Vec<Mutant> = all.iter().copied().filter(is_selected).collect();
    if selected.is_empty() {
        return super::seeds::report_error(
            "unknown mutant; see core/base/src/mutants.rs for the names (cluster mutants require --nodes 3)",
        );
    }
    let mut survived = 0;
    let test_mutant = |i| test_shard_mutant(selected[i as usize], nodes, seeds_max, events);
    super::seeds::run_seeds(0..selected.len() as u64, 2, test_mutant, |_, (caught, line)| {
        survived += u64::from(!caught);
        println!("{line}");
        true
    });
    survived == 0
}

/// Enables a mutant and runs scenarios until one fails: first those handwritten for this mutant, then generated ones.
/// Returns whether the mutant was caught, and the line to print.
#[cfg(feature = "mutants")]
fn test_shard_mutant(mutant: wukong_core::mutants::Mutant, nodes: u8, seeds_max: u64, events: u64) -> (bool, String) {
    use super::load;
    use crate::run::run_catching_panics;
    use crate::world::RunOptions;
    use wukong_check::scenario::{Scenario, plan};
    use wukong_core::Shard;

    // Number of seeds with which each handwritten scenario is run.
    const SCENARIO_SEEDS: u64 = 20;
    let name = format!("{mutant:?}");
    let options = RunOptions { mutant: Some(mutant), ..RunOptions::default() };
    let paths = mutant_scenarios(if nodes == 1 { "mutants" } else { "cluster/mutants" }, &name);
    let handwritten: Vec<Scenario> = match paths.iter().map(|path| load(path)).collect() {
        Ok(handwritten) => handwritten,
        Err(error) => return (false, format!("UNPROVEN {name:<26} {error}")),
    };
    // Any change to the core shifts the timing that a handwritten scenario depends on, so try several seeds.
    let with_seed_offset =
        |n: u64| handwritten.iter().map(move |s| (Scenario { seed: s.seed.wrapping_add(n), ..s.clone() }, true));
    let scenarios = (0..SCENARIO_SEEDS).flat_map(with_seed_offset);
    // Multi-node runs take longer, so use fewer seeds.
    let seeds_max = if nodes == 1 { seeds_max } else { seeds_max.min(120) };
    // Generated scenarios run without hooks, because that catches most mutants sooner. The mutants in the hook code
    // have handwritten scenarios instead.
    let is_retention_mutant = wukong_core::mutants::Mutant::RETENTION.contains(&mutant);
    let adapt = if is_retention_mutant { Scenario::with_retention } else { Scenario::without_hooks };
    let generated = (0..seeds_max).map(|seed| (adapt(plan::generate_on(nodes, seed, events)), false));
    let mut runs = 0;
    let caught = scenarios.chain(generated).find_map(|(scenario, is_handwritten)| {
        runs += 1;
        let outcome = run_catching_panics::<Shard>(&scenario, options);
        let mut invariants: Vec<&str> = outcome.violations.iter().map(|v| v.invariant).collect();
        invariants.sort_unstable();
        invariants.dedup();
        outcome.violations.first().map(|v| (invariants.join(" "), v.message.clone(), is_handwritten, scenario))
    });
    let Some((invariants, message, is_handwritten, scenario)) = caught else {
        return (false, format!("SURVIVED {name:<26} {runs} runs"));
    };
    let caught_by = if is_handwritten { "handwritten scenario".to_owned() } else { format!("seed {}", scenario.seed) };
    // The failure proves nothing if the scenario also fails without the mutant.
    if let Some(v) = run_catching_panics::<Shard>(&scenario, RunOptions::default()).violations.first() {
        return (false, format!("UNPROVEN {name:<26} {caught_by} also fails without the mutant: {v}"));
    }
    let message: String = message.chars().take(90).collect();
    (true, format!("caught   {name:<26} {runs:>5} runs, {caught_by}: {invariants}: {message}"))
}

/// The result of testing one Raft mutant.
#[cfg(feature = "mutants")]
pub(super) struct MutantResult {
    /// Whether a run violated an invariant.
    pub is_caught: bool,
    /// Number of runs, including the one that caught the mutant.
    pub runs: u64,
    /// Wall-clock duration of all runs, in seconds.
    pub elapsed_secs: f64,
}

/// Runs `plans` until one fails, and prints the violation that caught the mutant.
///
/// Each plan is paired with a flag that is `true` if the plan was handwritten for this mutant.
#[cfg(feature = "mutants")]
pub(super) fn test_raft_mutant<P>(
    name: &str,
    plans: impl Iterator<Item = (P, bool)>,
    seed_of: impl Fn(&P) -> u64,
    run: impl Fn(&P) -> Option<wukong_check::history::Violation>,
) -> MutantResult {
    let started = std::time::Instant::now();
    let mut runs = 0;
    let caught = plans.into_iter().find_map(|(plan, is_handwritten)| {
        runs += 1;
        run(&plan).map(|v| (v.to_string(), is_handwritten, seed_of(&plan)))
    });
    let elapsed_secs = started.elapsed().as_secs_f64();
    match &caught {
        Some((message, is_handwritten, seed)) => {
            let caught_by =
                if *is_handwritten { format!("handwritten scenario, seed {seed}") } else { format!("seed {seed}") };
            let message: String = message.chars().take(110).collect();
            println!("caught   {name:<26} {runs:>4} runs {elapsed_secs:>5.1} s, {caught_by}: {message}");
        }
        None => println!("SURVIVED {name:<26} {runs:>4} runs {elapsed_secs:>5.1} s"),
    }
    MutantResult { is_caught: caught.is_some(), runs, elapsed_secs }
}

/// Returns the handwritten scenarios of a mutant: the files in `folder` whose name starts with `name`.
#[cfg(feature = "mutants")]
pub(super) fn mutant_scenarios(folder: &str, name: &str) -> Vec<std::path::PathBuf> {
    let mut files = super::scenarios_in(folder);
    files.retain(|f| f.file_stem().is_some_and(|s| s.to_string_lossy().starts_with(name)));
    files
}

/// Prints an error and returns `false`, because this build does not have the `mutants` feature.
#[cfg(not(feature = "mutants"))]
#[must_use]
pub fn run_mutants(_: Option<&str>, _: u8, _: u64, _: u64) -> bool {
    super::seeds::report_error("this command requires a build with `--features mutants`; run `make mutants`")
}
