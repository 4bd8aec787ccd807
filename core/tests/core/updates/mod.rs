//! Tests edits and recalls on one node (semantics 6.10). Unless a test says otherwise, Alice sends to Bob.

mod delivery;
mod feed;
mod files;
mod moderation;
mod own_recalls;
mod reactions;
mod redaction;
mod streams;

use crate::erasure::delete;
use crate::events::{Producer, delta, event};
use crate::list_churn::call_during_loads;
use crate::support::{Node, config};
use bytes::Bytes;
use wukong_core::api::retention::Selection;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChannelLocator, ConversationSync, EventSync, FindMessages, LastMessage, MessageChange,
    MessageSync, SendRequest, UpdateMessage,
};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::CallId;
use wukong_core::store::keys::table;
use wukong_core::store::updates::RECALLED_PAYLOAD;
use wukong_core::store::{Family, Record};
use wukong_core::{Input, limits};
use wukong_proto::{Actor, Flags, Text};

/// Returns the chat of Alice and Bob as `uid` names it.
pub(crate) fn chat(uid: &str) -> ChannelLocator {
    let peer = if uid == "alice" { "bob" } else { "alice" };
    ChannelLocator::new(Actor::from_login_uid(uid), peer, 1)
}

pub(crate) fn recall(message_id: i64) -> UpdateMessage {
    UpdateMessage { locator: chat("alice"), message_id, change: MessageChange::Recall, author_rule: None }
}

/// Builds an edit whose `request_id` is the start of `text`.
pub(crate) fn edit(message_id: i64, expected_version: u64, text: &str) -> UpdateMessage {
    let (request_id, payload) = (format!("{text:.20}").into(), Bytes::copy_from_slice(text.as_bytes()));
    let change = MessageChange::Edit { expected_version, expected_content_epoch: 0, request_id, payload };
    UpdateMessage { change, ..recall(message_id) }
}

pub(crate) fn message(text: &str) -> SendRequest {
    SendRequest {
        from_uid: "alice".into(),
        channel_id: "bob".into(),
        channel_type: 1,
        client_msg_no: text.into(),
        payload: Bytes::copy_from_slice(text.as_bytes()),
        wait: true,
        ..SendRequest::default()
    }
}

/// Sends the messages "m1" to "m`count`", and returns their ids.
fn send(n: &mut Node, count: usize) -> Vec<i64> {
    (1..=count).map(|seq| n.request(message(&format!("m{seq}"))).message_id).collect()
}

/// Starts a call on a node with one shard, and leaves its response in `Node::responses`.
fn start(n: &mut Node, request: impl Into<ApiRequest>) {
    n.feed_and_run(0, Input::Call { call: CallId(1), request: request.into() });
}

fn refused(code: ErrorCode) -> ApiResponse {
    ApiResponse::Refused(code.into())
}

fn texts(records: &[Record]) -> Vec<&str> {
    let payloads = records.iter().map(|record| &record.payload[..]);
    payloads
        .map(|payload| if payload == RECALLED_PAYLOAD { "recalled" } else { str::from_utf8(payload).unwrap() })
        .collect()
}

fn history_query(start: u64, pull_up: bool) -> MessageSync {
    let ChannelLocator { actor, channel_id, channel_type } = chat("bob");
    MessageSync { channel_id, channel_type, start, pull_up, ..MessageSync::new(actor) }
}

fn row_count(n: &Node, table: u8) -> usize {
    n.disk.0.keys().filter(|(family, key)| *family == Family::Meta && key[2] == table).count()
}

