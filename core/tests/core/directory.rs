//! Tests the directory, known users, banned accounts and the privacy settings.

use crate::receipts::{change_members, erase, key, mark, message, readers, row_count, send};
use crate::support::{Node, SECOND, config};
use bytes::BytesMut;
use wukong_core::ShardConfig;
use wukong_core::api::retention::{Deletion, RowSubject, Selection};
use wukong_core::api::{
    ApiResponse, BlockUsers, ChangePrivacy, CountUnread, DirectoryMatches, ListChange, OnlineVisibility, Privacy,
    PrivacyPatch, ProfilePatch, ProfileView, ReadProfile, RecordLogin, SearchDirectory, SendRequest, SetChannel,
    SetToken, SetUserProfile,
};
use wukong_core::config::{AccessRules, FeatureLevels};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::channel::compose;
use wukong_core::ids::slot_of;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::ChannelFlags;
use wukong_core::store::rows::RowFormat;
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode};

fn node() -> Node {
    Node::new(ShardConfig { directory: true, read_receipts: true, ..config(2) })
}

pub fn rename(uid: &str, name: &str) -> SetUserProfile {
    let patch = ProfilePatch { name: Some(name.into()), ..ProfilePatch::default() };
    SetUserProfile { uid: uid.into(), patch, by_backend: false }
}

pub fn query(text: &str) -> SearchDirectory {
    SearchDirectory { viewer: Actor::from_login_uid("eve"), query: text.into() }
}

pub fn uids_of(matches: &DirectoryMatches) -> String {
    Vec::from_iter(matches.users.iter().map(|(uid, _)| uid.as_str())).join(" ")
}

fn search(n: &mut Node, text: &str) -> String {
    uids_of(&n.request(query(text)))
}

fn change(uid: &str, patch: PrivacyPatch) -> ChangePrivacy {
    ChangePrivacy { uid: uid.into(), patch }
}

pub fn show_status(uid: &str, online: OnlineVisibility) -> ChangePrivacy {
    change(uid, PrivacyPatch { online: Some(online), ..PrivacyPatch::default() })
}

fn unlist(uid: &str, is_unlisted: bool) -> ChangePrivacy {
    change(uid, PrivacyPatch { is_unlisted: Some(is_unlisted), ..PrivacyPatch::default() })
}

fn ban(n: &mut Node, uid: &str, ban: bool) {
    n.request(SetChannel { channel: key((uid, 1)), flags: ChannelFlags { ban, ..ChannelFlags::default() } });
}

fn view(n: &mut Node, viewer: &str, uid: &str) -> ProfileView {
    n.request(ReadProfile { viewer: Actor::from_login_uid(viewer), channel: key((uid, 1)) })
}

/// Sends a direct message on connection 1, and returns the reason in its SENDACK.
fn write_to(n: &mut Node, uid: &str, msg_no: &str) -> ReasonCode {
    n.send(1, uid, msg_no, "hi");
    n.take_acks(1)[0].0
}

#[test]
fn search_follows_renames_opt_outs_and_bans() {
    let mut n = node();
    for (uid, name) in [("u1", "Anna Annable"), ("u2", "Lee Ann"), ("u3", "欧阳娜"), ("v___vstr", "Ann")] {
        n.request(rename(uid, name));
    }
    assert_eq!(["ANN", "lee a", "阳", "nn", " "].map(|text| search(&mut n, text)), ["u2 u1", "u2", "u3", "", ""]);
    n.request(rename("u1", "Bea"));
    n.request(unlist("u2", true));
    n.request(rename("u2", "Bea Ann"));
    ban(&mut n, "u3", true);
    let mut n = n.crash_and_restart();
    assert_eq!(["ann", "bea", "阳"].map(|text| search(&mut n, text)), ["", "u1", ""]);
    assert_eq!(row_count(&n, table::DIRECTORY_TERM), 4, "the terms of u1 and u3");
    n.request(unlist("u2", false));
    ban(&mut n, "u3", false);
    assert_eq!(["ann", "lee", "阳"].map(|text| search(&mut n, text)), ["u2", "", "u3"]);
}

#[test]
fn long_query_is_compared_with_the_whole_name() {
    let mut n = node();
    let start = "a".repeat(40);
    ["1", "2"].iter().for_each(|end| n.request(rename(&format!("u{end}"), &format!("{start}{end}"))));
    assert_eq!([search(&mut n, &start), search(&mut n, &format!("{start}2"))], ["u1 u2", "u2"]);
}

