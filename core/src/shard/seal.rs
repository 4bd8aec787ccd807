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
pub(super) struct Seal {
    /// Where to go on.
    next: u32,
    /// Something was on its way when this round passed.
    open: bool,
    /// Entries appended when this round began: what came later was not looked at.
    appended: u64,
    /// The round is over, and nothing was open.
    done: bool,
    /// The next round does not begin before this.
    again_at: Instant,
    /// The first effect after the end of the grace.
    late_from: Option<OpId>,
}

impl Shard {
    /// No new call is taken. In a cluster, clients are served until the slots are led elsewhere.
    pub(super) fn begin_stop(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let at = self.ctx.now.mono + limits::STOP_GRACE;
        self.stopping = Some(at);
        self.ctx.arm(Timer::Stop, &mut self.stop_timer_at, at);
        self.feeds.stop(&mut self.ctx);
        let transfers = !self.ctx.config.alone();
        let transfers = self.ctx.plant(Mutant::StopWithoutHandover, transfers, false);
        if transfers {
            self.give_slots_away();
        } else {
            self.close_clients();
        }
    }

    /// Nothing new is taken; commits finish within the grace, then connections close (decisions D7).
    pub(super) fn close_clients(&mut self) {
        self.outbox.stop();
        self.conns.stop(&mut self.ctx, false);
        if self.ctx.mutant(Mutant::StopCutsOff) {
            self.conns.stop(&mut self.ctx, true);
        }
    }

    /// Everything that this process has handed on is written down.
    pub(super) fn sealed(&self) -> bool {
        self.seal.done && self.seal.appended == self.ctx.counters.appended_entries
    }

    /// What was written within the grace is on disk. A backlog may go on writing for long: nobody waits for that.
    pub(super) fn has_written(&self) -> bool {
        self.ctx.store_idle() || self.seal.late_from.is_some_and(|op| self.ctx.has_written_before(op))
    }

    /// The next batch, when the one before is on disk.
    pub(super) fn seal_channels(&mut self) {
        let Some(end) = self.stopping else { return };
        let now = self.ctx.now.mono;
        while !self.sealed() && now < end && now >= self.seal.again_at && self.ctx.store_idle() {
            if self.seal.next == 0 {
                let appended = self.ctx.counters.appended_entries;
                self.seal = Seal { appended, ..Seal::default() };
            }
            let (next, open) = self.channels.seal(&mut self.ctx, &mut self.slots, self.seal.next);
            self.drain_slots();
            if !self.ctx.store_idle() {
                self.ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
            }
            self.seal.next = next.unwrap_or(0);
            // What is being read may be a channel that a crash left behind.
            self.seal.open |= open || self.ctx.is_loading();
            if next.is_none() && self.seal.open {
                let at = end.min(now + limits::SEAL_AGAIN);
                self.seal.again_at = at;
                self.ctx.arm(Timer::Stop, &mut self.stop_timer_at, at);
            }
            self.seal.done = next.is_none() && !self.seal.open;
        }
    }

    /// Another round is due, or the grace is over, or the time for connections to close.
    pub(super) fn on_stop_timer(&mut self) {
        self.stop_timer_at = Instant::NEVER;
        let Some(end) = self.stopping else { return };
        if self.ctx.now.mono < end {
            return self.ctx.arm(Timer::Stop, &mut self.stop_timer_at, end);
        }
        self.seal.late_from.get_or_insert(self.ctx.next_op());
        self.conns.stop(&mut self.ctx, true);
        // The shell looks whether it may end when a step is over.
        let closed = end + limits::STOP_CLOSE;
        if self.ctx.now.mono < closed {
            self.ctx.arm(Timer::Stop, &mut self.stop_timer_at, closed);
        }
    }
}
