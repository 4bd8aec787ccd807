//! Limits the work for syncs, notifications, badges and read receipts, and tests the caches that keep it low.

use super::Cluster;
use super::leases::{call_all, slot_leader, sum_counter, wait_until};
use crate::receipts::{Chat, key, message};
use crate::support::SECOND;
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::api::notifications::*;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ConversationState, ConversationSync, CountUnread, ListChange, MarkRead,
    MarkReadAsUser, RecordReceipt, RequestSpec, ResponseData, SendRequest, SetConversationSettings, SettingsPatch,
    TransferSlot, UnreadTotal,
};
use wukong_core::config::FeatureLevels;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, NodeId, SlotId, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Flags, ReasonCode, Text};

const SLOTS: u16 = 64;
const DELAY_MS: u32 = 1_000;
const PINNED: SettingsPatch = SettingsPatch { notify: None, mute_until: None, pinned: Some(true) };

fn cluster(configure: impl FnOnce(&mut ShardConfig)) -> Cluster {
    let mut c = Cluster::with_config(3, 1, |config| {
        config.slots = SLOTS;
        config.read_receipts = true;
        configure(config);
    });
    c.advance(7 * SECOND);
    c
}

fn leader_of(c: &Cluster, key: &str) -> usize {
    slot_leader(c, slot_of(key, SLOTS)).expect("the slot has a leader")
}

fn request<R: RequestSpec>(c: &mut Cluster, node_index: usize, request: R) -> R::Response {
    let response = call_all(c, node_index, vec![request.into()]).remove(0);
    R::Response::from_response(response.clone()).unwrap_or_else(|| panic!("{response:?}"))
}

fn call_ok<R: Into<ApiRequest>>(c: &mut Cluster, requests: impl IntoIterator<Item = R>) {
    for response in call_all(c, 0, requests.into_iter().map(R::into).collect()) {
        let is_sent = matches!(&response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS);
        assert!(is_sent || response == ApiResponse::Done, "{response:?}");
    }
}

fn text(from: &str, chat: Chat<'_>) -> SendRequest {
    SendRequest { flags: Flags::RED_DOT, ..message(from, chat) }
}

fn register(uid: &Text) -> RegisterTarget {
    let target = NotificationTarget { device_id: uid.clone(), address: uid.clone(), ..<_>::default() };
    RegisterTarget { uid: uid.clone(), target, login_index: None }
}

fn create_group(c: &mut Cluster, id: &str, members: &[Text]) {
    call_ok(
        c,
        [ChangeList { channel: key((id, 2)), list: ListKind::Members, change: ListChange::Add(members.into()) }],
    );
}

fn badge(c: &mut Cluster, uid: &str) -> u64 {
    let total = request(c, leader_of(c, uid), CountUnread { uid: uid.into(), include_muted: false });
    assert!(!total.is_partial);
    total.unread
}

/// The work of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cost {
    leader_requests: u64,
    slot_entries: u64,
    confirmations: u64,
    /// Point reads and scans.
    queries: u64,
    rows_written: u64,
    head_requests: u64,
}

fn measure(c: &mut Cluster, run: impl FnOnce(&mut Cluster)) -> Cost {
    let totals = |c: &Cluster| Cost {
        leader_requests: sum_counter(c, |n| n.router.leader_requests),
        slot_entries: sum_counter(c, |n| n.slot.slot_entries),
        confirmations: sum_counter(c, |n| n.slot.slot_confirmations),
        queries: c.nodes.iter().flatten().map(|node| node.queries).sum(),
        rows_written: c.nodes.iter().flatten().map(|node| node.rows_written).sum(),
        head_requests: sum_counter(c, |n| n.channel.head_requests),
    };
    let before = totals(c);
    run(c);
    let after = totals(c);
    Cost {
        leader_requests: after.leader_requests - before.leader_requests,
        slot_entries: after.slot_entries - before.slot_entries,
        confirmations: after.confirmations - before.confirmations,
        queries: after.queries - before.queries,
        rows_written: after.rows_written - before.rows_written,
        head_requests: after.head_requests - before.head_requests,
    }
}

