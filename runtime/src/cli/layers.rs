//! Merges options from flags, environment variables and the configuration file.
//!
//! The precedence is, from highest to lowest: flag, environment variable, file, default. The environment and the file
//! are called *layers*. Their values are converted to flags and inserted before the user's arguments, so clap is the
//! only parser of values.
//!
//! In this module, `cli_matches` is the result of parsing only the command line, without the layers.

use super::config_file::{self, Source, ValueShape};
use super::keys::{self, Key, KeyKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

/// The file that is read from the working directory, if it exists and no other file is specified.
pub const DEFAULT_FILE: &str = "wukongim.yaml";
/// The options that have an environment variable but no key in the file, as pairs of variable name and clap ID.
const ENV_ONLY_OPTIONS: &[(&str, &str)] = &[("WK_CONFIG", "config"), ("WK_READY_FILE", "ready_file")];
/// Substrings of the variable names that Kubernetes and Docker generate for a service or container named `wk`. These
/// variables are not reported as unknown.
const CONTAINER_ENV_PATTERNS: &[&str] = &["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"];

/// Environment variables by name.
pub type Environment = BTreeMap<String, OsString>;

/// The value of a key, with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: Key,
    /// One value, or several if the key is a list.
    pub values: Vec<String>,
    pub source: Source,
}

/// The settings from the environment and the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigLayers {
    /// One entry per key that is set. If both layers set a key, this is the value from the environment.
    pub settings: Vec<Setting>,
    /// The configuration file that was read, if any.
    pub file: Option<PathBuf>,
    /// Warnings about known keys that have no effect in this server.
    pub warnings: Vec<String>,
    /// Warnings about unknown keys and variables, which are probably typos. Each starts with the unknown name.
    pub unknown: Vec<String>,
}

/// Configuration errors, one message per error.
pub type ConfigErrors = Vec<String>;

/// Returns the `WK_` variables of this process. Empty variables are omitted (webhooks-and-config 4).
pub fn read_environment() -> Environment {
    let vars = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    vars.filter(|(name, value)| name.starts_with("WK_") && !value.is_empty()).collect()
}

/// Returns the file given to `wukongim config --check`, if any. That file is read instead of the usual configuration
/// file.
fn file_to_check(cli_matches: &ArgMatches) -> Option<PathBuf> {
    // Use `try_get_one`, because `run` does not define this option.
    cli_matches.try_get_one::<PathBuf>("check").ok().flatten().cloned()
}

/// Returns `command` with clap's own reading of environment variables disabled.
pub fn without_environment(command: Command) -> Command {
    command.mut_args(|arg| arg.env(clap::builder::Resettable::Reset))
}

impl ConfigLayers {
    /// Loads the settings from `environment` and from the configuration file. `command` is the definition of
    /// `wukongim run`.
    ///
    /// The path of the file comes from `--check`, `--config` or `WK_CONFIG`, in this order of precedence. If none of
    /// them is set, the path is [`DEFAULT_FILE`].
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed, or if values are invalid. All errors are returned together.
    pub fn read(command: &Command, cli_matches: &ArgMatches, environment: &Environment) -> Result<Self, ConfigErrors> {
        let flag_path = file_to_check(cli_matches).or_else(|| cli_matches.get_one::<PathBuf>("config").cloned());
        let explicit_path = flag_path.or_else(|| environment.get("WK_CONFIG").map(PathBuf::from));
        let file_is_optional = explicit_path.is_none() || cli_matches.get_flag("ignore_missing_config");
        let path = explicit_path.unwrap_or_else(|| PathBuf::from(DEFAULT_FILE));
        let mut layers = Self::default();
        let mut errors = Vec::new();
        let from_environment = layers.load_environment(environment, &mut errors);
        let from_file = match fs::read_to_string(&path) {
            Ok(text) => layers.load_file(&path, &text, &mut errors),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound && file_is_optional => Vec::new(),
            Err(e) => {
                let hint = if e.kind() == std::io::ErrorKind::InvalidData { "; save it as UTF-8" } else { "" };
                errors.push(format!("failed to read configuration file {}: {e}{hint}", path.display()));
                Vec::new()
            }
        };
        for setting in from_environment.iter().chain(&from_file) {
            errors.extend(check_value(command, setting));
        }
        let is_set_in_env = |key: &Key| from_environment.iter().any(|s| s.key == *key);
        layers.settings = from_file.into_iter().filter(|s| !is_set_in_env(&s.key)).collect();
        layers.settings.extend(from_environment);
        if errors.is_empty() { Ok(layers) } else { Err(errors) }
    }