#[test]
fn all_reads_return_current_content() {
    for page_rows in [1, 32] {
        let mut config = config(2);
        (config.page_sizes.log, config.page_sizes.find) = (page_rows, page_rows);
        let mut n = Node::new(config);
        let ids = send(&mut n, 5);
        for request in [edit(ids[1], 0, "a"), edit(ids[1], 1, "b"), recall(ids[2]), edit(ids[4], 0, "c")] {
            n.request(request);
        }
        // The channel is in memory, then recovered after a crash, and then evicted.
        for idle_secs in [0, 600, 0] {
            for query in [history_query(0, false), history_query(1, true)] {
                let messages = n.request(query).messages;
                assert_eq!(texts(&messages), ["m1", "b", "recalled", "m4", "c"]);
                assert_eq!(Vec::from_iter(messages.iter().map(Record::version)), [0, 2, 1, 0, 1]);
            }
            let (seqs, client_msg_nos, from_uid) = (vec![5, 1], vec!["m2".into()], Text::EMPTY);
            let find = FindMessages { locator: chat("bob"), seqs, ids: vec![ids[2]], client_msg_nos, from_uid };
            assert_eq!(texts(&n.request(find).messages), ["c", "m1", "recalled", "b"]);
            assert_eq!(texts(&n.request(LastMessage { locator: chat("bob") }).messages), ["c"]);
            let list = n.request(ConversationSync { uid: "bob".into(), msg_count: 3, ..ConversationSync::default() });
            assert_eq!((list[0].unread, texts(&list[0].recents)), (4, vec!["c", "m4", "recalled"]));
            n = n.crash_and_restart();
            n.idle_for_secs(idle_secs);
        }
        assert_eq!(n.request(message("m2")).message_id, ids[1], "a resend has the original payload");
    }
}

#[test]
fn retry_gets_first_result_and_rejected_request_changes_nothing() {
    let mut n = Node::new(config(2));
    let id = send(&mut n, 1)[0];
    let requests = [edit(id, 0, "a"), edit(id, 1, "b")];
    let results = requests.clone().map(|request| n.request(request));
    n.idle_for_secs(1);
    let rows_written = n.rows_written;
    assert_eq!(requests.map(|request| n.request(request)), results);
    assert_eq!(n.call(edit(id, 1, "c")), refused(ErrorCode::VersionConflict));
    assert_eq!(n.call(edit(id, 3, "c")), refused(ErrorCode::VersionConflict));
    assert_eq!(n.call(edit(id, 2, "a")), refused(ErrorCode::IdempotencyConflict));
    assert_eq!(n.call(edit(id + 1, 0, "c")), refused(ErrorCode::MessageNotFound));
    assert_eq!(n.rows_written, rows_written);
    assert_eq!(n.request(recall(id)), n.request(recall(id)));
    assert_eq!(n.call(edit(id, 3, "c")), refused(ErrorCode::MessageNotUpdatable));
    assert_eq!([n.counter("messages_edited"), n.counter("messages_recalled")], [2, 1]);
}

#[test]
fn one_of_two_concurrent_edits_succeeds_after_it_is_durable() {
    let mut n = Node::new(config(1));
    let id = send(&mut n, 1)[0];
    n.hold_writes = true;
    ["a", "b"].into_iter().for_each(|text| start(&mut n, edit(id, 0, text)));
    assert_eq!(n.responses, []);
    n.release_writes();
    assert!(matches!(n.responses[0], ApiResponse::Updated(_)), "{:?}", n.responses);
    assert_eq!(n.responses[1], refused(ErrorCode::VersionConflict));
    assert_eq!(n.history("bob", "alice"), [(1, "a".into())]);
}

#[test]
fn read_in_flight_does_not_return_content_that_was_recalled_or_replaced_before_deletion() {
    for (completed_loads, deletes) in (0..3).flat_map(|count| [(count, false), (count, true)]) {
        let mut n = Node::new(config(1));
        let ids = send(&mut n, 2);
        n.request(edit(ids[0], 0, "a"));
        // An early load misses the recall. A late load misses the edit, which the deletion has removed.
        (n.hold_loads, n.evaluate_loads_early) = (true, !deletes);
        start(&mut n, history_query(0, false));
        for _ in 0..completed_loads {
            n.complete_next_load();
            n.run_until_idle();
        }
        let held = std::mem::take(&mut n.loads);
        assert_eq!((held.len(), n.responses.len()), (1, 0));
        n.hold_loads = false;
        if deletes {
            delete(&mut n, Selection::Range { from: 1, to: 1 }, false);
        } else {
            n.request(recall(ids[0]));
        }
        n.loads = held;
        n.run_until_idle();
        let Some(ApiResponse::Messages(page)) = n.responses.pop() else { panic!("the read must complete") };
        assert_eq!(texts(&page.messages), ["recalled", "m2"][usize::from(deletes)..]);
        assert_eq!(row_count(&n, table::MESSAGE_UPDATE), usize::from(!deletes));
    }
}

