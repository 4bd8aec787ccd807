//! The leader's side of log replication: handles fetches, detects diverged logs and sends log items (cluster-and-raft
//! 4.10).
//!
//! Replication is pull-based. A follower reports its position (the end of its log) in a [`Fetch`], and the leader
//! responds with the *items* that follow that position. An item is an entry or an *epoch marker*, which replaces the
//! no-op entry of a new Raft leader. An *epoch* is Raft's term, and `hw` (high watermark) is the commit index.

use super::config::Replica;
use super::group::{Alarm, Mode, Output, RaftGroup, Role};
use super::leader::Progress;
use super::message::{Entry, Fetch, Item, Message, RefuseKind};
use crate::limits::PROBE_BYTES;
use alloc::vec::Vec;
use wukong_base::ids::{Incarnation, Position};
use wukong_base::time::Instant;

impl RaftGroup {
    pub(super) fn on_fetch(&mut self, from: Replica, incarnation: Incarnation, f: &Fetch) {
        if self.role != Role::Leader {
            return self.send(from, Message::Refuse { kind: RefuseKind::NotLeader, leader: self.leader });
        }
        if !self.membership().is_member(from) && self.refuse_non_member(from, f) {
            return;
        }
        // A fetch from an earlier configuration may come from a channel's replica that has been deleted since (R3).
        let is_outdated = self.config.mode == Mode::Inherited && f.config_version < self.membership().version;
        if is_outdated || !self.update_progress(from, incarnation, f) {
            return;
        }
        self.try_commit();
        // The commit may have completed this leader's own removal, which makes it resign.
        if self.role != Role::Leader {
            return;
        }
        self.drop_replicated_entries();
        if self.log.is_below_base(f.pos) {
            return self.offer_snapshot(from);
        }
        let diverged = !self.log.contains(f.pos);
        let now = self.now;
        let end = self.log.end();
        let retry = self.config.timing.retry;
        // The follower of a channel receives no heartbeats, and it stops its retries if it is unloaded. The leader
        // therefore repeats `BeginEpoch` until the follower has a matching, durable and repaired log.
        let needs_another_fetch = self.config.mode == Mode::Inherited && (diverged || f.durable != f.pos || f.corrupt);
        // A follower repeats its fetch until it learns the commit index. With `respond_now`, the response has it.
        let awaits_commit = f.hw < self.hw && !f.respond_now;
        if self.quiesced && (needs_another_fetch || awaits_commit || f.pos != end) {
            // The group stopped its timers because it was idle. Restart them, so that the follower can catch up.
            self.unquiesce();
        }
        let p = self.leader_state_mut().progress_mut(from).expect("the sender of a fetch has a progress entry");
        p.begin_epoch_at = if needs_another_fetch { now + p.begin_epoch_backoff } else { Instant::NEVER };
        if diverged {
            p.pos = None;
            let keep = self.log.epoch_end(f.pos.epoch);
            return self.send(from, Message::Diverged { req_pos: f.pos, keep });
        }
        let advanced = p.pos.is_none_or(|old| f.pos > old);
        p.pos = Some(f.pos);
        p.respond_now |= f.respond_now;
        if p.in_flight.is_some_and(|(to, deadline)| f.pos >= to || now >= deadline || f.pos == end) {
            p.in_flight = None;
        }
        if advanced {
            p.resend_backoff = retry;
        }
        self.maybe_send_timeout_now();
    }

    /// Removes the committed entries that all peers have stored from the memory of a channel's leader.
    pub(super) fn drop_replicated_entries(&mut self) {
        if let Some(lead) = self.leader_state.as_ref().filter(|_| self.config.mode == Mode::Inherited) {
            self.tail.trim(lead.peers.iter().fold(self.hw, |index, p| index.min(p.durable.index)), 0);
        }
    }

    /// Handles a fetch from a non-member. Returns `true` if the fetch was rejected.
    ///
    /// The leader keeps replicating to a removed member until that member knows that its removal is committed.
    fn refuse_non_member(&mut self, from: Replica, f: &Fetch) -> bool {
        let knows_removal = f.hw >= self.config_history.index();
        if knows_removal {
            if let Some(lead) = self.leader_state.as_mut() {
                lead.peers.retain(|p| p.peer != from);
            }
            self.send(from, Message::Refuse { kind: RefuseKind::Removed, leader: self.leader });
            return true;
        }
        let now = self.now;
        let retry = self.config.timing.retry;
        let lead = self.leader_state_mut();
        if lead.progress_mut(from).is_none() {
            lead.peers.push(Progress::new(from, now, retry));
        }
        false
    }

