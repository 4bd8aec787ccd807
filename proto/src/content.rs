//! Reads the fields of a payload by which the SDKs recognize commands and system messages.
//!
//! The SDKs parse payloads differently. Android accepts comments, unquoted names and octal numbers, iOS accepts UTF-16,
//! and all convert strings to numbers. This module imitates none of them. It reads standard JSON, and reports a payload
//! on which parsers could disagree as [`AmbiguousContent`].

use alloc::borrow::Cow;
use alloc::string::String;
use core::fmt;
use core::ops::RangeInclusive;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The content type of commands.
pub const COMMAND_TYPE: i32 = 99;
/// The content types of system messages, which apps display without a sender.
pub const SYSTEM_TYPES: RangeInclusive<i32> = 1000..=2000;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The error for a payload from which two JSON parsers could read different values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AmbiguousContent;

/// Returns the field `type` of a payload, or `None` if no SDK reads a number from it.
///
/// # Errors
/// Fails if the type depends on the parser.
pub fn content_type(payload: &[u8]) -> Result<Option<i32>, AmbiguousContent> {
    if !may_start_object(payload) {
        return Ok(None);
    }
    match read_fields(payload, ["type"]) {
        Ok([value]) => value.map_or(Ok(None), parse_type),
        Err(error) if may_contain_type(payload) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Returns whether `payload` has the content type of commands.
#[must_use]
pub fn is_command(payload: &[u8]) -> bool {
    // Most payloads need no parsing, because the type has the digits 99 or an escape sequence.
    let may_have_type = payload.contains(&b'\\') || payload.windows(2).any(|digits| digits == b"99");
    may_have_type && content_type(payload).is_ok_and(|number| number == Some(COMMAND_TYPE))
}

fn parse_type(json: &str) -> Result<Option<i32>, AmbiguousContent> {
    let text = field_text(json);
    // Names such as "text", and also `null`, booleans and objects, are not converted to a reserved number.
    if text.chars().next().is_none_or(|first| first.is_alphabetic() || first == '{') {
        return Ok(None);
    }
    let number = text.strip_suffix(".0").unwrap_or(&text);
    let is_decimal = number == "0" || !number.starts_with(['0', '+']);
    number.parse().ok().filter(|_| is_decimal).map(Some).ok_or(AmbiguousContent)
}

/// Returns the content of a JSON string. Returns any other JSON value unchanged.
#[must_use]
pub fn field_text(json: &str) -> Cow<'_, str> {
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(text) if !text.contains('\\') => text.into(),
        Some(_) => serde_json::from_str::<String>(json).map_or(json.into(), Cow::Owned),
        None => json.into(),
    }
}

/// Returns the JSON values of the fields `names` of an object. Names are case-insensitive, as in Go.
///
/// # Errors
/// Fails if `json` is not a standard JSON object, or has one of the fields twice.
pub fn read_fields<'a, const N: usize>(
    json: &'a [u8],
    names: [&'static str; N],
) -> Result<[Option<&'a str>; N], AmbiguousContent> {
    let mut reader = serde_json::Deserializer::from_str(core::str::from_utf8(json).map_err(|_| AmbiguousContent)?);
    let values = reader.deserialize_map(UniqueFields(names));
    reader.end().and(values).map_err(|_| AmbiguousContent)
}

