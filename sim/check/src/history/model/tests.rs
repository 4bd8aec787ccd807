use super::*;

fn op(began: u64, ended: u64, certain: bool) -> Op {
    Op { began, ended, certain }
}

#[test]
fn a_switch_is_what_its_changes_left() {
    let on = |op, to| Changed { op, to };
    let all = [on(op(10, 20, true), true), on(op(30, 40, true), false), on(op(50, u64::MAX, false), true)];
    for (from, to, expected) in [
        (0, 5, Maybe::NO),
        (0, 10, Maybe::ANY),
        (15, 18, Maybe::ANY),
        (21, 29, Maybe::YES),
        (25, 35, Maybe::ANY),
        (41, 49, Maybe::NO),
        (60, 70, Maybe::ANY),
    ] {
        assert_eq!(fate::holds(&all, from, to), expected, "{from}..{to}");
    }
    // Two that overlap: either may be the last one.
    let both = [on(op(10, 30, true), true), on(op(20, 40, true), false)];
    assert_eq!(fate::holds(&both, 50, 60), Maybe::ANY);
    // What a crash cut off comes before what was done after it.
    let cut = [on(op(10, 20, false), true), on(op(30, 40, true), false)];
    assert_eq!(fate::holds(&cut, 50, 60), Maybe::NO);
}

#[test]
fn three_valued_logic() {
    assert_eq!(Maybe::YES.and(Maybe::ANY), Maybe::ANY);
    assert_eq!(Maybe::NO.and(Maybe::ANY), Maybe::NO);
    assert_eq!(Maybe::NO.or(Maybe::ANY), Maybe::ANY);
    assert_eq!(Maybe::YES.or(Maybe::ANY), Maybe::YES);
    assert!(Maybe::YES.certainly() && Maybe::NO.never() && !Maybe::ANY.certainly() && !Maybe::ANY.never());
}
