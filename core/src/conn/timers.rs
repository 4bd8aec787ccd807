//! Connection timeouts. Each connection has one timer, which is armed for the earliest of its deadlines.

use super::limits;
use super::{ConnRun, ConnState, ConnTimer, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::router::Router;
use crate::time::Instant;
use wukong_proto::{ReasonCode, Send, SendAck, Text};

impl Conns {
    /// Arms the timer for the connection's earliest deadline.
    ///
    /// Incoming data moves the idle deadline but does not rearm the timer. The timer may therefore fire early, and
    /// `on_timer` checks the idle deadline again.
    pub(super) fn rearm(&mut self, ctx: &mut Ctx, id: ConnId) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let idle_deadline = match conn.state {
            ConnState::Active | ConnState::Draining(_) => conn.last_active + limits::IDLE_TIMEOUT,
            _ => Instant::NEVER,
        };
        let ack_deadline =
            conn.pending_acks.iter().find(|pending| !pending.acked).map_or(Instant::NEVER, |pending| pending.deadline);
        let resume_at = conn.pause.as_ref().map_or(Instant::NEVER, |p| p.resume_at());
        let at = conn.deadline.min(ack_deadline).min(idle_deadline).min(conn.blocked_send_deadline).min(resume_at);
        let at = conn.handshake.as_ref().and_then(|h| h.retry_at).map_or(at, |retry_at| retry_at.min(at));
        ctx.arm(ConnTimer::Deadline(id), &mut conn.timer, at);
    }

    /// Arms the timer for `at`, unless it is already armed for that time or an earlier one.
    pub(super) fn arm_if_earlier(&mut self, ctx: &mut Ctx, id: ConnId, at: Instant) {
        if let Some(conn) = self.map.get_mut(&id)
            && at < conn.timer.deadline()
        {
            ctx.arm(ConnTimer::Deadline(id), &mut conn.timer, at);
        }
    }

    /// Handles all expired deadlines of a connection, and rearms its timer. The deadlines are the timeout of the
    /// current `ConnState`, the end of a rate limit pause, a login retry, the idle timeout and the SEND timeouts.
    pub fn on_timer(&mut self, ctx: &mut Router, id: ConnId) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        conn.timer.mark_fired();
        debug_assert!(
            conn.fully_decoded || conn.is_blocked() || self.shutting_down || ctx.run_queue.contains(ConnRun::Input(id)),
            "connection has buffered frames but is neither blocked nor scheduled"
        );
        if conn.deadline <= now {
            let reason = match conn.state {
                ConnState::AwaitConnect => CloseReason::FirstFrameTimeout,
                ConnState::Authenticating => CloseReason::AuthTimeout,
                ConnState::RefusalDelayed(reason) => return self.send_refusal(ctx, id, reason),
                ConnState::Refused => CloseReason::ConnectRefused,
                ConnState::Draining(reason) => reason,
                // No DISCONNECT is sent, because the mobile SDKs would erase their token.
                ConnState::Active => CloseReason::TokenExpired,
                ConnState::Closing => return,
            };
            return self.close(ctx, id, reason);
        }
        if conn.pause.is_some() {
            self.resume_if_due(ctx, id);
        }
        self.retry_login(ctx, id, now);
        let Some(conn) = self.map.get_mut(&id) else { return };
        if matches!(conn.state, ConnState::Active | ConnState::Draining(_))
            && conn.last_active + limits::IDLE_TIMEOUT <= now
        {
            return self.close(ctx, id, CloseReason::Idle);
        }
        if conn.blocked_send_deadline <= now {
            self.time_out_blocked_send(ctx, id);
        }
        while let Some(ack_id) = self.first_overdue_ack(id, now) {
            // The SEND timed out, and its message may or may not have been stored. The client can safely resend it with
            // the same `client_msg_no`, because the server then detects a duplicate (semantics 3.1.5).
            ctx.counters.conn.sendacks_timed_out += 1;
            self.on_send_ack(ctx, id, ack_id, ack_id, 0, ReasonCode::SYSTEM_ERROR);
        }
        self.rearm(ctx, id);
    }

    /// Rejects the SEND that timed out while waiting for a message ID, and resumes decoding.
    ///
    /// SENDs buffered behind it have already been delayed, so they are rejected immediately if there is still no ID.
    fn time_out_blocked_send(&mut self, ctx: &mut Router, id: ConnId) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        conn.blocked_send_deadline = Instant::NEVER;
        let Some((send, request_id)) = conn.blocked_send.take().map(|p| *p) else { return };
        if conn.waits_for_id {
            cover!(ctx, "SEND timed out without a message ID");
            conn.waits_for_id = false;
            conn.id_wait_timed_out = true;
            ctx.run_queue.push_back(ConnRun::Input(id));
        }
        self.reject_send_without_message_id(ctx, id, send, request_id);
    }

    /// Rejects a SEND with `SystemError` because no message ID was available for it. The SEND was never forwarded, and
    /// its SENDACK and timeline steps have message ID 0.
    pub(super) fn reject_send_without_message_id(
        &mut self,
        ctx: &mut Router,
        id: ConnId,
        send: Send,
        request_id: Text,
    ) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let format = conn.wire_format();
        ctx.record_step(|| conn.timeline_step_for_send(id, 0, &send));
        ctx.record_send_ack(0, (0, 0), ReasonCode::SYSTEM_ERROR, None);
        let ack = SendAck {
            flags: send.flags,
            client_seq: send.client_seq,
            reason: ReasonCode::SYSTEM_ERROR,
            client_msg_no: if conn.decoder.is_json() { request_id } else { send.client_msg_no },
            ..SendAck::default()
        };
        ctx.counters.conn.sendacks_timed_out += 1;
        self.put_send_ack(ctx, id, &ack, format);
    }

    /// Returns the message ID of the oldest SEND without a SENDACK, if that SEND has timed out.
    fn first_overdue_ack(&self, id: ConnId, now: Instant) -> Option<i64> {
        let pending = self.map.get(&id)?.pending_acks.iter().find(|pending| !pending.acked)?;
        (pending.deadline <= now).then_some(pending.message_id)
    }
}
