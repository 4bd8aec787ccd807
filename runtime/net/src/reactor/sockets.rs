//! The socket I/O of a reactor (a shard's event loop): accepting, reading, writing and closing client connections.
//!
//! A *turn* is one iteration of the loop. An `index` is a position in the reactor's connection table. A `key`
//! identifies any socket: it is either a connection's index or, from `FIRST_LISTENER_KEY` on, a listener.
//!
//! A connection is *registered* once the shard's state machine has received `ConnOpened` for it. Until then, the
//! connection is *in its handshake*: the reactor waits for a PROXY protocol header or a WebSocket upgrade request.
//!
//! Under backpressure, all sockets are *paused* if the state machine accepts no new work. A single connection is
//! *stalled* if the state machine accepts no bytes from that connection. `Conn::paused` is set in both cases.

use super::conn::{Conn, ConnPhase, Layer};
use super::proxy_header::ProxyHeaderParser;
use super::refusals::RefusalCause;
use super::ws::{CloseCode, PING_FRAME};
use super::{FIRST_LISTENER_KEY, Listener, READY_PER_TURN, Reactor};
use crate::ready::KeyWaker;
use crate::tls::{self, MaybeTlsStream};
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;
use wukong_api::error::CloseReason;
use wukong_api::ids::ConnId;
use wukong_api::time::Instant;
use wukong_api::{CloseCause, Input, Transport, limits};

/// Maximum number of accepts per listener and turn.
const ACCEPTS_PER_TURN: usize = 64;
/// Maximum number of reads from one socket per turn.
const READS_PER_TURN: usize = 4;
/// Maximum number of stalled connections that are checked per turn. The others are checked in later turns.
pub(super) const STALLED_PER_TURN: usize = 256;
/// Delay after an accept fails for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between log lines about failed accepts.
const ACCEPT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A closing connection is dropped after this time, even if it has unsent output.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pending handshakes of a reactor. Above it, the oldest one is closed.
pub(super) const HANDSHAKES_MAX: usize = if cfg!(test) { 300 } else { limits::UNAUTHENTICATED_MAX };
/// Number of low bits of a `ConnId` that hold the index in the connection table. The high bits hold a counter, so that
/// ids are never reused.
const INDEX_BITS: u32 = 24;
/// The modulus with which a connection id of a cluster encodes the ordinal of its node.
const ORDINALS: u64 = limits::BOOTSTRAP_NODES_MAX as u64;

/// Returns the ordinal (`NodeRecord::ordinal`) of the cluster node that assigned connection `id`.
#[must_use]
pub const fn node_ordinal_of_conn(id: ConnId) -> u8 {
    ((id.0 >> INDEX_BITS) % ORDINALS) as u8
}

impl Reactor {
    /// Returns the table index of connection `id`, or `None` if the connection is gone.
    pub(super) fn conn_index(&self, id: ConnId) -> Option<u32> {
        let index = (id.0 & ((1 << INDEX_BITS) - 1)) as u32;
        self.conns.get(index as usize).filter(|c| c.id == id).map(|_| index)
    }

    /// Schedules a flush of the connection.
    pub(super) fn mark_dirty(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        if !conn.dirty {
            conn.dirty = true;
            self.dirty.push(index);
        }
    }

    /// Polls the sockets and listeners that are ready or can resume, up to [`READY_PER_TURN`] of them.
    pub(super) fn poll_ready_sockets(&mut self) {
        if self.state_machine.wants_input() {
            for key in self.paused.drain(..) {
                if let Some(conn) = self.conns.get_mut(key as usize) {
                    conn.paused = false;
                }
                self.ready_queue.push_back(key);
            }
        }
        self.resume_stalled();
        let mut ready = std::mem::take(&mut self.ready_scratch);
        self.ready.take_into(&mut ready);
        self.ready_queue.extend(ready.drain(..));
        self.ready_scratch = ready;
        for _ in 0..READY_PER_TURN {
            let Some(key) = self.ready_queue.pop_front() else { return };
            match key {
                FIRST_LISTENER_KEY.. => self.accept(key),
                index => self.poll_conn(index),
            }
        }
    }

    /// Returns `true` if a stalled connection is no longer under backpressure, or is closing or gone.
    fn can_resume(&self, index: u32) -> bool {
        self.conns.get(index as usize).is_none_or(|c| c.phase != ConnPhase::Open || self.wants_bytes(c))
    }

