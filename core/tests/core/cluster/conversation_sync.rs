//! Limits the storage reads and the peer messages of a conversation sync, and tests the shortcuts that keep them low.

use super::Cluster;
use super::leases::{call_all, slot_leader, sum_counter, three_node_cluster, wait_until};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ConversationSync, CursorMove, ListChange, MessageSync, MoveCursor,
    SendRequest, TransferSlot,
};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, NodeId, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_proto::{Actor, ReasonCode};

const SLOTS: u16 = 64;
const PERSON: u8 = 1;
const GROUP: u8 = 2;

fn send_request(from: &str, channel_id: &str, channel_type: u8) -> ApiRequest {
    let (from_uid, channel_id, payload) = (from.into(), channel_id.into(), "hello".into());
    SendRequest { from_uid, channel_id, channel_type, payload, wait: true, ..SendRequest::default() }.into()
}

fn join_request(group: &str, uid: &str) -> ApiRequest {
    let (channel, change) = (ChannelKey { id: group.into(), kind: GROUP }, ListChange::Add(vec![uid.into()]));
    ChangeList { channel, list: ListKind::Members, change }.into()
}

fn sync_request() -> ApiRequest {
    ConversationSync { uid: "bob".into(), msg_count: 1, is_small: true, ..ConversationSync::default() }.into()
}

fn call_ok(c: &mut Cluster, requests: impl IntoIterator<Item = ApiRequest>) {
    for response in call_all(c, 0, requests.into_iter().collect()) {
        let is_sent = matches!(&response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS);
        assert!(is_sent || response == ApiResponse::Done, "{response:?}");
    }
}

/// The work of all nodes for one sync.
#[derive(Debug, PartialEq, Eq)]
struct SyncCost {
    /// Point reads and scans.
    queries: u64,
    scans: usize,
    /// Leadership confirmations of a slot.
    confirmations: u64,
    /// Frames between nodes, with Raft messages or with shard messages.
    frames: u64,
}

/// Syncs Bob's 20 conversations, each of which must have `unread` unread messages.
fn measure_sync(c: &mut Cluster, unread: u64) -> SyncCost {
    let totals = |c: &Cluster| SyncCost {
        queries: c.nodes.iter().flatten().map(|node| node.queries).sum(),
        scans: c.nodes.iter().flatten().flat_map(|node| &node.scanned_ranges).filter(|(_, a, b)| a != b).count(),
        confirmations: sum_counter(c, |n| n.slot.slot_confirmations),
        frames: c.frames_sent,
    };
    let (node_index, before) = (slot_leader(c, slot_of("bob", SLOTS)).expect("the slot has a leader"), totals(c));
    let response = call_all(c, node_index, vec![sync_request()]).remove(0);
    let ApiResponse::Conversations(list) = response else { panic!("{response:?}") };
    assert_eq!(Vec::from_iter(list.iter().map(|chat| (chat.recents[0].seq, chat.unread))), [(2, unread); 20]);
    let after = totals(c);
    SyncCost {
        queries: after.queries - before.queries,
        scans: after.scans - before.scans,
        confirmations: after.confirmations - before.confirmations,
        frames: after.frames - before.frames,
    }
}

#[test]
fn sync_of_20_conversations_stays_within_its_counts() {
    let mut c = three_node_cluster(SLOTS, 1);
    let chats = Vec::from_iter((0..20).map(|i| (format!("c{i}"), if i < 10 { PERSON } else { GROUP })));
    call_ok(&mut c, chats[10..].iter().map(|(group, _)| join_request(group, "bob")));
    let send = |(id, kind): &(String, u8)| match *kind {
        PERSON => send_request(id, "bob", PERSON),
        _ => send_request("", id, GROUP),
    };
    (0..2).for_each(|_| call_ok(&mut c, chats.iter().map(send)));
    c.advance(12 * SECOND);
    let assert_cost = |c: &mut Cluster, unread, queries_per_direct_chat: u64| {
        // The first sync after a change also stores the versions.
        measure_sync(c, unread);
        c.advance(SECOND);
        let cost = measure_sync(c, unread);
        // The scans are those of Bob's membership rows and settings. His slot and each channel's slot are confirmed
        // once. Bob has one row of stamps and one version row. The summaries of the groups have their newest messages.
        assert_eq!((cost.queries, cost.scans), (4 + 10 * queries_per_direct_chat, 2), "{cost:?}");
        assert!(cost.confirmations <= 4 && cost.frames <= 24, "{cost:?}");
    };
    // The newest message and Bob's sender row.
    assert_cost(&mut c, 2, 2);
    // An evicted channel also needs its head row.
    c.advance(60 * SECOND);
    assert_cost(&mut c, 2, 3);
    // If the response has all unread messages, they show whether Bob has sent one of them.
    let read_first = |(id, kind): &(String, u8)| {
        let to = CursorMove::ReadTo(1);
        MoveCursor { uid: "bob".into(), channel_id: id.as_str().into(), channel_type: *kind, to }.into()
    };
    call_ok(&mut c, chats.iter().map(read_first));
    assert_cost(&mut c, 1, 2);
}

#[test]
fn sync_repeats_local_read_at_next_leader() {
    let mut c = three_node_cluster(SLOTS, 1);
    let (bob_slot, chat_slot) = (slot_of("bob", SLOTS), |uid: &str| slot_of(compose(uid, "bob"), SLOTS));
    let node_index = slot_leader(&c, bob_slot).expect("the slot has a leader");
    let is_local = |uid: &String| chat_slot(uid) != bob_slot && slot_leader(&c, chat_slot(uid)) == Some(node_index);
    let peer = (0..).map(|i| format!("u{i}")).find(is_local).expect("the node leads several slots");
    call_ok(&mut c, [send_request(&peer, "bob", PERSON)]);
    c.advance(72 * SECOND);
    // Let the membership rows load, and hold the load of the channel's head row until its slot has another leader.
    c.node(node_index).hold_loads = true;
    c.node(node_index).feed(0, Input::Call { call: CallId(1), request: sync_request() });
    c.run_until_idle();
    assert!(c.node(node_index).complete_next_load());
    c.run_until_idle();
    let (slot, next_leader) = (chat_slot(&peer), (node_index + 1) % 3);
    let request = TransferSlot { slot, to: NodeId(next_leader as u16 + 1) }.into();
    c.node(node_index).feed(0, Input::Call { call: CallId(2), request });
    wait_until(&mut c, |c| (slot_leader(c, slot) == Some(next_leader)).then_some(()));
    c.node(node_index).hold_loads = false;
    wait_until(&mut c, |c| (c.node(node_index).responses.len() == 2).then_some(()));
    let responses = &c.node(node_index).responses;
    let has_chat = |response: &ApiResponse| matches!(response, ApiResponse::Conversations(list) if list.len() == 1);
    assert!(responses.iter().any(has_chat), "{responses:?}");
}

#[test]
fn leader_without_quorum_rejects_reads_that_check_the_member_list() {
    let mut c = three_node_cluster(1, 1);
    let leader = c.wait_for_leader();
    call_ok(&mut c, [join_request("team", "bob")]);
    call_ok(&mut c, [send_request("bob", "team", GROUP)]);
    c.freeze(leader);
    let actor = Actor::from_login_uid("bob");
    let channel_id = "team".into();
    let request = MessageSync { channel_id, channel_type: GROUP, ..MessageSync::new(actor) };
    let responses = call_all(&mut c, leader, vec![request.into()]);
    assert!(matches!(responses[..], [ApiResponse::Refused(_)]), "{responses:?}");
}
