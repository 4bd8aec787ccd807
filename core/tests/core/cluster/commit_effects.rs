//! Tests that a command has all its effects if its leader fails before the commit (semantics 3.3.4, 6.9.4).

use super::Cluster;
use super::leases::call_all;
use crate::support::SECOND;
use crate::updates::recall;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiRequest, ApiResponse, QuitDevices, SetChannel, SetToken};
use wukong_core::ids::channel::{compose, person_key};
use wukong_core::ids::{ChannelKey, SlotId};
use wukong_core::store::Family;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::store::rows::append_checksum;
use wukong_core::tables::users::revocations;
use wukong_core::{CloseReason, limits};

/// Logs Bob in on connection 2 of a follower. Returns the cluster, the leader and that follower.
fn start() -> (Cluster, usize, usize) {
    let mut c = Cluster::new(3, 1);
    c.advance(7 * SECOND);
    let leader = c.wait_for_leader();
    c.log_in((leader + 1) % 3, 2, "bob");
    (c, leader, (leader + 1) % 3)
}

/// Crashes the leader when the followers have received the entry of `request`, but have not synced it.
fn commit_after_crash(c: &mut Cluster, leader: usize, request: ApiRequest) {
    c.nodes.iter_mut().flatten().for_each(|node| node.hold_writes = true);
    assert_eq!(c.node(leader).call_on_shard(0, request), None);
    c.advance(SECOND / 5);
    assert_eq!(c.node(leader).responses, []);
    c.crash(leader);
    for node in c.nodes.iter_mut().flatten() {
        node.hold_writes = false;
        node.release_writes();
    }
}

#[test]
fn deleted_or_recalled_message_is_not_resent() {
    for is_recall in [false, true] {
        let (mut c, leader, owner) = start();
        c.log_in(leader, 1, "alice");
        let [(_, _, id), _] = ["removed", "kept"].map(|msg_no| c.send_acked(leader, 1, "bob", msg_no));
        c.advance(15 * SECOND);
        assert_eq!(c.node(owner).take_recvs(2), [(1, false), (2, false)]);
        let chat = ChannelKey { id: compose("alice", "bob"), kind: 1 };
        let first_step = Deletion::new(chat, Selection::Range { from: 1, to: 1 });
        let Some(ApiResponse::Deletion(step)) = call_all(&mut c, leader, vec![first_step.into()]).pop() else {
            panic!()
        };
        commit_after_crash(&mut c, leader, if is_recall { recall(id).into() } else { (*step).into() });
        c.advance(limits::RECV_RETRY_INTERVAL.as_secs() * SECOND);
        assert_eq!(c.node(owner).take_recvs(2), [(2, true)], "recall: {is_recall}");
    }
}

fn new_token() -> ApiRequest {
    SetToken { uid: "bob".into(), token: "new".into(), device_flag: 0, device_level: 1 }.into()
}

fn revocations() -> [ApiRequest; 3] {
    let ban =
        SetChannel { channel: person_key(&"bob".into()), flags: ChannelFlags { ban: true, ..Default::default() } };
    [new_token(), QuitDevices { uid: "bob".into(), flags: vec![0] }.into(), ban.into()]
}

#[test]
fn revoked_connection_is_closed() {
    for request in revocations() {
        let (mut c, leader, owner) = start();
        commit_after_crash(&mut c, leader, request.clone());
        c.advance(20 * SECOND);
        assert_eq!(c.node(owner).closed.get(&2), Some(&CloseReason::Kicked), "{request:?}");
    }
}

/// Commits `request`, and restarts all replicas before the kick reaches Bob on connection 2 of node 3. That node also
/// has `unreadable_users` users who are checked before Bob, and whose revocations cannot be decoded.
fn restart_replicas_before_kick(request: &ApiRequest, unreadable_users: u64) -> Cluster {
    // Node 3 has no replica of the slot.
    let mut c = Cluster::new(4, 1);
    c.advance(7 * SECOND);
    c.log_in(3, 2, "bob");
    c.log_in(3, 3, "carol");
    // The checksum is valid, so the leader does not give up the slot.
    let mut undecodable = vec![u8::MAX];
    append_checksum(&mut undecodable, 0);
    for user in 0..unreadable_users {
        let uid = format!("a{user}");
        c.log_in(3, 10 + user, &uid);
        for n in 0..3 {
            c.node(n).disk.0.insert((Family::Meta, revocations::key(SlotId(0), &uid).to_vec()), undecodable.clone());
        }
    }
    c.delayed.insert((0, 3));
    assert_eq!(c.node(0).call_on_shard(0, request.clone()), None);
    c.advance(SECOND);
    c.delayed.extend([(1, 2), (2, 1)]);
    (0..3).for_each(|n| c.crash(n));
    c.delayed.clear();
    assert!(c.node(3).closed.is_empty());
    (0..3).for_each(|n| c.start(n));
    c.advance(20 * SECOND);
    c
}

#[test]
fn revoked_connection_is_closed_after_all_replicas_restart() {
    for request in revocations() {
        let mut c = restart_replicas_before_kick(&request, 0);
        assert_eq!(Vec::from_iter(&c.node(3).closed), [(&2, &CloseReason::Kicked)], "{request:?}");
    }
}

#[test]
fn failing_checks_do_not_block_later_users() {
    // More users than `REVOCATION_CHECKS_PER_LOAD`.
    let mut c = restart_replicas_before_kick(&new_token(), 40);
    assert_eq!(Vec::from_iter(&c.node(3).closed), [(&2, &CloseReason::Kicked)]);
}

#[test]
fn revocation_waits_until_failed_check_is_repeated() {
    let (mut c, leader, _) = start();
    // The command below finds its rows in the cache, so only the check reads the disk.
    let logout = || ApiRequest::from(QuitDevices { uid: "bob".into(), flags: vec![1] });
    assert_eq!(call_all(&mut c, leader, vec![logout()]), [ApiResponse::Done]);
    c.advance(SECOND);
    let row = (Family::Meta, revocations::key(SlotId(0), "bob").to_vec());
    c.nodes.iter_mut().flatten().for_each(|node| node.disk.0.get_mut(&row).unwrap()[1] ^= 1);
    c.crash(leader);
    c.advance(7 * SECOND);
    let leader = c.wait_for_leader();
    c.node(leader).hold_loads = true;
    assert_eq!(c.node(leader).call_on_shard(0, logout()), None);
    c.advance(2 * SECOND);
    assert_eq!(c.node(leader).responses, []);
    c.node(leader).hold_loads = false;
    c.advance(2 * SECOND);
    assert_eq!(c.node(leader).responses, [ApiResponse::Done]);
}

#[test]
fn login_after_revocation_survives_failover() {
    let (mut c, leader, owner) = start();
    assert_eq!(call_all(&mut c, leader, vec![new_token()]), [ApiResponse::Done]);
    c.log_in(owner, 3, "bob");
    c.crash(leader);
    c.advance(20 * SECOND);
    assert_eq!(Vec::from_iter(c.node(owner).closed.keys()), [&2]);
}
