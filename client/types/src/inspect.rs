//! Lookups for operators (docs/operations/console.md).

use crate::input::Required;
use crate::operation::operations;
use crate::subject::UserParam;
use crate::{Array, ChannelParam, Paged};
use serde::{Deserialize, Serialize};

operations! {
    /// Lists all channels in pages, shorter IDs first. The result can be up to one second out of date.
    ListChannels: Get "/channels" (PrefixQuery) -> Paged<ChannelSummary> {
        access: BackendOnly,
        example: "prefix=group",
    }

    /// Lists the users who have a device or a channel, shorter uids first. The result can be up to one second out of
    /// date.
    ListUsers: Get "/users" (PrefixQuery) -> Paged<UserSummary> {
        access: BackendOnly,
        example: "prefix=a",
    }

    /// Lists a user's registered devices. The result can be up to one second out of date.
    ListDevices: Get "/user/devices" (UserParam) -> Array<Device> {
        access: BackendOnly,
        example: "uid=ann",
    }

    /// Returns the lists of a channel that contain a user, and the user's read position.
    ///
    /// For a person channel, the lists are those of the other user. The result can be up to one second out of date.
    GetMembership: Get "/user/membership" (MembershipQuery) -> Membership {
        access: BackendOnly,
        example: "uid=ann&channel_id=group1&channel_type=2",
    }

    /// Finds the channel that contains a message.
    ///
    /// Intended for operators, because a lookup by `client_msg_no` searches every channel.
    LocateMessage: Get "/message/locate" (LocateQuery) -> LocateResult {
        access: BackendOnly,
        example: "id=n1",
    }

    /// Returns the status of each slot as reported by its leader. A slot is omitted if its leader does not respond.
    ListSlots: Get "/cluster/slots" (()) -> Array<SlotStatus> {
        access: BackendOnly,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PrefixQuery {
    /// Return only IDs that start with this prefix.
    pub prefix: String,
    /// The page size. Default: 100, maximum: 500.
    pub limit: usize,
    /// The `next` value of the previous page.
    pub after: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MembershipQuery {
    /// The user's uid.
    pub uid: Required,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Membership {
    #[serde(flatten)]
    pub lists: ListMembership,
    /// Null if the user was never in the channel.
    #[schema(required)]
    pub position: Option<ReadPosition>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LocateQuery {
    /// A message ID or a `client_msg_no`. The value is tried as a message ID first.
    pub id: Required,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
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
