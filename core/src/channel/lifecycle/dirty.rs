//! Activates a slot's dirty channels when the slot gets a new leader (cluster-and-raft 4.23). To *activate* a channel
//! here means to load it into memory and lead it.
//!
//! A *dirty* channel may have unfinished work, such as messages that were not pushed to their recipients yet. Each node
//! stores a *dirty row* for each such channel, and the dirty rows of one slot form that slot's *dirty list*.
//! Activation is rate limited so that SENDs do not queue behind the recovery of these channels.
//!
//! The slot leader's own dirty list is not enough. Two of three voters can commit a message to a channel, and the third
//! voter, which has no dirty row for that channel, can become the next slot leader. A new slot leader therefore
//! requests the dirty lists of the other voters, and repeats the request whenever a voter reconnects.

use crate::channel::limits;
use crate::channel::{ChannelLoad, ChannelTimer, Channels};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ShardAddr, SlotId};
use crate::raft::config::{Config, Replica};
use crate::router::Router;
use crate::shard_msg::{ShardRequest, ShardResponse};
use crate::slot::Slots;
use crate::slot::boot::dirty_page_query;
use crate::store::{QueryResult, keys};
use alloc::vec::Vec;

/// An item in the rate-limited activation queue.
#[derive(Clone, Debug)]
pub(super) enum DirtyTask {
    /// A channel that is dirty on this node.
    Local(ChannelKey),
    /// A channel that is dirty on the given voter.
    Remote(ChannelKey, Replica),
    /// A reminder to request the next page of the given shard's dirty list, which starts after this channel. This task
    /// is queued behind the channels of the current page, so the queue holds at most one page per voter and slot.
    NextPage(ChannelKey, ShardAddr),
}

impl DirtyTask {
    pub const fn channel(&self) -> &ChannelKey {
        let (Self::Local(key) | Self::Remote(key, _) | Self::NextPage(key, _)) = self;
        key
    }
}

/// Requests the dirty list of `slot` from each other voter that is connected and passes `filter`. This shard must lead
/// the slot.
pub fn query_voters(ctx: &mut Router, slots: &Slots, slot: SlotId, filter: impl Fn(&Replica) -> bool) {
    for voter in slots.membership(slot).into_iter().flat_map(Config::all_voters).filter(filter) {
        if let Some(to) = ctx.voter_shard(voter, slot) {
            ctx.send_request(to, ShardRequest::Dirty { reply_to: ctx.me(), slot, after: None });
        }
    }
}

/// Handles the slot leader's request for the page of the dirty list that follows `after` (`None` for the first page).
///
/// Only the dirty rows are read. No channel is loaded.
pub fn on_request(ctx: &mut Ctx, leader: ShardAddr, slot: SlotId, after: Option<&ChannelKey>) {
    let page = dirty_page_query(ctx, slot, after.map(|key| keys::dirty(slot, key)).as_ref());
    ctx.load(ChannelLoad::DirtyForLeader { leader, slot }, [page]);
}

/// Sends a loaded page of the dirty list to the slot leader.
///
/// Sends nothing if the page is empty or the read failed. After a failed read, bulk sync (the background comparison
/// of replicas) later finds the channels that the leader missed.
pub(in crate::channel) fn on_request_loaded(
    ctx: &mut Router,
    leader: ShardAddr,
    slot: SlotId,
    results: Option<Vec<QueryResult>>,
) {
    let Ok((rows, more)) = QueryResult::page(results) else { return };
    let channels: Vec<ChannelKey> = rows.iter().filter_map(|(key, _)| keys::parse_channel(key)).collect();
    if !channels.is_empty() {
        ctx.respond(leader, ShardResponse::Dirty { from: ctx.me(), slot, channels, more });
    }
}

impl Channels {
    /// Queues a page of the local dirty list for activation.
    pub fn on_dirty_loaded(&mut self, ctx: &mut Router, slots: &mut Slots, channels: Vec<ChannelKey>) {
        self.activations.dirty_queue.extend(channels.into_iter().map(DirtyTask::Local));
        // The delay before the first batch gives priority to the SENDs that have waited for a failover. A sole voter
        // takes over from no other node.
        if slots.is_sole_voter() && !self.activations.dirty_timer.is_armed() {
            self.on_dirty_timer(ctx, slots);
        }
        self.arm_dirty_timer(ctx);
    }

    /// Queues a page of another voter's dirty list for activation. `more` is `true` if another page follows.
    pub fn on_remote_dirty(
        &mut self,
        ctx: &mut Router,
        slots: &Slots,
        from: ShardAddr,
        slot: SlotId,
        page: Vec<ChannelKey>,
        more: bool,
    ) {
        let Some(peer) = ctx.peer(from.node()).filter(|_| slots.leads(slot)) else { return };
        let voter = Replica { node: peer.node, store: peer.store };
        let next = page.last().filter(|_| more).map(|last| DirtyTask::NextPage(last.clone(), from));
        self.activations.dirty_queue.extend(page.into_iter().map(|key| DirtyTask::Remote(key, voter)).chain(next));
        self.arm_dirty_timer(ctx);
    }

    /// Drops the queued tasks that came from `process`, whose link went down. When that process reconnects, its dirty
    /// list is requested again from the start.
    pub fn drop_remote_dirty(&mut self, process: ShardAddr) {
        self.activations.dirty_queue.retain(|task| match task {
            DirtyTask::Local(_) => true,
            DirtyTask::Remote(_, voter) => voter.node != process.node(),
            DirtyTask::NextPage(_, shard) => !shard.is_same_process(process),
        });
    }

    /// Activates the next batch of queued channels.
    ///
    /// Most channels are in the queue several times, once for each voter. A channel that is already *managed*
    /// (activated by this shard as the slot leader) therefore does not count toward the batch size.
    pub(in crate::channel) fn on_dirty_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.activations.dirty_timer.mark_fired();
        // The batch size applies to the whole node, so each shard gets a fraction of it.
        let mut budget = (ctx.config.page_sizes.dirty_activations as usize).div_ceil(usize::from(ctx.config.shards));
        // Managed channels use no budget, so this bound limits the work of one call.
        for _ in 0..limits::DIRTY_PAGE {
            let Some(task) = self.activations.dirty_queue.pop_front() else { break };
            let managed = self.is_managed(task.channel());
            cover!(ctx, "only a follower listed a dirty channel", !managed && matches!(task, DirtyTask::Remote(..)));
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
        if !self.activations.dirty_queue.is_empty() && !self.activations.dirty_timer.is_armed() {
            let at = ctx.now.mono + limits::DIRTY_ACTIVATION_INTERVAL;
            ctx.arm(ChannelTimer::Dirty, &mut self.activations.dirty_timer, at);
        }
    }
}
