//! The queue of the state machines that wait for a scarce resource.

use super::{Ctx, RunKey};
use crate::instrument::{Resource, WaitEvent};
use crate::map::BTreeSet;
use alloc::collections::VecDeque;

/// Identifies a waiting state machine within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiter(RunKey);

/// The state machines that wait for one resource, oldest first.
///
/// The owner of the resource removes a waiter only while the resource is available, and runs it at once. A waiter
/// therefore keeps its place until it can make progress.
#[derive(Clone, Debug)]
pub struct WaitQueue {
    resource: Resource,
    /// The waiters, each with its arrival number, which increases across all queues of the shard.
    order: VecDeque<(u64, RunKey)>,
    members: BTreeSet<RunKey>,
}

impl WaitQueue {
    pub const fn new(resource: Resource) -> Self {
        Self { resource, order: VecDeque::new(), members: BTreeSet::new() }
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the arrival number of the oldest waiter.
    pub fn oldest_number(&self) -> Option<u64> {
        self.order.front().map(|(number, _)| *number)
    }

    /// Appends `key` and returns `true`, unless it already waits.
    pub fn push(&mut self, ctx: &mut Ctx, key: RunKey) -> bool {
        ctx.instruments.report_wait(self.resource, WaitEvent::Wait(Waiter(key)));
        let is_new = self.members.insert(key);
        if is_new {
            ctx.last_waiter_number += 1;
            self.order.push_back((ctx.last_waiter_number, key));
        }
        is_new
    }

    /// Removes and returns the oldest waiter.
    pub fn pop(&mut self, ctx: &mut Ctx) -> Option<RunKey> {
        let (_, key) = self.order.pop_front()?;
        self.members.remove(&key);
        ctx.instruments.report_wait(self.resource, WaitEvent::Resume(Waiter(key)));
        Some(key)
    }
}
