//! Tests that an acknowledged permission change applies to all later SENDs, even on a node that did not receive the
//! cache invalidation (semantics 4.6.9).
//!
//! A node (the *holder*) may use permissions that it cached from another node (the *grantor*) only while it has a
//! *lease* from that node. If the holder is unreachable, a change is acknowledged only after the lease has expired.
//!
//! This file also defines helpers that the other cluster tests share.

use super::members::{publish, without};
use super::{Cluster, replica};
use crate::support::{Node, SECOND, config, group_send, transient_send};
use bytes::Bytes;
use wukong_core::Counters;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, ListChange};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, Incarnation, SlotId, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_proto::ReasonCode;

pub use wukong_testkit::{call_all, wait_until};

/// Starts three nodes and runs them for 7 s, so that all elections are over.
pub fn three_node_cluster(slots: u16, shards: u8) -> Cluster {
    let mut c = Cluster::with_config(3, shards, |config| config.slots = slots);
    c.advance(7 * SECOND);
    c
}

pub fn slot_leader(c: &Cluster, slot: SlotId) -> Option<usize> {
    let shards = |n: usize| c.nodes[n].iter().flat_map(|node| node.shards.iter().flatten());
    (0..c.nodes.len()).find(|n| shards(*n).any(|shard| shard.view().leads_slot(slot) == Some(true)))
}

/// Sums the selected counter over all running shards.
pub fn sum_counter(c: &Cluster, select: fn(&Counters) -> u64) -> u64 {
    c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()).map(|s| select(s.view().counters())).sum()
}

fn apply_change(c: &mut Cluster, node_index: usize, request: ApiRequest) {
    assert_eq!(call_all(c, node_index, vec![request]), [ApiResponse::Done]);
}

/// A cluster in which Alice sends to Bob on connection 1 of the node `lease_holder`.
struct ChatFixture {
    cluster: Cluster,
    /// The node that leads Alice's slot and the slot of the channel between Alice and Bob.
    lease_holder: usize,
    /// The node that leads Bob's slot.
    lease_grantor: usize,
    alice: String,
    bob: String,
}

impl ChatFixture {
    /// Sends a first message, so that the holder has cached the permissions and holds the leases. With one slot, the
    /// holder and the grantor are the same node.
    fn new(slots: u16, shards: u8) -> Self {
        let mut cluster = three_node_cluster(slots, shards);
        let leader_of = |key: &str| slot_leader(&cluster, slot_of(key, slots)).expect("the slot must have a leader");
        let lease_grantor = slot_leader(&cluster, SlotId(0)).expect("the slot must have a leader");
        let candidates = |prefix: &'static str| (0..1_000).map(move |i| format!("{prefix}{i}"));
        let bob = candidates("bob")
            .find(|bob| leader_of(bob) == lease_grantor)
            .expect("the grantor must lead the slot of some candidate");
        let is_suitable = |alice: &String| {
            (slots == 1 || leader_of(alice) != lease_grantor) && leader_of(alice) == leader_of(&compose(alice, &bob))
        };
        let alice = candidates("alice").find(is_suitable).expect("at least two nodes must lead slots");
        let lease_holder = leader_of(&alice);
        cluster.node(lease_holder).connect(0, 1, &alice, "dev");
        wait_until(&mut cluster, |c| c.node(lease_holder).take_frames(1).pop());
        assert_eq!(cluster.send_acked(lease_holder, 1, &bob, "first").0, ReasonCode::SUCCESS);
        Self { cluster, lease_holder, lease_grantor, alice, bob }
    }

    /// Sends a transient message. It is not stored, so its ack depends only on the permission check.
    fn send_transient(&mut self) {
        self.cluster.node(self.lease_holder).send_bytes(1, &transient_send(&self.bob, "again"));
    }

    fn wait_for_ack(&mut self) -> ReasonCode {
        wait_until(&mut self.cluster, |c| c.node(self.lease_holder).take_acks(1).pop()).0
    }

    fn send_and_wait(&mut self) -> ReasonCode {
        self.send_transient();
        self.wait_for_ack()
    }

