//! Parses the message ids in requests (http-api 2.6).
//!
//! Message ids exceed 2^53, so JavaScript rounds them if they are JSON numbers. Every input therefore also accepts an
//! id as a decimal string, either in the id's own field or in the field that has the string form in responses, such as
//! `message_idstr`. If a request has both fields, the string field is used and the other one is ignored.

use super::input::{Fields, Params};
use super::json::Json;
use super::response::HttpError;

const EXPECTED: &str = "a 64-bit integer without a fraction or an exponent, or a string with its digits; in \
                        JavaScript, pass the value of message_idstr";

/// Parses the decimal text of a message id. `name` identifies the field in the error message.
fn parse(name: &str, text: &str) -> Result<i64, HttpError> {
    let id = text.parse().ok().filter(|_| !text.starts_with('+'));
    id.ok_or_else(|| HttpError::new(format!("{name} has the invalid message id {text:.40}: expected {EXPECTED}")))
}

fn parse_json(name: &str, value: Json<'_>) -> Result<i64, HttpError> {
    parse(name, value.string().as_deref().unwrap_or(value.as_text()))
}

impl Fields<'_> {
    /// Returns the message id in the field `<name>str` or else in the field `name`. Returns 0 if both are missing,
    /// `null` or empty strings.
    ///
    /// # Errors
    /// Fails if the value is not exactly an integer.
    pub fn message_id(&self, name: &str) -> Result<i64, HttpError> {
        for name in [&format!("{name}str"), name] {
            if let Some(value) = self.get(name).filter(|value| value.as_text() != "\"\"") {
                return parse_json(name, value);
            }
        }
        Ok(0)
    }

    /// Returns at most `limit` message ids from an array such as `message_idstrs` or, if that array is missing or
    /// empty, from the array `name`, such as `message_ids`.
    ///
    /// # Errors
    /// Fails if there are too many elements, or if one of them is not exactly an integer.
    pub fn message_ids(&self, name: &str, limit: usize) -> Result<Vec<i64>, HttpError> {
        for name in [&format!("{}strs", name.trim_end_matches('s')), name] {
            let values = self.array(name, limit, "an array of message ids", Some)?;
            if !values.is_empty() {
                return values.into_iter().map(|value| parse_json(name, value)).collect();
            }
        }
        Ok(Vec::new())
    }
}

impl Params {
    /// Returns the message id in the parameter `<name>str` or else in the parameter `name`. Returns 0 if both are
    /// missing or empty.
    ///
    /// # Errors
    /// Fails if the value is not exactly an integer.
    pub fn message_id(&self, name: &str) -> Result<i64, HttpError> {
        for name in [&format!("{name}str"), name] {
            if !self.text(name).is_empty() {
                return parse(name, self.text(name));
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: i64 = 1_783_445_566_778_899_457;

    fn id_of(body: &str) -> Result<i64, HttpError> {
        Fields::parse(body.as_bytes())?.message_id("message_id")
    }

    fn ids_of(body: &str) -> Result<Vec<i64>, HttpError> {
        Fields::parse(body.as_bytes())?.message_ids("message_ids", 2)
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
        let params = Params::from_uri(&"/x?message_id=5&message_idstr=1783445566778899457".parse().unwrap());
        assert_eq!(params.message_id("message_id"), Ok(ID));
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
        assert!(ids_of(r#"{"message_ids":[null]}"#).is_err() && ids_of(r#"{"message_ids":[1,2,3]}"#).is_err());
    }
}
