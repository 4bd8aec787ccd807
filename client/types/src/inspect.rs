//! Lookups for operators (docs/operations/console.md).

use crate::ChannelParam;
use crate::input::Required;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, utoipa::ToSchema)]
pub struct PrefixQuery {
    /// Return only IDs that start with this prefix.
    pub prefix: String,
    /// The page size. Default: 100, maximum: 500.
    pub limit: usize,
    /// The `next` value of the previous page.
    pub after: String,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct MembershipQuery {
    /// The user's uid.
    pub uid: Required,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct Membership {
    #[serde(flatten)]
    pub lists: ListMembership,
    /// Null if the user was never in the channel.
    #[schema(required)]
    pub position: Option<ReadPosition>,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct LocateQuery {
    /// A message ID or a `client_msg_no`. The value is tried as a message ID first.
    pub id: Required,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct SlotStatus {
    pub id: u16,
    pub leader_id: u16,
    pub epoch: u64,
    /// The index of the last committed entry in the slot's own log.
    pub committed: u64,
    pub voters: Vec<u16>,
    /// The voters that are unresponsive or lag far behind in the slot's log.
    pub behind: Vec<u16>,
    /// The voters that are not known to have all data of the slot and its channels.
    pub out_of_sync: Vec<u16>,
    /// The ID of the node to which leadership is being transferred, or 0.
    pub moving_to: u16,
}

/// A channel in the list of all channels. The flags are 0 or 1.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChannelSummary {
    /// The channel ID in stored form. For a person channel, both uids joined by `@`.
    pub channel_id: String,
    pub channel_type: u8,
    pub slot: u16,
    pub last_seq: u64,
    pub subscriber_count: u64,
    pub ban: u8,
    pub disband: u8,
    pub send_ban: u8,
}

/// A user in the list of all users.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserSummary {
    pub uid: String,
    pub devices: Vec<Device>,
}

/// The location of a message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LocatedMessage {
    /// The channel ID in stored form. For a person channel, both uids joined by `@`.
    pub channel_id: String,
    pub channel_type: u8,
    pub message_seq: u64,
    pub message_idstr: String,
}

/// The result of a search for a message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LocateResult {
    /// The matching messages.
    pub items: Vec<LocatedMessage>,
    /// `false` if the search stopped at a limit, so that matches may be missing.
    pub complete: bool,
}

/// A registered device of a user.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Device {
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// The device level: 0 slave, 1 master.
    pub device_level: u8,
    /// Whether a token is stored. The token itself is never returned.
    pub has_token: bool,
}

/// A user's position in a channel.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReadPosition {
    /// True if the user has not left the channel.
    pub live: bool,
    /// The seq up to which the user has read.
    pub read_seq: u64,
    /// The seq up to which the user has deleted the conversation.
    pub deleted_to: u64,
}

/// Whether a user is on the member, deny and allow lists of a channel.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListMembership {
    pub subscriber: bool,
    /// The time at which the user was added to the member list, in Unix milliseconds.
    #[schema(required)]
    pub subscribed_at_ms: Option<u64>,
    pub blacklisted: bool,
    pub whitelisted: bool,
}
