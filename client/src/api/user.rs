//! A client for the client API (`docs/guide/client-api.md`), which an app calls with its user's own token.

use wukong_types::conversations::list::{ListConversationsRequest, RetryConversationsRequest};
use wukong_types::conversations::settings::{
    ConversationSettingsResponse, SetConversationSettingsRequest, SyncConversationSettingsRequest,
};
use wukong_types::conversations::{DeleteConversationRequest, SetUnreadRequest};
use wukong_types::input::{Base64, List, MessageIdParam, to_json};
use wukong_types::messages::search::SearchFilter;
use wukong_types::messages::updates::{MessageTarget, MessageUpdatesRequest, UpdateMessageRequest};
use wukong_types::notifications::{
    Mention, MentionsRequest, NotificationConfig, NotificationConfigRequest, RegisterDeviceRequest,
    UnregisterDeviceRequest,
};
use wukong_types::operation::Operation;
use wukong_types::pins::{MessagePin, PinMessageRequest, PinsRequest};
use wukong_types::reactions::{ReactRequest, ReactionsRequest, ReactionsResponse};
use wukong_types::receipts::{MarkReadRequest, ReceiptsRequest};
use wukong_types::users::RenewSessionRequest;
use wukong_types::{Status, messages, op};

use super::calls::{conversation, history_request};
use super::{
    Api, ApiError, Changes, ConversationPage, Edit, HistoryRange, Page, Readers, SettingsChange, decode, expect_ok,
};
use crate::message::{Channel, Message};
use crate::session::Login;

/// One user's history, conversations, edits and receipts. Clones are cheap and share a connection pool.
///
/// ```no_run
/// # async fn example() -> Result<(), wukong_client::ApiError> {
/// use wukong_client::{Channel, Edit, HistoryRange, Login, UserApi};
///
/// let api = UserApi::new("127.0.0.1:5400", &Login::new("alice"));
/// let page = api.history(&Channel::person("bob"), HistoryRange::Newest, 1).await?;
/// api.edit(&Edit::text(&page.messages[0], "see you at eight")).await?;
/// # Ok(())
/// # }
/// ```
///
/// If a method fails, [`ApiError::code`] names the cause. Every method is safe to retry with the same arguments.
#[derive(Clone, Debug)]
pub struct UserApi(pub(super) Api);

impl UserApi {
    /// Creates a client for the client API at `addr`, which has the form that [`Api::new`] accepts. The token of
    /// `login` is a stored token or a JWT. Create a new client when the token changes.
    #[must_use]
    pub fn new(addr: &str, login: &Login) -> UserApi {
        UserApi(Api { login: Some(login.clone()), ..Api::new(addr) })
    }

    /// Calls any [declared operation](crate::types::op) that users may call.
    pub async fn call<O: Operation>(&self, request: &O::Request) -> Result<O::Response, ApiError> {
        Ok(self.call_with_epoch::<O>(request).await?.0)
    }

    /// Like [`Self::call`], but also returns the content epoch of the response.
    async fn call_with_epoch<O: Operation>(&self, request: &O::Request) -> Result<(O::Response, u64), ApiError> {
        const { assert!(O::DECLARATION.access.user_cost().is_some(), "users may not call this operation") };
        self.0.post_with_epoch(O::PATH, &to_json(request)).await
    }

    /// Calls an operation whose response has only a status.
    pub(super) async fn call_ok<O: Operation<Response = Status>>(&self, request: &O::Request) -> Result<(), ApiError> {
        expect_ok(self.call::<O>(request).await?)
    }

    /// Gives this client's JWT to the open connection that has `previous_token`, so that the server does not close it
    /// when that token expires. Also call [`Client::set_token`](crate::Client::set_token).
    ///
    /// `device_id` is [`Client::device_id`](crate::Client::device_id). Returns `false` unless exactly one connection
    /// matches.
    pub async fn renew_session(&self, device_id: &str, previous_token: &str) -> Result<bool, ApiError> {
        let token = self.0.login.as_ref().map_or("", |login| login.token.as_str());
        let body = RenewSessionRequest {
            token: token.into(),
            previous_token: previous_token.into(),
            device_id: device_id.into(),
        };
        Ok(self.call::<op::RenewSession>(&body).await?.renewed)
    }