    fn load_environment(&mut self, environment: &Environment, errors: &mut ConfigErrors) -> Vec<Setting> {
        let mut settings = Vec::new();
        let mut ignored = Vec::new();
        for (name, value) in environment {
            let source = Source::EnvVar(name.clone());
            match keys::find_by_env_var(name) {
                // These variables have no key. `read` and `merge_into_args` look them up directly.
                None if ENV_ONLY_OPTIONS.iter().any(|(known, _)| known == name) => {}
                // These variables belong to the backup commands.
                None if name.starts_with("WK_BACKUP_") => {}
                None if CONTAINER_ENV_PATTERNS.iter().any(|part| name.contains(part)) => {}
                None => {
                    let nearest = keys::find(keys::nearest(&name["WK_".len()..].replace('_', ".")));
                    let nearest = nearest.map_or_else(String::new, |key| key.env_var());
                    self.unknown.push(format!("{name} is ignored: unknown variable. Did you mean {nearest}?"));
                }
                Some(key) => match (key.kind, value.to_str()) {
                    (KeyKind::Ignored(reason), _) => ignored.push((reason, name.clone())),
                    (_, None) => errors.push(format!("{name}: the value is not valid UTF-8")),
                    (_, Some(text)) => {
                        let values = if key.is_list() {
                            let split_on_commas = matches!(key.kind, KeyKind::List { .. });
                            let parts = text.split(|c: char| (split_on_commas && c == ',') || c.is_whitespace());
                            parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
                        } else {
                            vec![text.to_owned()]
                        };
                        settings.push(Setting { key, values, source });
                    }
                },
            }
        }
        self.warn_ignored(ignored);
        settings
    }

    fn load_file(&mut self, path: &Path, text: &str, errors: &mut ConfigErrors) -> Vec<Setting> {
        self.file = Some(path.to_path_buf());
        let entries = match config_file::parse(path, text) {
            Ok(entries) => entries,
            Err(error) => {
                errors.push(error);
                return Vec::new();
            }
        };
        let mut settings: Vec<Setting> = Vec::new();
        let mut ignored = Vec::new();
        for entry in entries {
            let source = &entry.source;
            let Some(key) = keys::find(&entry.key) else {
                let name = &entry.key;
                self.unknown.push(match keys::example_in_section(name) {
                    Some(example) => {
                        format!("{name} ({source}) is ignored: it is a section that contains keys such as {example}.")
                    }
                    None => {
                        format!("{name} ({source}) is ignored: unknown key. Did you mean {}?", keys::nearest(name))
                    }
                });
                continue;
            };
            match key.kind {
                KeyKind::Ignored(reason) => ignored.push((reason, format!("{} ({source})", key.name))),
                _ if entry.shape == ValueShape::Nested => {
                    errors.push(format!("{source}: {} takes plain values, not nested lists or mappings", key.name));
                }
                _ if entry.shape == ValueShape::List && !key.is_list() => {
                    errors.push(format!("{source}: {} takes one value, not a list", key.name));
                }
                _ if settings.iter().any(|s| s.key == key) => {
                    errors.push(format!("{source}: {} is set twice", key.name));
                }
                _ => settings.push(Setting { key, values: entry.values, source: entry.source }),
            }
        }
        self.warn_ignored(ignored);
        settings
    }

