//! Reloads the configuration on SIGHUP. Certificates, the log filter and the `limits.*` keys take effect immediately.
//! If any other key has changed, a warning says that it needs a restart.

use super::config::{RunArgs, log_filter, run_command};
use super::keys::{self, Key};
use super::layers::{self, ConfigLayers};
use crate::node::ReloadHandle;
use clap::{ArgMatches, FromArgMatches};
use std::io;
use std::sync::mpsc::Receiver;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// A handle that replaces the log filter at run time.
pub type LogFilterHandle = reload::Handle<Targets, Registry>;

/// The log target of this module. The module's log lines report the result of an operator's SIGHUP, so the log filter
/// enables this target regardless of the configured log level.
pub const LOG_TARGET: &str = module_path!();

struct Reloader {
    node: ReloadHandle,
    log: LogFilterHandle,
    /// The options at startup. For keys that are not reloadable, the running server still uses these values.
    startup_options: ArgMatches,
    /// The options of the last successful reload, or the startup options if there was no such reload.
    last_options: ArgMatches,
    /// The settings from the environment and the configuration file that produced `last_options`.
    layers: ConfigLayers,
}

/// Starts a thread that reloads the configuration for each message on `hangups`. Each message stands for a SIGHUP.
/// `layers` holds the settings that were read from the environment and the file at startup.
///
/// Reloads run on their own thread so that a blocked file read cannot prevent shutdown.
pub fn spawn(hangups: Receiver<()>, layers: &ConfigLayers, node: ReloadHandle, log: LogFilterHandle) -> io::Result<()> {
    let (startup_options, layers) = load_options(Some(layers)).map_err(io::Error::other)?;
    let mut reloader = Reloader { node, log, last_options: startup_options.clone(), startup_options, layers };
    let reload_loop = move || {
        for () in hangups {
            reloader.node.tls.reload();
            match reloader.reload() {
                Ok(changes) => tracing::info!(%changes, "SIGHUP: configuration reloaded"),
                Err(error) => tracing::warn!(%error, "SIGHUP: reload failed; keeping the previous configuration"),
            }
        }
    };
    std::thread::Builder::new().name("reload".to_owned()).spawn(reload_loop).map(drop)
}

/// Parses the command line of this process, merged with `known_layers`. If `known_layers` is `None`, reads the
/// environment and the configuration file again. Unlike at startup, an error does not exit the process.
fn load_options(known_layers: Option<&ConfigLayers>) -> Result<(ArgMatches, ConfigLayers), String> {
    let (argv, environment) = (super::with_default_command(std::env::args_os().collect()), layers::read_environment());
    let command = layers::without_environment(run_command());
    let parse = |argv: &[_]| command.clone().try_get_matches_from(argv.iter().skip(1)).map_err(|e| e.to_string());
    let cli_matches = parse(&argv)?;
    let layers = match known_layers {
        Some(layers) => layers.clone(),
        None => ConfigLayers::read(&command, &cli_matches, &environment).map_err(|errors| errors.join("; "))?,
    };
    Ok((parse(&layers.merge_into_args(&command, &cli_matches, &argv, &environment))?, layers))
}

fn is_reloadable(key: &Key) -> bool {
    matches!(key.name, "log" | "logger.level") || key.name.starts_with("limits.")
}

/// Returns the raw value of `key` as text, for comparison and logging.
fn option_value(options: &ArgMatches, key: &Key) -> String {
    let raw = key.option_id().and_then(|id| options.get_raw(id));
    raw.map_or_else(|| "not set".to_owned(), |raw| raw.map(|v| v.to_string_lossy()).collect::<Vec<_>>().join(","))
}

impl Reloader {
    /// Rejects a reload if the configuration file has become missing or empty, or if it has a new unknown key.
    ///
    /// Without this check, a misspelled key would reset a limit to its default. The same would happen if the reload ran
    /// while an editor was replacing the file.
    fn check_likely_mistakes(&self, new_layers: &ConfigLayers) -> Result<(), String> {
        let has_text = |file| std::fs::read_to_string(file).is_ok_and(|text| !text.trim().is_empty());
        if let Some(file) = self.layers.file.as_ref().filter(|file| !has_text(*file)) {
            return Err(format!(
                "{} is missing or empty; to restore the defaults, leave only a comment in the file",
                file.display()
            ));
        }
        // Compare only the first word of each warning, which is the unknown name. The rest contains a line number,
        // which may have changed.
        let was_reported =
            |new: &str| self.layers.unknown.iter().any(|old| old.split(' ').next() == new.split(' ').next());
        new_layers.unknown.iter().find(|unknown| !was_reported(unknown)).cloned().map_or(Ok(()), Err)
    }

    /// Reads the configuration again and applies the log filter and the limits. On error, applies nothing. Returns a
    /// description of the changes.
    fn reload(&mut self) -> Result<String, String> {
        let (new_options, layers) = load_options(None)?;
        self.check_likely_mistakes(&layers)?;
        let args = RunArgs::from_arg_matches(&new_options).map_err(|e| e.to_string())?;
        let config = args.node_config()?;
        self.log.reload(log_filter(args.log_spec())?).map_err(|e| e.to_string())?;
        self.node.set_limits(&config);

        layers.unknown.iter().for_each(|unknown| tracing::warn!(details = %unknown, "unknown setting"));
        let needs_restart = keys::supported().filter(|key| {
            !is_reloadable(key) && option_value(&new_options, key) != option_value(&self.startup_options, key)
        });
        // Log only the names, because some values are secrets.
        let needs_restart: Vec<&str> = needs_restart.map(|key| key.name).collect();
        if !needs_restart.is_empty() {
            tracing::warn!(keys = %needs_restart.join(", "), "changed settings need a restart");
        }
        let describe_change = |key: &Key| {
            let (old, new) = (option_value(&self.last_options, key), option_value(&new_options, key));
            (is_reloadable(key) && old != new).then(|| format!("{} is {new} (was {old})", key.name))
        };
        let changes: Vec<String> = keys::supported().filter_map(describe_change).collect();
        (self.last_options, self.layers) = (new_options, layers);
        Ok(match &self.layers.file {
            _ if !changes.is_empty() => changes.join(", "),
            Some(file) => {
                format!("none; flags and environment variables override {}", file.display())
            }
            None => "none; there is no configuration file".to_owned(),
        })
    }
}
