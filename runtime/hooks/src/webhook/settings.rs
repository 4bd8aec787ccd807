//! What the operator chose about calls to back ends.

use super::address::{Address, Protocol};
use super::bodies::BodyOptions;
use super::limits::{CONCURRENT_CALLS_MAX, FILE_DESCRIPTORS_PER_CALL};
use crate::hub::default_name;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use wukong_api::config::{FeedConfig, Interceptor};
use wukong_api::ids::Receiver;

/// What calls are signed with. `Debug` does not show it.
#[derive(Clone)]
pub struct Secret(pub(super) String);

impl Secret {
    /// # Errors
    /// It cannot stand in a header, as it must for gRPC.
    pub fn new(text: &str) -> Result<Self, &'static str> {
        let is_valid =
            !text.is_empty() && text.trim() == text && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
        is_valid
            .then(|| Self(text.to_owned()))
            .ok_or("give printable ASCII without blanks at its ends: openssl rand -hex 32")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// What a back end is called for.
#[derive(Clone, Debug)]
pub enum Role {
    /// It is told of these, which all name this receiver.
    Webhook(Receiver, Vec<FeedConfig>),
    BeforeSend(Interceptor),
    TokenCheck {
        timeout: Duration,
    },
    DataSource {
        interval: Duration,
    },
}

impl Role {
    /// What operators know it by: the section of its settings.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Webhook(receiver, _) => default_name(*receiver),
            Self::BeforeSend(interceptor) => default_name(interceptor.receiver),
            Self::TokenCheck { .. } => default_name(Receiver::TOKEN_CHECK),
            Self::DataSource { .. } => "datasource".to_owned(),
        }
    }

    /// Open files that it can use at this address.
    pub(super) fn file_descriptors(&self, address: &Address) -> usize {
        let uses_one_connection = address.protocol == Protocol::Grpc || matches!(self, Self::DataSource { .. });
        FILE_DESCRIPTORS_PER_CALL * if uses_one_connection { 1 } else { CONCURRENT_CALLS_MAX }
    }
}

/// See the module. By default nobody is called.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub receivers: Vec<(Address, Role)>,
    pub secret: Option<Secret>,
    /// Certificates that are trusted in place of the system's.
    pub ca_file: Option<PathBuf>,
    /// For so long stored messages gather.
    pub batch_delay: Option<Duration>,
    pub body_options: BodyOptions,
}

impl Settings {
    /// Reads the certificates to trust, as a start does.
    ///
    /// # Errors
    /// There are none, with the remedy.
    pub fn check_root_certs(&self) -> Result<(), String> {
        super::connect::tls_config(self).map(drop)
    }

    /// Whether a receiver goes by this name, which is the section of its settings.
    #[must_use]
    pub fn has_receiver(&self, name: &str) -> bool {
        self.receivers.iter().any(|(_, role)| role.name() == name)
    }

    /// Open files that all receivers can use.
    #[must_use]
    pub fn file_descriptors(&self) -> usize {
        self.receivers.iter().map(|(address, role)| role.file_descriptors(address)).sum()
    }

    /// Who is called for what, a line for each.
    pub fn summary(&self) -> impl Iterator<Item = String> {
        self.receivers.iter().map(|(address, role)| {
            let purpose = match role {
                Role::Webhook(_, feeds) => {
                    format!("is told of {}", feeds.iter().map(|f| f.feed.kind.event()).collect::<Vec<_>>().join(", "))
                }
                Role::BeforeSend(_) => "is asked before a message is accepted".to_owned(),
                Role::TokenCheck { .. } => "judges logins, in place of the tokens of POST /user/token".to_owned(),
                Role::DataSource { .. } => "is asked for system accounts".to_owned(),
            };
            format!("{} at {address} {purpose}", role.name())
        })
    }

    /// One for each receiver to which something secret travels in clear.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.receivers.iter().filter(|(address, _)| address.is_remote_plaintext()).filter_map(|(address, role)| {
            let danger = match (role, &self.secret, address.protocol) {
                (Role::TokenCheck { .. }, ..) => "read the tokens of your users",
                _ if address.credentials.is_some() => "read its password",
                (_, Some(_), Protocol::Grpc) => "read webhook.secret",
                (_, Some(_), Protocol::Http) => "read signed calls and send them again",
                (_, None, _) => return None,
            };
            Some(format!(
                "{} at {address} is called without TLS, so whoever listens on that network can {danger}: use https://.",
                role.name()
            ))
        })
    }
}
