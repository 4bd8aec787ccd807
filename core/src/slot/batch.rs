//! Collects the commands that new channels and read positions cause during a turn, and proposes them at its end.
//!
//! All membership rows of a slot share one entry, and so do its [`ListedCommand`]s. Each creation needs its own entry,
//! whose index becomes the channel's generation. If the slot rejects the proposal, every waiter gets
//! [`Outcome::Stale`].
//!
//! A command is proposed in the epoch in which it was collected, or is rejected. To serve in a later epoch, the shard
//! would need a write, and it emits none before the end of the turn.

use super::group::Proposals;
use super::slots::SlotPhase;
use super::{SlotWaiter, Slots};
use crate::ids::{Address, ChannelKey, SlotId};
use crate::instrument::Site;
use crate::router::Router;
use crate::shard_msg::ChannelRef;
use crate::tables::command_list::{CommandList, LISTED_COMMANDS_MAX, ListedCommand};
use crate::tables::users::UserCommand;
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
use wukong_proto::Text;

/// The commands for one slot that are not proposed yet.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandBatch {
    commands: Vec<(Command, SlotWaiter)>,
    participants: Vec<(Text, ChannelKey)>,
    /// The requesting channel and the user of each item of `participants`.
    requesters: Vec<(Address<ChannelRef>, Text)>,
    listed: Vec<ListedCommand>,
    /// The number of the API call that waits for each item of `listed`.
    calls: Vec<u64>,
}

impl Slots {
    /// Proposes `command` by the end of the turn. `waiter` always receives an outcome.
    pub fn propose_batched(&mut self, ctx: &mut Router, id: SlotId, command: Command, waiter: SlotWaiter) {
        self.batch_with_capacity(ctx, id).commands.push((command, waiter));
    }

    /// Proposes `command` by the end of the turn, if possible in a shared entry. `call` always receives an outcome.
    pub fn propose_listed(&mut self, ctx: &mut Router, id: SlotId, command: ListedCommand, call: u64) {
        if let Some(batch) = self.batches.get_mut(&id)
            && batch.listed.iter().any(|other| command.conflicts_with(other))
        {
            let batch = core::mem::take(batch);
            self.propose_batch(ctx, id, batch);
        }
        let batch = self.batch_with_capacity(ctx, id);
        batch.listed.push(command);
        batch.calls.push(call);
    }

    /// Proposes the membership row of `uid` in `channel` by the end of the turn. `reply_to` always receives a response.
    pub fn add_participant(
        &mut self,
        ctx: &mut Router,
        id: SlotId,
        reply_to: Address<ChannelRef>,
        uid: Text,
        channel: ChannelKey,
    ) {
        let batch = self.batch_with_capacity(ctx, id);
        batch.participants.push((uid.clone(), channel));
        batch.requesters.push((reply_to, uid));
    }

    /// Proposes the batches of all slots.
    pub fn flush_batches(&mut self, ctx: &mut Router) {
        while let Some((id, batch)) = self.batches.pop_first() {
            self.propose_batch(ctx, id, batch);
        }
    }

    /// Proposes all `commands` or none of them. Returns the rejected ones.
    pub(super) fn propose_all(&mut self, ctx: &mut Router, id: SlotId, commands: Proposals) -> Proposals {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id.0).filter(|s| s.phase == SlotPhase::Serving) else { return commands };
        // A leader that has just started to serve has neither a transfer nor uncommitted entries.
        if slot.serving_since < ctx.now.mono && ctx.instruments.inject(Site::ProposalRejected, id) {
            return commands;
        }
        let count = commands.len();
        let rejected = slot.propose(ctx, outcomes, commands);
        ctx.counters.slot.slot_entries += (count - rejected.len()) as u64;
        self.after_step(ctx, id.0);
        rejected
    }

    /// Returns the batch of slot `id`. A full batch is proposed first.
    fn batch_with_capacity(&mut self, ctx: &mut Router, id: SlotId) -> &mut CommandBatch {
        if let Some(batch) = self.batches.get_mut(&id)
            && (batch.commands.len() + batch.participants.len() >= ctx.config.page_sizes.command_uids as usize
                || batch.listed.len() >= LISTED_COMMANDS_MAX)
        {
            let batch = core::mem::take(batch);
            self.propose_batch(ctx, id, batch);
        }
        self.batches.entry(id).or_default()
    }

    fn propose_batch(&mut self, ctx: &mut Router, id: SlotId, batch: CommandBatch) {
        let CommandBatch { mut commands, participants, requesters, listed, calls } = batch;
        if !participants.is_empty() {
            let command = UserCommand::AddParticipants { participants };
            commands.push((Command::User(command), SlotWaiter::Memberships(requesters)));
        }
        if listed.len() > 1 && ctx.feature_level() >= 2 {
            cover!(ctx, "commands shared an entry");
            commands.push((Command::CommandList(CommandList { commands: listed }), SlotWaiter::Calls(calls)));
        } else {
            commands.extend(listed.into_iter().map(Command::from).zip(calls.into_iter().map(SlotWaiter::Call)));
        }
        let rejected = self.propose_all(ctx, id, commands.into());
        self.outcomes.extend(rejected.into_iter().map(|(_, waiter)| (waiter, Outcome::Stale)));
    }
}
