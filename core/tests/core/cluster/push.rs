//! Tests group delivery when the recipients, their slots and the group's slot are spread over three nodes (semantics
//! 5.9).
//!
//! The group's leader sends each message in a *push* to the leaders of the recipients' slots. These leaders forward it
//! to the *owners*, the shards that hold the recipients' sockets.

use super::{Cluster, TICK};
use crate::support::{SECOND, group_send};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SendRequest};
use wukong_core::channel::limits::{PENDING_PUSH_BYTES_MAX, UNSENT_PUSH_BYTES_MAX};
use wukong_core::ids::{CallId, ChannelKey, SlotId, slot_of};
use wukong_core::pusher::limits::OWNER_RESERVE_CHANNEL_BYTES;
use wukong_core::store::lists::ListKind;
use wukong_core::store::topology::Topology;
use wukong_core::{Input, limits};
use wukong_proto::{Flags, ReasonCode, Text};

/// The number of group members who only receive messages.
const READERS: u64 = 24;
/// The connection id of the member who sends all messages.
const WRITER: u64 = 100;

/// The way in which pushes get the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    /// The list fits in one page.
    Small,
    /// Each push reads several pages.
    Scanned,
    /// Only the first push reads several pages.
    Cached,
}

/// A cluster with one group channel. Reader `r` has connection `r` on node `r % 3`. The writer is connected to the
/// group's leader.
struct GroupFixture {
    cluster: Cluster,
    group_leader: usize,
    /// Number of messages sent to the group so far.
    sent: u64,
}

impl GroupFixture {
    fn new(list: List) -> Self {
        let members_per_page = if list == List::Small { 512 } else { 5 };
        let mut cluster = Cluster::with_config(3, 2, |config| {
            (config.slots, config.shard_msg_credit) = (12, limits::CONNS_PER_UID);
            (config.page_sizes.members, config.page_sizes.push) = (members_per_page, 3);
            if list == List::Scanned {
                config.page_sizes.member_lists_bytes = 1;
            }
        });
        cluster.advance(5 * SECOND);
        let mut group = Self { cluster, group_leader: 0, sent: 0 };
        assert!(
            (0..3).all(|n| (0..12).any(|slot| group.slot_leader(SlotId(slot)) == n)),
            "every node must lead a slot"
        );
        group.group_leader = group.slot_leader(slot_of("g", 12));
        let (c, group_leader) = (&mut group.cluster, group.group_leader);
        let change = ListChange::Add((1..=READERS).chain([WRITER]).map(|r| format!("u{r}").as_str().into()).collect());
        let request = ApiRequest::ChangeList(ChangeList {
            channel: ChannelKey { id: "g".into(), kind: 2 },
            list: ListKind::Members,
            change,
        });
        let shard = c.node(group_leader).shard_for_key("g");
        c.node(group_leader).feed_and_run(shard, Input::Call { call: CallId(1), request });
        c.node(group_leader).connect(0, WRITER, &format!("u{WRITER}"), "d");
        (1..=READERS).for_each(|r| c.node(r as usize % 3).connect(r as usize % 2, r, &format!("u{r}"), "d"));
        c.advance(3 * SECOND);
        assert_eq!(c.node(group_leader).responses.pop(), Some(ApiResponse::Done));
        group
    }

    fn slot_leader(&mut self, slot: SlotId) -> usize {
        let leads =
            |n: &usize| self.cluster.node(*n).shards.iter().flatten().any(|s| s.view().leads_slot(slot) == Some(true));
        (0..3).find(leads).expect("the slot must have a leader")
    }

    fn send_messages(&mut self, count: u64) {
        for _ in 0..count {
            self.sent += 1;
            self.cluster.node(self.group_leader).send_bytes(WRITER, &group_send("g", &format!("m{}", self.sent)));
            self.cluster.advance(TICK);
        }
    }

    fn counter(&self, name: &str) -> u64 {
        let shards = self.cluster.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
        shards
            .map(|s| {
                s.view().counters().iter().find(|counter| counter.name == name).expect("the counter must exist").value
            })
            .sum()
    }

