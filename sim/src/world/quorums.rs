//! Checks the invariant `QUORUM` on the disks: whichever quorum of a slot's committed configuration a new leader
//! asks, the most up-to-date log among them has every committed message.
//!
//! The check runs at each change of the configuration. It also runs right after an election, a truncation, a snapshot
//! installation or the deletion of a replica, and again while the channels recover. At the end of a run, later
//! replication would already have repaired a wrong log.

use super::ground_truth::channel_head;
use super::membership::SlotConfig;
use super::{Event, World};
use crate::disk::{Disk, Row};
use crate::state_machine::SimStateMachine;
use wukong_check::clock::MS;
use wukong_check::history::NodeSet;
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
    pub is_durable: bool,
}

impl ReplicaLog {
    /// Reads the log of `channel` from `disk`. A missing log is empty.
    pub fn read(disk: &Disk, slots: u16, channel: &ChannelKey, message: CommittedMessage) -> Self {
        let Some(head) = channel_head(disk, slots, channel) else { return Self::default() };
        // The key of an epoch marker has the layout of a log key, with the epoch in place of the seq.
        let key = |number| keys::log(slot_of(&channel.id, slots), head.channel_no, number);
        let from = key(0);
        let to = key(u64::MAX);
        let last = |family| {
            disk.rows(family, &from, &to).next_back().and_then(|(key, _)| keys::parse_log_seq(key)).unwrap_or(0)
        };
        let is_message = |row: &&Row| Record::decode(message.seq, &row.value).is_ok_and(|r| r.message_id == message.id);
        let row = disk.row(Family::Log, &key(message.seq)).filter(is_message);
        // A row repair overwrites a message, whose earlier row stays durable until the next sync.
        let was_durable = || disk.durable_row(Family::Log, &key(message.seq)).filter(is_message).is_some();
        Self {
            end: (last(Family::EpochMarkers), last(Family::Log)),
            has_message: row.is_some(),
            is_durable: row.is_some_and(|row| row.batch_no <= disk.synced() || was_durable()),
        }
    }
}

/// Returns how the message could be lost, or `None` if every quorum of `config` would recover it. `logs` has the node
/// and the log of each voter.
fn find_risk(config: SlotConfig, logs: &[(usize, ReplicaLog)]) -> Option<&'static str> {
    if !config.is_durable_on(logs.iter().filter(|(_, log)| log.is_durable).map(|(n, _)| *n).collect()) {
        return Some("is not durable on a majority");
    }
    let not_ahead = |end| logs.iter().filter(|(_, other)| other.end <= end).map(|(n, _)| *n).collect::<NodeSet>();
    let can_win = |log: &ReplicaLog| config.is_quorum(not_ahead(log.end));
    logs.iter().any(|(_, log)| !log.has_message && can_win(log)).then_some("is missing from the best log of a quorum")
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
        let slots = self.scenario.node.slots;
        let config = self.slot_config(slot);
        let leader = self.newest_leader(slot);
        let chats = self.replicas.last_commits().map(|(c, message)| (&self.history.channels[c as usize].key, message));
        let mut violation = None;
        let mut checked = 0;
        let mut leader_lags = false;
        for (key, message) in
            chats.chain(self.registers.last_messages()).filter(|(key, _)| slot_of(&key.id, slots) == slot)
        {
            let read = |n: usize| (n, ReplicaLog::read(&self.nodes[n].storage.disk, slots, key, message));
            let logs: Vec<(usize, ReplicaLog)> = config.all_voters().iter().map(read).collect();
            checked += 1;
            leader_lags |= logs.iter().any(|(n, log)| Some(*n) == leader && !log.has_message);
            if let Some(risk) = find_risk(config, &logs) {
                violation = Some(format!("{}: the committed {message:?} {risk} of {config:?}: {logs:?}", key.id));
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
        let config = SlotConfig { voters: NodeSet::from_iter(0..3), ..SlotConfig::default() };
        let risk = |logs: &[ReplicaLog]| find_risk(config, &Vec::from_iter(logs.iter().copied().enumerate()));
        assert_eq!(risk(&[with(4), with(4), without(3, 9)]), None);
        // The message of epoch 2 was committed without a marker of a later epoch on a majority.
        assert!(risk(&[with(4), with(2), without(3, 6)]).is_some());
        assert!(risk(&[with(4), ReplicaLog { is_durable: false, ..with(4) }, without(3, 6)]).is_some());
    }

    #[test]
    fn message_on_two_old_voters_is_at_risk_once_one_of_them_is_replaced() {
        let with = ReplicaLog { end: (4, 7), has_message: true, is_durable: true };
        let logs = [(0, with), (1, ReplicaLog::default()), (2, with), (3, ReplicaLog::default())];
        let new = SlotConfig { voters: NodeSet::from_iter([0, 1, 3]), ..SlotConfig::default() };
        assert_eq!(find_risk(SlotConfig { voters_out: NodeSet::from_iter(0..3), ..new }, &logs), None);
        assert!(find_risk(new, &logs).is_some());
    }
}
