//! Drives the core's instrumentation: selects the injection sites, and checks the core's claims on the disks (`CLAIM`).

use super::{Phase, World};
use crate::disk::{Disk, Row};
use crate::state_machine::SimStateMachine;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::ids::{ChannelKey, Epoch, Position, SlotId};
use wukong_core::instrument::{DiskFact, Report, Site};
use wukong_core::limits::READ_RETRY_INTERVAL;
use wukong_core::raft::config::Replica;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{AppliedIndex, ChannelHead, CommitHint, CorruptRow, HardState};
use wukong_core::store::{replica::ReplicaRow, rows::RowFormat};

/// The simulator's state for the instrumentation of one node.
#[derive(Debug, Default)]
pub(super) struct NodeInstruments {
    /// The end of the node's `inject` faults, in nanoseconds.
    pub disrupted_until: u64,
    /// For each bulk sync pass of the node, the committed entries that one of its two replicas had at its start.
    passes: BTreeMap<(SlotId, Replica), Vec<DiskFact>>,
}

fn decode<T: RowFormat + Default>(row: Option<&Row>) -> Result<T, CorruptRow> {
    row.map_or_else(|| Ok(T::default()), |row| T::decode(&row.value))
}

/// Returns whether `fact` holds for the replica of `slot` on `disk`. Fails if a fault has corrupted a needed row.
fn evaluate(disk: &Disk, slot: SlotId, fact: &DiskFact) -> Result<bool, CorruptRow> {
    let durable = |family, table| disk.durable_row(family, &keys::singleton(slot, table));
    let has = |family, key: &[u8]| disk.durable_row(family, key).is_some();
    let head = |key: &ChannelKey| decode::<ChannelHead>(disk.row(Family::Raft, &keys::head(slot, key)));
    Ok(match fact {
        DiskFact::Epoch(epoch) => decode::<HardState>(durable(Family::Raft, table::HARD_STATE))?.epoch >= *epoch,
        DiskFact::Vote(epoch, candidate) => {
            let state: HardState = decode(durable(Family::Raft, table::HARD_STATE))?;
            state.epoch > *epoch || (state.epoch, state.voted_for) == (*epoch, *candidate)
        }
        DiskFact::SlotLog(at) => {
            let base = decode::<CommitHint>(durable(Family::Raft, table::COMMIT_HINT))?.base;
            let has_marker = base.epoch == at.epoch || has(Family::Raft, &keys::slot_epoch_marker(slot, at.epoch));
            base >= *at
                || has_marker && (base.index >= at.index || has(Family::Raft, &keys::slot_entry(slot, at.index)))
        }
        DiskFact::Applied(index) => decode::<AppliedIndex>(durable(Family::Meta, table::APPLIED))?.index >= *index,
        DiskFact::SingleDownload => {
            let from = keys::singleton(slot, table::SNAPSHOT_ROW);
            let to = keys::table_end(slot, table::SNAPSHOT_ROW);
            disk.rows(Family::Raft, &from, &to).is_sorted_by_key(|(_, row)| row.batch_no)
        }
        DiskFact::ChannelLog(key, _, at) => {
            let ChannelHead { channel_no, end, .. } = decode(disk.durable_row(Family::Raft, &keys::head(slot, key)))?;
            (at.epoch == Epoch(0) || has(Family::EpochMarkers, &keys::epoch_marker(slot, channel_no, at.epoch)))
                && (end.index >= at.index || has(Family::Log, &keys::log(slot, channel_no, at.index)))
        }
        DiskFact::QuiescedAt(key, _, end) => {
            head(key)?.end == *end && disk.row(Family::Raft, &keys::dirty(slot, key)).is_none()
        }
        DiskFact::Distributed(key, _, seq) => head(key)?.distributed >= *seq,
    })
}

impl<M: SimStateMachine> World<M> {
    /// Selects the sites that may fire in the next turn of a shard.
    pub(super) fn select_sites(&mut self, n: usize, shard: u8) {
        let excluded = if self.now < self.nodes[n].instruments.disrupted_until { 0 } else { Site::DISRUPTIVE };
        let may_disrupt = self.scenario.faults.iter().any(|fault| fault.kind == FaultKind::Inject);
        let mask = self.scenario.run.inject;
        let rare = if may_disrupt { Site::RARE } else { 0 };
        let sites = if self.phase == Phase::Active && mask != 0 { (mask & !excluded) | rare } else { 0 };
        let instruments = self.nodes[n].process.shards[usize::from(shard)].machine.instruments();
        if let Some(instruments) = instruments {
            instruments.set_sites(sites);
            // The final reads write more at once than a small queue holds.
            instruments.set_shrinks_write_queue(self.phase == Phase::Active && self.scenario.node.queue_divisor > 1);
        }
    }