    /// Adds one warning for each distinct reason in `ignored`. Each element is the reason why a setting is ignored, and
    /// the name of that setting.
    fn warn_ignored(&mut self, mut ignored: Vec<(&'static str, String)>) {
        ignored.sort();
        for group in ignored.chunk_by(|(a, _), (b, _)| a == b) {
            let names: Vec<&str> = group.iter().map(|(_, name)| name.as_str()).collect();
            let verb = if names.len() == 1 { "has" } else { "have" };
            self.warnings.push(format!("{} {verb} no effect: {}.", names.join(", "), group[0].0));
        }
    }

    /// Returns `argv` with the settings of the layers inserted as flags after the subcommand. A setting is skipped if
    /// its option is already on the command line, so the command line takes precedence.
    pub fn merge_into_args(
        &self,
        command: &Command,
        cli_matches: &ArgMatches,
        argv: &[OsString],
        environment: &Environment,
    ) -> Vec<OsString> {
        // The prefix is the program name and the subcommand.
        let (prefix, user_args) = argv.split_at(argv.len().min(2));
        let mut merged = prefix.to_vec();
        let is_unset = |id: &str| cli_matches.value_source(id) != Some(ValueSource::CommandLine);
        for setting in &self.settings {
            if let Some(id) = setting.key.option_id().filter(|id| is_unset(id)) {
                merged.extend(setting.values.iter().map(|value| format_flag(command, id, value.as_ref())));
            }
        }
        // `--check` conflicts with `--config`, so `WK_CONFIG` must not become a flag if `--check` is present.
        let is_given = |id: &str| !is_unset(id) || id == "config" && file_to_check(cli_matches).is_some();
        for (name, id) in ENV_ONLY_OPTIONS.iter().filter(|(_, id)| !is_given(id)) {
            merged.extend(environment.get(*name).map(|value| format_flag(command, id, value)));
        }
        merged.extend_from_slice(user_args);
        merged
    }
}

/// Returns `--flag=value` for the option with the clap ID `id`.
fn format_flag(command: &Command, id: &str, value: &std::ffi::OsStr) -> OsString {
    let arg = command.get_arguments().find(|arg| arg.get_id() == id);
    let mut text = OsString::from("--");
    text.push(arg.and_then(clap::Arg::get_long).unwrap_or(id));
    text.push("=");
    text.push(value);
    text
}

/// Validates a setting with clap. Returns an error message with the source, the key and the expected format, or `None`
/// if the setting is valid.
fn check_value(command: &Command, setting: &Setting) -> Option<String> {
    let id = setting.key.option_id()?;
    let command = without_environment(command.clone());
    setting.values.iter().find_map(|value| {
        let argv = [OsString::from("run"), format_flag(&command, id, value.as_ref())];
        let error = command.clone().try_get_matches_from(argv).err()?;
        let arg = command.get_arguments().find(|arg| arg.get_id() == id);
        let expected = arg.and_then(|arg| arg.get_value_names()?.first().map(ToString::to_string));
        let masked = setting.key.mask(value);
        let cause = error.source().map_or_else(String::new, |cause| format!(" ({cause})"));
        let (source, key, expected) = (&setting.source, setting.key.name, expected.unwrap_or_default());
        Some(format!("{source}: {key} is {masked:?}, but {expected} is expected{cause}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::{RunArgs, run_command};
    use clap::FromArgMatches;

    struct TempFile(PathBuf);

    impl TempFile {
        fn new(name: &str, text: &str) -> Self {
            let path = std::env::temp_dir().join(format!("wukongim-layers-{name}-{}.yaml", std::process::id()));
            fs::write(&path, text).unwrap();
            Self(path)
        }
    }

    impl Drop for TempFile {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.0);
        }
    }

    fn env_vars(pairs: &[(&str, &str)]) -> Environment {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), OsString::from(value))).collect()
    }

    fn resolve(
        file: &TempFile,
        flags: &[&str],
        environment: &Environment,
    ) -> Result<(RunArgs, ConfigLayers), ConfigErrors> {
        let command = without_environment(run_command());
        let config = format!("--config={}", file.0.display());
        let argv: Vec<OsString> = ["wukongim", "run", &config].iter().chain(flags).map(OsString::from).collect();
        let cli_matches = command.clone().try_get_matches_from(&argv[1..]).unwrap();
        let layers = ConfigLayers::read(&command, &cli_matches, environment)?;
        let merged = layers.merge_into_args(&command, &cli_matches, &argv, environment);
        let matches = command.try_get_matches_from(&merged[1..]).unwrap();
        Ok((RunArgs::from_arg_matches(&matches).unwrap(), layers))
    }