    /// Updates the sender's progress from a fetch. Returns `false` if the fetch is stale or reports entries that the
    /// leader does not have.
    fn update_progress(&mut self, from: Replica, incarnation: Incarnation, f: &Fetch) -> bool {
        let epoch = self.epoch;
        let end = self.log.end();
        let now = self.now;
        let retry = self.config.timing.retry;
        let lead = self.leader_state_mut();
        if lead.progress_mut(from).is_none() {
            lead.peers.push(Progress::new(from, now, retry));
        }
        let p = lead.progress_mut(from).expect("the progress entry was inserted above");
        let restarted = incarnation > p.incarnation;
        if restarted {
            let max_acked = p.max_acked;
            let catching_up = p.catching_up;
            let old_incarnation = p.incarnation;
            *p = Progress { incarnation, max_acked, catching_up, ..Progress::new(from, now, retry) };
            p.lost_acked_entries = max_acked.epoch == epoch && old_incarnation.0 > 0 && f.durable < max_acked;
        } else if f.seq <= p.fetch_seq {
            return false;
        }
        p.fetch_seq = f.seq;
        p.last_seen = Some(now);
        p.heartbeat_seq = p.heartbeat_seq.max(f.heartbeat_seq);
        p.lost_acked_entries |= f.corrupt;
        let mut alarm = (restarted && p.lost_acked_entries && !f.corrupt).then_some(Alarm::AckedEntriesLost);
        // Only a position in the current epoch counts as an acknowledgment. A position in an older epoch may belong to
        // a diverged log.
        if f.durable.epoch == epoch {
            if f.durable.index > end.index {
                self.alarm(Alarm::FollowerAhead);
                self.send(from, Message::Refuse { kind: RefuseKind::Version, leader: self.leader });
                return false;
            }
            p.durable = p.durable.max(f.durable);
            if f.durable >= p.max_acked && !f.corrupt {
                p.lost_acked_entries = false;
                p.max_acked = f.durable;
            }
        }
        if let Some(alarm) = alarm.take() {
            self.alarm(alarm);
        }
        self.advance_reads();
        true
    }

    pub(super) fn leader_state_mut(&mut self) -> &mut super::leader::LeaderState {
        self.leader_state.as_mut().expect("only a leader has leader state")
    }

    /// Sends the next items to `peers[i]`, if that peer's position is known.
    ///
    /// No items are sent if the peer is up to date, items are in flight, a log read is pending or the link is
    /// congested. In those cases, the peer receives an empty `Items` message if its `respond_now` flag is set.
    pub(super) fn replicate_to(&mut self, i: usize) {
        let Some(lead) = self.leader_state.as_mut() else { return };
        let Some(p) = lead.peers.get_mut(i) else { return };
        let Some(pos) = p.pos else { return };
        let end = self.log.end();
        let response_due = core::mem::take(&mut p.respond_now);
        if pos == end {
            p.in_flight = None;
        } else if p.in_flight.is_none() && p.pending_log_read.is_none() && !lead.paused.contains(&p.peer.node) {
            return self.replicate_items(i, pos);
        }
        if response_due {
            let peer = p.peer;
            let seq = p.fetch_seq;
            p.hw_sent = self.hw;
            let hw = self.hw;
            let distributed = self.distributed;
            let leader_last_index = end.index;
            self.send(
                peer,
                Message::Items { prev: pos, items: Vec::new(), hw, distributed, leader_last_index, fetch_seq: seq },
            );
        }
    }

    fn replicate_items(&mut self, i: usize, pos: Position) {
        if self.log.is_below_base(pos) {
            let peer = self.leader_state_mut().peers[i].peer;
            return self.offer_snapshot(peer);
        }
        // Probe an unresponsive peer with a small message. The peer may be down for hours, and it would be wasteful to
        // read a full batch of entries for every retry.
        let timing = self.config.timing;
        let backoff = self.leader_state_mut().peers[i].resend_backoff;
        let is_unresponsive = backoff > timing.retry && backoff >= timing.resend_backoff_max();
        let max_bytes = self.config.bounds.fetch_bytes.min(if is_unresponsive { PROBE_BYTES } else { usize::MAX });
        match self.entries_after(pos, max_bytes) {
            Ok(entries) => self.send_items(i, pos, entries),
            Err(request) => self.leader_state_mut().peers[i].pending_log_read = Some(request),
        }
    }

