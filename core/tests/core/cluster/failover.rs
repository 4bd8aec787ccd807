//! Tests how quickly slots, channels and users are served again after their leader crashes.
//!
//! Node 0 is the first leader of slot 0. All times are simulated. Network transfers and disk syncs take no time.

use super::hidden_channels::hide_channels;
use super::leases::{slot_leader, sum_counter, three_node_cluster, wait_until};
use super::{Cluster, TICK, replica};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, SetToken};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, Incarnation, LinkEnd, ShardAddr, SlotId, slot_of};
use wukong_core::store::{Family, keys};
use wukong_proto::{Frame, ReasonCode};

/// One millisecond in nanoseconds.
pub const MS: u64 = SECOND / 1_000;
pub const OK: ReasonCode = ReasonCode::SUCCESS;

pub fn set_token_call(uid: &str) -> Input {
    let request =
        ApiRequest::SetToken(SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 });
    Input::Call { call: CallId(1), request }
}

fn notify_peer_down(c: &mut Cluster, n: usize, peer: usize, end: LinkEnd) {
    c.feed_all_shards(n, &Input::PeerDown { node: replica(peer).node, incarnation: Incarnation(1), end });
}

#[test]
fn leader_crash_needs_one_election_for_any_detection_order_and_log() {
    for (first_notified, second_notified) in [(1, 2), (2, 1)] {
        for shorter_log in [None, Some(1), Some(2)] {
            for delay_ms in [0, 20, 50, 300] {
                let mut c = three_node_cluster(1, 1);
                c.log_in(1, 1, "alice");
                assert_eq!(c.send_acked(1, 1, "bob", "before").0, OK);
                c.partitions.extend(shorter_log.map(|n| (0, n)));
                c.node(0).feed_and_run(0, set_token_call("u"));
                c.run_until_idle();
                c.nodes[0] = None;
                notify_peer_down(&mut c, first_notified, 0, LinkEnd::Lost);
                c.advance(delay_ms * MS);
                notify_peer_down(&mut c, second_notified, 0, LinkEnd::Lost);
                let started = c.time;
                assert_eq!(c.send_acked(1, 1, "bob", "after").1, 2);
                let epoch = c.node(1).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).epoch.0;
                let elapsed_ms = (c.time - started) / MS;
                assert!(
                    elapsed_ms <= 60 && epoch == 2,
                    "{first_notified}, {shorter_log:?}, {delay_ms}: {elapsed_ms} ms, epoch {epoch}"
                );
            }
        }
    }
}

#[test]
fn one_broken_link_does_not_depose_leader() {
    let mut c = three_node_cluster(1, 1);
    c.partition(0, 1);
    c.advance(3 * SECOND);
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0));
}

/// Tells all nodes that the links of the leader (node 0) were reset, and reconnects the links 250 ms later. Returns the
/// index of the node that leads afterwards.
fn leader_after_resets() -> Option<usize> {
    let mut c = three_node_cluster(1, 1);
    c.freeze(0);
    for (n, peer) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        notify_peer_down(&mut c, n, peer, LinkEnd::Reset);
    }
    c.advance(SECOND / 4);
    c.heal();
    c.advance(SECOND);
    slot_leader(&c, SlotId(0))
}

#[test]
fn link_reset_does_not_start_election() {
    assert_eq!(leader_after_resets(), Some(0));
}

#[test]
fn slot_fails_over_when_leader_replica_is_corrupt() {
    let mut c = three_node_cluster(1, 1);
    let row = keys::record(SlotId(0), &ChannelKey { id: "u".into(), kind: 1 });
    c.node(0).disk.0.insert((Family::Meta, row.to_vec()), b"corrupt".to_vec());
    c.node(0).feed_and_run(0, set_token_call("u"));
    c.advance(TICK);
    assert_eq!(c.node(1).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).leader, ShardAddr::NONE);
    c.node(1).feed_and_run(0, set_token_call("v"));
    assert_eq!(wait_until(&mut c, |c| c.node(1).responses.pop()), ApiResponse::Done);
}

/// Crashes the leader while 60 channels are *dirty*: they were written recently, so a new slot leader must recover
/// them. Then sends to one of them. Returns the number of these channels that the new leader leads when that SEND is
/// acknowledged.
fn channels_led_at_ack() -> u64 {
    let mut c = three_node_cluster(1, 1);
    c.log_in(1, 1, "alice");
    (0..60).for_each(|i| assert_eq!(c.send_acked(1, 1, &format!("u{i}"), "before").0, OK));
    c.crash(0);
    assert_eq!(c.send_acked(1, 1, "u59", "after").0, OK);
    let led_count = |c: &mut Cluster| {
        let view = c.node(1).shards[0].as_ref().unwrap().view();
        (0..60).filter(|i| view.leads_channel(&ChannelKey { id: compose("alice", &format!("u{i}")), kind: 1 })).count()
    };
    let led_at_ack = led_count(&mut c);
    c.advance(SECOND / 4);
    assert_eq!(led_count(&mut c), 60);
    led_at_ack as u64
}

#[test]
fn channel_with_pending_send_is_recovered_before_dirty_channels() {
    assert_eq!(channels_led_at_ack(), 1);
}

