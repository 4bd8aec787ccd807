//! Fan-out of pushes to the shards that hold the recipients' connections. A *push* is a batch of a channel's messages
//! together with their recipients. This code runs on the *user authority*, the shard that leads the recipients' slots.
//!
//! [`Pusher`] is for a standalone node, and [`cluster`] is for a cluster. `Pusher` acknowledges a push immediately.
//! This is safe because a crash that loses the queues also closes the connections, and clients sync after they
//! reconnect.
//!
//! `Pusher` maps each user to one of several FIFO push queues, so each connection receives a channel's messages in push
//! order. Retransmissions are not ordered (semantics 2.4.2).
//!
//! Sending a push or a delivery to a shard costs one *credit*, which that shard returns later. A sender without credit
//! must wait, which provides backpressure.

pub mod cluster;
mod owner_queue;
mod relay;

use crate::ctx::{Ctx, RunKey};
use crate::hook::offline;
use crate::ids::channel::SYSTEM_UID;
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{Deliveries, Delivery, Notification, Push, ShardResponse, WorkClass};
use crate::user::Users;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

/// A push queued for one recipient.
#[derive(Clone, Debug)]
struct QueuedPush {
    push: Arc<Push>,
    /// The recipient's index in `push.uids`.
    uid_index: u32,
    /// Number of entries of `push.deliveries` that have been sent to the recipient.
    delivered: u32,
    /// `true` for the last item queued for a push. When that item is completed, the push's credit is returned to the
    /// shard that sent the push.
    holds_credit: bool,
}

#[derive(Clone, Debug, Default)]
struct PushQueue {
    items: VecDeque<QueuedPush>,
    /// `true` if this push queue is in the shard's run queue or is waiting for credit.
    scheduled: bool,
}

/// The push queues of one shard on a standalone node.
#[derive(Clone, Debug)]
pub struct Pusher {
    queues: Vec<PushQueue>,
}

impl Default for Pusher {
    fn default() -> Self {
        Self { queues: alloc::vec![PushQueue::default(); limits::PUSH_QUEUES] }
    }
}

impl Pusher {
    /// Queues a push for its online recipients and acknowledges it. From then on, this shard is responsible for the
    /// deliveries.
    ///
    /// Offline recipients are skipped. Their clients fetch the messages by syncing after they connect.
    pub fn accept(&mut self, ctx: &mut Ctx, users: &Users, push: Push) {
        let (reply_to, number) = (push.reply_to, push.number);
        let offline_recipients = offline::find_in_push(ctx, users, &push);
        let push = Arc::new(push);
        let (mut last_queue, mut online) = (None, 0);
        for (uid_index, uid) in push.uids.iter().enumerate() {
            if *uid == SYSTEM_UID || !users.is_online(uid) {
                continue;
            }
            last_queue = Some(self.enqueue(
                ctx,
                uid,
                QueuedPush { push: push.clone(), uid_index: uid_index as u32, delivered: 0, holds_credit: false },
            ));
            online += 1;
        }
        let offline = push.uids.iter().filter(|uid| !users.is_online(uid));
        ctx.record_offline_steps(&push.deliveries, (push.uids.len(), online), offline);
        if online >= limits::RECIPIENTS_PER_RATE_UNIT {
            report_fan_out(ctx, &push.deliveries, online);
        }
        if ctx.has_mutant(Mutant::OfflinePushCreditLeak) && last_queue.is_none() {
            return ctx.respond(
                reply_to.shard,
                ShardResponse::PushAccepted { channel: reply_to.id, number, offline: offline_recipients },
            );
        }
        match last_queue.and_then(|queue| self.queues[queue].items.back_mut()) {
            Some(last) => last.holds_credit = true,
            None => ctx.finish_work(reply_to.shard, WorkClass::Push),
        }
        ctx.respond(
            reply_to.shard,
            ShardResponse::PushAccepted { channel: reply_to.id, number, offline: offline_recipients },
        );
    }

    /// Returns the total number of items in all push queues. There is one item per push and online recipient.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queues.iter().map(|queue| queue.items.len()).sum()
    }

    /// Returns `true` if all push queues are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends an item to the push queue for `uid` and returns the index of that queue.
    fn enqueue(&mut self, ctx: &mut Ctx, uid: &Text, item: QueuedPush) -> usize {
        let index = crc32fast::hash(uid.as_bytes()) as usize % limits::PUSH_QUEUES;
        let queue = &mut self.queues[index];
        queue.items.push_back(item);
        if !queue.scheduled {
            queue.scheduled = true;
            ctx.run_queue.push_back(RunKey::PushQueue(index as u32));
        }
        index
    }

    /// Sends at most `page_sizes.drain` deliveries from push queue `index`, and returns their number. A delivery is one
    /// message for one recipient.
    pub fn run(&mut self, ctx: &mut Ctx, users: &Users, index: u32) -> usize {
        let queue = &mut self.queues[index as usize];
        let mut handled = 0;
        while let Some(item) = queue.items.front_mut() {
            while let Some(delivery) = item.push.deliveries.get(item.delivered as usize) {
                if handled >= ctx.config.page_sizes.drain as usize {
                    ctx.run_queue.push_back(RunKey::PushQueue(index));
                    return handled;
                }
                if let Some(blocked_shard) = users.deliver(ctx, &item.push.uids[item.uid_index as usize], delivery) {
                    ctx.wait_for_credit(blocked_shard, WorkClass::Deliver, RunKey::PushQueue(index));
                    return handled;
                }
                item.delivered += 1;
                handled += 1;
            }
            if item.holds_credit {
                ctx.finish_work(item.push.reply_to.shard, WorkClass::Push);
            }
            queue.items.pop_front();
        }
        queue.scheduled = false;
        handled
    }
}

/// Charges the fan-out of `deliveries` to the rate limits of their senders, by notifying each sender's user authority.
/// `online` is the number of online recipients. Messages sent through the HTTP API are exempt.
fn report_fan_out(ctx: &mut Ctx, deliveries: &Deliveries, online: u32) {
    let sender_of =
        |d: &Delivery| d.origin.filter(|conn| conn.id.call().is_none()).map(|conn| (conn, d.record.from_uid.clone()));
    for same_origin in deliveries.chunk_by(|a, b| a.origin == b.origin) {
        let Some((conn, uid)) = same_origin.first().and_then(|d| sender_of(d)) else { continue };
        let to = ctx.leader_for_key(&uid).shard;
        ctx.notify(to, Notification::FanOut { conn, uid, count: online.saturating_mul(same_origin.len() as u32) });
    }
}
