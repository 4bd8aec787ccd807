//! A set of slots.

use super::SlotId;
use smallvec::SmallVec;

/// One bit for each slot; 64 of them need no allocation. The last word is never 0, so that equal sets compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotSet(SmallVec<[u64; 1]>);

const fn word_and_bit(slot: SlotId) -> (usize, u64) {
    (slot.0 as usize / 64, 1 << (slot.0 % 64))
}

impl SlotSet {
    /// All of so many slots.
    #[must_use]
    pub fn all(slots: u16) -> Self {
        (0..slots).map(SlotId).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn contains(&self, slot: SlotId) -> bool {
        let (word, bit) = word_and_bit(slot);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }

    pub fn insert(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= bit;
    }

    pub fn remove(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        if let Some(bits) = self.0.get_mut(word) {
            *bits &= !bit;
        }
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    /// Ascending.
    pub fn iter(&self) -> impl Iterator<Item = SlotId> {
        self.0.iter().zip(0u16..).flat_map(|(bits, word)| {
            let remainders = core::iter::successors(Some(*bits), |rest| Some(rest & rest.wrapping_sub(1)));
            remainders.take_while(|rest| *rest != 0).map(move |rest| SlotId(word * 64 + rest.trailing_zeros() as u16))
        })
    }
}

impl FromIterator<SlotId> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotId>>(slots: I) -> Self {
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}
