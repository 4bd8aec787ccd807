//! Reads and writes requests, with the rules of upstream WuKongIM (http-api 2.2).
//!
//! A request type derives `Deserialize` and `ToSchema`, and needs no `#[serde(default)]`: a missing or `null` field has
//! the *zero value* of its type, as in Go. That is 0, `false`, an empty string, an empty list or `None`.
//!
//! - The OpenAPI document calls a field required if its schema excludes the zero value, as that of [`Required`] does.
//! - `#[serde(rename = "..name")]` reads a field's struct from the enclosing object. Use it instead of
//!   `#[serde(flatten)]`, which would buffer all unknown fields in memory.
//! - A list must be a [`List`] or [`Texts`], which enforce a length limit while they are parsed. `Vec` is rejected.
//! - A `bool` also accepts an integer, of which only 1 is true.
//!
//! In a body, field names are case-insensitive, integers must fit their type, and values are not converted between
//! types. In a query string, the first value of a repeated parameter is used, and an invalid number is read as 0.
//!
//! Because of these rules, read a request only through [`Input`], and write it only with [`to_json`].

mod deserializer;
mod json;
mod message_id;
mod types;

pub use deserializer::{FIELDS_MAX, FLATTEN_PREFIX, Field, Input, InputError, Source, parse_object};
pub use json::JsonText;
pub use message_id::{MessageIdParam, MessageIdsParam};
pub use types::{AnyJson, Base64, LargeInteger, Lazy, List, Positive, Required, RequiredUids, StartSeq, Texts, Uids};

use serde_json::{Map, Value, json};

/// The maximum number of uids in a list.
pub const LIST_CHANGE_MAX: usize = 100_000;
/// The maximum number of messages that a request selects.
pub const FIND_MESSAGES_MAX: usize = 1_000;

/// The only key of an object that [`to_json`] replaces with its value, which it does not convert.
const VERBATIM_KEY: &str = "\0verbatim";

/// The complete error message for an invalid request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRequest(pub String);

/// Returns the JSON body of `request`. It omits `None`, and has 0 or 1 for a `bool`, as upstream WuKongIM requires.
///
/// # Panics
/// Panics if `request` has no JSON form, such as a map whose keys are lists. All types of this crate have one.
pub fn to_json(request: &impl serde::Serialize) -> Value {
    to_wire_format(json!(request))
}

fn to_wire_format(value: Value) -> Value {
    match value {
        Value::Bool(flag) => u8::from(flag).into(),
        Value::Array(elements) => elements.into_iter().map(to_wire_format).collect(),
        Value::Object(mut fields) => {
            if let Some(value) = fields.remove(VERBATIM_KEY) {
                return value;
            }
            let mut object = Map::new();
            for (name, value) in fields {
                match to_wire_format(value) {
                    Value::Null => {}
                    Value::Object(inner) if name.starts_with(FLATTEN_PREFIX) => object.extend(inner),
                    value => object.extend([(name, value)]),
                }
            }
            Value::Object(object)
        }
        other => other,
    }
}
