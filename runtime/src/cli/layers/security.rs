//! Translates the security keys of upstream WuKongIM to settings, or rejects them (webhooks-and-config 10.5).

use super::Layers;
use crate::cli::formats::BOOL;
use crate::cli::keys::SecurityRule;
use crate::cli::settings::SPECS;
use crate::cli::spec::Spec;
use std::collections::BTreeMap;
use std::fmt;

/// The value of an upstream security key. `Display` prints only the key and the source.
#[derive(Clone)]
pub(super) struct SecurityValue {
    /// The dotted upstream key.
    pub key: &'static str,
    /// The treatment of the key.
    pub rule: SecurityRule,
    /// The value as written, which may be a secret.
    pub text: String,
    /// `file PATH:LINE` or `env NAME`.
    pub source: String,
}

impl fmt::Display for SecurityValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.key, self.source)
    }
}

fn find_spec(key: &str) -> &'static Spec {
    SPECS.iter().find(|spec| spec.key == key).expect("a security rule refers to a declared setting")
}

impl Layers {
    /// Applies the upstream security keys. All layers must already be merged, so that every conflict is found.
    pub(super) fn apply_security_keys(&mut self) {
        let values = std::mem::take(&mut self.security_values);
        for value in values.values() {
            match value.rule {
                SecurityRule::Alias(key) => self.translate(value, key, &value.text),
                SecurityRule::Negation(key) => {
                    let negated = !self.parse_switch(value);
                    self.translate(value, key, &negated.to_string());
                }
                SecurityRule::BeforeSend => {}
                SecurityRule::ConsoleLogin => self.check_console_login(value),
                SecurityRule::Unsupported { is_harmless, .. } if is_harmless(&value.text) => {
                    self.warnings.push(format!("{value} has no effect: this server does not support it."));
                }
                SecurityRule::Unsupported { remedy, .. } => {
                    self.errors.push(format!("{value} is an unsupported security setting. Remove it, and {remedy}."));
                }
            }
        }
        self.apply_before_send(&values);
        // Every v3 configuration has this key, and v3 checks tokens by default.
        if let Some(value) = values.get("cluster.listen_addr").filter(|_| self.explicit_text("tokenAuthOn").is_none()) {
            self.translate(value, "tokenAuthOn", "true");
        }
        // In v3, visitors need a token too.
        if let Some(value) = values.get("gateway.token_auth_on").or(values.get("cluster.listen_addr"))
            && self.explicit_text("tokenAuthOn").is_some_and(|text| matches!(BOOL.1(&text), Ok(true)))
            && self.explicit_text("access.anonymousVisitors").is_none()
        {
            self.translate(value, "access.anonymousVisitors", "false");
        }
    }

    /// Returns the value that the operator gave the setting `key`, or `None` if it is empty or comes from the default.
    fn explicit_text(&self, key: &str) -> Option<String> {
        let spec = find_spec(key);
        Some(self.values(spec)?.concat()).filter(|text| !text.is_empty() && self.source(spec) != "default")
    }

    /// Parses a boolean. For an invalid value, records an error and returns `false`.
    fn parse_switch(&mut self, value: &SecurityValue) -> bool {
        BOOL.1(&value.text).unwrap_or_else(|cause| {
            self.errors.push(format!("{value} is invalid; {cause}"));
            false
        })
    }

    /// Sets the setting `key` to `text` because of `origin`. Records an error if the operator gave it another value.
    fn translate(&mut self, origin: &SecurityValue, key: &str, text: &str) {
        let spec = find_spec(key);
        let differs =
            |own: String| if spec.value_name == "BOOL" { BOOL.1(&own).ok() != BOOL.1(text).ok() } else { own != text };
        if self.explicit_text(key).is_some_and(differs) {
            self.report_conflict(origin, key);
        } else {
            self.assign(spec, [text], origin.source.clone(), &origin.to_string());
        }
    }

    fn report_conflict(&mut self, origin: &SecurityValue, key: &str) {
        let error = format!("{origin} conflicts with {key} ({}). Remove one of them.", self.source(find_spec(key)));
        self.errors.push(error);
    }

    fn check_console_login(&mut self, value: &SecurityValue) {
        let is_disabled = self.explicit_text("manager.on").is_some_and(|text| matches!(BOOL.1(&text), Ok(false)));
        let has_login = ["auth.users", "managerToken"].into_iter().any(|key| self.explicit_text(key).is_some());
        if !self.parse_switch(value) {
            self.warnings
                .push(format!("{value} has no effect: auth.users and managerToken control the console login."));
        } else if !is_disabled && !has_login {
            self.errors.push(format!("{value} requires a console login, but there is no account. Set auth.users."));
        }
    }

