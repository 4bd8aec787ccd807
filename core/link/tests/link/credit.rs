//! Tests of the credit-based flow control of Raft links (cluster-and-raft 4.21).
//!
//! Node A sends items (Raft messages) to node B, batched into frames. Each item has a *class*: data (log entries), bulk
//! (snapshot chunks) or control (everything else). Each class has a *window*, which limits its unacknowledged bytes.
//! *Credit* is the unused part of the window. B returns credit by acknowledging bytes.

use super::pair::{A, B, Pair, chunk, group_item, replica};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::VecDeque;
use wukong_api::ids::{Epoch, LinkClass, Position, SlotId};
use wukong_api::raft::message::{Body, Entry, Item as LogItem, Message};
use wukong_link::Item;
use wukong_link::limits::{
    LINK_BULK_WINDOW, LINK_CONTROL_WINDOW, LINK_DATA_WINDOW, LINK_FRAME_BYTES, LINK_ITEM_MAX, LINK_PACK_BYTES,
};

#[derive(Clone, Debug)]
enum Action {
    /// Node A sends an item of the given class. A data or bulk item has a body of the given size in bytes.
    Send(LinkClass, usize),
    /// The given number of in-flight frames of the given class arrive at B, oldest first.
    Arrive(LinkClass, usize),
    /// B's frames, which return credit, arrive at A.
    Credit,
}

fn class() -> impl Strategy<Value = LinkClass> {
    prop_oneof![2 => Just(LinkClass::Data), 1 => Just(LinkClass::Bulk), 1 => Just(LinkClass::Control)]
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let size = prop_oneof![0..2_000_usize, 300_000..1_400_000_usize];
    let action = prop_oneof![
        6 => (class(), size).prop_map(|(class, size)| Action::Send(class, size)),
        2 => (class(), 1..4_usize).prop_map(|(class, n)| Action::Arrive(class, n)),
        1 => Just(Action::Credit),
    ];
    vec(action, 1..80)
}

fn item(class: LinkClass, number: u64, size: usize) -> Item {
    match class {
        LinkClass::Control => group_item(A, 1, Message::ReadReq { ctx: number }),
        LinkClass::Bulk => chunk(1, number, size),
        LinkClass::ShardMsg | LinkClass::LargeResponse => unreachable!("shard messages do not use Raft links"),
        LinkClass::Data => {
            let body = Body::Data(Bytes::from(vec![3; size]));
            let items = vec![LogItem::Entry(Entry { index: number, epoch: Epoch(1), body })];
            let prev = Position { epoch: Epoch(1), index: number };
            group_item(A, 1, Message::Items { prev, items, hw: 0, distributed: 0, leader_last_index: 0, fetch_seq: 0 })
        }
    }
}

fn window(class: LinkClass) -> usize {
    match class {
        LinkClass::Control => LINK_CONTROL_WINDOW,
        LinkClass::Data => LINK_DATA_WINDOW,
        LinkClass::Bulk => LINK_BULK_WINDOW,
        LinkClass::ShardMsg | LinkClass::LargeResponse => unreachable!("shard messages do not use Raft links"),
    }
}

/// The frames in flight from A to B, and the items sent and received so far. Each array is indexed by class.
struct Wire {
    pair: Pair,
    queues: [VecDeque<Bytes>; 3],
    sent: [Vec<Item>; 3],
    arrived: [Vec<Item>; 3],
}

impl Wire {
    fn flush(&mut self) {
        for (class, frame) in self.pair.frames_of_a() {
            assert!(frame.len() <= LINK_FRAME_BYTES + LINK_ITEM_MAX + LINK_PACK_BYTES);
            self.queues[class as usize].push_back(frame);
        }
        for class in LinkClass::RAFT {
            let bytes: usize = self.queues[class as usize].iter().map(Bytes::len).sum();
            assert!(bytes <= window(class), "{class:?}: {bytes} bytes in flight exceed the window");
        }
    }

    fn arrive(&mut self, class: LinkClass, n: usize) {
        for _ in 0..n {
            let Some(frame) = self.queues[class as usize].pop_front() else { return };
            let items = self.pair.deliver_to_b(&frame);
            self.arrived[class as usize].extend(items);
        }
    }

    fn credit(&mut self) {
        for (class, frame) in self.pair.frames_of_b() {
            assert_eq!(class, LinkClass::Control, "credit must be returned in control frames");
            self.pair.deliver_to_a(&frame);
        }
        self.flush();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_iters: 200, ..ProptestConfig::default() })]

    /// The bytes in flight never exceed the window, and all items arrive once all frames are delivered.
    #[test]
    fn windows_are_respected_and_all_items_arrive(actions in actions()) {
        let mut wire = Wire {
            pair: Pair::new(),
            queues: Default::default(),
            sent: Default::default(),
            arrived: Default::default(),
        };
        for (number, action) in (0..).zip(actions) {
            match action {
                Action::Send(class, size) => {
                    let item = item(class, number, size);
                    wire.sent[class as usize].push(item.clone());
                    wire.pair.send([item]);
                    // A full queue drops items, which would make the final check fail. Skip such a case; `rules.rs`
                    // tests full queues.
                    if wire.pair.a.counters().dropped_full > 0 {
                        return Ok(());
                    }
                }
                Action::Arrive(class, n) => wire.arrive(class, n),
                Action::Credit => wire.credit(),
            }
            wire.flush();
        }
        for _ in 0..100 {
            LinkClass::RAFT.into_iter().for_each(|class| wire.arrive(class, usize::MAX));
            wire.credit();
        }
        prop_assert_eq!(&wire.arrived, &wire.sent);
        prop_assert_eq!(wire.pair.a.counters().resets, 0);
    }
}

/// A frame that only returns credit does not consume credit itself. Otherwise a link would deadlock when both sides run
/// out of credit in the control class.
#[test]
fn credit_updates_need_no_credit() {
    let mut pair = Pair::new();
    let large_control_item = |slot: u16, from| {
        let successors = vec![replica(A); 255];
        group_item(from, slot, Message::EndEpoch { successors })
    };
    let (mut waits, mut in_flight) = (0, Vec::new());
    while waits < 2 {
        (0..200).for_each(|slot| pair.a.send(B, SlotId(0), large_control_item(slot, A)));
        (0..200).for_each(|slot| pair.b.send(A, SlotId(0), large_control_item(slot, B)));
        let (from_a, from_b) = (pair.frames_of_a(), pair.frames_of_b());
        waits = pair.a.counters().credit_waits + pair.b.counters().credit_waits;
        // Keep the frames of both sides in flight until both have run out of credit.
        in_flight.extend(from_a.into_iter().map(|(_, frame)| (true, frame)));
        in_flight.extend(from_b.into_iter().map(|(_, frame)| (false, frame)));
    }
    let sent = pair.a.counters().items_out;
    for (from_a, frame) in in_flight {
        if from_a { drop(pair.deliver_to_b(&frame)) } else { drop(pair.deliver_to_a(&frame)) }
    }
    pair.exchange();
    assert!(pair.a.counters().items_out > sent, "queued items must be sent after credit returns");
    assert_eq!(pair.a.counters().items_out, pair.b.counters().items_in);
}
