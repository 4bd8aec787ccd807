//! The slot leader's management of its channels (cluster-and-raft 4.18).
//!
//! A channel's *generation row* is stored in its slot and names the generation of its log. A channel is *managed* while
//! the slot leader keeps it in memory in order to lead it. The slot leader creates the generation row if there is none,
//! and then tells its own replica to lead.

use super::Phase;
use crate::channel::Channels;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, SlotId};
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::router::Router;
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::GenerationRow;
use crate::tables::channel::ChannelCommand;
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;

/// The channel's generation row, as cached from the slot's tables.
#[derive(Clone, Debug, Default)]
enum GenerationState {
    /// The generation row has not been requested.
    #[default]
    Unknown,
    Loading,
    /// The applied generation row, or `None` if the channel has none.
    Loaded(Option<GenerationRow>),
}

/// The slot leader's state for managing one channel.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct ControlState {
    /// `true` if this shard leads the slot and its replica must lead the channel.
    managed: bool,
    /// `true` if the slot did not accept the `Create` command during a leadership transfer, or if the first SEND is not
    /// authorized yet. The channel's timer or its next run retries the proposal.
    retry_proposal: bool,
    /// `true` if the channel is managed only to finish pending work. In that case, a missing channel is not created.
    only_if_exists: bool,
    generation_row: GenerationState,
}

impl ControlState {
    pub const fn is_managed(&self) -> bool {
        self.managed
    }

    /// Marks the channel as managed. The caller starts loading its generation row.
    pub fn start_managing(&mut self) {
        self.managed = true;
        self.only_if_exists = false;
        self.generation_row = GenerationState::Loading;
    }

    /// Allows the channel to be created if it does not exist.
    pub const fn allow_create(&mut self) {
        self.only_if_exists = false;
    }

    /// Stops managing the channel, because it is no longer needed or the slot has another leader.
    pub fn stop_managing(&mut self) {
        self.managed = false;
        self.generation_row = GenerationState::Unknown;
    }

    pub fn set_generation_row(&mut self, generation_row: Option<GenerationRow>) {
        self.generation_row = GenerationState::Loaded(generation_row);
    }

    /// Returns `true` if the slot's tables were read and have no generation row for the channel.
    pub const fn is_new(&self) -> bool {
        matches!(self.generation_row, GenerationState::Loaded(None))
    }
}

impl Channels {
    /// Takes the next step toward leading a managed channel.
    ///
    /// Does nothing until the log and the generation row are loaded, or if the channel is stopped.
    pub(super) fn reconcile(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        if !channel.lifecycle.control.managed || channel.lifecycle.phase != Phase::Running {
            return;
        }
        let GenerationState::Loaded(generation_row) = channel.lifecycle.control.generation_row.clone() else { return };
        let mut only_if_exists = core::mem::take(&mut channel.lifecycle.control.only_if_exists);
        if generation_row.is_none() && channel.needs_authorized_send(ctx) && !channel.read_queue.has_waiting() {
            if !channel.authorize_first_send(ctx, index) {
                channel.lifecycle.control.retry_proposal = true;
                return;
            }
            only_if_exists = true;
        }
        match generation_row {
            Some(GenerationRow { generation, .. }) => {
                self.step_generation(ctx, slots, index, generation, Input::Lead { generation });
            }
            // A waiting SEND or read creates the channel in any case.
            None if only_if_exists && !channel.write.has_queued() && !channel.read_queue.has_waiting() => {
                // Drop the stream events (updates to sent messages) that arrived in the meantime, because there will be
                // no leader to distribute them.
                ctx.counters.channel.events_dropped += channel.fanout.len() as u64;
                channel.fanout.clear();
                channel.lifecycle.control.stop_managing();
                channel.arm(ctx, index);
            }
            None => {
                if channel.needs_authorized_send(ctx) {
                    channel.ensure_directory(ctx, index);
                }
                self.propose_create(ctx, slots, index);
            }
        }
    }

    fn propose_create(&self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &self.slab[index as usize];
        let slot = channel.slot;
        let activation = channel.activation;
        let skipped = ctx.config.seq_skip.count;
        let command = Command::Channel(ChannelCommand::Create { channel: channel.key.clone(), skipped });
        slots.propose_batched(ctx, slot, command, SlotWaiter::Channel { index, activation });
    }