    /// Returns one page of the user's conversations. `cursor` is empty for the first page.
    pub async fn conversations(&self, cursor: &str) -> Result<ConversationPage, ApiError> {
        let body = ListConversationsRequest { cursor: cursor.into(), ..Default::default() };
        let (page, epoch) = self.call_with_epoch::<op::ListConversations>(&body).await?;
        decode::conversation_page(page, epoch)
    }

    /// Returns the conversations of 1 to 200 channels, such as [`ConversationPage::unresolved`].
    pub async fn conversations_of(&self, channels: &[Channel]) -> Result<ConversationPage, ApiError> {
        let body = RetryConversationsRequest { channels: List::new(&Vec::from_iter(channels)) };
        let (page, epoch) = self.call_with_epoch::<op::RetryConversations>(&body).await?;
        decode::conversation_page(page, epoch)
    }

    /// Moves a conversation to the start of [`conversations`](UserApi::conversations).
    pub async fn activate_conversation(&self, channel: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::ActivateConversation>(&conversation(channel)).await
    }

    /// Removes a conversation from the user's list. It reappears with the next message in the channel.
    pub async fn delete_conversation(&self, channel: &Channel) -> Result<(), ApiError> {
        let body = DeleteConversationRequest { channel: channel.into(), deleted_to_msg_seq: None };
        self.call_ok::<op::DeleteConversation>(&body).await
    }

    /// Mutes, pins or otherwise changes a conversation on all devices of the user.
    pub async fn set_conversation_settings(&self, channel: &Channel, change: SettingsChange) -> Result<(), ApiError> {
        let SettingsChange { notify, mute_until, pinned } = change;
        let body = SetConversationSettingsRequest { channel: channel.into(), notify, mute_until, pinned };
        self.call_ok::<op::SetConversationSettings>(&body).await
    }

    /// Returns one page of the conversation settings that have changed since `cursor`. Start with an empty one, and
    /// continue with `next_cursor`.
    pub async fn conversation_settings(&self, cursor: &str) -> Result<ConversationSettingsResponse, ApiError> {
        let body = SyncConversationSettingsRequest { cursor: cursor.into(), ..Default::default() };
        self.call::<op::SyncConversationSettings>(&body).await
    }

    /// Returns the platforms on which the server sends push notifications.
    pub async fn notification_config(&self) -> Result<NotificationConfig, ApiError> {
        self.call::<op::GetNotificationConfig>(&NotificationConfigRequest {}).await
    }

    /// Registers a device for push notifications. Call it after each login.
    pub async fn register_device(&self, device: &RegisterDeviceRequest) -> Result<(), ApiError> {
        self.call_ok::<op::RegisterDevice>(device).await
    }

    /// Stops the push notifications of a device.
    pub async fn unregister_device(&self, device_id: &str) -> Result<(), ApiError> {
        let body = UnregisterDeviceRequest { device_id: device_id.into() };
        self.call_ok::<op::UnregisterDevice>(&body).await
    }

    /// Returns the conversations whose newest mention of the user is unread.
    pub async fn mentions(&self) -> Result<Vec<Mention>, ApiError> {
        Ok(self.call::<op::ListMentions>(&MentionsRequest {}).await?.mentions)
    }

    /// Marks the messages up to `seq` as read. The read position never moves back.
    pub async fn mark_read(&self, channel: &Channel, seq: u64) -> Result<(), ApiError> {
        let body = MarkReadRequest { channel: channel.into(), message_seq: seq };
        self.call_ok::<op::MarkRead>(&body).await
    }

    /// Marks all messages of a conversation as read.
    pub async fn clear_unread(&self, channel: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::ClearUnread>(&conversation(channel)).await
    }

    /// Marks the newest `count` messages as unread. Other users still see them as read.
    pub async fn set_unread(&self, channel: &Channel, count: u32) -> Result<(), ApiError> {
        let body = SetUnreadRequest { channel: channel.into(), unread: count.into(), readed_to_msg_seq: None };
        self.call_ok::<op::SetUnread>(&body).await
    }

    /// Returns one page of the users who have read the message `seq`. With `seq` 0, returns the read positions of all
    /// other users. `cursor` is empty for the first page.
    pub async fn readers(&self, channel: &Channel, seq: u64, cursor: &str) -> Result<Readers, ApiError> {
        let body =
            ReceiptsRequest { channel: channel.into(), message_seq: seq, cursor: cursor.into(), ..Default::default() };
        self.call::<op::ListReceipts>(&body).await
    }

