//! API calls for reactions (http-api 4.14, 4.15). They run on the leader of the channel's slot.
//!
//! Each call reads the messages as its user, so a reaction is hidden whenever its message is.

mod feed;
mod hints;

pub use hints::ReactionHints;

use super::messages::updates::{check_access, find};
use crate::api::{React, ReactionSummaries, ReactionSummary};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, live_generation, respond};
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, SlotId, channel};
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use crate::store::access::Action;
use crate::tables::reactions::SetReaction;
use crate::tables::{Command, table};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::{Actor, Text};

/// Maximum number of messages whose summaries one load reads.
const SUMMARIES_PER_LOAD: usize = 256;

/// A recall hides the reactions to its message. Their rows remain until the message is deleted.
fn can_have_reactions(record: &Record) -> bool {
    !record.is_recalled() && !record.flags.sync_once()
}

impl Execute for React {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { locator, message_id, emoji, floor, as_backend } = self;
        let channel = locator.resolve()?;
        let slot = env.led_slot_of(&channel.id)?;
        let uid = locator.actor.login_uid().clone();
        // The generation is loaded first, so that the command cannot change a log that is created later.
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let actor = if as_backend { Actor::Backend } else { locator.actor };
            let job = env.read_job(0, channel.clone(), &actor, find(Vec::new(), vec![message_id]));
            env.read(ReadJob { floor, ..job }).then(move |env, mut read| {
                check_access(&read)?;
                let record = read.records.pop().filter(|_| !channel.id.ends_with(channel::CMD_SUFFIX));
                let record = record.filter(can_have_reactions).ok_or(ErrorCode::MessageNotFound)?;
                let generation = live_generation(row);
                let seq = record.seq;
                let now_ms = env.ctx.now.wall.0;
                let command = SetReaction { channel, generation, seq, uid, emoji, now_ms };
                authorize_and_propose(env, actor, command, record.viewers().map(Text::from).collect())
            })
        })
    }
}

fn authorize_and_propose(env: &mut CallEnv<'_>, actor: Actor, command: SetReaction, viewers: Vec<Text>) -> StepResult {
    let channel = command.channel.clone();
    let seq = command.seq;
    let actor = env.sending_actor(actor);
    // Like an edit, a reaction needs the right to send, and no connection has checked the user's bans.
    // Clearing one is like a recall, so that the reaction of a muted user can be removed.
    let action = if command.emoji.is_empty() { Action::Recall } else { Action::Edit };
    env.authorize(env.job_for(action, 0, channel.clone(), &actor, ReadKind::END), move |env, read| {
        if let Some(reason) = read.denial {
            return Err(Refusal::Reason(reason));
        }
        env.propose(env.slot_of(&channel.id), Command::React(Box::new(command)))?.then(move |env, _| {
            // A retry changes nothing, but its first attempt may have ended before the hint.
            env.chat.reaction_hints.send(env.ctx, (channel, viewers), seq);
            respond(())
        })
    })
}

/// Loads the reactions to the messages that a read has returned. It loads nothing in a log without reactions.
#[derive(Clone, Debug)]
pub(super) struct SummaryRead {
    slot: SlotId,
    generation: u64,
    viewer: Actor,
    remaining_seqs: Vec<u64>,
    found: ReactionSummaries,
}

impl SummaryRead {
    pub fn new(env: &CallEnv<'_>, channel: &ChannelKey, viewer: Actor, read: &ReadResponse) -> Self {
        let slot = env.slot_of(&channel.id);
        let generation = read.reactions_generation;
        let records = if generation == 0 { &[] } else { &read.records[..] };
        let remaining_seqs = records.iter().filter(|r| can_have_reactions(r)).map(|r| r.seq).collect();
        Self { slot, generation, viewer, remaining_seqs, found: ReactionSummaries::new() }
    }

    pub fn then(mut self, env: &mut CallEnv<'_>, next: impl Step<ReactionSummaries>) -> StepResult {
        if self.remaining_seqs.is_empty() {
            return next(env, self.found);
        }
        let slot = env.led_slot(self.slot)?;
        let generation = self.generation;
        let seqs = self.remaining_seqs.split_off(self.remaining_seqs.len().saturating_sub(SUMMARIES_PER_LOAD));
        let own = |seq| table::reaction::get(slot, generation, seq, self.viewer.login_uid());
        let queries = seqs.iter().map(|seq| (table::reaction_counts::get(slot, generation, *seq), own(*seq)));
        env.load(Vec::from_iter(queries)).while_leading(slot).then(move |env, rows| {
            for (seq, (counts, own)) in seqs.into_iter().zip(rows) {
                let counts = counts.unwrap_or_default().emojis;
                let own = own.unwrap_or_default().emoji;
                self.found.extend((!counts.is_empty()).then_some((seq, ReactionSummary { counts, own })));
            }
            self.then(env, next)
        })
    }
}
