//! The timers, storage waiters and run keys of connections, and their dispatch.

use super::Conns;
use crate::config::TimerKind;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::ConnId;
use crate::router::Router;
use crate::store::QueryResult;
use crate::time::Instant;
use alloc::vec::Vec;

/// A timer of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnTimer {
    /// The next deadline of one connection.
    Deadline(ConnId),
    /// Retransmission of unacked RECVs.
    RecvRetry,
    /// Closes connections after this node has been without their slot's leader, or without a quorum, for too long.
    Partition,
    /// Closes the next connections of a node that has withdrawn.
    Shed,
    /// The next request of the watcher with this id, which follows a channel for subscribers.
    Watcher(u64),
    /// Closes the next sessions of a node that drains.
    Drain,
}

impl ConnTimer {
    /// Returns the kind of deadline that the driver sees.
    pub const fn kind(self) -> TimerKind {
        if matches!(self, Self::RecvRetry) { TimerKind::Retry } else { TimerKind::Conn }
    }

    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Router, conns: &mut Conns) {
        match self {
            Self::Deadline(id) => conns.on_timer(ctx, id),
            Self::RecvRetry => ctx.run_queue.push_back(ConnRun::RecvRetry),
            Self::Partition => conns.close_partitioned(ctx),
            Self::Shed => conns.shed(ctx),
            Self::Drain => conns.run_drain_step(ctx),
            Self::Watcher(id) => conns.subscriptions.on_timer(ctx, id),
        }
    }
}

/// A load of the message ID allocator.
#[derive(Clone, Debug)]
pub enum ConnLoad {
    /// The stored state of the allocator.
    IdBlock,
    /// The newest message ID of each slot. Loaded when the stored state is corrupt.
    NewestMessageIds,
}

impl ConnLoad {
    /// Passes the results to their handler. `results` is `None` if the load failed.
    ///
    /// # Errors
    /// Returns the fault if the load failed. The shard must then halt, because new IDs could duplicate earlier ones.
    pub fn dispatch(
        self,
        ctx: &mut Ctx,
        conns: &mut Conns,
        results: Option<Vec<QueryResult>>,
    ) -> Result<(), StoreFault> {
        match self {
            Self::IdBlock => conns.ids.on_block_loaded(ctx, results),
            Self::NewestMessageIds => conns.ids.on_newest_ids_loaded(ctx, results),
        }
    }
}

/// A write of the message ID allocator.
#[derive(Clone, Debug)]
pub enum ConnPersist {
    /// The reservation of a block of message IDs.
    IdBlock,
}

impl ConnPersist {
    /// Calls the handler of the completed write.
    pub fn dispatch(self, ctx: &mut Ctx, conns: &mut Conns) {
        match self {
            Self::IdBlock => conns.on_id_block_reserved(ctx),
        }
    }
}

/// Queued work of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnRun {
    /// A connection with input to process.
    Input(ConnId),
    /// A login that waits for credit.
    Login(ConnId),
    /// The waiting SENDs of a connection.
    Sends(ConnId),
    /// Retransmission of unacked RECVs.
    RecvRetry,
    /// The watcher with this id.
    Watcher(u64),
}

impl ConnRun {
    /// Runs the work and returns the number of processed events.
    pub fn dispatch(self, ctx: &mut Router, conns: &mut Conns) -> usize {
        match self {
            Self::Input(id) => {
                conns.run(ctx, id);
                1
            }
            Self::Login(id) => {
                conns.retry_login(ctx, id, Instant::NEVER);
                1
            }
            Self::Sends(id) => conns.run_sends(ctx, id),
            Self::RecvRetry => conns.on_retry_timer(ctx),
            Self::Watcher(id) => conns.run_watcher(ctx, id),
        }
    }
}
