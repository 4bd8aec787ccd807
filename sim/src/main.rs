//! The `sim` binary: the command-line interface of the deterministic simulator.
#![forbid(unsafe_code)]

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::line::Value;
use wukong_sim::cli::determinism::{check_determinism, print_trace};
use wukong_sim::cli::search::SearchArgs;
use wukong_sim::cli::seeds::{SweepOptions, parse_number, parse_seed_count, report_error};
use wukong_sim::cli::sweep::sweep;
use wukong_sim::cli::{GeneratorOptions, load, raft, replay, run_and_report, shrink};
use wukong_sim::world::RunOptions;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(
    about = "Deterministic simulator that tests the server core with crashes, lost writes, network faults and clock \
        jumps"
)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Args)]
struct ScenarioSource {
    /// Scenario file to run. If omitted, the scenario is generated from --seed
    #[arg(conflicts_with_all = ["seed", "nodes", "events", "requests"])]
    file: Option<PathBuf>,
    /// Seed of the generated scenario
    #[arg(long, value_parser = parse_number, default_value = "0")]
    seed: u64,
    #[command(flatten)]
    generator: GeneratorOptions,
}

impl ScenarioSource {
    fn load(&self) -> Result<Scenario> {
        self.file.as_deref().map_or_else(|| Ok(self.generator.scenario(self.seed)), load)
    }
}

#[derive(Subcommand)]
enum Command {
    /// Run one scenario, generated from a seed or read from a file
    Run {
        #[command(flatten)]
        source: ScenarioSource,
        /// Log the events in a time range such as 3s..4500ms: faults, links, leaders, messages between nodes, API calls
        /// and client frames
        #[arg(long, value_parser = <(u64, u64) as Value>::parse)]
        event_log: Option<(u64, u64)>,
        /// Print the scenario instead of running it
        #[arg(long)]
        text: bool,
        /// Print all coverage counters
        #[arg(long)]
        all: bool,
    },
    /// Run many generated scenarios and stop at the first failure
    Sweep {
        /// Number of seeds to run
        #[arg(long, value_parser = parse_seed_count, default_value_t = 1_000)]
        seeds: u64,
        #[command(flatten)]
        generator: GeneratorOptions,
        #[command(flatten)]
        options: SweepOptions,
    },
    /// Check that a regression scenario passes and reaches the counters of its `expect` lines
    Check {
        /// Scenario file of either simulator
        file: PathBuf,
    },
    /// Replay a saved scenario or a recording of a real shard
    Replay {
        /// Scenario file, recording file, or directory of recordings
        file: PathBuf,
        /// Print all coverage counters
        #[arg(long)]
        all: bool,
        /// Print all inputs and outputs, starting at this input number
        #[arg(long)]
        print_from: Option<u64>,
        /// Number of the last input to print
        #[arg(long, default_value_t = u64::MAX, requires = "print_from")]
        print_to: u64,
    },
    /// Minimize a failing scenario, print the result, and write its page
    Shrink {
        /// Scenario file that fails
        file: PathBuf,
        /// Time limit for shrinking, in seconds
        #[arg(long, default_value_t = shrink::SECONDS)]
        seconds: u64,
    },
    /// Check that the same seed always produces the same run
    Determinism {
        /// Number of seeds to check
        #[arg(long, value_parser = parse_seed_count, default_value_t = 10)]
        seeds: u64,
        /// First seed
        #[arg(long, value_parser = parse_number, default_value = "0")]
        from: u64,
        #[command(flatten)]
        generator: GeneratorOptions,
        /// Another build of this program (for example, with another profile) that must produce the same runs
        #[arg(long)]
        other_binary: Option<PathBuf>,
    },
    /// Run scenario files and then generated scenarios until one fails (used by `make mutants`)
    Search(SearchArgs),
    /// Simulate the Raft layer only: elections, replication, channel recovery and changes of voters
    #[command(subcommand)]
    Raft(raft::Command),
    /// Print the trace hashes of one run (used by `determinism`)
    Trace {
        #[command(flatten)]
        source: ScenarioSource,
        /// Seed for the hash maps of the core
        #[arg(long, default_value_t = 0)]
        hash: u64,
        /// Print all inputs and outputs instead of the hashes, starting at this input number
        #[arg(long)]
        print_from: Option<u64>,
        /// Number of the last input to print
        #[arg(long, default_value_t = u64::MAX, requires = "print_from")]
        print_to: u64,
    },
}

fn main() -> ExitCode {
    let passed = execute(Args::parse().command).unwrap_or_else(|error| report_error(&error));
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `command`, and returns whether all of its checks passed.
fn execute(command: Command) -> Result<bool> {
    Ok(match command {
        Command::Run { source, text: true, .. } => {
            print!("{}", source.load()?.to_text());
            true
        }
        Command::Run { source, event_log, all, .. } => {
            let file = source.file.clone().unwrap_or_else(|| "(sim run --text > FILE)".into());
            run_and_report(&source.load()?, &file, RunOptions { event_log, ..RunOptions::default() }, all)
        }
        Command::Sweep { seeds, generator, options } => sweep(seeds, generator, options),
        Command::Replay { file, all, print_from, print_to } => {
            replay(&file, RunOptions { print: print_from.map(|f| (f, print_to)), ..RunOptions::default() }, all)
        }
        Command::Check { file } => wukong_sim::cli::check::check(&file).map(|()| true)?,
        Command::Shrink { file, seconds } => {
            shrink::shrink_and_report(&load(&file)?, Duration::from_secs(seconds))?;
            true
        }
        Command::Determinism { seeds, from, generator, other_binary } => {
            check_determinism(from..from + seeds, generator, other_binary.as_deref())
        }
        Command::Search(args) => args.run(),
        Command::Raft(command) => raft::main(command),
        Command::Trace { source, hash, print_from, print_to } => {
            print_trace(source.load()?, hash, print_from.map(|f| (f, print_to)));
            true
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in [
            "sim sweep --seeds 0",
            "sim raft sweep --seeds 0",
            "sim raft exhaustive --mode unknown",
            "sim run --nodes 0",
            "sim run --nodes 10",
            "sim run FILE --seed 5",
            "sim replay FILE --print-to 5",
        ] {
            assert!(Args::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }

    #[test]
    fn cli_definition_is_valid() {
        Args::command().debug_assert();
        let sweep = ["sim", "raft", "sweep", "--seeds", "7", "--from", "0x10", "--keep-going"];
        assert!(matches!(
            Args::parse_from(sweep).command,
            Command::Raft(raft::Command::Sweep { seeds: 7, options, .. })
                if options.from == 16 && options.keep_going
        ));
    }
}
