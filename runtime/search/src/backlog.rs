//! Tracks how far an index is behind the channel logs.

use crate::limits;
use serde::{Deserialize, Serialize};
use wukong_api::ids::NodeId;

/// The messages that have not been delivered to an index yet. [`crate::Status`] reports these values to operators.
#[derive(Default, Serialize, Deserialize)]
pub struct Backlog {
    /// The number of pending messages that the shards track in memory.
    pub(super) waiting: u64,
    /// `true` if there may be pending messages that `waiting` does not include.
    pub(super) more: bool,
    /// The error that blocks delivery, or empty if there is none.
    pub(super) error: String,
    /// `true` if a node runs without search, so that the messages of its slots get no hook tasks.
    pub(super) has_node_without_search: bool,
}

impl Backlog {
    /// Returns the backlog that `node` reports to other nodes while it runs without search.
    #[must_use]
    pub fn of_node_without_search(node: NodeId) -> Self {
        let error = format!("search is disabled on node {node}; set search.on on all nodes to complete the index");
        Self { waiting: 0, more: true, error, has_node_without_search: true }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.waiting += other.waiting;
        self.more |= other.more;
        self.has_node_without_search |= other.has_node_without_search;
        if self.error.is_empty() {
            self.error = other.error;
        }
    }

    /// Returns `true` if the backlog is empty, or has been small in `CAUGHT_UP_POLLS` consecutive polls. A backlog is
    /// small if it is completely counted, is smaller than one batch and is not blocked by an error.
    /// `small_backlog_polls` counts these polls, and this function updates it.
    pub(super) fn has_caught_up(&self, small_backlog_polls: &mut u32) -> bool {
        let is_small =
            !self.more && self.waiting < u64::from(limits::BATCH_SIZE) && (self.waiting == 0 || self.error.is_empty());
        *small_backlog_polls = if is_small { *small_backlog_polls + 1 } else { 0 };
        is_small && (self.waiting == 0 || *small_backlog_polls >= limits::CAUGHT_UP_POLLS)
    }
}
