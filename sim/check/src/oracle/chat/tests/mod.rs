//! Tests the chat oracles with small histories. Each step of a history follows the previous one.

mod attachments;
mod history_floors;
mod owners;
mod settings;

use super::*;
use crate::clock::{MS, SEC};
use crate::history::chat::{BLOCKED_UID, ChatHookItem, DENIED_UID, FinalCache, REMOVED_UID, SPAM_REASON};
use crate::oracle::synthetic::{assert_passes, assert_violates, history};
use crate::scenario::chat::GROUP_TYPE;
use wukong_api::api::{
    AuthorRule, ChangeCursor, ChangeList, ChannelLocator, ListChange, MarkRead, MessagePage, MessageSync, ReadReceipts,
    ReadUpdates, ReceiptPage, SendResult, SetChannel, UpdatePage, UpdatedMessage, UserReceipt,
};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel_type::{LIVE, PERSON};
use wukong_api::ids::{ChannelKey, FeedKind};
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_api::store::updates::UpdateRow;
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode, Recv, Sub, SubAck, Text};

/// Builds the history of one channel. The ID of a message equals its seq. Connection 0 belongs to a non-member.
#[derive(Clone)]
struct Script {
    h: History,
    kind: u8,
    now: u64,
}

/// Returns message 1 in this version. An empty payload stands for a recall.
fn record(version: u64, payload: &'static str) -> Record {
    let client_msg_no = "chat-1".into();
    let mut record = Record { seq: 1, message_id: 1, client_msg_no, payload: payload.into(), ..Record::default() };
    if version > 0 {
        let revision = Revision { version, updated_at_ms: 0, is_recalled: payload.is_empty() };
        UpdateRow { message_id: 1, revision, payload: payload.into(), ..UpdateRow::default() }.apply_to(&mut record);
    }
    record
}

fn updated(version: u64, is_recalled: bool) -> ApiResponse {
    UpdatedMessage { seq: 1, revision: Revision { version, updated_at_ms: 0, is_recalled } }.into()
}

impl Script {
    /// Returns a history with message 1.
    fn new(kind: u8) -> Self {
        let mut h = history(&[]);
        h.conns[0].user = h.intern_user(DENIED_UID);
        Self { h, kind, now: 0 }.send(1)
    }

    fn then(&self, step: impl FnOnce(&mut History, u64)) -> Self {
        let mut next = Self { now: self.now + SEC, ..self.clone() };
        step(&mut next.h, next.now);
        next
    }

    fn call(&self, uid: &str, request: impl Into<ApiRequest>, response: impl Into<ApiResponse>) -> Self {
        let (kind, uid, request, response) = (self.kind, uid.into(), request.into(), Some(response.into()));
        self.then(|h, started| {
            h.chat.calls.push(ChatCall {
                kind,
                uid,
                request,
                started,
                ended: started + 1,
                wall_ms: started / MS,
                response,
            })
        })
    }

    fn send(&self, seq: u64) -> Self {
        let client_msg_no = Text::from(format!("chat-{seq}"));
        let sent = SendResult { message_id: seq as i64, seq, client_msg_no: Text::EMPTY, reason: ReasonCode::SUCCESS };
        let (from_uid, channel_type, payload) = ("chat-a".into(), self.kind, "first".into());
        self.call("chat-a", SendRequest { from_uid, channel_type, client_msg_no, payload, ..<_>::default() }, sent)
    }

    fn update(&self, change: MessageChange, response: ApiResponse) -> Self {
        let locator = ChannelLocator::new(Actor::from_login_uid("chat-a"), "", 0);
        self.call("chat-a", UpdateMessage { locator, message_id: 1, change, author_rule: None }, response)
    }

    fn edit(&self, text: &'static str, response: ApiResponse) -> Self {
        let (request_id, payload) = (text.into(), text.into());
        self.update(
            MessageChange::Edit { expected_version: 0, expected_content_epoch: 0, request_id, payload },
            response,
        )
    }

