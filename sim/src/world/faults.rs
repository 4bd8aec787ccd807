//! Starts and ends the faults of a scenario, which affect nodes, disks, links and clients.
//!
//! A `crash` or `hang` fault is first *armed*: it counts events of a given kind (its `Trigger`), and takes effect when
//! the count is reached. Some faults are injected differently when the production runtime runs the shards
//! (`World::runtime` is `Some`).

use super::process::ArmedCrash;
use super::runtime_adapter::RuntimeCommand;
use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use crate::world::timeline::Kind;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::{FaultFields, FaultKind, HOUR_MS, LinkSet, Target, Trigger};
use wukong_check::scenario::line::Nanos;
use wukong_core::Input;
use wukong_core::ids::SlotId;

impl<M: SimStateMachine> World<M> {
    /// Starts the scenario's fault with this index, or ends it if `is_end` is set.
    pub(super) fn on_fault_event(&mut self, index: u32, is_end: bool) {
        if self.phase != Phase::Active {
            return;
        }
        let Some(fault) = self.scenario.faults.get(index as usize).cloned() else { return };
        self.coverage.faults += u64::from(!is_end);
        if fault.kind == FaultKind::Rollback {
            if !is_end {
                self.fault_targets[index as usize] = self.resolve_fault_targets(&fault.fields);
            }
            for n in self.fault_targets[index as usize].clone() {
                self.on_rollback_fault(n, &fault.fields, is_end);
            }
            return;
        }
        if matches!(fault.kind, FaultKind::Hook | FaultKind::Transfer | FaultKind::RemoveFeed | FaultKind::Inject) {
            self.log_fault(&fault, &[], is_end);
        }
        // A hook fault needs no action here, because the simulated hook receivers look it up in the scenario on each
        // call. It is not recorded in the history either, because the oracles relax their checks during a recorded
        // fault, and a hook fault must not relax them. The same holds for a transfer and for the removal of a feed.
        match fault.kind {
            FaultKind::Hook => return,
            FaultKind::BitRot if self.runtime.is_some() => return,
            FaultKind::BitRot => {
                let targets = self.resolve_fault_targets(&fault.fields);
                return targets.into_iter().for_each(|n| self.start_bit_rot(n, &fault.fields));
            }
            FaultKind::StrayFrames => {
                let targets = self.resolve_fault_targets(&fault.fields);
                return targets.into_iter().for_each(|n| self.nodes[n].process.stray_frames.due += fault.fields.after);
            }
            // Each injection is recorded when it happens.
            FaultKind::Inject => {
                for n in self.resolve_fault_targets(&fault.fields) {
                    let until = &mut self.nodes[n].instruments.disrupted_until;
                    *until = (*until).max(self.now + fault.fields.duration.0);
                }
                return;
            }
            FaultKind::Transfer => return self.request_transfer(&fault.fields),
            FaultKind::RemoveFeed => return self.set_feed_removed(!is_end),
            _ => {}
        }
        if matches!(fault.fields.node, Target::Zone(_)) {
            return self.on_zone_fault(index as usize, &fault, is_end);
        }
        if !is_end {
            self.history.faults.push((fault.kind, self.now, self.now + fault.fields.duration.0));
        }
        let targets = if is_end {
            std::mem::take(&mut self.fault_targets[index as usize])
        } else {
            self.resolve_fault_targets(&fault.fields)
        };
        self.log_fault(&fault, &targets, is_end);
        if let ([n], false) = (&targets[..], is_end)
            && let Some(site) = self.fault_site(*n, fault.kind, &fault.fields)
        {
            self.history.set_fault_site(site);
        }
        if !is_end {
            self.start_impairment_check(&fault, &targets);
        }
        for n in &targets {
            self.apply_node_fault(*n, fault.kind, &fault.fields, is_end);
            self.apply_link_fault(*n, fault.kind, &fault.fields, !is_end);
        }
        if !is_end {
            self.fault_targets[index as usize] = targets;
            self.start_global_fault(fault.kind, &fault.fields);
            self.write_registers_after_fault();
        } else if fault.kind == FaultKind::Freeze {
            self.freeze_random_conns(fault.fields.share, false);
        }
    }

    /// Logs the start or the end of a fault that affects the nodes `targets`.
    pub(super) fn log_fault(&mut self, fault: &wukong_check::scenario::fault::Fault, targets: &[usize], is_end: bool) {
        let is_armed = matches!(fault.kind, FaultKind::Crash | FaultKind::Hang | FaultKind::LoadError);
        let start = if is_armed { "is armed" } else { "starts" };
        let verb = if is_end { "ends" } else { start };
        let node = if let [n] = targets { Some(*n) } else { None };
        let nodes = if targets.len() > 1 { format!(" at nodes {targets:?}") } else { String::new() };
        self.log_notable(Kind::Fault, node, format_args!("{} {verb}{nodes}", fault.line()));
    }

