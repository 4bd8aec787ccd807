//! Tests SENDs that arrive on a follower, which forwards them to the leader. Each SEND is normally forwarded once. If
//! the leader fails, the pending SENDs are retried in order.
//!
//! In these tests, `owner` is the index of the node that holds Alice's connection.

use super::bulk_sync::transfer;
use super::hidden_channels::{hide_channels, hide_channels_from_follower};
use super::leases::{slot_leader, sum_counter, three_node_cluster};
use super::{Cluster, Family, Record, SlotId, TICK};
use crate::support::{SECOND, send_frame};
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, SendBatch, TransferSlot};
use wukong_core::config::UserLimits;
use wukong_core::ids::{CallId, NodeId};
use wukong_core::limits::CHANNEL_QUEUE_MAX;
use wukong_proto::{Flags, Frame, ReasonCode};

/// The ID of Alice's connection.
const ALICE: u64 = 1;
const OK: ReasonCode = ReasonCode::SUCCESS;

/// Starts a cluster in which Alice has sent "first" to Bob from a follower. The leader's wall clock is one minute
/// ahead. Returns (cluster, leader, Alice's node).
fn cluster_with_chat() -> (Cluster, usize, usize) {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    c.node(leader).now.wall.0 += 60_000;
    c.node(owner).connect(0, ALICE, "alice", "dev");
    c.advance(SECOND);
    assert_eq!(c.send_acked(owner, ALICE, "bob", "first").0, OK);
    (c, leader, owner)
}

/// Sends all messages, given as (`client_msg_no`, payload), from Alice to Bob in one input.
fn send_messages(c: &mut Cluster, owner: usize, messages: &[(&str, &str)]) {
    let frames: Vec<u8> = messages.iter().flat_map(|(msg_no, text)| send_frame("bob", msg_no, text).to_vec()).collect();
    c.node(owner).send_bytes(ALICE, &frames);
    c.advance(SECOND / 20);
}

/// Takes Alice's acks as (reason, seq). Panics on any other frame, such as an echo of her own message.
fn take_acks(c: &mut Cluster, owner: usize) -> Vec<(ReasonCode, u64)> {
    let ack = |frame| match frame {
        Frame::SendAck(ack) => (ack.reason, ack.message_seq),
        other => panic!("{other:?}"),
    };
    c.node(owner).take_frames(ALICE).into_iter().map(ack).collect()
}

fn stored_payloads(c: &Cluster, n: usize) -> Vec<String> {
    c.log_rows(n).into_iter().map(|(_, _, payload)| payload).collect()
}

/// Returns node `n`'s counts of SEND attempts as (forwarded, retried).
fn send_attempts(c: &mut Cluster, n: usize) -> (u64, u64) {
    let view = c.node(n).shards[0].as_ref().unwrap().view();
    (view.counters().router.sends_forwarded, view.counters().router.sends_retried)
}

#[test]
fn send_is_forwarded_once_unless_pipelined_after_refused_send() {
    let (mut c, _, owner) = cluster_with_chat();
    send_messages(&mut c, owner, &[("a", "a"), ("", "b")]);
    assert_eq!((take_acks(&mut c, owner), send_attempts(&mut c, owner)), (vec![(OK, 2), (OK, 3)], (3, 0)));
    // The first SEND is rejected, because it reuses the `client_msg_no` "a" with a different payload.
    send_messages(&mut c, owner, &[("a", "another text"), ("", "c"), ("d", "d")]);
    assert_eq!(take_acks(&mut c, owner)[1..], [(OK, 4), (OK, 5)]);
    assert_eq!(send_attempts(&mut c, owner), (8, 2));
    assert_eq!(stored_payloads(&c, owner), ["first", "a", "b", "c", "d"]);
}

#[test]
fn unacked_sends_are_stored_once_and_in_order_after_leader_crash() {
    let (mut c, leader, owner) = cluster_with_chat();
    // The first message reaches the followers' logs. The next two queue behind it on the leader, and the last one is
    // sent while there is no leader.
    (0..3).for_each(|n| c.node(n).hold_writes = true);
    send_messages(&mut c, owner, &[("a", "a")]);
    send_messages(&mut c, owner, &[("", "in doubt"), ("b", "b")]);
    c.crash(leader);
    send_messages(&mut c, owner, &[("", "c")]);
    (0..3).filter(|n| *n != leader).for_each(|n| c.node(n).release_writes());
    assert_eq!(stored_payloads(&c, owner)[..2], ["first", "a"]);
    c.advance(8 * SECOND);
    // The SEND "in doubt" was in flight during the crash. It has no `client_msg_no` and cannot be deduplicated, so it
    // fails instead of being retried.
    assert_eq!(take_acks(&mut c, owner), [(ReasonCode::SYSTEM_ERROR, 0), (OK, 2), (OK, 3), (OK, 4)]);
    assert_eq!(stored_payloads(&c, owner), ["first", "a", "b", "c"]);
    let rows = c.node(owner).disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
    assert!(rows.map(|(_, row)| Record::decode(0, &row.clone().into()).unwrap().timestamp_ms).is_sorted());
}

