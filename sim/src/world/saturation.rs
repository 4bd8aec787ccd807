//! Simulates the time that a turn takes, and checks a shard that has more work than it can do.
//!
//! A shard is *saturated* while its run queue or a queue of waiters never becomes empty. The oracles treat that as
//! overload, which suspends their time limits. The order of the waiters (`fairness.rs`), the lengths of the queues
//! (QUEUE-LIMIT) and the completion of the work (`recovery.rs`) are still checked.

use super::World;
use super::fairness::FairnessOracle;
use super::triggers::PhaseSite;
use crate::state_machine::{ShardStatus, SimStateMachine};
use std::collections::BTreeMap;
use wukong_check::clock::US;
use wukong_check::history::OVERLOAD_THRESHOLD;
use wukong_check::scenario::Timing;
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::Waiter;
use wukong_core::channel::limits::{CHANNEL_BASE_BYTES, CHANNELS_MIN};
use wukong_core::instrument::{Resource, WaitEvent};
use wukong_core::limits::PAYLOAD_MAX;
use wukong_core::shard_msg::WorkClass;
use wukong_core::{ShardConfig, TimerKind};

/// The number of waiters for one resource that starts the phase `long-queue`.
const LONG_QUEUE_WAITERS: usize = 3;
/// The number of turns between two checks of the peak lengths of the queues.
const PEAK_CHECK_TURNS: u64 = 64;

/// The work and the queues of one shard. Times are in nanoseconds.
#[derive(Debug)]
pub struct ShardLoad {
    fairness: FairnessOracle,
    /// The inputs and outputs of the current turn.
    pub(super) turn_events: u64,
    /// The end of the latest turn.
    pub(super) busy_until: u64,
    turns: u64,
    /// The time since which every turn has left work in the run queue. `None` if the latest turn has left none.
    backlog_since: Option<u64>,
    /// The time since which each resource has had waiters at the end of every turn.
    contended_since: BTreeMap<Resource, u64>,
    channels_max: usize,
    activations_max: usize,
}

impl ShardLoad {
    /// Creates the state for a shard that starts with `config`.
    #[must_use]
    pub fn new(config: &ShardConfig) -> Self {
        let channels = (config.channel_bytes_max / CHANNEL_BASE_BYTES).max(CHANNELS_MIN);
        Self {
            fairness: FairnessOracle::new(config),
            turn_events: 0,
            busy_until: 0,
            turns: 0,
            backlog_since: None,
            contended_since: BTreeMap::new(),
            // Followers have a reserve.
            channels_max: channels + channels / 16,
            activations_max: config.activations_max,
        }
    }
}

/// Returns the name under which the waiters for `resource` are counted.
fn resource_name(resource: Resource, is_local: bool) -> &'static str {
    match (resource, is_local) {
        (Resource::Credit(_, WorkClass::Admit), _) => "login",
        (Resource::Credit(_, WorkClass::Route), true) => "local-send",
        (Resource::Credit(_, WorkClass::Route), false) => "remote-send",
        (Resource::Credit(_, WorkClass::Push), true) => "local-push",
        (Resource::Credit(_, WorkClass::Push), false) => "remote-push",
        (Resource::Credit(_, WorkClass::Deliver), true) => "local-delivery",
        (Resource::Credit(_, WorkClass::Deliver), false) => "remote-delivery",
        (Resource::Link(_), _) => "link",
    }
}

impl<M: SimStateMachine> World<M> {
    /// Handles a shard's report about a waiter or a use of `resource`.
    pub(super) fn on_wait_event(&mut self, n: usize, shard: u8, resource: Resource, event: WaitEvent<Waiter>) {
        let load = &mut self.nodes[n].process.shards[usize::from(shard)].load;
        let result = load.fairness.on_event(resource, event);
        match event {
            WaitEvent::Wait(_) => {
                load.contended_since.entry(resource).or_insert(self.now);
                if load.fairness.waiter_count(resource) >= LONG_QUEUE_WAITERS {
                    let site = PhaseSite { node: n, shard, slot: None, peer: self.remote_host(n, resource) };
                    self.start_waiting_faults(ProtocolPhase::LongQueue, site);
                }
            }
            WaitEvent::Resume(_) => {
                // Only a queue that advances excuses a delay, so that a forgotten waiter does not.
                let since = load.contended_since.get(&resource).copied();
                self.record_saturation(n, since);
                self.coverage.count_variant("waiter", resource_name(resource, self.remote_host(n, resource).is_none()));
                if matches!(resource, Resource::Credit(..)) {
                    self.coverage.hits.insert("run with waiters for credit", 1);
                }
            }
            _ => {}
        }
        if let Err(message) = result {
            self.report_violation("FAIRNESS", format!("n{n} shard {shard}: {message}"));
        }
    }

