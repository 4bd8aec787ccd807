//! Tests how the channels of shard 0 share its push credit for shards 1 and 2.

use crate::receipts::message;
use crate::support::*;
use wukong_core::ShardConfig;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SendRequest};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::ListKind;
use wukong_proto::{Flags, Frame, ReasonCode};

const CREDIT: usize = 4;

/// Returns a node that sends each message in its own push. The user of connection `n` is on shard `n`.
fn node() -> Node {
    node_with_credit(CREDIT)
}

fn node_with_credit(shard_msg_credit: usize) -> Node {
    let mut config = ShardConfig { shard_msg_credit, ..config(3) };
    config.page_sizes.push = 1;
    let mut n = Node::new(config);
    (1..3).for_each(|shard| n.log_in(shard, shard as u64, &n.uid_on_shard(shard, "user")));
    n
}

/// Creates a group on shard 0 with the users of `shards`, and returns its id.
fn create_group(n: &mut Node, prefix: &str, shards: &[usize]) -> String {
    let id = n.uid_on_shard(0, prefix);
    let change = ListChange::Add(shards.iter().map(|shard| n.uid_on_shard(*shard, "user").into()).collect());
    n.request(ChangeList { channel: ChannelKey { id: id.as_str().into(), kind: 2 }, list: ListKind::Members, change });
    send(n, &id, 1);
    id
}

fn send(n: &mut Node, group: &str, count: usize) {
    (0..count).for_each(|_| drop(n.call(message("", (group, 2)))));
}

/// Lets `shard` handle the pushes that it has got, and shard 0 handle the credit for them.
fn exchange(n: &mut Node, shard: usize) {
    for (from, to) in [(0, shard), (shard, 0)] {
        while n.feed_shard_msg(from, to) {}
        n.run_until_idle();
    }
}

fn recvs_from(n: &mut Node, conn: u64, group: &str) -> usize {
    let frames = n.take_frames(conn);
    frames.iter().filter(|frame| matches!(frame, Frame::Recv(recv) if recv.channel_id == group)).count()
}

#[test]
fn group_on_two_busy_shards_does_not_wait_for_their_backlogs() {
    let mut n = node();
    let busy = [1, 2].map(|shard| create_group(&mut n, &format!("busy{shard}-"), &[shard]));
    let shared = create_group(&mut n, "shared", &[1, 2]);
    assert_eq!([1, 2].map(|conn| recvs_from(&mut n, conn, &shared)), [1, 1]);
    n.hold_shard_msgs = true;
    busy.iter().for_each(|group| send(&mut n, group, 20 * CREDIT));
    send(&mut n, &shared, 1);
    // The shards return credit at different times, and the busy groups use all of it.
    (0..4).for_each(|_| (1..3).for_each(|shard| exchange(&mut n, shard)));
    assert_eq!([1, 2].map(|conn| recvs_from(&mut n, conn, &shared)), [1, 1]);
}

#[test]
fn stalled_shard_gets_at_most_twice_its_credit() {
    let mut n = node();
    let busy = [1, 2].map(|shard| create_group(&mut n, &format!("busy{shard}-"), &[shard]));
    let shared: Vec<_> = (0..10 * CREDIT).map(|i| create_group(&mut n, &format!("shared{i}-"), &[1, 2])).collect();
    n.hold_shard_msgs = true;
    // The shared groups wait for shard 1. Then shard 2 stalls.
    send(&mut n, &busy[0], CREDIT);
    shared.iter().for_each(|group| send(&mut n, group, 1));
    send(&mut n, &busy[1], CREDIT);
    (0..20).for_each(|_| exchange(&mut n, 1));
    n.take_frames(2);
    while n.feed_shard_msg(0, 2) {}
    n.run_until_idle();
    assert_eq!(n.take_frames(2).len(), 2 * CREDIT);
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert_eq!(n.take_frames(2).len(), shared.len() - CREDIT);
}

