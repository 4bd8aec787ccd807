//! Builds a consistent catalog for a slot that has lost some objects.

use super::channel::{ChannelSalvage, TableRows};
use super::report::{ChannelLoss, SlotLoss};
use super::updates::{rebuild_feeds, recount_reactions, repair_updates};
use crate::packs::MessageRun;
use crate::repository::{Catalog, Object, Pack, Repository};
use crate::rows::{self, Row};
use crate::{Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, ChannelNo, Epoch, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::SeqSet;
use wukong_api::store::rows::{ChannelHead, Counter, EpochMarkerRow, GenerationRow};
use wukong_api::store::{Family, Record};
use wukong_api::tables::Table;
use wukong_api::tables::owners::{Names, Owner};

/// A key above all `meta` keys. A backup stores the `meta` rows in key order, followed by the rows that describe the
/// channel logs, so this key stands for the position of those rows.
const LOG_ROWS: Bytes = Bytes::from_static(&[0xff; 3]);

/// The readable data of one slot. All rows of its tables are in memory.
pub struct SlotSalvage<'a> {
    repository: &'a Repository,
    slot: SlotId,
    /// The `meta` rows, except for the generation rows of the channels in `channels`.
    rows: TableRows,
    /// The channels, keyed by generation.
    channels: BTreeMap<u64, ChannelSalvage>,
    /// For each lost object of rows, the keys of the readable rows before and after it.
    lost_ranges: Vec<(Bytes, Bytes)>,
    /// The number of messages whose channel and seq are known, whether or not they are restored.
    listed_messages: u64,
    /// The number of messages that will be restored.
    messages: u64,
}

impl<'a> SlotSalvage<'a> {
    /// Returns the catalog of the data in `original` that can be restored, and a description of the rest.
    pub fn run(repository: &'a Repository, slot: SlotId, original: &Catalog) -> Result<(Catalog, SlotLoss)> {
        let rows = TableRows::default();
        let channels = BTreeMap::new();
        let lost_ranges = Vec::new();
        let mut salvage = Self { repository, slot, rows, channels, lost_ranges, listed_messages: 0, messages: 0 };
        salvage.read_tables(&original.tables)?;
        salvage.distrust_lost_rows();
        let mut packs = Vec::new();
        for pack in &original.packs {
            packs.extend(salvage.read_pack(pack)?);
        }
        salvage.drop_rows_of_missing_messages();
        repair_updates(slot, &mut salvage.channels, &mut salvage.rows);
        recount_reactions(slot, &mut salvage.rows);
        rebuild_feeds(&mut salvage.rows);
        let loss = salvage.rebuild_channels(original.messages.saturating_sub(salvage.listed_messages));
        let Catalog { epoch, applied, .. } = *original;
        Ok((Catalog { epoch, applied, messages: salvage.messages, tables: salvage.encode_tables(), packs }, loss))
    }

    fn read_tables(&mut self, objects: &[Object]) -> Result<()> {
        let mut position = Bytes::new();
        let mut is_after_loss = false;
        // The generation of the last head row. A dirty flag directly follows the head row of its channel.
        let mut last_head = None;
        for object in objects {
            let Some(mut encoded) = self.repository.try_get(object)? else {
                is_after_loss = true;
                last_head = None;
                continue;
            };
            while !encoded.is_empty() {
                let row = Row::split_from(&mut encoded)?;
                let key = if row.family == Family::Meta { row.key.clone() } else { LOG_ROWS };
                let previous = std::mem::replace(&mut position, key);
                self.lost_ranges.extend(std::mem::take(&mut is_after_loss).then(|| (previous, position.clone())));
                self.add_row(&row, &mut last_head).ok_or_else(|| row.corruption_error())?;
            }
        }
        self.lost_ranges.extend(is_after_loss.then_some((position, LOG_ROWS)));
        Ok(())
    }

