//! Fault injection: starts and ends the episodes of a plan, and crashes and restarts nodes. An [`Episode`] is a fault
//! with a start time and a duration.

use super::cluster::{Cluster, Event};
use super::net::NetConditions;
use super::plan::{Episode, FaultKind};
use super::slot::{Command, SlotState};
use super::{GroupNo, MS, NodeNo, SLOT};
use wukong_core::ids::Epoch;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::fast_election::CampaignOrder;
use wukong_core::raft::group::{Input, Role};
use wukong_core::time::Instant;

impl Cluster {
    /// Starts node `n` from its durable state with a new incarnation. Does nothing if the node is alive or a fault
    /// keeps it down.
    pub fn start(&mut self, n: NodeNo) {
        if self.nodes[n].alive || self.nodes[n].down_faults > 0 {
            return;
        }
        let node = &mut self.nodes[n];
        node.alive = true;
        node.incarnation += 1;
        node.timer_at = u64::MAX;
        node.timer_local_at = Instant::NEVER;
        node.dropped_replicas = 0;
        node.disk.queue.clear();
        node.disk.syncing = 0;
        node.disk.fail_next_sync = false;
        let snapshot = node.durable[SLOT].as_ref().and_then(|d| d.snapshot.as_ref()).map(|s| s.id);
        let base = snapshot.and_then(|id| self.snapshots.get(&id));
        self.nodes[n].slot = base.map_or_else(SlotState::default, |s| SlotState::clone(s));
        for durable in self.nodes[n].durable.iter_mut().flatten() {
            if durable.detect_corruption() {
                self.coverage.hit("corruption detected");
            }
        }
        // Channels are loaded on demand.
        self.load_replica(n, SLOT);
        let hw = self.nodes[n].groups[SLOT].as_ref().map_or(0, |l| l.raft.hw());
        self.on_committed(n, SLOT, hw);
        self.print_event(n, &format_args!("starts, incarnation {}", self.nodes[n].incarnation));
        self.step(n, SLOT, Input::Tick);
        self.arm_timer(n);
        self.notify_peer_up(n);
    }

    /// Crashes node `n`. A random prefix of its pending writes becomes durable, and the rest is lost.
    pub fn crash(&mut self, n: NodeNo) {
        if !self.nodes[n].alive {
            return;
        }
        self.coverage.hit("crash");
        self.print_event(n, &"crashes");
        let node = &mut self.nodes[n];
        node.alive = false;
        node.boot_id += 1;
        node.paused_until = 0;
        let writes = std::mem::take(&mut node.disk.queue);
        node.disk.syncing = 0;
        let surviving = self.disk_rng.index(writes.len() + 1);
        if surviving < writes.len() {
            self.coverage.hit("crash lost writes");
        }
        if surviving > 0 {
            self.coverage.hit("crash kept unsynced writes");
        }
        let node = &mut self.nodes[n];
        for w in writes.into_iter().take(surviving) {
            if let Some(d) = node.durable[w.group].as_mut().filter(|d| d.generation == w.generation) {
                d.apply(w.ops);
            }
        }
        node.groups.iter_mut().for_each(|g| *g = None);
        node.deadlines.fill(Instant::NEVER);
        node.barriers.clear();
        // Reset each link of the node with a probability of 50%, which drops the messages in flight on it.
        for other in 0..self.plan.nodes {
            for link in [self.link_index(n, other), self.link_index(other, n)] {
                self.links[link].connection += u32::from(self.net_rng.chance(500));
            }
        }
    }

    /// Fails all pending writes of node `n`. If a replica enters `Role::Failed` as a result, the node crashes and
    /// restarts 300 ms later.
    pub fn on_sync_failed(&mut self, n: NodeNo) {
        self.coverage.hit("sync failed");
        let batch: Vec<_> = self.nodes[n].disk.queue.drain(..).collect();
        for w in batch {
            let is_current = self.nodes[n].groups[w.group].as_ref().is_some_and(|l| l.generation == w.generation);
            if is_current {
                self.step(n, w.group, Input::PersistFailed(w.token));
            }
        }
        let failed = self.nodes[n].groups.iter().flatten().any(|l| l.raft.role() == Role::Failed);
        if failed {
            self.crash(n);
            self.heap.push(self.now + 300 * MS, Event::Resume { node: n as u16 });
        }
    }

