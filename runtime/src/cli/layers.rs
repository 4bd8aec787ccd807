//! Loads the settings from four layers, which `figment` merges. Each layer overrides those before it: the defaults, the
//! configuration file, environment variables and flags.
//!
//! The file and the environment have their own readers. The readers of `figment` do not record the line of a value, and
//! they convert text such as `007` to a number.

mod security;

use self::security::SecurityValue;
use super::config_file::{self, ValueShape};
use super::keys::{self, Key};
use super::settings::{SPECS, Settings};
use super::spec::{Spec, env_var};
use anyhow::{Result, ensure};
use clap::{ArgAction, ArgMatches, Command};
use figment::value::{Dict, Map};
use figment::{Figment, Metadata, Profile, Provider};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use wukong_api::store::defaults::ChangedDefault;

/// The file that is read from the working directory, if it exists and no other file is specified.
const DEFAULT_FILE: &str = "wukongim.yaml";
/// The configuration file of an installed server.
const INSTALLED_FILE: &str = "/etc/wukongim/wukongim.yaml";
/// The files that upstream v3 reads by default. Starting without their security settings would leave the server open.
const V3_FILES: [&str; 3] = ["wukongim.toml", "conf/wukongim.toml", "/etc/wukongim/wukongim.toml"];
/// Substrings of the variable names that Kubernetes and Docker generate for a service or container named `wk`. These
/// variables are not reported as unknown.
const CONTAINER_ENV_PATTERNS: &[&str] = &["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"];

/// The defaults with `messenger: true`: every feature that needs no other service.
const MESSENGER_DEFAULTS: [(&str, &[&str]); 6] = [
    ("clientApi.addr", &["127.0.0.1:5400"]),
    ("clientApi.features", &["profiles", "groups", "blocking", "online", "pins", "reports", "account"]),
    ("clientApi.reactions", &["👍", "❤️", "😂", "😮", "😢", "🎉"]),
    ("directory.on", &["true"]),
    ("readReceipts", &["true"]),
    ("search.on", &["true"]),
];

/// Environment variables by name.
type Environment = BTreeMap<String, OsString>;

/// The command-line arguments that determine the settings.
#[derive(Clone, clap::Args)]
pub struct SettingsArgs {
    /// The configuration file. `None` selects `WK_CONFIG` or the default file.
    #[arg(
        long,
        value_name = "FILE",
        help_heading = "General",
        help = "YAML configuration file [default: ./wukongim.yaml, if it exists]",
        long_help = "YAML configuration file. An installed server prefers /etc/wukongim/wukongim.yaml.\n\
                     [default: ./wukongim.yaml, if it exists] [env: WK_CONFIG]"
    )]
    pub config: Option<PathBuf>,

    /// Continue without the configuration file if it does not exist.
    #[arg(short = 'i', long, alias = "ignoreMissingConfig", value_name = "BOOL", num_args = 0..=1,
          require_equals = true, default_value = "false", default_missing_value = "true", action = ArgAction::Set,
          hide_possible_values = true, hide_short_help = true, help_heading = "General")]
    ignore_missing_config: bool,

    #[command(flatten)]
    flags: Flags,

    /// The defaults of an earlier version that replace those of this one.
    #[arg(skip)]
    kept_defaults: Vec<ChangedDefault>,
}

/// The flags of all settings, as they were given on the command line.
#[derive(Clone)]
struct Flags(ArgMatches);

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(SPECS.iter().map(Spec::to_arg))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

/// The values of one setting in one layer.
struct Assignment {
    spec: &'static Spec,
    values: Vec<String>,
    /// The source, as `wukongim config` prints it: `default`, `messenger`, `file PATH:LINE`, `env NAME` or `flag`.
    source: String,
}

impl Provider for Assignment {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.source.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Profile::Default.collect(Dict::from([(self.spec.name.to_owned(), self.values.clone().into())])))
    }
}

/// The merged layers, with the source of each value and the problems that were found.
#[derive(Clone, Default)]
pub struct Layers {
    figment: Figment,
    /// The configuration file that was read, if any.
    pub file: Option<PathBuf>,
    /// Warnings about known keys that have no effect in this server, and about values that cannot work.
    pub warnings: Vec<String>,
    /// Warnings about unknown keys and variables, which are probably typos. Each starts with the unknown name.
    pub unknown: Vec<String>,
    errors: Vec<String>,
    /// The values of upstream security keys, by key. They are applied after all layers are merged.
    security_values: BTreeMap<&'static str, SecurityValue>,
}

