//! Streams between clients and shards: first in first out, cut anywhere, slow, broken, or not read.

use super::runtime_adapter::RuntimeCommand;
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ConnInfo, ConnIx, Event as HistoryEvent, IntentIx};
use wukong_client::crypto::Keys;
use wukong_client::session::Session;
use wukong_core::error::CloseReason;
use wukong_core::ids::ConnId;
use wukong_core::output::Frames;
use wukong_core::{CloseCause, Input, Transport};
use wukong_proto::Frame;

/// Bytes that a shell reads at once.
const READ_BYTES_MAX: usize = 64 * 1024;

/// Oracles know shards by one number: those of different nodes have different ones.
pub const fn global_shard_id(node: usize, shard: u8) -> u8 {
    (node as u8) << 4 | shard
}

/// The same of processes.
pub const fn global_process_id(node: usize, incarnation: u64) -> u64 {
    (node as u64) << 32 | incarnation
}

/// Something the server is about to have read completely.
#[derive(Clone, Copy, Debug)]
pub enum InputMarker {
    Send(IntentIx),
    RecvAck(i64),
    Ping,
    /// The client breaks the protocol or says goodbye: what follows is not read.
    End,
}

#[derive(Clone, Debug)]
enum ToServer {
    Open,
    Bytes(Bytes),
    Fin,
}

#[derive(Clone, Debug)]
pub enum ToClient {
    Frames(Vec<Frame>),
    Fin,
}

/// One connection, both ends.
#[derive(Clone, Debug)]
pub struct ClientConn {
    pub device: u32,
    pub node: usize,
    pub shard: u8,
    /// Process it belongs to.
    pub incarnation: u64,
    /// The client still holds it.
    pub client_open: bool,
    /// The shard was told of it and not of its end.
    pub server_open: bool,
    /// The core asked for the close.
    pub closing: bool,
    pub version: u8,
    /// It speaks JSON-RPC.
    pub json: bool,
    /// Error responses that are due for what its client broke.
    pub expected_errors: u32,
    pub logged_in: bool,
    pub keys: Option<Keys>,
    /// The client's side of the binary protocol, from CONNECT on.
    pub session: Option<Box<Session>>,
    pub frozen: bool,
    /// Inputs of it that the shard has left in the socket.
    pub deferred_inputs: u32,
    /// Its CONNECT carried a token that was never stored.
    pub wrong_token: bool,
    /// When the shard last heard of it.
    pub last_input_at: u64,
    /// After the end of what the server reads.
    pub input_ended: bool,
    to_server: VecDeque<ToServer>,
    last_server_arrival: u64,
    to_client: VecDeque<ToClient>,
    last_client_arrival: u64,
    /// Arrivals that found a client that does not read.
    deferred_arrivals: u32,
    socket_buffer_free: u64,
    /// Written, not taken by the kernel.
    blocked_bytes: u64,
    /// Written, and not credited by the last write; credited since.
    uncredited_bytes: u64,
    credited_bytes: u64,
    /// Bytes written to it, and those that the kernel has reported as taken.
    server_written: u64,
    server_drained: u64,
    /// The writes that were not reported whole: when, and up to which byte.
    undrained_writes: VecDeque<(u64, u64)>,
    pending_credit: u32,
    credit_scheduled: bool,
    markers: VecDeque<(u64, InputMarker)>,
    client_written: u64,
    server_read: u64,
    client_buffer: BytesMut,
}

impl ClientConn {
    /// Bytes written to it that its shard was not told to have left.
    fn buffered_bytes(&self) -> u64 {
        self.uncredited_bytes.saturating_sub(self.credited_bytes)
    }
}

impl<M: SimStateMachine> World<M> {
    /// How the bytes of a link travel. The production shell is given streams alone.
    pub(crate) const fn transport(&self, conn: ConnIx) -> Transport {
        if conn.is_multiple_of(2) || self.runtime.is_some() { Transport::Tcp } else { Transport::WebSocket }
    }

