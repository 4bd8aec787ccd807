//! Typed methods of [`Api`] for the common routes of the HTTP API (`docs/spec/http-api.md`).
//!
//! A *person channel* is a one-to-one chat. In the methods for flags and for allow and deny lists,
//! `Channel::person(uid)` stands for the user `uid` instead.

use serde_json::Value;
use wukong_proto::ReasonCode;
use wukong_types::ChannelParam;
use wukong_types::conversations::{ConversationItem, ConversationParam, SyncConversationsRequest};
use wukong_types::input::{Base64, RequiredUids, StartSeq, Uids};
use wukong_types::members::{
    ChangeListRequest, ChannelSettings, CreateChannelRequest, SetListRequest, SubscribersRequest,
};
use wukong_types::messages::send::{FlagsParam, MessageFlags, SendMessageRequest, SendOutcome};
use wukong_types::messages::{self, MessageRange, SyncMessagesRequest};
use wukong_types::users::{QuitDevicesRequest, SetTokenRequest};

use super::{Api, ApiError, ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token, decode};
use crate::message::{Channel, Draft, Receipt};

/// User accounts.
impl Api {
    /// Registers the login token for one device type of a user, replacing the previous token. If the server requires
    /// tokens, call this before the device connects.
    ///
    /// # Errors
    ///
    /// Returns [`ApiError::Refused`] if the user is banned or disbanded (see [`ChannelFlags`]), or another [`ApiError`]
    /// if the request fails.
    pub async fn set_token(&self, token: &Token) -> Result<(), ApiError> {
        let (uid, device_flag, device_level) = (token.uid.as_str().into(), token.device_flag, token.master.into());
        let body = SetTokenRequest { uid, token: token.token.as_str().into(), device_flag, device_level };
        self.post_expect_ok("/user/token", &body).await
    }

    /// Revokes a user's tokens and closes the user's connections. `device_flag` selects one device type (0 app, 1 web,
    /// 2 PC), and `None` selects all.
    pub async fn sign_out(&self, uid: &str, device_flag: Option<u8>) -> Result<(), ApiError> {
        let device_flag = device_flag.map_or(-1, i64::from);
        self.post_expect_ok("/user/device_quit", &QuitDevicesRequest { uid: uid.into(), device_flag }).await
    }

    /// Returns the connected devices of the given users. Offline users have no entry.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn online_devices(&self, uids: &[&str]) -> Result<Vec<OnlineDevice>, ApiError> {
        if uids.is_empty() {
            return Ok(Vec::new());
        }
        self.post_json("/user/onlinestatus", &uids).await
    }
}

/// Channels and their members.
impl Api {
    /// Creates a group with the given members. If the group already exists, this method adds the members and clears the
    /// group's [`ChannelFlags`].
    ///
    /// # Errors
    ///
    /// Fails if `channel` is a person channel or has an invalid ID, or if the request fails.
    pub async fn create_channel(&self, channel: &Channel, members: &[&str]) -> Result<(), ApiError> {
        let settings = ChannelSettings { channel: channel.into(), ..Default::default() };
        let body = CreateChannelRequest { settings, subscribers: Uids::new(members), reset: 0 };
        self.post_expect_ok("/channel", &body).await
    }

    /// Replaces all flags of a channel. If `channel` is `Channel::person(uid)`, the flags apply to the user `uid`.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn set_flags(&self, channel: &Channel, flags: ChannelFlags) -> Result<(), ApiError> {
        let ChannelFlags { ban, disband, send_ban, allow_list_only: whitelist_only } = flags;
        let (channel, send_ban) = (channel.into(), Some(send_ban));
        let body = ChannelSettings { channel, ban, disband, send_ban, whitelist_only, ..Default::default() };
        self.post_expect_ok("/channel/info", &body).await
    }

    /// Disbands (closes) a group. The group rejects new messages, but its history can still be read.
    ///
    /// # Errors
    ///
    /// Fails if `channel` is a person channel, or if the request fails.
    pub async fn disband(&self, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/delete", &ChannelParam::from(channel)).await
    }

    /// Adds members to a channel. Existing members are not affected.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, if `channel` is a person channel, or if the request fails.
    pub async fn add_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/subscriber_add", &subscribers(channel, uids)).await
    }

    /// Removes members from a channel. Once this returns, they can no longer send or receive messages in it.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, if `channel` is a person channel, or if the request fails.
    pub async fn remove_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/subscriber_remove", &subscribers(channel, uids)).await
    }

    /// Replaces the allow list of a channel or user. An empty `uids` clears the list. See also
    /// [`ChannelFlags::allow_list_only`].
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn set_allow_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        let route = if uids.is_empty() { "/channel/whitelist_remove_all" } else { "/channel/whitelist_set" };
        self.post_expect_ok(route, &SetListRequest { channel: channel.into(), uids: Uids::new(uids) }).await
    }

    /// Adds users to the deny list of a channel or user, which prevents them from sending to that channel or user.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, or if the request fails.
    pub async fn add_to_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/blacklist_add", &list_change(channel, uids)).await
    }

    /// Removes users from the deny list of a channel or user.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, or if the request fails.
    pub async fn remove_from_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/blacklist_remove", &list_change(channel, uids)).await
    }
}