    fn read(&self, record: Record) -> Self {
        self.call(
            "chat-b",
            MessageSync::new(Actor::Backend),
            MessagePage { messages: vec![record], ..MessagePage::default() },
        )
    }

    fn hook(&self, record: Record) -> Self {
        let item = HookItem::Stored { channel: ChannelKey::default(), generation: 1, record };
        self.then(|h, at| {
            h.chat.hook_items.push(ChatHookItem {
                at,
                wall_ms: at / MS,
                feed: FeedKind::Updated,
                item,
                is_accepted: true,
            })
        })
    }

    fn frame(&self, frame: Frame) -> Self {
        self.then(|h, at| h.chat.frames.push((at, 0, frame)))
    }

    fn recv(&self, message_seq: u64) -> Self {
        let (message_id, channel_type, payload) = (message_seq as i64, self.kind, "first".into());
        self.frame(Frame::Recv(Recv { message_id, message_seq, channel_type, payload, ..Recv::default() }))
    }

    fn sub(&self, action: u8) -> Self {
        let (channel_type, reason) = (self.kind, ReasonCode::SUCCESS);
        self.frame(Frame::Sub(Sub { sub_no: "1".into(), ..Sub::default() })).frame(Frame::SubAck(SubAck {
            sub_no: "1".into(),
            channel_type,
            action,
            reason,
            ..SubAck::default()
        }))
    }

    fn change_member(&self, change: fn(Vec<Text>) -> ListChange) -> Self {
        let change = change(vec![REMOVED_UID.into()]);
        self.call("", ChangeList { channel: ChannelKey::default(), list: ListKind::Members, change }, ())
    }

    fn read_feed(&self, uid: &str, response: impl Into<ApiResponse>) -> Self {
        let cursor = Some(ChangeCursor { scope: 0, position: 0 });
        self.call(
            uid,
            ReadUpdates { locator: ChannelLocator::new(Actor::Backend, "", 0), cursor, limit: 0, floor: 0 },
            response,
        )
    }

    fn complete(&self) -> Self {
        self.then(|h, _| h.chat.is_complete = true)
    }
}

#[test]
fn acknowledged_edit_is_applied_once_and_read() {
    let (s, conflict) = (
        Script::new(GROUP_TYPE).edit("second", updated(1, false)),
        ApiResponse::Refused(ErrorCode::VersionConflict.into()),
    );
    let valid = s.edit("second", updated(1, false)).edit("other", conflict.clone()).read(record(1, "second"));
    assert_passes(edits::check, &valid.hook(record(1, "second")).complete().h, &[]);
    for invalid in [
        s.read(record(0, "first")),
        s.read(record(2, "second")),
        s.edit("other", updated(1, false)),
        valid.edit("second", conflict),
        valid.complete(),
        s.edit("other", ApiResponse::Refused(Refusal::Reason(SPAM_REASON))),
    ] {
        assert_violates(edits::check, &invalid.h, &[], "EDIT");
    }
}

#[test]
fn attribute_neither_moves_back_nor_returns_after_its_removal() {
    let s = Script::new(GROUP_TYPE).read(record(0, "first")).read(record(1, "second"));
    let deleted = s.read_feed("chat-b", UpdatePage { deleted_ids: vec![(1, 1)], ..UpdatePage::default() });
    assert!(update_feed::check(&deleted.h, &[]).is_ok());
    for invalid in [s.read(record(0, "first")), deleted.read(record(1, "second"))] {
        assert_violates(update_feed::check, &invalid.h, &[], "UPDATE-FEED");
    }
}

#[test]
fn recalled_content_is_not_served() {
    let s = Script::new(GROUP_TYPE).recv(1).update(MessageChange::Recall, updated(1, true));
    assert_passes(recalls::check, &s.read(record(1, "")).hook(record(1, "")).h, &[]);
    for invalid in [s.read(record(0, "first")), s.hook(record(0, "first")), s.recv(1)] {
        assert_violates(recalls::check, &invalid.h, &[], "RECALL");
    }
}