    /// Retries a creation that the slot did not accept during a leadership transfer, or that awaits authorization.
    pub(in crate::channel) fn retry_reconcile(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let control = &mut self.slab[index as usize].lifecycle.control;
        if core::mem::take(&mut control.retry_proposal) {
            self.reconcile(ctx, slots, index);
        }
    }

    /// Handles the outcome of a `Create` command.
    pub fn on_create_applied(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        outcome: Outcome,
    ) {
        cover!(
            ctx,
            "creation ended after the slot was lost",
            self.get(index, activation).is_some_and(|c| !c.lifecycle.control.managed)
        );
        // If the channel is no longer managed, this shard lost the slot's leadership after the proposal.
        let Some(channel) = self.get(index, activation).filter(|c| c.lifecycle.control.managed) else { return };
        match outcome {
            // If the command is stale, an earlier one has created the channel.
            Outcome::Generation { generation_row, .. } => {
                channel.lifecycle.control.set_generation_row(Some(generation_row));
                self.reconcile(ctx, slots, index);
            }
            // The slot rejected the proposal because its leadership is being transferred. Retry if the transfer fails.
            Outcome::Stale if slots.is_redirecting_sends(channel.slot) => {
                channel.lifecycle.control.retry_proposal = true;
                channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::FORWARD_BACKOFF);
                channel.arm(ctx, index);
            }
            // The channel is reloaded later.
            Outcome::Done
            | Outcome::ListEdited { .. }
            | Outcome::Event(_)
            | Outcome::Updated(_)
            | Outcome::SendBan(_)
            | Outcome::Rejected(_)
            | Outcome::ReadSeqs(_)
            | Outcome::PresenceWatermarks(_)
            | Outcome::Refused(_)
            | Outcome::Stale
            | Outcome::Unknown => self.stop(ctx, index, None),
            Outcome::Corrupt => self.stop(ctx, index, Some(StoreFault::Corrupt)),
        }
    }

    /// Wakes a channel so that its leader repairs the replica `member`, whose state differs from that of the local
    /// replica. A channel that does not lead yet contacts all replicas when it starts to lead.
    ///
    /// Does nothing unless this shard leads the channel's slot, and nothing if the channel has stopped.
    pub fn wake_for_repair(&mut self, ctx: &mut Router, slots: &mut Slots, key: &ChannelKey, member: Replica) {
        let Some(index) = self.ensure_leader_if_exists(ctx, slots, key) else { return };
        let channel = &mut self.slab[index as usize];
        // A stopped channel serves again only after its eviction, which repeated calls would postpone.
        if channel.lifecycle.is_stopped() {
            return;
        }
        channel.last_active = ctx.now.mono;
        self.step(ctx, slots, index, Input::WakeForRepair(member));
    }

    pub(in crate::channel) fn is_managed(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|index| self.slab[*index as usize].lifecycle.control.managed)
    }

    /// Like `ensure_leader`, but does not create a missing channel. Used for background work.
    ///
    /// Returns the channel's slab index, or `None` if this shard cannot manage the channel now.
    pub(super) fn ensure_leader_if_exists(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
    ) -> Option<u32> {
        if self.is_managed(key) {
            return self.by_key.get(key).copied();
        }
        let index = self.ensure_leader(ctx, slots, key)?;
        self.slab[index as usize].lifecycle.control.only_if_exists = true;
        Some(index)
    }

    /// Stops leading the channels of `slot`, which this shard no longer leads, and fails their waiting requests.
    pub fn on_slot_lost(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) {
        self.remove_slot_streams(ctx, slot);
        self.filters.remove(slot);
        self.activations.dirty_queue.retain(|task| ctx.leader_for_key(&task.channel().id).slot != slot);
        self.activations.backlog.retain(|key| ctx.leader_for_key(&key.id).slot != slot);
        for index in self.activations.indexes_in(slot).collect::<Vec<u32>>() {
            self.step(ctx, slots, index, Input::Resign);
            let channel = &mut self.slab[index as usize];
            channel.lifecycle.control.stop_managing();
            // A channel that did not lead yet may also have queued SENDs, reads and stream events.
            ctx.counters.channel.events_dropped += channel.fanout.len() as u64;
            channel.fanout.clear();
            self.refuse_sends(ctx, index);
            self.fail_reads(ctx, index);
        }
    }
}
