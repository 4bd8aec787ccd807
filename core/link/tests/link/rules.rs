//! Example-based tests of Raft links. Each test checks one rule.
//!
//! Node A sends items (Raft messages) to node B, batched into frames. Each item has a *class*: data (log entries), bulk
//! (snapshot chunks) or control (everything else). Each class has its own queue and its own flow control *window*.
//! *Credit* is the unused part of the window.
//!
//! An *incarnation* counts the starts of a node, so it identifies one process. A new *session* begins whenever a link
//! is reopened.
//!
//! A link compresses heartbeats and *fetches* (requests for log entries), and calls each of them a *row*. The sender
//! *offers* (sends in full) a *row list* once, and later refers to that list by its *digest* (a hash). See
//! `core/link/src/pack.rs`.

use super::pair::{
    A, B, CLUSTER, MS, Pair, chunk, envelope, fetch, frames, group_item, heartbeat, links, process, replica,
};
use bytes::{BufMut, Bytes, BytesMut};
use wukong_api::ids::{ChannelKey, Epoch, Incarnation, LinkClass, Position, ShardId, ShardMap, SlotId, StoreId};
use wukong_api::limits;
use wukong_api::raft::config::Replica;
use wukong_api::raft::message::{Body, Entry, Item as LogItem, Message};
use wukong_api::time::Instant;
use wukong_link::limits::{LINK_DATA_QUEUE_MAX, LINK_DATA_WINDOW, LINK_ITEM_MAX, LINK_STALL_TIMEOUT};
use wukong_link::{FrameError, Group, Item, Links, Output};
use wukong_proto::Text;
use wukong_proto::peer::{self, Frame, decode_frame, encode_frame};

const SLOT: SlotId = SlotId(0);
const PROBE: Message = Message::Probe { config_version: 0 };

fn data_item(slot: u16, index: u64, bytes: usize) -> Item {
    let entry = Entry { index, epoch: Epoch(3), body: Body::Data(Bytes::from(vec![1; bytes])) };
    let (prev, items) = (Position { epoch: Epoch(3), index }, vec![LogItem::Entry(entry)]);
    group_item(A, slot, Message::Items { prev, items, hw: 0, distributed: 0, leader_last_index: index, fetch_seq: 1 })
}

fn resets(links: &mut Links, now: Instant) -> Vec<Output> {
    let mut out = Vec::new();
    links.flush(now, &mut out);
    out.into_iter().filter(|o| matches!(o, Output::Reset { .. })).collect()
}

fn reset_of(node: wukong_api::ids::NodeId) -> Vec<Output> {
    vec![Output::Reset { node, incarnation: Incarnation(1) }]
}

#[test]
fn items_map_to_expected_link_class() {
    let key = ChannelKey { id: Text::from("g"), kind: 2 };
    let no_entries = Message::Items {
        prev: Position::default(),
        items: vec![],
        hw: 1,
        distributed: 1,
        leader_last_index: 1,
        fetch_seq: 1,
    };
    for (item, class) in [
        (data_item(1, 1, 10), LinkClass::Data),
        (group_item(A, 1, no_entries), LinkClass::Control),
        (chunk(1, 1, 10), LinkClass::Bulk),
        (fetch(1, 1), LinkClass::Control),
        (heartbeat(1, 1, 1), LinkClass::Control),
        (
            Item::Group { group: Group::Channel { channel: key, generation: 1 }, envelope: envelope(A, PROBE) },
            LinkClass::Control,
        ),
    ] {
        assert_eq!(item.class(), class, "{item:?}");
    }
}

