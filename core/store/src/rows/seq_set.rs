//! A compact set of a log's seqs.

use super::codec::{encode_as, row};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

/// A set of seqs, stored as *runs*: sorted ranges that are neither overlapping nor adjacent. It never contains 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeqSet(Vec<Range<u64>>);

impl FromIterator<Range<u64>> for SeqSet {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(runs: I) -> Self {
        let mut runs: Vec<_> = runs.into_iter().map(|r| r.start.max(1)..r.end).filter(|r| !r.is_empty()).collect();
        runs.sort_by_key(|run| run.start);
        runs.dedup_by(|next, run| {
            let touches = next.start <= run.end;
            if touches {
                run.end = run.end.max(next.end);
            }
            touches
        });
        Self(runs)
    }
}

impl FromIterator<u64> for SeqSet {
    fn from_iter<I: IntoIterator<Item = u64>>(seqs: I) -> Self {
        seqs.into_iter().map(|seq| seq..seq.saturating_add(1)).collect()
    }
}

impl SeqSet {
    /// Returns the runs in ascending order.
    #[must_use]
    pub fn runs(&self) -> &[Range<u64>] {
        &self.0
    }

    /// Returns the highest seq in the set, or 0 if the set is empty.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.0.last().map_or(0, |run| run.end - 1)
    }

    /// Returns the end of the set's contiguous prefix: the highest `n` for which the set contains all of `1..=n`.
    /// Returns 0 if the set does not contain 1.
    #[must_use]
    pub fn prefix_end(&self) -> u64 {
        self.first_outside(1) - 1
    }

    /// Returns `true` if `seq` is in the set.
    #[must_use]
    pub fn contains(&self, seq: u64) -> bool {
        self.run_at(seq).0
    }

    /// Returns whether `seq` is in the set, together with the run or the gap between runs that contains `seq`.
    #[must_use]
    pub fn run_at(&self, seq: u64) -> (bool, Range<u64>) {
        let at = self.0.partition_point(|run| run.end <= seq);
        match self.0.get(at) {
            Some(run) if run.start <= seq => (true, run.clone()),
            next => (false, self.0[..at].last().map_or(0, |run| run.end)..next.map_or(u64::MAX, |run| run.start)),
        }
    }

    /// Returns the lowest seq at or above `from` that is not in the set.
    #[must_use]
    pub fn first_outside(&self, from: u64) -> u64 {
        if let (true, run) = self.run_at(from) { run.end } else { from }
    }

    /// Returns the lowest seq at or above `from` that is in the set, or `u64::MAX` if there is none.
    #[must_use]
    pub fn first_inside(&self, from: u64) -> u64 {
        if let (false, gap) = self.run_at(from) { gap.end } else { from }
    }

    /// Returns the highest cutoff for which the range `cutoff + 1..=last` has exactly `count` seqs outside the set.
    /// Returns 0 if `1..=last` has fewer than `count` seqs outside the set.
    ///
    /// If the set holds the deleted seqs of a log that ends at `last`, then deleting everything up to the cutoff keeps
    /// the newest `count` messages.
    #[must_use]
    pub fn cutoff_keeping(&self, mut count: u64, mut last: u64) -> u64 {
        while count > 0 && last > 0 {
            let (inside, run) = self.run_at(last);
            let skipped = (last + 1 - run.start.max(1)).min(if inside { u64::MAX } else { count });
            count -= if inside { 0 } else { skipped };
            last -= skipped;
        }
        last
    }

    /// Returns the seqs that are in `self`, in `other` or in both.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    /// Returns the seqs up to and including `last` that are in `self` but not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self, last: u64) -> Self {
        let mut runs = Vec::new();
        for run in &self.0 {
            let mut from = other.first_outside(run.start);
            let end = run.end.min(last.saturating_add(1));
            while from < end {
                let to = other.first_inside(from).min(end);
                runs.push(from..to);
                from = other.first_outside(to);
            }
        }
        Self(runs)
    }

    /// Removes `seq` and all higher seqs. Then adds `seq` if `is_inside`.
    pub(crate) fn set_last(&mut self, seq: u64, is_inside: bool) {
        while self.0.pop_if(|run| run.start >= seq).is_some() {}
        let end = seq.saturating_add(u64::from(is_inside));
        match self.0.last_mut() {
            Some(run) if run.end >= seq => run.end = end,
            _ if end > seq && seq > 0 => self.0.push(seq..end),
            _ => {}
        }
    }

    /// Keeps only the highest `count` of the runs that start at or below `seq`, and all later runs. Returns the
    /// highest removed seq, or 0.
    pub fn keep_newest_runs(&mut self, count: usize, seq: u64) -> u64 {
        if self.0.len() <= count {
            return 0;
        }
        let excess = self.0.partition_point(|run| run.start <= seq).saturating_sub(count);
        self.0.drain(..excess).next_back().map_or(0, |run| run.end - 1)
    }

    /// Encodes the differences between consecutive run boundaries as varints. A run of one seq typically takes two or
    /// three bytes.
    pub(crate) fn pack(&self) -> Vec<u8> {
        let mut packed = Vec::new();
        self.pack_into(&mut packed);
        packed
    }

    /// Appends the result of [`Self::pack`] to `out`.
    pub(crate) fn pack_into(&self, out: &mut Vec<u8>) {
        let mut previous = 0;
        for end in self.0.iter().flat_map(|run| [run.start, run.end]) {
            encode_varint(end - core::mem::replace(&mut previous, end), out);
        }
    }

    /// Decodes the body of a row. Returns `None` if it is invalid.
    #[must_use]
    pub fn unpack(packed: &[u8]) -> Option<Self> {
        let mut rest = packed;
        let mut end = 0_u64;
        let mut next = || {
            end = end.checked_add(decode_varint(&mut rest).ok()?)?;
            Some(end)
        };
        // Encoding the set again detects non-canonical input, such as empty or adjacent runs.
        Some(core::iter::from_fn(|| Some(next()?..next()?)).collect::<Self>()).filter(|set| set.pack() == packed)
    }
}

encode_as!(SeqSet: Bytes, |set| set.pack().into(), |packed| Self::unpack(&packed));
row!(SeqSet);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{CorruptRow, RowFormat};

    #[test]
    fn adjacent_runs_decode_as_corrupt() {
        assert_eq!(SeqSet::decode(&SeqSet(alloc::vec![1..3, 3..5]).to_bytes()), Err(CorruptRow));
    }
}
