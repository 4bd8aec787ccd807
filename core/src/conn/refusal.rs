//! Logins that are refused. The answer comes at once, unless its address was wrong too often; the connection ends some seconds later,
//! for there are clients that are back within half a second of that, again and again.

use super::{Conn, Conns, State};
use crate::ctx::Ctx;
use crate::error::{CloseReason, LoginFault};
use crate::ids::ConnId;
use crate::limits;
use crate::map::BTreeSet;
use crate::note::Note;
use crate::time::Instant;
use crate::trail::What;
use core::time::Duration;
use wukong_proto::{ConnAck, ReasonCode, Text};

/// Connections that were told that they may not log in, by when they end.
pub(super) type TurnedAway = BTreeSet<(Instant, ConnId)>;

/// For the log, the metrics and the trail.
fn report(ctx: &mut Ctx, id: ConnId, conn: &Conn, fault: LoginFault) {
    ctx.note(Note::ConnectRefused { conn: id, uid: conn.uid.clone(), fault });
    ctx.counters.connects_refused += 1;
    *ctx.meters.logins_refused.entry(fault.name()).or_default() += 1;
    ctx.trail_step(|| conn.step(id, What::LoginRefused(fault)));
}

impl Conns {
    /// The user authority refused a login. Whoever is wrong often waits for the answer; what else arrives is thrown away.
    pub(super) fn on_refused(&mut self, ctx: &mut Ctx, id: ConnId, fault: LoginFault) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id).filter(|c| c.state == State::Authenticating) else {
            return;
        };
        let reason = fault.reason();
        conn.state = State::Refused(reason);
        conn.wire.clear();
        let network = conn.handshake.as_ref().and_then(|h| h.network).filter(|_| reason == ReasonCode::AUTH_FAIL);
        let wait = network.map_or(Duration::ZERO, |network| self.addresses.wrong_login(now, network));
        if wait.is_zero() {
            return self.refuse(ctx, id, fault);
        }
        // Whoever does not wait for the answer was wrong all the same.
        report(ctx, id, conn, fault);
        ctx.counters.logins_slowed += 1;
        conn.deadline = now + wait;
        self.rearm(ctx, id);
    }

    pub(super) fn refuse(&mut self, ctx: &mut Ctx, id: ConnId, fault: LoginFault) {
        if let Some(conn) = self.map.get(&id) {
            report(ctx, id, conn, fault);
            self.tell_refused(ctx, id, fault.reason());
        }
    }

    /// CONNACK with the reason (wire-protocol 8.1).
    pub(super) fn tell_refused(&mut self, ctx: &mut Ctx, id: ConnId, reason: ReasonCode) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        let ack = ConnAck {
            server_version: conn.handshake.as_ref().filter(|h| h.announced > 3).map(|_| conn.version),
            time_diff: 0,
            reason,
            server_key: Text::default(),
            salt: Text::default(),
            node_id: u64::from(ctx.config.node.0),
        };
        self.put_conn_ack(ctx, id, &ack);
        self.turn_away(ctx, id);
    }

    /// Leaves it to the client to go, for a while. It is no stranger any more: it takes nobody's place who may still log in.
    fn turn_away(&mut self, ctx: &mut Ctx, id: ConnId) {
        self.end_session(ctx, id);
        let deadline = ctx.now.mono + ctx.config.timeouts.refused_close;
        let Some(conn) = self.map.get_mut(&id).filter(|c| c.state != State::Closing) else { return };
        conn.state = State::TurnedAway;
        conn.wire.clear();
        conn.deadline = deadline;
        self.turned_away.insert((deadline, id));
        self.rearm(ctx, id);
        if self.turned_away.len() > limits::REFUSED_MAX
            && let Some((_, first)) = self.turned_away.first().copied()
        {
            self.close(ctx, first, CloseReason::ConnectRefused);
        }
    }
}
