//! Tests reactions in a group of Alice, Bob and Carol.

use super::*;
use wukong_core::api::retention::{Deletion, DeletionStage, EraseRows, RowSubject, ScanRetention};
use wukong_core::api::{ChangeCursor, ChangeList, ListChange, React, ReactionPage, ReadReactions, ReadUpdates};
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::RetentionRule;
use wukong_core::tables::reactions::{EMOJIS_MAX, REACTING_USERS_MAX};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode, encode_event};

const USERS: [&str; 3] = ["alice", "bob", "carol"];

fn key() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

fn group(uid: &str) -> ChannelLocator {
    ChannelLocator::new(Actor::from_login_uid(uid), "g", 2)
}

fn to_group(text: &str) -> SendRequest {
    SendRequest { channel_id: "g".into(), channel_type: 2, ..message(text) }
}

fn add(n: &mut Node, list: ListKind, uid: &str) {
    n.request(ChangeList { channel: key(), list, change: ListChange::Add(vec![uid.into()]) });
}

/// Returns a node whose sweeps need several steps, and the ids of three messages.
fn setup() -> (Node, [i64; 3]) {
    let mut config = config(1);
    config.page_sizes.delete = 2;
    let mut n = Node::new(config);
    USERS.into_iter().for_each(|uid| add(&mut n, ListKind::Members, uid));
    let ids = ["m1", "m2", "m3"].map(|text| n.request(to_group(text)).message_id);
    (n, ids)
}

fn react(uid: &str, message_id: i64, emoji: &str) -> React {
    React { locator: group(uid), message_id, emoji: emoji.into(), floor: 0, as_backend: false }
}

fn query(uid: &str, cursor: Option<ChangeCursor>) -> ReadUpdates {
    ReadUpdates { locator: group(uid), cursor, limit: 0, floor: 0 }
}

fn feed(n: &mut Node, query: ReadUpdates) -> ReactionPage {
    n.request(ReadReactions { query })
}

/// Reads the whole feed in pages of two entries.
fn changes(n: &mut Node, uid: &str, floor: u64) -> Vec<String> {
    let (mut page, mut all) = (feed(n, query(uid, None)), Vec::new());
    while page.more {
        page = feed(n, ReadUpdates { limit: 2, floor, ..query(uid, Some(page.next)) });
        all.extend(page.changes.iter().map(|c| format!("{} {}={}", c.seq, c.uid, c.reaction.emoji)));
    }
    all
}

/// Describes the reactions in Bob's history.
fn totals(n: &mut Node) -> Vec<String> {
    let page = n.request(MessageSync { channel_id: "g".into(), channel_type: 2, ..history_query(0, false) });
    Vec::from_iter(page.reactions.iter().map(|(seq, summary)| {
        let counts = Vec::from_iter(summary.counts.iter().map(|(emoji, count)| format!("{emoji}{count}")));
        format!("{seq} {} own={}", counts.concat(), summary.own)
    }))
}

fn run_until(n: &mut Node, selection: Selection, stage: &DeletionStage) {
    let mut deletion = Deletion::new(key(), selection);
    while deletion.progress.stage != *stage {
        assert!(!deletion.is_done());
        deletion = n.request(deletion);
    }
}

fn stored(n: &Node) -> [usize; 3] {
    [table::REACTION, table::LOG_CHANGE, table::REACTION_COUNTS].map(|table| row_count(n, table))
}

#[test]
fn each_user_has_one_durable_reaction() {
    let (mut n, [id, ..]) = setup();
    assert_eq!(totals(&mut n), [""; 0]);
    let updates = n.request(query("bob", None)).next;
    for (uid, emoji) in [("bob", "a"), ("carol", "c"), ("alice", "b"), ("bob", "b"), ("carol", ""), ("alice", "b")] {
        n.request(react(uid, id, emoji));
    }
    for _ in 0..2 {
        assert_eq!(totals(&mut n), ["1 b2 own=b"]);
        assert_eq!(changes(&mut n, "bob", 0), ["1 alice=b", "1 bob=b", "1 carol="]);
        assert_eq!(n.request(query("bob", None)).next, updates, "the update feed is separate");
        n = n.crash_and_restart();
    }
}

#[test]
fn reactions_are_hidden_with_their_message() {
    let (mut n, [first, recalled, deleted]) = setup();
    let private = n.request(SendRequest { subscribers: vec!["bob".into()], ..to_group("private") }).message_id;
    let expired = n.request(SendRequest { expire: 2, ..to_group("brief") }).message_id;
    [first, recalled, deleted, private, expired].into_iter().for_each(|id| n.request(react("bob", id, "a")));
    n.request(UpdateMessage { locator: group("alice"), ..recall(recalled) });
    run_until(&mut n, Selection::Range { from: 3, to: 3 }, &DeletionStage::Sweep);
    n.idle_for_secs(3);
    assert_eq!(totals(&mut n), ["1 a1 own=a", "4 a1 own=a"]);
    assert_eq!(changes(&mut n, "carol", 0), ["1 bob=a"]);
    assert_eq!(changes(&mut n, "bob", 1), ["4 bob=a"]);
    for id in [first, recalled, deleted, private, expired] {
        assert_eq!(n.call(React { floor: 1, ..react("carol", id, "a") }), refused(ErrorCode::MessageNotFound));
    }
    assert_eq!(n.call(react("eve", first, "a")), refused(ErrorCode::ChannelNotAccessible));
    assert_eq!(n.call(ReadReactions { query: query("eve", None) }), refused(ErrorCode::ChannelNotAccessible));
}

