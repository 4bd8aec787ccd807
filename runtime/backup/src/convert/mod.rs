//! Converts the backups of pre-release builds, which have format 1, or 2 if they are encrypted. No other module knows
//! their rows.
//!
//! A backup has no slot log, and the encoding of messages has not changed, so only the manifest, the plugin settings,
//! the head rows and the `meta` rows are converted. When the encoding of a table changes, move its old decoder to
//! `old_rows.rs`, and add an arm to [`Converter::convert_meta`].

mod mutes;
mod old_fields;
mod old_rows;
mod plugins;
#[cfg(test)]
mod tests;

pub use plugins::plugins_file;

use crate::Result;
use crate::repository::{Catalog, FORMAT, Manifest, Object, Repository};
use crate::rows::Row;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_api::ids::{ChannelKey, SlotId, kind};
use wukong_api::store::events::MessageEvents;
use wukong_api::store::hooks::{DeadLetter, HookTask, TaskSubject};
use wukong_api::store::keys::{self, table};
use wukong_api::store::limits::UNCOUNTED_RUNS_MAX;
use wukong_api::store::retention::SeqSet;
use wukong_api::store::rows::{CorruptRow, Counter, Membership, RowFormat};
use wukong_api::store::{Family, Record};
use wukong_api::tables::messages::events::EventTarget;

type RowResult<T> = std::result::Result<T, CorruptRow>;

/// Converts the rows of one slot.
///
/// Some old event rows and hook tasks have only the [name](old_rows::message_name) of their message, and no seq. The
/// converter therefore first indexes the slot's rows, and then the messages that they name.
#[derive(Default)]
pub struct Converter {
    slot: SlotId,
    /// `false` if the rows already have the current format.
    is_old: bool,
    /// The channel of each log, by generation.
    channels: BTreeMap<u64, ChannelKey>,
    /// The deleted seqs of each log, by generation.
    deleted: BTreeMap<u64, SeqSet>,
    /// The erased seqs of each log, by generation.
    erased: BTreeMap<u64, SeqSet>,
    /// The recalled seqs of each log, by generation.
    recalled_seqs: BTreeMap<u64, Vec<u64>>,
    /// The keys and values of the `meta` rows that the backup lacks. The caller must add them.
    pub added_rows: Vec<(Bytes, Bytes)>,
    /// The ids of the recalled messages.
    recalled: BTreeSet<i64>,
    /// The keys of the membership rows of muted members.
    muted: Arc<BTreeSet<Bytes>>,
    /// The keys of the event rows that have a seq.
    event_keys: BTreeSet<Vec<u8>>,
    /// The remaining messages with each name that a row uses.
    named: BTreeMap<Vec<u8>, Vec<EventTarget>>,
}

impl Converter {
    /// Prepares the conversion of `catalog`. Skips lost objects, because the caller reports or salvages them.
    pub fn new(repository: &Repository, manifest: &Manifest, slot: SlotId, catalog: &Catalog) -> Result<Self> {
        // A salvage has already converted the catalogs that it has replaced.
        let is_old = manifest.format < FORMAT && !repository.is_salvaged(&manifest.slots[usize::from(slot.0)]);
        let mut converter = Self { slot, is_old, ..Self::default() };
        if is_old {
            converter.muted = mutes::muted_memberships(repository, manifest)?;
            catalog.tables.iter().try_for_each(|object| converter.index_object(repository, object))?;
        }
        if !converter.named.is_empty() {
            catalog.packs.iter().try_for_each(|pack| converter.index_object(repository, &pack.messages))?;
        }
        Ok(converter)
    }

    /// Returns `row` in the current format, or `None` if it is no longer needed. The key may change.
    pub fn convert(&self, row: Row) -> Result<Option<Row>> {
        if self.is_old && row.family == Family::Raft && row.key.get(2) == Some(&table::HEAD) {
            let head = old_rows::head(&row.value).map_err(|_| row.corruption_error())?;
            return Ok(Some(Row { value: head.to_bytes(), ..row }));
        }
        if !self.is_old || row.family != Family::Meta {
            return Ok(Some(row));
        }
        let converted = self.convert_meta(&row.key, &row.value).map_err(|_| row.corruption_error())?;
        Ok(converted.map(|(key, value)| Row { family: Family::Meta, key, value }))
    }

