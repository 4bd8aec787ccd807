//! Tests that reading a quiesced channel causes only disk reads and never misses an acknowledged message
//! (cluster-and-raft 4.19). A channel *quiesces* (stops its timers and Raft messages) after 10 idle seconds, and is
//! evicted from memory after 60.
//!
//! A replica's *head row* says where its log ends. To confirm that its own log is complete, the slot leader may send a
//! *head request*, which asks another replica for its head rows.
//!
//! To print the results for more channels:
//! `QUIESCED_CHANNELS=10000 cargo test -p wukong-core-tests reading_quiesced_channels -- --nocapture`

use super::hidden_channels::{drop_bulk_sync, hide_channels};
use super::leases::{call_all, slot_leader, sum_counter, three_node_cluster, wait_until};
use super::{Cluster, TICK};
use crate::support::{Node, SECOND, config};
use crate::updates::{edit, message};
use std::ops::Range;
use wukong_core::ShardConfig;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync, SendRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, SlotId};
use wukong_core::store::{Family, keys};
use wukong_proto::{Actor, ReasonCode};

const CONCURRENT_CALLS: usize = 1_000;
const SLOTS: u16 = 64;

/// Makes one API call for each channel. Channel `i` is the person channel between Alice and the user `u{i}`.
fn call_per_channel(
    c: &mut Cluster,
    node_index: usize,
    channels: Range<usize>,
    request: fn(&str) -> ApiRequest,
) -> Vec<ApiResponse> {
    let requests: Vec<_> = channels.map(|i| request(&format!("u{i}"))).collect();
    requests.chunks(CONCURRENT_CALLS).flat_map(|chunk| call_all(c, node_index, chunk.to_vec())).collect()
}

/// Sends one message to each of the channels.
fn send_to_channels(c: &mut Cluster, node_index: usize, channels: Range<usize>) {
    let send = |to: &str| {
        let (from_uid, channel_id, payload) = ("alice".into(), to.into(), "hello".into());
        let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..SendRequest::default() };
        ApiRequest::Send(Box::new(send))
    };
    for response in call_per_channel(c, node_index, channels, send) {
        assert!(matches!(&response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS), "{response:?}");
    }
}

fn sync_request(peer: &str) -> ApiRequest {
    let actor = Actor::from_login_uid("alice");
    let channel_id = peer.into();
    ApiRequest::MessageSync(MessageSync { channel_id, channel_type: 1, ..MessageSync::new(actor) })
}

/// Reads the channels and returns their total number of messages.
fn read_message_count(c: &mut Cluster, node_index: usize, channels: Range<usize>) -> usize {
    let messages = |response| match response {
        ApiResponse::Messages(page) => page.messages.len(),
        other => panic!("{other:?}"),
    };
    call_per_channel(c, node_index, channels, sync_request).into_iter().map(messages).sum()
}

/// Reads the first `channels` channels and ten more that do not exist. Asserts that this causes no slot entries and
/// no writes, and wakes no channel. Returns the number of head requests.
#[allow(clippy::disallowed_macros)]
fn assert_quiesced_reads(c: &mut Cluster, node_index: usize, channels: usize, phase: &str) -> u64 {
    let metrics = |c: &Cluster| {
        let woken = sum_counter(c, |n| n.channel.channels_activated + n.channel.channels_quiesced);
        [
            sum_counter(c, |n| n.slot.slot_entries),
            sum_counter(c, |n| n.store.persists),
            woken,
            sum_counter(c, |n| n.channel.head_requests),
        ]
    };
    let before = metrics(c);
    assert_eq!(read_message_count(c, node_index, 0..channels + 10), channels);
    // Wait for the quiesce timeout. If a read woke a channel that was in memory, the channel quiesces again and is
    // counted in `channels_quiesced`.
    c.advance(11 * SECOND);
    let after = metrics(c);
    let [entries, writes, woken, head_requests] = std::array::from_fn(|i| after[i] - before[i]);
    println!(
        "{channels} channels {phase}: {entries} slot entries, {writes} writes, {woken} woken, \
         {head_requests} head requests"
    );
    assert_eq!((entries, writes, woken), (0, 0, 0), "{phase}");
    head_requests
}

