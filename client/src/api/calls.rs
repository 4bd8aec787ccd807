//! One method for each thing that back ends do.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wukong_proto::ReasonCode;

use super::types::{ConversationJson, PageJson, SendResultJson};
use super::{Api, ApiError, ChannelFlags, Conversation, HistoryRange, OnlineDevice, Page, SendOptions, Token};
use crate::message::{Channel, Draft, Receipt};

/// Accounts. All errors are those of [`ApiError`].
impl Api {
    /// Registers the token that a user's devices of one kind log in with, in the place of the former one. To be called
    /// before they connect, where the server asks for tokens.
    ///
    /// # Errors
    /// The user is banned ([`ApiError::Refused`]), or the call failed.
    pub async fn set_token(&self, token: &Token) -> Result<(), ApiError> {
        let Token { uid, token, device_flag, master } = token;
        let level = u8::from(*master);
        let body = json!({ "uid": uid, "token": token, "device_flag": device_flag, "device_level": level });
        self.post_expect_ok("/user/token", &body).await
    }

    /// Takes the tokens of a user away and ends the connections: of one kind of device, or of all.
    ///
    /// # Errors
    /// The call failed.
    pub async fn sign_out(&self, uid: &str, device_flag: Option<u8>) -> Result<(), ApiError> {
        let flag = device_flag.map_or(-1, i32::from);
        self.post_expect_ok("/user/device_quit", &json!({ "uid": uid, "device_flag": flag })).await
    }

    /// Which of these users are connected, device by device.
    ///
    /// # Errors
    /// The call failed.
    pub async fn online_devices(&self, uids: &[&str]) -> Result<Vec<OnlineDevice>, ApiError> {
        if uids.is_empty() {
            return Ok(Vec::new());
        }
        self.post_json("/user/onlinestatus", &json!(uids)).await
    }
}

/// Channels and their members.
impl Api {
    /// Makes a group, or adds members to one that exists and clears its flags.
    ///
    /// # Errors
    /// The channel is a person, its id is impossible, or the call failed.
    pub async fn create_channel(&self, channel: &Channel, members: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel", &with_channel(channel, &json!({ "subscribers": members }))).await
    }

    /// Says what holds for everybody in a channel. For a person: what holds for that user.
    ///
    /// # Errors
    /// The call failed.
    pub async fn set_flags(&self, channel: &Channel, flags: ChannelFlags) -> Result<(), ApiError> {
        let ChannelFlags { ban, disband, send_ban, allow_list_only } = flags;
        let flags = json!({
            "ban": u8::from(ban),
            "disband": u8::from(disband),
            "send_ban": u8::from(send_ban),
            "whitelist_only": u8::from(allow_list_only),
        });
        self.post_expect_ok("/channel/info", &with_channel(channel, &flags)).await
    }

    /// Disbands a group: nobody can write to it, and its messages can still be read.
    ///
    /// # Errors
    /// The channel is a person, or the call failed.
    pub async fn disband(&self, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/delete", &with_channel(channel, &json!({}))).await
    }

    /// Adds members; who is one already stays as they are.
    ///
    /// # Errors
    /// There is nobody in the list, the channel is a person, or the call failed.
    pub async fn add_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/subscriber_add", &with_channel(channel, &json!({ "subscribers": uids }))).await
    }

    /// Removes members: from the answer on they receive and send nothing there.
    ///
    /// # Errors
    /// As for [`add_members`](Api::add_members).
    pub async fn remove_members(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/subscriber_remove", &with_channel(channel, &json!({ "subscribers": uids }))).await
    }

    /// Puts these in the place of the allow list of a channel, or of a person: see [`ChannelFlags::allow_list_only`].
    ///
    /// # Errors
    /// The call failed.
    pub async fn set_allow_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        let route = if uids.is_empty() { "/channel/whitelist_remove_all" } else { "/channel/whitelist_set" };
        self.post_expect_ok(route, &with_channel(channel, &json!({ "uids": uids }))).await
    }

    /// Forbids users to write to a channel or a person.
    ///
    /// # Errors
    /// There is nobody in the list, or the call failed.
    pub async fn add_to_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/blacklist_add", &with_channel(channel, &json!({ "uids": uids }))).await
    }

    /// Takes back what [`deny`](Api::deny) said.
    ///
    /// # Errors
    /// As for [`deny`](Api::deny).
    pub async fn remove_from_deny_list(&self, channel: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.post_expect_ok("/channel/blacklist_remove", &with_channel(channel, &json!({ "uids": uids }))).await
    }
}