#[test]
fn send_of_closed_connection_does_not_overtake_timed_out_send() {
    // The other nodes restart either before "a" times out, or between the timeouts of "a" and "b". A SEND times out
    // after 10 s.
    for (outage, expected) in [(2 * SECOND, &["first", "a", "b"][..]), (6 * SECOND + SECOND / 5, &["first"])] {
        let (mut c, _, owner) = cluster_with_chat();
        let others = [(owner + 1) % 3, (owner + 2) % 3];
        others.iter().for_each(|n| c.crash(*n));
        send_messages(&mut c, owner, &[("a", "a")]);
        c.advance(4 * SECOND);
        send_messages(&mut c, owner, &[("b", "b")]);
        c.node(owner).close(ALICE);
        c.advance(outage);
        others.iter().for_each(|n| c.start(*n));
        c.advance(6 * SECOND);
        assert_eq!(stored_payloads(&c, owner), expected);
        c.log_in(owner, 2, "alice");
        assert_eq!(["a", "b"].map(|msg_no| c.send_acked(owner, 2, "bob", msg_no).1), [2, 3]);
    }
}

#[test]
fn sends_to_stalled_leader_are_retried_at_new_leader() {
    let (mut c, leader, owner) = cluster_with_chat();
    c.freeze(leader);
    send_messages(&mut c, owner, &[("a", "a"), ("b", "b")]);
    c.advance(8 * SECOND);
    assert_eq!(take_acks(&mut c, owner), [(OK, 2), (OK, 3)]);
}

#[test]
fn leader_low_on_disk_space_rejects_burst_without_retries() {
    let (mut c, leader, owner) = cluster_with_chat();
    c.feed_all_shards(leader, &wukong_core::Input::DiskSpace { low: true });
    send_messages(&mut c, owner, &[("", "text"); 40]);
    assert_eq!(take_acks(&mut c, owner), [(ReasonCode::SYSTEM_ERROR, 0); 40]);
    assert_eq!(send_attempts(&mut c, owner), (41, 0));
}

#[test]
fn sends_do_not_overtake_send_that_found_the_queue_full() {
    // The smallest valid value of `shard_msg_credit`. Each forwarded SEND consumes one credit.
    const CREDIT: usize = wukong_core::limits::CONNS_PER_UID;
    let mut c = Cluster::with_config(3, 1, |config| {
        config.shard_msg_credit = CREDIT;
        config.user_limits.messages = 0;
    });
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    c.log_in(owner, ALICE, "alice");
    for conn in 2..8 {
        c.node(leader).connect(0, conn, "bob", &format!("dev{conn}"));
    }
    c.advance(SECOND);
    assert_eq!(c.send_acked(owner, ALICE, "bob", "first").0, OK);
    // Bob fills the channel's queue while all disks are stalled.
    (0..3).for_each(|n| c.node(n).hold_writes = true);
    let flood = send_frame("alice", "", "x").repeat(CHANNEL_QUEUE_MAX / 2);
    for conn in 2..8 {
        c.node(leader).send_bytes(conn, &flood);
        c.advance(SECOND / 100);
    }
    // Delay the leader's responses, so that Alice's node does not learn yet that her next SEND was rejected.
    c.delayed.insert((leader, owner));
    send_messages(&mut c, owner, &[("", "refused")]);
    // The queue has capacity again when the next SENDs arrive. There are more SENDs than credits, so some of them wait
    // on Alice's node.
    (0..3).for_each(|n| c.node(n).release_writes());
    c.advance(SECOND / 20);
    send_messages(&mut c, owner, &[("", "behind"); 2 * CREDIT]);
    let before = send_attempts(&mut c, owner);
    assert!((3..2 * CREDIT as u64).contains(&before.0), "{before:?}");
    // An API call from Alice to Bob joins the same send window (the queue of one sender's messages to one channel). The
    // call waits for the outcome, and its message is stored after the SENDs.
    let (from_uid, subscribers) = ("alice".into(), vec!["bob".into()]);
    let request =
        ApiRequest::SendBatch(SendBatch { from_uid, subscribers, flags: Flags::default(), payload: "call".into() });
    c.node(owner).feed(0, Input::Call { call: CallId(1), request });
    c.advance(SECOND / 20);
    c.delayed.clear();
    c.advance(SECOND);
    let reasons = c.node(owner).take_frames(ALICE).into_iter().filter_map(|frame| match frame {
        Frame::SendAck(ack) => Some(ack.reason),
        _ => None,
    });
    assert_eq!(reasons.collect::<Vec<_>>(), [OK; 2 * CREDIT + 1]);
    assert_eq!(c.node(owner).responses, [ApiResponse::SentBatch(Vec::new())]);
    let stored: Vec<_> = stored_payloads(&c, leader).into_iter().filter(|text| text != "x").collect();
    assert_eq!(stored, [vec!["first", "refused"], vec!["behind"; 2 * CREDIT], vec!["call"]].concat());
}

