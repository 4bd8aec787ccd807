//! Linearizable reads (cluster-and-raft 4.14).
//!
//! Before it serves a read, the leader must confirm that it is still the leader. It sends a heartbeat and waits for
//! a quorum to acknowledge it (Raft's `ReadIndex`).
//!
//! To *serve* a read here means to return a commit index. The requester applies the log up to that index and then reads
//! its own state. An *epoch* is Raft's term, and `hw` (high watermark) is the commit index.

use super::config::Replica;
use super::group::{Mode, Output, RaftGroup, Role};
use super::message::{Message, RefuseKind};
use alloc::vec::Vec;
use wukong_base::time::Instant;

/// A read that waits for a quorum to acknowledge a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRead {
    /// The requester's ID for the read, returned with the result.
    pub ctx: u64,
    /// The commit index when the read arrived.
    pub index: u64,
    /// Sequence number of the first heartbeat sent after the read arrived. A quorum must acknowledge it or a later one.
    pub heartbeat_seq: u64,
    /// The follower that forwarded the read, or `None` for a local read.
    pub from: Option<Replica>,
    /// When the read times out and is rejected.
    pub deadline: Instant,
}

/// The reads that a follower has forwarded to the leader, as pairs of request ID and deadline, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedReads(Vec<(u64, Instant)>);

impl ForwardedReads {
    /// Returns when the oldest read times out, or `Instant::NEVER` if there is none.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.0.first().map_or(Instant::NEVER, |(_, at)| *at)
    }

    /// Returns the number of reads that are waiting for the leader's response.
    #[must_use]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl RaftGroup {
    pub(super) fn on_read(&mut self, ctx: u64) {
        match (self.role, self.leader) {
            _ if self.config.mode == Mode::Inherited => self.refuse_local_read(ctx, RefuseKind::Version),
            (Role::Leader, _) => self.start_read(ctx, None),
            (Role::Follower, Some(leader)) if self.forwarded_reads.0.len() < self.config.bounds.pending_reads => {
                self.forwarded_reads.0.push((ctx, self.now + self.config.timing.election_timeout));
                self.send(leader, Message::ReadReq { ctx });
            }
            (Role::Follower, Some(_)) => self.refuse_local_read(ctx, RefuseKind::Busy),
            _ => self.refuse_local_read(ctx, RefuseKind::NotLeader),
        }
    }

    pub(super) fn refuse_local_read(&mut self, ctx: u64, kind: RefuseKind) {
        self.out.push_back(Output::ReadReady { ctx, index: Err(kind) });
    }

    pub(super) fn on_read_req(&mut self, from: Replica, ctx: u64) {
        if self.role == Role::Leader {
            self.start_read(ctx, Some(from));
        } else {
            self.send(from, Message::ReadResp { ctx, index: None });
        }
    }

    fn start_read(&mut self, ctx: u64, from: Option<Replica>) {
        let index = self.hw;
        let deadline = self.now + self.config.timing.election_timeout;
        let limit = self.config.bounds.pending_reads;
        let sole_voter = self.membership().has_quorum(|r| r == self.config.me);
        let lead = self.leader_state_mut();
        let heartbeat_seq = lead.heartbeat_seq + 1;
        let read = PendingRead { ctx, index, heartbeat_seq, from, deadline };
        if !lead.epoch_committed {
            // Until the epoch marker (Raft's no-op entry) commits, this leader's commit index may be lower than that of
            // an earlier leader. The read could then miss committed entries.
            return self.refuse_read(&read, RefuseKind::Busy);
        }
        if lead.reads.len() >= limit {
            return self.refuse_read(&read, RefuseKind::Busy);
        }
        if sole_voter {
            return self.serve_read(&read);
        }
        lead.heartbeat_pending = true;
        lead.reads.push_back(read);
    }

    fn serve_read(&mut self, read: &PendingRead) {
        match read.from {
            Some(from) => self.send(from, Message::ReadResp { ctx: read.ctx, index: Some(read.index) }),
            None => self.out.push_back(Output::ReadReady { ctx: read.ctx, index: Ok(read.index) }),
        }
    }

    pub(super) fn refuse_read(&mut self, read: &PendingRead, kind: RefuseKind) {
        match read.from {
            Some(from) => self.send(from, Message::ReadResp { ctx: read.ctx, index: None }),
            None => self.refuse_local_read(read.ctx, kind),
        }
    }

    pub(super) fn on_read_resp(&mut self, ctx: u64, index: Option<u64>) {
        if let Some(i) = self.forwarded_reads.0.iter().position(|(c, _)| *c == ctx) {
            self.forwarded_reads.0.remove(i);
            self.out.push_back(Output::ReadReady { ctx, index: index.ok_or(RefuseKind::NotLeader) });
        }
    }

    pub(super) fn tick_reads(&mut self) {
        while self.forwarded_reads.deadline() <= self.now {
            let (ctx, _) = self.forwarded_reads.0.remove(0);
            self.refuse_local_read(ctx, RefuseKind::Busy);
        }
        let now = self.now;
        let Some(lead) = self.leader_state.as_mut() else { return };
        let expired: Vec<PendingRead> = lead.reads.iter().filter(|r| now >= r.deadline).copied().collect();
        lead.reads.retain(|r| now < r.deadline);
        for read in expired {
            self.refuse_read(&read, RefuseKind::Busy);
        }
    }

    /// Rejects all forwarded reads. Called when this replica adopts a higher epoch, becomes leader, steps down or
    /// fails.
    pub(super) fn abandon_forwarded_reads(&mut self) {
        for (ctx, _) in core::mem::take(&mut self.forwarded_reads.0) {
            self.refuse_local_read(ctx, RefuseKind::NotLeader);
        }
    }

    /// Serves the reads whose heartbeat a quorum has acknowledged, and advances [`Self::confirmed_at`].
    pub(super) fn advance_reads(&mut self) {
        let me = self.config.me;
        let Some(lead) = self.leader_state.as_ref().filter(|l| !l.reads.is_empty() || !l.unacked_heartbeats.is_empty())
        else {
            return;
        };
        let latest_seq = lead.heartbeat_seq;
        let acked_seq_of = |r| if r == me { Some(latest_seq) } else { lead.progress(r).map(|p| p.heartbeat_seq) };
        let Some(acked_seq) = self.membership().quorum_value(acked_seq_of) else { return };
        let lead = self.leader_state_mut();
        while let Some((_, sent_at)) = lead.unacked_heartbeats.pop_front_if(|(seq, _)| *seq <= acked_seq) {
            lead.confirmed_at = sent_at;
        }
        while let Some(read) = self.leader_state_mut().reads.front().copied().filter(|r| r.heartbeat_seq <= acked_seq) {
            self.leader_state_mut().reads.pop_front();
            self.serve_read(&read);
        }
    }

    /// Returns the latest time at which this replica is known to have been the leader.
    ///
    /// A quorum still accepted this leader after the returned time, so no successor can have been elected before it.
    /// Returns `None` if this replica is not the leader or its epoch marker (Raft's no-op entry) is not committed.
    #[must_use]
    pub fn confirmed_at(&self) -> Option<Instant> {
        self.leader_state.as_ref().filter(|lead| lead.epoch_committed).map(|lead| lead.confirmed_at)
    }
}