    fn block_alice(&mut self, node_index: usize) {
        let channel = ChannelKey { id: self.bob.as_str().into(), kind: 1 };
        let alice = ListChange::Add(vec![self.alice.as_str().into()]);
        apply_change(
            &mut self.cluster,
            node_index,
            ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Denied, change: alice }),
        );
    }

    fn set_system_uid(&mut self, add: bool) {
        let uids = vec![self.alice.as_str().into()];
        apply_change(
            &mut self.cluster,
            self.lease_grantor,
            ApiRequest::ChangeSystemUids(ChangeSystemUids { uids, add }),
        );
    }

    /// Drops all frames between the holder and the grantor without notifying either. Each of them can still form a
    /// majority with the third node.
    fn stall_link(&mut self) {
        self.cluster
            .partitions
            .insert((self.lease_holder.min(self.lease_grantor), self.lease_holder.max(self.lease_grantor)));
    }

    /// Sends a message while the link is stalled, then reconnects the link. Returns the reason code of the ack.
    fn send_during_stall(&mut self) -> ReasonCode {
        self.send_transient();
        self.cluster.run_until_idle();
        self.cluster.partition(self.lease_holder, self.lease_grantor);
        self.cluster.heal();
        self.wait_for_ack()
    }
}

fn take_peer_frames(c: &mut Cluster, from: usize, to: usize) -> Vec<Bytes> {
    let frames = &mut c.node(from).peer_frames;
    let matching =
        frames.iter().filter(|(node, _)| *node == replica(to).node).map(|(_, frame)| frame.clone()).collect();
    frames.retain(|(node, _)| *node != replica(to).node);
    matching
}

fn deliver_peer_frames(c: &mut Cluster, from: usize, to: usize, frames: Vec<Bytes>) {
    let (node, incarnation) = (replica(from).node, Incarnation(c.incarnations[from]));
    for frame in frames {
        let shard = wukong_proto::peer::frame_shard(&frame).expect("the frame must have a header");
        c.node(to).feed_and_run(usize::from(shard), Input::PeerFrame { node, incarnation, frame });
    }
}

/// Adds Alice to Bob's deny list while the holder cannot receive the invalidation. Returns the reason code for her next
/// SEND.
fn ack_after_block_during_stall() -> ReasonCode {
    let mut chat = ChatFixture::new(8, 2);
    chat.stall_link();
    chat.block_alice(chat.lease_grantor);
    chat.send_during_stall()
}

/// Delays the response to a lease renewal until Alice is on Bob's deny list. Returns the reason code for her next SEND.
fn ack_after_block_with_late_lease() -> ReasonCode {
    let mut chat = ChatFixture::new(8, 2);
    let (lease_holder, lease_grantor) = (chat.lease_holder, chat.lease_grantor);
    chat.cluster.advance(SECOND / 2);
    chat.send_transient();
    let requests = take_peer_frames(&mut chat.cluster, lease_holder, lease_grantor);
    deliver_peer_frames(&mut chat.cluster, lease_holder, lease_grantor, requests);
    let responses = take_peer_frames(&mut chat.cluster, lease_grantor, lease_holder);
    chat.stall_link();
    assert_eq!(chat.wait_for_ack(), ReasonCode::SUCCESS);
    chat.block_alice(lease_grantor);
    deliver_peer_frames(&mut chat.cluster, lease_grantor, lease_holder, responses);
    chat.send_during_stall()
}

/// Pauses the leader of the only slot until it is replaced, and adds Alice to Bob's deny list on the new leader. The
/// old leader then resumes and handles a SEND before its timers fire. Returns the reason code of the ack, if one
/// arrives.
fn ack_after_block_by_new_leader() -> Option<ReasonCode> {
    let mut chat = ChatFixture::new(1, 1);
    let old_leader = chat.lease_holder;
    let mut paused = chat.cluster.nodes[old_leader].take().expect("the node must be running");
    (0..3).filter(|n| *n != old_leader).for_each(|n| chat.cluster.partition(old_leader, n));
    let new_leader = wait_until(&mut chat.cluster, |c| slot_leader(c, SlotId(0)));
    chat.block_alice(new_leader);
    paused.now.mono.0 = chat.cluster.time;
    chat.cluster.nodes[old_leader] = Some(paused);
    chat.send_transient();
    chat.cluster.advance(SECOND);
    chat.cluster.node(old_leader).take_acks(1).pop().map(|ack| ack.0)
}