#[test]
fn items_without_link_are_dropped_and_counted() {
    let mut a = links(A, 1);
    a.send(B, SLOT, heartbeat(1, 1, 1));
    a.on_link_up(process(B, 1, 1));
    a.send(B, SLOT, heartbeat(1, 2, 1));
    a.on_link_down(B, Incarnation(9));
    assert!(a.process(B).is_some(), "closing another incarnation's link must not affect this link");
    a.on_link_down(B, Incarnation(1));
    a.send(B, SLOT, heartbeat(1, 3, 1));
    assert!(frames(&mut a, Instant(0)).is_empty());
    assert_eq!((a.counters().dropped_not_up, a.counters().dropped_reset), (2, 1));
}

/// Only wire version 1 exists so far, so the test simulates an older peer with version 0.
#[test]
fn link_drops_items_newer_than_its_wire_version() {
    let mut a = links(A, 1);
    a.on_link_up(wukong_api::ids::PeerProcess { wire_version: 0, ..process(B, 1, 1) });
    a.send(B, SLOT, heartbeat(1, 1, 1));
    assert!(frames(&mut a, Instant(0)).is_empty());
    assert_eq!(a.counters().dropped_version, 1);
}

#[test]
fn items_from_other_processes_are_not_sent() {
    let mut pair = Pair::new();
    pair.send([fetch(1, 1)]);
    let mut older = envelope(A, PROBE);
    older.from_incarnation = Incarnation(0);
    pair.send([Item::Group { group: Group::Slot(SLOT), envelope: older }]);
    assert!(pair.frames_of_a().is_empty());
    assert_eq!(pair.a.counters().dropped_foreign, 2);
}

/// A message may be addressed to a store (data directory) that the target node no longer has. The node's current store
/// must not receive it, neither as an item nor as a row of a pack.
#[test]
fn items_for_previous_store_of_node_are_not_sent() {
    let mut pair = Pair::new();
    for message in [Message::Heartbeat { seq: 1, hw: 1 }, PROBE] {
        let mut envelope = envelope(A, message);
        envelope.to = Replica { node: B, store: StoreId(99) };
        pair.send([Item::Group { group: Group::Slot(SLOT), envelope }]);
    }
    assert!(pair.frames_of_a().is_empty());
    assert_eq!(pair.a.counters().dropped_foreign, 2);
}

#[test]
fn misaddressed_and_stale_frames_are_dropped_and_counted() {
    let mut pair = Pair::new();
    pair.send([heartbeat(1, 1, 1)]);
    let frame = pair.frames_of_a().remove(0).1;
    let mut received = Vec::new();

    let mut other_cluster = Links::new(replica(B), Incarnation(1), CLUSTER + 1, ShardMap::modulo(1), ShardId(0));
    other_cluster.on_link_up(process(A, 1, 1));
    other_cluster
        .receive(A, Incarnation(1), &frame, &mut received)
        .expect("the frame should be dropped without an error");
    let mut restarted = links(B, 2);
    restarted.on_link_up(process(A, 1, 1));
    restarted.receive(A, Incarnation(1), &frame, &mut received).expect("the frame should be dropped without an error");
    let mut knows_newer_peer = links(B, 1);
    knows_newer_peer.on_link_up(process(A, 2, 1));
    knows_newer_peer
        .receive(A, Incarnation(1), &frame, &mut received)
        .expect("the frame should be dropped without an error");
    knows_newer_peer.on_link_up(process(A, 1, 1));
    knows_newer_peer
        .receive(A, Incarnation(1), &frame, &mut received)
        .expect("the frame should be dropped without an error");
    let mut unlinked = links(B, 1);
    unlinked.receive(A, Incarnation(1), &frame, &mut received).expect("the frame should be dropped without an error");
    let mut other_shard = Links::new(replica(B), Incarnation(1), CLUSTER, ShardMap::modulo(2), ShardId(1));
    other_shard.on_link_up(process(A, 1, 1));
    other_shard
        .receive(A, Incarnation(1), &frame, &mut received)
        .expect("the frame should be dropped without an error");

    assert_eq!(received, []);
    assert_eq!(other_cluster.counters().frames_other_cluster, 1);
    assert_eq!(restarted.counters().frames_misrouted, 1);
    assert_eq!(knows_newer_peer.counters().frames_old_sender, 2, "frames of an older incarnation must be dropped");
    assert_eq!(unlinked.counters().frames_not_up, 1);
    assert_eq!(other_shard.counters().frames_misrouted, 1);
    assert_eq!(pair.deliver_to_b(&frame), [heartbeat(1, 1, 1)]);
    assert_eq!(pair.deliver_to_b(&frame), []);
    assert_eq!(pair.b.counters().frames_stale, 1);
}

