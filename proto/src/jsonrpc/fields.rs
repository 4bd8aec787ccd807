//! Members of a JSON object by name, and their values. Names are matched without regard to case, members that nobody asks for are
//! skipped, of two with the same name the last one counts (wire-protocol 9.1). Some clients write snake_case: that counts
//! where the name proper is missing.

use alloc::string::String;
use core::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::TEXT_MAX;
use crate::codes::{Flags, Setting};
use crate::text::Text;

/// A value as its JSON text, which lies in a document; none if the member is absent.
#[derive(Clone, Copy, Debug)]
pub struct RawField<'a> {
    pub document: &'a Bytes,
    pub json: Option<&'a str>,
}

/// The members with these names; none if `json` is not an object.
pub fn read_fields<'a, const N: usize>(
    document: &'a Bytes,
    json: &'a str,
    names: &'static [&'static str; N],
) -> Option<[RawField<'a>; N]> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let found = FieldsVisitor(names).deserialize(&mut reader).ok()?;
    reader.end().ok()?;
    Some(found.map(|json| RawField { document, json }))
}

/// The names asked for; reads an object into the value of each.
struct FieldsVisitor<const N: usize>(&'static [&'static str; N]);

impl<'a, const N: usize> DeserializeSeed<'a> for FieldsVisitor<N> {
    type Value = [Option<&'a str>; N];

    fn deserialize<D: Deserializer<'a>>(self, reader: D) -> Result<Self::Value, D::Error> {
        reader.deserialize_map(self)
    }
}

impl<'a, const N: usize> Visitor<'a> for FieldsVisitor<N> {
    type Value = [Option<&'a str>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let (mut camel, mut snake) = ([None; N], [None; N]);
        while let Some(name_match) = map.next_key_seed(NameVisitor(self.0))? {
            let value = match name_match {
                Some(NameMatch::Camel(index)) => camel.get_mut(index),
                Some(NameMatch::Snake(index)) => snake.get_mut(index),
                None => None,
            };
            match value {
                Some(value) => *value = Some(map.next_value::<&'a RawValue>()?.get()),
                None => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        for (value, other) in camel.iter_mut().zip(snake) {
            if other.is_some() && value.is_none_or(|json| json == "null") {
                *value = other;
            }
        }
        Ok(camel)
    }
}

/// One name: its place among those asked for.
struct NameVisitor(&'static [&'static str]);

enum NameMatch {
    Camel(usize),
    Snake(usize),
}

impl<'a> DeserializeSeed<'a> for NameVisitor {
    type Value = Option<NameMatch>;

    fn deserialize<D: Deserializer<'a>>(self, reader: D) -> Result<Self::Value, D::Error> {
        reader.deserialize_str(self)
    }
}

impl Visitor<'_> for NameVisitor {
    type Value = Option<NameMatch>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        let position = |matches: &dyn Fn(&str) -> bool| self.0.iter().position(|known| matches(known));
        let camel = position(&|known| known.eq_ignore_ascii_case(name)).map(NameMatch::Camel);
        Ok(camel.or_else(|| {
            let snake = name.contains('_').then(|| position(&|known| is_snake(name, known)));
            snake.flatten().map(NameMatch::Snake)
        }))
    }
}

/// Whether `name` is the snake_case of `known`: `channel_id` of `channelId`.
fn is_snake(name: &str, known: &str) -> bool {
    let snake = known.bytes().flat_map(|b| b.is_ascii_uppercase().then_some(b'_').into_iter().chain([b]));
    name.bytes().map(|b| b.to_ascii_lowercase()).eq(snake.map(|b| b.to_ascii_lowercase()))
}

/// The value of a member is not what it has to be.
#[derive(Clone, Copy, Debug)]
pub struct InvalidValue;

