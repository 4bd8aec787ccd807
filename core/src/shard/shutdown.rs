//! A graceful stop: slots go, then clients, and channels come to rest, so that the next process finds nothing to hand on again.

use super::Shard;
use crate::ctx::{PersistWaiter, Timer};
use crate::ids::OpId;
use crate::limits;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::time::Instant;

/// How far the channels of a shard that stops are written down. They are looked at batch by batch, and again as long as something is
/// still being handed on. What is not done at the end of the grace is left as after a crash.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShutdownFlush {
    /// Where to go on.
    next_channel: u32,
    /// Something was on its way when this round passed.
    has_pending: bool,
    /// Entries appended when this round began: what came later was not looked at.
    appended_at_start: u64,
    /// The round is over, and nothing was open.
    done: bool,
    /// The next round does not begin before this.
    next_pass_at: Instant,
    /// The first effect after the end of the grace.
    first_op_after_grace: Option<OpId>,
}

impl Shard {
    /// No new call is taken. In a cluster, clients are served until the slots are led elsewhere.
    pub(super) fn start_shutdown(&mut self) {
        if self.shutdown_deadline.is_some() {
            return;
        }
        let deadline = self.ctx.now.mono + limits::SHUTDOWN_GRACE;
        self.shutdown_deadline = Some(deadline);
        self.ctx.arm(Timer::Shutdown, &mut self.shutdown_timer_at, deadline);
        self.feeds.shutdown(&mut self.ctx);
        let should_transfer = !self.ctx.config.is_standalone();
        let should_transfer = self.ctx.mutate(Mutant::ShutdownWithoutTransfer, should_transfer, false);
        if should_transfer {
            self.start_shutdown_transfers();
        } else {
            self.close_clients();
        }
    }

    /// Nothing new is taken; commits finish within the grace, then connections close (decisions D7).
    pub(super) fn close_clients(&mut self) {
        self.outbox.start_shutdown();
        self.conns.shut_down(&mut self.ctx, false);
        if self.ctx.mutant(Mutant::ShutdownDropsPendingAcks) {
            self.conns.shut_down(&mut self.ctx, true);
        }
    }

    /// Everything that this process has handed on is written down.
    pub(super) fn is_flushed(&self) -> bool {
        self.shutdown_flush.done && self.shutdown_flush.appended_at_start == self.ctx.counters.appended_entries
    }

    /// What was written within the grace is on disk. A backlog may go on writing for long: nobody waits for that.
    pub(super) fn has_finished_writes(&self) -> bool {
        self.ctx.is_store_idle()
            || self.shutdown_flush.first_op_after_grace.is_some_and(|op| self.ctx.has_written_before(op))
    }

    /// The next batch, when the one before is on disk.
    pub(super) fn flush_for_shutdown(&mut self) {
        let Some(deadline) = self.shutdown_deadline else { return };
        let now = self.ctx.now.mono;
        while !self.is_flushed()
            && now < deadline
            && now >= self.shutdown_flush.next_pass_at
            && self.ctx.is_store_idle()
        {
            if self.shutdown_flush.next_channel == 0 {
                let appended_at_start = self.ctx.counters.appended_entries;
                self.shutdown_flush = ShutdownFlush { appended_at_start, ..ShutdownFlush::default() };
            }
            let (next_channel, has_pending) =
                self.channels.flush_for_shutdown(&mut self.ctx, &mut self.slots, self.shutdown_flush.next_channel);
            self.drain_slots();
            if !self.ctx.is_store_idle() {
                self.ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
            }
            self.shutdown_flush.next_channel = next_channel.unwrap_or(0);
            // What is being read may be a channel that a crash left behind.
            self.shutdown_flush.has_pending |= has_pending || self.ctx.is_loading();
            if next_channel.is_none() && self.shutdown_flush.has_pending {
                let at = deadline.min(now + limits::SHUTDOWN_FLUSH_INTERVAL);
                self.shutdown_flush.next_pass_at = at;
                self.ctx.arm(Timer::Shutdown, &mut self.shutdown_timer_at, at);
            }
            self.shutdown_flush.done = next_channel.is_none() && !self.shutdown_flush.has_pending;
        }
    }

    /// Another round is due, or the grace is over, or the time for connections to close.
    pub(super) fn on_shutdown_timer(&mut self) {
        self.shutdown_timer_at = Instant::NEVER;
        let Some(deadline) = self.shutdown_deadline else { return };
        if self.ctx.now.mono < deadline {
            return self.ctx.arm(Timer::Shutdown, &mut self.shutdown_timer_at, deadline);
        }
        self.shutdown_flush.first_op_after_grace.get_or_insert(self.ctx.next_op());
        self.conns.shut_down(&mut self.ctx, true);
        // The shell looks whether it may end when a step is over.
        let close_deadline = deadline + limits::SHUTDOWN_CLOSE_TIMEOUT;
        if self.ctx.now.mono < close_deadline {
            self.ctx.arm(Timer::Shutdown, &mut self.shutdown_timer_at, close_deadline);
        }
    }
}