    #[test]
    fn precedence_is_flag_then_env_then_file_then_default() {
        let file = TempFile::new(
            "order",
            "dataDir: /file\naddr: tcp://127.0.0.1:1\nwsAddr: ws://127.0.0.1:1\ntokenAuthOn: true\nhttpAddr: \
             127.0.0.1:1\n\
             whitelistOffOfPerson: false\ncluster:\n  id: 00000000000000000000000000000001\n  initNodes: [2@a, \
             '3@b:7']\n\
             \x20 secret: sixteen letters!\n",
        );
        let environment = env_vars(&[("WK_ADDR", "127.0.0.1:2"), ("WK_WSADDR", "127.0.0.1:2")]);
        let (args, _) = resolve(&file, &["--ws-addr", "127.0.0.1:3"], &environment).unwrap();
        let node = args.node_config().unwrap();
        assert_eq!((node.http.port(), node.tcp.port(), node.websocket.port()), (1, 2, 3));
        assert_eq!((node.data_dir.to_str(), node.node_id.0), (Some("/file"), 1001));
        assert!(node.token_auth && node.person_whitelist);
        assert_eq!(node.peers.map(|p| p.nodes.len()), Some(2));
        let environment = env_vars(&[("WK_CLUSTER_INITNODES", " 4@x  5@y 6@z "), ("WK_TOKENAUTHON", "false")]);
        let node = resolve(&file, &[], &environment).unwrap().0.node_config().unwrap();
        assert_eq!((node.peers.map(|p| p.nodes.len()), node.token_auth), (Some(3), false));
        let node = resolve(&file, &["--token-auth"], &environment).unwrap().0.node_config().unwrap();
        assert!(node.token_auth);
    }

    #[test]
    fn ignored_keys_produce_one_warning_per_reason() {
        let file = TempFile::new("warn", "db:\n  shardNum: 1\n  memTableSize: 2\npprofOn: false\nmode: \"\"\n");
        let (_, layers) = resolve(&file, &[], &env_vars(&[("WK_MODE", "release")])).unwrap();
        assert_eq!(layers.warnings.len(), 3, "{:#?}", layers.warnings);
        let db = layers.warnings.iter().find(|w| w.contains("no such component")).unwrap();
        assert!(db.contains("db.shardNum") && db.contains("db.memTableSize") && db.contains(".yaml:2"));
        assert!(layers.warnings.iter().any(|w| w.starts_with("WK_MODE has no effect: ")));
    }

    #[test]
    fn unknown_keys_get_suggestions_and_are_not_fatal() {
        let file = TempFile::new(
            "unknown",
            "tokenAuth: true\nexternal: x\nmigrateApiOn: true\nintranet:\n  tcpAdr: a:1\ngateway:\n  listeners:\n  - \
             {name: tcp}\n",
        );
        let environment = env_vars(&[
            ("WK_TOKENAUTH", "1"),
            ("WK_WEBHOOK_ENABLED", "true"),
            ("WK_SERVICE_HOST", "10.0.0.1"),
            ("WK_PORT_5100_TCP", "tcp://10.0.0.1:5100"),
        ]);
        let (args, layers) = resolve(&file, &[], &environment).unwrap();
        assert!(!args.node_config().unwrap().token_auth);
        let assert_reported = |words: &[&str]| {
            let found = layers.unknown.iter().any(|message| words.iter().all(|word| message.contains(word)));
            assert!(found, "{words:?} in {:#?}", layers.unknown);
        };
        assert_reported(&["tokenAuth ", ".yaml:1", "Did you mean tokenAuthOn?"]);
        assert_reported(&["external ", ".yaml:2", "is a section", "external.ip"]);
        assert_reported(&["migrateApiOn ", ".yaml:3"]);
        assert_reported(&["intranet.tcpAdr ", "Did you mean intranet.tcpAddr?"]);
        assert_reported(&["gateway.listeners "]);
        assert_reported(&["WK_TOKENAUTH ", "Did you mean WK_TOKENAUTHON?"]);
        assert_reported(&["WK_WEBHOOK_ENABLED "]);
        assert_eq!((layers.unknown.len(), layers.warnings.as_slice()), (7, &[][..]), "{:#?}", layers.unknown);
    }

