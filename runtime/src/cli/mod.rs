//! The command line of the `wukongim` binary. This module parses the arguments and dispatches to the subcommands.

mod backup;
mod banner;
mod check_data;
mod cluster;
mod config;
mod config_file;
mod demo;
mod duration;
mod help;
mod hooks;
mod keys;
mod layers;
mod manager;
mod monitor;
mod peers;
mod plugins;
mod reload;
mod run;
mod search;
mod show_config;
mod tls;
mod webhook;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use layers::ConfigLayers;
use std::ffi::OsString;
use std::process::ExitCode;
use wukong_tools::{bench, chat};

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
#[derive(Debug, Parser)]
#[command(name = "wukongim", version, verbatim_doc_comment, subcommand_required = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Run(Box<config::RunArgs>),
    Config(Box<show_config::Args>),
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
}

/// Parses the command line, runs the selected command and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    // The files that this program writes contain messages and tokens, so only their owner may access them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    if !is_cpu_supported() {
        eprintln!(
            "wukongim: this CPU lacks SSE 4.2 or PCLMULQDQ, which the storage engine requires. All x86-64 servers \
             since 2010 support them. In a virtual machine, check the configured CPU model."
        );
        return ExitCode::from(2);
    }
    let argv = with_default_command(std::env::args_os().collect());
    match parse(&argv) {
        Ok((cli, layers, cli_matches)) => match cli.command {
            Command::Run(args) => run::run(*args, &layers),
            Command::Config(args) => show_config::run(&args, &layers, &cli_matches),
            Command::Cluster(args) => cluster::run(&args),
            Command::Hooks(args) => hooks::run(&args),
            Command::Backup(args) => backup::exit_code(backup::backup(&args)),
            Command::Restore(args) => backup::restore(&args),
            Command::Verify(args) => backup::exit_code(backup::verify(&args)),
            Command::CheckData(args) => check_data::run(&args),
            Command::Chat(args) => chat::run(&args),
            Command::Import(args) => wukong_tools::import::run(&args),
            Command::Search(args) => search::run(&args),
            Command::Bench(args) => bench::run(&args),
        },
        Err(errors) => show_config::report_errors(&errors),
    }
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

/// Returns `true` if the CPU has the instructions that `scripts/rocksdb.sh` enables for RocksDB. Without this check,
/// the process would die from an unexplained SIGILL.
fn is_cpu_supported() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sse4.2") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    true
}

/// Parses `argv`, merged with the environment and the configuration file. Exits the process on a usage error, `--help`
/// or `--version`.
///
/// Returns three values: the merged options, the settings from the environment and the file, and the matches of the
/// command line alone. The last two are empty for all commands except `run` and `config`.
fn parse(argv: &[OsString]) -> Result<(Cli, ConfigLayers, ArgMatches), layers::ConfigErrors> {
    let first_parse = command_with_help().try_get_matches_from(argv);
    if let Err(e) = &first_parse
        && matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
    {
        // Print the help from this first parse. The definition that is used below lacks the help layout and the names
        // of the environment variables.
        e.exit();
    }
    let without_env = Cli::command()
        .mut_subcommands(|sub| if is_layered(sub.get_name()) { layers::without_environment(sub) } else { sub });
    let matches = without_env.clone().try_get_matches_from(argv).unwrap_or_else(|e| e.exit());
    let Some((name, cli_matches)) = matches.subcommand().filter(|(name, _)| is_layered(name)) else {
        return Ok((cli_from_matches(&matches), ConfigLayers::default(), ArgMatches::default()));
    };
    let command = without_env.find_subcommand(name).cloned().unwrap_or_default();
    let environment = layers::read_environment();
    let layers = ConfigLayers::read(&config::run_command(), cli_matches, &environment)?;
    let merged = layers.merge_into_args(&command, cli_matches, argv, &environment);
    let matches = without_env.try_get_matches_from(merged).unwrap_or_else(|e| e.exit());
    Ok((cli_from_matches(&matches), layers, cli_matches.clone()))
}

/// Returns the clap definition with the help layout applied to the commands that take the server's options.
fn command_with_help() -> clap::Command {
    Cli::command().mut_subcommands(|sub| if is_layered(sub.get_name()) { help::apply_layout(sub) } else { sub })
}

/// Returns `true` if `subcommand` takes the server's options, which [`ConfigLayers`] also reads from the environment
/// and the configuration file.
fn is_layered(subcommand: &str) -> bool {
    matches!(subcommand, "run" | "config")
}

fn cli_from_matches(matches: &ArgMatches) -> Cli {
    Cli::from_arg_matches(matches).unwrap_or_else(|e| e.exit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    #[test]
    fn missing_subcommand_defaults_to_run() {
        for (argv, expected) in [
            ("wukongim", "wukongim run"),
            (
                "wukongim --config=wk.yaml --ignoreMissingConfig=true",
                "wukongim run --config=wk.yaml --ignoreMissingConfig=true",
            ),
            ("wukongim -i", "wukongim run -i"),
            ("wukongim run --config wk.yaml", "wukongim run --config wk.yaml"),
            ("wukongim chat --uid ann", "wukongim chat --uid ann"),
            ("wukongim --help", "wukongim --help"),
            ("wukongim -V", "wukongim -V"),
            ("wukongim fly", "wukongim fly"),
        ] {
            let argv = with_default_command(argv.split(' ').map(OsString::from).collect());
            assert_eq!(argv.join(OsStr::new(" ")), OsStr::new(expected));
        }
    }
}
