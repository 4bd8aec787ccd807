//! Tests conversation settings: partial changes, durability, the feed, hints, access, limits and erasure.

use crate::receipts::{Chat, change_members, erase, key, node, row_count};
use crate::support::Node;
use bytes::BytesMut;
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ApiResponse, ChangeCursor, ConversationSettingsRow, ListChange, NotifyLevel, ReadConversationSettings,
    SetConversationSettings, SettingsChanges, SettingsPatch, SyncConversationSettings,
};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::store::Family;
use wukong_core::store::keys::table;
use wukong_core::store::rows::RowFormat;
use wukong_core::store::tables::changes::FeedHead;
use wukong_proto::Frame;
use wukong_proto::hints::{Hint, HintTopic};

const BOB: Chat<'static> = ("bob", 1);
const EMPTY: SettingsPatch = SettingsPatch { notify: None, mute_until: None, pinned: None };
const PIN: SettingsPatch = SettingsPatch { pinned: Some(true), ..EMPTY };
const UNPIN: SettingsPatch = SettingsPatch { pinned: Some(false), ..EMPTY };

fn set(chat: Chat<'_>, patch: SettingsPatch) -> SetConversationSettings {
    SetConversationSettings { uid: "ann".into(), channel: key(chat), patch }
}

fn read(n: &mut Node, uid: &str, peers: &[&str]) -> Vec<ConversationSettingsRow> {
    let channels = peers.iter().map(|peer| key((*peer, 1))).collect();
    n.request(ReadConversationSettings { uid: uid.into(), channels })
}

fn sync(n: &mut Node, cursor: Option<ChangeCursor>) -> SettingsChanges {
    n.request(SyncConversationSettings { uid: "ann".into(), cursor, limit: 2 })
}

fn pins(page: &SettingsChanges) -> Vec<(&str, bool)> {
    page.conversations.iter().map(|(channel, row)| (channel.id.as_str(), row.pinned)).collect()
}

#[test]
fn concurrent_changes_of_different_fields_are_merged_and_durable() {
    let mut n = node();
    n.hold_writes = true;
    let mute = SettingsPatch { notify: Some(NotifyLevel::Mentions), mute_until: Some(7), pinned: None };
    for patch in [PIN, mute] {
        assert_eq!(n.call_on_shard(n.shard_for_key("ann"), set(BOB, patch).into()), None);
    }
    while n.responses.len() < 2 {
        n.sync_next_write();
    }
    assert_eq!(n.responses, [ApiResponse::Done, ApiResponse::Done]);
    let mut n = n.crash_and_restart();
    let row = read(&mut n, "ann", &["bob"])[0];
    assert_eq!((row.notify, row.mute_until, row.pinned), (NotifyLevel::Mentions, 7, true));
    n.request(set(BOB, UNPIN));
    let unpinned = ConversationSettingsRow { position: row.position + 1, pinned: false, ..row };
    assert_eq!(read(&mut n, "ann", &["bob"]), [unpinned]);
    assert_eq!(read(&mut n, "bob", &["ann"]), [ConversationSettingsRow::default()]);
}

#[test]
fn feed_and_lookup_return_the_latest_settings_across_pages() {
    let mut n = node();
    let start = sync(&mut n, None);
    assert!(start.reset_required && !start.more);
    for (peer, patch) in [("bob", PIN), ("cat", PIN), ("dan", PIN), ("bob", UNPIN), ("cat", PIN)] {
        n.request(set((peer, 1), patch));
    }
    let first = sync(&mut n, Some(start.next));
    assert_eq!((pins(&first), first.more), (vec![("cat", true), ("dan", true)], true));
    let second = sync(&mut n, Some(first.next));
    assert_eq!((pins(&second), second.more), (vec![("bob", false)], false));
    let rows = read(&mut n, "ann", &["dan", "eve", "", "bob", "cat", "dan"]);
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.position > 0)), [true, false, false, true, true, true]);
}

