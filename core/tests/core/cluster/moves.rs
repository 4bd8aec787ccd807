//! Tests the move of a slot to other nodes, from the request to the controller until the old replica is deleted.
//!
//! The cluster has one slot. Unless a test says otherwise, its voters are the nodes 0, 1 and 2, and node 0 leads it.

use super::bulk_sync::{assert_same_data, message, transfer, write_channels};
use super::failover::MS;
use super::leases::{call_all, slot_leader, sum_counter, wait_until};
use super::{Cluster, replica};
use crate::events::{Producer, delta, event, lane_text};
use crate::support::SECOND;
use wukong_core::api::{ApiRequest, ApiResponse, ClusterChange, EventRequest, MessageSync, TransferSlot};
use wukong_core::ids::{CallId, SlotId};
use wukong_core::status::{MoveProgress, MoveStage, MoveWait};
use wukong_core::store::topology::Topology;
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Actor, ReasonCode};
use wukong_testkit::node_ids;

pub const SLOT: SlotId = SlotId(0);
/// The number of idle channels that [`start_with_history`] writes.
pub const HISTORY_CHANNELS: usize = 20;

/// Starts `nodes` nodes, of which the first `factor` are the voters. The planner is paused, so that it moves nothing
/// else.
pub fn start(nodes: usize, factor: u8, configure: impl FnOnce(&mut ShardConfig)) -> Cluster {
    let members: Vec<_> = (0..nodes).map(|n| (replica(n), format!("n{n}"))).collect();
    let mut c = Cluster::with_config(nodes, 1, |config| {
        (config.state, config.topology) =
            (Some(super::initial_state(nodes)), Some(Topology::bootstrap(&members, 1, factor)));
        configure(config);
    });
    c.advance(3 * SECOND);
    assert_eq!(slot_leader(&c, SLOT), Some(0));
    c.change(&ClusterChange::SetPaused(true));
    c
}

/// Starts a cluster whose slot has idle channels. Bulk sync is so slow that each pass takes many ticks.
pub fn start_with_history(nodes: usize, factor: u8) -> Cluster {
    let mut c = start(nodes, factor, |config| (config.sync_rate, config.page_sizes.sync_heads) = (32 << 10, 2));
    write_channels(&mut c, 0, HISTORY_CHANNELS, 1);
    c.advance(12 * SECOND);
    c
}

pub fn progress(c: &Cluster) -> Option<MoveProgress> {
    c.slot_report(SLOT)?.replica_move
}

/// Waits until the move is in `stage` and waits for node `n`.
#[track_caller]
pub fn wait_for_stage(c: &mut Cluster, stage: MoveStage, n: usize) {
    let waits_for_node = |progress: &MoveProgress| progress.waits_for.iter().any(|(node, _)| *node == replica(n).node);
    c.wait_for(20, |c| progress(c).is_some_and(|progress| progress.stage == stage && waits_for_node(&progress)));
}

/// Sends one message from Alice, on connection 1 of node `n`, to Bob every 20 ms until the slot has `voters`. Asserts
/// that each message gets the next seq, and returns the number of messages.
pub fn send_until_moved(c: &mut Cluster, n: usize, voters: &[usize]) -> usize {
    for seq in 1..1_000 {
        let (reason, acked_seq, _) = c.send_acked(n, 1, "bob", &format!("m{seq}"));
        assert_eq!((reason, acked_seq), (ReasonCode::SUCCESS, seq));
        if c.has_voters(SLOT, voters) {
            return seq as usize;
        }
        c.advance(SECOND / 50);
    }
    panic!("the move has not finished: {:?}", c.slot_report(SLOT));
}

/// Finishes the move, and asserts that `voters` have the same `count` messages and that the other nodes have none.
#[track_caller]
pub fn assert_moved(c: &mut Cluster, voters: &[usize], count: usize) {
    c.finish_moves(SLOT, voters);
    // The last messages may still have to quiesce, which writes their sender rows.
    c.advance(12 * SECOND);
    for n in 0..c.nodes.len() {
        assert_eq!(c.log_rows(n).len(), if voters.contains(&n) { count } else { 0 }, "node {n}");
    }
    voters.iter().for_each(|n| assert_same_data(c, voters[0], *n));
}

#[test]
fn follower_or_leader_moves_under_load_without_pushing_history() {
    for (from, voters) in [(2, [0, 1, 3]), (0, [1, 2, 3])] {
        let mut c = start_with_history(4, 3);
        c.log_in(1, 1, "alice");
        c.log_in(1, 2, "u0");
        c.start_move(SLOT, from, 3);
        let sent = send_until_moved(&mut c, 1, &voters);
        assert!(sent > 20, "{sent} messages");
        assert_eq!(c.node(0).counter("slots_transferred"), u64::from(from == 0));
        assert_moved(&mut c, &voters, HISTORY_CHANNELS + sent);
        assert_eq!(c.node(1).take_recvs(2), []);
        assert_eq!(slot_leader(&c, SLOT), Some(if from == 0 { 3 } else { 0 }), "the preferred leader must lead");
    }
}