    /// Returns the part of the cluster that a fault of node `n` touches, or `None` if it touches all nodes.
    fn fault_site(&self, n: usize, kind: FaultKind, f: &FaultFields) -> Option<FaultSite> {
        use FaultKind::{BlockShardMsgs, Delay, DropLarge, Flap, LowLimits, OneWay, Partition, Pause, Reset, SlowNet};
        Some(match kind {
            SlowNet | LowLimits => return None,
            OneWay | BlockShardMsgs | DropLarge | Flap if f.links != LinkSet::One => FaultSite::Node(n as u8),
            Partition | OneWay | BlockShardMsgs | DropLarge | Flap | Delay | Reset => {
                FaultSite::Link(n as u8, self.other_end(n, f) as u8)
            }
            // Shard 255 means "all shards", and the production runtime can only pause a whole node.
            Pause if f.shard != 255 && self.runtime.is_none() => FaultSite::Shard(n as u8, f.shard),
            _ => FaultSite::Node(n as u8),
        })
    }

    /// Called when node `n` writes a RECV. If the node has an armed `hang` fault, counts the RECV, and pauses the node
    /// when the count is reached. `is_group` is `true` for a group message.
    pub(super) fn count_down_hang(&mut self, n: usize, is_group: bool) {
        match self.nodes[n].armed_hang.take().filter(|_| self.phase == Phase::Active) {
            Some(hang @ (_, Trigger::GroupRecvs, _)) if !is_group => self.nodes[n].armed_hang = Some(hang),
            Some((0, _, duration)) => {
                self.log_notable(Kind::Fault, Some(n), format_args!("stalls because of a hang fault"));
                if is_group {
                    self.coverage.hit("stalled during fan-out");
                }
                self.history.faults.push((FaultKind::Pause, self.now, self.now + duration));
                self.history.set_fault_site(FaultSite::Node(n as u8));
                self.apply_node_fault(
                    n,
                    FaultKind::Pause,
                    &FaultFields { duration: Nanos(duration), ..FaultFields::default() },
                    false,
                );
            }
            Some((remaining, trigger, duration)) => self.nodes[n].armed_hang = Some((remaining - 1, trigger, duration)),
            None => {}
        }
    }

    /// Shuts down `node` as soon as the cluster is healthy, and schedules the restart of the next node after `interval`
    /// nanoseconds.
    pub(super) fn continue_rolling_restart(&mut self, node: usize, interval: u64) {
        if self.phase != Phase::Active {
            return;
        }
        if !self.is_cluster_healthy() {
            return self.schedule(100 * MS, Event::RollingRestart { node, interval });
        }
        if node == self.nodes.len() {
            return self.coverage.hit("rolling restart completed");
        }
        let down = Nanos(self.random_downtime());
        self.apply_node_fault(node, FaultKind::Shutdown, &FaultFields { down, ..FaultFields::default() }, false);
        self.schedule(interval, Event::RollingRestart { node: node + 1, interval });
    }

    /// Returns the nodes that a fault affects. Called when the fault starts, because the leader may change later.
    pub(super) fn resolve_fault_targets(&mut self, f: &FaultFields) -> Vec<usize> {
        match f.node {
            Target::Node(n) => vec![usize::from(n) % self.nodes.len()],
            Target::All => (0..self.nodes.len()).collect(),
            Target::Zone(zone) => (0..self.nodes.len()).filter(|n| self.zone(*n) == Some(zone)).collect(),
            Target::Leader => {
                let slot = SlotId(f.slot);
                vec![self.pick_slot_leader(slot).unwrap_or(usize::from(f.slot) % self.nodes.len())]
            }
        }
    }

    /// Applies the scenario's startup faults to node `n`: one shard starts later than the others, or a cold disk makes
    /// the first syncs slow.
    pub(super) fn apply_startup_faults(&mut self, n: usize) {
        let shard_delay = self.scenario.node.shard_delay.0;
        let cold_sync = self.scenario.node.cold_sync.0;
        let shards = self.running_shard_count(n);
        if self.phase > Phase::Active {
            return;
        }
        // The production runtime starts all shards at the same time.
        if shard_delay > 0 && shards > 1 && self.runtime.is_none() {
            let shard = (self.incarnation(n) % u64::from(shards)) as u8;
            self.coverage.late_starts += 1;
            self.history.faults.push((FaultKind::Pause, self.now, self.now + shard_delay));
            self.history.set_fault_site(FaultSite::Shard(n as u8, shard));
            self.pause_shard(n, shard, self.now + shard_delay);
        }
        if cold_sync > 0 {
            self.history.faults.push((FaultKind::SlowDisk, self.now, self.now + SEC));
            self.history.set_fault_site(FaultSite::Node(n as u8));
            self.nodes[n].storage.slow_until = self.now + SEC;
            self.nodes[n].storage.extra_sync_latency = cold_sync;
        }
    }

