//! Checks SUBSCRIPTION: each SUB gets one correct SUBACK. A subscriber gets each later message once and in order. A
//! non-member gets nothing from a private channel, and no message that was sent outside its subscriptions or while it
//! was on the deny list (semantics 5.11).

use super::access::Permissions;
use super::{Message, Messages, is_member, messages, uid_of};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnIx, History, Violation};
use crate::oracle::{Logs, conn_lifetimes, violation};
use crate::scenario::chat::OPEN_TYPES;
use std::collections::BTreeMap;
use wukong_proto::hints::Hint;
use wukong_proto::{Frame, ReasonCode, Recv, Sub, SubAck, Text};

const INVARIANT: &str = "SUBSCRIPTION";
/// A repeated SUB can share an authorization that is already in flight. This is its maximum age in a fault-free run.
const AUTHORIZATION_AGE_MAX_NS: u64 = 1_000_000_000;

/// The time of one subscription to the room.
struct Period {
    /// Time at which the client wrote the SUB.
    requested_at: u64,
    /// Time of the SUBACK.
    from: u64,
    /// Time of the SUBACK that ended the subscription, or `u64::MAX`.
    to: u64,
}

/// The state of one connection after the frames that were replayed so far.
#[derive(Default)]
struct ConnState {
    /// The time of each SUB without a SUBACK, by `sub_no`.
    pending: BTreeMap<Text, u64>,
    periods: Vec<Period>,
    /// The time of the first RECV of each seq of the room.
    received: BTreeMap<u64, u64>,
}

impl ConnState {
    fn current(&self) -> Option<&Period> {
        self.periods.last().filter(|period| period.to == u64::MAX)
    }

    fn on_sub_ack(
        &mut self,
        h: &History,
        permissions: &Permissions,
        conn: ConnIx,
        ack: &SubAck,
        at: u64,
    ) -> Result<(), &'static str> {
        let uid = uid_of(h, conn);
        let is_revocation = ack.sub_no.is_empty();
        let requested_at =
            if is_revocation { self.current().map(|p| p.requested_at) } else { self.pending.get(&ack.sub_no).copied() };
        let requested_at = requested_at.ok_or("a SUBACK without a SUB")?;
        let is_open = OPEN_TYPES.contains(&ack.channel_type);
        let from = permissions.windows.completed_before(requested_at, AUTHORIZATION_AGE_MAX_NS);
        let is_justified = match ack.reason {
            ReasonCode::IN_BLACKLIST => permissions.is_denied(uid, from, at).yes,
            ReasonCode::BAN => permissions.is_room_banned(from, at).yes,
            ReasonCode::NOT_IN_WHITELIST => permissions.is_room_private(from, at).yes,
            _ if is_revocation => false,
            ReasonCode::SUCCESS => is_open,
            ReasonCode::NOT_SUPPORT_CHANNEL_TYPE => !is_open,
            ReasonCode::RATE_LIMIT => self.pending.len() > 1,
            ReasonCode::SYSTEM_ERROR => {
                let faults = ScopedFaults::new(h);
                let scope = Scope::conn(h, conn) | Scope::ALL_SLOTS;
                let is_full = |events| h.admission_limited && faults.has_event(events, scope, from, at);
                let is_full = is_full(&h.overload_refusals) || is_full(&h.early_evictions);
                h.exempts("SUB: fault", is_full || faults.of(scope).may_affect(requested_at, at))
            }
            reason => reason == ReasonCode::CONNECT_KICK,
        };
        self.pending.remove(&ack.sub_no);
        if is_revocation || ack.reason == ReasonCode::SUCCESS {
            match (self.periods.last_mut().filter(|period| period.to == u64::MAX), ack.action) {
                (None, Sub::SUBSCRIBE) => self.periods.push(Period { requested_at, from: at, to: u64::MAX }),
                (Some(period), Sub::UNSUBSCRIBE) => period.to = at,
                _ => {}
            }
        }
        if is_justified { Ok(()) } else { Err("a SUBACK with a wrong reason") }
    }

    fn on_recv(
        &mut self,
        permissions: &Permissions,
        uid: &str,
        (recv, message): (&Recv, &Message<'_>),
        at: u64,
    ) -> Result<(), &'static str> {
        if !message.is_visible_to(uid) || recv.message_seq != message.seq {
            return Err("a private or wrong message");
        }
        if !OPEN_TYPES.contains(&recv.channel_type) {
            return Ok(());
        }
        let is_subscribed = self.current().is_some_and(|period| period.from < message.sent_at);
        let is_member = is_member(recv.channel_type, uid);
        if self.received.contains_key(&message.seq) {
            return if recv.flags.dup() || (is_member && !is_subscribed) { Ok(()) } else { Err("a second copy") };
        }
        self.received.insert(message.seq, at);
        if is_member {
            Ok(())
        } else if !self.periods.iter().any(|p| p.requested_at <= message.acked_at && message.sent_at <= p.to) {
            Err("a message from outside its subscriptions")
        } else if permissions.is_denied(uid, message.sent_at, at).is_certain() {
            Err("a message despite the deny list")
        } else if self.received.range(message.seq + 1..).next().is_some() {
            Err("a message out of order")
        } else {
            Ok(())
        }
    }

    /// Returns whether the connection must have `message`: its subscription has delivered a later message, or has
    /// lasted to the end of the run. `is_final` is `true` if the connection was open at the end of a complete run.
    fn needs(&self, uid: &str, message: &Message<'_>, is_final: bool) -> bool {
        let kind = message.send.channel_type;
        let is_carried = OPEN_TYPES.contains(&kind) && message.send.subscribers.is_empty();
        if !is_carried || !message.is_lasting() || message.may_be_recalled(u64::MAX) {
            return false;
        }
        // A member may get a later message from a push.
        let overtaken_at = self.received.range(message.seq + 1..).next().filter(|_| !is_member(kind, uid));
        self.periods
            .iter()
            .filter(|period| period.from < message.sent_at)
            .any(|period| (is_final && period.to == u64::MAX) || overtaken_at.is_some_and(|(_, at)| *at < period.to))
    }
}

