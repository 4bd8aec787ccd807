//! Tests that a deleted message reaches neither hook receivers nor clients from another node than the one that deleted
//! it (semantics 6.9.4), and that an erasure misses no row.

use super::Cluster;
use super::intact_copies::corrupt_value;
use super::leases::{call_all, slot_leader};
use crate::support::SECOND;
use wukong_core::api::hooks::HookResult;
use wukong_core::api::retention::{Deletion, EraseRows, RowSubject, Selection};
use wukong_core::api::{ApiResponse, EventRequest, SendRequest};
use wukong_core::config::FeedConfig;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, FeedKind, Receiver, SlotId};
use wukong_core::store::{Family, keys};
use wukong_core::{Input, limits};
use wukong_proto::Setting;

/// Starts three nodes with one slot, and returns the cluster and the slot's leader.
fn start(feeds: Vec<FeedConfig>) -> (Cluster, usize) {
    let mut c = Cluster::with_config(3, 1, |config| config.hooks.feeds = feeds);
    c.advance(7 * SECOND);
    let leader = slot_leader(&c, SlotId(0)).expect("the slot must have a leader");
    (c, leader)
}

fn delete_first_message(c: &mut Cluster, node: usize) {
    let chat = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    let mut deletion = Deletion::new(chat, Selection::Range { from: 1, to: 1 });
    while !deletion.is_done() {
        let Some(ApiResponse::Deletion(next)) = call_all(c, node, vec![deletion.into()]).pop() else { panic!() };
        deletion = *next;
    }
    assert_eq!(deletion.count, 1);
}

#[test]
fn stalled_former_leader_does_not_send_deleted_message_to_hook_receiver() {
    let (mut c, old) = start(vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored)]);
    c.log_in(old, 1, "alice");
    c.send_acked(old, 1, "bob", "secret");
    c.advance(SECOND);
    let (shard, id, _) = c.node(old).hook_calls.pop_front().expect("the leader must call the receiver");
    c.node(old).feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Unavailable("down".into()) });
    // The leader stalls while it holds the message for a retry.
    c.freeze(old);
    let mut stalled = c.nodes[old].take().expect("the node must be running");
    c.advance(10 * SECOND);
    let new = slot_leader(&c, SlotId(0)).expect("the other nodes must elect a leader");
    delete_first_message(&mut c, new);
    stalled.advance(11 * SECOND);
    assert_eq!(stalled.hook_calls.len(), 0);
}

#[test]
fn other_node_does_not_resend_deleted_message() {
    let (mut c, leader) = start(Vec::new());
    let other = (leader + 1) % 3;
    c.log_in(leader, 1, "alice");
    c.log_in(other, 2, "bob");
    ["deleted", "kept"].into_iter().for_each(|msg_no| _ = c.send_acked(leader, 1, "bob", msg_no));
    c.advance(SECOND);
    assert_eq!(c.node(other).take_recvs(2), [(1, false), (2, false)]);
    delete_first_message(&mut c, leader);
    c.advance((limits::RECV_RETRY_INTERVAL.as_secs() + 1) * SECOND);
    assert_eq!(c.node(other).take_recvs(2), [(2, true)]);
}

/// Delivers two messages to Bob, who acknowledges neither. Returns the cluster, the leader of the chat and Bob's node.
fn deliver_from_other_node() -> (Cluster, usize, usize) {
    let mut c = super::leases::three_node_cluster(4, 1);
    let leader_of = |c: &Cluster, key: &str| slot_leader(c, wukong_core::ids::slot_of(key, 4)).unwrap();
    let leader = leader_of(&c, &compose("alice", "bob"));
    // Bob's connection survives the partition, because its node stays linked to the leader of his slot.
    let bobs_leader = leader_of(&c, "bob");
    assert_ne!(bobs_leader, leader);
    c.log_in(leader, 1, "alice");
    c.log_in(bobs_leader, 2, "bob");
    ["deleted", "kept"].into_iter().for_each(|msg_no| _ = c.send_acked(leader, 1, "bob", msg_no));
    c.advance(SECOND);
    assert_eq!(c.node(bobs_leader).take_recvs(2), [(1, false), (2, false)]);
    (c, leader, bobs_leader)
}

