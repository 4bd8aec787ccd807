//! Multi-node tests. [`Cluster`] connects real shards through an in-memory network.
//!
//! The tests in this file cover slot elections and channel replication. They also check that acknowledged messages
//! survive the crash of any node.

mod admission;
mod bad_stores;
mod bounded_work;
mod bulk_sync;
mod calls;
mod channel_lifecycle;
mod clocks;
mod commit_effects;
mod controller;
mod conversation_sync;
mod directory;
mod drain;
mod erasure;
mod failover;
mod full_disks;
mod head_rebuild;
mod hidden_channels;
mod hook_batches;
mod hook_drain;
mod impaired;
mod intact_copies;
mod interrupted_work;
mod invalid_input;
mod lagging_followers;
mod large_groups;
mod leases;
mod levels;
mod link_costs;
mod members;
mod message_costs;
mod messenger_costs;
mod move_barrier;
mod moves;
mod outbox;
mod phones;
mod presence;
mod push;
mod push_credit;
mod quiesced_reads;
mod read_retries;
mod replicas;
mod retention_scan;
mod send_forwarding;
mod sessions;
mod setting_groups;
mod shard_maps;
mod shared_confirmations;
mod snapshots;
mod state;
mod subscriptions;
mod transfer;
mod unreliable_links;
mod updates;
mod zones;

use crate::support::{Disk, Node, SECOND, START_WALL_MS, config};
use wukong_core::api::{ApiRequest, ApiResponse, SetToken};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, Epoch, Position, SlotId};
use wukong_core::store::rows::{CommitHint, RowFormat, SnapshotRow};
use wukong_core::store::topology::Topology;
use wukong_core::store::{Family, Record, keys};
use wukong_core::{Input, ShardConfig};
use wukong_proto::ReasonCode;
use wukong_testkit::{Clients, TICK, bootstrap_topology, initial_state, replica};

type Cluster = wukong_testkit::Cluster<Clients>;

#[test]
fn acked_messages_are_replicated_to_all_three_nodes() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for i in 1..=20 {
        let ack = c.send_acked(leader, 1, "bob", &format!("m{i}"));
        assert_eq!((ack.0, ack.1), (ReasonCode::SUCCESS, i));
    }
    c.advance(SECOND);
    assert_eq!(c.log_rows(0).len(), 20);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn leader_crashes_do_not_lose_duplicate_or_reorder_acked_messages() {
    let mut c = Cluster::new(3, 1);
    let mut acked = Vec::new();
    for round in 0..6 {
        let leader = c.wait_for_leader();
        let conn = 10 + round;
        c.log_in(leader, conn, "alice");
        for i in 0..5 {
            let msg_no = format!("r{round}-{i}");
            let (reason, seq, id) = c.send_acked(leader, conn, "bob", &msg_no);
            assert_eq!(reason, ReasonCode::SUCCESS, "{msg_no}");
            acked.push((seq, id, msg_no));
        }
        // A resend gets the same ack.
        let (seq, id, msg_no) = acked[acked.len() - 3].clone();
        assert_eq!(c.send_acked(leader, conn, "bob", &msg_no), (ReasonCode::SUCCESS, seq, id));
        c.crash(leader);
        c.advance(SECOND * 4);
        c.start(leader);
        c.advance(SECOND);
    }
    let seqs: Vec<u64> = acked.iter().map(|(seq, ..)| *seq).collect();
    assert_eq!(seqs, (1..=30).collect::<Vec<u64>>());
    c.advance(SECOND * 5);
    for n in 0..3 {
        assert_eq!(c.log_rows(n), acked, "node {n}");
    }
}

#[test]
fn partitioned_leader_acks_nothing() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    others.iter().for_each(|n| c.partition(leader, *n));
    c.node(leader).send(1, "bob", "alone", "alone");
    c.advance(SECOND * 4);
    let acks = c.node(leader).take_acks(1);
    assert!(acks.iter().all(|a| a.0 != ReasonCode::SUCCESS), "{acks:?}");
    let new_leader = c.wait_for_leader();
    assert_ne!(new_leader, leader, "the majority must elect a new leader");
    c.log_in(new_leader, 2, "alice");
    assert_eq!(c.send_acked(new_leader, 2, "bob", "after").1, 2);
    c.heal();
    c.advance(SECOND * 5);
    let payloads: Vec<String> = c.log_rows(leader).into_iter().map(|(.., payload)| payload).collect();
    assert_eq!(
        payloads,
        ["before", "after", "alone"],
        "the uncommitted entry must be truncated, then resent by the connection's owner"
    );
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn channel_leader_follows_slot_leader_after_cluster_restart() {
    for restarts in 1..=6 {
        let mut c = Cluster::new(3, 1);
        let leader = c.wait_for_leader();
        c.log_in(leader, 1, "alice");
        assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
        for _ in 0..restarts {
            (0..3).for_each(|n| c.crash(n));
            c.advance(SECOND / 10);
            (0..3).for_each(|n| c.start(n));
            let leader = c.wait_for_leader();
            c.log_in(leader, 2, "alice");
            let started = c.time;
            assert_eq!(c.send_acked(leader, 2, "bob", "before").1, 1);
            assert!(
                c.time - started < SECOND,
                "{restarts} restarts: the ack took {} ms",
                (c.time - started) / 1_000_000
            );
        }
    }
}

