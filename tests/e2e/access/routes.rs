//! The routes of the access matrix, and their requests.

use super::channel_body;
use serde_json::{Value, json};
use wukong_tests::support::{Api, HttpResponse};

/// The routes that take a uid, but that read and delete no messages on that user's behalf. They manage the user or the
/// user's connections, or they are tools for operators.
pub const UNRELATED_ROUTES: [&str; 25] = [
    "POST /conversations/mentions",
    "POST /notifications/register",
    "POST /notifications/unregister",
    "POST /conversations/read/sync",
    "POST /conversation/unread",
    "POST /message/syncack",
    "POST /file/upload",
    "POST /user/report",
    "POST /conversations/settings/sync",
    "POST /user/erase",
    "GET /user/devices",
    "GET /user/membership",
    "POST /user/token",
    "POST /user/device_quit",
    "GET /user/send_ban",
    "POST /user/send_ban",
    "GET /route",
    "GET /timeline",
    "GET /connz",
    "POST /conn/kick",
    "POST /conn/remove",
    "GET /plugin/bind",
    "POST /plugin/bind",
    "POST /plugin/unbind",
    "POST /user/update_plugin_no",
];

/// The routes whose matrix is in `tests/e2e/client_api/groups.rs`. They read no messages.
pub const GROUP_ROUTES: [&str; 26] = [
    "POST /profile/get",
    "POST /profile/set",
    "POST /group/create",
    "POST /group/add",
    "POST /group/remove",
    "POST /group/leave",
    "POST /group/role",
    "POST /group/disband",
    "POST /group/members",
    "POST /group/list",
    "POST /group/invitations",
    "POST /group/accept",
    "POST /group/decline",
    "POST /group/uninvite",
    "POST /group/link/create",
    "POST /group/link/revoke",
    "POST /group/preview",
    "POST /group/join",
    "POST /group/mute",
    "POST /group/ban",
    "POST /group/unban",
    "POST /group/moderation",
    "POST /user/block",
    "POST /user/unblock",
    "POST /user/blocked",
    "POST /user/online",
];

/// The routes that `tests/e2e/client_api/directory.rs` tests. They concern no channel.
pub const DIRECTORY_ROUTES: [&str; 2] = ["POST /directory/search", "POST /user/privacy"];

/// The routes that `tests/e2e/client_api/account.rs` tests. An export reads like `/channel/messagesync`.
pub const ACCOUNT_ROUTES: [&str; 4] =
    ["POST /account/devices", "POST /account/devices/end", "POST /account/export", "POST /account/delete"];

/// The effect of a request, which determines its expected result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Changes the user's cursors.
    MovesCursor,
    /// Changes the user's settings of the conversation.
    ChangesSettings,
    /// Reads the ordinary and the restricted message of the named channel.
    ReadsAll,
    /// Looks up the ordinary message.
    ReadsOrdinary,
    /// Looks up the restricted message.
    ReadsRestricted,
    /// Reads the last visible message.
    ReadsLast,
    /// Reads the last seq.
    ReadsLastSeq,
    /// Reads the stream text of the ordinary message.
    ReadsStream,
    /// Reads the command channel of the named channel.
    ReadsCommandChannel,
    /// Reads the messages of all of the user's conversations.
    ListsMessages,
    /// Reads the last visible message of each conversation, or only of the named one if the value is `true`.
    ListsPreviews(bool),
    /// Reads the receipts of the named channel.
    ReadsReceipts,
    /// Lists the channels of the user's conversations.
    ListsChannels,
    /// Reads the user's pending commands.
    ListsCommands,
    /// Searches for the message with this label.
    Searches(&'static str),
    /// Counts the messages that a deletion would remove.
    Deletes,
    /// Reads or changes the channel's retention rule, or counts what an erasure would remove.
    Administers,
    /// Reads the update feed, or tries to change a message that does not exist.
    Updates,
}

/// One request of the matrix.
pub struct Route {
    /// The method and the path.
    pub path: &'static str,
    /// The name of the field that holds the user.
    user_field: &'static str,
    /// The effect of the request.
    pub effect: Effect,
    /// The other fields, as JSON.
    fields: &'static str,
}

const fn route(path: &'static str, user_field: &'static str, effect: Effect, fields: &'static str) -> Route {
    Route { path, user_field, effect, fields }
}