/// A node whose disk was wiped has a new store id, and its incarnations start at 1 again.
#[test]
fn new_store_may_restart_incarnation_at_one() {
    let mut a = links(A, 1);
    a.on_link_up(process(B, 7, 1));
    let wiped = wukong_api::ids::PeerProcess { store: StoreId(3), ..process(B, 1, 1) };
    a.on_link_up(wiped);
    assert_eq!(a.process(B), Some(&wiped));
}

#[test]
fn unknown_kinds_are_refused_and_unknown_fields_are_skipped() {
    let mut pair = Pair::new();
    pair.send([heartbeat(1, 1, 1), data_item(1, 1, 10)]);
    let frame = pair.frames_of_a().remove(0).1;
    let mut longer = BytesMut::from(&frame[..]);
    // Append protobuf field 1000, with a value of three bytes.
    longer.put_slice(&[0xC2, 0x3E, 3, 1, 2, 3]);
    assert_eq!(pair.deliver_to_b(&longer.freeze()), [heartbeat(1, 1, 1)], "the unknown field 1000 must be skipped");

    let mut decoded = decode_frame(&frame).expect("a generated frame should decode");
    decoded.head.seq += 1;
    decoded.items.push(peer::Item { kind: None });
    let mut received = vec![heartbeat(9, 9, 9)];
    let refused = pair.b.receive(A, Incarnation(1), &encode_frame(&decoded), &mut received);
    assert_eq!((refused, received), (Err(FrameError::Version), vec![heartbeat(9, 9, 9)]));
    assert_eq!(resets(&mut pair.b, Instant(0)), reset_of(A), "an unknown kind must reset the link");
    assert!(pair.b.process(A).is_none());
}

#[test]
fn frame_with_unknown_format_is_refused() {
    let mut pair = Pair::new();
    let mut received = Vec::new();
    for (bytes, error) in [
        (vec![], FrameError::Malformed),
        (vec![1, 0], FrameError::Malformed),
        (vec![0, 0, 0, 1], FrameError::Version),
        (vec![1, 0, 0, 0xFF], FrameError::Malformed),
        (vec![1; peer::FRAME_MAX + 1], FrameError::TooLarge),
    ] {
        assert_eq!(pair.b.receive(A, Incarnation(1), &bytes.into(), &mut received), Err(error));
    }
    let frame_with_unknown_class =
        encode_frame(&Frame { class: 3, ..decode_frame(&sample_frame()).expect("a generated frame should decode") });
    pair.b.on_link_up(process(A, 1, 1));
    assert_eq!(pair.b.receive(A, Incarnation(1), &frame_with_unknown_class, &mut received), Err(FrameError::Version));
}

fn sample_frame() -> Bytes {
    let mut pair = Pair::new();
    pair.send([heartbeat(1, 1, 1)]);
    pair.frames_of_a().remove(0).1
}

#[test]
fn packed_heartbeats_keep_order_within_group() {
    let mut pair = Pair::new();
    let items = [
        group_item(A, 1, PROBE),
        heartbeat(1, 1, 1),
        group_item(A, 1, Message::VoteResp { granted: true }),
        heartbeat(1, 2, 1),
        heartbeat(1, 3, 1),
        group_item(A, 1, Message::ReadReq { ctx: 4 }),
        heartbeat(1, 4, 1),
    ];
    pair.send(items.clone());
    assert_eq!(pair.frames_of_a().len(), 1, "one step must produce one frame");
    pair.send(items.clone());
    assert_eq!(pair.exchange().1, items);
}

