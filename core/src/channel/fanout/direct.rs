//! Pushes that belong to no channel (semantics 4.11.4). They are addressed to a list of users, and carry hints or
//! *transient commands*: messages for the client application, not for the user, that are not stored.

use super::pending::{PendingPushes, PushSource};
use super::recipients::{group_by_slot, slots_of, uids_size};
use crate::channel::limits;
use crate::channel::{ChannelRun, Channels};
use crate::hook::offline;
use crate::ids::{ChannelKey, SlotId, channel, channel_type};
use crate::router::Router;
use crate::shard_msg::{ChannelRef, Delivery, SendEvent};
use alloc::sync::Arc;
use wukong_proto::{ReasonCode, Text};

/// The placeholder channel of pushes that belong to no channel. It matches no real channel, because activation numbers
/// start at 1.
pub(super) const NO_CHANNEL: ChannelRef = ChannelRef { index: 0, activation: 0 };

/// Queues a transient command for exactly the users in `uids`.
///
/// Returns `RATE_LIMIT` if the shard's queue of such commands is full, and `SUCCESS` otherwise.
pub fn push_to_users(ctx: &mut Router, uids: &[Text], event: &mut SendEvent) -> ReasonCode {
    if ctx.pushes.unsent.len() >= limits::OUTGOING_ENTRIES_MAX
        || ctx.pushes.unsent_bytes >= limits::UNSENT_PUSH_BYTES_MAX
    {
        ctx.counters.overload.queue_refusals += 1;
        return ReasonCode::RATE_LIMIT;
    }
    let channel = ChannelKey { id: Text::from(channel::ONLINE_CMD), kind: channel_type::TEMP };
    let record = event.take_record(ctx.now.wall, ctx.steady_ms());
    let delivery = Arc::new(Delivery::message(channel, record, None));
    ctx.pushes.unsent_bytes += uids_size(uids) + delivery.size() as usize;
    ctx.pushes.unsent.push_back((uids.to_vec(), delivery));
    ctx.run_queue.push_back(ChannelRun::PushesWithoutChannel);
    ReasonCode::SUCCESS
}

impl Channels {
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
        if pending.is_empty() {
            *pending = PendingPushes::default();
        } else if pending.needs_timer() {
            pending.wait_for_missing_credit(ctx, ChannelRun::PushesWithoutChannel);
            self.fanout.pushes.arm(ctx);
        }
        1
    }
}