/// Accepts the calls of the feed for three seconds, and returns their items.
fn take_feed_items(c: &mut Cluster) -> Vec<HookItem> {
    let mut taken = Vec::new();
    for _ in 0..60 {
        c.advance(SECOND / 20);
        for node in c.nodes.iter_mut().flatten() {
            while let Some((shard, id, call)) = node.hook_calls.pop_front() {
                let HookPayload::Notify { items, .. } = call.payload else { panic!("unexpected hook call") };
                taken.extend(items);
                node.feed(shard, Input::HookCompleted { id, result: HookResult::Accepted });
            }
        }
    }
    taken
}

/// Does what the runtime does for the stored messages `items`. Returns the badge of each notification.
fn notify(c: &mut Cluster, items: &[HookItem]) -> Vec<u64> {
    let mut recipients = Recipients::new(2);
    for group in ChannelMessages::from_items(items) {
        recipients.insert(&group, &group.members_request().map(|read| request(c, 0, read)).unwrap_or_default());
    }
    call_ok(c, recipients.into_requests(SLOTS, DELAY_MS));
    c.advance(SECOND + SECOND / 10);
    let mut badges = Vec::new();
    for slot in (0..SLOTS).map(SlotId) {
        let node = slot_leader(c, slot).expect("the slot has a leader");
        let entries = request(c, node, ListDueNotifications { slot, after: None, overdue_ms_max: u64::MAX });
        if entries.is_empty() {
            continue;
        }
        let uids = entries.iter().map(|entry| entry.uid.clone()).collect();
        badges.extend(request(c, node, CountBadges { uids }).into_iter().map(|total| total.unwrap().unread));
        let page = request(c, node, PrepareNotifications { entries }).into_iter().map(Option::unwrap);
        let attempts = Vec::from_iter(page.map(|PreparedNotification { devices, attempt }| NotificationAttempt {
            completed: vec![devices[0].registration.target.id()],
            ..attempt
        }));
        request(c, node, FinishNotifications { attempts, delay_ms: DELAY_MS });
    }
    badges
}

#[test]
fn thousand_notifications_stay_within_their_counts() {
    let mut c = cluster(|config| config.hooks.feeds.push(feed_config()));
    let uids = Vec::from_iter((0..1_000).map(|n| Text::from(format!("u{n}"))));
    uids.chunks(100).for_each(|uids| call_ok(&mut c, uids.iter().map(register)));
    let send_and_notify = |c: &mut Cluster, messages: Vec<SendRequest>, expected_badge: u64| {
        messages.chunks(100).for_each(|messages| call_ok(c, messages.to_vec()));
        let items = take_feed_items(c);
        let cost = measure(c, |c| assert_eq!(notify(c, &items), [expected_badge; 1_000]));
        // The requirement is at most 5 leader requests and 0.3 slot entries for each.
        assert!(cost.leader_requests <= 1_000 && cost.slot_entries <= 2 * u64::from(SLOTS), "{cost:?}");
        cost
    };
    let direct = || Vec::from_iter(uids.iter().map(|uid| text("ann", (uid, 1))));
    let with_one = send_and_notify(&mut c, direct(), 1);

    let groups = Vec::from_iter((0..40).map(|n| format!("g{n}")));
    for (group, members) in groups.iter().zip(uids.chunks(500).cycle()) {
        create_group(&mut c, group, members);
    }
    call_ok(&mut c, groups.iter().map(|group| text("", (group, 2))));
    take_feed_items(&mut c);
    // The first badge of a user with 21 conversations counts all of them, and the second one only the changed one.
    send_and_notify(&mut c, direct(), 22);
    let with_many = send_and_notify(&mut c, direct(), 23);
    assert!(with_many.queries <= with_one.queries, "{with_many:?} {with_one:?}");

    // Each member needs a count and the newest message. Only the first page reads the message from storage.
    let before = sum_counter(&c, |n| n.channel.reads_from_summaries);
    send_and_notify(&mut c, vec![text("", ("g0", 2)), text("", ("g1", 2))], 24);
    let from_summaries = sum_counter(&c, |n| n.channel.reads_from_summaries) - before;
    assert!(from_summaries >= 2 * 1_000 - 20, "{from_summaries}");
}