#[test]
#[allow(clippy::disallowed_macros, clippy::disallowed_methods)]
fn reading_quiesced_channels_causes_no_writes_or_wakeups() {
    let channels =
        std::env::var("QUIESCED_CHANNELS").map_or(200, |n| n.parse().expect("QUIESCED_CHANNELS must be a number"));
    let mut c = three_node_cluster(SLOTS, 1);
    let victim = slot_leader(&c, SlotId(0)).expect("the slot must have a leader");
    let reading_node = (victim + 1) % 3;
    send_to_channels(&mut c, reading_node, 0..channels);
    c.advance(12 * SECOND);
    assert_eq!(assert_quiesced_reads(&mut c, reading_node, channels, "in memory"), 0);
    c.advance(50 * SECOND);
    assert_eq!(c.nodes.iter().flatten().map(|node| node.channel_count()).sum::<usize>(), 0);
    assert_eq!(assert_quiesced_reads(&mut c, reading_node, channels, "on disk"), 0);
    let before = c.bytes_sent;
    c.advance(10 * SECOND);
    println!("idle, 3 nodes, {SLOTS} slots: {} bytes/s in total", (c.bytes_sent - before) / 10);
    // Without the passes of bulk sync, the new leaders need head requests.
    c.frame_filter = Some(drop_bulk_sync);
    c.crash(victim);
    wait_until(&mut c, |c| (0..SLOTS).all(|slot| slot_leader(c, SlotId(slot)).is_some()).then_some(()));
    c.advance(SECOND);
    let head_requests = assert_quiesced_reads(&mut c, reading_node, channels, "after a leader crash");
    assert!(
        (1..=2 * channels.div_ceil(CONCURRENT_CALLS)).contains(&(head_requests as usize)),
        "expected at most one head request per node and turn"
    );
    c.frame_filter = None;
    c.advance(30 * SECOND);
    assert_eq!(assert_quiesced_reads(&mut c, reading_node, channels, "after the passes"), 0);
}

/// Crashes all nodes, then restarts `winner` and `other`. Advances only the clock of `winner` until it is elected.
pub fn restart_led_by(c: &mut Cluster, winner: usize, other: usize) {
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|pair| _ = c.partitions.insert(pair));
    for n in 0..3 {
        if c.nodes[n].is_some() {
            c.crash(n);
        }
    }
    c.start(winner);
    c.start(other);
    c.advance(3 * SECOND);
    c.heal();
    for _ in 0..3 * SECOND / TICK {
        c.node(winner).advance(TICK);
        c.run_until_idle();
        // Stop right after the election, because the tests need the winner's log to be stale. With more time, the
        // winner would recover the channels that are marked as dirty (recently written) on `other`, and its log would
        // catch up.
        if slot_leader(c, SlotId(0)) == Some(winner) {
            break;
        }
    }
    assert_eq!(slot_leader(c, SlotId(0)), Some(winner));
}

/// Starts a cluster with one quiesced channel that has one message on every node. Returns (cluster, leader).
fn cluster_with_quiesced_channel() -> (Cluster, usize) {
    // Bulk sync would repair a new leader's stale log before the test can read from it.
    let mut c = Cluster::new(3, 1);
    c.frame_filter = Some(hide_channels);
    c.advance(7 * SECOND);
    let first_leader = c.wait_for_leader();
    send_to_channels(&mut c, first_leader, 0..1);
    c.advance(12 * SECOND);
    (c, first_leader)
}

/// Writes a second message while one node is down, then makes that node the slot leader. Returns the number of messages
/// that a read on that node finds.
fn read_at_lagging_new_leader() -> usize {
    let (mut c, first_leader) = cluster_with_quiesced_channel();
    let offline = (first_leader + 1) % 3;
    c.crash(offline);
    send_to_channels(&mut c, first_leader, 0..1);
    c.advance(25 * SECOND);
    restart_led_by(&mut c, offline, first_leader);
    assert_eq!(c.log_rows(offline).len(), 1);
    read_message_count(&mut c, offline, 0..1)
}

