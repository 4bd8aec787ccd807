//! The report of the data that a backup of stopped nodes may lack.

use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, NodeId, SlotId};
use wukong_api::store::retention::Deletions;

/// The slots that share a problem, keyed by the description of the problem.
#[derive(Default)]
pub struct SlotProblems(BTreeMap<String, Vec<u16>>);

impl SlotProblems {
    /// Records a problem. Slots must be added in ascending order.
    pub fn add(&mut self, slot: SlotId, problem: String) {
        self.0.entry(problem).or_default().push(slot.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns one line for each problem, such as `Slots 0-3, 7: no usable replica.`
    pub fn to_text(&self) -> String {
        let range = |run: &[u16]| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        };
        let lines = self.0.iter().map(|(problem, slots)| {
            let ranges = Vec::from_iter(slots.chunk_by(|a, b| a + 1 == *b).map(range));
            format!("Slots {}: {problem}.", ranges.join(", "))
        });
        Vec::from_iter(lines).join("\n")
    }
}

/// The data that a backup of stopped nodes may lack.
#[derive(Default)]
pub struct RecoveryReport {
    /// The slots that may have lost data.
    pub(super) slots: SlotProblems,
    /// For each channel that is known to have lost messages, its last seq in the backup and the highest seq that a row
    /// names.
    pub(super) channels: BTreeMap<ChannelKey, (u64, u64)>,
    /// The messages that have no intact copy. The backup lists them as deleted.
    pub(super) corrupt_messages: Vec<Deletions>,
    /// The node of each log whose channel is unknown, and the new group that has its messages.
    pub(super) unknown_logs: Vec<(NodeId, ChannelKey)>,
}

impl RecoveryReport {
    /// Returns the report as text for the operator. The list of channels can be long, so the summary comes last.
    pub fn to_text(&self) -> String {
        if self.slots.is_empty() {
            return "The directories include a majority of every slot, so no acknowledged data is missing.".to_owned();
        }
        let mut lines = Vec::from_iter(self.channels.iter().map(|(channel, (last_seq, reached))| {
            let id = channel.id.escape_debug();
            let kind = channel.kind;
            format!("Channel {id} (type {kind}): lost seqs {}-{reached}, and possibly later ones.", last_seq + 1)
        }));
        for Deletions { channel, seqs, .. } in &self.corrupt_messages {
            let runs =
                Vec::from_iter(seqs.runs().iter().map(|run| format!("{}-{}", run.start, run.end - 1))).join(", ");
            lines.push(format!(
                "Channel {} (type {}): lost seqs {runs} to corruption.",
                channel.id.escape_debug(),
                channel.kind
            ));
        }
        lines.extend(self.unknown_logs.iter().map(|(node, ChannelKey { id, kind })| {
            format!(
                "Channel {id} (type {kind}) has a log of node {node} whose channel is unknown. It may include deleted \
                 and recalled messages, so keep its id secret. Review it after the restore, and then erase it."
            )
        }));
        lines.push(self.slots.to_text());
        lines.push(
            "In these slots, the backup may lack acknowledged messages and changes of tokens, members, bans and \
             deletions. The slot of a user or channel is the CRC-32 of its id modulo 64."
                .to_owned(),
        );
        if let Some(gap) = self.channels.values().map(|(last_seq, reached)| reached - last_seq).max() {
            lines.push(format!(
                "{} channel(s) are known to have lost messages, one of them at least {gap}. If a channel may have lost \
                 more than 25000, restore with a --seq-skip above its loss.",
                self.channels.len()
            ));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_with_the_same_problem_share_a_line() {
        let mut problems = SlotProblems::default();
        for (slot, problem) in [(0, "a"), (1, "a"), (2, "a"), (3, "b"), (7, "a")] {
            problems.add(SlotId(slot), problem.to_owned());
        }
        assert_eq!(problems.to_text(), "Slots 0-2, 7: a.\nSlots 3: b.");
    }
}
