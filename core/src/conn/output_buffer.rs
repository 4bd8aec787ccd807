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
pub(super) struct OutputBufferUsage {
    max: usize,
    bytes: usize,
    /// Sizes are compared in steps of two to the power of this: some 65,000 of them are the limit.
    bucket_shift: u32,
    /// Connections to which a step or more waits, by steps. Whoever reads has next to nothing waiting, and is never here.
    by_size: BTreeSet<(usize, ConnId)>,
}

impl OutputBufferUsage {
    pub const fn new(max: usize) -> Self {
        Self { max, bytes: 0, bucket_shift: (max >> 16 | 1).ilog2(), by_size: BTreeSet::new() }
    }

    /// Bytes that wait to be written.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// What waits for a connection has changed.
    #[inline]
    pub fn update(&mut self, id: ConnId, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        if before >> self.bucket_shift != after >> self.bucket_shift {
            self.update_bucket(id, before, after);
        }
    }

    fn update_bucket(&mut self, id: ConnId, before: usize, after: usize) {
        self.by_size.remove(&(before >> self.bucket_shift, id));
        if after >> self.bucket_shift > 0 {
            self.by_size.insert((after >> self.bucket_shift, id));
        }
    }

    /// The connection with most, if all of them have too much.
    #[inline]
    fn largest_if_over_limit(&self) -> Option<ConnId> {
        if self.bytes <= self.max {
            return None;
        }
        self.by_size.last().map(|(_, id)| *id)
    }
}

impl Conns {
    /// Bytes that wait to be written to all connections.
    #[must_use]
    pub const fn output_buffer_bytes(&self) -> usize {
        self.output_buffers.bytes()
    }

    /// Takes the limits of addresses and of the backlog. Who is beyond the latter is closed now.
    pub fn set_limits(&mut self, ctx: &mut Ctx, limits: ShardLimits) {
        ctx.config.address_limits = limits.address;
        self.address_limiter.set_limits(ctx.now.mono, limits.address);
        if core::mem::replace(&mut ctx.config.output_buffer_max, limits.output_buffer_max) == limits.output_buffer_max {
            return;
        }
        // The steps depend on the limit.
        self.output_buffers = OutputBufferUsage::new(limits.output_buffer_max);
        for id in &self.sorted_ids {
            self.output_buffers.update(*id, 0, self.map.get(id).map_or(0, |conn| conn.output_bytes));
        }
        self.enforce_output_buffer_limit(ctx);
    }

    /// More waits to be written than before: closes connections until it is within the limit.
    #[inline]
    pub(super) fn enforce_output_buffer_limit(&mut self, ctx: &mut Ctx) {
        if ctx.mutant(Mutant::OutputBufferUnbounded) {
            return;
        }
        while let Some(id) = self.output_buffers.largest_if_over_limit() {
            ctx.counters.connections_over_output_buffer += 1;
            self.close(ctx, id, CloseReason::OutputBufferFull);
        }
    }
}
