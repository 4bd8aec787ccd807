//! Tests admission control in a cluster: followers slow down activations, and count toward the memory limit.

use super::bulk_sync::{chat_with, message, write_channels};
use super::hidden_channels::hide_channels;
use super::leases::{call_all, slot_leader, three_node_cluster, wait_until};
use super::{Cluster, TICK};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, SendRequest, TransferSlot};
use wukong_core::channel::limits::{CHANNEL_BASE_BYTES, CHANNELS_MIN, EVICT_IDLE_MIN};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, SlotId, slot_of};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Query, keys};
use wukong_proto::ReasonCode;

/// Starts a cluster that activates one channel at a time. Alice has connection 1 on the leader, which is returned.
fn cluster_with_one_activation() -> (Cluster, usize) {
    let mut c = Cluster::with_config(3, 1, |config| config.activations_max = 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    (c, leader)
}

fn successful_acks(c: &mut Cluster, n: usize) -> usize {
    let acks = c.node(n).take_acks(1);
    assert!(acks.iter().all(|ack| ack.0 == ReasonCode::SUCCESS), "{acks:?}");
    acks.len()
}

#[test]
fn slow_follower_delays_activations_but_stalled_follower_does_not() {
    let (mut c, leader) = cluster_with_one_activation();
    c.node((leader + 1) % 3).hold_writes = true;
    (0..10).for_each(|i| c.node(leader).send(1, &format!("peer{i}"), "m", "x"));
    c.advance(SECOND * 9 / 10);
    assert_eq!((successful_acks(&mut c, leader), c.node(leader).channel_count()), (1, 1));
    c.advance(SECOND * 6 / 10);
    assert_eq!(successful_acks(&mut c, leader), 9);
}

#[test]
fn waiting_sends_move_with_their_slot() {
    let (mut c, leader) = cluster_with_one_activation();
    c.advance(SECOND);
    c.node((leader + 1) % 3).hold_writes = true;
    (0..5).for_each(|i| c.node(leader).send(1, &format!("peer{i}"), "", "x"));
    let transfer = TransferSlot { slot: SlotId(0), to: super::replica((leader + 2) % 3).node };
    c.node(leader).feed(0, Input::Call { call: CallId(1), request: ApiRequest::TransferSlot(transfer) });
    c.advance(4 * SECOND);
    assert_eq!((successful_acks(&mut c, leader), c.node(leader).counter("sends_retried")), (5, 4));
}

#[test]
fn new_leader_needs_permits_for_channels_that_it_has_in_memory_as_follower() {
    let (mut c, old) = cluster_with_one_activation();
    (0..5).for_each(|i| _ = c.send_acked(old, 1, &format!("peer{i}"), "m"));
    c.advance(5 * SECOND);
    let new = (old + 1) % 3;
    let transfer = TransferSlot { slot: SlotId(0), to: super::replica(new).node };
    c.node(old).feed(0, Input::Call { call: CallId(1), request: ApiRequest::TransferSlot(transfer) });
    c.advance(2 * SECOND);
    assert_eq!(c.node(new).channel_count(), 5);
    c.node(new).hold_loads = true;
    for i in 0..5 {
        let (from_uid, channel_id, payload) = ("alice".into(), format!("peer{i}").into(), "x".into());
        let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..SendRequest::default() };
        c.node(new).feed_and_run(0, Input::Call { call: CallId(1), request: ApiRequest::Send(send.into()) });
    }
    let metrics = c.node(new).shards[0].as_ref().unwrap().view().metrics();
    assert_eq!(metrics.gauges.iter().find(|gauge| gauge.name == "sends_awaiting_activation").unwrap().value, 4);
    c.node(new).hold_loads = false;
    c.advance(SECOND);
    let is_stored = |response: &&ApiResponse| matches!(response, ApiResponse::Sent(sent) if sent.seq == 2);
    assert_eq!(c.node(new).responses.iter().filter(is_stored).count(), 5);
}