/// The names of the fields to read, each of which may occur only once.
struct UniqueFields<const N: usize>([&'static str; N]);

impl<'a, const N: usize> Visitor<'a> for UniqueFields<N> {
    type Value = [Option<&'a str>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut values = [None; N];
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = field_text(name.get());
            // Some string types drop a leading byte order mark, or end at NUL.
            let name = name.trim_start_matches(BYTE_ORDER_MARK).split('\0').next().unwrap_or_default();
            let field = self.0.iter().zip(&mut values).find(|(known, _)| known.eq_ignore_ascii_case(name));
            if field.is_some_and(|(_, found)| found.replace(value.get()).is_some()) {
                return Err(serde::de::Error::custom("duplicate field"));
            }
        }
        Ok(values)
    }
}

/// Decodes UTF-8 including its overlong forms. Omits NUL and byte order marks, so that ASCII text in UTF-16 or UTF-32
/// is decoded too.
fn lenient_chars(payload: &[u8]) -> impl Iterator<Item = char> {
    let mut bytes = payload.iter().copied().peekable();
    let chars = core::iter::from_fn(move || {
        let first = bytes.next()?;
        let mut code = u32::from(first) & (0x7f >> first.leading_ones());
        for _ in 1..first.leading_ones() {
            let Some(next) = bytes.next_if(|byte| byte.leading_ones() == 1) else {
                return Some(char::REPLACEMENT_CHARACTER);
            };
            code = code << 6 | u32::from(next & 0x3f);
        }
        Some(char::from_u32(code).filter(|_| first.leading_ones() != 1).unwrap_or(char::REPLACEMENT_CHARACTER))
    });
    chars.filter(|c| !matches!(*c, '\0' | BYTE_ORDER_MARK))
}

/// Returns whether the first visible character of `payload` starts an object or a comment.
fn may_start_object(payload: &[u8]) -> bool {
    let mut chars = lenient_chars(payload);
    match chars.find(|c| *c > ' ' && !c.is_whitespace() && *c != char::REPLACEMENT_CHARACTER) {
        Some('/' | '#') => chars.any(|c| c == '{'),
        first => first == Some('{'),
    }
}

/// Returns whether a lenient parser could find the name `type` in `payload`. The patterns are long enough that
/// encrypted or compressed data practically never matches.
fn may_contain_type(payload: &[u8]) -> bool {
    let text: String = lenient_chars(payload).map(|c| c.to_ascii_lowercase()).collect();
    // The escapes of the four letters need only decimal digits. Java also accepts a sign and non-ASCII digits.
    let is_escape = |rest: &str| rest.chars().take(4).filter(|c| c.is_numeric() || *c == '+').count() == 4;
    let ends_name = |rest: &str| rest.starts_with(|c: char| c <= ' ' || "\"':=/#".contains(c));
    // Android reads an unknown escape such as `\y` as the letter.
    text.split("\\u").skip(1).any(is_escape) || text.replace('\\', "").split("type").skip(1).any(ends_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec::Vec;

    #[test]
    fn type_is_read_from_standard_json() {
        for (json, expected) in [
            (r#"{"content":"\"type\":99","reply":{"type":99},"type":1}"#, Some(1)),
            (r#" { "\u0074ype" : 99 } "#, Some(99)),
            (r#"{"Type":"9\u0039"}"#, Some(99)),
            (r#"{"\ufefftype\u0000":1000.0}"#, Some(1000)),
            (r#"{"type":"text"}"#, None),
            (r#"{"content":"type: 99"}"#, None),
        ] {
            assert_eq!(content_type(json.as_bytes()), Ok(expected), "{json}");
        }
    }

    #[test]
    fn type_that_depends_on_parser_is_ambiguous() {
        let values =
            ["99.5", "9.9e1", "0143", "0x63", "4294967395", "[1000]", r#"" 99""#, r#""0x63""#, r#"99,"type":1"#];
        let mut payloads: Vec<Vec<u8>> = values.map(|value| format!(r#"{{"type":{value}}}"#).into()).into();
        let texts = [
            "{type=99}",
            "{'t\\ype':99}",
            "{'\\u+074ype':99}",
            "{'\\u００７４ype':99}",
            "/**/{\"type\":99}",
            "#\n{\"type\":99}",
            "\u{feff}{\"type\":99}",
            "{\"type\":99}x",
        ];
        payloads.extend(texts.map(Vec::from));
        payloads.extend([b"{\"type\":99,\"a\":\"\xff\"}".to_vec(), b"\xc1\xbb\"\xc1\xb4ype\":99}".to_vec()]);
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            payloads.push("\u{feff}{\"type\":99}".encode_utf16().flat_map(encode).collect());
        }
        for payload in payloads {
            assert_eq!(content_type(&payload), Err(AmbiguousContent), "{}", payload.escape_ascii());
        }
    }

    #[test]
    fn binary_data_and_plain_text_have_no_type() {
        for first in 0..=u8::MAX {
            let payload: Vec<u8> = [first].into_iter().chain(0..=u8::MAX).collect();
            assert_eq!(content_type(&payload), Ok(None), "{first}");
        }
        for text in ["", "{hello}", "/help type 99", r#"try {"type":99}"#] {
            assert_eq!(content_type(text.as_bytes()), Ok(None), "{text}");
        }
    }
}
