//! Tests the outbox, which writes a list change to the membership rows in the users' slots, while one of those slots
//! does not work (semantics 6.2.8).
//!
//! The cluster has three slots, and node `n` leads slot `n`. All lists are in slot 0.

use super::failover::MS;
use super::interrupted_work::{advance_with_failing_reads, has_rows};
use super::leases::{call_all, slot_leader, sum_counter};
use super::{Cluster, Family, keys};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, CommandSync, ConversationChannels, ConversationSync, ListChange, SendRequest,
    TransferSlot,
};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::{compose, temp_channel_id};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId, slot_of};
use wukong_core::store::lists::{ListKind, MembershipChange, OutboxEntry};
use wukong_core::store::rows::RowFormat;
use wukong_proto::{Flags, ReasonCode, Text};

const RATE_LIMITED: ApiResponse = ApiResponse::Refused(Refusal::Reason(ReasonCode::RATE_LIMIT));

/// Starts a cluster whose outboxes load two entries per page, and have one request in flight per slot.
fn cluster() -> Cluster {
    let mut c = Cluster::with_config(3, 1, |config| {
        (config.slots, config.page_sizes.outbox, config.page_sizes.outbox_in_flight) = (3, 2, 1);
    });
    c.advance(7 * SECOND);
    assert_eq!([0, 1, 2].map(|slot| slot_leader(&c, SlotId(slot))), [Some(0), Some(1), Some(2)]);
    c
}

/// Returns names of users or groups that belong to `slot`.
fn names(slot: u16) -> impl Iterator<Item = Text> {
    (0..).map(|n| Text::from(format!("k{n}"))).filter(move |name| slot_of(name, 3) == SlotId(slot))
}

fn name(slot: u16) -> Text {
    names(slot).next().unwrap()
}

fn change_members(id: Text, change: ListChange) -> ApiRequest {
    ChangeList { channel: ChannelKey { id, kind: 2 }, list: ListKind::Members, change }.into()
}

/// Returns the calls that add `uids` to `count` groups, after skipping the first `skip` groups.
fn joins(uids: &[Text], skip: usize, count: usize) -> Vec<ApiRequest> {
    names(0).skip(skip).take(count).map(|id| change_members(id, ListChange::Add(uids.to_vec()))).collect()
}

fn channel_count(c: &mut Cluster, uid: Text) -> usize {
    let Some(ApiResponse::Channels(list)) = call_all(c, 0, vec![ConversationChannels { uid }.into()]).pop() else {
        panic!("expected a list of channels")
    };
    list.len()
}

fn entries_in_memory(c: &mut Cluster, node: usize) -> usize {
    in_flight(c, node, "outbox entries")
}

fn in_flight(c: &mut Cluster, node: usize, label: &str) -> usize {
    let counts = c.node(node).shards[0].as_ref().unwrap().view().in_flight();
    counts.iter().find(|(name, _)| *name == label).map_or(0, |(_, count)| *count)
}

/// Stops or resumes the disk reads of the leader of slot 1, without which it cannot apply membership updates.
fn stall_slot_1(c: &mut Cluster, is_stalled: bool) {
    c.node(1).hold_loads = is_stalled;
}

#[test]
fn unresponsive_slot_neither_delays_other_slots_nor_fills_memory() {
    let mut c = cluster();
    stall_slot_1(&mut c, true);
    call_all(&mut c, 0, joins(&[name(1), name(0)], 0, 10));
    assert_eq!((entries_in_memory(&mut c, 0), channel_count(&mut c, name(0))), (0, 10));
    let started = c.time;
    assert_eq!(call_all(&mut c, 0, joins(&[name(2)], 10, 1)), [ApiResponse::Done]);
    assert_eq!((c.time, channel_count(&mut c, name(2))), (started, 1));

    stall_slot_1(&mut c, false);
    c.advance(SECOND);
    assert_eq!((channel_count(&mut c, name(1)), has_rows(&mut c, keys::table::OUTBOX)), (10, false));
}

#[test]
fn new_leader_loads_pages_behind_entries_for_unresponsive_slot() {
    let mut c = cluster();
    stall_slot_1(&mut c, true);
    // Store five pages of entries for slot 1, and then three entries for slot 2.
    for (index, id) in (1..=13).zip(names(0)) {
        let membership_change = MembershipChange { live: true, ..MembershipChange::default() };
        let uids = vec![name(if index <= 10 { 1 } else { 2 })];
        let row = OutboxEntry { channel: ChannelKey { id, kind: 2 }, membership_change, uids }.to_bytes();
        c.node(2).disk.0.insert((Family::Meta, keys::outbox_entry(SlotId(0), index).to_vec()), row.to_vec());
    }
    call_all(&mut c, 0, vec![TransferSlot { slot: SlotId(0), to: NodeId(3) }.into()]);
    c.advance(3 * SECOND);
    assert_eq!(channel_count(&mut c, name(2)), 3);
}

