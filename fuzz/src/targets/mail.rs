//! Mail between nodes: arbitrary bytes as a bundle, and as a frame of class Mail.
//!
//! What decodes is sent over a link in small parts, and has to arrive as it left.

use bytes::Bytes;
use wukong_core::ids::{Incarnation, NodeId, PeerProcess, ShardAddr, ShardId, StoreId};
use wukong_core::link::mail::{Clocks, MailLinks, decode};
use wukong_core::link::{Output, WIRE};
use wukong_core::time::Instant;

const NOW: Instant = Instant(1_000);

fn addr(node: u16) -> ShardAddr {
    ShardAddr::new(NodeId(node), Incarnation(1), ShardId(0))
}

fn links(me: u16, other: u16) -> MailLinks {
    let mut links = MailLinks::new(addr(me), 1, 50);
    let (node, incarnation) = (NodeId(other), Incarnation(1));
    links.up(PeerProcess { node, store: StoreId(1), incarnation, shards: 1, wire: WIRE, link: 1 });
    links
}

fn feed(frame: Vec<u8>) {
    let mut links = links(2, 1);
    if let Some(arrived) = links.receive(NOW, NodeId(1), &Bytes::from(frame)) {
        let _ = decode(&arrived.bundle, arrived.clocks);
    }
    links.flush(NOW, &mut Vec::new());
}

/// Checks one input, and panics on a violation.
pub fn run(input: &[u8]) {
    feed(input.to_vec());
    let Ok(mails) = decode(input, Clocks { writer: Instant(7), reader: NOW }) else { return };
    let (mut one, mut two, mut out, mut got) = (links(1, 2), links(2, 1), Vec::new(), Vec::new());
    mails.iter().for_each(|mail| one.send(addr(2), mail.clone()));
    one.flush(NOW, &mut out);
    for output in out {
        let Output::Frame { frame, .. } = output else { panic!("a reset") };
        // The beginning of a real frame, so that the addresses are right.
        feed([&frame[..input.len() % frame.len()], input].concat());
        if let Some(arrived) = two.receive(NOW, NodeId(1), &frame) {
            got.extend(decode(&arrived.bundle, arrived.clocks).expect("written here"));
        }
    }
    assert_eq!(format!("{got:?}"), format!("{mails:?}"));
}
