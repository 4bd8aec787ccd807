//! Graceful shutdown. The shard transfers the leadership of its slots, closes its client connections, and writes the
//! distribution progress of its channels to disk. That progress is the seq up to which a channel has pushed its
//! messages to their recipients. Once it is stored, the next process has nothing to redeliver. The shard also saves the
//! buffered text of open streams.
//!
//! These steps must finish within the *grace period*, `SHUTDOWN_GRACE`.

use super::limits;
use super::{Shard, ShardTimer};
use crate::ctx::{LoadWaiter, PersistWaiter};
use crate::ids::OpId;
use crate::output::PersistClass;
use crate::slot::SlotLoad;
use crate::time::Instant;

/// Progress of writing the state of all channels to disk during shutdown.
///
/// A *pass* visits all channels, one batch at a time. Passes repeat while any channel has unfinished work, such as
/// messages to distribute. If some state is not written by the end of the grace period, the next process recovers it in
/// the same way as after a crash.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShutdownFlush {
    /// Index of the channel at which the current pass continues.
    next_channel: u32,
    /// Whether the current pass has found unfinished work.
    has_pending: bool,
    /// Value of `Channels::distribution_version` when the current pass started. If it has changed since, another pass
    /// is needed.
    version: u64,
    /// Whether the pass has ended and found no unfinished work.
    done: bool,
    /// Earliest start of the next pass.
    next_pass_at: Instant,
    /// ID of the first storage operation after the grace period, or `None` until the grace period has ended.
    first_op_after_grace: Option<OpId>,
}

impl Shard {
    /// Starts a graceful shutdown and stops accepting API calls. Clients are served until the slot transfers have ended
    /// or timed out.
    pub(super) fn start_shutdown(&mut self) {
        if self.shutdown_deadline.is_some() {
            return;
        }
        let deadline = self.ctx.now.mono + limits::SHUTDOWN_GRACE;
        self.shutdown_deadline = Some(deadline);
        self.ctx.arm(ShardTimer::Shutdown, &mut self.shutdown_timer, deadline);
        self.feeds.shutdown(&mut self.ctx);
        self.bulk_sync.start_shutdown();
        self.start_shutdown_transfers();
    }

    /// Stops accepting work from clients and closes their connections. A connection with pending SENDACKs stays open
    /// until those acks are sent or the grace period ends (decisions D7).
    pub(super) fn close_clients(&mut self) {
        self.outbox.start_shutdown();
        self.conns.shut_down(&mut self.ctx, false);
    }

    /// Returns whether the distribution progress of all channels has been written.
    pub(super) fn is_flushed(&self) -> bool {
        self.shutdown_flush.done && self.shutdown_flush.version == self.channels.distribution_version(&self.ctx)
    }

    /// Returns whether all writes that started within the grace period have completed. Shutdown does not wait for later
    /// writes, because background work could keep starting new writes for a long time.
    pub(super) fn has_finished_writes(&self) -> bool {
        self.ctx.io.is_idle()
            || self.shutdown_flush.first_op_after_grace.is_some_and(|op| self.ctx.io.has_written_before(op))
    }

    /// Flushes the next batch of channels once the previous batch is on disk.
    pub(super) fn flush_for_shutdown(&mut self) {
        let Some(deadline) = self.shutdown_deadline else { return };
        let now = self.ctx.now.mono;
        self.channels.close_streams(&mut self.ctx, &mut self.slots);
        while !self.is_flushed() && now < deadline && now >= self.shutdown_flush.next_pass_at && self.ctx.io.is_idle() {
            if self.shutdown_flush.next_channel == 0 {
                let version = self.channels.distribution_version(&self.ctx);
                self.shutdown_flush = ShutdownFlush { version, ..ShutdownFlush::default() };
            }
            let (next_channel, has_pending) =
                self.channels.flush_for_shutdown(&mut self.ctx, &mut self.slots, self.shutdown_flush.next_channel);
            self.handle_slot_events();
            if !self.ctx.io.is_idle() {
                self.ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
            }
            self.shutdown_flush.next_channel = next_channel.unwrap_or(0);
            // A load (disk read) in flight counts as unfinished work, because it may be recovering a channel whose work
            // was interrupted by a crash. So does a scan for such channels that was queued in this turn.
            let is_scan_queued =
                self.ctx.io.queued_loads().any(|waiter| matches!(waiter, LoadWaiter::Slot(SlotLoad::Dirty { .. })));
            self.shutdown_flush.has_pending |= has_pending || self.ctx.io.is_loading() || is_scan_queued;
            if next_channel.is_none() && self.shutdown_flush.has_pending {
                let at = deadline.min(now + limits::SHUTDOWN_FLUSH_INTERVAL);
                self.shutdown_flush.next_pass_at = at;
                self.ctx.arm(ShardTimer::Shutdown, &mut self.shutdown_timer, at);
            }
            self.shutdown_flush.done = next_channel.is_none() && !self.shutdown_flush.has_pending;
        }
    }

    /// Handles the start of the next flush pass, the end of the grace period, or the deadline for closing connections.
    pub(super) fn on_shutdown_timer(&mut self) {
        self.shutdown_timer.mark_fired();
        let Some(deadline) = self.shutdown_deadline else { return };
        if self.ctx.now.mono < deadline {
            return self.ctx.arm(ShardTimer::Shutdown, &mut self.shutdown_timer, deadline);
        }
        self.shutdown_flush.first_op_after_grace.get_or_insert(self.ctx.io.next_op());
        self.conns.shut_down(&mut self.ctx, true);
        // The runtime checks whether it can exit only after the shard has handled an input. Set a timer, so that there
        // is an input at the close deadline.
        let close_deadline = deadline + limits::SHUTDOWN_CLOSE_TIMEOUT;
        cover!(
            self.ctx,
            "connection outlasted the shutdown",
            self.ctx.now.mono >= close_deadline && !self.conns.is_empty()
        );
        if self.ctx.now.mono < close_deadline {
            self.ctx.arm(ShardTimer::Shutdown, &mut self.shutdown_timer, close_deadline);
        }
    }
}
