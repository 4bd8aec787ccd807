//! The encoding of database rows, and the key ranges that a backup reads. The server's read responses and the files in
//! a backup repository use the same row encoding.
//!
//! Each row is encoded as `u8 family | u32 key length | u32 value length | key | value`, with big-endian lengths.

use crate::{Error, Result};
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::SlotId;
use wukong_api::store::rows::RowFormat;
use wukong_api::store::{Family, keys};

/// Marks the end of a range in a read response. It appears where the column family byte of the next row would be.
pub const END_OF_RANGE: u8 = 0xff;
/// The first byte of a read response from a node that cannot read the rows. The error message follows.
pub const UNREADABLE: u8 = 0xfe;

/// A key-value pair and its column family.
pub struct Row {
    pub family: Family,
    pub key: Bytes,
    pub value: Bytes,
}

impl Row {
    /// Removes the first row from `bytes` and returns it.
    pub fn split_from(bytes: &mut Bytes) -> Result<Self> {
        let mut parse = || {
            let family = *Family::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
            let key_len = bytes.try_get_u32().ok()? as usize;
            let value_len = bytes.try_get_u32().ok()? as usize;
            (key_len + value_len <= bytes.len()).then(|| Self {
                family,
                key: bytes.split_to(key_len),
                value: bytes.split_to(value_len),
            })
        };
        parse().ok_or_else(|| Error::Corrupt("row data is truncated or has an unsupported encoding".to_owned()))
    }

    pub fn decode<T: RowFormat>(&self) -> Result<T> {
        T::decode(&self.value).map_err(|_| self.corruption_error())
    }

    /// Returns the last 8 bytes of the key as a big-endian number: a seq, an index or an epoch, depending on the table.
    pub fn key_suffix(&self) -> Result<u64> {
        self.key.last_chunk().map(|end| u64::from_be_bytes(*end)).ok_or_else(|| self.corruption_error())
    }

    pub fn corruption_error(&self) -> Error {
        Error::Corrupt(format!(
            "row {:x} in column family `{}` is corrupt or was written by a later version",
            self.key,
            self.family.name()
        ))
    }
}

/// Appends an encoded row to `out`.
pub fn encode_row(out: &mut Vec<u8>, family: Family, key: &[u8], value: &[u8]) {
    out.put_u8(family as u8);
    out.put_u32(key.len() as u32);
    out.put_u32(value.len() as u32);
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// Returns the checksum that ends a read response. It also covers `request`, the encoded ranges, so that it detects
/// corruption in both directions. The checksum inside a row does not cover the row's key.
pub fn page_checksum(request: &[u8], page: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(request);
    hasher.update(page);
    hasher.finalize().to_be_bytes()
}

/// Removes the [`page_checksum`] from a read response. Returns `None` if the checksum is wrong.
pub fn strip_page_checksum(request: &[u8], mut page: Bytes) -> Option<Bytes> {
    let checksum = page.split_off(page.len().checked_sub(4)?);
    (checksum[..] == page_checksum(request, &page)).then_some(page)
}

/// Adds a row's value to the digest of a range. Keys are not hashed, because they contain channel numbers, which differ
/// between nodes.
pub fn digest_value(digest: &mut Sha256, value: &[u8]) {
    digest.update((value.len() as u32).to_be_bytes());
    digest.update(value);
}

/// Selects the data that a read returns for a key range.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum ReadMode {
    /// All rows in the range.
    Rows,
    /// Only the last row, if there is one.
    LastRow,
    /// A single row whose value is the SHA-256 digest of the values in the range. Hashing stops after
    /// `DIGEST_BYTES_MAX` bytes.
    Digest,
}

/// The keys `[from, to)` in one column family, and how to read them.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyRange {
    pub family: u8,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    pub mode: ReadMode,
}

impl KeyRange {
    pub fn new(family: Family, from: &[u8], to: &[u8]) -> Self {
        Self { family: family as u8, from: from.to_vec(), to: to.to_vec(), mode: ReadMode::Rows }
    }

    /// Returns the range of all keys in one table of `slot`.
    pub fn table(family: Family, slot: SlotId, table: u8) -> Self {
        Self::new(family, &keys::singleton(slot, table), &keys::table_end(slot, table))
    }

    pub fn with_mode(self, mode: ReadMode) -> Self {
        Self { mode, ..self }
    }
}
