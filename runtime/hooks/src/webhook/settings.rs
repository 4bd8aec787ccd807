//! The configuration of calls to backends. Also builds the summary and the warnings that the server prints about this
//! configuration at startup.

use super::address::{Address, Protocol};
use super::bodies::BodyOptions;
use super::limits::{CONCURRENT_CALLS_MAX, FILE_DESCRIPTORS_PER_CALL};
use super::{InvalidSetting, SetupError};
use crate::hub::default_name;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use wukong_api::config::{FeedConfig, Interceptor};
use wukong_api::ids::Receiver;

/// The value of `webhook.secret`. It signs HTTP calls and authenticates gRPC calls. `Debug` masks it.
#[derive(Clone)]
pub struct Secret(pub(super) String);

impl Secret {
    /// Validates a secret. It must be a valid header value, because gRPC calls send it in a header.
    ///
    /// # Errors
    /// Fails if `text` is empty, is not printable ASCII, or starts or ends with a space.
    pub fn new(text: &str) -> Result<Self, InvalidSetting> {
        let is_valid =
            !text.is_empty() && text.trim() == text && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
        is_valid.then(|| Self(text.to_owned())).ok_or(InvalidSetting::Secret)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// The purpose for which a backend is called.
#[derive(Clone, Debug)]
pub enum Role {
    /// A webhook, with its receiver id and the feeds whose events it receives. Each feed must refer to that receiver
    /// id.
    Webhook(Receiver, Vec<FeedConfig>),
    /// Checks each message before it is accepted (`msg.before_send`).
    BeforeSend(Interceptor),
    /// Validates login tokens (`user.check_token`).
    TokenCheck {
        /// Timeout for one check.
        timeout: Duration,
    },
    /// Provides the list of system accounts.
    DataSource {
        /// Interval between two polls.
        interval: Duration,
    },
}

impl Role {
    /// Returns the display name, which is the name of the role's configuration section.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Webhook(receiver, _) => default_name(*receiver),
            Self::BeforeSend(interceptor) => default_name(interceptor.receiver),
            Self::TokenCheck { .. } => default_name(Receiver::TOKEN_CHECK),
            Self::DataSource { .. } => "datasource".to_owned(),
        }
    }

    /// Returns the maximum number of file descriptors that this role can use with `address`.
    pub(super) fn file_descriptors(&self, address: &Address) -> usize {
        let uses_one_connection = address.protocol == Protocol::Grpc || matches!(self, Self::DataSource { .. });
        FILE_DESCRIPTORS_PER_CALL * if uses_one_connection { 1 } else { CONCURRENT_CALLS_MAX }
    }
}

/// The configuration of all calls to backends. The default has no receivers.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The backends to call. An address can appear several times with different roles.
    pub receivers: Vec<(Address, Role)>,
    /// The secret for all calls. `None` means that calls are not signed.
    pub secret: Option<Secret>,
    /// A PEM file with root certificates to trust instead of the system's (`webhook.caFile`).
    pub ca_file: Option<PathBuf>,
    /// How long a shard collects stored messages into one batch before it calls the webhook. `None` uses the core's
    /// default.
    pub batch_delay: Option<Duration>,
    /// Settings for the content of webhook bodies.
    pub body_options: BodyOptions,
}

impl Settings {
    /// Checks that the root certificates can be loaded, in the same way as at startup.
    ///
    /// # Errors
    /// Returns an error if they cannot be loaded. The message includes the remedy.
    pub fn check_root_certs(&self) -> Result<(), SetupError> {
        super::connect::tls_config(self).map(drop)
    }

    /// Returns the maximum number of file descriptors that all receivers together can use.
    #[must_use]
    pub fn file_descriptors(&self) -> usize {
        self.receivers.iter().map(|(address, role)| role.file_descriptors(address)).sum()
    }

    /// Returns one line per receiver with its name, address and purpose.
    pub fn summary(&self) -> impl Iterator<Item = String> {
        self.receivers.iter().map(|(address, role)| {
            let purpose = match role {
                Role::Webhook(_, feeds) => {
                    format!("receives {}", feeds.iter().map(|f| f.feed.kind.event()).collect::<Vec<_>>().join(", "))
                }
                Role::BeforeSend(_) => "checks each message before it is accepted".to_owned(),
                Role::TokenCheck { .. } => "validates logins; tokens from POST /user/token are not used".to_owned(),
                Role::DataSource { .. } => "provides the list of system accounts".to_owned(),
            };
            format!("{} at {address} {purpose}", role.name())
        })
    }

    /// Returns one warning for each receiver whose calls carry secrets or signatures over the network without TLS.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.receivers.iter().filter(|(address, _)| address.is_remote_plaintext()).filter_map(|(address, role)| {
            let danger = match (role, &self.secret, address.protocol) {
                (Role::TokenCheck { .. }, ..) => "read the tokens of your users",
                _ if address.credentials.is_some() => "read the password in the URL",
                (_, Some(_), Protocol::Grpc) => "read webhook.secret",
                (_, Some(_), Protocol::Http) => "read and replay signed calls",
                (_, None, _) => return None,
            };
            Some(format!(
                "{} at {address} is called without TLS, so an eavesdropper on the network can {danger}: use https://.",
                role.name()
            ))
        })
    }
}
