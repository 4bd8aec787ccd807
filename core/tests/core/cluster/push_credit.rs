//! Tests how groups share the push credit when their members are on another node.

use super::Cluster;
use crate::receipts::message;
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ChangeList, ListChange};
use wukong_core::ids::{CallId, ChannelKey, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_proto::{Frame, Text};
use wukong_testkit::TICK;

const CREDIT: usize = 4;
const SLOTS: u16 = 12;
const SHARDS: u8 = 4;
const PAGE: u32 = 4;

/// Returns three nodes that send each message in its own push, and read large member lists page by page.
fn cluster() -> Cluster {
    let mut c = Cluster::with_config(3, SHARDS, |config| {
        config.slots = SLOTS;
        config.shard_msg_credit = CREDIT;
        config.page_sizes.push = 1;
        config.page_sizes.members = PAGE;
        config.page_sizes.member_lists_bytes = 1;
    });
    c.advance(10 * SECOND);
    c
}

/// Returns a name with `prefix` whose slot is led by this shard of `node`.
fn name_at(c: &mut Cluster, node: usize, shard: u8, prefix: &str) -> Text {
    let map = c.config.shard_map();
    let view = c.node(node).shards[usize::from(shard)].as_ref().unwrap().view();
    let is_led = |slot| map.shard_of(slot).0 == shard && view.leads_slot(slot) == Some(true);
    (0..1_000).map(|i| format!("{prefix}{i}")).find(|name| is_led(slot_of(name, SLOTS))).unwrap().into()
}

fn call(c: &mut Cluster, node: usize, request: impl Into<ApiRequest>) {
    c.node(node).feed_and_run(0, Input::Call { call: CallId(1), request: request.into() });
    c.advance(TICK);
}

fn send(c: &mut Cluster, node: usize, group: &str, count: usize) {
    (0..count).for_each(|_| call(c, node, message("", (group, 2))));
}

/// Creates a group on shard 0 of `node`, sends a first message, and returns the group's id.
fn create_group(c: &mut Cluster, node: usize, prefix: &str, members: Vec<Text>) -> Text {
    let id = name_at(c, node, 0, prefix);
    let channel = ChannelKey { id: id.clone(), kind: 2 };
    call(c, node, ChangeList { channel, list: ListKind::Members, change: ListChange::Add(members) });
    c.advance(SECOND / 2);
    send(c, node, &id, 1);
    c.advance(SECOND / 2);
    id
}

/// Returns the group of each RECV that the connection `conn` of node 1 has got since the last call.
fn received(c: &mut Cluster, conn: u64) -> Vec<Text> {
    let group = |frame| if let Frame::Recv(recv) = frame { Some(recv.channel_id) } else { None };
    c.node(1).take_frames(conn).into_iter().filter_map(group).collect()
}

#[test]
fn paged_push_does_not_wait_for_the_backlog_of_another_group() {
    const BACKLOG: usize = 20 * CREDIT;
    let c = &mut cluster();
    let user = name_at(c, 1, 0, "user");
    c.log_in(1, 1, &user);
    let busy = create_group(c, 0, "busy", vec![user.clone()]);
    let others = Vec::from_iter((0..2 * PAGE).map(|i| name_at(c, 0, 0, &format!("other{i}-"))));
    let large = create_group(c, 0, "large", [others, vec![user]].concat());
    assert_eq!(received(c, 1), [busy.clone(), large.clone()]);
    c.delayed.insert((0, 1));
    send(c, 0, &busy, BACKLOG);
    send(c, 0, &large, 1);
    c.delayed.clear();
    c.advance(2 * SECOND);
    let groups = received(c, 1);
    assert_eq!(groups.len(), BACKLOG + 1);
    let position = groups.iter().position(|group| *group == large).unwrap();
    assert!(position <= 5 * CREDIT, "{position} pushes of the busy group came first");
}

#[test]
fn relayed_push_waits_once_for_all_busy_shards() {
    let c = &mut cluster();
    let users = [1, 2].map(|shard| name_at(c, 1, shard, "user"));
    (1..).zip(&users).for_each(|(conn, user)| c.log_in(1, conn, user));
    let busy = users.clone().map(|user| create_group(c, 1, &format!("busy-{user}-"), vec![user]));
    let remote = create_group(c, 0, "remote", users.to_vec());
    assert_eq!(received(c, 2), [busy[1].clone(), remote.clone()]);
    c.node(1).hold_shard_msgs = true;
    busy.iter().for_each(|group| send(c, 1, group, 20 * CREDIT));
    send(c, 0, &remote, CREDIT);
    // The shards return credit at different times, and the busy groups use all of it.
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)].repeat(5) {
        while c.node(1).feed_shard_msg(from, to) {}
        c.node(1).run_until_idle();
    }
    assert_eq!(received(c, 2).iter().filter(|group| **group == remote).count(), CREDIT);
}
