//! Parses the message ids in requests (http-api 2.6).
//!
//! Message ids exceed 2^53, so JavaScript rounds them if they are JSON numbers. Every input therefore also accepts an
//! id as a decimal string, either in the id's own field or in the field that has the string form in responses, such as
//! `message_idstr`. If a request has both fields, the string field is used and the other one is ignored.

use super::json::JsonText;
use super::{FIND_MESSAGES_MAX, InvalidRequest, LargeInteger, Lazy, List};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

const EXPECTED: &str = "a 64-bit integer without a fraction or an exponent, or a string with its digits; in \
                        JavaScript, pass the value of message_idstr";

/// A message ID as a decimal string.
#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^-?[0-9]*$")]
struct MessageId(ParsedId);

/// The value of a [`MessageId`].
struct ParsedId {
    id: i64,
    /// Whether the ID was a JSON number that JavaScript also prints for other IDs.
    may_be_rounded: bool,
}

impl ParsedId {
    /// Returns the ID, unless it may be the rounded ID of another message.
    fn exact(self) -> Result<i64, InvalidRequest> {
        if self.may_be_rounded {
            let id = self.id;
            return Err(InvalidRequest(format!(
                "the message id {id} may have been rounded by JavaScript: pass the value of message_idstr, as a string"
            )));
        }
        Ok(self.id)
    }
}

/// Returns whether JavaScript can print `id` after it has parsed another integer. It prints at most 17 significant
/// digits. The server assigns no such IDs, but an imported message can have one.
fn may_be_rounded(id: i64) -> bool {
    let significant_digits = id.unsigned_abs().to_string().trim_end_matches('0').len();
    id.unsigned_abs() >= 1 << f64::MANTISSA_DIGITS && significant_digits <= 17
}

impl<'de> Deserialize<'de> for MessageId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        let text = value.string().unwrap_or(value.as_text().into());
        let id = text.parse().ok().filter(|_| !text.starts_with('+'));
        let id = id.map(|id| Self(ParsedId { id, may_be_rounded: value.string().is_none() && may_be_rounded(id) }));
        id.ok_or_else(|| Error::custom(format_args!("has the invalid message id {text:.40}: expected {EXPECTED}")))
    }
}

impl Serialize for MessageId {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        serializer.collect_str(&self.0.id)
    }
}

/// The fields that identify one message.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct MessageIdParam {
    /// The ID of the message.
    #[schema(value_type = LargeInteger)]
    message_id: Option<Lazy<MessageId>>,
    /// The message ID as a string, which JavaScript does not round. Takes precedence over `message_id`.
    #[schema(value_type = MessageId)]
    message_idstr: Option<Lazy<MessageId>>,
}

impl MessageIdParam {
    /// Selects the message `id`.
    pub fn new(id: i64) -> Self {
        Self { message_id: Some(Lazy(format!("\"{id}\""), std::marker::PhantomData)), message_idstr: None }
    }

    /// Returns the id, or 0 if both fields are missing, `null` or empty strings. Fails unless it is exactly an integer.
    pub fn get(&self) -> Result<i64, InvalidRequest> {
        Ok(self.parse()?.map_or(0, |parsed| parsed.id))
    }

    /// Like [`Self::get`], for a request that changes the message. Also fails for a number that may be rounded.
    pub fn get_exact(&self) -> Result<i64, InvalidRequest> {
        self.parse()?.map_or(Ok(0), ParsedId::exact)
    }

    fn parse(&self) -> Result<Option<ParsedId>, InvalidRequest> {
        for (name, value) in [("message_idstr", &self.message_idstr), ("message_id", &self.message_id)] {
            if let Some(value) = value.as_ref().filter(|v| !v.parse_as(name).is_ok_and(|text: String| text.is_empty()))
            {
                return Ok(Some(value.parse(name)?.0));
            }
        }
        Ok(None)
    }
}

type Ids = Lazy<List<MessageId, FIND_MESSAGES_MAX, LargeInteger>>;
type IdStrings = List<MessageId, FIND_MESSAGES_MAX>;

/// The fields that identify several messages.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct MessageIdsParam {
    /// The IDs of the messages.
    message_ids: Ids,
    /// The message IDs as strings, which JavaScript does not round. Takes precedence over `message_ids`.
    message_idstrs: IdStrings,
}

impl MessageIdsParam {
    /// Selects the messages `ids`.
    pub fn new(ids: &[i64]) -> Self {
        let ids = ids.iter().map(|&id| MessageId(ParsedId { id, may_be_rounded: false }));
        Self { message_ids: Lazy::default(), message_idstrs: ids.collect() }
    }

    /// Returns the ids. Fails if there are too many, or if one of them is not exactly an integer.
    pub fn get(self) -> Result<Vec<i64>, InvalidRequest> {
        Ok(self.parse()?.iter().map(|parsed| parsed.id).collect())
    }

    /// Like [`Self::get`], for a request that changes the messages. Also fails for a number that may be rounded.
    pub fn get_exact(self) -> Result<Vec<i64>, InvalidRequest> {
        self.parse()?.into_iter().map(ParsedId::exact).collect()
    }

    fn parse(self) -> Result<Vec<ParsedId>, InvalidRequest> {
        let strings = self.message_idstrs.0;
        let ids = if strings.is_empty() { self.message_ids.parse("message_ids")?.0 } else { strings };
        Ok(ids.into_iter().map(|id| id.0).collect())
    }
}
