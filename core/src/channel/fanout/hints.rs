//! Sends *hints*: events for the online connections that have opted in (wire-protocol 8.8).
//!
//! Hints are best effort. They are dropped if a queue is half full, because the other half is reserved for messages.

use super::direct::{is_backlogged, queue_push};
use crate::channel::limits;
use crate::ids::ChannelKey;
use crate::router::Router;
use crate::shard_msg::{Content, Delivery, HintContent, Notification};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

fn hint_delivery(ctx: &Router, channel: &ChannelKey, viewers: &[Text], hint: &Hint) -> Delivery {
    let content = HintContent { hint: hint.clone(), viewers: viewers.to_vec(), timestamp_ms: ctx.now.wall.0 };
    Delivery::new(channel.clone(), Content::Hint(content))
}

/// Sends a hint about `channel`, which is in stored form, to exactly the users `uids`. Works on any shard.
pub fn hint_users(ctx: &mut Router, channel: &ChannelKey, uids: &[Text], hint: &Hint) {
    let has_capacity = ctx.pushes.unsent.len() < limits::OUTGOING_ENTRIES_MAX / 2
        && ctx.pushes.unsent_bytes < limits::UNSENT_PUSH_BYTES_MAX / 2;
    let recipients: Vec<Text> = uids.iter().filter(|uid| has_capacity && !is_backlogged(ctx, uid)).cloned().collect();
    ctx.counters.channel.events_dropped += u64::from(recipients.len() < uids.len());
    if !recipients.is_empty() {
        let delivery = hint_delivery(ctx, channel, &[], hint);
        queue_push(ctx, recipients, delivery);
    }
}

/// Sends a hint to `viewers`, or to all recipients and subscribers of `channel` if `viewers` is empty. The hint follows
/// the channel's committed messages. This shard must lead the channel's slot.
pub fn hint_channel(ctx: &mut Router, channel: &ChannelKey, viewers: &[Text], hint: &Hint) {
    let me = ctx.me();
    let delivery = hint_delivery(ctx, channel, viewers, hint);
    ctx.notify(me, Notification::Hint(Box::new(delivery)));
}
