//! Converts the settings for what users may do.

use super::formats::Format;
use super::settings::Settings;
use anyhow::{Context, bail};
use wukong_api::config::{AccessRules, AnonymousLimits, HistoryVisibility, UserLimits};
use wukong_api::ids::access_rules::IMPLICIT_CHANNEL_TYPES;
use wukong_api::ids::content_rules::ContentRules;
use wukong_http::api::client::ClientFeature;

pub(super) const CONTENT_TYPE: Format<i32> = Format("TYPE", |text| text.parse().context("expected an integer"));

pub(super) const IMPLICIT_CHANNEL_TYPE: Format<u8> = Format("TYPE", |text| {
    text.parse().ok().filter(|kind| IMPLICIT_CHANNEL_TYPES.contains(kind)).context("expected 3, 6, 10 or 11")
});

pub(super) const HISTORY_VISIBILITY: Format<HistoryVisibility> = Format("all|joined", |text| match text {
    "all" => Ok(HistoryVisibility::All),
    "joined" => Ok(HistoryVisibility::Joined),
    _ => bail!("unknown value"),
});

impl Settings {
    /// Returns the limits of each user. `strict` selects the defaults for untrusted users.
    pub(super) fn user_limits(&self, strict: bool) -> UserLimits {
        let defaults = if strict { UserLimits::STRICT } else { UserLimits::default() };
        UserLimits {
            messages: self.messages_per_user.unwrap_or(defaults.messages),
            bytes: self.bytes_per_user.unwrap_or(defaults.bytes),
            new_chats: self.new_chats_per_user.unwrap_or(defaults.new_chats),
            daily_bytes: self.daily_bytes_per_user.unwrap_or(defaults.daily_bytes),
            ..defaults
        }
    }

    pub(super) const fn anonymous_limits(&self) -> AnonymousLimits {
        AnonymousLimits {
            visitor_messages: self.anonymous_messages,
            visitor_bytes: self.anonymous_bytes,
            address_messages: self.anonymous_messages_per_address,
            address_bytes: self.anonymous_bytes_per_address,
            address_logins: self.anonymous_logins_per_address,
            address_conns: self.anonymous_conns_per_address,
        }
    }

    /// Returns `true` with JWT login or a public client API, where no backend stands between the users and the server.
    pub(super) const fn faces_users(&self, has_jwt_login: bool, verifies_tokens: bool) -> bool {
        // A client API that accepts any token can listen only on a loopback address.
        has_jwt_login || (self.client_api.is_some() && verifies_tokens)
    }

    /// Returns the access rules. `defaults.rs` lists the defaults that an earlier version had.
    pub(super) fn access_rules(&self, has_jwt_login: bool, verifies_tokens: bool) -> AccessRules {
        let is_strict_by_default = self.strict_by_default || self.faces_users(has_jwt_login, verifies_tokens);
        let mut rules = AccessRules::new(self.strict_access.unwrap_or(is_strict_by_default));
        rules.anonymous_visitors = self.anonymous_visitors.unwrap_or(!rules.strict && !verifies_tokens);
        if !self.implicit_channel_types.is_empty() {
            rules.implicit_channel_types = IMPLICIT_CHANNEL_TYPES.into();
            rules.implicit_channel_types.retain(|kind| self.implicit_channel_types.contains(kind));
        }
        rules.history = self.history_visibility;
        rules.content = self.content_rules(rules.strict);
        rules
    }

    fn content_rules(&self, is_strict: bool) -> Option<ContentRules> {
        let mut rules = ContentRules { content_types: self.client_content_types.clone(), ..ContentRules::default() };
        if !self.client_commands.is_empty() {
            rules.commands.clone_from(&self.client_commands);
        }
        let has_list = !self.client_commands.is_empty() || !self.client_content_types.is_empty();
        let has_groups = self.client_api_features.contains(&ClientFeature::Groups);
        self.check_content.unwrap_or(is_strict || has_list || has_groups).then_some(rules)
    }
}
