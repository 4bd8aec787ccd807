//! SIGHUP: the configuration is read again. The log's filter and the limits follow it, and the log names what has to wait for a restart.

use super::config::{RunArgs, log_filter, run_command};
use super::keys::{self, Key};
use super::layers::{self, Layers};
use crate::node::Reloadable;
use clap::{ArgMatches, FromArgMatches};
use std::io;
use std::sync::mpsc::Receiver;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// Changes what is logged.
pub type LogFilter = reload::Handle<Targets, Registry>;

/// Of the lines of this module, which answer an operator and are written at every level.
pub const TARGET: &str = module_path!();

struct Reloader {
    node: Reloadable,
    log: LogFilter,
    started: ArgMatches,
    last: ArgMatches,
    /// Of `last`.
    layers: Layers,
}

/// Reloads at each of the `hangups`, on a thread of its own: a file that hangs must not keep the server from stopping.
/// `layers` are those of the start.
pub fn spawn(hangups: Receiver<()>, layers: &Layers, node: Reloadable, log: LogFilter) -> io::Result<()> {
    let (started, layers) = options(Some(layers)).map_err(io::Error::other)?;
    let mut reloader = Reloader { node, log, last: started.clone(), started, layers };
    let follow = move || {
        for () in hangups {
            reloader.node.tls.renew();
            match reloader.reload() {
                Ok(changes) => tracing::info!("SIGHUP: {changes}"),
                Err(why) => tracing::warn!("SIGHUP: all settings stay as they were: {why}"),
            }
        }
    };
    std::thread::Builder::new().name("reload".to_owned()).spawn(follow).map(drop)
}

/// All options of this process, with the `known` layers or else those of now. Unlike at the start, no mistake ends the process.
fn options(known: Option<&Layers>) -> Result<(ArgMatches, Layers), String> {
    let (line, environment) = (super::with_command(std::env::args_os().collect()), layers::environment());
    let command = layers::without_environment(run_command());
    let parse = |line: &[_]| command.clone().try_get_matches_from(line.iter().skip(1)).map_err(|e| e.to_string());
    let given = parse(&line)?;
    let layers = match known {
        Some(layers) => layers.clone(),
        None => Layers::read(&command, &given, &environment).map_err(|mistakes| mistakes.join("; "))?,
    };
    Ok((parse(&layers.onto(&command, &given, &line, &environment))?, layers))
}

fn is_reloaded(key: &Key) -> bool {
    matches!(key.name, "log" | "logger.level") || key.name.starts_with("limits.")
}

fn value(options: &ArgMatches, key: &Key) -> String {
    let raw = key.option().and_then(|id| options.get_raw(id));
    raw.map_or_else(|| "not set".to_owned(), |raw| raw.map(|v| v.to_string_lossy()).collect::<Vec<_>>().join(","))
}

impl Reloader {
    /// A file that is being replaced, or a key that is misspelt, would set limits back to their defaults.
    fn check_slips(&self, now: &Layers) -> Result<(), String> {
        let has_text = |file| std::fs::read_to_string(file).is_ok_and(|text| !text.trim().is_empty());
        if let Some(file) = self.layers.file.as_ref().filter(|file| !has_text(*file)) {
            return Err(format!(
                "{} is gone or empty; one that has only a comment brings the defaults",
                file.display()
            ));
        }
        // Each begins with the name, and goes on with a line that may have moved.
        let is_old = |new: &str| self.layers.unknown.iter().any(|old| old.split(' ').next() == new.split(' ').next());
        now.unknown.iter().find(|unknown| !is_old(unknown)).cloned().map_or(Ok(()), Err)
    }

    /// Takes all that it can or nothing, and says what.
    fn reload(&mut self) -> Result<String, String> {
        let (now, layers) = options(None)?;
        self.check_slips(&layers)?;
        let args = RunArgs::from_arg_matches(&now).map_err(|e| e.to_string())?;
        let config = args.node()?;
        self.log.reload(log_filter(args.log())?).map_err(|e| e.to_string())?;
        self.node.set_limits(&config);

        layers.unknown.iter().for_each(|unknown| tracing::warn!("{unknown}"));
        let waiting = keys::served().filter(|key| !is_reloaded(key) && value(&now, key) != value(&self.started, key));
        // Without their values, of which some are secrets.
        let waiting: Vec<&str> = waiting.map(|key| key.name).collect();
        if !waiting.is_empty() {
            tracing::warn!("these changes need a restart: {}", waiting.join(", "));
        }
        let change = |key: &Key| {
            let (old, new) = (value(&self.last, key), value(&now, key));
            (is_reloaded(key) && old != new).then(|| format!("{} is {new} (was {old})", key.name))
        };
        let changes: Vec<String> = keys::served().filter_map(change).collect();
        (self.last, self.layers) = (now, layers);
        Ok(match &self.layers.file {
            _ if !changes.is_empty() => changes.join(", "),
            Some(file) => {
                format!("{} changes neither the log nor a limit; flags and variables win over it", file.display())
            }
            None => "there is no configuration file to read again".to_owned(),
        })
    }
}
