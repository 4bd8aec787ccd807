//! The settings `plugin.*` (docs/guide/plugins.md).

use super::duration::parse_duration;
use std::path::{Path, PathBuf};
use std::time::Duration;
use wukong_hooks::plugins::{PluginOptions, check_plugin_no, check_socket_path};

#[derive(Clone, Debug, clap::Args)]
pub struct PluginArgs {
    /// Every executable *.wkp in this directory is run as a plugin [default: plugins in the data directory]
    #[arg(long, env = "WK_PLUGIN_DIR", value_name = "DIR")]
    plugin_dir: Option<PathBuf>,

    /// Where plugins connect; with it, also those that you start by hand. No capital letters [default: a private one]
    #[arg(long, env = "WK_PLUGIN_SOCKETPATH", value_name = "FILE", value_parser = parse_socket_path)]
    plugin_socket_path: Option<PathBuf>,

    /// How long a plugin may take to check a message; more than 4.5s counts as that
    #[arg(long, env = "WK_PLUGIN_TIMEOUT", value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    plugin_timeout: Duration,

    /// A plugin without which no message of a client passes, like wk.plugin.filter; once for each
    #[arg(long, env = "WK_PLUGIN_FAILCLOSED", value_name = "NUMBER", value_delimiter = ',', value_parser = parse_plugin_no)]
    plugin_fail_closed: Vec<String>,

    /// A plugin whose failures cost no message, not even the one that it was checking; once for each
    #[arg(long, env = "WK_PLUGIN_FAILOPEN", value_name = "NUMBER", value_delimiter = ',', value_parser = parse_plugin_no)]
    plugin_fail_open: Vec<String>,
}

impl PluginArgs {
    /// # Errors
    /// Settings contradict each other.
    pub fn options(&self, root_dir: Option<&Path>) -> Result<PluginOptions, String> {
        if let Some(plugin_no) =
            self.plugin_fail_closed.iter().find(|plugin_no| self.plugin_fail_open.contains(plugin_no))
        {
            return Err(format!("{plugin_no} is in both plugin.failClosed and plugin.failOpen: take it out of one."));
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

fn parse_plugin_no(text: &str) -> Result<String, String> {
    if ["true", "false", "yes", "no", "on", "off"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Err("it is no switch: list the numbers of plugins, like wk.plugin.filter".to_owned());
    }
    check_plugin_no(text).map(|()| text.to_owned())
}
