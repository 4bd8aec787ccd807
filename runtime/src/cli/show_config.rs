//! `wukongim config`: the configuration as `wukongim run` would take it, and whether a file is fit for it.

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

/// Shows the configuration, and checks it
///
/// Takes the options, the environment and the file as `wukongim run` does, and prints what results, as YAML, with the
/// source of each value; secrets are masked. With --check it only says whether `wukongim run --config FILE` would take
/// that file here, with the same options and variables.
/// Exit codes: 0 fit to run with, 2 not.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Judge this file, and print nothing else
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    pub check: Option<PathBuf>,

    #[command(flatten)]
    pub run: RunArgs,
}

/// Exit code of a configuration that cannot be used.
pub const EXIT_INVALID_CONFIG: u8 = 2;

pub fn report_errors(errors: &[String]) -> ExitCode {
    for error in errors {
        // That nobody hears it changes nothing about the mistake.
        let _ = writeln!(std::io::stderr(), "wukongim: {error}");
    }
    ExitCode::from(EXIT_INVALID_CONFIG)
}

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
        Some(path) if layers.unknown.is_empty() => format!("{}: fit to run with\n", path.display()),
        Some(path) => {
            format!("{}: fit to run with, but {} of its settings do nothing\n", path.display(), layers.unknown.len())
        }
        None => {
            // What is computed when nothing sets it.
            let computed = [
                ("data_dir", config.data_dir.display().to_string()),
                ("http_addr", config.http.to_string()),
                ("shards", config.shards.to_string()),
                ("log", args.run.log_spec().to_owned()),
            ];
            render(layers, cli_matches, &computed, args.run.webhooks.checks_tokens())
        }
    };
    // Whoever has read enough of it may be gone.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// All served keys as YAML. `given` is what was typed, `layers` the rest.
fn render(layers: &ConfigLayers, cli_matches: &ArgMatches, computed: &[(&str, String)], checks_tokens: bool) -> String {
    let mut text = match &layers.file {
        Some(path) => format!("# Read: {}\n", path.display()),
        None => "# Read: no file\n".to_owned(),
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

/// A YAML scalar; strings in quotes of JSON, which YAML understands.
fn yaml_scalar(value: &str) -> String {
    let is_plain = matches!(value, "true" | "false")
        || value.len() < 10 && !value.starts_with('0') && value.bytes().all(|b| b.is_ascii_digit())
        || value == "0";
    if is_plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}
