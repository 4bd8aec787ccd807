//! Options from flags, the environment and a file: a flag wins over a variable, a variable over the file, the file over the
//! default. What the environment and the file say is handed to the parser of the command line as if it had been typed
//! before what was typed, so that there is one place that reads values.

use super::file::{self, Place, Shape};
use super::keys::{self, Act, Key};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

/// Read when it is in the working directory and nothing else was named.
pub const DEFAULT_FILE: &str = "wukongim.yaml";
/// Named variables that are no keys: they only make sense for one start.
const NO_KEYS: &[(&str, &str)] = &[("WK_CONFIG", "config"), ("WK_READY_FILE", "ready_file")];
/// What Kubernetes and Docker put into the environment for a service or container of this name.
const OF_CONTAINERS: &[&str] = &["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"];

pub type Environment = BTreeMap<String, OsString>;

/// A value and where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: Key,
    /// Several for a list.
    pub values: Vec<String>,
    pub place: Place,
}

/// What the environment and the file say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layers {
    /// One for each option that is set, the environment's if both set it.
    pub settings: Vec<Setting>,
    /// The file that was read.
    pub file: Option<PathBuf>,
    /// Settings that are known and do nothing here.
    pub warnings: Vec<String>,
    /// Settings that nobody knows. Whoever wrote them believes that they hold.
    pub unknown: Vec<String>,
}

/// Why it cannot be used, one line for each mistake.
pub type Mistakes = Vec<String>;

/// The `WK_` variables of this process. Those without a value are left out (webhooks-and-config 4).
pub fn environment() -> Environment {
    let named = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    named.filter(|(name, value)| name.starts_with("WK_") && !value.is_empty()).collect()
}

/// The file that `wukongim config --check` is to judge, in place of the one that would be read.
fn judged(given: &ArgMatches) -> Option<PathBuf> {
    // `run` has no such option.
    given.try_get_one::<PathBuf>("check").ok().flatten().cloned()
}

/// The command without what it takes from the environment by itself.
pub fn without_environment(command: Command) -> Command {
    command.mut_args(|arg| arg.env(clap::builder::Resettable::Reset))
}

impl Layers {
    /// Reads the environment and the file that flags, variables or the default place name. `command` is `wukongim run`.
    ///
    /// # Errors
    /// Bad values, a file that cannot be read.
    pub fn read(command: &Command, given: &ArgMatches, environment: &Environment) -> Result<Self, Mistakes> {
        let flag = judged(given).or_else(|| given.get_one::<PathBuf>("config").cloned());
        let named = flag.or_else(|| environment.get("WK_CONFIG").map(PathBuf::from));
        let optional = named.is_none() || given.get_flag("ignore_missing_config");
        let path = named.unwrap_or_else(|| PathBuf::from(DEFAULT_FILE));
        let mut layers = Self::default();
        let mut mistakes = Vec::new();
        let from_environment = layers.take_environment(environment, &mut mistakes);
        let from_file = match fs::read_to_string(&path) {
            Ok(text) => layers.take_file(&path, &text, &mut mistakes),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound && optional => Vec::new(),
            Err(e) => {
                let hint = if e.kind() == std::io::ErrorKind::InvalidData { "; save it as UTF-8" } else { "" };
                mistakes.push(format!("cannot read the configuration {}: {e}{hint}", path.display()));
                Vec::new()
            }
        };
        for setting in from_environment.iter().chain(&from_file) {
            mistakes.extend(bad_value(command, setting));
        }
        let set = |key: &Key| from_environment.iter().any(|s| s.key == *key);
        layers.settings = from_file.into_iter().filter(|s| !set(&s.key)).collect();
        layers.settings.extend(from_environment);
        if mistakes.is_empty() { Ok(layers) } else { Err(mistakes) }
    }

    fn take_environment(&mut self, environment: &Environment, mistakes: &mut Mistakes) -> Vec<Setting> {
        let mut settings = Vec::new();
        let mut ineffective = Vec::new();
        for (name, value) in environment {
            let place = Place::Variable(name.clone());
            match keys::find_variable(name) {
                None if NO_KEYS.iter().any(|(known, _)| known == name) => {}
                None if OF_CONTAINERS.iter().any(|part| name.contains(part)) => {}
                None => {
                    let nearest = keys::find(keys::nearest(&name["WK_".len()..].replace('_', ".")));
                    let nearest = nearest.map_or_else(String::new, |key| key.variable());
                    self.unknown
                        .push(format!("{name} does nothing: there is no such variable. Did you mean {nearest}?"));
                }
                Some(key) => match (key.act, value.to_str()) {
                    (Act::Nothing(why), _) => ineffective.push((why, name.clone())),
                    (_, None) => mistakes.push(format!("{name}: its value is not UTF-8")),
                    (_, Some(text)) => {
                        let values = if key.is_list() {
                            let commas = matches!(key.act, Act::List { .. });
                            let parts = text.split(|c: char| (commas && c == ',') || c.is_whitespace());
                            parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
                        } else {
                            vec![text.to_owned()]
                        };
                        settings.push(Setting { key, values, place });
                    }
                },
            }
        }
        self.warn_of(ineffective);
        settings
    }

