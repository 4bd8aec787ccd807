//! Looks up the fields of a JSON object by name and converts their values (wire-protocol 9.1).
//!
//! Names are case-insensitive, and unknown fields are skipped. If a name occurs more than once, the last value is used.
//! Callers request fields by their camelCase names. Some clients send snake_case names instead, so the snake_case field
//! is used if the camelCase field is absent or null.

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

/// The unparsed value of a field.
#[derive(Clone, Copy, Debug)]
pub struct RawField<'a> {
    /// The buffer that `json` points into. Values are sliced from it without copying.
    pub document: &'a Bytes,
    /// The raw JSON of the value, or `None` if the field is absent.
    pub json: Option<&'a str>,
}

/// Returns the fields of `json` in the order of `names`, or `None` if `json` is not a valid object. `json` must be a
/// slice of `document`.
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

/// Deserializes an object into the raw value of each requested field.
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
        let mut camel = [None; N];
        let mut snake = [None; N];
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
        for (value, snake_value) in camel.iter_mut().zip(snake) {
            if snake_value.is_some() && value.is_none_or(|json| json == "null") {
                *value = snake_value;
            }
        }
        Ok(camel)
    }
}

/// Deserializes a field name into its index among the requested names.
struct NameVisitor(&'static [&'static str]);

/// The spelling in which a field name matched, with its index among the requested names.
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

/// Returns `true` if `name` is the snake_case form of `known`, ignoring case. Example: `channel_id` for `channelId`.
fn is_snake(name: &str, known: &str) -> bool {
    let snake = known.bytes().flat_map(|b| b.is_ascii_uppercase().then_some(b'_').into_iter().chain([b]));
    name.bytes().map(|b| b.to_ascii_lowercase()).eq(snake.map(|b| b.to_ascii_lowercase()))
}

/// The error for a field value that has the wrong type or is out of range.
#[derive(Clone, Copy, Debug)]
pub struct InvalidValue;

impl<'a> RawField<'a> {
    /// Returns the raw JSON, or `None` if the field is absent or null.
    pub fn non_null(self) -> Option<&'a str> {
        self.json.filter(|json| *json != "null")
    }

    /// Parses a string of any length. Returns an empty string if the field is absent or null.
    pub fn string(self) -> Result<Text, InvalidValue> {
        let Some(json) = self.non_null() else { return Ok(Text::EMPTY) };
        match unquote_plain(json) {
            Some(inner) => Ok(self.slice(inner)),
            None => unescape(json).map(Text::from),
        }
    }

    /// Parses a string of at most `TEXT_MAX` bytes, the limit of the binary protocol. Returns an empty string if the
    /// field is absent or null.
    pub fn text(self) -> Result<Text, InvalidValue> {
        let text = self.string()?;
        if text.len() <= TEXT_MAX { Ok(text) } else { Err(InvalidValue) }
    }

    /// Converts `part`, which must be a slice of the document, into a `Text`. A long part is not copied.
    pub fn slice(self, part: &str) -> Text {
        Text::try_from(self.document.slice_ref(part.as_bytes())).unwrap_or_default()
    }

    /// Parses an integer. Returns 0 if the field is absent or null.
    pub fn number<T: for<'n> serde::Deserialize<'n> + Default>(self) -> Result<T, InvalidValue> {
        self.non_null().map_or_else(|| Ok(T::default()), |json| serde_json::from_str(json).map_err(|_| InvalidValue))
    }

    /// Parses a boolean. Returns `false` if the field is absent or null. `number` works here because it is generic over
    /// the result type.
    fn flag(self) -> Result<bool, InvalidValue> {
        self.number()
    }

    /// Parses an object of boolean fields into a bit set. The field `names[i]` sets the bit `masks[i]`.
    fn bits<const N: usize>(self, names: &'static [&'static str; N], masks: [u8; N]) -> Result<u8, InvalidValue> {
        let Some(json) = self.non_null() else { return Ok(0) };
        let flags = read_fields(self.document, json, names).ok_or(InvalidValue)?;
        let mut bits = 0;
        for (flag, mask) in flags.into_iter().zip(masks) {
            bits |= if flag.flag()? { mask } else { 0 };
        }
        Ok(bits)
    }

    /// Parses a `header` object.
    pub fn header(self) -> Result<Flags, InvalidValue> {
        self.bits(&HEADER, HEADER_BITS.map(|f| f.0)).map(Flags)
    }

    /// Parses the `header` of a SEND. `redDot` defaults to `true`, unless `noPersist` or `syncOnce` is set.
    pub fn send_header(self) -> Result<Flags, InvalidValue> {
        let flags = self.header()?;
        if flags.red_dot() || flags.no_persist() || flags.sync_once() {
            return Ok(flags);
        }
        let fields = self.non_null().and_then(|json| read_fields(self.document, json, &["redDot"]));
        let is_explicit = fields.is_some_and(|[red_dot]| red_dot.non_null().is_some());
        Ok(if is_explicit { flags } else { flags.with(Flags::RED_DOT) })
    }

    /// Parses a `setting` object.
    pub fn setting(self) -> Result<Setting, InvalidValue> {
        self.bits(&SETTING, SETTING_BITS.map(|s| s.0)).map(Setting)
    }

    /// Parses a message ID, which is either a decimal string or a number. Returns 0 if the field is absent or null.
    pub fn message_id(self) -> Result<i64, InvalidValue> {
        match self.json.and_then(unquote_plain) {
            Some(digits) => digits.parse().map_err(|_| InvalidValue),
            None => self.number(),
        }
    }

    /// Parses the payload of a client's SEND, which can have these forms:
    ///
    /// - A string that contains base64, which is decoded.
    /// - A string that contains the JSON text of an object or array, which is used unchanged.
    /// - An inline object or array, which becomes its JSON text without the whitespace between tokens.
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

    /// Parses the payload of a RECV from the server. Unlike `Self::payload`, this keeps the whitespace of an inline
    /// object.
    pub fn server_payload(self) -> Result<Bytes, InvalidValue> {
        match self.json {
            Some(json) if json.starts_with('{') => Ok(self.document.slice_ref(json.as_bytes())),
            _ => self.payload(),
        }
    }
}

