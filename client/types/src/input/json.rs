//! A lazy JSON reader that works on the original text and builds no value tree. Memory use depends on which values the
//! caller reads, not on what the client sent.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// The unparsed text of one value in a validated JSON document.
#[derive(Clone, Copy, Debug)]
pub struct JsonText<'a>(pub(super) &'a str);

impl<'a> JsonText<'a> {
    /// The value `null`, which also stands for a missing field.
    pub const NULL: Self = Self("null");

    /// Validates `text` and returns its top-level value.
    ///
    /// # Errors
    /// Fails if `text` is not valid JSON.
    pub fn parse(text: &'a [u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice::<Validator>(text)?;
        serde_json::from_slice::<&RawValue>(text).map(|raw| Self(raw.get()))
    }

    /// Returns the JSON text of the value.
    pub const fn as_text(self) -> &'a str {
        self.0
    }

    pub fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    /// Returns the value as a boolean, or `None` if it has another type.
    pub fn boolean(self) -> Option<bool> {
        self.0.parse().ok()
    }

    /// Returns the value as an unescaped string, or `None` if it has another type.
    pub fn string(self) -> Option<Cow<'a, str>> {
        let unquoted = self.0.strip_prefix('"')?.strip_suffix('"')?;
        if unquoted.contains('\\') {
            return serde_json::from_str(self.0).ok().map(Cow::Owned);
        }
        Some(Cow::Borrowed(unquoted))
    }

    /// Calls `visit` for each element of an array. Does nothing if the value is not an array.
    pub fn for_each_element(self, visit: impl FnMut(JsonText<'a>)) {
        // The text is already validated, so this cannot fail.
        let _ =
            self.is_array().then(|| serde_json::Deserializer::from_str(self.0).deserialize_seq(ArrayVisitor(visit)));
    }

    /// Calls `visit` with the name and value of each field of an object, including repeated names. Does nothing if the
    /// value is not an object.
    pub fn for_each_field(self, visit: impl FnMut(Cow<'a, str>, JsonText<'a>)) {
        let _ =
            self.is_object().then(|| serde_json::Deserializer::from_str(self.0).deserialize_map(ObjectVisitor(visit)));
    }

    /// Returns the JSON text without whitespace between tokens.
    pub fn compact(self) -> String {
        let mut out = String::with_capacity(self.0.len());
        let mut in_string = false;
        let mut escaped = false;
        for c in self.0.chars() {
            if in_string || !matches!(c, ' ' | '\t' | '\n' | '\r') {
                out.push(c);
            }
            in_string ^= c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
        }
        out
    }
}

struct ArrayVisitor<F>(F);

impl<'a, F: FnMut(JsonText<'a>)> Visitor<'a> for ArrayVisitor<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut seq: A) -> Result<(), A::Error> {
        while let Some(element) = seq.next_element::<&RawValue>()? {
            (self.0)(JsonText(element.get()));
        }
        Ok(())
    }
}

struct ObjectVisitor<F>(F);

impl<'a, F: FnMut(Cow<'a, str>, JsonText<'a>)> Visitor<'a> for ObjectVisitor<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            (self.0)(JsonText(name.get()).string().unwrap_or_default(), JsonText(value.get()));
        }
        Ok(())
    }
}

/// Validates a JSON value without storing it. The checks are as strict as those of `serde_json::Value`: numbers must be
/// in range, surrogate pairs must be complete, and the nesting depth is limited.
struct Validator;

impl<'de> Deserialize<'de> for Validator {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Validator)
    }
}

impl<'de> Visitor<'de> for Validator {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self, A::Error> {
        while seq.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        while map.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}