    /// Returns up to `max_bytes` of the entries that follow `pos`. If they are not in memory, requests them from the
    /// application and returns the ID of that request as the error.
    pub(super) fn entries_after(&mut self, pos: Position, max_bytes: usize) -> Result<Vec<Entry>, u64> {
        let end = self.log.end();
        if pos.index == end.index {
            return Ok(Vec::new());
        }
        self.tail.entries_from(pos.index + 1, max_bytes).ok_or_else(|| {
            let request = self.next_request;
            self.next_request += 1;
            let to = self.tail.first_index().map_or(end.index, |first| first - 1);
            self.out.push_back(Output::ReadLog { request, from: pos.index + 1, to, max_bytes });
            request
        })
    }

    pub(super) fn on_log_read(&mut self, request: u64, entries: Option<Vec<Entry>>) {
        if self.role != Role::Leader {
            return self.on_requested_log_read(request, entries);
        }
        let Some(lead) = self.leader_state.as_mut() else { return };
        let Some(i) = lead.peers.iter().position(|p| p.pending_log_read == Some(request)) else { return };
        let now = self.now;
        let retry = self.config.timing.retry;
        let p = &mut lead.peers[i];
        p.pending_log_read = None;
        match (entries, p.pos) {
            // The log was compacted during the read, so the epoch markers that must be sent with these entries are
            // gone. `flush_to_peers` offers the peer a snapshot at the end of this step.
            (Some(_), Some(pos)) if self.log.is_below_base(pos) => {}
            (Some(entries), Some(pos)) if entries.first().is_some_and(|e| e.first_index() == pos.index + 1) => {
                self.send_items(i, pos, entries);
            }
            // The peer's position changed during the read, so the result is useless. `flush_to_peers` continues
            // replication at the end of this step.
            (Some(_), _) | (None, None) => {}
            (None, Some(pos)) => {
                // Treat a failed read like a lost message, and retry after the timeout.
                p.in_flight = Some((pos, now + retry));
                let peer = p.peer;
                let leader = self.leader;
                self.send(peer, Message::Refuse { kind: RefuseKind::Busy, leader });
            }
        }
    }

    /// Sends `entries` to `peers[i]`. `pos` is the position just before the first item.
    fn send_items(&mut self, i: usize, pos: Position, entries: Vec<Entry>) {
        let (items, last) = self.with_markers(pos, entries);
        let now = self.now;
        let hw = self.hw;
        let leader_last_index = self.log.end().index;
        let distributed = self.distributed;
        let p = &mut self.leader_state_mut().peers[i];
        p.in_flight = Some((last, now + p.resend_backoff));
        p.hw_sent = hw;
        // The items make the peer fetch, and they are resent until it does.
        p.begin_epoch_at = Instant::NEVER;
        let peer = p.peer;
        let fetch_seq = p.fetch_seq;
        self.send(peer, Message::Items { prev: pos, items, hw, distributed, leader_last_index, fetch_seq });
    }

    /// Inserts the epoch markers that belong between `entries`, which follow `pos`. Returns the items and the position
    /// of the last one.
    pub(super) fn with_markers(&self, pos: Position, entries: Vec<Entry>) -> (Vec<Item>, Position) {
        debug_assert!(!self.log.is_below_base(pos), "cannot send items from below the log base");
        let last = entries.last().map_or(pos.index, |e| e.index);
        if pos.epoch == self.log.end().epoch {
            // No marker follows, so the items can reuse the allocation of the entries.
            return (entries.into_iter().map(Item::Entry).collect(), Position { index: last, ..pos });
        }
        let mut items = Vec::with_capacity(entries.len() + 1);
        let mut markers = self.log.markers_after(pos.epoch).filter(|(_, at)| *at <= last).peekable();
        let mut epoch = pos.epoch;
        for entry in entries {
            while let Some((e, at)) = markers.next_if(|(_, at)| *at < entry.index) {
                items.push(Item::EpochMarker { epoch: e, at });
                epoch = e;
            }
            items.push(Item::Entry(entry));
        }
        for (e, at) in markers {
            items.push(Item::EpochMarker { epoch: e, at });
            epoch = e;
        }
        (items, Position { epoch, index: last })
    }
}
