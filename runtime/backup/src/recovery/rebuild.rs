//! Rebuilds corrupt head rows from the messages of a log.
//!
//! A message has its epoch, but only the head row has the channel and the generation. A log without one is therefore
//! used only if it shares a message with the last backup. Otherwise it could be that of another or a deleted channel.

use crate::lossy::LossySlot;
use crate::markers::parse_message;
use crate::repository::{Pack, Repository};
use crate::rows::{KeyRange, Row};
use crate::source::Source;
use crate::{Result, limits};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::{ChannelNo, Epoch, Position, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{ChannelHead, Replica, RowFormat};

/// The logs without a readable head row. Each is identified by its store and channel number.
#[derive(Default)]
struct UnknownLogs {
    /// The last readable position of each log, and the number of its messages in `by_message`.
    ends: BTreeMap<(Replica, u64), (Position, usize)>,
    /// The logs that have a message, keyed by its seq, epoch and id.
    by_message: BTreeMap<(u64, Epoch, i64), Vec<(Replica, u64)>>,
}

impl UnknownLogs {
    fn add_store(&mut self, source: &Source<'_>, slot: SlotId, store: Replica) -> Result<()> {
        let mut known = BTreeSet::<u64>::new();
        source.scan_readable(store, &KeyRange::table(Family::Raft, slot, table::HEAD), |row| {
            known.extend(row.decode::<ChannelHead>().ok().map(|head| head.channel_no.0));
            true
        })?;
        source.scan_readable(store, &KeyRange::table(Family::Raft, slot, table::OBSOLETE_LOG), |row| {
            known.extend(row.key_suffix().ok());
            true
        })?;
        let [from, to] = [0, u64::MAX].map(|number| keys::log(slot, ChannelNo(number), 0));
        source.scan_readable(store, &KeyRange::new(Family::Log, &from, &to), |row| {
            if let Some((number, record)) = parse_message(&row).filter(|(number, _)| !known.contains(number)) {
                let (end, count) = self.ends.entry((store, number)).or_default();
                *end = Position { epoch: record.epoch, index: record.seq };
                // The id of an imported message need not be unique.
                if *count < limits::COMPARED_MESSAGES_MAX && !record.is_tombstone() && !record.is_imported() {
                    *count += 1;
                    let message = (record.seq, record.epoch, record.message_id);
                    self.by_message.entry(message).or_default().push((store, number));
                }
            }
            true
        })
    }
}

/// Sets [`LossySlot::rebuilt_heads`] and [`LossySlot::unknown_logs`]. `packs` are those of the last backup.
pub fn rebuild_heads(
    source: &Source<'_>,
    repository: &Repository,
    slot: SlotId,
    packs: &[Pack],
    lossy: &mut LossySlot,
) -> Result<()> {
    let mut logs = UnknownLogs::default();
    source.layout.stores.iter().try_for_each(|store| logs.add_store(source, slot, *store))?;
    let heads = lossy
        .backup_rows
        .iter()
        .filter(|((family, key), _)| *family == Family::Raft && key.get(2) == Some(&table::HEAD));
    let channels = BTreeMap::from_iter(heads.filter_map(|((_, key), value)| {
        Some((ChannelHead::decode(value).ok()?.generation, keys::parse_channel(&Bytes::copy_from_slice(key))?))
    }));
    for pack in packs {
        if logs.ends.is_empty() {
            break;
        }
        let mut rows = repository.get(&pack.messages)?;
        while !rows.is_empty() {
            let Some((generation, record)) = parse_message(&Row::split_from(&mut rows)?) else { continue };
            let Some(key) = channels.get(&generation) else { continue };
            for (store, number) in
                logs.by_message.remove(&(record.seq, record.epoch, record.message_id)).unwrap_or_default()
            {
                let Some((end, _)) = logs.ends.remove(&(store, number)) else { continue };
                // Any message may have an audience or an expiry time. None is delivered again.
                let head = ChannelHead {
                    channel_no: ChannelNo(number),
                    generation,
                    epoch: end.epoch,
                    end,
                    hw: end.index,
                    distributed: end.index,
                    audience_to: end.index,
                    expiring_to: end.index,
                };
                lossy.rebuilt_heads.push((store, key.clone(), head));
            }
        }
    }
    lossy.unknown_logs = logs.ends.len();
    Ok(())
}
