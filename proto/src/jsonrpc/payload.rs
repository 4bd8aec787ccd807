//! Payloads that are JSON objects: which of them may stand as such in a document of the server.

use core::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::DEPTH_MAX;

/// How a client gets the payloads of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadFormat {
    /// One that is a JSON object as that object, any other in base64: what today's Easy SDKs read.
    Objects,
    /// All in base64: for a client whose CONNECT names a version.
    Base64,
}

/// The document and its parameters lie around the payload.
const PAYLOAD_DEPTH_MAX: usize = DEPTH_MAX - 2;

/// The text of a payload that is a JSON object, without the white space around it. What a strict reader would stumble over is none:
/// half of a surrogate pair, a number that no `f64` holds, endless nesting. A sender could use it to cut off whoever receives it.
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

/// Any value that nests no deeper than this; every part of it is read, and dropped.
#[derive(Clone, Copy)]
struct DepthLimitedValue {
    depth: usize,
}

impl DepthLimitedValue {
    fn inner<E: Error>(self) -> Result<DepthLimitedValue, E> {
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
        let inner = self.inner()?;
        while list.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let inner = self.inner()?;
        while map.next_key_seed(inner)?.is_some() {
            map.next_value_seed(inner)?;
        }
        Ok(())
    }
}
