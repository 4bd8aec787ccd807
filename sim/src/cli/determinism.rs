//! `sim determinism` checks that a seed always produces the same run. It starts `sim trace`, which prints the trace of
//! one run, in child processes.
//!
//! The *trace* of a run is a running hash of the inputs and outputs of its shards. The hash is printed at regular
//! *checkpoints*. Two processes that run the same seed must print identical traces. Optionally, another build of the
//! simulator is compared too.
//!
//! The *hash seed* seeds the core's hash maps. A different hash seed may change the trace, but must not change the
//! *visible hash*, which covers only the behavior that clients see.

use super::GeneratorOptions;
use super::seeds::run_process;
use crate::run::{Outcome, run};
use crate::world::RunOptions;
use anyhow::{Result, anyhow};
use std::ops::Range;
use std::path::Path;
use wukong_check::scenario::Scenario;
use wukong_core::Shard;

/// Number of inputs between two trace checkpoints.
const CHECKPOINT_INTERVAL: u64 = 1_000;

/// Runs a scenario with the given hash seed and prints its trace.
///
/// The output is one checkpoint hash per line, followed by a summary line. If `print_range` is set, prints the events
/// in that range of input numbers instead of the hashes.
pub fn print_trace(mut scenario: Scenario, hash_seed: u64, print_range: Option<(u64, u64)>) {
    scenario.node.hash_seed = hash_seed;
    let o: Outcome = run::<Shard>(
        scenario,
        RunOptions { print: print_range, checkpoint_interval: CHECKPOINT_INTERVAL, ..RunOptions::default() },
    );
    if print_range.is_none() {
        o.checkpoints.iter().for_each(|c| println!("{c:016x}"));
        println!("inputs {} trace {:016x} visible {:016x}", o.inputs, o.trace_hash, o.visible_hash);
    }
}

/// Runs `binary trace` as a child process and returns its output lines. The options in `source` select the scenario.
fn trace_in_child(binary: &Path, source: &str, hash_seed: u64, range: Option<(u64, u64)>) -> Result<Vec<String>> {
    let print = range.map_or_else(String::new, |(from, to)| format!(" --print-from {from} --print-to {to}"));
    let args: Vec<String> = format!("trace {source} --hash {hash_seed}{print}").split(' ').map(Into::into).collect();
    Ok(run_process(binary, &args)?.lines().map(str::to_owned).collect())
}

/// Runs each seed in several processes. Returns `true` if the traces match and a different hash seed gives the same
/// visible hash.
///
/// `other_binary` is another build of the simulator that must produce the same traces.
#[must_use]
pub fn check_determinism(seeds: Range<u64>, generator: GeneratorOptions, other_binary: Option<&Path>) -> bool {
    let count = seeds.end - seeds.start;
    match check_seeds(seeds, generator, other_binary) {
        Ok(()) => {
            let build = if other_binary.is_some() { ", the other build" } else { "" };
            println!(
                "{count} seeds are deterministic: a second process{build} and another hash seed give the same result"
            );
            true
        }
        Err(e) => {
            println!("{e}");
            false
        }
    }
}

fn check_seeds(seeds: Range<u64>, generator: GeneratorOptions, other_binary: Option<&Path>) -> Result<()> {
    let current_exe =
        std::env::current_exe().map_err(|e| anyhow!("failed to find the path of the current executable: {e}"))?;
    for seed in seeds {
        let source = format!("{generator} --seed {seed}");
        let first = trace_in_child(&current_exe, &source, 0, None)?;
        compare_traces(&current_exe, &current_exe, &source, &first)?;
        if let Some(other_binary) = other_binary {
            compare_traces(&current_exe, other_binary, &source, &first)?;
        }
        let visible_hash = |lines: &[String]| lines.last().and_then(|l| l.split(" visible ").nth(1)).map(str::to_owned);
        // Any hash seed other than 0 would do here.
        let rehashed = trace_in_child(&current_exe, &source, 0xDEC0_DE00 + seed, None)?;
        if visible_hash(&first) != visible_hash(&rehashed) {
            return Err(anyhow!(
                "seed {seed}: a different hash seed changes the behavior that clients see\n  {:?}\n  {:?}",
                first.last(),
                rehashed.last()
            ));
        }
    }
    Ok(())
}

/// Runs `second_binary` and compares its trace with `first`, the trace of `first_binary`. On a mismatch, runs both
/// binaries again to find the first event that differs.
fn compare_traces(first_binary: &Path, second_binary: &Path, source: &str, first: &[String]) -> Result<()> {
    let second = trace_in_child(second_binary, source, 0, None)?;
    if first == second {
        return Ok(());
    }
    let checkpoint = first.iter().zip(&second).take_while(|(a, b)| a == b).count() as u64;
    let range = Some((checkpoint * CHECKPOINT_INTERVAL, (checkpoint + 1) * CHECKPOINT_INTERVAL));
    let a = trace_in_child(first_binary, source, 0, range)?;
    let b = trace_in_child(second_binary, source, 0, range)?;
    let line = a.iter().zip(&b).position(|(x, y)| x != y).unwrap_or_else(|| a.len().min(b.len()));
    let show = |lines: &[String]| lines.get(line).cloned().unwrap_or_else(|| "(end of trace)".into());
    Err(anyhow!(
        "traces of {source:?} differ\n  {}: {}\n  {}: {}",
        first_binary.display(),
        show(&a),
        second_binary.display(),
        show(&b)
    ))
}