    /// Resumes node `n` after a pause, or restarts it after a failed sync.
    pub fn resume(&mut self, n: NodeNo) {
        if self.nodes[n].alive {
            self.arm_timer(n);
        } else {
            self.start(n);
        }
    }

    /// Announces that `nodes` (all nodes if `None`) are reachable again after a network fault or a pause.
    fn notify_peers_up(&mut self, nodes: Option<Vec<NodeNo>>) {
        for n in nodes.unwrap_or_else(|| (0..self.plan.nodes).collect()) {
            if self.nodes[n].alive {
                self.notify_peer_up(n);
            }
        }
    }

    /// Passes `Input::PeerUp` for node `n` to the replicas on the other nodes. Skips nodes that are down, paused or
    /// partitioned from `n`.
    fn notify_peer_up(&mut self, n: NodeNo) {
        let peer = self.nodes[n].me();
        for other in (0..self.plan.nodes).filter(|o| *o != n) {
            if self.links[self.link_index(n, other)].is_partitioned()
                || self.links[self.link_index(other, n)].is_partitioned()
            {
                continue;
            }
            for g in 0..=self.plan.channels {
                if self.has_replica(other, g) && self.nodes[other].paused_until <= self.now {
                    let knows_peer_quiesced =
                        |l: &super::node::LiveReplica| l.raft.is_quiesced() && l.raft.is_peer_quiesced(peer);
                    let was_quiesced = self.nodes[other].groups[g].as_ref().is_some_and(|l| l.raft.is_quiesced());
                    let peer_quiesced = self.nodes[other].groups[g].as_ref().is_some_and(knows_peer_quiesced);
                    self.step(other, g, Input::PeerUp(peer));
                    if was_quiesced && self.nodes[other].groups[g].as_ref().is_some_and(|l| !l.raft.is_quiesced()) {
                        self.check_wakeup(other, g, peer, peer_quiesced);
                    }
                }
            }
            self.arm_timer(other);
        }
    }

    /// Passes `Input::PeerDown` for node `n` to the replicas on the other nodes. Skips nodes that are down or paused.
    fn notify_peer_down(&mut self, n: NodeNo) {
        let peer = self.nodes[n].me();
        let order = if self.plan.seed.is_multiple_of(2) { CampaignOrder::Ascending } else { CampaignOrder::Descending };
        for other in (0..self.plan.nodes).filter(|o| *o != n) {
            for g in 0..=self.plan.channels {
                if self.has_replica(other, g) && self.nodes[other].paused_until <= self.now {
                    self.coverage.hit("peer down notified");
                    self.step(other, g, Input::PeerDown { peer, order });
                }
            }
            self.arm_timer(other);
        }
    }

    /// Called after `PeerUp` for `peer` has woken a quiesced group (an idle group whose timers were stopped). Reports a
    /// violation if the wakeup was unnecessary, because `peer` was already up to date and quiesced. See invariant I30
    /// in docs/spec/cluster-and-raft.md, and mutant M35.
    fn check_wakeup(&mut self, n: NodeNo, g: GroupNo, peer: Replica, peer_quiesced: bool) {
        self.coverage.hit("woken from quiescence");
        let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
        let end = live.raft.log().end();
        let up_to_date = self
            .locate(peer)
            .and_then(|p| self.nodes[p].durable[g].as_ref())
            .is_some_and(|d| d.generation == live.generation && d.items.log.end() == end);
        let leader_knows_end = live.raft.peer_durable(peer) == Some(end);
        if up_to_date && leader_knows_end && peer_quiesced {
            self.report_violation("I30", format!("n{n} wakes quiesced g{g} for {peer:?}, which is already up to date"));
        }
    }

