//! The pusher pool: push queues of recipients at their authority. A push queue is a FIFO, so the first RECVs of a channel reach
//! each connection in the order in which they were pushed (semantics 2.4.2).
//!
//! [`Pusher`] serves a node that is alone, which accepts a push at once: queues and connections end together. See [`cluster`] for the rest.

pub mod cluster;
mod owner;
mod relay;

use crate::ctx::{Ctx, RunKey};
use crate::hook::offline;
use crate::ids::channel::SYSTEM_UID;
use crate::limits;
use crate::mail::{Answer, Deliveries, Delivery, Notice, Push, WorkClass};
use crate::mutants::Mutant;
use crate::user::Users;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
struct Item {
    push: Arc<Push>,
    /// Whose turn it is, among its users.
    at: u32,
    /// Deliveries made.
    served: u32,
    /// The push's credit, returned with its last item.
    credit: bool,
}

#[derive(Clone, Debug, Default)]
struct PushQueue {
    items: VecDeque<Item>,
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
        let (back, number) = (push.back, push.number);
        let absences = offline::absences(ctx, users, &push);
        let push = Arc::new(push);
        let (mut credit, mut readers) = (None, 0);
        for (at, uid) in push.uids.iter().enumerate() {
            if *uid == SYSTEM_UID || !users.is_online(uid) {
                continue;
            }
            credit = Some(self.queue(ctx, uid, Item { push: push.clone(), at: at as u32, served: 0, credit: false }));
            readers += 1;
        }
        let offline = push.uids.iter().filter(|uid| !users.is_online(uid));
        ctx.trail_offline(&push.deliveries, (push.uids.len(), readers), offline);
        if readers >= limits::READERS_PER_MESSAGE {
            tell_senders(ctx, &push.deliveries, readers);
        }
        if ctx.mutant(Mutant::CreditOfNobody) && credit.is_none() {
            return ctx.answer(back.shard, Answer::PushAccepted { channel: back.who, number, absences });
        }
        match credit.and_then(|queue| self.queues[queue].items.back_mut()) {
            Some(last) => last.credit = true,
            None => ctx.work_done(back.shard, WorkClass::Push),
        }
        ctx.answer(back.shard, Answer::PushAccepted { channel: back.who, number, absences });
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
    fn queue(&mut self, ctx: &mut Ctx, uid: &Text, item: Item) -> usize {
        let index = crc32fast::hash(uid.as_bytes()) as usize % limits::PUSH_QUEUES;
        let queue = &mut self.queues[index];
        queue.items.push_back(item);
        if !queue.scheduled {
            queue.scheduled = true;
            ctx.run.push_back(RunKey::PushQueue(index as u32));
        }
        index
    }

    /// Serves one push queue up to a batch. Returns the deliveries made.
    pub fn run(&mut self, ctx: &mut Ctx, users: &Users, index: u32) -> usize {
        let queue = &mut self.queues[index as usize];
        let mut handled = 0;
        while let Some(item) = queue.items.front_mut() {
            while let Some(delivery) = item.push.deliveries.get(item.served as usize) {
                if handled >= ctx.config.pages.drain as usize {
                    ctx.run.push_back(RunKey::PushQueue(index));
                    return handled;
                }
                if let Some(short_of) = users.deliver(ctx, &item.push.uids[item.at as usize], delivery) {
                    ctx.wait_credit(short_of, WorkClass::Deliver, RunKey::PushQueue(index));
                    return handled;
                }
                item.served += 1;
                handled += 1;
            }
            if item.credit {
                ctx.work_done(item.push.back.shard, WorkClass::Push);
            }
            queue.items.pop_front();
        }
        queue.scheduled = false;
        handled
    }
}

/// Whoever writes to many is charged for it, unless it was a back end.
fn tell_senders(ctx: &mut Ctx, deliveries: &Deliveries, readers: u32) {
    let of =
        |d: &Delivery| d.origin.filter(|conn| conn.who.call().is_none()).map(|conn| (conn, d.record.from_uid.clone()));
    for run in deliveries.chunk_by(|a, b| a.origin == b.origin) {
        let Some((conn, uid)) = run.first().and_then(|d| of(d)) else { continue };
        let to = ctx.home(&uid).shard;
        ctx.tell(to, Notice::Readers { conn, uid, count: readers.saturating_mul(run.len() as u32) });
    }
}
