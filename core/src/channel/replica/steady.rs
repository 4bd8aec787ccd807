//! Drives the steady steps of a channel's replica (see [`crate::raft::steady`]).

use crate::channel::Channels;
use crate::error::StoreFault;
use crate::ids::ChannelKey;
use crate::link::Item;
use crate::output::PersistClass;
use crate::raft::group::RaftGroup;
use crate::raft::steady::{Effects, SteadyInput};
use crate::router::Router;
use crate::slot::Slots;

impl Channels {
    /// Handles a record of a block, or its acknowledgment. Returns `false` if it needs [`Self::on_peer_message`].
    pub fn on_steady_message(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        input: SteadyInput<'_>,
    ) -> bool {
        let Some(&index) = self.by_key.get(key) else { return false };
        let channel = &self.slab[index as usize];
        if !channel.lifecycle.is_running() || channel.replica.head.row().generation != generation {
            return false;
        }
        debug_assert!(!self.replicas.stepping, "a frame arrived during a step");
        self.replicas.stepping = true;
        let is_done = self.step_steady(ctx, slots, index, input);
        self.finish_stepping(ctx, slots);
        is_done
    }

    /// Takes a steady step and executes its effects. Returns `false` if `input` needs a general step.
    pub(super) fn step_steady(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        input: SteadyInput<'_>,
    ) -> bool {
        let Some(effects) = self.update_group(ctx, slots, index, input) else { return false };
        ctx.counters.channel.steady_steps += 1;
        if let Some(token) = effects.write {
            let mut entry = effects.prev;
            for row in input.batch() {
                entry.index += 1;
                if self.append_row(ctx, index, entry, row).is_err() {
                    self.stop(ctx, index, Some(StoreFault::Corrupt));
                    self.after_step(ctx, index);
                    return true;
                }
            }
            self.start_write(ctx, index, token, PersistClass::Sync);
            self.watch_resend(ctx, index, effects.prev);
        }
        self.send_steady(ctx, index, input, effects);
        if effects.has_committed {
            cover!(ctx, "steady acknowledgment committed", matches!(input, SteadyInput::Ack(_)));
            self.on_committed(ctx, slots, index);
        }
        match input {
            // The timer is armed when the write completes.
            SteadyInput::Append(_) => {}
            // No deadline has become earlier, and no work has become possible.
            SteadyInput::Ack(_) if !effects.has_committed => {}
            _ => self.after_step(ctx, index),
        }
        true
    }

    /// Steps the group. An instrumented shard also takes the general step on a copy, and shows that to the monitor.
    fn update_group(&mut self, ctx: &mut Router, slots: &Slots, index: u32, input: SteadyInput<'_>) -> Option<Effects> {
        let channel = self.slab.get_mut(index as usize)?;
        let group = channel.replica.group.as_deref_mut()?;
        let slot = slots.group(channel.slot)?;
        if !ctx.links().full_peers().is_empty() && group.is_leader() {
            return None;
        }
        let Some(monitor) = channel.replica.monitor.get_or_create(&ctx.instruments) else {
            return group.step_steady(ctx.now.mono, slot, input);
        };
        let copy = RaftGroup::clone(group);
        let effects = group.step_steady(ctx.now.mono, slot, input)?;
        monitor.before_step(ctx.replica(), &copy, &input.to_input());
        let out = group.verify_steady_step(copy, slot, input, effects);
        let replica = (&channel.key, channel.replica.head.row().generation, &*group);
        monitor.check_channel_step(&mut ctx.instruments, (channel.slot, slot), replica, &out);
        Some(effects)
    }

    fn send_steady(&self, ctx: &mut Router, index: u32, input: SteadyInput<'_>, effects: Effects) {
        let channel = &self.slab[index as usize];
        let Some(group) = channel.replica.group() else { return };
        let key = &channel.key;
        let slot = channel.slot;
        let generation = channel.replica.head.row().generation;
        for append in group.steady_appends(input, effects) {
            ctx.send_raft_item(append.header.to.node, slot, Item::Append { channel: key.clone(), generation, append });
        }
        if let Some(ack) = group.steady_ack(input) {
            ctx.send_raft_item(ack.header.to.node, slot, Item::Ack { channel: key.clone(), generation, ack });
        }
    }
}
