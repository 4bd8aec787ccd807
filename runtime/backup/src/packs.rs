//! The messages of a slot, in packs. A pack of the backup before is used again only if the server still has every message of it,
//! unchanged. So no backup refers to what was erased before it began, and pruning never has to rewrite a file.

use crate::replicas::Channels;
use crate::repository::{Pack, Writer};
use crate::rows::{self, Wanted};
use crate::source::Source;
use crate::{Result, limits};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::{Family, Record, keys};

/// Consecutive messages of one channel in a pack.
#[derive(Serialize, Deserialize)]
pub struct Run {
    pub generation: u64,
    pub seqs: RangeInclusive<u64>,
    digest: [u8; 32],
}

/// Seqs of a generation that no pack holds yet.
type Gap = (u64, RangeInclusive<u64>);

/// What the backup before has of a channel.
#[derive(Default)]
struct Before {
    /// First and last seq of each run that is used again.
    kept: Vec<(u64, u64)>,
    last: u64,
}

/// See the module.
pub struct Packer<'a> {
    pub source: &'a Source<'a>,
    pub writer: &'a Writer<'a>,
    pub slot: SlotId,
    pub channels: &'a Channels,
}

impl Packer<'_> {
    /// Packs that hold each message once, with as many of the `earlier` ones as are still true.
    pub fn packs(&self, mut earlier: Vec<Pack>) -> Result<Vec<Pack>> {
        let is_small = |pack: &Pack| pack.messages.bytes < limits::SMALL_PACK_BYTES;
        if earlier.iter().filter(|pack| is_small(pack)).count() > limits::SMALL_PACKS_MAX {
            earlier.retain(|pack| !is_small(pack));
        }
        let (mut packs, mut before) = (Vec::new(), BTreeMap::<u64, Before>::new());
        for pack in earlier.into_iter().filter(|pack| self.writer.has(&pack.messages)) {
            let Some(runs) = self.writer.earlier::<Vec<Run>>(&pack.runs) else { continue };
            let is_kept = self.are_unchanged(&runs)?;
            for run in runs {
                let before = before.entry(run.generation).or_default();
                before.last = before.last.max(*run.seqs.end());
                before.kept.extend(is_kept.then(|| run.seqs.into_inner()));
            }
            packs.extend(is_kept.then_some(pack));
        }
        for gaps in self.gaps(before) {
            self.fill(&gaps, &mut packs)?;
        }
        Ok(packs)
    }

    fn are_unchanged(&self, runs: &[Run]) -> Result<bool> {
        let range = |run: &Run| {
            let channel = self.channels.get(&run.generation)?;
            channel.has(&run.seqs).then(|| channel.log(self.slot, run.seqs.clone(), Wanted::Digest))
        };
        let Some(ranges) = runs.iter().map(range).collect::<Option<Vec<_>>>() else { return Ok(false) };
        let mut digests = self.source.read(ranges);
        for run in runs {
            if digests.last()?.is_none_or(|row| row.value != run.digest[..]) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Of old messages, and of new ones. They get packs apart, or retention, which takes the oldest, would spoil all packs each time.
    fn gaps(&self, mut before: BTreeMap<u64, Before>) -> [Vec<Gap>; 2] {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        for (&generation, channel) in self.channels {
            let Before { mut kept, last } = before.remove(&generation).unwrap_or_default();
            kept.extend(channel.holes.iter().cloned().map(RangeInclusive::into_inner));
            kept.sort_unstable();
            let mut next = 1;
            for (from, to) in kept.into_iter().chain([(channel.last + 1, channel.last)]) {
                old.push((generation, next..=last.min(from - 1)));
                new.push((generation, next.max(last + 1)..=from - 1));
                next = to + 1;
            }
        }
        [old, new].map(|gaps| gaps.into_iter().filter(|(_, seqs)| !seqs.is_empty()).collect())
    }

    fn fill(&self, gaps: &[Gap], packs: &mut Vec<Pack>) -> Result<()> {
        let range = |(generation, seqs): &Gap| self.channels[generation].log(self.slot, seqs.clone(), Wanted::Rows);
        let mut reader = self.source.read(gaps.iter().map(range));
        let (mut messages, mut runs, mut digest) = (Vec::new(), Vec::new(), Sha256::new());
        for (at, (generation, seqs)) in gaps.iter().enumerate() {
            let mut first = *seqs.start();
            for seq in seqs.clone() {
                let row =
                    reader.row()?.filter(|row| row.number() == Ok(seq) && Record::decode(seq, &row.value).is_ok());
                let row = row.ok_or_else(|| self.damaged(*generation, seq))?;
                rows::put(&mut messages, Family::Log, &keys::log(self.slot, ChannelNo(*generation), seq), &row.value);
                rows::digest_value(&mut digest, &row.value);
                let ends_gap = seq == *seqs.end();
                let ends_pack = messages.len() >= limits::OBJECT_BYTES || (ends_gap && at + 1 == gaps.len());
                if ends_gap || ends_pack {
                    runs.push(Run {
                        generation: *generation,
                        seqs: first..=seq,
                        digest: digest.finalize_reset().into(),
                    });
                    first = seq + 1;
                }
                if ends_pack {
                    packs.push(Pack { messages: self.writer.put(&messages)?, runs: self.writer.put_value(&runs)? });
                    messages.clear();
                    runs.clear();
                }
            }
            reader.last()?;
        }
        Ok(())
    }

    fn damaged(&self, generation: u64, seq: u64) -> String {
        let channel = &self.channels[&generation];
        format!(
            "message {seq} of channel {} (type {}) is missing or damaged at node {}. Stop that node and run `wukongim check-data`",
            channel.key.id, channel.key.kind, channel.node
        )
    }
}
