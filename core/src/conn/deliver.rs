//! RECV: the view of one recipient, encrypted and encoded for its connection (semantics 5.6).

use super::lagging::Fate;
use super::{Conns, State, crypto};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::channel::{SYSTEM_UID, origin, peer};
use crate::ids::{ConnId, ConnRef, channel_type};
use crate::mail::Delivery;
use crate::meters::since_send;
use crate::trail::{What, Withheld};
use alloc::sync::Arc;
use wukong_proto::{Flags, Recv, Text};

impl Conns {
    /// A message was pushed to a connection of this shard.
    pub fn deliver(&mut self, ctx: &mut Ctx, conn: ConnRef, delivery: &Arc<Delivery>) {
        self.give(ctx, conn.who, delivery, false);
    }

    /// Writes a message and keeps it for retry, or notes it for later. `missed`: it was noted before, and now is its turn.
    pub(super) fn give(&mut self, ctx: &mut Ctx, id: ConnId, delivery: &Arc<Delivery>, missed: bool) {
        let sessions = self.map.len().saturating_sub(self.strangers.len() + self.turned_away.len());
        let Some(conn) = self.map.get_mut(&id) else { return };
        if delivery.record.is_imported() {
            return;
        }
        // An expired message is not pushed (semantics 4.7).
        if conn.state != State::Active || delivery.record.expired(ctx.now.wall.0) {
            let why = if conn.state == State::Active { Withheld::Expired } else { Withheld::Closing };
            return ctx.trail_delivery(delivery, || conn.step(id, What::Withheld(why)));
        }
        let maybe_own = delivery.origin.is_none() && delivery.event.is_none() && delivery.record.from_uid == conn.uid;
        if maybe_own && self.origins.has(delivery.record.message_id, id) {
            return;
        }
        // It was written, and will be repeated (semantics 5.7.5).
        if delivery.again && conn.unacked.position(delivery.record.message_id).is_some() {
            return;
        }
        match conn.lag.as_mut().filter(|_| !missed).map_or(Fate::Written, |lag| lag.judge(ctx, delivery)) {
            Fate::Written => {}
            Fate::Missed => return ctx.trail_delivery(delivery, || conn.step(id, What::Withheld(Withheld::Lagging))),
            // Without DISCONNECT: SDKs take any for a kick, and stay away.
            Fate::GivenUp => return self.close(ctx, id, CloseReason::Lagging),
        }
        if let Some(event) = &delivery.event {
            return self.put_event(ctx, id, event);
        }
        if !delivery.record.flags.no_persist() {
            self.retries.track(ctx, id, &mut conn.unacked, delivery, sessions);
        }
        self.write_recv(ctx, id, delivery, delivery.again);
    }

    pub(super) fn write_recv(&mut self, ctx: &mut Ctx, id: ConnId, delivery: &Delivery, dup: bool) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let mut recv = view(delivery, &conn.uid, conn.version, dup);
        if let Some(keys) = &conn.keys {
            crypto::seal_recv(keys, &mut recv, &mut self.scratch);
        }
        conn.traffic.out_msgs += 1;
        conn.traffic.out_msg_bytes += delivery.record.payload.len() as u64;
        let dialect = conn.dialect();
        ctx.counters.recvs += 1;
        ctx.counters.recv_retries += u64::from(dup);
        if let Some(deadline) = delivery.deadline.filter(|_| !dup) {
            ctx.meters.recv.record(since_send(ctx.now.mono, deadline, ctx.config.timeouts.send));
        }
        ctx.trail_delivery(delivery, || conn.step(id, What::Pushed { seq: delivery.record.seq, again: dup }));
        self.put_recv(ctx, id, &recv, dialect);
    }
}

/// What `uid` sees of a message (wire-protocol 8.4).
fn view(delivery: &Delivery, uid: &Text, version: u8, dup: bool) -> Recv {
    let r = &delivery.record;
    let own = r.from_uid == *uid;
    let mut flags = if own { r.flags.without(Flags::RED_DOT) } else { r.flags }.without(Flags::DUP);
    if dup {
        flags = flags.with(Flags::DUP);
    }
    let from_uid = if r.from_uid == SYSTEM_UID { Text::default() } else { r.from_uid.clone() };
    let pair = matches!(delivery.channel.kind, channel_type::PERSON | channel_type::AGENT);
    let channel_id = if !pair {
        Text::from(origin(&delivery.channel.id))
    } else if own || delivery.channel.kind == channel_type::AGENT {
        peer(origin(&delivery.channel.id), uid).map_or_else(Text::default, Text::from)
    } else {
        // The peer of a recipient is the sender, the system uid included (INV-20).
        r.from_uid.clone()
    };
    Recv {
        flags,
        setting: r.setting.for_recv(version),
        msg_key: Text::default(),
        from_uid,
        channel_id,
        channel_type: delivery.channel.kind,
        expire: r.expire,
        client_msg_no: r.client_msg_no.clone(),
        stream: None,
        message_id: r.message_id,
        message_seq: r.seq,
        timestamp: r.timestamp(),
        topic: r.topic.clone(),
        payload: r.payload.clone(),
    }
}
