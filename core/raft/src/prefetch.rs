//! Loads the state that a step uses into the CPU cache.
//!
//! A step of a busy channel mostly waits for memory, one pointer after the other. If the application first reads one
//! [`Depth`] of many replicas in a short loop, the CPU overlaps those waits. The reads have no other effect.

use super::group::RaftGroup;
use super::leader::LeaderState;
use core::hint::black_box;

/// The parts of a replica, ordered by the number of pointers that lead to them.
#[derive(Clone, Copy, Debug)]
pub enum Depth {
    /// The fields of the [`RaftGroup`].
    Group,
    /// The lists and the leader state that the group points to.
    Lists,
    /// The lists of the leader state.
    LeaderLists,
}

impl RaftGroup {
    /// Reads about one field per cache line at `depth`.
    #[inline]
    pub fn prefetch(&self, depth: Depth) {
        let lead = self.leader_state.as_deref();
        match depth {
            Depth::Group => {
                black_box((lead.is_some(), self.log.end(), self.journal.last_started(), self.journal.held_count()));
                black_box((self.tail.bytes(), self.inherited.is_suspended, self.out.len(), self.install.is_some()));
                black_box((self.leader.is_some(), self.follower_state.fetch_seq, self.incarnations.len()));
                black_box(self.follower_state.validated.is_some());
            }
            Depth::Lists => {
                black_box((self.journal.durable(), self.tail.first_index(), self.config_history.index()));
                black_box((self.incarnations.last().map(|known| known.1), self.log.markers().last().copied()));
                lead.into_iter().for_each(LeaderState::prefetch_fields);
            }
            Depth::LeaderLists => lead.into_iter().for_each(LeaderState::prefetch_lists),
        }
    }
}

impl LeaderState {
    fn prefetch_fields(&self) {
        black_box((self.peers.len(), self.hw_update_at, self.marker_at, self.proposals.len(), self.transfer.is_some()));
    }

    fn prefetch_lists(&self) {
        black_box(self.proposals.front().map(|proposal| proposal.last));
        for p in &self.peers {
            black_box((p.peer.node, p.pos.is_some(), p.in_flight.is_some(), p.durable.index, p.begin_epoch_at));
        }
    }
}
