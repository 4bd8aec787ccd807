//! Tests slot placement and leadership transfer: shutdown, rebalancing, manual transfers, and clusters of more than
//! three nodes.
//!
//! The tests identify a node by its index, which starts at 0. API requests and error messages use the node id, which is
//! the index plus 1.

use super::failover::{MS, OK, set_token_call};
use super::leases::{slot_leader, sum_counter, three_node_cluster, wait_until};
use super::{Cluster, TICK};
use crate::events::{delta, event, lane_text};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, EventRequest, EventSync, LanePage, SendRequest, TransferSlot};
use wukong_core::error::Refusal;
use wukong_core::ids::LinkClass;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, Incarnation, NodeId, SlotId, slot_of};
use wukong_proto::Actor;
use wukong_proto::peer::frame_class;

fn slot_leaders(c: &Cluster) -> Vec<usize> {
    (0..c.config.slots).filter_map(|slot| slot_leader(c, SlotId(slot))).collect()
}

fn has_stopped(c: &Cluster, n: usize) -> bool {
    c.nodes[n].as_ref().is_some_and(|node| node.shards.iter().flatten().all(|shard| shard.view().is_stopped()))
}

fn transfer_call(slot: u16, to: u16) -> Input {
    Input::Call {
        call: CallId(2),
        request: ApiRequest::TransferSlot(TransferSlot { slot: SlotId(slot), to: NodeId(to) }),
    }
}

/// Requests a transfer of `slot` to the node with id `to`. Returns the rejection message, or "done" on success.
fn transfer(c: &mut Cluster, slot: u16, to: u16) -> String {
    c.node(1).feed_and_run(0, transfer_call(slot, to));
    match wait_until(c, |c| c.node(1).responses.pop()) {
        ApiResponse::Done => "done".to_owned(),
        ApiResponse::Refused(Refusal::Invalid(reason)) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Runs non-idempotent SENDs and API calls on node 1, and calls `disrupt` partway through. Returns the number of SENDs
/// and calls that did not succeed.
///
/// Each disk sync takes one tick, so that some request is always in flight. If node 0 completes a shutdown, it is
/// removed from the cluster, as if its process had exited.
fn count_failures_under_load(c: &mut Cluster, disrupt: impl Fn(&mut Cluster)) -> usize {
    const ROUNDS: usize = 120;
    for round in 0..ROUNDS {
        c.nodes.iter_mut().flatten().for_each(|node| node.hold_writes = true);
        c.node(1).send(1, &format!("u{}", round % 7 + round / 10), "", "text");
        c.node(1).feed_and_run(0, set_token_call(&format!("t{round}")));
        if round == 20 {
            disrupt(c);
        }
        if has_stopped(c, 0) {
            c.crash(0);
        }
        c.advance(TICK);
        c.nodes.iter_mut().flatten().for_each(|node| node.release_writes());
    }
    c.advance(100 * MS);
    let acked = c.node(1).take_acks(1).iter().filter(|ack| ack.0 == OK).count();
    2 * ROUNDS - acked - c.node(1).responses.drain(..).filter(|response| *response == ApiResponse::Done).count()
}

/// Shuts down node 0 under load. Returns the cluster and the number of failed requests.
fn shut_down_under_load(slots: u16) -> (Cluster, usize) {
    let mut c = three_node_cluster(slots, 2);
    c.log_in(1, 1, "alice");
    let failed = count_failures_under_load(&mut c, |c| c.feed_all_shards(0, &Input::Shutdown));
    (c, failed)
}

#[test]
fn shutdown_and_rebalance_fail_no_requests() {
    assert_eq!(shut_down_under_load(1).1, 0);
    let (mut c, failed) = shut_down_under_load(6);
    assert_eq!((failed, slot_leaders(&c), c.nodes[0].is_none()), (0, vec![1, 1, 2, 2, 1, 2], true));
    c.start(0);
    // Slots return to a restarted node only after `BALANCE_DELAY` (5 s).
    c.advance(4_900 * MS);
    assert!(!slot_leaders(&c).contains(&0));
    assert_eq!((count_failures_under_load(&mut c, |_| {}), slot_leaders(&c)), (0, vec![0, 1, 2, 0, 1, 2]));
    assert_eq!((c.log_rows(1).len(), sum_counter(&c, |counters| counters.shard.slot_drains_timed_out)), (240, 0));
}

#[test]
fn shutdown_transfers_slots_before_closing_clients_and_never_campaigns() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    c.feed_all_shards(0, &Input::Shutdown);
    wait_until(&mut c, |c| c.node(0).closed.get(&1).copied());
    assert_eq!(slot_leaders(&c), [1]);
    c.crash(1);
    c.advance(100 * MS);
    assert_eq!(slot_leaders(&c), [2]);
}

#[test]
fn nodes_shutting_down_together_do_not_wait_for_each_other() {
    let mut c = three_node_cluster(3, 1);
    (0..3).for_each(|n| c.feed_all_shards(n, &Input::Shutdown));
    c.advance(50 * MS);
    assert!((0..3).all(|n| has_stopped(&c, n)));
}

#[test]
fn shutdown_without_quorum_does_not_wait_for_dirty_channel() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    assert_eq!(c.send_acked(0, 1, "bob", "m1").1, 1);
    c.advance(SECOND);
    (1..3).for_each(|n| c.crash(n));
    c.feed_all_shards(0, &Input::Shutdown);
    c.advance(50 * MS);
    assert!(has_stopped(&c, 0));
}