    /// Translates v3's section `webhook.before_send` to the section `beforeSend`.
    fn apply_before_send(&mut self, values: &BTreeMap<&'static str, SecurityValue>) {
        let [enabled, address, timeout, on_timeout, on_error] =
            ["enabled", "http_addr", "timeout", "on_timeout", "on_error"]
                .map(|name| values.get(format!("webhook.before_send.{name}").as_str()));
        let Some(enabled) = enabled.filter(|value| self.parse_switch(value)) else {
            for value in [address, timeout, on_timeout, on_error].into_iter().flatten() {
                self.warnings.push(format!("{value} has no effect: webhook.before_send.enabled is not true."));
            }
            return;
        };
        let Some(address) = address else {
            self.errors.push(format!("{enabled} needs an address. Set webhook.before_send.http_addr."));
            return;
        };
        self.translate(address, "beforeSend.httpAddr", &address.text);
        self.translate(enabled, "beforeSend.v3Format", "true");
        self.translate(enabled, "beforeSend.allMessages", "true");
        // In v3, zero selects the default.
        if let Some(timeout) = timeout.filter(|value| !matches!(value.text.as_str(), "0" | "0s" | "0ms")) {
            self.translate(timeout, "beforeSend.timeout", &timeout.text);
        }
        let mut allow_policies = Vec::new();
        for policy in [on_timeout, on_error].into_iter().flatten() {
            match policy.text.as_str() {
                "allow" => allow_policies.push(policy),
                "deny" => {}
                _ => self.errors.push(format!("{policy} is invalid; expected allow or deny")),
            }
        }
        if let [policy] = allow_policies.as_slice() {
            self.warnings.push(format!("{policy} has no effect: on_timeout and on_error must both be allow."));
        }
        self.translate(enabled, "beforeSend.failOpen", &(allow_policies.len() == 2).to_string());
        // Each of these settings would let messages bypass the v3 backend.
        for key in ["beforeSend.grpcAddr", "beforeSend.channelTypes", "beforeSend.failOpenChannelTypes"] {
            if self.explicit_text(key).is_some() {
                self.report_conflict(enabled, key);
            }
        }
    }
}

/// The keys and defaults are from WuKongIM v2.2.5 (internal/options) and v3.0.0-beta.22 (internal/config).
#[cfg(test)]
mod tests {
    use crate::cli::layers::tests::{load, node_config};

    const BEFORE_SEND: &str = "webhook.before_send:\n  enabled: true\n  http_addr: http://a/?key=sesame\n";

    fn assert_rejected(file: &str, vars: &[(&str, &str)], expected: &str) {
        let error = load(Some(file), &[], vars).err().expect(expected).to_string();
        assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
    }

    #[test]
    fn v3_token_auth_disables_anonymous_visitors_by_default() {
        let is_allowed = |file| node_config(file, &[], &[]).access_rules.anonymous_visitors;
        assert!(!is_allowed("gateway.token_auth_on: true"));
        assert!(is_allowed("gateway.token_auth_on: true\naccess.anonymousVisitors: true"));
        assert!(is_allowed("gateway.token_auth_on: false"));
        // Version 0.1.0 had this value too, so its data must not get another one.
        assert_eq!(load(Some("gateway.token_auth_on: true"), &[], &[]).unwrap().0.anonymous_visitors, Some(false));
    }

    #[test]
    fn v3_security_keys_are_honored() {
        let file = "gateway.token_auth_on: false\nmessage.person_whitelist_enabled: true\nbench.api_token: b\n\
                    manager: {jwt_secret: s, jwt_issuer: i, jwt_expire: 1m}";
        let (settings, _) = load(Some(file), &[], &[("WK_GATEWAY_TOKEN_AUTH_ON", "true")]).unwrap();
        assert!(settings.token_auth && !settings.whitelist_off_of_person);
        assert_eq!((settings.jwt_secret.as_deref(), settings.bench_api_token.as_deref()), (Some("s"), Some("b")));
        assert_eq!((settings.jwt_issuer.as_str(), settings.jwt_expire.as_secs()), ("i", 60));
        for fail_open in [false, true] {
            let config = node_config(&format!("plugin.fail_open: {fail_open}"), &[], &[]);
            assert_eq!(config.plugins.fail_open_all, fail_open);
        }
    }

