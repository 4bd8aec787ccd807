//! Rebuilds corrupt head rows from the messages of a log.
//!
//! A message does not name its channel. The channel comes from the log's identity row, or else from a log of another
//! replica or of the last backup that has one of the same messages. It is never guessed, because the log could be that
//! of another channel. A log without a known channel becomes a new group without members.

use crate::generations::UNKNOWN_GENERATIONS;
use crate::lossy::LossySlot;
use crate::markers::parse_message;
use crate::repository::{Pack, Repository};
use crate::rows::{KeyRange, Row};
use crate::source::Source;
use crate::{Result, limits, random_name};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::{ChannelKey, ChannelNo, Epoch, Position, SlotId, channel_type, slot_of};
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{ChannelHead, LogIdentity, Replica, RowFormat};
use wukong_api::store::{Family, Record};
use wukong_util::limits::SLOTS;

/// The store and the channel number of a log.
type LogId = (Replica, u64);

/// Finds the channels of the logs of one slot that have no readable head row.
#[derive(Default)]
struct LogFinder {
    /// The logs that a head row or an identity row names.
    named: BTreeMap<LogId, LogIdentity>,
    /// For each log that still needs a head row: a row with its last readable position and its silent messages, and the
    /// number of its messages in `by_message`.
    ends: BTreeMap<LogId, (ChannelHead, usize)>,
    /// The logs that have a message, keyed by its seq, epoch and id.
    by_message: BTreeMap<(u64, Epoch, i64), Vec<LogId>>,
    rebuilt_heads: Vec<(Replica, ChannelKey, ChannelHead)>,
}

/// Visits the readable messages of `slot` in `store`, each with its channel number.
fn scan_messages(source: &Source<'_>, slot: SlotId, store: Replica, mut visit: impl FnMut(u64, Record)) -> Result<()> {
    let [from, to] = [0, u64::MAX].map(|number| keys::log(slot, ChannelNo(number), 0));
    source.scan_readable(store, &KeyRange::new(Family::Log, &from, &to), |row| {
        if let Some((number, record)) = parse_message(&row) {
            visit(number, record);
        }
        true
    })
}

/// Returns the channel number and the identity in a head row.
fn parse_head(key: &Bytes, value: &Bytes) -> Option<(u64, LogIdentity)> {
    let head = ChannelHead::decode(value).ok()?;
    Some((head.channel_no.0, head.identity(&keys::parse_channel(key)?)))
}

impl LogFinder {
    fn add_store(&mut self, source: &Source<'_>, slot: SlotId, store: Replica) -> Result<()> {
        let mut known = BTreeSet::<u64>::new();
        source.scan_readable(store, &KeyRange::table(Family::Raft, slot, table::HEAD), |row| {
            if let Some((number, identity)) = parse_head(&row.key, &row.value) {
                known.insert(number);
                self.named.insert((store, number), identity);
            }
            true
        })?;
        scan_messages(source, slot, store, |number, record| {
            if known.contains(&number) {
                return;
            }
            let (head, count) = self.ends.entry((store, number)).or_default();
            head.end = Position { epoch: record.epoch, index: record.seq };
            head.record_silence(record.seq, record.is_silent, record.seq);
            // The id of an imported message need not be unique.
            if *count < limits::COMPARED_MESSAGES_MAX && !record.is_tombstone() && !record.is_imported() {
                *count += 1;
                let message = (record.seq, record.epoch, record.message_id);
                self.by_message.entry(message).or_default().push((store, number));
            }
        })?;
        source.scan_readable(store, &KeyRange::table(Family::Index, slot, table::LOG_IDENTITY), |row| {
            if let (Ok(number), Ok(identity)) = (row.key_suffix(), row.decode()) {
                self.rebuild_head((store, number), &identity);
                self.named.insert((store, number), identity);
            }
            true
        })
    }

    /// Creates the head row of `log`, if it still needs one.
    fn rebuild_head(&mut self, log: LogId, identity: &LogIdentity) {
        let Some((ChannelHead { end, silent, .. }, _)) = self.ends.remove(&log) else { return };
        // Any message may have an audience or an expiry time. None is delivered again.
        let head = ChannelHead {
            channel_no: ChannelNo(log.1),
            generation: identity.generation,
            epoch: end.epoch,
            end,
            hw: end.index,
            distributed: end.index,
            audience_to: end.index,
            expiring_to: end.index,
            silent,
        };
        self.rebuilt_heads.push((log.0, identity.channel.clone(), head));
    }

    /// Gives `identity`, which is that of a log with `record`, to the other logs with that message.
    fn match_message(&mut self, record: &Record, identity: Option<&LogIdentity>) {
        let Some(identity) = identity else { return };
        for log in self.by_message.remove(&(record.seq, record.epoch, record.message_id)).unwrap_or_default() {
            self.rebuild_head(log, identity);
        }
    }

    fn match_backup(&mut self, repository: &Repository, packs: &[Pack], lossy: &LossySlot) -> Result<()> {
        let rows = lossy.backup_rows.iter();
        let heads = rows.filter(|((family, key), _)| *family == Family::Raft && key.get(2) == Some(&table::HEAD));
        let named = BTreeMap::from_iter(heads.filter_map(|((_, key), value)| parse_head(&key.clone().into(), value)));
        for pack in packs {
            if self.ends.is_empty() {
                break;
            }
            let mut rows = repository.get(&pack.messages)?;
            while !rows.is_empty() {
                let Some((number, record)) = parse_message(&Row::split_from(&mut rows)?) else { continue };
                self.match_message(&record, named.get(&number));
            }
        }
        Ok(())
    }
}

/// Returns a group of `slot` whose id no user can guess. This takes 64 attempts on average.
fn new_group(slot: SlotId) -> Result<ChannelKey> {
    loop {
        let id = format!("recovered-{}{}", random_name()?, random_name()?);
        if slot_of(&id, SLOTS) == slot {
            return Ok(ChannelKey { id: id.as_str().into(), kind: channel_type::GROUP });
        }
    }
}

/// Sets [`LossySlot::rebuilt_heads`]. `packs` are those of the last backup.
pub fn rebuild_heads(
    source: &Source<'_>,
    repository: &Repository,
    slot: SlotId,
    packs: &[Pack],
    lossy: &mut LossySlot,
) -> Result<()> {
    let mut logs = LogFinder::default();
    source.layout.stores.iter().try_for_each(|store| logs.add_store(source, slot, *store))?;
    let named = std::mem::take(&mut logs.named);
    for &store in &source.layout.stores {
        if !logs.ends.is_empty() {
            scan_messages(source, slot, store, |no, record| logs.match_message(&record, named.get(&(store, no))))?;
        }
    }
    logs.match_backup(repository, packs, lossy)?;
    for (log, generation) in Vec::from_iter(logs.ends.keys().copied()).into_iter().zip(UNKNOWN_GENERATIONS) {
        logs.rebuild_head(log, &LogIdentity { channel: new_group(slot)?, generation });
    }
    lossy.rebuilt_heads = logs.rebuilt_heads;
    Ok(())
}
