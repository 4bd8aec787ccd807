//! Tests for the possible values of a register and for three-valued logic.

use super::*;

fn op(started: u64, ended: u64, certain: bool) -> Op {
    Op { started, ended, certain }
}

#[test]
fn flag_values_follow_from_changes() {
    let change = |op, value| Change { op, value };
    let all = [change(op(10, 20, true), true), change(op(30, 40, true), false), change(op(50, u64::MAX, false), true)];
    for (from, to, expected) in [
        (0, 5, Maybe::NO),
        (0, 10, Maybe::ANY),
        (15, 18, Maybe::ANY),
        (21, 29, Maybe::YES),
        (25, 35, Maybe::ANY),
        (41, 49, Maybe::NO),
        (60, 70, Maybe::ANY),
    ] {
        assert_eq!(register::possible_flag(&all, from, to), expected, "{from}..{to}");
    }
    // Either of two concurrent changes may be applied last.
    let both = [change(op(10, 30, true), true), change(op(20, 40, true), false)];
    assert_eq!(register::possible_flag(&both, 50, 60), Maybe::ANY);
    // A change that a crash interrupted is ordered before the changes made after the crash.
    let interrupted = [change(op(10, 20, false), true), change(op(30, 40, true), false)];
    assert_eq!(register::possible_flag(&interrupted, 50, 60), Maybe::NO);
}

#[test]
fn three_valued_logic() {
    assert_eq!(Maybe::YES.and(Maybe::ANY), Maybe::ANY);
    assert_eq!(Maybe::NO.and(Maybe::ANY), Maybe::NO);
    assert_eq!(Maybe::NO.or(Maybe::ANY), Maybe::ANY);
    assert_eq!(Maybe::YES.or(Maybe::ANY), Maybe::YES);
    assert!(
        Maybe::YES.is_certain() && Maybe::NO.is_impossible() && !Maybe::ANY.is_certain() && !Maybe::ANY.is_impossible()
    );
}