#[test]
fn manual_transfer_lasts_until_chosen_leader_crashes() {
    let mut c = three_node_cluster(1, 1);
    assert_eq!(transfer(&mut c, 1, 1), "there is no slot 1: choose one from 0 to 0");
    assert_eq!(transfer(&mut c, 0, 9), "node 9 has no replica of slot 0: choose one of [1, 2, 3]");
    assert_eq!(transfer(&mut c, 0, 3), "done");
    c.advance(12 * SECOND);
    assert_eq!(slot_leaders(&c), [2]);
    c.crash(2);
    assert!(transfer(&mut c, 0, 3).contains("unreachable"));
    assert_eq!(slot_leaders(&c), [0]);
}

#[test]
fn requests_queued_during_failed_transfer_are_served() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(1, 1, "alice");
    c.freeze(2);
    c.node(0).feed_and_run(0, transfer_call(0, 3));
    c.advance(100 * MS);
    c.node(1).feed_and_run(0, set_token_call("u"));
    c.node(1).send(1, "bob", "", "text");
    assert!(matches!(wait_until(&mut c, |c| c.node(0).responses.pop()), ApiResponse::Refused(Refusal::Invalid(_))));
    c.advance(110 * MS);
    assert_eq!((c.node(1).responses.pop(), c.node(1).take_acks(1)[0].0), (Some(ApiResponse::Done), OK));
}

#[test]
fn slot_returns_soon_to_a_preferred_leader_that_has_hung_once() {
    let mut c = three_node_cluster(1, 1);
    c.crash(0);
    c.wait_for(5, |c| slot_leaders(c).len() == 1);
    c.start(0);
    c.advance(2 * SECOND);
    c.node(0).hold_writes = true;
    c.node(2).feed_and_run(0, set_token_call("u"));
    assert!(transfer(&mut c, 0, 1).contains("timed out"));
    c.node(0).release_writes();
    c.wait_for(15, |c| slot_leaders(c) == [0]);
}

#[test]
fn hung_target_delays_messages_briefly_and_is_replaced() {
    let causes = [(Input::Shutdown, 2), (Input::DiskSpace { low: true }, 2), (transfer_call(0, 2), 0)];
    for ((cause, leader), is_disk) in causes.iter().flat_map(|cause| [(cause, false), (cause, true)]) {
        let mut c = three_node_cluster(1, 1);
        c.log_in(2, 1, "alice");
        assert_eq!(c.send_acked(2, 1, "bob", "before").0, OK);
        c.node(1).hold_writes = true;
        c.node(2).feed_and_run(0, set_token_call("u"));
        assert_eq!(c.send_acked(2, 1, "bob", "not on the target").0, OK);
        c.node(0).feed_and_run(0, cause.clone());
        c.wait_for(1, |c| !matches!(cause, Input::DiskSpace { .. }) || !c.node(0).is_ready());
        if !is_disk {
            c.freeze(1);
        }
        c.advance(20 * MS);
        let started = c.time;
        assert_eq!(c.send_acked(2, 1, "bob", "during").0, OK, "{cause:?}");
        c.wait_for(3, |c| slot_leaders(c) == [*leader]);
        let delay_ms = (c.time - started) / MS;
        assert!(delay_ms < 600, "{cause:?}, hung disk: {is_disk}: {delay_ms} ms");
        assert_eq!(c.node(0).counter("slot_transfers_failed"), 1);
    }
}

