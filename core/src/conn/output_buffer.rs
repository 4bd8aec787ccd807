//! The limit on the total size of the output buffers of one shard. A connection's *output buffer* holds the bytes that
//! wait to be written to its socket.
//!
//! Above the limit, the connection with the largest buffer is closed. Clients that do not read therefore cannot exhaust
//! the memory, however many of them there are.

use super::Conns;
use crate::config::ShardLimits;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::map::BTreeSet;
use crate::router::Router;

/// Tracks the total size of the output buffers, and which connections have the largest ones.
#[derive(Clone, Debug)]
pub(super) struct OutputBufferUsage {
    /// Limit for `bytes`.
    max: usize,
    /// Total size of all output buffers in bytes.
    bytes: usize,
    /// Sizes are compared in units of `1 << bucket_shift` bytes, called buckets, so that small changes do not update
    /// `by_size`. The shift is chosen so that `max` equals 65,536 to 131,072 buckets. For a smaller `max`, a bucket is
    /// one byte.
    bucket_shift: u32,
    /// The connections ordered by buffer size, as (size in buckets, connection). Buffers smaller than one bucket are
    /// omitted, so clients that read promptly usually do not appear here.
    by_size: BTreeSet<(usize, ConnId)>,
}

impl OutputBufferUsage {
    pub const fn new(max: usize) -> Self {
        Self { max, bytes: 0, bucket_shift: (max >> 16 | 1).ilog2(), by_size: BTreeSet::new() }
    }

    /// Returns the total size of all output buffers in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that a connection's buffer size has changed from `before` to `after` bytes.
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

    /// Returns the connection with the largest buffer if the total exceeds the limit. Returns `None` if the total is
    /// within the limit, or if every buffer is smaller than one bucket.
    #[inline]
    fn largest_if_over_limit(&self) -> Option<ConnId> {
        if self.bytes <= self.max {
            return None;
        }
        self.by_size.last().map(|(_, id)| *id)
    }
}

impl Conns {
    /// Returns the total number of bytes waiting to be written to the shard's connections.
    #[must_use]
    pub const fn output_buffer_bytes(&self) -> usize {
        self.output_buffers.bytes()
    }

    /// Applies new per-IP and output buffer limits. Closes connections immediately if the total size of the output
    /// buffers exceeds the new limit.
    pub fn set_limits(&mut self, ctx: &mut Router, limits: ShardLimits) {
        ctx.config.address_limits = limits.address;
        self.address_limiter.set_limits(ctx.now.mono, limits.address);
        if core::mem::replace(&mut ctx.config.output_buffer_max, limits.output_buffer_max) == limits.output_buffer_max {
            return;
        }
        // The bucket size depends on the limit, so rebuild the size tracking for all connections.
        self.output_buffers = OutputBufferUsage::new(limits.output_buffer_max);
        for id in &self.sorted_ids {
            self.output_buffers.update(*id, 0, self.map.get(id).map_or(0, |conn| conn.output_bytes));
        }
        self.enforce_output_buffer_limit(ctx);
    }

    /// Closes the connections with the largest output buffers until the total is within the limit.
    #[inline]
    pub(super) fn enforce_output_buffer_limit(&mut self, ctx: &mut Router) {
        while let Some(id) = self.output_buffers.largest_if_over_limit() {
            ctx.counters.conn.connections_over_output_buffer += 1;
            self.close(ctx, id, CloseReason::OutputBufferFull);
        }
    }
}
