//! `sim raft exhaustive`: small worlds, exhaustively.

use super::mutants::find_raft_mutant;
use super::seeds::report_error;
use crate::raft::exhaustive::{Bounds, search};
use clap::Args;
use std::time::Instant;

/// The values of `--mode`.
const MODES: [&str; 3] = ["boot", "elected", "assigned"];

#[derive(Args)]
pub struct ExhaustiveArgs {
    /// Only this search: boot (an elected group before anything happened), elected, or assigned (both with a leader)
    #[arg(long, value_parser = MODES)]
    mode: Option<String>,
    #[arg(long, default_value_t = 2)]
    epochs: u64,
    #[arg(long)]
    entries: Option<u8>,
    #[arg(long)]
    crashes: Option<u8>,
    #[arg(long)]
    elections: Option<u8>,
    #[arg(long)]
    ticks: Option<u8>,
    #[arg(long)]
    reads: Option<u8>,
    /// Look at so many states at most
    #[arg(long, default_value_t = 1_000_000)]
    states: u64,
    /// Plant this bug (a build with the feature `mutants`)
    #[arg(long)]
    mutant: Option<String>,
}

impl ExhaustiveArgs {
    /// True when no state breaks a rule.
    #[must_use]
    pub fn run(&self) -> bool {
        let mutant = match self.mutant.as_deref().map(find_raft_mutant).transpose() {
            Ok(mutant) => mutant,
            Err(error) => return report_error(&error),
        };
        if mutant.is_some() && !cfg!(feature = "mutants") {
            return report_error("--mutant requires a build with `--features mutants`");
        }
        let modes = MODES.into_iter().filter(|n| self.mode.as_ref().is_none_or(|m| m == n));
        modes.fold(true, |passed, name| {
            let started = Instant::now();
            let (boot, assigned) = (name == "boot", name == "assigned");
            let defaults = Bounds::default();
            let bounds = Bounds {
                epochs: self.epochs,
                entries: self.entries.unwrap_or(if boot { 0 } else { defaults.entries }),
                crashes: self.crashes.unwrap_or(defaults.crashes),
                elections: self.elections.unwrap_or(defaults.elections),
                ticks: self.ticks.unwrap_or(defaults.ticks),
                reads: self.reads.unwrap_or(defaults.reads),
                start_with_leader: !boot,
            };
            let result = search(assigned, bounds, mutant, self.states);
            println!(
                "{name:<9} {} states, {} steps, depth {}, {:.1} s: {}",
                result.states,
                result.steps,
                result.depth,
                started.elapsed().as_secs_f64(),
                if result.violation.is_some() {
                    "FAILED"
                } else if result.complete {
                    "all that there are"
                } else {
                    "not all"
                },
            );
            if let Some((v, path)) = &result.violation {
                println!("  {}: {}", v.invariant, v.message);
                path.iter().enumerate().for_each(|(i, step)| println!("  {:>3} {step}", i + 1));
            }
            passed && result.violation.is_none()
        })
    }
}