/// Writes a second message that the leader loses in a crash, although both followers have stored it. Returns the number
/// of messages that a read on the restarted leader finds.
fn read_after_leader_lost_write() -> usize {
    let (mut c, first_leader) = cluster_with_quiesced_channel();
    c.node(first_leader).hold_writes = true;
    send_to_channels(&mut c, first_leader, 0..1);
    restart_led_by(&mut c, first_leader, (first_leader + 1) % 3);
    assert_eq!(c.log_rows(first_leader).len(), 1);
    read_message_count(&mut c, first_leader, 0..1)
}

#[test]
fn quiesced_read_does_not_trust_minority_rows() {
    assert_eq!(read_at_lagging_new_leader(), 2);
}

#[test]
fn restarted_leader_does_not_trust_its_local_rows() {
    assert_eq!(read_after_leader_lost_write(), 2);
}

/// Starts one node with two messages in an evicted channel, and with a complete filter of the slot.
fn node_with_filter() -> Node {
    let mut n = Node::new(ShardConfig { slots: 1, ..config(1) });
    ["one", "two"].into_iter().for_each(|text| _ = n.request(message(text)));
    n.idle_for_secs(80);
    let [_, queries] = [(); 2].map(|()| {
        let before = n.queries;
        assert_eq!(n.history("bob", "alice").len(), 2);
        n.queries - before
    });
    assert_eq!((n.channel_count(), queries), (0, 2), "the head row and a page of the log");
    n
}

/// Applies the command of `request` after its call has ended. The call would activate the channel to send a hint.
fn apply_after_timeout(n: &mut Node, request: ApiRequest) {
    n.hold_writes = true;
    assert_eq!(n.call_on_shard(0, request), None);
    n.idle_for_secs(80);
    n.release_writes();
    assert_eq!((n.responses.pop(), n.channel_count()), (Some(ApiResponse::Refused(Refusal::Timeout)), 0));
}

#[test]
fn read_from_the_head_row_sees_edits_and_deletions() {
    let texts = |n: &mut Node| Vec::from_iter(n.history("bob", "alice").into_iter().map(|(_, text)| text));
    let mut edited = node_with_filter();
    let mut deleted = edited.clone();
    let sync =
        MessageSync { channel_id: "bob".into(), channel_type: 1, ..MessageSync::new(Actor::from_login_uid("alice")) };
    let message_id = edited.request(sync).messages[1].message_id;
    apply_after_timeout(&mut edited, edit(message_id, 0, "new").into());
    let channel = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    // The first step of a deletion only reads.
    let deletion = deleted.request(Deletion::new(channel, Selection::Range { from: 1, to: 1 }));
    apply_after_timeout(&mut deleted, deletion.into());
    for (mut n, expected) in [(edited, &["one", "new"][..]), (deleted, &["two"])] {
        assert_eq!(texts(&mut n), expected);
        // After a restart, the scan for the filter finds the log.
        let mut n = n.crash_and_restart();
        assert_eq!([texts(&mut n), texts(&mut n)], [expected; 2]);
    }
}

#[test]
fn read_from_the_head_row_sees_a_channel_that_was_dirty_before_the_restart() {
    let mut n = node_with_filter();
    // The head row gets this message only later. A failed load then keeps the channel out of memory.
    n.request(message("three"));
    let head_key = keys::head(SlotId(0), &ChannelKey { id: compose("alice", "bob"), kind: 1 });
    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    n.corrupt_rows.push((Family::Raft, head_key.to_vec()));
    n.boot_all();
    n.history("bob", "cat");
    n.corrupt_rows.clear();
    n.idle_for_secs(80);
    assert_eq!(n.channel_count(), 0);
    assert_eq!(n.history("bob", "alice").len(), 3);
}

#[test]
fn leader_without_quorum_rejects_reads_even_of_missing_channels() {
    let (mut c, first_leader) = cluster_with_quiesced_channel();
    c.freeze(first_leader);
    let responses = call_per_channel(&mut c, first_leader, 0..2, sync_request);
    assert!(responses.iter().all(|response| matches!(response, ApiResponse::Refused(_))), "{responses:?}");
}
