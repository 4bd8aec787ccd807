//! Tests the cost and the recipients of pushes to a cached large member list (semantics 5.4).

use super::Cluster;
use crate::support::SECOND;
use std::collections::BTreeSet;
use std::ops::Range;
use wukong_core::Input;
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SendRequest, SetChannel, TransferSlot};
use wukong_core::channel::limits::MEMBER_LIST_IDLE;
use wukong_core::config::{FeedConfig, HistoryVisibility, ShardConfig};
use wukong_core::ids::{CallId, ChannelKey, FeedKind, Receiver, SlotId, channel_type, slot_of};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

const SLOTS: u16 = 12;
const PAGE: u32 = 16;
const MEMBERS: u64 = 600;
const ONLINE: u64 = 24;
const UID_BYTES: u64 = 100;
/// The size of the cached list in bytes.
const LIST_BYTES: u64 = MEMBERS * (size_of::<Text>() as u64 + UID_BYTES);

/// Returns a uid that is long enough for a list to stand out in the traffic between nodes.
fn uid(user: u64) -> Text {
    format!("{user:0width$}", width = UID_BYTES as usize).into()
}

fn uids(users: Range<u64>) -> Vec<Text> {
    users.map(uid).collect()
}

/// Three nodes and the group "g" of the first `MEMBERS` users. User `u` has the connection `u + 1` on the group's
/// first leader, which also gets all API calls.
struct Group {
    c: Cluster,
    leader: usize,
}

impl Group {
    fn new(configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let mut c = Cluster::with_config(3, 1, |config| {
            (config.slots, config.page_sizes.members) = (SLOTS, PAGE);
            configure(config);
        });
        c.advance(5 * SECOND);
        let mut g = Self { c, leader: 0 };
        g.leader = g.leader_of(slot_of("g", SLOTS));
        g.change("g", ListChange::Add(uids(0..MEMBERS)));
        (0..ONLINE).for_each(|user| g.log_in(user));
        g
    }

    /// Also sends two messages: the first one fills the cache, and the second one sends the list to the other nodes.
    fn cached(configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let mut g = Self::new(configure);
        (1..=2).for_each(|seq| g.send_and_expect(seq, 0..ONLINE));
        g
    }

    fn leader_of(&mut self, slot: SlotId) -> usize {
        (0..3).find(|n| self.c.node(*n).shards[0].as_ref().unwrap().view().leads_slot(slot) == Some(true)).unwrap()
    }

    fn log_in(&mut self, user: u64) {
        self.c.log_in(self.leader, user + 1, &uid(user));
    }

    fn call(&mut self, request: ApiRequest) -> Option<ApiResponse> {
        self.c.node(self.leader).feed_and_run(0, Input::Call { call: CallId(1), request });
        self.c.advance(SECOND / 2);
        self.c.node(self.leader).responses.pop()
    }

    fn change(&mut self, id: &str, change: ListChange) {
        let request = ChangeList { channel: ChannelKey { id: id.into(), kind: 2 }, list: ListKind::Members, change };
        assert_eq!(self.call(ApiRequest::ChangeList(request)), Some(ApiResponse::Done));
    }

    /// Sends a message, and returns the number of pages of members that were read for it.
    fn send(&mut self, id: &str) -> u64 {
        let before = self.counter("member_pages_read");
        let send = SendRequest { channel_id: id.into(), channel_type: 2, wait: true, ..SendRequest::default() };
        let response = self.call(SendRequest { payload: "hi".into(), ..send }.into());
        assert!(matches!(response, Some(ApiResponse::Sent(_))), "{response:?}");
        self.counter("member_pages_read") - before
    }

    fn has_received(&mut self, user: u64, seq: u64) -> bool {
        self.c.node(self.leader).take_recvs(user + 1).iter().any(|(received, _)| *received == seq)
    }

    fn send_and_expect(&mut self, seq: u64, users: impl IntoIterator<Item = u64>) {
        self.send("g");
        for user in users {
            assert!(self.has_received(user, seq), "user {user} must get message {seq}");
        }
    }

    /// Accepts the calls of the offline feed, and returns their (seq, uid) pairs.
    fn offline_reports(&mut self) -> BTreeSet<(u64, Text)> {
        let mut reported = BTreeSet::new();
        for _ in 0..8 {
            self.c.advance(SECOND / 2);
            while let Some((shard, id, call)) = self.c.node(self.leader).hook_calls.pop_front() {
                let HookPayload::Notify { items, .. } = call.payload else { panic!("only a feed is configured") };
                for item in items {
                    let HookItem::Offline { record, to, .. } = item else {
                        panic!("only offline events are configured")
                    };
                    reported.extend(to.into_iter().map(|recipient| (record.seq, recipient.uid)));
                }
                self.c.node(self.leader).feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
            }
        }
        reported
    }

