//! Typed methods of [`Api`] for the common routes of the HTTP API (`docs/spec/http-api.md`).
//!
//! A *person channel* is a one-to-one chat. In the methods for flags and for allow and deny lists,
//! `Channel::person(uid)` stands for the user `uid` instead.

use serde_json::Value;
use wukong_proto::ReasonCode;
use wukong_types::conversations::{
    ConversationParam, DeleteConversationRequest, SyncConversationsRequest, SyncViewerParam,
};
use wukong_types::input::{Base64, List, RequiredUids, StartSeq, Uids};
use wukong_types::members::{
    AddSubscribersRequest, ChangeListRequest, ChannelSettings, CreateChannelRequest, SetListRequest, SubscribersRequest,
};
use wukong_types::messages::send::{FlagsParam, MessageFlags, SendMessageRequest, SendOutcome};
use wukong_types::messages::{HistoryViewerParam, MessageRange, SyncMessagesRequest};
use wukong_types::operation::Operation;
use wukong_types::response::Either;
use wukong_types::subject::UserParam;
use wukong_types::users::{QuitDevicesRequest, SetTokenRequest};
use wukong_types::{ChannelParam, op};

use super::{
    Api, ApiError, ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token, decode, expect_ok,
};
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
        let uid = token.uid.as_str().into();
        let device_flag = token.device_flag;
        let device_level = token.master.into();
        let body = SetTokenRequest { uid, token: token.token.as_str().into(), device_flag, device_level };
        self.call_ok::<op::SetToken>(&body).await
    }

    /// Revokes a user's tokens and closes the user's connections. `device_flag` selects one device type (0 app, 1 web,
    /// 2 PC), and `None` selects all.
    pub async fn sign_out(&self, uid: &str, device_flag: Option<u8>) -> Result<(), ApiError> {
        let device_flag = device_flag.map_or(-1, i64::from);
        self.call_ok::<op::QuitDevices>(&QuitDevicesRequest { uid: uid.into(), device_flag }).await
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
        match self.call::<op::GetOnlineStatus>(&(), &List::new(uids)).await? {
            Either::Left(devices) => Ok(devices.0),
            Either::Right(status) => expect_ok(status).map(|()| Vec::new()),
        }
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
        self.call_ok::<op::CreateChannel>(&body).await
    }

    /// Replaces all flags of a channel. If `channel` is `Channel::person(uid)`, the flags apply to the user `uid`.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn set_flags(&self, channel: &Channel, flags: ChannelFlags) -> Result<(), ApiError> {
        let ChannelFlags { ban, disband, send_ban, allow_list_only: whitelist_only } = flags;
        let channel = channel.into();
        let send_ban = Some(send_ban);
        let body = ChannelSettings { channel, ban, disband, send_ban, whitelist_only, ..Default::default() };
        self.call_ok::<op::UpdateChannel>(&body).await
    }

    /// Disbands (closes) a group. The group rejects new messages, but its history can still be read.
    ///
    /// # Errors
    ///
    /// Fails if `channel` is a person channel, or if the request fails.
    pub async fn disband(&self, channel: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::DisbandChannel>(&ChannelParam::from(channel)).await
    }

    /// Adds members to a channel. Existing members are not affected.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, if `channel` is a person channel, or if the request fails.
    pub async fn add_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        let body = AddSubscribersRequest { members: subscribers(channel, uids), ..Default::default() };
        self.call_ok::<op::AddSubscribers>(&body).await
    }

    /// Removes members from a channel. Once this returns, they can no longer send or receive messages in it.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, if `channel` is a person channel, or if the request fails.
    pub async fn remove_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::RemoveSubscribers>(&subscribers(channel, uids)).await
    }

    /// Replaces the allow list of a channel or user. An empty `uids` clears the list. See also
    /// [`ChannelFlags::allow_list_only`].
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn set_allow_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        if uids.is_empty() {
            return self.call_ok::<op::ClearWhitelist>(&channel.into()).await;
        }
        self.call_ok::<op::SetWhitelist>(&SetListRequest { channel: channel.into(), uids: Uids::new(uids) }).await
    }

    /// Adds users to the deny list of a channel or user, which prevents them from sending to that channel or user.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, or if the request fails.
    pub async fn add_to_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::AddToBlacklist>(&list_change(channel, uids)).await
    }

    /// Removes users from the deny list of a channel or user.
    ///
    /// # Errors
    ///
    /// Fails if `uids` is empty, or if the request fails.
    pub async fn remove_from_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::RemoveFromBlacklist>(&list_change(channel, uids)).await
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
        let body = op::SendMessage::backend_body(&(), &body);
        let (response, _) = self.post_with_epoch::<Value>(op::SendMessage::PATH, &body).await?;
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
        let Some(body) = history_request(channel, range, limit) else { return Ok(Page::default()) };
        let reader = HistoryViewerParam { login_uid: reader.into(), peer_channel_id: false };
        let (page, epoch) = self.call_with_epoch::<op::SyncMessages>(&reader, &body).await?;
        decode::page(page, channel, epoch)
    }

    /// Returns a user's conversations, most recent first. Each includes up to `message_count` of its newest messages. A
    /// `message_count` of 0 is treated as 1.
    pub async fn conversations(&self, uid: &str, message_count: u32) -> Result<Vec<Conversation>, ApiError> {
        // With a `msg_count` of 0, the server would return no conversations.
        let msg_count = message_count.max(1).into();
        let user = SyncViewerParam { uid: uid.into(), peer_channel_id: false };
        let body = SyncConversationsRequest { msg_count, ..Default::default() };
        let (rows, epoch) = self.call_with_epoch::<op::SyncConversations>(&user, &body).await?;
        rows.0.into_iter().map(|row| decode::conversation(row, epoch)).collect()
    }

    /// Marks all messages of a conversation as read by the user.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn clear_unread(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        expect_ok(self.call::<op::ClearUnread>(&UserParam { uid: uid.into() }, &conversation(channel)).await?)
    }

    /// Removes a conversation from the user's list. It reappears with the next message in the channel.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails.
    pub async fn delete_conversation(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        let body = DeleteConversationRequest { channel: channel.into(), deleted_to_msg_seq: None };
        expect_ok(self.call::<op::DeleteConversation>(&UserParam { uid: uid.into() }, &body).await?)
    }
}