/// Messages and conversations.
impl Api {
    /// Sends a message in the name of `from`, whatever that user may do; an empty text stands for the system. The answer
    /// comes when the message is stored. After a failure the same draft may be sent again: it is stored once.
    ///
    /// # Errors
    /// The channel is banned or disbanded ([`ApiError::Refused`]), or the call failed.
    pub async fn send(&self, from: &str, draft: &Draft) -> Result<Receipt, ApiError> {
        self.send_with(from, draft, SendOptions::default()).await
    }

    /// The same by the rights of `from`, or for some of a group only.
    ///
    /// # Errors
    /// As for [`send`](Api::send); with `check` also whatever a client of `from` would be refused for.
    pub async fn send_with(&self, from: &str, draft: &Draft, options: SendOptions<'_>) -> Result<Receipt, ApiError> {
        let bit = |set: bool| u8::from(set);
        let body = json!({
            "header": {
                "red_dot": bit(draft.flags.red_dot()),
                "no_persist": bit(draft.flags.no_persist()),
                "sync_once": bit(draft.flags.sync_once()),
            },
            "from_uid": from,
            "check": options.check,
            "subscribers": options.audience,
            "client_msg_no": draft.client_msg_no,
            "payload": STANDARD.encode(&draft.payload),
        });
        let response: Value = self.post_json("/message/send", &with_channel(&draft.to, &body)).await?;
        // Some servers answer flat, some within `data`, ours in both ways.
        let data = if response["data"].is_object() { &response["data"] } else { &response };
        let sent: SendResultJson =
            serde::Deserialize::deserialize(data).map_err(|_| ApiError::Malformed("no message_id"))?;
        match ReasonCode(sent.reason) {
            ReasonCode::SUCCESS => Ok(Receipt {
                message_id: sent.message_id,
                message_seq: sent.message_seq,
                client_msg_no: draft.client_msg_no.clone(),
            }),
            reason => Err(ApiError::Refused(reason)),
        }
    }

    /// At most `limit` messages of a conversation of `reader`. Whether that user may read them is for the caller to
    /// decide: the server does not ask.
    ///
    /// # Errors
    /// The call failed.
    pub async fn history(
        &self,
        reader: &str,
        channel: &Channel,
        range: HistoryRange,
        limit: u32,
    ) -> Result<Page, ApiError> {
        let (start, pull_mode) = match range {
            HistoryRange::Newest => (0, 0),
            HistoryRange::From(seq) => (seq.max(1), 1),
            HistoryRange::UpTo(0) => return Ok(Page::default()),
            HistoryRange::UpTo(seq) => (seq, 0),
        };
        let body = json!({
            "login_uid": reader, "start_message_seq": start, "end_message_seq": 0, "pull_mode": pull_mode, "limit": limit,
        });
        let page: PageJson = self.post_json("/channel/messagesync", &with_channel(channel, &body)).await?;
        let messages = page.messages.into_iter().map(|row| row.into_message(channel)).collect();
        Ok(Page { messages, more: page.more == 1 })
    }

    /// The conversations of a user, the latest first, each with its newest `messages`.
    ///
    /// # Errors
    /// The call failed.
    pub async fn conversations(&self, uid: &str, message_count: u32) -> Result<Vec<Conversation>, ApiError> {
        // Without any message the server would list nothing.
        let body = json!({ "uid": uid, "msg_count": message_count.max(1) });
        let rows: Vec<ConversationJson> = self.post_json("/conversation/sync", &body).await?;
        Ok(rows.into_iter().map(Conversation::from).collect())
    }

    /// Says that a user has read a conversation to its end.
    ///
    /// # Errors
    /// The call failed.
    pub async fn clear_unread(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/conversations/clearUnread", &with_channel(channel, &json!({ "uid": uid }))).await
    }

    /// Takes a conversation off a user's list, until the next message in it.
    ///
    /// # Errors
    /// The call failed.
    pub async fn delete_conversation(&self, uid: &str, channel: &Channel) -> Result<(), ApiError> {
        self.post_expect_ok("/conversations/delete", &with_channel(channel, &json!({ "uid": uid }))).await
    }
}

/// `body` with the members that name the channel.
fn with_channel(channel: &Channel, body: &Value) -> Value {
    let mut body = body.clone();
    body["channel_id"] = json!(channel.id);
    body["channel_type"] = json!(channel.kind);
    body
}
