//! Checks invariant I25 (cluster-and-raft 4.29): once an entry is visible to readers, the content at its index never
//! changes. In addition, each entry that a client proposes has a unique key, which must never be visible at two
//! indexes.

use std::collections::BTreeMap;

/// The entries of one group that have been visible to readers.
#[derive(Clone, Debug, Default)]
pub struct VisibleEntries {
    /// The content that was first seen at each log index, or `None` if the index was not seen yet.
    entries: Vec<Option<u64>>,
    /// The index at which each client key was first seen.
    index_by_key: BTreeMap<u64, u64>,
}

impl VisibleEntries {
    /// Records that `content` is visible at `index`. Indexes start at 1. `keyed` is `true` if a client proposed the
    /// entry, in which case `content` is the entry's unique key.
    ///
    /// # Errors
    /// Returns an error if different content was seen at `index`, or if the same key was seen at another index.
    pub(crate) fn observe(&mut self, index: u64, content: u64, keyed: bool) -> Result<(), String> {
        let at = index as usize;
        if self.entries.len() <= at {
            self.entries.resize(at + 1, None);
        }
        let known = *self.entries[at].get_or_insert(content);
        if known != content {
            return Err(format!("content at index {index} changed from {known:x} to {content:x}"));
        }
        let first_index = if keyed { *self.index_by_key.entry(content).or_insert(index) } else { index };
        if first_index != index {
            Err(format!("key {content:x} is visible at {first_index} and at {index}"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe_all(reads: &[(u64, u64)]) -> Result<(), String> {
        let mut visible = VisibleEntries::default();
        reads.iter().try_for_each(|(index, content)| visible.observe(*index, *content, true))
    }

    #[test]
    fn append_only_log_is_accepted() {
        assert_eq!(observe_all(&[(1, 7), (2, 8), (1, 7), (3, 9), (2, 8)]), Ok(()));
        let mut visible = VisibleEntries::default();
        assert_eq!(visible.observe(1, 5, false), Ok(()));
        assert_eq!(visible.observe(2, 5, false), Ok(()), "entries without a key may have the same content");
    }

    #[test]
    fn changed_entry_at_same_index_is_rejected() {
        assert!(observe_all(&[(1, 7), (2, 8), (2, 9)]).unwrap_err().contains("index 2"));
    }

    #[test]
    fn same_entry_at_two_indexes_is_rejected() {
        assert!(observe_all(&[(1, 7), (2, 8), (3, 7)]).unwrap_err().contains("at 1 and at 3"));
    }
}
