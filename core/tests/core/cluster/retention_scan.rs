//! Tests that a retention pass visits exactly the channels that have something to delete, and finds them with a few
//! requests (semantics 6.9).

use super::Cluster;
use super::leases::{call_all, sum_counter, three_node_cluster};
use super::quiesced_reads::restart_led_by;
use crate::support::SECOND;
use wukong_core::api::retention::{Deletion, RetentionCandidates, ScanRetention, Selection, SetRule, default_rule};
use wukong_core::api::{ApiRequest, ApiResponse, RequestSpec, ResponseData, SendRequest};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, SlotId};
use wukong_core::store::retention::RetentionRule;
use wukong_proto::ReasonCode;

fn request<R: RequestSpec>(c: &mut Cluster, node_index: usize, request: R) -> R::Response {
    let response = call_all(c, node_index, vec![request.into()]).remove(0);
    R::Response::from_response(response.clone()).unwrap_or_else(|| panic!("{response:?}"))
}

fn chat_with(uid: &str) -> ChannelKey {
    ChannelKey { id: compose("alice", uid), kind: 1 }
}

/// Sends a message from Alice to each of `uids`. It expires after `expire` seconds, or never if that is 0.
fn send(c: &mut Cluster, node_index: usize, uids: &[impl AsRef<str>], expire: u32) {
    let send = |uid: &str| {
        let (from_uid, channel_id, payload) = ("alice".into(), uid.into(), "hello".into());
        let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, ..SendRequest::default() };
        ApiRequest::from(SendRequest { expire, wait: true, ..send })
    };
    for response in call_all(c, node_index, uids.iter().map(|uid| send(uid.as_ref())).collect()) {
        assert!(matches!(&response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS), "{response:?}");
    }
}

/// Runs a pass over slot 0. Returns the number of scanned channels, of visited channels and of deleted messages.
fn run_pass(c: &mut Cluster, node_index: usize, defaults: &[(u8, RetentionRule)]) -> (u64, usize, u64) {
    let (mut after, mut scanned, mut visited, mut deleted) = (None, 0, 0, 0);
    loop {
        let page = request(c, node_index, ScanRetention { slot: SlotId(0), defaults: defaults.to_vec(), after });
        (scanned, visited, after) = (scanned + page.scanned, visited + page.channels.len(), page.next);
        for channel in page.channels {
            let rule = default_rule(defaults, channel.kind);
            let mut deletion = Deletion::new(channel, Selection::Rule(rule));
            while !deletion.is_done() {
                deletion = request(c, node_index, deletion);
            }
            deleted += deletion.count;
        }
        if after.is_none() {
            return (scanned, visited, deleted);
        }
    }
}

#[test]
fn pass_with_nothing_to_delete_needs_one_quorum_round_per_page() {
    let mut c = three_node_cluster(1, 1);
    let follower = (c.wait_for_leader() + 1) % 3;
    for batch in 0..3 {
        send(&mut c, follower, &Vec::from_iter((0..200).map(|i| format!("u{batch}-{i}"))), 0);
    }
    c.advance(12 * SECOND);
    let counts = |c: &Cluster| {
        let woken = sum_counter(c, |n| n.channel.channels_activated + n.channel.reads_quiesced);
        let [rounds, loads] = [sum_counter(c, |n| n.slot.slot_confirmations), sum_counter(c, |n| n.store.loads)];
        [rounds, loads, sum_counter(c, |n| n.store.persists), woken]
    };
    let generous = RetentionRule { age_ms: 3_600_000, count: 10, bytes: 0 };
    // A page needs two loads. With an age limit, every eight channels need two more.
    for (defaults, loads) in [(vec![], 4), (vec![(0, generous)], 4 + 600 / 4)] {
        let before = counts(&c);
        assert_eq!(run_pass(&mut c, follower, &defaults), (600, 0, 0));
        let after = counts(&c);
        assert_eq!(std::array::from_fn(|i| after[i] - before[i]), [2, loads, 0, 0], "{defaults:?}");
    }
}

#[test]
fn scan_on_slow_disk_reports_all_candidates_before_its_timeout() {
    let mut c = three_node_cluster(1, 1);
    let leader = c.wait_for_leader();
    send(&mut c, leader, &Vec::from_iter((0..200).map(|i| format!("u{i}"))), 0);
    c.advance(12 * SECOND);
    let defaults = vec![(0, RetentionRule { age_ms: 1, count: 0, bytes: 0 })];
    c.node(leader).hold_loads = true;
    let mut response = c.node(leader).call_on_shard(0, ScanRetention { slot: SlotId(0), defaults, after: None }.into());
    // A check of all channels would take 52 loads, and thus 26 s.
    while response.is_none() {
        c.advance(SECOND / 2);
        let node = c.node(leader);
        for _ in 0..node.loads.len() {
            node.complete_next_load();
        }
        node.run_until_idle();
        response = node.responses.pop();
    }
    let page = response.and_then(RetentionCandidates::from_response).expect("the scan succeeds");
    assert_eq!((page.scanned, page.channels.len()), (200, 200));
}

#[test]
fn pass_visits_only_channels_that_exceed_their_rule() {
    let mut c = three_node_cluster(1, 1);
    let leader = c.wait_for_leader();
    send(&mut c, leader, &["old", "exempt"], 0);
    c.advance(30 * SECOND);
    send(&mut c, leader, &["new", "long", "long", "long", "large", "large"], 0);
    send(&mut c, leader, &["expiring"], 1);
    let unlimited = RetentionRule::default();
    for (uid, rule) in [("exempt", unlimited), ("large", RetentionRule { bytes: 7, ..unlimited })] {
        request(&mut c, leader, SetRule { scope: chat_with(uid), rule: Some(rule) });
    }
    c.advance(12 * SECOND);
    assert_eq!(run_pass(&mut c, leader, &[]), (6, 2, 2), "`expiring` and `large` each lose a message");
    // The rule for the channel type takes precedence over the rule for all channels.
    let defaults =
        [(0, RetentionRule { age_ms: 1, ..unlimited }), (1, RetentionRule { age_ms: 30_000, count: 2, bytes: 0 })];
    assert_eq!(run_pass(&mut c, leader, &defaults), (6, 3, 2), "`old` and `long` each lose a message");
    assert_eq!(run_pass(&mut c, leader, &defaults), (6, 1, 0), "only a byte limit needs a visit in every pass");
}

/// Sends a message that expires while one replica is down, and makes that replica the leader after `idle_ns`.
fn assert_lagging_leader_deletes_expired_message(idle_ns: u64) {
    let mut c = three_node_cluster(1, 1);
    let first_leader = c.wait_for_leader();
    send(&mut c, first_leader, &["bob"], 0);
    c.advance(12 * SECOND);
    let lagging = (first_leader + 1) % 3;
    c.crash(lagging);
    send(&mut c, first_leader, &["bob"], 1);
    c.advance(idle_ns);
    restart_led_by(&mut c, lagging, first_leader);
    let (_, _, deleted_at_once) = run_pass(&mut c, lagging, &[]);
    c.advance(30 * SECOND);
    let leader = c.wait_for_leader();
    assert_eq!(deleted_at_once + run_pass(&mut c, leader, &[]).2, 1);
    assert_eq!(run_pass(&mut c, leader, &[]), (1, 0, 0));
}

#[test]
fn expired_message_that_a_new_leader_lacks_is_deleted_by_a_later_pass() {
    assert_lagging_leader_deletes_expired_message(25 * SECOND);
}

#[test]
fn expired_message_that_no_head_row_shows_is_deleted_by_a_later_pass() {
    assert_lagging_leader_deletes_expired_message(0);
}
