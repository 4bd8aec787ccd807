//! The in-memory metadata of a Raft log: its base, its end and its epoch boundaries (cluster-and-raft 4.3).
//!
//! A *position* is a pair of epoch (Raft's term) and index. The *base* is the position just before the first entry that
//! the log still has. Each epoch starts with an *epoch marker*, which replaces the no-op entry of a new leader. Unlike
//! an entry, a marker does not take up an index.

use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Position};

/// The bounds of a log and the index at which each epoch starts. The entries are stored elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// Position of the last entry removed by retention or compaction. Zero if no entry has been removed.
    pub base: Position,
    /// The epoch markers after the base in ascending order, each as (epoch, last index before the marker).
    markers: Vec<(Epoch, u64)>,
    /// The epoch of the last marker and the index of the last entry.
    end: Position,
}

impl Log {
    /// Creates a log from its stored metadata.
    ///
    /// `markers` holds (epoch, last index before the marker) in ascending order. `last` is the index of the last entry,
    /// or the base index if the log has no entries.
    #[must_use]
    pub fn recover(base: Position, markers: Vec<(Epoch, u64)>, last: u64) -> Self {
        let epoch = markers.last().map_or(base.epoch, |(e, _)| *e).max(base.epoch);
        Self { base, markers, end: Position { epoch, index: last.max(base.index) } }
    }

    /// Returns the end of the log: the epoch of the last marker and the index of the last entry.
    #[must_use]
    pub const fn end(&self) -> Position {
        self.end
    }

    /// Appends the marker that starts `epoch`. `at` is the current last index.
    ///
    /// The marker is retained even if its epoch has no entries. Otherwise a later truncation could move the end of this
    /// log back to an older epoch, although this replica has acknowledged the marker and so helped to commit earlier
    /// entries. A candidate that lacks those committed entries could then win this replica's vote.
    ///
    /// # Panics
    ///
    /// Panics if `epoch` is not higher than the last epoch, or if `at` is not the last index.
    pub fn append_marker(&mut self, epoch: Epoch, at: u64) {
        assert!(
            epoch > self.end.epoch && at == self.end.index,
            "an epoch marker must start a higher epoch at the end of the log"
        );
        self.markers.push((epoch, at));
        self.end.epoch = epoch;
    }

    /// Returns the markers of all epochs higher than `epoch`, in ascending order.
    pub fn markers_after(&self, epoch: Epoch) -> impl Iterator<Item = (Epoch, u64)> + '_ {
        self.markers[self.markers.partition_point(|(e, _)| *e <= epoch)..].iter().copied()
    }

    /// Returns all markers in ascending order, each as (epoch, last index before the marker).
    #[must_use]
    pub fn markers(&self) -> &[(Epoch, u64)] {
        &self.markers
    }

    /// Returns `true` if `p` is in the compacted prefix. It is then impossible to check whether `p` matches this log.
    #[must_use]
    pub fn is_below_base(&self, p: Position) -> bool {
        p.index < self.base.index || (p.index > 0 && p.epoch < self.base.epoch)
    }

    /// Returns the position at which the log would end after a call to [`Self::truncate`] with `keep`.
    #[must_use]
    pub fn end_after_truncate(&self, keep: Position) -> Position {
        let end = self.epoch_end(keep.epoch);
        let index = end.index.min(keep.index).max(self.base.index);
        let last_marker = self.markers.iter().rev().find(|(e, at)| *e <= keep.epoch && *at <= keep.index);
        Position { epoch: last_marker.map_or(self.base.epoch, |(e, _)| *e), index }
    }

    /// Records that `count` entries of `epoch` were appended.
    ///
    /// # Panics
    ///
    /// Panics if `count` is not 0 and `epoch` is not the epoch of the last marker.
    pub fn extend(&mut self, epoch: Epoch, count: u64) {
        assert!(epoch == self.end.epoch || count == 0, "entries must belong to the epoch of the last marker");
        self.end.index += count;
    }

    /// Returns the highest epoch in the log that is at most `epoch`, and the last index of that epoch. This is
    /// `epoch_end(L, e)` in the spec.
    #[must_use]
    pub fn epoch_end(&self, epoch: Epoch) -> Position {
        let n = self.markers.partition_point(|(e, _)| *e <= epoch);
        let found_epoch = if n == 0 { self.base.epoch } else { self.markers[n - 1].0 };
        let index = self.markers.get(n).map_or(self.end.index, |(_, at)| *at);
        Position { epoch: found_epoch, index }
    }

    /// Returns the epoch of the entry at `index`, or the base epoch if `index` is compacted.
    #[must_use]
    pub fn epoch_of(&self, index: u64) -> Epoch {
        let n = self.markers.partition_point(|(_, at)| *at < index);
        if n == 0 { self.base.epoch } else { self.markers[n - 1].0 }
    }

    /// Returns `true` if `p` is a position in this log. Another replica's log that ends at `p` is then a prefix of this
    /// log.
    ///
    /// The result is meaningful only if [`Self::is_below_base`] is `false` for `p`.
    #[must_use]
    pub fn contains(&self, p: Position) -> bool {
        let end = self.epoch_end(p.epoch);
        p == Position::default() || (end.epoch == p.epoch && p.index <= end.index)
    }

    /// Truncates the log to the longest prefix whose epochs are at most `keep.epoch` and whose indexes are at most
    /// `keep.index`. This is `cut(L, keep)` in the spec.
    pub fn truncate(&mut self, keep: Position) {
        self.end = self.end_after_truncate(keep);
        self.markers.retain(|(e, at)| *e <= keep.epoch && *at <= keep.index);
    }

    /// Discards the prefix up to and including `base`, which must be a position in this log.
    pub fn rebase(&mut self, base: Position) {
        self.markers.retain(|(e, _)| *e > base.epoch);
        self.base = base;
    }

    /// Creates an empty log that starts after `base`.
    #[must_use]
    pub const fn starting_at(base: Position) -> Self {
        Self { base, markers: Vec::new(), end: base }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pos(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index }
    }

    fn sample() -> Log {
        let mut l = Log::default();
        l.append_marker(Epoch(1), 0);
        l.extend(Epoch(1), 4);
        l.append_marker(Epoch(3), 4);
        l.extend(Epoch(3), 2);
        l
    }

    #[test]
    fn epoch_ends_where_next_epoch_starts() {
        let l = sample();
        assert_eq!(l.end(), pos(3, 6));
        assert_eq!(l.epoch_end(Epoch(1)), pos(1, 4));
        assert_eq!(l.epoch_end(Epoch(2)), pos(1, 4));
        assert_eq!(l.epoch_end(Epoch(9)), pos(3, 6));
        assert!(l.contains(pos(1, 4)) && l.contains(pos(3, 5)) && l.contains(pos(0, 0)));
        assert!(!l.contains(pos(1, 5)) && !l.contains(pos(2, 4)));
    }

    #[test]
    fn truncate_keeps_common_prefix() {
        let mut l = sample();
        l.truncate(pos(2, 9));
        assert_eq!(l.end(), pos(1, 4));
        let mut l = sample();
        l.truncate(pos(3, 5));
        assert_eq!(l.end(), pos(3, 5));
        let mut l = sample();
        l.truncate(pos(0, 0));
        assert_eq!(l.end(), pos(0, 0));
    }

    #[test]
    fn epoch_without_entries_keeps_its_marker() {
        let mut l = sample();
        l.append_marker(Epoch(5), 6);
        l.append_marker(Epoch(8), 6);
        assert_eq!(l.end(), pos(8, 6));
        assert_eq!(l.epoch_end(Epoch(6)), pos(5, 6));
    }
}
