//! Moves the end of each restored channel forward, so that new messages get seqs that no client has seen.
//!
//! The skipped seqs look like deleted messages whose rows were pruned: they are in the channel's [`Deletions`] row, and
//! the log has no rows for them. Reads, unread counts and replication need no other knowledge of a restore, and the
//! cost per channel does not depend on the size of the skip.

use crate::Result;
use crate::restore_info::RestoreInfo;
use crate::rows::Row;
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, ChannelNo, Position, SlotId};
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{ChannelHead, Counter, RowFormat};
use wukong_api::store::{Family, Record, keys};
use wukong_storage::BulkDb;

/// Reads and decodes one row. Returns `None` if the row does not exist.
pub fn read_row<T: RowFormat>(db: &BulkDb, family: Family, key: Bytes) -> Result<Option<T>> {
    db.get(family, &key)?.map(|value| Row { family, key, value: value.into() }.decode()).transpose()
}

/// Returns the rows that make the log of `channel` skip the seqs that `info` specifies, or no rows if there is nothing
/// to skip. The caller must write the rows atomically with a generation row that has `has_deletions` set.
pub fn skip_rows(
    db: &BulkDb,
    (slot, channel, generation): (SlotId, &ChannelKey, u64),
    info: &RestoreInfo,
) -> Result<Vec<Row>> {
    let head_key = keys::head(slot, channel);
    let deletions_key = keys::deletions(slot, generation);
    let mut rows = Vec::new();
    let stored_head = read_row::<ChannelHead>(db, Family::Raft, head_key.clone())?;
    let estimate = info.estimate.filter(|_| stored_head.is_some());
    let (mut head, mut count) = match stored_head {
        Some(head) => (head, info.seq_skip),
        // The channel had no log yet, so it starts like a channel that is created after the restore. This applies even
        // if this restore skips nothing, because the channel's `Deletions` row may list the seqs of an earlier skip.
        None => (
            ChannelHead { channel_no: ChannelNo(generation), generation, ..ChannelHead::default() },
            info.history().skipped_seqs,
        ),
    };
    if count == 0 {
        return Ok(rows);
    }
    if db.get(Family::Raft, &keys::dirty(slot, channel))?.is_some() {
        commit_tail(db, slot, &mut head, &mut rows)?;
    }
    let mut deletions = read_row(db, Family::Meta, deletions_key.clone())?.unwrap_or_else(|| Deletions::empty(channel));
    if let Some(estimate) = estimate {
        count = estimate.for_log(info.epoch, head.end.index, |n| nth_newest_ms(db, slot, &head, &deletions.seqs, n))?;
        // Deleted messages hide the rate, so each one raises the skip, up to that of an unknown channel. The skips of
        // earlier restores count too, because they differ by channel and look like deletions.
        let deleted = deletions.seqs.runs().iter().map(|run| run.end - run.start).sum::<u64>();
        count = count.max(info.seq_skip.min(count.saturating_add(deleted)));
    }
    let last_seq = head.end.index;
    let end = head.end.index.saturating_add(count);
    let skipped = SeqSet::from_iter(std::iter::once(last_seq + 1..end.saturating_add(1)));
    if head.distributed < last_seq {
        // The first leader redelivers the remaining messages, which records their hook events. It must then advance
        // `distributed` over the skipped seqs too, so it needs an entry at their end.
        let mut value = Vec::new();
        Record::tombstone(end, head.end.epoch).encode(&mut value);
        let key = Bytes::copy_from_slice(&keys::log(slot, head.channel_no, end));
        rows.push(Row { family: Family::Log, key, value: value.into() });
    } else {
        head.distributed = end;
        rows.push(Row { family: Family::Raft, key: keys::pruned(slot, generation), value: skipped.to_bytes() });
    }
    head.end = Position { index: end, ..head.end };
    head.hw = end;
    rows.push(Row { family: Family::Raft, key: head_key, value: head.to_bytes() });
    let identity_key = Bytes::copy_from_slice(&keys::log_identity(slot, head.channel_no));
    rows.push(Row { family: Family::Index, key: identity_key, value: head.identity(channel).to_bytes() });
    deletions.seqs = deletions.seqs.union(&skipped);
    rows.push(Row { family: Family::Meta, key: deletions_key, value: deletions.to_bytes() });
    Ok(rows)
}

/// Returns the timestamp of the `n`-th newest message of a log, or `None` unless the log has more than `n` seqs outside
/// `deleted`. That set includes the skips of earlier restores, which must not count as traffic.
fn nth_newest_ms(db: &BulkDb, slot: SlotId, head: &ChannelHead, deleted: &SeqSet, n: u64) -> Result<Option<u64>> {
    let cutoff = deleted.cutoff_keeping(n, head.end.index);
    if cutoff <= deleted.prefix_end() {
        return Ok(None);
    }
    let seq = deleted.first_outside(cutoff + 1);
    let value = db.get(Family::Log, &keys::log(slot, head.channel_no, seq))?;
    let record = value.and_then(|value| Record::decode(seq, &Bytes::from(value)).ok());
    // A missing message counts as very old, so that the other windows decide.
    Ok(Some(record.map_or(0, |record| record.timestamp_ms)))
}

/// Updates `head` with the entries above its high watermark, and adds the rows that hold the last seq of their senders.
///
/// A server does this when it loads a dirty channel, but it reads only entries above the high watermark, which the skip
/// raises. All replicas restore the same entries, so the entries count as committed.
fn commit_tail(db: &BulkDb, slot: SlotId, head: &mut ChannelHead, rows: &mut Vec<Row>) -> Result<()> {
    let channel_no = head.channel_no;
    let from = keys::log(slot, channel_no, head.hw + 1);
    let to = keys::log(slot, channel_no, u64::MAX);
    let mut senders = BTreeMap::new();
    let mut result = Ok(());
    db.snapshot().scan(Family::Log, (&from, &to), false, |key, value| {
        let row = Row { family: Family::Log, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        let Some(record) = keys::parse_log_seq(key).and_then(|seq| Record::decode(seq, &row.value).ok()) else {
            result = Err(row.corruption_error());
            return false;
        };
        head.end.index = head.end.index.max(record.seq);
        head.record_silence(record.seq, record.is_silent, record.seq);
        if record.expire > 0 {
            head.expiring_to = head.expiring_to.max(record.seq);
        }
        if !record.is_tombstone() {
            senders.insert(keys::sender(slot, channel_no, &record.from_uid), Counter { value: record.seq });
        }
        true
    })?;
    rows.extend(senders.into_iter().map(|(key, seq)| Row { family: Family::Index, key, value: seq.to_bytes() }));
    result
}