    #[test]
    fn v3_configuration_checks_tokens_by_default() {
        let vars = [("WK_CLUSTER_LISTEN_ADDR", "127.0.0.1:7001")];
        assert!(node_config("", &[], &vars).token_auth);
        assert!(!node_config("gateway.token_auth_on: false", &[], &vars).token_auth);
    }

    #[test]
    fn v3_before_send_fails_open_only_if_both_policies_allow() {
        let vars = [
            ("WK_WEBHOOK_BEFORE_SEND_TIMEOUT", "2s"),
            ("WK_WEBHOOK_BEFORE_SEND_ON_ERROR", "allow"),
            ("WK_WEBHOOK_BEFORE_SEND_ON_TIMEOUT", "allow"),
        ];
        for (count, fail_open) in [(1, false), (2, false), (3, true)] {
            let (settings, _) = load(Some(BEFORE_SEND), &[], &vars[..count]).unwrap();
            assert!(settings.before_send_http_addr.is_some() && settings.before_send_v3_format);
            assert_eq!((settings.before_send_timeout.as_secs(), settings.before_send_fail_open), (2, fail_open));
        }
        let (settings, _) = load(Some(BEFORE_SEND), &[], &[("WK_WEBHOOK_BEFORE_SEND_ENABLED", "false")]).unwrap();
        assert!(settings.before_send_http_addr.is_none());
        assert_rejected(BEFORE_SEND, &[("WK_WEBHOOK_BEFORE_SEND_ON_ERROR", "ignore")], "allow or deny");
    }

    /// The address is the only protection of v3's HTTP API.
    #[test]
    fn v3_listen_addresses_are_honored() {
        let vars = [("WK_API_LISTEN_ADDR", "127.0.0.2:1"), ("WK_MANAGER_LISTEN_ADDR", "127.0.0.2:2")];
        let (settings, _) = load(Some(""), &[], &vars).unwrap();
        assert_eq!([settings.http_addr, settings.manager_addr], vars.map(|(_, addr)| addr.parse().ok()));
    }

    #[test]
    fn conflicting_spellings_are_rejected() {
        for (file, name, value) in [
            ("tokenAuthOn: true", "WK_GATEWAY_TOKEN_AUTH_ON", "false"),
            ("gateway.token_auth_on: true", "WK_TOKENAUTHON", "false"),
            ("jwt.secret: sesame1", "WK_MANAGER_JWT_SECRET", "sesame2"),
            (BEFORE_SEND, "WK_BEFORESEND_HTTPADDR", "http://b"),
            (BEFORE_SEND, "WK_BEFORESEND_GRPCADDR", "b:1"),
            (BEFORE_SEND, "WK_BEFORESEND_FAILOPEN", "true"),
        ] {
            assert_rejected(file, &[(name, value)], "conflicts with");
        }
        assert!(node_config("gateway.token_auth_on: 1", &["--token-auth"], &[]).token_auth);
    }

    #[test]
    fn security_keys_are_rejected_only_if_protection_would_be_missing() {
        for (name, rejected, accepted) in [
            ("WK_GATEWAY_TOKEN_AUTH_ON", "perhaps", "false"),
            ("WK_WEBHOOK_BEFORE_SEND_ENABLED", "true", "false"),
            ("WK_AUTH_ON", "true", "false"),
            ("WK_MANAGER_AUTH_ON", "true", "false"),
            ("WK_MANAGER_USERS", r#"[{"password":"sesame"}]"#, "[]"),
            ("WK_CLUSTER_JOIN_TOKEN", "sesame", ""),
            ("WK_GATEWAY_LISTENERS", r#"[{"address":"127.0.0.1:1"}]"#, ""),
            ("WK_PLUGIN_ENABLE", "false", "true"),
            ("WK_PLUGIN_INSTALL", "https://a/sesame.wkp", ""),
            ("WK_DISABLEJSONRPC", "true", "false"),
            ("WK_CUSTOMERSERVICE_VISITORSSUFFIX", "sesame", "____vstr"),
        ] {
            assert_rejected("", &[(name, rejected)], name);
            assert!(load(Some(""), &[], &[(name, accepted)]).is_ok(), "{name}");
        }
        assert_rejected("plugin.install: [sesame]", &[], "plugin.dir");
        assert!(load(Some("plugin.install: []"), &[], &[]).is_ok());
        assert_rejected("gateway.listeners: []", &[], "wsAddr");
        assert_rejected("manager.users:\n- {password: sesame}", &[], "auth.users");
        for file in ["auth.users: ['a:b:*']", "managerToken: t", "manager.on: false"] {
            assert!(load(Some(file), &[], &[("WK_MANAGER_AUTH_ON", "true")]).is_ok(), "{file}");
        }
    }
}
