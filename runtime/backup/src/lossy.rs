//! Reads a slot in which every set of replicas has corrupt rows.
//!
//! A corrupt key range of the slot's tables is filled from the other replicas, and then from the last backup. Corrupt
//! head rows and sender rows are skipped, so a channel comes from a replica that can list it.

use crate::rows::{self, END_OF_RANGE, KeyRange, ReadMode};
use crate::{Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, NodeId, StoreId};
use wukong_api::store::Family;
use wukong_api::store::keys::table;
use wukong_api::store::rows::{ChannelHead, Replica, is_corrupt_value};
use wukong_storage::StoppedStore;

/// Stands for the last backup in a list of stores.
pub const BACKUP_STORE: Replica = Replica { node: NodeId(u16::MAX), store: StoreId(0) };

/// The rows of one store.
#[derive(Clone)]
pub struct RowOrigin {
    pub store: Replica,
    /// Whether the staged rows of a Raft snapshot are read in place of the tables.
    pub is_staged: bool,
    /// The key from which rows may be missing, or `None` if the rows are complete.
    pub end: Option<Bytes>,
}

impl RowOrigin {
    pub const fn whole(store: Replica) -> Self {
        Self { store, is_staged: false, end: None }
    }

    /// Visits the rows with the keys `from..to`. Returns `false` if a corrupt block has ended the scan.
    fn scan(&self, dir: &StoppedStore, family: Family, (from, to): (&[u8], &[u8]), visit: Visitor<'_>) -> Result<bool> {
        let result = if self.is_staged {
            // A staged key has one more byte after the slot id.
            let [from, to] = [from, to].map(|key| [&key[..2], &[table::SNAPSHOT_ROW], &key[2..]].concat());
            dir.snapshot()
                .scan(Family::Raft, (&from, &to), false, |key, value| visit(&[&key[..2], &key[3..]].concat(), value))
        } else {
            dir.snapshot().scan(family, (from, to), false, |key, value| visit(key, value))
        };
        match result {
            Err(error) if !error.is_corruption() => Err(error.into()),
            result => Ok(result.is_ok()),
        }
    }
}

/// The origins of the rows of one slot.
#[derive(Default)]
pub struct LossySlot {
    /// The origins of the tables, from the most to the least up-to-date one. The last one is [`BACKUP_STORE`].
    pub origins: Vec<RowOrigin>,
    /// The rows of the last backup other than its messages, and an empty log row at the end of each run of messages.
    /// Empty if there is no backup.
    pub backup_rows: BTreeMap<(Family, Vec<u8>), Bytes>,
    /// The replacements of corrupt head rows.
    pub rebuilt_heads: Vec<(Replica, ChannelKey, ChannelHead)>,
}

/// Receives a key and its value, and returns `false` to end the scan.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

impl LossySlot {
    /// Returns the first readable rows of `range` in the encoding of a read response. Returns `None` for the rows that
    /// must not be skipped: messages, epoch markers and the slot's log.
    pub fn read_page(
        &self,
        dirs: &BTreeMap<Replica, StoppedStore>,
        store: Replica,
        range: &KeyRange,
    ) -> Result<Option<Bytes>> {
        let family = Family::ALL[usize::from(range.family)];
        let last_only = matches!(range.mode, ReadMode::LastRow);
        let mut origins = vec![RowOrigin::whole(store)];
        match (family, range.from.get(2).copied()) {
            (Family::Meta, _) => {
                origins.clone_from(&self.origins);
                origins.sort_by_key(|origin| origin.store != store);
            }
            (Family::Index, _) | (Family::Raft, Some(table::HEAD | table::DIRTY)) => {}
            _ if store == BACKUP_STORE || (family == Family::Log && last_only) => {}
            _ => return Ok(None),
        }
        let mut page = Vec::new();
        let is_complete = self.scan(dirs, &origins, family, (&range.from, &range.to), &mut |key, value| {
            if last_only {
                page.clear();
            }
            rows::encode_row(&mut page, family, key, value);
            last_only || page.len() < limits::PAGE_BYTES
        })?;
        page.extend(is_complete.then_some(END_OF_RANGE));
        Ok(Some(page.into()))
    }

    /// Visits the rows of the first of `origins`, and those of the next ones where it is corrupt. Returns `false` if
    /// `visit` has ended the scan.
    pub fn scan(
        &self,
        dirs: &BTreeMap<Replica, StoppedStore>,
        origins: &[RowOrigin],
        family: Family,
        (from, to): (&[u8], &[u8]),
        visit: Visitor<'_>,
    ) -> Result<bool> {
        let Some((origin, others)) = origins.split_first().filter(|_| from < to) else { return Ok(true) };
        let Some(dir) = dirs.get(&origin.store) else {
            let mut rows = self.backup_rows.range((family, from.to_vec())..(family, to.to_vec()));
            return Ok(rows.all(|((_, key), value)| visit(key, value)));
        };
        if let Some(end) = origin.end.as_deref().filter(|end| *end < to) {
            return Ok(self.scan(dirs, origins, family, (from, end), visit)?
                && self.scan(dirs, others, family, (from.max(end), to), visit)?);
        }
        let mut next = from.to_vec();
        while next.as_slice() < to {
            let start = next.clone();
            let mut is_corrupt = false;
            let mut wants_more = true;
            let is_readable = origin.scan(dir, family, (&start, to), &mut |key, value| {
                is_corrupt = is_corrupt_value(value);
                next = if is_corrupt { key.to_vec() } else { [key, &[0]].concat() };
                wants_more = is_corrupt || visit(key, value);
                wants_more && !is_corrupt
            })?;
            let corrupt_end = if !is_readable {
                next_readable_key(&next, to, |key| {
                    matches!(origin.scan(dir, family, (key, to), &mut |_, _| false), Ok(true))
                })
            } else if is_corrupt {
                [&next[..], &[0]].concat()
            } else {
                return Ok(wants_more);
            };
            if !self.scan(dirs, others, family, (&next, &corrupt_end), visit)? {
                return Ok(false);
            }
            next = corrupt_end;
        }
        Ok(true)
    }
}

/// Returns a key just behind the corrupt block at `from`, or `to` if the block reaches that far.
///
/// The keys in the block are unknown. The search treats a key as a number, doubles its distance until a scan can start
/// there, and then bisects.
fn next_readable_key(from: &[u8], to: &[u8], can_scan_from: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let is_behind = |key: &[u8]| key > from && (key >= to || can_scan_from(key));
    let mut key = from.to_vec();
    key.resize(limits::SEARCHED_KEY_BYTES, 0);
    let bits = 8 * key.len();
    let highest = (0..bits).rev().find(|bit| {
        key[bit / 8] |= 0x80 >> (bit % 8);
        is_behind(&key)
    });
    for bit in highest.unwrap_or(bits)..bits {
        key[bit / 8] ^= 0x80 >> (bit % 8);
        if !is_behind(&key) {
            key[bit / 8] ^= 0x80 >> (bit % 8);
        }
    }
    // A stored key sorts before the same key with trailing zeros.
    while key.last() == Some(&0) && is_behind(&key[..key.len() - 1]) {
        key.pop();
    }
    key.min(to.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_skips_only_the_corrupt_block() {
        let can_scan_from = |key: &[u8]| key > b"user-17".as_slice();
        let key = next_readable_key(b"user-03", b"z", can_scan_from);
        assert!(can_scan_from(&key) && key.as_slice() <= b"user-170".as_slice(), "{key:?}");
        assert_eq!(next_readable_key(b"user-03", b"user-10", can_scan_from), b"user-10");
    }
}