impl From<&Channel> for ChannelParam {
    fn from(channel: &Channel) -> Self {
        Self::new(&channel.id, channel.kind)
    }
}

pub(super) fn conversation(channel: &Channel) -> ConversationParam {
    ConversationParam { channel: channel.into() }
}

/// Returns the request for a page of a channel's history, or `None` if the range is empty.
pub(super) fn history_request(channel: &Channel, range: HistoryRange, limit: u32) -> Option<SyncMessagesRequest> {
    // `pull_mode` 0 reads toward older messages and 1 toward newer ones. The server interprets a start of 0 as the
    // newest messages, so `From(0)` and `UpTo(0)` need special handling.
    let (start, pull_mode) = match range {
        HistoryRange::Newest => (0, 0),
        HistoryRange::From(seq) => (seq.max(1), 1),
        HistoryRange::UpTo(0) => return None,
        HistoryRange::UpTo(seq) => (seq, 0),
    };
    let range = MessageRange {
        channel: channel.into(),
        start_message_seq: StartSeq(start),
        end_message_seq: 0,
        limit: limit.into(),
        pull_mode,
    };
    Some(SyncMessagesRequest { range, ..Default::default() })
}

fn subscribers(channel: &Channel, uids: &[&str]) -> SubscribersRequest {
    let subscribers = RequiredUids(Uids::new(uids).0);
    SubscribersRequest { channel_id: channel.id.as_str().into(), channel_type: channel.kind, subscribers }
}

fn list_change(channel: &Channel, uids: &[&str]) -> ChangeListRequest {
    ChangeListRequest { channel: channel.into(), uids: RequiredUids(Uids::new(uids).0) }
}
