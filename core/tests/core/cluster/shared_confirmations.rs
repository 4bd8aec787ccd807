//! Tests the confirmation rounds that the slots of a shard share (cluster-and-raft 4.14).

use super::Cluster;
use super::leases::{call_all, slot_leader, sum_counter, three_node_cluster};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::auth::{Authenticate, Credential};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::config::FeatureLevels;
use wukong_core::ids::{Epoch, LinkClass, ShardId, SlotId, slot_of};
use wukong_core::shard_msg::{Notification, ShardMsg};
use wukong_proto::peer::{encode_frame, frame_class};

const SLOTS: u16 = 16;

/// Authenticates one user of each slot that node 0 leads, in one turn. Returns the responses and the number of rounds.
fn authenticate_users(c: &mut Cluster) -> (Vec<ApiResponse>, u64) {
    let led = (0..SLOTS).map(SlotId).filter(|slot| slot_leader(c, *slot) == Some(0));
    let uids = led.filter_map(|slot| (0..).map(|n| format!("u{n}")).find(|uid| slot_of(uid, SLOTS) == slot));
    let credential = Credential::Stored { token: "token".into(), device_flag: 0 };
    let authenticate = |uid: String| ApiRequest::from(Authenticate { uid: uid.into(), credential: credential.clone() });
    let requests = Vec::from_iter(uids.map(authenticate));
    assert!(requests.len() > 2);
    let before = sum_counter(c, |n| n.slot.slot_confirmations);
    let responses = call_all(c, 0, requests);
    (responses, sum_counter(c, |n| n.slot.slot_confirmations) - before)
}

const fn is_served(response: &ApiResponse) -> bool {
    matches!(response, ApiResponse::Authentication(_))
}

#[test]
fn slots_share_a_round_from_level_2() {
    for level in [1, 2] {
        let mut c = Cluster::with_config(3, 1, |config| {
            config.slots = SLOTS;
            config.levels = FeatureLevels { supported: 2, stored: level, initial: level };
        });
        c.advance(7 * SECOND);
        let started = c.time;
        let (responses, rounds) = authenticate_users(&mut c);
        assert!(responses.iter().all(is_served), "{responses:?}");
        assert_eq!(rounds, if level == 2 { 1 } else { responses.len() as u64 });
        assert!(c.time <= started + super::TICK, "the round must not wait for a heartbeat");
    }
}

#[test]
fn earlier_round_does_not_confirm_an_isolated_leader() {
    let mut c = three_node_cluster(SLOTS, 1);
    authenticate_users(&mut c);
    c.freeze(0);
    let (responses, _) = authenticate_users(&mut c);
    assert!(!responses.iter().any(is_served), "{responses:?}");
}

#[test]
fn heartbeat_ends_a_round_whose_messages_are_lost() {
    let mut c = three_node_cluster(SLOTS, 1);
    c.frame_filter = Some(|_, _, frame| {
        let class = frame_class(&frame).and_then(LinkClass::from_u8);
        if class.is_some_and(LinkClass::carries_shard_msgs) { encode_frame(&<_>::default()) } else { frame }
    });
    let started = c.time;
    let (responses, rounds) = authenticate_users(&mut c);
    assert!(rounds == 1 && responses.iter().all(is_served), "{responses:?}");
    assert!((started + 1..started + SECOND / 2).contains(&c.time));
}

#[test]
fn voter_confirms_only_its_current_epoch() {
    let mut c = three_node_cluster(2, 2);
    let slot = SlotId(0);
    let epoch = c.slot_report(slot).expect("the slot has a leader").epoch;
    let follower = (slot_leader(&c, slot).expect("the slot has a leader") + 1) % 3;
    let node = c.node(follower);
    node.hold_shard_msgs = true;
    for (round, epoch) in [(1, Epoch(epoch.0 - 1)), (2, epoch)] {
        let msg = ShardMsg::Notification(Notification::ConfirmLeader { round, slots: vec![(slot, epoch)] });
        node.feed_and_run(0, Input::ShardMsg { from: ShardId(1), msg });
    }
    let confirmed = node.shard_msgs[&(0, 1)].iter().filter_map(|msg| match msg {
        ShardMsg::Notification(Notification::LeaderConfirmed { round, slots }) => Some((*round, slots.len())),
        _ => None,
    });
    assert_eq!(Vec::from_iter(confirmed), [(1, 0), (2, 1)]);
}
