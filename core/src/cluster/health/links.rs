//! Detects links that open again and again, but do not stay open for long enough to do their work.
//!
//! Such a link is never silent for long, so the reports alone do not reveal it. It may lose only large packets, or only
//! one direction of one stream. The link layer measures the progress of each stream, and ends a link on which sent data
//! is not acknowledged. Both ends see each such *interruption*, so they reach the same result without a message.

use super::limits;
use crate::ids::{Incarnation, LinkEnd, NodeId, PeerProcess, StoreId};
use crate::map::BTreeMap;

/// The recent interruptions of the link to one process.
#[derive(Clone, Copy, Debug)]
struct LinkHistory {
    process: (StoreId, Incarnation),
    /// How the link ended, or `None` while it is open.
    end: Option<LinkEnd>,
    /// Ticks since the link opened or ended.
    ticks: u32,
    /// The sum of the penalties of the interruptions.
    penalty: u32,
    /// Whether `penalty` has grown since the last tick. A shard that was paused handles many link events at once.
    is_penalized: bool,
}

impl LinkHistory {
    const fn is_unreliable(&self) -> bool {
        self.penalty >= limits::UNRELIABLE_PENALTY
    }
}

/// The history of the link to each node that has been linked to this shard.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkHistories {
    links: BTreeMap<NodeId, LinkHistory>,
}

impl LinkHistories {
    /// Records that a link has opened. Only now does an interruption count, because the process has evidently survived.
    pub fn on_up(&mut self, peer: PeerProcess) {
        let process = (peer.store, peer.incarnation);
        let mut link = LinkHistory { process, end: None, ticks: 0, penalty: 0, is_penalized: false };
        let is_recent = |old: &&LinkHistory| old.process == process && old.ticks < limits::LINK_HISTORY_TICKS;
        if let Some(old) = self.links.get(&peer.node).filter(is_recent) {
            let has_stalled = old.end == Some(LinkEnd::Reset) || old.ticks >= limits::REPORT_EXPIRY_TICKS;
            let penalty = if has_stalled { limits::STALL_PENALTY } else { limits::BRIEF_LOSS_PENALTY };
            link.penalty = old.penalty.saturating_add(if old.is_penalized { 0 } else { penalty });
            link.is_penalized = true;
        }
        self.links.insert(peer.node, link);
    }

    /// Records that the link to `node` has ended.
    pub fn on_down(&mut self, node: NodeId, end: LinkEnd) {
        if let Some(link) = self.links.get_mut(&node) {
            link.end = Some(end);
            link.ticks = 0;
        }
    }

    /// Forgets the interruptions of the links that have stayed open or closed for long enough, and of the links to the
    /// nodes that `is_excused` accepts.
    pub fn on_tick(&mut self, is_excused: impl Fn(NodeId) -> bool) {
        for (node, link) in &mut self.links {
            link.ticks = link.ticks.saturating_add(1);
            link.is_penalized = false;
            if link.ticks >= limits::LINK_HISTORY_TICKS || is_excused(*node) {
                link.penalty = 0;
            }
        }
    }

    /// Marks each link as unreliable that has stalled, has opened again, and again makes no progress. Waiting for its
    /// next reset would only prolong the stall of the clients.
    pub fn check_progress(&mut self, has_progress: impl Fn(NodeId) -> bool) {
        for (node, link) in &mut self.links {
            let is_due = link.end.is_none() && link.ticks >= limits::REPORT_EXPIRY_TICKS;
            if is_due && link.penalty >= limits::STALL_PENALTY && !has_progress(*node) {
                link.penalty = link.penalty.max(limits::UNRELIABLE_PENALTY);
            }
        }
    }

    /// Returns whether any link is unreliable.
    pub fn has_unreliable_link(&self) -> bool {
        self.links.values().any(LinkHistory::is_unreliable)
    }

    /// Returns whether the link to `node` has had an interruption that is not forgotten yet.
    pub fn was_interrupted(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(|link| link.penalty > 0)
    }

    /// Returns whether the link to `node` has been interrupted so often that it does not count as working.
    pub fn is_unreliable(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(LinkHistory::is_unreliable)
    }

    /// Returns whether the link to `node` may turn out to be unreliable: it has had an interruption, and another link
    /// is unreliable already. The links of a faulty node need not reach the limit at the same time.
    pub fn is_suspected(&self, node: NodeId) -> bool {
        self.was_interrupted(node) && self.has_unreliable_link()
    }

    /// Returns whether the link to `node` is unreliable, and has been open for exactly [`limits::PROBE_TICKS`].
    pub fn is_probe_due(&self, node: NodeId) -> bool {
        let link = self.links.get(&node);
        link.is_some_and(|link| link.is_unreliable() && link.end.is_none() && link.ticks == limits::PROBE_TICKS)
    }
}
