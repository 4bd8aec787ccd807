//! All that waits to be written to the connections of one shard. Beyond a limit the one with most is closed, so that no number of
//! clients that read nothing takes the memory of the others.

use super::Conns;
use crate::config::ShardLimits;
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::map::BTreeSet;
use crate::mutants::Mutant;

/// The sum, and which connections it is made of.
#[derive(Clone, Debug)]
pub(super) struct Backlog {
    max: usize,
    bytes: usize,
    /// Sizes are compared in steps of two to the power of this: some 65,000 of them are the limit.
    step: u32,
    /// Connections to which a step or more waits, by steps. Whoever reads has next to nothing waiting, and is never here.
    large: BTreeSet<(usize, ConnId)>,
}

impl Backlog {
    pub const fn new(max: usize) -> Self {
        Self { max, bytes: 0, step: (max >> 16 | 1).ilog2(), large: BTreeSet::new() }
    }

    /// Bytes that wait to be written.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// What waits for a connection has changed.
    #[inline]
    pub fn changed(&mut self, id: ConnId, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        if before >> self.step != after >> self.step {
            self.place(id, before, after);
        }
    }

    fn place(&mut self, id: ConnId, before: usize, after: usize) {
        self.large.remove(&(before >> self.step, id));
        if after >> self.step > 0 {
            self.large.insert((after >> self.step, id));
        }
    }

    /// The connection with most, if all of them have too much.
    #[inline]
    fn excess(&self) -> Option<ConnId> {
        if self.bytes <= self.max {
            return None;
        }
        self.large.last().map(|(_, id)| *id)
    }
}

impl Conns {
    /// Bytes that wait to be written to all connections.
    #[must_use]
    pub const fn backlog(&self) -> usize {
        self.backlog.bytes()
    }

    /// Takes the limits of addresses and of the backlog. Who is beyond the latter is closed now.
    pub fn set_limits(&mut self, ctx: &mut Ctx, limits: ShardLimits) {
        ctx.config.address_limits = limits.address;
        self.addresses.set_limits(ctx.now.mono, limits.address);
        if core::mem::replace(&mut ctx.config.backlog_max, limits.backlog_max) == limits.backlog_max {
            return;
        }
        // The steps depend on the limit.
        self.backlog = Backlog::new(limits.backlog_max);
        for id in &self.order {
            self.backlog.changed(*id, 0, self.map.get(id).map_or(0, |conn| conn.unwritten));
        }
        self.relieve(ctx);
    }

    /// More waits to be written than before: closes connections until it is within the limit.
    #[inline]
    pub(super) fn relieve(&mut self, ctx: &mut Ctx) {
        if ctx.mutant(Mutant::BacklogUnbounded) {
            return;
        }
        while let Some(id) = self.backlog.excess() {
            ctx.counters.connections_over_backlog += 1;
            self.close(ctx, id, CloseReason::Backlog);
        }
    }
}
