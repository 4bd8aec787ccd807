//! From what a backup has of a slot to all rows of a replica: the indexes of messages are derived, and the slot's log begins empty
//! where the old one ended, as after a snapshot.

use crate::Result;
use crate::packs::Run;
use crate::repository::{Catalog, Manifest, Repository};
use crate::rows::Row;
use wukong_api::ids::{ChannelNo, Position, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{Applied, Counter, DedupRow, Format, HardState, Hint, Place};
use wukong_api::store::{Family, Record};
use wukong_api::tables::registry::Table;
use wukong_storage::Bulk;

/// Takes rows, in no order. Two messages may share a key of `index`, imported ones for instance. Then the greater value counts, which is
/// that of the later message.
pub type Sink<'a> = &'a mut dyn FnMut(Family, &[u8], &[u8]) -> Result<()>;

/// The table of `raft` whose one row comes last.
pub const LAST: u8 = table::NEXT_CHANNEL_NO;

/// Reads and checks every object and row of a slot.
pub fn expand(repository: &Repository, manifest: &Manifest, slot: SlotId, sink: Sink<'_>) -> Result<()> {
    let catalog: Catalog = repository.get_value(&manifest.slots[usize::from(slot.0)])?;
    for object in &catalog.tables {
        let mut rows = repository.get(object)?;
        while !rows.is_empty() {
            let row = Row::take(&mut rows)?;
            Table::of(row.family, &row.key)
                .and_then(|t| (t.again)(&row.key, &row.value))
                .ok_or_else(|| row.damaged())?;
            sink(row.family, &row.key, &row.value)?;
        }
    }
    let mut messages = 0;
    for pack in &catalog.packs {
        let mut rows = repository.get(&pack.messages)?;
        for Run { generation, seqs, .. } in repository.get_value::<Vec<Run>>(&pack.runs)? {
            for seq in seqs {
                let (row, no) = (Row::take(&mut rows)?, ChannelNo(generation));
                let record = Record::decode(seq, &row.value).ok().filter(|_| row.key == keys::log(slot, no, seq)[..]);
                index_rows(slot, no, &record.ok_or_else(|| row.damaged())?, sink)?;
                sink(Family::Log, &row.key, &row.value)?;
                messages += 1;
            }
        }
    }
    if messages != catalog.messages {
        return Err(format!("the backup has {messages} messages of slot {slot}, and should have {}", catalog.messages));
    }
    let base = Position { epoch: catalog.epoch, index: catalog.applied };
    let own = [
        (Family::Meta, table::APPLIED, Applied { index: base.index }.to_bytes()),
        (Family::Raft, table::HARD, HardState { epoch: base.epoch, ..HardState::default() }.to_bytes()),
        (Family::Raft, table::HINT, Hint { hw: base.index, base }.to_bytes()),
        // Above all generations, which are the channels' numbers now.
        (Family::Raft, LAST, Counter { value: base.index.saturating_add(1) }.to_bytes()),
    ];
    own.into_iter().try_for_each(|(family, table, value)| sink(family, &keys::single(slot, table), &value))
}

/// What `core/src/channel/rows.rs` writes beside a message.
fn index_rows(slot: SlotId, channel_no: ChannelNo, record: &Record, sink: Sink<'_>) -> Result<()> {
    if record.is_tombstone() {
        return Ok(());
    }
    let &Record { seq, message_id, .. } = record;
    sink(Family::Index, &keys::message_id(slot, message_id), &Place { channel_no, seq }.to_bytes())?;
    if !record.client_msg_no.is_empty() {
        let key = keys::dedup(slot, channel_no, &record.from_uid, &record.client_msg_no);
        sink(Family::Index, &key, &DedupRow { seq, message_id, payload_hash: record.sent_hash() }.to_bytes())?;
    }
    keys::audience_of(slot, channel_no, record).try_for_each(|key| sink(Family::Index, &key, &[]))
}

/// Whether the database has a row that counts in the place of this one (see [`Sink`]).
pub fn is_superseded(bulk: &Bulk, family: Family, key: &[u8], value: &[u8]) -> Result<bool> {
    Ok(family == Family::Index && bulk.get(family, key)?.is_some_and(|stored| *stored > *value))
}
