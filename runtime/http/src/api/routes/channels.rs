//! Routes that manage channels and their member, deny and allow lists (http-api 6).
//!
//! The routes use upstream's names for these lists: subscribers, blacklist and whitelist.

use super::prelude::*;
use wukong_api::api::ListChange::{self, Add, Remove, Set};
use wukong_api::api::{ChangeList, Disband, ReadChannel, SetChannel};
use wukong_api::config::HistoryVisibility;
use wukong_api::ids::channel_type;
use wukong_api::limits;
use wukong_api::store::lists::ChannelFlags;
use wukong_api::store::lists::ListKind::{self, Allowed, Denied, Members};

/// The maximum number of uids that one shard call adds or removes.
const UIDS_PER_CALL: usize = 10_000;

pub(super) fn routes() -> Vec<Route> {
    let channel = r#"{"channel_id":"group9","channel_type":2}"#;
    let members = r#"{"channel_id":"group1","channel_type":2,"subscribers":["carl"]}"#;
    let list = r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#;
    routes! { "Channels":
        create_channel.example(r#"{"channel_id":"group1","channel_type":2,"subscribers":["ann","bob"]}"#),
        update_channel.example(channel), disband_channel.example(channel),
        add_subscribers.example(members), remove_subscribers.example(members), clear_subscribers.example(channel),
        add_to_blacklist.example(list), remove_from_blacklist.example(list),
        set_blacklist.example(list), clear_blacklist.example(channel),
        add_to_whitelist.example(list), remove_from_whitelist.example(list),
        set_whitelist.example(list), clear_whitelist.example(channel),
        set_temp_subscribers.example(r#"{"channel_id":"t1","uids":["ann"]}"#),
    }
}

/// A list of uids that may be empty.
pub(super) type Uids = Texts<{ limits::LIST_CHANGE_MAX }>;

/// A channel with all its flags. An omitted flag other than `send_ban` is false.
#[derive(Deserialize, ToSchema)]
pub(super) struct ChannelSettings {
    #[serde(rename = "..channel")]
    channel: ChannelParam,
    /// The channel is marked as a very large group.
    large: bool,
    /// All messages to the channel are rejected. For channel type 1: the user `channel_id` cannot connect.
    ban: bool,
    /// The group is disbanded, and all messages to it are rejected.
    disband: bool,
    /// Only system accounts can send to the channel. If omitted, the stored value is kept.
    send_ban: Option<bool>,
    /// For channel type 1: users who are not on the allow list of the user `channel_id` can also send to that user.
    /// For types 7 and 9: all users can read the channel and subscribe to it.
    allow_stranger: bool,
    /// For channel type 1: only users on the allow list of the user `channel_id` can send to that user.
    whitelist_only: bool,
    /// For type 6, and for types 7 and 9 with `allow_stranger`: users who are not members can also send.
    allow_comments: bool,
    /// The messages that future members can read: `all`, or `joined` for those sent after they joined. If omitted, the
    /// channel keeps its value. Default: the setting `access.history`.
    history: String,
}

impl ChannelSettings {
    /// Returns the channel and its flags. Fails if the channel has no type.
    pub fn split(self) -> Result<(ChannelParam, ChannelFlags), HttpError> {
        let Self { channel, large, ban, disband, send_ban, allow_stranger, whitelist_only, allow_comments, history } =
            self;
        let history = match history.as_str() {
            "" => None,
            "all" => Some(HistoryVisibility::All),
            "joined" => Some(HistoryVisibility::Joined),
            other => return Err(HttpError::new(format!("history must be \"all\" or \"joined\", not \"{other:.40}\""))),
        };
        let (keep_send_ban, send_ban) = (send_ban.is_none(), send_ban == Some(true));
        let flags = ChannelFlags {
            large,
            ban,
            disband,
            send_ban,
            keep_send_ban,
            allow_stranger,
            whitelist_only,
            allow_comments,
            history,
        };
        Ok((channel.require_type()?, flags))
    }
}

/// Applies a change to a channel's member list, deny list or allow list.
///
/// Large additions and removals are split into several shard calls, so that each call finishes within the call timeout.
/// A replacement is not split, because it must take effect atomically.
async fn change_list(api: &Api, channel: ChannelParam, list: ListKind, change: ListChange) -> HandlerResult {
    let channel = channel.into_key();
    let (uids, make_change): (_, fn(Vec<Text>) -> ListChange) = match change {
        Add(uids) => (uids, Add),
        Remove(uids) => (uids, Remove),
        Set(_) => return call_ok(api, ChangeList { channel, list, change }).await,
    };
    for uids in uids.chunks(UIDS_PER_CALL) {
        call_shard(api, ChangeList { channel: channel.clone(), list, change: make_change(uids.to_vec()) }).await?;
    }
    Ok(ok())
}

#[derive(Deserialize, ToSchema)]
struct CreateChannelRequest {
    #[serde(rename = "..settings")]
    settings: ChannelSettings,
    /// The uids to add as members.
    subscribers: Uids,
    /// 1: replace all current members with `subscribers`.
    reset: i64,
}

/// Creates or updates a channel, and optionally adds or replaces its members.
#[utoipa::path(post, path = "/channel")]
async fn create_channel(api: ApiState, Body(body): Body<CreateChannelRequest>) -> HandlerResult {
    let ((channel, flags), uids) = (body.settings.split()?, body.subscribers.without_blanks());
    let channel = channel.reject_reserved_chars()?;
    let is_person = channel.channel_type == channel_type::PERSON;
    if is_person && !uids.is_empty() {
        return Err(HttpError::new("a person channel (channel_type 1) cannot have subscribers"));
    }
    if api.settings.strict_access && !is_person && !flags.disband {
        // The members of a disbanded group do not belong to a new group with the same id.
        let record = call_shard(&api, ReadChannel { channel: channel.clone().into_key() }).await?;
        if record.is_some_and(|record| record.flags.disband) {
            change_list(&api, channel.clone(), Members, Set(Vec::new())).await?;
        }
    }
    call_shard(&api, SetChannel { channel: channel.clone().into_key(), flags }).await?;
    if is_person {
        return Ok(ok());
    }
    change_list(&api, channel, Members, if body.reset == 1 { Set(uids) } else { Add(uids) }).await
}

/// Replaces all flags of a channel.
#[utoipa::path(post, path = "/channel/info")]
async fn update_channel(api: ApiState, Body(body): Body<ChannelSettings>) -> HandlerResult {
    let (channel, flags) = body.split()?;
    call_ok(&api, SetChannel { channel: channel.into_key(), flags }).await
}

/// Disbands a group. Further messages to it are rejected.
#[utoipa::path(post, path = "/channel/delete")]
async fn disband_channel(api: ApiState, Body(body): Body<ChannelParam>) -> HandlerResult {
    call_ok(&api, Disband { channel: body.reject_person_channel()?.into_key() }).await
}

/// Members of a group.
#[derive(Deserialize, ToSchema)]
struct SubscribersRequest {
    /// The channel ID.
    channel_id: Required,
    /// The channel type, from 2 to 255. Default: 2 (group).
    channel_type: u8,
    /// The uids of the members.
    subscribers: RequiredUids,
}

impl SubscribersRequest {
    async fn apply(self, api: &Api, make_change: fn(Vec<Text>) -> ListChange) -> HandlerResult {
        let channel_type = if self.channel_type == 0 { channel_type::GROUP } else { self.channel_type };
        let channel = ChannelParam { channel_id: self.channel_id, channel_type }.reject_reserved_chars()?;
        change_list(api, channel.reject_person_channel()?, Members, make_change(self.subscribers.0)).await
    }
}

#[derive(Deserialize, ToSchema)]
struct AddSubscribersRequest {
    #[serde(rename = "..members")]
    members: SubscribersRequest,
    /// 1: replace all current members with `subscribers`.
    reset: i64,
    /// Not supported. Must be 0.
    temp_subscriber: i64,
}

/// Adds members to a channel, or replaces all members.
#[utoipa::path(post, path = "/channel/subscriber_add")]
async fn add_subscribers(api: ApiState, Body(body): Body<AddSubscribersRequest>) -> HandlerResult {
    if body.temp_subscriber == 1 {
        return Err(HttpError::new("temporary subscribers are not supported; send a command to a list of subscribers"));
    }
    body.members.apply(&api, if body.reset == 1 { Set } else { Add }).await
}

/// Removes members from a channel.
#[utoipa::path(post, path = "/channel/subscriber_remove")]
async fn remove_subscribers(api: ApiState, Body(body): Body<SubscribersRequest>) -> HandlerResult {
    body.apply(&api, Remove).await
}

/// Removes all members from a channel.
#[utoipa::path(post, path = "/channel/subscriber_remove_all")]
async fn clear_subscribers(api: ApiState, Body(body): Body<ChannelParam>) -> HandlerResult {
    change_list(&api, body.require_type()?.reject_person_channel()?, Members, Set(Vec::new())).await
}

#[derive(Deserialize, ToSchema)]
struct ChangeListRequest {
    #[serde(rename = "..channel")]
    channel: ChannelParam,
    /// The uids to add or remove.
    uids: RequiredUids,
}

#[derive(Deserialize, ToSchema)]
struct SetListRequest {
    #[serde(rename = "..channel")]
    channel: ChannelParam,
    /// The uids of the new list. If omitted, the list is cleared.
    uids: Uids,
}

/// Adds users to the deny list of a channel or user.
#[utoipa::path(post, path = "/channel/blacklist_add")]
async fn add_to_blacklist(api: ApiState, Body(body): Body<ChangeListRequest>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?, Denied, Add(body.uids.0)).await
}

/// Removes users from the deny list of a channel or user.
#[utoipa::path(post, path = "/channel/blacklist_remove")]
async fn remove_from_blacklist(api: ApiState, Body(body): Body<ChangeListRequest>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?, Denied, Remove(body.uids.0)).await
}

