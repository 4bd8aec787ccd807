//! Quiesces the idle group of a channel, so that it needs no timers or messages (cluster-and-raft 4.19).
//!
//! Replication is pull-based: a follower reports its position in a *fetch*, and the leader responds with the entries
//! that follow. The *application* is the code that drives the [`RaftGroup`]. It may evict a quiesced replica from
//! memory and reload it later.

use super::config::Replica;
use super::group::{Mode, Op, Output, RaftGroup, Role};
use super::message::Message;
use alloc::vec::Vec;
use wukong_base::ids::Position;
use wukong_base::time::Instant;

/// The maximum number of times that the leader sends `Quiesce`. After that, it quiesces without the missing
/// acknowledgments.
const QUIESCE_ATTEMPTS_MAX: u32 = 5;

impl RaftGroup {
    /// Records that the leader's application has distributed the committed entries up to index `upto`, that is, pushed
    /// the messages toward their recipients.
    ///
    /// The `distributed` index never decreases and is capped at the commit index. The leader sends it to the followers,
    /// and does not quiesce until it equals the commit index.
    pub fn advance_distributed(&mut self, upto: u64) {
        self.distributed = self.distributed.max(upto.min(self.hw));
    }

    /// Makes the leader try to quiesce at the next [`super::group::Input::Tick`], without waiting for the idle timeout.
    ///
    /// The application calls this during shutdown. The group still quiesces only if it has no outstanding work.
    pub fn quiesce_soon(&mut self) {
        if let Some(lead) = &mut self.leader_state {
            lead.quiesce_at = lead.quiesce_at.min(self.now);
            lead.quiesces_early = false;
        }
    }

    /// Records an append, and shortens the idle timeout if no other append happened within that timeout.
    ///
    /// Most messages go to a channel that stays idle afterward. One `Quiesce` then replaces the announcement of the
    /// commit index and the application's periodic write of its watermarks.
    pub(super) fn schedule_early_quiesce(&mut self) {
        let now = self.now;
        let timing = self.config.timing;
        let lead = self.leader_state_mut();
        if lead.appended_at.replace(now).is_none_or(|previous| now.since(previous) >= timing.quiesce_after) {
            lead.quiesce_at = lead.quiesce_at.min(now + timing.channel_idle_delay);
            lead.quiesces_early = true;
        }
    }

    /// Frees the buffers of a quiesced replica whose writes have completed. The leader reads the log from disk if a
    /// peer needs entries later.
    pub(super) fn release_buffers_if_quiesced(&mut self) {
        if !self.quiesced || !self.journal.is_idle() {
            return;
        }
        self.tail.trim(self.hw, 0);
        self.tail.shrink();
        self.journal.shrink();
        if let Some(lead) = self.leader_state.as_mut() {
            lead.proposals.shrink_to_fit();
        }
    }