#[test]
fn search_needs_the_setting_and_an_account() {
    let mut n = Node::new(config(1));
    n.request(rename("u1", "Ann"));
    assert_eq!(n.call(query("ann")), ApiResponse::Refused(ErrorCode::DirectoryDisabled.into()));
    n.config.directory = true;
    let mut n = n.crash_and_restart();
    assert_eq!(search(&mut n, "ann"), "u1");
    let by_visitor = SearchDirectory { viewer: Actor::from_login_uid("v___vstr"), ..query("ann") };
    assert_eq!(n.call(by_visitor), ApiResponse::Refused(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND)));
}

#[test]
fn erasure_removes_the_name_from_the_index() {
    let mut n = node();
    ["u1", "u2"].iter().for_each(|uid| n.request(rename(uid, "Ann Lee")));
    erase(&mut n, &RowSubject::User("u1".into()));
    assert_eq!([table::DIRECTORY_ENTRY, table::DIRECTORY_TERM].map(|id| row_count(&n, id)), [1, 2]);
    assert_eq!(search(&mut n, "lee"), "u2");
}

#[test]
fn pass_indexes_the_profiles_of_level_1_and_resumes_after_a_crash() {
    let mut config = ShardConfig { directory: true, slots: 1, ..config(1) };
    config.levels = FeatureLevels { supported: 2, stored: 1, initial: 1 };
    config.page_sizes.delete = 2;
    let mut n = Node::new(config);
    (0..10).for_each(|i| n.request(rename(&format!("u{i}"), "Ann")));
    n.log_in(0, 1, "ann");
    assert_eq!(write_to(&mut n, "typo", "m"), ReasonCode::SUCCESS, "level 1 keeps the old behavior");
    n.config.levels = FeatureLevels { supported: 2, stored: 2, initial: 2 };
    let mut n = n.crash_and_restart();
    for _ in 0..1_000 {
        if row_count(&n, table::DIRECTORY_TERM) < 4 {
            n.advance(SECOND / 100);
        }
    }
    assert_eq!(row_count(&n, table::DIRECTORY_TERM), 4);
    let mut n = n.crash_and_restart();
    n.request(unlist("u9", true));
    n.scanned_ranges.clear();
    (0..100).for_each(|_| n.advance(SECOND / 100));
    let pages =
        n.scanned_ranges.iter().filter(|(family, from, _)| *family == Family::Meta && from[2] == table::USER_PROFILE);
    assert_eq!(pages.count(), 3, "the pass continues after the stored uid");
    assert_eq!(search(&mut n, "ann"), "u0 u1 u2 u3 u4 u5 u6 u7 u8");
}

#[test]
fn search_reads_a_bounded_number_of_rows() {
    let mut n = Node::new(ShardConfig { directory: true, slots: 4, ..config(2) });
    n.request(rename("model", "Ann"));
    let profile = view(&mut n, "", "model").profile.to_bytes();
    let term = wukong_core::tables::users::directory::TermRow.to_bytes();
    for uid in (0..20_000).map(|i| format!("u{i:05}")) {
        let slot = slot_of(&uid, 4);
        n.disk.0.insert((Family::Meta, keys::user_profile(slot, &uid).into()), profile.to_vec());
        n.disk
            .0
            .insert((Family::Meta, keys::directory_term(slot, format!("ann\0{uid}").as_bytes()).into()), term.to_vec());
    }
    n.hold_loads = true;
    assert_eq!(n.call_on_shard(0, query("a").into()), None);
    let mut rows = 0;
    while let Some((_, _, load)) = n.loads.front() {
        let results = wukong_core::store::execute_load(&n.disk, load).unwrap();
        rows += results.into_iter().map(|result| result.into_page().map_or(1, |(rows, _)| rows.len())).sum::<usize>();
        n.complete_next_load();
        n.run_until_idle();
    }
    let Some(ApiResponse::DirectoryMatches(matches)) = n.responses.pop() else { panic!("the search has failed") };
    assert_eq!((matches.users.len(), matches.more), (20, true));
    assert_eq!(rows, 4 * 24 + 2 * 20, "one page of terms per slot, and two rows per user");
}

#[test]
fn banned_users_do_not_displace_the_others() {
    let mut n = node();
    for uid in (0..30).map(|i| format!("u{i:02}")) {
        n.request(rename(&uid, "Ann"));
        ban(&mut n, &uid, uid.as_str() < "u29");
    }
    let matches = n.request(query("ann"));
    assert_eq!((uids_of(&matches).as_str(), matches.more), ("u29", false));
}