#[test]
fn timestamps_recover_after_clock_was_far_ahead() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let (mut c, leader, owner) = cluster_with_chat();
    let shift_all_clocks = |c: &mut Cluster, ms: i64| {
        c.nodes.iter_mut().flatten().for_each(|node| node.now.wall.0 = node.now.wall.0.saturating_add_signed(ms));
        c.advance(2 * SECOND);
    };
    c.node(leader).now.wall.0 -= 60_000;
    shift_all_clocks(&mut c, YEAR_MS as i64);
    send_messages(&mut c, owner, &[("a", "from the future")]);
    shift_all_clocks(&mut c, 60_000 - YEAR_MS as i64);
    send_messages(&mut c, owner, &[("b", "a minute ahead")]);
    shift_all_clocks(&mut c, -60_000);
    c.crash(leader);
    send_messages(&mut c, owner, &[("c", "by the right clock")]);
    c.advance(5 * SECOND);
    let rows = c.node(owner).disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
    let times: Vec<u64> = rows.map(|(_, row)| Record::decode(0, &row.clone().into()).unwrap().timestamp_ms).collect();
    assert!(times[1] >= times[0] + YEAR_MS && times[2] < times[0] + 65_000 && times[3] == times[2], "{times:?}");
}

#[test]
fn connection_over_rate_limit_pauses_before_remote_authority_responds() {
    let user_limits = UserLimits { messages: 5, ..UserLimits::NONE };
    let mut c = Cluster::with_config(3, 1, |config| config.user_limits = user_limits);
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    c.node(owner).connect(0, ALICE, "alice", "dev");
    c.advance(SECOND);
    assert_eq!(c.send_acked(owner, ALICE, "bob", "first").0, OK);
    c.delayed.insert((leader, owner));
    // Alice's own node rejects these SENDs at once, because their `client_msg_no` is too long. They therefore never
    // count toward her limit of pending acks, and only the rate limit can slow her down.
    let too_long = "n".repeat(wukong_core::limits::CLIENT_MSG_NO_MAX + 1);
    send_messages(&mut c, owner, &[(too_long.as_str(), "x"); 2_000]);
    let ack_count = take_acks(&mut c, owner).len();
    assert!((5..=wukong_core::limits::PENDING_ACKS_MAX).contains(&ack_count), "{ack_count}");
}

/// Tests a resend whose original entry is truncated. The leader stores the message "x" without replicating it. In a
/// later epoch, "x" is resent, and the same leader finds the uncommitted entry in a deduplication lookup. Another
/// leader then overwrites the entry.
///
/// Finally, "x" is sent once more to the first leader. Returns the payloads that are stored under the seq and message
/// id that this last send gets in its ack.
fn payloads_acked_after_truncation() -> Vec<String> {
    let mut c = three_node_cluster(1, 1);
    let isolate = |c: &mut Cluster| (1..3).for_each(|n| c.partition(0, n));
    let send_x = |c: &mut Cluster| {
        c.node(0).feed(0, Input::Call { call: CallId(1), request: super::calls::send_request("x", "x") })
    };
    c.log_in(0, 1, "alice");
    assert_eq!(c.send_acked(0, 1, "bob", "before").1, 1);
    (1..3).for_each(|n| c.freeze(n));
    send_x(&mut c);
    c.run_until_idle();
    // Crash all nodes at the same instant, so that none of them can react to the crash of another.
    c.nodes
        .iter_mut()
        .zip(&mut c.disks)
        .for_each(|(node, disk)| *disk = node.take().expect("the node must be running").disk);
    c.partitions.clear();
    // Background repairs would commit "x" before the resend arrives.
    c.frame_filter = Some(hide_channels);
    (0..3).for_each(|n| c.start(n));
    send_x(&mut c);
    while sum_counter(&c, |counters| counters.channel.dedup_hits) == 0 {
        if !(0..3).any(|n| c.forward_frames(n)) {
            // The call is rejected until the node is ready.
            if c.node(0).responses.pop().is_some() {
                send_x(&mut c);
            }
            c.time += TICK;
            c.nodes.iter_mut().flatten().for_each(|node| node.advance(TICK));
        }
        assert!(c.time < 20 * SECOND, "the resend never hit the dedup lookup");
    }
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0), "node 0 must have done the lookup");
    c.node(0).peer_frames.clear();
    isolate(&mut c);
    c.advance(15 * SECOND);
    c.log_in(1, 2, "alice");
    assert_eq!(c.send_acked(1, 2, "bob", "y").1, 2);
    c.heal();
    c.advance(15 * SECOND);
    transfer(&mut c, 1, 0);
    c.log_in(0, 3, "alice");
    let (_, seq, id) = c.send_acked(0, 3, "bob", "x");
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0), "the last send must use the dedup cache of node 0");
    c.log_rows(0).into_iter().filter(|row| (row.0, row.1) == (seq, id)).map(|row| row.2).collect()
}