/// While the bulk or data class waits for credit, the classes with higher priority can still send.
#[test]
fn link_classes_do_not_block_each_other() {
    let mut pair = Pair::new();
    (0..4).for_each(|id| pair.send([chunk(1, id, limits::PAYLOAD_MAX)]));
    let first = pair.frames_of_a();
    assert_eq!(first.iter().map(|(c, _)| *c).collect::<Vec<_>>(), [LinkClass::Bulk]);
    for i in 0..14 {
        pair.send([data_item(1, i, limits::PAYLOAD_MAX)]);
    }
    pair.send([heartbeat(1, 1, 1)]);
    let classes: Vec<LinkClass> = pair.frames_of_a().iter().map(|(c, _)| *c).collect();
    assert_eq!(classes, [LinkClass::Control, LinkClass::Data], "only bulk should wait for credit");
    let classes: Vec<LinkClass> = pair.frames_of_a().iter().map(|(c, _)| *c).collect();
    assert_eq!(classes, [LinkClass::Data], "the rest of the data window should follow in its own frame");
    pair.send([heartbeat(1, 2, 1), data_item(1, 20, 10)]);
    let classes: Vec<LinkClass> = pair.frames_of_a().iter().map(|(c, _)| *c).collect();
    assert_eq!(classes, [LinkClass::Control], "data should now wait for credit too");
}

#[test]
fn oversized_item_is_dropped() {
    let mut pair = Pair::new();
    pair.send([chunk(1, 1, LINK_ITEM_MAX), chunk(1, 2, 10)]);
    assert_eq!(pair.exchange().1, [chunk(1, 2, 10)]);
    assert_eq!(pair.a.counters().dropped_too_large, 1);
}

#[test]
fn full_data_queue_drops_oldest_items() {
    let mut pair = Pair::new();
    let count = 100;
    (0..count).for_each(|i| pair.send([data_item(1, i, 1_000_000)]));
    let (_, arrived) = pair.exchange();
    let dropped = pair.a.counters().dropped_full;
    assert_eq!(dropped, count - 16, "the 16 MiB queue should hold 16 items");
    assert_eq!(arrived, (dropped..count).map(|i| data_item(1, i, 1_000_000)).collect::<Vec<_>>());
}

#[test]
fn stalled_peer_is_reported_full_until_queue_drains() {
    let mut pair = Pair::new();
    let item_bytes = limits::PAYLOAD_MAX;
    let window = LINK_DATA_WINDOW / item_bytes;
    (0..window as u64).for_each(|i| pair.send([data_item(1, i, item_bytes)]));
    while !pair.frames_of_a().is_empty() {}
    let poll_backpressure = |links: &mut Links| (links.full_peers().to_vec(), links.take_drained());
    assert_eq!(poll_backpressure(&mut pair.a), (vec![], true), "one window of data should be sent immediately");
    let mut sent = 0;
    while pair.a.full_peers().is_empty() {
        pair.send([data_item(2, sent, item_bytes)]);
        sent += 1;
        assert!(
            sent as usize * item_bytes < LINK_DATA_QUEUE_MAX,
            "the peer must be reported full before the queue overflows"
        );
    }
    assert_eq!(poll_backpressure(&mut pair.a), (vec![B], false));
    assert_eq!(
        (frames(&mut pair.a, Instant(0)), pair.a.full_peers()),
        (vec![], &[B][..]),
        "no frame may be sent without credit"
    );
    pair.a.on_link_down(B, Incarnation(1));
    assert_eq!(frames(&mut pair.a, Instant(0)), []);
    assert_eq!(poll_backpressure(&mut pair.a), (vec![], true), "closing the link must drain the peer");
    assert_eq!(poll_backpressure(&mut pair.a), (vec![], false), "a drain must be reported only once");
    pair.a.on_link_up(process(B, 1, 1));
    (0..8).for_each(|i| pair.send([data_item(1, i, item_bytes)]));
    assert_eq!(pair.a.full_peers(), [B]);
    pair.exchange();
    assert_eq!(poll_backpressure(&mut pair.a), (vec![], true), "delivering all items must drain the peer");
    assert_eq!(pair.a.counters().dropped_full, 0);
}

