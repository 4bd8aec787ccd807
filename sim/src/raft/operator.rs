//! The simulated operator, which creates channels and moves the slot to its *target voters*
//! ([`Cluster::target_voters`]).
//!
//! A move has these steps (cluster-and-raft 4.18, R4 and R5):
//!
//! 1. Each target node without a replica creates one, and the slot's leader adds it as a learner.
//! 2. The leader enters the joint config.
//! 3. The leader collects the log ends of each channel until the channel's barrier is passed. It leads the channels in
//!    which an incoming voter is behind.
//! 4. The leader leaves the joint config.
//! 5. The nodes that are no longer members delete their replicas of the slot and of its channels.

use super::barrier::{Barrier, can_report_log_ends};
use super::cluster::{BarrierMessage, Cluster, Event, Header};
use super::disk::DurableState;
use super::ghost::{GroupId, LostLog};
use super::slot::{Command, SlotState};
use super::workload::COMMAND_CTX_BASE;
use super::{NodeNo, SLOT, node_of};
use std::sync::Arc;
use wukong_core::ids::Position;
use wukong_core::raft::barrier::BarrierRound;
use wukong_core::raft::config::{ConfChange, Config, Replica};
use wukong_core::raft::group::{Input, RaftGroup, StoredState};

/// The `ctx` of the operator's requests. No client waits for their outcomes.
const OPERATOR_CTX: u64 = COMMAND_CTX_BASE - 1;

impl Cluster {
    /// Takes the next step of the operator on every running node.
    ///
    /// Every node that believes that it leads the slot acts as the leader. A real operator cannot know whether a leader
    /// is stale, or whether it has committed anything in its epoch.
    pub fn run_operator(&mut self) {
        for n in 0..self.plan.nodes {
            if !self.is_running(n) {
                continue;
            }
            if self.target_voters.contains(&n) {
                self.create_slot_replica(n);
            } else if self.is_obsolete(n) && self.choice_rng.chance(250) {
                // The delay gives a removed replica time to learn of its removal, or to disturb the others.
                self.delete_replicas(n);
            }
            self.reconfigure_slot(n);
            if self.nodes[n].is_slot_leader() {
                self.create_missing_channels(n);
                self.transfer_if_corrupt(n);
            }
            self.drain_local_inputs();
        }
    }

    /// Returns the running node that leads the slot in the highest epoch, if there is one.
    #[must_use]
    pub fn slot_leader(&self) -> Option<NodeNo> {
        let leaders = (0..self.plan.nodes).filter(|n| self.is_running(*n) && self.nodes[*n].is_slot_leader());
        leaders.max_by_key(|n| self.nodes[*n].slot_replica().map(RaftGroup::epoch))
    }

    /// Returns `true` if all channels exist, and the slot has committed a config with only the target voters.
    #[must_use]
    pub fn has_target_voters(&self) -> bool {
        let Some(leader) = self.slot_leader().map(|n| &self.nodes[n]) else { return false };
        let is_complete = |slot: &RaftGroup| {
            let config = slot.membership();
            !config.is_joint() && self.next_change(config).is_none() && slot.config_index() <= slot.hw()
        };
        leader.slot_replica().is_some_and(is_complete) && leader.slot.channels.len() == self.plan.channels
    }

    /// Returns `true` if the store of `r` has a replica of the slot, and none of its logs is corrupt.
    #[must_use]
    pub fn is_intact(&self, r: Replica) -> bool {
        let disks = self.locate(r).map(|n| &self.nodes[n].durable);
        disks.is_some_and(|disks| disks[SLOT].is_some() && !disks.iter().flatten().any(DurableState::is_corrupt))
    }

    /// Proposes the creation of each channel that the slot on node `n` does not have.
    pub fn create_missing_channels(&mut self, n: NodeNo) {
        for g in 1..=self.plan.channels {
            if !self.nodes[n].slot.channels.contains_key(&g) {
                self.propose_command(n, Command::Create(g));
            }
        }
    }

    /// Asks the slot's replica on node `n` to transfer its leadership to `target`.
    pub fn transfer_leadership(&mut self, n: NodeNo, target: Replica) {
        self.queue_input(n, SLOT, Input::Transfer { ctx: OPERATOR_CTX, target });
    }

    /// Moves the slot's leadership away from node `n` if a channel is corrupt there. Only another leader can repair it.
    fn transfer_if_corrupt(&mut self, n: NodeNo) {
        let node = &self.nodes[n];
        let is_corrupt = |(g, generation): (&usize, &u64)| {
            node.durable[*g].as_ref().is_some_and(|d| d.generation == *generation && d.is_corrupt())
        };
        if let Some(slot) = node.slot_replica().filter(|_| node.slot.channels.iter().any(is_corrupt)) {
            let target = *self.choice_rng.pick(&slot.membership().voters);
            self.transfer_leadership(n, target);
        }
    }

