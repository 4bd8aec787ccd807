//! The channels of a pass that their Raft groups replicate to the member.
//!
//! A *delegated* channel is done when the leader and the member have on disk all that was committed when the delegation
//! began. The pass therefore ends even if the channel never becomes idle.

use super::{SyncEnv, limits};
use crate::channel::RaftProgress;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::time::Instant;
use alloc::vec::Vec;

/// The state of a delegated channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DelegationState {
    Waiting,
    Done,
    /// The group has quiesced, stopped or been evicted, and the member's progress is unknown.
    Ended,
}

/// The delegated channels of one pass.
#[derive(Clone, Debug)]
pub(super) struct Delegations {
    member: Replica,
    /// The time at which the link to the member opened. Earlier Raft progress of the member is ignored.
    linked_at: Instant,
    /// The channels, each with the seq that the member must reach. `None` until the channel has a leader.
    channels: BTreeMap<ChannelKey, Option<u64>>,
    /// The time at which all delegations end, unless one of them is done before.
    deadline: Instant,
}

impl Delegations {
    pub const fn new(member: Replica, linked_at: Instant) -> Self {
        Self { member, linked_at, channels: BTreeMap::new(), deadline: Instant::NEVER }
    }

    pub fn len(&self) -> usize {
        self.channels.len()
    }

    pub fn contains(&self, channel: &ChannelKey) -> bool {
        self.channels.contains_key(channel)
    }

    pub fn channels(&self) -> impl Iterator<Item = &ChannelKey> {
        self.channels.keys()
    }

    /// Returns whether no delegation was done within `limits::SYNC_PROGRESS_TIMEOUT`.
    pub fn has_timed_out(&self, now: Instant) -> bool {
        !self.channels.is_empty() && self.deadline <= now
    }

    /// Returns how far the Raft group of `channel` has replicated to the member.
    pub fn progress(&self, env: &SyncEnv, channel: &ChannelKey) -> RaftProgress {
        env.channels.raft_progress(channel, self.member, self.linked_at)
    }

    /// Delegates `channel` unless it is already done. Returns `false` if the channel has no running group.
    pub fn start(&mut self, env: &SyncEnv, channel: &ChannelKey) -> bool {
        let mut seq_min = None;
        let state = self.state(env, channel, &mut seq_min);
        if state == DelegationState::Waiting {
            if self.channels.is_empty() {
                self.deadline = env.ctx.now.mono + limits::SYNC_PROGRESS_TIMEOUT;
            }
            self.channels.insert(channel.clone(), seq_min);
        }
        state != DelegationState::Ended
    }

    /// Removes the channels that no longer wait. Returns the channels whose delegation has ended before it was done.
    pub fn check(&mut self, env: &SyncEnv) -> Vec<ChannelKey> {
        let now = env.ctx.now.mono;
        let mut ended = Vec::new();
        let has_timed_out = self.has_timed_out(now);
        let mut channels = core::mem::take(&mut self.channels);
        channels.retain(|channel, seq_min| {
            match self.state(env, channel, seq_min) {
                DelegationState::Waiting if !has_timed_out => return true,
                DelegationState::Done => self.deadline = now + limits::SYNC_PROGRESS_TIMEOUT,
                DelegationState::Waiting | DelegationState::Ended => ended.push(channel.clone()),
            }
            false
        });
        self.channels = channels;
        ended
    }

    /// Removes the channels that wait only for the member, because the leader has all committed entries on disk.
    /// Returns whether there were any.
    pub fn remove_collected(&mut self, env: &SyncEnv) -> bool {
        let count = self.channels.len();
        self.channels.retain(|channel, seq_min| {
            match env.channels.raft_progress(channel, self.member, self.linked_at) {
                RaftProgress::Leading { committed_max, own_durable, .. } => {
                    own_durable < *seq_min.get_or_insert(committed_max)
                }
                RaftProgress::Starting | RaftProgress::Absent => true,
            }
        });
        self.channels.len() < count
    }

    fn state(&self, env: &SyncEnv, channel: &ChannelKey, seq_min: &mut Option<u64>) -> DelegationState {
        match self.progress(env, channel) {
            RaftProgress::Leading { committed_max, durable, .. }
                if durable >= Some(*seq_min.get_or_insert(committed_max)) =>
            {
                DelegationState::Done
            }
            RaftProgress::Leading { is_quiesced: false, .. } | RaftProgress::Starting => DelegationState::Waiting,
            RaftProgress::Leading { .. } | RaftProgress::Absent => DelegationState::Ended,
        }
    }
}
