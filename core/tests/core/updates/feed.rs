//! Tests the update feed.

use super::*;
use wukong_core::api::retention::Deletion;
use wukong_core::api::{ChangeCursor, ChangeList, ListChange, ReadUpdates, UpdatePage};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::{RetentionRule, SeqSet};
use wukong_core::store::updates::FEED_DELETIONS_MAX;
use wukong_proto::Actor;

pub(super) fn read(n: &mut Node, cursor: Option<ChangeCursor>) -> UpdatePage {
    n.request(ReadUpdates { locator: chat("bob"), cursor, limit: 0, floor: 0 })
}

#[test]
fn feed_returns_latest_version_of_each_message_in_pages() {
    let mut n = Node::new(config(2));
    let first = read(&mut n, None);
    assert!(first.reset_required);
    let ids = send(&mut n, 3);
    for request in [edit(ids[0], 0, "a"), edit(ids[1], 0, "b"), recall(ids[2]), edit(ids[0], 1, "c")] {
        n.request(request);
    }
    let page = n.request(ReadUpdates { locator: chat("bob"), cursor: Some(first.next), limit: 2, floor: 0 });
    assert_eq!((texts(&page.updates), page.more, page.reset_required), (vec!["b", "recalled"], true, false));
    n.request(edit(ids[1], 1, "d"));
    let mut n = n.crash_and_restart();
    n.idle_for_secs(31);
    let page = read(&mut n, Some(page.next));
    assert_eq!((texts(&page.updates), page.more), (vec!["c", "d"], false));
    assert_eq!(read(&mut n, Some(page.next)), UpdatePage { updates: Vec::new(), ..page });
}

#[test]
fn deletion_erasure_and_retention_appear_in_feed_and_remove_edits() {
    let mut n = Node::new(config(2));
    let ids = send(&mut n, 5);
    let cursor = read(&mut n, None).next;
    ids.iter().for_each(|id| _ = n.request(edit(*id, 0, "a")));
    delete(&mut n, Selection::Range { from: 3, to: 3 }, false);
    delete(&mut n, Selection::Range { from: 5, to: 5 }, true);
    n.idle_for_secs(30);
    delete(&mut n, Selection::Rule(RetentionRule { count: 1, ..RetentionRule::default() }), false);
    let page = read(&mut n, Some(cursor));
    assert_eq!((page.deleted, page.deleted_ids), (SeqSet::from_iter([1..4, 5..6]), vec![(3, ids[2]), (5, ids[4])]));
    assert_eq!((page.updates.len(), row_count(&n, table::MESSAGE_UPDATE)), (1, 1));
    assert_eq!(n.call(edit(ids[2], 1, "b")), refused(ErrorCode::MessageNotFound));
}

#[test]
fn cursor_that_is_too_old_or_from_elsewhere_requires_reset() {
    let mut n = Node::new(config(1));
    let id = send(&mut n, FEED_DELETIONS_MAX + 2)[0];
    let old = read(&mut n, None).next;
    n.request(edit(id, 0, "a"));
    delete(&mut n, Selection::Range { from: 2, to: 2 }, false);
    let valid = read(&mut n, None).next;
    delete(&mut n, Selection::Range { from: 3, to: u64::MAX }, false);
    let foreign = n.request(ReadUpdates { locator: chat("carol"), cursor: None, limit: 0, floor: 0 }).next;
    let cursors = [valid, old, ChangeCursor { position: 2, ..foreign }, ChangeCursor { position: u64::MAX, ..valid }];
    assert_eq!(cursors.map(|cursor| read(&mut n, Some(cursor)).reset_required), [false, true, true, true]);
    assert_eq!(n.counter("update_feed_resets"), 3);

    n.config.content_epoch = 1;
    let mut n = n.crash_and_restart();
    assert!(read(&mut n, Some(valid)).reset_required);
    assert_eq!(n.call(edit(id, 1, "b")), refused(ErrorCode::ContentEpochConflict));
}

#[test]
fn feed_applies_membership_audience_and_expiry() {
    let mut n = Node::new(config(2));
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(["alice", "bob", "carol"].map(Text::from).into());
    n.request(ChangeList { channel: channel.clone(), list: ListKind::Members, change });
    let group = |uid: &str| ChannelLocator::new(Actor::from_login_uid(uid), "g", 2);
    let cursor = Some(n.request(ReadUpdates { locator: group("bob"), cursor: None, limit: 0, floor: 0 }).next);
    let ids = [("all", vec![], 0), ("private", vec!["bob".into()], 0), ("brief", vec![], 1)].map(
        |(text, subscribers, expire)| {
            let send = SendRequest { channel_id: "g".into(), channel_type: 2, subscribers, expire, ..message(text) };
            let id = n.request(send).message_id;
            n.request(UpdateMessage { locator: group(""), ..edit(id, 0, text) });
            id
        },
    );
    n.idle_for_secs(2);
    let feed = |uid| ReadUpdates { locator: group(uid), cursor, limit: 0, floor: 0 };
    assert_eq!(texts(&n.request(feed("bob")).updates), ["all", "private"]);
    assert_eq!(texts(&n.request(feed("carol")).updates), ["all"]);
    assert_eq!(n.call(feed("eve")), refused(ErrorCode::ChannelNotAccessible));
    for (uid, code) in [("carol", ErrorCode::MessageNotFound), ("eve", ErrorCode::ChannelNotAccessible)] {
        assert_eq!(n.call(UpdateMessage { locator: group(uid), ..recall(ids[1]) }), refused(code));
    }
    let mut deletion = Deletion::new(channel, Selection::Range { from: 1, to: 2 });
    while !deletion.is_done() {
        deletion = n.request(deletion);
    }
    assert_eq!(n.request(feed("carol")).deleted_ids, [(1, ids[0])]);
}

#[test]
fn update_of_new_message_is_repeated_because_its_recv_may_arrive_later() {
    let mut n = Node::new(config(1));
    let old = send(&mut n, 1)[0];
    n.idle_for_secs(31);
    let mut cursor = read(&mut n, None).next;
    let new = n.request(message("m2")).message_id;
    n.request(edit(old, 0, "a"));
    n.request(edit(new, 0, "b"));
    for (idle_secs, expected) in [(0, vec!["a", "b"]), (0, vec!["b"]), (31, vec!["b"]), (0, vec![])] {
        n.idle_for_secs(idle_secs);
        let page = read(&mut n, Some(cursor));
        assert_eq!((texts(&page.updates), page.more, page.reset_required), (expected, false, false));
        cursor = page.next;
    }
}

#[test]
fn pages_merge_edits_and_deletions_in_order() {
    let mut n = Node::new(config(1));
    let ids = send(&mut n, 4);
    let mut cursor = read(&mut n, None).next;
    for (edited, seq) in [(ids[0], 2), (ids[2], 4)] {
        n.request(edit(edited, 0, "a"));
        delete(&mut n, Selection::Range { from: seq, to: seq }, false);
    }
    for seq in 1..=4 {
        let page = n.request(ReadUpdates { locator: chat("bob"), cursor: Some(cursor), limit: 1, floor: 0 });
        let seqs = page.updates.iter().map(|record| record.seq).chain(page.deleted_ids.iter().map(|(seq, _)| *seq));
        assert_eq!((Vec::from_iter(seqs), page.more), (vec![seq], seq < 4));
        cursor = page.next;
    }
}
