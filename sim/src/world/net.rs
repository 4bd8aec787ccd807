//! Simulates the connections between clients and shards.
//!
//! Each direction is a FIFO stream with random latency. Client data can be split at any byte, and connections can
//! break. A client can also stop reading; its connection is then *frozen*.
//!
//! Bytes that a shard writes are *drained* once the simulated kernel accepts them. A `ConnDrained` input then *credits*
//! them back to the shard, which subtracts them from the size of its output buffer.
//!
//! Some runs use the production runtime instead (`World::runtime` is `Some`). In those runs, this module passes the
//! client's data to that runtime and does not deliver it to the shard itself.

use super::runtime_adapter::RuntimeCommand;
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ConnInfo, ConnIx, Event as HistoryEvent, IntentIx};
use wukong_client::crypto::Keys;
use wukong_client::session::Session;
use wukong_core::error::CloseReason;
use wukong_core::ids::ConnId;
use wukong_core::output::Frames;
use wukong_core::{CloseCause, Input, Transport};
use wukong_proto::Frame;
use wukong_proto::hints::HINT_MESSAGE_ID;

/// Maximum number of bytes that the runtime reads from a socket at once.
const READ_BYTES_MAX: usize = 64 * 1024;

/// Returns an ID for a shard that is unique across all nodes, for use by the oracles. Supports up to 16 nodes with up
/// to 16 shards each.
pub const fn global_shard_id(node: usize, shard: u8) -> u8 {
    (node as u8) << 4 | shard
}

/// Returns an ID for a process that is unique across all nodes, for use by the oracles.
pub const fn global_process_id(node: usize, incarnation: u64) -> u64 {
    // A store that has joined starts at a large incarnation, but it has only a few processes.
    (node as u64) << 32 | (incarnation & u32::MAX as u64)
}

/// Marks the end of a frame in a client's byte stream, so that the simulator knows when the server has read the whole
/// frame.
#[derive(Clone, Copy, Debug)]
pub enum InputMarker {
    /// A SEND for this intent. An intent is one message that the client wants to send, including all retries.
    Send(IntentIx),
    /// A RECVACK for this message ID.
    RecvAck(i64),
    /// A PING.
    Ping,
    /// A DISCONNECT or a protocol violation. The server ignores everything after it.
    End,
}

/// An item in flight from a client to the server.
#[derive(Clone, Debug)]
enum ToServer {
    Open,
    Bytes(Bytes),
    Fin,
}

/// An item in flight from the server to a client.
#[derive(Clone, Debug)]
pub enum ToClient {
    /// The decoded frames of one write.
    Frames(Vec<Frame>),
    /// The server has closed the connection.
    Fin,
}

/// Both ends of a client connection.
#[derive(Clone, Debug, Default)]
pub struct ClientConn {
    /// Index of the device that opened the connection.
    pub device: u32,
    /// Index of the node that the client connected to.
    pub node: usize,
    /// The shard that owns the connection.
    pub shard: u8,
    /// Incarnation of the server process that owns the connection.
    pub incarnation: u64,
    /// `true` while the client's end is open.
    pub client_open: bool,
    /// `true` from when `ConnOpened` is sent to the shard until `ConnClosed` is sent or the process ends.
    pub server_open: bool,
    /// `true` once the core has requested that the connection be closed.
    pub closing: bool,
    /// The protocol version of the client.
    pub version: u8,
    /// `true` if the client uses JSON-RPC.
    pub json: bool,
    /// Number of JSON-RPC error responses that are still expected for malformed requests.
    pub expected_errors: u32,
    /// `true` once the server has written a successful CONNACK.
    pub logged_in: bool,
    /// The session's encryption keys. `None` before the login, and for JSON-RPC.
    pub keys: Option<Keys>,
    /// The client's state for the binary protocol. `None` before CONNECT, and for JSON-RPC.
    pub session: Option<Box<Session>>,
    /// `true` while the client does not read from its socket.
    pub frozen: bool,
    /// Number of inputs of this connection that the shard has deferred because of backpressure.
    pub deferred_inputs: u32,
    /// `true` if CONNECT carried a token that was never stored.
    pub wrong_token: bool,
    /// The required reaction if the client has sent an invalid handshake.
    pub(crate) expected_refusal: Option<super::client::unusual_input::Refusal>,
    /// `true` once the client has sent an `InputMarker::End`.
    pub(crate) has_sent_end: bool,
    /// Time at which the shard last read from the connection, in nanoseconds.
    pub last_input_at: u64,
    /// `true` once the server has read an `InputMarker::End`.
    pub input_ended: bool,
    to_server: VecDeque<ToServer>,
    /// Arrival time of the newest item in `to_server`. Later items must not arrive earlier.
    last_server_arrival: u64,
    to_client: VecDeque<ToClient>,
    /// Arrival time of the newest item in `to_client`. Later items must not arrive earlier.
    last_client_arrival: u64,
    /// Number of items in `to_client` that arrived while the connection was frozen. They are delivered when the client
    /// resumes reading.
    deferred_arrivals: u32,
    /// Free space in the kernel's socket buffer, in bytes. It shrinks only while the client does not read.
    socket_buffer_free: u64,
    /// Bytes that the server has written but the kernel has not accepted.
    blocked_bytes: u64,
    /// Bytes that were written but not yet credited back to the shard, as of the last write. Subtract `credited_bytes`
    /// to get the current value.
    uncredited_bytes: u64,
    /// Bytes that were credited back to the shard (`ConnDrained`) since the last write.
    credited_bytes: u64,
    /// Total bytes that the server has written.
    server_written: u64,
    /// Total bytes that the kernel has reported as accepted.
    server_drained: u64,
    /// Writes that are not fully drained yet, each with its time and its end offset in the stream.
    undrained_writes: VecDeque<(u64, u64)>,
    /// Bytes that the kernel has accepted, and that the next `WriteCredit` event will report to the shard.
    pending_credit: u32,
    credit_scheduled: bool,
    /// Markers that the server has not reached yet, each with its end offset in the client's stream.
    markers: VecDeque<(u64, InputMarker)>,
    /// Total bytes that the client has sent.
    pub(super) client_written: u64,
    /// Total bytes that the shard has read.
    pub(super) server_read: u64,
    client_buffer: BytesMut,
}

