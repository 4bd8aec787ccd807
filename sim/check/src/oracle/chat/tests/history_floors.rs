//! Tests the oracle of the history floors.

use super::*;
use crate::history::chat::JOINERS;
use wukong_api::api::Disband;
use wukong_api::config::HistoryVisibility;
use wukong_proto::Actor;

const UID: &str = JOINERS[0];

impl Script {
    /// Returns a history in which the user of connection 0 joins between the messages 1 and 2.
    fn with_late_joiner() -> Self {
        let mut s = Self::new(FLOORS_TYPE);
        (s.h.conns[0].user, s.h.history_joined) = (s.h.intern_user(UID), true);
        s.change_joiner(ListChange::Add).send(2)
    }

    fn change_joiner(&self, change: fn(Vec<Text>) -> ListChange) -> Self {
        let change = change(vec![UID.into()]);
        self.call("", ChangeList { channel: ChannelKey::default(), list: ListKind::Members, change }, ())
    }

    fn rejoin(&self) -> Self {
        self.change_joiner(ListChange::Remove).change_joiner(ListChange::Add)
    }

    fn set_history(&self, history: Option<HistoryVisibility>) -> Self {
        let flags = ChannelFlags { history, ..ChannelFlags::default() };
        self.call("", SetChannel { channel: ChannelKey::default(), flags }, ())
    }

    /// Sends message 3, and returns the floors with which the oracle accepts reads of all three messages.
    fn accepted_floors(&self) -> Vec<u64> {
        let read = |s: Self, seq: u64, floor: u64| {
            let found = (seq > floor).then(|| Record { seq, message_id: seq as i64, ..record(0, "first") });
            let page = MessagePage { messages: Vec::from_iter(found), ..MessagePage::default() };
            s.call(UID, MessageSync { start: seq, ..MessageSync::new(Actor::Backend) }, page)
        };
        let history_with = |floor| (1..=3).fold(self.send(3), |s, seq| read(s, seq, floor)).h;
        (0..=3).filter(|floor| floors::check(&history_with(*floor), &[]).is_ok()).collect()
    }
}

#[test]
fn only_a_new_membership_sets_the_floor() {
    let s = Script::with_late_joiner();
    let shows_all = s.set_history(Some(HistoryVisibility::All));
    for kept in [&s, &s.change_joiner(ListChange::Add), &s.change_joiner(ListChange::Set), &shows_all] {
        assert_eq!(kept.accepted_floors(), [1]);
    }
    assert_eq!(s.rejoin().accepted_floors(), [2]);
    assert_eq!(shows_all.set_history(None).rejoin().accepted_floors(), [0]);
    assert_eq!(s.change_joiner(|_| ListChange::Set(Vec::new())).accepted_floors(), [3]);
}

#[test]
fn removal_without_response_may_take_effect_at_any_later_time() {
    let s = Script::with_late_joiner().rejoin().then(|h, _| h.chat.calls[3].response = None);
    assert_eq!(s.accepted_floors(), [1, 2, 3]);
}

#[test]
fn disbanded_group_is_read_only_and_loses_its_history_when_recreated_in_strict_mode() {
    for (strict, floor) in [(false, 1), (true, 2)] {
        let s = Script::with_late_joiner().then(|h, _| h.strict = strict);
        let disbanded = s.call("", Disband { channel: ChannelKey::default() }, ());
        assert_eq!(s.set_history(None).edit("second", updated(1, false)).accepted_floors(), [1]);
        assert_eq!(disbanded.accepted_floors(), [1]);
        assert_eq!(disbanded.set_history(None).accepted_floors(), [floor]);
        assert_violates(floors::check, &disbanded.edit("second", updated(1, false)).h, &[], "FLOOR");
    }
}

#[test]
fn message_from_before_the_first_membership_is_not_pushed() {
    let history_with = |message_id| {
        let recv = Frame::Recv(Recv { message_id, ..Recv::default() });
        Script::with_late_joiner().rejoin().then(|h, at| h.chat.joiner_frames.push((at, 0, recv))).h
    };
    assert_eq!(floors::check(&history_with(2), &[]), Ok(0));
    assert_violates(floors::check, &history_with(1), &[], "FLOOR");
}