    /// A device opens a connection; its first bytes may follow at once.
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
            token: None,
            peak_buffered: 0,
            buffered_since: 0,
            buffered_push_bytes: 0,
        });
        self.conns.push(ClientConn {
            device,
            node: n,
            shard,
            incarnation,
            client_open: true,
            server_open: false,
            closing: false,
            version: d.version,
            json: d.json,
            expected_errors: 0,
            logged_in: false,
            keys: None,
            session: None,
            frozen: false,
            deferred_inputs: 0,
            wrong_token: false,
            last_input_at: self.now,
            input_ended: false,
            to_server: VecDeque::new(),
            last_server_arrival: 0,
            to_client: VecDeque::new(),
            last_client_arrival: 0,
            deferred_arrivals: 0,
            socket_buffer_free: self.socket_buffer_size(),
            blocked_bytes: 0,
            uncredited_bytes: 0,
            credited_bytes: 0,
            server_written: 0,
            server_drained: 0,
            undrained_writes: VecDeque::new(),
            pending_credit: 0,
            credit_scheduled: false,
            markers: VecDeque::new(),
            client_written: 0,
            server_read: 0,
            client_buffer: BytesMut::new(),
        });
        if self.is_event_log_enabled() {
            self.log_event(format_args!("{} opens", self.history.show_conn(ix)));
        }
        self.send_to_server(ix, ToServer::Open);
        Some(ix)
    }

    /// Bytes that a kernel takes for a client that does not read.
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

    /// The buffer a client encodes into; `flush_to_server` sends it.
    pub(crate) fn client_buffer(&mut self, conn: ConnIx) -> &mut BytesMut {
        &mut self.conns[conn as usize].client_buffer
    }

    /// What the bytes written so far end with.
    pub(crate) fn add_marker(&mut self, conn: ConnIx, marker: InputMarker) {
        let c = &mut self.conns[conn as usize];
        let end = c.client_written + c.client_buffer.len() as u64;
        c.markers.push_back((end, marker));
    }

    /// Sends what was encoded, cut into chunks now and then.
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
            // A message arrives whole, and its end means something.
            if !bytes.is_empty() {
                self.send_to_server(conn, ToServer::Bytes(bytes));
            }
            return;
        }
        if self.rng.net.chance(self.scenario.time.chunk) {
            self.coverage.chunked += 1;
            let mut chunks = 0;
            while bytes.len() > 1 && chunks < 6 {
                let n = 1 + self.rng.net.index(bytes.len() - 1);
                let chunk = bytes.split_to(n);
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
        let (n, shard, conn_id) = (c.node, c.shard, ConnId(u64::from(conn)));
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
                let host = if self.devices[device as usize].is_impostor { 2 + device as u8 % 250 } else { 1 };
                let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, host)), 10_000 + (conn % 50_000) as u16);
                self.deliver_input(n, shard, Input::ConnOpened { conn: conn_id, transport, peer });
            }
            ToServer::Bytes(bytes) if c.server_open && !c.closing => {
                self.deliver_input(n, shard, Input::ConnReceived { conn: conn_id, bytes })
            }
            ToServer::Fin if c.server_open => self.notify_conn_closed(conn, CloseCause::Peer),
            ToServer::Bytes(_) | ToServer::Fin => {}
        }
    }

    /// In the end: connections that should have been closed as idle, and were not.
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
        let (n, shard, conn_id) = (c.node, c.shard, ConnId(u64::from(conn)));
        // Once the core has asked for the close nothing more is read; a broken connection may lose what was not.
        let closing = c.closing;
        if closing || self.rng.net.chance(300) {
            self.discard_unread_bytes(n, shard, conn_id);
        }
        self.deliver_input(n, shard, Input::ConnClosed { conn: conn_id, cause });
    }

    /// The machine is about to handle an input: what it then knows of clients.
    pub(super) fn observe_input(&mut self, n: usize, shard: u8, conn: Option<ConnIx>, input: &Input) {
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
            // The production shell numbers them itself.
            (Input::Call { call, .. }, _)
                if self.runtime.is_none() && call.0 < crate::world::retention::FIRST_CALL_ID =>
            {
                self.history.calls[call.0 as usize].accepted = Some(self.now);
            }
            (Input::ConnDrained { bytes, .. }, Some(conn)) => {
                self.conns[conn as usize].credited_bytes += u64::from(*bytes)
            }
            (Input::ShardMsg { msg, .. }, _) => self.on_push_arrived(n, msg),
            (Input::Completed { .. }, _) if self.nodes[n].storage.is_busy() => {
                self.coverage.completions_while_busy += 1
            }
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

    /// The server wrote: decoded frames travel to the client, credit comes back when the kernel took the bytes.
    pub(super) fn transmit_frames(&mut self, conn: ConnIx, chunks: &Frames, mut frames: Vec<Frame>, bytes: u32) {
        let c = &mut self.conns[conn as usize];
        let info = &mut self.history.conns[conn as usize];
        let buffered = c.buffered_bytes();
        c.server_written += u64::from(bytes);
        c.undrained_writes.push_back((self.now, c.server_written));
        info.buffered_since = c.undrained_writes.front().map_or(self.now, |(at, _)| *at);
        info.buffered_push_bytes = info.buffered_push_bytes.min(buffered);
        let recvs = frames.iter().filter(|frame| matches!(frame, Frame::Recv(_))).count();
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

    /// The same of all open connections.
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
            let (n, shard, conn_id) = (c.node, c.shard, ConnId(u64::from(conn)));
            self.deliver_input(n, shard, Input::ConnDrained { conn: conn_id, bytes });
        }
    }

    /// The kernel, or the client, took so many bytes more.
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

    /// The core asked for the close: what was written goes first.
    pub(super) fn on_close_output(&mut self, conn_id: ConnId, reason: CloseReason) {
        let conn = conn_id.0 as ConnIx;
        let Some(c) = self.conns.get_mut(conn as usize) else {
            self.report_violation("CONN", format!("Close for connection {conn_id}, which never was"));
            return;
        };
        if c.closing {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "a second Close" });
            return;
        }
        c.closing = true;
        let (n, shard) = (c.node, c.shard);
        self.discard_unread_bytes(n, shard, conn_id);
        self.coverage.record_close(reason);
        self.visible_trace.add_u64(u64::from(conn) << 8 | reason as u64);
        if matches!(reason, CloseReason::Idle) {
            let duration = self.now - self.conns[conn as usize].last_input_at;
            self.record_event(HistoryEvent::ConnIdle { conn, duration, closed: true });
        }
        self.record_event(HistoryEvent::CloseOut { conn, reason });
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

    /// The client, or its network, ends the connection. `heard`: the server learns of it.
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

    /// The process at its other end is the one that runs.
    fn is_conn_process_alive(&self, conn: ConnIx) -> bool {
        let c = &self.conns[conn as usize];
        self.is_alive(c.node, c.incarnation)
    }

    /// Every shard of every node was told that space is low.
    fn is_space_low_everywhere(&self) -> bool {
        self.nodes.iter().all(|node| node.process.up && node.process.space_low)
    }

    /// The process died: every connection of it breaks.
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
            // What the kernel had taken may still arrive.
            self.send_to_client(conn, ToClient::Fin);
        }
    }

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
        // Everything that waited is taken at once.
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
