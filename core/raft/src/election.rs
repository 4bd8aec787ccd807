//! Leader election: pre-vote, vote and leader stickiness (cluster-and-raft 4.7, 4.8).
//!
//! An *epoch* is a Raft term. The *hard state* is the epoch and the vote, which must be durable. Only groups in
//! `Mode::Elected` (slots) hold elections. A channel's group has the leader of its slot.

use super::config::Replica;
use super::group::{Mode, Op, RaftGroup, Role};
use super::message::{Message, RefuseKind, TransferToken};
use wukong_base::ids::{Epoch, Position};
use wukong_base::time::Instant;

impl RaftGroup {
    /// Returns `true` if this replica may start an election.
    ///
    /// The replica must be a voter in the active configuration, or in an earlier one that a log truncation could
    /// restore. The second case is needed because a replica whose removal is not committed yet may have the only log
    /// that can win an election. If it did not campaign, the group would have no leader.
    pub(super) fn can_campaign(&self) -> bool {
        self.config.mode == Mode::Elected
            && matches!(self.role, Role::Follower | Role::PreCandidate | Role::Candidate)
            && self.install.is_none()
            && !self.campaigning_stopped
            && self.config_history.all().iter().any(|(_, c)| c.is_voter(self.config.me))
    }

    pub(super) fn reset_election_timer(&mut self) {
        let election_timeout = self.config.timing.election_timeout;
        // The preferred leader's jitter is at most half as long as that of the other replicas, so it tends to campaign
        // first.
        let jitter_range_ns = election_timeout.as_nanos() as u64 / if self.config.preferred { 2 } else { 1 };
        let jitter = self.random() % jitter_range_ns.max(1);
        self.election_at = self.now + election_timeout + core::time::Duration::from_nanos(jitter);
    }

    /// Returns `true` if this replica believes that a leader is alive, or cannot rule it out just after a restart. This
    /// replica then rejects candidates (leader stickiness).
    pub(super) fn has_live_leader(&self) -> bool {
        let election_timeout = self.config.timing.election_timeout;
        match self.role {
            Role::Leader => self.is_quorum_active(),
            _ => {
                self.leader.is_some()
                    && self.follower_state.last_contact.is_some_and(|at| self.now.since(at) < election_timeout)
            }
        }
    }

    /// Returns `true` if a log that ends at `pos` is at least as up-to-date as this replica's log.
    fn is_up_to_date(&self, pos: Position) -> bool {
        pos >= self.log.end()
    }

    /// Starts the pre-vote phase of an election. The epoch does not change yet.
    pub(super) fn pre_campaign(&mut self) {
        if self.self_vote_write.is_some() && self.role == Role::Candidate {
            // This replica's vote for itself in the previous campaign is not durable yet. A new campaign could not
            // finish sooner, because its write would be queued behind that write. So keep waiting.
            return self.reset_election_timer();
        }
        self.role = Role::PreCandidate;
        self.leader = None;
        self.votes.clear();
        self.votes.push((self.config.me, true));
        self.reset_election_timer();
        self.emit_role();
        let request = Message::PreVoteReq { next_epoch: Epoch(self.epoch.0 + 1), pos: self.log.end() };
        self.send_to_voters(&request);
        self.count_votes();
    }

    fn send_to_voters(&mut self, message: &Message) {
        for r in self.membership().all_voters() {
            if r != self.config.me {
                self.send(r, message.clone());
            }
        }
    }

    pub(super) fn on_pre_vote_req(&mut self, from: Replica, next_epoch: Epoch, pos: Position) {
        if matches!(self.role, Role::Corrupt | Role::Failed) {
            return;
        }
        if self.role == Role::Leader && !self.membership().is_member(from) && self.is_config_committed() {
            return self.send(from, Message::Refuse { kind: RefuseKind::Removed, leader: self.leader });
        }
        // If this replica has also lost the leader and has priority over the sender, it campaigns instead.
        if next_epoch > self.epoch && self.try_campaign_first(from, pos) {
            self.send(from, Message::PreVoteResp { next_epoch, granted: false, leader: None });
            return self.pre_campaign();
        }
        let granted = next_epoch > self.epoch && self.is_up_to_date(pos) && !self.has_live_leader();
        self.send(from, Message::PreVoteResp { next_epoch, granted, leader: self.leader });
    }

    pub(super) fn on_pre_vote_resp(&mut self, from: Replica, next_epoch: Epoch, granted: bool) {
        if self.role == Role::PreCandidate && next_epoch.0 == self.epoch.0 + 1 {
            self.record_vote(from, granted);
        }
    }

