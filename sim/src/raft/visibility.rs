//! What readers saw of a group (I25): an index keeps its entry for ever, and an entry has one index.

use std::collections::BTreeMap;

/// Entries by index, as first seen, and the index of each key.
#[derive(Clone, Debug, Default)]
pub struct VisibleEntries {
    entries: Vec<Option<u64>>,
    index_by_key: BTreeMap<u64, u64>,
}

impl VisibleEntries {
    /// A reader sees `content` at `index`, counted from 1. `keyed`: it is a client's, and its content is its key.
    ///
    /// # Errors
    /// What that contradicts.
    pub fn observe(&mut self, index: u64, content: u64, keyed: bool) -> Result<(), String> {
        let at = index as usize;
        if self.entries.len() <= at {
            self.entries.resize(at + 1, None);
        }
        let known = *self.entries[at].get_or_insert(content);
        if known != content {
            return Err(format!("index {index} was seen as {known:x}, and now as {content:x}"));
        }
        let first_index = if keyed { *self.index_by_key.entry(content).or_insert(index) } else { index };
        if first_index != index { Err(format!("{content:x} is seen at {first_index} and at {index}")) } else { Ok(()) }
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
        assert_eq!(visible.observe(2, 5, false), Ok(()), "what is no client's has no key");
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
