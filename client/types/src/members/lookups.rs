//! A channel's flags and lists, and a user's channels (http-api 6.9, 21.1 to 21.3).

use crate::input::Required;
use crate::operation::operations;
use crate::response::Either;
use crate::{Array, ChannelParam, ChannelRef, Paged};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns a channel's flags and the sizes of its member, deny and allow lists.
    GetChannel: Get "/channel/info" (ChannelParam) -> ChannelInfo {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2",
    }

    /// Lists the members of a group in pages.
    ListSubscribers: Get "/channel/subscribers" (ListEntriesQuery) -> Paged<ListEntry> {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2&limit=10",
    }

    /// Lists a deny list in pages. Users on the deny list of a channel or user cannot send to that channel or user.
    ListBlacklist: Get "/channel/blacklist" (ListEntriesQuery) -> Paged<ListEntry> {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2&limit=10",
    }

    /// Lists an allow list, which restricts sending to a channel or user to the listed users.
    ///
    /// With `limit`, returns one page. Without it, returns the whole list as an array.
    ListWhitelist: Get "/channel/whitelist" (ListEntriesQuery) -> Either<Paged<ListEntry>, Array<ListEntry>> {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2&limit=10",
    }

    /// Lists the channels that a user belongs to, in pages. The ID of a person channel is the other user's uid.
    ListUserChannels: Get "/user/channels" (UserChannelsQuery) -> Paged<ChannelRef> {
        access: BackendOnly,
        example: "uid=ann",
    }
}

/// A channel's flags, each 0 or 1 and named as in `POST /channel`, and the sizes of its lists.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChannelInfo {
    pub channel_id: String,
    pub channel_type: u8,
    /// 0: the channel was never created. Users can send to each other without creating a person channel.
    pub exists: u8,
    pub large: u8,
    pub ban: u8,
    pub disband: u8,
    pub send_ban: u8,
    pub allow_stranger: u8,
    pub whitelist_only: u8,
    pub allow_comments: u8,
    /// `all` or `joined`. Absent if the setting `access.history` applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<String>,
    /// The number of members.
    pub subscriber_count: u64,
    /// The number of users on the deny list.
    pub blacklist_count: u64,
    /// The number of users on the allow list.
    pub whitelist_count: u64,
    /// The time of creation in RFC 3339 format. Empty if it is unknown.
    pub created_at: String,
    /// The time of the last change in RFC 3339 format. Empty if it is unknown.
    pub updated_at: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PageQuery {
    /// The page size. Default: 100, maximum: 10,000.
    pub limit: Option<usize>,
    /// The `next` value of the previous page.
    pub after: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListEntriesQuery {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..page")]
    pub page: PageQuery,
}

/// An entry of a member, deny or allow list.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListEntry {
    /// The FNV-1a hash of the uid, which upstream uses as the row id. It can exceed `int64`, so use `id_str`.
    #[schema(value_type = f64)]
    pub id: u64,
    /// `id` as a decimal string.
    pub id_str: String,
    pub uid: String,
    /// The time at which the user was added, in RFC 3339 format.
    pub created_at: String,
    /// Equal to `created_at`.
    pub updated_at: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserChannelsQuery {
    /// The user's uid.
    pub uid: Required,
    #[serde(rename = "..page")]
    pub page: PageQuery,
}
