//! Finds the followers that fall behind in an active channel, and reports them to bulk sync.
//!
//! The leader does this because a follower cannot: it may be unable to load the channel, or may receive nothing. The
//! check runs when the channel's timer fires, so it adds no work to a message.

use crate::channel::{Channel, Channels, limits};
use crate::ids::ChannelKey;
use crate::raft::config::Replica;
use crate::raft::group::RaftGroup;
use crate::time::Instant;

/// The next check of a leader's followers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LagCheck {
    /// The earliest time of the check.
    at: Instant,
    /// The high watermark at the previous check, which each follower must have reached.
    seq: u64,
    /// The version of the configuration at the previous check.
    config_version: u64,
}

impl Channel {
    /// Returns the followers that have not reported `seq` as durable. Returns none unless this replica is the leader.
    pub(in crate::channel) fn followers_below(&self, seq: u64) -> impl Iterator<Item = Replica> + '_ {
        let followers = self.replica.group().into_iter().flat_map(RaftGroup::peer_progress);
        followers.filter(move |follower| follower.durable.index < seq).map(|follower| follower.peer)
    }
}

impl Channels {
    /// Makes the leader of channel `key` forget the acknowledgments of `member`, whose log is about to be deleted.
    pub(crate) fn forget_acks(&mut self, key: &ChannelKey, member: Replica) {
        let Some(index) = self.by_key.get(key) else { return };
        if let Some(group) = &mut self.slab[*index as usize].replica.group {
            group.forget_acks(member);
        }
    }

    /// Reports the followers of the channel at `index` that miss entries that were committed at least
    /// `limits::FOLLOWER_LAG_TIMEOUT` ago.
    pub(in crate::channel) fn check_follower_lag(&mut self, now: Instant, index: u32) {
        let channel = &mut self.slab[index as usize];
        let active = channel.replica.group().filter(|group| group.is_leader() && !group.is_quiesced());
        let Some(group) = active.filter(|_| channel.replica.lag_check.at <= now) else { return };
        let config_version = group.membership().version;
        let next = LagCheck { at: now + limits::FOLLOWER_LAG_TIMEOUT, seq: group.hw(), config_version };
        let previous = core::mem::replace(&mut channel.replica.lag_check, next);
        // A new configuration discards the progress of the followers, and they need time to report it again.
        if previous.config_version == config_version {
            self.copies.report_lagging(channel, channel.followers_below(previous.seq));
        }
    }
}