    fn counter(&self, name: &str) -> u64 {
        self.c.nodes.iter().flatten().map(|node| node.counter(name)).sum()
    }

    fn cached_bytes(&self) -> u64 {
        let shards = self.c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
        let gauges = shards.flat_map(|shard| shard.view().metrics().gauges);
        gauges.filter(|gauge| gauge.name == "member_list_memory_bytes").map(|gauge| gauge.value).sum()
    }
}

#[test]
fn message_costs_only_online_members_and_new_logins() {
    let mut g = Group::cached(|_| {});
    let (pages, checks) = (g.counter("member_pages_read"), g.counter("member_presence_checks"));
    for seq in 3..8 {
        g.log_in(MEMBERS + seq);
        let start = g.c.bytes_sent;
        g.c.advance(SECOND / 2);
        let idle_bytes = g.c.bytes_sent - start;
        g.send_and_expect(seq, 0..ONLINE);
        let bytes = (g.c.bytes_sent - start).saturating_sub(2 * idle_bytes) as u64;
        assert!(bytes < MEMBERS * UID_BYTES / 3, "{bytes} bytes");
        assert!(!g.has_received(MEMBERS + seq, seq));
    }
    assert_eq!(g.counter("member_pages_read"), pages);
    assert_eq!(g.counter("member_presence_checks") - checks, 5 * (ONLINE + 1));
}

#[test]
fn member_who_logs_in_misses_nothing() {
    let mut g = Group::cached(|_| {});
    g.log_in(ONLINE);
    g.send_and_expect(3, 0..=ONLINE);
    // These are more logins than a slot remembers.
    let same_slot = (ONLINE + 1..MEMBERS).filter(|user| slot_of(uid(*user).as_str(), SLOTS) == SlotId(0));
    let users: Vec<u64> = same_slot.take(PAGE as usize + 1).collect();
    assert!(users.len() > PAGE as usize);
    users.iter().for_each(|user| g.log_in(*user));
    g.send_and_expect(4, users);
}

#[test]
fn join_and_removal_replace_only_their_slots() {
    let mut g = Group::cached(|_| {});
    let (pages, checks, bytes) =
        (g.counter("member_pages_read"), g.counter("member_presence_checks"), g.cached_bytes());
    g.log_in(MEMBERS);
    g.change("g", ListChange::Add(vec![uid(MEMBERS)]));
    g.change("g", ListChange::Remove(vec![uid(0)]));
    g.send_and_expect(3, (1..ONLINE).chain([MEMBERS]));
    assert!(!g.has_received(0, 3));
    assert!(g.counter("member_presence_checks") - checks < MEMBERS / 3);
    g.change("g", ListChange::Remove(uids(ONLINE..MEMBERS / 2)));
    g.send_and_expect(4, 1..ONLINE);
    assert!(g.cached_bytes() < bytes * 2 / 3, "other nodes must free the replaced parts");
    assert_eq!(g.counter("member_pages_read"), pages);
}

#[test]
fn replaced_list_is_read_again() {
    let mut g = Group::cached(|_| {});
    g.change("g", ListChange::Set(uids(1..MEMBERS)));
    g.send_and_expect(3, 1..ONLINE);
    assert!(!g.has_received(0, 3));
}

#[test]
fn edits_during_the_first_scan_are_kept() {
    let mut g = Group::new(|_| {});
    g.log_in(MEMBERS);
    let key = ChannelKey { id: "g".into(), kind: 2 };
    let send = SendRequest { channel_id: "g".into(), channel_type: 2, payload: "hi".into(), ..SendRequest::default() };
    let edit = |change| ApiRequest::ChangeList(ChangeList { channel: key.clone(), list: ListKind::Members, change });
    g.c.node(g.leader).hold_loads = true;
    let requests = [send.into(), edit(ListChange::Remove(vec![uid(0)])), edit(ListChange::Add(vec![uid(MEMBERS)]))];
    for (call, request) in (1..).zip(requests) {
        g.c.node(g.leader).feed_and_run(0, Input::Call { call: CallId(call), request });
        for _ in 0..200 {
            if g.counter("member_pages_read") < 10 * call {
                g.c.node(g.leader).complete_next_load();
                g.c.advance(super::TICK);
            }
        }
    }
    g.c.node(g.leader).hold_loads = false;
    g.c.advance(SECOND);
    assert_eq!(g.send("g"), 0);
    assert_eq!([0, 1, MEMBERS].map(|user| g.has_received(user, 2)), [false, true, true]);
}