#[test]
fn entries_are_retried_after_their_requests_time_out() {
    let mut c = cluster();
    stall_slot_1(&mut c, true);
    call_all(&mut c, 0, joins(&[name(1)], 0, 10));
    advance_with_failing_reads(&mut c, 1, 30);
    assert!((1..=3).contains(&sum_counter(&c, |counters| counters.slot.outbox_requests_failed)));
    stall_slot_1(&mut c, false);
    c.advance(3 * SECOND);
    assert_eq!(channel_count(&mut c, name(1)), 10);
}

#[test]
fn list_change_is_rejected_only_if_slot_of_its_users_lags() {
    let mut c = cluster();
    stall_slot_1(&mut c, true);
    for request in joins(&[name(1)], 0, 3) {
        c.node(0).feed_and_run(0, Input::Call { call: CallId(9), request });
    }
    c.advance(1_200 * MS);
    assert_eq!(call_all(&mut c, 0, joins(&[name(1)], 3, 1)), [RATE_LIMITED]);
    assert_eq!(call_all(&mut c, 0, joins(&[name(2)], 4, 1)), [ApiResponse::Done]);
}

fn command_count(c: &mut Cluster, uid: Text) -> usize {
    let Some(ApiResponse::Commands(page)) =
        call_all(c, 0, vec![CommandSync { uid, limit: 10, device: None }.into()]).pop()
    else {
        panic!("expected a page of commands")
    };
    page.commands.len()
}

#[test]
fn command_is_not_acknowledged_before_its_recipients_have_rows() {
    let mut c = cluster();
    let uid = names(1).find(|uid| slot_of(temp_channel_id(std::slice::from_ref(uid)), 3) == SlotId(0)).unwrap();
    let subscribers = vec![uid.clone()];
    let command = SendRequest { subscribers, flags: Flags::SYNC_ONCE, payload: "x".into(), ..SendRequest::default() };
    let request = ApiRequest::Send(Box::new(command));
    stall_slot_1(&mut c, true);
    // The second call finds the member list already stored, and must wait for the rows too.
    for _ in 0..2 {
        c.node(0).feed_and_run(0, Input::Call { call: CallId(1), request: request.clone() });
        advance_with_failing_reads(&mut c, 1, 8);
        assert_eq!(c.node(0).responses.pop(), Some(RATE_LIMITED));
    }
    stall_slot_1(&mut c, false);
    assert!(matches!(call_all(&mut c, 0, vec![request])[..], [ApiResponse::Sent(_)]));
    c.advance(100 * MS);
    assert_eq!(command_count(&mut c, uid), 1);
}

#[test]
fn only_updates_of_different_rows_are_in_flight_together() {
    let mut c = Cluster::with_config(3, 1, |config| config.slots = 3);
    c.advance(7 * SECOND);
    stall_slot_1(&mut c, true);
    let (uid, other) = (vec![name(1)], names(1).skip(1).take(1).collect());
    for (change, requests) in
        [(ListChange::Add(uid.clone()), 1), (ListChange::Remove(uid), 1), (ListChange::Add(other), 2)]
    {
        c.node(0).feed(0, Input::Call { call: CallId(1), request: change_members(name(0), change) });
        c.advance(100 * MS);
        assert_eq!(in_flight(&mut c, 0, "outbox requests"), requests);
    }
}

#[test]
fn rejoin_does_not_overtake_evicted_updates_and_keeps_pending_command() {
    let mut c = cluster();
    let (group, uid) = (name(0), name(1));
    stall_slot_1(&mut c, true);
    let (channel_id, flags, payload) = (group.clone(), Flags::SYNC_ONCE, "x".into());
    let send = SendRequest { channel_id, channel_type: 2, flags, payload, wait: true, ..SendRequest::default() };
    let join = |skip| joins(&[name(1)], skip, 1).remove(0);
    let leave = change_members(group, ListChange::Remove(vec![uid.clone()]));
    // The update for another group is in flight, so those for `group` are evicted without having been sent.
    let send = ApiRequest::Send(Box::new(send));
    for (request, ms) in [(join(1), 50), (join(0), 50), (send, 200), (leave, 2_400), (join(0), 100)] {
        c.node(0).feed(0, Input::Call { call: CallId(1), request });
        c.advance(ms * MS);
    }
    assert_eq!(entries_in_memory(&mut c, 0), 1);
    stall_slot_1(&mut c, false);
    c.advance(3 * SECOND);
    c.node(0).responses.clear();
    assert_eq!((command_count(&mut c, uid), has_rows(&mut c, keys::table::OUTBOX)), (1, false));
}

#[test]
fn update_that_succeeds_after_its_eviction_is_not_sent_again() {
    let mut c = cluster();
    stall_slot_1(&mut c, true);
    call_all(&mut c, 0, joins(&[name(1)], 0, 1));
    assert_eq!(entries_in_memory(&mut c, 0), 0);
    // The rescan runs only when no request can reach the target.
    c.node(0).hold_loads = true;
    stall_slot_1(&mut c, false);
    c.advance(100 * MS);
    c.delayed.insert((0, 1));
    c.node(0).hold_loads = false;
    c.advance(100 * MS);
    assert_eq!(c.node(0).counter("outbox_completed"), 1);
}

