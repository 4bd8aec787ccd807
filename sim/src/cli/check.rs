//! `sim check`: checks that a regression scenario passes, and that it reaches the case for which it was written.

use crate::raft::{self, plan::Plan};
use crate::run::run_catching_panics;
use anyhow::{Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use wukong_check::scenario::Scenario;

/// Maximum number of runs of one file. A change of the core shifts the timing, so a single seed may miss the case.
const SEEDS_MAX: u64 = 12;
/// A run must have more acknowledged messages than this, or the oracles would have too little to check.
const ACKED_MIN: u64 = 20;

/// Runs a file with consecutive seeds until one run reaches all counters of its `expect` lines. Prints their values.
///
/// # Errors
/// Returns an error if the file has no `expect` line, if any run fails, or if no run reaches the counters.
pub fn check(path: &Path) -> Result<()> {
    super::seeds::load(path, |text| {
        let lines = text.lines().filter_map(|line| line.strip_prefix("expect "));
        let names: Vec<&str> = lines.flat_map(|line| line.split(',').map(str::trim)).collect();
        ensure!(!names.is_empty(), "no `expect` line; name a counter that only the case of this scenario reaches");
        for offset in 0..SEEDS_MAX {
            let counts = run(text, offset)?;
            let counts = Vec::from_iter(names.iter().map(|name| (name, counts.get(*name).copied().unwrap_or(0))));
            println!("{} seed +{offset}: {counts:?}", path.display());
            if counts.iter().all(|(_, count)| *count > 0) {
                return Ok(());
            }
        }
        bail!("none of {SEEDS_MAX} seeds reached all of {names:?}; retime the scenario, or write a scripted test")
    })
}

/// Runs a scenario of either simulator with `offset` added to its seed, and returns its coverage counters.
fn run(text: &str, offset: u64) -> Result<BTreeMap<String, u64>> {
    let (violations, acked, counts) = if text.lines().any(|line| line.starts_with("raft scenario")) {
        let plan = Plan::parse(text)?;
        let o = raft::run::run(&Plan { seed: plan.seed.wrapping_add(offset), ..plan }, Default::default());
        (o.violations, o.acked, o.coverage.iter().map(|(name, count)| (name.to_owned(), count)).collect())
    } else {
        let scenario = Scenario::parse(text).map(|s| Scenario { seed: s.seed.wrapping_add(offset), ..s })?;
        let o = run_catching_panics::<wukong_core::Shard>(&scenario, Default::default());
        if !o.violations.is_empty() {
            println!("page: {}", crate::report::write_page(&scenario, &o, Path::new("")));
        }
        let ended = o.coverage.count("change ended");
        let changes = scenario.changes.len() as u64;
        ensure!(ended == changes, "seed +{offset}: {ended} of {changes} changes ended: {:?}", o.violations);
        (o.violations, o.acked, o.coverage.all_counts().into_iter().collect())
    };
    ensure!(violations.is_empty(), "seed +{offset}: {violations:?}");
    ensure!(acked > ACKED_MIN, "seed +{offset}: only {acked} messages were acknowledged; add load");
    Ok(counts)
}
