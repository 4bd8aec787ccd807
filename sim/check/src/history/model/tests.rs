//! Tests for the possible values of a register, for three-valued logic and for the permission rules.

use super::*;
use crate::clock::SEC;
use crate::oracle::synthetic::{add_call, history};
use wukong_proto::ReasonCode;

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

#[test]
fn permissions_of_a_non_member_follow_flags_and_lists() {
    use ListKind::{Allowed, Denied};
    let key = |id: &str, kind| ChannelKey { id: id.into(), kind };
    let (info, live, desk, visitor) = (key("news", 6), key("room", 9), key("b|desk", 3), key("b", 1));
    let add = |channel: &ChannelKey, list, uid: &str| {
        ApiRequest::from(ChangeList { channel: channel.clone(), list, change: ListChange::Add(vec![uid.into()]) })
    };
    let open = |channel: &ChannelKey, allow_comments| {
        let flags = ChannelFlags { allow_stranger: true, allow_comments, ..ChannelFlags::default() };
        ApiRequest::from(SetChannel { channel: channel.clone(), flags })
    };
    for (strict, key, requests, reason) in [
        (false, &info, vec![], ReasonCode::SUCCESS),
        (false, &info, vec![add(&info, Denied, "a")], ReasonCode::IN_BLACKLIST),
        (false, &info, vec![add(&info, Allowed, "b")], ReasonCode::NOT_IN_WHITELIST),
        (true, &info, vec![], ReasonCode::CHANNEL_NOT_EXIST),
        (true, &info, vec![open(&info, false)], ReasonCode::SUBSCRIBER_NOT_EXIST),
        (true, &live, vec![open(&live, true)], ReasonCode::SUCCESS),
        (true, &live, vec![open(&live, true), add(&live, Allowed, "b")], ReasonCode::NOT_IN_WHITELIST),
        (false, &desk, vec![], ReasonCode::SUCCESS),
        (false, &desk, vec![add(&visitor, Denied, "a")], ReasonCode::IN_BLACKLIST),
    ] {
        let (mut h, at) = (History { strict, ..history(&[]) }, 3 * SEC);
        let channel = h.intern_channel(key.clone(), Vec::from_iter((*key == desk).then_some(1)));
        h.intents[0].channel = Some(channel);
        requests.iter().for_each(|request| add_call(&mut h, 1, 2, request.clone(), ApiResponse::Done));
        let actual = h.model().possible_reasons(&h, 0, at, at).reasons;
        assert_eq!(actual, BTreeSet::from([reason]), "{key:?} after {requests:?}");
    }
}
