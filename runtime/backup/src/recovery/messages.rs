//! Finds an intact copy of a message that the best replica of its channel cannot read.

use crate::packs::MessageRun;
use crate::replicas::ChannelReplica;
use crate::repository::{Pack, Repository};
use crate::rows::{KeyRange, Row};
use crate::source::Source;
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use wukong_api::ids::{ChannelNo, Position, SlotId};
use wukong_api::raft::Log;
use wukong_api::store::{Family, Record, keys};

/// Searches the replicas of one slot, and then the last backup.
pub struct MessageFinder<'a> {
    source: &'a Source<'a>,
    repository: &'a Repository,
    slot: SlotId,
    /// The slot's packs in the last backup, each with its runs.
    packs: Vec<(&'a Pack, Vec<MessageRun>)>,
    /// The rows of the pack that was read last.
    pack_rows: BTreeMap<Bytes, Bytes>,
    /// The generation and the epochs of the channel that was searched last.
    log: Option<(u64, Log)>,
    /// The seqs without an intact copy, keyed by the generation of their channel.
    pub lost: BTreeMap<u64, Vec<Range<u64>>>,
}

impl<'a> MessageFinder<'a> {
    pub fn new(source: &'a Source<'a>, repository: &'a Repository, slot: SlotId, packs: &'a [Pack]) -> Result<Self> {
        let packs = packs.iter().map(|pack| Ok((pack, repository.get_value(&pack.runs)?))).collect::<Result<_>>()?;
        Ok(Self { source, repository, slot, packs, pack_rows: BTreeMap::new(), log: None, lost: BTreeMap::new() })
    }

    /// Returns the row of message `seq`. Without an intact copy, it returns a tombstone if the slot may lose rows, and
    /// otherwise `None`.
    pub fn find(&mut self, channel: &ChannelReplica, seq: u64) -> Result<Option<Bytes>> {
        let generation = channel.head.generation;
        let log = match self.log.take() {
            Some((cached, log)) if cached == generation => log,
            _ => Log::recover(Position::default(), channel.read_markers(self.source, self.slot)?, channel.last_seq),
        };
        let epoch = self.log.insert((generation, log)).1.epoch_of(seq);
        // Two entries with the same seq and epoch are equal. An entry of another epoch is from a diverged log.
        let is_copy = |row: &Bytes| Record::decode(seq, row).is_ok_and(|record| record.epoch == epoch);
        for (store, channel_no) in [(channel.store, channel.head.channel_no)].iter().chain(&channel.other_logs) {
            let key = |seq| keys::log(self.slot, *channel_no, seq);
            let range = KeyRange::new(Family::Log, &key(seq), &key(seq + 1));
            match self.source.read([(*store, range)]).next_row() {
                Ok(Some(row)) if is_copy(&row.value) => return Ok(Some(row.value)),
                Ok(_) | Err(Error::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let row = self.find_in_backup(generation, seq)?.filter(is_copy);
        if row.is_some() || self.source.lossy_slot(self.slot).is_none() {
            return Ok(row);
        }
        let lost = self.lost.entry(generation).or_default();
        let first = lost.pop_if(|run| run.end == seq).map_or(seq, |run| run.start);
        lost.push(first..seq + 1);
        let mut tombstone = Vec::new();
        Record::tombstone(seq, epoch).encode(&mut tombstone);
        Ok(Some(tombstone.into()))
    }

    fn find_in_backup(&mut self, generation: u64, seq: u64) -> Result<Option<Bytes>> {
        let key = keys::log(self.slot, ChannelNo(generation), seq);
        let has_message = |run: &MessageRun| run.generation == generation && run.seqs.contains(&seq);
        if !self.pack_rows.contains_key(&key[..])
            && let Some((pack, _)) = self.packs.iter().find(|(_, runs)| runs.iter().any(has_message))
        {
            let mut rows = self.repository.get(&pack.messages)?;
            self.pack_rows.clear();
            while !rows.is_empty() {
                let row = Row::split_from(&mut rows)?;
                self.pack_rows.insert(row.key, row.value);
            }
        }
        Ok(self.pack_rows.get(&key[..]).cloned())
    }
}
