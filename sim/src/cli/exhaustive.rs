//! `sim raft exhaustive`: model-checks a three-replica Raft group within small bounds.
//!
//! The bounds apply to each *execution*, which is one sequence of steps from the initial state.

use crate::raft::exhaustive::{Bounds, search};
use clap::Args;
use std::time::Instant;

/// The values of `--mode`.
const MODES: [&str; 3] = ["boot", "elected", "assigned"];

/// Arguments of `sim raft exhaustive`.
#[derive(Args)]
pub struct ExhaustiveArgs {
    /// Run only this search: boot (elected group, no leader yet), elected (elected group with a leader) or assigned
    /// (channel group with an assigned leader)
    #[arg(long, value_parser = MODES)]
    mode: Option<String>,
    /// Highest epoch that a replica may reach
    #[arg(long, default_value_t = 2)]
    epochs: u64,
    /// Maximum number of proposed entries per execution (default: 1, or 0 in boot mode)
    #[arg(long)]
    entries: Option<u8>,
    /// Maximum number of crashes per execution (default: 1)
    #[arg(long)]
    crashes: Option<u8>,
    /// Maximum number of elections per execution (default: 1)
    #[arg(long)]
    elections: Option<u8>,
    /// Maximum number of timer ticks per execution, not counting those that start an election (default: 0)
    #[arg(long)]
    ticks: Option<u8>,
    /// Maximum number of reads per execution (default: 0)
    #[arg(long)]
    reads: Option<u8>,
    /// Maximum number of states to visit in each search
    #[arg(long, default_value_t = 1_000_000)]
    states: u64,
}

impl ExhaustiveArgs {
    /// Runs the selected searches and prints their results. Returns `true` if no visited state violates an invariant,
    /// even if a search stopped at the state limit.
    #[must_use]
    pub fn run(&self) -> bool {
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
            let result = search(assigned, bounds, self.states);
            println!(
                "{name:<9} {} states, {} steps, depth {}, {:.1} s: {}",
                result.states,
                result.steps,
                result.depth,
                started.elapsed().as_secs_f64(),
                if result.violation.is_some() {
                    "FAILED"
                } else if result.complete {
                    "complete"
                } else {
                    "incomplete (state limit reached)"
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