#[test]
fn changes_do_not_wait_for_lease_expiry_while_all_nodes_respond() {
    let mut chat = ChatFixture::new(8, 2);
    let renewals = sum_counter(&chat.cluster, |n| n.router.lease_renewals);
    chat.cluster.advance(3 * SECOND);
    assert_eq!(
        sum_counter(&chat.cluster, |n| n.router.lease_renewals),
        renewals,
        "an unused lease must not be renewed"
    );
    let started = chat.cluster.time;
    assert_eq!(chat.send_and_wait(), ReasonCode::SUCCESS, "an expired lease must not cause a rejection");
    assert!(sum_counter(&chat.cluster, |n| n.router.lease_renewals) > renewals);
    chat.block_alice(chat.lease_holder);
    assert_eq!(chat.send_and_wait(), ReasonCode::IN_BLACKLIST);
    chat.set_system_uid(true);
    assert_eq!(chat.send_and_wait(), ReasonCode::SUCCESS);
    assert_eq!(chat.cluster.time, started);
}

#[test]
fn change_waits_for_lease_expiry_of_unreachable_node() {
    assert_eq!(ack_after_block_during_stall(), ReasonCode::IN_BLACKLIST);
}

#[test]
fn change_waits_for_lease_expiry_of_retired_store() {
    let mut chat = ChatFixture::new(8, 2);
    let (holder, grantor) = (chat.lease_holder, chat.lease_grantor);
    assert_eq!(chat.send_and_wait(), ReasonCode::SUCCESS);
    chat.cluster.freeze(holder);
    let topology = chat.cluster.node(grantor).topology.clone().or(chat.cluster.config.topology.clone()).unwrap();
    publish(&mut chat.cluster, grantor, &without(&topology, holder));
    let waits = sum_counter(&chat.cluster, |n| n.slot.lease_expiry_waits);
    chat.block_alice(grantor);
    assert_eq!(sum_counter(&chat.cluster, |n| n.slot.lease_expiry_waits), waits + 1);
}

#[test]
fn late_lease_response_grants_no_lease() {
    assert_eq!(ack_after_block_with_late_lease(), ReasonCode::IN_BLACKLIST);
}

#[test]
fn replaced_leader_does_not_authorize_from_stale_cache() {
    assert_ne!(ack_after_block_by_new_leader(), Some(ReasonCode::SUCCESS));
}

#[test]
fn stalled_shard_does_not_block_sends_of_other_shards() {
    for (stalled, running) in [(0, 1), (1, 0)] {
        let mut node = Node::new(config(2));
        let alice = node.uid_on_shard(running, "alice");
        let is_unaffected = |bob: &String| {
            [bob.clone(), compose(&alice, bob).to_string()].iter().all(|k| node.shard_for_key(k) == running)
        };
        let bob = (0..).map(|i| format!("bob{i}")).find(is_unaffected).expect("the range is unbounded");
        node.log_in(running, 1, &alice);
        node.shards[stalled] = None;
        for msg_no in ["first", "after the first lease has expired"] {
            node.send(1, &bob, msg_no, "hello");
            let reasons: Vec<_> = node.take_acks(1).into_iter().map(|(reason, ..)| reason).collect();
            assert_eq!(reasons, [ReasonCode::SUCCESS], "{msg_no}");
            node.now.mono.0 += 2 * SECOND;
        }
    }
}

#[test]
fn system_uid_change_during_link_stall_takes_effect() {
    let mut chat = ChatFixture::new(8, 2);
    chat.block_alice(chat.lease_grantor);
    assert_eq!(chat.send_and_wait(), ReasonCode::IN_BLACKLIST);
    for (add, expected) in [(true, ReasonCode::SUCCESS), (false, ReasonCode::IN_BLACKLIST)] {
        chat.stall_link();
        chat.set_system_uid(add);
        assert_eq!(chat.send_during_stall(), expected);
    }
}

/// A group channel whose leader is the lease holder. Carol is a member and uses connection 2 of that node.
struct GroupFixture {
    chat: ChatFixture,
    id: String,
}

