//! Reads and writes big-endian integers and length-prefixed strings (wire-protocol 2.4). Client frames and the messages
//! on disk are both encoded with these primitives.
//!
//! Reading never panics on invalid input. Strings and byte fields are returned as slices of the source buffer, without
//! copying.

use core::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::TEXT_MAX;
use crate::text::Text;

/// An error from a [`Reader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadError {
    /// The input ends before or inside the field.
    Truncated {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
    /// The length prefix of a string exceeds [`TEXT_MAX`].
    TextTooLong {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
    /// A string is not valid UTF-8.
    InvalidUtf8 {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Truncated { at } => write!(f, "input is truncated in the field at offset {at}"),
            ReadError::TextTooLong { at } => write!(f, "string at offset {at} exceeds the limit of {TEXT_MAX} bytes"),
            ReadError::InvalidUtf8 { at } => write!(f, "string at offset {at} is not valid UTF-8"),
        }
    }
}

impl core::error::Error for ReadError {}

/// Reads fields sequentially from a buffer.
///
/// A read fails with [`ReadError::Truncated`] if too few bytes remain. After any error the position is unspecified, and
/// the caller must stop reading.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a Bytes,
    /// The index in `bytes` from which positions and error offsets are counted.
    start: usize,
    /// The index in `bytes` of the next unread byte.
    at: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader that starts at the first byte of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a Bytes) -> Reader<'a> {
        Reader { bytes, start: 0, at: 0 }
    }

    /// Creates a reader that starts after the first `skip` bytes, or at the end if `bytes` is shorter.
    #[must_use]
    pub fn with_offset(bytes: &'a Bytes, skip: usize) -> Reader<'a> {
        let start = skip.min(bytes.len());
        Reader { bytes, start, at: start }
    }

    /// Returns the number of bytes read so far, excluding those that [`with_offset`](Self::with_offset) skipped.
    #[must_use]
    pub fn position(&self) -> usize {
        self.at - self.start
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Returns `true` if all bytes have been read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    fn position_u32(&self) -> u32 {
        u32::try_from(self.position()).unwrap_or(u32::MAX)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        match self.bytes[self.at..].first_chunk::<N>() {
            Some(array) => {
                self.at += N;
                Ok(*array)
            }
            None => Err(ReadError::Truncated { at: self.position_u32() }),
        }
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, ReadError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a big-endian `u16`.
    pub fn u16(&mut self) -> Result<u16, ReadError> {
        self.array().map(u16::from_be_bytes)
    }

    /// Reads a big-endian `u32`.
    pub fn u32(&mut self) -> Result<u32, ReadError> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a big-endian `u64`.
    pub fn u64(&mut self) -> Result<u64, ReadError> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads a big-endian `i32` in two's complement.
    pub fn i32(&mut self) -> Result<i32, ReadError> {
        self.array().map(i32::from_be_bytes)
    }

    /// Reads a big-endian `i64` in two's complement.
    pub fn i64(&mut self) -> Result<i64, ReadError> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads the next `len` bytes without copying them.
    pub fn take(&mut self, len: usize) -> Result<Bytes, ReadError> {
        if len > self.remaining() {
            return Err(ReadError::Truncated { at: self.position_u32() });
        }
        let slice = self.bytes.slice(self.at..self.at + len);
        self.at += len;
        Ok(slice)
    }

    /// Reads a UTF-8 string with a `u16` length prefix, without copying it.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated, the length exceeds [`TEXT_MAX`], or the string is not valid UTF-8.
    pub fn str16(&mut self) -> Result<Text, ReadError> {
        let at = self.position_u32();
        let len = usize::from(self.u16().map_err(|_| ReadError::Truncated { at })?);
        if len > TEXT_MAX {
            return Err(ReadError::TextTooLong { at });
        }
        let bytes = self.take(len).map_err(|_| ReadError::Truncated { at })?;
        Text::try_from(bytes).map_err(|_| ReadError::InvalidUtf8 { at })
    }

    /// Returns the unread bytes without consuming them.
    #[must_use]
    pub fn peek_rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    /// Reads all remaining bytes without copying them. The result may be empty.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.bytes.slice(self.at..);
        self.at = self.bytes.len();
        rest
    }
}

/// The error from [`put_str16`] for a string that is longer than [`TEXT_MAX`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TextTooLong {
    /// The length of the string in bytes.
    pub len: usize,
}

impl fmt::Display for TextTooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "string of {} bytes exceeds the limit of {TEXT_MAX} bytes", self.len)
    }
}

impl core::error::Error for TextTooLong {}

/// Appends one byte to `out`.
pub fn put_u8(out: &mut BytesMut, value: u8) {
    out.put_u8(value);
}

