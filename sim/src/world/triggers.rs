//! Detects when a node enters a [`ProtocolPhase`], and starts the faults that wait for that phase.
//!
//! The phases are derived from the rows that a node writes, the shard messages that it sends and its public status.
//! The core has no code for them.

use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::clock::SEC;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::fault::Target;
use wukong_check::scenario::phase::{ProtocolPhase, Role};
use wukong_core::ids::SlotId;
use wukong_core::observation::ShardMsgTrace;
use wukong_core::shard_msg::{Notification, ShardMsg, ShardRequest, ShardResponse};
use wukong_core::store::keys::{self, table};
use wukong_core::store::{Family, Record, Write, WriteBatch};
use wukong_core::tables::Command;

/// A follower that writes a message this long after its first copy is catching up. In nanoseconds.
const CATCH_UP_AGE: u64 = SEC;

/// The node, shard and slot in which a phase starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct PhaseSite {
    /// The node that enters the phase.
    pub node: usize,
    /// The shard that enters the phase.
    pub shard: u8,
    /// The slot that the phase belongs to. `None` if it is unknown, or if there are several.
    pub slot: Option<SlotId>,
    /// The other node of the phase, if it has one.
    pub peer: Option<usize>,
}

/// The nodes that have written one message.
#[derive(Clone, Copy, Debug)]
struct Copies {
    /// The node that wrote the message first.
    first_node: usize,
    /// Time of the first write, in nanoseconds.
    first_at: u64,
    /// One bit for each node that has written the message.
    nodes: u16,
}

/// The faults that wait for a phase.
#[derive(Debug, Default)]
pub(super) struct Triggers {
    /// Indexes into `Scenario::faults`.
    waiting: Vec<u32>,
    /// The copies of each message, by message ID. Tracked only while a fault waits.
    copies: BTreeMap<i64, Copies>,
}

