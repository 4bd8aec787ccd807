//! The timers, storage waiters and run keys of hooks, and their dispatch.

use super::Feeds;
use super::intercept::Interceptors;
use crate::ids::{Feed, SlotId};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::QueryResult;
use alloc::vec::Vec;

/// A timer of the hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookTimer {
    /// The next deadline of the feeds.
    Feeds,
    /// Timeouts of calls to interceptors.
    Interceptors,
}

impl HookTimer {
    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Router, feeds: &mut Feeds, interceptors: &mut Interceptors) {
        match self {
            Self::Feeds => feeds.on_timer(ctx),
            Self::Interceptors => interceptors.on_timer(ctx),
        }
    }
}

/// A load of the hooks.
#[derive(Clone, Debug)]
pub enum HookLoad {
    /// A page of a feed's rows in one table, such as its pending hook tasks.
    FeedRows { feed: Feed, table: u8 },
    /// A page of the hook tasks of a receiver that no longer exists.
    ObsoleteTasks,
    /// A page of the hook batches of a slot.
    Batches { slot: SlotId, load_id: u64 },
}

impl HookLoad {
    /// Passes the results to their handler. `results` is `None` if the load failed.
    pub fn dispatch(self, ctx: &mut Router, feeds: &mut Feeds, results: Option<Vec<QueryResult>>) {
        match self {
            Self::FeedRows { feed, table } => feeds.on_rows(ctx, feed, table, results),
            Self::ObsoleteTasks => feeds.on_obsolete_rows(ctx, results),
            Self::Batches { slot, load_id } => feeds.on_batch_rows(ctx, slot, load_id, results),
        }
    }
}

/// Queued work of the hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookRun {
    /// Starts the due calls and task updates of all feeds.
    Feeds,
}

impl HookRun {
    /// Runs the work and returns the number of processed events.
    pub fn dispatch(self, ctx: &mut Router, feeds: &mut Feeds, slots: &mut Slots) -> usize {
        match self {
            Self::Feeds => feeds.run(ctx, slots),
        }
        1
    }
}
