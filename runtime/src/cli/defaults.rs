//! Lists the defaults that differ from those of an earlier version, and builds the configuration that keeps some of
//! them. [`DefaultsChoice`] decides which.

use super::constraints;
use super::layers::{Layers, SettingsArgs};
use super::run::RunArgs;
use super::settings::Settings;
use crate::node::NodeConfig;
use anyhow::Result;
use wukong_api::store::defaults::{ChangedDefault, DefaultsChoice, KnownSettings};

/// The key of the only changed default whose new value prevents startup.
const UNAUTHENTICATED_API_KEY: &str = "allowUnauthenticatedApi";

impl Settings {
    /// Returns the choice of a node without data. `config` must have been built from `self`.
    pub(super) fn defaults_without_data(&self, config: &NodeConfig) -> DefaultsChoice {
        let has_jwt_login = config.login_jwt.is_enabled();
        let rules = &config.access_rules;
        let was_strict = self.strict_access.unwrap_or(self.faces_users(has_jwt_login, config.token_auth));
        let level_2 =
            |key, previous: &str, effect| ChangedDefault { key, level: 2, previous: previous.to_owned(), effect };
        let changed = [
            (rules.strict && !was_strict).then(|| level_2("access.strict", "false", "the server trusts its users")),
            (self.anonymous_visitors.is_none() && !was_strict && !rules.anonymous_visitors)
                .then(|| level_2("access.anonymousVisitors", "true", "visitors can log in without a token")),
            (self.allow_unauthenticated_api.is_none() && config.has_forbidden_api)
                .then(|| level_2(UNAUTHENTICATED_API_KEY, "true", "the HTTP API needs no secret")),
            self.client_api_recall_window
                .is_none()
                .then(|| level_2("clientApi.recallWindow", "86400000ms", "users cannot recall older messages")),
        ];
        DefaultsChoice {
            changed: changed.into_iter().flatten().collect(),
            revision: self.settings_revision,
            known: KnownSettings { level: config.supported_level, ..KnownSettings::default() },
        }
    }
}

/// The configuration of a process, with the earlier defaults that it keeps.
pub(super) struct Configuration {
    /// The arguments from which a reload gets the same defaults.
    pub args: SettingsArgs,
    pub settings: Settings,
    pub layers: Layers,
    pub node: NodeConfig,
}

impl Configuration {
    /// Loads the configuration with the defaults of `choice`. `commit` is the git commit of this build.
    pub fn load(run: &RunArgs, choice: DefaultsChoice, commit: &'static str) -> Result<Self> {
        let args = run.settings.with_defaults(choice.kept().cloned().collect());
        let (settings, mut layers) = args.load()?;
        let mut node = run.node_config(&settings)?;
        let violations = constraints::check_at_start(&mut node)?;
        node.http_settings.commit = commit;
        let status = &mut node.http_settings.status;
        status.upgrade_obstacle = violations.first().cloned();
        layers.warnings.extend(violations);
        for default in choice.kept() {
            let warning = kept_default_warning(default, node.peers.is_some());
            if default.key == UNAUTHENTICATED_API_KEY {
                status.upgrade_obstacle = Some(warning.clone());
            }
            status.kept_defaults.push(warning);
        }
        node.defaults = choice;
        Ok(Self { args, settings, layers, node })
    }
}

/// Says why a setting has its earlier default, when that ends, and what the operator must do.
fn kept_default_warning(default: &ChangedDefault, is_cluster: bool) -> String {
    let ChangedDefault { key, level, previous, effect } = default;
    let remedy = if *key == UNAUTHENTICATED_API_KEY {
        format!("Before `wukongim cluster upgrade`, set managerToken, a loopback httpAddr, or {key}: true.")
    } else if is_cluster {
        format!(
            "The new default applies with the first higher cluster.settingsRevision at feature level {level}. Set \
             {key} to {previous}, or to another value with a higher revision."
        )
    } else {
        format!(
            "The new default applies at the first start at feature level {level}. Set {key} to apply another value \
             now, or to keep {previous}."
        )
    };
    format!("{key} is not set and keeps its earlier default, {previous}, so {effect}. {remedy}")
}

#[cfg(test)]
mod tests {
    use crate::cli::layers::tests::load;

    #[test]
    fn only_unset_settings_with_another_value_count_as_changed() {
        const JWT: &str = "loginJwt.secret: a-test-secret-of-at-least-32-bytes\n";
        for (file, expected) in [
            (String::new(), ""),
            ("tokenAuthOn: true".to_owned(), "access.anonymousVisitors"),
            ("tokenCheck.httpAddr: http://127.0.0.1/".to_owned(), "access.anonymousVisitors"),
            ("tokenAuthOn: true\naccess.anonymousVisitors: false".to_owned(), ""),
            ("tokenAuthOn: true\naccess.strict: true".to_owned(), ""),
            ("tokenAuthOn: true\naccess.strictByDefault: true".to_owned(), "access.strict access.anonymousVisitors"),
            (
                "tokenAuthOn: true\naccess: {strictByDefault: true, strict: false}".to_owned(),
                "access.anonymousVisitors",
            ),
            (format!("{JWT}access.strictByDefault: true"), ""),
            (format!("{JWT}access.strict: false"), "access.anonymousVisitors"),
            (format!("{JWT}httpAddr: 0.0.0.0:1"), "allowUnauthenticatedApi"),
            (format!("{JWT}httpAddr: 0.0.0.0:1\nmanagerToken: a"), ""),
            (format!("{JWT}httpAddr: 0.0.0.0:1\nallowUnauthenticatedApi: false"), ""),
            (format!("{JWT}httpAddr: '[::ffff:127.0.0.1]:1'"), ""),
        ] {
            let (settings, _) = load(Some(&file), &[], &[]).unwrap();
            let choice = settings.defaults_without_data(&settings.node_config().unwrap());
            let mut keys = Vec::from_iter(choice.changed.iter().map(|default| default.key));
            assert_eq!(keys.pop(), Some("clientApi.recallWindow"));
            assert_eq!(keys.join(" "), expected, "{file}");
        }
    }

    #[test]
    fn earlier_recall_window_is_kept_with_its_stored_text() {
        let (settings, _) = load(Some(""), &[], &[]).unwrap();
        let previous = settings.defaults_without_data(&settings.node_config().unwrap()).changed.remove(0).previous;
        for file in ["clientApi.recallWindow: 24h".to_owned(), format!("clientApi.recallWindow: {previous}")] {
            let (settings, _) = load(Some(&file), &[], &[]).unwrap();
            let config = settings.node_config().unwrap();
            assert_eq!(config.shared_settings["clientApi.recallWindow"], previous);
            assert!(settings.defaults_without_data(&config).changed.is_empty());
        }
    }
}
