//! Planted bugs: each must be noticed by an oracle within its budget.

/// Runs every mutant (or the one named), two at a time; true when all were caught.
#[cfg(feature = "mutants")]
#[must_use]
pub fn mutants(only: Option<&str>, nodes: u8, budget: u64, events: u64) -> bool {
    use wukong_core::mutants::Mutant;

    let all = if nodes == 1 { Mutant::ALL.to_vec() } else { [&Mutant::CLUSTER[..], &Mutant::RETENTION].concat() };
    let named = |m: &Mutant| only.is_none_or(|o| o == format!("{m:?}"));
    let wanted: Vec<Mutant> = all.iter().copied().filter(named).collect();
    if wanted.is_empty() {
        return super::seeds::said(
            "no such planted bug: see core/base/src/mutants.rs; those of clusters want --nodes 3",
        );
    }
    let mut survived = 0;
    let hunt = |i| hunt_in_worlds(wanted[i as usize], nodes, budget, events);
    super::seeds::each(0..wanted.len() as u64, 2, hunt, |_, (caught, line)| {
        survived += u64::from(!caught);
        println!("{line}");
        true
    });
    survived == 0
}

/// Whether a mutant was noticed, and what there is to say of it.
#[cfg(feature = "mutants")]
fn hunt_in_worlds(mutant: wukong_core::mutants::Mutant, nodes: u8, budget: u64, events: u64) -> (bool, String) {
    use super::load;
    use crate::run::run_caught;
    use crate::world::Mode;
    use wukong_check::scenario::{Scenario, plan};
    use wukong_core::Shard;

    const SEEDS_OF_A_SCENARIO: u64 = 20;
    let name = format!("{mutant:?}");
    let mode = Mode { mutant: Some(mutant), ..Mode::default() };
    let directed = directed(if nodes == 1 { "mutants" } else { "cluster/mutants" }, &name);
    let written: Vec<Scenario> = match directed.iter().map(|path| load(path)).collect() {
        Ok(written) => written,
        Err(why) => return (false, format!("UNPROVEN {name:<26} {why}")),
    };
    // Any change of the core shifts the timing that a scenario was written for.
    let under = |n: u64| written.iter().map(move |s| (Scenario { seed: s.seed.wrapping_add(n), ..s.clone() }, true));
    let scenarios = (0..SEEDS_OF_A_SCENARIO).flat_map(under);
    // Of several nodes a world lasts longer.
    let budget = if nodes == 1 { budget } else { budget.min(120) };
    // Bugs of hooks have their scenarios, and the others show sooner without.
    let deletes = wukong_core::mutants::Mutant::RETENTION.contains(&mutant);
    let fit = if deletes { Scenario::with_retention } else { Scenario::without_hooks };
    let generated = (0..budget).map(|seed| (fit(plan::generate_on(nodes, seed, events)), false));
    let mut runs = 0;
    let caught = scenarios.chain(generated).find_map(|(scenario, scripted)| {
        runs += 1;
        let outcome = run_caught::<Shard>(&scenario, mode);
        let mut all: Vec<&str> = outcome.violations.iter().map(|v| v.invariant).collect();
        all.sort_unstable();
        all.dedup();
        outcome.violations.first().map(|v| (all.join(" "), v.what.clone(), scripted, scenario))
    });
    let Some((invariant, what, scripted, scenario)) = caught else {
        return (false, format!("SURVIVED {name:<26} {runs} runs"));
    };
    let by = if scripted { "its scenario".to_owned() } else { format!("seed {}", scenario.seed) };
    // A world that fails anyway proves nothing.
    if let Some(v) = run_caught::<Shard>(&scenario, Mode::default()).violations.first() {
        return (false, format!("UNPROVEN {name:<26} {by} fails without it too: {v}"));
    }
    let what: String = what.chars().take(90).collect();
    (true, format!("caught   {name:<26} {runs:>5} runs, {by}: {invariant}: {what}"))
}

/// How the hunt for a mutant went.
#[cfg(feature = "mutants")]
pub(super) struct Hunt {
    pub is_caught: bool,
    pub runs: u64,
    /// Seconds.
    pub took: f64,
}

/// Runs plans, each with whether it was written for this mutant, until one fails; says what noticed it.
#[cfg(feature = "mutants")]
pub(super) fn hunt<P>(
    name: &str,
    plans: impl Iterator<Item = (P, bool)>,
    seed: impl Fn(&P) -> u64,
    run: impl Fn(&P) -> Option<wukong_check::history::Violation>,
) -> Hunt {
    let began = std::time::Instant::now();
    let mut runs = 0;
    let caught = plans.into_iter().find_map(|(plan, scripted)| {
        runs += 1;
        run(&plan).map(|v| (v.to_string(), scripted, seed(&plan)))
    });
    let took = began.elapsed().as_secs_f64();
    match &caught {
        Some((what, scripted, seed)) => {
            let by = if *scripted { format!("its scenario, seed {seed}") } else { format!("seed {seed}") };
            let what: String = what.chars().take(110).collect();
            println!("caught   {name:<26} {runs:>4} runs {took:>5.1} s, {by}: {what}");
        }
        None => println!("SURVIVED {name:<26} {runs:>4} runs {took:>5.1} s"),
    }
    Hunt { is_caught: caught.is_some(), runs, took }
}

/// Scenarios written for a mutant.
#[cfg(feature = "mutants")]
pub(super) fn directed(folder: &str, name: &str) -> Vec<std::path::PathBuf> {
    let mut files = super::scenarios_in(folder);
    files.retain(|f| f.file_stem().is_some_and(|s| s.to_string_lossy().starts_with(name)));
    files
}

/// Without the feature there is nothing to plant.
#[cfg(not(feature = "mutants"))]
#[must_use]
pub fn mutants(_: Option<&str>, _: u8, _: u64, _: u64) -> bool {
    super::seeds::said("build with --features mutants: `make mutants`")
}