#[test]
fn node_without_link_to_deleting_node_does_not_resend_message() {
    let (mut c, leader, bobs_leader) = deliver_from_other_node();
    c.advance((limits::RECV_RETRY_INTERVAL.as_secs() - 2) * SECOND);
    c.partition(leader, bobs_leader);
    delete_first_message(&mut c, leader);
    c.advance(3 * SECOND);
    assert_eq!(c.node(bobs_leader).take_recvs(2), [(2, true)]);
}

#[test]
fn node_that_missed_deletion_does_not_resend_message_after_reconnect() {
    let (mut c, leader, bobs_leader) = deliver_from_other_node();
    c.partition(leader, bobs_leader);
    // The ids that the third node relays are lost too.
    let third = 3 - leader - bobs_leader;
    c.delayed.insert((third, bobs_leader));
    delete_first_message(&mut c, leader);
    c.partition(third, bobs_leader);
    c.delayed.clear();
    c.run_until_idle();
    c.heal();
    c.advance((limits::RECV_RETRY_INTERVAL.as_secs() + 1) * SECOND);
    assert_eq!(c.node(bobs_leader).take_recvs(2), [(2, true)]);
}

/// Stores a row whose value alone names Alice, and corrupts it on `leader`. Returns its key and Alice's erasure.
fn corrupt_stream_row(c: &mut Cluster, leader: usize) -> ((Family, Vec<u8>), EraseRows) {
    let group = ChannelKey { id: "team".into(), kind: 2 };
    let message = SendRequest {
        from_uid: "alice".into(),
        channel_id: group.id.clone(),
        channel_type: group.kind,
        setting: Setting::STREAM,
        client_msg_no: "1".into(),
        payload: "{}".into(),
        wait: true,
        ..SendRequest::default()
    };
    let event = EventRequest {
        channel_id: group.id.clone(),
        channel_type: group.kind,
        client_msg_no: "1".into(),
        event_id: "1".into(),
        event_type: "note".into(),
        payload: "{}".into(),
        ..EventRequest::default()
    };
    call_all(c, leader, vec![message.into()]);
    call_all(c, leader, vec![event.into()]);
    let key = (Family::Meta, keys::events(SlotId(0), &group, 1).to_vec());
    corrupt_value(c, leader, key.clone());
    let subject = RowSubject::User("alice".into());
    (key, EraseRows { slot: SlotId(0), table: keys::table::EVENTS, subject, after: None, dry_run: false })
}

#[test]
fn corrupt_row_without_another_copy_does_not_block_an_erasure() {
    let mut c = super::moves::start(3, 1, |_| ());
    let (_, erase) = corrupt_stream_row(&mut c, 0);
    assert!(matches!(call_all(&mut c, 0, vec![erase.into()])[..], [ApiResponse::ErasedRows(_)]));
}

#[test]
fn erasure_does_not_skip_a_row_that_is_corrupt_on_the_leader() {
    let (mut c, leader) = start(Vec::new());
    let (key, erase) = corrupt_stream_row(&mut c, leader);
    let refusal = ApiResponse::Refused(Refusal::Store(StoreFault::Corrupt));
    assert_eq!(call_all(&mut c, leader, vec![erase.clone().into()]), [refusal]);
    c.advance(10 * SECOND);
    let other = (leader + 1) % 3;
    call_all(&mut c, other, vec![erase.into()]);
    c.advance(SECOND);
    assert!(!c.node(other).disk.0.contains_key(&key));
}

#[test]
fn corrupt_row_of_another_user_does_not_block_an_erasure() {
    let (mut c, leader) = start(Vec::new());
    let key = keys::receipt(SlotId(0), &ChannelKey { id: "team".into(), kind: 2 }, "bob");
    c.node(leader).disk.0.insert((Family::Meta, key.to_vec()), b"corrupt".to_vec());
    let subject = RowSubject::User("alice".into());
    let erase = EraseRows { slot: SlotId(0), table: keys::table::RECEIPT, subject, after: None, dry_run: false };
    assert!(matches!(call_all(&mut c, leader, vec![erase.into()])[..], [ApiResponse::ErasedRows(_)]));
}
