//! The simulator's command line.
#![forbid(unsafe_code)]

use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use wukong_check::scenario::line::Value;
use wukong_check::scenario::plan;
use wukong_sim::cli::determinism::{TraceSource, check_determinism, print_trace};
use wukong_sim::cli::seeds::{SweepOptions, parse_number, parse_seed_count};
use wukong_sim::cli::sweep::{WorkloadFlags, sweep};
use wukong_sim::cli::{load, mutants, raft, replay, run_and_report, shrink, speed};
use wukong_sim::world::RunOptions;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(about = "Seeded worlds that drive the core through crashes, lost writes and clock trouble")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// One run: of a seed, or of a scenario file
    Run {
        file: Option<PathBuf>,
        #[arg(long, value_parser = parse_number, default_value = "0")]
        seed: u64,
        #[arg(long, default_value_t = 10_000)]
        events: u64,
        /// Of so many nodes
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        #[command(flatten)]
        workload: WorkloadFlags,
        /// Tell what happens within a span such as 3s..4500ms: faults, links, leaders, far mail, calls, and what clients say and hear
        #[arg(long, value_parser = <(u64, u64) as Value>::parse)]
        event_log: Option<(u64, u64)>,
        /// Print the scenario instead of running it
        #[arg(long)]
        text: bool,
        /// Print every counter
        #[arg(long)]
        all: bool,
    },
    /// Many seeds; stops at the first failure
    Sweep {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 1_000)]
        seeds: u64,
        #[arg(long, default_value_t = 10_000)]
        events: u64,
        /// Of so many nodes each
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        #[command(flatten)]
        workload: WorkloadFlags,
        #[command(flatten)]
        options: SweepOptions,
    },
    /// Run a kept scenario, or a recording of a real shard, again
    Replay {
        file: PathBuf,
        #[arg(long)]
        all: bool,
        /// Print inputs and outputs with these numbers
        #[arg(long)]
        print_from: Option<u64>,
        #[arg(long, default_value_t = u64::MAX)]
        print_to: u64,
    },
    /// Make a failing scenario smaller
    Shrink {
        file: PathBuf,
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Is the simulator deterministic?
    Determinism {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        #[arg(long, value_parser = parse_number, default_value = "0")]
        from: u64,
        #[arg(long, default_value_t = 5_000)]
        events: u64,
        /// Of so many nodes each
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        /// A build of another kind to compare with
        #[arg(long)]
        other_binary: Option<PathBuf>,
    },
    /// Events per second: heap alone, without oracles, with all
    Speed {
        #[arg(long, value_parser = parse_seed_count, default_value_t = 100)]
        seeds: u64,
        #[arg(long, default_value_t = 10_000)]
        events: u64,
    },
    /// Plant known bugs; fails when one survives
    Mutants {
        #[arg(long)]
        only: Option<String>,
        /// Those that so many nodes are needed to notice
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        /// Generated seeds per mutant; 0 runs only its handwritten scenarios
        #[arg(long, default_value_t = 300)]
        seeds: u64,
        #[arg(long, default_value_t = 10_000)]
        events: u64,
    },
    /// Clusters of replication groups: elections, replication, assignment of channel leaders
    #[command(subcommand)]
    Raft(raft::Command),
    /// The trace of one run, for `determinism`
    Trace {
        file: Option<PathBuf>,
        #[arg(long, value_parser = parse_number, default_value = "0")]
        seed: u64,
        #[arg(long, default_value_t = 10_000)]
        events: u64,
        /// Of so many nodes
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        #[arg(long, default_value_t = 0)]
        hash: u64,
        #[arg(long)]
        print_from: Option<u64>,
        #[arg(long, default_value_t = u64::MAX)]
        print_to: u64,
    },
}

fn main() -> ExitCode {
    let passed = match Args::parse().command {
        Command::Run { file, seed, events, nodes, workload, event_log, text, all } => {
            run(file, (nodes, seed, events, workload), RunOptions { event_log, ..RunOptions::default() }, text, all)
        }
        Command::Sweep { seeds, events, nodes, workload, options } => sweep(seeds, events, nodes, workload, options),
        Command::Replay { file, all, print_from, print_to } => {
            replay(&file, RunOptions { print: print_from.map(|f| (f, print_to)), ..RunOptions::default() }, all)
        }
        Command::Shrink { file, seconds } => shrink_file(&file, seconds),
        Command::Determinism { seeds, from, events, nodes, other_binary } => {
            check_determinism(from..from + seeds, nodes, events, other_binary.as_deref())
        }
        Command::Speed { seeds, events } => {
            speed::measure_speed(seeds, events);
            true
        }
        Command::Mutants { only, nodes, seeds, events } => mutants::run_mutants(only.as_deref(), nodes, seeds, events),
        Command::Raft(command) => raft::main(command),
        Command::Trace { file, seed, events, nodes, hash, print_from, print_to } => {
            let source = file.map_or(TraceSource::Seed { nodes, seed, events }, TraceSource::File);
            report_result(print_trace(&source, hash, print_from.map(|f| (f, print_to))))
        }
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn report_result(result: Result<(), String>) -> bool {
    if let Err(e) = &result {
        eprintln!("{e}");
    }
    result.is_ok()
}

fn run(
    file: Option<PathBuf>,
    (nodes, seed, events, workload): (u8, u64, u64, WorkloadFlags),
    mode: RunOptions,
    text: bool,
    all: bool,
) -> bool {
    let scenario = match &file {
        Some(path) => load(path),
        None => Ok(workload.apply(plan::generate_on(nodes, seed, events))),
    };
    match scenario {
        Ok(scenario) if text => {
            print!("{}", scenario.to_text());
            true
        }
        Ok(scenario) => run_and_report(&scenario, &file.unwrap_or_else(|| "(sim run --text > FILE)".into()), mode, all),
        Err(e) => report_result(Err(e)),
    }
}

fn shrink_file(file: &std::path::Path, seconds: u64) -> bool {
    let scenario = match load(file) {
        Ok(s) => s,
        Err(e) => return report_result(Err(e)),
    };
    match shrink::shrink(&scenario, RunOptions::default(), Duration::from_secs(seconds)) {
        Some(shrunk) => {
            print!("{}", shrunk.to_text());
            true
        }
        None => report_result(Err(format!("{}: does not fail", file.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in ["sim sweep --seeds 0", "sim raft sweep --seeds 0", "sim raft exhaustive --mode unknown"] {
            assert!(Args::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }

    #[test]
    fn cli_definition_is_valid() {
        Args::command().debug_assert();
        let sweep = ["sim", "raft", "sweep", "--seeds", "7", "--from", "0x10", "--keep-going"];
        assert!(matches!(
            Args::parse_from(sweep).command,
            Command::Raft(raft::Command::Sweep { args, .. }) if args.seeds == 7 && args.options.from == 16 && args.options.keep_going
        ));
    }
}