#[test]
fn empty_slot_moves_with_four_entries_in_less_than_a_second() {
    let mut c = start(4, 3, |_| {});
    c.start_move(SLOT, 2, 3);
    c.wait_for(1, |c| c.has_voters(SLOT, &[0, 1, 3]));
    assert_eq!(["slot_targets_proposed", "slot_member_changes"].map(|name| c.node(0).counter(name)), [1, 3]);
}

#[test]
fn idle_channels_move_at_the_expected_rate_without_being_woken() {
    // At 1/32 of the default rate, 625 channels in 3 s correspond to more than 6,600 channels per second.
    let mut c = start(4, 3, |config| config.sync_rate /= 32);
    write_channels(&mut c, 0, 625, 1);
    c.advance(12 * SECOND);
    let wakeups = |c: &Cluster| sum_counter(c, |all| all.channel.channels_activated + all.channel.channels_quiesced);
    let before = wakeups(&c);
    assert_eq!(c.node(0).channel_count(), 625, "the channels must still be in memory");
    c.start_move(SLOT, 2, 3);
    c.wait_for(3, |c| c.has_voters(SLOT, &[0, 1, 3]));
    assert_moved(&mut c, &[0, 1, 3], 625);
    assert_eq!((wakeups(&c), c.node(0).counter("sync_channels_copied")), (before, 625));
    // A channel that stayed in memory uses the new voters when it wakes.
    c.crash(1);
    call_all(&mut c, 0, vec![message("alice", "u0", 1, 1)]);
    assert_eq!(c.log_rows(3).len(), 626);
}

#[test]
fn move_finishes_after_a_crash_of_any_node_in_any_stage() {
    let mut base = start_with_history(4, 3);
    base.start_move(SLOT, 2, 3);
    // The barrier waits first for the old voters, and then for the new ones.
    for (stage, awaited) in [(MoveStage::Copying, 3), (MoveStage::Barrier, 2), (MoveStage::Barrier, 3)] {
        wait_for_stage(&mut base, stage, awaited);
        for victims in [&[0][..], &[1], &[2], &[3], &[0, 1, 2, 3]] {
            let mut c = base.clone();
            victims.iter().for_each(|n| c.crash(*n));
            c.advance(2 * SECOND);
            victims.iter().for_each(|n| c.start(*n));
            assert_moved(&mut c, &[0, 1, 3], HISTORY_CHANNELS);
        }
    }
}

#[test]
fn move_to_a_dead_node_reports_it_and_is_canceled() {
    let mut c = start_with_history(4, 3);
    c.start_move(SLOT, 2, 3);
    c.wait_for(5, |c| !c.log_rows(3).is_empty());
    c.crash(3);
    c.advance(SECOND);
    let waits_for = vec![(replica(3).node, MoveWait::Unreachable)];
    assert_eq!(progress(&c), Some(MoveProgress { target: node_ids(&[0, 1, 3]), stage: MoveStage::Copying, waits_for }));
    assert_eq!(c.slot_report(SLOT).map(|report| report.learners), Some(node_ids(&[3])));
    c.wait_for(70, |c| c.has_voters(SLOT, &[0, 1, 2]));
    assert_eq!(c.slot_report(SLOT).map(|report| report.learners), Some(Vec::new()));
    c.start(3);
    assert_moved(&mut c, &[0, 1, 2], HISTORY_CHANNELS);
}

#[test]
fn slot_moves_away_and_back_while_a_voter_is_down() {
    let mut c = start_with_history(4, 3);
    c.crash(1);
    for (round, (from, to)) in [(2, 3), (3, 2)].into_iter().enumerate() {
        c.start_move(SLOT, from, to);
        c.wait_for(30, |c| {
            c.has_voters(SLOT, &[0, 1, to]) && !c.newest_cluster_report().topology.has_unfinished_work()
        });
        assert_eq!(c.log_rows(from), []);
        call_all(&mut c, 0, vec![message("alice", "u0", 1 + round, 1)]);
    }
    c.start(1);
    assert_moved(&mut c, &[0, 1, 2], HISTORY_CHANNELS + 2);
}

#[test]
fn only_voter_transfers_its_leadership_to_its_replacement() {
    let mut c = start_with_history(3, 1);
    c.log_in(2, 1, "alice");
    c.start_move(SLOT, 0, 1);
    let sent = send_until_moved(&mut c, 2, &[1]);
    assert_moved(&mut c, &[1], HISTORY_CHANNELS + sent);
    assert_eq!(["slots_transferred", "slot_transfers_failed"].map(|name| c.node(0).counter(name)), [1, 0]);
}

