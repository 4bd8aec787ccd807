//! Converts the settings of the client API, and rejects the combinations that would expose users' messages.

use super::formats::Format;
use super::settings::Settings;
use anyhow::{Context, Result, bail};
use std::time::Duration;
use wukong_http::api::client::{ChangeWindows, ClientApiOptions, ClientFeature};

pub(super) const CLIENT_FEATURE: Format<ClientFeature> = Format("FEATURE", |text| {
    let known = ClientFeature::ALL.into_iter().find(|feature| feature.name() == text);
    known.context("expected account, profiles, groups, blocking, online, pins or reports")
});

impl Settings {
    /// Returns the value of `hintCommands`. The client API of the chat page does not turn it on, because that page is
    /// enabled by default, also with a backend that sends these commands itself.
    pub(super) fn sends_hint_commands(&self) -> bool {
        self.hint_commands.unwrap_or(self.client_api.is_some())
    }

    /// Returns the options of the client API, or `None` if not even the chat page may enable it. `token_auth` says
    /// whether the server verifies users' tokens in any way.
    pub(super) fn client_api_options(&self, token_auth: bool) -> Result<Option<ClientApiOptions>> {
        let has_manager_token = self.manager_token.as_ref().is_some_and(|token| !token.is_empty());
        match self.client_api {
            Some(addr) if !token_auth && !addr.ip().to_canonical().is_loopback() => bail!(
                "clientApi.addr is {addr}, but the server accepts any token, so anyone could read every user's \
                 messages. Set --login-jwt-secret or --token-auth, or use a loopback address."
            ),
            Some(_) if !self.membership_check => bail!(
                "clientApi.addr is set, but membershipCheck is false, so every user could read every group. Remove one \
                 of the two settings."
            ),
            // The chat page is enabled by default, so it must not open a way around the backend or the manager token.
            None if !self.membership_check || (has_manager_token && !token_auth) => Ok(None),
            addr => Ok(Some(ClientApiOptions {
                addr,
                token_auth,
                requests_per_second: self.client_api_requests_per_user,
                reactions: self.client_api_reactions.clone(),
                features: self.client_api_features.clone(),
                jwt_profiles: self.client_api_jwt_profiles,
                account_deletion: self.client_api_account_deletion,
                windows: ChangeWindows {
                    edit: self.client_api_edit_window,
                    recall: self.client_api_recall_window.unwrap_or(Duration::from_millis(u64::MAX)),
                },
            })),
        }
    }
}
