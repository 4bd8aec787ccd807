//! An in-memory cache of the latest log entries, so that they can be replicated and applied without disk reads.

use super::message::{Body, Entry};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_base::queue::push_compact;

/// A contiguous suffix of the log. Older entries are only on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    entries: VecDeque<Entry>,
    /// Total size of `entries`.
    bytes: usize,
}

impl Tail {
    /// Returns the total size of the entries in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Creates a tail from the last entries of a log whose last index is `end`.
    ///
    /// # Panics
    ///
    /// Panics if the entries are not consecutive, or if the last one does not have index `end`.
    #[must_use]
    pub fn new(entries: Vec<Entry>, end: u64) -> Self {
        assert!(entries.last().is_none_or(|last| last.index == end), "the tail must end at the last log index");
        let mut tail = Self::default();
        entries.into_iter().for_each(|e| tail.push(e));
        tail
    }

    /// Returns the index of the oldest entry, or `None` if the tail is empty.
    #[must_use]
    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|e| e.index)
    }

    /// Appends an entry. A pruned range empties the tail instead: all entries up to its end are committed.
    ///
    /// # Panics
    ///
    /// Panics if the entry's index does not directly follow that of the last entry.
    pub fn push(&mut self, entry: Entry) {
        if matches!(entry.body, Body::Pruned { .. }) {
            return self.trim(entry.index, 0);
        }
        assert!(
            self.entries.back().is_none_or(|last| last.index + 1 == entry.index),
            "entry indexes must be consecutive"
        );
        self.bytes += entry.size();
        push_compact(&mut self.entries, entry);
    }

    /// Returns the entries from index `from` on, up to a total size of `max_bytes`. The first entry is included even if
    /// it exceeds the limit.
    ///
    /// Returns `None` if the tail is empty or starts after `from`.
    #[must_use]
    pub fn entries_from(&self, from: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let first = self.first_index().filter(|first| *first <= from)?;
        let mut bytes = 0;
        let entries = self.entries.iter().skip((from - first) as usize);
        Some(
            entries
                .take_while(|e| {
                    let fits = bytes == 0 || bytes + e.size() <= max_bytes;
                    bytes += e.size();
                    fits
                })
                .cloned()
                .collect(),
        )
    }

    /// Returns the entry at `index`, or `None` if it is not in the tail.
    #[must_use]
    pub fn get(&self, index: u64) -> Option<&Entry> {
        let first = self.first_index()?;
        self.entries.get(index.checked_sub(first)? as usize)
    }

    /// Removes the entries above `index` and appends them to `removed`, highest index first.
    pub fn truncate(&mut self, index: u64, removed: &mut Vec<Entry>) {
        while self.entries.back().is_some_and(|e| e.index > index) {
            let entry = self.entries.pop_back().expect("the loop condition found an entry");
            self.bytes -= entry.size();
            removed.push(entry);
        }
    }

    /// Frees the unused capacity.
    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// Evicts the oldest entries until the tail holds at most `keep_bytes`. Entries above `index` are never evicted, so
    /// the tail may remain larger.
    pub fn trim(&mut self, index: u64, keep_bytes: usize) {
        while self.bytes > keep_bytes && self.entries.front().is_some_and(|e| e.index <= index) {
            let entry = self.entries.pop_front().expect("the loop condition found an entry");
            self.bytes -= entry.size();
        }
    }
}
