//! The cluster-specific part of a simulation run's history: network partitions, periods without a slot leader, and
//! messages between nodes.

use crate::history::{ChannelIx, ConnIx, IntentIx};
use std::collections::BTreeMap;
use wukong_api::shard_msg::SendOutcome;

/// The time intervals during which a condition held, as sorted, disjoint `(start, end)` pairs in nanoseconds.
///
/// An interval that is still open ends at `u64::MAX`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intervals(Vec<(u64, u64)>);

impl Intervals {
    /// Records whether the condition holds from `now` on. Returns `true` if its state changed.
    pub fn set(&mut self, now: u64, active: bool) -> bool {
        match self.0.last_mut().filter(|(_, to)| *to == u64::MAX) {
            Some(last) if !active => last.1 = now,
            None if active => self.0.push((now, u64::MAX)),
            _ => return false,
        }
        true
    }

    /// Returns the intervals that end at or after `at`.
    pub fn since(&self, at: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0[self.0.partition_point(|(_, to)| *to < at)..].iter().copied()
    }

    /// Returns whether the condition held at any time in `from..=to`.
    #[must_use]
    pub fn overlaps(&self, from: u64, to: u64) -> bool {
        self.since(from).next().is_some_and(|(started, _)| started <= to)
    }

    /// Returns the earliest time by which the condition has been false for `within` nanoseconds without interruption,
    /// counting from `at`.
    #[must_use]
    pub fn deadline(&self, at: u64, within: u64) -> u64 {
        let mut since = at;
        for (from, to) in self.since(at) {
            if from > since.saturating_add(within) {
                break;
            }
            since = since.max(to);
        }
        since.saturating_add(within)
    }
}

impl FromIterator<(u64, u64)> for Intervals {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(spans: I) -> Self {
        let mut all: Vec<(u64, u64)> = spans.into_iter().collect();
        all.sort_unstable();
        let mut merged: Vec<(u64, u64)> = Vec::new();
        for (from, to) in all {
            match merged.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(to),
                _ => merged.push((from, to)),
            }
        }
        Self(merged)
    }
}

/// Identifies one attempt to forward a *send window*. A send window is a sequence of SENDs that an owner shard forwards
/// in order (semantics 4.4.7). The owner shard is the shard that holds the sender's connection or API call.
///
/// Holds the address of the owner shard, the window number and the attempt number.
pub type SendAttempt = (u64, u64, u32);

/// A SEND that one node forwarded to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForwardedSend {
    /// Time at which the SEND was forwarded, in nanoseconds.
    pub at: u64,
    /// The message ID that the owner shard assigned when it read the SEND.
    pub id: i64,
    /// The index in `History::intents` that the payload starts with, or `None` if the payload has no valid index.
    pub intent: Option<IntentIx>,
    /// The forwarding attempt that carried the SEND.
    pub attempt: SendAttempt,
    /// Position of the SEND within its attempt.
    pub position: u64,
    /// Index of the node that has the sender's connection or API call.
    pub owner: usize,
    /// Index of the node that forwarded the SEND.
    pub from: usize,
    /// Index of the node that the SEND was forwarded to.
    pub to: usize,
}

/// The cluster-specific records of a run. A standalone node has only `forwards` and `not_accepted`.
#[derive(Clone, Debug, Default)]
pub struct ClusterHistory {
    /// Intervals in which two running nodes had no link, or in which the cluster or a slot had no running majority.
    pub partitioned: Intervals,
    /// Intervals in which a process was starting or stopping, a node had not yet noticed the exit of a peer, or a slot
    /// did not have exactly one leader.
    pub unstable: Intervals,
    /// Per node, the intervals in which all its shards knew that the node was not linked to a majority.
    pub minority: Vec<Intervals>,
    /// Faults that paused or isolated exactly one node, as `(index in History::faults, node)`.
    pub stalled_nodes: Vec<(usize, u8)>,
    /// All SENDs forwarded between nodes, or between the shards of a standalone node, in time order.
    pub forwards: Vec<ForwardedSend>,
    /// The outcomes of forwarded SENDs that the channel authority (the shard that assigns the channel's seqs) did not
    /// accept, by attempt and position.
    pub not_accepted: BTreeMap<(SendAttempt, u64), SendOutcome>,
    /// Times at which a node learned that its link to a still running process was down, as `(time, node, peer node)`.
    pub link_drops: Vec<(u64, u8, u8)>,
    /// Per connection, the times at which another node sent a kick (a request to close the connection).
    pub kicks: BTreeMap<ConnIx, Vec<u64>>,
    /// Per channel, the number of log entries that a majority of the replicas had when the reads at the end of the run
    /// started.
    ///
    /// Recorded only if anti-entropy is disabled, and only for channels whose last entries may be unacknowledged.
    pub majority_log_len: BTreeMap<ChannelIx, usize>,
}