impl SettingsArgs {
    /// Returns these arguments with the earlier values of `kept_defaults` as the defaults.
    pub(super) fn with_defaults(&self, kept_defaults: Vec<ChangedDefault>) -> Self {
        Self { kept_defaults, ..self.clone() }
    }

    /// Loads the settings from the configuration file, the environment of this process and the flags.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed, or if a value in any layer is invalid. The message has one line per
    /// problem.
    pub fn load(&self) -> Result<(Settings, Layers)> {
        let vars = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        // An empty variable counts as not set (webhooks-and-config 4).
        self.load_with(vars.filter(|(name, value)| name.starts_with("WK_") && !value.is_empty()).collect())
    }

    /// Like [`Self::load`], but with the given `WK_` variables.
    fn load_with(&self, mut environment: Environment) -> Result<(Settings, Layers)> {
        let mut layers = Layers::default();
        for spec in SPECS.iter() {
            let kept = self.kept_defaults.iter().find(|kept| kept.key == spec.key).map(|kept| &kept.previous);
            let Some(default) = kept.or(spec.default.as_ref()) else { continue };
            layers.assign(spec, [default], "default".to_owned(), "default");
        }
        if let Some(path) = environment.remove("WK_DEFAULTS").map(PathBuf::from) {
            match std::fs::read_to_string(&path) {
                Ok(text) => layers.merge_file(&path, &text, |_| "default".to_owned()),
                Err(e) => layers.errors.push(format!("WK_DEFAULTS: failed to read {}: {e}", path.display())),
            }
        }
        let explicit_path = self.config.clone().or(environment.remove("WK_CONFIG").map(PathBuf::from));
        let is_optional = explicit_path.is_none() || self.ignore_missing_config;
        let path = explicit_path.unwrap_or_else(default_file);
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                layers.merge_file(&path, &text, |location| format!("file {location}"));
                layers.file = Some(path);
            }
            Err(e) if e.kind() == ErrorKind::NotFound && is_optional => {
                if let Some(v3_file) = V3_FILES.iter().find(|file| Path::new(file).exists()) {
                    let remedy = format!("Translate its settings to {}, or remove it.", path.display());
                    layers.errors.push(format!("{v3_file} is in the unsupported format of WuKongIM v3. {remedy}"));
                }
            }
            Err(e) => {
                let hint = match e.kind() {
                    ErrorKind::InvalidData => "; save it as UTF-8",
                    ErrorKind::PermissionDenied => "; use sudo, or set WK_CONFIG to another file",
                    _ => "",
                };
                layers.errors.push(format!("failed to read configuration file {}: {e}{hint}", path.display()));
            }
        }
        layers.merge_environment(&environment);
        for spec in SPECS.iter() {
            let Some(texts) = self.flags.0.get_many::<String>(spec.name) else { continue };
            layers.assign(spec, texts, "flag".to_owned(), &format!("--{}", spec.flag));
        }
        layers.apply_security_keys();
        ensure!(layers.errors.is_empty(), "{}", layers.errors.join("\n"));
        if layers.figment.extract::<Settings>()?.messenger {
            layers.apply_messenger_defaults();
        }
        Ok((layers.figment.extract()?, layers))
    }
}

/// Returns the file to read if none is specified. Only an installed binary uses [`INSTALLED_FILE`], so that a
/// development build or a test on the same host never touches the installed server's data.
fn default_file() -> PathBuf {
    let is_installed = std::env::current_exe()
        .is_ok_and(|program| program.starts_with("/usr/bin") || program.starts_with("/usr/local/bin"));
    // If the directory is not accessible, reading the file reports that.
    let may_exist = || Path::new(INSTALLED_FILE).try_exists().unwrap_or(true);
    PathBuf::from(if is_installed && may_exist() { INSTALLED_FILE } else { DEFAULT_FILE })
}

impl Layers {
    /// Returns the effective values of a setting as text, or `None` if it is not set and has no default.
    pub fn values(&self, spec: &Spec) -> Option<Vec<String>> {
        self.figment.extract_inner(spec.name).ok()
    }

    /// Returns the source of a setting's effective values.
    pub fn source(&self, spec: &Spec) -> &str {
        self.figment.find_metadata(spec.name).map_or("not set", |metadata| &metadata.name)
    }