    fn take_file(&mut self, path: &Path, text: &str, mistakes: &mut Mistakes) -> Vec<Setting> {
        self.file = Some(path.to_path_buf());
        let entries = match file::read(path, text) {
            Ok(entries) => entries,
            Err(why) => {
                mistakes.push(why);
                return Vec::new();
            }
        };
        let mut settings: Vec<Setting> = Vec::new();
        let mut ineffective = Vec::new();
        for entry in entries {
            let at = &entry.place;
            let Some(key) = keys::find(&entry.key) else {
                let name = &entry.key;
                self.unknown.push(match keys::inside(name) {
                    Some(inside) => {
                        format!("{name} ({at}) does nothing: it is a section, which holds keys like {inside}.")
                    }
                    None => {
                        format!(
                            "{name} ({at}) does nothing: there is no such key. Did you mean {}?",
                            keys::nearest(name)
                        )
                    }
                });
                continue;
            };
            match key.act {
                Act::Nothing(why) => ineffective.push((why, format!("{} ({at})", key.name))),
                _ if entry.shape == Shape::Nested => {
                    mistakes.push(format!("{at}: {} takes plain values, not lists or keys of its own", key.name));
                }
                _ if entry.shape == Shape::List && !key.is_list() => {
                    mistakes.push(format!("{at}: {} takes one value, not a list", key.name));
                }
                _ if settings.iter().any(|s| s.key == key) => {
                    mistakes.push(format!("{at}: {} is there twice", key.name));
                }
                _ => settings.push(Setting { key, values: entry.values, place: entry.place }),
            }
        }
        self.warn_of(ineffective);
        settings
    }

    /// One warning for each reason.
    fn warn_of(&mut self, mut ineffective: Vec<(&'static str, String)>) {
        ineffective.sort();
        for group in ineffective.chunk_by(|(a, _), (b, _)| a == b) {
            let names: Vec<&str> = group.iter().map(|(_, name)| name.as_str()).collect();
            let has = if names.len() == 1 { "has" } else { "have" };
            self.warnings.push(format!("{} {has} no effect: {}.", names.join(", "), group[0].0));
        }
    }

    /// The command line with the settings of the layers in front of what was typed, which wins.
    pub fn onto(
        &self,
        command: &Command,
        given: &ArgMatches,
        line: &[OsString],
        environment: &Environment,
    ) -> Vec<OsString> {
        // The program and its subcommand.
        let (front, typed) = line.split_at(line.len().min(2));
        let mut all = front.to_vec();
        let free = |id: &str| given.value_source(id) != Some(ValueSource::CommandLine);
        for setting in &self.settings {
            if let Some(id) = setting.key.option().filter(|id| free(id)) {
                all.extend(setting.values.iter().map(|value| flag(command, id, value.as_ref())));
            }
        }
        let named = |id: &str| !free(id) || id == "config" && judged(given).is_some();
        for (name, id) in NO_KEYS.iter().filter(|(_, id)| !named(id)) {
            all.extend(environment.get(*name).map(|value| flag(command, id, value)));
        }
        all.extend_from_slice(typed);
        all
    }
}

fn flag(command: &Command, id: &str, value: &std::ffi::OsStr) -> OsString {
    let arg = command.get_arguments().find(|arg| arg.get_id() == id);
    let mut text = OsString::from("--");
    text.push(arg.and_then(clap::Arg::get_long).unwrap_or(id));
    text.push("=");
    text.push(value);
    text
}

/// What is wrong with a value: which, where, and what is expected instead.
fn bad_value(command: &Command, setting: &Setting) -> Option<String> {
    let id = setting.key.option()?;
    let command = without_environment(command.clone());
    setting.values.iter().find_map(|value| {
        let line = [OsString::from("run"), flag(&command, id, value.as_ref())];
        let error = command.clone().try_get_matches_from(line).err()?;
        let arg = command.get_arguments().find(|arg| arg.get_id() == id);
        let expected = arg.and_then(|arg| arg.get_value_names()?.first().map(ToString::to_string));
        let shown = setting.key.shown(value);
        let why = error.source().map_or_else(String::new, |why| format!(" ({why})"));
        let (at, key, expected) = (&setting.place, setting.key.name, expected.unwrap_or_default());
        Some(format!("{at}: {key} is {shown:?}, but {expected} is expected{why}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::{RunArgs, run_command};
    use clap::FromArgMatches;

    struct File(PathBuf);

    impl File {
        fn new(name: &str, text: &str) -> Self {
            let path = std::env::temp_dir().join(format!("wukongim-layers-{name}-{}.yaml", std::process::id()));
            fs::write(&path, text).unwrap();
            Self(path)
        }
    }

    impl Drop for File {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.0);
        }
    }

    fn variables(pairs: &[(&str, &str)]) -> Environment {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), OsString::from(value))).collect()
    }

