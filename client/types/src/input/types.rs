//! The types of request fields that have their own validation or wire format.

use super::deserializer::{Input, Source, type_error};
use super::json::JsonText;
use super::{InvalidRequest, LIST_CHANGE_MAX, VERBATIM_KEY};
use crate::{SchemaRef, Schemas, collect_schemas, schema_ref};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error};
use serde::{Serialize, Serializer, ser};
use std::borrow::Cow;
use std::marker::PhantomData;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, OneOfBuilder, Type};
use utoipa::{PartialSchema, ToSchema};
use wukong_proto::{Text, Uid};

/// A string that is not blank.
#[derive(Clone, Default, Serialize, ToSchema)]
#[schema(value_type = String, min_length = 1)]
pub struct Required(pub Text);

impl From<&str> for Required {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl From<Uid> for Required {
    fn from(uid: Uid) -> Self {
        Self(uid.into())
    }
}

impl<'de> Deserialize<'de> for Required {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Text::deserialize(deserializer)?;
        if text.trim().is_empty() { Err(Error::custom("is required")) } else { Ok(Self(text)) }
    }
}

/// Bytes, encoded as Base64.
#[derive(Default, ToSchema)]
#[schema(value_type = String, format = Byte)]
pub struct Base64(pub Vec<u8>);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        let bytes = match value.string() {
            Some(text) => STANDARD.decode(&*text).ok(),
            None => parse_array::<u8, D::Error>(value, usize::MAX).ok(),
        };
        bytes.map(Self).ok_or_else(|| type_error("base64 with padding, or an array of integers from 0 to 255"))
    }
}

impl Serialize for Base64 {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

/// An integer that may exceed 2^53, and that may therefore also be given as a decimal string.
#[derive(Default, Serialize)]
pub struct LargeInteger(pub i64);

impl<'de> Deserialize<'de> for LargeInteger {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        let digits = value.string().unwrap_or(Cow::Borrowed(if value.is_null() { "0" } else { value.as_text() }));
        digits.parse().map(Self).map_err(|_| type_error("an integer or a string with its digits"))
    }
}

impl PartialSchema for LargeInteger {
    fn schema() -> SchemaRef {
        let description = Some("A 64-bit integer, or a string with its digits, which JavaScript does not round.");
        let digits = ObjectBuilder::new().schema_type(Type::String).pattern(Some("^-?[0-9]*$"));
        OneOfBuilder::new().item(i64::schema()).item(digits).description(description).into()
    }
}

impl ToSchema for LargeInteger {}

/// A query parameter that is a positive integer. `None` if it is missing or empty.
#[derive(Default, Serialize)]
pub struct Positive(pub Option<u64>);

impl<'de> Deserialize<'de> for Positive {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "" => Ok(Self(None)),
            text => match text.parse() {
                Ok(number @ 1..) => Ok(Self(Some(number))),
                _ => Err(type_error("a positive integer")),
            },
        }
    }
}

/// A value of any type, as compact JSON text. Empty if the value is missing or `null`.
#[derive(Default, ToSchema)]
#[schema(value_type = serde_json::Value)]
pub struct AnyJson(String);

impl AnyJson {
    /// Returns the JSON text.
    pub fn into_text(self) -> String {
        self.0
    }
}

impl From<serde_json::Value> for AnyJson {
    fn from(value: serde_json::Value) -> Self {
        Self(if value.is_null() { String::new() } else { value.to_string() })
    }
}

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        Ok(Self(if value.is_null() { String::new() } else { value.compact() }))
    }
}

impl Serialize for AnyJson {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        let text = if self.0.is_empty() { "null" } else { &self.0 };
        let value: serde_json::Value = serde_json::from_str(text).map_err(<W::Error as ser::Error>::custom)?;
        serializer.collect_map([(VERBATIM_KEY, value)])
    }
}

/// Parses an array of at most `limit` elements. `null` is read as an empty array. Elements beyond the limit are not
/// parsed, only counted for the error message.
fn parse_array<T: DeserializeOwned, E: Error>(array: JsonText<'_>, limit: usize) -> Result<Vec<T>, E> {
    if !array.is_array() && !array.is_null() {
        return Err(type_error("an array"));
    }
    let mut elements = Vec::new();
    let mut count = 0;
    let mut error = None;
    array.for_each_element(|value| {
        if count < limit && error.is_none() {
            match T::deserialize(Input::new(value, Source::Element)) {
                Ok(element) => elements.push(element),
                Err(e) => error = Some(e.within(format_args!("[{count}]"))),
            }
        }
        count += 1;
    });
    if count > limit {
        return Err(E::custom(format_args!(
            "has {count} elements, but at most {limit} are allowed; split the request"
        )));
    }
    error.map_or(Ok(elements), |error| Err(E::custom(error)))
}

