//! `wukongim config`: the configuration as `wukongim run` would take it, and whether a file is fit for it.

use super::config::{RunArgs, run_command};
use super::file::Place;
use super::keys::{self, Act, Key};
use super::layers::Layers;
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
pub const WRONG: u8 = 2;

pub fn complain(mistakes: &[String]) -> ExitCode {
    for mistake in mistakes {
        // That nobody hears it changes nothing about the mistake.
        let _ = writeln!(std::io::stderr(), "wukongim: {mistake}");
    }
    ExitCode::from(WRONG)
}

pub fn run(args: &Args, layers: &Layers, given: &ArgMatches) -> ExitCode {
    for warning in layers
        .warnings
        .iter()
        .chain(&args.run.webhooks.ineffective())
        .chain(&args.run.tls.ineffective())
        .chain(&layers.unknown)
    {
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
    let node = match args
        .run
        .node()
        .and_then(|node| node.webhooks.check_trust().and_then(|()| node.tls.check()).map(|()| node))
    {
        Ok(node) => node,
        Err(why) => return complain(&[why]),
    };
    let text = match &args.check {
        Some(path) if layers.unknown.is_empty() => format!("{}: fit to run with\n", path.display()),
        Some(path) => {
            format!("{}: fit to run with, but {} of its settings do nothing\n", path.display(), layers.unknown.len())
        }
        None => {
            // What is computed when nothing sets it.
            let computed = [
                ("data_dir", node.data_dir.display().to_string()),
                ("http_addr", node.http.to_string()),
                ("shards", node.shards.to_string()),
                ("log", args.run.log().to_owned()),
            ];
            render(layers, given, &computed, args.run.webhooks.checks_tokens())
        }
    };
    // Whoever has read enough of it may be gone.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// All served keys as YAML. `given` is what was typed, `layers` the rest.
fn render(layers: &Layers, given: &ArgMatches, computed: &[(&str, String)], checks_tokens: bool) -> String {
    let mut text = match &layers.file {
        Some(path) => format!("# Read: {}\n", path.display()),
        None => "# Read: no file\n".to_owned(),
    };
    let mut section = "";
    for key in keys::served() {
        let (part, name) = key.name.split_once('.').unwrap_or(("", key.name));
        if part != section {
            section = part;
            let _ = writeln!(text, "{part}:");
        }
        let indent = if part.is_empty() { "" } else { "  " };
        let line = match key.option() {
            Some("token_auth") if checks_tokens => format!("{name}: true # because tokenCheck has an address"),
            _ => line(key, name, layers, given, computed),
        };
        let _ = writeln!(text, "{indent}{line}");
    }
    text
}

fn line(key: &Key, name: &str, layers: &Layers, given: &ArgMatches, computed: &[(&str, String)]) -> String {
    let id = key.option().unwrap_or_default();
    let (values, source) = if given.value_source(id) == Some(ValueSource::CommandLine) {
        let raw = given.get_raw(id).into_iter().flatten();
        (raw.map(|v| v.to_string_lossy().into_owned()).collect(), "flag".to_owned())
    } else if let Some(setting) = layers.settings.iter().find(|s| s.key == *key) {
        let kind = if matches!(setting.place, Place::Variable(_)) { "env" } else { "file" };
        (setting.values.clone(), format!("{kind} {}", setting.place))
    } else {
        let command = run_command();
        let arg = command.get_arguments().find(|arg| arg.get_id() == id);
        let values = arg.map_or_else(Vec::new, |arg| arg.get_default_values().to_vec());
        (values.iter().map(|v| v.to_string_lossy().into_owned()).collect(), "default".to_owned())
    };
    let value = computed.iter().find(|(computed, _)| *computed == id).map(|(_, value)| value);
    let text = match (key.act, values.as_slice()) {
        (Act::Option { unset, .. } | Act::List { unset, .. }, []) => {
            return match value {
                Some(value) => format!("{name}: {} # default: {unset}", scalar(value)),
                None => format!("# {name}: # not set: {unset}"),
            };
        }
        (_, []) => return format!("# {name}: # not set"),
        (Act::List { .. }, _) => format!("[{}]", values.iter().map(|v| scalar(v)).collect::<Vec<_>>().join(", ")),
        (_, [value, ..]) => scalar(&key.shown(value)),
    };
    format!("{name}: {text} # {source}")
}

/// A YAML scalar; strings in quotes of JSON, which YAML understands.
fn scalar(value: &str) -> String {
    let plain = matches!(value, "true" | "false")
        || value.len() < 10 && !value.starts_with('0') && value.bytes().all(|b| b.is_ascii_digit())
        || value == "0";
    if plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}
