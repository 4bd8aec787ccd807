//! The register workload, which checks the invariant `STALE-READ`: a read never returns a state that is older than a
//! write that was acknowledged before the read started. This holds on every node and during every fault.
//!
//! A *register* is one value with its own channel or user, such as the last seq of a channel or a user's ban. It has
//! one writer that makes one write at a time, so its expected state is exact. After each acknowledgment, the workload
//! reads the register through every running node, including nodes that are paused or isolated.
//!
//! A read that skips the confirmation of its slot's leadership is rarely stale, so the workload also checks
//! `UNCONFIRMED-READ`: a read of a replicated slot succeeds only after a round trip to another node.
//!
//! The calls of this workload are not part of the history, and the other oracles do not see them.

mod feed;
mod register;
mod responses;

use super::quorums::{CommittedMessage, ReplicaLog};
use super::{Event, Phase, World};
use crate::register_kind::Kind;
use crate::state_machine::SimStateMachine;
use feed::Deliveries;
use register::Register;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::api::ApiRequest;
use wukong_core::api::retention::{ReadAppliedIndex, ReadClock, ReadLocalStatus, TruncateLog};
use wukong_core::ids::{CallId, ChannelKey, FeedKind, SlotId};
use wukong_core::store::Record;

/// Call IDs of this workload are greater than this value, and those of the history and of the retention workload are
/// smaller.
const FIRST_CALL_ID: u64 = 1 << 41;

/// Returns `true` if a log record belongs to a register.
#[must_use]
pub fn is_workload_record(record: &Record) -> bool {
    *record.from_uid == *register::WRITER
}

/// An action on a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads or writes the register, and schedules the next such action.
    Random,
    /// Reads the register through every node.
    Read,
    /// Writes the next version.
    Write,
}

/// The reason for a call.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// The call writes this version.
    Write(u64),
    /// The call reads the register. The values are the confirmed version and the time when the call started.
    Read(u64, u64),
    /// The call replays the channel. The values are its last seq and the time when the call started.
    Replay(u64, u64),
}

/// A call without a response.
#[derive(Clone, Debug)]
struct PendingCall {
    /// Index into `RegisterWorkload::entries`.
    index: usize,
    node: usize,
    request: ApiRequest,
    purpose: Purpose,
}

/// A register with the state of its writer.
#[derive(Clone, Debug)]
struct Entry {
    register: Register,
    /// The node and the incarnation of the process that has the write in flight, if there is one.
    writing_at: Option<(usize, u64)>,
    /// Whether a failed write may still take effect and undo a later one. The register then gets no later version.
    has_lost_write: bool,
    /// Whether another register has replaced this one.
    is_retired: bool,
    deliveries: Deliveries,
}

/// The state of the backend that runs the register workload.
#[derive(Debug)]
pub struct RegisterWorkload {
    rng: Rng,
    /// All registers of the run, including the retired ones.
    entries: Vec<Entry>,
    /// The calls whose response is checked, by call ID.
    calls: BTreeMap<u64, PendingCall>,
    last_call_id: u64,
    /// Whether the scenario has leadership transfers and no fault that may make a call fail or lose text.
    has_only_transfers: bool,
    /// Whether a `remove-feed` fault is active.
    is_feed_removed: bool,
    /// The number of times that the feed was removed or added.
    feed_changes: u64,
}

impl RegisterWorkload {
    /// Creates the workload without registers. `World::start_registers` adds them.
    #[must_use]
    pub fn new(scenario: &Scenario) -> Self {
        let rng = Rng::fork(scenario.seed, "register workload", 0);
        let kinds = || scenario.faults.iter().map(|fault| fault.kind);
        let has_only_transfers = scenario.changes.is_empty()
            && kinds().any(|kind| kind == FaultKind::Transfer)
            && kinds().all(|kind| matches!(kind, FaultKind::Transfer | FaultKind::Hook | FaultKind::RemoveFeed));
        let entries = Vec::new();
        let calls = BTreeMap::new();
        Self {
            rng,
            entries,
            calls,
            last_call_id: FIRST_CALL_ID,
            has_only_transfers,
            is_feed_removed: false,
            feed_changes: 0,
        }
    }

    /// Returns the newest acknowledged message of each register that has one.
    pub(super) fn last_messages(&self) -> impl Iterator<Item = (&ChannelKey, CommittedMessage)> {
        self.entries.iter().filter_map(|entry| Some((&entry.register.channel, entry.register.last_message?)))
    }
}