#[test]
fn message_to_an_unknown_uid_is_rejected_until_the_user_is_known() {
    let mut n = node();
    n.log_in(0, 1, "ann");
    let introductions: [fn(&mut Node, &str); 7] = [
        |n, uid| {
            n.log_in(1, 2, uid);
            n.close(2);
        },
        |n, uid| assert_eq!(n.request(RecordLogin { uid: uid.into() }), None),
        |n, uid| n.request(SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 }),
        |n, uid| n.request(rename(uid, "Bob")),
        |n, uid| ban(n, uid, false),
        |n, uid| change_members(n, ("g", 2), ListChange::Add, &[uid]),
        |n, uid| send(n, message("cat", (uid, 1))),
    ];
    for (number, introduce) in introductions.into_iter().enumerate() {
        let uid = format!("user{number}");
        let tables = [table::GENERATION, table::MEMBERSHIP];
        let before = tables.map(|id| row_count(&n, id));
        assert_eq!(write_to(&mut n, &uid, "first"), ReasonCode::CHANNEL_NOT_EXIST, "{uid}");
        assert_eq!(n.history("ann", &uid), []);
        assert_eq!(write_to(&mut n, &uid, "again"), ReasonCode::CHANNEL_NOT_EXIST, "{uid}");
        assert_eq!(tables.map(|id| row_count(&n, id)), before, "{uid}");
        introduce(&mut n, &uid);
        assert_eq!(write_to(&mut n, &uid, "second"), ReasonCode::SUCCESS, "{uid}");
    }
}

