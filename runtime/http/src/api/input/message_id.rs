//! Parses the message ids in requests (http-api 2.6).
//!
//! Message ids exceed 2^53, so JavaScript rounds them if they are JSON numbers. Every input therefore also accepts an
//! id as a decimal string, either in the id's own field or in the field that has the string form in responses, such as
//! `message_idstr`. If a request has both fields, the string field is used and the other one is ignored.

use super::json::JsonText;
use super::{LargeInteger, Lazy, List};
use crate::api::response::HttpError;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use utoipa::ToSchema;
use wukong_api::limits::FIND_MESSAGES_MAX;

const EXPECTED: &str = "a 64-bit integer without a fraction or an exponent, or a string with its digits; in \
                        JavaScript, pass the value of message_idstr";

/// A message ID as a decimal string.
#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^-?[0-9]*$")]
struct MessageId(i64);

impl<'de> Deserialize<'de> for MessageId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        let text = value.string().unwrap_or(value.as_text().into());
        let id = text.parse().ok().filter(|_| !text.starts_with('+')).map(Self);
        id.ok_or_else(|| Error::custom(format_args!("has the invalid message id {text:.40}: expected {EXPECTED}")))
    }
}

/// The fields that identify one message.
#[derive(Deserialize, ToSchema)]
pub struct MessageIdParam {
    /// The ID of the message.
    #[schema(value_type = LargeInteger)]
    message_id: Option<Lazy<MessageId>>,
    /// The message ID as a string, which JavaScript does not round. Takes precedence over `message_id`.
    #[schema(value_type = MessageId)]
    message_idstr: Option<Lazy<MessageId>>,
}

impl MessageIdParam {
    /// Returns the id, or 0 if both fields are missing, `null` or empty strings. Fails unless it is exactly an integer.
    pub fn get(&self) -> Result<i64, HttpError> {
        for (name, value) in [("message_idstr", &self.message_idstr), ("message_id", &self.message_id)] {
            if let Some(value) = value.as_ref().filter(|v| !v.parse_as(name).is_ok_and(|text: String| text.is_empty()))
            {
                return Ok(value.parse(name)?.0);
            }
        }
        Ok(0)
    }
}

type Ids = Lazy<List<MessageId, FIND_MESSAGES_MAX, LargeInteger>>;
type IdStrings = List<MessageId, FIND_MESSAGES_MAX>;

/// The fields that identify several messages.
#[derive(Deserialize, ToSchema)]
pub struct MessageIdsParam {
    /// The IDs of the messages.
    message_ids: Ids,
    /// The message IDs as strings, which JavaScript does not round. Takes precedence over `message_ids`.
    message_idstrs: IdStrings,
}

impl MessageIdsParam {
    /// Returns the ids. Fails if there are too many, or if one of them is not exactly an integer.
    pub fn get(self) -> Result<Vec<i64>, HttpError> {
        let strings = self.message_idstrs.0;
        let ids = if strings.is_empty() { self.message_ids.parse("message_ids")?.0 } else { strings };
        Ok(ids.into_iter().map(|id| id.0).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse_query;
    use super::super::tests::parse;
    use super::*;

    const ID: i64 = 1_783_445_566_778_899_457;

    fn id_of(body: &str) -> Result<i64, HttpError> {
        parse::<MessageIdParam>(body)?.get()
    }

    fn ids_of(body: &str) -> Result<Vec<i64>, HttpError> {
        parse::<MessageIdsParam>(body)?.get()
    }

    #[test]
    fn id_is_accepted_as_number_or_string_and_string_field_wins() {
        for body in [
            r#"{"message_id": 1783445566778899457 }"#,
            r#"{"message_id":"1783445566778899457"}"#,
            r#"{"message_id":1783445566778899500,"message_idstr":"1783445566778899457"}"#,
            r#"{"message_id":1.7834455667788995e18,"message_idstr":"1783445566778899457"}"#,
            r#"{"message_id":1783445566778899457,"message_idstr":""}"#,
        ] {
            assert_eq!(id_of(body), Ok(ID), "{body}");
        }
        assert_eq!(id_of(r#"{"message_id":null}"#), Ok(0));
        assert_eq!(ids_of(r#"{"message_ids":[ 5 ,"1783445566778899457"],"message_idstrs":[]}"#), Ok(vec![5, ID]));
        assert_eq!(ids_of(r#"{"message_ids":[5],"message_idstrs":["1783445566778899457"]}"#), Ok(vec![ID]));
        let params =
            parse_query::<MessageIdParam>(&"/x?message_id=5&message_idstr=1783445566778899457".parse().unwrap());
        assert_eq!(params.unwrap().get(), Ok(ID));
    }

    #[test]
    fn inexact_id_is_rejected() {
        for value in
            ["1.2e18", "123.0", "1e3", "9223372036854775808", "true", "[1]", r#""1.2e18""#, r#"" 1""#, r#""+1""#]
        {
            assert!(id_of(&format!(r#"{{"message_id":{value}}}"#)).is_err(), "{value}");
            assert!(ids_of(&format!(r#"{{"message_ids":[{value}]}}"#)).is_err(), "{value}");
        }
        assert!(id_of(r#"{"message_id":1.2e18}"#).unwrap_err().msg.contains("1.2e18"));
        assert!(ids_of(r#"{"message_ids":[null]}"#).is_err() && ids_of(r#"{"message_ids":[""]}"#).is_err());
        assert!(ids_of(&serde_json::json!({"message_ids": vec![1; FIND_MESSAGES_MAX + 1]}).to_string()).is_err());
    }
}
