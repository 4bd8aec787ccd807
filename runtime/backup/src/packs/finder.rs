//! Finds an intact copy of a message that the best replica of its channel cannot read.

use super::MessageRun;
use crate::quorum::ReplicaSet;
use crate::replicas::ChannelReplica;
use crate::repository::{Pack, Repository};
use crate::rows::{KeyRange, ReadMode, Row};
use crate::source::Source;
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use wukong_api::ids::{ChannelNo, Epoch, Position, SlotId};
use wukong_api::raft::Log;
use wukong_api::store::{Family, Record, keys};

/// Ranges of seqs, keyed by the generation of their channel.
pub type SeqsByGeneration = BTreeMap<u64, Vec<Range<u64>>>;

/// Searches the replicas of one slot, and then the last backup.
pub struct MessageFinder<'a> {
    source: &'a Source<'a>,
    repository: &'a Repository,
    slot: SlotId,
    /// Whether the replicas are a quorum, so that the slot's log has every deletion.
    has_quorum: bool,
    /// The slot's packs in the last backup, each with its runs.
    packs: Vec<(&'a Pack, Vec<MessageRun>)>,
    /// The rows of the pack that was read last.
    pack_rows: BTreeMap<Bytes, Bytes>,
    /// The generation and the epochs of the channel that was searched last.
    log: Option<(u64, Log)>,
    /// The seqs without an intact copy.
    pub lost: SeqsByGeneration,
    /// The seqs that were pruned, although the slot's log lacks their deletion.
    pub pruned: SeqsByGeneration,
}

fn tombstone_row(seq: u64, epoch: Epoch) -> Bytes {
    let mut row = Vec::new();
    Record::tombstone(seq, epoch).encode(&mut row);
    row.into()
}

impl<'a> MessageFinder<'a> {
    pub fn new(
        source: &'a Source<'a>,
        repository: &'a Repository,
        replicas: &ReplicaSet,
        packs: &'a [Pack],
    ) -> Result<Self> {
        let packs = packs.iter().map(|pack| Ok((pack, repository.get_value(&pack.runs)?))).collect::<Result<_>>()?;
        Ok(Self {
            source,
            repository,
            slot: replicas.slot,
            has_quorum: replicas.has_quorum(),
            packs,
            pack_rows: BTreeMap::new(),
            log: None,
            lost: BTreeMap::new(),
            pruned: BTreeMap::new(),
        })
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
        if self.pruned.get(&generation).and_then(|runs| runs.last()).is_some_and(|run| run.contains(&seq)) {
            return Ok(Some(tombstone_row(seq, epoch)));
        }
        // Two entries with the same seq and epoch are equal. An entry of another epoch is from a diverged log.
        let is_copy = |row: &Bytes| Record::decode(seq, row).is_ok_and(|record| record.epoch == epoch);
        for (store, channel_no) in [(channel.store, channel.head.channel_no)].iter().chain(&channel.other_logs) {
            let key = |seq| keys::log(self.slot, *channel_no, seq);
            let range = KeyRange::new(Family::Log, &key(seq), &key(seq + 1));
            match self.source.read([(*store, range)]).next_row() {
                Ok(Some(row)) if is_copy(&row.value) => return Ok(Some(row.value)),
                Ok(None) if *store == channel.store && !self.has_quorum => {
                    if let Some(last) = self.pruned_range_end(channel, seq)? {
                        self.pruned.entry(generation).or_default().push(seq..last + 1);
                        return Ok(Some(tombstone_row(seq, epoch)));
                    }
                }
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
        Ok(Some(tombstone_row(seq, epoch)))
    }

    /// Returns the seq of the first row after the missing `seq`, if that row is a tombstone. A follower stores a pruned
    /// range in this way, and can receive it before the slot entry of the deletion.
    fn pruned_range_end(&self, channel: &ChannelReplica, seq: u64) -> Result<Option<u64>> {
        let range = channel.log_range(self.slot, seq..=channel.last_seq, ReadMode::Rows);
        let row = match self.source.read([range]).next_row() {
            Ok(Some(row)) => row,
            Ok(None) | Err(Error::Corrupt(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let last = row.key_suffix()?;
        Ok(Record::decode(last, &row.value).is_ok_and(|record| record.is_tombstone()).then_some(last))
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