/// Replaces the deny list of a channel or user.
#[utoipa::path(post, path = "/channel/blacklist_set")]
async fn set_blacklist(api: ApiState, Body(body): Body<SetListRequest>) -> HandlerResult {
    change_list(&api, body.channel, Denied, Set(body.uids.without_blanks())).await
}

/// Clears the deny list of a channel or user.
#[utoipa::path(post, path = "/channel/blacklist_remove_all")]
async fn clear_blacklist(api: ApiState, Body(body): Body<ChannelParam>) -> HandlerResult {
    change_list(&api, body.require_type()?, Denied, Set(Vec::new())).await
}

/// Adds users to the allow list of a channel or user.
#[utoipa::path(post, path = "/channel/whitelist_add")]
async fn add_to_whitelist(api: ApiState, Body(body): Body<ChangeListRequest>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?.reject_reserved_chars()?, Allowed, Add(body.uids.0)).await
}

/// Removes users from the allow list of a channel or user.
#[utoipa::path(post, path = "/channel/whitelist_remove")]
async fn remove_from_whitelist(api: ApiState, Body(body): Body<ChangeListRequest>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?.reject_reserved_chars()?, Allowed, Remove(body.uids.0)).await
}

/// Replaces the allow list of a channel or user.
#[utoipa::path(post, path = "/channel/whitelist_set")]
async fn set_whitelist(api: ApiState, Body(body): Body<SetListRequest>) -> HandlerResult {
    change_list(&api, body.channel, Allowed, Set(body.uids.without_blanks())).await
}

/// Clears the allow list of a channel or user.
#[utoipa::path(post, path = "/channel/whitelist_remove_all")]
async fn clear_whitelist(api: ApiState, Body(body): Body<ChannelParam>) -> HandlerResult {
    change_list(&api, body.require_type()?, Allowed, Set(Vec::new())).await
}

#[derive(Deserialize, ToSchema)]
struct TempSubscribersRequest {
    /// The ID of the temporary channel.
    channel_id: Required,
    /// The uids of the members.
    uids: RequiredUids,
}

/// Replaces the members of a temporary channel.
#[utoipa::path(post, path = "/tmpchannel/subscriber_set")]
async fn set_temp_subscribers(api: ApiState, Body(body): Body<TempSubscribersRequest>) -> HandlerResult {
    let channel = ChannelParam { channel_id: body.channel_id, channel_type: channel_type::TEMP };
    change_list(&api, channel.reject_reserved_chars()?, Members, Set(body.uids.0)).await
}