    #[test]
    fn all_invalid_values_are_reported_with_expected_format() {
        let file = TempFile::new(
            "mistakes",
            "httpAddr: nonsense\nlog: a=b=c\naddr: [a, b]\ncluster:\n  nodeId: 5000\nwsAddr: :1\nWSADDR: :2\n\
             allowedHosts:\n- [a]\n",
        );
        let environment = env_vars(&[("WK_TOKENAUTHON", "perhaps")]);
        let errors = resolve(&file, &[], &environment).unwrap_err();
        let assert_reported = |words: &[&str]| {
            assert!(errors.iter().any(|m| words.iter().all(|w| m.contains(w))), "{words:?} in {errors:#?}");
        };
        assert_reported(&[".yaml:1", "httpAddr", "nonsense", "HOST:PORT"]);
        assert_reported(&[".yaml:2", "log is", "a=b=c", "FILTER"]);
        assert_reported(&[".yaml:3", "addr takes one value"]);
        assert_reported(&[".yaml:5", "cluster.nodeId", "5000", "1..1023"]);
        assert_reported(&[".yaml:7", "wsAddr is set twice"]);
        assert_reported(&[".yaml:9", "allowedHosts takes plain values"]);
        assert_reported(&["WK_TOKENAUTHON: tokenAuthOn", "perhaps", "BOOL"]);
        assert_eq!(errors.len(), 7, "{errors:#?}");
        let missing = TempFile(PathBuf::from("/nonexistent/wukongim.yaml"));
        assert!(resolve(&missing, &[], &env_vars(&[])).unwrap_err()[0].contains("/nonexistent/wukongim.yaml"));
        assert!(resolve(&missing, &["--ignore-missing-config"], &env_vars(&[])).is_ok());
    }

    /// In the sample file, a `#` that is not followed by a space marks a commented-out setting. The test checks the
    /// file both as it is and with all these settings enabled.
    #[test]
    fn sample_config_is_valid_and_lists_every_key() {
        let sample = include_str!("../../../docs/wukongim.yaml");
        let uncomment = |line: &str| match line.split_once('#') {
            Some((indent, rest)) if indent.trim().is_empty() && !rest.starts_with(' ') => format!("{indent}{rest}\n"),
            _ => format!("{line}\n"),
        };
        let uncommented: String = sample.lines().map(uncomment).collect();
        let sample_file = TempFile::new("sample", sample);
        let all_keys_file = TempFile::new("sample-all", &uncommented);
        let load = |file| resolve(file, &[], &env_vars(&[])).unwrap();
        let (args, sample_layers) = load(&sample_file);
        assert!(args.node_config().is_ok() && !sample_layers.settings.is_empty());
        assert_eq!((sample_layers.warnings, sample_layers.unknown), (vec![], vec![]));
        let (_, all_layers) = load(&all_keys_file);
        let missing: Vec<&str> = keys::supported()
            .map(|key| key.name)
            .filter(|name| !all_layers.settings.iter().any(|s| s.key.name == *name))
            .collect();
        assert_eq!((missing, all_layers.warnings, all_layers.unknown), (vec![], vec![], vec![]));
    }

    #[test]
    fn keys_options_and_env_vars_are_consistent() {
        let command = run_command();
        for key in keys::supported() {
            let id = key.option_id().unwrap();
            let arg = command.get_arguments().find(|arg| arg.get_id() == id).unwrap_or_else(|| panic!("{id}"));
            assert_eq!(arg.get_env().map(|e| e.to_string_lossy().into_owned()), Some(key.env_var()));
            assert!(arg.get_value_names().is_some(), "{id} has no value name");
        }
        for arg in command.get_arguments() {
            let Some(name) = arg.get_env().map(|e| e.to_string_lossy().into_owned()) else { continue };
            let known = keys::find_by_env_var(&name).is_some() || ENV_ONLY_OPTIONS.iter().any(|(n, _)| *n == name);
            assert!(known, "{name}");
        }
    }
}
