//! Subscriptions, with which a connection follows an open channel without being a member (semantics 5.11).
//!
//! Subscriptions exist only in the memory of the shard that owns the connection. That shard has one *watcher* per
//! followed channel (`watcher.rs`). The watcher gets each message once from the channel authority, and writes it to all
//! subscribers of the shard.

mod blocks;
pub(crate) mod chain;
mod limits;
mod subscriber;
mod watcher;

use super::wire::WireFormat;
use super::{ConnState, Conns};
use crate::ctx::Ctx;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, ConnId, kind};
use crate::map::{BTreeMap, BTreeSet};
use crate::router::Router;
use crate::shard_msg::{Content, Delivery};
use alloc::vec::Vec;
use blocks::BlockCache;
use chain::SubContext;
use subscriber::{Subscriber, SubscriberState};
use watcher::Watcher;
use wukong_proto::{ReasonCode, Sub, SubAck, Text, jsonrpc};

/// The subscriptions of one shard's connections.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions {
    /// The watchers by id. Ids are not reused, so a late response cannot reach another watcher.
    watchers: BTreeMap<u64, Watcher>,
    /// The watcher id of each followed channel.
    ids: BTreeMap<ChannelKey, u64>,
    /// The connection and the watcher id of each subscription.
    by_conn: BTreeSet<(ConnId, u64)>,
    /// The number of subscriptions of each user who has any.
    counts_by_user: BTreeMap<Text, usize>,
    blocks: BlockCache,
    last_id: u64,
}

impl Subscriptions {
    /// Returns the number of subscriptions, including those that wait for their SUBACK.
    pub fn count(&self) -> usize {
        self.by_conn.len()
    }

    fn watchers_of(&self, conn: ConnId) -> impl Iterator<Item = u64> {
        self.by_conn.range((conn, 0)..=(conn, u64::MAX)).map(|(_, watcher)| *watcher)
    }

    fn find(&mut self, conn: ConnId, key: &ChannelKey) -> Option<(u64, &mut Subscriber)> {
        let id = *self.ids.get(key)?;
        Some((id, self.watchers.get_mut(&id)?.subscribers.get_mut(&conn)?))
    }

    fn add(&mut self, ctx: &mut Ctx, conn: ConnId, key: ChannelKey, subscriber: Subscriber) {
        let id = *self.ids.entry(key.clone()).or_insert(self.last_id + 1);
        self.last_id = self.last_id.max(id);
        self.by_conn.insert((conn, id));
        *self.counts_by_user.entry(subscriber.uid.clone()).or_default() += 1;
        self.watchers.entry(id).or_insert_with(|| Watcher::new(id, key)).add(ctx, conn, subscriber);
    }

    fn remove(&mut self, ctx: &mut Ctx, conn: ConnId, id: u64) {
        self.by_conn.remove(&(conn, id));
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        if let Some(Subscriber { uid, .. }) = watcher.subscribers.remove(&conn) {
            match self.counts_by_user.get_mut(&uid) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.counts_by_user.remove(&uid),
            }
        }
        if watcher.subscribers.is_empty() {
            watcher.cancel_timer(ctx);
            self.ids.remove(&watcher.channel);
            self.watchers.remove(&id);
        }
    }

    /// Ends all subscriptions of a connection that is closing.
    pub(super) fn remove_conn(&mut self, ctx: &mut Ctx, conn: ConnId) {
        for id in self.watchers_of(conn).collect::<Vec<_>>() {
            self.remove(ctx, conn, id);
        }
    }

    /// Records a delivery that was pushed to `conn` as a member. Returns `false` if the connection must not get it,
    /// because its subscription delivers the same message.
    pub(super) fn accept_push(&mut self, conn: ConnId, delivery: &Delivery) -> bool {
        if !kind::can_be_open(delivery.channel.kind) || self.watchers.is_empty() {
            return true;
        }
        let base = base_key(&delivery.channel);
        let is_stored_command = base != delivery.channel && (delivery.seq() > 0 || delivery.record().is_none());
        // A hint may be addressed to this user only, and a second copy of a hint is harmless.
        if is_stored_command || !delivery.audience().is_empty() || matches!(delivery.content, Content::Hint(_)) {
            return true;
        }
        self.find(conn, &base).is_none_or(|(_, subscriber)| subscriber.accept_push(delivery.seq()))
    }
}

