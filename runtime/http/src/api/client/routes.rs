//! The routes of the client API, and the rules for their request bodies.
//!
//! Only the listed fields reach a handler. A field that a handler gains later is therefore not available to users
//! until it is listed here.

use super::ClientFeature::{self, Blocking, Groups, Online, Profiles};
use super::error;
use super::limits::{PAGE_SIZE_MAX, REACTIONS_IN_ERROR_MAX, RECENT_MESSAGES_MAX, SEARCH_PAGE_SIZE_MAX};
use crate::api::input::{AnyJson, Body};
use crate::api::route::Route;
use crate::api::routes::{call_shard, client_routes, select, users::sessions};
use crate::api::{Api, HttpError};
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::collections::BTreeMap;
use wukong_api::api::{ProfilePatch, ReadChannel};
use wukong_api::error::{ErrorCode, IdError, Refusal};
use wukong_api::ids::channel::CMD_SUFFIX;
use wukong_api::ids::{access, channel_type, kind};

/// A `POST` route of the HTTP API that users may call.
pub(super) struct ClientRoute {
    pub path: &'static str,
    /// The field from which the handler reads the user.
    user_field: &'static str,
    /// The fields that the user may set to any value, separated by spaces.
    fields: &'static str,
    /// The integer fields that the user may set, each with the maximum to which a larger value is reduced.
    pub counts: &'static [(&'static str, u64)],
    /// The feature that must be enabled, if any.
    feature: Option<ClientFeature>,
}

/// The number of users and groups that a request names. Each needs work in its own slot.
#[derive(Clone, Copy)]
pub(super) struct ListLength(pub usize);

const fn route(path: &'static str, user_field: &'static str, fields: &'static str) -> ClientRoute {
    ClientRoute { path, user_field, fields, counts: &[], feature: None }
}

const PAGED: &[(&str, u64)] = &[("limit", PAGE_SIZE_MAX)];

/// All routes. Each needs a row in `tests/e2e/client_api/matrix.rs`.
pub(super) const ROUTES: &[ClientRoute] = &[
    route("/conversation/list", "uid", "cursor").with_counts(PAGED),
    route("/conversation/retry", "uid", "channels"),
    route("/conversation/sync", "uid", "version last_msg_seqs only_unread exclude_channel_types page page_id")
        .with_counts(&[("msg_count", RECENT_MESSAGES_MAX), ("page_size", PAGE_SIZE_MAX)]),
    route("/conversation/unread", "uid", "include_muted"),
    route("/conversations/read", "uid", "channel_id channel_type message_seq"),
    route("/conversations/clearUnread", "uid", "channel_id channel_type"),
    route("/conversations/setUnread", "uid", "channel_id channel_type unread readed_to_msg_seq"),
    route("/conversations/delete", "uid", "channel_id channel_type deleted_to_msg_seq"),
    route("/conversations/activate", "uid", "channel_id channel_type"),
    route("/conversations/settings", "uid", "channel_id channel_type notify mute_until pinned"),
    route("/conversations/settings/sync", "uid", "cursor").with_counts(PAGED),
    route("/conversations/mentions", "uid", ""),
    route("/notifications/config", "uid", ""),
    route("/notifications/register", "uid", "device_id platform endpoint keys token preview"),
    route("/notifications/unregister", "uid", "device_id"),
    route(
        "/channel/messagesync",
        "login_uid",
        "channel_id channel_type start_message_seq end_message_seq pull_mode event_summary_mode no_placeholders",
    )
    .with_counts(PAGED),
    route("/channel/messageupdates", "login_uid", "channel_id channel_type update_cursor include_streams")
        .with_counts(PAGED),
    route("/channel/receipts", "login_uid", "channel_id channel_type message_seq cursor").with_counts(PAGED),
    route(
        "/message/update",
        "login_uid",
        "channel_id channel_type message_id message_idstr expected_version expected_content_epoch request_id payload",
    ),
    route("/message/react", "login_uid", "channel_id channel_type message_id message_idstr emoji"),
    route("/channel/reactions", "login_uid", "channel_id channel_type cursor").with_counts(PAGED),
    route("/file/upload", "login_uid", "channel_id channel_type avatar size content_type name"),
    route("/message/recall", "login_uid", "channel_id channel_type message_id message_idstr"),
    route(
        "/message/search",
        "uid",
        "channel_id channel_type keyword payload payload_types content_type from_uid topic start_time end_time page",
    )
    .with_counts(&[("limit", SEARCH_PAGE_SIZE_MAX)]),
    route("/profile/get", "login_uid", "channels").needs(Profiles),
    route("/profile/set", "login_uid", "channel_id channel_type name avatar extra post history").needs(Profiles),
    route("/group/create", "login_uid", "request_id uids name avatar extra post history").needs(Groups),
    route("/group/add", "login_uid", "channel_id channel_type uids").needs(Groups),
    route("/group/remove", "login_uid", "channel_id channel_type uids").needs(Groups),
    route("/group/leave", "login_uid", "channel_id channel_type").needs(Groups),
    route("/group/role", "login_uid", "channel_id channel_type member_uid role").needs(Groups),
    route("/group/disband", "login_uid", "channel_id channel_type").needs(Groups),
    route("/group/members", "login_uid", "channel_id channel_type cursor limit").needs(Groups),
    route("/group/list", "login_uid", "cursor limit").needs(Groups),
    route("/user/block", "login_uid", "uids").needs(Blocking),
    route("/user/unblock", "login_uid", "uids").needs(Blocking),
    route("/user/blocked", "login_uid", "").needs(Blocking),
    route("/user/online", "login_uid", "uids").needs(Online),
    route("/message/sync", "uid", "device_id").with_counts(PAGED),
    route("/message/syncack", "uid", "device_id last_message_seq"),
    route("/route", "uid", ""),
    route("/session/renew", "uid", "token previous_token device_id"),
];

