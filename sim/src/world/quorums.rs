//! Checks the invariant `QUORUM` on the disks: whichever majority of a slot's replicas a new leader asks, the most
//! up-to-date log among them has every committed message.
//!
//! The check runs right after an election, a truncation or a snapshot installation, and again while the channels
//! recover. At the end of a run, later replication would already have repaired a wrong log.

use super::ground_truth::channel_head_by_key;
use super::{Event, World};
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use wukong_check::clock::MS;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::{Family, Record, keys};

/// Delays of the checks after the event that causes them, in nanoseconds.
const CHECK_DELAYS: [u64; 3] = [0, 30 * MS, 600 * MS];

/// A message that must never be lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommittedMessage {
    /// The seq of the message in its channel.
    pub seq: u64,
    /// The message ID.
    pub id: i64,
}

/// One replica of a channel's log, as it relates to one committed message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaLog {
    /// The epoch of the last marker and the last seq. A greater value means a more up-to-date log.
    end: (u64, u64),
    /// Whether the log has the message.
    pub has_message: bool,
    /// Whether the log has the message, and no crash can remove it.
    is_durable: bool,
}

impl ReplicaLog {
    /// Reads the log of `channel` from `disk`. A missing log is empty.
    pub fn read(disk: &Disk, slots: u16, channel: &ChannelKey, message: CommittedMessage) -> Self {
        let Some(head) = channel_head_by_key(disk, slots, channel) else { return Self::default() };
        // The key of an epoch marker has the layout of a log key, with the epoch in place of the seq.
        let key = |number| keys::log(slot_of(&channel.id, slots), head.channel_no, number);
        let (from, to) = (key(0), key(u64::MAX));
        let last = |family| {
            disk.rows(family, &from, &to).next_back().and_then(|(key, _)| keys::parse_log_seq(key)).unwrap_or(0)
        };
        let row = disk.row(Family::Log, &key(message.seq));
        let row = row.filter(|row| Record::decode(message.seq, &row.value).is_ok_and(|r| r.message_id == message.id));
        Self {
            end: (last(Family::EpochMarkers), last(Family::Log)),
            has_message: row.is_some(),
            is_durable: row.is_some_and(|row| row.batch_no <= disk.synced()),
        }
    }
}

/// Returns how the message could be lost, or `None` if every majority of `logs` would recover it.
fn find_risk(logs: &[ReplicaLog]) -> Option<&'static str> {
    let majority = logs.len() / 2 + 1;
    if logs.iter().filter(|log| log.is_durable).count() < majority {
        return Some("is not durable on a majority");
    }
    let can_win = |log: &ReplicaLog| logs.iter().filter(|other| other.end <= log.end).count() >= majority;
    logs.iter().any(|log| !log.has_message && can_win(log)).then_some("is missing from the best log of a majority")
}

impl<M: SimStateMachine> World<M> {
    /// Schedules the checks of the channels of `slot`.
    pub(super) fn schedule_quorum_checks(&mut self, slot: SlotId) {
        if self.options.oracles {
            CHECK_DELAYS.into_iter().for_each(|delay| self.schedule(delay, Event::CheckQuorums { slot }));
        }
    }

    /// Checks the last committed message of each channel of `slot`. The other checks of the logs ensure that a replica
    /// with that message also has the earlier ones.
    pub(super) fn check_quorums(&mut self, slot: SlotId) {
        let (slots, hosts) = (self.scenario.node.slots, &self.placement[usize::from(slot.0)]);
        let leader = self.newest_leader(slot).and_then(|leader| hosts.iter().position(|n| *n == leader));
        let chats = self.replicas.last_commits().map(|(c, message)| (&self.history.channels[c as usize].key, message));
        let (mut violation, mut checked, mut leader_lags) = (None, 0, false);
        for (key, message) in
            chats.chain(self.registers.last_messages()).filter(|(key, _)| slot_of(&key.id, slots) == slot)
        {
            let read = |n: &usize| ReplicaLog::read(&self.nodes[*n].storage.disk, slots, key, message);
            let logs: Vec<ReplicaLog> = hosts.iter().map(read).collect();
            checked += 1;
            leader_lags |= leader.is_some_and(|leader| !logs[leader].has_message);
            if let Some(risk) = find_risk(&logs) {
                violation =
                    Some(format!("{}: the committed {message:?} {risk}; nodes {hosts:?} have {logs:?}", key.id));
            }
        }
        *self.coverage.hits.entry("quorums checked").or_default() += checked;
        if leader_lags {
            self.coverage.hit("leader lacked a committed message");
        }
        if let Some(message) = violation {
            self.report_violation("QUORUM", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_at_risk_if_a_log_without_it_can_win() {
        let with = |epoch| ReplicaLog { end: (epoch, 7), has_message: true, is_durable: true };
        let without = |epoch, seq| ReplicaLog { end: (epoch, seq), ..ReplicaLog::default() };
        assert_eq!(find_risk(&[with(4), with(4), without(3, 9)]), None);
        // The message of epoch 2 was committed without a marker of a later epoch on a majority.
        assert!(find_risk(&[with(4), with(2), without(3, 6)]).is_some());
        assert!(find_risk(&[with(4), ReplicaLog { is_durable: false, ..with(4) }, without(3, 6)]).is_some());
    }
}
