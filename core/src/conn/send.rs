//! Forwards decoded SENDs to their *channel authority*, the shard that leads the channel's slot (semantics 4.4). A SEND
//! first passes the *chain*, which is the sequence of checks in `chain.rs`. The SEND is queued if it cannot be checked
//! or forwarded yet.
//!
//! One check is the user's *send ban*, a flag that forbids the user to send. A connection receives the flag when its
//! login is accepted, and caches it. When the flag changes, the cached copy is invalidated, and the next SEND requests
//! the flag again from the leader of the user's slot.
//!
//! The cached flag may be used only while this shard holds a *lease*, a time-limited permission from the node of that
//! leader (`router/lease.rs`).
//!
//! Only a registered connection may request the flag again. The SENDs of a kicked connection are therefore rejected if
//! they arrive after the next invalidation, which is part of every logout and ban (semantics 3.4.3).

use super::chain::{StageResult, run_chain};
use super::limits;
use super::presence::{OwnerPresence, Registration};
use super::{ConnRun, ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::map::BTreeMap;
use crate::pools::Queue;
use crate::router::{EarlierSends, Router, ack_unstored};
use crate::shard_msg::{SendEvent, ShardRequest, WorkClass};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use wukong_proto::{ReasonCode, Text};

/// A connection's cached copy of its user's send ban.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CachedSendBan {
    /// The value of [`Router::contact_version`] when the ban was requested. The cached ban is stale if the version has
    /// changed since.
    cache_version: u32,
    /// Whether the user has a send ban. `None` if unknown.
    pub banned: Option<bool>,
}

/// The error for a connection that needs a send ban lookup but is no longer registered.
struct SessionEnded;

impl CachedSendBan {
    /// Returns an empty cache entry for a request that is about to be sent.
    pub fn pending(ctx: &Router, uid: &Text) -> Self {
        Self { cache_version: ctx.contact_version(uid), banned: None }
    }
}

/// The queued SENDs of one connection. The first SEND waits for a send ban lookup, a lease or credit (flow control
/// permission), and the others wait behind it. The queue can outlive the connection.
#[derive(Clone, Debug, Default)]
struct SendQueue {
    ban: CachedSendBan,
    /// The SENDs that were queued when `ban` was requested.
    earlier: EarlierSends,
    events: VecDeque<Box<SendEvent>>,
}

impl SendQueue {
    /// Returns whether the sender of `event`, which precedes the queued SENDs, has a send ban. Returns `None` if the
    /// SEND must wait for a lookup, a lease or a resync. When that wait ends, `Conns::run_sends` retries it.
    fn is_banned(
        &mut self,
        ctx: &mut Router,
        presence: &OwnerPresence,
        event: &SendEvent,
    ) -> Result<Option<bool>, SessionEnded> {
        let id = event.conn.id;
        let uid = &event.from_uid;
        let is_valid = self.ban.cache_version == ctx.contact_version(uid) || self.earlier.contains(ctx, uid, event);
        let cached = self.ban.banned.filter(|_| is_valid);
        let leader = ctx.leader_for_key(uid);
        let lease_valid = ctx.check_lease(leader.shard);
        match cached.is_none().then(|| presence.registration(ctx, leader.slot, id)) {
            None if lease_valid => return Ok(cached),
            None | Some(Registration::Unconfirmed) => ctx.wait_for_lease(ConnRun::Sends(id)),
            Some(Registration::Confirmed) => {
                self.ban = CachedSendBan::pending(ctx, uid);
                self.earlier = EarlierSends::new(ctx, uid, self.events.iter().map(Box::as_ref).chain([event]));
                ctx.counters.conn.send_ban_lookups += 1;
                ctx.send_to_leader(leader, ShardRequest::SendBan { reply_to: ctx.local_address(id), uid: uid.clone() });
            }
            Some(Registration::Ended) => return Err(SessionEnded),
        }
        Ok(None)
    }
}

/// The queued SENDs of all connections. These SENDs have not passed the chain yet.
#[derive(Clone, Debug, Default)]
pub(super) struct SendQueues {
    queues: BTreeMap<ConnId, SendQueue>,
    /// Total size of the queued SENDs in bytes.
    pub bytes: usize,
}

/// The IDs of the most recent messages in ascending order, each with the connection that sent the message (its
/// *origin*).
///
/// A new channel leader redelivers messages from its log, and the log does not store the origin. This list prevents
/// such a message from being echoed to its origin.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageOrigins(VecDeque<(i64, ConnId)>);

impl MessageOrigins {
    fn record(&mut self, message_id: i64, conn: ConnId) {
        if self.0.len() >= limits::ORIGINS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((message_id, conn));
    }

    pub fn contains(&self, message_id: i64, conn: ConnId) -> bool {
        self.0.binary_search(&(message_id, conn)).is_ok()
    }
}

impl Conns {
    /// Allocates a new message ID for a SEND that is being retried, or returns `None` if no ID is available. Records
    /// `conn` as the origin of the new ID, so that the message is not echoed to that connection (INV-16). A SEND from
    /// an API call has no real connection, so no origin is recorded for it.
    pub fn next_retry_id(&mut self, ctx: &mut Ctx, conn: ConnId) -> Option<i64> {
        let message_id = self.ids.next_id(ctx)?;
        if conn.call().is_none() {
            self.origins.record(message_id, conn);
        }
        Some(message_id)
    }