/// Returns a cluster whose only voter, node 0, has the buffered text "a" and is being replaced by node 1.
fn start_move_with_open_stream() -> Cluster {
    let mut c = start_with_history(3, 1);
    c.node(0).start_stream();
    c.node(0).append_event(delta("1", "a")).unwrap();
    c.start_move(SLOT, 0, 1);
    wait_for_stage(&mut c, MoveStage::Barrier, 1);
    c
}

/// Stalls the disk of node 1 for long enough to fail a transfer, and sends a delta for a new lane `delay_ms` after the
/// start of the stall. Returns whether the delta was accepted.
fn open_lane_during_stall(c: &mut Cluster, delay_ms: u64) -> bool {
    let request = ApiRequest::AppendEvent(EventRequest { event_key: "tool".into(), ..delta("2", "b") }.into());
    c.node(1).hold_writes = true;
    c.advance(delay_ms * MS);
    c.node(0).feed(0, Input::Call { call: CallId(1), request });
    c.advance((900 - delay_ms) * MS);
    c.node(1).release_writes();
    matches!(wait_until(c, |c| c.node(0).responses.pop()), ApiResponse::Event(_))
}

#[test]
fn leader_that_is_removed_after_a_failed_transfer_loses_no_stream_text() {
    let (mut base, mut removals) = (start_move_with_open_stream(), 0);
    while slot_leader(&base, SLOT) == Some(0) {
        // The new lane delays the saving of the text, or is opened after the transfer has failed.
        for delay_ms in [0, 800] {
            let mut c = base.clone();
            let is_accepted = open_lane_during_stall(&mut c, delay_ms);
            c.finish_moves(SLOT, &[1]);
            removals += u64::from(c.node(0).counter("slots_transferred") == 0);
            let lanes = c.node(1).sync_message_events().lanes;
            let texts = Vec::from_iter(lanes.iter().filter_map(lane_text));
            assert!(texts.contains(&"a".into()) && (!is_accepted || texts.contains(&"b".into())), "{lanes:?}");
            assert!(lanes.iter().all(|lane| !lane.incomplete), "{lanes:?}");
        }
        base.advance(100 * MS);
    }
    assert!(removals > 0, "every transfer succeeded");
}

/// Sends node 0 an event every 20 ms until it no longer leads. Node 1 syncs only every 240 ms, so the stream always has
/// a command in flight and the transfer fails. `late_event` creates the events after that failure.
fn remove_leader_of_busy_stream(c: &mut Cluster, late_event: fn(&str) -> EventRequest) {
    let mut step = 0;
    while slot_leader(c, SLOT) == Some(0) {
        assert!(step < 200, "the events delay the removal: {:?}", c.slot_report(SLOT));
        if step % 12 == 0 {
            c.node(1).release_writes();
            c.node(1).hold_writes = true;
        }
        step += 1;
        let id = format!("e{step}");
        let event = if c.node(0).counter("slot_transfers_failed") > 0 { late_event(&id) } else { note(&id) };
        c.node(0).feed(0, Input::Call { call: CallId(step), request: ApiRequest::AppendEvent(event.into()) });
        c.advance(20 * MS);
    }
    assert_eq!(c.node(0).counter("slot_transfers_failed"), 1);
    c.node(1).release_writes();
    c.advance(12 * SECOND);
    c.node(0).responses.clear();
    c.finish_moves(SLOT, &[1]);
    let lanes = c.node(1).sync_message_events().lanes;
    assert!(lanes.iter().all(|lane| !lane.incomplete), "{lanes:?}");
}

fn note(id: &str) -> EventRequest {
    event("note", id, "{}")
}

#[test]
fn continuous_stream_events_neither_delay_the_removal_of_the_leader_nor_lose_text() {
    let mut c = start_move_with_open_stream();
    remove_leader_of_busy_stream(&mut c, note);
    assert_eq!(Vec::from_iter(c.node(1).sync_message_events().lanes.iter().filter_map(lane_text)), ["a"]);
}

#[test]
fn leader_opens_no_lane_after_proposing_its_removal() {
    let mut c = start_with_history(3, 1);
    c.node(0).start_stream();
    c.start_move(SLOT, 0, 1);
    wait_for_stage(&mut c, MoveStage::Barrier, 1);
    remove_leader_of_busy_stream(&mut c, |id| delta(id, "b"));
}

#[test]
fn one_node_grows_to_three_and_may_then_fail() {
    let mut c = start_with_history(1, 3);
    c.change(&ClusterChange::SetPaused(false));
    c.log_in(0, 1, "alice");
    (1..3).for_each(|n| c.join(n));
    let sent = send_until_moved(&mut c, 0, &[0, 1, 2]);
    assert_moved(&mut c, &[0, 1, 2], HISTORY_CHANNELS + sent);
    assert_eq!(c.newest_cluster_report().voters, node_ids(&[0, 1, 2]));
    c.crash(0);
    c.advance(4 * SECOND);
    c.log_in(1, 1, "alice");
    assert_eq!(c.send_acked(1, 1, "bob", "next").1, sent as u64 + 1);
}