    fn convert_meta(&self, key: &Bytes, old: &Bytes) -> RowResult<Option<(Bytes, Bytes)>> {
        let value = match *key.get(2).ok_or(CorruptRow)? {
            table::GENERATION => Some(old_rows::generation(old)?.to_bytes()),
            table::EVENTS if old_rows::is_message_name(key)? => {
                return Ok(self.move_events(key, old_rows::events(old)?));
            }
            table::EVENTS => Some(old_rows::events(old)?.to_bytes()),
            table::DELETIONS => {
                let mut row = old_rows::deletions(old)?;
                let recalled = self.recalled_seqs.get(&keys::parse_numbered(key).ok_or(CorruptRow)?);
                row.recalled = recalled.into_iter().flatten().copied().collect();
                row.unlisted_recalls_to = row.recalled.keep_newest_runs(UNCOUNTED_RUNS_MAX, u64::MAX);
                Some(row.to_bytes())
            }
            table::STREAM => Some(old_rows::stream_session(old)?.to_bytes()),
            table::HOOK_TASK => self.complete_task(old_rows::hook_task(old)?).map(|task| task.to_bytes()),
            table::DEAD_LETTER => {
                let DeadLetter { task, cause, at_ms, error } = old_rows::dead_letter(old)?;
                self.complete_task(task).map(|task| DeadLetter { task, cause, at_ms, error }.to_bytes())
            }
            table::MEMBERSHIP => {
                let mut row = Membership::decode(&old_rows::reencode(table::MEMBERSHIP, old)?)?;
                let (uid, channel) = table::membership::parse(key).ok_or(CorruptRow)?;
                // These users still receive the channel's messages.
                row.live |= self.muted.contains(key) || kind::names(&channel, &uid);
                Some(row.to_bytes())
            }
            table::SETTING => Some(plugins::setting(key, old_rows::setting(old)?)?.to_bytes()),
            // No cursor of an update feed is valid after a restore.
            table::RECENT_DELETIONS => None,
            table_id => Some(old_rows::reencode(table_id, old)?),
        };
        Ok(value.map(|value| (key.clone(), value)))
    }

    /// Stores `events` under the seq of their message. Without a message id, they belong to the oldest one with the
    /// name. Returns `None` if the message is gone or recalled, or has newer events.
    fn move_events(&self, name: &[u8], events: MessageEvents) -> Option<(Bytes, Bytes)> {
        let candidates = self.named.get(name)?.iter().filter(|m| [0, m.message_id as u64].contains(&events.message_id));
        let EventTarget { generation, seq, message_id, from_uid } =
            candidates.min_by_key(|m| (m.generation, m.seq))?.clone();
        let key = keys::events(self.slot, &self.channels[&generation], seq);
        let is_needed = !self.event_keys.contains(&key[..]) && !self.recalled.contains(&message_id);
        let events = MessageEvents { message_id: message_id as u64, generation, from_uid, ..events };
        is_needed.then(|| (key, events.to_bytes()))
    }

    /// Adds the generation and the seq that an old task may lack. Returns `None` if the task has nothing to deliver.
    fn complete_task(&self, mut task: HookTask) -> Option<HookTask> {
        match &mut task.subject {
            TaskSubject::Log { channel, generation, .. } if *generation == 0 => {
                *generation = *self.channels.iter().find(|(_, key)| **key == *channel)?.0;
            }
            TaskSubject::Stream(stream) if stream.seq == 0 => {
                let name = old_rows::message_name(self.slot, &stream.channel, &stream.client_msg_no);
                let messages = self.named.get(&name)?;
                let message = messages.iter().find(|m| messages.len() == 1 || m.from_uid == stream.from_uid)?;
                stream.channel = self.channels[&message.generation].clone();
                stream.message_id = message.message_id;
                (stream.generation, stream.seq) = (message.generation, message.seq);
            }
            _ => {}
        }
        Some(task)
    }

