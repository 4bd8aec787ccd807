//! Rows as a node hands them out and as objects hold them: `u8 family | u32 key length | u32 value length | key | value` each.

use crate::Result;
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::SlotId;
use wukong_api::store::rows::RowFormat;
use wukong_api::store::{Family, keys};

/// In a node's answer, in the place of a family: the range has no more rows.
pub const END_OF_RANGE: u8 = 0xff;

/// A row of the database.
pub struct Row {
    pub family: Family,
    pub key: Bytes,
    pub value: Bytes,
}

impl Row {
    /// Takes the first row off `bytes`.
    pub fn split_from(bytes: &mut Bytes) -> Result<Self> {
        let mut parse = || {
            let family = *Family::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
            let (key_len, value_len) = (bytes.try_get_u32().ok()? as usize, bytes.try_get_u32().ok()? as usize);
            (key_len + value_len <= bytes.len()).then(|| Self {
                family,
                key: bytes.split_to(key_len),
                value: bytes.split_to(value_len),
            })
        };
        parse().ok_or_else(|| "rows have a form that this version does not know".to_owned())
    }

    pub fn decode<T: RowFormat>(&self) -> Result<T> {
        T::decode(&self.value).map_err(|_| self.corruption_error())
    }

    /// The number that ends its key: a seq, an index or an epoch.
    pub fn key_suffix(&self) -> Result<u64> {
        self.key.last_chunk().map(|end| u64::from_be_bytes(*end)).ok_or_else(|| self.corruption_error())
    }

    pub fn corruption_error(&self) -> String {
        format!("the row {:x} of `{}` is damaged, or was written by a later version", self.key, self.family.name())
    }
}

/// Appends a row.
pub fn encode_row(out: &mut Vec<u8>, family: Family, key: &[u8], value: &[u8]) {
    out.put_u8(family as u8);
    out.put_u32(key.len() as u32);
    out.put_u32(value.len() as u32);
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// Adds a value to the digest of a range. Keys do not count, because each node has its own number for a channel.
pub fn digest_value(digest: &mut Sha256, value: &[u8]) {
    digest.update((value.len() as u32).to_be_bytes());
    digest.update(value);
}

/// What is asked of a range.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum ReadMode {
    Rows,
    LastRow,
    /// One row, whose value is the digest.
    Digest,
}

/// The keys `[from, to)` of a family.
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

    pub fn table(family: Family, slot: SlotId, table: u8) -> Self {
        Self::new(family, &keys::singleton(slot, table), &keys::table_end(slot, table))
    }

    pub fn with_mode(self, mode: ReadMode) -> Self {
        Self { mode, ..self }
    }
}
