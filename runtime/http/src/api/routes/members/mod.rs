//! Routes that manage channels and their member, deny and allow lists (http-api 6).
//!
//! The routes use upstream's names for these lists: subscribers, blacklist and whitelist.

pub(super) mod admission;
pub(super) mod groups;
pub(super) mod lookups;
pub(super) mod profiles;
pub(super) mod send_ban;
mod skeleton;

use super::prelude::*;
use wukong_api::api::ListChange::{self, Add, Remove, Set};
use wukong_api::api::{ChangeList, Disband, ReadChannel, SetChannel};
use wukong_api::config::HistoryVisibility;
use wukong_api::ids::channel_type;
use wukong_api::store::lists::ChannelFlags;
use wukong_api::store::lists::ListKind::{self, Allowed, Denied, Members};
use wukong_types::members::{ChannelSettings, SubscribersRequest};

/// The maximum number of uids that one shard call adds or removes.
const UIDS_PER_CALL: usize = 10_000;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Channels":
        create_channel.audit(Audit::IfSet(&["ban", "disband", "reset", "send_ban"])),
        // The flags of channel type 1 are those of a user.
        update_channel.console(&[Write(Channels), Write(Users)]),
        disband_channel.audit(Audit::Always),
        add_subscribers.audit(Audit::IfSet(&["reset"])),
        remove_subscribers.audit(Audit::Always),
        clear_subscribers.audit(Audit::Always),
        add_to_blacklist.audit(Audit::Always),
        remove_from_blacklist,
        set_blacklist.audit(Audit::Always),
        clear_blacklist.audit(Audit::Always),
        add_to_whitelist,
        remove_from_whitelist.audit(Audit::Always),
        set_whitelist.audit(Audit::Always),
        clear_whitelist.audit(Audit::Always),
        set_temp_subscribers,
    }
}

/// Returns the channel and its flags. Fails if the channel has no type.
pub(super) fn split_settings(settings: ChannelSettings) -> Result<(ChannelParam, ChannelFlags), HttpError> {
    let ChannelSettings { large, ban, disband, allow_stranger, whitelist_only, allow_comments, .. } = settings;
    let history = parse_history(&settings.history)?;
    let keep_send_ban = settings.send_ban.is_none();
    let send_ban = settings.send_ban == Some(true);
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
    Ok((settings.channel.require_type()?, flags))
}

/// Parses the field `history`. Returns `None` if it is empty.
pub(super) fn parse_history(text: &str) -> Result<Option<HistoryVisibility>, HttpError> {
    match text {
        "" => Ok(None),
        "all" => Ok(Some(HistoryVisibility::All)),
        "joined" => Ok(Some(HistoryVisibility::Joined)),
        other => Err(HttpError::new(format!("history must be \"all\" or \"joined\", not \"{other:.40}\""))),
    }
}

/// The inverse of [`parse_history`].
const fn history_name(history: HistoryVisibility) -> &'static str {
    match history {
        HistoryVisibility::All => "all",
        HistoryVisibility::Joined => "joined",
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

async fn create_channel(api: ApiState, Call { body, .. }: Call<op::CreateChannel>) -> HandlerResult {
    let (channel, flags) = split_settings(body.settings)?;
    let uids = body.subscribers.without_blanks();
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

async fn update_channel(api: ApiState, Call { body, .. }: Call<op::UpdateChannel>) -> HandlerResult {
    let (channel, flags) = split_settings(body)?;
    call_ok(&api, SetChannel { channel: channel.into_key(), flags }).await
}

async fn disband_channel(api: ApiState, Call { body, .. }: Call<op::DisbandChannel>) -> HandlerResult {
    call_ok(&api, Disband { channel: body.reject_person_channel()?.into_key() }).await
}

async fn change_members(
    body: SubscribersRequest,
    api: &Api,
    make_change: fn(Vec<Text>) -> ListChange,
) -> HandlerResult {
    let channel_type = if body.channel_type == 0 { channel_type::GROUP } else { body.channel_type };
    let channel = ChannelParam { channel_id: body.channel_id, channel_type }.reject_reserved_chars()?;
    change_list(api, channel.reject_person_channel()?, Members, make_change(body.subscribers.0)).await
}

async fn add_subscribers(api: ApiState, Call { body, .. }: Call<op::AddSubscribers>) -> HandlerResult {
    if body.temp_subscriber == 1 {
        return Err(HttpError::new("temporary subscribers are not supported; send a command to a list of subscribers"));
    }
    change_members(body.members, &api, if body.reset == 1 { Set } else { Add }).await
}

async fn remove_subscribers(api: ApiState, Call { body, .. }: Call<op::RemoveSubscribers>) -> HandlerResult {
    change_members(body, &api, Remove).await
}

async fn clear_subscribers(api: ApiState, Call { body, .. }: Call<op::ClearSubscribers>) -> HandlerResult {
    change_list(&api, body.require_type()?.reject_person_channel()?, Members, Set(Vec::new())).await
}

async fn add_to_blacklist(api: ApiState, Call { body, .. }: Call<op::AddToBlacklist>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?, Denied, Add(body.uids.0)).await
}

async fn remove_from_blacklist(api: ApiState, Call { body, .. }: Call<op::RemoveFromBlacklist>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?, Denied, Remove(body.uids.0)).await
}

async fn set_blacklist(api: ApiState, Call { body, .. }: Call<op::SetBlacklist>) -> HandlerResult {
    change_list(&api, body.channel, Denied, Set(body.uids.without_blanks())).await
}

async fn clear_blacklist(api: ApiState, Call { body, .. }: Call<op::ClearBlacklist>) -> HandlerResult {
    change_list(&api, body.require_type()?, Denied, Set(Vec::new())).await
}

async fn add_to_whitelist(api: ApiState, Call { body, .. }: Call<op::AddToWhitelist>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?.reject_reserved_chars()?, Allowed, Add(body.uids.0)).await
}

async fn remove_from_whitelist(api: ApiState, Call { body, .. }: Call<op::RemoveFromWhitelist>) -> HandlerResult {
    change_list(&api, body.channel.require_type()?.reject_reserved_chars()?, Allowed, Remove(body.uids.0)).await
}

async fn set_whitelist(api: ApiState, Call { body, .. }: Call<op::SetWhitelist>) -> HandlerResult {
    change_list(&api, body.channel, Allowed, Set(body.uids.without_blanks())).await
}

async fn clear_whitelist(api: ApiState, Call { body, .. }: Call<op::ClearWhitelist>) -> HandlerResult {
    change_list(&api, body.require_type()?, Allowed, Set(Vec::new())).await
}

async fn set_temp_subscribers(api: ApiState, Call { body, .. }: Call<op::SetTempSubscribers>) -> HandlerResult {
    let channel = ChannelParam { channel_id: body.channel_id, channel_type: channel_type::TEMP };
    change_list(&api, channel.reject_reserved_chars()?, Members, Set(body.uids.0)).await
}
