//! The `wukongim config` command: prints the effective configuration of `wukongim run`, or validates a configuration
//! file.

use super::config::{RunArgs, run_command};
use super::config_file::Source;
use super::keys::{self, Key, KeyKind};
use super::layers::ConfigLayers;
use clap::ArgMatches;
use clap::parser::ValueSource;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

/// Print or validate the configuration
///
/// Reads flags, environment variables and the configuration file exactly as `wukongim run` does, and
/// prints the result as YAML with the source of each value. Secrets are masked.
///
/// With --check, only reports whether `wukongim run --config FILE` would accept the file on this
/// host, with the same flags and variables.
///
/// Exit codes: 0 valid, 2 invalid.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Validate this file instead of printing the configuration.
    #[arg(long, help_heading = super::help::GENERAL, value_name = "FILE", conflicts_with = "config")]
    pub check: Option<PathBuf>,

    #[command(flatten)]
    pub run: RunArgs,
}

/// Exit code for an invalid configuration.
pub const EXIT_INVALID_CONFIG: u8 = 2;

/// Prints `errors` to standard error and returns [`EXIT_INVALID_CONFIG`].
pub fn report_errors(errors: &[String]) -> ExitCode {
    for error in errors {
        // If standard error is not writable, the exit code still reports the failure.
        let _ = writeln!(std::io::stderr(), "wukongim: {error}");
    }
    ExitCode::from(EXIT_INVALID_CONFIG)
}

/// Runs `wukongim config`. `cli_matches` holds only the options that are on the command line.
pub fn run(args: &Args, layers: &ConfigLayers, cli_matches: &ArgMatches) -> ExitCode {
    for warning in layers
        .warnings
        .iter()
        .chain(&args.run.webhooks.unused_setting_warnings())
        .chain(&args.run.tls.unused_setting_warning())
        .chain(&layers.unknown)
    {
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
    let config = match args
        .run
        .node_config()
        .and_then(|config| config.webhooks.check_root_certs().and_then(|()| config.tls.check()).map(|()| config))
    {
        Ok(config) => config,
        Err(error) => return report_errors(&[error]),
    };
    let text = match &args.check {
        Some(path) if layers.unknown.is_empty() => format!("{}: valid\n", path.display()),
        Some(path) => {
            format!("{}: valid, but {} unknown setting(s) are ignored\n", path.display(), layers.unknown.len())
        }
        None => {
            // These defaults are computed at run time, so clap does not know them.
            let computed = [
                ("data_dir", config.data_dir.display().to_string()),
                ("http_addr", config.http.to_string()),
                ("shards", config.shards.to_string()),
                ("log", args.run.log_spec().to_owned()),
            ];
            render(layers, cli_matches, &computed, args.run.webhooks.checks_tokens())
        }
    };
    // Ignore errors: the reader may have closed the pipe.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Renders all supported keys as YAML. `computed` maps option IDs to defaults that are computed at run time.
/// `checks_tokens` is `true` if the backend verifies login tokens, which implies `tokenAuthOn`.
fn render(layers: &ConfigLayers, cli_matches: &ArgMatches, computed: &[(&str, String)], checks_tokens: bool) -> String {
    let mut text = match &layers.file {
        Some(path) => format!("# Configuration file: {}\n", path.display()),
        None => "# Configuration file: none\n".to_owned(),
    };
    let mut section = "";
    for key in keys::supported() {
        let (key_section, name) = key.name.split_once('.').unwrap_or(("", key.name));
        if key_section != section {
            section = key_section;
            let _ = writeln!(text, "{key_section}:");
        }
        let indent = if key_section.is_empty() { "" } else { "  " };
        let line = match key.option_id() {
            Some("token_auth") if checks_tokens => format!("{name}: true # because tokenCheck has an address"),
            _ => render_key(key, name, layers, cli_matches, computed),
        };
        let _ = writeln!(text, "{indent}{line}");
    }
    text
}

/// Renders the line of one key, with the source of its value in a comment. A key without a value is commented out.
fn render_key(
    key: &Key,
    name: &str,
    layers: &ConfigLayers,
    cli_matches: &ArgMatches,
    computed: &[(&str, String)],
) -> String {
    let id = key.option_id().unwrap_or_default();
    let (values, source) = if cli_matches.value_source(id) == Some(ValueSource::CommandLine) {
        let raw = cli_matches.get_raw(id).into_iter().flatten();
        (raw.map(|v| v.to_string_lossy().into_owned()).collect(), "flag".to_owned())
    } else if let Some(setting) = layers.settings.iter().find(|s| s.key == *key) {
        let kind = if matches!(setting.source, Source::EnvVar(_)) { "env" } else { "file" };
        (setting.values.clone(), format!("{kind} {}", setting.source))
    } else {
        let command = run_command();
        let arg = command.get_arguments().find(|arg| arg.get_id() == id);
        let values = arg.map_or_else(Vec::new, |arg| arg.get_default_values().to_vec());
        (values.iter().map(|v| v.to_string_lossy().into_owned()).collect(), "default".to_owned())
    };
    let value = computed.iter().find(|(computed, _)| *computed == id).map(|(_, value)| value);
    let text = match (key.kind, values.as_slice()) {
        (KeyKind::Option { default_text, .. } | KeyKind::List { default_text, .. }, []) => {
            return match value {
                Some(value) => format!("{name}: {} # default: {default_text}", yaml_scalar(value)),
                None => format!("# {name}: # not set: {default_text}"),
            };
        }
        (_, []) => return format!("# {name}: # not set"),
        (KeyKind::List { .. }, _) => {
            format!("[{}]", values.iter().map(|v| yaml_scalar(v)).collect::<Vec<_>>().join(", "))
        }
        (_, [value, ..]) => yaml_scalar(&key.mask(value)),
    };
    format!("{name}: {text} # {source}")
}

/// Formats `value` as a YAML scalar. Booleans are not quoted, and neither are unsigned integers with up to nine digits
/// and no leading zero. All other values use JSON quoting, which is valid YAML.
fn yaml_scalar(value: &str) -> String {
    let is_plain = matches!(value, "true" | "false")
        || value.len() < 10 && !value.starts_with('0') && value.bytes().all(|b| b.is_ascii_digit())
        || value == "0";
    if is_plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}