/// Forwards the queued frames of one (sender, target) pair of nodes: the first pair that has frames, when the nodes are
/// tried in `order`. If no frames are queued, advances time by one tick.
fn forward_one_direction(c: &mut Cluster, order: [usize; 3]) {
    let directions = || order.into_iter().flat_map(|from| order.map(|to| (from, to)));
    let progressed = directions().any(|direction| {
        c.delayed = directions().filter(|other| *other != direction).collect();
        c.forward_frames(direction.0)
    });
    if !progressed {
        c.delayed = directions().collect();
        c.advance(TICK);
    }
    c.delayed.clear();
}

/// Crashes the node `victim` and sends one more message from Alice, who is connected to the node `owner`. Returns the
/// time in milliseconds until she has the acks for this message and for her `pending_acks` earlier messages.
fn outage_ms(mut c: Cluster, owner: usize, victim: usize, pending_acks: usize) -> u64 {
    c.crash(victim);
    let (started, mut acks) = (c.time, Vec::new());
    c.node(owner).send(1, "bob", "after", "text");
    wait_until(&mut c, |c| {
        acks.extend(c.node(owner).take_acks(1).into_iter().map(|ack| (ack.0, ack.1)));
        (acks.len() > pending_acks).then_some(())
    });
    assert_eq!(acks, (2..).map(|seq| (OK, seq)).take(pending_acks + 1).collect::<Vec<_>>());
    (c.time - started) / MS
}

/// Steps through a slot transfer until node `to` leads both the slot and Alice's channel. At each step, crashes
/// `victim` in a copy of the cluster. Returns the outage for each step in milliseconds.
fn outage_ms_per_step(mut c: Cluster, to: usize, victim: usize, order: [usize; 3]) -> Vec<u64> {
    let owner = (victim + 1) % 3;
    c.log_in(owner, 1, "alice");
    assert_eq!(c.send_acked(owner, 1, "bob", "before").0, OK);
    c.node(0).feed_and_run(0, transfer_call(0, to as u16 + 1));
    let (channel, mut durations_ms) = (ChannelKey { id: compose("alice", "bob"), kind: 1 }, Vec::new());
    while !c.node(to).shards[0].as_ref().unwrap().view().leads_channel(&channel) {
        assert!(durations_ms.len() < 100, "the transfer did not finish in 100 steps");
        // Alice sends another message on every eighth step. Her acks are taken only in the copy of the cluster, so
        // `outage_ms` must expect one ack for each of these messages.
        durations_ms.push(outage_ms(c.clone(), owner, victim, durations_ms.len() / 8));
        if durations_ms.len().is_multiple_of(8) {
            c.node(owner).send(1, "bob", &durations_ms.len().to_string(), "text");
        }
        forward_one_direction(&mut c, order);
    }
    durations_ms
}

#[test]
fn crash_at_any_transfer_step_recovers_without_timeout() {
    let (c, mut slow) = (three_node_cluster(1, 1), Vec::new());
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for (to, victim) in [1, 2].into_iter().flat_map(|to| [0, 1, 2].map(|victim| (to, victim))) {
            let durations_ms = outage_ms_per_step(c.clone(), to, victim, order);
            if durations_ms.iter().any(|ms| *ms > 200) {
                slow.push(format!("target {to}, crashed node {victim}, order {order:?}: {durations_ms:?} ms"));
            }
        }
    }
    assert!(slow.is_empty(), "{}", slow.join("\n"));
}

#[test]
fn five_node_cluster_stores_channel_on_three_and_serves_it_on_all() {
    let mut c = Cluster::with_config(5, 2, |config| config.slots = 7);
    c.advance(2 * SECOND);
    assert_eq!(slot_leaders(&c), [0, 1, 2, 3, 4, 0, 1]);
    let first = usize::from(slot_of(compose("alice", "bob"), 7).0);
    let ring = [0, 1, 2, 3, 4].map(|step| (first + step) % 5);
    c.log_in(ring[3], 1, "alice");
    c.log_in(ring[4], 2, "bob");
    assert_eq!(c.send_acked(ring[3], 1, "bob", "before").1, 1);
    c.advance(SECOND);
    assert_eq!(c.node(ring[4]).take_frames(2).len(), 1);
    c.crash(ring[0]);
    assert_eq!(c.send_acked(ring[4], 2, "alice", "after").1, 2);
    assert_eq!(ring.map(|n| c.log_rows(n).len()), [1, 2, 2, 0, 0]);
}