    /// Injects the fault of episode `e` and schedules its end. Skips the episode if the recovery phase has started, or
    /// if the fault could destroy the data of a quorum.
    pub fn start_episode(&mut self, e: usize) {
        let episode = self.episodes[e];
        if episode.trigger.is_some() {
            self.waiting_episodes.retain(|other| other.trigger != episode.trigger);
            return self.waiting_episodes.push(episode);
        }
        if self.recovering || !self.is_allowed(episode.kind) {
            return;
        }
        self.episode_active[e] = true;
        // 99 is a placeholder node number for events of the whole cluster.
        self.print_event(99, &format_args!("fault starts: {}", super::plan_text::format_fault(episode.kind)));
        let end = (episode.at_ms + episode.duration_ms).min(self.plan.duration_ms) * MS;
        self.heap.push(end.max(self.now), Event::EndEpisode(e as u32));
        match episode.kind {
            FaultKind::Reset(n) => self.reset_connections(n),
            FaultKind::Stall(a, b) => {
                for link in [self.link_index(a, b), self.link_index(b, a)] {
                    self.links[link].stalled_until = end;
                }
            }
            FaultKind::Crash(n) => self.take_down(n),
            FaultKind::CrashAll => (0..self.plan.nodes).for_each(|n| self.take_down(n)),
            FaultKind::Pause(n) => {
                self.coverage.hit("paused");
                // A short pause must not end a longer one early, because events were already deferred to the end of the
                // longer one.
                let until = self.nodes[n].paused_until.max(end);
                self.nodes[n].paused_until = until;
                self.heap.push(end, Event::Resume { node: n as u16 });
            }
            FaultKind::FailSync(n) => self.nodes[n].disk.fail_next_sync = true,
            FaultKind::ReadFaults(n, per_mille) => self.nodes[n].disk.read_fault_rate = per_mille,
            FaultKind::SlowDisk(n, ms) => self.nodes[n].disk.extra_latency = ms * MS,
            FaultKind::Wipe(n) => self.wipe(n),
            FaultKind::Corrupt(n) => self.corrupt_entry(n),
            FaultKind::Transfer(to) => {
                if let Some(n) = self.slot_leader() {
                    self.transfer_leadership(n, self.nodes[to].me());
                }
            }
            FaultKind::SlotVotersWithout(n) => {
                self.target_voters = (0..self.plan.nodes).filter(|other| *other != n).take(self.plan.voters).collect();
            }
            FaultKind::SlotVoters(mask) => {
                self.target_voters = (0..self.plan.nodes).filter(|n| mask >> n & 1 == 1).collect();
            }
            FaultKind::Evict(n) => {
                self.nodes[n].evict_faults += 1;
                self.maybe_evict_channels(n, 1_000);
            }
            FaultKind::BlockChannels(n) => self.nodes[n].block_faults += 1,
            FaultKind::StepDown(n) => self.set_stepped_down(n, true),
            FaultKind::Recreate(c) => self.recreate_channel(c),
            FaultKind::Compact => self.compact_logs(),
            FaultKind::Burst => self.propose_burst(),
            FaultKind::Idle => self.client_pauses += 1,
            FaultKind::Partition(..) | FaultKind::OneWay(..) | FaultKind::Isolate(_) | FaultKind::Split(_) => {
                self.set_partition(episode.kind, true)
            }
            FaultKind::SlowNet(_) | FaultKind::LossyNet(_) | FaultKind::LateMessages(_) => self.update_net_conditions(),
        }
        if let (FaultKind::Crash(n) | FaultKind::Isolate(n) | FaultKind::Reset(n), true) =
            (episode.kind, self.plan.notify_peer_down)
        {
            self.notify_peer_down(n);
        }
    }