#[test]
fn badge_costs_the_same_with_4_and_1000_conversations() {
    let mut c = cluster(|_| {});
    let peers = Vec::from_iter((0..1_000).map(|n| format!("u{n}")));
    let costs = [&peers[..4], &peers[4..]].map(|new_peers| {
        new_peers.chunks(100).for_each(|peers| call_ok(&mut c, peers.iter().map(|peer| text(peer, ("bob", 1)))));
        c.advance(12 * SECOND);
        let unread = badge(&mut c, "bob");
        call_ok(&mut c, [text("u0", ("bob", 1))]);
        c.advance(SECOND);
        measure(&mut c, |c| assert_eq!(badge(c, "bob"), unread + 1))
    });
    // Bob's own request, one lookup of changes on each node, and the read of the changed conversation.
    assert!(costs.iter().all(|cost| cost.leader_requests <= 5 && cost.slot_entries == 0), "{costs:?}");
    assert_eq!(costs[0].queries, costs[1].queries);
}

#[test]
fn first_sync_after_a_restart_reads_two_rows_per_conversation() {
    let mut c = cluster(|_| {});
    create_group(&mut c, "g", &["ann".into(), "bob".into()]);
    // Ann's sync is the first read in every slot, which builds the slot's filter.
    let chats = (0..20).map(|n| (n, "bob")).chain((0..400).map(|n| (n, "ann")));
    call_ok(&mut c, chats.map(|(n, uid)| text(&format!("u{n}"), (uid, 1))).chain([text("", ("g", 2))]));
    c.advance(12 * SECOND);
    (0..3).for_each(|n| c.crash(n));
    (0..3).for_each(|n| c.start(n));
    c.advance(10 * SECOND);
    let [_, cost] = [("ann", 401), ("bob", 21)].map(|(uid, count)| {
        c.advance(SECOND);
        measure(&mut c, |c| {
            let sync = ConversationSync { uid: uid.into(), msg_count: 1, ..ConversationSync::default() };
            let list = request(c, leader_of(c, uid), sync);
            let has_settings = list.iter().all(|entry| matches!(entry.state, ConversationState::ListedWithSettings(_)));
            assert!(list.len() == count && has_settings);
            c.advance(SECOND);
        })
    });
    // Besides two rows per channel, Bob's rows take four queries, and each replica needs three to store the stamps.
    let limit = Cost {
        leader_requests: 4,
        slot_entries: 1,
        confirmations: 4,
        queries: 2 * 21 + 4 + 3 * 3 + 2,
        rows_written: 3 * 6,
        head_requests: 0,
    };
    assert_eq!(cost, limit);
}

#[test]
fn marking_as_read_takes_two_commands() {
    let mut c = cluster(|config| config.hint_commands = true);
    let node = leader_of(&c, "bob");
    let is_remote = |peer: &String| leader_of(&c, &compose(peer, "bob")) != node;
    let peer = (0..).map(|n| format!("u{n}")).find(is_remote).expect("other nodes lead slots");
    c.log_in(node, 1, "bob");
    let costs = [1, 2].map(|seq| {
        call_ok(&mut c, [SendRequest { check: true, ..text(&peer, ("bob", 1)) }]);
        c.advance(SECOND / 4);
        let read = MarkRead { uid: "bob".into(), channel_id: peer.as_str().into(), channel_type: 1, seq };
        measure(&mut c, |c| request(c, node, MarkReadAsUser { read, requests_per_second: 0, conn: None }))
    });
    assert_eq!(badge(&mut c, "bob"), 0);
    // The request itself and the receipt. The first read has cached the rows and the sender's lack of lists.
    let Cost { leader_requests, slot_entries, confirmations, queries, .. } = costs[1];
    assert_eq!([leader_requests, slot_entries, confirmations, queries], [2, 2, 0, 0], "{costs:?}");
}

