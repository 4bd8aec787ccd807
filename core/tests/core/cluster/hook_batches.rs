//! Tests that hook batches save rows, and that they keep the order and the durability of events.

use super::failover::{MS, OK};
use super::leases::{call_all, slot_leader, sum_counter};
use super::moves::SLOT;
use super::{Cluster, replica};
use crate::receipts::message;
use crate::support::{Node, SECOND};
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::api::retention::{HookRowPage, HookRowPosition, ScanHookRows};
use wukong_core::api::{ApiRequest, ResponseData, TransferSlot};
use wukong_core::config::{FeatureLevels, FeedConfig};
use wukong_core::ids::{FeedKind, Receiver};
use wukong_core::store::keys::table;
use wukong_core::store::{Family, Query};
use wukong_core::{Input, ShardConfig};

fn start(nodes: usize, configure: impl FnOnce(&mut ShardConfig)) -> Cluster {
    let mut c = Cluster::with_config(nodes, 1, |config| {
        config.hooks.feeds = vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored)];
        configure(config);
    });
    c.advance(7 * SECOND);
    c.log_in(0, 1, "alice");
    c
}

const fn at_level(level: u16) -> FeatureLevels {
    FeatureLevels { supported: 2, stored: level, initial: level }
}

fn send(c: &mut Cluster, client_msg_no: &str) {
    assert_eq!(c.send_acked(0, 1, "bob", client_msg_no).0, OK);
}

/// Responds to all hook calls with `result` for `ms` milliseconds, and returns the seqs of their messages.
fn respond(c: &mut Cluster, ms: u64, result: &HookResult) -> Vec<u64> {
    let mut seqs = Vec::new();
    for _ in 0..ms / 10 {
        for node in c.nodes.iter_mut().flatten() {
            while let Some((shard, id, call)) = node.hook_calls.pop_front() {
                let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
                seqs.extend(items.iter().map(|item| match item {
                    HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => record.seq,
                    _ => panic!("expected a message: {item:?}"),
                }));
                node.feed_and_run(shard, Input::HookCompleted { id, result: result.clone() });
            }
        }
        c.advance(10 * MS);
    }
    seqs
}

fn accept(c: &mut Cluster, ms: u64) -> Vec<u64> {
    respond(c, ms, &HookResult::Accepted)
}

fn table_prefix(table: u8) -> Vec<u8> {
    [&SLOT.0.to_be_bytes()[..], &[table]].concat()
}

/// Returns the numbers of batches and of task rows on node 0.
fn stored_rows(c: &mut Cluster) -> [usize; 2] {
    [table::HOOK_BATCH, table::HOOK_TASK]
        .map(|table| c.node(0).disk.0.keys().filter(|(family, key)| *family == Family::Meta && key[2] == table).count())
}

#[test]
fn isolated_messages_share_their_rows_and_entries() {
    let receivers = [Receiver::WEBHOOK, Receiver::NOTIFICATIONS].into_iter().chain((0..3).map(Receiver::search));
    let stored = receivers.map(|to| FeedConfig::new(to, FeedKind::Stored));
    let feeds = Vec::from_iter(stored.chain([FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline)]));
    let [bare, with_hooks] = [Vec::new(), feeds].map(|feeds| {
        let feed_count = feeds.len();
        let mut c = start(3, |config| {
            config.slots = 8;
            config.hooks.feeds = feeds;
        });
        let totals = |c: &mut Cluster| {
            [c.node(1).rows_written, c.node(1).queries, sum_counter(c, |counters| counters.slot.slot_entries)]
        };
        let before = totals(&mut c);
        let mut events = 0;
        for round in 0..100 {
            let messages = (0..10).map(|n| ApiRequest::from(message("ann", (&format!("u{round}-{n}"), 1))));
            call_all(&mut c, 0, messages.collect());
            events += accept(&mut c, 10).len();
        }
        assert_eq!(events + accept(&mut c, 3_000).len(), 1_000 * feed_count);
        assert_eq!(stored_rows(&mut c), [0, 0]);
        let after = totals(&mut c);
        [0, 1, 2].map(|index| after[index] - before[index])
    });
    // At feature level 1, each message takes 18 rows and 11 queries on each replica.
    let [rows, queries, entries] = [0, 1, 2].map(|index| with_hooks[index] - bare[index]);
    assert!(rows <= 2_200 && queries <= 100 && entries <= 160, "{rows} rows, {queries} queries, {entries} entries");
}

#[test]
fn unavailable_receiver_has_one_row_per_channel_and_gets_all_in_order() {
    let mut c = start(3, |_| {});
    let unavailable = HookResult::Unavailable("connection refused".into());
    send(&mut c, "m1");
    respond(&mut c, 1_000, &unavailable);
    assert_eq!(stored_rows(&mut c), [1, 0]);
    respond(&mut c, 5_000, &unavailable);
    assert_eq!(stored_rows(&mut c), [0, 1]);
    for n in 2..=5 {
        send(&mut c, &format!("m{n}"));
        respond(&mut c, 700, &unavailable);
        assert_eq!(stored_rows(&mut c), [0, 1]);
    }
    assert_eq!(accept(&mut c, 20_000), [1, 2, 3, 4, 5]);
    assert_eq!(stored_rows(&mut c), [0, 0]);
}

#[test]
fn message_waits_for_the_call_of_the_previous_batch() {
    let mut c = start(3, |config| config.hooks.feeds[0].concurrency = 4);
    for client_msg_no in ["m1", "m2", "m3"] {
        send(&mut c, client_msg_no);
        c.advance(700 * MS);
    }
    assert_eq!(c.nodes.iter().flatten().map(|node| node.hook_calls.len()).sum::<usize>(), 1);
    assert_eq!(accept(&mut c, 1_000), [1, 2, 3]);
    assert_eq!(stored_rows(&mut c), [0, 0]);
}

