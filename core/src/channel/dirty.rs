//! Channels that may owe something when a slot gets a leader (cluster-and-raft 4.23). They are taken up at a pace, so that no SEND waits
//! behind their elections.
//!
//! The leader's own dirty rows are not all of them: two of three voters commit a message, and the third may lead next. So it asks the
//! other voters for theirs when it begins to lead, and each one again when it is linked anew.

use super::Channels;
use super::quiesced_read::voter_shard;
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{ChannelKey, ShardAddr, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::raft::config::Replica;
use crate::shard_msg::{ShardRequest, ShardResponse};
use crate::slot::Slots;
use crate::slot::boot::dirty_page_query;
use crate::store::{QueryResult, keys};
use crate::time::Instant;
use alloc::vec::Vec;

/// What waits for its turn.
#[derive(Clone, Debug)]
pub(super) enum DirtyTask {
    Local(ChannelKey),
    /// It is dirty at that voter.
    Remote(ChannelKey, Replica),
    /// The next page of that shard begins behind it. So a voter has no more than a page waiting here.
    NextPage(ChannelKey, ShardAddr),
}

impl DirtyTask {
    pub const fn channel(&self) -> &ChannelKey {
        let (Self::Local(key) | Self::Remote(key, _) | Self::NextPage(key, _)) = self;
        key
    }
}

/// This shard leads the slot, and asks those of its other voters that are linked.
pub fn query_voters(ctx: &mut Ctx, slot: SlotId, filter: impl Fn(&Replica) -> bool) {
    if ctx.mutant(Mutant::OnlyLocalDirtyChannelsRecovered) {
        return;
    }
    for voter in ctx.config.voters(slot, ctx.store).into_iter().filter(filter) {
        if let Some(to) = voter_shard(ctx, voter, slot) {
            ctx.send_request(to, ShardRequest::Dirty { reply_to: ctx.me(), slot, after: None });
        }
    }
}

/// The leader of a slot asks. Rows tell, and no channel is loaded.
pub fn on_request(ctx: &mut Ctx, leader: ShardAddr, slot: SlotId, after: Option<&ChannelKey>) {
    let page = dirty_page_query(ctx, slot, after.map(|key| keys::dirty(slot, key)).as_ref());
    ctx.load(LoadWaiter::DirtyForLeader(leader, slot), [page]);
}

/// They were read. What the store cannot read is left to anti-entropy.
pub fn on_request_loaded(ctx: &mut Ctx, leader: ShardAddr, slot: SlotId, results: Option<Vec<QueryResult>>) {
    let Ok((rows, more)) = QueryResult::page(results) else { return };
    let channels: Vec<ChannelKey> = rows.iter().filter_map(|(key, _)| keys::parse_channel(key)).collect();
    if !channels.is_empty() {
        ctx.respond(leader, ShardResponse::Dirty { from: ctx.me(), slot, channels, more });
    }
}

impl Channels {
    /// A page of the channels that may owe distribution was read.
    pub fn on_dirty_loaded(&mut self, ctx: &mut Ctx, slots: &mut Slots, channels: Vec<ChannelKey>) {
        let throttled = !ctx.config.is_standalone();
        let throttled = ctx.mutate(Mutant::DirtyActivationUnthrottled, throttled, false);
        if throttled {
            self.dirty_queue.extend(channels.into_iter().map(DirtyTask::Local));
            self.arm_dirty_timer(ctx);
        } else {
            self.activate_dirty(ctx, slots, channels);
        }
    }

    /// The same of another voter.
    pub fn on_remote_dirty(
        &mut self,
        ctx: &mut Ctx,
        slots: &Slots,
        from: ShardAddr,
        slot: SlotId,
        page: Vec<ChannelKey>,
        more: bool,
    ) {
        let Some(peer) = ctx.peer(from.node()).filter(|_| slots.leads(slot)) else { return };
        let voter = Replica { node: peer.node, store: peer.store };
        let next = page.last().filter(|_| more).map(|last| DirtyTask::NextPage(last.clone(), from));
        self.dirty_queue.extend(page.into_iter().map(|key| DirtyTask::Remote(key, voter)).chain(next));
        self.arm_dirty_timer(ctx);
    }

    /// The link to a process has ended: it is asked from the start when it is back.
    pub fn drop_remote_dirty(&mut self, process: ShardAddr) {
        self.dirty_queue.retain(|task| match task {
            DirtyTask::Local(_) => true,
            DirtyTask::Remote(_, voter) => voter.node != process.node(),
            DirtyTask::NextPage(_, shard) => !shard.is_same_process(process),
        });
    }

    /// The next few are due. Most are named by every voter, and count once.
    pub fn on_dirty_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.dirty_timer_at = Instant::NEVER;
        let mut budget = limits::DIRTY_ACTIVATION_BATCH.div_ceil(usize::from(ctx.config.shards));
        for _ in 0..limits::DIRTY_PAGE {
            let Some(task) = self.dirty_queue.pop_front() else { break };
            let managed = self.is_managed(task.channel());
            match task {
                DirtyTask::Remote(key, voter) if managed => self.wake_for_repair(ctx, slots, &key, voter),
                DirtyTask::Local(key) | DirtyTask::Remote(key, _) => self.activate_dirty(ctx, slots, [key]),
                DirtyTask::NextPage(key, to) => {
                    let slot = ctx.leader_for_key(&key.id).slot;
                    ctx.send_request(to, ShardRequest::Dirty { reply_to: ctx.me(), slot, after: Some(key) });
                }
            }
            budget -= usize::from(!managed);
            if budget == 0 {
                break;
            }
        }
        self.arm_dirty_timer(ctx);
    }

    fn arm_dirty_timer(&mut self, ctx: &mut Ctx) {
        if !self.dirty_queue.is_empty() && self.dirty_timer_at == Instant::NEVER {
            ctx.arm(Timer::Dirty, &mut self.dirty_timer_at, ctx.now.mono + limits::DIRTY_ACTIVATION_INTERVAL);
        }
    }
}