#[test]
fn followers_stay_within_memory_limit_and_store_every_message() {
    let mut c = Cluster::with_config(3, 1, |config| config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for i in 0..60 {
        assert_eq!(c.send_acked(leader, 1, &format!("peer{}", i % 30), &format!("m{i}")).0, ReasonCode::SUCCESS);
        assert!((0..3).all(|n| c.node(n).channel_count() <= CHANNELS_MIN));
    }
    c.advance(2 * SECOND);
    assert_eq!([0, 1, 2].map(|n| c.log_rows(n).len()), [60; 3]);
}

#[test]
fn busy_followers_at_memory_limit_do_not_stall_another_channel() {
    let mut c = three_node_cluster(1, 1);
    for n in [1, 2] {
        c.crash(n);
        c.start_with(n, |node| node.config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
        c.advance(2 * SECOND);
    }
    c.log_in(0, 1, "alice");
    c.log_in(0, 2, "bob");
    for round in 0..60 {
        (0..CHANNELS_MIN).for_each(|i| c.node(0).send(1, &format!("peer{i}"), &format!("m{round}"), "x"));
        if round == 20 {
            c.node(0).send(2, "carol", "m", "x");
        }
        c.advance(EVICT_IDLE_MIN.as_nanos() as u64 / 2);
        assert!([1, 2].iter().all(|n| c.node(*n).channel_count() <= CHANNELS_MIN));
    }
    assert_eq!(Vec::from_iter(c.node(0).take_acks(2).iter().map(|ack| ack.0)), [ReasonCode::SUCCESS]);
    assert_eq!(successful_acks(&mut c, 0), 60 * CHANNELS_MIN);
}

#[test]
fn follower_stays_in_memory_while_it_reads_its_log_for_a_new_leader() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    c.send_acked(0, 1, "bob", "m1");
    c.advance(12 * SECOND);
    c.crash(1);
    c.send_acked(0, 1, "bob", "m2");
    c.advance(30 * SECOND);
    [0, 2].into_iter().for_each(|n| c.crash(n));
    // Bulk sync would copy the second message before the channel is activated.
    c.frame_filter = Some(hide_channels);
    c.start(1);
    // Only node 1 as the leader requests that message from node 2, and the start time decides the election.
    let elect_node_1 = |seconds| {
        let mut c = c.clone();
        c.advance(seconds * SECOND);
        c.start_with(2, |node| node.config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
        (wait_until(&mut c, |c| slot_leader(c, SlotId(0))) == 1).then_some(c)
    };
    let mut c = (1..20).find_map(elect_node_1).expect("node 1 must win one of the elections");
    c.advance(SECOND);
    c.node(2).hold_loads = true;
    c.node(1).feed(0, Input::Call { call: CallId(1), request: message("alice", "bob", 3, 1) });
    let log_read = wait_until(&mut c, |c| {
        let node = c.node(2);
        while !matches!(node.loads.front()?.2.queries[..], [Query::Range { family: Family::Log, .. }]) {
            node.complete_next_load();
        }
        node.loads.pop_front()
    });
    c.node(2).hold_loads = false;
    write_channels(&mut c, 1, 2 * CHANNELS_MIN, 1);
    assert!(c.node(2).counter("channels_evicted_early") > 0);
    let rows_before = c.log_rows(1).len();
    c.node(2).loads.push_back(log_read);
    c.advance(TICK);
    assert!(c.log_rows(1).len() > rows_before, "node 1 must get the result of the read");
}

#[test]
fn evicted_dirty_follower_keeps_its_distributed_seq() {
    let mut c = three_node_cluster(1, 1);
    c.crash(2);
    c.start_with(2, |node| node.config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
    c.advance(2 * SECOND);
    c.log_in(0, 1, "alice");
    // The second message keeps the channel from quiescing.
    ["m1", "m2"].into_iter().for_each(|msg_no| _ = c.send_acked(0, 1, "bob", msg_no));
    c.advance(3 * SECOND);
    write_channels(&mut c, 0, CHANNELS_MIN, 1);
    c.advance(2 * SECOND);
    let (disk, chat) = (&c.node(2).disk.0, chat_with("bob"));
    assert!(disk.contains_key(&(Family::Raft, keys::dirty(SlotId(0), &chat).to_vec())));
    let head = bytes::Bytes::from(disk[&(Family::Raft, keys::head(SlotId(0), &chat).to_vec())].clone());
    assert_eq!(ChannelHead::decode(&head).unwrap().distributed, 2);
}

#[test]
fn leaders_that_outgrow_memory_limit_on_all_nodes_still_commit() {
    let bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES;
    let mut c = Cluster::with_config(3, 1, |config| (config.slots, config.channel_bytes_max) = (3, bytes_max));
    c.advance(10 * SECOND);
    let recipients = [0, 1, 2].map(|n| {
        let is_led_by_node = |uid: &String| slot_leader(&c, slot_of(compose("alice", uid), 3)) == Some(n);
        (0..100).map(|i| format!("u{i}")).find(is_led_by_node).expect("each node must lead a slot")
    });
    let message = |n: usize, bytes| {
        let (from_uid, channel_id, payload) = ("alice".into(), recipients[n].as_str().into(), vec![b'x'; bytes].into());
        let request = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..Default::default() };
        ApiRequest::Send(Box::new(request))
    };
    (0..3).for_each(|n| drop(call_all(&mut c, n, vec![message(n, 1)])));
    c.advance(SECOND * 8 / 10);
    // Each node evicts its followers, because its own uncommitted message exceeds the limit.
    c.delayed.extend([(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]);
    (0..3).for_each(|n| c.node(n).feed(0, Input::Call { call: CallId(2), request: message(n, bytes_max) }));
    c.advance(SECOND * 6 / 10);
    assert_eq!([0, 1, 2].map(|n| c.node(n).channel_count()), [1; 3]);
    c.delayed.clear();
    c.advance(5 * SECOND);
    for n in 0..3 {
        let responses = &c.node(n).responses;
        assert!(matches!(&responses[..], [ApiResponse::Sent(s)] if s.reason == ReasonCode::SUCCESS), "{responses:?}");
    }
}

#[test]
fn paused_replication_resumes_without_further_input() {
    let mut c = Cluster::with_config(3, 1, |config| config.link_pause_bytes = 200);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for round in 0..3 {
        (0..20).for_each(|i| c.node(leader).send(1, &format!("peer{i}"), &format!("m{round}"), &"x".repeat(300)));
        while (0..3).filter(|n| c.forward_frames(*n)).count() > 0 {
            let node = c.node(leader);
            node.run_until_idle();
            let mut shard = node.shards[0].clone().expect("the shard must be running");
            shard.handle(node.now, Input::Deadline);
            assert!(shard.poll_output().is_none(), "an idle shard must not wait for an input to continue its work");
        }
        c.advance(10 * TICK);
    }
    assert_eq!(successful_acks(&mut c, leader), 60);
}
