//! SIGHUP: the configuration is read again. The log's filter and the limits follow it, and the log names what has to wait for a restart.

use super::config::{RunArgs, log_filter, run_command};
use super::keys::{self, Key};
use super::layers::{self, ConfigLayers};
use crate::node::ReloadHandle;
use clap::{ArgMatches, FromArgMatches};
use std::io;
use std::sync::mpsc::Receiver;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// Changes what is logged.
pub type LogFilterHandle = reload::Handle<Targets, Registry>;

/// Of the lines of this module, which answer an operator and are written at every level.
pub const LOG_TARGET: &str = module_path!();

struct Reloader {
    node: ReloadHandle,
    log: LogFilterHandle,
    startup_options: ArgMatches,
    last_options: ArgMatches,
    /// Of `last`.
    layers: ConfigLayers,
}

/// Reloads at each of the `hangups`, on a thread of its own: a file that hangs must not keep the server from stopping.
/// `layers` are those of the start.
pub fn spawn(hangups: Receiver<()>, layers: &ConfigLayers, node: ReloadHandle, log: LogFilterHandle) -> io::Result<()> {
    let (startup_options, layers) = load_options(Some(layers)).map_err(io::Error::other)?;
    let mut reloader = Reloader { node, log, last_options: startup_options.clone(), startup_options, layers };
    let reload_loop = move || {
        for () in hangups {
            reloader.node.tls.reload();
            match reloader.reload() {
                Ok(changes) => tracing::info!("SIGHUP: {changes}"),
                Err(error) => tracing::warn!("SIGHUP: all settings stay as they were: {error}"),
            }
        }
    };
    std::thread::Builder::new().name("reload".to_owned()).spawn(reload_loop).map(drop)
}

/// All options of this process, with the `known` layers or else those of now. Unlike at the start, no mistake ends the process.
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

fn option_value(options: &ArgMatches, key: &Key) -> String {
    let raw = key.option_id().and_then(|id| options.get_raw(id));
    raw.map_or_else(|| "not set".to_owned(), |raw| raw.map(|v| v.to_string_lossy()).collect::<Vec<_>>().join(","))
}

impl Reloader {
    /// A file that is being replaced, or a key that is misspelt, would set limits back to their defaults.
    fn check_likely_mistakes(&self, new_layers: &ConfigLayers) -> Result<(), String> {
        let has_text = |file| std::fs::read_to_string(file).is_ok_and(|text| !text.trim().is_empty());
        if let Some(file) = self.layers.file.as_ref().filter(|file| !has_text(*file)) {
            return Err(format!(
                "{} is gone or empty; one that has only a comment brings the defaults",
                file.display()
            ));
        }
        // Each begins with the name, and goes on with a line that may have moved.
        let was_reported =
            |new: &str| self.layers.unknown.iter().any(|old| old.split(' ').next() == new.split(' ').next());
        new_layers.unknown.iter().find(|unknown| !was_reported(unknown)).cloned().map_or(Ok(()), Err)
    }

    /// Takes all that it can or nothing, and says what.
    fn reload(&mut self) -> Result<String, String> {
        let (new_options, layers) = load_options(None)?;
        self.check_likely_mistakes(&layers)?;
        let args = RunArgs::from_arg_matches(&new_options).map_err(|e| e.to_string())?;
        let config = args.node_config()?;
        self.log.reload(log_filter(args.log_spec())?).map_err(|e| e.to_string())?;
        self.node.set_limits(&config);

        layers.unknown.iter().for_each(|unknown| tracing::warn!("{unknown}"));
        let needs_restart = keys::supported().filter(|key| {
            !is_reloadable(key) && option_value(&new_options, key) != option_value(&self.startup_options, key)
        });
        // Without their values, of which some are secrets.
        let needs_restart: Vec<&str> = needs_restart.map(|key| key.name).collect();
        if !needs_restart.is_empty() {
            tracing::warn!("these changes need a restart: {}", needs_restart.join(", "));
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
                format!("{} changes neither the log nor a limit; flags and variables win over it", file.display())
            }
            None => "there is no configuration file to read again".to_owned(),
        })
    }
}