    /// Sets the user's reaction to a message. An empty `emoji` clears it.
    pub async fn react(&self, channel: &Channel, message_id: i64, emoji: &str) -> Result<(), ApiError> {
        let id = MessageIdParam::new(message_id);
        let body = ReactRequest { channel: channel.into(), id, emoji: emoji.into() };
        self.call_ok::<op::React>(&body).await
    }

    /// Returns one page of the reactions that have changed since `cursor`. An empty one only returns the first cursors.
    pub async fn reactions(&self, channel: &Channel, cursor: &str) -> Result<ReactionsResponse, ApiError> {
        let body = ReactionsRequest { channel: channel.into(), cursor: cursor.into(), ..Default::default() };
        self.call::<op::SyncReactions>(&body).await
    }

    /// Pins or unpins a message for all users of the channel.
    pub async fn set_message_pinned(&self, channel: &Channel, message_id: i64, pinned: bool) -> Result<(), ApiError> {
        let id = MessageIdParam::new(message_id);
        let body = PinMessageRequest { channel: channel.into(), id, pinned: Some(pinned) };
        self.call_ok::<op::PinMessage>(&body).await
    }

    /// Returns the pinned messages of the channel, oldest pin first.
    pub async fn pinned_messages(&self, channel: &Channel) -> Result<Vec<MessagePin>, ApiError> {
        Ok(self.call::<op::ReadPins>(&PinsRequest { channel: channel.into() }).await?.pins)
    }

    /// Returns up to `limit` messages of a channel, and at most 200.
    pub async fn history(&self, channel: &Channel, range: HistoryRange, limit: u32) -> Result<Page, ApiError> {
        let Some(body) = history_request(channel, range, limit) else { return Ok(Page::default()) };
        let (page, epoch) = self.call_with_epoch::<op::SyncMessages>(&body).await?;
        decode::page(page, channel, epoch)
    }

    /// Returns the edits, recalls and deletions since `cursor`. To miss no change, get the first cursor by passing an
    /// empty one before you read the history.
    pub async fn changes(&self, channel: &Channel, cursor: &str) -> Result<Changes, ApiError> {
        let body =
            MessageUpdatesRequest { channel: channel.into(), update_cursor: cursor.into(), ..Default::default() };
        let (changes, epoch) = self.call_with_epoch::<op::SyncMessageUpdates>(&body).await?;
        decode::changes(changes, channel, epoch)
    }

    /// Replaces the content of one of the user's messages, and returns its new version.
    ///
    /// # Errors
    ///
    /// Fails with the code `version_conflict` if the message has changed since it was read, `edit_not_allowed` if
    /// another user has sent it, and `edit_window_expired` if it is too old.
    pub async fn edit(&self, edit: &Edit) -> Result<u64, ApiError> {
        let body = UpdateMessageRequest {
            target: target(&edit.channel, edit.message_id),
            expected_version: edit.expected_version.to_string().as_str().into(),
            expected_content_epoch: edit.expected_content_epoch.to_string().as_str().into(),
            request_id: edit.request_id.as_str().into(),
            payload: Base64(edit.payload.to_vec()),
        };
        let response = self.call::<op::UpdateMessage>(&body).await?;
        decode::decimal(&response.data.revision.version)
    }

    /// Permanently replaces the content of one of the user's messages with a notice, and returns its final version.
    pub async fn recall(&self, channel: &Channel, message_id: i64) -> Result<u64, ApiError> {
        let response = self.call::<op::RecallMessage>(&target(channel, message_id)).await?;
        decode::decimal(&response.data.revision.version)
    }

    /// Returns up to 20 messages that contain `text`, newest first. `page` starts at 1. Without `channel`, searches all
    /// of the user's conversations.
    pub async fn search(&self, text: &str, channel: Option<&Channel>, page: u32) -> Result<Vec<Message>, ApiError> {
        let Channel { id: channel_id, kind: channel_type } = channel.cloned().unwrap_or_default();
        let body =
            SearchFilter { channel_id, channel_type, keyword: text.into(), page: page.into(), ..Default::default() };
        // The declared `SearchHit` flattens its message, and serde cannot read a streamed message through that.
        let (hits, epoch): (Vec<messages::Message<'static>>, _) =
            self.0.post_with_epoch(op::SearchMessagesByKeyword::PATH, &to_json(&body)).await?;
        hits.into_iter().map(|hit| decode::search_hit(hit, epoch)).collect()
    }
}

fn target(channel: &Channel, message_id: i64) -> MessageTarget {
    MessageTarget { channel: channel.into(), id: MessageIdParam::new(message_id) }
}