    fn resolve(file: &File, flags: &[&str], environment: &Environment) -> Result<(RunArgs, Layers), Mistakes> {
        let command = without_environment(run_command());
        let config = format!("--config={}", file.0.display());
        let line: Vec<OsString> = ["wukongim", "run", &config].iter().chain(flags).map(OsString::from).collect();
        let given = command.clone().try_get_matches_from(&line[1..]).unwrap();
        let layers = Layers::read(&command, &given, environment)?;
        let all = layers.onto(&command, &given, &line, environment);
        let matches = command.try_get_matches_from(&all[1..]).unwrap();
        Ok((RunArgs::from_arg_matches(&matches).unwrap(), layers))
    }

    #[test]
    fn a_flag_wins_over_the_environment_over_the_file_over_the_default() {
        let file = File::new(
            "order",
            "dataDir: /file\naddr: tcp://127.0.0.1:1\nwsAddr: ws://127.0.0.1:1\ntokenAuthOn: true\nhttpAddr: 127.0.0.1:1\n\
             whitelistOffOfPerson: false\ncluster:\n  id: 00000000000000000000000000000001\n  initNodes: [2@a, '3@b:7']\n\
             \x20 secret: sixteen letters!\n",
        );
        let environment = variables(&[("WK_ADDR", "127.0.0.1:2"), ("WK_WSADDR", "127.0.0.1:2")]);
        let (args, _) = resolve(&file, &["--ws-addr", "127.0.0.1:3"], &environment).unwrap();
        let node = args.node().unwrap();
        assert_eq!((node.http.port(), node.tcp.port(), node.websocket.port()), (1, 2, 3));
        assert_eq!((node.data_dir.to_str(), node.node_id.0), (Some("/file"), 1001));
        assert!(node.token_auth && node.person_whitelist);
        assert_eq!(node.peers.map(|p| p.nodes.len()), Some(2));
        let environment = variables(&[("WK_CLUSTER_INITNODES", " 4@x  5@y 6@z "), ("WK_TOKENAUTHON", "false")]);
        let node = resolve(&file, &[], &environment).unwrap().0.node().unwrap();
        assert_eq!((node.peers.map(|p| p.nodes.len()), node.token_auth), (Some(3), false));
        let node = resolve(&file, &["--token-auth"], &environment).unwrap().0.node().unwrap();
        assert!(node.token_auth);
    }

    #[test]
    fn what_has_no_effect_is_said_once_with_the_reason() {
        let file = File::new("warn", "db:\n  shardNum: 1\n  memTableSize: 2\npprofOn: false\nmode: \"\"\n");
        let (_, layers) = resolve(&file, &[], &variables(&[("WK_MODE", "release")])).unwrap();
        assert_eq!(layers.warnings.len(), 3, "{:#?}", layers.warnings);
        let db = layers.warnings.iter().find(|w| w.contains("no such part")).unwrap();
        assert!(db.contains("db.shardNum") && db.contains("db.memTableSize") && db.contains(".yaml:2"));
        assert!(layers.warnings.iter().any(|w| w.starts_with("WK_MODE has no effect: ")));
    }

