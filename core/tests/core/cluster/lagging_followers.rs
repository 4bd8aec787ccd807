//! Tests followers that were offline, are slow or are low on disk space. Such a follower must overload neither itself
//! nor its leaders, and must catch up later.

use super::failover::{MS, OK};
use super::hidden_channels::hide_channels;
use super::leases::{call_all, sum_counter, three_node_cluster, wait_until};
use super::{Cluster, TICK};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, SendRequest};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, SlotId, slot_of};
use wukong_core::page_sizes::limits::CHANNEL_TAIL_BYTES;
use wukong_core::store::Family;

#[test]
fn returning_node_catches_up_one_page_of_channels_at_a_time() {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.peer_up = 4);
    c.frame_filter = Some(hide_channels);
    c.advance(2 * SECOND);
    c.log_in(0, 1, "alice");
    c.partition(0, 2);
    (0..10).for_each(|i| assert_eq!(c.send_acked(0, 1, &format!("u{i}"), "missed").0, OK));
    c.advance(100 * MS);
    c.heal();
    c.run_until_idle();
    for stored in [4, 8, 10] {
        assert_eq!(c.log_rows(2).len(), stored);
        c.advance(20 * MS);
    }
}

#[test]
fn concurrent_log_reads_for_returning_node_are_limited() {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.log_reads = 2);
    c.advance(2 * SECOND);
    c.log_in(0, 1, "alice");
    c.partition(0, 2);
    // The messages of each channel do not fit in the leader's cache of recent entries, so the leader has to read them
    // from disk for node 2.
    (0..14).for_each(|i| send_sized(&mut c, &format!("u{}", i / 2), i, CHANNEL_TAIL_BYTES));
    c.node(0).hold_loads = true;
    c.heal();
    c.advance(100 * MS);
    let reads = c.node(0).shards[0].as_ref().unwrap().view().in_flight();
    // The two values are the numbers of active and of queued log reads. There is one read for each of the 7 channels.
    let reads: Vec<usize> = reads.iter().filter(|(name, _)| name.ends_with("for followers")).map(|(_, n)| *n).collect();
    assert_eq!(reads, [2, 5]);
    c.node(0).hold_loads = false;
    c.advance(TICK);
    assert_eq!(c.log_rows(2).len(), 14);
}

fn send_request(to: &str, bytes: usize) -> ApiRequest {
    let (from_uid, channel_id, payload) = ("alice".into(), to.into(), vec![b'x'; bytes].into());
    ApiRequest::Send(Box::new(SendRequest {
        from_uid,
        channel_id,
        channel_type: 1,
        payload,
        wait: true,
        ..Default::default()
    }))
}

fn send_sized(c: &mut Cluster, to: &str, msg_no: usize, bytes: usize) {
    c.node(0).send(1, to, &msg_no.to_string(), &"x".repeat(bytes));
    assert_eq!(wait_until(c, |c| c.node(0).take_acks(1).pop()).0, OK);
}

#[test]
fn follower_with_stalled_disk_defers_entries_over_write_queue_limit() {
    // With 16 shards, each shard's share of `WRITE_QUEUE_BYTES_MAX` is 16 MiB.
    let mut c = three_node_cluster(1, 16);
    c.log_in(0, 1, "alice");
    (0..40).for_each(|i| send_sized(&mut c, &format!("u{i}"), 0, 1));
    c.node(2).hold_writes = true;
    (0..40).for_each(|i| send_sized(&mut c, &format!("u{i}"), 1, 500_000));
    let written = c.node(2).shards[0].as_ref().unwrap().view().counters().store.persisted_bytes;
    assert!(written < 17 << 20 && sum_counter(&c, |counters| counters.shard.entries_deferred) > 0, "{written} bytes");
    c.node(2).release_writes();
    wait_until(&mut c, |c| {
        (c.node(2).disk.0.keys().filter(|(family, _)| *family == Family::Log).count() == 80).then_some(())
    });
}

#[test]
fn follower_low_on_disk_space_defers_entries_until_space_is_free() {
    // With 16 shards, each shard's share of `LOW_SPACE_ENTRIES_BYTES` is 2 MiB.
    let mut c = three_node_cluster(1, 16);
    c.log_in(0, 1, "alice");
    c.feed_all_shards(2, &Input::DiskSpace { low: true });
    (0..8).for_each(|i| send_sized(&mut c, "bob", i, 500_000));
    c.advance(SECOND);
    assert_eq!(c.log_rows(2).len(), 5);
    c.feed_all_shards(2, &Input::DiskSpace { low: false });
    wait_until(&mut c, |c| (c.log_rows(2).len() == 8).then_some(()));
}

#[test]
fn uncommitted_leader_writes_do_not_block_followers_on_same_shard() {
    // Slots 0 and 16 are on the same shard. Node 0 leads slot 0, and node 1 leads slot 16.
    let mut c = three_node_cluster(17, 16);
    let uids_in_slot =
        |slot| (0..).map(|n| format!("u{n}")).filter(move |to| slot_of(compose("alice", to), 17) == SlotId(slot));
    let send = |c: &mut Cluster, node_index: usize, to: &str, bytes: usize| {
        c.node(node_index).feed_and_run(0, Input::Call { call: CallId(1), request: send_request(to, bytes) });
        c.advance(TICK);
    };
    let (own, other): (Vec<String>, _) = (uids_in_slot(0).take(8).collect(), uids_in_slot(16).next().unwrap());
    own.iter().chain([&other]).for_each(|to| send(&mut c, 0, to, 1));
    (c.node(1).hold_writes, c.node(2).hold_writes) = (true, true);
    own.iter().cycle().take(56).for_each(|to| send(&mut c, 0, to, 500_000));
    assert!(
        sum_counter(&c, |counters| counters.overload.disk_refusals) > 0,
        "node 0 must exceed its write queue limit"
    );
    send(&mut c, 1, &other, 1);
    assert_eq!((c.log_rows(0).len(), sum_counter(&c, |counters| counters.shard.entries_deferred)), (9 + 8 + 1, 0));
}

#[test]
fn unresponsive_follower_is_sent_little_data() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    send_sized(&mut c, "bob", 0, 1);
    c.freeze(2);
    (1..100).for_each(|i| send_sized(&mut c, "bob", i, 2_000));
    c.advance(2 * SECOND);
    let before = c.bytes_sent;
    c.advance(3 * SECOND);
    assert!(c.bytes_sent - before < 20_000, "{} bytes", c.bytes_sent - before);
}

/// Regression test. When a node becomes reachable again, the leader of each channel whose messages it missed contacts
/// it. With 21,000 or more channels, this traffic used to break every new link to the node. To run the test at that
/// size:
/// `FAILOVER_CHANNELS=25000 cargo test --release -p wukong-core-tests missed_many`
#[test]
#[allow(clippy::disallowed_methods)]
fn node_that_missed_many_channels_catches_up_without_link_reset() {
    let channels: usize =
        std::env::var("FAILOVER_CHANNELS").map_or(600, |n| n.parse().expect("FAILOVER_CHANNELS must be a number"));
    let mut c = three_node_cluster(1, 1);
    c.partition(0, 2);
    let messages: Vec<_> = (0..channels).map(|i| send_request(&format!("u{i}"), 1)).collect();
    messages.chunks(200).for_each(|chunk| drop(call_all(&mut c, 0, chunk.to_vec())));
    c.heal();
    let link_count = c.link_count;
    c.advance(5 * SECOND);
    assert_eq!((c.log_rows(2).len(), c.link_count), (channels, link_count));
}