/// An array of at most `MAX` elements. The OpenAPI document uses the schema of `S` for the elements.
#[derive(Serialize)]
#[serde(transparent)]
pub struct List<T, const MAX: usize, S = T>(pub Vec<T>, #[serde(skip)] PhantomData<fn() -> S>);

impl<T, const MAX: usize, S> List<T, MAX, S> {
    /// Creates a list. Only the server checks its length.
    pub fn new<U: Clone + Into<T>>(elements: &[U]) -> Self {
        elements.iter().cloned().map(U::into).collect()
    }
}

impl<T, const MAX: usize, S> FromIterator<T> for List<T, MAX, S> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        Self(Vec::from_iter(elements), PhantomData)
    }
}

impl<T, const MAX: usize, S> Default for List<T, MAX, S> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}

/// An array of at most `MAX` strings.
pub type Texts<const MAX: usize> = List<Text, MAX, String>;
/// A list of uids that may be empty.
pub type Uids = Texts<LIST_CHANGE_MAX>;

impl<const MAX: usize> Texts<MAX> {
    /// Returns the strings that are not blank.
    pub fn without_blanks(mut self) -> Vec<Text> {
        self.0.retain(|text| !text.trim().is_empty());
        self.0
    }
}

impl<'de, T: DeserializeOwned, const MAX: usize, S> Deserialize<'de> for List<T, MAX, S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(parse_array(JsonText::deserialize(deserializer)?, MAX)?, PhantomData))
    }
}

impl<T, const MAX: usize, S: ToSchema> PartialSchema for List<T, MAX, S> {
    fn schema() -> SchemaRef {
        ArrayBuilder::new().items(schema_ref::<S>()).max_items(Some(MAX)).into()
    }
}

impl<T, const MAX: usize, S: ToSchema> ToSchema for List<T, MAX, S> {
    fn name() -> Cow<'static, str> {
        format!("List{MAX}Of{}", S::name()).into()
    }

    fn schemas(schemas: &mut Schemas) {
        collect_schemas::<S>(schemas);
    }
}

/// The uids of an array that has at least one uid. Blank strings are ignored.
#[derive(Default, Serialize)]
pub struct RequiredUids(pub Vec<Text>);

impl<'de> Deserialize<'de> for RequiredUids {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let uids = Uids::deserialize(deserializer)?.without_blanks();
        if uids.is_empty() { Err(Error::custom("must contain at least one non-empty uid")) } else { Ok(Self(uids)) }
    }
}

impl PartialSchema for RequiredUids {
    fn schema() -> SchemaRef {
        ArrayBuilder::new().items(String::schema()).min_items(Some(1)).max_items(Some(LIST_CHANGE_MAX)).into()
    }
}

impl ToSchema for RequiredUids {}

/// A seq in a body. -1 means 0, because WuKongIMFlutterSDK 1.7.9 sends it for an empty chat.
#[derive(Default, Serialize)]
pub struct StartSeq(pub u64);

impl<'de> Deserialize<'de> for StartSeq {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = JsonText::deserialize(deserializer)?;
        let digits = if value.is_null() || value.as_text() == "-1" { "0" } else { value.as_text() };
        digits.parse().map(Self).map_err(|_| type_error("a non-negative integer"))
    }
}

/// A value in a body that is kept as JSON text until the handler parses it as `T`.
pub struct Lazy<T>(pub(super) String, pub(super) PhantomData<fn() -> T>);

impl<T: DeserializeOwned> Lazy<T> {
    /// Parses the value. `name` identifies it in the error message.
    pub fn parse(&self, name: &str) -> Result<T, InvalidRequest> {
        self.parse_as(name)
    }

    /// Parses the value as another type, such as one with only some of the fields of `T`.
    pub fn parse_as<U: DeserializeOwned>(&self, name: &str) -> Result<U, InvalidRequest> {
        let result = U::deserialize(Input::new(JsonText(&self.0), Source::Field));
        result.map_err(|error| InvalidRequest(error.within(name).to_string().trim_start_matches('.').to_owned()))
    }
}

impl<T: Serialize> From<T> for Lazy<T> {
    fn from(value: T) -> Self {
        Self(super::to_json(&value).to_string(), PhantomData)
    }
}

impl<T> Default for Lazy<T> {
    fn default() -> Self {
        Self(JsonText::NULL.as_text().to_owned(), PhantomData)
    }
}

impl<T> Serialize for Lazy<T> {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        let value: serde_json::Value = serde_json::from_str(&self.0).map_err(<W::Error as ser::Error>::custom)?;
        value.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Lazy<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(JsonText::deserialize(deserializer)?.as_text().to_owned(), PhantomData))
    }
}

impl<T: ToSchema> PartialSchema for Lazy<T> {
    fn schema() -> SchemaRef {
        T::schema()
    }
}

impl<T: ToSchema> ToSchema for Lazy<T> {
    fn name() -> Cow<'static, str> {
        T::name()
    }

    fn schemas(schemas: &mut Schemas) {
        T::schemas(schemas);
    }
}
