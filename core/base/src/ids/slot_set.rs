//! A compact set of slot ids.

use super::SlotId;
use smallvec::SmallVec;

/// A set of slots, stored as a bitmap. Slots 0 to 63 need no heap allocation.
///
/// The last word of the bitmap is never 0, so equal sets have equal representations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotSet(SmallVec<[u64; 1]>);

const fn word_and_bit(slot: SlotId) -> (usize, u64) {
    (slot.0 as usize / 64, 1 << (slot.0 % 64))
}

impl SlotSet {
    /// Returns the set of all slots in `0..slots`.
    #[must_use]
    pub fn all(slots: u16) -> Self {
        (0..slots).map(SlotId).collect()
    }

    /// Returns `true` if the set has no slots.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if `slot` is in the set.
    #[must_use]
    pub fn contains(&self, slot: SlotId) -> bool {
        let (word, bit) = word_and_bit(slot);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Adds `slot` to the set, growing the bitmap if necessary.
    pub fn insert(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= bit;
    }

    /// Removes `slot` from the set if it is present.
    pub fn remove(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        if let Some(bits) = self.0.get_mut(word) {
            *bits &= !bit;
        }
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    /// Returns the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = SlotId> {
        self.0.iter().zip(0u16..).flat_map(|(bits, word)| {
            // `x & (x - 1)` clears the lowest set bit, so each value has one bit fewer than the previous one.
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
