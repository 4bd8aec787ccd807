//! Tests that the cost of reads and of replication does not grow with the number of expired or pruned messages.

use super::Cluster;
use super::leases::{call_all, sum_counter};
use crate::support::{SECOND, expiring_send};
use std::time::Duration;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiResponse, MessageSync};
use wukong_core::ids::ChannelKey;
use wukong_core::ids::channel::compose;
use wukong_proto::Actor;

/// Writes seqs 1 to 103 while a follower is down. Seqs 3 to 102 expire. Returns the cluster, leader and follower.
fn start() -> (Cluster, usize, usize) {
    let mut c = Cluster::with_config(3, 1, |config| config.prune_delay = Some(Duration::from_secs(1)));
    c.advance(7 * SECOND);
    let leader = c.wait_for_leader();
    c.crash((leader + 1) % 3);
    c.log_in(leader, 1, "alice");
    ["first", "second"].into_iter().for_each(|msg_no| _ = c.send_acked(leader, 1, "bob", msg_no));
    (0..100).for_each(|n| c.node(leader).send_bytes(1, &expiring_send("bob", &n.to_string(), 1)));
    c.advance(5 * SECOND);
    assert_eq!(c.node(leader).take_acks(1).len(), 100);
    assert_eq!(c.send_acked(leader, 1, "bob", "last").1, 103);
    c.advance(15 * SECOND);
    (c, leader, (leader + 1) % 3)
}

#[test]
fn read_behind_expired_messages_needs_one_confirmation() {
    let (mut c, leader, _) = start();
    let cases = [(102, 1, false, vec![2], true), (102, 7, false, vec![1, 2], false), (3, 2, true, vec![103], false)];
    for (start, limit, pull_up, seqs, more) in cases {
        let before = sum_counter(&c, |n| n.slot.slot_confirmations);
        let loads_before = sum_counter(&c, |n| n.store.loads);
        let actor = Actor::from_login_uid("alice");
        let channel_id = "bob".into();
        let query = MessageSync { channel_id, channel_type: 1, start, limit, pull_up, ..MessageSync::new(actor) };
        let Some(ApiResponse::Messages(page)) = call_all(&mut c, leader, vec![query.into()]).pop() else { panic!() };
        assert_eq!((Vec::from_iter(page.messages.iter().map(|m| m.seq)), page.more), (seqs, more));
        assert_eq!(sum_counter(&c, |n| n.slot.slot_confirmations) - before, 1);
        let loads = sum_counter(&c, |n| n.store.loads) - loads_before;
        assert!(loads <= 20, "{loads} loads for 100 expired messages");
    }
}

#[test]
fn follower_receives_pruned_messages_as_one_range() {
    let (mut c, leader, follower) = start();
    let chat = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    let mut deletion = Deletion::new(chat, Selection::Range { from: 3, to: 102 });
    while !deletion.is_done() {
        let Some(ApiResponse::Deletion(next)) = call_all(&mut c, leader, vec![deletion.into()]).pop() else { panic!() };
        deletion = *next;
    }
    c.advance(5 * SECOND);
    assert_eq!(c.log_rows(leader).len(), 3);
    // Bulk sync copies only idle channels.
    c.send_acked(leader, 1, "bob", "before");
    c.start(follower);
    c.send_acked(leader, 1, "bob", "after");
    c.advance(SECOND);
    assert_eq!(sum_counter(&c, |n| n.channel.tombstones_sent), 1);
    c.crash(follower);
    c.start(follower);
    c.crash(3 - leader - follower);
    assert_eq!(c.send_acked(leader, 1, "bob", "needs the follower").1, 106);
    c.advance(20 * SECOND);
    assert_eq!(c.log_rows(follower), c.log_rows(leader));
}