#[test]
fn feed_that_is_removed_while_a_batch_is_added_loses_nothing() {
    let mut c = start(1, |_| {});
    let hooks = c.config.hooks.clone();
    send(&mut c, "m1");
    c.advance(100 * MS);
    send(&mut c, "m2");
    c.node(0).hold_writes = true;
    c.advance(600 * MS);
    c.feed_all_shards(0, &Input::Hooks(Box::default()));
    c.node(0).release_writes();
    c.advance(100 * MS);
    assert_eq!(stored_rows(&mut c), [0, 1]);
    c.feed_all_shards(0, &Input::Hooks(Box::new(hooks)));
    assert_eq!(accept(&mut c, 1_000), [1, 2]);
}

#[test]
fn transfer_records_the_offline_tasks_that_wait() {
    let mut c = start(3, |config| config.hooks.feeds = vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline)]);
    send(&mut c, "m1");
    c.wait_for(1, |c| c.nodes.iter().flatten().any(|node| !node.hook_calls.is_empty()));
    send(&mut c, "m2");
    assert_eq!(accept(&mut c, 100), [1]);
    c.log_in(0, 2, "bob");
    c.config.hooks.feeds[0].any_connection = true;
    let hooks = Input::Hooks(Box::new(c.config.hooks.clone()));
    (0..3).for_each(|n| c.feed_all_shards(n, &hooks));
    let to = replica((slot_leader(&c, SLOT).expect("the slot has a leader") + 1) % 3).node;
    call_all(&mut c, 0, vec![TransferSlot { slot: SLOT, to }.into()]);
    assert_eq!(accept(&mut c, 3_000), [2]);
}

#[test]
fn new_leader_delivers_old_batches_first() {
    let mut c = start(1, |_| {});
    send(&mut c, "m1");
    c.advance(100 * MS);
    assert_eq!(stored_rows(&mut c), [1, 0]);
    c.crash(0);
    c.start_with(0, |node| node.failing_scans = Some((Family::Meta, table_prefix(table::HOOK_BATCH))));
    c.advance(SECOND);
    c.log_in(0, 1, "alice");
    send(&mut c, "m2");
    assert!(accept(&mut c, 1_000).is_empty());
    c.node(0).failing_scans = None;
    assert_eq!(accept(&mut c, 3_000), [1, 2]);
    assert_eq!(stored_rows(&mut c), [0, 0]);
}

#[test]
fn batch_waits_for_the_rows_that_a_new_leader_has_not_loaded() {
    let mut c = start(1, |_| {});
    send(&mut c, "m1");
    respond(&mut c, 20_000, &HookResult::Unavailable("connection refused".into()));
    assert_eq!(stored_rows(&mut c), [0, 1]);
    c.crash(0);
    c.start_with(0, |node| node.failing_scans = Some((Family::Meta, table_prefix(table::HOOK_TASK))));
    c.advance(SECOND);
    c.log_in(0, 1, "alice");
    send(&mut c, "m2");
    let mut seqs = accept(&mut c, 1_000);
    c.node(0).failing_scans = None;
    seqs.extend(accept(&mut c, 3_000));
    assert_eq!(seqs, [1, 2]);
}

#[test]
fn batch_that_is_added_during_the_last_load_of_a_new_leader_is_delivered() {
    let mut c = start(1, |_| {});
    let batches = table_prefix(table::HOOK_BATCH);
    c.crash(0);
    c.start_with(0, |node| node.failing_scans = Some((Family::Meta, batches.clone())));
    c.advance(SECOND);
    c.log_in(0, 1, "alice");
    let node = c.node(0);
    (node.failing_scans, node.hold_loads, node.evaluate_loads_early) = (None, true, true);
    let is_scan = |query: &Query| matches!(query, Query::Range { from, .. } if from.starts_with(&batches));
    let position = |node: &Node| node.loads.iter().position(|(.., load)| load.queries.iter().any(is_scan));
    c.wait_for(5, |c| position(c.node(0)).is_some());
    let node = c.node(0);
    let scan = position(node).and_then(|index| node.loads.remove(index));
    (node.hold_loads, node.evaluate_loads_early) = (false, false);
    send(&mut c, "m1");
    assert_eq!((accept(&mut c, 1_000), stored_rows(&mut c)), (vec![], [1, 0]));
    c.node(0).loads.extend(scan);
    assert_eq!(accept(&mut c, 3_000), [1]);
}

#[test]
fn redelivery_repeats_no_event_of_either_level() {
    for first_level in [1, 2] {
        let mut c = start(1, |config| {
            config.levels = at_level(first_level);
            config.hooks.feeds.push(FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline));
        });
        send(&mut c, "m1");
        assert_eq!(accept(&mut c, 100), [1, 1]);
        c.crash(0);
        c.config.levels = at_level(2);
        c.start(0);
        c.advance(SECOND);
        c.log_in(0, 1, "alice");
        send(&mut c, "m2");
        assert_eq!(accept(&mut c, 2_000), [2, 2], "level {first_level}");
    }
}

#[test]
fn retention_sees_the_messages_of_a_batch() {
    let mut c = start(1, |_| {});
    send(&mut c, "m1");
    c.advance(100 * MS);
    assert_eq!(stored_rows(&mut c), [1, 0]);
    let scan = ScanHookRows { slot: SLOT, position: HookRowPosition::default() };
    let page = HookRowPage::from_response(call_all(&mut c, 0, vec![scan.into()]).remove(0)).unwrap();
    assert_eq!(Vec::from_iter(page.seqs.iter().map(|(_, seqs)| (seqs.start, seqs.end))), [(1, 2)]);
}