#[test]
fn hint_reaches_only_the_own_user_and_is_repeated_for_a_retry() {
    let (mut n, mut opt_in) = (node(), BytesMut::new());
    wukong_proto::encode(&Frame::Event(HintTopic::ConversationSettings.enable_event(true)), 5, &mut opt_in).unwrap();
    for (conn, uid) in [(1, "ann"), (2, "bob")] {
        n.log_in(0, conn, uid);
        n.send_bytes(conn, &opt_in);
    }
    (0..2).for_each(|_| n.request(set(BOB, PIN)));
    for (conn, count) in [(1, 2), (2, 0)] {
        let parse = |frame| if let Frame::Event(event) = frame { Hint::parse(&event) } else { None };
        let hints = Vec::from_iter(n.take_frames(conn).into_iter().filter_map(parse));
        assert_eq!(hints, vec![(key(BOB).id, 1, Hint::ConversationSettingsChanged); count]);
    }
}

#[test]
fn outsiders_and_invalid_patches_store_nothing() {
    let mut n = node();
    change_members(&mut n, ("g", 2), ListChange::Add, &["bob"]);
    change_members(&mut n, ("live", 9), ListChange::Add, &["bob"]);
    for chat in [("g", 2), ("live", 9)] {
        assert_eq!(n.call(set(chat, PIN)), ApiResponse::Refused(ErrorCode::ChannelNotAccessible.into()));
    }
    for patch in [EMPTY, SettingsPatch { mute_until: Some(1_800_000_000_000), ..EMPTY }] {
        assert!(matches!(n.call(set(BOB, patch)), ApiResponse::Refused(Refusal::Invalid(_))));
    }
    assert_eq!(row_count(&n, table::CONVERSATION_SETTINGS), 0);
}

#[test]
fn user_at_the_limit_must_reset_a_conversation_to_add_one() {
    let mut n = node();
    n.request(set(BOB, PIN));
    n.idle_for_secs(5);
    let (_, row) =
        n.disk.0.iter_mut().find(|((family, key), _)| *family == Family::Meta && key[2] == table::USER_FEED).unwrap();
    *row = FeedHead { added: 9_999, ..FeedHead::decode(&row.clone().into()).unwrap() }.to_bytes().into();
    let mut n = n.crash_and_restart();
    n.request(set(("cat", 1), PIN));
    assert_eq!(n.call(set(("dan", 1), PIN)), ApiResponse::Refused(SetConversationSettings::TOO_MANY));
    n.request(set(("cat", 1), SettingsPatch { mute_until: Some(7), ..EMPTY }));
    let cursor = sync(&mut n, None).next;
    (0..2).for_each(|_| n.request(set(BOB, UNPIN)));
    n.request(set(("dan", 1), PIN));
    assert_eq!(n.call(set(BOB, PIN)), ApiResponse::Refused(SetConversationSettings::TOO_MANY));
    let reset = sync(&mut n, Some(cursor));
    assert!(reset.reset_required);
    assert_eq!(pins(&sync(&mut n, Some(reset.next))), [("cat", true), ("dan", true)]);
    assert_eq!([table::CONVERSATION_SETTINGS, table::USER_CHANGE].map(|table| row_count(&n, table)), [2; 2]);
}

#[test]
fn erasure_removes_the_settings_and_resets_cursors() {
    let mut n = node();
    n.request(set(BOB, PIN));
    let cursor = sync(&mut n, None).next;
    assert_eq!(erase(&mut n, &RowSubject::User("ann".into())), 1);
    let tables = [table::CONVERSATION_SETTINGS, table::USER_FEED, table::USER_CHANGE];
    assert_eq!(tables.map(|table| row_count(&n, table)), [0; 3]);
    n.request(set(("cat", 1), PIN));
    let reset = sync(&mut n, Some(cursor));
    assert!(reset.reset_required && reset.more);
    assert_eq!(pins(&sync(&mut n, Some(reset.next))), [("cat", true)]);
}
