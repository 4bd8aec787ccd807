//! Fuzzes the decoder of frames between nodes, and the `Links` state machine that receives them.
//!
//! The input is one frame. It is passed to the decoder and to the `Links` of node 2, which has an open link from
//! node 1. `Links` rejects most random headers before it looks at the contents. To test the contents too, a frame that
//! decodes gets a valid header and is passed to `Links` two more times, with the sequence numbers 1 and 2.

use bytes::Bytes;
use wukong_core::ids::{Incarnation, NodeId, PeerProcess, ShardId, ShardMap, StoreId};
use wukong_core::link::{Links, WIRE_VERSION};
use wukong_core::raft::config::Replica;
use wukong_core::time::Instant;
use wukong_proto::peer::{Frame, decode_frame, encode_frame, frame_class, frame_shard};

const PEER: NodeId = NodeId(1);

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    let mut links = links();
    receive_frame(&mut links, &bytes);
    let Ok(frame) = decode_frame(&bytes) else { return };
    assert_eq!((frame_class(&bytes), frame_shard(&bytes)), (Some(frame.class), Some(frame.shard)));
    // A decoded frame must survive a round trip.
    let encoded = encode_frame(&frame);
    assert_eq!(decode_frame(&encoded).as_ref(), Ok(&frame));

    for seq in 1..3 {
        receive_frame(&mut links, &encode_frame(&with_valid_header(frame.clone(), seq)));
    }
}

fn links() -> Links {
    let local = Replica { node: NodeId(2), store: StoreId(2) };
    let mut links = Links::new(local, Incarnation(1), 0, ShardMap::modulo(1), ShardId(0));
    let peer = PeerProcess {
        node: PEER,
        store: StoreId(1),
        incarnation: Incarnation(1),
        shards: 1,
        shard_period: 0,
        wire_version: WIRE_VERSION,
        link: 1,
    };
    links.on_link_up(peer);
    links
}

fn with_valid_header(mut frame: Frame, seq: u64) -> Frame {
    let head = &mut frame.head;
    (head.cluster_high, head.cluster_low, head.from, head.to) = (0, 0, 1, 2);
    (head.from_incarnation, head.to_incarnation, head.from_shard) = (1, 1, 0);
    (head.session, head.peer_session, head.seq) = (1, 1, seq);
    (frame.class, frame.shard) = (frame.class % 3, 0);
    frame
}

fn receive_frame(links: &mut Links, frame: &Bytes) {
    let (mut items, before) = (Vec::new(), links.counters().clone());
    let result = links.receive(PEER, Incarnation(1), frame, &mut items);
    assert!(result.is_ok() || items.is_empty());
    let after = links.counters();
    assert_eq!(after.frames_in, before.frames_in + 1);
    assert_eq!(after.messages_in, before.messages_in + items.len() as u64);
    let mut out = Vec::new();
    links.flush(Instant(0), &mut out);
    assert!(out.len() <= 1, "expected at most one frame or reset");
}