#[test]
fn resend_is_not_acked_with_truncated_entry() {
    assert_eq!(payloads_acked_after_truncation(), ["x"]);
}

/// Node 0 stores "x" without replicating it, and truncates it when it leads again. Its disk stalls at each step of that
/// leader change in turn, and "x" is then resent.
#[test]
fn resend_waits_until_truncation_is_durable() {
    let call = |c: &mut Cluster, n: usize, id, request| c.node(n).feed(0, Input::Call { call: CallId(id), request });
    for steps in 0..40 {
        let mut c = three_node_cluster(1, 1);
        c.log_in(0, 1, "alice");
        assert_eq!(c.send_acked(0, 1, "bob", "before").1, 1);
        c.freeze(0);
        call(&mut c, 0, 1, super::calls::send_request("x", "x"));
        c.advance(15 * SECOND);
        // Background repairs would truncate "x" earlier.
        c.frame_filter = Some(hide_channels_from_follower);
        c.heal();
        c.advance(SECOND);
        assert_eq!(c.log_rows(0).len(), 2, "node 0 must still have the uncommitted entry");
        let leader = slot_leader(&c, SlotId(0)).expect("the slot has a leader");
        call(&mut c, leader, 2, TransferSlot { slot: SlotId(0), to: NodeId(1) }.into());
        (0..steps).for_each(|step| _ = c.forward_frames(step % 3));
        c.node(0).responses.clear();
        c.node(0).hold_writes = true;
        call(&mut c, 0, 3, super::calls::send_request("x", "x"));
        c.advance(5 * TICK);
        c.node(0).release_writes();
        c.advance(5 * SECOND);
        let Some(ApiResponse::Sent(ack)) = c.node(0).responses.pop() else { panic!("no ack after {steps} steps") };
        assert!(c.log_rows(0).contains(&(ack.seq, ack.message_id, "x".to_owned())), "{ack:?} after {steps} steps");
    }
}

#[test]
fn send_that_was_retried_with_a_new_id_is_not_echoed_by_a_later_leader() {
    // Node 4 has no replica.
    let mut c = Cluster::new(5, 1);
    c.advance(7 * SECOND);
    let leader = |c: &Cluster| slot_leader(c, SlotId(0)).expect("the slot has a leader");
    let first = leader(&c);
    c.log_in(4, 1, "alice");
    assert_eq!(c.send_acked(4, 1, "bob", "m1").1, 1);
    c.delayed.insert((4, first));
    c.node(4).send(1, "bob", "m2", "text");
    c.run_until_idle();
    c.delayed.clear();
    c.crash(first);
    c.start(first);
    // Crash the next leader before its followers learn that the message was distributed.
    assert_eq!(super::leases::wait_until(&mut c, |c| c.node(4).take_acks(1).pop()).1, 2);
    c.crash(leader(&c));
    c.advance(5 * SECOND);
    assert_eq!((c.node(4).take_recvs(1), c.node(4).closed.len()), (vec![], 0));
}

#[test]
fn connections_share_one_burst_before_remote_authority_responds() {
    let user_limits = UserLimits { messages: 5, strict: true, ..UserLimits::NONE };
    let mut c = Cluster::with_config(3, 1, |config| config.user_limits = user_limits);
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    for conn in 1..=4 {
        c.node(owner).connect(0, conn, "alice", &format!("dev{conn}"));
    }
    c.advance(SECOND);
    c.delayed.insert((leader, owner));
    for conn in 1..=4 {
        c.node(owner).send_bytes(conn, &send_frame("bob", "", "x").repeat(20));
    }
    c.run_until_idle();
    // Each connection is paused after its first SEND beyond the burst.
    assert_eq!(sum_counter(&c, |counters| counters.conn.sends), 5 + 4);
}
