//! Expands the backup of one slot into all the rows that a replica stores. Used by both restore and verify.
//!
//! A backup omits the rows that can be derived, so this module rebuilds the message indexes from the messages. A backup
//! also omits the slot's Raft log. The restored log is empty and starts at the position where the old log ended, as
//! after installing a Raft snapshot.

use crate::packs::MessageRun;
use crate::repository::{Catalog, Manifest, Repository};
use crate::rows::Row;
use crate::{Error, Result};
use std::collections::BTreeSet;
use wukong_api::ids::{ChannelNo, Epoch, Position, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::redaction::Replacements;
use wukong_api::store::rows::{
    AppliedIndex, ChannelHead, CommitHint, Counter, DedupRow, HardState, MessageLocation, RowFormat,
};
use wukong_api::store::{Family, Record};
use wukong_api::tables::Table;
use wukong_storage::BulkDb;

/// A callback that receives rows (column family, key, value) in no particular order.
///
/// Two messages may produce the same key in the `index` column family, for example if they were imported. The row with
/// the bytewise greater value then takes precedence, because it belongs to the later message.
pub type RowSink<'a> = &'a mut dyn FnMut(Family, &[u8], &[u8]) -> Result<()>;

/// The table in the `raft` column family whose single row a restore writes last. If this row exists, the slot is
/// completely restored.
pub const COMPLETION_TABLE: u8 = table::NEXT_CHANNEL_NO;

/// Reads and validates every object (compressed file) and row of `slot`, and passes the stored and derived rows to
/// `sink`.
pub fn expand_slot(repository: &Repository, manifest: &Manifest, slot: SlotId, sink: RowSink<'_>) -> Result<()> {
    let catalog: Catalog = repository.get_value(&manifest.slots[usize::from(slot.0)])?;
    // A channel's log can be from a later epoch than the slot's log, for example on a node that had lost its quorum.
    // The slot's first election must lead to an epoch above those of all its channels, which inherit its epoch.
    let mut epoch = catalog.epoch;
    let mut with_updates = BTreeSet::<u64>::new();
    let mut with_replacements = BTreeSet::<u64>::new();
    for object in &catalog.tables {
        let mut rows = repository.get(object)?;
        while !rows.is_empty() {
            let row = Row::split_from(&mut rows)?;
            Table::for_key(row.family, &row.key)
                .filter(|t| (t.reencode)(&row.key, &row.value).is_some())
                .ok_or_else(|| row.corruption_error())?;
            if row.family == Family::EpochMarkers {
                epoch = epoch.max(Epoch(row.key_suffix()?));
            } else if row.family == Family::Raft && row.key.get(2) == Some(&table::HEAD) {
                let channel = keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?;
                let head: ChannelHead = row.decode()?;
                sink(Family::Index, &keys::log_identity(slot, head.channel_no), &head.identity(&channel).to_bytes())?;
            } else if row.family == Family::Meta && row.key[2] == table::UPDATED_TO {
                with_updates.insert(row.key_suffix()?);
            } else if row.family == Family::Meta && row.key[2] == table::REPLACEMENTS {
                with_replacements.insert(row.key_suffix()?);
            } else if row.family == Family::Meta && row.key[2] == table::USER_TARGETS {
                // A device that has logged out since the backup must get no previews. The others register again.
                continue;
            }
            sink(row.family, &row.key, &row.value)?;
        }
    }
    // An old backup still has the replaced payloads, and lacks the row that makes the replicas redact them.
    for &generation in with_updates.difference(&with_replacements) {
        sink(Family::Meta, &keys::replacements(slot, generation), &Replacements::default().with(1).to_bytes())?;
    }
    let mut message_count = 0;
    for pack in &catalog.packs {
        let mut rows = repository.get(&pack.messages)?;
        for MessageRun { generation, seqs, .. } in repository.get_value::<Vec<MessageRun>>(&pack.runs)? {
            for seq in seqs {
                let row = Row::split_from(&mut rows)?;
                let channel_no = ChannelNo(generation);
                let record =
                    Record::decode(seq, &row.value).ok().filter(|_| row.key == keys::log(slot, channel_no, seq)[..]);
                emit_index_rows(slot, channel_no, &record.ok_or_else(|| row.corruption_error())?, sink)?;
                sink(Family::Log, &row.key, &row.value)?;
                message_count += 1;
            }
        }
    }
    if message_count != catalog.messages {
        return Err(Error::Corrupt(format!(
            "the backup contains {message_count} messages of slot {slot}, but its catalog lists {}",
            catalog.messages
        )));
    }
    let base = Position { epoch: catalog.epoch, index: catalog.applied };
    let slot_rows = [
        (Family::Meta, table::APPLIED, AppliedIndex { index: base.index }.to_bytes()),
        (Family::Raft, table::HARD_STATE, HardState { epoch, ..HardState::default() }.to_bytes()),
        (Family::Raft, table::COMMIT_HINT, CommitHint { hw: base.index, base }.to_bytes()),
        // In a backup, each channel's generation serves as its channel number. A generation is the index of the slot
        // log entry that created the channel, so all channel numbers above the last index are unused.
        (Family::Raft, COMPLETION_TABLE, Counter { value: base.index.saturating_add(1) }.to_bytes()),
    ];
    slot_rows.into_iter().try_for_each(|(family, table, value)| sink(family, &keys::singleton(slot, table), &value))
}

/// Emits the index rows of a message. Must match the rows that `core/src/channel/replica/rows.rs` writes.
fn emit_index_rows(slot: SlotId, channel_no: ChannelNo, record: &Record, sink: RowSink<'_>) -> Result<()> {
    if record.is_tombstone() {
        return Ok(());
    }
    let &Record { seq, message_id, .. } = record;
    sink(Family::Index, &keys::message_id(slot, message_id), &MessageLocation { channel_no, seq }.to_bytes())?;
    if !record.client_msg_no.is_empty() {
        let key = keys::dedup(slot, channel_no, &record.from_uid, &record.client_msg_no);
        sink(Family::Index, &key, &DedupRow { seq, message_id, payload_hash: record.sent_hash() }.to_bytes())?;
    }
    keys::audience_keys(slot, channel_no, record).try_for_each(|key| sink(Family::Index, &key, &[]))
}

/// Returns whether `db` already has a greater value for this index key, which takes precedence (see [`RowSink`]).
pub fn is_superseded(db: &BulkDb, family: Family, key: &[u8], value: &[u8]) -> Result<bool> {
    Ok(family == Family::Index && db.get(family, key)?.is_some_and(|stored| *stored > *value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::encode_row;
    use std::time::Duration;

    #[test]
    fn every_log_with_updates_gets_one_replacements_row() {
        let (dir, slot, mut rows) = (tempfile::tempdir().unwrap(), SlotId(0), Vec::new());
        let repository = Repository::open(dir.path().to_str().unwrap(), Duration::ZERO, None).unwrap();
        let [stored, added] = [5, 1].map(|seq| Replacements::default().with(seq).to_bytes().to_vec());
        for generation in [7, 8] {
            encode_row(&mut rows, Family::Meta, &keys::updated_to(slot, generation), &Counter { value: 5 }.to_bytes());
        }
        encode_row(&mut rows, Family::Meta, &keys::replacements(slot, 7), &stored);
        let tables = vec![repository.put_in_memory(&rows)];
        let catalog = Catalog { epoch: Epoch(1), applied: 9, messages: 0, tables, packs: Vec::new() };
        let json = r#"{"format": 7, "name": "", "version": "", "cluster": "", "taken_ms": 0, "reserved_ms": 0,
            "messages": 0, "bytes": 0, "slots": []}"#;
        let mut manifest: Manifest = serde_json::from_str(json).unwrap();
        manifest.slots.push(repository.put_in_memory(&postcard::to_allocvec(&catalog).unwrap()));

        let mut found = Vec::new();
        expand_slot(&repository, &manifest, slot, &mut |_, key, value| {
            found.extend((key[2] == table::REPLACEMENTS).then(|| (key[10], value.to_vec())));
            Ok(())
        })
        .unwrap();
        assert_eq!(found, [(7, stored), (8, added)]);
    }
}