    /// Asserts that reader `r` received all messages without gaps, and that every duplicate has the DUP flag. Returns
    /// the number of RECVs with that flag.
    fn assert_received_all(&mut self, r: u64) -> usize {
        let (recvs, mut last) = (self.cluster.node(r as usize % 3).take_recvs(r), 0);
        for (seq, dup) in &recvs {
            assert!(*seq == last + 1 || *dup && *seq <= last, "reader {r}: {recvs:?}");
            last = last.max(*seq);
        }
        assert_eq!(last, self.sent, "reader {r}");
        recvs.iter().filter(|(_, dup)| *dup).count()
    }

    /// Waits 6 s, then asserts that no shard has pushes in flight and that all flow control credit was returned.
    fn assert_pushes_drain(&mut self) {
        self.cluster.advance(6 * SECOND);
        for shard in self.cluster.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()) {
            let in_flight = shard.view().in_flight();
            assert!(
                !in_flight.iter().any(|(label, _)| label.contains("push") || label.contains("credit")),
                "{in_flight:?}"
            );
        }
    }
}

#[test]
fn push_is_sent_once_per_node_and_once_per_recipient() {
    let mut group = GroupFixture::new(List::Small);
    group.send_messages(1);
    group.cluster.advance(SECOND);
    group.send_messages(19);
    group.assert_pushes_drain();
    assert_eq!((1..=READERS).map(|r| group.assert_received_all(r)).sum::<usize>(), 0);
    assert_eq!(group.counter("pushes_remote"), 2 * 20);
}

#[test]
fn stalled_node_blocks_no_other_slot_and_its_slots_catch_up_from_log() {
    for list in [List::Small, List::Scanned, List::Cached] {
        let mut group = GroupFixture::new(list);
        let stalled = (group.group_leader + 1) % 3;
        let other_readers = (1..=READERS).filter(|r| *r as usize % 3 != stalled);
        let (delayed_readers, unaffected_readers): (Vec<u64>, Vec<u64>) =
            other_readers.partition(|r| group.slot_leader(slot_of(format!("u{r}"), 12)) == stalled);
        assert!(!delayed_readers.is_empty() && !unaffected_readers.is_empty());
        group.send_messages(5);
        group.cluster.freeze(stalled);
        group.send_messages(limits::CONNS_PER_UID as u64 + 40);
        assert_eq!(unaffected_readers.iter().map(|r| group.assert_received_all(*r)).sum::<usize>(), 0);
        // Hold the group leader's disk reads until all slots have new leaders. Otherwise it would read the log
        // separately for each slot, and the number of reads would depend on the timing of the elections.
        group.cluster.node(group.group_leader).hold_loads = true;
        group.cluster.advance(SECOND);
        group.cluster.crash(stalled);
        group.cluster.advance(SECOND / 4);
        group.cluster.node(group.group_leader).hold_loads = false;
        group.assert_pushes_drain();
        for r in delayed_readers {
            assert!(
                group.assert_received_all(r) < group.sent as usize - 30,
                "messages that were not pushed before must not have the DUP flag"
            );
        }
        assert!(
            unaffected_readers.iter().all(|r| group.cluster.node(*r as usize % 3).take_recvs(*r).is_empty()),
            "readers in other slots must not get redeliveries"
        );
        let from_log = group.counter("pushes_from_log");
        assert!((1..group.sent).contains(&from_log), "{from_log} of {}, {list:?}", group.sent);
    }
}

#[test]
fn deliveries_unacked_by_owner_are_pushed_by_new_leaders() {
    for list in [List::Small, List::Scanned, List::Cached] {
        let mut group = GroupFixture::new(list);
        let (group_leader, owner) = (group.group_leader, (group.group_leader + 1) % 3);
        group.send_messages(5);
        group.cluster.partitions.insert((group_leader.min(owner), group_leader.max(owner)));
        group.send_messages(30);
        group.cluster.crash(group_leader);
        group.assert_pushes_drain();
        for r in (1..=READERS).filter(|r| *r as usize % 3 != group_leader) {
            group.assert_received_all(r);
        }
    }
}