    /// Creates an empty replica of the slot on node `n`, unless the node has one.
    pub fn create_slot_replica(&mut self, n: NodeNo) {
        let node = &mut self.nodes[n];
        if node.durable[SLOT].is_some() {
            return;
        }
        let stored = StoredState::for_new_replica(node.deleted_epoch, Arc::clone(&self.initial_config));
        let empty = DurableState::new(0, Arc::clone(&self.initial_config));
        node.durable[SLOT] = Some(DurableState { epoch: stored.epoch, needs_repair: stored.corrupt, ..empty });
        if self.ghost.deleted_epochs.contains_key(&node.me()) {
            self.coverage.hit("replica created again");
        }
        self.print_event(n, &"creates its replica of the slot");
        self.load_replica(n, SLOT);
        self.arm_timer(n);
        self.check_new_replica(n);
    }

    /// Returns `true` if node `n` has a replica of the slot, its removal is committed, and no leader is adding it
    /// again.
    fn is_obsolete(&self, n: NodeNo) -> bool {
        let me = self.nodes[n].me();
        let committed = self.committed_config();
        let is_adding = |slot: &RaftGroup| {
            slot.is_leader() && slot.membership().version > committed.version && slot.membership().is_member(me)
        };
        self.nodes[n].durable[SLOT].is_some()
            && !committed.is_member(me)
            && !self.nodes.iter().filter_map(|node| node.slot_replica()).any(is_adding)
    }

    /// Deletes all replicas on node `n`. The store keeps only the slot's epoch.
    fn delete_replicas(&mut self, n: NodeNo) {
        self.coverage.hit("replica deleted");
        self.print_event(n, &"deletes its replicas");
        (0..=self.plan.channels).for_each(|g| self.unload_replica(n, g));
        let node = &mut self.nodes[n];
        node.deleted_epoch = node.durable[SLOT].as_ref().map_or(node.deleted_epoch, |d| d.epoch);
        self.ghost.deleted_epochs.insert(node.me(), node.deleted_epoch);
        node.slot = SlotState::default();
        node.disk.syncing = 0;
        node.disk.queue.clear();
        self.erase_logs(n, self.committed_config().version);
        self.check_all_acks();
    }

    /// Erases the logs of node `n`, and records their ends in the ghost state (see [`LostLog`]).
    pub fn erase_logs(&mut self, n: NodeNo, counts_below_version: u64) {
        let replica = self.nodes[n].me();
        for (g, durable) in self.nodes[n].durable.iter_mut().enumerate() {
            let Some(d) = durable.take() else { continue };
            // The replica may also have acknowledged the entries that it lost to earlier corruption.
            let end = d.items.log.end().max(d.end_before_corruption.unwrap_or_default());
            self.ghost.group((g, d.generation)).lost_logs.push(LostLog { replica, end, counts_below_version });
        }
    }

    /// Returns the change that moves `config` toward the target voters, or `None` if it has exactly those members.
    fn next_change(&self, config: &Config) -> Option<ConfChange> {
        let target: Vec<Replica> = self.target_voters.iter().map(|n| self.nodes[*n].me()).collect();
        if let Some(obsolete) = config.learners.iter().find(|r| !target.contains(r)) {
            return Some(ConfChange::RemoveLearner(*obsolete));
        }
        if let Some(missing) = target.iter().find(|r| !config.is_member(**r)) {
            return Some(ConfChange::AddLearner(*missing));
        }
        (config.voters != target).then_some(ConfChange::ReplaceVoters(target))
    }

    /// Makes the operator act again within about one commit, when the leader may still have to reject a change.
    pub fn schedule_reconfiguration(&mut self) {
        let commit_us = 2 * self.plan.latency_us + self.plan.sync_us;
        self.heap.push(self.now + self.choice_rng.around(commit_us * 1_000), Event::Reconfigure);
    }

    /// If node `n` believes that it leads the slot, takes the next step toward the target voters.
    pub fn reconfigure_slot(&mut self, n: NodeNo) {
        let Some(slot) = self.nodes[n].slot_replica().filter(|slot| slot.is_leader() && self.is_running(n)) else {
            return;
        };
        if let Some(round) = slot.barrier_round() {
            return self.run_barriers(n, round);
        }
        // A corrupt majority of the incoming voters could never be repaired.
        let is_safe = |change: &ConfChange| match change {
            ConfChange::ReplaceVoters(voters) => Config::with_voters(voters.clone()).has_quorum(|r| self.is_intact(r)),
            _ => true,
        };
        if let Some(change) = self.next_change(slot.membership()).filter(is_safe) {
            self.queue_input(n, SLOT, Input::ProposeConfig { ctx: OPERATOR_CTX, change });
        }
    }

