//! Tests that updates of large messages do not restart a slot snapshot (cluster-and-raft 4.15).

use super::calls::send_request;
use super::interrupted_work::snapshot_counts;
use super::leases::{call_all, wait_until};
use super::{Cluster, Family, keys};
use crate::support::SECOND;
use crate::updates::{edit, recall};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::error::Refusal;
use wukong_core::ids::SlotId;
use wukong_proto::Setting;

/// The number of large messages. Together they exceed the limit on preimages.
const MESSAGES: usize = 30;
const PAYLOAD_BYTES: usize = 600 * 1_024;
/// The number of large messages that fit into half of that limit.
const ADMITTED: usize = 13;
/// The number of small messages. Together they exceed the remainder of that half.
const SMALL_MESSAGES: usize = 110;
const SMALL_PAYLOAD_BYTES: usize = 4_000;

/// Starts all updates at once, and returns how many succeed. The others must fail with `Busy`.
fn count_accepted(c: &mut Cluster, leader: usize, updates: &[ApiRequest]) -> usize {
    let mut responses = call_all(c, leader, updates.to_vec());
    responses.retain(|response| *response != ApiResponse::Refused(Refusal::Busy));
    assert!(!responses.iter().any(|response| matches!(response, ApiResponse::Refused(_))), "{responses:?}");
    responses.len()
}

/// Starts a snapshot whose first chunk the leader cannot read yet, and updates more large messages than the snapshot
/// admits. Returns the cluster, the leader and the updates.
fn cluster_under_backpressure() -> (Cluster, usize, Vec<ApiRequest>) {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let leader = c.wait_for_leader();
    let follower = (leader + 1) % 3;
    c.log_in(leader, 1, "alice");
    c.crash(follower);
    c.advance(5 * SECOND);
    let mut updates = Vec::new();
    for n in 0..MESSAGES {
        let id = c.send_acked(leader, 1, "bob", &format!("m{n}")).2;
        assert_eq!(count_accepted(&mut c, leader, &[edit(id, 0, &"x".repeat(PAYLOAD_BYTES)).into()]), 1);
        updates.push(if n % 2 == 0 { edit(id, 1, "short").into() } else { recall(id).into() });
    }
    let small_updates: Vec<ApiRequest> = Vec::from_iter((0..SMALL_MESSAGES).map(|n| {
        let id = c.send_acked(leader, 1, "bob", &format!("s{n}")).2;
        assert_eq!(count_accepted(&mut c, leader, &[edit(id, 0, &"x".repeat(SMALL_PAYLOAD_BYTES)).into()]), 1);
        recall(id).into()
    }));
    c.node(leader).failing_scans = Some((Family::Meta, keys::applied_rows_range(SlotId(0)).0.to_vec()));
    c.start(follower);
    wait_until(&mut c, |c| (snapshot_counts(c) == (1, 0)).then_some(()));
    assert_eq!(count_accepted(&mut c, leader, &updates), ADMITTED);
    assert_eq!(count_accepted(&mut c, leader, &updates), ADMITTED, "only the retries of applied updates succeed");
    assert_eq!(count_accepted(&mut c, leader, &small_updates), SMALL_MESSAGES);
    (c, leader, updates)
}

#[test]
fn large_updates_are_rejected_until_snapshot_is_restored() {
    let (mut c, leader, updates) = cluster_under_backpressure();
    c.node(leader).failing_scans = None;
    wait_until(&mut c, |c| (snapshot_counts(c).1 == 1).then_some(()));
    assert_eq!(count_accepted(&mut c, leader, &updates), MESSAGES);
    assert_eq!(snapshot_counts(&c), (1, 1));
}

#[test]
fn stalled_snapshot_stops_rejecting_updates() {
    let (mut c, leader, updates) = cluster_under_backpressure();
    c.advance(10 * SECOND);
    assert_eq!(snapshot_counts(&c), (1, 0), "the follower must still request the first snapshot");
    assert_eq!(count_accepted(&mut c, leader, &updates), MESSAGES);
}

#[test]
fn recall_of_stream_counts_as_large_update() {
    let (mut c, leader, _) = cluster_under_backpressure();
    let ApiRequest::Send(mut send) = send_request("stream", "{}") else { unreachable!() };
    send.setting = Setting::STREAM;
    let responses = call_all(&mut c, leader, vec![ApiRequest::Send(send)]);
    let [ApiResponse::Sent(sent)] = &responses[..] else { panic!("{responses:?}") };
    assert_eq!(count_accepted(&mut c, leader, &[recall(sent.message_id).into()]), 0);
    c.node(leader).failing_scans = None;
    wait_until(&mut c, |c| (snapshot_counts(c).1 == 1).then_some(()));
    assert_eq!(count_accepted(&mut c, leader, &[recall(sent.message_id).into()]), 1);
}