#[test]
fn deliveries_unacked_by_owner_survive_recipient_slot_leader_crash() {
    for (owner, leader) in [(1, 2), (2, 1)] {
        let mut group = GroupFixture::new(List::Small);
        let (owner, leader) = ((group.group_leader + owner) % 3, (group.group_leader + leader) % 3);
        group.send_messages(1);
        group.cluster.advance(SECOND);
        group.cluster.delayed.insert((leader, owner));
        group.send_messages(10);
        group.cluster.crash(leader);
        group.assert_pushes_drain();
        for r in (1..=READERS).filter(|r| *r as usize % 3 == owner) {
            group.assert_received_all(r);
        }
    }
}

#[test]
fn large_payloads_cross_link_once_for_all_recipients() {
    const PAYLOAD_BYTES: usize = 530_000;
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    (1..=8).for_each(|r| c.log_in(owner, r, &format!("u{r}")));
    let change = ListChange::Add((1..=8).map(|r| format!("u{r}").as_str().into()).collect());
    let request = ApiRequest::ChangeList(ChangeList {
        channel: ChannelKey { id: "g".into(), kind: 2 },
        list: ListKind::Members,
        change,
    });
    c.node(leader).feed_and_run(0, Input::Call { call: CallId(1), request });
    c.advance(SECOND);
    let before = c.bytes_sent;
    for _ in 0..2 {
        let (payload, flags) =
            (vec![b'x'; PAYLOAD_BYTES].into(), wukong_proto::Flags::default().with(wukong_proto::Flags::NO_PERSIST));
        let send = SendRequest { channel_id: "g".into(), channel_type: 2, payload, flags, ..SendRequest::default() };
        c.node(leader).feed(0, Input::Call { call: CallId(1), request: ApiRequest::Send(Box::new(send)) });
    }
    c.advance(SECOND);
    assert!((1..=8).all(|r| c.node(owner).take_recvs(r).len() == 2));
    assert!(c.bytes_sent - before < 5 * PAYLOAD_BYTES, "{} bytes", c.bytes_sent - before);
}