#[test]
fn full_control_queue_resets_link() {
    let mut pair = Pair::new();
    for ctx in 0..1_000_000 {
        pair.send([group_item(A, 1, Message::ReadReq { ctx })]);
        if pair.a.process(B).is_none() {
            break;
        }
    }
    assert_eq!(resets(&mut pair.a, Instant(0)), reset_of(B));
    assert!(pair.a.counters().dropped_reset > 1000);
    assert_eq!((frames(&mut pair.a, Instant(0)), pair.a.counters().resets), (vec![], 1));
    pair.a.on_link_up(process(B, 1, 1));
    pair.send([heartbeat(1, 1, 1)]);
    assert_eq!(pair.exchange().1, [heartbeat(1, 1, 1)], "a new link must work after the reset");
}

#[test]
fn link_is_reset_after_credit_stall_timeout() {
    let mut pair = Pair::new();
    (0..12).for_each(|i| pair.send([data_item(1, i, limits::PAYLOAD_MAX)]));
    pair.frames_of_a();
    pair.frames_of_a();
    let stall = LINK_STALL_TIMEOUT.as_nanos() as u64;
    assert_eq!(pair.a.deadline(), Instant(stall));
    pair.now = Instant(stall - MS);
    assert_eq!(pair.frames_of_a(), []);
    assert_eq!(resets(&mut pair.a, Instant(stall)), reset_of(B));
    assert_eq!(pair.a.deadline(), Instant::NEVER);
}

#[test]
fn credit_from_previous_session_is_ignored() {
    let mut pair = Pair::new();
    let fill = |pair: &mut Pair| {
        (0..14).for_each(|i| pair.send([data_item(1, i, limits::PAYLOAD_MAX)]));
        [pair.frames_of_a(), pair.frames_of_a()].concat()
    };
    for (_, frame) in fill(&mut pair) {
        pair.deliver_to_b(&frame);
    }
    let credit = pair.frames_of_b().remove(0).1;
    pair.a.on_link_up(process(B, 1, 1));
    let second = fill(&mut pair);
    pair.deliver_to_a(&credit);
    assert_eq!(pair.frames_of_a(), [], "the window of the new session must still be full");
    for (_, frame) in second {
        pair.deliver_to_b(&frame);
    }
    let credit = pair.frames_of_b().remove(0).1;
    pair.deliver_to_a(&credit);
    assert_eq!(pair.frames_of_a().len(), 1);
}

/// If a digest refers to a row list that the peer does not have, the peer drops the rows and reports the miss. The
/// sender then offers a new list.
#[test]
fn list_is_resent_after_digest_miss() {
    let mut pair = Pair::new();
    let round = |seq| (0..10).map(|slot| heartbeat(slot, seq, 1)).collect::<Vec<_>>();
    let mut without_list = pair.b.clone();
    pair.send(round(1));
    pair.exchange();
    // Any frame from B acknowledges the list.
    pair.b.send(A, SLOT, fetch(1, 1));
    pair.exchange();
    // `without_list` is a copy of B from before the list arrived, and is about to replace B. Advance its frame numbers
    // beyond B's, so that A does not drop its frames as stale.
    for _ in 0..5 {
        without_list.send(A, SLOT, fetch(1, 1));
        frames(&mut without_list, pair.now);
    }
    pair.b = without_list;
    pair.send(round(2));
    let frame = pair.frames_of_a().remove(0).1;
    assert!(frame.len() < 120, "expected a digest instead of ten heartbeats, got {} bytes", frame.len());
    assert_eq!(pair.deliver_to_b(&frame), []);
    assert_eq!(pair.b.counters().digests_missed, 1);
    let (_, nothing) = pair.exchange();
    assert_eq!(nothing, []);
    pair.send(round(3));
    assert_eq!(pair.exchange().1, round(3));
    assert_eq!(pair.a.counters().lists_offered, 2);
}