    fn index_object(&mut self, repository: &Repository, object: &Object) -> Result<()> {
        let mut rows = repository.try_get(object)?.unwrap_or_default();
        while !rows.is_empty() {
            let row = Row::split_from(&mut rows)?;
            self.index_row(&row).map_err(|_| row.corruption_error())?;
        }
        Ok(())
    }

    /// Copies the parts of a row that the conversion of other rows needs. The `meta` rows must come first.
    fn index_row(&mut self, Row { family, key, value }: &Row) -> RowResult<()> {
        match (*family, *key.get(2).ok_or(CorruptRow)?) {
            (Family::Log, _) => self.index_message(key, value).ok_or(CorruptRow)?,
            (Family::Meta, table::GENERATION) => {
                let channel = keys::parse_channel(&Bytes::copy_from_slice(key)).ok_or(CorruptRow)?;
                let row = old_rows::generation(value)?;
                self.channels.extend((!row.reserved).then_some((row.generation, channel)));
            }
            (Family::Meta, table::DELETIONS) => {
                self.deleted.insert(keys::parse_numbered(key).ok_or(CorruptRow)?, old_rows::deletions(value)?.seqs);
            }
            (Family::Meta, table::ERASED) => {
                let seqs = SeqSet::decode(&old_rows::reencode(table::ERASED, value)?)?;
                self.erased.insert(keys::parse_numbered(key).ok_or(CorruptRow)?, seqs);
            }
            (Family::Index, table::SENDER) => self.index_sender(key, value).ok_or(CorruptRow)?,
            (Family::Meta, table::MESSAGE_UPDATE) => {
                let row = old_rows::update(value)?;
                if row.revision.is_recalled {
                    let (generation, seq) = table::message_update::parse(key).ok_or(CorruptRow)?;
                    self.recalled.insert(row.message_id);
                    self.recalled_seqs.entry(generation).or_default().push(seq);
                }
            }
            (Family::Meta, table::EVENTS) if old_rows::is_message_name(key)? => {
                self.named.insert(key.to_vec(), Vec::new());
            }
            (Family::Meta, table::EVENTS) => {
                self.event_keys.insert(key.to_vec());
            }
            (Family::Meta, table::HOOK_TASK) => self.index_task(&old_rows::hook_task(value)?),
            (Family::Meta, table::DEAD_LETTER) => self.index_task(&old_rows::dead_letter(value)?.task),
            _ => {}
        }
        Ok(())
    }

    /// Old builds recorded a deleted reply only in its sender row. Returns `None` if that row is invalid.
    fn index_sender(&mut self, key: &Bytes, value: &Bytes) -> Option<()> {
        let (generation, uid) = (keys::parse_numbered(key)?, table::sender::parse(key)?.1);
        let last = Counter::decode(value).ok()?;
        if self.deleted.get(&generation).is_some_and(|seqs| seqs.contains(last.value) && last.value > seqs.prefix_end())
            && self.erased.get(&generation).is_none_or(|seqs| !seqs.contains(last.value))
        {
            self.added_rows.push((keys::deleted_sender(self.slot, generation, &uid), last.to_bytes()));
        }
        Some(())
    }

    fn index_task(&mut self, task: &HookTask) {
        if let TaskSubject::Stream(stream) = &task.subject
            && stream.seq == 0
        {
            self.named.insert(old_rows::message_name(self.slot, &stream.channel, &stream.client_msg_no), Vec::new());
        }
    }

    /// Returns `None` if the row is invalid.
    fn index_message(&mut self, key: &Bytes, value: &Bytes) -> Option<()> {
        let (generation, seq) = (keys::parse_log_channel_no(key)?.0, keys::parse_log_seq(key)?);
        let Record { message_id, from_uid, client_msg_no, .. } = Record::decode(seq, value).ok()?;
        if self.deleted.get(&generation).is_none_or(|seqs| !seqs.contains(seq))
            && let Some(channel) = self.channels.get(&generation)
            && let Some(messages) = self.named.get_mut(&old_rows::message_name(self.slot, channel, &client_msg_no))
        {
            messages.push(EventTarget { generation, seq, message_id, from_uid: from_uid.detached() });
        }
        Some(())
    }
}
