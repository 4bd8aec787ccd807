//! Recovers a channel's log on the leader of its slot (cluster-and-raft 4.18, R2).
//!
//! Before its first append in an epoch, the leader *probes* a quorum: it asks the voters where their logs end. A voter
//! that responds has durably entered the slot's epoch, so it acknowledges no more entries of earlier epochs. The
//! highest log of a quorum therefore has all committed entries, as in a Raft election. If that is the log of another
//! voter, the *source*, the leader copies it and truncates its own conflicting items.

use super::config::Replica;
use super::group::{Alarm, RaftGroup, Role};
use super::message::{Entry, Item, LogSummary, Message};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Incarnation, Position};
use wukong_base::time::Instant;

/// One process of a voter. The log of a voter changes during a recovery only if the voter restarts.
type Process = (Replica, Incarnation);

/// The state of a replica that has the role [`Role::Recovering`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recovery {
    /// The responses to the probes in the current configuration.
    responses: Vec<(Process, LogSummary)>,
    /// The voter whose log is being copied. `None` until a quorum has responded.
    source: Option<Process>,
    /// When to repeat the probes.
    pub retry_at: Instant,
    /// The delay before the next repetition of the probes. Doubles with each repetition.
    backoff: Duration,
}

impl Recovery {
    fn has_response(&self, voter: Replica) -> bool {
        self.responses.iter().any(|((from, _), _)| *from == voter)
    }
}

/// A request for log items that the source serves from its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingLogRequest {
    /// The ID of the `Output::ReadLog` request.
    request: u64,
    /// The recovering leader.
    from: Replica,
    /// The end of the leader's log.
    pos: Position,
}

impl RaftGroup {
    pub(super) fn start_recovery(&mut self) {
        debug_assert!(self.role == Role::Follower && self.log.end().epoch < self.epoch, "the log is already recovered");
        self.role = Role::Recovering;
        self.leader = None;
        self.quiesced = false;
        self.follower_state.reset_for_new_epoch();
        self.emit_role();
        self.start_probing();
    }

    /// Discards all responses and probes the voters.
    ///
    /// The source of an abandoned copy is probed only after the first timeout. Otherwise a voter that responds quickly
    /// but cannot read its log would be chosen every time.
    pub(super) fn start_probing(&mut self) {
        let abandoned = self.recovery_source().map(|(voter, _)| voter);
        let responses = Vec::new();
        let backoff = self.config.timing.retry;
        self.inherited.recovery = Some(Box::new(Recovery { responses, source: None, retry_at: self.now, backoff }));
        self.send_probes(abandoned);
        self.advance_recovery();
    }

    /// Probes the voters that have not responded yet, except `skipped`.
    fn send_probes(&mut self, skipped: Option<Replica>) {
        let me = self.config.me;
        let config_version = self.membership().version;
        let mut voters = self.membership().all_voters();
        let Some(recovery) = self.inherited.recovery.as_mut() else { return };
        recovery.retry_at = self.now + recovery.backoff;
        recovery.backoff = (recovery.backoff * 2).min(self.config.timing.retry_max);
        voters.retain(|voter| *voter != me && Some(*voter) != skipped && !recovery.has_response(*voter));
        for voter in voters {
            self.send(voter, Message::Probe { config_version });
        }
    }

    pub(super) fn tick_recovery(&mut self) {
        match self.inherited.recovery.as_ref().filter(|recovery| self.now >= recovery.retry_at) {
            // The source has failed, so another quorum may have to decide.
            Some(recovery) if recovery.source.is_some() => self.start_probing(),
            Some(_) => self.send_probes(None),
            None => {}
        }
    }

    /// Reports this replica's log to the slot's leader.
    ///
    /// The reported end includes items that are not durable yet. That is safe, because it is at least as high as any
    /// position that this replica has acknowledged.
    pub(super) fn on_probe(&mut self, from: Replica, config_version: u64) {
        // A replica that has lost acknowledged entries must not count toward the quorum.
        if self.role == Role::Follower {
            self.send(from, Message::ProbeResp { config_version, log: self.log_summary() });
        }
    }

    pub(super) fn on_probe_resp(&mut self, from: Process, config_version: u64, log: LogSummary) {
        // Entries may have been copied to the voter for the new configuration after it sent an older response.
        if config_version != self.membership().version || self.role != Role::Recovering {
            return;
        }
        if log.end.epoch >= self.epoch {
            // Only this replica appends in this epoch, so it has lost entries.
            return self.alarm(Alarm::FollowerAhead);
        }
        let Some(recovery) = self.inherited.recovery.as_mut().filter(|recovery| recovery.source.is_none()) else {
            return;
        };
        recovery.responses.retain(|((voter, _), _)| *voter != from.0);
        recovery.responses.push((from, log));
        self.advance_recovery();
    }