#[test]
fn device_ends_with_latest_version() {
    let (old, new) = (Some(record(0, "first")), Some(record(1, "second")));
    let history_with = |records: [&Option<Record>; 2]| {
        let [cached, reloaded] = records.map(|record| record.iter().map(|r| (1, r.clone())).collect());
        let cache = FinalCache { kind: GROUP_TYPE, uid: "chat-b".into(), page_times: Vec::new(), cached, reloaded };
        Script::new(GROUP_TYPE).edit("second", updated(1, false)).then(|h, _| h.chat.caches.push(cache)).h
    };
    assert_passes(update_feed::check, &history_with([&new, &new]), &[]);
    for records in [[&old, &new], [&old, &old], [&new, &None], [&None, &None]] {
        assert_violates(update_feed::check, &history_with(records), &[], "UPDATE-FEED");
    }
}

#[test]
fn receipt_is_the_highest_marked_seq() {
    let mark = |seq| MarkRead { uid: "chat-b".into(), channel_id: Text::EMPTY, channel_type: GROUP_TYPE, seq };
    let s = Script::new(GROUP_TYPE).send(2).send(3).call("chat-b", mark(2), ()).call("chat-b", mark(1), ());
    let history_with = |s: &Script, seq: Option<u64>| {
        let readers = Vec::from_iter(seq.map(|read_seq| UserReceipt { uid: "chat-b".into(), read_seq, read_at_ms: 0 }));
        s.call(
            "chat-a",
            ReadReceipts::new(ChannelLocator::new(Actor::Backend, "", 0)),
            ReceiptPage { count: readers.len() as u64, readers, ..<_>::default() },
        )
        .h
    };
    let removed = s.change_member(ListChange::Remove).call("chat-b", mark(3), ());
    let rejoined = removed.change_member(ListChange::Add);
    for (s, seq) in [(&s, Some(2)), (&removed, None), (&rejoined, Some(2))] {
        assert_eq!(receipts::check(&history_with(s, seq), &[]), Ok(u64::from(seq.is_some())));
    }
    for (s, seq) in [(&s, None), (&s, Some(1)), (&removed, Some(2)), (&rejoined, None), (&rejoined, Some(3))] {
        assert_violates(receipts::check, &history_with(s, seq), &[], "RECEIPT");
    }
}

#[test]
fn subscriber_gets_exactly_the_messages_of_its_subscription() {
    let s = Script::new(LIVE).sub(Sub::SUBSCRIBE).send(2).send(3);
    let valid = s.recv(2).recv(3).complete();
    assert_passes(subscriptions::check, &valid.h, &[]);
    let change = ListChange::Add(vec![DENIED_UID.into()]);
    let deny = ChangeList { channel: ChannelKey::default(), list: ListKind::Denied, change };
    for invalid in [
        s.recv(1),
        s.recv(3),
        s.recv(3).recv(2),
        s.recv(2).complete(),
        valid.recv(3),
        valid.sub(Sub::UNSUBSCRIBE).send(4).recv(4),
        valid.call("", deny, ()).send(4).recv(4),
        Script::new(GROUP_TYPE).sub(Sub::SUBSCRIBE),
        Script::new(GROUP_TYPE).recv(1),
    ] {
        assert_violates(subscriptions::check, &invalid.h, &[], "SUBSCRIPTION");
    }
}

#[test]
fn hint_needs_opt_in_and_access() {
    use HintTopic::{MessageUpdates, ReadReceipts};
    let history_with = |kind, topic: HintTopic, is_on| {
        let hint =
            Hint::MessageUpdated { message_id: 1, message_seq: 1, version: 1, recalled: false }.to_event("c", kind, 0);
        let events = [topic.enable_event(is_on), topic.ready_event(is_on), hint];
        events.into_iter().fold(Script::new(kind).edit("second", updated(1, false)), |s, e| s.frame(Frame::Event(e))).h
    };
    assert_passes(hints::check, &history_with(LIVE, MessageUpdates, true), &[]);
    for (kind, topic, is_on) in
        [(LIVE, MessageUpdates, false), (LIVE, ReadReceipts, true), (GROUP_TYPE, MessageUpdates, true)]
    {
        assert_violates(hints::check, &history_with(kind, topic, is_on), &[], "HINT");
    }
}