    /// Gives the [`MESSENGER_DEFAULTS`] to the settings that the operator has not set.
    fn apply_messenger_defaults(&mut self) {
        for (key, values) in MESSENGER_DEFAULTS {
            let is_unset = |spec: &&Spec| spec.key == key && ["default", "not set"].contains(&self.source(spec));
            if let Some(spec) = SPECS.iter().find(is_unset) {
                self.assign(spec, values, "messenger".to_owned(), "messenger");
            }
        }
    }

    /// Validates `texts`, and makes them override all earlier values of the setting. An error starts with `location`.
    fn assign(
        &mut self,
        spec: &'static Spec,
        texts: impl IntoIterator<Item: AsRef<str>>,
        source: String,
        location: &str,
    ) {
        let values: Vec<String> = texts.into_iter().flat_map(|text| spec.split(text.as_ref())).collect();
        if let Some((value, cause)) = values.iter().find_map(|value| Some((value, (spec.validate)(value).err()?))) {
            let key = spec.key;
            let masked = (spec.mask)(value);
            let expected = spec.value_name;
            self.errors.push(match expected {
                // The cause lists the accepted values, so the placeholder would add nothing.
                "BOOL" => format!("{location}: {key} is {masked:?}; {cause}"),
                _ => format!("{location}: {key} is {masked:?}, but {expected} is expected ({cause})"),
            });
        }
        self.figment = std::mem::take(&mut self.figment).merge(Assignment { spec, values, source });
    }

    fn merge_environment(&mut self, environment: &Environment) {
        let mut ignored = Vec::new();
        for (name, value) in environment {
            match (keys::find_by_env_var(name), value.to_str()) {
                // These variables belong to the backup commands.
                (None, _) if name.starts_with("WK_BACKUP_") => {}
                (None, _) if CONTAINER_ENV_PATTERNS.iter().any(|part| name.contains(part)) => {}
                (None, _) => {
                    let nearest = env_var(keys::nearest(&name["WK_".len()..].replace('_', ".")));
                    self.unknown.push(format!("{name} is ignored: unknown variable. Did you mean {nearest}?"));
                }
                (Some(Key::Ignored { reason, .. }), _) => ignored.push((reason, name.clone())),
                (Some(_), None) => self.errors.push(format!("{name}: the value is not valid UTF-8")),
                (Some(Key::Security { name: key, rule }), Some(text)) => {
                    let value = SecurityValue { key, rule, text: text.to_owned(), source: format!("env {name}") };
                    self.security_values.insert(key, value);
                }
                (Some(Key::Setting(spec)), Some(text)) => {
                    // In a variable, whitespace separates the values of any list.
                    let is_separator =
                        |c: char| spec.is_list && c.is_whitespace() || spec.delimiter.is_some() && c == ',';
                    let texts = text.split(is_separator).filter(|part| !part.is_empty());
                    self.assign(spec, texts, format!("env {name}"), name);
                }
            }
        }
        self.warn_ignored(ignored);
    }

