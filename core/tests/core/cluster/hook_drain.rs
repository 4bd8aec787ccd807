//! Tests that a planned leader change repeats no hook call, and that a slow receiver delays nothing else.
//!
//! The cluster has one slot, which node 0 leads at first.

use super::Cluster;
use super::failover::{MS, OK, set_token_call};
use super::leases::slot_leader;
use super::members::accept_hook_calls;
use super::moves::{self, SLOT, progress};
use super::replica;
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::hooks::HookResult;
use wukong_core::api::{ApiResponse, TransferSlot};
use wukong_core::config::FeedConfig;
use wukong_core::ids::{CallId, FeedKind, Receiver};
use wukong_core::status::MoveStage;

/// An operation that takes the slot from node 0.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Transfer,
    Shutdown,
    Move,
    Impairment,
}

impl Operation {
    fn start(self, c: &mut Cluster) {
        match self {
            Self::Transfer => {
                let request = TransferSlot { slot: SLOT, to: replica(1).node }.into();
                c.node(2).feed_and_run(0, Input::Call { call: CallId(2), request });
            }
            Self::Shutdown => c.feed_all_shards(0, &Input::Shutdown),
            Self::Move => c.start_move(SLOT, 0, 3),
            Self::Impairment => c.feed_all_shards(0, &Input::DiskSpace { low: true }),
        }
    }
}

/// Starts four nodes, of which `factor` are voters. Each of `receivers` has a call with one message in flight. Alice
/// has connection 1 of node 1.
fn start(factor: u8, receivers: &[Receiver]) -> Cluster {
    let feeds = receivers.iter().map(|to| FeedConfig::new(*to, FeedKind::Stored)).collect();
    let mut c = moves::start(4, factor, |config| config.hooks.feeds = feeds);
    c.log_in(1, 1, "alice");
    assert_eq!(c.send_acked(1, 1, "bob", "m1").0, OK);
    c.wait_for(1, |c| c.node(0).hook_calls.len() == receivers.len());
    c
}

/// Accepts all hook calls for 5 s, and returns the number of their items.
fn count_events(c: &mut Cluster) -> usize {
    let mut count = 0;
    for _ in 0..100 {
        count += accept_hook_calls(c);
        c.advance(50 * MS);
    }
    count
}

fn has_new_leader(c: &Cluster) -> bool {
    slot_leader(c, SLOT).is_some_and(|leader| leader != 0)
}

#[test]
fn planned_leader_change_waits_for_slow_call_and_serves_clients_meanwhile() {
    for (operation, response_ms) in
        [(Operation::Transfer, 4_500), (Operation::Shutdown, 1_800), (Operation::Move, 9_000)]
    {
        let mut c = start(3, &[Receiver::WEBHOOK]);
        operation.start(&mut c);
        c.advance(response_ms * MS);
        c.node(1).responses.clear();
        c.node(1).send(1, "bob", "m2", "text");
        c.node(1).feed_and_run(0, set_token_call("u"));
        c.advance(50 * MS);
        assert_eq!(c.node(1).take_acks(1).first().map(|ack| ack.0), Some(OK), "{operation:?}");
        assert_eq!(c.node(1).responses, [ApiResponse::Done], "{operation:?}");
        assert_eq!(count_events(&mut c), 2, "{operation:?}");
        assert!(has_new_leader(&c), "{operation:?}");
    }
}

#[test]
fn second_transfer_waits_without_delaying_other_calls() {
    let mut c = start(3, &[Receiver::WEBHOOK]);
    Operation::Transfer.start(&mut c);
    c.advance(SECOND);
    let request = TransferSlot { slot: SLOT, to: replica(2).node }.into();
    c.node(2).feed_and_run(0, Input::Call { call: CallId(3), request });
    c.advance(SECOND);
    c.node(1).responses.clear();
    c.node(1).feed_and_run(0, set_token_call("u"));
    c.advance(50 * MS);
    assert_eq!(c.node(1).responses, [ApiResponse::Done]);
    count_events(&mut c);
    assert_eq!(c.node(2).responses.len(), 2);
    assert!(has_new_leader(&c));
}

#[test]
fn hung_receiver_delays_leader_change_for_a_limited_time() {
    let limits =
        [(Operation::Transfer, 6), (Operation::Shutdown, 3), (Operation::Move, 11), (Operation::Impairment, 1)];
    for (operation, seconds) in limits {
        let mut c = start(3, &[Receiver::WEBHOOK]);
        operation.start(&mut c);
        c.wait_for(seconds, |c| has_new_leader(c));
        c.node(0).hook_calls.clear();
        assert_eq!(count_events(&mut c), 1, "{operation:?}: the next leader must repeat the call");
    }
}

#[test]
fn other_receiver_is_called_while_transfer_waits_for_slow_call() {
    let search = Receiver::search(0);
    let mut c = start(3, &[Receiver::WEBHOOK, search]);
    Operation::Transfer.start(&mut c);
    for msg_no in ["m2", "m3"] {
        let index = c.node(0).hook_calls.iter().position(|(.., call)| call.to == search).unwrap();
        let (shard, id, _) = c.node(0).hook_calls.remove(index).unwrap();
        c.node(0).feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
        assert_eq!(c.send_acked(1, 1, "bob", msg_no).0, OK);
        c.wait_for(2, |c| c.node(0).hook_calls.len() == 2);
    }
    assert_eq!(slot_leader(&c, SLOT), Some(0));
    // The webhook accepts all three messages, and the index the last one.
    assert_eq!(count_events(&mut c), 4);
    assert!(has_new_leader(&c));
}

#[test]
fn leader_that_is_removed_without_a_transfer_waits_for_slow_call() {
    let mut c = start(1, &[Receiver::WEBHOOK]);
    Operation::Move.start(&mut c);
    c.wait_for(2, |c| progress(c).is_some_and(|progress| progress.stage == MoveStage::Transferring));
    // The only possible target hangs briefly, so the move continues without a transfer.
    c.delayed.insert((3, 0));
    c.wait_for(1, |c| c.node(0).counter("slot_transfers_failed") == 1);
    c.delayed.clear();
    c.advance(2 * SECOND);
    assert_eq!(count_events(&mut c), 1);
    assert!(c.has_voters(SLOT, &[3]));
    assert_eq!(c.node(0).counter("slots_transferred"), 0);
}