impl<M: SimStateMachine> World<M> {
    /// Creates the scenario's registers: one of each kind as far as their number allows, and then messages and cached
    /// permissions.
    pub(super) fn start_registers(&mut self) {
        let s = &self.scenario;
        // The hooks of the scenario cannot omit one person channel. The retention workload checks all deletions.
        let has_person_hooks = !s.interceptors.is_empty() || s.feeds.iter().any(|feed| feed.kind == FeedKind::Offline);
        let has_retention = s.retention.channels > 0;
        for number in 0..s.registers.count as usize {
            let extra = *self.registers.rng.pick(&[Kind::Messages, Kind::Messages, Kind::DenyList, Kind::ChannelBan]);
            let kind = match Kind::ALL.get(number).map_or(extra, |(kind, _)| *kind) {
                Kind::DenyList if has_person_hooks => Kind::ChannelBan,
                Kind::Deletions if has_retention => Kind::Messages,
                Kind::StreamText if !self.registers.has_only_transfers => Kind::Messages,
                kind => kind,
            };
            let delay = self.registers.rng.between(SEC, 2 * SEC);
            self.add_register(kind, delay);
        }
    }

    fn add_register(&mut self, kind: Kind, delay: u64) {
        let index = self.registers.entries.len();
        let register = Register::new(kind, index, self.scenario.node.slots);
        let deliveries = Deliveries::default();
        let entry = Entry { register, writing_at: None, has_lost_write: false, is_retired: false, deliveries };
        self.registers.entries.push(entry);
        self.schedule(delay, Event::RegisterAction { index, action: Action::Random });
    }

    /// Writes or reads most registers of a slot that has just got a leader. The other registers stay untouched, so
    /// that their channels can remain idle through several leader changes.
    pub(super) fn use_registers_of(&mut self, slot: SlotId) {
        for index in 0..self.registers.entries.len() {
            let rng = &mut self.rng.clients;
            let register = &self.registers.entries[index].register;
            if register.slot == slot && rng.chance(800) {
                let action = if register.kind.is_cached() || rng.chance(400) { Action::Write } else { Action::Read };
                let delay = *rng.pick(&[0, 0, MS, 20 * MS]);
                self.schedule(delay, Event::RegisterAction { index, action });
            }
        }
    }

    /// Writes registers just after a fault has started: the cached ones while the leases from before the fault are
    /// valid, or those with messages, which a separated replica then lacks. Writing both would rarely leave that
    /// replica with a complete slot log, which it needs to win an election.
    pub(super) fn write_registers_after_fault(&mut self) {
        let mut rng = self.schedule_rng("registers");
        let writes_cached = rng.chance(600);
        for index in 0..self.registers.entries.len() {
            let kind = self.registers.entries[index].register.kind;
            let is_selected = if writes_cached { kind.is_cached() } else { kind == Kind::Messages };
            if is_selected {
                let delay = rng.below(if writes_cached { 300 * MS } else { 30 * MS });
                self.schedule(delay, Event::RegisterAction { index, action: Action::Write });
            }
        }
    }

    /// Runs an action on the register with this index, unless it is retired or the active phase is over.
    pub(super) fn on_register_action(&mut self, index: usize, action: Action) {
        if self.phase != Phase::Active || self.registers.entries[index].is_retired {
            return;
        }
        if action == Action::Random {
            return self.run_random_register_action(index);
        }
        let Some(rng) = self.next_action(&format!("register{index}/after-fault"), true) else { return };
        self.registers.rng = rng;
        if action == Action::Write && !self.is_workload_paused() {
            self.write_register(index);
        } else {
            self.read_register(index);
        }
    }

    fn run_random_register_action(&mut self, index: usize) {
        let source = format!("register{index}");
        let mut rng = self.schedule_rng(&source);
        let line = &self.scenario.registers;
        let Register { kind, confirmed, slot, .. } = self.registers.entries[index].register;
        // Frequent reads keep a cached value and its lease in use.
        let (think, write_share) = if kind.is_cached() { (line.think.0 / 2, 300) } else { (line.think.0, 700) };
        let delay = if !kind.is_cached() && rng.chance(line.rest) {
            rng.between(11 * SEC, 16 * SEC)
        } else {
            rng.around(think)
        };
        let is_write = confirmed == 0 || rng.chance(write_share);
        let is_extra = rng.chance(200);
        self.schedule(delay, Event::RegisterAction { index, action: Action::Random });
        let Some(rng) = self.next_action(&source, !self.is_workload_paused()) else { return };
        self.registers.rng = rng;
        match kind {
            Kind::Messages if is_extra && confirmed > 0 => self.replay_register(index),
            Kind::AppliedIndex if is_extra => self.run_maintenance(slot),
            _ if is_write => self.write_register(index),
            _ => self.read_register(index),
        }
    }