fn replay_frames(h: &History, messages: &Messages<'_>) -> Result<BTreeMap<ConnIx, ConnState>, Violation> {
    let permissions = Permissions::new(h);
    let mut conns = BTreeMap::<ConnIx, ConnState>::new();
    for (at, conn, frame) in &h.chat.frames {
        let state = conns.entry(*conn).or_default();
        let uid = uid_of(h, *conn);
        let result = match frame {
            Frame::Sub(sub) => {
                state.pending.insert(sub.sub_no.clone(), *at);
                Ok(())
            }
            Frame::SubAck(ack) => state.on_sub_ack(h, &permissions, *conn, ack, *at),
            Frame::Recv(recv) => {
                messages.get(&recv.message_id).map_or(Ok(()), |m| state.on_recv(&permissions, uid, (recv, m), *at))
            }
            Frame::Event(event) => match Hint::parse(event) {
                Some((_, kind, _)) if !is_member(kind, uid) && state.current().is_none() => {
                    Err("a hint without a subscription")
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        };
        if let Err(problem) = result {
            return violation(INVARIANT, *at, format!("{} got {problem}: {frame:?}", h.show_conn(*conn)));
        }
    }
    Ok(conns)
}

/// Checks the frames of all connections. Returns the number of messages that subscriptions had to deliver.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let lifetimes = conn_lifetimes(h);
    let mut checked = 0;
    for (conn, state) in replay_frames(h, &messages)? {
        let fail = |text: String| violation(INVARIANT, u64::MAX, format!("{} did not get {text}", h.show_conn(conn)));
        let is_final = h.chat.is_complete && lifetimes.ended[conn as usize].is_none();
        if is_final && !state.pending.is_empty() {
            return fail(format!("the SUBACKs for {:?}", state.pending));
        }
        for message in messages.values().filter(|message| state.needs(uid_of(h, conn), message, is_final)) {
            checked += 1;
            if !state.received.contains_key(&message.seq) {
                return fail(format!("seq {}, which was sent at {} ns", message.seq, message.sent_at));
            }
        }
    }
    Ok(checked)
}
