//! Sets of simulated nodes.

/// A set of node indexes below 16.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeSet(u16);

impl NodeSet {
    /// Returns whether node `n` is in the set.
    #[must_use]
    pub const fn contains(self, n: usize) -> bool {
        self.0 & (1 << n) != 0
    }

    /// Returns the set with node `n` added.
    #[must_use]
    pub const fn with(self, n: usize) -> Self {
        Self(self.0 | (1 << n))
    }

    /// Returns the nodes that are not in `other`.
    #[must_use]
    pub const fn except(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the number of nodes.
    #[must_use]
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns whether the set has no nodes.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the nodes in ascending order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..u16::BITS as usize).filter(move |n| self.contains(*n))
    }

    /// Returns whether more than half of the nodes are in `other`. Returns `false` for an empty set.
    #[must_use]
    pub const fn has_majority_in(self, other: Self) -> bool {
        2 * Self(self.0 & other.0).len() > self.len()
    }

    /// Returns all subsets, including the empty set and this set.
    pub fn subsets(self) -> impl Iterator<Item = Self> {
        (0..=self.0).filter(move |bits| bits & !self.0 == 0).map(Self)
    }
}

impl std::ops::BitOr for NodeSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl FromIterator<usize> for NodeSet {
    fn from_iter<I: IntoIterator<Item = usize>>(nodes: I) -> Self {
        nodes.into_iter().fold(Self::default(), Self::with)
    }
}

impl std::fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_counts_only_own_nodes() {
        let voters = NodeSet::from_iter([0, 2, 5, 6]);
        assert!(voters.has_majority_in(NodeSet::from_iter([0, 2, 6])));
        assert!(!voters.has_majority_in(NodeSet::from_iter([0, 1, 2, 3])));
        assert!(!NodeSet::default().has_majority_in(voters));
        assert_eq!(voters.subsets().filter(|set| voters.has_majority_in(*set)).count(), 5);
    }
}
