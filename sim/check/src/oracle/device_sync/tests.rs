use super::{check, check_repeats};
use crate::history::History;
use crate::history::device_sync::{Action, ActionRecord, ChatView, DIRECT_CHAT, SyncRecord};
use crate::oracle::synthetic::{assert_passes, assert_violates, log};
use bytes::Bytes;
use wukong_api::store::lists::ListKind;

const TEXT: &[u8] = b"hello";

/// User 0 gets two messages and then acts. Each of the later syncs shows the second message and its count of `badges`.
fn history(action: &Action, badges: &[u64]) -> History {
    let (mut h, send) = (History::default(), Action::Send(Bytes::from_static(TEXT), true));
    for (at, (user, action)) in (1..).zip([(1, send.clone()), (1, send), (0, action.clone())]) {
        h.device_sync.actions[DIRECT_CHAT].push(ActionRecord { user, action, started: at, ended: at });
    }
    for (at, unread) in (10..).zip(badges) {
        let view = ChatView { last_seq: 2, unread: *unread, messages: [(2, Bytes::from_static(TEXT))].into() };
        let mut sync = SyncRecord { started: at, ended: at, views: [(DIRECT_CHAT, view)].into(), ..<_>::default() };
        sync.request.version = 1;
        h.device_sync.syncs.push(sync);
    }
    h
}

#[test]
fn badge_counts_the_messages_that_are_left_to_read() {
    let mute = Action::SetListed(ListKind::Denied, true);
    for (action, unread) in [(Action::Read(2), 0), (Action::Recall(1), 1), (Action::MarkUnread(1), 1), (mute, 2)] {
        assert_passes(check, &history(&action, &[unread]), &log(0));
        assert_violates(check, &history(&action, &[unread + 1]), &log(0), "DEVICE-SYNC");
    }
}

#[test]
fn devices_agree_on_the_badge_of_a_marked_chat() {
    assert_passes(check, &history(&Action::MarkUnread(3), &[2, 2]), &log(0));
    for badges in [[0, 0], [1, 2]] {
        assert_violates(check, &history(&Action::MarkUnread(3), &badges), &log(0), "DEVICE-SYNC");
    }
}

#[test]
fn device_misses_only_a_concurrent_change() {
    for action in [Action::Edit(2, "bye".into()), Action::DeleteMessage(2), Action::DeleteConversation] {
        let mut h = history(&action, &[2]);
        assert_violates(check, &h, &log(0), "DEVICE-SYNC");
        h.device_sync.actions[DIRECT_CHAT][2].ended = 10;
        assert_eq!(check(&h, &log(0)), Ok(0));
    }
}

#[test]
fn further_sync_returns_nothing() {
    let mut h = history(&Action::Read(2), &[0, 0]);
    assert_passes(check_repeats, &h, &log(0));
    h.device_sync.syncs[1].returned.insert(DIRECT_CHAT, 1);
    assert_violates(check_repeats, &h, &log(0), "SYNC-REPEAT");
}
