//! Decides whether the node drains its clients before a shutdown, and when that drain is over
//! (docs/operations/cluster.md, "Drain before stopping"). `conn/drain.rs` closes the connections.

use super::Shard;
use crate::state_machine::DrainState;

impl Shard {
    /// Makes the node reject logins, tells the other nodes so, and starts to close the sessions.
    pub(super) fn start_drain(&mut self) {
        self.health.on_drain(&mut self.ctx, &self.slots);
        self.conns.drain_before_shutdown(&mut self.ctx);
    }

    /// Returns the progress of the drain before a shutdown.
    pub(super) fn drain_state(&self) -> DrainState {
        if !self.conns.is_draining_before_shutdown() {
            return DrainState::NotStarted;
        }
        if self.ctx.config.drain_time.is_zero() || !self.health.has_ready_peer(&self.ctx) {
            return DrainState::Skipped;
        }
        match self.conns.session_count() {
            sessions if sessions > 0 && !self.conns.has_drain_ended() => DrainState::Running { sessions },
            _ => DrainState::Finished,
        }
    }
}
