//! Queues the frames of a connection during a turn, and passes them to the runtime at its end.

use super::{ConnState, Conns, limits};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::output::Output;
use crate::router::Router;
use bytes::{Bytes, BytesMut};

impl Conns {
    /// Encodes one frame into the shared buffer and queues it. Returns its length in bytes, or 0 if encoding fails.
    pub(super) fn encode<E>(
        &mut self,
        ctx: &mut Router,
        id: ConnId,
        write: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> u64 {
        debug_assert!(self.encode_buffer.is_empty());
        // Frames are split off large chunks, so most of them need no allocation.
        if self.encode_buffer.capacity() < limits::FRAME_CHUNK_BYTES / 8 {
            self.encode_buffer.reserve(limits::FRAME_CHUNK_BYTES);
        }
        if write(&mut self.encode_buffer).is_ok() {
            let frame = self.encode_buffer.split().freeze();
            let length = frame.len() as u64;
            self.write(ctx, id, frame);
            length
        } else {
            // Drop a frame that this protocol version cannot represent, such as a seq above `u32::MAX` (wire-protocol
            // 4.5).
            self.encode_buffer.clear();
            ctx.counters.conn.frames_ignored += 1;
            0
        }
    }

    /// Queues one encoded frame. If the output buffer grows too large, marks the connection as lagging or closes it.
    pub(super) fn write(&mut self, ctx: &mut Router, id: ConnId, frame: Bytes) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Closing {
            return;
        }
        // The frames of many connections are slices of one shared chunk of memory (see `Self::encode`). For a slow
        // connection, copy small frames out of their chunks. Otherwise each waiting frame would keep a whole chunk
        // allocated.
        let should_copy =
            conn.output_bytes >= limits::FRAME_CHUNK_BYTES / 2 && frame.len() < limits::FRAME_CHUNK_BYTES / 2;
        let frame = if should_copy { Bytes::copy_from_slice(&frame) } else { frame };
        self.output_buffers.update(id, conn.output_bytes, conn.output_bytes + frame.len());
        conn.output_bytes += frame.len();
        conn.traffic.out_packets += 1;
        conn.traffic.out_packet_bytes += frame.len() as u64;
        if conn.frames.is_empty() {
            self.dirty.push(id);
        } else if conn.frames.len() == conn.frames.inline_size() {
            // The connection is busy, so skip the smallest allocation.
            conn.frames.reserve(3 * conn.frames.len());
        }
        conn.frames.push(frame);
        if conn.output_bytes > ctx.config.outbound_max {
            // The client is not reading, so close the connection. After the client reconnects, it fetches the messages
            // that it has missed.
            self.close(ctx, id, CloseReason::SlowReader);
        } else if conn.output_bytes > ctx.config.outbound_lagging && !conn.lagging && conn.state == ConnState::Active {
            self.set_lagging(ctx, id, true);
        }
        self.enforce_output_buffer_limit(ctx);
    }

    pub(super) fn flush_one(&mut self, ctx: &mut Ctx, id: ConnId) {
        if let Some(conn) = self.map.get_mut(&id)
            && !conn.frames.is_empty()
        {
            let frames = core::mem::take(&mut conn.frames);
            ctx.push_output(Output::Write { conn: id, frames });
        }
    }

    /// Passes the frames queued in this turn to the runtime, as one output per connection.
    pub fn flush(&mut self, ctx: &mut Ctx) {
        let mut dirty = core::mem::take(&mut self.dirty);
        dirty.drain(..).for_each(|id| self.flush_one(ctx, id));
        self.dirty = dirty;
    }

    /// Records that the runtime has written `bytes` of the connection's output to the socket. This may end the lagging
    /// state.
    pub fn on_drained(&mut self, ctx: &mut Router, id: ConnId, bytes: u32) {
        if let Some(conn) = self.map.get_mut(&id) {
            let before = conn.output_bytes;
            conn.output_bytes = before.saturating_sub(bytes as usize);
            self.output_buffers.update(id, before, conn.output_bytes);
            if conn.lagging && conn.output_bytes < ctx.config.outbound_lagging / 2 {
                self.set_lagging(ctx, id, false);
            }
        }
    }
}
