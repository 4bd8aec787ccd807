//! `sim raft exhaustive`: model-checks a slot or a channel within small bounds.
//!
//! The bounds apply to each *execution*, which is one sequence of steps from the initial state.

use crate::raft::exhaustive::{Bounds, Setup, search};
use clap::{Args, ValueEnum};
use std::time::Instant;

/// Arguments of `sim raft exhaustive`. The default of each bound depends on the mode.
#[derive(Args)]
pub struct ExhaustiveArgs {
    /// Run only this search
    #[arg(long, value_enum)]
    mode: Option<Setup>,
    /// Highest epoch that the slot may reach
    #[arg(long)]
    epochs: Option<u64>,
    /// Maximum number of proposed entries per execution
    #[arg(long)]
    entries: Option<u8>,
    /// Maximum number of crashes per execution
    #[arg(long)]
    crashes: Option<u8>,
    /// Maximum number of elections per execution
    #[arg(long)]
    elections: Option<u8>,
    /// Maximum number of timer ticks per execution, not counting those that start an election
    #[arg(long)]
    ticks: Option<u8>,
    /// Maximum number of reads per execution
    #[arg(long)]
    reads: Option<u8>,
    /// Maximum number of evictions of the channel per execution
    #[arg(long)]
    evictions: Option<u8>,
    /// Maximum number of config changes and barrier rounds per execution
    #[arg(long)]
    changes: Option<u8>,
    /// Maximum number of states to visit in each search
    #[arg(long, default_value_t = 1_000_000)]
    states: u64,
}

impl ExhaustiveArgs {
    /// Runs the selected searches and prints their results. Returns `true` if no visited state violates an invariant,
    /// even if a search stopped at the state limit.
    #[must_use]
    pub fn run(&self) -> bool {
        let setups = Setup::value_variants().iter().filter(|setup| self.mode.is_none_or(|mode| mode == **setup));
        setups.fold(true, |passed, &setup| {
            let started = Instant::now();
            let name = format!("{setup:?}").to_lowercase();
            let defaults = setup.bounds();
            let bounds = Bounds {
                epochs: self.epochs.unwrap_or(defaults.epochs),
                entries: self.entries.unwrap_or(defaults.entries),
                crashes: self.crashes.unwrap_or(defaults.crashes),
                elections: self.elections.unwrap_or(defaults.elections),
                ticks: self.ticks.unwrap_or(defaults.ticks),
                reads: self.reads.unwrap_or(defaults.reads),
                evictions: self.evictions.unwrap_or(defaults.evictions),
                changes: self.changes.unwrap_or(defaults.changes),
            };
            let result = search(setup, bounds, self.states);
            println!(
                "{name:<10} {} states, {} steps, depth {}, {:.1} s: {}",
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
