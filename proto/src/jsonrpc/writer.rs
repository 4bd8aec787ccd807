//! JSON text, written straight into the buffer.

use core::fmt::{Display, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};

use super::fields::{HEADER, HEADER_BITS, SETTING, SETTING_BITS};
use crate::codes::{Flags, Setting};
use crate::text::Text;

/// An object that is being written.
pub struct ObjectWriter<'b> {
    out: &'b mut BytesMut,
    empty: bool,
}

/// Writes an object with the members that `write` puts.
pub fn object(out: &mut BytesMut, write: impl FnOnce(&mut ObjectWriter<'_>)) {
    out.put_u8(b'{');
    let mut object = ObjectWriter { out, empty: true };
    write(&mut object);
    object.out.put_u8(b'}');
}

impl ObjectWriter<'_> {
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

    /// JSON as it is.
    pub fn json(&mut self, name: &str, json: &str) {
        self.name(name).put_slice(json.as_bytes());
    }

    pub fn text(&mut self, name: &str, text: &str) {
        put_quoted(self.name(name), text);
    }

    pub fn number(&mut self, name: &str, number: impl Display) {
        // Writing into a buffer that grows cannot fail.
        let _ = write!(self.name(name), "{number}");
    }

    /// A number as a string of decimal digits.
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

    /// Nothing if the text is empty.
    pub fn text_if_any(&mut self, name: &str, text: &Text) {
        if !text.is_empty() {
            self.text(name, text);
        }
    }

    /// Nothing if the number is zero.
    pub fn number_if_any(&mut self, name: &str, number: impl Into<i64>) {
        let number = number.into();
        if number != 0 {
            self.number(name, number);
        }
    }

    fn flags<const N: usize>(&mut self, name: &str, bits: u8, names: [&str; N], masks: [u8; N]) {
        self.object(name, |flags| {
            let set = names.iter().zip(masks).filter(|(_, mask)| bits & mask != 0);
            set.for_each(|(name, _)| flags.json(name, "true"));
        });
    }

    /// A `header` object.
    pub fn header(&mut self, flags: Flags) {
        self.flags("header", flags.0, HEADER, HEADER_BITS.map(|f| f.0));
    }

    /// The same; nothing without flags.
    pub fn header_if_any(&mut self, flags: Flags) {
        if HEADER_BITS.iter().any(|bit| flags.0 & bit.0 != 0) {
            self.header(flags);
        }
    }

    /// A `setting` object; nothing without a bit that has a name here.
    pub fn setting_if_any(&mut self, setting: Setting) {
        if SETTING_BITS.iter().any(|bit| setting.0 & bit.0 != 0) {
            self.flags("setting", setting.0, SETTING, SETTING_BITS.map(|s| s.0));
        }
    }
}

/// A string, with the escapes of the reference: what JSON demands, and what HTML or JavaScript would stumble over.
fn put_quoted(out: &mut BytesMut, text: &str) {
    out.put_u8(b'"');
    put_escaped(out, text);
    out.put_u8(b'"');
}

/// What stands between the quotes. That of two texts, one after the other, is that of both.
pub fn put_escaped(out: &mut BytesMut, text: &str) {
    let mut from = 0;
    for (at, c) in text.char_indices() {
        let short = match c {
            '"' => "\\\"",
            '\\' => "\\\\",
            '\n' => "\\n",
            '\r' => "\\r",
            '\t' => "\\t",
            '\0'..='\u{1F}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => "",
            _ => continue,
        };
        out.put_slice(&text.as_bytes()[from..at]);
        from = at + c.len_utf8();
        if short.is_empty() {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.put_slice(short.as_bytes());
        }
    }
    out.put_slice(&text.as_bytes()[from..]);
}
