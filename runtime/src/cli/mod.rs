//! The command line: `wukongim run`, `config`, `check-data`, `cluster`, `hooks`, `chat`, `bench`.

mod backup;
mod banner;
mod check_data;
mod cluster;
mod config;
mod demo;
mod duration;
mod file;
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
mod show;
mod tls;
mod webhook;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use layers::Layers;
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
/// Nothing needs to be configured. `wukongim COMMAND --help` explains each command. Without a command it is `run`, so the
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
    Config(Box<show::Args>),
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
    if !processor_suffices() {
        eprintln!(
            "wukongim: this processor lacks SSE 4.2 or PCLMULQDQ, which the store is compiled for. Every x86-64 server since \
             2010 has them; of a virtual machine, look at its processor type."
        );
        return ExitCode::from(2);
    }
    let line = with_command(std::env::args_os().collect());
    match parse(&line) {
        Ok((cli, layers, given)) => match cli.command {
            Command::Run(args) => run::run(*args, &layers),
            Command::Config(args) => show::run(&args, &layers, &given),
            Command::Cluster(args) => cluster::run(&args),
            Command::Hooks(args) => hooks::run(&args),
            Command::Backup(args) => backup::exit(backup::backup(&args)),
            Command::Restore(args) => backup::exit(backup::restore(&args)),
            Command::Verify(args) => backup::exit(backup::verify(&args)),
            Command::CheckData(args) => check_data::run(&args),
            Command::Chat(args) => chat::run(&args),
            Command::Import(args) => wukong_tools::import::run(&args),
            Command::Search(args) => search::run(&args),
            Command::Bench(args) => bench::run(&args),
        },
        Err(mistakes) => show::complain(&mistakes),
    }
}

/// Without a command it is `run`, as the images and units of the reference expect.
fn with_command(mut line: Vec<OsString>) -> Vec<OsString> {
    let of_the_program = ["-h", "--help", "-V", "--version"];
    let is_named = |first: &OsString| {
        let first = first.to_string_lossy();
        !first.starts_with('-') || of_the_program.contains(&first.as_ref())
    };
    if !line.get(1).is_some_and(is_named) {
        line.insert(line.len().min(1), "run".into());
    }
    line
}

/// `scripts/rocksdb.sh` compiles the store for these instructions: without them it would end in SIGILL, which explains nothing.
fn processor_suffices() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sse4.2") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    true
}

/// What the command line, the environment and the configuration file say together; and for the commands that read those, what the
/// command line says alone.
fn parse(line: &[OsString]) -> Result<(Cli, Layers, ArgMatches), layers::Mistakes> {
    let from_environment = Cli::command().try_get_matches_from(line);
    if let Err(e) = &from_environment
        && matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
    {
        // With the variables in it.
        e.exit();
    }
    let bare = Cli::command()
        .mut_subcommands(|sub| if is_layered(sub.get_name()) { layers::without_environment(sub) } else { sub });
    let matches = bare.clone().try_get_matches_from(line).unwrap_or_else(|e| e.exit());
    let Some((name, given)) = matches.subcommand().filter(|(name, _)| is_layered(name)) else {
        return Ok((cli(&matches), Layers::default(), ArgMatches::default()));
    };
    let command = bare.find_subcommand(name).cloned().unwrap_or_default();
    let environment = layers::environment();
    let layers = Layers::read(&config::run_command(), given, &environment)?;
    let all = layers.onto(&command, given, line, &environment);
    let matches = bare.try_get_matches_from(all).unwrap_or_else(|e| e.exit());
    Ok((cli(&matches), layers, given.clone()))
}

fn is_layered(subcommand: &str) -> bool {
    matches!(subcommand, "run" | "config")
}

fn cli(matches: &ArgMatches) -> Cli {
    Cli::from_arg_matches(matches).unwrap_or_else(|e| e.exit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    #[test]
    fn a_line_without_a_command_runs_the_server() {
        for (line, expected) in [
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
            let line = with_command(line.split(' ').map(OsString::from).collect());
            assert_eq!(line.join(OsStr::new(" ")), OsStr::new(expected));
        }
    }
}