    /// Starts a fault that does not target a specific node. Ignores all other kinds of faults.
    fn start_global_fault(&mut self, kind: FaultKind, f: &FaultFields) {
        match kind {
            FaultKind::Freeze => self.freeze_random_conns(f.share, true),
            FaultKind::RollingRestart => self.continue_rolling_restart(0, f.duration.0),
            FaultKind::Flood => self.flood(f.after, f.amount.unsigned_abs() as u32),
            FaultKind::Storm => {
                for conn in 0..self.conns.len() as u32 {
                    if self.conns[conn as usize].client_open && self.rng.fault.chance(f.share) {
                        // In 20% of the cases, the connection breaks without the server noticing.
                        let server_notified = self.rng.fault.chance(800);
                        self.abort_conn(conn, server_notified);
                    }
                }
            }
            _ => {}
        }
    }

    /// Starts or ends a fault of the process, disk or clock of node `n`. Ignores all other kinds of faults.
    pub(super) fn apply_node_fault(&mut self, n: usize, kind: FaultKind, f: &FaultFields, is_end: bool) {
        let until = self.now + f.duration.0;
        match kind {
            FaultKind::LowSpace => {
                let storage = &mut self.nodes[n].storage;
                storage.low_space_until = storage.low_space_until.max(if is_end { 0 } else { until });
                self.notify_disk_space(n);
            }
            FaultKind::LowLimits => self.reload_limits(n, !is_end),
            // The remaining kinds end by themselves or have no duration.
            _ if is_end => {}
            FaultKind::Hang => self.nodes[n].armed_hang = Some((f.after, f.trigger, f.duration.0)),
            FaultKind::Crash => self.arm_crash(n, f),
            FaultKind::Shutdown if self.is_up(n) && !self.nodes[n].process.is_asked_to_stop() => {
                self.request_stop(n, f.down.0);
            }
            FaultKind::DiskStall => {
                let storage = &mut self.nodes[n].storage;
                storage.stall_until = storage.stall_until.max(until);
            }
            FaultKind::ReadStall => {
                let storage = &mut self.nodes[n].storage;
                storage.read_stall_until = storage.read_stall_until.max(until);
            }
            FaultKind::SlowDisk => {
                self.nodes[n].storage.slow_until = until;
                self.nodes[n].storage.extra_sync_latency = f.amount.unsigned_abs() * MS;
            }
            FaultKind::DiskFull => self.nodes[n].storage.full_until = until,
            FaultKind::SyncError => self.nodes[n].storage.sync_error_until = until,
            FaultKind::ReadError => self.nodes[n].storage.read_error_until = until,
            FaultKind::LoadError => self.nodes[n].storage.load_errors.push((f.rows, f.after)),
            FaultKind::ClockJump => {
                self.nodes[n].clock.jump(f.amount);
                self.coverage.clock_back += u64::from(f.amount < 0);
                self.coverage.clock_hour_back += u64::from(f.amount == -HOUR_MS);
                self.coverage.clock_hour_ahead += u64::from(f.amount == HOUR_MS);
            }
            FaultKind::Pause => {
                let shards = self.running_shard_count(n);
                // The production runtime can only pause a whole node.
                if self.send_to_runtime(RuntimeCommand::Pause(n, until)) {
                    return;
                }
                // Shard 255 means "all shards".
                for shard in (0..shards).filter(|s| f.shard == 255 || *s == f.shard) {
                    self.pause_shard(n, shard, until);
                }
            }
            _ => {}
        }
    }

    /// Returns the other end of a link fault at node `n`. If the fault names `n` as both ends, that is the next node.
    pub(super) fn other_end(&self, n: usize, f: &FaultFields) -> usize {
        let to = usize::from(f.to) % self.nodes.len();
        if to == n { (n + 1) % self.nodes.len() } else { to }
    }