    /// Returns the node at the other end of `resource`, or `None` if that is `n` itself.
    fn remote_host(&self, n: usize, resource: Resource) -> Option<usize> {
        let node = match resource {
            Resource::Credit(shard, _) => shard.node(),
            Resource::Link(node) => node,
        };
        (node != self.node_replica(n).node).then(|| self.peer_host(n, node))?
    }

    /// Records that node `n` has been saturated from `since` until now, if the scenario has scarce resources.
    fn record_saturation(&mut self, n: usize, since: Option<u64>) {
        if let Some(since) = since.filter(|since| self.now - since >= OVERLOAD_THRESHOLD)
            && self.history.exempts("saturated shard", self.scenario.has_scarce_resources())
        {
            self.history.record_input_delay(n as u8, since, self.now);
        }
    }

    /// Keeps a shard busy for the time that its turn has taken, and records whether it is saturated.
    pub(super) fn charge_turn(&mut self, n: usize, shard: u8) {
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        let load = &mut sim_shard.load;
        let internal = sim_shard.machine.instruments().map_or(0, |instruments| instruments.take_event_count());
        let events = std::mem::take(&mut load.turn_events) + internal as u64;
        load.busy_until = self.now + events * self.scenario.time.event.0;
        load.contended_since.retain(|resource, _| load.fairness.waiter_count(*resource) > 0);
        let has_backlog = matches!(sim_shard.machine.poll_timeout(), Some((_, TimerKind::Run)));
        load.backlog_since = has_backlog.then(|| load.backlog_since.unwrap_or(self.now));
        let since = load.backlog_since;
        self.record_saturation(n, since);
    }

    /// Restores normal CPU and link speeds for the recovery phase if resources are scarce. The credit stays scarce.
    pub(super) fn end_slowness(&mut self) {
        if self.scenario.has_scarce_resources() {
            let default = Timing::default();
            let time = &mut self.scenario.time;
            time.event.0 = time.event.0.min(5 * US);
            time.shard_msg = time.shard_msg.min(default.shard_msg);
            time.link = time.link.min(default.link);
        }
    }

    /// Returns whether a state machine of any shard waits for credit or for a link.
    pub(super) fn has_waiters(&self) -> bool {
        self.nodes.iter().flat_map(|node| &node.process.shards).any(|shard| shard.load.fairness.has_waiters())
    }

    /// Checks QUEUE-LIMIT after a turn, also on followers. An assertion of the core checks the write queue.
    pub(super) fn check_queue_limits(&mut self, n: usize, shard: u8, status: &ShardStatus) {
        let now = self.nodes[n].clock.now(self.now).mono;
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        let load = &mut sim_shard.load;
        load.turns += 1;
        let levels = [
            ("channels in memory", status.channels, load.channels_max),
            ("activations", status.activations, load.activations_max),
            ("loads", sim_shard.loads_in_flight as usize, self.history.page_sizes.loads as usize),
        ];
        let queues = if load.turns.is_multiple_of(PEAK_CHECK_TURNS) { sim_shard.machine.queues() } else { &[] };
        // A full queue keeps a reserve for other slots or channels, and its last item may be a whole message.
        let populations = self.scenario.populations.iter();
        let payload_max = populations.map(|p| if p.oversized > 0 { PAYLOAD_MAX } else { p.payload as usize });
        let peaks = queues.iter().map(|queue| {
            let item = if queue.queue.ends_with("_bytes") { payload_max.clone().max().unwrap_or(0) + 1_024 } else { 0 };
            (queue.queue, queue.peak_length(now), 2 * queue.capacity + item * usize::from(self.scenario.node.slots))
        });
        if let Some((name, length, limit)) = levels.into_iter().chain(peaks).find(|(_, length, limit)| length > limit) {
            self.report_violation("QUEUE-LIMIT", format!("n{n} shard {shard}: {name} is {length}, limit {limit}"));
        }
    }
}
