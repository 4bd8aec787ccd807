//! Checks the mutants of the runtime with `sim-runtime deploy`, which needs its own build under madsim.

use super::copy_with_mutants;
use super::process::{command, run};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use wukong_mutants::{Mutant, Workload};

/// The maximum number of seeds that are searched for a failure.
const SEEDS: &str = "300";

/// Removes the mutants of deployments from `mutants`. Returns those in `names`, or all of them if `names` is empty.
pub fn take_selected(mutants: &mut BTreeMap<String, Mutant>, names: &[String]) -> BTreeMap<String, Mutant> {
    let taken = mutants.extract_if(.., |_, mutant| matches!(mutant.simulation, Some(Workload::Deployment)));
    taken.filter(|(name, _)| names.is_empty() || names.contains(name)).collect()
}

/// Builds a copy of the source code with `mutants` in `work_dir`, and checks that a deployment detects each one.
pub fn check_all(work_dir: &Path, mutants: &BTreeMap<String, Mutant>) -> Result<()> {
    if mutants.is_empty() {
        return Ok(());
    }
    let tree = work_dir.join("tree");
    let target = work_dir.join("target");
    copy_with_mutants(&tree, mutants)?;
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "-p", "wukong-sim", "--bin", "sim-runtime"]).current_dir(&tree);
    let status = cargo.env("CARGO_TARGET_DIR", &target).env("RUSTFLAGS", "--cfg madsim").status()?;
    ensure!(status.success(), "the copy in {} does not compile; update the mutant's code", tree.display());
    let mut failed = Vec::new();
    for (number, name) in mutants.keys().enumerate() {
        match check(&target.join("debug/sim-runtime"), number) {
            Ok(details) => println!("caught {name:<34} {details:.140}"),
            Err(error) => {
                println!("FAILED {name:<34} {error:#}");
                failed.push(name.as_str());
            }
        }
    }
    ensure!(failed.is_empty(), "to repeat the failures: make mutants ARGS=\"{}\"", failed.join(" "));
    Ok(())
}

/// Returns the first violation with the mutant `number`, together with its seed.
fn check(simulator: &Path, number: usize) -> Result<String> {
    let deploy = |mutant, from: &str, seeds: &str| {
        run(command(simulator, mutant).args(["deploy", "--jobs", "1", "--from", from, "--seeds", seeds]))
    };
    let (_, output) = deploy(Some(number), "1", SEEDS)?;
    let found = output.lines().find_map(|line| line.strip_prefix("FAILED deployment of seed ")?.split_once(": "));
    let (seed, violation) = found.context("survived: no deployment violates an invariant")?;
    let (passed, output) = deploy(None, seed, "1")?;
    ensure!(passed, "the run also fails without the mutant: {output}");
    Ok(format!("seed {seed} at {violation}"))
}
