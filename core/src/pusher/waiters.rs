//! The timers, loads and run keys of the pusher, and their dispatch.

use super::Pusher;
use crate::ids::{ShardAddr, SlotId};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::user::Users;
use alloc::vec::Vec;

/// A timer of the pusher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PusherTimer {
    /// Starts the next periodic check of which delivered pushes can be acknowledged to their channels.
    PushAccept,
}

impl PusherTimer {
    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Router, pusher: &mut Pusher, slots: &mut Slots) {
        match self {
            Self::PushAccept => pusher.on_timer(ctx, slots),
        }
    }
}

/// A load of the pusher.
#[derive(Clone, Copy, Debug)]
pub enum PusherLoad {
    /// The deny lists of the recipients of a slot's first parked push.
    Blocks { slot: SlotId, load_id: u64 },
}

impl PusherLoad {
    /// Passes the results to their handler. `results` is `None` if the load failed.
    pub fn dispatch(self, ctx: &mut Router, pusher: &mut Pusher, results: Option<Vec<QueryResult>>) {
        match self {
            Self::Blocks { slot, load_id } => pusher.blocks.on_loaded(ctx, slot, load_id, results),
        }
    }
}

/// Queued work of the pusher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PusherRun {
    /// The queue of deliveries to the given shard, which holds the connections of the recipients.
    OwnerQueue(ShardAddr),
    /// The relay that passes pushes from other nodes to the local slot leaders.
    Relay,
    /// Pushes that waited while a new slot leader rebuilt its list of connections in a *presence resync*, or for a
    /// load of deny lists.
    ParkedPushes,
}

impl PusherRun {
    /// Returns whether the key belongs to a queue of deliveries. Such keys have their own FIFO in the run queue.
    pub const fn is_push_queue(self) -> bool {
        matches!(self, Self::OwnerQueue(_))
    }

    /// Runs the work and returns the number of processed events.
    pub fn dispatch(self, ctx: &mut Router, pusher: &mut Pusher, slots: &Slots, users: &Users) -> usize {
        match self {
            Self::OwnerQueue(owner) => pusher.run_owner_queue(ctx, owner),
            Self::Relay => pusher.run_relay(ctx, slots, users),
            Self::ParkedPushes => pusher.run_parked(ctx, slots, users),
        }
    }
}
