//! The fault `bit-rot`, which makes single messages on a disk unreadable, and its checks (LAST-COPY, BIT-ROT).
//!
//! A row stays corrupt across restarts, until the server overwrites or deletes it. A process learns of the corruption
//! only from a read that touches the row, or from the scrub.

use super::ground_truth::channel_head_by_key;
use super::quorums::{CommittedMessage, ReplicaLog};
use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use crate::world::timeline::Kind;
use wukong_check::clock::SEC;
use wukong_check::history::NodeSet;
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::Input;
use wukong_core::api::ApiResponse;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::keys;

/// Maximum number of rows that one fault corrupts.
const ROWS_MAX: usize = 256;
/// Time after it has found corruption within which a process must have given up all slots, in nanoseconds.
const RESIGN_TIMEOUT: u64 = 5 * SEC;

/// A committed message and its channel.
pub(super) type ChannelMessage = (ChannelKey, CommittedMessage);

impl<M: SimStateMachine> World<M> {
    /// Returns the key of the row if node `n` has a durable and readable copy of the message.
    fn intact_row(&self, n: usize, (channel, message): &ChannelMessage) -> Option<[u8; 18]> {
        let disk = &self.nodes[n].storage.disk;
        let slots = self.scenario.node.slots;
        let head = channel_head_by_key(disk, slots, channel)?;
        let key = keys::log(slot_of(&channel.id, slots), head.channel_no, message.seq);
        (ReplicaLog::read(disk, slots, channel, *message).is_durable && !disk.is_corrupt(&key)).then_some(key)
    }

    /// Corrupts `share` per mille of the committed messages of node `n`. Spares a message unless every current and
    /// planned set of voters keeps an intact copy, because a row may always fail right after it was verified.
    pub(super) fn corrupt_rows(&mut self, n: usize, share: u32) {
        let sent = self.replicas.commits().map(|(c, message)| (self.history.channels[c as usize].key.clone(), message));
        let mut messages: Vec<ChannelMessage> = sent.chain(self.retention.acked_messages()).collect();
        messages.retain(|_| self.rng.fault.chance(share));
        for message in messages.into_iter().take(ROWS_MAX) {
            let has_copy = |set: &NodeSet| set.iter().any(|o| o != n && self.intact_row(o, &message).is_some());
            let is_safe = self.lasting_voters(slot_of(&message.0.id, self.scenario.node.slots)).iter().all(has_copy);
            if let Some(key) = self.intact_row(n, &message).filter(|_| is_safe) {
                self.log_notable(Kind::Fault, Some(n), format_args!("has a corrupt row of {message:?}"));
                self.coverage.hit("row corrupted");
                self.nodes[n].storage.disk.corrupt(key);
                self.history.hooks.corrupted_at.entry(message.0.clone()).or_insert(self.now);
                self.corrupted.push(message);
            }
        }
    }

    /// Returns whether node `n` has an intact copy of a message that is corrupt elsewhere.
    pub(super) fn has_needed_copy(&self, n: usize) -> bool {
        let is_corrupt = |other: usize| other != n && self.nodes[other].storage.disk.has_corrupt_rows();
        self.membership.members.iter().any(is_corrupt) && self.corrupted.iter().any(|m| self.intact_row(n, m).is_some())
    }

    /// Checks that a replica can read each message that has had a corrupt row. Runs when rows or stores are given up.
    pub(super) fn check_last_copies(&mut self) {
        let is_lost = |message: &ChannelMessage| {
            let slot = slot_of(&message.0.id, self.scenario.node.slots);
            let has_copy = |n: usize| self.intact_row(n, message).is_some() && self.has_replica(n, slot);
            !self.membership.members.iter().any(has_copy) && !self.deleted_seqs(&message.0).contains(message.1.seq)
        };
        if let Some(lost) = self.corrupted.iter().find(|message| is_lost(message)) {
            self.report_violation("LAST-COPY", format!("the cluster has given up the last intact copy of {lost:?}"));
            self.phase = Phase::Finished;
        }
    }

    /// Lets the scrub of node `n` report the corrupt rows, if there are any.
    pub(super) fn scrub(&mut self, n: usize) {
        if self.is_up(n) && self.nodes[n].storage.disk.has_corrupt_rows() {
            self.on_corruption_found(n);
            (0..self.running_shard_count(n)).for_each(|shard| self.deliver_input(n, shard, Input::DataCorrupt));
        }
    }

    /// Opens a fault window of node `n`, which lasts until its process ends.
    pub(super) fn on_corruption_found(&mut self, n: usize) {
        if self.nodes[n].storage.corruption_fault.is_none() {
            self.coverage.hit("corruption found");
            self.nodes[n].storage.corruption_fault = Some(self.history.faults.len());
            self.history.faults.push((FaultKind::BitRot, self.now, u64::MAX));
            self.history.set_fault_site(FaultSite::Node(n as u8));
            self.schedule(RESIGN_TIMEOUT, Event::CheckResigned(n));
        }
    }

    /// Returns whether node `n` has found corruption, and nothing keeps the other nodes from taking over.
    fn can_avoid(&self, n: usize) -> bool {
        let is_alone = |fault| !self.history.exempts("BIT-ROT: other fault", !self.is_only_fault(fault));
        self.nodes[n].storage.corruption_fault.is_some_and(is_alone) && self.survives_any_node()
    }

    /// Checks that node `n` leads no slot, if it has found corruption.
    pub(super) fn check_resigned(&mut self, n: usize) {
        if self.can_avoid(n) {
            self.coverage.hit("corrupt node checked");
            if let Some(slot) = (0..self.scenario.node.slots).find(|slot| self.nodes[n].serves(SlotId(*slot))) {
                self.report_violation("BIT-ROT", format!("n{n} has found corrupt data, but still leads slot {slot}"));
            }
        }
    }

    /// Checks that no API call fails because of corrupt data while the other replicas work.
    pub(super) fn check_corruption_avoided(&mut self, response: &ApiResponse) {
        let has_failed = matches!(response, ApiResponse::Refused(Refusal::Store(StoreFault::Corrupt)));
        if has_failed && (0..self.nodes.len()).any(|n| self.can_avoid(n)) {
            self.report_violation("BIT-ROT", "an API call failed although two replicas are intact".to_owned());
        }
    }

    /// Returns the first member that has corrupt rows, or whose process has found some.
    pub(super) fn corrupt_member(&self) -> Option<usize> {
        let mut stores = self.membership.members.iter().map(|n| (n, &self.nodes[n].storage));
        stores.find(|(_, s)| s.corruption_fault.is_some() || s.disk.has_corrupt_rows()).map(|(n, _)| n)
    }
}
