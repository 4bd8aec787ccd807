//! Messages of another server (http-api 21.6).

use crate::support::{Node, SECOND, WALL, config};
use std::ops::RangeInclusive;
use wukong_core::api::hooks::{Asked, HookAnswer, Item};
use wukong_core::api::{ApiAnswer, ApiRequest, Place};
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::error::Refusal;
use wukong_core::ids::{ChannelKey, FeedKind, Receiver, channel};
use wukong_core::store::Record;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{Flags, ReasonCode};

fn chat() -> ChannelKey {
    ChannelKey { id: channel::compose("ann", "bob"), kind: 1 }
}

/// Senders take turns, and each uses one number again and again.
fn old(seq: u64) -> Record {
    let (from_uid, client_msg_no, payload) = (["ann", "bob"][seq as usize % 2].into(), "n".into(), "old".into());
    let (message_id, timestamp_ms) = (7_000 + seq as i64, WALL / 2 + seq);
    Record { seq, message_id, timestamp_ms, from_uid, client_msg_no, payload, ..Record::default() }
}

fn import(seqs: RangeInclusive<u64>) -> ApiRequest {
    ApiRequest::Import { channel: chat(), messages: seqs.map(old).collect() }
}

/// As they are found by their ids.
fn stored(n: &mut Node) -> Vec<Record> {
    let at = Place { channel_id: chat().id, channel_type: 1, ..Place::default() };
    let find = ApiRequest::FindMessages { at, seqs: vec![], ids: (7_000..8_000).collect(), client_msg_nos: vec![] };
    let ApiAnswer::Messages(page) = n.call(find) else { panic!("no messages") };
    page.messages.into_iter().map(|r| Record { epoch: Default::default(), extras: None, ..r }).collect()
}

fn is_invalid(answer: &ApiAnswer) -> bool {
    matches!(answer, ApiAnswer::Refused(Refusal::Invalid(_)))
}

#[test]
fn they_stay_what_they_were_and_a_ban_holds_meanwhile() {
    let mut n = Node::new(config(2));
    n.call(ApiRequest::SetChannel { channel: chat(), flags: ChannelFlags { ban: true, ..ChannelFlags::default() } });
    assert_eq!(n.call(import(1..=500)), ApiAnswer::Done);
    let mut n = n.crash();
    assert_eq!(stored(&mut n), (1..=500).map(old).collect::<Vec<_>>());
    n.connected(0, 1, "ann");
    n.send(1, "bob", "m", "new");
    assert_eq!(n.acks(1)[0].0, ReasonCode::BAN);
}

#[test]
fn a_repeated_call_stores_nothing_twice_and_a_resend_finds_its_old_message() {
    let mut n = Node::new(config(1));
    assert_eq!(n.call(import(1..=2)), ApiAnswer::Done);
    n.hold = true;
    // The first is being written, and the second waits for that.
    for seqs in [3..=4, 5..=6] {
        assert_eq!(n.call_at(0, import(seqs)), None, "nothing is promised before it is on disk");
    }
    for seqs in [1..=2, 3..=4, 5..=6, 8..=9] {
        assert!(is_invalid(&n.call(import(seqs))));
    }
    n.release();
    assert_eq!(stored(&mut n), (1..=6).map(old).collect::<Vec<_>>());
    for mut n in [n.clone(), n.crash()] {
        n.connected(0, 1, "ann");
        n.send(1, "bob", "n", "old");
        assert_eq!(n.acks(1), [(ReasonCode::SUCCESS, 6, 7_006)]);
    }
}

#[test]
fn one_bad_message_refuses_the_whole_call() {
    let mut n = Node::new(config(1));
    for bad in [
        old(3),
        Record { timestamp_ms: WALL + 60_000, ..old(2) },
        Record { message_id: i64::MAX, ..old(2) },
        Record { message_id: -1, ..old(2) },
        Record { flags: Flags::NO_PERSIST, ..old(2) },
        Record { payload: vec![0; limits::PAYLOAD_MAX + 1].into(), ..old(2) },
    ] {
        assert!(is_invalid(&n.call(ApiRequest::Import { channel: chat(), messages: vec![old(1), bad] })));
    }
    assert!(is_invalid(&n.call(import(1..=501))));
    assert_eq!(stored(&mut n), []);
}

#[test]
fn only_search_hears_of_them_also_after_a_crash() {
    let (hook, search) = (Receiver::WEBHOOK, Receiver::SEARCH);
    let feeds = [(hook, FeedKind::Stored), (hook, FeedKind::Offline), (search, FeedKind::Stored)];
    let hooks = HookConfig { feeds: feeds.map(|(to, kind)| FeedConfig::new(to, kind)).into(), ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, ..config(2) });
    n.connected(0, 1, "ann");
    assert_eq!(n.call(import(1..=2)), ApiAnswer::Done);
    assert_eq!(n.recvs(1), []);
    let mut after = n.clone().crash();
    after.connected(0, 1, "ann");
    for mut n in [n, after] {
        n.send(1, "bob", "m", "new");
        let mut told = Vec::new();
        for _ in 0..100 {
            while let Some((shard, id, call)) = n.hook_calls.pop_front() {
                let Asked::Tell { items, .. } = call.what else { panic!("nobody is asked") };
                for item in items {
                    let (Item::Stored { record, .. } | Item::Offline { record, .. }) = item else {
                        panic!("no message")
                    };
                    told.push((call.to, record.seq));
                }
                n.input(shard, Input::HookAnswered { id, answer: HookAnswer::Accepted });
            }
            n.pass(SECOND / 20);
        }
        told.sort_unstable();
        assert_eq!(told, [(hook, 3), (hook, 3), (search, 1), (search, 2), (search, 3)]);
    }
}