    /// Schedules the episode that waits for a message of the kind `name`, if any. `nodes` are the sender and the
    /// receiver of the message.
    pub fn start_waiting_episode(&mut self, name: &str, nodes: [NodeNo; 2]) {
        let Some(at) = self.waiting_episodes.iter().position(|episode| episode.trigger == Some(name)) else { return };
        let episode = self.waiting_episodes.remove(at);
        self.coverage.hit(if name == "LogItems" { "recovery interrupted" } else { "fault triggered" });
        let kind = super::plan_text::with_nodes(episode.kind, nodes);
        self.schedule_episodes(vec![Episode { at_ms: self.now / MS, kind, trigger: None, ..episode }]);
    }

    /// Removes the fault of episode `e`. Does nothing if the episode is not active.
    pub fn end_episode(&mut self, e: usize) {
        if !std::mem::take(&mut self.episode_active[e]) {
            return;
        }
        let kind = self.episodes[e].kind;
        self.print_event(99, &format_args!("fault ends: {}", super::plan_text::format_fault(kind)));
        match kind {
            FaultKind::Crash(n) | FaultKind::Wipe(n) | FaultKind::Corrupt(n) => self.bring_up(n),
            FaultKind::CrashAll => (0..self.plan.nodes).for_each(|n| self.bring_up(n)),
            FaultKind::FailSync(n) => self.nodes[n].disk.fail_next_sync = false,
            FaultKind::ReadFaults(n, _) => self.nodes[n].disk.read_fault_rate = 0,
            FaultKind::SlowDisk(n, _) => self.nodes[n].disk.extra_latency = 0,
            FaultKind::Evict(n) => self.nodes[n].evict_faults -= 1,
            FaultKind::BlockChannels(n) => self.nodes[n].block_faults -= 1,
            FaultKind::StepDown(n) => self.set_stepped_down(n, false),
            FaultKind::Idle => self.client_pauses -= 1,
            FaultKind::Partition(..) | FaultKind::OneWay(..) | FaultKind::Isolate(_) | FaultKind::Split(_) => {
                self.set_partition(kind, false);
                self.notify_peers_up(super::plan_text::affected_nodes(kind));
            }
            FaultKind::SlowNet(_) | FaultKind::LossyNet(_) | FaultKind::LateMessages(_) => {
                self.update_net_conditions();
                self.notify_peers_up(None);
            }
            FaultKind::Stall(..) | FaultKind::Pause(_) => self.notify_peers_up(super::plan_text::affected_nodes(kind)),
            // The other faults are one-time actions, so there is nothing to undo.
            _ => {}
        }
    }

    /// Returns `true` if the fault may be injected now. Only wipes and corruptions are restricted.
    ///
    /// Raft tolerates data loss only on a minority of the voters. A wipe or corruption is therefore allowed only if a
    /// majority of the voters still have their data afterwards. In addition, all nodes must be alive, and the slot must
    /// have its target voters.
    fn is_allowed(&self, kind: FaultKind) -> bool {
        let (FaultKind::Wipe(n) | FaultKind::Corrupt(n)) = kind else { return true };
        let keeps_quorum = |c: &Config| c.has_quorum(|r| self.is_intact(r) && self.locate(r) != Some(n));
        let all_keep_quorum = self.nodes.iter().filter_map(|x| x.slot_replica()).all(|s| keeps_quorum(s.membership()));
        // A node that is down may hold an older config that the check above does not see, so require all nodes to be
        // alive.
        all_keep_quorum && self.nodes.iter().all(|x| x.alive) && self.has_target_voters()
    }

    /// Crashes node `n` and keeps it down until a matching call of `bring_up`.
    fn take_down(&mut self, n: NodeNo) {
        self.nodes[n].down_faults += 1;
        self.crash(n);
    }

    fn bring_up(&mut self, n: NodeNo) {
        self.nodes[n].down_faults = self.nodes[n].down_faults.saturating_sub(1);
        self.start(n);
    }

    fn reset_connections(&mut self, n: NodeNo) {
        for other in 0..self.plan.nodes {
            for link in [self.link_index(n, other), self.link_index(other, n)] {
                self.links[link].connection += 1;
            }
        }
    }