#[test]
fn second_newcomer_gets_its_snapshot_before_the_first_snapshot_would_time_out() {
    let mut c = start(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    write_channels(&mut c, 0, HISTORY_CHANNELS, 1);
    c.advance(12 * SECOND);
    c.change(&ClusterChange::SetReplicationFactor { factor: 3, is_confirmed: false });
    c.change(&ClusterChange::SetPaused(false));
    c.wait_for(4, |c| c.has_voters(SLOT, &[0, 1, 2]));
    assert!((1..3).all(|n| c.node(n).counter("snapshots_restored") > 0));
    assert_moved(&mut c, &[0, 1, 2], HISTORY_CHANNELS);
}

#[test]
fn each_disk_is_replaced_in_turn_under_load() {
    let mut c = start_with_history(3, 3);
    c.change(&ClusterChange::SetPaused(false));
    for n in [2, 0, 1] {
        c.crash(n);
        c.wipe(n);
        c.advance(15 * SECOND);
        c.change(&ClusterChange::Replace { node: replica(n).node, store: None });
        c.join(n);
        // The retired store is still a voter, and falls behind in this channel. The new store is not affected.
        wait_for_stage(&mut c, MoveStage::Copying, n);
        let (mut count, writer) = (c.log_rows((n + 1) % 3).len(), (n + 1) % 3);
        while progress(&c).is_some() {
            call_all(&mut c, writer, vec![message("alice", "bob", count, 1)]);
            count += 1;
            assert!(count < 1_000, "{:?}", c.slot_report(SLOT));
            c.advance(SECOND / 10);
        }
        assert_moved(&mut c, &[0, 1, 2], count);
    }
}

#[test]
fn slot_moves_while_all_its_voters_are_low_on_disk_space() {
    let mut c = start_with_history(4, 3);
    (0..3).for_each(|n| c.feed_all_shards(n, &Input::DiskSpace { low: true }));
    c.start_move(SLOT, 2, 3);
    c.wait_for(20, |c| c.has_voters(SLOT, &[0, 1, 3]));
    assert_eq!(c.log_rows(3).len(), HISTORY_CHANNELS);
}

#[test]
fn leaving_node_gives_up_its_leadership_and_gets_none() {
    let mut c = start(4, 3, |_| {});
    c.change(&ClusterChange::Remove { nodes: node_ids(&[0]) });
    c.advance(15 * SECOND);
    assert!(c.has_voters(SLOT, &[0, 1, 2]), "the paused planner must not move the slot");
    assert_eq!((slot_leader(&c, SLOT), sum_counter(&c, |all| all.shard.slots_transferred)), (Some(1), 1));
    let response = call_all(&mut c, 1, vec![TransferSlot { slot: SLOT, to: replica(0).node }.into()]);
    assert!(format!("{response:?}").contains("is leaving the cluster"), "{response:?}");
    c.change(&ClusterChange::CancelRemove { nodes: node_ids(&[0]) });
    c.wait_for(15, |c| slot_leader(c, SLOT) == Some(0));
}

#[test]
fn quiesced_read_starts_again_when_the_configuration_changes() {
    let mut c = start_with_history(4, 3);
    // In a new epoch, a read needs the head rows of other voters until a pass has completed.
    c.frame_filter = Some(super::hidden_channels::drop_bulk_sync);
    transfer(&mut c, 0, 1);
    transfer(&mut c, 0, 0);
    c.advance(5 * SECOND);
    (1..3).for_each(|n| c.node(n).hold_loads = true);
    let actor = Actor::from_login_uid("alice");
    let channel_id = "u0".into();
    let request = ApiRequest::MessageSync(MessageSync { channel_id, channel_type: 1, ..MessageSync::new(actor) });
    c.node(0).feed(0, Input::Call { call: CallId(9), request });
    c.run_until_idle();
    assert_eq!(c.node(0).counter("head_requests"), 2);
    c.start_move(SLOT, 2, 3);
    c.wait_for(1, |c| c.slot_report(SLOT).is_some_and(|report| !report.learners.is_empty()));
    (1..3).for_each(|n| c.node(n).hold_loads = false);
    let response = wait_until(&mut c, |c| c.node(0).responses.pop());
    assert!(matches!(&response, ApiResponse::Messages(page) if page.messages.len() == 1), "{response:?}");
    assert_eq!(["head_requests", "reads_unconfirmed"].map(|name| c.node(0).counter(name)), [4, 0]);
}