#[test]
fn enlarged_messages_are_paged_within_size_limit() {
    let mut n = Node::new(config(1));
    let (ids, large) = (send(&mut n, 25), "x".repeat(limits::PAYLOAD_MAX));
    let cursor = feed::read(&mut n, None).next;
    ids.iter().for_each(|id| _ = n.request(edit(*id, 0, &large)));
    let bounds = |records: &[Record]| (records[0].seq, records[records.len() - 1].seq);
    let (newest, oldest) = (n.request(history_query(0, false)), n.request(history_query(1, true)));
    assert_eq!([newest, oldest].map(|page| (bounds(&page.messages), page.more)), [((3, 25), true), ((1, 23), true)]);
    let first = feed::read(&mut n, Some(cursor));
    let second = feed::read(&mut n, Some(first.next));
    assert_eq!([first, second].map(|page| (bounds(&page.updates), page.more)), [((1, 23), true), ((24, 25), false)]);
}

#[test]
fn stream_cannot_be_edited_and_loses_its_text_when_recalled() {
    let mut n = Node::new(config(2));
    n.start_stream();
    n.append_event(event("stream.snapshot", "1", r#"{"kind":"text","text":"secret"}"#)).unwrap();
    n.append_event(delta("2", "more")).unwrap();
    let locator = chat("bot");
    let id = n.request(LastMessage { locator: locator.clone() }).messages[0].message_id;
    let request = UpdateMessage { locator: locator.clone(), ..edit(id, 0, "a") };
    assert_eq!((n.call(request), row_count(&n, table::EVENTS)), (refused(ErrorCode::MessageNotUpdatable), 1));
    n.request(UpdateMessage { locator, ..recall(id) });
    assert_eq!(n.append_event(delta("3", "late")), Err(Refusal::MessageGone));
    let page = n.request(MessageSync { actor: Actor::from_login_uid("bot"), ..history_query(0, false) });
    assert_eq!((texts(&page.messages), page.events.len()), (vec!["recalled"], 0));
    assert_eq!((n.sync_lanes(EventSync::new(Actor::Backend)).0, row_count(&n, table::EVENTS)), (vec![], 0));
}

#[test]
fn recalls_neither_starve_a_read_nor_leave_content_in_it() {
    for evaluate_loads_early in [false, true] {
        let mut config = config(1);
        config.page_sizes.log = 4;
        let mut n = Node::new(config);
        let ids = send(&mut n, 20);
        (n.hold_loads, n.evaluate_loads_early) = (true, evaluate_loads_early);
        start(&mut n, history_query(1, true));
        let mut recalled = 0;
        while n.responses.is_empty() {
            call_during_loads(&mut n, recall(*ids.get(recalled).expect("the read must end")));
            recalled += 1;
            while n.complete_next_load() {}
            n.run_until_idle();
        }
        let Some(ApiResponse::Messages(page)) = n.responses.pop() else { panic!("the read has failed") };
        let is_recalled = Vec::from_iter(page.messages.iter().map(Record::is_recalled));
        assert_eq!(is_recalled, Vec::from_iter((0..20).map(|index| index < recalled)));
    }
}

#[test]
fn commands_and_expired_messages_cannot_be_changed() {
    let mut n = Node::new(config(1));
    let id = n.request(SendRequest { flags: Flags::SYNC_ONCE, ..message("command") }).message_id;
    let channel_id = wukong_core::ids::channel::command_id(&wukong_core::ids::channel::compose("alice", "bob"));
    let request = UpdateMessage { locator: ChannelLocator { channel_id, ..chat("alice") }, ..recall(id) };
    assert_eq!(n.call(request), refused(ErrorCode::MessageNotUpdatable));
    let id = n.request(SendRequest { expire: 1, ..message("brief") }).message_id;
    n.idle_for_secs(2);
    assert_eq!(n.call(edit(id, 0, "a")), refused(ErrorCode::MessageNotFound));
}

#[test]
fn large_edits_do_not_accumulate_in_slot_log() {
    let mut config = config(1);
    config.slot_log_suffix = 50;
    let mut n = Node::new(config);
    let (id, large) = (send(&mut n, 1)[0], "x".repeat(250_000));
    for version in 0..20 {
        n.request(edit(id, version, &format!("{version}{large}")));
    }
    n.idle_for_secs(5);
    let retained = n.disk.0.iter().filter(|((family, _), row)| *family == Family::Raft && row.len() > large.len());
    assert_eq!(retained.count(), 2);
    let mut n = n.crash_and_restart();
    assert_eq!(n.request(history_query(0, false)).messages[0].version(), 20);
}