    #[test]
    fn what_nobody_knows_is_told_with_what_was_meant_and_stops_nothing() {
        let file = File::new(
            "unknown",
            "tokenAuth: true\nexternal: x\nmigrateApiOn: true\nintranet:\n  tcpAdr: a:1\ngateway:\n  listeners:\n  - {name: tcp}\n",
        );
        let environment = variables(&[
            ("WK_TOKENAUTH", "1"),
            ("WK_WEBHOOK_ENABLED", "true"),
            ("WK_SERVICE_HOST", "10.0.0.1"),
            ("WK_PORT_5100_TCP", "tcp://10.0.0.1:5100"),
        ]);
        let (args, layers) = resolve(&file, &[], &environment).unwrap();
        assert!(!args.node().unwrap().token_auth);
        let told = |words: &[&str]| {
            let found = layers.unknown.iter().any(|told| words.iter().all(|word| told.contains(word)));
            assert!(found, "{words:?} in {:#?}", layers.unknown);
        };
        told(&["tokenAuth ", ".yaml:1", "Did you mean tokenAuthOn?"]);
        told(&["external ", ".yaml:2", "is a section", "external.ip"]);
        told(&["migrateApiOn ", ".yaml:3"]);
        told(&["intranet.tcpAdr ", "Did you mean intranet.tcpAddr?"]);
        told(&["gateway.listeners "]);
        told(&["WK_TOKENAUTH ", "Did you mean WK_TOKENAUTHON?"]);
        told(&["WK_WEBHOOK_ENABLED "]);
        assert_eq!((layers.unknown.len(), layers.warnings.as_slice()), (7, &[][..]), "{:#?}", layers.unknown);
    }

    #[test]
    fn mistakes_are_all_told_with_what_is_expected() {
        let file = File::new(
            "mistakes",
            "httpAddr: nonsense\nlog: a=b=c\naddr: [a, b]\ncluster:\n  nodeId: 5000\nwsAddr: :1\nWSADDR: :2\n\
             allowedHosts:\n- [a]\n",
        );
        let environment = variables(&[("WK_TOKENAUTHON", "perhaps")]);
        let mistakes = resolve(&file, &[], &environment).unwrap_err();
        let told = |words: &[&str]| {
            assert!(mistakes.iter().any(|m| words.iter().all(|w| m.contains(w))), "{words:?} in {mistakes:#?}");
        };
        told(&[".yaml:1", "httpAddr", "nonsense", "HOST:PORT"]);
        told(&[".yaml:2", "log is", "a=b=c", "FILTER"]);
        told(&[".yaml:3", "addr takes one value"]);
        told(&[".yaml:5", "cluster.nodeId", "5000", "1..1023"]);
        told(&[".yaml:7", "wsAddr is there twice"]);
        told(&[".yaml:9", "allowedHosts takes plain values"]);
        told(&["WK_TOKENAUTHON: tokenAuthOn", "perhaps", "BOOL"]);
        assert_eq!(mistakes.len(), 7, "{mistakes:#?}");
        let missing = File(PathBuf::from("/nobody/has/this.yaml"));
        assert!(resolve(&missing, &[], &variables(&[])).unwrap_err()[0].contains("/nobody/has/this.yaml"));
        assert!(resolve(&missing, &["--ignore-missing-config"], &variables(&[])).is_ok());
    }

    /// Lines of the sample that begin with `#` and no space are settings that were switched off.
    #[test]
    fn the_sample_is_valid_and_shows_every_key() {
        let sample = include_str!("../../../docs/wukongim.yaml");
        let switched_on = |line: &str| match line.split_once('#') {
            Some((indent, rest)) if indent.trim().is_empty() && !rest.starts_with(' ') => format!("{indent}{rest}\n"),
            _ => format!("{line}\n"),
        };
        let switched_on: String = sample.lines().map(switched_on).collect();
        let as_it_is = File::new("sample", sample);
        let all = File::new("sample-all", &switched_on);
        let judged = |file| resolve(file, &[], &variables(&[])).unwrap();
        let (args, some) = judged(&as_it_is);
        assert!(args.node().is_ok() && !some.settings.is_empty());
        assert_eq!((some.warnings, some.unknown), (vec![], vec![]));
        let (_, all) = judged(&all);
        let missing: Vec<&str> = keys::served()
            .map(|key| key.name)
            .filter(|name| !all.settings.iter().any(|s| s.key.name == *name))
            .collect();
        assert_eq!((missing, all.warnings, all.unknown), (vec![], vec![], vec![]));
    }

    #[test]
    fn every_key_is_an_option_and_every_variable_is_shown_with_it() {
        let command = run_command();
        for key in keys::served() {
            let id = key.option().unwrap();
            let arg = command.get_arguments().find(|arg| arg.get_id() == id).unwrap_or_else(|| panic!("{id}"));
            assert_eq!(arg.get_env().map(|e| e.to_string_lossy().into_owned()), Some(key.variable()));
            assert!(arg.get_value_names().is_some(), "{id} says what it takes");
        }
        for arg in command.get_arguments() {
            let Some(name) = arg.get_env().map(|e| e.to_string_lossy().into_owned()) else { continue };
            let known = keys::find_variable(&name).is_some() || NO_KEYS.iter().any(|(n, _)| *n == name);
            assert!(known, "{name}");
        }
    }
}