    /// Adds a row of the slot's tables. Returns `None` if the row is invalid.
    fn add_row(&mut self, row: &Row, last_head: &mut Option<u64>) -> Option<()> {
        match (row.family, *row.key.get(2)?) {
            (Family::Meta, table::GENERATION) => {
                let generation_row: GenerationRow = row.decode().ok()?;
                let channel = self.channels.entry(generation_row.generation).or_default();
                channel.key = Some(keys::parse_channel(&row.key)?);
                channel.generation_row = Some(generation_row);
            }
            (Family::Meta, _) => drop(self.rows.insert((Family::Meta as u8, row.key.clone()), row.value.clone())),
            (Family::Raft, table::HEAD) => {
                let head: ChannelHead = row.decode().ok()?;
                let channel = self.channels.entry(*last_head.insert(head.generation)).or_default();
                channel.key = Some(keys::parse_channel(&row.key)?);
                channel.head = Some(head);
            }
            (Family::Raft, table::DIRTY) => {
                if let Some(generation) = last_head {
                    self.channels.entry(*generation).or_default().is_dirty = true;
                }
            }
            (Family::EpochMarkers, _) => {
                let channel = self.channels.entry(keys::parse_log_channel_no(&row.key)?.0).or_default();
                channel.epoch_markers.insert(Epoch(row.key_suffix().ok()?), row.decode::<EpochMarkerRow>().ok()?.at);
            }
            (Family::Index, table::SENDER) => {
                let channel = self.channels.entry(keys::parse_numbered(&row.key)?).or_default();
                channel.senders.insert(row.key.clone(), row.decode::<Counter>().ok()?.value);
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns whether a lost object may have contained a row with a key in `from..to`.
    fn may_be_lost(&self, from: &[u8], to: &[u8]) -> bool {
        self.lost_ranges.iter().any(|(before, after)| before[..] < *to && *from < after[..])
    }

    /// Returns whether a lost object may have contained rows that describe the channel logs.
    fn are_log_rows_lost(&self) -> bool {
        self.lost_ranges.iter().any(|(_, after)| *after == LOG_ROWS)
    }

    /// Assumes the worst about each channel for the rows that may be lost.
    fn distrust_lost_rows(&mut self) {
        let are_log_rows_lost = self.are_log_rows_lost();
        let mut channels = std::mem::take(&mut self.channels);
        for (&generation, channel) in &mut channels {
            channel.is_dirty |= are_log_rows_lost;
            let key = keys::deletions(self.slot, generation);
            let are_deletions_lost =
                channel.generation_row.as_ref().is_none_or(|generation_row| generation_row.has_deletions)
                    && !self.rows.contains_key(&(Family::Meta as u8, key.clone()))
                    && self.may_be_lost(&key, &keys::after(&key));
            // A backup leaves out the deleted messages up to `distributed`. Above it, only the lost row shows them.
            channel.trusted_to = are_deletions_lost.then(|| channel.head.as_ref().map_or(0, |head| head.distributed));
        }
        self.channels = channels;
    }

    /// Returns a pack with the messages of `pack` that may be restored, or `None` if there are none.
    fn read_pack(&mut self, pack: &Pack) -> Result<Option<Pack>> {
        let Some(mut encoded) = self.repository.try_get(&pack.messages)? else {
            for run in self.repository.try_get_value::<Vec<MessageRun>>(&pack.runs)?.unwrap_or_default() {
                let channel = self.channels.entry(run.generation).or_default();
                channel.listed_to = channel.listed_to.max(*run.seqs.end());
                self.listed_messages += run.seqs.count() as u64;
            }
            return Ok(None);
        };
        // The key of a message contains its channel and seq, so the pack's runs are not needed.
        let mut kept = Vec::new();
        let mut runs = Vec::<MessageRun>::new();
        let encoded_len = encoded.len();
        while !encoded.is_empty() {
            let row = Row::split_from(&mut encoded)?;
            let record = Record::decode(row.key_suffix()?, &row.value).ok();
            let (record, ChannelNo(generation)) =
                record.zip(keys::parse_log_channel_no(&row.key)).ok_or_else(|| row.corruption_error())?;
            self.listed_messages += 1;
            if !self.channels.entry(generation).or_default().add_message(self.slot, ChannelNo(generation), &record) {
                continue;
            }
            self.messages += 1;
            rows::encode_row(&mut kept, Family::Log, &row.key, &row.value);
            match runs.last_mut() {
                Some(run) if run.generation == generation && run.seqs.end() + 1 == record.seq => {
                    run.seqs = *run.seqs.start()..=record.seq;
                }
                _ => runs.push(MessageRun::without_digest(generation, record.seq..=record.seq)),
            }
        }
        let encoded_runs = postcard::to_allocvec(&runs)?;
        Ok((!kept.is_empty()).then(|| Pack {
            messages: if kept.len() == encoded_len {
                pack.messages.clone()
            } else {
                self.repository.put_in_memory(&kept)
            },
            runs: self.repository.put_in_memory(&encoded_runs),
        }))
    }

    /// Removes the rows that belong to a message that is not restored. Without the message, nothing records who may
    /// read them, and no deletion or erasure would find them.
    fn drop_rows_of_missing_messages(&mut self) {
        let named = self.channels.iter().filter_map(|(generation, channel)| Some((channel.key.clone()?, *generation)));
        let generations: BTreeMap<ChannelKey, u64> = named.collect();
        let present: BTreeMap<u64, SeqSet> = self.channels.iter().map(|(id, log)| (*id, log.present_seqs())).collect();
        self.rows.retain(|(_, key), row| {
            Table::for_key(Family::Meta, key).filter(|table| table.owner == Owner::Message).is_none_or(|table| {
                let Names { channel, generation, seq, .. } = table.names(key, row);
                let seqs = generation.or_else(|| generations.get(&channel?).copied()).and_then(|id| present.get(&id));
                seqs.zip(seq).is_some_and(|(seqs, seq)| seqs.contains(seq))
            })
        });
    }

    /// Moves the channels into `rows` and returns the slot's losses. `unlisted` is the number of messages whose channel
    /// and seq are unknown.
    fn rebuild_channels(&mut self, unlisted: u64) -> SlotLoss {
        let slot = self.slot;
        let mut loss =
            SlotLoss::new(slot, |id| self.may_be_lost(&keys::singleton(slot, id), &keys::table_end(slot, id)));
        // A head row names its channel too.
        loss.has_unknown_channels &= self.are_log_rows_lost();
        // The unlisted messages may belong to a channel of which nothing else is left.
        loss.unknown_channels_last_seq = unlisted;
        for (generation, channel) in std::mem::take(&mut self.channels) {
            let Some(key) = channel.key.clone() else {
                loss.unknown_channels_last_seq = loss.unknown_channels_last_seq.max(channel.last_seq_bound(unlisted));
                continue;
            };
            let is_estimate = channel.last_seq_bound(unlisted) > channel.last_seq_bound(0);
            let may_be_deleted = channel.trusted_to.is_some();
            let lost = channel.write_rows((slot, generation), unlisted, &mut self.rows);
            loss.channels.extend((lost.last() > 0).then(|| ChannelLoss {
                channel_id: key.id.as_str().to_owned(),
                channel_type: key.kind,
                seqs: lost.runs().iter().map(|run| [run.start, run.end - 1]).collect(),
                is_estimate,
                may_be_deleted,
            }));
        }
        loss
    }

    /// Returns in-memory objects that hold `rows`.
    fn encode_tables(&self) -> Vec<Object> {
        let mut objects = Vec::new();
        let mut encoded = Vec::new();
        for (index, ((family, key), value)) in self.rows.iter().enumerate() {
            rows::encode_row(&mut encoded, Family::ALL[usize::from(*family)], key, value);
            if encoded.len() >= limits::OBJECT_BYTES || index + 1 == self.rows.len() {
                objects.push(self.repository.put_in_memory(&std::mem::take(&mut encoded)));
            }
        }
        objects
    }
}
