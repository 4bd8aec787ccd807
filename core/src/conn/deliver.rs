//! Message delivery on the shard that owns the connection: builds the RECV frame for one recipient, encrypts it, and
//! writes it to the connection (semantics 5.6).
//!
//! A connection is *lagging* if its client reads more slowly than messages arrive. Messages for such a connection are
//! *withheld*, which means that they are not written now. A withheld message that is stored in a channel's log is read
//! from there and delivered later. Any other withheld message is dropped.

use super::lagging::DeliveryDecision;
use super::{ConnState, Conns, crypto, limits};
use crate::error::CloseReason;
use crate::histograms::since_send;
use crate::ids::channel::{SYSTEM_UID, base_id, peer};
use crate::ids::{ConnId, ConnRef, channel_type};
use crate::pools::Handler;
use crate::router::Router;
use crate::shard_msg::{Content, Delivery};
use crate::store::Record;
use crate::timeline::{StepKind, WithholdReason};
use alloc::sync::Arc;
use bytes::Bytes;
use wukong_proto::{Flags, Recv, Text};

impl Conns {
    /// Delivers a pushed message, or an event that updates a message, to a connection of this shard. If the connection
    /// is lagging, a stored message is delivered later.
    pub fn deliver(&mut self, ctx: &mut Router, conn: ConnRef, delivery: &Arc<Delivery>) {
        let call = ctx.start_handler(Handler::PushRecv);
        let is_hidden = !delivery.hidden_from.is_empty()
            && self.map.get(&conn.id).is_some_and(|conn| delivery.hidden_from.binary_search(&conn.uid).is_ok());
        if !is_hidden && self.subscriptions.accept_push(conn.id, delivery) {
            self.deliver_or_withhold(ctx, conn.id, delivery, false);
        }
        ctx.finish_handler(call);
    }

    /// Writes a message or an event to a connection, or withholds it if the connection is lagging. A stored message is
    /// also tracked, so that it is resent if the client does not acknowledge it.
    ///
    /// `is_catch_up` is `true` for a message that was withheld earlier and has now been read from the log. Such a
    /// message is written even if the connection is still lagging.
    pub(super) fn deliver_or_withhold(
        &mut self,
        ctx: &mut Router,
        id: ConnId,
        delivery: &Arc<Delivery>,
        is_catch_up: bool,
    ) {
        let sessions = self.map.len().saturating_sub(self.unauthenticated.len() + self.refused.len());
        let Some(conn) = self.map.get_mut(&id) else { return };
        // An imported message was already delivered by the server that it came from. A deleted message must not
        // reach any further client.
        if delivery.subject().is_some_and(|record| record.is_imported() || self.deleted_ids.contains(record)) {
            return;
        }
        // Write nothing to a connection that is not active. Do not write an expired message either (semantics 4.7).
        if conn.state != ConnState::Active
            || delivery.subject().is_some_and(|record| ctx.age_clock().has_expired(record))
        {
            let reason =
                if conn.state == ConnState::Active { WithholdReason::Expired } else { WithholdReason::Closing };
            return ctx.record_delivery_step(delivery, || conn.timeline_step(id, StepKind::Withheld(reason)));
        }
        if let Content::Hint(content) = &delivery.content {
            return self.write_hint(ctx, id, &delivery.channel, content);
        }
        // A message must not be echoed to its *origin*, the connection that sent it. A message that was read from the
        // log has no `delivery.origin`, so look up its origin in `self.origins`.
        let may_be_origin = delivery.origin.is_none() && delivery.record().is_some_and(|r| r.from_uid == conn.uid);
        if may_be_origin && self.origins.contains(delivery.message_id(), id) {
            return;
        }
        // Skip a redelivered message that was already written to this connection and is still unacknowledged. The retry
        // timer will resend it (semantics 5.7.5).
        if delivery.redelivered && conn.unacked.position(delivery.message_id()).is_some() {
            return;
        }
        match conn
            .lag
            .as_mut()
            .filter(|_| !is_catch_up)
            .map_or(DeliveryDecision::Write, |lag| lag.on_delivery(ctx, delivery))
        {
            DeliveryDecision::Write => {}
            DeliveryDecision::Withhold => {
                return ctx.record_delivery_step(delivery, || {
                    conn.timeline_step(id, StepKind::Withheld(WithholdReason::Lagging))
                });
            }
            // The connection has missed too many messages. Close it without a DISCONNECT frame, because client SDKs
            // treat any DISCONNECT as a kick and do not reconnect.
            DeliveryDecision::Close => {
                ctx.count_error(Handler::PushRecv);
                return self.close(ctx, id, CloseReason::Lagging);
            }
        }
        if let Content::Event(event, _) = &delivery.content {
            return self.put_event(ctx, id, event);
        }
        if delivery.record().is_some_and(|record| !record.flags.no_persist()) {
            // The Flutter SDK acknowledges only the first RECV of each socket read, and reports every copy as a new
            // message. Only the newest RECV is therefore retried (semantics 5.7.2).
            if conn.version == limits::MOBILE_SDK_VERSION {
                conn.unacked.cancel_newest_retries();
            }
            self.retries.track(ctx, id, &mut conn.unacked, delivery, sessions);
        }
        self.write_recv(ctx, id, delivery, delivery.redelivered);
    }