impl<'a> RawField<'a> {
    /// The JSON text; none if the member is absent or null.
    pub fn non_null(self) -> Option<&'a str> {
        self.json.filter(|json| *json != "null")
    }

    /// A string; empty if the member is absent.
    pub fn string(self) -> Result<Text, InvalidValue> {
        let Some(json) = self.non_null() else { return Ok(Text::EMPTY) };
        match unquote_plain(json) {
            Some(inner) => Ok(self.slice(inner)),
            None => unescape(json).map(Text::from),
        }
    }

    /// A string that is at most as long as the binary protocol carries; empty if the member is absent.
    pub fn text(self) -> Result<Text, InvalidValue> {
        let text = self.string()?;
        if text.len() <= TEXT_MAX { Ok(text) } else { Err(InvalidValue) }
    }

    /// This part of the document, without copying it.
    pub fn slice(self, part: &str) -> Text {
        Text::try_from(self.document.slice_ref(part.as_bytes())).unwrap_or_default()
    }

    /// A whole number; zero if the member is absent.
    pub fn number<T: for<'n> serde::Deserialize<'n> + Default>(self) -> Result<T, InvalidValue> {
        self.non_null().map_or_else(|| Ok(T::default()), |json| serde_json::from_str(json).map_err(|_| InvalidValue))
    }

    fn flag(self) -> Result<bool, InvalidValue> {
        self.number()
    }

    /// The bits whose flags are set in an object.
    fn bits<const N: usize>(self, names: &'static [&'static str; N], masks: [u8; N]) -> Result<u8, InvalidValue> {
        let Some(json) = self.non_null() else { return Ok(0) };
        let flags = read_fields(self.document, json, names).ok_or(InvalidValue)?;
        let mut bits = 0;
        for (flag, mask) in flags.into_iter().zip(masks) {
            bits |= if flag.flag()? { mask } else { 0 };
        }
        Ok(bits)
    }

    /// A `header` object.
    pub fn header(self) -> Result<Flags, InvalidValue> {
        self.bits(&HEADER, HEADER_BITS.map(|f| f.0)).map(Flags)
    }

    /// A `setting` object.
    pub fn setting(self) -> Result<Setting, InvalidValue> {
        self.bits(&SETTING, SETTING_BITS.map(|s| s.0)).map(Setting)
    }

    /// A message id: a string of decimal digits, or a number.
    pub fn message_id(self) -> Result<i64, InvalidValue> {
        match self.json.and_then(unquote_plain) {
            Some(digits) => digits.parse().map_err(|_| InvalidValue),
            None => self.number(),
        }
    }

    /// The payload that a client sends: base64, or JSON text, in a string; or an object or an array, which stands for its own text
    /// without white space.
    pub fn payload(self) -> Result<Bytes, InvalidValue> {
        let Some(json) = self.non_null() else { return Ok(Bytes::new()) };
        match json.as_bytes().first() {
            Some(b'"') => match unquote_plain(json) {
                Some(text) => decode_text(text),
                None => decode_text(&unescape(json)?),
            },
            Some(b'{' | b'[') => Ok(compact(json)),
            _ => Err(InvalidValue),
        }
    }

    /// The payload that a server sends: an object stands for its text as it is.
    pub fn server_payload(self) -> Result<Bytes, InvalidValue> {
        match self.json {
            Some(json) if json.starts_with('{') => Ok(self.document.slice_ref(json.as_bytes())),
            _ => self.payload(),
        }
    }
}

/// Members of `header`, and their bits, in the order in which they are written.
pub const HEADER: [&str; 4] = ["noPersist", "redDot", "syncOnce", "dup"];
pub const HEADER_BITS: [Flags; 4] = [Flags::NO_PERSIST, Flags::RED_DOT, Flags::SYNC_ONCE, Flags::DUP];
/// The same of `setting`.
pub const SETTING: [&str; 4] = ["receipt", "signal", "stream", "topic"];
pub const SETTING_BITS: [Setting; 4] = [Setting::RECEIPT, Setting::SIGNAL, Setting::STREAM, Setting::TOPIC];

/// What stands between the quotes of a string without escapes.
fn unquote_plain(json: &str) -> Option<&str> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    (!inner.as_bytes().contains(&b'\\')).then_some(inner)
}

/// No base64 begins like a JSON object or array.
fn decode_text(text: &str) -> Result<Bytes, InvalidValue> {
    if !text.starts_with(['{', '[']) {
        return decode_base64(text);
    }
    let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json { Ok(Bytes::copy_from_slice(text.as_bytes())) } else { Err(InvalidValue) }
}

/// Line breaks in the text are tolerated, as the reference does.
fn decode_base64(text: &str) -> Result<Bytes, InvalidValue> {
    let line_break = |c: char| matches!(c, '\r' | '\n');
    let decoded =
        if text.contains(line_break) { STANDARD.decode(text.replace(line_break, "")) } else { STANDARD.decode(text) };
    decoded.map(Bytes::from).map_err(|_| InvalidValue)
}

fn unescape(json: &str) -> Result<String, InvalidValue> {
    serde_json::from_str(json).map_err(|_| InvalidValue)
}

/// Valid JSON without the white space between its tokens.
fn compact(json: &str) -> Bytes {
    let (mut quoted, mut escaped) = (false, false);
    let keep = |byte: &u8| {
        let blank = !quoted && matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        quoted ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        !blank
    };
    json.bytes().filter(keep).collect()
}