impl GroupFixture {
    fn new() -> Self {
        let chat = ChatFixture::new(8, 2);
        let key_on_holder = |prefix: &str| {
            let mut names = (0..1_000).map(|i| format!("{prefix}{i}"));
            names
                .find(|key| slot_leader(&chat.cluster, slot_of(key, 8)) == Some(chat.lease_holder))
                .expect("the holder must lead the slot of some candidate")
        };
        let (id, carol) = (key_on_holder("group"), key_on_holder("carol"));
        let mut group = Self { chat, id };
        group.add_member(&carol);
        group.chat.cluster.log_in(group.chat.lease_holder, 2, &carol);
        assert_eq!(group.send_and_collect_acks(2, "before"), [(ReasonCode::SUCCESS, 1)]);
        group
    }

    fn add_member(&mut self, uid: &str) {
        let (channel, uids) = (ChannelKey { id: self.id.as_str().into(), kind: 2 }, vec![uid.into()]);
        let request =
            ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Members, change: ListChange::Add(uids) });
        apply_change(&mut self.chat.cluster, self.chat.lease_holder, request);
    }

    /// Sends to the group and returns (reason, seq) of the acks that the connection gets within 100 ms.
    fn send_and_collect_acks(&mut self, conn: u64, msg_no: &str) -> Vec<(ReasonCode, u64)> {
        let (c, lease_holder) = (&mut self.chat.cluster, self.chat.lease_holder);
        c.node(lease_holder).send_bytes(conn, &group_send(&self.id, msg_no));
        c.advance(SECOND / 10);
        c.node(lease_holder).take_acks(conn).into_iter().map(|(reason, seq, _)| (reason, seq)).collect()
    }

    /// Lets the holder's lease on the cached system uids expire, then sends two messages from Alice. She is not a
    /// member, so she may send only if her uid is a system uid. The holder needs a new lease to check that, so her
    /// messages wait.
    fn queue_sends_on_expired_lease(&mut self) {
        self.chat.stall_link();
        self.chat.cluster.advance(SECOND);
        assert_eq!([self.send_and_collect_acks(1, "first"), self.send_and_collect_acks(1, "second")], [[], []]);
    }
}

#[test]
fn sender_waiting_for_system_uids_does_not_block_group() {
    let mut group = GroupFixture::new();
    group.chat.set_system_uid(true);
    group.queue_sends_on_expired_lease();
    assert_eq!(group.send_and_collect_acks(2, "beside"), [(ReasonCode::SUCCESS, 2)]);
    group.chat.cluster.partition(group.chat.lease_holder, group.chat.lease_grantor);
    group.chat.cluster.heal();
    group.chat.cluster.advance(3 * SECOND);
    assert_eq!(group.send_and_collect_acks(1, "third"), [3, 4, 5].map(|seq| (ReasonCode::SUCCESS, seq)));
}

#[test]
fn sender_stops_waiting_for_system_uids_after_joining_group() {
    let mut group = GroupFixture::new();
    group.queue_sends_on_expired_lease();
    group.add_member(&group.chat.alice.clone());
    group.chat.cluster.advance(SECOND / 2);
    assert_eq!(group.send_and_collect_acks(1, "third"), [2, 3, 4].map(|seq| (ReasonCode::SUCCESS, seq)));
}

#[test]
fn send_resumes_when_recipient_slot_elects_new_leader() {
    let mut chat = ChatFixture::new(8, 2);
    chat.cluster.crash(chat.lease_grantor);
    chat.send_transient();
    wait_until(&mut chat.cluster, |c| slot_leader(c, slot_of(&chat.bob, 8)));
    let elected_at = chat.cluster.time;
    assert_eq!((chat.wait_for_ack(), chat.cluster.time), (ReasonCode::SUCCESS, elected_at));
}

/// The shard remembers that Bob has no lists after his first chat, and must forget that when he blocks a user.
#[test]
fn block_applies_to_channel_that_is_activated_later() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    c.log_in(0, 2, "carol");
    assert_eq!(c.send_acked(0, 1, "bob", "hello").0, ReasonCode::SUCCESS);
    let (channel, change) = (ChannelKey { id: "bob".into(), kind: 1 }, ListChange::Add(vec!["carol".into()]));
    apply_change(&mut c, 0, ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Denied, change }));
    assert_eq!(c.send_acked(0, 2, "bob", "hello").0, ReasonCode::IN_BLACKLIST);
}
