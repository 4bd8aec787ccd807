//! The settings `manager.*`, `auth.users` and `jwt.*` (docs/operations/console.md).

use super::config::parse_address;
use super::duration::parse_duration;
use clap::builder::BoolishValueParser;
use std::net::SocketAddr;
use std::time::Duration;
use wukong_http::console::ConsoleOptions;

#[derive(Clone, Debug, clap::Args)]
pub struct ManagerArgs {
    /// Serve the console
    #[arg(long, env = "WK_MANAGER_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = BoolishValueParser::new())]
    manager_on: bool,

    /// Where the console listens. From other machines it can be used only with an account [default: 127.0.0.1:5300, if that is free]
    #[arg(long, env = "WK_MANAGER_ADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    manager_addr: Option<SocketAddr>,

    /// An account of the console: name:password:* may do everything, name:password:[*:r] only looks; once for each
    #[arg(long = "auth-user", env = "WK_AUTH_USERS", value_name = "ACCOUNT", hide_env_values = true)]
    auth_users: Vec<String>,

    /// Signs the sessions of the console [default: one that is made at the first start]
    #[arg(long, env = "WK_JWT_SECRET", value_name = "SECRET", hide_env_values = true)]
    jwt_secret: Option<String>,

    /// How long a session of the console lasts
    #[arg(long, env = "WK_JWT_EXPIRE", value_name = "TIME", default_value = "12h", value_parser = parse_duration)]
    jwt_expire: Duration,

    /// The claim `iss` of these sessions
    #[arg(long, env = "WK_JWT_ISSUER", value_name = "NAME", default_value = "wukongim", hide = true)]
    jwt_issuer: String,
}

impl ManagerArgs {
    /// `None`: there is no console.
    ///
    /// # Errors
    /// An account is malformed. They are read here because the parser of options would print them.
    pub fn options(&self) -> Result<Option<ConsoleOptions>, String> {
        let parse_account =
            |(n, text): (u32, &String)| text.parse().map_err(|error| format!("entry {n} of auth.users: {error}."));
        let options = ConsoleOptions {
            addr: self.manager_addr,
            accounts: (1..).zip(&self.auth_users).map(parse_account).collect::<Result<_, _>>()?,
            secret: self.jwt_secret.clone().filter(|secret| !secret.is_empty()),
            session_lifetime: self.jwt_expire,
            issuer: self.jwt_issuer.clone(),
        };
        Ok(self.manager_on.then_some(options))
    }
}
