//! Decides which slot leader serves an API request, and whether the request may be retried when its response is lost
//! (cluster-and-raft 4.24).

use super::hooks::HookRequest;
use super::retention::RetentionRequest;
use super::{ApiRequest, ApiResponse};
use wukong_base::error::Refusal;
use wukong_base::ids::SlotId;
use wukong_proto::ReasonCode;

/// Whether a request may be retried when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// The request may be executed any number of times and in any order.
    AnyOrder,
    /// The request may be retried, because retries are deduplicated and it takes effect at most once. Later requests
    /// must not overtake it.
    InOrder,
    /// The request must not be retried, because it could take effect twice.
    Never,
}

impl ApiRequest {
    /// Returns the slot whose leader serves the request, or `None` if the shard that received the request serves it.
    /// The result is also `None` if the request names a slot that does not exist. `slots` is the total number of slots.
    #[must_use]
    pub fn serving_slot(&self, slots: u16) -> Option<SlotId> {
        match self {
            Self::CloseConn { .. } | Self::Hooks(HookRequest::State { .. }) => None,
            Self::Retention(request)
                if matches!(**request, RetentionRequest::LocalStatus { .. } | RetentionRequest::TruncateLog { .. }) =>
            {
                None
            }
            Self::Retention(request) if matches!(**request, RetentionRequest::Clock { .. }) => None,
            // The receiving shard splits these requests among several leaders. If it forwarded the whole request first,
            // each part would be forwarded twice.
            Self::OnlineStatus { .. } | Self::SendBatch { .. } => None,
            _ => Some(self.slot(slots)).filter(|slot| slot.0 < slots),
        }
    }

    pub(crate) fn retry_policy(&self) -> RetryPolicy {
        match self {
            // The server can detect a duplicate only if the message is stored and has a `client_msg_no`.
            Self::Send(s) if s.flags.no_persist() || s.client_msg_no.trim().is_empty() => RetryPolicy::Never,
            Self::Send(_) => RetryPolicy::InOrder,
            // These requests, and the two retention requests below, can change state even when `is_write` returns
            // `false`.
            Self::SendBatch { .. }
            | Self::CommandSync { .. }
            | Self::Hooks(HookRequest::Retry(_) | HookRequest::Drop(_)) => RetryPolicy::Never,
            Self::Retention(request)
                if matches!(**request, RetentionRequest::SetRule { .. } | RetentionRequest::EraseUser { .. }) =>
            {
                RetryPolicy::Never
            }
            _ if self.is_write() => RetryPolicy::Never,
            _ => RetryPolicy::AnyOrder,
        }
    }

    /// Returns whether the slot's leader must confirm its leadership before it serves the request.
    ///
    /// This is necessary if the response depends on the slot's tables, because a deposed leader could have stale rows.
    /// It is not necessary if the request always commits a log entry, because the commit proves the leadership. It is
    /// also not necessary for reads of a channel's messages, because the channel confirms its own leadership.
    pub(crate) fn reads_slot(&self) -> bool {
        match self {
            Self::Send(send) => send.check,
            Self::AppendEvent(event) => event.needs_session(),
            Self::SystemUids
            | Self::ReadList { .. }
            | Self::ReadChannel { .. }
            | Self::ConversationSync(_)
            | Self::SyncByChannels { .. }
            | Self::ConversationChannels { .. }
            | Self::UserChannels { .. }
            | Self::ReadableChannels { .. }
            | Self::CommandSync { .. }
            | Self::CommandAck { .. }
            | Self::TransferSlot { .. }
            | Self::Retention(_)
            | Self::Hooks(_) => true,
            Self::SetToken { .. }
            | Self::QuitDevices { .. }
            | Self::CloseConn { .. }
            | Self::OnlineStatus { .. }
            | Self::ChangeSystemUids { .. }
            | Self::SendBatch { .. }
            | Self::Import { .. }
            | Self::SetChannel { .. }
            | Self::Disband { .. }
            | Self::ChangeList { .. }
            | Self::MessageSync(_)
            | Self::EventSync(_)
            | Self::FindMessages { .. }
            | Self::LastMessage { .. }
            | Self::CheckAccess { .. }
            | Self::MoveCursor { .. }
            | Self::DeleteChannel { .. } => false,
        }
    }
}

impl ApiResponse {
    /// Changes a failure into an unknown outcome. This is used for the response to a retry, because an earlier attempt
    /// may have stored the message even though the retry failed.
    ///
    /// Successes and validation errors stay unchanged.
    pub fn mark_outcome_unknown(&mut self) {
        match self {
            Self::Refused(Refusal::Invalid(_)) => {}
            Self::Refused(reason) => *reason = Refusal::Timeout,
            Self::Sent(sent) if sent.reason != ReasonCode::SUCCESS => sent.reason = ReasonCode::SYSTEM_ERROR,
            _ => {}
        }
    }
}