    /// Merges the YAML in `text`. `source` converts the location of a value to its [`Assignment::source`].
    fn merge_file(&mut self, path: &Path, text: &str, source: fn(&str) -> String) {
        let entries = config_file::parse(path, text).unwrap_or_else(|error| {
            self.errors.push(error.to_string());
            Vec::new()
        });
        let mut ignored = Vec::new();
        let mut seen = BTreeSet::new();
        for config_file::Entry { key, values, shape, location } in entries {
            let spec = match keys::find(&key) {
                Some(Key::Setting(spec)) => spec,
                Some(Key::Ignored { name, reason }) => {
                    ignored.push((reason, format!("{name} ({location})")));
                    continue;
                }
                Some(Key::Security { name, rule }) => {
                    // No rule accepts a YAML list that has items, so they are not needed.
                    let text = match shape {
                        ValueShape::Scalar => values.concat(),
                        ValueShape::List if values.is_empty() => "[]".to_owned(),
                        _ => "[...]".to_owned(),
                    };
                    let value = SecurityValue { key: name, rule, text, source: source(&location) };
                    if shape != ValueShape::Scalar && !matches!(rule, keys::SecurityRule::Unsupported { .. }) {
                        self.errors.push(format!("{location}: {name} takes one value, not a list"));
                    } else if self.security_values.insert(name, value).is_some() {
                        self.errors.push(format!("{location}: {name} is set twice"));
                    }
                    continue;
                }
                None => {
                    let hint = match keys::example_in_section(&key) {
                        Some(example) => format!("it is a section that contains keys such as {example}."),
                        None => format!("unknown key. Did you mean {}?", keys::nearest(&key)),
                    };
                    self.unknown.push(format!("{key} ({location}) is ignored: {hint}"));
                    continue;
                }
            };
            let mut reject = |problem: &str| self.errors.push(format!("{location}: {} {problem}", spec.key));
            match shape {
                ValueShape::Nested => reject("takes plain values, not nested lists or mappings"),
                ValueShape::List if !spec.is_list => reject("takes one value, not a list"),
                _ if !seen.insert(spec.key) => reject("is set twice"),
                _ => self.assign(spec, values, source(&location), &location),
            }
        }
        self.warn_ignored(ignored);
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
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::node::NodeConfig;
    use clap::{Args as _, FromArgMatches as _};
    use wukong_tests::support::TempDir;

    /// Loads the settings from a file `wk.yaml` with the content `file`, from `flags`, and from the variables `vars`.
    /// If `file` is `None`, the file does not exist.
    pub fn load(file: Option<&str>, flags: &[&str], vars: &[(&str, &str)]) -> Result<(Settings, Layers)> {
        let dir = TempDir::new();
        let path = dir.path().join("wk.yaml");
        file.inspect(|text| std::fs::write(&path, text).unwrap());
        let argv = [&["run", "--config", path.to_str().unwrap()], flags].concat();
        let matches = SettingsArgs::augment_args(Command::new("run")).try_get_matches_from(argv).unwrap();
        let environment = vars.iter().map(|(name, value)| ((*name).to_owned(), value.into())).collect();
        SettingsArgs::from_arg_matches(&matches).unwrap().load_with(environment)
    }

    pub fn node_config(file: &str, flags: &[&str], vars: &[(&str, &str)]) -> NodeConfig {
        load(Some(file), flags, vars).unwrap().0.node_config().unwrap()
    }

    #[test]
    fn precedence_is_flag_then_env_then_file_then_default() {
        let file = "dataDir: /file\naddr: tcp://127.0.0.1:1\nwsAddr: ws://127.0.0.1:1\ntokenAuthOn: true\n\
                    httpAddr: 127.0.0.1:1\nwhitelistOffOfPerson: false\n\
                    cluster:\n  id: 00000000000000000000000000000001\n  initNodes: [2@a, '3@b:7']\n\
                    \x20 secret: sixteen letters!\n";
        let vars = [("WK_ADDR", "127.0.0.1:2"), ("WK_WSADDR", "127.0.0.1:2")];
        let node = node_config(file, &["--ws-addr", "127.0.0.1:3"], &vars);
        assert_eq!((node.http.port(), node.tcp.port(), node.websocket.port()), (1, 2, 3));
        assert_eq!((node.data_dir.to_str(), node.node_id.0), (Some("/file"), 1001));
        assert!(node.token_auth && node.person_whitelist);
        assert_eq!(node.peers.map(|p| p.nodes.0.len()), Some(2));
        let vars = [("WK_CLUSTER_INITNODES", " 4@x  5@y,6@z "), ("WK_TOKENAUTHON", "false")];
        let node = node_config(file, &[], &vars);
        assert_eq!((node.peers.map(|p| p.nodes.0.len()), node.token_auth), (Some(3), false));
        assert!(node_config(file, &["--token-auth"], &vars).token_auth);
    }

    #[test]
    fn messenger_changes_only_the_settings_that_are_not_set() {
        let (settings, _) =
            load(Some("search.on: false"), &["--messenger"], &[("WK_CLIENTAPI_REACTIONS", "+1")]).unwrap();
        assert_eq!(settings.client_api_features, wukong_http::api::client::ClientFeature::ALL);
        assert!(settings.read_receipts && settings.client_api.is_some_and(|addr| addr.ip().is_loopback()));
        assert!(settings.directory);
        assert_eq!((settings.search, settings.client_api_reactions), (false, vec!["+1".to_owned()]));
        let (settings, _) = load(Some("messenger: true"), &[], &[("WK_MESSENGER", "false")]).unwrap();
        assert!(!settings.read_receipts && !settings.search && settings.client_api.is_none());
    }

    #[test]
    fn text_that_looks_like_another_type_stays_text() {
        for token in ["007", "true", "1e3", "0x10", "a, b"] {
            let from_file = node_config(&format!("managerToken: {token}"), &[], &[]);
            let from_env = node_config("", &[], &[("WK_MANAGERTOKEN", token)]);
            assert_eq!([from_file, from_env].map(|node| node.manager_token.unwrap()), [token; 2]);
        }
        let (settings, _) = load(Some(""), &[], &[("WK_AUTH_USERS", "a:b:[users:r,hooks:r] c:d:*")]).unwrap();
        assert_eq!(settings.auth_user, ["a:b:[users:r,hooks:r]", "c:d:*"]);
    }

    #[test]
    fn ignored_keys_produce_one_warning_per_reason() {
        let file = "db:\n  shardNum: 1\n  memTableSize: 2\npprofOn: false\nmode: \"\"\n";
        let (_, layers) = load(Some(file), &[], &[("WK_MODE", "release")]).unwrap();
        assert_eq!(layers.warnings.len(), 3, "{:#?}", layers.warnings);
        let db = layers.warnings.iter().find(|w| w.contains("no such component")).unwrap();
        assert!(db.contains("db.shardNum") && db.contains("db.memTableSize") && db.contains(".yaml:2"));
        assert!(layers.warnings.iter().any(|w| w.starts_with("WK_MODE has no effect: ")));
    }

    #[test]
    fn unknown_keys_get_suggestions_and_are_not_fatal() {
        let file = "tokenAuth: true\nexternal: x\nmigrateApiOn: true\nintranet:\n  tcpAdr: a:1\n\
                    diagnostics:\n  debug_matches:\n  - {uid: ann}\n";
        let vars = [
            ("WK_TOKENAUTH", "1"),
            ("WK_WEBHOOK_ENABLED", "true"),
            ("WK_SERVICE_HOST", "10.0.0.1"),
            ("WK_PORT_5100_TCP", "tcp://10.0.0.1:5100"),
        ];
        let (settings, layers) = load(Some(file), &[], &vars).unwrap();
        assert!(!settings.token_auth);
        let assert_reported = |words: &[&str]| {
            let found = layers.unknown.iter().any(|message| words.iter().all(|word| message.contains(word)));
            assert!(found, "{words:?} in {:#?}", layers.unknown);
        };
        assert_reported(&["tokenAuth ", ".yaml:1", "Did you mean tokenAuthOn?"]);
        assert_reported(&["external ", ".yaml:2", "is a section", "external.ip"]);
        assert_reported(&["migrateApiOn ", ".yaml:3"]);
        assert_reported(&["intranet.tcpAdr ", "Did you mean intranet.tcpAddr?"]);
        assert_reported(&["diagnostics.debug_matches "]);
        assert_reported(&["WK_TOKENAUTH ", "Did you mean WK_TOKENAUTHON?"]);
        assert_reported(&["WK_WEBHOOK_ENABLED "]);
        assert_eq!((layers.unknown.len(), layers.warnings.as_slice()), (7, &[][..]), "{:#?}", layers.unknown);
    }

    #[test]
    fn all_invalid_values_are_reported_with_expected_format() {
        let file = "httpAddr: nonsense\nlog: a=b=c\naddr: [a, b]\ncluster:\n  nodeId: 5000\nwsAddr: :1\nWSADDR: :2\n\
                    allowedHosts:\n- [a]\n";
        let flags = ["--node-id=1", "--webhook-secret=sesame\n"];
        let errors = load(Some(file), &flags, &[("WK_TOKENAUTHON", "perhaps")]).err().unwrap().to_string();
        let assert_reported = |words: &[&str]| {
            assert!(errors.lines().any(|m| words.iter().all(|w| m.contains(w))), "{words:?} in {errors}");
        };
        assert_reported(&[".yaml:1", "httpAddr", "nonsense", "HOST:PORT"]);
        assert_reported(&[".yaml:2", "log is", "a=b=c", "FILTER"]);
        assert_reported(&[".yaml:3", "addr takes one value"]);
        assert_reported(&[".yaml:5", "cluster.nodeId", "5000", "1..1023"]);
        assert_reported(&[".yaml:7", "wsAddr is set twice"]);
        assert_reported(&[".yaml:9", "allowedHosts takes plain values"]);
        assert_reported(&["WK_TOKENAUTHON: tokenAuthOn is \"perhaps\"; expected true or false"]);
        assert_reported(&["--webhook-secret: webhook.secret is \"***\""]);
        assert_eq!(errors.lines().count(), 8, "{errors}");
        assert!(load(None, &[], &[]).err().unwrap().to_string().contains("/wk.yaml"));
        assert!(load(None, &["--ignore-missing-config"], &[]).is_ok());
    }
}