#[test]
fn marking_as_read_does_not_wait_for_the_slot_of_the_sender() {
    let mut c = cluster(|_| {});
    let node = leader_of(&c, "bob");
    let fits = |peer: &String| leader_of(&c, &compose(peer, "bob")) == node && leader_of(&c, peer) != node;
    let peer = (0..).map(|n| format!("u{n}")).find(fits).expect("other nodes lead slots");
    call_ok(&mut c, [text(&peer, ("bob", 1))]);
    c.advance(12 * SECOND);
    c.freeze(leader_of(&c, &peer));
    let mark = MarkRead { uid: "bob".into(), channel_id: peer.as_str().into(), channel_type: 1, seq: 1 };
    c.node(node).feed(0, Input::Call { call: CallId(1), request: mark.into() });
    c.advance(SECOND / 5);
    assert_eq!(c.node(node).responses, [ApiResponse::Done]);
}

#[test]
fn cached_counts_follow_changes_under_another_leader() {
    let mut c = cluster(|_| {});
    let peer =
        (0..).map(|n| format!("u{n}")).find(|peer| slot_of(compose(peer, "bob"), SLOTS) != slot_of("bob", SLOTS));
    let peer = peer.expect("channels use all slots");
    call_ok(&mut c, [text(&peer, ("bob", 1))]);
    c.advance(SECOND);
    let transfer = |c: &mut Cluster, slot: SlotId, to: usize| {
        request(c, 0, TransferSlot { slot, to: NodeId(to as u16 + 1) });
        wait_until(c, |c| (slot_leader(c, slot) == Some(to)).then_some(()));
        c.advance(SECOND);
    };
    let while_away = |c: &mut Cluster, key: &str, change: ApiRequest| {
        let leader = leader_of(c, key);
        transfer(c, slot_of(key, SLOTS), (leader + 1) % 3);
        call_ok(c, [change]);
        transfer(c, slot_of(key, SLOTS), leader);
    };
    assert_eq!(badge(&mut c, "bob"), 1);
    while_away(&mut c, &compose(&peer, "bob"), text(&peer, ("bob", 1)).into());
    assert_eq!(badge(&mut c, "bob"), 2);
    let mark = MarkRead { uid: "bob".into(), channel_id: peer.as_str().into(), channel_type: 1, seq: 1 };
    while_away(&mut c, "bob", mark.into());
    assert_eq!(badge(&mut c, "bob"), 1);

    // A node that misses the message finds no change of the channel when it leads again.
    let slot = slot_of(compose(&peer, "bob"), SLOTS);
    let leader = leader_of(&c, &compose(&peer, "bob"));
    let other = (leader + 1) % 3;
    c.advance(72 * SECOND);
    assert_eq!(badge(&mut c, "bob"), 1);
    transfer(&mut c, slot, other);
    (0..3).filter(|n| *n != leader).for_each(|n| c.partition(leader, n));
    c.advance(5 * SECOND);
    assert_eq!(request(&mut c, other, text(&peer, ("bob", 1))).reason, ReasonCode::SUCCESS);
    c.advance(12 * SECOND);
    c.heal();
    c.advance(SECOND);
    if slot_leader(&c, slot) != Some(leader) {
        transfer(&mut c, slot, leader);
    }
    assert_eq!(badge(&mut c, "bob"), 2);
}