    /// Returns `true` if `conn` may be read. Backpressure does not apply before the connection is registered with the
    /// state machine.
    fn wants_bytes(&self, conn: &Conn) -> bool {
        !conn.registered || self.state_machine.wants_bytes(conn.id)
    }

    /// Returns `true` if one of the stalled connections that the next turn checks can resume.
    pub(super) fn has_resumable_stalled(&self) -> bool {
        self.stalled.iter().take(STALLED_PER_TURN).any(|index| self.can_resume(*index))
    }

    /// Checks up to [`STALLED_PER_TURN`] stalled connections, and queues the ones that can resume for polling.
    fn resume_stalled(&mut self) {
        for _ in 0..self.stalled.len().min(STALLED_PER_TURN) {
            let Some(index) = self.stalled.pop_front() else { return };
            if !self.can_resume(index) {
                self.stalled.push_back(index);
            } else if let Some(conn) = self.conns.get_mut(index as usize) {
                conn.paused = false;
                self.ready_queue.push_back(index);
            }
        }
    }

    fn accept(&mut self, key: u32) {
        if self.accept_retry_at.is_some() {
            // `process_timeouts` marks the listener as ready again when the backoff ends.
            return;
        }
        if !self.state_machine.wants_input() {
            self.paused.push(key);
            return;
        }
        let mut evicted = false;
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(Listener { port, key_waker, waker }) = self.listeners.get_mut((key - FIRST_LISTENER_KEY) as usize)
            else {
                return;
            };
            key_waker.rearm();
            match port.listener.poll_accept(&mut Context::from_waker(waker)) {
                Poll::Pending => return,
                Poll::Ready(Ok((stream, peer))) => {
                    evicted = false;
                    let transport = port.transport;
                    let socket = MaybeTlsStream::new(stream, peer.ip(), port.tls.clone());
                    self.on_accepted(transport, socket, peer);
                }
                // Only this one connection failed, so continue with the next one.
                Poll::Ready(Err(e)) if is_connection_error(&e) => self.stats.accept_errors += 1,
                Poll::Ready(Err(e)) => {
                    if self.accept_error_logged_at.is_none_or(|at| self.now.mono.since(at) >= ACCEPT_ERROR_LOG_INTERVAL)
                    {
                        self.accept_error_logged_at = Some(self.now.mono);
                        tracing::warn!(
                            error = %e,
                            "cannot accept connections; if file descriptors ran out, raise the limit \
                             (ulimit -n, LimitNOFILE)"
                        );
                    }
                    self.stats.accept_errors += 1;
                    // Evict one connection to free its file descriptor, and retry. Back off if there is nothing to
                    // evict, or if the retry fails too because another part of the process took the descriptor.
                    if evicted || !self.evict_one() {
                        self.accept_retry_at = Some(self.now.mono + ACCEPT_BACKOFF);
                        return;
                    }
                    evicted = true;
                }
            }
        }
        // The limit for this turn is reached, but more connections may be waiting. Poll the listener again.
        self.ready_queue.push_back(key);
    }

    fn on_accepted(&mut self, transport: Transport, mut stream: MaybeTlsStream, peer: SocketAddr) {
        if self.conns.len() >= self.sockets_max && !self.evict_one() {
            if self.stats.refused_too_many_connections == 0 {
                tracing::warn!(
                    shard = self.shard.0,
                    limit = self.sockets_max,
                    "connection limit reached and all connections are authenticated; closing new connections. Raise \
                     the limit of open files (ulimit -n, LimitNOFILE)"
                );
            }
            self.stats.refused_too_many_connections += 1;
            return;
        }
        // Frames are small and latency matters. The socket is still usable if setting the option fails.
        let _ = stream.tcp().set_nodelay(true);
        self.stats.accepted_tls += u64::from(stream.has_tls());
        let entry = self.conns.vacant_entry();
        let index = entry.key() as u32;
        self.conn_counter += 1;
        // Build the id so that its high bits encode this node's ordinal (see `node_ordinal_of_conn`). Two nodes
        // therefore never assign the same id, and backends can distinguish a user's connections on different nodes.
        let (ordinal, modulus) = self.peers.as_ref().map_or((0, 1), |peers| (u64::from(peers.ordinal()), ORDINALS));
        let id = ConnId(((self.conn_counter * modulus + ordinal) << INDEX_BITS) | u64::from(index));
        let key_waker = KeyWaker::new(index, &self.ready);
        // The first poll registers the socket's waker.
        key_waker.mark_ready();
        let layer = Layer::ProxyHeader(Box::new(ProxyHeaderParser::new(transport)));
        // A dual-stack listener reports an IPv4 client as an IPv4-mapped IPv6 address. Convert it back.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        entry.insert(Conn::new(id, peer, layer, stream, key_waker, self.now.mono));
        match transport {
            Transport::Tcp => self.stats.accepted_tcp += 1,
            Transport::WebSocket => self.stats.accepted_websocket += 1,
        }
        if transport == Transport::Tcp && !self.proxies.trusts(peer.ip()) {
            // The peer is not a trusted proxy, so a PROXY header cannot change the client's address. There is no need
            // to wait for one before registering.
            return self.register_conn(index, transport, peer);
        }
        self.handshake_deadlines.insert(id, self.now.mono + self.handshake_timeout);
        if self.handshake_deadlines.len() > HANDSHAKES_MAX
            && let Some((oldest, _)) = self.handshake_deadlines.pop_first()
        {
            self.abort_handshake(oldest);
        }
    }

    /// Drops one connection to free its socket: a closing connection if there is one, otherwise the oldest
    /// unauthenticated connection. Returns `false` if there is neither.
    fn evict_one(&mut self) -> bool {
        while let Some((_, id)) = self.close_deadlines.pop_front() {
            if let Some(index) = self.conn_index(id) {
                self.remove_conn(index, CloseCause::Requested);
                return true;
            }
        }
        let is_in_handshake =
            |id: &ConnId| self.conn_index(*id).is_some_and(|index| self.conns[index as usize].is_in_handshake());
        let oldest_handshake = self.handshake_deadlines.keys().copied().find(is_in_handshake);
        // Ids increase with each connection, so the lowest id is the oldest.
        let Some(index) = oldest_handshake
            .into_iter()
            .chain(self.state_machine.oldest_unauthenticated())
            .min()
            .and_then(|id| self.conn_index(id))
        else {
            return false;
        };
        self.stats.unauthenticated_evicted += 1;
        self.remove_conn(index, CloseCause::Requested);
        true
    }

    /// Reports the connection to the state machine as `ConnOpened`.
    pub(super) fn register_conn(&mut self, index: u32, transport: Transport, peer: SocketAddr) {
        let conn = &mut self.conns[index as usize];
        conn.registered = true;
        let id = conn.id;
        self.handshake_deadlines.remove(&id);
        self.handle(Input::ConnOpened { conn: id, transport, peer });
    }

    fn poll_conn(&mut self, index: u32) {
        let wants_input = self.state_machine.wants_input();
        let Some(conn) = self.conns.get_mut(index as usize) else { return };
        conn.rearm();
        let write_blocked = conn.has_output();
        match conn.phase {
            // The connection is already on the `paused` or `stalled` list.
            ConnPhase::Open if conn.paused => {}
            ConnPhase::Open if !wants_input => {
                conn.paused = true;
                self.paused.push(index);
            }
            // Backpressure on this connection only. Its input stays in the kernel's buffer.
            ConnPhase::Open if conn.registered && !self.state_machine.wants_bytes(conn.id) => {
                conn.paused = true;
                self.stalled.push_back(index);
            }
            ConnPhase::Open => self.read(index),
            // A closing connection is not read until its output is written.
            ConnPhase::Flushing => {}
            ConnPhase::Lingering => self.discard_input(index),
        }
        // The wake-up may also mean that the socket has become writable again.
        if write_blocked && self.conns.contains(index as usize) {
            self.mark_dirty(index);
        }
    }

    fn read(&mut self, index: u32) {
        let mut buffer = std::mem::take(&mut self.read_buffer);
        for attempt in 0..=READS_PER_TURN {
            let Some(conn) = self.conns.get_mut(index as usize).filter(|c| c.phase == ConnPhase::Open) else { break };
            let capacity = if conn.registered {
                self.state_machine.read_capacity(conn.id)
            } else {
                limits::UNAUTHENTICATED_READ_BYTES
            };
            let should_yield = capacity == 0 || attempt > 0 && !self.state_machine.wants_input();
            if attempt == READS_PER_TURN || should_yield {
                // The socket may have more data, but no waker is registered for it. Poll it again later.
                conn.mark_ready();
                break;
            }
            // For an unauthenticated client, `capacity` limits the read size. The rest stays in the kernel's buffer.
            let read_len = capacity.min(buffer.len());
            match conn.poll_read(&mut buffer[..read_len]) {
                Poll::Pending => break,
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.stats.socket_reads += 1;
                    self.stats.socket_read_bytes += n as u64;
                    // Only an unauthenticated connection has a capacity below `usize::MAX`.
                    self.on_bytes(index, &buffer[..n], capacity < usize::MAX);
                }
                Poll::Ready(Err(e)) if tls::is_tls_error(&e) => {
                    let id = conn.id;
                    self.stats.tls_failures += 1;
                    self.log_refusal(id, RefusalCause::InvalidHandshake, e.to_string());
                    self.remove_conn(index, CloseCause::Transport);
                    break;
                }
                Poll::Ready(_) => {
                    self.remove_conn(index, CloseCause::Peer);
                    break;
                }
            }
        }
        self.read_buffer = buffer;
    }

    /// Queues frames from the state machine. Drops them if the connection is closing or gone.
    pub(super) fn write(&mut self, id: ConnId, frames: impl IntoIterator<Item = Bytes>) {
        let Some(index) = self.conn_index(id) else { return };
        let conn = &mut self.conns[index as usize];
        if conn.phase == ConnPhase::Open {
            for frame in frames {
                self.write_delay.add_frame(frame.len());
                conn.push_frame(frame);
            }
            self.mark_dirty(index);
        }
    }

    /// Closes a connection at the request of the state machine.
    pub(super) fn on_close_requested(&mut self, id: ConnId, reason: CloseReason) {
        let Some(index) = self.conn_index(id).filter(|index| self.conns[*index as usize].phase == ConnPhase::Open)
        else {
            return;
        };
        if reason.discards_output() {
            self.stats.closed_with_unsent_output += 1;
            self.conns[index as usize].discard_output();
        }
        self.close(index, Some(CloseCode::Normal));
    }

    /// Starts a graceful close: the queued output is written and then the socket is closed, all within
    /// [`CLOSE_TIMEOUT`]. If `code` is set, a WebSocket close frame is written last.
    pub(super) fn close(&mut self, index: u32, code: Option<CloseCode>) {
        let conn = &mut self.conns[index as usize];
        conn.phase = ConnPhase::Flushing;
        if let Some(code) = code {
            conn.push_close(code);
        }
        self.close_deadlines.push_back((self.now.mono + CLOSE_TIMEOUT, conn.id));
        self.mark_dirty(index);
    }

    /// Reports `ConnClosed` to the state machine if the connection is registered, and unregisters it.
    pub(super) fn notify_closed(&mut self, index: u32, cause: CloseCause) {
        let conn = &mut self.conns[index as usize];
        let id = conn.id;
        if std::mem::take(&mut conn.registered) {
            self.handle(Input::ConnClosed { conn: id, cause });
        }
    }

    /// Drops the socket immediately and notifies the state machine.
    pub(super) fn remove_conn(&mut self, index: u32, cause: CloseCause) {
        self.notify_closed(index, cause);
        let conn = self.conns.remove(index as usize);
        self.handshake_deadlines.remove(&conn.id);
    }

    /// Flushes each connection that has new output or has become writable again, using vectored writes.
    pub(super) fn flush_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            let Some(conn) = self.conns.get_mut(index as usize).filter(|c| c.dirty) else { continue };
            conn.dirty = false;
            let result = conn.flush();
            let id = conn.id;
            let is_open = conn.phase == ConnPhase::Open;
            if result.bytes > 0 {
                conn.last_write = self.now.mono;
            }
            self.stats.socket_writes += result.writes;
            self.stats.socket_written_bytes += result.bytes as u64;
            if result.drained_bytes > 0 && conn.registered {
                self.drained_bytes.push((id, u32::try_from(result.drained_bytes).unwrap_or(u32::MAX)));
            }
            match result.outcome {
                // The socket would block. Its waker triggers the next flush.
                Ok(false) => {}
                Ok(true) if is_open => {}
                Ok(true) => self.shutdown_write(index),
                Err(_) => self.remove_conn(index, if is_open { CloseCause::Peer } else { CloseCause::Requested }),
            }
        }
        self.dirty = dirty;
    }

    /// Shuts down the write side after all output was written, and starts waiting for the peer to close.
    fn shutdown_write(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        if conn.phase != ConnPhase::Flushing {
            return;
        }
        match conn.poll_shutdown() {
            // The TLS `close_notify` alert could not be written yet. The next flush retries when the socket is
            // writable.
            Poll::Pending => return,
            Poll::Ready(Err(_)) => return self.remove_conn(index, CloseCause::Requested),
            Poll::Ready(Ok(())) => {}
        }
        conn.phase = ConnPhase::Lingering;
        self.notify_closed(index, CloseCause::Requested);
        self.discard_input(index);
    }

    /// Reads and discards input from a *lingering* connection, whose write side is already shut down. Drops the socket
    /// when the peer closes. Dropping it with unread input would cause a TCP reset, and the peer could lose the last
    /// output.
    fn discard_input(&mut self, index: u32) {
        let mut buffer = std::mem::take(&mut self.read_buffer);
        for attempt in 0..=READS_PER_TURN {
            let Some(conn) = self.conns.get_mut(index as usize) else { break };
            match conn.poll_read(&mut buffer) {
                Poll::Pending => break,
                Poll::Ready(Ok(n)) if n > 0 && attempt < READS_PER_TURN => {}
                Poll::Ready(Ok(n)) if n > 0 => conn.mark_ready(),
                Poll::Ready(_) => {
                    self.remove_conn(index, CloseCause::Requested);
                    break;
                }
            }
        }
        self.read_buffer = buffer;
    }

    /// Handles the reactor's own timeouts, which are separate from those of the state machine.
    pub(super) fn process_timeouts(&mut self) {
        let now = self.now.mono;
        self.refusal_log.tick(now);
        if self.accept_retry_at.is_some_and(|at| at <= now) {
            self.accept_retry_at = None;
            for listener in &self.listeners {
                listener.key_waker.mark_ready();
            }
        }
        while let Some(entry) = self.handshake_deadlines.first_entry().filter(|entry| *entry.get() <= now) {
            let (id, _) = entry.remove_entry();
            self.abort_handshake(id);
        }
        for id in self.keepalive.take_due(now) {
            self.ping_if_idle(id);
        }
        while let Some(id) = pop_due(&mut self.close_deadlines, now) {
            if let Some(index) = self.conn_index(id) {
                self.stats.closed_with_unsent_output += u64::from(self.conns[index as usize].has_output());
                self.remove_conn(index, CloseCause::Requested);
            }
        }
    }

    /// Pings a WebSocket if nothing was written to it for the keepalive interval, and schedules its next check.
    fn ping_if_idle(&mut self, id: ConnId) {
        let Some(index) = self.conn_index(id) else { return };
        let conn = &mut self.conns[index as usize];
        let mut last_write = conn.last_write;
        if self.keepalive.is_ping_due(last_write, self.now.mono) {
            last_write = self.now.mono;
            // If output is already queued, a ping is useless because it would only wait behind that output.
            if conn.phase == ConnPhase::Open && !conn.has_output() {
                conn.push_raw(PING_FRAME);
                self.stats.websocket_pings += 1;
                self.mark_dirty(index);
            }
        }
        self.keepalive.schedule(id, last_write);
    }

    /// Closes all connections that are not yet registered with the state machine.
    pub(super) fn abort_handshakes(&mut self) {
        for id in std::mem::take(&mut self.handshake_deadlines).into_keys() {
            self.abort_handshake(id);
        }
    }

    /// Drops connection `id` if it is still in its handshake, and counts it as timed out.
    fn abort_handshake(&mut self, id: ConnId) {
        if let Some(index) = self.conn_index(id).filter(|index| self.conns[*index as usize].is_in_handshake()) {
            match &self.conns[index as usize].layer {
                Layer::ProxyHeader(parser) if parser.transport == Transport::Tcp => {
                    self.stats.proxy_headers_timed_out += 1
                }
                _ => self.stats.websocket_handshakes_timed_out += 1,
            }
            self.remove_conn(index, CloseCause::Peer);
        }
    }
}

#[inline]
fn pop_due(deadlines: &mut VecDeque<(Instant, ConnId)>, now: Instant) -> Option<ConnId> {
    deadlines.front().is_some_and(|(at, _)| *at <= now).then(|| deadlines.pop_front()).flatten().map(|(_, id)| id)
}

/// Returns `true` if an accept error affects only one connection, so that the next accept may succeed.
fn is_connection_error(e: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted, PermissionDenied};
    matches!(e.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted | PermissionDenied)
}