    /// Forwards a SEND, or queues it if it must wait or if earlier SENDs of its connection are waiting. If the shard's
    /// queues are full, rejects the SEND instead of queuing it.
    pub(super) fn send(&mut self, ctx: &mut Router, ban: CachedSendBan, event: Box<SendEvent>) {
        let id = event.conn.id;
        self.origins.record(event.message_id, id);
        let mut queue = SendQueue { ban, ..SendQueue::default() };
        let blocked = if self.send_queues.queues.contains_key(&id) {
            Some(event)
        } else {
            self.try_forward(ctx, &mut queue, event)
        };
        let Some(event) = blocked else { return };
        let queue = self.send_queues.queues.entry(id).or_insert(queue);
        ctx.record_queue(Queue::SendBytes, self.send_queues.bytes, None);
        if self.send_queues.bytes >= ctx.queue_capacity(Queue::SendBytes) {
            ctx.counters.overload.queue_refusals += 1;
            return ack_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        self.send_queues.bytes += event.size();
        queue.events.push_back(event);
    }

    /// Runs the chain, then forwards or rejects the SEND and returns `None`. If the SEND must wait, returns it to the
    /// caller.
    fn try_forward(
        &mut self,
        ctx: &mut Router,
        queue: &mut SendQueue,
        mut event: Box<SendEvent>,
    ) -> Option<Box<SendEvent>> {
        let id = event.conn.id;
        let Ok(banned) = queue.is_banned(ctx, &self.presence, &event) else {
            self.discard_send(ctx, &event);
            return None;
        };
        let Some(banned) = banned else { return Some(event) };
        match run_chain(ctx, banned, &mut event) {
            StageResult::Route(leader) if self.try_charge_budget(ctx, &event) => ctx.forward(leader, event),
            StageResult::Route(_) => ack_unstored(ctx, &event, ReasonCode::STORAGE_QUOTA_EXCEEDED),
            StageResult::Wait(to) => {
                if let Some(conn) = self.map.get_mut(&id) {
                    conn.waits_for_credit = true;
                }
                ctx.wait_for_credit(to, WorkClass::Route, ConnRun::Sends(id));
                return Some(event);
            }
            StageResult::WaitForSystemUids => {
                ctx.wait_for_lease(ConnRun::Sends(id));
                return Some(event);
            }
            StageResult::Reject(reason) => ack_unstored(ctx, &event, reason),
            StageResult::Continue => unreachable!("the SEND chain never returns Continue"),
        }
        None
    }

    /// Discards a SEND whose session has ended. Only a kicked client gets a rejection. Any other client reconnects, and
    /// then resends the messages that have no SENDACK.
    fn discard_send(&self, ctx: &mut Router, event: &SendEvent) {
        if self.map.get(&event.conn.id).is_some_and(|conn| conn.state == ConnState::Draining(CloseReason::Kicked)) {
            ack_unstored(ctx, event, ReasonCode::CONNECT_KICK);
        } else {
            ctx.on_unforwarded_send_failed(event);
        }
    }

    /// Retries the queued SENDs of a connection in order. Returns the number of SENDs that left the queue.
    pub fn run_sends(&mut self, ctx: &mut Router, id: ConnId) -> usize {
        let Some(mut queue) = self.send_queues.queues.remove(&id) else { return 0 };
        if let Some(conn) = self.map.get_mut(&id) {
            conn.send_ban = queue.ban;
            if core::mem::take(&mut conn.waits_for_credit) {
                ctx.run_queue.push_back(ConnRun::Input(id));
            }
        }
        let mut handled = 0;
        while let Some(event) = queue.events.pop_front() {
            let size = event.size();
            if event.deadline <= ctx.now.mono {
                // The SEND has timed out. Drop it here: the connection's timer sends its SENDACK.
                ctx.on_unforwarded_send_failed(&event);
            } else if let Some(event) = self.try_forward(ctx, &mut queue, event) {
                queue.events.push_front(event);
                break;
            }
            self.send_queues.bytes -= size;
            handled += 1;
        }
        if !queue.events.is_empty() {
            self.send_queues.queues.insert(id, queue);
        }
        handled
    }

    /// Handles the response to a send ban lookup. `banned` is `None` if the lookup failed. In that case, the SEND that
    /// caused the lookup is rejected, unless `retry_later` is set.
    pub fn on_send_ban(&mut self, ctx: &mut Router, id: ConnId, banned: Option<bool>, retry_later: bool) {
        let Some(queue) = self.send_queues.queues.get_mut(&id) else { return };
        queue.ban.banned = banned;
        if retry_later {
            return ctx.wait_for_lease(ConnRun::Sends(id));
        }
        if let Some(event) = queue.events.pop_front_if(|_| banned.is_none()) {
            self.send_queues.bytes -= event.size();
            ctx.on_unforwarded_send_failed(&event);
            ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
        ctx.run_queue.push_back(ConnRun::Sends(id));
    }
}
