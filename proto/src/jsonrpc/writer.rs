//! A minimal JSON writer that appends directly to a byte buffer. It writes JSON-RPC documents and the data of message
//! events.

use core::fmt::{Display, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};

use super::fields::{HEADER, HEADER_BITS, SETTING, SETTING_BITS};
use crate::codes::{Flags, Setting};
use crate::text::Text;

/// Writes the fields of one JSON object.
pub struct ObjectWriter<'b> {
    out: &'b mut BytesMut,
    /// Whether no field has been written yet.
    empty: bool,
}

/// Appends a JSON object whose fields are added by `write`.
pub fn object(out: &mut BytesMut, write: impl FnOnce(&mut ObjectWriter<'_>)) {
    out.put_u8(b'{');
    let mut object = ObjectWriter { out, empty: true };
    write(&mut object);
    object.out.put_u8(b'}');
}

impl ObjectWriter<'_> {
    /// Writes the name of the next field and returns the buffer, to which the caller must append the value.
    fn name(&mut self, name: &str) -> &mut BytesMut {
        if !self.empty {
            self.out.put_u8(b',');
        }
        self.empty = false;
        put_quoted(self.out, name);
        self.out.put_u8(b':');
        self.out
    }

    pub fn object(&mut self, name: &str, write: impl FnOnce(&mut ObjectWriter<'_>)) {
        object(self.name(name), write);
    }

    /// Writes a field whose value is raw JSON, without validating or escaping it.
    pub fn json(&mut self, name: &str, json: &str) {
        self.name(name).put_slice(json.as_bytes());
    }

    pub fn text(&mut self, name: &str, text: &str) {
        put_quoted(self.name(name), text);
    }

    pub fn number(&mut self, name: &str, number: impl Display) {
        // Writing to a `BytesMut` cannot fail, because it grows as needed.
        let _ = write!(self.name(name), "{number}");
    }

    /// Writes a number as a JSON string of decimal digits.
    pub fn digits(&mut self, name: &str, number: i64) {
        let _ = write!(self.name(name), "\"{number}\"");
    }

    pub fn base64(&mut self, name: &str, bytes: &[u8]) {
        let out = self.name(name);
        out.put_u8(b'"');
        let at = out.len();
        out.resize(at + base64::encoded_len(bytes.len(), true).unwrap_or_default(), 0);
        let written = STANDARD.encode_slice(bytes, &mut out[at..]).unwrap_or_default();
        out.truncate(at + written);
        out.put_u8(b'"');
    }

    /// Writes a string field, unless `text` is empty.
    pub fn text_if_any(&mut self, name: &str, text: &Text) {
        if !text.is_empty() {
            self.text(name, text);
        }
    }

    /// Writes a number field, unless `number` is 0.
    pub fn number_if_any(&mut self, name: &str, number: impl Into<i64>) {
        let number = number.into();
        if number != 0 {
            self.number(name, number);
        }
    }

    /// Writes an object that has the field `names[i]` set to `true` for each `masks[i]` that is set in `bits`.
    fn flags<const N: usize>(&mut self, name: &str, bits: u8, names: [&str; N], masks: [u8; N]) {
        self.object(name, |flags| {
            let set = names.iter().zip(masks).filter(|(_, mask)| bits & mask != 0);
            set.for_each(|(name, _)| flags.json(name, "true"));
        });
    }

    /// Writes the `header` object.
    pub fn header(&mut self, flags: Flags) {
        self.flags("header", flags.0, HEADER, HEADER_BITS.map(|f| f.0));
    }

    /// Writes the `header` of a SEND or RECV. It always has `redDot`, which defaults to `true` in the server and in
    /// WuKongEasySDK-Android 1.0.2.
    pub fn message_header(&mut self, flags: Flags) {
        self.object("header", |header| {
            for (name, bit) in HEADER.into_iter().zip(HEADER_BITS) {
                if flags.0 & bit.0 != 0 {
                    header.json(name, "true");
                } else if bit == Flags::RED_DOT {
                    header.json(name, "false");
                }
            }
        });
    }

    /// Writes the `header` object, unless none of the flags in `HEADER_BITS` is set in `flags`.
    pub fn header_if_any(&mut self, flags: Flags) {
        if HEADER_BITS.iter().any(|bit| flags.0 & bit.0 != 0) {
            self.header(flags);
        }
    }

    /// Writes the `setting` object, unless none of the bits in `SETTING_BITS` is set in `setting`.
    pub fn setting_if_any(&mut self, setting: Setting) {
        if SETTING_BITS.iter().any(|bit| setting.0 & bit.0 != 0) {
            self.flags("setting", setting.0, SETTING, SETTING_BITS.map(|s| s.0));
        }
    }
}

/// Appends `text` as a JSON string, including the quotes.
fn put_quoted(out: &mut BytesMut, text: &str) {
    out.put_u8(b'"');
    put_escaped(out, text);
    out.put_u8(b'"');
}

/// Appends the escaped content of a JSON string, without quotes.
///
/// Like upstream WuKongIM, this also escapes characters that are unsafe in HTML or JavaScript. Each character is
/// escaped independently, so a string can be written in several calls.
pub fn put_escaped(out: &mut BytesMut, text: &str) {
    let mut from = 0;
    for (at, c) in text.char_indices() {
        let short_escape = match c {
            '"' => "\\\"",
            '\\' => "\\\\",
            '\n' => "\\n",
            '\r' => "\\r",
            '\t' => "\\t",
            // These characters are written as `\uXXXX` below.
            '\0'..='\u{1F}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => "",
            _ => continue,
        };
        out.put_slice(&text.as_bytes()[from..at]);
        from = at + c.len_utf8();
        if short_escape.is_empty() {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.put_slice(short_escape.as_bytes());
        }
    }
    out.put_slice(&text.as_bytes()[from..]);
}