    /// Makes a request that must change nothing that a read returns.
    fn run_maintenance(&mut self, slot: SlotId) {
        let requests: [ApiRequest; 4] = [
            TruncateLog { slot, up_to: u64::MAX }.into(),
            ReadAppliedIndex { slot }.into(),
            ReadLocalStatus { slot }.into(),
            ReadClock { confirm: false }.into(),
        ];
        let request = self.registers.rng.pick(&requests).clone();
        if let Some(n) = self.random_running_node() {
            self.call_unchecked(n, request);
        }
    }

    fn random_running_node(&mut self) -> Option<usize> {
        let running = self.running_nodes();
        (!running.is_empty()).then(|| *self.registers.rng.pick(&running))
    }

    /// Writes the next version, or repeats the last write if it failed. Does nothing while a write is in flight.
    fn write_register(&mut self, index: usize) {
        let entry = &self.registers.entries[index];
        let version = entry.register.confirmed + 1;
        let writing_at = entry.writing_at;
        let Some(request) = entry.register.write(version) else {
            return self.read_register(index);
        };
        if let Some((n, incarnation)) = writing_at {
            if self.is_alive(n, incarnation) {
                return;
            }
            self.on_write_failed(index, &request);
        }
        // A write at a failed leader would block the register during the failover, which is when it is needed most.
        let slot = request.serving_slot(self.scenario.node.slots).unwrap_or_default();
        let leader = self.working_leader(slot);
        let node = if self.registers.rng.chance(if leader.is_some() { 300 } else { 100 }) {
            self.random_running_node()
        } else {
            leader
        };
        if let Some(n) = node {
            self.start_write(index, n, version, request);
        }
    }

    fn start_write(&mut self, index: usize, n: usize, version: u64, request: ApiRequest) {
        let incarnation = self.incarnation(n);
        let entry = &mut self.registers.entries[index];
        entry.register.started = entry.register.started.max(version);
        entry.writing_at = Some((n, incarnation));
        self.call_register(PendingCall { index, node: n, request, purpose: Purpose::Write(version) });
    }

    /// Reads a register through every running node.
    fn read_register(&mut self, index: usize) {
        let register = &self.registers.entries[index].register;
        let reads = register.reads();
        let confirmed = register.confirmed;
        let slot = register.slot;
        if confirmed < register.kind.first_readable() {
            return;
        }
        for n in self.running_nodes() {
            if self.nodes[n].serves(slot) && self.newest_leader(slot) != Some(n) {
                self.coverage.hit("read at deposed leader");
            }
            let request = self.registers.rng.pick(&reads).clone();
            self.call_register(PendingCall { index, node: n, request, purpose: Purpose::Read(confirmed, self.now) });
        }
    }

    /// Reads all registers of the run, including the retired ones. Skips streamed text, which may have expired.
    pub(super) fn read_all_registers(&mut self) {
        for index in 0..self.registers.entries.len() {
            let Register { kind, confirmed, .. } = self.registers.entries[index].register;
            let is_readable = kind != Kind::StreamText && confirmed >= kind.first_readable();
            if is_readable && self.start_action("final-reads/register", index as u64).is_some() {
                self.read_register(index);
            }
        }
    }

    fn call_register(&mut self, call: PendingCall) {
        self.call_unchecked(call.node, call.request.clone());
        self.registers.calls.insert(self.registers.last_call_id, call);
    }

    /// Makes a call at node `n` that is not recorded in the history. Its response is only logged.
    pub(super) fn call_unchecked(&mut self, n: usize, request: ApiRequest) {
        self.registers.last_call_id += 1;
        self.deliver_call(n, CallId(self.registers.last_call_id), request);
    }

    /// Describes a message of a register that the feed has not delivered, or that a replica lacks although bulk sync
    /// must repair it. Returns `None` if there is no such message.
    pub(super) fn pending_register_work(&self) -> Option<String> {
        self.registers.entries.iter().find_map(|Entry { register, deliveries, .. }| {
            let key = &register.channel;
            let message = register.last_message?;
            if let Some(seq) = deliveries.first_missing(message.seq) {
                return Some(format!("the feed has not delivered or replayed seq {seq} of {}", key.id));
            }
            let slots = self.scenario.node.slots;
            let lacks = |n: &usize| !ReplicaLog::read(&self.nodes[*n].storage.disk, slots, key, message).has_message;
            let hosts = self.slot_config(register.slot).voters;
            let lagging = hosts.iter().find(lacks)?;
            Some(format!("n{lagging} lacks {message:?} of {}", key.id))
        })
    }
}
