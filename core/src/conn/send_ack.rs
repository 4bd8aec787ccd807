//! Responds to a SEND once its result is known (semantics 3.1.5).

use super::wire::WireFormat;
use super::{ConnRun, ConnState, Conns, limits};
use crate::error::CloseReason;
use crate::histograms::since_send;
use crate::ids::ConnId;
use crate::router::Router;
use wukong_proto::{ReasonCode, SendAck};

impl Conns {
    /// Writes the SENDACK for a pending SEND. A SEND gets at most one SENDACK, so later results for the same SEND are
    /// ignored.
    ///
    /// `ack_id` is the message ID that was assigned when the SEND was decoded. `message_id` is the ID to report to the
    /// client. The two IDs differ if, for example, the SEND is a duplicate of a stored message.
    pub fn on_send_ack(
        &mut self,
        ctx: &mut Router,
        conn: ConnId,
        ack_id: i64,
        message_id: i64,
        seq: u64,
        reason: ReasonCode,
    ) {
        let Some(c) = self.map.get_mut(&conn) else {
            return;
        };
        let Ok(at) = c.pending_acks.binary_search_by_key(&ack_id, |pending| pending.message_id) else {
            return;
        };
        let version = c.version;
        let format = c.wire_format();
        let pending = &mut c.pending_acks[at];
        if core::mem::replace(&mut pending.acked, true) {
            return;
        }
        // The mobile SDKs resend after a reconnect, but not after `SystemError`.
        if reason == ReasonCode::SYSTEM_ERROR
            && version == limits::MOBILE_SDK_VERSION
            && pending.deadline <= ctx.now.mono
            && ((c.state == ConnState::Active && !self.presence.has_quorum())
                || c.state == ConnState::Draining(CloseReason::Partitioned))
        {
            return self.close(ctx, conn, CloseReason::Partitioned);
        }
        let payload_bytes = pending.bytes as usize;
        // Binary protocol versions below 6 have only 32 bits for the seq (semantics 4.9.4).
        let seq_overflows = version < 6 && seq > u64::from(u32::MAX) && matches!(format, WireFormat::Binary(_));
        let (seq, reason) = if seq_overflows { (0, ReasonCode::MESSAGE_SEQ_EXHAUSTED) } else { (seq, reason) };
        let ack = SendAck {
            flags: pending.flags,
            message_id,
            client_seq: pending.client_seq,
            message_seq: seq,
            reason: reason.for_version(version),
            client_msg_no: pending.echo.clone(),
        };
        let latency_us = since_send(ctx.now.mono, pending.deadline, ctx.config.timeouts.send);
        ctx.record_send_ack(ack_id, (message_id, seq), reason, Some(latency_us));
        let was_full = c.is_at_pending_ack_limit();
        c.pending_ack_count -= 1;
        c.pending_ack_bytes -= payload_bytes;
        while c.pending_acks.front().is_some_and(|pending| pending.acked) {
            c.pending_acks.pop_front();
        }
        if reason == ReasonCode::SUCCESS {
            ctx.counters.conn.sendacks_success += 1;
        } else {
            ctx.counters.conn.sendacks_refused += 1;
        }
        self.put_send_ack(ctx, conn, &ack, format);
        if was_full {
            // The pending ack limit had stopped decoding. Resume it.
            ctx.run_queue.push_back(ConnRun::Input(conn));
        }
        if self.shutting_down && self.map.get(&conn).is_some_and(|c| c.pending_ack_count == 0) {
            self.close(ctx, conn, CloseReason::Stopping);
        }
    }
}