/// Returns the routes of the HTTP API that implement [`ROUTES`].
pub(super) fn handlers() -> impl Iterator<Item = Route> {
    // The backend's `/route` also returns internal addresses.
    let shared = select(true, false).into_iter().filter(|route| route.path != "/route");
    shared.chain(sessions::routes()).chain(client_routes()).filter(|route| ClientRoute::find(&route.path).is_some())
}

/// The fields of a body that are not `null`: the JSON text of each value, by its name in lowercase.
struct Fields(BTreeMap<String, String>);

impl Fields {
    async fn parse(body: Bytes) -> Result<Self, HttpError> {
        let Body(fields) = Body::<BTreeMap<String, AnyJson>>::from_request(Request::new(body.into()), &()).await?;
        let fields = fields.into_iter().filter(|(_, value)| !value.0.is_empty());
        Ok(Self(fields.map(|(name, value)| (name.to_ascii_lowercase(), value.0)).collect()))
    }

    /// Returns the value of a field, or its zero value if it is missing. `expected` describes `T` for the error.
    fn get<T: DeserializeOwned + Default>(&self, name: &str, expected: &str) -> Result<T, HttpError> {
        let Some(text) = self.0.get(name) else { return Ok(T::default()) };
        serde_json::from_str(text).map_err(|_| HttpError::new(format!("{name} must be {expected}, not {text:.40}")))
    }

    fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.0.insert(name.to_owned(), value.into().to_string());
    }

    /// Replaces the name and the avatar with those in the `claims` of a JWT. The user cannot correct a claim, so an
    /// invalid name is repaired and an invalid URL is ignored.
    fn take_profile_from(&mut self, claims: &Value) {
        let name = claims["name"].as_str().map(|name| name.replace(char::is_control, " "));
        let name = name.as_deref().and_then(|name| name.get(..name.floor_char_boundary(ProfilePatch::NAME_MAX)));
        let avatar = claims["picture"]
            .as_str()
            .filter(|url| url.len() <= ProfilePatch::TEXT_MAX && ProfilePatch::is_avatar_url(url));
        for (field, claim) in [("name", name), ("avatar", avatar)] {
            self.0.remove(field);
            if let Some(text) = claim {
                self.set(field, text);
            }
        }
    }

    fn into_json(self) -> String {
        let fields: Vec<_> = self.0.into_iter().map(|(name, text)| format!("{}:{text}", Value::from(name))).collect();
        format!("{{{}}}", fields.join(","))
    }
}

