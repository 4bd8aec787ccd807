//! The operator's settings for what users may do (docs/reference/permissions.md).

use super::channel_type;
use super::content_rules::ContentRules;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The channel types in which a client's message can start a channel that the backend has not created. Person channels
/// are not listed, because they never have to be created.
pub const IMPLICIT_CHANNEL_TYPES: [u8; 4] =
    [channel_type::CUSTOMER_SERVICE, channel_type::INFO, channel_type::VISITORS, channel_type::AGENT];

/// The messages that a new member of a channel can read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryVisibility {
    /// All messages.
    #[default]
    All,
    /// Only the messages that are sent after the member has joined.
    Joined,
}

/// The access settings. All nodes of a cluster must have the same values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRules {
    /// Whether users are untrusted. If `false`, the server assumes a backend that filters them, as upstream does.
    pub strict: bool,
    /// Whether a visitor may log in without a token.
    pub anonymous_visitors: bool,
    /// The subset of [`IMPLICIT_CHANNEL_TYPES`] that users may use without a channel record.
    pub implicit_channel_types: Vec<u8>,
    /// The history visibility of channels that have no setting of their own.
    pub history: HistoryVisibility,
    /// The commands and system messages that users may send. `None` means that payloads are not checked.
    pub content: Option<ContentRules>,
}

impl AccessRules {
    /// Returns the defaults for untrusted users if `strict` is `true`, and upstream's rules otherwise.
    #[must_use]
    pub fn new(strict: bool) -> Self {
        Self {
            strict,
            anonymous_visitors: !strict,
            implicit_channel_types: if strict { Vec::new() } else { IMPLICIT_CHANNEL_TYPES.into() },
            history: HistoryVisibility::All,
            content: strict.then(ContentRules::default),
        }
    }
}

impl Default for AccessRules {
    fn default() -> Self {
        Self::new(false)
    }
}
