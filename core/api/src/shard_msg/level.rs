//! The feature level that each shard message needs (cluster-and-raft 4.26).
//!
//! Each variant above level 1 that can cross nodes needs an arm here, also if it is nested in an older message.

use super::{Notification, ShardMsg, ShardRequest};
use wukong_base::error::LoginError;
use wukong_store::levels::{CHAT_LEVEL, FIRST_LEVEL};

impl ShardMsg {
    /// Returns the lowest feature level at which this message may be sent to another node.
    #[must_use]
    pub fn min_level(&self) -> u16 {
        match self {
            Self::Request(request) => request.min_level(),
            Self::LeaderRequest(leader_request) => leader_request.request.min_level(),
            Self::Notification(
                Notification::WatchReady { .. }
                | Notification::Credential(_)
                | Notification::CredentialAck { .. }
                | Notification::CredentialResync(_),
            ) => CHAT_LEVEL,
            Self::Response(super::ShardResponse::Connected {
                verdict:
                    super::ConnectVerdict::Refused(
                        LoginError::Jwt(_) | LoginError::TokenTooLong | LoginError::DeviceIdTooLong,
                    ),
                ..
            }) => CHAT_LEVEL,
            _ => FIRST_LEVEL,
        }
    }
}

impl ShardRequest {
    /// Returns the lowest feature level at which this request may be sent to another node.
    #[must_use]
    pub fn min_level(&self) -> u16 {
        match self {
            Self::Call { request, .. } => request.min_level(),
            Self::Propose { command, .. } => command.min_level(),
            Self::Watch(_) => CHAT_LEVEL,
            Self::Read(job) if matches!(job.reply_to.id, super::Reader::Watcher { .. }) => CHAT_LEVEL,
            _ => FIRST_LEVEL,
        }
    }
}