impl ClientRoute {
    const fn with_counts(self, counts: &'static [(&'static str, u64)]) -> Self {
        Self { counts, ..self }
    }

    const fn needs(self, feature: ClientFeature) -> Self {
        Self { feature: Some(feature), ..self }
    }

    /// Returns the route with exactly this path.
    pub fn find(path: &str) -> Option<&'static Self> {
        ROUTES.iter().find(|route| route.path == path)
    }

    /// Returns `true` if the work of the route grows with the number of the user's conversations.
    pub fn scans_conversations(&self) -> bool {
        self.path.starts_with("/conversation/")
            || matches!(self.path, "/message/search" | "/message/sync" | "/group/list" | "/conversations/mentions")
    }

    /// Returns the names of all fields that the user may set.
    pub fn field_names(&self) -> impl Iterator<Item = &'static str> {
        self.fields.split_whitespace().chain(self.counts.iter().map(|(name, _)| *name))
    }

    /// Returns `true` if the user may set the field `name`.
    pub fn allows(&self, name: &str) -> bool {
        self.field_names().any(|allowed| allowed == name)
    }

    /// Builds the handler's request from the `body` that the user `uid` has sent. With `claims`, the user's own name
    /// and avatar come from there.
    ///
    /// # Errors
    /// Fails if the body is invalid, or if it names another user or a channel that is closed to users.
    pub async fn authorize(
        &self,
        api: &Api,
        uid: &str,
        body: Bytes,
        claims: Option<Value>,
    ) -> Result<Request, HttpError> {
        if let Some(feature) = self.feature.filter(|feature| !api.client_features.contains(feature)) {
            let msg = format!("{} is disabled; add {} to the setting clientApi.features", self.path, feature.name());
            return Err(error(StatusCode::FORBIDDEN, "feature_disabled", &msg));
        }
        let mut fields = Fields::parse(body).await?;
        // Ignoring the field would be safe too, but the request would then act as another user than the app intends.
        for name in ["uid", "login_uid"] {
            let claimed: String = fields.get(name, "a string")?;
            if !claimed.is_empty() && claimed != uid {
                let msg = format!("{name} is \"{claimed:.64}\", but the token belongs to \"{uid}\"; omit the field");
                return Err(error(StatusCode::FORBIDDEN, "uid_mismatch", &msg));
            }
        }
        fields.0.retain(|name, _| self.allows(name));
        let emoji: String = fields.get("emoji", "a string")?;
        if !emoji.is_empty() && !api.allowed_reactions.contains(&emoji) {
            return Err(reaction_not_allowed(&emoji, &api.allowed_reactions));
        }
        for &(name, max) in self.counts {
            let count: u64 = fields.get(name, "a non-negative integer")?;
            fields.set(name, count.min(max));
        }
        fields.set(self.user_field, uid);
        // The SDKs expect each message of a person channel to name the other user. Other routes ignore this field.
        fields.set("peer_channel_id", true);
        let channel_id: String = fields.get("channel_id", "a string")?;
        if !channel_id.is_empty() {
            let channel_type = fields.get("channel_type", "an integer from 1 to 255")?;
            check_channel(api, uid, &channel_id, channel_type).await?;
        } else if let Some(claims) = &claims {
            fields.take_profile_from(claims);
        }
        let length = |name: &str| fields.get::<Vec<IgnoredAny>>(name, "an array").map_or(0, |list| list.len());
        let named = ListLength(if self.feature.is_some() { length("uids") + length("channels") } else { 0 });
        Request::post(self.path).extension(named).body(fields.into_json().into()).map_err(HttpError::new)
    }
}

/// Also names the code points, because emoji that differ only in a variation selector look the same.
fn reaction_not_allowed(emoji: &str, allowed: &[String]) -> HttpError {
    let describe = |text: &str| {
        let code_points = Vec::from_iter(text.chars().take(32).map(|c| format!("U+{:04X}", u32::from(c))));
        format!("\"{text:.32}\" ({})", code_points.join(" "))
    };
    let mut list = Vec::from_iter(allowed.iter().take(REACTIONS_IN_ERROR_MAX).map(|text| describe(text)));
    if allowed.len() > list.len() {
        list.push(format!("and {} more", allowed.len() - list.len()));
    }
    let list = if list.is_empty() { "no reactions".to_owned() } else { list.join(", ") };
    let msg = format!("the reaction {} is not allowed; the setting clientApi.reactions lists {list}", describe(emoji));
    error(StatusCode::FORBIDDEN, "reaction_not_allowed", &msg)
}

/// Rejects the channels that the access rule leaves for the backend to check: a channel that was never created, and a
/// command channel, whose history has commands from before the user joined. The handler applies the rule itself.
async fn check_channel(api: &Api, uid: &str, id: &str, kind: u8) -> Result<(), Refusal> {
    let is_allowed = match access::resolve(uid, id, kind) {
        Err(IdError::ForeignChannel) => false,
        Err(error) => return Err(error.into()),
        Ok(channel) if channel.id.ends_with(CMD_SUFFIX) => false,
        Ok(channel) if kind::is_two_party(kind) || kind == channel_type::INFO || kind::visitor(&channel).is_some() => {
            true
        }
        Ok(channel) => call_shard(api, ReadChannel { channel }).await?.is_some(),
    };
    if is_allowed { Ok(()) } else { Err(ErrorCode::ChannelNotAccessible.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_claims_fit_in_a_profile() {
        let mut fields = Fields(BTreeMap::new());
        fields.take_profile_from(&serde_json::json!({"name": "\u{609F}".repeat(50), "picture": "x".repeat(1_025)}));
        assert_eq!(fields.into_json(), serde_json::json!({"name": "\u{609F}".repeat(42)}).to_string());
    }

    #[test]
    fn rejected_reaction_is_distinguishable_from_allowed_ones() {
        let msg = |count: usize| reaction_not_allowed("\u{2764}", &vec!["\u{2764}\u{FE0F}".to_owned(); count]).msg;
        assert!(msg(1).starts_with("the reaction \"\u{2764}\" (U+2764) is not allowed"));
        assert!(msg(1).ends_with("lists \"\u{2764}\u{FE0F}\" (U+2764 U+FE0F)"));
        assert!(msg(0).ends_with("lists no reactions"));
        assert!(msg(REACTIONS_IN_ERROR_MAX + 2).ends_with("and 2 more"));
    }
}
