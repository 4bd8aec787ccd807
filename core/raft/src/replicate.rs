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
        if !self.update_progress(from, incarnation, f) {
            return;
        }
        self.try_commit();
        // The commit may have completed this leader's own removal, which makes it resign.
        if self.role != Role::Leader {
            return;
        }
        if self.log.is_below_base(f.pos) {
            return self.offer_snapshot(from);
        }
        let diverged = !self.log.contains(f.pos);
        if diverged {
            let keep = self.log.epoch_end(f.pos.epoch);
            let p = self.leader_state_mut().progress_mut(from).expect("the sender of a fetch has a progress entry");
            p.pos = None;
            return self.send(from, Message::Diverged { req_pos: f.pos, keep });
        }
        let end = self.log.end();
        if f.pos != end && self.assigned.quiesced {
            self.unquiesce();
        }
        let now = self.now;
        let retry = self.config.timing.retry;
        let p = self.leader_state_mut().progress_mut(from).expect("the sender of a fetch has a progress entry");
        let advanced = p.pos.is_none_or(|old| f.pos > old);
        p.pos = Some(f.pos);
        p.respond_now |= f.respond_now;
        if p.in_flight.is_some_and(|(to, deadline)| f.pos >= to || now >= deadline || f.pos == end) {
            p.in_flight = None;
        }
        if advanced {
            p.resend_backoff = retry;
        }
        if self.assigned.quiesced && self.leader_state_mut().progress_mut(from).is_some_and(|p| p.durable != end) {
            // The group is quiesced: it stopped its timers because it was idle. Restart them, so that the follower can
            // catch up.
            self.unquiesce();
        }
        self.maybe_send_timeout_now();
        self.maybe_finish_handover();
    }

    /// Handles a fetch from a non-member. Returns `true` if the fetch was rejected.
    ///
    /// In an elected group (a slot), the leader keeps replicating to a removed member until that member knows that its
    /// removal is committed. The leader of an assigned group (a channel) never rejects the fetch.
    fn refuse_non_member(&mut self, from: Replica, f: &Fetch) -> bool {
        let knows_removal = f.hw >= self.config_history.index() && self.config.mode == Mode::Elected;
        if knows_removal {
            if let Some(lead) = self.leader_state.as_mut() {
                lead.peers.retain(|p| p.peer != from);
            }
            self.send(from, Message::Refuse { kind: RefuseKind::Removed, leader: self.leader });
            return true;
        }
        let (now, retry) = (self.now, self.config.timing.retry);
        let lead = self.leader_state_mut();
        if lead.progress_mut(from).is_none() {
            lead.peers.push(Progress::new(from, now, retry));
        }
        false
    }

    /// Updates the sender's progress from a fetch. Returns `false` if the fetch is stale or reports entries that the
    /// leader does not have.
    fn update_progress(&mut self, from: Replica, incarnation: Incarnation, f: &Fetch) -> bool {
        let (epoch, end, now, retry) = (self.epoch, self.log.end(), self.now, self.config.timing.retry);
        let lead = self.leader_state_mut();
        if lead.progress_mut(from).is_none() {
            lead.peers.push(Progress::new(from, now, retry));
        }
        let p = lead.progress_mut(from).expect("the progress entry was inserted above");
        let restarted = incarnation > p.incarnation;
        if restarted {
            let (max_acked, catching_up, old_incarnation) = (p.max_acked, p.catching_up, p.incarnation);
            *p = Progress { incarnation, max_acked, catching_up, ..Progress::new(from, now, retry) };
            p.lost_acked_entries = max_acked.epoch == epoch && old_incarnation.0 > 0 && f.durable < max_acked;
        } else if f.seq <= p.fetch_seq {
            return false;
        }
        p.fetch_seq = f.seq;
        p.last_seen = Some(now);
        p.begin_epoch_at = Instant::NEVER;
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
            let (peer, seq) = (p.peer, p.fetch_seq);
            p.hw_sent = self.hw;
            let (hw, distributed, leader_last_index) = (self.hw, self.distributed, end.index);
            self.send(
                peer,
                Message::Items { prev: pos, items: Vec::new(), hw, distributed, leader_last_index, fetch_seq: seq },
            );
        }
    }

    fn replicate_items(&mut self, i: usize, pos: Position) {
        let end = self.log.end();
        if self.log.is_below_base(pos) {
            let peer = self.leader_state_mut().peers[i].peer;
            return self.offer_snapshot(peer);
        }
        // Probe an unresponsive peer with a small message. The peer may be down for hours, and it would be wasteful to
        // read a full batch of entries for every retry.
        let (timing, backoff) = (self.config.timing, self.leader_state_mut().peers[i].resend_backoff);
        let is_unresponsive = backoff > timing.retry && backoff >= timing.resend_backoff_max();
        let max_bytes = self.config.bounds.fetch_bytes.min(if is_unresponsive { PROBE_BYTES } else { usize::MAX });
        let entries =
            if pos.index == end.index { Some(Vec::new()) } else { self.tail.entries_from(pos.index + 1, max_bytes) };
        match entries {
            Some(entries) => self.send_items(i, pos, entries),
            None => {
                let request = self.next_request;
                self.next_request += 1;
                let to = self.tail.first_index().map_or(end.index, |first| first - 1);
                self.leader_state_mut().peers[i].pending_log_read = Some(request);
                self.out.push_back(Output::ReadLog { request, from: pos.index + 1, to, max_bytes });
            }
        }
    }

    pub(super) fn on_log_read(&mut self, request: u64, entries: Option<Vec<Entry>>) {
        let Some(lead) = self.leader_state.as_mut() else { return };
        let Some(i) = lead.peers.iter().position(|p| p.pending_log_read == Some(request)) else { return };
        let (now, retry) = (self.now, self.config.timing.retry);
        let p = &mut lead.peers[i];
        p.pending_log_read = None;
        match (entries, p.pos) {
            // The log was compacted during the read, so the epoch markers that must be sent with these entries are
            // gone. `flush_to_peers` offers the peer a snapshot at the end of this step.
            (Some(_), Some(pos)) if self.log.is_below_base(pos) => {}
            (Some(entries), Some(pos)) if entries.first().is_some_and(|e| e.index == pos.index + 1) => {
                self.send_items(i, pos, entries);
            }
            // The peer's position changed during the read, so the result is useless. `flush_to_peers` continues
            // replication at the end of this step.
            (Some(_), _) | (None, None) => {}
            (None, Some(pos)) => {
                // Treat a failed read like a lost message, and retry after the timeout.
                p.in_flight = Some((pos, now + retry));
                let (peer, leader) = (p.peer, self.leader);
                self.send(peer, Message::Refuse { kind: RefuseKind::Busy, leader });
            }
        }
    }

    /// Sends `entries` to `peers[i]`, and inserts the epoch markers that belong between them. `pos` is the position
    /// just before the first item.
    fn send_items(&mut self, i: usize, pos: Position, entries: Vec<Entry>) {
        debug_assert!(!self.log.is_below_base(pos), "cannot send items from below the log base");
        let last = entries.last().map_or(pos.index, |e| e.index);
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
        let (now, hw, leader_last_index) = (self.now, self.hw, self.log.end().index);
        let distributed = self.distributed;
        let p = &mut self.leader_state_mut().peers[i];
        p.in_flight = Some((Position { epoch, index: last }, now + p.resend_backoff));
        p.hw_sent = hw;
        let (peer, fetch_seq) = (p.peer, p.fetch_seq);
        self.send(peer, Message::Items { prev: pos, items, hw, distributed, leader_last_index, fetch_seq });
    }
}
