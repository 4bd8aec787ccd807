//! Mail between nodes, as its senders and receivers note it. `MAIL`: within a link it arrives once, in order and unchanged, and in no
//! other link. `ADDRESS`: it reaches no other process than the one that it is for, so an answer reaches only the one that asked.

use std::collections::{BTreeMap, VecDeque};
use wukong_core::ids::{NodeId, ShardAddr, ShardId};
use wukong_core::note::MailTrace;

/// What was sent and has not arrived: by sender, node and shard of the receiver, and link.
#[derive(Debug, Default)]
pub struct InTransit(BTreeMap<(ShardAddr, NodeId, ShardId, u64), VecDeque<MailTrace>>);

impl InTransit {
    fn queue(&mut self, mail: &MailTrace) -> &mut VecDeque<MailTrace> {
        self.0.entry((mail.from, mail.to.node(), mail.to.id(), mail.link)).or_default()
    }

    pub fn sent(&mut self, mail: &MailTrace) {
        self.queue(mail).push_back(*mail);
    }

    /// The rule that its arrival breaks, and how.
    pub fn arrived(&mut self, mail: &MailTrace) -> Option<(&'static str, String)> {
        let (queue, mut meant) = (self.queue(mail), None);
        // Mail for a process that is over has to be dropped.
        while let Some(other) = queue.front().filter(|sent| sent.to != mail.to) {
            meant = meant.or((other.checksum == mail.checksum).then_some(other.to));
            queue.pop_front();
        }
        match (queue.pop_front(), meant) {
            (Some(next), _) if next == *mail => None,
            (_, Some(meant)) => Some(("ADDRESS", format!("{mail:?} arrived, and it was for {meant:?}"))),
            (next, None) => Some(("MAIL", format!("{mail:?} arrived, and the next that was sent is {next:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_core::ids::Incarnation;

    /// Each mail is the receiver's process, the link, and a checksum.
    fn broken(sent: &[(u64, u64, u32)], arrived: &[(u64, u64, u32)]) -> Option<&'static str> {
        let at = |node, life| ShardAddr::new(NodeId(node), Incarnation(life), ShardId(0));
        let trace = |&(life, link, checksum): &_| MailTrace { from: at(1, 1), to: at(2, life), link, checksum };
        let mut all = InTransit::default();
        sent.iter().for_each(|mail| all.sent(&trace(mail)));
        arrived.iter().find_map(|mail| all.arrived(&trace(mail))).map(|(rule, _)| rule)
    }

    #[test]
    fn only_a_prefix_of_what_was_sent_to_a_process_on_a_link_may_arrive() {
        let (a, b, late) = ((2, 1, 10), (2, 1, 11), (1, 1, 12));
        assert_eq!(broken(&[a, late, b, a], &[a, b]), None);
        for arrived in [&[b][..], &[a, a], &[a, b, b], &[(2, 2, 10)]] {
            assert_eq!(broken(&[a, b], arrived), Some("MAIL"));
        }
        assert_eq!(broken(&[late, a], &[(2, 1, 12)]), Some("ADDRESS"));
    }
}