    /// Once a quorum has responded, requests the next items from the source, or becomes the leader if no voter of the
    /// quorum has a higher log.
    fn advance_recovery(&mut self) {
        let me = self.config.me;
        let end = self.log.end();
        let Some(recovery) = self.inherited.recovery.as_ref() else { return };
        let responses = &recovery.responses;
        let has_quorum = self.membership().has_quorum(|voter| voter == me || recovery.has_response(voter));
        if !has_quorum {
            return;
        }
        let highest = responses.iter().max_by_key(|(_, log)| log.end);
        if let Some(&(source, _)) = highest.filter(|(_, log)| log.end > end) {
            return self.request_log(source);
        }
        let max_of = |value: fn(&LogSummary) -> u64| responses.iter().map(|(_, log)| value(log)).max().unwrap_or(0);
        let hw = max_of(|log| log.hw);
        let distributed = max_of(|log| log.distributed);
        self.inherited.recovery = None;
        // These watermarks spare the new leader a commit before its first read, and a redelivery.
        self.advance_hw(hw.min(end.index));
        self.advance_distributed(distributed);
        self.become_inherited_leader();
    }

    fn request_log(&mut self, source: Process) {
        let Some(recovery) = self.inherited.recovery.as_mut() else { return };
        recovery.source = Some(source);
        recovery.retry_at = self.now + self.config.timing.retry_max;
        // Above the limit, `on_recovery_persisted` sends the request.
        if !self.has_too_many_unsynced_bytes() {
            self.send(source.0, Message::LogRequest { pos: self.log.end() });
        }
    }

    /// Continues a copy that waits for the disk.
    pub(super) fn on_recovery_persisted(&mut self) {
        if self.journal.is_idle()
            && core::mem::take(&mut self.follower_state.unsynced_bytes) > self.config.bounds.unsynced_bytes
            && let Some(source) = self.recovery_source()
        {
            self.request_log(source);
        }
    }

    fn recovery_source(&self) -> Option<Process> {
        self.inherited.recovery.as_ref()?.source
    }

    /// Appends the items that a voter sent in response to a `LogRequest`.
    ///
    /// The sender need not be the current source. Items that continue this log only make it a longer prefix of the
    /// sender's log.
    pub(super) fn on_log_items(&mut self, prev: Position, items: Vec<Item>, log: LogSummary) {
        if self.role != Role::Recovering || prev != self.log.end() || items.is_empty() {
            return;
        }
        if !self.can_append(&items, log.hw) || log.end.epoch >= self.epoch {
            return self.alarm(Alarm::InvalidItems);
        }
        self.append_items(items);
        self.advance_hw(log.hw.min(self.log.end().index));
        self.advance_distributed(log.distributed);
        self.advance_recovery();
    }

    /// Truncates the items that conflict with the source's log. That log has all committed items, so these are not
    /// committed. A source that has restarted since its probe response may have another log, and is ignored.
    pub(super) fn on_log_diverged(&mut self, from: Process, req_pos: Position, keep: Position) {
        if self.recovery_source() == Some(from) && req_pos == self.log.end() && self.try_truncate(keep) {
            self.request_log(from);
        }
    }

    /// Serves a recovering leader whose log ends at `pos`.
    pub(super) fn on_log_request(&mut self, from: Replica, pos: Position) {
        // If this log is not higher, the replica has restarted without its newest items. The leader then times out and
        // probes again.
        if self.role != Role::Follower || self.log.end() <= pos || self.log.is_below_base(pos) {
            return;
        }
        if !self.log.contains(pos) {
            return self.send(from, Message::LogDiverged { req_pos: pos, keep: self.log.epoch_end(pos.epoch) });
        }
        match self.entries_after(pos, self.config.bounds.fetch_bytes) {
            Ok(entries) => self.send_log_items(from, pos, entries),
            Err(request) => self.inherited.log_request = Some(Box::new(PendingLogRequest { request, from, pos })),
        }
    }

    /// Completes a `LogRequest` after the result of `Output::ReadLog` has arrived.
    pub(super) fn on_requested_log_read(&mut self, request: u64, entries: Option<Vec<Entry>>) {
        let Some(pending) = self.inherited.log_request.take_if(|pending| pending.request == request) else { return };
        // A late request may complete after the leader has changed this log.
        let is_in_log =
            |entry: &Entry| entry.index <= self.log.end().index && self.log.epoch_of(entry.index) == entry.epoch;
        match entries.filter(|entries| self.log.contains(pending.pos) && entries.iter().all(is_in_log)) {
            Some(entries) if entries.first().is_some_and(|first| first.first_index() == pending.pos.index + 1) => {
                self.send_log_items(pending.from, pending.pos, entries);
            }
            // The application deferred the read.
            Some(entries) if entries.is_empty() => self.on_log_request(pending.from, pending.pos),
            // The leader times out and probes again.
            _ => {}
        }
    }

    fn send_log_items(&mut self, to: Replica, prev: Position, entries: Vec<Entry>) {
        let (items, _) = self.with_markers(prev, entries);
        self.send(to, Message::LogItems { prev, items, log: self.log_summary() });
    }

    const fn log_summary(&self) -> LogSummary {
        LogSummary { end: self.log.end(), hw: self.hw, distributed: self.distributed }
    }
}