    fn record_vote(&mut self, from: Replica, granted: bool) {
        if !self.votes.iter().any(|(r, _)| *r == from) {
            self.votes.push((from, granted));
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let voted = |r: Replica, expected: bool| self.votes.iter().any(|(v, granted)| *v == r && *granted == expected);
        let won = self.membership().has_quorum(|r| voted(r, true));
        let lost = !self.membership().can_win(|r| voted(r, false));
        match self.role {
            Role::PreCandidate if won => self.campaign(None),
            Role::Candidate if won => self.become_leader(self.now),
            Role::PreCandidate | Role::Candidate if lost => {
                // This round is lost. Retry when the election timer, which is already running, expires.
                self.role = Role::PreCandidate;
                self.votes.clear();
            }
            _ => {}
        }
    }

    /// Starts an election: increments the epoch and votes for this replica.
    ///
    /// This replica's own vote is counted, and the vote requests are sent, only after the hard state is durable
    /// (cluster-and-raft 4.4, P1). `transfer` is set if the previous leader asked this replica to take over.
    pub(super) fn campaign(&mut self, transfer: Option<TransferToken>) {
        debug_assert!(self.config.mode == Mode::Elected, "a channel holds no elections");
        debug_assert!(matches!(self.role, Role::Follower | Role::PreCandidate), "this role cannot campaign");
        // Drop the outgoing messages of the old epoch that are still held back until a write completes.
        self.journal.discard_held(|_| true);
        self.epoch = Epoch(self.epoch.0 + 1);
        self.role = Role::Candidate;
        self.leader = None;
        self.voted_for = Some(self.config.me);
        self.votes.clear();
        self.follower_state.reset_for_new_epoch();
        self.reset_election_timer();
        self.emit_role();
        let hard_state = Op::HardState { epoch: self.epoch, voted_for: self.voted_for };
        self.self_vote_write = Some(self.persist([hard_state]));
        let request = Message::VoteReq { pos: self.log.end(), transfer };
        self.send_to_voters(&request);
    }

    /// Counts the candidate's own vote once its hard state write has completed.
    pub(super) fn maybe_record_self_vote(&mut self) {
        if self.self_vote_write.is_some_and(|token| self.journal.is_done(token)) {
            self.self_vote_write = None;
            if self.role == Role::Candidate {
                self.record_vote(self.config.me, true);
            }
        }
    }

    /// Handles a vote request. The caller has checked that the request is for the current epoch.
    pub(super) fn on_vote_req(&mut self, from: Replica, pos: Position) {
        if matches!(self.role, Role::Corrupt | Role::Failed) {
            return;
        }
        let can_vote = self.voted_for == Some(from) || (self.voted_for.is_none() && self.leader.is_none());
        let granted = self.role == Role::Follower && self.is_up_to_date(pos) && can_vote;
        if granted {
            if self.voted_for != Some(from) {
                self.voted_for = Some(from);
                self.persist([Op::HardState { epoch: self.epoch, voted_for: self.voted_for }]);
            }
            self.reset_election_timer();
        }
        self.send(from, Message::VoteResp { granted });
    }

    pub(super) fn on_vote_resp(&mut self, from: Replica, granted: bool) {
        if self.role == Role::Candidate {
            self.record_vote(from, granted);
        }
    }

    /// Handles the leader's resignation. If this replica is the first in `successors`, it campaigns without waiting for
    /// the election timeout.
    pub(super) fn on_end_epoch(&mut self, from: Replica, successors: &[Replica]) {
        if self.leader != Some(from) || self.role != Role::Follower {
            return;
        }
        self.leader = None;
        self.follower_state.last_contact = None;
        self.emit_role();
        self.reset_election_timer();
        if successors.first() == Some(&self.config.me) {
            self.election_at = self.now;
            if self.can_campaign() {
                self.pre_campaign();
            }
        }
    }

    /// Records that a message from `leader` arrived in the current epoch, and makes this replica its follower if
    /// necessary.
    ///
    /// Returns `false` if the message must be ignored because this replica is itself a leader or has the `Failed` role.
    pub(super) fn accept_leader(&mut self, leader: Replica) -> bool {
        match self.role {
            Role::Leader | Role::Recovering => {
                if leader != self.config.me {
                    self.alarm(super::group::Alarm::TwoLeaders);
                }
                return false;
            }
            Role::Candidate | Role::PreCandidate => {
                self.role = Role::Follower;
                self.votes.clear();
            }
            Role::Follower | Role::Corrupt => {}
            Role::Failed => return false,
        }
        if self.leader != Some(leader) {
            self.leader = Some(leader);
            self.emit_role();
        }
        self.follower_state.last_contact = Some(self.now);
        self.follower_state.campaign_order = None;
        if self.config.mode == Mode::Elected {
            self.reset_election_timer();
        } else {
            self.election_at = Instant::NEVER;
        }
        self.quiesced = false;
        true
    }
}