    /// Requests the log ends of the channels that have not passed their barrier, and repairs the voters that lag.
    fn run_barriers(&mut self, n: NodeNo, round: BarrierRound) {
        let node = &mut self.nodes[n];
        node.barriers.retain(|_, barrier| barrier.round() == round);
        let channels: Vec<GroupId> = node.slot.channels.iter().map(|(g, generation)| (*g, *generation)).collect();
        for id in channels {
            let node = &mut self.nodes[n];
            let Some(slot) = node.groups[SLOT].as_ref().map(|live| &live.raft) else { return };
            let Some(new_barrier) = Barrier::start(slot) else { return };
            let barrier = node.barriers.entry(id).or_insert(new_barrier);
            if barrier.is_passed(slot) {
                continue;
            }
            let lagging: Vec<Replica> = barrier.lagging().collect();
            let voters = slot.membership().all_voters();
            if !lagging.is_empty() {
                self.coverage.hit("barrier waited for a voter");
                self.lead_channel(n, id.0);
            }
            lagging.into_iter().for_each(|voter| self.queue_input(n, id.0, Input::WakeForRepair(voter)));
            for voter in voters {
                self.send_barrier_message(n, node_of(voter), id, BarrierMessage::Request(round, voter));
            }
        }
        self.leave_joint_if_passed(n);
    }

    fn leave_joint_if_passed(&mut self, n: NodeNo) {
        let node = &self.nodes[n];
        let Some(slot) = node.slot_replica().filter(|slot| slot.barrier_round().is_some()) else { return };
        let is_passed = |id: GroupId| node.barriers.get(&id).is_some_and(|barrier| barrier.is_passed(slot));
        if node.slot.channels.iter().all(|(g, generation)| is_passed((*g, *generation))) {
            self.coverage.hit("barrier passed");
            self.queue_input(n, SLOT, Input::ProposeConfig { ctx: OPERATOR_CTX, change: ConfChange::LeaveJoint });
        }
    }

    /// Sends a barrier message over the simulated network, which may lose or duplicate it.
    fn send_barrier_message(&mut self, from: NodeNo, to: NodeNo, (g, generation): GroupId, message: BarrierMessage) {
        let (header, arrivals) = self.route(from, to, g, generation);
        for at in [arrivals.first, arrivals.duplicate].into_iter().flatten() {
            self.heap.push(at, Event::Barrier { header, message });
        }
    }

    /// Delivers a barrier message. The message is dropped if the link was reset or the node is down, and deferred if
    /// the node is paused.
    pub fn on_barrier_message(&mut self, header: Header, message: BarrierMessage) {
        let link = header.link as usize;
        let id = (usize::from(header.group), header.generation);
        let from = link / self.plan.nodes;
        let n = link % self.plan.nodes;
        if self.links[link].connection != header.connection || !self.nodes[n].alive {
            return;
        }
        if self.defer_if_paused(n, || Event::Barrier { header, message }) {
            return;
        }
        self.print_event(n, &format_args!("g{} <- n{from} barrier {message:?}", id.0));
        match message {
            BarrierMessage::Request(round, voter) => {
                if let Some(end) = self.reportable_log_end(n, id, round).filter(|_| voter == self.nodes[n].me()) {
                    self.send_barrier_message(n, from, id, BarrierMessage::Response(round, voter, end));
                }
            }
            BarrierMessage::Response(round, voter, end) => {
                if let Some(barrier) = self.nodes[n].barriers.get_mut(&id) {
                    barrier.record(voter, round, end);
                    self.leave_joint_if_passed(n);
                }
            }
        }
    }

    /// Returns the durable end of a channel's log on node `n`, or `None` if the node must not report it for `round`.
    fn reportable_log_end(&self, n: NodeNo, (g, generation): GroupId, round: BarrierRound) -> Option<Position> {
        let node = &self.nodes[n];
        node.slot_replica().filter(|slot| can_report_log_ends(slot, round))?;
        match node.durable[g].as_ref().filter(|d| d.generation >= generation) {
            Some(d) => (d.generation == generation && !d.is_corrupt()).then(|| d.items.log.end()),
            None => Some(Position::default()),
        }
    }
}