    /// Returns `true` if this replica is recovering, or is the leader and has not quiesced.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.role == Role::Recovering || self.role == Role::Leader && !self.quiesced
    }

    /// Returns the peers that have not acknowledged this leader's first `Quiesce`, until that message times out.
    pub fn quiescing_peers(&self) -> impl Iterator<Item = Replica> + '_ {
        let lead = self.leader_state.iter().filter(|lead| !self.quiesced && lead.quiesce_attempts == 1);
        lead.flat_map(|lead| &lead.peers).filter(|p| p.durable == self.log.end() && !p.quiesce_acked).map(|p| p.peer)
    }

    /// Quiesces the group once it has been idle for `quiesce_after` and all entries are committed and distributed.
    ///
    /// The leader sends `Quiesce` to every up-to-date peer. It stops its timers when these peers have all acknowledged,
    /// or after `QUIESCE_ATTEMPTS_MAX` attempts.
    pub(super) fn tick_quiesce(&mut self) {
        let timing = self.config.timing;
        let now = self.now;
        let end = self.log.end();
        if self.config.mode != Mode::Inherited || self.quiesced {
            return;
        }
        if self.leader_state.as_ref().is_none_or(|l| now < l.quiesce_at) {
            return;
        }
        let is_idle = self.can_quiesce();
        let lead = self.leader_state_mut();
        // A peer that is merely slow gets the full idle timeout before the leader quiesces without it.
        let is_too_early = core::mem::take(&mut lead.quiesces_early) && lead.peers.iter().any(|p| p.durable != end);
        if !is_idle || is_too_early {
            lead.quiesce_attempts = 0;
            lead.quiesce_at = now + timing.quiesce_after;
            return;
        }
        let needs_quiesce_msg = |p: &&super::leader::Progress| p.durable == end && !p.quiesce_acked;
        let targets: Vec<Replica> = lead.peers.iter().filter(needs_quiesce_msg).map(|p| p.peer).collect();
        if targets.is_empty() || lead.quiesce_attempts >= QUIESCE_ATTEMPTS_MAX {
            return self.finish_quiesce();
        }
        lead.quiesce_attempts += 1;
        lead.hw_update_at = Instant::NEVER;
        lead.quiesce_at = now + timing.retry_max.min(timing.retry * lead.quiesce_attempts);
        let hw = self.hw;
        for r in targets {
            self.send(r, Message::Quiesce { pos: end, hw });
        }
    }

    /// Returns `true` if the leader has no outstanding work and every recently active peer is up to date.
    fn can_quiesce(&self) -> bool {
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_ref() else { return false };
        // A peer that has been silent for this long is considered down, and does not prevent quiescing.
        let silence_timeout = self.config.timing.quiesce_after.max(self.config.timing.retry_max * 3);
        let is_lagging = |p: &super::leader::Progress| {
            p.durable != end && p.last_seen.is_some_and(|at| self.now.since(at) < silence_timeout)
        };
        lead.epoch_committed
            && self.hw == end.index
            && self.distributed == self.hw
            && self.reported_durable() == end
            && !lead.peers.iter().any(is_lagging)
    }

    fn finish_quiesce(&mut self) {
        let hw = self.hw;
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_mut() else { return };
        lead.hw_update_at = Instant::NEVER;
        for p in &mut lead.peers {
            p.begin_epoch_at = Instant::NEVER;
            p.in_flight = None;
            if p.durable != end {
                // Stop replicating to a lagging peer. Replication resumes when the peer reconnects or a new entry is
                // appended.
                p.pos = None;
            }
        }
        let lagging = lead.peers.iter().filter(|p| !p.quiesce_acked).map(|p| p.peer).collect();
        self.persist([Op::CommitHint { hw }]);
        self.quiesced = true;
        self.out.push_back(Output::Quiesced { lagging });
    }

    pub(super) fn on_quiesce(&mut self, from: Replica, pos: Position, hw: u64) {
        if !self.accept_leader(from) || pos != self.log.end() {
            return;
        }
        self.follower_state.validated = Some(pos);
        self.advance_hw(hw.min(pos.index));
        // A leader quiesces only after it has distributed all entries.
        self.advance_distributed(self.hw);
        self.follower_state.retry_at = Instant::NEVER;
        self.persist([Op::CommitHint { hw: self.hw }]);
        self.quiesced = true;
        self.send(from, Message::QuiesceAck { pos });
    }

    pub(super) fn on_quiesce_ack(&mut self, from: Replica, pos: Position) {
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_mut() else { return };
        if let Some(p) = lead.progress_mut(from) {
            p.quiesce_acked = pos == end;
        }
        if lead.quiesce_attempts > 0 && lead.peers.iter().all(|p| p.quiesce_acked || p.durable != end) {
            lead.quiesce_at = self.now;
            self.tick_quiesce();
        }
    }

    /// Wakes the group for a reconnected peer, but only if the peer is missing entries or has not acknowledged
    /// `Quiesce`.
    pub(super) fn on_peer_up(&mut self, peer: Replica) {
        if self.role != Role::Leader {
            return;
        }
        let end = self.log.end();
        let lags = self
            .leader_state
            .as_ref()
            .and_then(|l| l.progress(peer))
            .is_some_and(|p| p.durable != end || !p.quiesce_acked);
        if lags {
            self.wake_peer(peer);
        }
    }

    pub(super) fn on_wake_for_repair(&mut self, peer: Replica) {
        if self.config.mode == Mode::Inherited && self.role == Role::Leader {
            self.wake_peer(peer);
        }
    }

    /// Leaves the quiesced state and restarts the leader's idle timer.
    ///
    /// Peers that were lagging when the group quiesced have received nothing since then. The leader schedules a
    /// `BeginEpoch` message for them, which makes them fetch.
    pub(super) fn unquiesce(&mut self) {
        let now = self.now;
        let retry = self.config.timing.retry;
        let was_quiesced = core::mem::take(&mut self.quiesced);
        let quiesce_at = now + self.config.timing.quiesce_after;
        let Some(lead) = self.leader_state.as_mut() else { return };
        lead.quiesce_at = quiesce_at;
        lead.quiesce_attempts = 0;
        lead.quiesces_early = false;
        for p in &mut lead.peers {
            p.quiesce_acked = false;
            if was_quiesced && p.pos.is_none() {
                p.begin_epoch_at = p.begin_epoch_at.min(now);
                p.begin_epoch_backoff = retry;
            }
        }
    }

    /// Leaves the quiesced state and schedules `BeginEpoch` for `peer`, which makes the peer fetch.
    fn wake_peer(&mut self, peer: Replica) {
        let now = self.now;
        let retry = self.config.timing.retry;
        self.unquiesce();
        let Some(lead) = self.leader_state.as_mut() else { return };
        if let Some(p) = lead.progress_mut(peer) {
            p.begin_epoch_at = now;
            p.begin_epoch_backoff = retry;
        }
    }
}
