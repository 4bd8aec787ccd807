//! The `wukongim config` command: prints the effective configuration of `wukongim run`, or validates a configuration
//! file.

use super::constraints;
use super::keys::{self, Key};
use super::layers::Layers;
use super::run::RunArgs;
use super::settings::{SPECS, Settings};
use super::spec::Spec;
use crate::node::NodeConfig;
use anyhow::Result;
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
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Validate this file instead of printing the configuration.
    #[arg(long, help_heading = "General", value_name = "FILE", conflicts_with = "config")]
    check: Option<PathBuf>,

    #[command(flatten)]
    run: RunArgs,
}

/// Runs `wukongim config`.
///
/// # Errors
/// Fails if the configuration is invalid.
pub fn run(Args { check, run: mut args }: Args) -> Result<ExitCode> {
    args.settings.config = check.clone().or(args.settings.config);
    let (settings, layers) = args.settings.load()?;
    let warn = |warning: &String| _ = writeln!(std::io::stderr(), "warning: {warning}");
    layers.warnings.iter().chain(&settings.warnings()).chain(&layers.unknown).for_each(warn);
    let mut config = args.node_config(&settings)?;
    constraints::check_at_start(&mut config)?.iter().for_each(warn);
    config.webhooks.check_root_certs()?;
    config.tls.check()?;
    match config.check_api_access() {
        // Only `wukongim run` reads the data, whose feature level may still allow this.
        Err(error) if config.data_dir.exists() => drop(writeln!(std::io::stderr(), "warning: {error}")),
        result => result?,
    }
    let text = match (check, layers.unknown.len()) {
        (Some(path), 0) => format!("{}: valid", path.display()),
        (Some(path), unknown) => format!("{}: valid, but {unknown} unknown setting(s) are ignored", path.display()),
        (None, _) => render(&settings, &layers, &config),
    };
    super::print_line(text.trim_end());
    Ok(ExitCode::SUCCESS)
}

/// Splits a key into its section and the rest. The section is empty for a top-level key, and for a key such as
/// `log.format`, because YAML does not allow `log` to be both a value and a section.
fn split_section(spec: &Spec) -> (&'static str, &'static str) {
    let is_key = |section: &str| matches!(keys::find(section), Some(Key::Setting(_)));
    spec.key.split_once('.').filter(|(section, _)| !is_key(section)).unwrap_or(("", spec.key))
}

/// Renders all settings as YAML, with the source of each value in a comment. A key without a value is commented out.
fn render(settings: &Settings, layers: &Layers, config: &NodeConfig) -> String {
    let file = layers.file.as_ref().map_or("none".into(), |path| path.to_string_lossy());
    let mut text = format!("# Configuration file: {file}\n");
    let mut specs: Vec<&Spec> = SPECS.iter().collect();
    specs.sort_by_cached_key(|spec| split_section(spec).0);
    let mut current_section = "";
    for spec in specs {
        let (section, name) = split_section(spec);
        if section != std::mem::replace(&mut current_section, section) {
            text += &format!("{section}:\n");
        }
        let computed_default = match spec.key {
            "dataDir" => Some(config.data_dir.display().to_string()),
            "httpAddr" => Some(config.http.to_string()),
            "shards" => Some(config.shards.to_string()),
            "log" => Some(settings.log_spec().to_owned()),
            _ => None,
        };
        let unset = spec.unset.map(|behavior| format!(": {behavior}")).unwrap_or_default();
        let line = match (layers.values(spec), computed_default) {
            _ if spec.key == "tokenAuthOn" && settings.checks_tokens() => {
                format!("{name}: true # because tokenCheck has an address")
            }
            _ if spec.key == "tokenAuthOn" && config.login_jwt.is_enabled() => {
                format!("{name}: true # because loginJwt has a key")
            }
            (Some(values), _) => {
                let masked: Vec<String> = values.iter().map(|value| (spec.mask)(value)).collect();
                format!("{name}: {} # {}", yaml_value(spec, &masked), layers.source(spec))
            }
            (None, Some(value)) => format!("{name}: {} # default{unset}", yaml_scalar(&value)),
            (None, None) => format!("# {name}: # not set{unset}"),
        };
        text += &format!("{}{line}\n", if section.is_empty() { "" } else { "  " });
    }
    text
}

/// Formats the values of a setting as YAML.
pub fn yaml_value(spec: &Spec, values: &[String]) -> String {
    let scalars = values.iter().map(|value| yaml_scalar(value)).collect::<Vec<_>>().join(", ");
    if spec.is_list { format!("[{scalars}]") } else { scalars }
}

/// Formats `value` as a YAML scalar. Booleans are not quoted, and neither are unsigned integers with up to nine digits
/// and no leading zero. All other values use JSON quoting, which is valid YAML.
fn yaml_scalar(value: &str) -> String {
    let is_plain = matches!(value, "true" | "false" | "0")
        || (1..10).contains(&value.len()) && !value.starts_with('0') && value.bytes().all(|b| b.is_ascii_digit());
    if is_plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}