#[test]
fn hint_command_needs_access() {
    let history_with = |kind| {
        let command = Hint::StreamEnded { message_id: 1, message_seq: 1 }.to_command("c", kind).unwrap();
        Script::new(kind).frame(Frame::Event(Hint::command_to_event(&command).unwrap())).h
    };
    assert_passes(hints::check, &history_with(LIVE), &[]);
    assert_violates(hints::check, &history_with(GROUP_TYPE), &[], "HINT");
}

#[test]
fn removed_member_has_no_access_until_it_rejoins() {
    let refuse = |s: &Script| s.read_feed(REMOVED_UID, ApiResponse::Refused(ErrorCode::ChannelNotAccessible.into()));
    let serve = |s: &Script| s.read_feed(REMOVED_UID, UpdatePage::default());
    let removed = Script::new(GROUP_TYPE).change_member(ListChange::Remove);
    let rejoined = removed.change_member(ListChange::Add);
    let removal_unanswered = rejoined.then(|h, _| h.chat.calls[1].response = None);
    assert_passes(access::check, &refuse(&removed).h, &[]);
    for valid in [serve(&rejoined), refuse(&serve(&removal_unanswered))] {
        assert_eq!(access::check(&valid.h, &[]), Ok(0));
    }
    for invalid in [serve(&removed), removed.read(record(0, "first")), refuse(&rejoined)] {
        assert_violates(access::check, &invalid.h, &[], "CHAT-ACCESS");
    }
}

#[test]
fn closed_room_serves_only_members() {
    for ban in [false, true] {
        let flags = ChannelFlags { ban, allow_stranger: ban, ..ChannelFlags::default() };
        let s = Script::new(LIVE).call("", SetChannel { channel: ChannelKey::default(), flags }, ()).send(2);
        assert_eq!(access::check(&s.recv(1).read(record(0, "first")).h, &[]), Ok(0));
        for invalid in [s.recv(2), s.read_feed(DENIED_UID, UpdatePage::default())] {
            assert_violates(access::check, &invalid.h, &[], "CHAT-ACCESS");
        }
    }
}

#[test]
fn edit_does_not_extend_lifetime() {
    let mut s = Script::new(GROUP_TYPE).edit("second", updated(1, false));
    let ApiRequest::Send(send) = &mut s.h.chat.calls[0].request else { unreachable!() };
    send.expire = 3;
    let edited = |timestamp_ms, expire| Record { timestamp_ms, expire, ..record(1, "second") };
    let s = s.read(edited(0, 3));
    assert_passes(edits::check, &s.h, &[]);
    for invalid in [s.read(edited(0, 3)), s.hook(edited(0, 3)), s.read(edited(0, 0)), s.read(edited(2_000, 3))] {
        assert_violates(edits::check, &invalid.h, &[], "EDIT");
    }
}

#[test]
fn cursor_is_reset_only_after_overflow() {
    let reset_at = |position, deleted: u64| {
        let next = ChangeCursor { scope: 0, position };
        let page = UpdatePage { next, reset_required: true, ..<_>::default() };
        let mut h = Script::new(GROUP_TYPE).read_feed("chat-a", page).h;
        h.chat.deleted.insert(GROUP_TYPE, (10..10 + deleted).collect());
        h
    };
    assert_eq!(update_feed::check(&reset_at(1_001, 1_001), &[]), Ok(0));
    assert_violates(update_feed::check, &reset_at(1_000, 1_001), &[], "UPDATE-FEED");
    assert_violates(update_feed::check, &reset_at(5_000, 1_000), &[], "UPDATE-FEED");
}