#[test]
fn person_channel_stays_dirty_until_both_users_have_rows() {
    let mut c = cluster();
    let recipient = name(1);
    let from_uid = names(2).find(|uid| slot_of(compose(uid, &recipient), 3) == SlotId(0)).unwrap();
    let channel = ChannelKey { id: compose(&from_uid, &recipient), kind: 1 };
    let dirty_row = (Family::Raft, keys::dirty(SlotId(0), &channel).to_vec());
    let (channel_id, payload) = (recipient.clone(), "x".into());
    let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, ..SendRequest::default() };
    stall_slot_1(&mut c, true);
    c.node(0).feed(0, Input::Call { call: CallId(1), request: ApiRequest::Send(Box::new(send)) });
    advance_with_failing_reads(&mut c, 1, 25);
    assert!(c.node(2).disk.0.contains_key(&dirty_row), "a new leader would not request the missing row");
    stall_slot_1(&mut c, false);
    c.advance(15 * SECOND);
    c.node(0).responses.clear();
    assert_eq!((channel_count(&mut c, recipient), c.node(2).disk.0.contains_key(&dirty_row)), (1, false));
}

#[test]
fn removed_member_reads_nothing_through_outdated_membership_row() {
    let mut c = cluster();
    let (group, uid) = (name(0), name(1));
    call_all(&mut c, 0, joins(&[uid.clone(), name(2)], 0, 1));
    c.advance(11 * SECOND);
    // Remove the member, but restore the old row, as if the syncs below had read it before the outbox updated it.
    let key = keys::membership(SlotId(1), &uid, &ChannelKey { id: group.clone(), kind: 2 });
    let key = (Family::Meta, key.to_vec());
    let row = c.node(1).disk.0[&key].clone();
    call_all(&mut c, 0, vec![change_members(group.clone(), ListChange::Remove(vec![uid.clone()]))]);
    c.advance(2 * SECOND);
    c.node(1).disk.0.insert(key, row);
    for flags in [Flags::default(), Flags::SYNC_ONCE] {
        let (channel_id, payload) = (group.clone(), "secret".into());
        let send = SendRequest { channel_id, channel_type: 2, flags, payload, wait: true, ..SendRequest::default() };
        call_all(&mut c, 0, vec![ApiRequest::Send(Box::new(send))]);
    }
    assert_eq!(channel_count(&mut c, uid.clone()), 1, "the outdated row must be in effect");
    for (uid, expected) in [(uid, 0), (name(2), 1)] {
        let sync = ConversationSync { uid: uid.clone(), msg_count: 10, ..ConversationSync::default() };
        let Some(ApiResponse::Conversations(list)) = call_all(&mut c, 0, vec![sync.into()]).pop() else { panic!() };
        assert_eq!((list.len(), command_count(&mut c, uid)), (expected, expected));
    }
}

/// Stores three pages of entries for a user of slot 2 on node `n`, and makes the scans of that outbox fail.
fn store_unreadable_entries(c: &mut Cluster, n: usize) {
    for (index, id) in (1_001..=1_006).zip(names(0)) {
        let membership_change = MembershipChange { live: true, ..MembershipChange::default() };
        let row = OutboxEntry { channel: ChannelKey { id, kind: 2 }, membership_change, uids: vec![name(2)] };
        c.node(n).disk.0.insert((Family::Meta, keys::outbox_entry(SlotId(0), index).to_vec()), row.to_bytes().to_vec());
    }
    c.node(n).failing_scans = Some((Family::Meta, keys::singleton(SlotId(0), keys::table::OUTBOX).to_vec()));
}

#[test]
fn pending_new_entry_does_not_delay_stored_pages() {
    let mut c = cluster();
    store_unreadable_entries(&mut c, 2);
    call_all(&mut c, 0, vec![TransferSlot { slot: SlotId(0), to: NodeId(3) }.into()]);
    stall_slot_1(&mut c, true);
    c.node(2).feed(0, Input::Call { call: CallId(1), request: joins(&[name(1)], 6, 1).remove(0) });
    c.advance(100 * MS);
    c.node(2).failing_scans = None;
    c.advance(SECOND);
    assert_eq!((entries_in_memory(&mut c, 2), channel_count(&mut c, name(2))), (1, 6));
}

#[test]
fn shutdown_loads_no_further_page() {
    let mut c = Cluster::with_config(1, 1, |config| config.slots = 3);
    store_unreadable_entries(&mut c, 0);
    let failing_scans = c.node(0).failing_scans.take();
    c.crash(0);
    c.start_with(0, |node| node.failing_scans = failing_scans);
    c.node(0).failing_scans = None;
    let mut running = c.clone();
    c.feed_all_shards(0, &Input::Shutdown);
    for (c, completed) in [(&mut running, 6), (&mut c, 0)] {
        c.advance(2 * SECOND);
        assert_eq!(c.node(0).counter("outbox_completed"), completed);
    }
}
