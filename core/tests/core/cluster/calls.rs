//! Tests that any node accepts an API call and responds exactly once, even if the slot leader fails.

use super::{Cluster, TICK};
use crate::support::SECOND;
use wukong_core::Counters;
use wukong_core::Input;
use wukong_core::api::{
    ApiRequest, ApiResponse, Authorize, ChangeList, ChannelLocator, ConversationChannels, ListChange, MessageSync,
    OnlineStatus, ReadChannel, SendRequest, TransferSlot,
};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey, SlotId};
use wukong_core::store::lists::ListKind;
use wukong_proto::{Actor, ReasonCode, Text};

fn team_channel() -> ChannelKey {
    ChannelKey { id: Text::from("team"), kind: 2 }
}

fn add_members_request(uids: Vec<Text>) -> ApiRequest {
    ApiRequest::ChangeList(ChangeList {
        channel: team_channel(),
        list: ListKind::Members,
        change: ListChange::Add(uids),
    })
}

pub fn send_request(msg_no: &str, payload: &str) -> ApiRequest {
    ApiRequest::Send(Box::new(SendRequest {
        from_uid: Text::from("alice"),
        channel_id: Text::from("bob"),
        channel_type: 1,
        client_msg_no: Text::from(msg_no),
        payload: payload.to_owned().into(),
        wait: true,
        ..SendRequest::default()
    }))
}

fn is_stored(response: &ApiResponse) -> bool {
    matches!(response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS)
}

/// Starts a call on shard 0 of node `n`, regardless of which shard leads the call's slot.
fn start_call(c: &mut Cluster, n: usize, request: ApiRequest) {
    c.node(n).feed_and_run(0, Input::Call { call: CallId(1), request });
}

fn wait_for_responses(c: &mut Cluster, n: usize, count: usize) -> Vec<ApiResponse> {
    for _ in 0..11 * SECOND / TICK {
        c.run_until_idle();
        if c.node(n).responses.len() >= count {
            break;
        }
        c.advance(TICK);
    }
    assert_eq!(c.node(n).responses.len(), count);
    std::mem::take(&mut c.node(n).responses)
}

pub(super) fn call(c: &mut Cluster, n: usize, request: ApiRequest) -> ApiResponse {
    start_call(c, n, request);
    wait_for_responses(c, n, 1).remove(0)
}

fn sum_counter(c: &Cluster, select: fn(&Counters) -> u64) -> u64 {
    c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()).map(|s| select(s.view().counters())).sum()
}

/// Starts three nodes with one slot. Returns the cluster, the index of the leader and the index of a follower.
fn cluster_with_leader() -> (Cluster, usize, usize) {
    let mut c = Cluster::new(3, 1);
    c.advance(5 * SECOND);
    let leader = c.wait_for_leader();
    (c, leader, (leader + 1) % 3)
}

#[test]
fn new_member_conversation_is_readable_on_any_node_with_one_forward() {
    let mut c = Cluster::new(3, 4);
    c.advance(5 * SECOND);
    let uids: Vec<Text> = (0..30).map(|i| Text::from(format!("user{i}"))).collect();
    assert_eq!(call(&mut c, 1, add_members_request(uids.clone())), ApiResponse::Done);
    let before = sum_counter(&c, |n| n.router.calls_forwarded);
    for (uid, n) in uids.iter().flat_map(|uid| (0..3).map(move |n| (uid, n))) {
        let channels = call(&mut c, n, ApiRequest::ConversationChannels(ConversationChannels { uid: uid.clone() }));
        assert_eq!(channels, ApiResponse::Channels(vec![team_channel()]), "{uid} at node {n}");
    }
    assert_eq!(
        sum_counter(&c, |n| n.router.calls_forwarded) - before,
        60,
        "a call must be forwarded exactly once if it starts on a node that does not lead its slot"
    );
    assert_eq!(call(&mut c, 2, ApiRequest::OnlineStatus(OnlineStatus { uids })), ApiResponse::Online(Vec::new()));
    assert_eq!(sum_counter(&c, |n| n.router.leader_requests_retried), 0);
    for shard in c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()) {
        let in_flight = shard.view().in_flight();
        assert!(!in_flight.iter().any(|(label, _)| label.contains("requests")), "{in_flight:?}");
    }
}