/// Four of the 64 Raft groups are busy, so their rows change in every heartbeat. In addition, even and odd groups send
/// their heartbeats in alternate steps. This traffic costs extra bytes, but the sender must offer a new row list only
/// rarely.
#[test]
fn few_busy_groups_rarely_trigger_new_list() {
    let mut pair = Pair::new();
    let mut seqs = [100_u64; 64];
    for step in 0..200_u64 {
        let due = (0..64).filter(|slot| u64::from(*slot) % 2 == step % 2);
        let items: Vec<Item> = due
            .map(|slot: u16| {
                let s = usize::from(slot);
                seqs[s] += if slot < 4 { 3 } else { 1 };
                heartbeat(slot, seqs[s], if slot < 4 { step } else { 7 })
            })
            .collect();
        pair.send(items.clone());
        pair.b.send(A, SLOT, group_item(B, 1, Message::VoteResp { granted: true }));
        let mut arrived = pair.exchange().1;
        arrived.sort_by_key(|item| match item {
            Item::Group { group, .. } => Some(group.clone()),
            _ => None,
        });
        assert_eq!(arrived, items, "step {step}");
    }
    let offered = pair.a.counters().lists_offered;
    assert!((2..=12).contains(&offered), "{offered} lists in 200 steps");
}

/// Regression test: on a slow link, a follower that was catching up got the same entries several times.
#[test]
fn resend_is_dropped_until_first_copy_is_acknowledged() {
    for item in [data_item(1, 1, 10), chunk(1, 1, 10)] {
        let mut pair = Pair::new();
        pair.send([item.clone(), item.clone()]);
        let in_transit = pair.frames_of_a();
        pair.send([item.clone()]);
        assert_eq!((pair.frames_of_a().len(), pair.a.counters().dropped_resends), (0, 2));
        assert_eq!(pair.deliver_to_b(&in_transit[0].1), std::slice::from_ref(&item));
        // Any frame from B acknowledges the item. B's group may have ignored the item, so a resend must now pass.
        pair.b.send(A, SLOT, super::pair::fetch(1, 1));
        pair.exchange();
        pair.send([item.clone()]);
        assert_eq!(pair.exchange().1, [item]);
    }
}

/// Regression test: the link dropped a resend that also carried newer entries. The leader then waited for a timeout
/// before it sent those entries again.
#[test]
fn resend_is_dropped_only_if_earlier_copy_covers_it() {
    let items_up_to = |last: u64| {
        let entry = |index| LogItem::Entry(Entry { index, epoch: Epoch(3), body: Body::Data(Bytes::from("text")) });
        let (prev, items) = (Position::default(), (1..=last).map(entry).collect());
        group_item(A, 1, Message::Items { prev, items, hw: 0, distributed: 0, leader_last_index: last, fetch_seq: 1 })
    };
    let mut pair = Pair::new();
    pair.send([2, 1, 3, 3, 2].map(items_up_to));
    assert_eq!(pair.exchange().1, [2, 3].map(items_up_to));
}

#[test]
fn resend_passes_after_lost_frame_times_out() {
    let mut pair = Pair::new();
    let mut resend_after = |delay| {
        pair.now = pair.now + delay;
        pair.send([data_item(1, 1, 10)]);
        pair.frames_of_a().len()
    };
    let half = LINK_STALL_TIMEOUT / 2;
    assert_eq!([half; 5].map(&mut resend_after), [1, 0, 0, 0, 1]);
}
