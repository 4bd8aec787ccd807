//! The application of a channel's replica: loads it on demand, makes it lead, holds the requests that wait for it, and
//! evicts it from memory.
//!
//! A channel is not notified when its slot loses the leadership or changes its members. The Raft code must notice that
//! in the channel's next step. The *generation* of a channel increases when it is deleted and created again.

use super::cluster::Cluster;
use super::disk::DurableState;
use super::{GroupNo, NodeNo, SLOT};
use std::sync::Arc;
use wukong_core::raft::group::{Input, Role};
use wukong_core::raft::message::{Envelope, Message};

impl Cluster {
    /// Loads the replica of channel `g` on node `n` if `message` is a request from the slot's current leader.
    pub fn load_channel_for(&mut self, n: NodeNo, g: GroupNo, generation: u64, message: &Envelope) {
        let is_request = matches!(
            message.message,
            Message::Probe { .. }
                | Message::LogRequest { .. }
                | Message::BeginEpoch { .. }
                | Message::Items { .. }
                | Message::Quiesce { .. }
        );
        let node = &self.nodes[n];
        let Some(epoch) = node.slot_replica().and_then(|slot| slot.channel_epoch()) else { return };
        if message.epoch < epoch {
            self.coverage.hit("message of older epoch");
        } else if is_request && message.epoch == epoch && message.to == node.me() {
            self.load_channel(n, g, generation);
        }
    }

    /// Loads the replica of channel `g` on node `n` unless it is in memory. A log of a generation before `generation`
    /// is replaced by an empty one.
    fn load_channel(&mut self, n: NodeNo, g: GroupNo, generation: u64) {
        let is_missing = self.nodes[n].durable[g].as_ref().is_none_or(|d| d.generation < generation);
        if is_missing {
            self.unload_replica(n, g);
            let node = &mut self.nodes[n];
            node.disk.queue.retain(|w| w.group != g);
            node.disk.syncing = node.disk.syncing.min(node.disk.queue.len());
            node.durable[g] = Some(DurableState::new(generation, Arc::default()));
        }
        if self.nodes[n].groups[g].is_none() {
            self.load_replica(n, g);
        }
    }

    /// Queues the input that makes node `n` lead channel `g`. Returns the channel's generation, or `None` if the node
    /// does not lead the slot or the channel does not exist.
    pub fn lead_channel(&mut self, n: NodeNo, g: GroupNo) -> Option<u64> {
        let node = &self.nodes[n];
        let generation = *node.slot.channels.get(&g).filter(|_| node.is_slot_leader())?;
        let epoch = node.slot_replica()?.channel_epoch();
        self.load_channel(n, g, generation);
        let channel = &self.nodes[n].groups[g].as_ref()?.raft;
        // The next step of an active replica inherits all other changes.
        if !channel.is_active() || Some(channel.epoch()) != epoch {
            if channel.role() == Role::Follower && Some(channel.log().end().epoch) == epoch {
                self.coverage.hit("channel reloaded in its epoch");
            }
            self.queue_input(n, g, Input::Lead { generation });
        }
        Some(generation)
    }

    /// Serves a read of channel `g` that the slot on node `n` has confirmed, as soon as the channel is readable.
    pub fn read_channel(&mut self, n: NodeNo, (g, generation): (GroupNo, u64), ctx: u64) {
        let is_led = self.lead_channel(n, g) == Some(generation);
        match self.nodes[n].groups[g].as_mut().filter(|_| is_led) {
            Some(live) => {
                live.waiting_reads.push(ctx);
                self.ghost.operations[ctx as usize].load_id = live.load_id;
                self.queue_input(n, g, Input::Tick);
            }
            None => self.finish_read(n, g, ctx, None),
        }
    }

    /// Continues the proposals and reads that wait for the replica of group `g` on node `n`. Called after each step.
    pub fn continue_waiting_operations(&mut self, n: NodeNo, g: GroupNo) {
        let Some(live) = self.nodes[n].groups[g].as_mut().filter(|l| l.raft.role() != Role::Recovering) else { return };
        let proposals = std::mem::take(&mut live.waiting_proposals);
        let index = live.raft.is_readable().then(|| live.raft.hw());
        let must_wait = live.raft.is_leader() && index.is_none();
        let reads = if must_wait { Vec::new() } else { std::mem::take(&mut live.waiting_reads) };
        for ctx in reads {
            self.finish_read(n, g, ctx, index);
        }
        for proposal in proposals {
            self.queue_input(n, g, proposal);
        }
    }

    /// If node `n` leads channel `g`, marks the committed entries as pushed to their recipients.
    pub fn distribute(&mut self, n: NodeNo, g: GroupNo) {
        let Some(live) = self.nodes[n].groups[g].as_mut().filter(|live| live.raft.is_leader()) else { return };
        let hw = live.raft.hw();
        live.raft.advance_distributed(hw);
        let ghost = self.ghost.group((g, live.generation));
        ghost.distributed = ghost.distributed.max(hw);
    }

    /// During an `Evict` fault on node `n`, evicts each of its channels with the probability `per_mille`.
    pub fn maybe_evict_channels(&mut self, n: NodeNo, per_mille: u32) {
        if self.nodes[n].evict_faults == 0 || !self.is_running(n) {
            return;
        }
        for g in SLOT + 1..=self.plan.channels {
            if self.choice_rng.chance(per_mille) {
                self.evict_channel(n, g);
            }
        }
    }

    /// Drops the replica of channel `g` on node `n` from memory, unless it has a write in flight. The replica need not
    /// be quiesced, because the server also drops a channel after a failed read.
    pub fn evict_channel(&mut self, n: NodeNo, g: GroupNo) {
        let is_idle = |cluster: &Self| cluster.nodes[n].groups[g].as_ref().is_some_and(|l| l.raft.is_idle());
        if is_idle(self) {
            self.print_event(n, &format_args!("g{g} resigns for its eviction"));
            self.step(n, g, Input::Resign);
        }
        // That step can start a write: a recovery ends if the channel inherits a smaller quorum.
        if is_idle(self) {
            self.unload_replica(n, g);
        }
    }
}
