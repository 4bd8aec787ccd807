//! The layout of the help text of `wukongim run` and `wukongim config`.
//!
//! These commands have more than 100 options. `-h` fits on one screen and shows only the options that a first run
//! needs. `--help` shows all options under headings, each with its default, environment variable and configuration key.

use super::keys;
use clap::{Arg, ArgAction, Command};

// Headings for the `help_heading` attribute. A heading that only one module uses is defined in that module.
pub const GENERAL: &str = "General";
pub const LISTENERS: &str = "Listeners";
pub const ADVERTISED: &str = "Advertised addresses";
pub const ACCESS: &str = "Authentication and access";
pub const CLUSTER: &str = "Cluster (docs/operations/cluster.md)";
pub const LIMITS: &str = "Limits";
pub const STORAGE: &str = "Storage and retention";
pub const MESSAGING: &str = "Messaging features";
pub const WEB: &str = "Console and chat page";
pub const DEBUGGING: &str = "Debugging and benchmarking";

/// Maximum width of a description in `--help`. clap indents descriptions by 10 columns, so a line has at most 100
/// columns.
const DESCRIPTION_WIDTH: usize = 90;

/// The options that `-h` shows, as pairs of clap ID and one-line summary.
const SHORT_HELP: &[(&str, &str)] = &[
    ("check", "Validate this file instead of printing the configuration"),
    ("config", "YAML configuration file [default: ./wukongim.yaml, if it exists]"),
    ("data_dir", "Directory for all data [default: ./wukongim-data]"),
    ("log", "Log level: error, warn, info, debug or trace [default: info]"),
    ("tcp_addr", "Address for TCP clients [default: 0.0.0.0:5100]"),
    ("ws_addr", "Address for WebSocket clients [default: 0.0.0.0:5200]"),
    ("http_addr", "Address of the HTTP API for your backend [default: 127.0.0.1:5001]"),
    ("external_ip", "IP address or host name that clients connect to [default: LAN address]"),
    ("token_auth", "Require clients to log in with a token"),
    ("manager_token", "Require this token on the HTTP API, and open it to other hosts"),
    ("webhook_http_addr", "URL at which your backend receives events"),
    ("manager_addr", "Address of the web console [default: 127.0.0.1:5300]"),
    ("demo_addr", "Address of the chat page [default: 127.0.0.1:5172]"),
];

/// Applies the layout to a command that has the options of `wukongim run`. Only the help text changes.
pub fn apply_layout(command: Command) -> Command {
    // Replace clap's built-in help flag, which would be listed alone under a heading of its own.
    let help_flag = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::Help)
        .help_heading(GENERAL)
        .help("Print help")
        .long_help("Print help. -h shows only the most common options.");
    command
        .mut_args(layout_option)
        .disable_help_flag(true)
        .arg(help_flag)
        .after_help("These are the most common options. For all, use --help or see docs/reference/configuration.md.")
        .after_long_help("For the full reference, see docs/reference/configuration.md.")
}

/// Sets the short and the long help of one option.
fn layout_option(arg: Arg) -> Arg {
    if arg.is_hide_set() {
        return arg;
    }
    let long_help = long_help(&arg);
    let summary = SHORT_HELP.iter().find(|(id, _)| arg.get_id() == id);
    // clap would append the environment variable, the default and the possible values to both `-h` and `--help`. Turn
    // that off to keep `-h` short. For `--help`, `long_help` already contains the variable and the default.
    let mut arg = arg.long_help(long_help).hide_env(true);
    // In debug builds, clap panics if these two attributes are set on a flag that takes no value.
    if arg.get_num_args().map_or(arg.get_action().takes_values(), |range| range.takes_values()) {
        arg = arg.hide_default_value(true).hide_possible_values(true);
    }
    match summary {
        Some((_, summary)) => arg.help(*summary),
        None => arg.hide_short_help(true),
    }
}

/// Returns the wrapped doc comment of an option, followed by its default, environment variable and configuration key.
///
/// If an option has no clap default, its doc comment may describe the default at the end, as `[default: ...]`.
fn long_help(arg: &Arg) -> String {
    let doc = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let (description, documented_default) = doc.split_at(doc.find("[default: ").unwrap_or(doc.len()));
    // clap removes the last period of a doc comment.
    let description = format!("{}.", description.trim_end_matches([' ', '.']));

    let mut details = Vec::new();
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if !documented_default.is_empty() {
        details.push(documented_default.to_owned());
    } else if !defaults.is_empty() {
        details.push(format!("[default: {}]", defaults.join(",")));
    }
    details.extend(arg.get_env().map(|name| format!("[env: {}]", name.to_string_lossy())));
    let key = keys::supported().find(|key| key.option_id() == Some(arg.get_id().as_str()));
    details.extend(key.map(|key| format!("[key: {}]", key.name)));

    [wrap(description.split_whitespace()), wrap(details.iter().map(String::as_str))].concat().join("\n")
}

/// Joins `words` with spaces into lines of at most [`DESCRIPTION_WIDTH`] columns.
fn wrap<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= DESCRIPTION_WIDTH => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command_with_help;

    const COMMANDS: [&str; 2] = ["run", "config"];

    /// Returns the output of `wukongim COMMAND FLAG`, after checking that no line is wider than 100 columns.
    fn help_text(command: &str, flag: &str) -> String {
        let error = command_with_help().try_get_matches_from(["wukongim", command, flag]).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{error}");
        let text = error.to_string();
        for line in text.lines() {
            assert!(line.chars().count() <= 100, "{command} {flag}: line is too wide: {line}");
        }
        text
    }

    #[test]
    fn short_help_fits_on_one_screen() {
        for command in COMMANDS {
            let text = help_text(command, "-h");
            assert!(text.lines().count() <= 40, "{text}");
            let last_line = text.lines().last().unwrap();
            assert!(last_line.contains("--help") && last_line.contains("docs/reference/configuration.md"), "{text}");
        }
        let text = help_text("config", "-h");
        for (id, summary) in SHORT_HELP {
            assert!(text.contains(summary), "there is no option with the ID {id}");
        }
    }

    #[test]
    fn long_help_lists_every_visible_option_under_a_heading() {
        let cli = command_with_help();
        for command in COMMANDS {
            let text = help_text(command, "--help");
            for arg in cli.find_subcommand(command).unwrap().get_arguments().filter(|arg| !arg.is_hide_set()) {
                let flag = format!("--{}", arg.get_long().unwrap());
                assert!(arg.get_help_heading().is_some(), "{flag} has no heading");
                assert!(text.contains(&flag), "{flag} is not in --help");
            }
            assert!(text.contains("[default: 0.0.0.0:5100] [env: WK_ADDR] [key: addr]"), "{text}");
            assert!(!text.contains("--test-"), "test-only options must be hidden");
        }
    }
}
