//! Console accounts (http-api 15.2).

use crate::auth::{Permission, SecretHash, parse_grant};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

const ALL_PERMISSIONS: &str = "*:*";

/// A console account, parsed from an entry of `auth.users`.
///
/// The format is `name:password:*` for full access, or `name:password:[resource:actions,...]`.
#[derive(Clone)]
pub struct Account {
    pub(super) name: String,
    pub(super) password_hash: SecretHash,
    /// Comma-separated `resource:actions` pairs. The actions are `r` (read), `w` (write) or `*` (all), and the resource
    /// `*` matches every resource.
    pub(super) permissions: String,
}

impl Account {
    /// Creates an account that has all permissions.
    pub(super) fn admin(name: &str, password: &str) -> Self {
        Self {
            name: name.to_owned(),
            password_hash: SecretHash::new(password),
            permissions: ALL_PERMISSIONS.to_owned(),
        }
    }

    /// Creates the account as which a request with the metrics token runs.
    pub(super) fn metrics_reader() -> Self {
        Self { permissions: "cluster:r".to_owned(), ..Self::admin("", "") }
    }

    fn grants(&self) -> impl Iterator<Item = (&str, &str)> {
        self.permissions.split(',').filter_map(|grant| grant.split_once(':'))
    }

    /// Returns all permissions that the account has.
    pub(super) fn granted(&self) -> BTreeSet<Permission> {
        self.grants().filter_map(|(name, actions)| parse_grant(name, actions)).flatten().collect()
    }

    /// Logs a warning for each unknown resource name. It is not an error, because upstream accepts any name.
    pub(super) fn warn_about_unknown_resources(&self) {
        for (resource, _) in self.grants().filter(|(name, actions)| parse_grant(name, actions).is_none()) {
            tracing::warn!(
                account = ?self.name,
                resource,
                "unknown resource in auth.users grants nothing; use cluster, channels, users, messages, hooks or \
                 plugins"
            );
        }
    }
}

/// An entry of `auth.users` is malformed. The message never includes the entry, which contains a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected name:password:* for full access, or name:password:[*:r] for read-only access")]
pub struct InvalidAccount;

impl FromStr for Account {
    type Err = InvalidAccount;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (login, permissions) = match text.strip_suffix(":*") {
            Some(login) => (login, ALL_PERMISSIONS),
            None => text.strip_suffix(']').and_then(|rest| rest.rsplit_once(":[")).ok_or(InvalidAccount)?,
        };
        let (name, password) = login.split_once(':').ok_or(InvalidAccount)?;
        let is_valid_grant =
            |grant: &str| grant.split_once(':').is_some_and(|(_, actions)| actions.chars().all(|c| "rw*".contains(c)));
        if name.trim().is_empty() || password.trim().is_empty() || !permissions.split(',').all(is_valid_grant) {
            return Err(InvalidAccount);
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