impl ClientConn {
    /// Returns the bytes that the shard has read, has written, and still has in its output buffer.
    pub(super) fn byte_counts(&self) -> [u64; 3] {
        [self.server_read, self.server_written, self.buffered_bytes()]
    }

    /// Returns the number of written bytes that have not been reported to the shard as drained.
    fn buffered_bytes(&self) -> u64 {
        self.uncredited_bytes.saturating_sub(self.credited_bytes)
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the transport of a connection: TCP for even indexes, WebSocket for odd ones. Under the production
    /// runtime, all connections use TCP.
    pub(crate) const fn transport(&self, conn: ConnIx) -> Transport {
        if conn.is_multiple_of(2) || self.runtime.is_some() { Transport::Tcp } else { Transport::WebSocket }
    }

    /// Opens a connection for a device, which can send data immediately. Returns `None` if the chosen node does not
    /// accept connections.
    pub(crate) fn open_conn(&mut self, device: u32) -> Option<ConnIx> {
        let n = self.pick_node_for_device(device)?;
        if !self.is_up(n) || self.nodes[n].process.stopping {
            return None;
        }
        let d = &self.devices[device as usize];
        let shards = self.running_shard_count(n);
        let shard = d.shard.map_or_else(|| self.rng.net.below(u64::from(shards)) as u8, |s| s % shards);
        let ix = self.conns.len() as ConnIx;
        let incarnation = self.incarnation(n);
        self.history.conns.push(ConnInfo {
            device,
            user: d.user,
            version: d.version,
            shard: global_shard_id(n, shard),
            incarnation: global_process_id(n, incarnation),
            opened: self.now,
            flag: d.flag,
            device_id: d.id.clone(),
            ..ConnInfo::default()
        });
        self.conns.push(ClientConn {
            device,
            node: n,
            shard,
            incarnation,
            client_open: true,
            version: d.version,
            json: d.json,
            last_input_at: self.now,
            socket_buffer_free: self.socket_buffer_size(),
            ..ClientConn::default()
        });
        if self.is_event_log_enabled() {
            self.log_event(format_args!("{} opens", self.history.show_conn(ix)));
        }
        self.send_to_server(ix, ToServer::Open);
        Some(ix)
    }

    /// Returns the number of bytes that the kernel buffers for a client that does not read.
    fn socket_buffer_size(&self) -> u64 {
        let size = self.scenario.node.lag_threshold().map_or(64 * 1024, |lag_threshold| lag_threshold / 2);
        size.min(self.scenario.node.shard_output_buffer_max() / 4) as u64
    }

    fn client_latency(&mut self) -> u64 {
        let (from, to) = self.scenario.time.net;
        self.rng.net.between(from, to)
    }

    fn send_to_server(&mut self, conn: ConnIx, item: ToServer) {
        let at = self.now + self.client_latency();
        let c = &mut self.conns[conn as usize];
        c.last_server_arrival = c.last_server_arrival.max(at);
        c.to_server.push_back(item);
        let at = c.last_server_arrival;
        self.heap.push(at, Event::DeliverToServer { conn });
    }

    pub(super) fn send_to_client(&mut self, conn: ConnIx, item: ToClient) {
        let at = self.now + self.client_latency();
        let c = &mut self.conns[conn as usize];
        c.last_client_arrival = c.last_client_arrival.max(at);
        c.to_client.push_back(item);
        let at = c.last_client_arrival;
        self.heap.push(at, Event::DeliverToClient { conn });
    }

    /// Returns the buffer into which the client encodes frames. `flush_to_server` sends its contents.
    pub(crate) fn client_buffer(&mut self, conn: ConnIx) -> &mut BytesMut {
        &mut self.conns[conn as usize].client_buffer
    }

    /// Places `marker` at the end of the bytes that the client has encoded so far.
    pub(crate) fn add_marker(&mut self, conn: ConnIx, marker: InputMarker) {
        let c = &mut self.conns[conn as usize];
        let end = c.client_written + c.client_buffer.len() as u64;
        c.has_sent_end |= matches!(marker, InputMarker::End);
        c.markers.push_back((end, marker));
    }

    /// Sends the contents of the client buffer, sometimes split at random positions.
    pub(crate) fn flush_to_server(&mut self, conn: ConnIx) {
        let is_websocket = self.transport(conn) == Transport::WebSocket;
        let c = &mut self.conns[conn as usize];
        if !c.client_open {
            c.client_buffer.clear();
            c.markers.clear();
            return;
        }
        let mut bytes = c.client_buffer.split().freeze();
        c.client_written += bytes.len() as u64;
        if c.json && is_websocket {
            // A WebSocket message has whole documents and a size limit, so a long backlog is split at its markers.
            while !bytes.is_empty() {
                let c = &self.conns[conn as usize];
                let start = c.client_written - bytes.len() as u64;
                let next = c.markers.partition_point(|(end, _)| *end < start + READ_BYTES_MAX as u64);
                let length = c.markers.get(next).map_or(bytes.len(), |(end, _)| (end - start) as usize);
                self.send_to_server(conn, ToServer::Bytes(bytes.split_to(length)));
            }
            return;
        }
        if self.rng.net.chance(self.scenario.time.chunk) {
            self.coverage.chunked += 1;
            let mut chunks = 0;
            while bytes.len() > 1 && chunks < 6 {
                let n = 1 + self.rng.net.index(bytes.len() - 1);
                let chunk = bytes.split_to(n.min(READ_BYTES_MAX));
                self.send_to_server(conn, ToServer::Bytes(chunk));
                chunks += 1;
            }
        }
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(READ_BYTES_MAX));
            self.send_to_server(conn, ToServer::Bytes(chunk));
        }
    }

    pub(super) fn deliver_to_server(&mut self, conn: ConnIx) {
        let is_alive = self.is_conn_process_alive(conn);
        let c = &mut self.conns[conn as usize];
        let Some(item) = c.to_server.pop_front() else { return };
        let n = c.node;
        let shard = c.shard;
        let conn_id = ConnId(u64::from(conn));
        if !is_alive {
            return;
        }
        if self.runtime.is_some() {
            self.send_to_runtime(match item {
                ToServer::Open => RuntimeCommand::Open(conn),
                ToServer::Bytes(bytes) => RuntimeCommand::Write(conn, bytes),
                ToServer::Fin => RuntimeCommand::Close(conn),
            });
            return;
        }
        let transport = self.transport(conn);
        let c = &mut self.conns[conn as usize];
        match item {
            ToServer::Open => {
                c.server_open = true;
                let device = c.device;
                let peer = SocketAddr::new(self.address_of(device), 10_000 + (conn % 50_000) as u16);
                self.deliver_input(n, shard, Input::ConnOpened { conn: conn_id, transport, peer });
            }
            ToServer::Bytes(bytes) if c.server_open && !c.closing => {
                self.deliver_input(n, shard, Input::ConnReceived { conn: conn_id, bytes })
            }
            ToServer::Fin if c.server_open => self.notify_conn_closed(conn, CloseCause::Peer),
            // Drop data that arrives after the server has started to close the connection, and a FIN that arrives after
            // the close.
            ToServer::Bytes(_) | ToServer::Fin => {}
        }
    }

    /// Returns the IP address of a device. Impostors have their own, and so have all devices if addresses are limited.
    fn address_of(&self, device: u32) -> IpAddr {
        if !self.devices[device as usize].is_impostor && !self.scenario.node.hostile {
            Ipv4Addr::new(10, 0, 0, 1).into()
        } else if device.is_multiple_of(2) {
            Ipv4Addr::from_bits((10 << 24) + 2 + device).into()
        } else {
            Ipv6Addr::new(0x2001, 0xdb8, device as u16, 0, 0, 0, 0, 1).into()
        }
    }

    /// Records the connections that are still open at the end of the run although they have exceeded the idle timeout.
    pub(crate) fn record_idle_conns(&mut self) {
        for conn in 0..self.conns.len() as ConnIx {
            let c = &self.conns[conn as usize];
            let duration = self.now - c.last_input_at;
            if self.incarnation(c.node) == c.incarnation
                && c.server_open
                && !c.closing
                && duration > wukong_check::oracle::IDLE_TIMEOUT_NS
            {
                self.record_event(HistoryEvent::ConnIdle { conn, duration, closed: false });
            }
        }
    }

    pub(super) fn notify_conn_closed(&mut self, conn: ConnIx, cause: CloseCause) {
        let c = &mut self.conns[conn as usize];
        c.server_open = false;
        let n = c.node;
        let shard = c.shard;
        let conn_id = ConnId(u64::from(conn));
        // If the core requested the close, the shard reads no more bytes. If the client ended the connection, the
        // unread bytes are lost in 30% of the cases (300 per thousand).
        let closing = c.closing;
        if closing || self.rng.net.chance(300) {
            self.discard_unread_bytes(n, shard, conn_id);
        }
        self.deliver_input(n, shard, Input::ConnClosed { conn: conn_id, cause });
    }

    /// Updates the history and the connection state just before a shard handles `input`. `conn` is the client
    /// connection that the input belongs to, if any.
    pub(super) fn observe_input(&mut self, n: usize, shard: u8, conn: Option<ConnIx>, input: &Input) {
        self.trace_input(n, shard, input);
        self.observe_link_input(n, shard, input);
        match (input, conn) {
            (Input::ConnReceived { bytes, .. }, Some(conn)) => {
                let c = &mut self.conns[conn as usize];
                c.server_read += bytes.len() as u64;
                let idle_for = self.now - c.last_input_at;
                c.last_input_at = self.now;
                let first_new_event = self.history.events.len();
                while let Some((end, marker)) = c.markers.front().copied()
                    && end <= c.server_read
                {
                    c.markers.pop_front();
                    if c.input_ended || c.closing {
                        continue;
                    }
                    let event = match marker {
                        InputMarker::Send(intent) => HistoryEvent::SendIn { conn, intent },
                        InputMarker::RecvAck(id) => HistoryEvent::RecvAckIn { conn, id },
                        InputMarker::Ping => HistoryEvent::PingIn { conn },
                        InputMarker::End => {
                            c.input_ended = true;
                            continue;
                        }
                    };
                    if self.options.oracles {
                        self.history.events.push((self.now, event));
                    }
                }
                self.history.events[first_new_event..]
                    .iter()
                    .for_each(|(_, event)| self.log_event(format_args!("{event:?}")));
                if idle_for > wukong_check::oracle::IDLE_TIMEOUT_NS {
                    self.record_event(HistoryEvent::ConnIdle { conn, duration: idle_for, closed: false });
                }
            }
            (Input::ConnOpened { .. }, Some(conn)) => self.conns[conn as usize].last_input_at = self.now,
            // Skip calls whose ID is not an index into `History::calls`. The production runtime and the retention
            // workload assign their own call IDs.
            (Input::Call { call, .. }, _)
                if self.runtime.is_none() && call.0 < crate::world::retention::FIRST_CALL_ID =>
            {
                self.history.calls[call.0 as usize].accepted = Some(self.now);
            }
            (Input::ConnDrained { bytes, .. }, Some(conn)) => {
                self.conns[conn as usize].credited_bytes += u64::from(*bytes)
            }
            (Input::ShardMsg { msg, .. }, _) => self.on_push_arrived(n, msg),
            (Input::DiskSpace { low }, _) => {
                self.nodes[n].process.shards[usize::from(shard)].space_low = *low;
                let was_low = self.is_space_low_everywhere();
                self.nodes[n].process.space_low =
                    self.nodes[n].process.shards.iter().all(|sim_shard| sim_shard.space_low);
                let low = self.is_space_low_everywhere();
                if low != was_low {
                    self.coverage.space_low += u64::from(low);
                    self.record_event(HistoryEvent::DiskSpace { low });
                }
            }
            _ => {}
        }
    }

    /// Sends the decoded `frames` of a server write to the client, and credits the bytes back to the shard once the
    /// kernel has accepted them. `chunks` is the encoded data, and `bytes` is its length.
    pub(super) fn transmit_frames(&mut self, conn: ConnIx, chunks: &Frames, mut frames: Vec<Frame>, bytes: u32) {
        let c = &mut self.conns[conn as usize];
        let info = &mut self.history.conns[conn as usize];
        let buffered = c.buffered_bytes();
        c.server_written += u64::from(bytes);
        c.undrained_writes.push_back((self.now, c.server_written));
        info.buffered_since = c.undrained_writes.front().map_or(self.now, |(at, _)| *at);
        // Estimate how many of the buffered bytes are RECV frames. The estimate assumes that all frames of a write have
        // the same size.
        info.buffered_push_bytes = info.buffered_push_bytes.min(buffered);
        let recvs =
            frames.iter().filter(|frame| matches!(frame, Frame::Recv(r) if r.message_id != HINT_MESSAGE_ID)).count();
        info.buffered_push_bytes += u64::from(bytes) * recvs as u64 / frames.len().max(1) as u64;
        c.uncredited_bytes += u64::from(bytes);
        info.peak_buffered = c.uncredited_bytes.max(info.peak_buffered);
        c.uncredited_bytes -= std::mem::take(&mut c.credited_bytes);
        if self.forward_write_to_runtime(conn, chunks, &mut frames) {
            return;
        }
        let c = &mut self.conns[conn as usize];
        let is_reading = c.client_open && !c.frozen;
        let drained = if is_reading {
            bytes
        } else {
            let n = u64::from(bytes).min(c.socket_buffer_free);
            c.socket_buffer_free -= n;
            c.blocked_bytes += u64::from(bytes) - n;
            n as u32
        };
        c.pending_credit += drained;
        if c.pending_credit > 0 && !c.credit_scheduled {
            c.credit_scheduled = true;
            let delay = self.rng.net.below(100_000);
            self.schedule(delay, Event::WriteCredit { conn });
        }
        if self.conns[conn as usize].client_open {
            self.send_to_client(conn, ToClient::Frames(frames));
        }
    }

    /// Returns the sum of `ClientConn::buffered_bytes` over all open connections.
    pub(super) fn total_buffered_bytes(&self) -> u64 {
        let is_open = |c: &&ClientConn| c.incarnation == self.incarnation(c.node) && c.server_open && !c.closing;
        self.conns.iter().filter(is_open).map(ClientConn::buffered_bytes).sum()
    }

    pub(super) fn on_write_credit(&mut self, conn: ConnIx) {
        let is_alive = self.is_conn_process_alive(conn);
        let c = &mut self.conns[conn as usize];
        c.credit_scheduled = false;
        let bytes = std::mem::take(&mut c.pending_credit);
        self.record_drained(conn, bytes);
        let c = &self.conns[conn as usize];
        if is_alive && c.server_open && bytes > 0 {
            let n = c.node;
            let shard = c.shard;
            let conn_id = ConnId(u64::from(conn));
            self.deliver_input(n, shard, Input::ConnDrained { conn: conn_id, bytes });
        }
    }

    /// Records that the kernel or the client has accepted more of the server's output. `bytes` is the additional
    /// amount.
    pub(super) fn record_drained(&mut self, conn: ConnIx, bytes: u32) {
        let c = &mut self.conns[conn as usize];
        c.server_drained += u64::from(bytes);
        while c.undrained_writes.pop_front_if(|(_, end)| *end <= c.server_drained).is_some() {}
    }

    pub(super) fn deliver_to_client(&mut self, conn: ConnIx) {
        let c = &mut self.conns[conn as usize];
        if c.frozen {
            c.deferred_arrivals += 1;
            return;
        }
        let Some(item) = c.to_client.pop_front() else { return };
        if !c.client_open {
            return;
        }
        match item {
            ToClient::Frames(frames) => self.on_client_frames(conn, frames),
            ToClient::Fin => {
                self.conns[conn as usize].client_open = false;
                self.on_client_disconnected(conn);
            }
        }
    }

    /// Handles `Output::Close`. The socket is closed after a delay, so that data that is already written goes out
    /// first.
    pub(super) fn on_close_output(&mut self, conn_id: ConnId, reason: CloseReason) {
        let conn = conn_id.0 as ConnIx;
        let Some(c) = self.conns.get_mut(conn as usize) else {
            self.report_violation("CONN", format!("Close for unknown connection {conn_id}"));
            return;
        };
        if c.closing {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "a second Close" });
            return;
        }
        c.closing = true;
        let n = c.node;
        let shard = c.shard;
        self.discard_unread_bytes(n, shard, conn_id);
        self.coverage.record_close(reason);
        self.check_close_reason(conn, reason);
        self.visible_trace.add_u64(u64::from(conn) << 8 | reason as u64);
        if matches!(reason, CloseReason::Idle) {
            let duration = self.now - self.conns[conn as usize].last_input_at;
            self.record_event(HistoryEvent::ConnIdle { conn, duration, closed: true });
        }
        if !self.is_hostile(conn) {
            self.record_event(HistoryEvent::CloseOut { conn, reason });
        }
        if self.runtime.is_some() {
            return;
        }
        let delay_max = if self.conns[conn as usize].frozen { 2 * SEC } else { 2 * MS };
        let delay = self.rng.net.below(delay_max);
        self.schedule(delay, Event::ServerClose { conn });
    }

    pub(super) fn on_server_close(&mut self, conn: ConnIx) {
        if !self.is_conn_process_alive(conn) || !self.conns[conn as usize].server_open {
            return;
        }
        self.notify_conn_closed(conn, CloseCause::Requested);
        if self.conns[conn as usize].client_open {
            self.send_to_client(conn, ToClient::Fin);
        }
    }

    /// Ends a connection on the client side. If `server_notified` is `false`, the server gets no FIN, as after a
    /// network failure.
    pub(crate) fn abort_conn(&mut self, conn: ConnIx, server_notified: bool) {
        let c = &mut self.conns[conn as usize];
        if !c.client_open {
            return;
        }
        c.client_open = false;
        c.to_client.clear();
        self.record_event(HistoryEvent::ConnBroken { conn });
        if server_notified {
            self.send_to_server(conn, ToServer::Fin);
        }
        self.on_client_disconnected(conn);
    }

    /// Returns `true` if the server process that owns the connection is still running.
    fn is_conn_process_alive(&self, conn: ConnIx) -> bool {
        let c = &self.conns[conn as usize];
        self.is_alive(c.node, c.incarnation)
    }

    /// Returns `true` if all nodes are up and all their shards were notified that disk space is low.
    fn is_space_low_everywhere(&self) -> bool {
        self.nodes.iter().all(|node| node.process.up && node.process.space_low)
    }

    /// Breaks all client connections of node `n` after its process has ended.
    pub(super) fn break_all_conns(&mut self, n: usize) {
        let incarnation = self.nodes[n].process.incarnation;
        for conn in 0..self.conns.len() as ConnIx {
            let c = &mut self.conns[conn as usize];
            if c.node != n || c.incarnation != incarnation {
                continue;
            }
            c.server_open = false;
            if !c.client_open {
                continue;
            }
            self.record_event(HistoryEvent::ConnBroken { conn });
            // The FIN is queued behind the frames that are already in flight, so the client still receives those
            // frames.
            self.send_to_client(conn, ToClient::Fin);
        }
    }

    /// Makes the client stop reading if `on` is `true`, and resume reading otherwise.
    pub(crate) fn set_frozen(&mut self, conn: ConnIx, on: bool) {
        let c = &mut self.conns[conn as usize];
        if c.frozen == on || !c.client_open {
            return;
        }
        c.frozen = on;
        self.record_event(HistoryEvent::Frozen { conn, on });
        if on {
            return;
        }
        let buffer_size = self.socket_buffer_size();
        let c = &mut self.conns[conn as usize];
        let deferred_arrivals = std::mem::take(&mut c.deferred_arrivals);
        // The client reads all buffered data at once.
        c.pending_credit += c.blocked_bytes as u32;
        c.blocked_bytes = 0;
        c.socket_buffer_free = buffer_size;
        for _ in 0..deferred_arrivals {
            self.schedule(1, Event::DeliverToClient { conn });
        }
        if !self.conns[conn as usize].credit_scheduled {
            self.conns[conn as usize].credit_scheduled = true;
            self.schedule(1, Event::WriteCredit { conn });
        }
    }
}
