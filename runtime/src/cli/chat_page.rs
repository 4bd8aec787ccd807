//! Converts the settings of the chat page.

use super::settings::Settings;
use anyhow::{Context as _, Result, ensure};
use wukong_http::demo::{DemoOptions, OidcClient};

impl Settings {
    /// Returns `None` if the chat page is disabled.
    pub(super) fn demo_options(&self) -> Result<Option<DemoOptions>> {
        if !self.demo_on {
            return Ok(None);
        }
        Ok(Some(DemoOptions {
            addr: self.demo_addr,
            api_url: self.external_client_api_url.clone(),
            bucket_url: self.files_public_bucket.clone().or_else(|| self.files_bucket.clone()),
            oidc: self.demo_oidc_client_id.as_deref().map(|client_id| self.oidc_client(client_id)).transpose()?,
        }))
    }

    fn oidc_client(&self, client_id: &str) -> Result<OidcClient> {
        let is_url = |issuer: &&String| issuer.starts_with("https://") || issuer.starts_with("http://");
        let issuer = self.login_jwt_issuer.iter().find(is_url);
        let issuer = issuer.context("demo.oidcClientId is set, so also set loginJwt.issuer to the provider's URL")?;
        ensure!(
            self.login_jwt_jwks_url.is_some() || !self.login_jwt_public_key.is_empty(),
            "demo.oidcClientId is set, so also set loginJwt.jwksUrl to the URL of the provider's keys"
        );
        ensure!(
            self.login_jwt_audience.iter().any(|audience| audience == client_id),
            "the chat page logs in with ID tokens for demo.oidcClientId, so add {client_id:?} to loginJwt.audience"
        );
        Ok(OidcClient { issuer: issuer.clone(), client_id: client_id.to_owned() })
    }
}