#[test]
fn new_links_and_leaders_get_the_list_again() {
    let mut g = Group::cached(|_| {});
    let other = (g.leader + 1) % 3;
    g.c.partition(g.leader, other);
    g.c.heal();
    g.c.advance(3 * SECOND);
    // The lost link has closed some connections.
    (ONLINE..2 * ONLINE).for_each(|user| g.log_in(user));
    let links = g.c.link_count;
    g.send_and_expect(3, ONLINE..2 * ONLINE);
    assert_eq!(g.c.link_count, links);
    g.c.crash(other);
    g.c.advance(3 * SECOND);
    g.send_and_expect(4, ONLINE..2 * ONLINE);
}

/// Returns a group whose leader has learned of the removal of user `ONLINE` only from a snapshot.
fn group_with_stale_list() -> Group {
    let mut g = Group::cached(|config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let (first, slot) = (g.leader, slot_of("g", SLOTS));
    (1..3).for_each(|offset| g.c.partition(first, (first + offset) % 3));
    g.c.advance(6 * SECOND);
    g.leader = g.leader_of(slot);
    (ONLINE..ONLINE + 6).for_each(|user| g.change("g", ListChange::Remove(vec![uid(user)])));
    g.c.heal();
    g.c.advance(20 * SECOND);
    g.leader = g.leader_of(slot);
    assert_eq!(g.leader, first);
    [ONLINE, 2 * ONLINE].into_iter().for_each(|user| g.log_in(user));
    g
}

#[test]
fn returning_leader_reloads_a_list_that_missed_an_edit() {
    let mut g = group_with_stale_list();
    g.send_and_expect(3, [2 * ONLINE]);
    assert!(!g.has_received(ONLINE, 3));
    assert_eq!(g.send("g"), 0);
    assert_eq!([ONLINE, 2 * ONLINE].map(|user| g.has_received(user, 4)), [false, true]);
}

#[test]
fn later_edit_does_not_make_a_stale_list_current() {
    let mut g = group_with_stale_list();
    g.change("g", ListChange::Remove(vec![uid(0)]));
    g.send_and_expect(3, [2 * ONLINE]);
    assert!(!g.has_received(ONLINE, 3));
}

#[test]
fn resent_push_is_hidden_from_members_who_joined_later() {
    // With the second number, the last join exceeds the limit on cached floors, which drops all of them.
    for joins in [1, 2 * u64::from(PAGE) + 1] {
        let mut g = Group::cached(|config| config.access.history = HistoryVisibility::Joined);
        let stalled = (g.leader + 1) % 3;
        let mut is_stalled = |user: &u64| g.leader_of(slot_of(uid(*user).as_str(), SLOTS)) == stalled;
        let member = (0..ONLINE).find(&mut is_stalled).unwrap();
        let joiner = (MEMBERS..2 * MEMBERS).find(is_stalled).unwrap();
        g.log_in(joiner);
        g.c.delayed.insert((g.leader, stalled));
        g.send("g");
        let (channel, change) = (ChannelKey { id: "g".into(), kind: 2 }, ListChange::Add(uids(joiner..joiner + joins)));
        g.call(ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Members, change }));
        g.c.crash(stalled);
        g.c.advance(3 * SECOND);
        assert_eq!([member, joiner].map(|user| g.has_received(user, 3)), [true, false], "{joins} joins");
        assert_eq!(g.send("g"), 0);
        assert!(g.has_received(joiner, 4));
    }
}

#[test]
fn resent_push_in_an_open_room_is_hidden_from_a_denied_member_who_joined_later() {
    let mut g = Group::new(|_| {});
    let channel = ChannelKey { id: "g".into(), kind: channel_type::LIVE };
    let flags = ChannelFlags { history: Some(HistoryVisibility::Joined), allow_stranger: true, ..<_>::default() };
    g.call(SetChannel { channel: channel.clone(), flags }.into());
    let add = |list, user| ChangeList { channel: channel.clone(), list, change: ListChange::Add(vec![uid(user)]) };
    let stalled = (g.leader + 1) % 3;
    let slot = |user: u64| slot_of(uid(user).as_str(), SLOTS);
    let member = (MEMBERS..2 * MEMBERS).find(|user| g.leader_of(slot(*user)) == stalled).unwrap();
    // Only the slots that have missed the push get it again.
    let joiner = (member + 1..3 * MEMBERS).find(|user| slot(*user) == slot(member)).unwrap();
    g.log_in(member);
    g.log_in(joiner);
    g.call(add(ListKind::Members, member).into());
    g.call(add(ListKind::Denied, joiner).into());
    g.c.delayed.insert((g.leader, stalled));
    let send = SendRequest { channel_id: "g".into(), channel_type: channel.kind, wait: true, ..<_>::default() };
    g.call(SendRequest { payload: "hi".into(), ..send }.into());
    g.call(add(ListKind::Members, joiner).into());
    g.c.crash(stalled);
    g.c.advance(3 * SECOND);
    assert_eq!([member, joiner].map(|user| g.has_received(user, 1)), [true, false]);
}

