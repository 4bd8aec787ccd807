//! Tests that a subscription continues without a gap when the channel's leader changes or is unreachable.

use super::{Cluster, Topology, replica};
use crate::subscriptions::{FAN, HOST, add_to, send, set_open, sub_frame, take_seqs, take_sub_acks};
use crate::support::SECOND;
use wukong_core::api::{ApiResponse, QuitDevices};
use wukong_core::ids::slot_of;
use wukong_core::store::lists::ListKind;
use wukong_proto::Flags;

/// Returns the cluster, and the nodes of the leader, the host and the subscribed fan.
fn cluster_with_subscriber() -> (Cluster, [usize; 3]) {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let (host, fan) = ((leader + 1) % 3, (leader + 2) % 3);
    c.log_in(host, HOST, "host");
    c.log_in(fan, FAN, "fan");
    c.node(leader).call_on_shard(0, set_open(true).into());
    c.node(leader).call_on_shard(0, add_to(ListKind::Members, "host").into());
    c.advance(SECOND);
    c.node(fan).send_bytes(FAN, &sub_frame("room", 9, 0));
    c.advance(SECOND);
    assert_eq!(take_sub_acks(c.node(fan), FAN), [(0, 1)]);
    (c, [leader, host, fan])
}

#[test]
fn subscriber_gets_messages_that_a_failed_leader_did_not_pass_on() {
    for fail in [Cluster::crash, Cluster::freeze] {
        let (mut c, [leader, host, fan]) = cluster_with_subscriber();
        send(c.node(host), 3, Flags::default());
        // The fan's node does not run, so it fetches nothing before the failure.
        while c.forward_frames(host) | c.forward_frames(leader) {}
        assert_eq!((c.node(host).take_acks(HOST).len(), c.node(fan).take_recvs(FAN)), (3, vec![]));
        fail(&mut c, leader);
        c.advance(8 * SECOND);
        assert_eq!(take_seqs(c.node(fan), FAN), [1, 2, 3]);
        send(c.node(host), 1, Flags::default());
        c.advance(SECOND / 2);
        assert_eq!(take_seqs(c.node(fan), FAN), [4]);
    }
}

#[test]
fn subscriber_who_was_denied_before_a_failover_gets_no_later_message() {
    let (mut c, [leader, host, fan]) = cluster_with_subscriber();
    c.node(leader).call_on_shard(0, add_to(ListKind::Denied, "fan").into());
    while c.forward_frames(host) | c.forward_frames(leader) {}
    send(c.node(host), 1, Flags::default());
    while c.forward_frames(host) | c.forward_frames(leader) {}
    assert_eq!(c.node(host).take_acks(HOST).len(), 1);
    c.crash(leader);
    c.advance(8 * SECOND);
    assert_eq!(take_sub_acks(c.node(fan), FAN), [(1, 4)]);
}

#[test]
fn subscriber_who_missed_a_kick_gets_no_later_message() {
    // With one replica, each slot has a fixed leader.
    let members: Vec<_> = (0..3).map(|n| (replica(n), format!("n{n}"))).collect();
    let mut c = Cluster::with_config(3, 1, |config| {
        (config.slots, config.topology) = (3, Some(Topology::bootstrap(&members, 3, 1)));
        config.jwt_login = true;
    });
    c.advance(10 * SECOND);
    let mut leader_of = |key: &str| {
        let leads = |n: &usize| c.node(*n).shards[0].as_ref().unwrap().view().leads_slot(slot_of(key, 3)) == Some(true);
        (0..3).find(leads).unwrap()
    };
    let room = leader_of("room");
    let (authority, owner) = ((room + 1) % 3, (room + 2) % 3);
    let [revoked, other] =
        [authority, owner].map(|n| (0..99).map(|i| format!("fan{i}")).find(|uid| leader_of(uid) == n).unwrap());
    c.log_in(room, HOST, "host");
    c.node(room).call_on_shard(0, set_open(true).into());
    c.node(room).call_on_shard(0, add_to(ListKind::Members, "host").into());
    c.advance(SECOND);
    for (conn, uid) in [(FAN, &revoked), (FAN + 1, &other)] {
        c.log_in(owner, conn, uid);
        c.node(owner).send_bytes(conn, &sub_frame("room", 9, 0));
        c.advance(SECOND);
        assert_eq!(take_sub_acks(c.node(owner), conn), [(0, 1)]);
    }
    c.partition(authority, owner);
    let response = c.node(authority).call_on_shard(0, QuitDevices { uid: revoked.into(), flags: vec![0, 1, 2] }.into());
    c.advance(2 * SECOND);
    assert_eq!(response.or_else(|| c.node(authority).responses.pop()), Some(ApiResponse::Done));
    send(c.node(room), 1, Flags::default());
    c.advance(SECOND / 2);
    assert_eq!(c.node(room).take_acks(HOST).len(), 1);
    c.heal();
    c.advance(2 * SECOND);
    assert_eq!([FAN, FAN + 1].map(|conn| take_seqs(c.node(owner), conn)), [vec![], vec![1]]);
}