    /// Starts (if `on` is `true`) or ends a fault of the links of node `n`, or an `idle` fault, which pauses the
    /// workload. Ignores all other kinds of faults.
    fn apply_link_fault(&mut self, n: usize, kind: FaultKind, f: &FaultFields, on: bool) {
        let node_count = self.nodes.len();
        let other = self.other_end(n, f);
        if kind == FaultKind::Idle {
            self.idle_faults = if on { self.idle_faults + 1 } else { self.idle_faults.saturating_sub(1) };
        }
        if n == other {
            // A standalone node has no links.
            return;
        }
        match kind {
            FaultKind::Partition => {
                self.set_partition(n, other, on);
                self.set_partition(other, n, on);
            }
            FaultKind::OneWay | FaultKind::BlockShardMsgs | FaultKind::DropLarge => {
                for (from, to) in self.fault_directions(n, f) {
                    // With the production runtime, the simulated network cannot block only some frames, so it blocks
                    // all traffic in that direction.
                    if kind == FaultKind::OneWay || self.runtime.is_some() {
                        self.set_partition(from, to, on);
                    } else if kind == FaultKind::BlockShardMsgs {
                        self.set_shard_msgs_blocked(from, to, on);
                    } else {
                        self.set_size_limit(from, to, f.amount.unsigned_abs() as usize, on);
                    }
                }
            }
            FaultKind::Flap if on => self.start_flapping(n, f),
            FaultKind::Isolate => {
                for other in (0..node_count).filter(|o| *o != n) {
                    self.set_partition(n, other, on);
                    self.set_partition(other, n, on);
                }
            }
            FaultKind::SlowNet => {
                let factor = f.amount.unsigned_abs();
                if on {
                    self.latency_factors.push(factor);
                } else if let Some(index) = self.latency_factors.iter().position(|other| *other == factor) {
                    self.latency_factors.swap_remove(index);
                }
                self.send_to_runtime(RuntimeCommand::LatencyFactor(self.latency_factor()));
            }
            // With the production runtime, a partition holds back data without losing it, so it has the same effect as
            // a delay.
            FaultKind::Delay if self.runtime.is_some() => {
                self.set_partition(n, other, on);
                self.set_partition(other, n, on);
            }
            FaultKind::Delay if on => {
                let link = self.link_between(n, other).0;
                let stalled_until = &mut self.node_links[link].stalled_until;
                *stalled_until = (*stalled_until).max(self.now + f.duration.0);
            }
            FaultKind::Reset if on && self.send_to_runtime(RuntimeCommand::ResetLink(n, other)) => {}
            FaultKind::Reset if on => {
                let link = self.link_between(n, other).0;
                self.break_link(link, 5 * MS, true);
            }
            _ => {}
        }
    }

    /// Returns the multiplier for the latency between nodes. It is 1 unless a `slow-net` fault is active.
    #[must_use]
    pub fn latency_factor(&self) -> u64 {
        self.latency_factors.iter().copied().fold(1, u64::max)
    }

    /// Returns `true` if a fault of this kind must be undone when its duration is over.
    pub(super) const fn needs_end_event(&self, kind: FaultKind) -> bool {
        kind.needs_undo() || (self.runtime.is_some() && matches!(kind, FaultKind::Delay))
    }

    /// Ends all active link faults and `idle` faults.
    pub(super) fn end_link_faults(&mut self) {
        self.idle_faults = 0;
        for index in 0..self.fault_targets.len() {
            let kind = self.scenario.faults[index].kind;
            let f = self.scenario.faults[index].fields.clone();
            for n in std::mem::take(&mut self.fault_targets[index]) {
                if self.needs_end_event(kind) {
                    self.apply_link_fault(n, kind, &f, false);
                }
            }
        }
    }

    /// Notifies every shard of node `n` whether disk space is currently low.
    pub(super) fn notify_disk_space(&mut self, n: usize) {
        let low = self.now < self.nodes[n].storage.low_space_until;
        for shard in 0..self.running_shard_count(n) {
            self.deliver_input(n, shard, Input::DiskSpace { low });
        }
    }

    /// Arms a crash of node `n`. The first `f.after` trigger events pass, and the crash fires at the next one, or after
    /// 5 seconds at the latest. With the default trigger (`Trigger::Outputs`) and `f.after == 0`, the crash fires
    /// immediately.
    fn arm_crash(&mut self, n: usize, f: &FaultFields) {
        if !self.is_up(n) {
            return;
        }
        self.last_crash_id += 1;
        let armed = ArmedCrash {
            id: self.last_crash_id,
            trigger: f.trigger,
            remaining: f.after,
            keep: f.keep,
            downtime: f.down.0,
        };
        self.nodes[n].armed_crash = Some(armed);
        if f.after == 0 && f.trigger == Trigger::Outputs {
            self.fire_armed_crash(n);
            return;
        }
        // Crash even if the node is idle and the trigger never occurs.
        self.schedule(5 * SEC, Event::CrashDeadline { node: n, crash_id: armed.id });
    }

    pub(super) fn on_crash_deadline(&mut self, n: usize, crash_id: u64) {
        if self.nodes[n].armed_crash.is_some_and(|a| a.id == crash_id) && self.phase == Phase::Active {
            self.fire_armed_crash(n);
        }
    }

    /// If `on` is set, makes `share` per mille of the clients stop reading. Otherwise, makes all clients resume.
    fn freeze_random_conns(&mut self, share: u32, on: bool) {
        for conn in 0..self.conns.len() as u32 {
            let c = &self.conns[conn as usize];
            if c.client_open && (!on || self.rng.fault.chance(share)) {
                self.set_frozen(conn, on);
            }
        }
    }
}
