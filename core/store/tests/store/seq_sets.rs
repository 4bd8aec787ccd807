//! Compares [`SeqSet`] with a `BTreeSet` of the same seqs.

use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::Range;
use wukong_store::retention::SeqSet;
use wukong_store::rows::RowFormat;

/// A bound above all generated seqs.
const SEQ_END: u64 = 48;

/// Generates a set and its model from ranges that may be empty, overlap, touch or contain 0.
fn set_and_model() -> impl Strategy<Value = (SeqSet, BTreeSet<u64>)> {
    prop::collection::vec((0..40_u64, 0..6_u64).prop_map(|(start, len)| start..start + len), 0..10).prop_map(|ranges| {
        (ranges.iter().cloned().collect(), ranges.into_iter().flatten().filter(|seq| *seq > 0).collect())
    })
}

/// Returns the seqs of `set`, after checking that its runs are sorted, not empty and not adjacent.
fn seqs(set: &SeqSet) -> BTreeSet<u64> {
    assert!(!set.runs().iter().any(Range::is_empty), "{set:?}");
    assert!(set.runs().windows(2).all(|pair| pair[0].end < pair[1].start), "{set:?}");
    set.runs().iter().cloned().flatten().collect()
}

proptest! {
    #[test]
    fn set_holds_seqs_of_its_ranges_and_round_trips((set, model) in set_and_model()) {
        prop_assert_eq!(&seqs(&set), &model);
        prop_assert_eq!(&model.into_iter().collect::<SeqSet>(), &set);
        prop_assert_eq!(SeqSet::decode(&set.to_bytes()), Ok(set));
    }

    #[test]
    fn lookups_match_model((set, model) in set_and_model(), seq in 1..SEQ_END) {
        let first_outside = |from| (from..=SEQ_END).find(|seq| !model.contains(seq)).unwrap();
        prop_assert_eq!(set.contains(seq), model.contains(&seq));
        prop_assert_eq!(set.last(), model.last().copied().unwrap_or(0));
        prop_assert_eq!(set.prefix_end(), first_outside(1) - 1);
        prop_assert_eq!(set.first_outside(seq), first_outside(seq));
        prop_assert_eq!(set.first_inside(seq), model.range(seq..).next().copied().unwrap_or(u64::MAX));
        let (is_inside, run) = set.run_at(seq);
        prop_assert!(run.contains(&seq));
        prop_assert!((run.start.max(1)..run.end.min(SEQ_END)).all(|seq| model.contains(&seq) == is_inside));
    }

    #[test]
    fn cutoff_keeps_newest_remaining_seqs((set, model) in set_and_model(), count in 1..20_u64, last in 0..SEQ_END) {
        let oldest_kept = (1..=last).rev().filter(|seq| !model.contains(seq)).nth(count as usize - 1);
        prop_assert_eq!(set.cutoff_keeping(count, last), oldest_kept.map_or(0, |seq| seq - 1));
    }

    #[test]
    fn union_and_difference_match_model(
        (a, a_model) in set_and_model(),
        (b, b_model) in set_and_model(),
        last in 0..SEQ_END,
    ) {
        prop_assert_eq!(seqs(&a.union(&b)), &a_model | &b_model);
        let difference: BTreeSet<u64> = a_model.difference(&b_model).copied().filter(|seq| *seq <= last).collect();
        prop_assert_eq!(seqs(&a.difference(&b, last)), difference);
    }
}
