//! Where in a cluster a call is served, and what may be done when its answer is lost (cluster-and-raft 4.24).

use super::hooks::HookRequest;
use super::retention::RetentionRequest;
use super::{ApiRequest, ApiResponse};
use wukong_base::error::Refusal;
use wukong_base::ids::SlotId;
use wukong_proto::ReasonCode;

/// Whether something is asked again when nobody knows what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// Neither how often it is done matters, nor in which order.
    AnyOrder,
    /// It is done once however often it is asked, and what was asked after it stays behind it.
    InOrder,
    Never,
}

impl ApiRequest {
    /// The slot whose leader serves it. None: the shard that was handed the call does.
    #[must_use]
    pub fn serving_slot(&self, slots: u16) -> Option<SlotId> {
        match self {
            Self::CloseConn { .. } | Self::Hooks(HookRequest::State { .. }) => None,
            Self::Retention(request) if matches!(**request, RetentionRequest::LocalStatus { .. }) => None,
            // Each part goes to a leader of its own, and would be forwarded twice.
            Self::OnlineStatus { .. } | Self::SendBatch { .. } => None,
            _ => Some(self.slot(slots)).filter(|slot| slot.0 < slots),
        }
    }

    pub(crate) fn retry_policy(&self) -> RetryPolicy {
        match self {
            // Only a log knows a number again.
            Self::Send(s) if s.flags.no_persist() || s.client_msg_no.trim().is_empty() => RetryPolicy::Never,
            Self::Send(_) => RetryPolicy::InOrder,
            // These wait for no space on the disk, and change something all the same.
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

    /// Whether rows of its slot decide the answer, and no entry that is committed afterwards proves that they were the newest.
    pub(crate) fn reads_slot(&self) -> bool {
        match self {
            Self::Send(send) => send.check,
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
            | Self::AppendEvent(_)
            | Self::EventSync(_)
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
            | Self::FindMessages { .. }
            | Self::LastMessage { .. }
            | Self::MoveCursor { .. }
            | Self::DeleteChannel { .. } => false,
        }
    }
}

impl ApiResponse {
    /// An earlier attempt may have stored the message: a no to this one does not mean that it is not stored.
    pub fn mark_outcome_unknown(&mut self) {
        match self {
            Self::Refused(Refusal::Invalid(_)) => {}
            Self::Refused(reason) => *reason = Refusal::Timeout,
            Self::Sent(sent) if sent.reason != ReasonCode::SUCCESS => sent.reason = ReasonCode::SYSTEM_ERROR,
            _ => {}
        }
    }
}
