//! Tests how a standalone node handles data that stays unreadable.

use crate::support::{Node, SECOND, config, group_send};
use wukong_core::ShardConfig;
use wukong_core::api::{ApiResponse, ChangeList, ListChange, SetToken};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_core::store::{Family, keys};
use wukong_proto::ReasonCode;

/// Runs the node for ten minutes, and returns the number of loads in the last of them.
fn loads_in_tenth_minute(n: &mut Node) -> u64 {
    n.idle_for_secs(540);
    let before = n.counter("loads");
    n.idle_for_secs(60);
    n.counter("loads") - before
}

#[test]
fn unreadable_member_list_is_retried_with_backoff() {
    let mut n = Node::new(config(1));
    let (channel, uids) = (ChannelKey { id: "g".into(), kind: 2 }, vec!["alice".into(), "bob".into()]);
    assert_eq!(
        n.call(ChangeList { channel, list: ListKind::Members, change: ListChange::Add(uids) }),
        ApiResponse::Done
    );
    n.log_in(0, 1, "alice");
    n.log_in(0, 2, "bob");
    // Only the scan of the list fails. The lookup of the sender is a point read.
    n.failing_scans = Some((Family::Meta, keys::singleton(slot_of("g", 64), keys::table::MEMBERS).to_vec()));
    n.send_bytes(1, &group_send("g", "m1"));
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SUCCESS);
    assert!((1..10).contains(&loads_in_tenth_minute(&mut n)));
    assert_eq!((n.take_recvs(2).len(), n.failed_push_reads.last().map(|channel| &*channel.id)), (0, Some("g")));
    n.failing_scans = None;
    n.idle_for_secs(31);
    assert!(!n.take_recvs(2).is_empty());
}

#[test]
fn unreadable_dirty_channel_is_loaded_again_with_backoff() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m1", "text");
    let mut n = Node::unstarted(n.disk, 2, n.config, n.now.wall.0);
    n.failing_scans = Some((Family::Log, Vec::new()));
    n.boot_all();
    assert!((1..20).contains(&loads_in_tenth_minute(&mut n)));
    n.failing_scans = None;
    n.idle_for_secs(31);
    let channel = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    assert_eq!(n.shards[0].as_ref().unwrap().view().channel_seqs(&channel), Some((1, 1)));
}

#[test]
fn send_to_user_of_stopped_slot_is_rejected_at_once() {
    let mut n = Node::new(ShardConfig { overlay_rows_max: 0, ..config(1) });
    let (slot, user) = (slot_of("bob", 64), ChannelKey { id: "bob".into(), kind: 1 });
    assert!(slot != slot_of("alice", 64) && slot != slot_of(compose("alice", "bob"), 64));
    n.disk.0.insert((Family::Meta, keys::record(slot, &user).to_vec()), b"corrupt".to_vec());
    let response = n.call(SetToken { uid: "bob".into(), token: "t".into(), device_flag: 0, device_level: 1 });
    assert!(matches!(response, ApiResponse::Refused(_)), "the slot must stop: {response:?}");
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m1", "text");
    n.advance(SECOND / 10);
    assert_eq!(n.take_acks(1).pop().map(|ack| ack.0), Some(ReasonCode::SYSTEM_ERROR));
    // The group has the same id as the user, so its own slot has stopped. That is not overload.
    n.send_bytes(1, &group_send("bob", "m2"));
    assert_eq!(n.take_acks(1).pop().map(|ack| ack.0), Some(ReasonCode::SYSTEM_ERROR));
    assert_eq!(n.counter("queue_refusals"), 0);
}
