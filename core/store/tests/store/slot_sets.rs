//! Compares [`SlotSet`] with a `BTreeSet` of the same slots.

use proptest::prelude::*;
use std::collections::BTreeSet;
use wukong_base::ids::{SlotId, SlotSet};

/// Generates few slots in up to four bitmap words, so that sets overlap and often differ in length.
fn model() -> impl Strategy<Value = BTreeSet<SlotId>> {
    let slot = (0..4_u16, prop::sample::select(&[0, 1, 63][..])).prop_map(|(word, bit)| SlotId(word * 64 + bit));
    prop::collection::btree_set(slot, 0..6)
}

fn to_set<'a>(slots: impl IntoIterator<Item = &'a SlotId>) -> SlotSet {
    slots.into_iter().copied().collect()
}

proptest! {
    #[test]
    fn set_operations_match_the_model(a in model(), b in model()) {
        let (mut union, mut difference) = (to_set(&a), to_set(&a));
        union.insert_all(&to_set(&b));
        difference.remove_all(&to_set(&b));
        prop_assert!(to_set(&a).iter().eq(a.iter().copied()));
        prop_assert_eq!(union, to_set(a.union(&b)));
        prop_assert_eq!(difference.is_empty(), a.is_subset(&b));
        prop_assert_eq!(difference, to_set(a.difference(&b)));
        prop_assert_eq!(to_set(&a).intersection(&to_set(&b)), to_set(a.intersection(&b)));
    }
}