/// Appends a big-endian `u16`.
pub fn put_u16(out: &mut BytesMut, value: u16) {
    out.put_u16(value);
}

/// Appends a big-endian `u32`.
pub fn put_u32(out: &mut BytesMut, value: u32) {
    out.put_u32(value);
}

/// Appends a big-endian `u64`.
pub fn put_u64(out: &mut BytesMut, value: u64) {
    out.put_u64(value);
}

/// Appends a big-endian `i32` in two's complement.
pub fn put_i32(out: &mut BytesMut, value: i32) {
    out.put_i32(value);
}

/// Appends a big-endian `i64` in two's complement.
pub fn put_i64(out: &mut BytesMut, value: i64) {
    out.put_i64(value);
}

/// Appends `text` with a `u16` length prefix.
///
/// # Errors
///
/// Fails without appending anything if `text` is longer than [`TEXT_MAX`] bytes.
pub fn put_str16(out: &mut BytesMut, text: &[u8]) -> Result<(), TextTooLong> {
    match u16::try_from(text.len()) {
        Ok(len) if text.len() <= TEXT_MAX => {
            out.put_u16(len);
            out.put_slice(text);
            Ok(())
        }
        _ => Err(TextTooLong { len: text.len() }),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn primitives_round_trip() {
        let mut out = BytesMut::new();
        put_u8(&mut out, 1);
        put_u16(&mut out, 0x0203);
        put_u32(&mut out, 0x0405_0607);
        put_u64(&mut out, 0x0809_0A0B_0C0D_0E0F);
        put_i32(&mut out, -2);
        put_i64(&mut out, i64::MIN);
        put_str16(&mut out, "群".as_bytes()).unwrap();
        put_str16(&mut out, b"").unwrap();
        out.put_slice(b"tail");
        let bytes = out.freeze();
        assert_eq!(&bytes[..15], [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);

        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.u8(), Ok(1));
        assert_eq!(reader.u16(), Ok(0x0203));
        assert_eq!(reader.u32(), Ok(0x0405_0607));
        assert_eq!(reader.u64(), Ok(0x0809_0A0B_0C0D_0E0F));
        assert_eq!(reader.i32(), Ok(-2));
        assert_eq!(reader.i64(), Ok(i64::MIN));
        assert_eq!(reader.str16().unwrap(), "群");
        assert_eq!(reader.str16().unwrap(), "");
        assert_eq!(reader.remaining(), 4);
        assert_eq!(reader.take(2).unwrap(), "ta");
        let rest = reader.rest();
        assert_eq!(rest, "il");
        assert_eq!(rest.as_ptr(), bytes[bytes.len() - 2..].as_ptr());
        assert!(reader.is_empty());
        assert!(reader.rest().is_empty());
        assert_eq!(reader.position(), bytes.len());
    }

    #[test]
    fn errors_report_field_offset() {
        let bytes = Bytes::from_static(&[0xEE, 0x00, 0x02, 0xFF, 0xFE, 0x80, 0x00, 0x00]);
        let mut reader = Reader::with_offset(&bytes, 1);
        assert_eq!(reader.str16(), Err(ReadError::InvalidUtf8 { at: 0 }));
        let mut reader = Reader::with_offset(&bytes, 5);
        assert_eq!(reader.clone().str16(), Err(ReadError::TextTooLong { at: 0 }));
        assert_eq!(reader.u8(), Ok(0x80));
        assert_eq!(reader.u32(), Err(ReadError::Truncated { at: 1 }));
        assert_eq!(reader.take(3), Err(ReadError::Truncated { at: 1 }));
        assert_eq!(Reader::with_offset(&bytes, 7).str16(), Err(ReadError::Truncated { at: 0 }));
        assert_eq!(Reader::with_offset(&bytes, 99).u8(), Err(ReadError::Truncated { at: 0 }));
        assert_eq!(Reader::with_offset(&bytes, 3).str16(), Err(ReadError::TextTooLong { at: 0 }));
    }

    #[test]
    fn text_limit_is_inclusive() {
        let mut out = BytesMut::new();
        assert_eq!(put_str16(&mut out, &vec![b'x'; TEXT_MAX + 1]), Err(TextTooLong { len: TEXT_MAX + 1 }));
        assert_eq!(put_str16(&mut out, &vec![b'x'; 70_000]), Err(TextTooLong { len: 70_000 }));
        assert!(out.is_empty());
        put_str16(&mut out, &vec![b'x'; TEXT_MAX]).unwrap();
        assert_eq!(Reader::new(&out.freeze()).str16().unwrap().len(), TEXT_MAX);
    }
}
