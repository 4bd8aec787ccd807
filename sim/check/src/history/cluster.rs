//! The part of a history that only a cluster has: when its nodes were linked, and its slots led.

use crate::history::{ChannelIx, ConnIx, IntentIx};
use std::collections::BTreeMap;
use wukong_api::shard_msg::SendOutcome;

/// Spans of true time, in order and apart. One that is not over ends at `u64::MAX`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intervals(Vec<(u64, u64)>);

impl Intervals {
    /// Says whether the state holds from now on; true if that is news.
    pub fn set(&mut self, now: u64, active: bool) -> bool {
        match self.0.last_mut().filter(|(_, to)| *to == u64::MAX) {
            Some(last) if !active => last.1 = now,
            None if active => self.0.push((now, u64::MAX)),
            _ => return false,
        }
        true
    }

    /// Those that are not over before `at`.
    pub fn since(&self, at: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0[self.0.partition_point(|(_, to)| *to < at)..].iter().copied()
    }

    /// Whether the state held at some moment of the span.
    #[must_use]
    pub fn overlaps(&self, from: u64, to: u64) -> bool {
        self.since(from).next().is_some_and(|(started, _)| started <= to)
    }

    /// The first moment after `at` at which the state has not held for `within`.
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

/// A round of SENDs (semantics 4.4.7): the address of their owner, its number for their series, and that of the round.
pub type SendAttempt = (u64, u64, u32);

/// A SEND went from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForwardedSend {
    pub at: u64,
    /// The id that it was given when it was read.
    pub id: i64,
    pub intent: Option<IntentIx>,
    pub attempt: SendAttempt,
    pub position: u64,
    /// The node of its connection or call.
    pub owner: usize,
    pub from: usize,
    pub to: usize,
}

/// See the module. Empty for a node alone.
#[derive(Clone, Debug, Default)]
pub struct ClusterHistory {
    /// Two nodes that run were not linked, or no majority of the nodes, or of the replicas of a slot, was there.
    pub partitioned: Intervals,
    /// A process started or stopped, somebody had not heard of its end yet, or a slot had not exactly one leader.
    pub unstable: Intervals,
    /// By node: every shard of it had been told that it is linked with no majority.
    pub minority: Vec<Intervals>,
    /// One node stood still or was isolated: the place of that among the faults, and the node.
    pub stalled_nodes: Vec<(usize, u8)>,
    pub forwards: Vec<ForwardedSend>,
    /// What authorities answered to the forwards that they did not take, by round and place.
    pub not_accepted: BTreeMap<(SendAttempt, u64), SendOutcome>,
    /// When a node heard that its link with a process that lives on had ended: the node, and that of the process.
    pub link_drops: Vec<(u64, u8, u8)>,
    /// When connections were kicked from another node.
    pub kicks: BTreeMap<ConnIx, Vec<u64>>,
    /// Without anti-entropy: of logs whose end was not acknowledged, how many entries a majority had when the final reads began.
    pub majority_log_len: BTreeMap<ChannelIx, usize>,
}