/// Messages and conversations.
impl Api {
    /// Sends a message on behalf of the user `from`, without checking that user's permissions. An empty `from` means
    /// the system account.
    ///
    /// Returns once the message is stored. After a failure it is safe to send the same draft again, because the server
    /// stores it only once. A draft with the flag `NO_PERSIST` is the exception: it is never stored, and a retry may
    /// deliver it twice.
    ///
    /// # Errors
    ///
    /// Returns [`ApiError::Refused`] if the channel is banned or disbanded, or another [`ApiError`] if the request
    /// fails.
    pub async fn send(&self, from: &str, draft: &Draft) -> Result<Receipt, ApiError> {
        self.send_with(from, draft, SendOptions::default()).await
    }

    /// Sends a message like [`send`](Api::send). `options` can enable a permission check, or restrict the message to
    /// some members of a group.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`send`](Api::send). If [`SendOptions::check`] is set, it also fails if `from` is not
    /// permitted to send the message.
    pub async fn send_with(&self, from: &str, draft: &Draft, options: SendOptions<'_>) -> Result<Receipt, ApiError> {
        let Draft { to, payload, client_msg_no, flags } = draft;
        let header = MessageFlags {
            red_dot: Some(flags.red_dot()),
            no_persist: flags.no_persist(),
            sync_once: flags.sync_once(),
        };
        let body = SendMessageRequest {
            from_uid: from.into(),
            channel_id: to.id.clone(),
            channel_type: to.kind,
            flags: FlagsParam { header, top: header },
            check: options.check,
            subscribers: Uids::new(options.audience),
            client_msg_no: client_msg_no.clone(),
            payload: Base64(payload.to_vec()),
            ..Default::default()
        };
        let response: Value = self.post_json("/message/send", &body).await?;
        // Upstream versions differ in whether the result is at the top level or in `data`. This server returns both.
        let data = if response["data"].is_object() { &response["data"] } else { &response };
        let sent: SendOutcome =
            serde::Deserialize::deserialize(data).map_err(|_| ApiError::Malformed("invalid send result"))?;
        match ReasonCode(sent.reason) {
            ReasonCode::SUCCESS => Ok(Receipt {
                message_id: sent.message_id,
                message_seq: sent.message_seq,
                client_msg_no: draft.client_msg_no.clone(),
            }),
            reason => Err(ApiError::Refused(reason)),
        }
    }

    /// Returns up to `limit` messages of a channel, as seen by the user `reader`.
    ///
    /// A user who is not a member gets only the messages that are addressed to that user.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn history(
        &self,
        reader: &str,
        channel: &Channel,
        range: HistoryRange,
        limit: u32,
    ) -> Result<Page, ApiError> {
        // `pull_mode` 0 reads toward older messages and 1 toward newer ones. The server interprets a start of 0 as
        // the newest messages, so `From(0)` and `UpTo(0)` need special handling.
        let (start, pull_mode) = match range {
            HistoryRange::Newest => (0, 0),
            HistoryRange::From(seq) => (seq.max(1), 1),
            HistoryRange::UpTo(0) => return Ok(Page::default()),
            HistoryRange::UpTo(seq) => (seq, 0),
        };
        let (start_message_seq, end_message_seq, limit) = (StartSeq(start), 0, limit.into());
        let range = MessageRange { channel: channel.into(), start_message_seq, end_message_seq, limit, pull_mode };
        let body = SyncMessagesRequest { login_uid: reader.into(), range, ..Default::default() };
        let (page, epoch): (messages::Page<'static>, _) = self.post_with_epoch("/channel/messagesync", &body).await?;
        let messages = page.messages.into_iter().map(|row| decode::message(row, channel, epoch));
        Ok(Page { messages: messages.collect::<Result<_, _>>()?, more: page.more == 1 })
    }

    /// Returns a user's conversations, most recent first. Each includes up to `message_count` of its newest messages. A
    /// `message_count` of 0 is treated as 1.
    pub async fn conversations(&self, uid: &str, message_count: u32) -> Result<Vec<Conversation>, ApiError> {
        // With a `msg_count` of 0, the server would return no conversations.
        let msg_count = message_count.max(1).into();
        let body = SyncConversationsRequest { uid: uid.into(), msg_count, ..Default::default() };
        let (rows, epoch): (Vec<ConversationItem<'static>>, _) =
            self.post_with_epoch("/conversation/sync", &body).await?;
        rows.into_iter().map(|row| decode::conversation(row, epoch)).collect()
    }

    /// Marks all messages of a conversation as read by the user.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn clear_unread(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/conversations/clearUnread", &conversation(uid, channel)).await
    }

    /// Removes a conversation from the user's list. It reappears with the next message in the channel.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn delete_conversation(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/conversations/delete", &conversation(uid, channel)).await
    }
}

impl From<&Channel> for ChannelParam {
    fn from(channel: &Channel) -> Self {
        Self::new(&channel.id, channel.kind)
    }
}

pub(super) fn conversation(uid: &str, channel: &Channel) -> ConversationParam {
    ConversationParam { uid: uid.into(), channel: channel.into() }
}

fn subscribers(channel: &Channel, uids: &[&str]) -> SubscribersRequest {
    let subscribers = RequiredUids(Uids::new(uids).0);
    SubscribersRequest { channel_id: channel.id.as_str().into(), channel_type: channel.kind, subscribers }
}

fn list_change(channel: &Channel, uids: &[&str]) -> ChangeListRequest {
    ChangeListRequest { channel: channel.into(), uids: RequiredUids(Uids::new(uids).0) }
}
