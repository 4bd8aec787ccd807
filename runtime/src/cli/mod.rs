//! The command line: `wukongim run`, `config`, `check-data`, `cluster`, `hooks`, `chat`, `bench`.

mod backup;
mod banner;
mod check_data;
mod cluster;
mod config;
mod config_file;
mod demo;
mod duration;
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

/// An instant-messaging server that speaks WuKongIM
///
/// To try it, in three terminals:
///
///   wukongim run
///   wukongim chat --uid alice --to bob
///   wukongim chat --uid bob --to alice
///
/// Nothing needs to be configured. `wukongim COMMAND_CTX_BASE --help` explains each command. Without a command it is `run`, so the
/// options of that may follow at once: `wukongim --config wk.yaml`.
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

/// Parses the command line and does what it says.
#[must_use]
pub fn main() -> ExitCode {
    // Whatever is written here, messages, tokens, recordings, is for the owner alone.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    if !is_cpu_supported() {
        eprintln!(
            "wukongim: this processor lacks SSE 4.2 or PCLMULQDQ, which the store is compiled for. Every x86-64 server since \
             2010 has them; of a virtual machine, look at its processor type."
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
            Command::Restore(args) => backup::exit_code(backup::restore(&args)),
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

/// Without a command it is `run`, as the images and units of the reference expect.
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

/// `scripts/rocksdb.sh` compiles the store for these instructions: without them it would end in SIGILL, which explains nothing.
fn is_cpu_supported() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sse4.2") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    true
}

/// What the command line, the environment and the configuration file say together; and for the commands that read those, what the
/// command line says alone.
fn parse(argv: &[OsString]) -> Result<(Cli, ConfigLayers, ArgMatches), layers::ConfigErrors> {
    let from_environment = Cli::command().try_get_matches_from(argv);
    if let Err(e) = &from_environment
        && matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
    {
        // With the variables in it.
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
