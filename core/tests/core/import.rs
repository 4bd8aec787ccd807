//! Tests the import of messages from another server (http-api 21.6).

use crate::support::{Node, SECOND, START_WALL_MS, config};
use std::ops::RangeInclusive;
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::api::{ApiRequest, ApiResponse, ChannelLocator, FindMessages, Import, SetChannel};
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::error::Refusal;
use wukong_core::ids::{ChannelKey, FeedKind, Receiver, channel};
use wukong_core::store::Record;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{Actor, Flags, ReasonCode};

fn person_channel() -> ChannelKey {
    ChannelKey { id: channel::compose("ann", "bob"), kind: 1 }
}

/// Builds a record to import. The senders alternate, and all records have the same `client_msg_no`.
fn old_record(seq: u64) -> Record {
    let (from_uid, client_msg_no, payload) = (["ann", "bob"][seq as usize % 2].into(), "n".into(), "old".into());
    let (message_id, timestamp_ms) = (7_000 + seq as i64, START_WALL_MS / 2 + seq);
    Record { seq, message_id, timestamp_ms, from_uid, client_msg_no, payload, ..Record::default() }
}

fn import_request(seqs: RangeInclusive<u64>) -> ApiRequest {
    ApiRequest::Import(Import { channel: person_channel(), messages: seqs.map(old_record).collect() })
}

/// Returns the imported records, looked up by message id. Clears `epoch` and `extras`, so that the records can be
/// compared with the results of `old_record`.
fn stored_records(n: &mut Node) -> Vec<Record> {
    let locator = ChannelLocator::new(Actor::Backend, person_channel().id, 1);
    let find = ApiRequest::FindMessages(FindMessages {
        locator,
        seqs: vec![],
        ids: (7_000..8_000).collect(),
        client_msg_nos: vec![],
        from_uid: "".into(),
    });
    let ApiResponse::Messages(page) = n.call(find) else { panic!("expected a Messages response") };
    page.messages.into_iter().map(|r| Record { epoch: Default::default(), extras: None, ..r }).collect()
}

fn is_invalid(response: &ApiResponse) -> bool {
    matches!(response, ApiResponse::Refused(Refusal::Invalid(_)))
}

#[test]
fn import_preserves_records_and_channel_ban() {
    let mut n = Node::new(config(2));
    n.call(SetChannel { channel: person_channel(), flags: ChannelFlags { ban: true, ..ChannelFlags::default() } });
    assert_eq!(n.call(import_request(1..=500)), ApiResponse::Done);
    let mut n = n.crash_and_restart();
    assert_eq!(stored_records(&mut n), (1..=500).map(old_record).collect::<Vec<_>>());
    n.log_in(0, 1, "ann");
    n.send(1, "bob", "m", "new");
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::BAN);
}

#[test]
fn repeated_import_is_rejected_and_resend_matches_imported_message() {
    let mut n = Node::new(config(1));
    assert_eq!(n.call(import_request(1..=2)), ApiResponse::Done);
    n.hold_writes = true;
    // The first import is being written, and the second queues behind it.
    for seqs in [3..=4, 5..=6] {
        assert_eq!(n.call_on_shard(0, import_request(seqs)), None, "an import must not complete before it is durable");
    }
    // The seqs up to 6 repeat earlier imports, and 8 leaves a gap. Each import goes to a copy of the node, because the
    // messages that follow a rejected one wait until the earlier messages are durable.
    for seq in [1, 2, 3, 4, 5, 6, 8] {
        assert!(is_invalid(&n.clone().call(import_request(seq..=seq))), "seq {seq}");
    }
    n.release_writes();
    for seqs in [1..=2, 3..=4, 5..=6, 8..=9] {
        assert!(is_invalid(&n.call(import_request(seqs))));
    }
    assert_eq!(stored_records(&mut n), (1..=6).map(old_record).collect::<Vec<_>>());
    for mut n in [n.clone(), n.crash_and_restart()] {
        n.log_in(0, 1, "ann");
        n.send(1, "bob", "n", "old");
        assert_eq!(n.take_acks(1), [(ReasonCode::SUCCESS, 6, 7_006)]);
    }
}

#[test]
fn one_invalid_message_rejects_whole_import() {
    let mut n = Node::new(config(1));
    for invalid in [
        old_record(3),
        Record { timestamp_ms: START_WALL_MS + 60_000, ..old_record(2) },
        Record { message_id: i64::MAX, ..old_record(2) },
        Record { message_id: -1, ..old_record(2) },
        Record { flags: Flags::NO_PERSIST, ..old_record(2) },
        Record { payload: vec![0; limits::PAYLOAD_MAX + 1].into(), ..old_record(2) },
    ] {
        assert!(is_invalid(&n.call(Import { channel: person_channel(), messages: vec![old_record(1), invalid] })));
    }
    assert!(is_invalid(&n.call(import_request(1..=501))));
    assert_eq!(stored_records(&mut n), []);
}

#[test]
fn imported_messages_reach_only_search_feed_even_after_crash() {
    let (webhook, search) = (Receiver::WEBHOOK, Receiver::SEARCH);
    let feeds = [(webhook, FeedKind::Stored), (webhook, FeedKind::Offline), (search, FeedKind::Stored)];
    let hooks = HookConfig { feeds: feeds.map(|(to, kind)| FeedConfig::new(to, kind)).into(), ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, ..config(2) });
    n.log_in(0, 1, "ann");
    assert_eq!(n.call(import_request(1..=2)), ApiResponse::Done);
    assert_eq!(n.take_recvs(1), []);
    let mut restarted = n.clone().crash_and_restart();
    restarted.log_in(0, 1, "ann");
    for mut n in [n, restarted] {
        n.send(1, "bob", "m", "new");
        let mut delivered = Vec::new();
        for _ in 0..100 {
            while let Some((shard, id, call)) = n.hook_calls.pop_front() {
                let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
                for item in items {
                    let (HookItem::Stored { record, .. } | HookItem::Offline { record, .. }) = item else {
                        panic!("expected a Stored or Offline item")
                    };
                    delivered.push((call.to, record.seq));
                }
                n.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
            }
            n.advance(SECOND / 20);
        }
        delivered.sort_unstable();
        // Only the new message (seq 3) reaches the webhook, once for each of the webhook's two feeds.
        assert_eq!(delivered, [(webhook, 3), (webhook, 3), (search, 1), (search, 2), (search, 3)]);
    }
}