#[test]
fn only_idempotent_calls_are_retried_at_new_leader_in_order() {
    for leader_crashes in [true, false] {
        let (mut c, leader, follower) = cluster_with_leader();
        assert!(is_stored(&call(&mut c, follower, send_request("0", "first"))));
        c.freeze(leader);
        for request in [
            send_request("1", "second"),
            // Without a `client_msg_no`, a send cannot be deduplicated, so it must not be retried.
            send_request("", "in doubt"),
            ApiRequest::ReadChannel(ReadChannel { channel: team_channel() }),
        ] {
            start_call(&mut c, follower, request);
        }
        c.advance(TICK);
        if leader_crashes {
            c.crash(leader);
        }
        start_call(&mut c, follower, send_request("2", "third"));
        let responses = wait_for_responses(&mut c, follower, 4);
        assert_eq!(responses.iter().filter(|response| is_stored(response)).count(), 2, "{responses:?}");
        assert!(
            responses.contains(&ApiResponse::Channel(None))
                && responses.contains(&ApiResponse::Refused(Refusal::Timeout)),
            "{responses:?}"
        );
        c.advance(SECOND);
        let payloads: Vec<String> = c.log_rows(follower).into_iter().map(|(.., payload)| payload).collect();
        assert_eq!(payloads, ["first", "second", "third"]);
    }
}

#[test]
fn command_to_subscriber_list_is_stored_once_across_failover() {
    let (mut c, leader, follower) = cluster_with_leader();
    let command = SendRequest {
        subscribers: vec!["ann".into(), "bob".into()],
        flags: wukong_proto::Flags::SYNC_ONCE,
        client_msg_no: "1".into(),
        payload: "ring".into(),
        wait: true,
        ..SendRequest::default()
    };
    // The command is stored, but the response is lost when the leader crashes.
    c.delayed.insert((leader, follower));
    start_call(&mut c, follower, ApiRequest::Send(Box::new(command)));
    c.advance(SECOND / 2);
    assert_eq!((c.log_rows(leader).len(), c.node(follower).responses.len()), (1, 0));
    c.crash(leader);
    c.delayed.clear();
    assert!(is_stored(&wait_for_responses(&mut c, follower, 1)[0]));
    c.advance(SECOND);
    assert_eq!(c.log_rows(follower).len(), 1);
}

#[test]
fn stalled_former_leader_does_not_serve_stale_reads() {
    let (mut c, leader, follower) = cluster_with_leader();
    // The cluster does not advance the clock of a node that was taken out of `nodes`. The node therefore still
    // considers itself the leader when it is put back.
    c.freeze(leader);
    let stalled_node = c.nodes[leader].take();
    c.advance(5 * SECOND);
    assert_eq!(call(&mut c, follower, add_members_request(vec![Text::from("alice")])), ApiResponse::Done);
    c.nodes[leader] = stalled_node;
    let response = call(&mut c, leader, ApiRequest::ReadChannel(ReadChannel { channel: team_channel() }));
    assert!(matches!(response, ApiResponse::Refused(Refusal::Busy | Refusal::Timeout)), "{response:?}");
}

#[test]
fn removed_member_has_no_access_at_new_or_former_leader() {
    let check_access = |uid: &str| {
        ApiRequest::Authorize(Authorize {
            action: wukong_core::store::access::Action::Read,
            locator: ChannelLocator::new(Actor::from_login_uid(uid), team_channel().id, 2),
        })
    };
    let (mut c, leader, follower) = cluster_with_leader();
    let members = vec![Text::from("alice"), Text::from("bob")];
    assert_eq!(call(&mut c, follower, add_members_request(members)), ApiResponse::Done);
    assert_eq!(call(&mut c, leader, check_access("bob")), wukong_core::api::Floor(0).into());
    c.freeze(leader);
    let stalled_node = c.nodes[leader].take();
    c.advance(5 * SECOND);
    let change = ListChange::Remove(vec![Text::from("bob")]);
    let remove_bob = ApiRequest::ChangeList(ChangeList { channel: team_channel(), list: ListKind::Members, change });
    assert_eq!(call(&mut c, follower, remove_bob), ApiResponse::Done);
    assert_eq!(call(&mut c, follower, check_access("alice")), wukong_core::api::Floor(0).into());
    let response = call(&mut c, follower, check_access("bob"));
    assert!(matches!(response, ApiResponse::Refused(Refusal::Invalid(_))), "{response:?}");
    // The former leader still has bob on its member list.
    c.nodes[leader] = stalled_node;
    let response = call(&mut c, leader, check_access("bob"));
    assert!(matches!(response, ApiResponse::Refused(_)), "{response:?}");
}

#[test]
fn write_rejected_by_stopping_leader_waits_for_new_leader() {
    let (mut c, leader, follower) = cluster_with_leader();
    c.feed_all_shards(leader, &Input::Shutdown);
    start_call(&mut c, follower, send_request("", "once"));
    c.advance(4 * TICK);
    assert_eq!(sum_counter(&c, |n| n.router.leader_requests_without_leader + n.router.leader_requests_moved), 1);
    c.crash(leader);
    assert!(is_stored(&wait_for_responses(&mut c, follower, 1)[0]));
    c.advance(SECOND);
    assert_eq!(c.log_rows(follower).len(), 1);
}