impl Conns {
    /// Handles a SUB frame. `request_id` is its JSON-RPC request ID.
    pub(super) fn on_sub(&mut self, ctx: &mut Router, id: ConnId, sub: &Sub, request_id: &Text) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        ctx.counters.conn.subs += 1;
        // A SUB causes reads at the channel authority, so it counts as a message for the user's rate limit.
        conn.usage.add(ctx, id, &conn.uid, sub.param.len());
        let uid = conn.uid.clone();
        let is_kicked = conn.state != ConnState::Active;
        self.renew_pause(ctx, id);
        let channel_id = Text::from(sub.channel_id.split('?').next().unwrap_or_default());
        let key = ChannelKey { id: channel_id, kind: sub.channel_type };
        let ack = SubAck { sub_no: sub.sub_no.detached(), ..sub_ack(&key, sub.action, ReasonCode::SUCCESS) };
        let input = SubContext { sub, key: &key, conn: id, uid: &uid, is_kicked, subscriptions: &self.subscriptions };
        if let Err(reason) = chain::run_chain(ctx, &input) {
            return self.put_sub_ack(ctx, id, SubAck { reason, ..ack }, request_id);
        }
        match self.subscriptions.find(id, &key) {
            Some((_, subscriber)) if subscriber.state != SubscriberState::Active => {
                return subscriber.pending.push((ack, request_id.detached()));
            }
            Some((watcher, _)) if sub.action == Sub::UNSUBSCRIBE => self.subscriptions.remove(ctx, id, watcher),
            None if sub.action == Sub::SUBSCRIBE => {
                let slot = ctx.leader_for_key(&uid).slot;
                return self.subscriptions.add(ctx, id, key, Subscriber::new(uid, slot, ack, request_id.detached()));
            }
            // Both actions are idempotent.
            _ => {}
        }
        self.put_sub_ack(ctx, id, ack, request_id);
    }

    /// Starts, continues or ends the subscription of `conn`, depending on `reason`, and writes its SUBACKs.
    fn decide_subscription(&mut self, ctx: &mut Router, conn: ConnId, watcher_id: u64, reason: ReasonCode) {
        let Some(watcher) = self.subscriptions.watchers.get_mut(&watcher_id) else { return };
        let Some(subscriber) = watcher.subscribers.get_mut(&conn) else { return };
        let mut acks = core::mem::take(&mut subscriber.pending);
        acks.iter_mut().filter(|(ack, _)| ack.action == Sub::SUBSCRIBE).for_each(|(ack, _)| ack.reason = reason);
        if acks.is_empty() && reason != ReasonCode::SUCCESS {
            acks.push((sub_ack(&watcher.channel, Sub::UNSUBSCRIBE, reason), Text::EMPTY));
        }
        subscriber.state = SubscriberState::Active;
        if reason != ReasonCode::SUCCESS || acks.last().is_some_and(|(ack, _)| ack.action == Sub::UNSUBSCRIBE) {
            self.subscriptions.remove(ctx, conn, watcher_id);
        }
        for (ack, request_id) in acks {
            self.put_sub_ack(ctx, conn, ack, &request_id);
        }
    }

    fn put_sub_ack(&mut self, ctx: &mut Router, id: ConnId, mut ack: SubAck, request_id: &Text) {
        let Some(conn) = self.map.get(&id) else { return };
        ctx.counters.conn.subacks_refused += u64::from(ack.reason != ReasonCode::SUCCESS);
        ack.reason = ack.reason.for_version(conn.version);
        let format = conn.wire_format();
        self.encode(ctx, id, |out| match format {
            WireFormat::Binary(_) => wukong_proto::encode_sub_ack(&ack, out),
            WireFormat::Json(_) => {
                jsonrpc::put_sub_ack(request_id, &ack, out);
                Ok(())
            }
        });
    }
}

fn sub_ack(key: &ChannelKey, action: u8, reason: ReasonCode) -> SubAck {
    SubAck { channel_id: key.id.clone(), channel_type: key.kind, action, reason, ..SubAck::default() }
}