#[test]
fn failover_writes_no_slot_entry_per_channel() {
    let entries_for = |channels: usize| {
        let mut c = three_node_cluster(1, 1);
        c.log_in(1, 1, "alice");
        let send_to_all = |c: &mut Cluster, msg_no: &str, seq| {
            (0..channels).for_each(|i| assert_eq!(c.send_acked(1, 1, &format!("u{i}"), msg_no).1, seq));
            c.advance(SECOND);
        };
        send_to_all(&mut c, "before", 1);
        c.crash(0);
        send_to_all(&mut c, "after", 2);
        sum_counter(&c, |counters| counters.slot.slot_entries)
    };
    assert_eq!(entries_for(60), entries_for(1));
}

/// Crashes the leader after it acknowledged nine messages that node 1 has not received. Node 1 then becomes the leader.
/// Returns how many of these messages reach their recipients within two seconds.
fn pushes_by_lagging_new_leader() -> usize {
    // Bulk sync would also find these few channels in time, and so hide a missing request for the dirty lists.
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.dirty = 2);
    c.frame_filter = Some(hide_channels);
    c.advance(2 * SECOND);
    c.log_in(0, 100, "alice");
    for i in 0..9 {
        c.log_in(1, i, &format!("u{i}"));
        assert_eq!(c.send_acked(0, 100, &format!("u{i}"), "before").0, OK);
    }
    // Wait until the channels are idle and no longer dirty. Node 1 misses the next messages, so its own disk does not
    // show that the channels become dirty again.
    c.advance(12 * SECOND);
    (0..9).for_each(|i| assert_eq!(c.node(1).take_frames(i).len(), 1));
    c.delayed.insert((0, 1));
    (0..9).for_each(|i| assert_eq!(c.send_acked(0, 100, &format!("u{i}"), "after").0, OK));
    c.crash(0);
    c.advance(2 * SECOND);
    assert_eq!(slot_leader(&c, SlotId(0)), Some(1));
    let is_second_message = |frame: &Frame| matches!(frame, Frame::Recv(recv) if recv.message_seq == 2);
    (0..9).filter(|i| c.node(1).take_frames(*i).iter().any(is_second_message)).count()
}

#[test]
fn lagging_new_leader_pushes_missed_messages() {
    assert_eq!(pushes_by_lagging_new_leader(), 9);
}

/// Measures the failover of a node with many connections (200 by default). To print the results for a larger number:
/// `FAILOVER_CONNECTIONS=20000 cargo test --release -p wukong-core-tests loaded_node -- --nocapture`
#[test]
#[allow(clippy::disallowed_methods, clippy::disallowed_macros)]
fn loaded_node_fails_over_quickly() {
    let users: usize = std::env::var("FAILOVER_CONNECTIONS")
        .map_or(200, |n| n.parse().expect("FAILOVER_CONNECTIONS must be a number"));
    let mut c = Cluster::with_config(3, 1, |config| config.slots = 64);
    c.advance(2 * SECOND);
    let uid = |i: usize| format!("u{i}");
    // Finds a partner for user `i` such that node 0, which will crash, leads their channel.
    let partner = |i| (0..).map(|k| format!("p{i}-{k}")).find(|p| slot_of(compose(&uid(i), p), 64).0.is_multiple_of(3));
    let partners: Vec<String> = (0..users / 4).filter_map(partner).collect();
    // Logs all users in at once, then sends one message to each partner. Returns the time until all users are online
    // and the time until each ack, in milliseconds since the first login.
    let login_storm = |c: &mut Cluster, node_for_user: fn(usize) -> usize, seq: u64| {
        let (started, mut ack_times_ms) = (c.time, Vec::new());
        for i in 0..users {
            c.node(node_for_user(i)).connect(0, i as u64 + 1, &uid(i), "dev");
            c.run_until_idle();
        }
        let online = |c: &Cluster| -> usize {
            c.nodes.iter().flatten().flat_map(|n| n.shards.iter().flatten()).map(|s| s.view().users_online()).sum()
        };
        let registered_ms = wait_until(c, |c| (online(c) == users).then_some((c.time - started) / MS));
        for (i, to) in partners.iter().enumerate() {
            c.node(node_for_user(i)).send(i as u64 + 1, to, &seq.to_string(), "text");
        }
        wait_until(c, |c| {
            for i in 0..partners.len() {
                for ack in c.node(node_for_user(i)).take_acks(i as u64 + 1) {
                    assert_eq!((ack.0, ack.1), (OK, seq));
                    ack_times_ms.push((c.time - started) / MS);
                }
            }
            (ack_times_ms.len() == partners.len()).then_some(())
        });
        (registered_ms, ack_times_ms)
    };
    login_storm(&mut c, |_| 0, 1);
    c.advance(SECOND / 4);
    let crashed_node_entries = c.node(0).shards[0].as_ref().unwrap().view().counters().slot.slot_entries;
    let before = sum_counter(&c, |counters| counters.slot.slot_entries) - crashed_node_entries;
    c.crash(0);
    let (registered_ms, ack_times_ms) = login_storm(&mut c, |i| 1 + i % 2, 2);
    c.advance(3 * SECOND);
    let (channels, entries) = (ack_times_ms.len(), sum_counter(&c, |counters| counters.slot.slot_entries) - before);
    let (median_ms, max_ms) = (ack_times_ms[channels / 2], ack_times_ms[channels - 1]);
    println!("{users} users registered again after {registered_ms} ms; {entries} slot entries written");
    println!("first ack on {channels} channels: median {median_ms} ms, max {max_ms} ms");
    assert!(median_ms <= 200 && max_ms <= 1_000);
    assert!(
        entries <= 2 * channels as u64 + 2 * 64,
        "expected at most two entries per channel, plus the presence watermarks of the slots"
    );
}
