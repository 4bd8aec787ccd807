//! Reloads the configuration on SIGHUP. Certificates and the reloadable settings take effect immediately. If any other
//! setting has changed, a warning says that it needs a restart.

use super::constraints;
use super::formats::log_filter;
use super::layers::{Layers, SettingsArgs};
use super::settings::SPECS;
use super::spec::Spec;
use crate::node::ReloadHandle;
use anyhow::{Result, bail};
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
    args: SettingsArgs,
    /// The layers at startup. For settings that are not reloadable, the running server still uses these values.
    startup: Layers,
    /// The layers of the last successful reload, or the startup layers if there was no such reload.
    current: Layers,
}

/// Starts a thread that reloads the configuration for each message on `hangups`. Each message stands for a SIGHUP.
/// `layers` is the result of loading `args` at startup.
///
/// Reloads run on their own thread so that a blocked file read cannot prevent shutdown.
pub fn spawn(
    hangups: Receiver<()>,
    args: &SettingsArgs,
    layers: &Layers,
    node: ReloadHandle,
    log: LogFilterHandle,
) -> io::Result<()> {
    let mut reloader = Reloader { node, log, args: args.clone(), startup: layers.clone(), current: layers.clone() };
    let reload_loop = move || {
        for () in hangups {
            reloader.node.tls.reload();
            match reloader.reload() {
                Ok(changes) => tracing::info!(%changes, "SIGHUP: configuration reloaded"),
                Err(error) => {
                    let error = error.to_string().replace('\n', "; ");
                    tracing::warn!(%error, "SIGHUP: reload failed; keeping the previous configuration");
                }
            }
        }
    };
    std::thread::Builder::new().name("reload".to_owned()).spawn(reload_loop).map(drop)
}

impl Reloader {
    /// Rejects a reload if the configuration file has become missing or empty, or if it has a new unknown key.
    ///
    /// Without this check, a misspelled key would reset a limit to its default. The same would happen if the reload ran
    /// while an editor was replacing the file.
    fn check_likely_mistakes(&self, new: &Layers) -> Result<()> {
        let has_text = |file| std::fs::read_to_string(file).is_ok_and(|text| !text.trim().is_empty());
        if let Some(file) = self.current.file.as_ref().filter(|file| !has_text(*file)) {
            bail!("{} is missing or empty; to restore the defaults, leave only a comment in the file", file.display());
        }
        // Compare only the first word of each warning, which is the unknown name. The rest contains a line number,
        // which may have changed.
        let was_reported =
            |new: &str| self.current.unknown.iter().any(|old| old.split(' ').next() == new.split(' ').next());
        match new.unknown.iter().find(|unknown| !was_reported(unknown)) {
            Some(unknown) => bail!("{unknown}"),
            None => Ok(()),
        }
    }

    /// Reads the configuration again and applies the JWT keys, the log filter and the limits. On error, applies
    /// nothing. Returns a description of the changes.
    fn reload(&mut self) -> Result<String> {
        let (settings, layers) = self.args.load()?;
        self.check_likely_mistakes(&layers)?;
        let mut config = settings.node_config()?;
        constraints::check_at_reload(&mut config, &self.startup.warnings)?;
        let filter = log_filter(settings.log_spec())?;
        self.node.jwt.reload(&config.login_jwt)?;
        self.log.reload(filter)?;
        self.node.set_limits(&config);

        layers.unknown.iter().for_each(|unknown| tracing::warn!(details = %unknown, "unknown setting"));
        let needs_restart = SPECS.iter().filter(|s| !s.is_reloadable && layers.values(s) != self.startup.values(s));
        // Log only the keys, because some values are secrets.
        let needs_restart: Vec<&str> = needs_restart.map(|spec| spec.key).collect();
        if !needs_restart.is_empty() {
            tracing::warn!(keys = %needs_restart.join(", "), "changed settings need a restart");
        }
        let describe_change = |spec: &Spec| {
            let [old, new] = [&self.current, &layers].map(|l| l.values(spec).map_or("not set".into(), |v| v.join(",")));
            (old != new).then(|| format!("{} is {} (was {})", spec.key, (spec.mask)(&new), (spec.mask)(&old)))
        };
        let changes: Vec<String> = SPECS.iter().filter(|spec| spec.is_reloadable).filter_map(describe_change).collect();
        self.current = layers;
        Ok(match &self.current.file {
            _ if !changes.is_empty() => changes.join(", "),
            _ if !needs_restart.is_empty() => "none that apply without a restart".to_owned(),
            Some(file) => format!("none; flags and environment variables override {}", file.display()),
            None => "none; there is no configuration file".to_owned(),
        })
    }
}
