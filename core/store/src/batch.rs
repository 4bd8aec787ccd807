//! Atomic write batches for the store.
//!
//! A [`WriteBatch`] encodes all of its writes into one buffer, so a write needs no allocation of its own.

use alloc::vec::Vec;

/// A RocksDB column family. docs/internals/storage.md lists the keys of each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Family {
    /// The tables of the slot state machines. A slot snapshot contains all of the slot's rows in this family, except
    /// for the applied index.
    Meta = 0,
    /// The channel logs, which also serve as the message table.
    Log = 1,
    /// Indexes that are derived from the channel logs: for deduplication, and by message id, sender and audience.
    Index = 2,
    /// Epoch markers, which record where each epoch starts in a channel log.
    EpochMarkers = 3,
    /// State that belongs to this replica only: slot logs, Raft hard state, the summary (head row) and dirty marker of
    /// each channel log, and the node's own rows.
    Raft = 4,
}

impl Family {
    /// All column families, in discriminant order.
    pub const ALL: [Self; 5] = [Self::Meta, Self::Log, Self::Index, Self::EpochMarkers, Self::Raft];

    /// Returns the name of the column family on disk.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Log => "log",
            Self::Index => "index",
            Self::EpochMarkers => "marks",
            Self::Raft => "raft",
        }
    }

    const fn from_u8(v: u8) -> Self {
        match v {
            0 => Self::Meta,
            1 => Self::Log,
            2 => Self::Index,
            3 => Self::EpochMarkers,
            _ => Self::Raft,
        }
    }
}

/// A single write operation, borrowed from its [`WriteBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// Inserts or overwrites a row.
    Put {
        /// The column family to write to.
        family: Family,
        /// The key of the row.
        key: &'a [u8],
        /// The encoded row.
        value: &'a [u8],
    },
    /// Deletes a row if it exists.
    Delete {
        /// The column family to delete from.
        family: Family,
        /// The key of the row.
        key: &'a [u8],
    },
    /// Deletes all rows with `from <= key < to`.
    DeleteRange {
        /// The column family to delete from.
        family: Family,
        /// The inclusive lower bound.
        from: &'a [u8],
        /// The exclusive upper bound.
        to: &'a [u8],
    },
}

impl Write<'_> {
    /// Returns the column family that the write changes.
    #[must_use]
    pub const fn family(&self) -> Family {
        let (Self::Put { family, .. } | Self::Delete { family, .. } | Self::DeleteRange { family, .. }) = *self;
        family
    }
}

const PUT: u8 = 0;
const DELETE: u8 = 1;
const DELETE_RANGE: u8 = 2;
/// Size of the header of each encoded write: `u8 kind | u8 family | u32 key length | u32 value length`.
const HEADER_BYTES: usize = 10;

/// An ordered list of writes that become durable atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriteBatch {
    buf: Vec<u8>,
    count: u32,
}

impl WriteBatch {
    /// Creates an empty batch without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self { buf: Vec::new(), count: 0 }
    }

    /// Creates an empty batch with capacity for `bytes` bytes of encoded writes.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { buf: Vec::with_capacity(bytes), count: 0 }
    }

    /// Returns `true` if the batch contains no writes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of writes.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.count
    }

    /// Returns the total size of the encoded writes in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.buf.len()
    }

    /// Appends one write. `a` and `b` are the key and the value, or the two bounds of a range.
    fn push(&mut self, kind: u8, family: Family, a: &[u8], b: &[u8]) {
        self.buf.reserve(HEADER_BYTES + a.len() + b.len());
        self.buf.push(kind);
        self.buf.push(family as u8);
        self.buf.extend_from_slice(&(a.len() as u32).to_be_bytes());
        self.buf.extend_from_slice(&(b.len() as u32).to_be_bytes());
        self.buf.extend_from_slice(a);
        self.buf.extend_from_slice(b);
        self.count += 1;
    }

    /// Adds a write that inserts or overwrites the row at `key`.
    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.push(PUT, family, key, value);
    }

    /// Like [`Self::put`], but the closure `write` produces the value by appending it directly to the batch's buffer.
    /// This avoids copying large values twice.
    pub fn put_with(&mut self, family: Family, key: &[u8], write: impl FnOnce(&mut Vec<u8>)) {
        let at = self.buf.len();
        self.push(PUT, family, key, &[]);
        let start = self.buf.len();
        write(&mut self.buf);
        let n = (self.buf.len() - start) as u32;
        // Fill in the value length, which is the last field of the header.
        self.buf[at + 6..at + 10].copy_from_slice(&n.to_be_bytes());
    }

    /// Adds a write that deletes the row at `key`.
    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.push(DELETE, family, key, &[]);
    }

    /// Adds a write that deletes all rows with `from <= key < to`.
    pub fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        self.push(DELETE_RANGE, family, from, to);
    }

    /// Returns an iterator over the writes in insertion order.
    #[must_use]
    pub fn iter(&self) -> WriteIter<'_> {
        WriteIter { rest: &self.buf }
    }
}

impl<'a> IntoIterator for &'a WriteBatch {
    type Item = Write<'a>;
    type IntoIter = WriteIter<'a>;
    fn into_iter(self) -> WriteIter<'a> {
        self.iter()
    }
}

/// An iterator over the writes of a [`WriteBatch`].
#[derive(Clone, Debug)]
pub struct WriteIter<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for WriteIter<'a> {
    type Item = Write<'a>;

    #[inline]
    fn next(&mut self) -> Option<Write<'a>> {
        let (header, rest) = self.rest.split_at_checked(HEADER_BYTES)?;
        let family = Family::from_u8(header[1]);
        let n = u32::from_be_bytes([header[2], header[3], header[4], header[5]]) as usize;
        let m = u32::from_be_bytes([header[6], header[7], header[8], header[9]]) as usize;
        let (a, rest) = rest.split_at(n);
        let (b, rest) = rest.split_at(m);
        self.rest = rest;
        Some(match header[0] {
            PUT => Write::Put { family, key: a, value: b },
            DELETE => Write::Delete { family, key: a },
            _ => Write::DeleteRange { family, from: a, to: b },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_iterates_writes_in_insertion_order() {
        let mut b = WriteBatch::new();
        b.put(Family::Log, b"k", b"v");
        b.put_with(Family::Meta, b"k2", |out| out.extend_from_slice(b"long value"));
        b.delete(Family::Index, b"d");
        b.delete_range(Family::Raft, b"a", b"z");
        let all: Vec<_> = b.iter().collect();
        assert_eq!(
            all,
            [
                Write::Put { family: Family::Log, key: b"k", value: b"v" },
                Write::Put { family: Family::Meta, key: b"k2", value: b"long value" },
                Write::Delete { family: Family::Index, key: b"d" },
                Write::DeleteRange { family: Family::Raft, from: b"a", to: b"z" },
            ]
        );
        assert_eq!(b.len(), 4);
    }
}