/// The field names of the `header` object, in output order.
pub const HEADER: [&str; 4] = ["noPersist", "redDot", "syncOnce", "dup"];
/// The bit for each name in `HEADER`.
pub const HEADER_BITS: [Flags; 4] = [Flags::NO_PERSIST, Flags::RED_DOT, Flags::SYNC_ONCE, Flags::DUP];
/// The field names of the `setting` object, in output order.
pub const SETTING: [&str; 4] = ["receipt", "signal", "stream", "topic"];
/// The bit for each name in `SETTING`.
pub const SETTING_BITS: [Setting; 4] = [Setting::RECEIPT, Setting::SIGNAL, Setting::STREAM, Setting::TOPIC];

/// Returns the content of a JSON string, or `None` if `json` is not a string or contains escapes.
fn unquote_plain(json: &str) -> Option<&str> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    (!inner.as_bytes().contains(&b'\\')).then_some(inner)
}

/// Decodes a payload string that holds JSON or base64. This is unambiguous, because base64 never starts with `{` or
/// `[`.
fn decode_text(text: &str) -> Result<Bytes, InvalidValue> {
    if !text.starts_with(['{', '[']) {
        return decode_base64(text);
    }
    let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json { Ok(Bytes::copy_from_slice(text.as_bytes())) } else { Err(InvalidValue) }
}

/// Decodes standard base64. Line breaks are ignored, as in upstream WuKongIM.
fn decode_base64(text: &str) -> Result<Bytes, InvalidValue> {
    let line_break = |c: char| matches!(c, '\r' | '\n');
    let decoded =
        if text.contains(line_break) { STANDARD.decode(text.replace(line_break, "")) } else { STANDARD.decode(text) };
    decoded.map(Bytes::from).map_err(|_| InvalidValue)
}

fn unescape(json: &str) -> Result<String, InvalidValue> {
    serde_json::from_str(json).map_err(|_| InvalidValue)
}

/// Removes the whitespace between the tokens of valid JSON.
fn compact(json: &str) -> Bytes {
    let mut quoted = false;
    let mut escaped = false;
    let keep = |byte: &u8| {
        let blank = !quoted && matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        quoted ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        !blank
    };
    json.bytes().filter(keep).collect()
}
