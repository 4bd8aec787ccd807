//! The channel authority's part of subscriptions (semantics 5.11). The owner's part is in `conn/subscriptions`.
//!
//! A *watch* queues a channel's new deliveries for one shard that has subscribers. The authority does not know the
//! subscribers, and never waits for a watch. It may drop a watch at any time: the next fetch then starts a new one, and
//! the owner reads the missing messages from the log.

mod authorize;
mod limits;

use crate::channel::write::PolicyCache;
use crate::channel::{Channel, ChannelTimer, Channels};
use crate::ctx::{Ctx, TimerState};
use crate::ids::channel::base_key;
use crate::ids::{Address, ChannelKey, ShardAddr, kind, slot_of};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::watch::{WatchBatch, WatchCursor, WatchOp, WatchRequest, WatchResponse};
use crate::shard_msg::{Deliveries, Notification, ShardResponse};
use crate::slot::Slots;
use crate::store::lists::{ChannelFlags, ChannelRecord, ListHead, ListKind};
use alloc::boxed::Box;
use alloc::sync::Arc;

#[derive(Clone, Debug)]
struct Watch {
    /// The id of the watcher on the owner.
    watcher: u64,
    /// The cursor of the last batch.
    cursor: WatchCursor,
    queue: Deliveries,
    /// The size of `queue` in bytes.
    bytes: usize,
    permissions_changed: bool,
    /// Whether the owner was notified since its last fetch.
    is_notified: bool,
    /// Whether the owner has fetched since the last sweep.
    is_renewed: bool,
}

impl Watch {
    fn notify(&mut self, ctx: &mut Router, owner: ShardAddr) {
        if !core::mem::replace(&mut self.is_notified, true) {
            ctx.notify(owner, Notification::WatchReady { watcher: self.watcher });
        }
    }
}

#[derive(Clone, Debug, Default)]
struct WatchedChannel {
    by_owner: BTreeMap<ShardAddr, Watch>,
    /// The flags, the deny list and the allow list after the last change of the record. `None` before the first change.
    permissions: Option<(ChannelFlags, [ListHead; 2])>,
}

/// The watches of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    channels: BTreeMap<ChannelKey, WatchedChannel>,
    /// The total size of all queues in bytes.
    bytes: usize,
    timer: TimerState,
}

fn respond(ctx: &mut Router, to: Address<u64>, response: WatchResponse) {
    ctx.respond(to.shard, ShardResponse::Watch { watcher: to.id, response: Box::new(response) });
}

impl Watches {
    /// Queues the deliveries of a new push of the channel `key` for the shards that watch it.
    pub fn publish(&mut self, ctx: &mut Router, key: &ChannelKey, policy: &PolicyCache, deliveries: &Deliveries) {
        if !kind::can_be_open(key.kind) || self.channels.is_empty() {
            return;
        }
        let base = base_key(key);
        let Some(channel) = self.channels.get_mut(&base) else { return };
        let hidden = 1..=policy.floors(key).all_users;
        let deliveries = deliveries.iter().filter(|d| !hidden.contains(&d.event_seq()));
        // Stored commands and their events are for members only, who sync them with a cursor.
        for delivery in deliveries.filter(|d| base == *key || (d.seq() == 0 && d.record().is_some())) {
            let size = delivery.size() as usize + size_of_val(delivery.audience());
            channel.by_owner.retain(|owner, watch| {
                watch.notify(ctx, *owner);
                if watch.bytes >= limits::QUEUE_BYTES_MAX || self.bytes >= limits::TOTAL_BYTES_MAX {
                    self.bytes -= watch.bytes;
                    return false;
                }
                watch.queue.push(Arc::clone(delivery));
                watch.bytes += size;
                self.bytes += size;
                true
            });
        }
    }

    fn arm(&mut self, ctx: &mut Ctx) {
        ctx.arm_by(ChannelTimer::Watches, &mut self.timer, ctx.now.mono + limits::SWEEP_INTERVAL);
    }
}

impl Channels {
    /// Serves a request of a shard that follows a channel.
    pub fn on_watch_request(&mut self, ctx: &mut Router, slots: &Slots, request: Box<WatchRequest>) {
        let WatchOp::Fetch { owner, cursor } = request.op else { return authorize::load(ctx, request, Box::default()) };
        let WatchRequest { reply_to, channel: key, .. } = *request;
        let distributed = self.find(&key).filter(|channel| channel.is_serving()).map_or(0, Channel::distributed);
        let slot = slot_of(&key.id, ctx.config.slots);
        let watches = &mut self.fanout.watches;
        let has_capacity = watches.channels.len() < limits::CHANNELS_MAX || watches.channels.contains_key(&key);
        let Some(epoch) = slots.authority_epoch(slot).filter(|_| has_capacity && slots.leads(slot)) else {
            return respond(ctx, reply_to, WatchResponse::Unavailable);
        };
        let next_cursor = WatchCursor(epoch, ctx.pushes.next_attempt_id());
        let next = Watch {
            watcher: reply_to.id,
            cursor: next_cursor,
            queue: Deliveries::new(),
            bytes: 0,
            permissions_changed: false,
            is_notified: false,
            is_renewed: true,
        };
        let key = ChannelKey { id: key.id.detached(), kind: key.kind };
        let channel = watches.channels.entry(key).or_default();
        let previous = channel.by_owner.insert(owner, next);
        watches.bytes -= previous.as_ref().map_or(0, |watch| watch.bytes);
        // Another cursor means that a batch was lost. Another epoch means that another shard may have led the channel.
        let previous = previous.filter(|watch| Some(watch.cursor) == cursor && watch.cursor.0 == epoch);
        if previous.is_none() {
            // A snapshot of the slot may have replaced the record in the meantime.
            channel.permissions = None;
        }
        watches.arm(ctx);
        let batch = WatchBatch {
            cursor: next_cursor,
            is_new: previous.is_none(),
            permissions_changed: previous.as_ref().is_some_and(|watch| watch.permissions_changed),
            distributed,
            deliveries: previous.map(|watch| watch.queue).unwrap_or_default(),
        };
        respond(ctx, reply_to, WatchResponse::Batch(batch));
    }

    /// Makes the owners authorize their subscribers again, unless only the member list of the channel has changed.
    pub fn reauthorize_subscribers(&mut self, ctx: &mut Router, key: &ChannelKey, record: &ChannelRecord) {
        let Some(channel) = self.fanout.watches.channels.get_mut(key) else { return };
        let permissions = (record.flags, [ListKind::Denied, ListKind::Allowed].map(|list| *record.list(list)));
        if channel.permissions.replace(permissions) != Some(permissions) {
            for (owner, watch) in &mut channel.by_owner {
                watch.permissions_changed = true;
                watch.notify(ctx, *owner);
            }
        }
    }

    /// Drops the watches that their owners no longer fetch.
    pub(in crate::channel) fn on_watches_timer(&mut self, ctx: &mut Ctx) {
        let watches = &mut self.fanout.watches;
        watches.timer.mark_fired();
        watches.channels.retain(|_, channel| {
            channel.by_owner.retain(|_, watch| core::mem::take(&mut watch.is_renewed));
            !channel.by_owner.is_empty()
        });
        watches.bytes = watches.channels.values().flat_map(|c| c.by_owner.values()).map(|watch| watch.bytes).sum();
        if !watches.channels.is_empty() {
            watches.arm(ctx);
        }
    }
}
