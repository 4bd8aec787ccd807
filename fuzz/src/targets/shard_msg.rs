//! Fuzzes the encoding of shard messages between nodes. A sender encodes messages into a *batch*, and sends the batch
//! over a link in one or more *frames*. The input is used both as a frame and as a batch.
//!
//! If the input decodes as a batch, its messages are sent over a link in small fragments and must arrive unchanged.
//! Large responses and urgent messages have their own queues, so the order is checked within each queue.

use bytes::Bytes;
use wukong_core::ids::{Incarnation, NodeId, PeerProcess, ShardAddr, ShardId, StoreId};
use wukong_core::link::shard_msg::{Clocks, ShardLinks, decode};
use wukong_core::link::{Output, WIRE_VERSION};
use wukong_core::time::Instant;

const NOW: Instant = Instant(1_000);

fn addr(node: u16) -> ShardAddr {
    ShardAddr::new(NodeId(node), Incarnation(1), ShardId(0))
}

/// Returns the links of a shard on node `local`, with an open link to node `remote`. Frames carry at most 50 bytes of
/// messages, so that most batches are split into fragments.
fn links(local: u16, remote: u16) -> ShardLinks {
    let mut links = ShardLinks::new(addr(local), 1, 50);
    let (node, incarnation) = (NodeId(remote), Incarnation(1));
    links.on_link_up(PeerProcess {
        node,
        store: StoreId(1),
        incarnation,
        shards: 1,
        shard_period: 0,
        wire_version: WIRE_VERSION,
        link: 1,
    });
    links
}

fn receive_frame(frame: Vec<u8>) {
    let mut links = links(2, 1);
    if let Some(received) = links.receive(NOW, NodeId(1), &Bytes::from(frame)) {
        let _ = decode(&received.batch, received.clocks);
    }
    links.flush(NOW, &mut Vec::new());
}

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    receive_frame(input.to_vec());
    let Ok(mut msgs) = decode(input, Clocks { sent_at: Instant(7), received_at: NOW }) else { return };
    let (mut sender, mut receiver, mut out, mut delivered) = (links(1, 2), links(2, 1), Vec::new(), Vec::new());
    msgs.iter().for_each(|msg| sender.send(addr(2), msg.clone()));
    sender.flush(NOW, &mut out);
    for output in out {
        let Output::Frame { frame, .. } = output else { panic!("unexpected link reset") };
        // Prefix the input with the start of a real frame, so that the result can pass the receiver's address checks.
        receive_frame([&frame[..input.len() % frame.len()], input].concat());
        if let Some(received) = receiver.receive(NOW, NodeId(1), &frame) {
            delivered.extend(decode(&received.batch, received.clocks).expect("the batch was encoded by the sender"));
        }
    }
    for list in [&mut delivered, &mut msgs] {
        // The sort is stable.
        list.sort_by_cached_key(|msg| (sender.class_of(msg), msg.is_urgent()));
    }
    assert_eq!(format!("{delivered:?}"), format!("{msgs:?}"));
}