/// The requests in the order in which they run. The cursor changes come first, so that the later requests show whether
/// they gave access to anyone. `/conversations/delete` hides messages, so it comes last.
pub const ROUTES: [Route; 41] = [
    route("POST /conversations/clearUnread", "uid", Effect::MovesCursor, "{}"),
    route("POST /conversations/read", "uid", Effect::MovesCursor, r#"{"message_seq":1}"#),
    route("POST /conversations/activate", "uid", Effect::MovesCursor, "{}"),
    route("POST /conversations/settings", "uid", Effect::ChangesSettings, r#"{"pinned":true}"#),
    route("POST /conversations/setUnread", "uid", Effect::MovesCursor, r#"{"unread":5}"#),
    route("POST /channel/messagesync", "login_uid", Effect::ReadsAll, "{}"),
    route("POST /channel/messagesync", "login_uid", Effect::ReadsCommandChannel, "{}"),
    route("POST /channel/messagesyncbatch", "login_uid", Effect::ReadsAll, "{}"),
    route("POST /messages", "login_uid", Effect::ReadsAll, r#"{"message_seqs":[1,2]}"#),
    route("POST /messages", "login_uid", Effect::ReadsCommandChannel, r#"{"client_msg_nos":["command"]}"#),
    route("POST /message", "login_uid", Effect::ReadsOrdinary, r#"{"client_msg_no":"ordinary"}"#),
    route("GET /message/byclientmsgno", "login_uid", Effect::ReadsRestricted, r#"{"client_msg_no":"restricted"}"#),
    route("GET /channel/last_message", "login_uid", Effect::ReadsLast, "{}"),
    route("GET /channel/max_message_seq", "login_uid", Effect::ReadsLastSeq, "{}"),
    route("POST /message/eventsync", "login_uid", Effect::ReadsStream, r#"{"client_msg_no":"ordinary"}"#),
    route("POST /conversation/syncByChannels", "uid", Effect::ReadsAll, "{}"),
    route("POST /conversation/sync", "uid", Effect::ListsMessages, r#"{"msg_count":5}"#),
    route("POST /conversation/list", "uid", Effect::ListsPreviews(false), "{}"),
    route("POST /conversation/retry", "uid", Effect::ListsPreviews(true), "{}"),
    route("POST /channel/receipts", "login_uid", Effect::ReadsReceipts, "{}"),
    route("POST /conversation/channels", "uid", Effect::ListsChannels, "{}"),
    route("GET /user/channels", "uid", Effect::ListsChannels, "{}"),
    route("POST /message/sync", "uid", Effect::ListsCommands, "{}"),
    route("POST /message/search", "uid", Effect::Searches("restricted"), "{}"),
    route("POST /plugins/wk.plugin.search/usersearch", "uid", Effect::Searches("ordinary"), r#"{"channel_id":""}"#),
    route("POST /channel/messageupdates", "login_uid", Effect::Updates, "{}"),
    route("POST /channel/reactions", "login_uid", Effect::Updates, "{}"),
    route("POST /message/react", "login_uid", Effect::Updates, r#"{"message_id":1,"emoji":"a"}"#),
    route("POST /channel/pins", "login_uid", Effect::Updates, "{}"),
    route("POST /message/pin", "login_uid", Effect::Updates, r#"{"message_id":1}"#),
    route("POST /message/report", "login_uid", Effect::Updates, r#"{"message_id":1}"#),
    route("POST /message/recall", "login_uid", Effect::Updates, r#"{"message_id":1}"#),
    route(
        "POST /message/update",
        "login_uid",
        Effect::Updates,
        r#"{"message_id":1,"expected_version":"0","expected_content_epoch":"0","request_id":"r","payload":"eA=="}"#,
    ),
    route("POST /message/delete", "login_uid", Effect::Deletes, r#"{"to_seq":2,"dry_run":true}"#),
    route("POST /channel/erase", "login_uid", Effect::Administers, r#"{"dry_run":true}"#),
    route("GET /retention", "login_uid", Effect::Administers, "{}"),
    route("POST /retention", "login_uid", Effect::Administers, r#"{"max_count":1000}"#),
    route("POST /retention/remove", "login_uid", Effect::Administers, "{}"),
    route("POST /message/cmd/bind", "uid", Effect::MovesCursor, "{}"),
    route("POST /message/cmd/unbind", "uid", Effect::MovesCursor, "{}"),
    route("POST /conversations/delete", "uid", Effect::MovesCursor, "{}"),
];

impl Route {
    /// Returns whether the request names a channel, as opposed to covering all of the user's channels.
    pub fn names_channel(&self) -> bool {
        use Effect::{ListsChannels, ListsCommands, ListsMessages, ListsPreviews, Searches};
        !matches!(
            self.effect,
            ListsMessages | ListsPreviews(false) | ListsChannels | ListsCommands | Searches("ordinary")
        )
    }

    /// Returns whether the route accepts `uid` at all. Only routes with `login_uid` can act as the backend, and some of
    /// them require the field.
    pub fn accepts(&self, uid: &str, channel_type: u8) -> bool {
        let requires_field = self.path.contains("messagesync")
            || self.path.contains("messageupdates")
            || self.path.contains("/react")
            || (channel_type == 1
                && ["POST /messages", "POST /message", "GET /channel/last_message"].contains(&self.path));
        match uid {
            "" | "____system" if self.path == "POST /message/report" => false,
            "" => self.user_field == "login_uid" && !requires_field,
            "____system" => self.user_field == "login_uid",
            _ => true,
        }
    }

    /// Makes the request for `uid`. `keyword` is the search text, or empty if the request is not a search.
    pub fn call(&self, api: &Api, uid: &str, (id, kind): (&str, u8), keyword: &str) -> HttpResponse {
        let id = if self.effect == Effect::ReadsCommandChannel { format!("{id}____cmd") } else { id.to_owned() };
        let mut body = channel_body(&id, kind, serde_json::from_str(self.fields).expect("invalid JSON"));
        let (method, path) = self.path.split_once(' ').expect("expected a method and a path");
        match path {
            "/channel/messagesyncbatch" => body = json!({"items": [body]}),
            "/conversation/syncByChannels" | "/conversation/retry" => body = json!({"channels": [body]}),
            _ if !keyword.is_empty() => body["keyword"] = json!(keyword),
            _ => {}
        }
        body[self.user_field] = json!(uid);
        if method == "POST" {
            return api.post(path, &body);
        }
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), |text| text.replace('|', "%7C"));
        let fields = body.as_object().expect("expected an object").iter();
        api.get(&format!(
            "{path}?{}",
            fields.map(|(name, v)| format!("{name}={}", text(v))).collect::<Vec<_>>().join("&")
        ))
    }
}
