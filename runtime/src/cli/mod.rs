//! The command line of the `wukongim` binary. This module parses the arguments and dispatches to the subcommands.

mod access;
mod api_client;
mod backup;
mod banner;
mod chat_page;
mod check_data;
mod client_api;
mod cluster;
mod completions;
mod config;
mod config_file;
mod constraints;
mod defaults;
mod files;
mod formats;
mod heap_trim;
mod hooks;
mod huge_pages;
mod init;
mod keys;
mod layers;
mod local_server;
mod peers;
mod reload;
mod run;
mod search;
mod settings;
mod shared;
mod show_config;
mod sizing;
mod spec;
mod stop;
#[cfg(test)]
mod tests;
mod webhook;

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;
use wukong_storage::BUILD;
use wukong_tools::{bench, chat};

/// Exit code for an invalid configuration. clap uses the same code for invalid arguments.
const EXIT_INVALID_CONFIG: u8 = 2;

/// An instant messaging server compatible with WuKongIM
///
/// To try it, run these commands in three terminals. No configuration is required.
///
///   wukongim run
///   wukongim chat --uid alice --to bob
///   wukongim chat --uid bob --to alice
///
/// Run `wukongim COMMAND --help` for details on a command. The default command is `run`, so
/// `wukongim --config wk.yaml` starts the server.
#[derive(Parser)]
#[command(name = "wukongim", verbatim_doc_comment, subcommand_required = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Run(Box<run::RunArgs>),
    Stop(stop::Args),
    Config(Box<show_config::Args>),
    Init(init::Args),
    Cluster(cluster::Args),
    Hooks(hooks::Args),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    Verify(backup::VerifyArgs),
    CheckData(check_data::Args),
    Chat(chat::Args),
    Import(wukong_tools::import::Args),
    Search(search::Args),
    Bench(Box<bench::Args>),
    Completions(completions::Args),
    /// Print the OpenAPI document of the HTTP API, for example to generate a client
    Openapi {
        /// Include the routes of the benchmark API
        #[arg(long)]
        bench: bool,
        /// Print the document of the client API instead
        #[arg(long, conflicts_with = "bench")]
        client: bool,
    },
}

/// Parses the command line, runs the selected command and returns its exit code. `commit` is the git commit of this
/// build.
#[must_use]
pub fn main(commit: &'static str) -> ExitCode {
    // The files that this program writes contain messages and tokens, so only their owner may access them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    if !is_cpu_supported() {
        eprintln!(
            "wukongim: this CPU lacks SSE 4.2 or PCLMULQDQ, which the storage engine requires. All x86-64 servers \
             since 2010 support them. In a virtual machine, check the configured CPU model."
        );
        return ExitCode::from(2);
    }
    let version: &str = format!("{} (commit {commit}, {BUILD})", env!("CARGO_PKG_VERSION")).leak();
    let command = || Cli::command().version(version);
    let argv = with_default_command(std::env::args_os().collect());
    let matches = match local_server::parse(command(), &argv, local_server::load_settings) {
        Ok(matches) => matches,
        Err(error) => return invalid_config(error),
    };
    match Cli::from_arg_matches(&matches).unwrap_or_else(|e| e.exit()).command {
        Command::Run(args) => run::run(&args, commit).unwrap_or_else(invalid_config),
        Command::Stop(args) => match args.settings.load() {
            Ok((settings, _)) => {
                let timeout = args.timeout.unwrap_or(settings.drain_time + stop::EXIT_TIMEOUT);
                exit_code(stop::run(&settings.data_dir(), timeout))
            }
            Err(error) => invalid_config(error),
        },
        Command::Config(args) => show_config::run(*args).unwrap_or_else(invalid_config),
        Command::Init(args) => match args.settings.load() {
            Ok((settings, _)) => exit_code(init::run(&settings.data_dir())),
            Err(error) => invalid_config(error),
        },
        Command::Cluster(args) => exit_code(cluster::run(&args)),
        Command::Hooks(args) => exit_code(hooks::run(&args)),
        Command::Backup(args) => backup::exit_code(backup::backup(&args)),
        Command::Restore(args) => backup::restore(&args),
        Command::Verify(args) => backup::exit_code(backup::verify(&args)),
        Command::CheckData(args) => exit_code(check_data::run(&args)),
        Command::Chat(args) => chat::run(&args),
        Command::Import(args) => wukong_tools::import::run(&args),
        Command::Search(args) => exit_code(search::run(&args)),
        Command::Bench(args) => bench::run(&args, BUILD),
        Command::Openapi { client: true, .. } => {
            print_line(&wukong_http::api::client::openapi_document());
            ExitCode::SUCCESS
        }
        Command::Openapi { bench, .. } => {
            print_line(&wukong_http::api::openapi_document(bench));
            ExitCode::SUCCESS
        }
        Command::Completions(args) => {
            print_line(completions::script(&args, &command()).trim_end());
            ExitCode::SUCCESS
        }
    }
}

/// Prints `line` to standard output. Ignores errors, because the reader may have closed the pipe.
fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints `error` to standard error. If that is not writable, the exit code still reports the failure.
fn print_error(error: &str) {
    let _ = writeln!(std::io::stderr(), "wukongim: {error}");
}

/// Returns the exit code of a command. If the command failed, prints the error and returns 1.
fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.inspect_err(|error| print_error(&error.to_string())).unwrap_or(ExitCode::FAILURE)
}

/// Prints each line of `error` as a separate problem, and returns [`EXIT_INVALID_CONFIG`].
fn invalid_config(error: anyhow::Error) -> ExitCode {
    error.to_string().lines().for_each(print_error);
    ExitCode::from(EXIT_INVALID_CONFIG)
}

/// Inserts `run` if `argv` has no subcommand. The container images and systemd units of upstream WuKongIM rely on this
/// default.
fn with_default_command(mut argv: Vec<OsString>) -> Vec<OsString> {
    let top_level_flags = ["-h", "--help", "-V", "--version"];
    let is_command = |first: &OsString| {
        let first = first.to_string_lossy();
        !first.starts_with('-') || top_level_flags.contains(&first.as_ref())
    };
    if !argv.get(1).is_some_and(is_command) {
        argv.insert(argv.len().min(1), "run".into());
    }
    argv
}

/// Returns `true` if the CPU has the instructions that `scripts/rocksdb-compile.sh` enables. Without this check,
/// the process would die from an unexplained SIGILL.
fn is_cpu_supported() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sse4.2") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    true
}
