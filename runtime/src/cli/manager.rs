//! The options of the web console, which upstream WuKongIM calls the manager: the keys `manager.*`, `auth.users` and
//! `jwt.*` (docs/operations/console.md).

use super::config::parse_address;
use super::duration::parse_duration;
use clap::builder::BoolishValueParser;
use std::net::SocketAddr;
use std::time::Duration;
use wukong_http::console::ConsoleOptions;
use wukong_util::access::Origin;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = super::help::WEB)]
pub struct ManagerArgs {
    /// Serve the web console.
    #[arg(long, env = "WK_MANAGER_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = BoolishValueParser::new())]
    manager_on: bool,

    /// Listen address of the console. Access from other hosts requires an account. [default: 127.0.0.1:5300, if that
    /// port is free]
    #[arg(long, env = "WK_MANAGER_ADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    manager_addr: Option<SocketAddr>,

    /// Address at which browsers open the console behind a proxy, such as `https://console.example.com`. The console
    /// accepts requests from pages of this origin.
    #[arg(long, env = "WK_EXTERNAL_MANAGERADDR", value_name = "URL")]
    external_manager_addr: Option<String>,

    /// Console account: `name:password:*` for full access, or `name:password:[*:r]` for read-only access. Repeatable.
    #[arg(long = "auth-user", env = "WK_AUTH_USERS", value_name = "ACCOUNT", hide_env_values = true)]
    auth_users: Vec<String>,

    /// Secret that signs console sessions. [default: derived from the cluster secret, or generated at the first start]
    #[arg(long, env = "WK_JWT_SECRET", value_name = "SECRET", hide_env_values = true)]
    jwt_secret: Option<String>,

    /// Lifetime of a console session.
    #[arg(long, env = "WK_JWT_EXPIRE", value_name = "TIME", default_value = "12h", value_parser = parse_duration)]
    jwt_expire: Duration,

    /// Value of the `iss` claim in console session tokens.
    #[arg(long, env = "WK_JWT_ISSUER", value_name = "NAME", default_value = "wukongim", hide = true)]
    jwt_issuer: String,
}

impl ManagerArgs {
    /// Returns the options of the console, or `None` if it is disabled.
    ///
    /// # Errors
    /// Fails if an account or the external address is malformed. Accounts are parsed here and not by clap, because
    /// clap's error message would include the password.
    pub fn options(&self) -> Result<Option<ConsoleOptions>, String> {
        let parse_account =
            |(n, text): (u32, &String)| text.parse().map_err(|error| format!("entry {n} of auth.users: {error}."));
        let options = ConsoleOptions {
            addr: self.manager_addr,
            public_origin: self.public_origin()?,
            accounts: (1..).zip(&self.auth_users).map(parse_account).collect::<Result<_, _>>()?,
            secret: self.jwt_secret.clone().filter(|secret| !secret.is_empty()),
            session_lifetime: self.jwt_expire,
            issuer: self.jwt_issuer.clone(),
        };
        Ok(self.manager_on.then_some(options))
    }

    /// Returns the origin of `external.managerAddr`. Like upstream, accepts `host:port` without a scheme.
    fn public_origin(&self) -> Result<Option<Origin>, String> {
        let Some(addr) = self.external_manager_addr.as_deref().filter(|addr| !addr.is_empty()) else { return Ok(None) };
        let (scheme, rest) = addr.split_once("://").unwrap_or(("http", addr));
        let origin = Origin::parse(&format!("{scheme}://{}", rest.split('/').next().unwrap_or_default()));
        let error = || format!("external.managerAddr is \"{addr}\"; expected a URL like https://console.example.com.");
        origin.map(Some).ok_or_else(error)
    }
}
