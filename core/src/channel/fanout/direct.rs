//! Pushes that belong to no channel (semantics 4.11.4). They are addressed to a list of users, and carry hints or
//! *transient commands*: messages for the client application, not for the user, that are not stored.

use super::pending::{PendingPushes, PushSource, relay_for};
use super::recipients::{group_by_slot, slots_of, uids_size};
use crate::channel::limits;
use crate::channel::{ChannelRun, Channels};
use crate::hook::offline;
use crate::ids::{ChannelKey, SlotId, channel, channel_type, slot_of};
use crate::router::Router;
use crate::shard_msg::{ChannelRef, Delivery, PushAck, SendEvent};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// The placeholder channel of pushes that belong to no channel. It matches no real channel, because activation numbers
/// start at 1.
pub(super) const NO_CHANNEL: ChannelRef = ChannelRef { index: 0, activation: 0 };

/// Queues a transient command for exactly the users in `uids`.
///
/// Returns `RATE_LIMIT` if the shard's queue of such commands is full, or if a user's shard is backlogged.
pub fn push_to_users(ctx: &mut Router, uids: &[Text], event: &mut SendEvent) -> ReasonCode {
    if ctx.pushes.unsent.len() >= limits::OUTGOING_ENTRIES_MAX
        || ctx.pushes.unsent_bytes >= limits::UNSENT_PUSH_BYTES_MAX
        || uids.iter().any(|uid| is_backlogged(ctx, uid))
    {
        ctx.counters.overload.queue_refusals += 1;
        return ReasonCode::RATE_LIMIT;
    }
    let channel = ChannelKey { id: Text::from(channel::ONLINE_CMD), kind: channel_type::TEMP };
    let record = event.take_record(ctx.now.wall, ctx.steady_ms());
    queue_push(ctx, uids.to_vec(), Delivery::message(channel, record, None));
    ReasonCode::SUCCESS
}

/// Returns whether the pushes for `uid` go to a backlogged shard.
pub(super) fn is_backlogged(ctx: &Router, uid: &str) -> bool {
    let shards = &ctx.pushes.backlogged_shards;
    !shards.is_empty() && shards.contains(&relay_for(ctx, ctx.routes().get(slot_of(uid, ctx.config.slots)).leader))
}

pub(super) fn queue_push(ctx: &mut Router, uids: Vec<Text>, delivery: Delivery) {
    ctx.pushes.unsent_bytes += uids_size(&uids) + delivery.size() as usize;
    ctx.pushes.unsent.push_back((uids, Arc::new(delivery)));
    ctx.run_queue.push_back(ChannelRun::PushesWithoutChannel);
}

impl Channels {
    /// Handles the ack of a push that belongs to no channel. An accepted push leaves the queue at once, because
    /// earlier ones may wait for a busy shard.
    pub(super) fn on_ack_without_channel(&mut self, ctx: &mut Router, ack: PushAck) {
        let pending = &mut self.fanout.pushes.without_channel;
        let number = ack.id.number;
        pending.on_ack(ctx, ack);
        if let Some(push) = pending.remove_accepted(number) {
            offline::report_transient(ctx, &push.deliveries, &push.offline);
        }
        self.dispatch_without_channel(ctx);
    }

    /// Sends the pending pushes that belong to no channel.
    ///
    /// Always returns 1, so that the shard's run loop counts this call as one handled event.
    pub(in crate::channel) fn dispatch_without_channel(&mut self, ctx: &mut Router) -> usize {
        let pending = &mut self.fanout.pushes.without_channel;
        let source = PushSource { channel: NO_CHANNEL, slot: SlotId(0), visitor: None, floors: None };
        loop {
            while let Some(push) = pending.pop_accepted() {
                offline::report_transient(ctx, &push.deliveries, &push.offline);
            }
            let position = if let [Some(position), _] = pending.next_missed(ctx) {
                position
            } else if let Some((uids, delivery)) = ctx.pushes.unsent.pop_front_if(|_| !pending.is_full()) {
                ctx.pushes.unsent_bytes -= uids_size(&uids) + delivery.size() as usize;
                let targets = group_by_slot(ctx, uids.iter().map(|uid| &**uid));
                pending.add(ctx, smallvec::smallvec![delivery], slots_of(&targets), targets)
            } else {
                break;
            };
            let targets = pending.get(position).targets.clone();
            pending.send_single_page(ctx, position, source, &targets);
        }
        ctx.pushes.backlogged_shards = pending.backlogged_shards(ctx);
        if pending.is_empty() {
            *pending = PendingPushes::default();
        } else if pending.needs_timer() {
            pending.wait_for_missing_credit(ctx, ChannelRun::PushesWithoutChannel);
            self.fanout.pushes.arm(ctx);
        }
        1
    }
}
