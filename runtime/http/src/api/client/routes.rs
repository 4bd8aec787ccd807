//! The checks that a user's request passes before its handler runs. They follow from the operation's declaration, and
//! from the fields of its request type.

use super::error;
use super::limits::REACTIONS_IN_ERROR_MAX;
use crate::api::call::ReplacedFields;
use crate::api::input::{JsonText, RequestFields, parse_without_blocking};
use crate::api::route::{Route, TokenData};
use crate::api::routes::call_shard;
use crate::api::{Api, HttpError};
use axum::http::StatusCode;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use wukong_api::api::ReadChannel;
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::access;
use wukong_proto::Uid;
use wukong_types::Empty;
use wukong_types::operation::{Access, Cost, Declaration};
use wukong_types::subject::USER_FIELDS;

/// An operation that users may call.
pub(super) struct ClientRoute {
    pub operation: &'static Declaration,
    pub cost: Cost,
    pub token_data: Option<TokenData>,
    checks_channel: bool,
    /// The fields of the operation's request type.
    fields: Vec<String>,
}

/// The fields of a user's own profile that the claims of a JWT provide.
const CLAIMED_FIELDS: [&str; 2] = ["name", "avatar"];

/// The result of the checks of a user's body.
pub(super) struct CheckedBody {
    /// The ID and the type of the request's channel, if it has one.
    channel: Option<(String, u8)>,
    /// The length of the list of a [`Cost::PerItem`], or else 0.
    pub item_count: usize,
    pub replaced: ReplacedFields,
}

impl ClientRoute {
    /// Returns `None` if users may not call `route`.
    pub fn new(route: &Route) -> Option<Self> {
        let operation = route.operation;
        let cost = operation.access.user_cost()?;
        let fields = operation.request.field_names();
        Some(Self { operation, cost, token_data: route.token_data, checks_channel: route.checks_channel, fields })
    }

    /// Checks the `body` that the user `uid` has sent. `has_claims` is `true` if the handler gets the
    /// [`ProfileClaims`](super::ProfileClaims).
    ///
    /// # Errors
    /// Fails if the body is invalid, or if it names another user or a channel that is closed to users.
    pub async fn authorize(
        self: &Arc<Self>,
        api: &Arc<Api>,
        uid: &Uid,
        body: Bytes,
        has_claims: bool,
    ) -> Result<CheckedBody, HttpError> {
        if let Access::UsersWith(feature, _) = self.operation.access
            && !api.client_features.contains(&feature)
        {
            let path = self.operation.path;
            let msg = format!("{path} is disabled; add {} to the setting clientApi.features", feature.name());
            return Err(error(StatusCode::FORBIDDEN, "feature_disabled", &msg));
        }
        let check = {
            let route = Arc::clone(self);
            let api = Arc::clone(api);
            let uid = uid.clone();
            move |body: &[u8]| route.check_body(&api, &uid, body)
        };
        let mut checked = parse_without_blocking(body, check).await?;
        match &checked.channel {
            Some(_) if self.checks_channel => {}
            Some((id, kind)) => check_channel(api, uid, id, *kind).await?,
            None if has_claims => checked.replaced.0.extend(CLAIMED_FIELDS.map(|name| (name, "null".to_owned()))),
            None => {}
        }
        Ok(checked)
    }

    fn check_body(&self, api: &Api, uid: &str, body: &[u8]) -> Result<CheckedBody, HttpError> {
        let body = RequestFields::of_user(body)?;
        body.read::<Empty>()?;
        // No handler reads these fields, but the request would act as another user than the app intends.
        for name in USER_FIELDS {
            let claimed: String = parse_field(body.field(name), name, "a string")?;
            if !claimed.is_empty() && claimed != uid {
                let msg = format!("{name} is \"{claimed:.64}\", but the token belongs to \"{uid}\"; omit the field");
                return Err(error(StatusCode::FORBIDDEN, "uid_mismatch", &msg));
            }
        }
        let emoji: String = self.read(&body, "emoji", "a string")?;
        if !emoji.is_empty() && !api.allowed_reactions.contains(&emoji) {
            return Err(reaction_not_allowed(&emoji, &api.allowed_reactions));
        }
        let mut checked = CheckedBody { channel: None, item_count: 0, replaced: ReplacedFields::default() };
        for &(name, max) in self.operation.maxima {
            let count: u64 = self.read(&body, name, "a non-negative integer")?;
            checked.replaced.0.push((name, count.min(max).to_string()));
        }
        let channel_id: String = self.read(&body, "channel_id", "a string")?;
        if !channel_id.is_empty() {
            checked.channel = Some((channel_id, self.read(&body, "channel_type", "an integer from 1 to 255")?));
        }
        if let Cost::PerItem(name) = self.cost {
            body.field(name).for_each_element(|_| checked.item_count += 1);
        }
        Ok(checked)
    }

    /// Returns the value that the handler will read from the field `name`, or the zero value if it reads no such field.
    fn read<T: DeserializeOwned + Default>(
        &self,
        body: &RequestFields,
        name: &str,
        expected: &str,
    ) -> Result<T, HttpError> {
        let is_read = self.fields.iter().any(|field| field == name);
        if is_read { parse_field(body.field(name), name, expected) } else { Ok(T::default()) }
    }
}

/// Parses the `value` of the field `name`. `null` is the zero value. `expected` describes `T` for the error.
fn parse_field<T: DeserializeOwned + Default>(value: JsonText, name: &str, expected: &str) -> Result<T, HttpError> {
    let parsed = serde_json::from_str::<Option<T>>(value.as_text()).map(Option::unwrap_or_default);
    parsed.map_err(|_| HttpError::new(format!("{name} must be {expected}, not {:.40}", value.compact())))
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
/// command channel. The handler applies the rule itself.
pub(in crate::api) async fn check_channel(api: &Api, uid: &str, id: &str, kind: u8) -> Result<(), Refusal> {
    let channel = access::resolve_own(uid, id, kind)?;
    let is_allowed = !access::needs_record(&channel) || call_shard(api, ReadChannel { channel }).await?.is_some();
    if is_allowed { Ok(()) } else { Err(ErrorCode::ChannelNotAccessible.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_reaction_is_distinguishable_from_allowed_ones() {
        let msg = |count: usize| reaction_not_allowed("\u{2764}", &vec!["\u{2764}\u{FE0F}".to_owned(); count]).msg;
        assert!(msg(1).starts_with("the reaction \"\u{2764}\" (U+2764) is not allowed"));
        assert!(msg(1).ends_with("lists \"\u{2764}\u{FE0F}\" (U+2764 U+FE0F)"));
        assert!(msg(0).ends_with("lists no reactions"));
        assert!(msg(REACTIONS_IN_ERROR_MAX + 2).ends_with("and 2 more"));
    }
}
