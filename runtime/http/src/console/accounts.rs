//! Console accounts, their permissions, and the routes that the console forwards to the HTTP API (http-api 15.2, 15.3).

use axum::http::Method;
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;
use subtle::ConstantTimeEq;

const ALL_PERMISSIONS: &str = "*:*";

/// The GET routes that the console forwards. The routes that plugins serve themselves (`/plugins/{*path}`) are
/// excluded, because a page from a plugin would run with the console's origin and could act as the signed-in user.
const READ_ROUTES: &[&str] = &[
    "/channel/blacklist",
    "/channel/info",
    "/channel/max_message_seq",
    "/channel/subscribers",
    "/channel/whitelist",
    "/channels",
    "/cluster/slots",
    "/cluster/status",
    "/connz",
    "/hooks",
    "/hooks/calls",
    "/hooks/dead_letter",
    "/hooks/dead_letters",
    "/message/locate",
    "/metrics",
    "/plugin/files",
    "/plugins",
    "/readyz",
    "/stats",
    "/stats/history",
    "/timeline",
    "/user/channels",
    "/user/devices",
    "/user/membership",
    "/users",
    "/varz",
    "/varz/setting",
];

/// The permission that an account needs to call an API route.
#[derive(Clone, Copy)]
pub enum RouteAccess {
    /// Any signed-in account may call the route.
    Login,
    /// The account needs write permission (`w`) on the named resource. A resource is a name for a group of routes, such
    /// as `hooks`.
    Write(&'static str),
}

impl RouteAccess {
    /// Returns the permission that a route needs, or `None` if the console does not forward the route.
    pub fn for_route(method: &Method, path: &str) -> Option<Self> {
        if method != Method::POST {
            return (method == Method::GET && READ_ROUTES.contains(&path)).then_some(Self::Login);
        }
        match path {
            "/channel/messagesync" | "/messages" | "/user/onlinestatus" => Some(Self::Login),
            "/cluster/transfer" => Some(Self::Write("slotMigrate")),
            "/hooks/test" | "/hooks/retry" | "/hooks/drop" => Some(Self::Write("hooks")),
            _ => path.starts_with("/pluginconfig/").then_some(Self::Write("pluginConfigUpdate")),
        }
    }
}

/// A console account, parsed from an entry of `auth.users`.
///
/// The format is `name:password:*` for full access, or `name:password:[resource:actions,...]`.
#[derive(Clone)]
pub struct Account {
    pub(super) name: String,
    /// The SHA-256 hash of the password. Comparing hashes takes the same time for passwords of any length.
    pub(super) password_hash: [u8; 32],
    /// Comma-separated `resource:actions` pairs. The actions are `r` (read), `w` (write) or `*` (all), and the resource
    /// `*` matches every resource.
    pub(super) permissions: String,
}

impl Account {
    /// Creates an account that has all permissions.
    pub(super) fn admin(name: &str, password: &str) -> Self {
        Self {
            name: name.to_owned(),
            password_hash: Sha256::digest(password).into(),
            permissions: ALL_PERMISSIONS.to_owned(),
        }
    }

    pub(super) fn has_password(&self, password: &[u8]) -> bool {
        self.password_hash[..].ct_eq(&Sha256::digest(password)).into()
    }

    pub(super) fn can_write(&self, resource: &str) -> bool {
        let mut grants = self.permissions.split(',').filter_map(|grant| grant.split_once(':'));
        grants.any(|(granted_resource, actions)| {
            (granted_resource == "*" || granted_resource == resource) && actions.contains(['w', '*'])
        })
    }
}

impl FromStr for Account {
    /// A static message, so that an error never includes the input, which contains a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMAT_HINT: &str =
            "expected name:password:* for full access, or name:password:[*:r] for read-only access";
        let (login, permissions) = match text.strip_suffix(":*") {
            Some(login) => (login, ALL_PERMISSIONS),
            None => text.strip_suffix(']').and_then(|rest| rest.rsplit_once(":[")).ok_or(FORMAT_HINT)?,
        };
        let (name, password) = login.split_once(':').ok_or(FORMAT_HINT)?;
        let is_valid_grant =
            |grant: &str| grant.split_once(':').is_some_and(|(_, actions)| actions.chars().all(|c| "rw*".contains(c)));
        if name.trim().is_empty() || password.trim().is_empty() || !permissions.split(',').all(is_valid_grant) {
            return Err(FORMAT_HINT);
        }
        Ok(Self { permissions: permissions.replace(' ', ""), ..Self::admin(name, password) })
    }
}

impl fmt::Debug for Account {
    /// Formats the account without its password hash.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("name", &self.name).finish_non_exhaustive()
    }
}
