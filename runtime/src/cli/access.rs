//! Converts the settings for what users may do.

use super::formats::Format;
use super::settings::Settings;
use anyhow::{Context, bail};
use wukong_api::config::{AccessRules, HistoryVisibility, UserLimits};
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
            ..defaults
        }
    }

    /// Returns the access rules. With JWT login or a client API, no backend stands between the users and the server, so
    /// the rules are strict by default.
    pub(super) fn access_rules(&self, has_jwt_login: bool, verifies_tokens: bool) -> AccessRules {
        // A client API that accepts any token can listen only on a loopback address.
        let has_public_api = self.client_api.is_some() && verifies_tokens;
        let mut rules = AccessRules::new(self.strict_access.unwrap_or(has_jwt_login || has_public_api));
        rules.anonymous_visitors = self.anonymous_visitors.unwrap_or(rules.anonymous_visitors);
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
