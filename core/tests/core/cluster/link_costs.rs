//! Upper bounds on the traffic between three nodes per chat message, while many channels are busy. The counts come from
//! the exported metrics, so they include heartbeats. Use `--nocapture` to see them.

use super::{Cluster, TICK};
use crate::support::{SECOND, send_frame};
use std::ops::Range;
use wukong_core::Input;
use wukong_core::ids::ConnId;
use wukong_proto::{Frame, ReasonCode};

const RAFT_ITEMS_MAX: f64 = 0.6;
const SHARD_MSGS_MAX: f64 = 2.3;
/// Without steady steps, a message needs 8.
const GENERAL_STEPS_MAX: f64 = 0.5;
const CHANNELS: u64 = 1_000;
/// The number of messages that the three nodes together receive in one turn.
const MESSAGES_PER_TURN: u64 = 100;
/// User `u` has connection `u + 1` on node `u % 3`.
const USERS: u64 = 48;

/// Returns the sender and the recipient in `channel`. No two channels have the same pair of users.
const fn participants(channel: u64) -> (u64, u64) {
    (channel % USERS, (channel + 1 + channel / USERS) % USERS)
}

/// Sends one message to each channel per round.
fn send_rounds(c: &mut Cluster, rounds: Range<u64>) {
    for number in rounds.start * CHANNELS..rounds.end * CHANNELS {
        let (from, to) = participants(number % CHANNELS);
        let bytes = send_frame(&format!("u{to}"), &number.to_string(), "hello").freeze();
        c.node(from as usize % 3).feed(0, Input::ConnReceived { conn: ConnId(from + 1), bytes });
        if (number + 1).is_multiple_of(MESSAGES_PER_TURN) {
            c.advance(TICK);
        }
    }
}

fn counter(c: &Cluster, name: &str) -> u64 {
    let shards = c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
    let counters = shards.map(|shard| shard.view().metrics()).flat_map(|m| m.counters.into_iter().chain(m.links));
    let values = counters.filter(|counter| counter.name == name).map(|counter| counter.value);
    values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("unknown counter {name}"))
}

/// Asserts that the messages of `rounds` rounds were acknowledged, and reached their recipients once and in order.
fn assert_delivered(c: &mut Cluster, rounds: u64) {
    let (mut acked, mut received) = (0, vec![0; CHANNELS as usize]);
    for user in 0..USERS {
        for frame in c.node(user as usize % 3).take_frames(user + 1) {
            match frame {
                Frame::SendAck(ack) => acked += u64::from(ack.reason == ReasonCode::SUCCESS),
                Frame::Recv(recv) => {
                    let number: u64 = recv.client_msg_no.parse().unwrap();
                    let (round, channel) = (number / CHANNELS, number % CHANNELS);
                    assert_eq!((participants(channel).1, round), (user, received[channel as usize]));
                    received[channel as usize] += 1;
                }
                other => panic!("unexpected frame: {other:?}"),
            }
        }
    }
    assert_eq!((acked, received.iter().sum::<u64>()), (rounds * CHANNELS, rounds * CHANNELS));
    for shard in c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()) {
        let in_flight = shard.view().in_flight();
        assert!(!in_flight.iter().any(|(name, _)| name.contains("push") || name.contains("credit")), "{in_flight:?}");
    }
}

#[test]
#[expect(clippy::disallowed_macros, reason = "`--nocapture` shows the measured counts")]
fn busy_channels_share_raft_items_and_shard_msgs() {
    let mut c = Cluster::with_config(3, 1, |config| {
        config.slots = 64;
        (config.user_limits.messages, config.user_limits.new_chats) = (0, 0);
    });
    c.advance(6 * SECOND);
    (0..USERS).for_each(|user| c.log_in(user as usize % 3, user + 1, &format!("u{user}")));
    send_rounds(&mut c, 0..1);
    c.advance(SECOND / 2);
    // The deferred work of these rounds is counted in place of that of the last rounds.
    send_rounds(&mut c, 1..3);
    let names = ["sendacks_success", "sends_forwarded", "items_out", "remote_msgs_out", "general_steps"];
    let before = names.map(|name| counter(&c, name));
    send_rounds(&mut c, 3..7);
    let [acked, forwarded, raft_items, shard_msgs, general_steps]: [f64; 5] =
        std::array::from_fn(|i| (counter(&c, names[i]) - before[i]) as f64 / (4 * CHANNELS) as f64);
    println!("per message: {raft_items:.2} Raft items, {shard_msgs:.2} shard messages");
    // A message that waited for a timer would not have its SENDACK yet.
    assert_eq!(counter(&c, "sendacks_success"), 7 * CHANNELS);
    assert!(acked > 0.99 && forwarded > 0.6, "{acked} SENDACKs and {forwarded} forwards per message");
    c.advance(SECOND);
    assert_delivered(&mut c, 7);
    assert!(raft_items <= RAFT_ITEMS_MAX, "{raft_items} Raft items per message");
    assert!(general_steps <= GENERAL_STEPS_MAX, "{general_steps} general Raft steps per message");
    assert!(shard_msgs <= SHARD_MSGS_MAX, "{shard_msgs} shard messages per message");
}

#[test]
fn overdue_steady_append_is_resent() {
    let mut c = Cluster::new(3, 1);
    c.advance(6 * SECOND);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for number in ["m1", "m2", "m3"] {
        assert_eq!(c.send_acked(leader, 1, "bob", number).0, ReasonCode::SUCCESS);
    }
    c.advance(3 * SECOND);
    let (steps, resends) = (counter(&c, "general_steps"), counter(&c, "dropped_resends"));
    c.delayed.extend([1, 2].map(|offset| (leader, (leader + offset) % 3)));
    let bytes = send_frame("bob", "m4", "hello").freeze();
    c.node(leader).feed(0, Input::ConnReceived { conn: ConnId(1), bytes });
    c.advance(SECOND / 10);
    assert_eq!((counter(&c, "appended_entries"), counter(&c, "general_steps")), (4, steps));
    c.advance(SECOND / 5);
    // The links drop the resends, because the first copies are still in transit.
    assert!(counter(&c, "dropped_resends") >= resends + 2);
}
