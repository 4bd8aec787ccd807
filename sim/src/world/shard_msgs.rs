//! Checks the delivery of shard messages between nodes. The sending shard and the receiving shard each report a
//! [`ShardMsgTrace`], and this module compares the two. It checks two invariants:
//!
//! - `SHARD-MSG`: a message arrives at most once, in order within its link class, unchanged, and only on the link (the
//!   connection between two nodes) on which it was sent.
//! - `ADDRESS`: a message reaches only the process that it is addressed to, so a response reaches only its requester.

use std::collections::{BTreeMap, VecDeque};
use wukong_core::ids::{LinkClass, NodeId, ShardAddr, ShardId};
use wukong_core::observation::ShardMsgTrace;

/// Shard messages that were sent and have not arrived, keyed by sending shard, receiving node, receiving shard, link ID
/// and link class.
#[derive(Debug, Default)]
pub struct InFlightMsgs(BTreeMap<(ShardAddr, NodeId, ShardId, u64, LinkClass), VecDeque<ShardMsgTrace>>);

impl InFlightMsgs {
    fn queue(&mut self, msg: &ShardMsgTrace) -> &mut VecDeque<ShardMsgTrace> {
        self.0.entry((msg.from, msg.to.node(), msg.to.id(), msg.link, msg.class)).or_default()
    }

    pub fn on_sent(&mut self, msg: &ShardMsgTrace) {
        self.queue(msg).push_back(*msg);
    }

    /// Records the arrival of `msg`. If the arrival violates an invariant, returns the invariant's name and a
    /// description.
    pub fn on_arrived(&mut self, msg: &ShardMsgTrace) -> Option<(&'static str, String)> {
        let queue = self.queue(msg);
        let mut intended_to = None;
        // Skip earlier messages that were addressed to another incarnation of the receiving node, because the node is
        // expected to drop them. If one of them has the checksum of `msg`, remember its address: it may have been
        // delivered to the wrong process.
        while let Some(other) = queue.front().filter(|sent| sent.to != msg.to) {
            intended_to = intended_to.or((other.checksum == msg.checksum).then_some(other.to));
            queue.pop_front();
        }
        match (queue.pop_front(), intended_to) {
            (Some(next), _) if next == *msg => None,
            (_, Some(intended_to)) => {
                Some(("ADDRESS", format!("{msg:?} arrived, but it was addressed to {intended_to:?}")))
            }
            (next, None) => Some(("SHARD-MSG", format!("{msg:?} arrived, but the next message sent was {next:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_core::ids::Incarnation;

    /// Returns the first violated invariant. Each message is a tuple of the receiving node's incarnation, the link ID
    /// and a checksum.
    fn violated_rule(sent: &[(u64, u64, u32)], arrived: &[(u64, u64, u32)]) -> Option<&'static str> {
        let address = |node, incarnation| ShardAddr::new(NodeId(node), Incarnation(incarnation), ShardId(0));
        let trace = |&(incarnation, link, checksum): &_| ShardMsgTrace {
            from: address(1, 1),
            to: address(2, incarnation),
            link,
            class: LinkClass::ShardMsg,
            checksum,
        };
        let mut in_flight = InFlightMsgs::default();
        sent.iter().for_each(|msg| in_flight.on_sent(&trace(msg)));
        arrived.iter().find_map(|msg| in_flight.on_arrived(&trace(msg))).map(|(rule, _)| rule)
    }

    #[test]
    fn only_prefix_of_sent_msgs_may_arrive_per_process_and_link() {
        let (a, b, stale) = ((2, 1, 10), (2, 1, 11), (1, 1, 12));
        assert_eq!(violated_rule(&[a, stale, b, a], &[a, b]), None);
        for arrived in [&[b][..], &[a, a], &[a, b, b], &[(2, 2, 10)]] {
            assert_eq!(violated_rule(&[a, b], arrived), Some("SHARD-MSG"));
        }
        assert_eq!(violated_rule(&[stale, a], &[(2, 1, 12)]), Some("ADDRESS"));
    }
}
