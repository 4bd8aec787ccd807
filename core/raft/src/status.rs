//! What checks, metrics and owners may see of a replica; nothing elsewhere is decided by it.

use super::config::Replica;
use super::group::{RaftGroup, Role};
use super::log::Log;
use super::message::Entry;
use wukong_base::ids::{Epoch, Position};

impl RaftGroup {
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    #[must_use]
    pub const fn leader(&self) -> Option<Replica> {
        self.leader
    }

    #[must_use]
    pub const fn hw(&self) -> u64 {
        self.hw
    }

    /// What the owner, or the leader's, handed on of what is committed; at most `hw`.
    #[must_use]
    pub const fn distributed(&self) -> u64 {
        self.distributed
    }

    /// Entries that the last [`super::group::Op::Truncate`] removed, as far as they were in memory, last first. To be asked
    /// when that operation is written.
    pub fn take_truncated(&mut self) -> alloc::vec::Vec<Entry> {
        core::mem::take(&mut self.truncated)
    }

    /// Bytes of entries that are not committed, as far as this leader counts them.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.leader_state.as_ref().map_or(0, |lead| lead.uncommitted_bytes)
    }

    /// Whether a proposal would be taken now.
    #[must_use]
    pub fn can_propose(&self) -> bool {
        self.proposal_refusal().is_none()
    }

    /// No write is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.journal.is_idle()
    }

    /// It led, and gives way: until the slot has decided it must not forget that.
    #[must_use]
    pub const fn is_handing_over(&self) -> bool {
        self.assigned.handover.is_some()
    }

    /// The mark of the epoch it leads begins after this index.
    #[must_use]
    pub fn marker_index(&self) -> Option<u64> {
        self.leader_state.as_ref().map(|l| l.marker_index)
    }

    #[must_use]
    pub const fn log(&self) -> &Log {
        &self.log
    }

    #[must_use]
    pub fn durable(&self) -> Position {
        self.journal.durable()
    }

    #[must_use]
    pub const fn voted_for(&self) -> Option<Replica> {
        self.voted_for
    }

    /// The position up to which its log is known to be the leader's.
    #[must_use]
    pub const fn validated(&self) -> Option<Position> {
        self.follower_state.validated
    }

    #[must_use]
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.tail.get(index)
    }

    /// The leader's mark, hence everything before it, is committed.
    #[must_use]
    pub fn is_epoch_committed(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|l| l.epoch_committed)
    }

    /// Index of the entry of the config in force.
    #[must_use]
    pub fn config_index(&self) -> u64 {
        self.config_history.index()
    }

    #[must_use]
    pub fn held_message_count(&self) -> usize {
        self.journal.held_count()
    }

    /// What a leader knows a peer to have durably.
    #[must_use]
    pub fn peer_durable(&self, peer: Replica) -> Option<Position> {
        self.leader_state.as_ref()?.progress(peer).map(|p| p.durable)
    }

    /// Whether this leader has heard from a quorum within the last `election_timeout`.
    #[must_use]
    pub fn has_active_quorum(&self) -> bool {
        self.is_quorum_active()
    }

    /// Whether a peer said that it knows the group to be settled.
    #[must_use]
    pub fn is_peer_quiesced(&self, peer: Replica) -> bool {
        self.leader_state.as_ref().and_then(|l| l.progress(peer)).is_some_and(|p| p.quiesce_acked)
    }

    /// Bytes of entries in memory.
    #[must_use]
    pub const fn tail_bytes(&self) -> usize {
        self.tail.bytes()
    }

    /// Proposals and reads without an outcome.
    #[must_use]
    pub fn pending_requests(&self) -> usize {
        self.leader_state.as_ref().map_or(0, |l| l.proposals.len() + l.reads.len()) + self.forwarded_reads.len()
    }

    /// Nothing is outstanding, and the leader said so.
    #[must_use]
    pub fn is_quiesced(&self) -> bool {
        self.assigned.quiesced
    }

    /// Proposals are stopped, for a transfer or handover.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.assigned.handover.is_some() || self.leader_state.as_ref().is_some_and(|l| l.transfer.is_some())
    }
}