impl Triggers {
    /// Collects the faults of `scenario` that wait for a phase.
    pub fn new(scenario: &Scenario) -> Self {
        let waiting = (0..).zip(&scenario.faults).filter(|(_, fault)| fault.fields.on != ProtocolPhase::None);
        Self { waiting: waiting.map(|(index, _)| index).collect(), copies: BTreeMap::new() }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Handles the start of a phase of `slot` on node `n`.
    pub(super) fn on_slot_phase(&mut self, phase: ProtocolPhase, n: usize, slot: SlotId, peer: Option<usize>) {
        if slot.0 >= self.scenario.node.slots {
            // The cluster slot has no channels or users.
            return;
        }
        match phase {
            ProtocolPhase::Elected => {
                self.schedule_quorum_checks(slot);
                self.use_registers_of(slot);
            }
            ProtocolPhase::LogTruncation | ProtocolPhase::SnapshotInstalled => self.schedule_quorum_checks(slot),
            _ => {}
        }
        let shard = self.nodes[n].shard_map.shard_of(slot).0;
        self.start_waiting_faults(phase, PhaseSite { node: n, shard, slot: Some(slot), peer });
    }

    /// Schedules the faults that wait for `phase`. They start after the current turn, when the frames that the turn
    /// has sent are still in flight.
    pub(super) fn start_waiting_faults(&mut self, phase: ProtocolPhase, site: PhaseSite) {
        let now = self.now;
        let faults = &self.scenario.faults;
        let fields = |index: &u32| &faults[*index as usize].fields;
        let is_active = self.phase == Phase::Active;
        self.triggers.waiting.retain(|index| is_active && now <= fields(index).at.0 + fields(index).within.0);
        let is_due = |index: &mut u32| fields(index).on == phase && fields(index).at.0 <= now;
        for index in self.triggers.waiting.extract_if(.., is_due).collect::<Vec<_>>() {
            self.coverage.count_variant("phase", phase.name());
            self.log_event(format_args!("phase {} at {site:?}", phase.name()));
            let mut f = self.scenario.faults[index as usize].fields.clone();
            f.node = Target::Node(self.node_with_role(f.role, site));
            f.to = self.node_with_role(f.to_role, site);
            f.at.0 = now + f.delay.0;
            f.slot = site.slot.map_or(f.slot, |slot| slot.0);
            f.shard = if f.shard == 255 { 255 } else { site.shard };
            self.scenario.faults[index as usize].fields = f;
            self.schedule_fault(index);
        }
    }

    /// Schedules the start of the scenario's fault with this index, and its end if it must be undone.
    pub(super) fn schedule_fault(&mut self, index: u32) {
        let fault = &self.scenario.faults[index as usize];
        let kind = fault.kind;
        let at = fault.fields.at.0;
        let duration = fault.fields.duration.0;
        self.heap.push(at, Event::Fault { index, is_end: false });
        if self.needs_end_event(kind) {
            self.heap.push(at + duration, Event::Fault { index, is_end: true });
        }
    }

    fn node_with_role(&self, role: Role, site: PhaseSite) -> u8 {
        let count = self.nodes.len();
        let others =
            || (1..count).map(|offset| (site.node + offset) % count).filter(|n| self.membership.members.contains(*n));
        let leader = site.slot.and_then(|slot| self.newest_leader(slot)).filter(|leader| *leader != site.node);
        let peer = site.peer.or(leader).or_else(|| others().next()).unwrap_or(site.node);
        let node = match role {
            Role::Actor => Some(site.node),
            Role::Peer => None,
            Role::Third => others().find(|n| *n != peer),
            Role::Leader => site.slot.and_then(|slot| self.newest_leader(slot)),
            Role::Newcomer | Role::Outgoing | Role::Remaining => site.slot.and_then(|slot| self.move_party(slot, role)),
            Role::Controller => {
                let controller = self.nodes[site.node].process.shards.iter().find_map(|s| s.machine.controller());
                controller.and_then(|node| self.peer_host(site.node, node))
            }
        };
        node.unwrap_or(peer) as u8
    }

    /// Returns the node that became the leader of `slot` last, if it still serves the slot.
    pub(super) fn newest_leader(&self, slot: SlotId) -> Option<usize> {
        let elected = self.history.leader_changes_of(slot.0).rfind(|(.., gained)| *gained);
        let n = if self.nodes.len() == 1 { 0 } else { usize::from(elected?.1) };
        self.nodes[n].serves(slot).then_some(n)
    }

    /// Returns the newest leader of `slot`, unless the slot's shard is paused or all links of the node are partitioned.
    pub(super) fn working_leader(&self, slot: SlotId) -> Option<usize> {
        let n = self.newest_leader(slot)?;
        let shard = &self.nodes[n].process.shards[usize::from(self.nodes[n].shard_map.shard_of(slot).0)];
        let mut links = self.node_links.iter().filter(|link| link.endpoints.contains(&n));
        let is_linked = self.nodes.len() == 1 || links.any(|link| !link.is_partitioned());
        (is_linked && shard.paused_until <= self.now).then_some(n)
    }

    /// Detects the phases that show in a batch that node `n` has written.
    pub(super) fn detect_write_phases(&mut self, n: usize, batch: &WriteBatch) {
        if self.nodes.len() == 1 {
            return;
        }
        for write in batch {
            let (phase, key) = match write {
                Write::Put { family: Family::Log, key, value } => {
                    self.detect_copy_phases(n, key, value);
                    continue;
                }
                Write::Put { family: Family::EpochMarkers, key, .. } => (ProtocolPhase::ChannelEpoch, key),
                Write::Put { family, key, value } => match (family, key[2]) {
                    (Family::Raft, table::ENTRY) if self.is_copied_deletion(n, key, value) => {
                        (ProtocolPhase::DeletionAppended, key)
                    }
                    (Family::Raft, table::HARD_STATE) => (ProtocolPhase::Vote, key),
                    (Family::Raft, table::SNAPSHOT_ROW) => (ProtocolPhase::SnapshotChunk, key),
                    (Family::Meta, table::DELETIONS) => (ProtocolPhase::Deletion, key),
                    (Family::Meta, table::OUTBOX) => (ProtocolPhase::Outbox, key),
                    _ => continue,
                },
                Write::Delete { family: Family::Raft, key } if key[2] == table::DIRTY => (ProtocolPhase::Quiesce, key),
                // A range without a channel number deletes a whole replica.
                Write::DeleteRange { family: Family::Log, from, .. } if keys::parse_log_channel_no(from).is_some() => {
                    (ProtocolPhase::LogTruncation, from)
                }
                _ => continue,
            };
            self.on_slot_phase(phase, n, slot_of_key(key), None);
        }
    }

    /// Returns whether a fault waits, and the slot entry that node `n` has written starts `DeletionAppended`.
    fn is_copied_deletion(&self, n: usize, key: &[u8], entry: &[u8]) -> bool {
        let command = || Command::from_entry(&Bytes::copy_from_slice(entry));
        !self.triggers.waiting.is_empty()
            && matches!(command(), Ok((_, Command::Delete(delete))) if !delete.reported_ids.is_empty())
            && !self.nodes[n].serves(slot_of_key(key))
    }

    /// Detects the phases that depend on the other copies of the message in a log row that node `n` has written.
    fn detect_copy_phases(&mut self, n: usize, key: &[u8], value: &[u8]) {
        if self.triggers.waiting.is_empty() {
            return;
        }
        let seq = keys::parse_log_seq(key).unwrap_or_default();
        let Ok(record) = Record::decode(seq, &Bytes::copy_from_slice(value)) else { return };
        let first = Copies { first_node: n, first_at: self.now, nodes: 0 };
        let copies = self.triggers.copies.entry(record.message_id).or_insert(first);
        copies.nodes |= 1 << n;
        let copies = *copies;
        let slot = slot_of_key(key);
        let phase = match copies.nodes.count_ones() {
            1 => ProtocolPhase::OneReplica,
            _ if self.nodes[n].serves(slot) => ProtocolPhase::LogRecovery,
            _ if self.now >= copies.first_at + CATCH_UP_AGE => ProtocolPhase::CatchUp,
            2 => ProtocolPhase::TwoReplicas,
            _ => return,
        };
        self.on_slot_phase(phase, n, slot, Some(copies.first_node).filter(|first| *first != n));
    }

    /// Detects the phases that show in a shard message to another node.
    pub(super) fn detect_message_phases(&mut self, trace: &ShardMsgTrace, msg: &ShardMsg) {
        let (phase, slot) = match msg {
            ShardMsg::Request(ShardRequest::Heads { .. }) => (ProtocolPhase::HeadRequest, None),
            ShardMsg::Request(ShardRequest::Invalidate { .. }) => (ProtocolPhase::Invalidation, None),
            ShardMsg::Response(ShardResponse::Lease { .. }) => (ProtocolPhase::LeaseGrant, None),
            ShardMsg::Notification(Notification::PresenceResync(resync)) => {
                (ProtocolPhase::PresenceResync, Some(resync.slot))
            }
            _ => return,
        };
        let node = self.host_at(trace.from);
        let peer = Some(self.host_at(trace.to));
        self.start_waiting_faults(phase, PhaseSite { node, shard: trace.from.id().0, slot, peer });
    }

    /// Detects the phases that show in the status of a shard after its turn.
    pub(super) fn detect_turn_phases(&mut self, n: usize, shard: u8) {
        if self.triggers.waiting.is_empty() {
            return;
        }
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        let transfers = sim_shard.machine.transfers();
        let activated = sim_shard.machine.counters().channel.channels_activated;
        if std::mem::replace(&mut sim_shard.channels_activated, activated) < activated {
            self.start_waiting_faults(ProtocolPhase::ChannelLoad, PhaseSite { node: n, shard, slot: None, peer: None });
        }
        for (slot, target, is_offered) in transfers {
            let phase = if is_offered { ProtocolPhase::TransferOffer } else { ProtocolPhase::TransferDrain };
            self.on_slot_phase(phase, n, slot, self.peer_host(n, target));
        }
    }
}

/// Returns the slot with which every storage key starts.
pub(super) const fn slot_of_key(key: &[u8]) -> SlotId {
    SlotId(u16::from_be_bytes([key[0], key[1]]))
}