#[test]
fn stalled_leader_with_open_links_is_replaced() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
    c.advance(SECOND);
    c.freeze(leader);
    c.advance(SECOND * 8);
    let new_leader = c.wait_for_leader();
    assert_ne!(new_leader, leader, "another node must lead the slot");
    c.log_in(new_leader, 2, "alice");
    assert_eq!(c.send_acked(new_leader, 2, "bob", "after").1, 2, "the new leader must also take over the channel");
    c.heal();
    c.advance(SECOND * 3);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
    assert_eq!(c.log_rows(leader).len(), 2);
}

/// Simulates a crash during a snapshot restore. The log already starts at the snapshot's position, but the snapshot's
/// rows are only *staged*: they are stored separately and not yet copied to the slot's tables. After the restart, the
/// node must apply the staged rows before it serves requests.
#[test]
fn staged_snapshot_is_restored_at_boot() {
    let token = |n: &Node| n.disk.0.get(&(Family::Meta, keys::device(SlotId(0), "u", 1).to_vec())).cloned();
    let mut source_node = Node::new(ShardConfig { slots: 1, ..config(1) });
    let set_token =
        ApiRequest::SetToken(SetToken { uid: "u".into(), token: "t".into(), device_flag: 1, device_level: 0 });
    assert_eq!(source_node.call(set_token), ApiResponse::Done);
    let row = token(&source_node).expect("the token must be stored");

    let base = Position { epoch: Epoch(4), index: 70 };
    let staged_key = keys::snapshot_row(SlotId(0), &keys::device(SlotId(0), "u", 1)[2..]);
    let snapshot_row = SnapshotRow { base }.to_bytes();
    let singleton_key = |table| keys::singleton(SlotId(0), table).to_vec();
    let put = |disk: &mut Disk, family, key: Vec<u8>, row: &[u8]| disk.0.insert((family, key), row.to_vec());
    let mut disk = Disk::default();
    put(&mut disk, Family::Raft, singleton_key(keys::table::COMMIT_HINT), &CommitHint { hw: 70, base }.to_bytes());
    put(&mut disk, Family::Raft, staged_key.to_vec(), &row);
    put(&mut disk, Family::Meta, keys::device(SlotId(0), "gone", 1).to_vec(), b"a row of before");
    let boot = |disk: Disk| {
        let mut node = Node::unstarted(disk, 1, ShardConfig { slots: 1, ..config(1) }, START_WALL_MS);
        node.boot_all();
        node.run_until_idle();
        node
    };
    let leads_slot = |n: &Node| n.shards[0].as_ref().and_then(|s| s.view().leads_slot(SlotId(0)));
    assert_eq!(
        leads_slot(&boot(disk.clone())),
        Some(false),
        "the slot must stop if the last snapshot chunk is missing"
    );

    put(&mut disk, Family::Raft, singleton_key(keys::table::SNAPSHOT), &snapshot_row);
    let node = boot(disk);
    assert_eq!((leads_slot(&node), token(&node).as_deref()), (Some(true), Some(&row[..])));
    let rows = |family| node.disk.0.keys().filter(|(f, _)| *f == family).map(|(_, k)| k.clone()).collect::<Vec<_>>();
    assert_eq!(rows(Family::Meta).len(), 3, "only the token, the applied index and the presence row must remain");
    // 0x06 and 0x07 are the tables `SNAPSHOT` and `SNAPSHOT_ROW`.
    assert!(!rows(Family::Raft).iter().any(|k| [0x06, 0x07].contains(&k[2])), "the staged snapshot must be removed");
}

#[test]
fn bulk_sync_repairs_replica_that_missed_quiesced_writes() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "m1").1, 1);
    // Let the channel quiesce (become idle) first. Otherwise the channel would still be marked as dirty on the node
    // that crashes. After its restart, that node would report the channel, and the channel would be repaired without
    // bulk sync.
    c.advance(SECOND * 12);
    let offline = (leader + 1) % 3;
    c.crash(offline);
    for i in 2..=6 {
        assert_eq!(c.send_acked(leader, 1, "bob", &format!("m{i}")).1, i);
    }
    // The channel quiesces again. The other nodes then restart, which loses their in-memory record that the offline
    // node is lagging.
    c.advance(SECOND * 25);
    for n in (0..3).filter(|n| *n != offline) {
        c.crash(n);
        c.start(n);
        c.advance(SECOND * 4);
    }
    assert_eq!(c.log_rows(offline).len(), 1);
    c.start(offline);
    c.advance(SECOND * 3);
    assert_eq!(c.log_rows(offline).len(), 6);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn stopped_slot_leaves_no_expired_timer() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let follower = (leader + 1) % 3;
    // On the follower, corrupt a row that the next command reads.
    let channel = ChannelKey { id: "u".into(), kind: 1 };
    let row = (Family::Meta, keys::record(SlotId(0), &channel).to_vec());
    c.node(follower).disk.0.insert(row, b"corrupt".to_vec());
    let request =
        ApiRequest::SetToken(SetToken { uid: "u".into(), token: "t".into(), device_flag: 0, device_level: 1 });
    c.node(leader).feed(0, Input::Call { call: CallId(1), request });
    // Advance by half a heartbeat interval, so that the election timers are not due yet.
    c.advance(50_000_000);
    assert_eq!(c.node(leader).responses.pop(), Some(ApiResponse::Done));
    let mut now = c.node(follower).now;
    let mut shard = c.node(follower).shards[0].clone().expect("the shard must be running");
    now.mono.0 += 60 * SECOND;
    for _ in 0..100 {
        shard.handle(now, Input::Deadline);
        while shard.poll_output().is_some() {}
    }
    assert!(shard.poll_timeout().is_none_or(|(at, _)| at > now.mono), "{:?}", shard.poll_timeout());
}
