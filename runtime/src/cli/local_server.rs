//! Makes the server on this host the default target of commands such as `backup`. Their options default to the
//! addresses, the manager token and the data directory that `wukongim run` would use.

use super::banner::local_addr;
use super::layers::SettingsArgs;
use super::settings::Settings;
use anyhow::Result;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use std::ffi::OsString;
use std::io::Write as _;

/// A setting that provides the default of an option.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setting {
    Api,
    Tcp,
    Token,
    DataDir,
}

impl Setting {
    fn value(self, settings: &Settings) -> Option<String> {
        match self {
            Self::Api => settings.http_addr.map(local_addr),
            Self::Tcp => Some(local_addr(settings.tcp_addr)),
            Self::Token => settings.manager_token.clone(),
            Self::DataDir => Some(settings.data_dir().display().to_string()),
        }
    }
}

/// Returns the options of `subcommand` that default to a setting. The first one selects the target.
fn options(subcommand: &str) -> &'static [(&'static str, Setting)] {
    match subcommand {
        "backup" | "cluster" | "hooks" | "search" => &[("http", Setting::Api), ("manager_token", Setting::Token)],
        "chat" => &[("http", Setting::Api), ("manager_token", Setting::Token), ("addr", Setting::Tcp)],
        "import" => &[("to", Setting::Api), ("to_token", Setting::Token)],
        "restore" => &[("data_dir", Setting::DataDir)],
        "check-data" => &[("dir", Setting::DataDir)],
        _ => &[],
    }
}

/// Loads the settings of a `wukongim run` without flags.
pub fn load_settings() -> Result<Settings> {
    let matches = SettingsArgs::augment_args(Command::new("run")).try_get_matches_from(["run"])?;
    Ok(SettingsArgs::from_arg_matches(&matches)?.load()?.0)
}

/// Parses `argv` with the defaults from `load`, or exits if it is invalid. If `argv` names a target, the settings are
/// not used, so that another server never receives the manager token of this one.
///
/// # Errors
/// Fails if the command needs the data directory and `load` fails, or if it would send a local token to another server.
pub fn parse(mut cli: Command, argv: &[OsString], load: impl FnOnce() -> Result<Settings>) -> Result<ArgMatches> {
    let matches = cli.clone().get_matches_from(argv);
    let Some((name, args)) = matches.subcommand() else { return Ok(matches) };
    let target = options(name).first().filter(|(id, _)| args.value_source(id) == Some(ValueSource::DefaultValue));
    let Some(&(_, target)) = target else { return Ok(matches) };
    if name == "chat" && args.value_source("addr") != Some(ValueSource::DefaultValue) {
        anyhow::ensure!(!args.get_flag("register"), "--register with --addr also needs --http of the same server");
        return Ok(matches);
    }
    let settings = match load() {
        Ok(settings) => settings,
        Err(error) if target == Setting::DataDir => return Err(error),
        // A user who cannot read the file can still have a token.
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "warning: the server's configuration is not used: {error}");
            return Ok(matches);
        }
    };
    for &(id, setting) in options(name) {
        let Some(value) = setting.value(&settings) else { continue };
        let value: &'static str = value.leak();
        cli = cli.mut_subcommand(name, |command| command.mut_arg(id, |arg| arg.default_value(value)));
    }
    Ok(cli.get_matches_from(argv))
}
