//! The request for a user's total of unread messages (http-api 7.15).

use crate::api::spec::{CheckResult, Validate, check_uid};
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

/// Adds up the unread counts of a user's conversations, for a badge (`POST /conversation/unread`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountUnread {
    /// The user whose conversations are counted.
    pub uid: Text,
    /// Whether to also count the conversations that the user has muted.
    pub include_muted: bool,
}

impl Validate for CountUnread {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// The response to [`CountUnread`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadTotal {
    /// The number of unread messages.
    pub unread: u64,
    /// The number of conversations with unread messages.
    pub conversations: u64,
    /// Whether the numbers may be too low, because a channel was unavailable or the user has too many conversations.
    pub is_partial: bool,
}
