//! Tests edits, recalls and pins across nodes (semantics 6.10, http-api 4.17).

use super::Cluster;
use super::leases::{call_all, slot_leader};
use crate::pins::pin;
use crate::support::SECOND;
use crate::updates::{chat, edit, recall};
use wukong_core::api::{AuthorRule, ReadPins, ReadUpdates, RequestSpec, ResponseData, UpdateMessage};
use wukong_core::ids::SlotId;
use wukong_core::limits;
use wukong_core::store::redaction::REDACTED_PAYLOAD;
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Frame, encode_event};

/// Starts three nodes with one slot. Returns the cluster, the slot's leader and a follower.
fn start() -> (Cluster, usize, usize) {
    let mut c = Cluster::new(3, 1);
    c.advance(7 * SECOND);
    let leader = slot_leader(&c, SlotId(0)).expect("the slot must have a leader");
    c.log_in(leader, 1, "alice");
    (c, leader, (leader + 1) % 3)
}

fn request<R: RequestSpec>(c: &mut Cluster, node: usize, request: R) -> R::Response {
    let response = call_all(c, node, vec![request.into()]).remove(0);
    R::Response::from_response(response.clone()).unwrap_or_else(|| panic!("unexpected response: {response:?}"))
}

#[test]
fn edit_cursor_and_retry_survive_leader_crash() {
    let (mut c, leader, follower) = start();
    let (_, _, id) = c.send_acked(leader, 1, "bob", "old");
    let feed = |cursor| ReadUpdates { locator: chat("bob"), cursor, limit: 0, floor: 0 };
    let cursor = request(&mut c, follower, feed(None)).next;
    let update = UpdateMessage { author_rule: Some(AuthorRule { window_ms: 60_000 }), ..edit(id, 0, "new") };
    let result = request(&mut c, follower, update.clone());
    c.crash(leader);
    c.advance(10 * SECOND);
    for node in (0..3).filter(|node| *node != leader) {
        assert_eq!(request(&mut c, node, update.clone()), result);
        let updates = request(&mut c, node, feed(Some(cursor))).updates;
        assert_eq!((&updates[0].payload[..], updates[0].revision()), (&b"new"[..], Some(result.revision)));
    }
}

#[test]
fn pin_is_hinted_on_another_node_and_survives_leader_crash() {
    let (mut c, leader, follower) = start();
    let (_, _, id) = c.send_acked(leader, 1, "bob", "pinned");
    c.log_in(follower, 2, "bob");
    let mut opt_in = bytes::BytesMut::new();
    encode_event(&HintTopic::Pins.enable_event(true), &mut opt_in).unwrap();
    c.node(follower).send_bytes(2, &opt_in);
    request(&mut c, follower, pin(chat("alice"), id));
    c.advance(SECOND);
    let parse = |frame| if let Frame::Event(event) = frame { Some(Hint::parse(&event)?.2) } else { None };
    let hints = Vec::from_iter(c.node(follower).take_frames(2).into_iter().filter_map(parse));
    assert_eq!(hints, [Hint::PinsChanged { message_seq: 1 }]);
    let read = ReadPins { locator: chat("bob"), floor: 0 };
    let pins = request(&mut c, follower, read.clone());
    assert_eq!(pins.len(), 1);
    c.crash(leader);
    c.advance(10 * SECOND);
    for node in (0..3).filter(|node| *node != leader) {
        assert_eq!(request(&mut c, node, read.clone()), pins);
        request(&mut c, node, pin(chat("alice"), id));
    }
    assert_eq!(request(&mut c, follower, read), pins, "a retry keeps the time of the pin");
}

#[test]
fn other_node_does_not_resend_recalled_message() {
    let (mut c, leader, follower) = start();
    c.log_in(follower, 2, "bob");
    let [(_, _, id), _] = ["recalled", "kept"].map(|msg_no| c.send_acked(leader, 1, "bob", msg_no));
    c.advance(SECOND);
    assert_eq!(c.node(follower).take_recvs(2), [(1, false), (2, false)]);
    request(&mut c, leader, recall(id));
    c.advance((limits::RECV_RETRY_INTERVAL.as_secs() + 1) * SECOND);
    assert_eq!(c.node(follower).take_recvs(2), [(2, true)]);
}

#[test]
fn replica_that_was_down_redacts_its_rows_and_accepts_redacted_ones() {
    let mut c = Cluster::with_config(3, 1, |config| {
        (config.prune_delay, config.slot_log_suffix, config.slot_log_max) =
            (Some(core::time::Duration::from_secs(1)), 2, 2);
    });
    c.advance(7 * SECOND);
    let leader = slot_leader(&c, SlotId(0)).expect("the slot must have a leader");
    let follower = (leader + 1) % 3;
    c.log_in(leader, 1, "alice");
    let (_, _, stored) = c.send_acked(leader, 1, "bob", "stored");
    c.crash(follower);
    let (_, _, missed) = c.send_acked(leader, 1, "bob", "missed");
    for version in 0..5 {
        for id in [stored, missed] {
            request(&mut c, leader, edit(id, version, &format!("edit {version}")));
        }
    }
    c.advance(20 * SECOND);
    c.start(follower);
    c.advance(40 * SECOND);
    for node in 0..3 {
        let payloads = Vec::from_iter(c.log_rows(node).into_iter().map(|(.., payload)| payload.into_bytes()));
        assert_eq!(payloads, [REDACTED_PAYLOAD; 2], "node {node}");
    }
    c.log_in(follower, 2, "alice");
    c.crash(leader);
    c.advance(10 * SECOND);
    assert_eq!(c.send_acked(follower, 2, "bob", "missed").2, missed, "a resend must be recognized");
}