    fn set_partition(&mut self, kind: FaultKind, enable: bool) {
        for from in 0..self.plan.nodes {
            for to in 0..self.plan.nodes {
                let affected = from != to
                    && match kind {
                        FaultKind::Partition(a, b) => (from, to) == (a, b) || (from, to) == (b, a),
                        FaultKind::OneWay(a, b) => (from, to) == (a, b),
                        FaultKind::Isolate(a) => from == a || to == a,
                        FaultKind::Split(k) => (from < k) != (to < k),
                        _ => false,
                    };
                if affected {
                    let link = self.link_index(from, to);
                    let l = &mut self.links[link];
                    l.partitions = if enable { l.partitions + 1 } else { l.partitions - 1 };
                    // When a partition starts, reset the link with a probability of 50%.
                    l.connection += u32::from(enable && self.net_rng.chance(500));
                }
            }
        }
    }

    /// Recomputes the network conditions from the active episodes.
    fn update_net_conditions(&mut self) {
        let kinds = self.episodes.iter().zip(&self.episode_active).filter(|(_, a)| **a).map(|(e, _)| e.kind);
        let mut conditions = NetConditions { latency: self.plan.latency_us * 1_000, ..NetConditions::default() };
        for kind in kinds {
            match kind {
                FaultKind::SlowNet(x) => conditions.latency = (conditions.latency * x).min(300 * MS),
                FaultKind::LateMessages(x) => conditions.late_rate = x,
                FaultKind::LossyNet(x) => {
                    conditions.loss_rate = x;
                    conditions.duplicate_rate = x / 2;
                    conditions.reorder = true;
                }
                _ => {}
            }
        }
        self.net_conditions = conditions;
    }

    /// Takes node `n` down and erases its disk. The node gets a new store id, so Raft treats it as a different replica.
    fn wipe(&mut self, n: NodeNo) {
        self.coverage.hit("disk wiped");
        self.take_down(n);
        self.erase_logs(n, u64::MAX);
        let node = &mut self.nodes[n];
        node.wipes += 1;
        node.incarnation = 0;
        node.deleted_epoch = Epoch(0);
    }

    /// Takes node `n` down and marks a random entry in one of its logs as corrupt.
    fn corrupt_entry(&mut self, n: NodeNo) {
        self.take_down(n);
        let random = self.choice_rng.u64();
        let with_log: Vec<GroupNo> = (0..=self.plan.channels)
            .filter(|g| {
                self.nodes[n].durable[*g].as_ref().is_some_and(|d| d.items.log.end().index > d.items.log.base.index)
            })
            .collect();
        if with_log.is_empty() {
            return;
        }
        let g = with_log[random as usize % with_log.len()];
        if let Some(d) = self.nodes[n].durable[g].as_mut() {
            let base = d.items.log.base.index;
            let end = d.items.log.end().index;
            d.corrupt_at = Some(base + 1 + (random >> 20) % (end - base));
        }
    }

    /// Proposes the deletion of channel `g`. The operator later creates the channel again with a new generation.
    fn recreate_channel(&mut self, g: GroupNo) {
        let Some(n) = self.slot_leader() else { return };
        let Some(&generation) = self.nodes[n].slot.channels.get(&g) else { return };
        self.coverage.hit("channel recreated");
        self.propose_command(n, Command::Delete(g, generation));
    }

    /// Makes node `n` give up its leaderships and stop campaigning, or lets it campaign again.
    fn set_stepped_down(&mut self, n: NodeNo, is_stepped_down: bool) {
        let is_running = self.is_running(n);
        for g in 0..=self.plan.channels {
            let Some(live) = self.nodes[n].groups[g].as_mut() else { continue };
            live.raft.allow_campaigning(!is_stepped_down);
            self.nodes[n].deadlines[g] = live.raft.deadline();
            let Some(live) = self.nodes[n].groups[g].as_mut().filter(|_| is_stepped_down && is_running) else {
                continue;
            };
            live.raft.quiesce_soon();
            live.raft.expire_transfer();
            self.step(n, g, Input::Tick);
        }
        if is_stepped_down && is_running {
            self.step(n, SLOT, Input::Resign);
        }
        self.arm_timer(n);
    }
}