#[test]
fn author_does_not_edit_content_of_the_backend_or_while_blocked() {
    let edit_as_author = |s: &Script, expected_version, response: ApiResponse| {
        let (request_id, payload) = ("own".into(), "own".into());
        let change = MessageChange::Edit { expected_version, expected_content_epoch: 0, request_id, payload };
        let locator = ChannelLocator::new(Actor::from_login_uid(BLOCKED_UID), "", 0);
        let author_rule = Some(AuthorRule { window_ms: u64::MAX });
        s.call(BLOCKED_UID, UpdateMessage { locator, message_id: 1, change, author_rule }, response).h
    };
    let (unchecked, mut own) = (Script::new(PERSON), Script::new(PERSON));
    let ApiRequest::Send(send) = &mut own.h.chat.calls[0].request else { unreachable!() };
    send.check = true;
    assert_passes(edits::check, &edit_as_author(&own, 0, updated(1, false)), &[]);
    let change = ListChange::Add(vec![BLOCKED_UID.into()]);
    let blocked = own.call("", ChangeList { channel: ChannelKey::default(), list: ListKind::Denied, change }, ());
    for (s, version, refusal) in [
        (unchecked, 0, Refusal::Coded(ErrorCode::EditNotAllowed)),
        (own.edit("moderated", updated(1, false)), 1, Refusal::Coded(ErrorCode::EditNotAllowed)),
        (blocked, 0, Refusal::Reason(ReasonCode::IN_BLACKLIST)),
    ] {
        assert_passes(edits::check, &edit_as_author(&s, version, ApiResponse::Refused(refusal.clone())), &[]);
        assert_violates(edits::check, &edit_as_author(&s, version, updated(version + 1, false)), &[], "EDIT");
        assert_violates(edits::check, &edit_as_author(&own, 0, ApiResponse::Refused(refusal)), &[], "EDIT");
    }
}

#[test]
fn lost_or_miscounted_reaction_is_reported() {
    use wukong_api::api::{React, ReactionSummary};
    let react = React {
        locator: ChannelLocator::new(Actor::Backend, "", 0),
        message_id: 1,
        emoji: "a".into(),
        floor: 0,
        as_backend: false,
    };
    let s = Script::new(GROUP_TYPE).call("chat-a", react, ());
    let history_with = |count: u64| {
        let summary = ReactionSummary { counts: vec![("a".into(), count)], own: Text::EMPTY };
        let (messages, reactions) = (vec![record(0, "first")], [(1, summary)].into());
        s.call(
            "chat-b",
            MessageSync::new(Actor::Backend),
            MessagePage { messages, reactions, ..MessagePage::default() },
        )
        .h
    };
    assert_eq!(super::reactions::check(&history_with(1), &[]), Ok(0));
    for count in [0, 2] {
        assert_violates(super::reactions::check, &history_with(count), &[], "REACTION");
    }
}

#[test]
fn pin_must_be_listed_until_it_is_removed() {
    use wukong_api::api::{PinMessage, PinnedMessage, ReadPins};
    let locator = ChannelLocator::new(Actor::Backend, "", 0);
    let change = |is_pinned| PinMessage { locator: locator.clone(), message_id: 1, is_pinned, floor: 0 };
    let pinned = Script::new(GROUP_TYPE).call("", change(true), ());
    let unpinned = pinned.call("", change(false), ());
    let recalled = pinned.update(MessageChange::Recall, updated(1, true));
    for (script, count) in [(pinned, 1), (unpinned, 0), (recalled, 0)] {
        let history_with = |count: usize| {
            let pins = vec![PinnedMessage { message_id: 1, seq: 1, pinned_at_ms: 0 }; count];
            script.call("chat-b", ReadPins { locator: locator.clone(), floor: 0 }, pins).h
        };
        assert_eq!(super::pins::check(&history_with(count), &[]), Ok(count as u64));
        assert_violates(super::pins::check, &history_with(1 - count), &[], "PIN");
    }
}