/// Appends a delta in every tick while `disrupt` moves the only slot. Asserts that every delta is accepted and stored.
fn assert_stream_survives(disrupt: impl Fn(&mut Cluster)) {
    let mut c = three_node_cluster(1, 1);
    let call = |c: &mut Cluster, request| {
        c.node(1).feed_and_run(0, Input::Call { call: CallId(1), request });
        wait_until(c, |c| c.node(1).responses.pop())
    };
    let append = |e| ApiRequest::AppendEvent(Box::new(EventRequest { from_uid: "bot".into(), ..e }));
    let (from_uid, channel_id, client_msg_no) = ("bot".into(), "alice".into(), "m".into());
    let query = EventSync { from_uid, channel_id, channel_type: 1, client_msg_no, ..EventSync::new(Actor::Backend) };
    let EventSync { from_uid, channel_id, client_msg_no, .. } = query.clone();
    let send =
        SendRequest { from_uid, channel_id, channel_type: 1, client_msg_no, wait: true, ..SendRequest::default() };
    call(&mut c, ApiRequest::Send(Box::new(SendRequest { payload: "{}".into(), ..send })));
    for round in 0..60 {
        c.nodes.iter_mut().flatten().for_each(|node| node.hold_writes = true);
        c.node(1).feed_and_run(0, Input::Call { call: CallId(1), request: append(delta(&round.to_string(), "x")) });
        // A call in flight delays the transfer, so that some deltas still arrive at the old leader.
        c.node(1).feed_and_run(0, set_token_call(&format!("t{round}")));
        if round == 20 {
            disrupt(&mut c);
        }
        c.advance(TICK);
        c.nodes.iter_mut().flatten().for_each(|node| node.release_writes());
    }
    c.advance(500 * MS);
    assert_ne!(slot_leaders(&c), [0]);
    let responses: Vec<_> = c.node(1).responses.drain(..).collect();
    assert_eq!(responses.iter().filter(|r| matches!(r, ApiResponse::Event(_))).count(), 60, "{responses:?}");
    call(&mut c, append(event("stream.close", "end", "")));
    let ApiResponse::Events(LanePage { lanes, .. }) = call(&mut c, ApiRequest::EventSync(Box::new(query))) else {
        unreachable!()
    };
    assert_eq!((lane_text(&lanes[0]), lanes[0].incomplete), (Some("x".repeat(60).into()), false));
}

#[test]
fn transfer_and_shutdown_keep_text_of_open_stream() {
    assert_stream_survives(|c| c.node(2).feed_and_run(0, transfer_call(0, 3)));
    assert_stream_survives(|c| c.feed_all_shards(0, &Input::Shutdown));
}

#[test]
fn deferred_call_waits_if_announcement_of_new_leader_overtakes_its_raft_messages() {
    let mut c = three_node_cluster(1, 1);
    c.node(0).feed_and_run(0, transfer_call(0, 3));
    // Find the first step after which the target takes over although the old leader receives nothing more.
    let taken_over = (0..100).find_map(|_| {
        forward_one_direction(&mut c, [0, 1, 2]);
        let mut c = c.clone();
        c.delayed.extend([(1, 0), (2, 0)]);
        c.advance(50 * MS);
        c.node(2).shards[0].as_ref()?.view().leads_slot(SlotId(0))?.then_some(c)
    });
    let mut c = taken_over.expect("the target must take over");
    c.node(0).feed_and_run(0, set_token_call("u"));
    let entries = c.node(0).counter("slot_entries");
    for (to, frame) in std::mem::take(&mut c.node(2).peer_frames) {
        if frame_class(&frame) == Some(LinkClass::ShardMsg as u8) {
            c.node(0).feed_and_run(0, Input::PeerFrame { node: NodeId(3), incarnation: Incarnation(1), frame });
        } else {
            c.node(2).peer_frames.push_back((to, frame));
        }
    }
    c.advance(50 * MS);
    assert_eq!(c.node(0).counter("slot_entries"), entries, "the old leader cannot commit a proposal");
    c.delayed.clear();
    c.advance(SECOND);
    assert_eq!(c.node(0).responses, [ApiResponse::Done, ApiResponse::Done]);
}