    /// Handles the reports of a shard's turn. Must be called before the writes of that turn.
    pub(super) fn handle_reports(&mut self, n: usize, shard: u8) {
        let Some(instruments) = self.nodes[n].process.shards[usize::from(shard)].machine.instruments() else { return };
        for report in instruments.take_reports() {
            let me = self.node_replica(n);
            match report {
                Report::Injected(site, slot) => self.record_injection(n, site, slot),
                Report::Wait(resource, event) => self.on_wait_event(n, shard, resource, event),
                Report::Claim(claim) => {
                    self.coverage.count_variant("claim", claim.decision);
                    if !claim.holds(me, |replica| self.has_fact(replica, claim.slot, &claim.fact)) {
                        self.report_violation("CLAIM", format!("the disks contradict n{n}: {claim:?}"));
                    }
                }
                Report::PassStarted(slot, member) => {
                    let facts =
                        [me, member].into_iter().flat_map(|replica| self.committed_logs(replica, slot)).collect();
                    self.nodes[n].instruments.passes.insert((slot, member), facts);
                }
                Report::PassResolved(slot, member, except) => self.check_pass(n, slot, member, &except, false),
                Report::PassCollected(slot, member, except) => self.check_pass(n, slot, member, &except, true),
            }
        }
    }

    /// Checks the channels for which the pass of node `n` with `member` counts. Each channel is checked only once.
    fn check_pass(&mut self, n: usize, slot: SlotId, member: Replica, except: &BTreeSet<ChannelKey>, is_one_way: bool) {
        let decision = if except.is_empty() && !is_one_way { "completes a pass" } else { "counts a partial pass" };
        self.coverage.count_variant("claim", decision);
        let is_resolved = |f: &mut DiskFact| !matches!(f, DiskFact::ChannelLog(key, ..) if except.contains(key));
        let pending = self.nodes[n].instruments.passes.entry((slot, member)).or_default();
        let facts: Vec<DiskFact> = pending.extract_if(.., is_resolved).collect();
        let replicas = if is_one_way { vec![self.node_replica(n)] } else { vec![self.node_replica(n), member] };
        if let Some(fact) = facts.iter().find(|fact| replicas.iter().any(|r| !self.has_fact(*r, slot, fact))) {
            self.report_violation("CLAIM", format!("n{n} {decision} with {member:?} without {fact:?}"));
        }
    }

    /// Counts an injection. A disruptive one is a fault of its slot, or else of its node, until the core retries.
    fn record_injection(&mut self, n: usize, site: Site, slot: Option<SlotId>) {
        self.log_event(format_args!("n{n} injects {site:?} in slot {slot:?}"));
        self.coverage.count_variant("site", Site::ALL[site as usize].1);
        if site.is_disruptive() {
            let is_load = matches!(site, Site::LoadFailed | Site::QueryFailed);
            let kind = if is_load { FaultKind::LoadError } else { FaultKind::Inject };
            self.history.faults.push((kind, self.now, self.now + READ_RETRY_INTERVAL.as_nanos() as u64));
            self.history.set_fault_site(slot.map_or(FaultSite::Node(n as u8), |slot| FaultSite::Slot(slot.0)));
        }
    }

    fn host_of_replica(&self, replica: Replica) -> &super::process::Node<M> {
        &self.nodes[(0..self.nodes.len()).find(|n| self.node_replica(*n) == replica).expect("each store has a host")]
    }

    /// Returns the last entry of each channel of `slot` that `replica` has stored and knows to be committed.
    fn committed_logs(&self, replica: Replica, slot: SlotId) -> Vec<DiskFact> {
        let from = keys::singleton(slot, table::HEAD);
        let to = keys::table_end(slot, table::HEAD);
        let node = self.host_of_replica(replica);
        let heads = node.storage.disk.rows(Family::Raft, &from, &to).filter_map(|(key, row)| {
            let key = keys::parse_channel(key)?;
            let head = ChannelHead::decode(&row.value).ok()?;
            let status = node.process.shards.iter().find_map(|shard| shard.machine.channel_status(&key));
            let index = status.map_or(head.hw, |status| status.committed);
            Some(DiskFact::ChannelLog(key, head.generation, Position { epoch: Epoch(0), index }))
        });
        heads.collect()
    }

    /// Returns whether `fact` holds on the disk of `replica`, or that replica has been deleted since.
    fn has_fact(&self, replica: Replica, slot: SlotId, fact: &DiskFact) -> bool {
        let disk = &self.host_of_replica(replica).storage.disk;
        if evaluate(disk, slot, fact).unwrap_or(true) {
            return true;
        }
        let row = disk.row(Family::Raft, &keys::singleton(slot, table::REPLICA));
        let deleted_in = row.and_then(|row| ReplicaRow::decode(&row.value).ok()).map(|row| row.last_epoch);
        match fact {
            DiskFact::Epoch(epoch) | DiskFact::SlotLog(Position { epoch, .. }) => deleted_in >= Some(*epoch),
            DiskFact::ChannelLog(.., at) if deleted_in.is_some_and(|e| e.0 > 0 && e >= at.epoch) => true,
            _ => false,
        }
    }
}