#[test]
fn muted_member_cannot_react() {
    let (mut n, [id, ..]) = setup();
    add(&mut n, ListKind::Denied, "bob");
    assert_eq!(n.call(react("bob", id, "a")), ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)));
}

#[test]
fn reaction_of_muted_member_can_be_cleared() {
    let (mut n, [id, ..]) = setup();
    n.request(react("carol", id, "a"));
    add(&mut n, ListKind::Denied, "carol");
    n.request(react("carol", id, ""));
    assert_eq!(changes(&mut n, "bob", 0), ["1 carol="]);
}

#[test]
fn users_and_emojis_of_a_message_are_limited() {
    let (mut n, [id, ..]) = setup();
    for user in 0..REACTING_USERS_MAX as usize {
        let uid = format!("u{user}");
        add(&mut n, ListKind::Members, &uid);
        n.request(react(&uid, id, &(user % EMOJIS_MAX).to_string()));
    }
    for request in [react("bob", id, "0"), react("u0", id, "new")] {
        assert_eq!(n.call(request), refused(ErrorCode::TooManyReactions));
    }
    assert!(matches!(n.call(react("u0", id, &"x".repeat(33))), ApiResponse::Refused(Refusal::Invalid(_))));
    n.request(react("u0", id, "1"));
}

#[test]
fn deletion_sweeps_reactions_even_if_it_is_abandoned() {
    let (mut n, ids) = setup();
    for id in ids {
        USERS.into_iter().for_each(|uid| n.request(react(uid, id, "a")));
    }
    run_until(&mut n, Selection::Range { from: 1, to: 1 }, &DeletionStage::Done);
    assert_eq!(stored(&n), [6, 6, 2]);
    run_until(&mut n, Selection::Range { from: 3, to: 3 }, &DeletionStage::Sweep);
    let mut n = n.crash_and_restart();
    let scan = ScanRetention { slot: slot_of("g", n.config.slots), defaults: Vec::new(), after: None };
    assert_eq!(n.request(scan.clone()).channels, [key()]);
    run_until(&mut n, Selection::Rule(RetentionRule::default()), &DeletionStage::Done);
    assert_eq!(stored(&n), [3, 3, 1]);
    assert_eq!(totals(&mut n), ["2 a3 own=a"]);
    assert!(n.request(scan).channels.is_empty());
}

#[test]
fn erasure_corrects_counts_and_resets_cursors() {
    let (mut n, ids) = setup();
    for (uid, id) in [("bob", ids[0]), ("carol", ids[0]), ("carol", ids[1])] {
        n.request(react(uid, id, "a"));
    }
    let cursor = Some(feed(&mut n, query("bob", None)).latest);
    assert!(!feed(&mut n, query("bob", cursor)).reset_required);
    let (slot, subject) = (slot_of("g", n.config.slots), RowSubject::User("carol".into()));
    let scan = EraseRows { slot, table: table::REACTION, subject: subject.clone(), after: None, dry_run: true };
    assert_ne!(n.request(scan).counts, [0; 4], "the report must show the reactions");
    let mut erase = EraseRows { slot, table: table::REACTION, subject, after: None, dry_run: false };
    while let Some(next) = n.request(erase.clone()).next {
        erase.after = Some(next);
    }
    assert_eq!(stored(&n), [1, 1, 1]);
    assert_eq!(totals(&mut n), ["1 a1 own=a"]);
    assert!(feed(&mut n, query("bob", cursor)).reset_required);
    assert_eq!(changes(&mut n, "bob", 0), ["1 bob=a"]);
}

#[test]
fn hints_are_combined_and_respect_audiences() {
    let (mut n, ids) = setup();
    let private = n.request(SendRequest { subscribers: vec!["carol".into()], ..to_group("private") }).message_id;
    n.log_in(0, 2, "bob");
    let mut opt_in = bytes::BytesMut::new();
    encode_event(&HintTopic::Reactions.enable_event(true), &mut opt_in).unwrap();
    n.send_bytes(2, &opt_in);
    [ids[0], ids[2], ids[1], private].into_iter().for_each(|id| n.request(react("carol", id, "a")));
    for message_seq in [1, 3] {
        let parse = |frame| if let Frame::Event(event) = frame { Some(Hint::parse(&event)?.2) } else { None };
        let hints = Vec::from_iter(n.take_frames(2).into_iter().filter_map(parse));
        assert_eq!(hints, [Hint::ReactionsChanged { message_seq }]);
        n.idle_for_secs(3);
    }
}

#[test]
fn reaction_with_unknown_outcome_is_not_forwarded_again() {
    let request = ApiRequest::from(react("bob", 1, "a"));
    assert_eq!(request.properties().retry_policy, wukong_core::api::RetryPolicy::Never);
}

#[test]
fn only_the_backend_clears_the_reaction_of_a_former_member() {
    let (mut n, [id, ..]) = setup();
    n.request(react("carol", id, "a"));
    n.request(ChangeList { channel: key(), list: ListKind::Members, change: ListChange::Remove(vec!["carol".into()]) });
    assert_eq!(n.call(react("carol", id, "")), refused(ErrorCode::ChannelNotAccessible));
    n.request(React { as_backend: true, ..react("carol", id, "") });
    assert_eq!(changes(&mut n, "bob", 0), ["1 carol="]);
}
