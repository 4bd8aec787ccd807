//! Rows as a node hands them out and as objects hold them: `u8 family | u32 key length | u32 value length | key | value` each.

use crate::Result;
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wukong_api::ids::SlotId;
use wukong_api::store::rows::Format;
use wukong_api::store::{Family, keys};

/// In a node's answer, in the place of a family: the range has no more rows.
pub const END: u8 = 0xff;

/// A row of the database.
pub struct Row {
    pub family: Family,
    pub key: Bytes,
    pub value: Bytes,
}

impl Row {
    /// Takes the first row off `bytes`.
    pub fn take(bytes: &mut Bytes) -> Result<Self> {
        let mut take = || {
            let family = *Family::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
            let (key, value) = (bytes.try_get_u32().ok()? as usize, bytes.try_get_u32().ok()? as usize);
            (key + value <= bytes.len()).then(|| Self {
                family,
                key: bytes.split_to(key),
                value: bytes.split_to(value),
            })
        };
        take().ok_or_else(|| "rows have a form that this version does not know".to_owned())
    }

    pub fn decode<T: Format>(&self) -> Result<T> {
        T::decode(&self.value).map_err(|_| self.damaged())
    }

    /// The number that ends its key: a seq, an index or an epoch.
    pub fn number(&self) -> Result<u64> {
        self.key.last_chunk().map(|end| u64::from_be_bytes(*end)).ok_or_else(|| self.damaged())
    }

    pub fn damaged(&self) -> String {
        format!("the row {:x} of `{}` is damaged, or was written by a later version", self.key, self.family.name())
    }
}

/// Appends a row.
pub fn put(out: &mut Vec<u8>, family: Family, key: &[u8], value: &[u8]) {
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
pub enum Wanted {
    Rows,
    Last,
    /// One row, whose value is the digest.
    Digest,
}

/// The keys `[from, to)` of a family.
#[derive(Clone, Serialize, Deserialize)]
pub struct Range {
    pub family: u8,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    pub wanted: Wanted,
}

impl Range {
    pub fn new(family: Family, from: &[u8], to: &[u8]) -> Self {
        Self { family: family as u8, from: from.to_vec(), to: to.to_vec(), wanted: Wanted::Rows }
    }

    pub fn table(family: Family, slot: SlotId, table: u8) -> Self {
        Self::new(family, &keys::single(slot, table), &keys::table_end(slot, table))
    }

    pub fn only(self, wanted: Wanted) -> Self {
        Self { wanted, ..self }
    }
}