/// Sends a transient command of `size` bytes from shard 0 to a user of `shard`. Only "user" is online.
fn send_command(n: &mut Node, shard: usize, prefix: &str, size: usize) -> ReasonCode {
    let command = |i| SendRequest {
        subscribers: vec![n.uid_on_shard(shard, prefix).into(), n.uid_on_shard(0, &format!("other{i}-")).into()],
        flags: Flags::NO_PERSIST.with(Flags::SYNC_ONCE),
        payload: vec![b'x'; size].into(),
        ..message("", ("", 0))
    };
    // The list of recipients determines the sending shard.
    let mut requests = (0..).map(|i: u32| ApiRequest::from(command(i)));
    let request = requests.find(|request| request.target_shard(n.config.slots, n.config.shard_map()).0 == 0).unwrap();
    match n.call_on_shard(0, request) {
        Some(ApiResponse::Sent(sent)) => sent.reason,
        other => panic!("{other:?}"),
    }
}

/// Stalls shard 1, and sends 16 MiB of commands to `shard`, which is twice the size of the queue. Checks that the user
/// of shard 2 is not delayed, and that no accepted command is lost. Returns whether a command was rejected.
fn rejects_large_commands(mut n: Node, shard: usize) -> bool {
    n.hold_shard_msgs = true;
    (0..2 * CREDIT).for_each(|_| assert_eq!(send_command(&mut n, 1, "user", 1), ReasonCode::SUCCESS));
    n.advance(SECOND);
    let mut has_rejected = false;
    for i in 0..64 {
        has_rejected |= send_command(&mut n, shard, &format!("offline{i}-"), 256 << 10) == ReasonCode::RATE_LIMIT;
        exchange(&mut n, 2);
    }
    assert_eq!(send_command(&mut n, 2, "user", 1), ReasonCode::SUCCESS);
    exchange(&mut n, 2);
    assert_eq!(n.take_frames(2).len(), 1);
    n.advance(SECOND);
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert_eq!(n.take_frames(1).len(), 2 * CREDIT);
    assert_eq!(send_command(&mut n, 1, "user", 1), ReasonCode::SUCCESS);
    has_rejected
}

#[test]
fn commands_for_a_stalled_shard_keep_no_later_ones_in_the_queue() {
    assert!(!rejects_large_commands(node(), 2));
}

#[test]
fn commands_for_a_stalled_shard_cannot_fill_the_queue() {
    assert!(rejects_large_commands(node(), 1));
}

#[test]
fn unacked_commands_cannot_fill_the_queue() {
    assert!(rejects_large_commands(node_with_credit(config(3).shard_msg_credit), 1));
}

/// Shard 1 finishes one push in each turn of shard 0, on which `count` groups have a backlog. Returns how many
/// different groups the first 100 pushes come from. The turn has its default size.
fn groups_among_first_pushes(count: usize) -> usize {
    let mut config = ShardConfig { shard_msg_credit: CREDIT, ..config(2) };
    config.page_sizes.push = 1;
    let mut n = Node::new(config);
    n.log_in(1, 1, &n.uid_on_shard(1, "user"));
    let first = create_group(&mut n, "first", &[1]);
    let groups: Vec<_> = (0..count).map(|i| create_group(&mut n, &format!("g{i}-"), &[1])).collect();
    n.hold_shard_msgs = true;
    send(&mut n, &first, CREDIT);
    groups.iter().for_each(|group| send(&mut n, group, 25));
    n.take_frames(1);
    let mut served = Vec::new();
    while served.len() < 100 {
        n.feed_shard_msg(0, 1);
        while n.feed_shard_msg(1, 0) {}
        assert!(n.run_once());
        for frame in n.take_frames(1) {
            match frame {
                Frame::Recv(recv) if recv.channel_id != first.as_str() => served.push(recv.channel_id),
                _ => {}
            }
        }
    }
    std::collections::BTreeSet::from_iter(served).len()
}

#[test]
fn waiters_take_turns_when_they_fill_several_turns() {
    assert_eq!(groups_among_first_pushes(1_024), 100);
}

#[test]
fn waiters_take_turns_when_their_number_is_odd() {
    assert_eq!(groups_among_first_pushes(1_001), 100);
}

#[test]
fn waiters_take_turns_when_they_barely_exceed_a_turn() {
    let turn = config(2).page_sizes.turn as usize;
    assert_eq!([turn + 1, turn + 2].map(groups_among_first_pushes), [100; 2]);
}
