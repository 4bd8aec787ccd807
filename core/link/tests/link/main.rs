//! Tests of the Raft links between nodes (cluster-and-raft 4.20, 4.21, 4.26). An item (one message on a link) must
//! arrive unchanged or not at all.

#![allow(clippy::disallowed_methods)]

mod blocks;
mod credit;
mod faults;
mod generators;
mod pair;
mod rules;
mod shard_msgs;

use pair::{A, B, Pair, fetch, heartbeat, links, process};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::BTreeSet;
use wukong_api::ids::{Incarnation, LinkClass, SlotId};
use wukong_link::Item;

fn class_number(item: &Item) -> usize {
    LinkClass::ALL.iter().position(|c| *c == item.class()).expect("`LinkClass::ALL` should list every class")
}

/// Splits items by Raft group and link class (control, data or bulk), and keeps the order within each resulting list.
fn by_group(items: &[Item]) -> Vec<(String, Vec<Item>)> {
    let mut groups: Vec<(String, Vec<Item>)> = Vec::new();
    for item in items {
        let group = match item {
            Item::Group { group, .. } => format!("{group:?} {}", class_number(item)),
            _ => format!("others {}", class_number(item)),
        };
        match groups.iter_mut().find(|(g, _)| *g == group) {
            Some((_, list)) => list.push(item.clone()),
            None => groups.push((group, vec![item.clone()])),
        }
    }
    groups.sort_by(|a, b| a.0.cmp(&b.0));
    groups
}

#[test]
fn every_kind_is_generated() {
    let mut runner = TestRunner::deterministic();
    let names: BTreeSet<&str> = (0..generators::MESSAGE_KINDS)
        .map(|kind| {
            generators::message(kind)
                .new_tree(&mut runner)
                .expect("the strategy should generate a message")
                .current()
                .name()
        })
        .collect();
    assert_eq!(names.len(), generators::MESSAGE_KINDS, "each number must generate a different kind: {names:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Encoding and decoding preserve every item, and the order of the items that have the same Raft group and class.
    #[test]
    fn items_round_trip_in_group_order(items in vec(generators::item(), 1..40), steps in vec(1..10_usize, 1..10)) {
        let mut pair = Pair::new();
        // A link drops resends on purpose, which `rules.rs` tests.
        let (mut items, mut keys) = (items, BTreeSet::new());
        items.retain(|item| item.resend_key().is_none_or(|key| keys.insert(key)));
        let (mut arrived, mut rest) = (Vec::new(), items.as_slice());
        for n in steps.iter().cycle() {
            let (now, later) = rest.split_at((*n).min(rest.len()));
            pair.send(now.iter().cloned());
            arrived.extend(pair.exchange().1);
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(by_group(&arrived), by_group(&items));
    }

    /// Corrupted, truncated and random frames are either decoded or rejected, and never cause a panic.
    #[test]
    fn malformed_frames_do_not_panic(
        items in vec(generators::item(), 0..5),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(),
        noise in vec(any::<u8>(), 0..200),
    ) {
        let mut pair = Pair::new();
        pair.send(items);
        pair.send((0..4).map(|slot| heartbeat(slot, 1, 1)));
        for (_, frame) in pair.frames_of_a() {
            let mut bytes = frame.to_vec();
            changes.iter().for_each(|(at, to)| { let at = at.index(bytes.len()); bytes[at] = *to });
            let mut b = pair.b.clone();
            let mut received = Vec::new();
            let _ = b.receive(A, Incarnation(1), &bytes.clone().into(), &mut received);
            bytes.truncate(cut.index(bytes.len()));
            let mut b = pair.b.clone();
            let _ = b.receive(A, Incarnation(1), &bytes.into(), &mut received);
            b.flush(pair.now, &mut Vec::new());
        }
        let mut received = Vec::new();
        // Prepend a valid frame header (format, class, shard), so that the decoder also parses the random bytes.
        let noise_with_header = [&[1, 0, 0][..], &noise].concat();
        let _ = pair.b.receive(A, Incarnation(1), &noise.into(), &mut received);
        let _ = pair.b.receive(A, Incarnation(1), &noise_with_header.into(), &mut received);
    }
}

/// Simulates 64 idle Raft groups (slots) for 10 s, at ten heartbeats per second. A leads the groups. B follows, and
/// responds to each heartbeat with a fetch (a request for log entries).
#[test]
fn idle_groups_use_little_bandwidth() {
    let mut pair = Pair::new();
    let step = |pair: &mut Pair, seq: u64| {
        pair.send((0..64).map(|slot| heartbeat(slot, seq, 40_000 + u64::from(slot))));
        let (_, heartbeats) = pair.exchange();
        assert_eq!(heartbeats, (0..64).map(|slot| heartbeat(slot, seq, 40_000 + u64::from(slot))).collect::<Vec<_>>());
        (0..64).for_each(|slot| pair.b.send(A, SlotId(slot), fetch(slot, seq)));
        let (fetches, _) = pair.exchange();
        assert_eq!(fetches, (0..64).map(|slot| fetch(slot, seq)).collect::<Vec<_>>());
    };
    (1..=10).for_each(|seq| step(&mut pair, 1_000 + seq));
    let before = (pair.a.counters().clone(), pair.b.counters().clone());
    (11..=110).for_each(|seq| step(&mut pair, 1_000 + seq));
    let (a, b) = (pair.a.counters(), pair.b.counters());
    let frames = a.frames_out - before.0.frames_out + b.frames_out - before.1.frames_out;
    let bytes = a.bytes_out - before.0.bytes_out + b.bytes_out - before.1.bytes_out;
    assert_eq!(frames, 200);
    assert_eq!(a.lists_offered + b.lists_offered, 2, "expected one list of heartbeats and one of fetches");
    assert_eq!((a.digests_missed, b.digests_missed), (0, 0));
    // The target is 5 KB/s for a link with heartbeats in both directions. This test has heartbeats in one direction
    // only, and allows 2 KB/s.
    assert!(bytes < 20_000, "{bytes} bytes in 10 s");
}

#[test]
fn each_peer_shard_gets_its_own_frame() {
    let mut a = links(A, 1);
    a.on_link_up(process(B, 1, 4));
    for slot in 0..8 {
        a.send(B, SlotId(slot), heartbeat(slot, 1, 1));
    }
    let frames = pair::frames(&mut a, wukong_api::time::Instant(0));
    let shards: Vec<u8> = frames
        .iter()
        .map(|(_, f)| wukong_proto::peer::frame_shard(f).expect("the frame should name a shard"))
        .collect();
    assert_eq!(shards, [0, 1, 2, 3], "expected one frame per remote shard");
}
