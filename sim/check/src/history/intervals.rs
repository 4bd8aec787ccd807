//! Sets of time intervals.

/// The time intervals during which a condition held, as sorted, disjoint `(start, end)` pairs in nanoseconds.
///
/// An interval that is still open ends at `u64::MAX`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intervals(Vec<(u64, u64)>);

impl Intervals {
    /// Records whether the condition holds from `now` on. Returns `true` if its state changed.
    pub fn set(&mut self, now: u64, active: bool) -> bool {
        match self.0.last_mut().filter(|(_, to)| *to == u64::MAX) {
            Some(last) if !active => last.1 = now,
            None if active => self.0.push((now, u64::MAX)),
            _ => return false,
        }
        true
    }

    /// Returns the intervals that end at or after `at`.
    pub fn since(&self, at: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0[self.0.partition_point(|(_, to)| *to < at)..].iter().copied()
    }

    /// Returns whether the condition held at any time in `from..=to`.
    #[must_use]
    pub fn overlaps(&self, from: u64, to: u64) -> bool {
        self.since(from).next().is_some_and(|(started, _)| started <= to)
    }

    /// Returns the earliest time by which the condition has been false for `within` nanoseconds without interruption,
    /// counting from `at`.
    #[must_use]
    pub fn deadline(&self, at: u64, within: u64) -> u64 {
        let mut since = at;
        for (from, to) in self.since(at) {
            if from > since.saturating_add(within) {
                break;
            }
            since = since.max(to);
        }
        since.saturating_add(within)
    }

    /// Returns the latest time whose [`Self::deadline`] for `within` nanoseconds has passed by `at`, or 0 if there is
    /// no such time.
    #[must_use]
    pub fn latest_start(&self, at: u64, within: u64) -> u64 {
        let mut end = at;
        for (from, to) in self.0.iter().rev().skip_while(|(from, _)| *from > at) {
            if to.saturating_add(within) < end {
                break;
            }
            end = *from;
        }
        end.saturating_sub(within)
    }

    /// Adds the interval `from..=to`, which must not end before the last interval ends.
    pub fn push(&mut self, mut from: u64, to: u64) {
        while let Some(last) = self.0.pop_if(|(_, end)| *end >= from) {
            from = from.min(last.0);
        }
        self.0.push((from, to));
    }

    /// Returns for how many nanoseconds between `from` and `to` the condition held.
    #[must_use]
    pub fn duration_within(&self, from: u64, to: u64) -> u64 {
        self.since(from).map(|(a, b)| b.min(to).saturating_sub(a.max(from))).sum()
    }

    /// Returns the times that are in both `self` and `other`. An interval of the result may be a single instant.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let clip = |(from, to): (u64, u64)| {
            other.since(from).take_while(move |(a, _)| *a <= to).map(move |(a, b)| (a.max(from), b.min(to)))
        };
        Self(self.since(0).flat_map(clip).collect())
    }

    /// Returns the intervals, each prolonged by `margin` nanoseconds.
    #[must_use]
    pub fn prolonged(&self, margin: u64) -> Self {
        self.since(0).map(|(from, to)| (from, to.saturating_add(margin))).collect()
    }
}

impl<'a> FromIterator<&'a Self> for Intervals {
    /// Returns the union of the sets.
    fn from_iter<I: IntoIterator<Item = &'a Self>>(sets: I) -> Self {
        sets.into_iter().flat_map(|set| set.since(0)).collect()
    }
}

impl FromIterator<(u64, u64)> for Intervals {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(spans: I) -> Self {
        let mut all: Vec<(u64, u64)> = spans.into_iter().collect();
        all.sort_unstable();
        let mut merged: Vec<(u64, u64)> = Vec::new();
        for (from, to) in all {
            match merged.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(to),
                _ => merged.push((from, to)),
            }
        }
        Self(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intersection_keeps_instants() {
        let (a, b) = (Intervals::from_iter([(1, 5), (9, 9), (12, 20)]), Intervals::from_iter([(3, 10), (20, 30)]));
        assert_eq!(a.intersection(&b), Intervals::from_iter([(3, 5), (9, 9), (20, 20)]));
        assert_eq!(Intervals::from_iter([&a, &b]), Intervals::from_iter([(1, 10), (12, 30)]));
    }

    #[test]
    fn latest_start_skips_gaps_that_are_too_short() {
        let set = Intervals::from_iter([(20, 22), (25, 30), (50, 60)]);
        assert_eq!([3, 19, 27, 34, 40, 55].map(|at| set.latest_start(at, 5)), [0, 14, 15, 15, 35, 45]);
    }
}
