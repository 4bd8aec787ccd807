//! A follower that was away, is slow or is short of space brings down neither itself nor its leaders, and gets everything later.

use super::facts::{calls, count, three, until};
use super::failover::{MS, OK};
use super::{Cluster, TICK};
use crate::support::SECOND;
use wukong_core::api::{ApiRequest, SendRequest};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, SlotId, slot_of};
use wukong_core::store::Family;
use wukong_core::{Input, limits};

#[test]
fn a_node_that_returns_is_called_by_a_page_of_channels_at_a_time() {
    let mut c = Cluster::with(3, 1, |config| config.pages.returned = 4);
    c.pass(2 * SECOND);
    c.connected(0, 1, "alice");
    c.cut(0, 2);
    (0..10).for_each(|i| assert_eq!(c.send(0, 1, &format!("u{i}"), "missed").0, OK));
    c.pass(15 * SECOND);
    c.heal();
    c.run();
    for stored in [4, 8, 10] {
        assert_eq!(c.log(2).len(), stored);
        c.pass(20 * MS);
    }
}

#[test]
fn logs_are_read_a_few_at_a_time_for_a_node_that_returns() {
    let mut c = Cluster::with(3, 1, |config| config.pages.log_reads = 2);
    c.pass(2 * SECOND);
    c.connected(0, 1, "alice");
    c.cut(0, 2);
    // More than a leader keeps in memory.
    (0..14).for_each(|i| send_long(&mut c, &format!("u{}", i / 2), i, limits::CHANNEL_TAIL_BYTES));
    c.node(0).hold_loads = true;
    c.heal();
    c.pass(100 * MS);
    let reads = c.node(0).shards[0].as_ref().unwrap().view().under_way();
    let reads: Vec<usize> = reads.iter().filter(|(name, _)| name.ends_with("for followers")).map(|(_, n)| *n).collect();
    assert_eq!(reads, [2, 5]);
    c.node(0).hold_loads = false;
    c.pass(TICK);
    assert_eq!(c.log(2).len(), 14);
}

fn message(to: &str, bytes: usize) -> ApiRequest {
    let (from_uid, channel_id, payload) = ("alice".into(), to.into(), vec![b'x'; bytes].into());
    ApiRequest::Send(Box::new(SendRequest {
        from_uid,
        channel_id,
        channel_type: 1,
        payload,
        wait: true,
        ..Default::default()
    }))
}

fn send_long(c: &mut Cluster, to: &str, no: usize, bytes: usize) {
    c.node(0).send(1, to, &no.to_string(), &"x".repeat(bytes));
    assert_eq!(until(c, |c| c.node(0).acks(1).pop()).0, OK);
}

#[test]
fn a_follower_whose_disk_stalls_takes_no_more_than_may_wait_and_the_rest_later() {
    // A shard's part of what may wait is 16 MiB.
    let mut c = three(1, 16, None);
    c.connected(0, 1, "alice");
    (0..40).for_each(|i| send_long(&mut c, &format!("u{i}"), 0, 1));
    c.node(2).hold = true;
    (0..40).for_each(|i| send_long(&mut c, &format!("u{i}"), 1, 500_000));
    let written = c.node(2).shards[0].as_ref().unwrap().view().counters().persisted_bytes;
    assert!(written < 17 << 20 && count(&c, |of| of.entries_put_off) > 0, "{written} bytes");
    c.node(2).release();
    until(&mut c, |c| {
        (c.node(2).disk.0.keys().filter(|(family, _)| *family == Family::Log).count() == 80).then_some(())
    });
}

#[test]
fn a_follower_that_is_low_on_space_stores_a_little_more_and_the_rest_when_there_is_room() {
    // A shard's part is 2 MiB.
    let mut c = three(1, 16, None);
    c.connected(0, 1, "alice");
    c.tell(2, &Input::Space { low: true });
    (0..8).for_each(|i| send_long(&mut c, "bob", i, 500_000));
    c.pass(SECOND);
    assert_eq!(c.log(2).len(), 5);
    c.tell(2, &Input::Space { low: false });
    until(&mut c, |c| (c.log(2).len() == 8).then_some(()));
}

#[test]
fn messages_that_wait_for_a_commit_keep_no_follower_from_taking_entries() {
    // Slots 0 and 16 lie in one shard, and are led by the nodes 0 and 1.
    let mut c = three(17, 16, None);
    let of_slot =
        |slot| (0..).map(|n| format!("u{n}")).filter(move |to| slot_of(compose("alice", to), 17) == SlotId(slot));
    let send = |c: &mut Cluster, at: usize, to: &str, bytes: usize| {
        c.node(at).input(0, Input::Call { call: CallId(1), request: message(to, bytes) });
        c.pass(TICK);
    };
    let (own, other): (Vec<String>, _) = (of_slot(0).take(8).collect(), of_slot(16).next().unwrap());
    own.iter().chain([&other]).for_each(|to| send(&mut c, 0, to, 1));
    (c.node(1).hold, c.node(2).hold) = (true, true);
    own.iter().cycle().take(56).for_each(|to| send(&mut c, 0, to, 500_000));
    assert!(count(&c, |of| of.disk_refusals) > 0, "node 0 has more than may wait");
    send(&mut c, 1, &other, 1);
    assert_eq!((c.log(0).len(), count(&c, |of| of.entries_put_off)), (9 + 8 + 1, 0));
}

#[test]
fn a_follower_that_takes_nothing_is_offered_little_at_a_time() {
    let mut c = three(1, 1, None);
    c.connected(0, 1, "alice");
    send_long(&mut c, "bob", 0, 1);
    c.freeze(2);
    (1..100).for_each(|i| send_long(&mut c, "bob", i, 2_000));
    c.pass(2 * SECOND);
    let before = c.carried;
    c.pass(3 * SECOND);
    assert!(c.carried - before < 20_000, "{} bytes", c.carried - before);
}

/// `FAILOVER_CHANNELS=25000 cargo test --release -p wukong-core --test core missed_many`: from 21,000 on, their calls once broke each new link.
#[test]
#[allow(clippy::disallowed_methods)]
fn a_node_that_missed_many_channels_keeps_its_link_and_gets_them_all() {
    let channels: usize = std::env::var("FAILOVER_CHANNELS").map_or(600, |n| n.parse().expect("a number"));
    let mut c = three(1, 1, None);
    c.cut(0, 2);
    let messages: Vec<_> = (0..channels).map(|i| message(&format!("u{i}"), 1)).collect();
    messages.chunks(200).for_each(|some| drop(calls(&mut c, 0, some.to_vec())));
    c.heal();
    let links = c.links;
    c.pass(5 * SECOND);
    assert_eq!((c.log(2).len(), c.links), (channels, links));
}
