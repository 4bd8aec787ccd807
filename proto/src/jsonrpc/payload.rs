//! Decides whether a message payload can be sent to a JSON-RPC client as an inline JSON object instead of base64.

use core::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::DEPTH_MAX;

/// The encoding of message payloads that are sent to a JSON-RPC client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadFormat {
    /// A payload that is a JSON object is sent inline, and any other payload as base64. Current Easy SDKs expect this.
    Objects,
    /// All payloads are sent as base64. Used for clients that specify a version in CONNECT.
    Base64,
}

/// The maximum nesting depth of an inline payload. It is two less than `DEPTH_MAX`, because the payload is nested in
/// the `params` object of a top-level JSON-RPC object.
const PAYLOAD_DEPTH_MAX: usize = DEPTH_MAX - 2;

/// Returns the payload without surrounding whitespace if it is a JSON object that is safe to send inline.
///
/// Returns `None` if the payload is not an object, or if a strict parser would reject it. Examples are unpaired UTF-16
/// surrogates, numbers outside the range of `f64`, and excessive nesting. If such a payload were sent inline, it would
/// make a recipient's JSON parser fail, so a sender could use it to disconnect the recipients.
pub fn as_object(payload: &[u8]) -> Option<&str> {
    let text = payload.trim_ascii();
    if text.first() != Some(&b'{') {
        return None;
    }
    let text = core::str::from_utf8(text).ok()?;
    let mut reader = serde_json::Deserializer::from_str(text);
    DepthLimitedValue { depth: PAYLOAD_DEPTH_MAX }.deserialize(&mut reader).ok()?;
    reader.end().ok()?;
    Some(text)
}

/// Fully parses and discards a JSON value. Fails if the value nests more than `depth` levels.
#[derive(Clone, Copy)]
struct DepthLimitedValue {
    depth: usize,
}

impl DepthLimitedValue {
    /// Returns the parser for the elements of an array or object. Fails if no nesting level is left.
    fn nested<E: Error>(self) -> Result<DepthLimitedValue, E> {
        let depth = self.depth.checked_sub(1).ok_or_else(|| E::custom("nested too deeply"))?;
        Ok(DepthLimitedValue { depth })
    }
}

impl<'a> DeserializeSeed<'a> for DepthLimitedValue {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for DepthLimitedValue {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<(), A::Error> {
        let inner = self.nested()?;
        while list.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let inner = self.nested()?;
        while map.next_key_seed(inner)?.is_some() {
            map.next_value_seed(inner)?;
        }
        Ok(())
    }
}