#[test]
fn isolated_leader_answers_no_batch_and_no_receipt() {
    let mut c = cluster(|_| {});
    let isolated = leader_of(&c, "bob");
    let is_local = |peer: &String| leader_of(&c, &compose(peer, "bob")) == isolated;
    let peers = Vec::from_iter((0..).map(|n| format!("u{n}")).filter(is_local).take(12));
    call_ok(&mut c, peers[1..].iter().map(|peer| text(peer, ("bob", 1))));
    c.advance(SECOND);
    assert_eq!(badge(&mut c, "bob"), 11);
    // The node loses its quorum right after it has confirmed Bob's slot, while the call scans his rows.
    call_ok(&mut c, [SetConversationSettings { uid: "bob".into(), channel: key((&peers[1], 1)), patch: PINNED }]);
    c.node(isolated).hold_loads = true;
    let count = CountUnread { uid: "bob".into(), include_muted: false };
    c.node(isolated).feed(0, Input::Call { call: CallId(1), request: count.into() });
    wait_until(&mut c, |c| (!c.node(isolated).loads.is_empty()).then_some(()));
    (0..3).filter(|n| *n != isolated).for_each(|n| c.partition(isolated, n));
    c.node(isolated).hold_loads = false;
    let channel = key((&compose(&peers[0], "bob"), 1));
    let receipt = RecordReceipt { uid: "bob".into(), channel, seq: 1 };
    c.node(isolated).feed(0, Input::Call { call: CallId(2), request: receipt.into() });
    c.advance(11 * SECOND);
    let responses = &c.node(isolated).responses;
    let is_unserved = |response: &ApiResponse| {
        matches!(response, ApiResponse::Refused(_) | ApiResponse::UnreadTotal(UnreadTotal { is_partial: true, .. }))
    };
    assert!(responses.len() == 2 && responses.iter().all(is_unserved), "{responses:?}");
}

#[test]
fn slow_channel_does_not_hold_up_the_other_items_of_a_page() {
    let mut c = cluster(|_| {});
    let node = leader_of(&c, "bob");
    let slow_node = (node + 1) % 3;
    let names = |prefix: &'static str| (0..).map(move |n| format!("{prefix}{n}"));
    let eve = names("eve").find(|eve| slot_of(eve, SLOTS) == slot_of("bob", SLOTS)).unwrap();
    let [fast, slow] = [("bob", node), (eve.as_str(), slow_node)].map(|(uid, leader)| {
        let peer = names("u").find(|peer| leader_of(&c, &compose(peer, uid)) == leader).unwrap();
        text(&peer, (uid, 1))
    });
    call_ok(&mut c, [fast, slow]);
    c.advance(72 * SECOND);
    c.node(slow_node).hold_loads = true;
    let page = CountBadges { uids: vec![eve.into(), "bob".into()] };
    c.node(node).feed(0, Input::Call { call: CallId(1), request: page.into() });
    c.advance(2 * SECOND + SECOND / 10);
    let [ApiResponse::Badges(totals)] = &c.node(node).responses[..] else { panic!("the page must have a response") };
    assert_eq!(Vec::from_iter(totals.iter().map(|total| total.map(|total| total.unread))), [None, Some(1)]);
}

#[test]
fn level_1_counts_and_marks_without_the_new_requests() {
    let mut c = cluster(|config| config.levels = FeatureLevels { supported: 2, stored: 1, initial: 1 });
    call_ok(&mut c, (0..20).map(|n| text(&format!("u{n}"), ("bob", 1))));
    c.advance(SECOND);
    assert_eq!(badge(&mut c, "bob"), 20);
    call_ok(&mut c, [MarkRead { uid: "bob".into(), channel_id: "u0".into(), channel_type: 1, seq: 1 }]);
    assert_eq!(badge(&mut c, "bob"), 19);
    assert_eq!(sum_counter(&c, |n| n.router.reads_batched), 0);
    assert_eq!(sum_counter(&c, |n| n.receipts.receipts_recorded), 1);
}
