//! Groups the messages of a slot into *packs*. A pack is a batch of messages that is stored in the backup repository.
//!
//! A pack from the previous backup is reused only if the server still has all of its messages unchanged. As a result, a
//! backup never references data that was erased, recalled or replaced before the backup started. Such data remains only
//! in the files of older backups. Pruning those backups deletes whole files, and never has to rewrite a file.

mod finder;

pub use finder::{MessageFinder, SeqsByGeneration};

use crate::replicas::ChannelReplicas;
use crate::repository::{BackupWriter, Pack};
use crate::rows::{self, ReadMode};
use crate::source::{RangeReader, Source};
use crate::{Error, Result, limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::{Family, Record, keys};

/// Consecutive messages of one channel in a pack.
#[derive(Serialize, Deserialize)]
pub struct MessageRun {
    /// The channel's generation, a number that identifies the channel within its slot.
    pub generation: u64,
    pub seqs: RangeInclusive<u64>,
    /// SHA-256 of the message rows (see `rows::digest_value`), after [`BackupWriter::conceal_digest`].
    digest: [u8; 32],
}

impl MessageRun {
    /// Returns a run without a digest. A restore can read such a run, but a backup never reuses it.
    pub fn without_digest(generation: u64, seqs: RangeInclusive<u64>) -> Self {
        Self { generation, seqs, digest: [0; 32] }
    }
}

/// The generation that identifies a channel, and a range of the channel's seqs that is not in any pack yet.
type Gap = (u64, RangeInclusive<u64>);

/// The messages of one channel that the previous backup contains.
#[derive(Default)]
struct PreviousCoverage {
    /// The first and last seq of each [`MessageRun`] whose pack is reused.
    reused: Vec<(u64, u64)>,
    /// The channel's highest seq in the previous packs, or 0 if they have no message of the channel. Packs with changed
    /// or deleted messages count too. Packs whose runs are unreadable, or that are being merged, do not count.
    last_seq: u64,
}

/// Builds the packs of one slot.
pub struct Packer<'a, 'b> {
    pub source: &'a Source<'a>,
    pub writer: &'a BackupWriter<'a>,
    pub slot: SlotId,
    pub channels: &'a ChannelReplicas,
    /// Provides the messages that the best replica of a channel cannot read. With `None`, they are an error.
    pub finder: Option<&'a mut MessageFinder<'b>>,
}

impl Packer<'_, '_> {
    /// Returns packs that contain each message exactly once, reusing those of `previous_packs` that are still valid.
    pub fn build_packs(&mut self, mut previous_packs: Vec<Pack>) -> Result<Vec<Pack>> {
        let is_small = |pack: &Pack| pack.messages.bytes < limits::SMALL_PACK_BYTES;
        if previous_packs.iter().filter(|pack| is_small(pack)).count() > limits::SMALL_PACKS_MAX {
            // Do not reuse the small packs, so that their messages are merged into new packs.
            previous_packs.retain(|pack| !is_small(pack));
        }
        let mut packs = Vec::new();
        let mut coverage = BTreeMap::<u64, PreviousCoverage>::new();
        for pack in previous_packs {
            let Some(runs) = self.writer.get_previous::<Vec<MessageRun>>(&pack.runs)? else { continue };
            let is_reused = match self.are_unchanged(&runs) {
                Err(Error::Corrupt(_)) if self.finder.is_some() => false,
                result => result?,
            };
            if is_reused && self.writer.has_messages(&pack.messages)? {
                // This writes only the files of `runs` that are missing or corrupt.
                packs.push(Pack { messages: pack.messages, runs: self.writer.put_unencrypted(&runs)? });
            } else if is_reused {
                // The same runs result in the same object, so this also repairs the older backups that use the pack.
                self.pack_gaps(&Vec::from_iter(runs.iter().map(|run| (run.generation, run.seqs.clone()))), &mut packs)?;
            }
            for run in runs {
                let coverage = coverage.entry(run.generation).or_default();
                coverage.last_seq = coverage.last_seq.max(*run.seqs.end());
                coverage.reused.extend(is_reused.then(|| run.seqs.into_inner()));
            }
        }
        for gaps in self.find_gaps(coverage) {
            self.pack_gaps(&gaps, &mut packs)?;
        }
        Ok(packs)
    }

    /// Returns whether the server still has all messages in `runs` unchanged. Compares digests, so only edited and
    /// recalled messages are transferred.
    fn are_unchanged(&self, runs: &[MessageRun]) -> Result<bool> {
        let range = |run: &MessageRun| {
            let channel = self.channels.get(&run.generation)?;
            channel.contains(&run.seqs).then(|| channel.log_range(self.slot, run.seqs.clone(), ReadMode::Digest))
        };
        let Some(ranges) = runs.iter().map(range).collect::<Option<Vec<_>>>() else { return Ok(false) };
        let mut digests = self.source.read(ranges);
        for run in runs {
            let digest = digests.last_row()?.and_then(|row| <[u8; 32]>::try_from(&row.value[..]).ok());
            if digest.is_none_or(|digest| self.writer.conceal_digest(digest) != run.digest) {
                return Ok(false);
            }
        }
        // The pack has the server's rows, so it has each replaced payload that the server has not removed yet.
        let replaced = Vec::from_iter(runs.iter().filter(|run| !run.seqs.is_empty()).flat_map(|run| {
            let channel = &self.channels[&run.generation];
            channel.replaced.range(run.seqs.clone()).map(move |(seq, _)| (channel, *seq))
        }));
        let ranges = replaced.iter().map(|(channel, seq)| channel.log_range(self.slot, *seq..=*seq, ReadMode::Rows));
        let mut reader = self.source.read(ranges);
        for (channel, seq) in &replaced {
            if reader.last_row()?.is_none_or(|row| channel.redact(*seq, &row.value).is_some()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the seq ranges that the reused packs do not cover, as `[old, new]`. Deleted messages are left out. A
    /// range is new if it is above the channel's [`PreviousCoverage::last_seq`], and old otherwise.
    ///
    /// Old and new messages go into separate packs. Retention deletes the oldest messages, and a pack cannot be reused
    /// once one of its messages is deleted. If old and new messages were mixed, each backup would have to rewrite all
    /// packs.
    fn find_gaps(&self, mut coverage: BTreeMap<u64, PreviousCoverage>) -> [Vec<Gap>; 2] {
        let mut old = Vec::new();
        let mut new = Vec::new();
        for (&generation, channel) in self.channels {
            let PreviousCoverage { reused: mut covered, last_seq } = coverage.remove(&generation).unwrap_or_default();
            covered.extend(channel.holes.iter().cloned().map(RangeInclusive::into_inner));
            covered.sort_unstable();
            let mut next = 1;
            // The empty range at the end makes the loop also produce the gap after the last covered range.
            for (from, to) in covered.into_iter().chain([(channel.last_seq + 1, channel.last_seq)]) {
                old.push((generation, next..=last_seq.min(from - 1)));
                new.push((generation, next.max(last_seq + 1)..=from - 1));
                next = to + 1;
            }
        }
        [old, new].map(|gaps| gaps.into_iter().filter(|(_, seqs)| !seqs.is_empty()).collect())
    }

    /// Reads the messages in `gaps` from the server and appends them to `packs` as new packs.
    fn pack_gaps(&mut self, gaps: &[Gap], packs: &mut Vec<Pack>) -> Result<()> {
        let source = self.source;
        let channels = self.channels;
        let slot = self.slot;
        let range = |(generation, seqs): &Gap| channels[generation].log_range(slot, seqs.clone(), ReadMode::Rows);
        let mut reader = None;
        let mut messages = Vec::new();
        let mut runs = Vec::new();
        let mut digest = Sha256::new();
        for (index, (generation, seqs)) in gaps.iter().enumerate() {
            reader.get_or_insert_with(|| source.read(gaps[index..].iter().map(range)));
            let mut first = *seqs.start();
            for seq in seqs.clone() {
                let row = self.read_message(&mut reader, *generation, seq)?;
                let row = channels[generation].redact(seq, &row).unwrap_or(row);
                rows::encode_row(&mut messages, Family::Log, &keys::log(slot, ChannelNo(*generation), seq), &row);
                rows::digest_value(&mut digest, &row);
                let ends_gap = seq == *seqs.end();
                let ends_pack = messages.len() >= limits::OBJECT_BYTES || (ends_gap && index + 1 == gaps.len());
                if ends_gap || ends_pack {
                    runs.push(MessageRun {
                        generation: *generation,
                        seqs: first..=seq,
                        digest: self.writer.conceal_digest(digest.finalize_reset().into()),
                    });
                    first = seq + 1;
                }
                if ends_pack {
                    packs.push(Pack {
                        messages: self.writer.put_messages(&messages)?,
                        runs: self.writer.put_unencrypted(&runs)?,
                    });
                    messages.clear();
                    runs.clear();
                }
            }
            // Consume the end-of-range marker. After a failure, the next gap gets a new reader.
            reader.take_if(|reader| reader.last_row().is_err());
        }
        Ok(())
    }

    /// Returns the row of message `seq`, which is the next one of `reader`. A corrupt row sets `reader` to `None`.
    fn read_message(&mut self, reader: &mut Option<RangeReader<'_>>, generation: u64, seq: u64) -> Result<Bytes> {
        match reader.as_mut().map_or(Ok(None), RangeReader::next_row) {
            Ok(Some(row)) if row.key_suffix().ok() == Some(seq) && Record::decode(seq, &row.value).is_ok() => {
                return Ok(row.value);
            }
            Err(error) if self.finder.is_none() || !matches!(error, Error::Corrupt(_)) => return Err(error),
            _ => *reader = None,
        }
        let row = self.finder.as_mut().map_or(Ok(None), |finder| finder.find(&self.channels[&generation], seq))?;
        row.ok_or_else(|| self.corruption_error(generation, seq))
    }

    fn corruption_error(&self, generation: u64, seq: u64) -> Error {
        let channel = &self.channels[&generation];
        Error::Corrupt(format!(
            "message {seq} of channel {} (type {}) is missing or corrupt on node {}. Stop that node and run \
             `wukongim check-data`",
            channel.key.id, channel.key.kind, channel.store.node
        ))
    }
}
