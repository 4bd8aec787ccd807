//! Accessors that expose a replica's state to metrics, to tests and to the *application* (the slot or channel that owns
//! the replica). They do not affect the protocol.
//!
//! An *epoch* is Raft's term. An *epoch marker* replaces the no-op entry of a new Raft leader.

use super::config::Replica;
use super::group::{RaftGroup, Role};
use super::leader::Progress;
use super::log::Log;
use super::message::Entry;
use wukong_base::ids::{Epoch, Position};

impl RaftGroup {
    /// Returns the current epoch, which may not be durable yet.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns `true` while this replica is downloading or restoring a snapshot.
    #[must_use]
    pub const fn is_installing_snapshot(&self) -> bool {
        self.install.is_some()
    }

    /// Returns this replica's current role.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns `true` if this replica has the leader role. It may have been deposed without knowing it yet.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the leader of the current epoch, or `None` if it is unknown.
    #[must_use]
    pub const fn leader(&self) -> Option<Replica> {
        self.leader
    }

    /// Returns the commit index (high watermark).
    #[must_use]
    pub const fn hw(&self) -> u64 {
        self.hw
    }

    /// Returns the index up to which the committed entries are known to be *distributed*, that is, pushed to their
    /// recipients by the leader's application. The result is at most [`Self::hw`].
    #[must_use]
    pub const fn distributed(&self) -> u64 {
        self.distributed
    }

    /// Takes the entries that the last [`super::group::Op::Truncate`] removed, highest index first.
    ///
    /// Only entries that were in memory are included. The application should call this when it executes the truncation.
    pub fn take_truncated(&mut self) -> alloc::vec::Vec<Entry> {
        core::mem::take(&mut self.truncated)
    }

    /// Returns the total size in bytes of the uncommitted entries, or 0 if this replica is not the leader.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.leader_state.as_ref().map_or(0, |lead| lead.uncommitted_bytes)
    }

    /// Returns `true` if a proposal would be accepted now.
    #[must_use]
    pub fn can_propose(&self) -> bool {
        self.proposal_refusal().is_none()
    }

    /// Returns the size in bytes of the newest log entries, which this replica keeps in memory.
    #[must_use]
    pub const fn tail_bytes(&self) -> usize {
        self.tail.bytes()
    }

    /// Returns `true` if no write is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.journal.is_idle()
    }

    /// Returns `true` while this follower reads its log for a recovering leader.
    #[must_use]
    pub const fn is_serving_recovery(&self) -> bool {
        self.inherited.log_request.is_some()
    }

    /// Returns the index of the entry that was last in the log when this replica became leader, or `None` if this
    /// replica is not the leader.
    #[must_use]
    pub fn marker_index(&self) -> Option<u64> {
        self.leader_state.as_ref().map(|l| l.marker_index)
    }

    /// Returns the start and end positions of the log and its epoch markers. They include changes that are not durable
    /// yet.
    #[must_use]
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the end of the log prefix that is on disk and that no in-flight write will truncate.
    #[must_use]
    pub fn durable(&self) -> Position {
        self.journal.durable()
    }

    /// Returns the candidate that this replica voted for in the current epoch, if any.
    #[must_use]
    pub const fn voted_for(&self) -> Option<Replica> {
        self.voted_for
    }

    /// Returns the position up to which this follower's log is known to match the leader's log, or `None` if no match
    /// is confirmed in this epoch.
    #[must_use]
    pub const fn validated(&self) -> Option<Position> {
        self.follower_state.validated
    }

    /// Returns the highest last index that the leader has reported to this follower in this epoch, or 0 if none.
    #[must_use]
    pub const fn leader_last_index(&self) -> u64 {
        self.follower_state.leader_last_index
    }

    /// Returns `true` if this is the leader and its epoch marker (Raft's no-op entry) is committed. All earlier entries
    /// are then committed too.
    #[must_use]
    pub fn is_epoch_committed(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|l| l.epoch_committed)
    }

    /// Returns the log index of the active membership configuration.
    #[must_use]
    pub fn config_index(&self) -> u64 {
        self.config_history.index()
    }

    /// Returns the number of outgoing messages that are held back until the epoch and the vote are durable.
    #[must_use]
    pub fn held_message_count(&self) -> usize {
        self.journal.held_count()
    }

    /// Returns the position that `peer` has reported as durable, or `None` if this replica is not the leader or does
    /// not track `peer`.
    #[must_use]
    pub fn peer_durable(&self, peer: Replica) -> Option<Position> {
        self.leader_state.as_ref()?.progress(peer).map(|p| p.durable)
    }

    /// Returns the progress of each peer that this leader tracks. Empty if this replica is not the leader.
    #[must_use]
    pub fn peer_progress(&self) -> &[Progress] {
        self.leader_state.as_ref().map(|lead| lead.peers.as_slice()).unwrap_or_default()
    }

    /// Returns `true` if this is the leader and a quorum has been in contact within the last `election_timeout`.
    #[must_use]
    pub fn has_active_quorum(&self) -> bool {
        self.is_quorum_active()
    }

    /// Returns `true` if this is the leader and `peer` has acknowledged `Quiesce`, the message that stops the timers of
    /// an idle group.
    #[must_use]
    pub fn is_peer_quiesced(&self, peer: Replica) -> bool {
        self.leader_state.as_ref().and_then(|l| l.progress(peer)).is_some_and(|p| p.quiesce_acked)
    }

    /// Returns the number of proposals and reads that have no result yet.
    #[must_use]
    pub fn pending_requests(&self) -> usize {
        self.leader_state.as_ref().map_or(0, |l| l.proposals.len() + l.reads.len()) + self.forwarded_reads.len()
    }

    /// Returns `true` if this replica is quiesced, that is, it has stopped its timers and messages because the group is
    /// idle.
    #[must_use]
    pub fn is_quiesced(&self) -> bool {
        self.quiesced
    }

    /// Returns `true` if this replica is transferring its leadership to another replica. Proposals are rejected during
    /// that time.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|l| l.transfer.is_some())
    }
}
