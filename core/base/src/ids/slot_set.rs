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
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if `slot` is in the set.
    #[must_use]
    #[inline]
    pub fn contains(&self, slot: SlotId) -> bool {
        let (word, bit) = word_and_bit(slot);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Adds `slot` to the set, growing the bitmap if necessary.
    #[inline]
    pub fn insert(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        self.grow(word + 1);
        self.0[word] |= bit;
    }

    /// Adds all slots of `other` to the set.
    pub fn insert_all(&mut self, other: &Self) {
        self.grow(other.0.len());
        self.0.iter_mut().zip(&other.0).for_each(|(bits, other)| *bits |= other);
    }

    /// Removes `slot` from the set if it is present.
    pub fn remove(&mut self, slot: SlotId) {
        let (word, bit) = word_and_bit(slot);
        if let Some(bits) = self.0.get_mut(word) {
            *bits &= !bit;
        }
        self.trim();
    }

    /// Removes all slots of `other` from the set.
    pub fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(bits, other)| *bits &= !other);
        self.trim();
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self(self.0.iter().zip(&other.0).map(|(a, b)| a & b).collect());
        both.trim();
        both
    }

    #[inline]
    fn grow(&mut self, words: usize) {
        while self.0.len() < words {
            self.0.push(0);
        }
    }

    /// Removes trailing zero words, so that equal sets have equal bitmaps.
    fn trim(&mut self) {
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