#[test]
fn full_cache_evicts_only_idle_lists() {
    let mut g = Group::cached(|config| config.page_sizes.member_lists_bytes = LIST_BYTES as u32 * 3 / 2);
    let other = (0..1_000).map(|n| format!("h{n}")).find(|id| slot_of(id, SLOTS) == slot_of("g", SLOTS)).unwrap();
    g.change(&other, ListChange::Add(uids(MEMBERS..2 * MEMBERS)));
    assert_eq!([other.as_str(), other.as_str(), "g"].map(|id| g.send(id) > 0), [true, true, false]);
    g.c.advance(MEMBER_LIST_IDLE.as_nanos() as u64);
    assert_eq!([other.as_str(), other.as_str(), "g"].map(|id| g.send(id) > 0), [true, false, true]);
    assert!(g.cached_bytes() < 2 * LIST_BYTES);
}

#[test]
fn offline_feed_gets_all_offline_members() {
    let mut g =
        Group::cached(|config| config.hooks.feeds = vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline)]);
    let reported = g.offline_reports();
    assert!((ONLINE..MEMBERS).all(|user| (1..=2).all(|seq| reported.contains(&(seq, uid(user))))));
    assert!(g.send("g") > 0, "only pages limit the size of an ack");
}

#[test]
fn bot_feed_gets_only_offline_bots_that_are_members() {
    let bots = Some([1, ONLINE, MEMBERS].map(uid).to_vec());
    let feed = FeedConfig { bots, any_connection: true, ..FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline) };
    let mut g = Group::cached(|config| config.hooks.feeds = vec![feed]);
    let pages = g.counter("member_pages_read");
    let send = SendRequest { channel_id: "g".into(), channel_type: 2, payload: "hi".into(), ..SendRequest::default() };
    g.call(SendRequest { from_uid: uid(0), ..send }.into());
    let reported: Vec<_> = g.offline_reports().into_iter().filter(|(seq, _)| *seq == 3).collect();
    assert_eq!(reported, [(3, uid(ONLINE))]);
    assert_eq!(g.counter("member_pages_read"), pages);
}

/// Above their byte limit, parked pushes hold credit, which also stops the pushes to synced slots.
#[test]
fn pushes_that_wait_for_a_presence_resync_count_their_list_once() {
    const MESSAGES: u64 = 20;
    // With these pages, the pushes are released in two steps.
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.members = 4);
    let leader = c.wait_for_leader();
    let (owner, next_leader) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut g = Group { c, leader };
    g.c.log_in(owner, 1, &uid(0));
    g.c.log_in(next_leader, 1, &uid(1));
    g.c.advance(7 * SECOND);
    g.change("g", ListChange::Add(uids(0..MEMBERS)));
    let mut c = g.c;
    c.delayed.insert((owner, next_leader));
    let transfer = TransferSlot { slot: SlotId(0), to: super::replica(next_leader).node };
    c.node(leader).call_on_shard(0, transfer.into());
    c.advance(SECOND / 2);
    for call in 1..=MESSAGES {
        let send = SendRequest { channel_id: "g".into(), channel_type: 2, wait: true, ..SendRequest::default() };
        let request = SendRequest { payload: "hi".into(), ..send }.into();
        c.node(next_leader).feed_and_run(0, Input::Call { call: CallId(call), request });
        c.advance(SECOND / 20);
    }
    let counts = c.node(next_leader).shards[0].as_ref().unwrap().view().in_flight();
    let (_, bytes) = counts.into_iter().find(|(name, _)| name.ends_with("waiting for a presence resync")).unwrap();
    assert!((1..8 * MEMBERS as usize * size_of::<Text>()).contains(&bytes), "{bytes} bytes");
    c.delayed.clear();
    c.advance(SECOND);
    for n in [owner, next_leader] {
        let seqs: Vec<u64> = c.node(n).take_recvs(1).into_iter().map(|(seq, _)| seq).collect();
        assert_eq!(seqs, Vec::from_iter(1..=MESSAGES));
    }
}