#[test]
fn first_login_is_durable_before_its_connack() {
    let mut n = node();
    n.hold_writes = true;
    n.connect(0, 2, "bob", "phone");
    assert_eq!(n.take_frames(2), []);
    n.release_writes();
    assert!(matches!(&n.take_frames(2)[..], [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS));
    let mut n = n.crash_and_restart();
    n.log_in(0, 1, "ann");
    assert_eq!(write_to(&mut n, "bob", "m"), ReasonCode::SUCCESS);
}

#[test]
fn rejected_login_makes_no_user_known() {
    let mut n = Node::new(ShardConfig { directory: true, token_auth: true, ..config(1) });
    n.connect(0, 1, "bob", "phone");
    assert_eq!(row_count(&n, table::DIRECTORY_ENTRY), 0);
}

#[test]
fn banned_account_gets_no_messages_of_users_and_shows_no_profile() {
    for (strict, expected) in [(true, ReasonCode::BAN), (false, ReasonCode::SUCCESS)] {
        let mut n = Node::new(ShardConfig { access: AccessRules::new(strict), ..config(2) });
        let checked = || SendRequest { check: true, payload: r#"{"type":1}"#.into(), ..message("ann", ("bob", 1)) };
        n.request(rename("bob", "Bob"));
        send(&mut n, checked());
        ban(&mut n, "bob", true);
        let reason = match n.call(checked()) {
            ApiResponse::Sent(sent) => sent.reason,
            ApiResponse::Refused(Refusal::Reason(reason)) => reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(reason, expected);
        send(&mut n, message("ann", ("bob", 1)));
        assert_eq!(
            ["ann", "v___vstr", ""].map(|uid| view(&mut n, uid, "bob").profile.name.to_string()),
            ["", "", "Bob"]
        );
        ban(&mut n, "bob", false);
        send(&mut n, checked());
    }
}

#[test]
fn status_is_shown_to_contacts_by_default_and_never_to_blocked_users() {
    let mut n = node();
    for (from, to) in [("ann", "friend"), ("ann", "blocked"), ("stranger", "ann")] {
        send(&mut n, message(from, (to, 1)));
    }
    n.request(BlockUsers { uid: "ann".into(), uids: vec!["blocked".into()] });
    let viewers = |n: &mut Node| ["ann", "friend", "stranger", "blocked"].map(|uid| view(n, uid, "ann").is_reachable);
    assert_eq!(viewers(&mut n), [true, true, false, false]);
    n.request(show_status("ann", OnlineVisibility::All));
    assert_eq!(viewers(&mut n), [true, true, true, false]);
    n.request(show_status("ann", OnlineVisibility::Hidden));
    assert_eq!(viewers(&mut n), [true, false, false, false]);
}

#[test]
fn contact_outlasts_the_messages_of_the_chat() {
    let mut n = node();
    change_members(&mut n, ("g", 2), ListChange::Add, &["ann"]);
    for (from, to) in [("ann", ("friend", 1)), ("friend", ("ann", 1)), ("stranger", ("ann", 1)), ("ann", ("g", 2))] {
        send(&mut n, message(from, to));
    }
    n.advance(10 * SECOND);
    for chat in [(&*compose("ann", "friend"), 1), (&*compose("ann", "stranger"), 1), ("g", 2)] {
        let mut deletion = Deletion::new(key(chat), Selection::Range { from: 1, to: u64::MAX });
        while !deletion.is_done() {
            deletion = n.request(deletion);
        }
    }
    // A replica that gets a log after its messages were pruned has no sender rows.
    n.disk.0.retain(|(family, key), _| *family != Family::Index || key[2] != table::SENDER);
    let mut n = n.crash_and_restart();
    for _ in 0..2 {
        assert_eq!(["friend", "stranger"].map(|uid| view(&mut n, uid, "ann").is_reachable), [true, false]);
    }
    assert_eq!(row_count(&n, table::DELETED_SENDER), 3, "the deleted prefix of a group needs no rows");
}

#[test]
fn user_who_hides_receipts_still_moves_the_read_position() {
    let mut n = node();
    let hide = |is_hidden| change("bob", PrivacyPatch { hides_receipts: Some(is_hidden), ..PrivacyPatch::default() });
    let unread = |n: &mut Node| n.request(CountUnread { uid: "bob".into(), include_muted: true });
    let none = unread(&mut n);
    n.request(unlist("bob", true));
    n.request(hide(true));
    send(&mut n, SendRequest { flags: wukong_proto::Flags::RED_DOT, ..message("ann", ("bob", 1)) });
    let mut n = n.crash_and_restart();
    assert_ne!(unread(&mut n), none);
    n.request(mark("bob", ("ann", 1), 1));
    assert_eq!((unread(&mut n), row_count(&n, table::RECEIPT)), (none, 0));
    assert_eq!(n.request(hide(false)), Privacy { is_unlisted: true, ..Privacy::default() });
    n.request(mark("bob", ("ann", 1), 1));
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 1), "bob:1");
}

#[test]
fn new_name_is_hinted_to_partners_and_own_devices_at_a_limited_rate() {
    let mut n = node();
    let mut opt_in = BytesMut::new();
    wukong_proto::encode_event(&HintTopic::Groups.enable_event(true), &mut opt_in).unwrap();
    for (conn, uid) in (1..).zip(["ann", "bob", "eve"]) {
        n.log_in(0, conn, uid);
        n.send_bytes(conn, &opt_in);
    }
    send(&mut n, message("bob", ("ann", 1)));
    // More partners than one call checks come before Bob.
    (0..60).for_each(|number| send(&mut n, message(&format!("user{number}"), ("ann", 1))));
    let hints = |n: &mut Node| {
        let expected = Some(("ann".into(), 1, Hint::ChannelUpdated));
        let is_hint = |frame: &Frame| matches!(frame, Frame::Event(event) if Hint::parse(event) == expected);
        [1, 2, 3].map(|conn| n.take_frames(conn).into_iter().filter(is_hint).count())
    };
    n.request(rename("ann", "Ann"));
    assert_eq!(hints(&mut n), [1, 1, 0]);
    ["Anna", "Anne"].iter().for_each(|name| n.request(rename("ann", name)));
    assert_eq!(hints(&mut n), [0; 3]);
    n.advance(6 * SECOND);
    assert_eq!(hints(&mut n), [1, 1, 0]);
    n.advance(6 * SECOND);
    n.request(rename("ann", "Anne"));
    assert_eq!(hints(&mut n), [0; 3], "an app may repeat the name at each login");
    for (blocker, blocked, name) in [("bob", "ann", "Annie"), ("ann", "bob", "Nan")] {
        let n = &mut n.clone();
        n.request(BlockUsers { uid: blocker.into(), uids: vec![blocked.into()] });
        hints(n);
        n.request(rename("ann", name));
        assert_eq!(hints(n), [1, 0, 0], "{blocker} has blocked {blocked}");
    }
}

#[test]
fn rejected_message_to_another_channel_type_makes_no_user_known() {
    let mut n = Node::new(ShardConfig { directory: true, access: AccessRules::new(true), ..config(2) });
    n.log_in(0, 1, "ann");
    for chat in [("typo|desk", 3), ("typo", 10), ("typo", 11)] {
        let payload = r#"{"type":1,"content":"hi"}"#.into();
        n.call(SendRequest { check: true, payload, ..message("ann", chat) });
        assert_eq!(row_count(&n, table::MEMBERSHIP), 0, "{chat:?}");
    }
}