    /// Builds, encrypts and queues a RECV. `dup` sets the DUP flag, which tells the client that it may already have the
    /// message. The flag is set on a retry, and on a redelivery after a restart or a change of leader.
    pub(super) fn write_recv(&mut self, ctx: &mut Router, id: ConnId, delivery: &Delivery, dup: bool) {
        let Some((conn, record)) = self.map.get_mut(&id).zip(delivery.record()) else { return };
        let mut recv = build_recv(delivery, record, &conn.uid, conn.version, dup);
        if let Some(keys) = &conn.keys {
            crypto::encrypt_recv_from(keys, &mut recv, &record.payload, &mut self.crypto_buffers);
        } else {
            recv.payload = record.payload.clone();
        }
        conn.traffic.out_msgs += 1;
        conn.traffic.out_msg_bytes += delivery.payload_len() as u64;
        let format = conn.wire_format();
        ctx.counters.conn.recvs += 1;
        ctx.counters.conn.recv_retries += u64::from(dup);
        if let Some(deadline) = delivery.deadline.filter(|_| !dup) {
            let latency_us = since_send(ctx.now.mono, deadline, ctx.config.timeouts.send);
            ctx.histograms.recv.record(latency_us);
        }
        ctx.record_delivery_step(delivery, || {
            conn.timeline_step(id, StepKind::Pushed { seq: delivery.seq(), is_retry: dup })
        });
        self.put_recv(ctx, id, &recv, format);
    }
}

/// Builds the RECV for the recipient `uid`, without its payload (wire-protocol 8.4).
fn build_recv(delivery: &Delivery, record: &Record, uid: &Text, version: u8, dup: bool) -> Recv {
    let is_sender = record.from_uid == *uid;
    let mut flags = if is_sender { record.flags.without(Flags::RED_DOT) } else { record.flags }.without(Flags::DUP);
    if dup {
        flags = flags.with(Flags::DUP);
    }
    let from_uid = if record.from_uid == SYSTEM_UID { Text::default() } else { record.from_uid.clone() };
    let is_two_party = matches!(delivery.channel.kind, channel_type::PERSON | channel_type::AGENT);
    let channel_id = if !is_two_party {
        Text::from(base_id(&delivery.channel.id))
    } else if is_sender || delivery.channel.kind == channel_type::AGENT {
        peer(base_id(&delivery.channel.id), uid).map_or_else(Text::default, Text::from)
    } else {
        // In a person channel, the recipient sees the sender's uid as the channel ID, even if the sender is the system
        // uid (INV-20).
        record.from_uid.clone()
    };
    Recv {
        flags,
        setting: record.setting.for_recv(version),
        msg_key: Text::default(),
        from_uid,
        channel_id,
        channel_type: delivery.channel.kind,
        expire: record.expire,
        client_msg_no: record.client_msg_no.clone(),
        stream: None,
        message_id: record.message_id,
        message_seq: record.seq,
        timestamp: record.timestamp(),
        topic: record.topic.clone(),
        payload: Bytes::new(),
    }
}
