//! The plugin options: the keys `plugin.*` (docs/guide/plugins.md).

use super::duration::parse_duration;
use std::path::{Path, PathBuf};
use std::time::Duration;
use wukong_hooks::plugins::{PluginOptions, check_plugin_no, check_socket_path};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Plugins (docs/guide/plugins.md)")]
pub struct PluginArgs {
    /// Plugin directory. The server runs every executable `*.wkp` file in it. [default: plugins/ in the data directory]
    #[arg(long, env = "WK_PLUGIN_DIR", value_name = "DIR")]
    plugin_dir: Option<PathBuf>,

    /// Unix socket for plugins. Set it to accept plugins that you start manually. The path must not contain capital
    /// letters. [default: a private socket]
    #[arg(long, env = "WK_PLUGIN_SOCKETPATH", value_name = "FILE", value_parser = parse_socket_path)]
    plugin_socket_path: Option<PathBuf>,

    /// Time limit for a plugin to check one message. Values above 4.5s are reduced to 4.5s.
    #[arg(long, env = "WK_PLUGIN_TIMEOUT", value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    plugin_timeout: Duration,

    /// Reject client messages while this plugin is unavailable. The value is the plugin's ID (its "plugin number"),
    /// such as wk.plugin.filter. Repeatable.
    #[arg(long, env = "WK_PLUGIN_FAILCLOSED", value_name = "NUMBER", value_delimiter = ',',
          value_parser = parse_plugin_no)]
    plugin_fail_closed: Vec<String>,

    /// Accept a message even if this plugin fails while checking it. The value is the plugin's ID (its "plugin
    /// number"). Repeatable.
    #[arg(long, env = "WK_PLUGIN_FAILOPEN", value_name = "NUMBER", value_delimiter = ',',
          value_parser = parse_plugin_no)]
    plugin_fail_open: Vec<String>,
}

impl PluginArgs {
    /// Returns the plugin options. `root_dir` is upstream's `rootDir`, which sets the default plugin directory.
    ///
    /// # Errors
    /// Fails if a plugin is listed as both fail-closed and fail-open.
    pub fn options(&self, root_dir: Option<&Path>) -> Result<PluginOptions, String> {
        if let Some(plugin_no) =
            self.plugin_fail_closed.iter().find(|plugin_no| self.plugin_fail_open.contains(plugin_no))
        {
            return Err(format!("{plugin_no} is in both plugin.failClosed and plugin.failOpen. Remove it from one."));
        }
        Ok(PluginOptions {
            dir: self.plugin_dir.clone().or_else(|| root_dir.map(|root| root.join("plugins"))),
            socket: self.plugin_socket_path.clone(),
            timeout: self.plugin_timeout,
            fail_closed: self.plugin_fail_closed.clone(),
            fail_open: self.plugin_fail_open.clone(),
        })
    }
}

fn parse_socket_path(text: &str) -> Result<PathBuf, String> {
    check_socket_path(Path::new(text))
}

/// Parses a plugin number, which is the text ID of a plugin. Rejects booleans, because `failOpen: true` would otherwise
/// silently refer to a plugin named `true`.
fn parse_plugin_no(text: &str) -> Result<String, String> {
    if ["true", "false", "yes", "no", "on", "off"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Err("expected plugin numbers such as wk.plugin.filter, not a boolean".to_owned());
    }
    check_plugin_no(text).map(|()| text.to_owned())
}
