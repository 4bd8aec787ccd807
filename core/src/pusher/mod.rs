//! The pusher pool: push queues of recipients at their authority. A push queue is a FIFO, so the first RECVs of a channel reach
//! each connection in the order in which they were pushed (semantics 2.4.2).
//!
//! [`Pusher`] serves a node that is alone, which accepts a push at once: queues and connections end together. See [`cluster`] for the rest.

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

#[derive(Clone, Debug)]
struct QueuedPush {
    push: Arc<Push>,
    /// Whose turn it is, among its users.
    uid_index: u32,
    /// Deliveries made.
    delivered: u32,
    /// The push's credit, returned with its last item.
    holds_credit: bool,
}

#[derive(Clone, Debug, Default)]
struct PushQueue {
    items: VecDeque<QueuedPush>,
    scheduled: bool,
}

/// All push queues of one shard.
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
    /// Takes a push into its push queues and says so: from here on this shard owes the deliveries. Who is not connected gets none: what was
    /// committed before they came is theirs to read.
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
        if ctx.mutant(Mutant::OfflinePushCreditLeak) && last_queue.is_none() {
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

    /// Items in all push queues.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queues.iter().map(|queue| queue.items.len()).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Queues an item in the push queue of its user, which is returned.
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

    /// Serves one push queue up to a batch. Returns the deliveries made.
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

/// Whoever writes to many is charged for it, unless it was a back end.
fn report_fan_out(ctx: &mut Ctx, deliveries: &Deliveries, online: u32) {
    let sender_of =
        |d: &Delivery| d.origin.filter(|conn| conn.id.call().is_none()).map(|conn| (conn, d.record.from_uid.clone()));
    for same_origin in deliveries.chunk_by(|a, b| a.origin == b.origin) {
        let Some((conn, uid)) = same_origin.first().and_then(|d| sender_of(d)) else { continue };
        let to = ctx.leader_for_key(&uid).shard;
        ctx.notify(to, Notification::FanOut { conn, uid, count: online.saturating_mul(same_origin.len() as u32) });
    }
}