/// Sends a message through the API and returns the reason code of the response.
fn api_send(c: &mut Cluster, n: usize, send: SendRequest) -> ReasonCode {
    c.node(n).feed_and_run(0, Input::Call { call: CallId(1), request: ApiRequest::Send(Box::new(send)) });
    c.run_until_idle();
    match c.node(n).responses.pop() {
        Some(ApiResponse::Sent(sent)) => sent.reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn flood_to_remote_owner_closes_only_flooded_recipients() {
    let mut cluster = Cluster::with_config(3, 1, |config| config.shard_msg_credit = limits::CONNS_PER_UID);
    let leader = cluster.wait_for_leader();
    let owner = (leader + 1) % 3;
    cluster.log_in(owner, 1, "flooded");
    cluster.log_in(owner, 2, "other");
    cluster.delayed.insert((leader, owner));
    let max_payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    let mut send_to = |from: usize, to: &str, bytes, flags| {
        let (from_uid, payload) = (format!("u{from}").as_str().into(), max_payload.slice(..bytes));
        let send =
            SendRequest { from_uid, channel_id: to.into(), channel_type: 1, payload, flags, ..Default::default() };
        assert_eq!(api_send(&mut cluster, leader, send), ReasonCode::SUCCESS);
    };
    let (stored, transient) = (Flags::default(), Flags::default().with(Flags::NO_PERSIST));
    // Small messages use up the flow control credit. Large messages, which count as 1 MiB each, then fill the leader's
    // queue for the owner.
    (0..limits::CONNS_PER_UID).for_each(|_| send_to(0, "flooded", 1, transient));
    (0..limits::OWNER_QUEUE_BYTES >> 20).for_each(|n| send_to(n / 4, "flooded", max_payload.len(), transient));
    (0..2).for_each(|_| send_to(0, "flooded", OWNER_RESERVE_CHANNEL_BYTES, stored));
    (0..3).for_each(|_| send_to(0, "other", 100, stored));
    cluster.advance(SECOND / 4);
    let before = cluster.bytes_sent;
    cluster.delayed.clear();
    cluster.advance(SECOND);
    assert_eq!(cluster.node(owner).closed.keys().collect::<Vec<_>>(), [&1]);
    assert_eq!(cluster.node(owner).take_recvs(2), [(1, false), (2, false), (3, false)]);
    assert!(
        cluster.bytes_sent - before < 4 * max_payload.len(),
        "deliveries queued for the closed connection must be dropped"
    );
    GroupFixture { cluster, group_leader: leader, sent: 0 }.assert_pushes_drain();
}

#[test]
fn transient_commands_are_rate_limited_when_push_backlog_is_full() {
    for (bytes, others) in [(limits::PAYLOAD_MAX, 0), (1, 5_000)] {
        let mut cluster = Cluster::new(3, 1);
        let leader = cluster.wait_for_leader();
        cluster.log_in(leader, 1, "bob");
        let subscribers = [vec!["bob".into()], vec![Text::from("u".repeat(limits::UID_MAX)); others]].concat();
        let (payload, flags) =
            (vec![b'x'; bytes].into(), Flags::default().with(Flags::NO_PERSIST).with(Flags::SYNC_ONCE));
        let send = SendRequest { subscribers, payload, flags, ..SendRequest::default() };
        // Time does not advance here, so no push is accepted and the backlog grows.
        let commands_max = (UNSENT_PUSH_BYTES_MAX + PENDING_PUSH_BYTES_MAX) / (bytes + others * limits::UID_MAX);
        let first_refused =
            (0..commands_max).position(|_| api_send(&mut cluster, leader, send.clone()) == ReasonCode::RATE_LIMIT);
        assert!(first_refused > Some(commands_max / 2), "{first_refused:?} of {commands_max}");
        cluster.advance(SECOND);
        assert_eq!(api_send(&mut cluster, leader, send), ReasonCode::SUCCESS);
        GroupFixture { cluster, group_leader: leader, sent: 0 }.assert_pushes_drain();
    }
}

#[test]
fn push_is_not_accepted_without_later_heartbeat() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "first").0, ReasonCode::SUCCESS);
    c.advance(SECOND);
    assert_eq!(c.send_acked(leader, 1, "bob", "second").0, ReasonCode::SUCCESS);
    c.delayed.extend((0..3).map(|follower| (follower, leader)));
    let key = ChannelKey { id: super::compose("alice", "bob"), kind: 1 };
    let watermarks = |c: &mut Cluster| c.node(leader).shards[0].as_ref().unwrap().view().channel_seqs(&key);
    c.advance(SECOND / 2);
    assert_eq!(watermarks(&mut c), Some((2, 1)));
    c.delayed.clear();
    c.advance(SECOND / 5);
    assert_eq!(watermarks(&mut c), Some((2, 2)));
}

#[test]
fn busy_slot_with_one_voter_accepts_pushes() {
    for nodes in [1, 3] {
        let mut c = Cluster::with_config(nodes, 1, |config| {
            let members: Vec<_> = (0..nodes).map(|n| (super::replica(n), format!("n{n}"))).collect();
            config.state = Some(super::initial_state(nodes));
            config.topology = Some(Topology::bootstrap(&members, 1, 1));
        });
        c.advance(7 * SECOND);
        // Each confirmation round sees 40 new pushes, so the shard is busy until the assertion.
        for tick in 0..100 {
            for number in tick * 8..(tick + 1) * 8 {
                let (from_uid, channel_id) = ("alice".into(), format!("u{number}").as_str().into());
                let send = SendRequest { from_uid, channel_id, channel_type: 1, ..SendRequest::default() };
                let request = SendRequest { payload: "hello".into(), wait: true, ..send }.into();
                c.node(0).feed(0, Input::Call { call: CallId(number + 1), request });
            }
            c.advance(TICK);
        }
        let key = ChannelKey { id: super::compose("alice", "u80"), kind: 1 };
        assert_eq!(c.node(0).shards[0].as_ref().unwrap().view().channel_seqs(&key), Some((1, 1)), "{nodes} nodes");
    }
}
