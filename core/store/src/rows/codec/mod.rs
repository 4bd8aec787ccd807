//! Encodes metadata rows and slot commands as Protocol Buffers (docs/internals/storage.md).
//!
//! The derive macro of prost accepts neither domain types such as `Text` and `u16`, nor variants with named fields. A
//! type therefore lists its field numbers in one of the [`macros`], and the Rust type of a field selects its wire type.
//!
//! A missing field is 0, empty or `None`, so a new field leaves the stored rows valid. Decoding accepts only the bytes
//! that encoding produces. In particular, it rejects unknown fields: a replica that dropped one would diverge.

mod macros;
mod values;

pub(crate) use macros::*;

use crate::rows::CorruptRow;
use alloc::vec::Vec;
use bytes::Bytes;
use prost::encoding::{WireType, decode_varint, encode_key, encode_varint, encoded_len_varint};

/// The format byte of all rows with this encoding. No positional row has it.
pub(crate) const FORMAT: u8 = 0x10;

pub(crate) type Decoded<T> = Result<T, CorruptRow>;

/// A number, a string or a message.
pub(crate) trait Value: Sized {
    const WIRE_TYPE: WireType = WireType::LengthDelimited;

    /// Appends the value without a key and a length.
    fn put_value(&self, out: &mut Vec<u8>);

    /// Reads the value from a reader that has nothing else.
    fn get_value(r: &mut Reader<'_>) -> Decoded<Self>;
}

/// A type with numbered variants, each of which is a message.
pub(crate) trait Oneof: Sized {
    const TAGS: &[u16];

    fn tag(&self) -> u16;

    fn put_variant(&self, out: &mut Vec<u8>);

    fn get_variant(tag: u16, r: &mut Reader<'_>) -> Decoded<Self>;
}

/// A field of a message: a [`Value`], or an `Option` or a `Vec` of values.
pub(crate) trait Field: Sized {
    fn put_field(&self, tag: u16, out: &mut Vec<u8>);

    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self>;
}

// `inline(never)` compiles these functions once per type instead of once per field.
impl<T: Value> Field for T {
    #[inline(never)]
    fn put_field(&self, tag: u16, out: &mut Vec<u8>) {
        let start = out.len();
        if put_tagged(tag, T::WIRE_TYPE, out, &|out| self.put_value(out)) == [0] {
            out.truncate(start);
        }
    }

    #[inline(never)]
    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self> {
        r.nonzero_field(tag, T::WIRE_TYPE)?.read_all(T::get_value)
    }
}

impl<T: Value> Field for Option<T> {
    fn put_field(&self, tag: u16, out: &mut Vec<u8>) {
        put_repeated(self.as_slice(), tag, out);
    }

    #[inline(never)]
    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self> {
        r.field(tag, T::WIRE_TYPE)?.map(|value| value.read_all(T::get_value)).transpose()
    }
}

impl<T: Value> Field for Vec<T> {
    fn put_field(&self, tag: u16, out: &mut Vec<u8>) {
        put_repeated(self, tag, out);
    }

    #[inline(never)]
    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self> {
        let mut values = Self::new();
        while let Some(value) = Option::get_field(tag, r)? {
            values.push(value);
        }
        Ok(values)
    }
}

fn put_repeated<T: Value>(values: &[T], tag: u16, out: &mut Vec<u8>) {
    for value in values {
        put_tagged(tag, T::WIRE_TYPE, out, &|out| value.put_value(out));
    }
}

/// Appends a field with the value that `put` writes, and returns the bytes after its key.
pub(crate) fn put_tagged<'a>(tag: u16, wire: WireType, out: &'a mut Vec<u8>, put: &dyn Fn(&mut Vec<u8>)) -> &'a [u8] {
    encode_key(tag.into(), wire, out);
    let start = out.len();
    put(out);
    if wire == WireType::LengthDelimited {
        let len = (out.len() - start) as u64;
        encode_varint(len, out);
        out[start..].rotate_right(encoded_len_varint(len));
    }
    &out[start..]
}

/// The unread part of a value.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    /// The buffer that contains `rest`. Decoded strings share it.
    buffer: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(buffer: &'a Bytes) -> Self {
        Self { buffer, rest: buffer }
    }

    /// Calls `read`, and fails if bytes remain.
    pub(crate) fn read_all<T>(mut self, read: impl FnOnce(&mut Self) -> Decoded<T>) -> Decoded<T> {
        let value = read(&mut self)?;
        if self.rest.is_empty() { Ok(value) } else { Err(CorruptRow) }
    }

    /// Reads the next field as the variant with its number.
    pub(crate) fn variant<T: Oneof>(&mut self) -> Decoded<T> {
        let tag = u16::try_from({ *self }.varint()? >> 3).map_err(|_| CorruptRow)?;
        self.field(tag, WireType::LengthDelimited)?.ok_or(CorruptRow)?.read_all(|r| T::get_variant(tag, r))
    }

    #[inline]
    fn varint(&mut self) -> Decoded<u64> {
        // Most tags, lengths and values have one byte.
        if let Some((&byte, rest)) = self.rest.split_first()
            && byte < 0x80
        {
            self.rest = rest;
            return Ok(u64::from(byte));
        }
        let len = self.rest.len();
        decode_varint(&mut self.rest).ok().filter(|n| encoded_len_varint(*n) == len - self.rest.len()).ok_or(CorruptRow)
    }

    /// Takes the value of the next field, if that field has the number `tag`.
    fn field(&mut self, tag: u16, wire: WireType) -> Decoded<Option<Self>> {
        let mut next = *self;
        if next.rest.is_empty() || next.varint()? != (u64::from(tag) << 3 | wire as u64) {
            return Ok(None);
        }
        let len = match wire {
            // The reader of the value validates it.
            WireType::Varint => next.rest.iter().position(|byte| *byte < 0x80).ok_or(CorruptRow)? + 1,
            _ => usize::try_from(next.varint()?).map_err(|_| CorruptRow)?,
        };
        (next.rest, self.rest) = next.rest.split_at_checked(len).ok_or(CorruptRow)?;
        Ok(Some(next))
    }

    /// Like [`Self::field`], for a field that is omitted if it is 0 or empty.
    fn nonzero_field(&mut self, tag: u16, wire: WireType) -> Decoded<Self> {
        let zero: &[u8] = if wire == WireType::Varint { &[0] } else { &[] };
        match self.field(tag, wire)? {
            Some(value) if matches!((wire, value.rest), (WireType::Varint, [0]) | (_, [])) => Err(CorruptRow),
            value => Ok(value.unwrap_or(Self { rest: zero, ..*self })),
        }
    }
}

/// Returns whether `tags` are positive and strictly ascending.
pub(crate) const fn are_valid_tags(tags: &[u16]) -> bool {
    match tags {
        [] => true,
        [.., previous, last] if *previous >= *last => false,
        [rest @ .., last] => *last > 0 && are_valid_tags(rest),
    }
}
