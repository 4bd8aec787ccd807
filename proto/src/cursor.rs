//! Reads the big-endian integers and length-prefixed strings of client frames (wire-protocol 2.4).
//!
//! Reading never panics on invalid input. Strings and byte fields are returned as slices of the source buffer, without
//! copying.

use bytes::Bytes;

use crate::TEXT_MAX;
use crate::text::Text;

/// An error from a [`Reader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ReadError {
    /// The input ends before or inside the field.
    #[error("input is truncated in the field at offset {at}")]
    Truncated {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
    /// The length prefix of a string exceeds [`TEXT_MAX`].
    #[error("string at offset {at} exceeds the limit of {TEXT_MAX} bytes")]
    TextTooLong {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
    /// A string is not valid UTF-8.
    #[error("string at offset {at} is not valid UTF-8")]
    InvalidUtf8 {
        /// Byte offset of the field from the reader's start.
        at: u32,
    },
}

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

    /// Reads a UTF-8 string with a `u16` length prefix. A long string is not copied.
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
        if len > self.remaining() {
            return Err(ReadError::Truncated { at });
        }
        self.at += len;
        Text::from_range(self.bytes, self.at - len..self.at).map_err(|_| ReadError::InvalidUtf8 { at })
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

#[cfg(test)]
mod tests {
    use alloc::vec;
    use bytes::{BufMut, BytesMut};

    use super::*;

    fn put_str16(out: &mut BytesMut, text: &[u8]) {
        out.put_u16(u16::try_from(text.len()).unwrap());
        out.put_slice(text);
    }

    #[test]
    fn primitives_round_trip() {
        let mut out = BytesMut::new();
        out.put_u8(1);
        out.put_u16(0x0203);
        out.put_u32(0x0405_0607);
        out.put_u64(0x0809_0A0B_0C0D_0E0F);
        out.put_i32(-2);
        out.put_i64(i64::MIN);
        put_str16(&mut out, "群".as_bytes());
        put_str16(&mut out, b"");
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
        put_str16(&mut out, &vec![b'x'; TEXT_MAX]);
        put_str16(&mut out, &vec![b'x'; TEXT_MAX + 1]);
        let bytes = out.freeze();
        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.str16().unwrap().len(), TEXT_MAX);
        assert_eq!(reader.str16(), Err(ReadError::TextTooLong { at: u32::try_from(TEXT_MAX + 2).unwrap() }));
    }
}