#[test]
fn large_calls_beyond_link_capacity_are_rejected_without_link_reset() {
    let (mut c, _, follower) = cluster_with_leader();
    let (link_count, large_send) = (c.link_count, send_request("long", &"x".repeat(700_000)));
    assert!(is_stored(&call(&mut c, follower, large_send.clone())));
    let sync =
        MessageSync { channel_id: "bob".into(), channel_type: 1, ..MessageSync::new(Actor::from_login_uid("alice")) };
    let ApiRequest::Send(mut invalid) = large_send else { unreachable!() };
    invalid.channel_type = 0;
    for request in [ApiRequest::MessageSync(sync), ApiRequest::Send(invalid)] {
        let normal_response = call(&mut c, follower, request.clone());
        (0..450).for_each(|_| start_call(&mut c, follower, request.clone()));
        assert!(c.node(follower).link_resets.is_empty());
        let responses = wait_for_responses(&mut c, follower, 450);
        let count_of = |expected: &ApiResponse| responses.iter().filter(|response| *response == expected).count();
        assert!((100..450).contains(&count_of(&normal_response)));
        assert_eq!(
            (count_of(&normal_response) + count_of(&ApiResponse::Refused(Refusal::Busy)), c.link_count),
            (450, link_count)
        );
    }
}

fn remove_bob_request() -> ApiRequest {
    ChangeList { channel: team_channel(), list: ListKind::Members, change: ListChange::Remove(vec!["bob".into()]) }
        .into()
}

fn add_bob(c: &mut Cluster, n: usize) {
    assert_eq!(call(c, n, add_members_request(vec!["bob".into()])), ApiResponse::Done);
}

fn member_count(c: &mut Cluster, n: usize) -> u64 {
    match call(c, n, ReadChannel { channel: team_channel() }.into()) {
        ApiResponse::Channel(Some(record)) => record.list(ListKind::Members).count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn delayed_list_change_does_not_undo_change_after_its_timeout() {
    let (mut c, leader, follower) = cluster_with_leader();
    add_bob(&mut c, follower);
    c.delayed.insert((follower, leader));
    start_call(&mut c, follower, remove_bob_request());
    // Only the follower's time passes. Its link stays up, as if the runtime had not reset it yet.
    c.node(follower).now.mono.0 += 10 * SECOND;
    c.node(follower).run_until_idle();
    assert_eq!(std::mem::take(&mut c.node(follower).responses), [ApiResponse::Refused(Refusal::Timeout)]);
    c.node(follower).link_resets.clear();
    add_bob(&mut c, leader);
    c.delayed.clear();
    c.advance(2 * SECOND);
    assert_eq!(member_count(&mut c, leader), 1);
}

#[test]
fn list_change_of_silent_requester_is_rejected_and_unblocks_later_calls() {
    let (mut c, leader, follower) = cluster_with_leader();
    add_bob(&mut c, follower);
    c.delayed.insert((leader, follower));
    start_call(&mut c, follower, remove_bob_request());
    c.advance(TICK);
    let started_at = c.time;
    assert_eq!(member_count(&mut c, leader), 1);
    assert!(c.time - started_at < SECOND / 4, "other calls must not wait for the probe");
    add_bob(&mut c, leader);
    assert!(c.time - started_at < 2 * SECOND);
    c.delayed.clear();
    c.advance(SECOND);
    assert_eq!(member_count(&mut c, leader), 1);
}

#[test]
fn list_change_waits_for_the_probe_of_an_earlier_change() {
    let (mut c, leader, follower) = cluster_with_leader();
    add_bob(&mut c, follower);
    c.delayed.insert((leader, follower));
    start_call(&mut c, follower, remove_bob_request());
    c.advance(TICK);
    start_call(&mut c, leader, add_members_request(vec!["bob".into()]));
    c.advance(TICK);
    c.delayed.clear();
    for n in [follower, leader] {
        assert_eq!(wait_for_responses(&mut c, n, 1), [ApiResponse::Done]);
    }
    assert_eq!(member_count(&mut c, leader), 1);
}

#[test]
fn stalled_list_change_does_not_undo_change_of_another_leader() {
    let (mut c, leader, follower) = cluster_with_leader();
    let transfer = |c: &mut Cluster, to: usize| {
        let request = TransferSlot { slot: SlotId(0), to: super::replica(to).node };
        assert_eq!(call(c, follower, request.into()), ApiResponse::Done);
        c.advance(SECOND / 2);
    };
    add_bob(&mut c, leader);
    c.advance(SECOND);
    c.node(leader).hold_loads = true;
    start_call(&mut c, leader, remove_bob_request());
    c.run_until_idle();
    let stalled_load = c.node(leader).loads.pop_back().expect("the call must load the record");
    c.node(leader).hold_loads = false;
    transfer(&mut c, follower);
    assert_eq!(c.node(leader).responses, [ApiResponse::Refused(Refusal::Timeout)]);
    add_bob(&mut c, follower);
    transfer(&mut c, leader);
    c.node(leader).loads.push_back(stalled_load);
    c.advance(SECOND);
    assert_eq!(member_count(&mut c, follower), 1);
}
