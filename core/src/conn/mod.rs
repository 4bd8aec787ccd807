//! Connections: one machine per socket, at the shard that accepted it (semantics 3.1).

pub mod address;
mod base64;
pub mod chain;
pub mod crypto;
pub mod deliver;
pub mod frames;
pub mod id_allocator;
mod lagging;
pub mod output_buffer;
mod presence;
mod rate_limit;
mod refusal;
mod retry;
mod send;
pub mod stats;
mod timers;
mod unauthenticated;
mod wire;

use crate::ctx::{Ctx, Timer};
use crate::error::{CloseReason, LoginError};
use crate::histograms::since_send;
use crate::ids::{ConnId, ConnRef};
use crate::input::Transport;
use crate::limits;
use crate::map::{BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::output::{Frames, Output};
use crate::rng::RngStream;
use crate::shard_msg::ConnectVerdict;
use crate::time::Instant;
use crate::timeline::StepKind;
use address::{AddressLimiter, Network};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use core::net::IpAddr;
use core::time::Duration;
use crypto::{CryptoBuffers, SessionKeys};
use id_allocator::MessageIdAllocator;
use lagging::LagState;
use output_buffer::OutputBufferUsage;
use presence::OwnerPresence;
use rate_limit::{Pause, PingCounts, UnreportedUsage};
use refusal::RefusedConns;
use retry::{RetryScheduler, UnackedRecvs};
use send::{CachedSendBan, MessageOrigins, SendQueues};
use stats::Traffic;
use unauthenticated::UnauthenticatedConns;
use wire::{ConnDecoder, WireFormat};
use wukong_proto::{ConnAck, Disconnect, Flags, ReasonCode, SendAck, Text};

/// Where a connection is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnState {
    AwaitConnect,
    Authenticating,
    /// The login was wrong, and the answer is due at the deadline. The user's authority knows nothing of the connection.
    RefusalDelayed(ReasonCode),
    /// That was answered, and the connection ends at the deadline.
    Refused,
    Active,
    /// Kicked: SENDs are still acknowledged, nothing new is pushed, and it closes at the deadline.
    Draining(CloseReason),
    /// Close was asked for; only `ConnClosed` is awaited.
    Closing,
}

/// A SEND that has no SENDACK yet (semantics 3.1.5).
#[derive(Clone, Debug)]
struct PendingAck {
    message_id: i64,
    client_seq: u32,
    /// Repeated in the answer: the client_msg_no at version 6, the id of a JSON-RPC request.
    echo: Text,
    flags: Flags,
    deadline: Instant,
    bytes: u32,
    acked: bool,
}

/// What only the login needs.
#[derive(Clone, Debug, Default)]
struct Handshake {
    /// Protocol version of the client as announced.
    client_version: u8,
    client_key: Option<[u8; 32]>,
    client_timestamp: i64,
    /// Where it counts as one that has not logged in.
    network: Option<Network>,
}

/// Fields lie in memory as they stand here: what every frame touches first, so that it is few cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Conn {
    state: ConnState,
    /// The protocol was recognised from the first byte.
    protocol_detected: bool,
    transport: Transport,
    /// Protocol version as negotiated.
    version: u8,
    /// A decoded SEND waits for a message id, in `pending`.
    waits_for_id: bool,
    /// It waited in vain: until there are ids, SENDs are refused at once.
    id_wait_timed_out: bool,
    /// Of what arrived every whole frame was taken.
    fully_decoded: bool,
    /// What is being decoded arrived before CONNACK was written.
    before_connack: bool,
    /// A SEND waits for the credit of a near shard.
    waits_for_credit: bool,
    device_flag: u8,
    /// 0 slave, 1 master.
    level: u8,
    /// Too much waits to be written.
    lagging: bool,
    send_ban: CachedSendBan,
    usage: UnreportedUsage,
    pending_ack_count: usize,
    /// Payload bytes of what is owed.
    pending_ack_bytes: usize,
    /// With the id of its request.
    blocked_send: Option<Box<(wukong_proto::Send, Text)>>,
    last_active: Instant,
    /// When `pending` is answered at the latest.
    blocked_send_deadline: Instant,
    /// Of the state: first frame, authentication, draining.
    deadline: Instant,
    timer_at: Instant,
    /// Bytes handed over and not yet credited, and bytes in `frames`.
    output_bytes: usize,
    decoder: ConnDecoder,
    uid: Text,
    /// Frames to hand to the shell at the end of the turn.
    frames: Frames,
    pending_acks: VecDeque<PendingAck>,
    unacked: UnackedRecvs,
    /// Of one that is read too slowly, until it has caught up.
    lag: Option<Box<LagState>>,
    keys: Option<SessionKeys>,
    /// Until it has logged in.
    handshake: Option<Box<Handshake>>,
    traffic: Traffic,
    opened_at: Instant,
    device_id: Text,
    /// Its user is beyond their limits.
    pause: Option<Box<Pause>>,
}

impl Conn {
    /// Nothing more may be decoded before something else has happened (back-pressure to the socket, semantics 3.1.5).
    fn is_blocked(&self) -> bool {
        matches!(self.state, ConnState::Authenticating | ConnState::Closing)
            || self.is_refused()
            || self.waits_for_id
            || self.waits_for_credit
            || self.is_at_pending_ack_limit()
            || self.pause.as_ref().is_some_and(|p| p.is_blocking())
    }

    /// Nothing that it says is listened to.
    const fn is_refused(&self) -> bool {
        matches!(self.state, ConnState::RefusalDelayed(_) | ConnState::Refused)
    }

    const fn wire_format(&self) -> WireFormat {
        self.decoder.wire_format(self.version)
    }

    fn is_at_pending_ack_limit(&self) -> bool {
        self.pending_ack_count >= limits::PENDING_ACKS_MAX || self.pending_ack_bytes >= limits::PENDING_ACK_BYTES_MAX
    }
}

/// All connections of one shard.
#[derive(Clone, Debug)]
pub struct Conns {
    /// Boxed: a table of large entries has a third of them empty, and moves them all when it grows.
    map: Map<ConnId, Box<Conn>>,
    /// The keys of `map`, for what must be done in a fixed order.
    sorted_ids: BTreeSet<ConnId>,
    pub ids: MessageIdAllocator,
    secret_rng: RngStream,
    crypto_buffers: CryptoBuffers,
    encode_buffer: BytesMut,
    unauthenticated: UnauthenticatedConns,
    refused: RefusedConns,
    pings: PingCounts,
    lagging_count: usize,
    retries: RetryScheduler,
    presence: OwnerPresence,
    address_limiter: AddressLimiter,
    output_buffers: OutputBufferUsage,
    /// Connections whose next SEND waits for a message id.
    id_waiters: Vec<ConnId>,
    send_queues: SendQueues,
    origins: MessageOrigins,
    pub shutting_down: bool,
}

impl Conns {
    pub fn boot(ctx: &mut Ctx, secret_rng: RngStream, hash_seed: u64) -> Self {
        Self {
            map: Map::with_hasher(hasher(hash_seed)),
            sorted_ids: BTreeSet::new(),
            ids: MessageIdAllocator::boot(ctx),
            secret_rng,
            crypto_buffers: CryptoBuffers::default(),
            encode_buffer: BytesMut::new(),
            unauthenticated: UnauthenticatedConns::default(),
            refused: RefusedConns::default(),
            pings: PingCounts::default(),
            lagging_count: 0,
            retries: RetryScheduler::new(),
            presence: OwnerPresence::new(ctx),
            address_limiter: AddressLimiter::new(ctx.config.address_limits, ctx.config.shards, hash_seed),
            output_buffers: OutputBufferUsage::new(ctx.config.output_buffer_max),
            id_waiters: Vec::new(),
            send_queues: SendQueues::default(),
            origins: MessageOrigins::default(),
            shutting_down: false,
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.map.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Connections that are lagging now.
    #[must_use]
    pub const fn lagging_count(&self) -> usize {
        self.lagging_count
    }

    /// A socket was accepted.
    pub fn open(&mut self, ctx: &mut Ctx, id: ConnId, transport: Transport, peer: IpAddr) {
        ctx.counters.connections_opened += 1;
        let now = ctx.now.mono;
        let mut conn = Conn {
            state: ConnState::AwaitConnect,
            decoder: ConnDecoder::binary(),
            protocol_detected: false,
            transport,
            version: 0,
            uid: Text::default(),
            handshake: None,
            keys: None,
            pending_acks: VecDeque::new(),
            send_ban: CachedSendBan::default(),
            usage: UnreportedUsage::default(),
            pending_ack_count: 0,
            frames: Frames::new(),
            output_bytes: 0,
            last_active: now,
            deadline: now + limits::FIRST_FRAME_TIMEOUT,
            timer_at: Instant::NEVER,
            waits_for_id: false,
            id_wait_timed_out: false,
            blocked_send: None,
            blocked_send_deadline: Instant::NEVER,
            pending_ack_bytes: 0,
            before_connack: false,
            fully_decoded: true,
            waits_for_credit: false,
            traffic: Traffic::default(),
            opened_at: now,
            device_flag: 0,
            level: 0,
            lagging: false,
            unacked: UnackedRecvs::default(),
            lag: None,
            device_id: Text::default(),
            pause: None,
        };
        let close_reason = match self.admit_unauthenticated(ctx, id, peer) {
            Ok(network) => {
                conn.handshake = Some(Box::new(Handshake { network, ..Handshake::default() }));
                None
            }
            Err(reason) => Some(reason),
        };
        let deadline = conn.deadline;
        ctx.arm(Timer::Conn(id), &mut conn.timer_at, deadline);
        self.map.insert(id, Box::new(conn));
        self.sorted_ids.insert(id);
        if let Some(reason) = close_reason {
            self.close(ctx, id, reason);
        }
    }

    /// Finds a place for a connection that has yet to log in: where there is none, the one that has waited longest for its login goes.
    fn admit_unauthenticated(
        &mut self,
        ctx: &mut Ctx,
        id: ConnId,
        peer: IpAddr,
    ) -> Result<Option<Network>, CloseReason> {
        if self.shutting_down {
            return Err(CloseReason::Stopping);
        }
        let full = self.map.len() >= limits::CONNS_MAX;
        if full || self.unauthenticated.len() >= limits::UNAUTHENTICATED_MAX {
            ctx.counters.connections_too_many += 1;
            let oldest = if full { self.oldest_unauthenticated() } else { self.unauthenticated.oldest() };
            let oldest = oldest.ok_or(CloseReason::TooMany)?;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let (now, network) = (ctx.now.mono, Network::from_ip(peer));
        if self.address_limiter.is_full(network)
            && let Some(oldest) = self.unauthenticated.oldest_in_network(network)
        {
            ctx.counters.connections_over_address_unauthenticated += 1;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let Ok(network) = self.address_limiter.try_connect(now, network) else {
            ctx.counters.connections_over_address_rate += 1;
            return Err(CloseReason::TooMany);
        };
        self.unauthenticated.insert(now, id, network);
        Ok(network)
    }

    /// A connection has logged in, or will not.
    fn finish_handshake(&mut self, id: ConnId) -> Option<Box<Handshake>> {
        let conn = self.map.get_mut(&id)?;
        let handshake = conn.handshake.take()?;
        self.unauthenticated.remove(conn.opened_at, id, handshake.network);
        if let Some(network) = handshake.network {
            self.address_limiter.release_unauthenticated(network);
        }
        Some(handshake)
    }

    /// Whose place is needed least, of those that have not logged in: who was refused, else who has waited longest. The shell ends it
    /// when there is no place for new sockets.
    #[must_use]
    pub fn oldest_unauthenticated(&self) -> Option<ConnId> {
        let refused = self.refused.first().map(|(_, conn)| *conn);
        refused.or_else(|| self.unauthenticated.oldest())
    }

    /// The socket is gone.
    pub fn on_closed(&mut self, ctx: &mut Ctx, id: ConnId) {
        self.record_disconnect(ctx, id, None);
        self.tear_down(ctx, id);
        self.sorted_ids.remove(&id);
        if let Some(mut conn) = self.map.remove(&id) {
            ctx.arm(Timer::Conn(id), &mut conn.timer_at, Instant::NEVER);
            ctx.counters.connections_closed += 1;
        }
    }

    /// The user authority forgets the connection, if it knows it.
    fn end_session(&mut self, ctx: &mut Ctx, id: ConnId) {
        if ctx.mutant(Mutant::UnauthenticatedCountLeak)
            && let Some(conn) = self.map.get_mut(&id).filter(|c| c.state == ConnState::Authenticating)
        {
            conn.handshake.iter_mut().for_each(|h| h.network = None);
        }
        self.finish_handshake(id);
        let Some(conn) = self.map.get(&id) else { return };
        if matches!(conn.state, ConnState::Authenticating | ConnState::Active | ConnState::Draining(_)) {
            self.unregister(ctx, id);
        }
    }

    /// Ends the session, once.
    fn tear_down(&mut self, ctx: &mut Ctx, id: ConnId) {
        self.end_session(ctx, id);
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Refused {
            self.refused.remove(&(conn.deadline, id));
        }
        conn.state = ConnState::Closing;
        self.retries.release(&mut conn.unacked);
        conn.lag = None;
        self.lagging_count -= usize::from(core::mem::take(&mut conn.lagging));
        if conn.pending_ack_count > 0 {
            ctx.orphan_forwards(id);
        }
        conn.pending_acks.clear();
        (conn.pending_ack_count, conn.pending_ack_bytes) = (0, 0);
        // What waits is written within seconds, or never.
        let before = core::mem::take(&mut conn.output_bytes);
        self.output_buffers.update(id, before, 0);
    }

    /// Closes after what was written before (semantics 3.1).
    pub fn close(&mut self, ctx: &mut Ctx, id: ConnId, reason: CloseReason) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        if conn.state == ConnState::Closing {
            return;
        }
        if ctx.mutant(Mutant::OutputLostOnClose) {
            self.map.get_mut(&id).into_iter().for_each(|conn| conn.frames.clear());
        }
        self.record_disconnect(ctx, id, Some(reason));
        self.flush_one(ctx, id);
        self.tear_down(ctx, id);
        if let Some(conn) = self.map.get_mut(&id) {
            // Nothing further is decoded or written.
            conn.decoder = ConnDecoder::binary();
            ctx.arm(Timer::Conn(id), &mut conn.timer_at, Instant::NEVER);
        }
        ctx.observe(Observation::Closed { conn: id, reason });
        ctx.push_output(Output::Close { conn: id, reason });
    }

    /// Bytes left for the kernel.
    pub fn on_drained(&mut self, ctx: &mut Ctx, id: ConnId, bytes: u32) {
        if let Some(conn) = self.map.get_mut(&id) {
            let before = conn.output_bytes;
            conn.output_bytes = before.saturating_sub(bytes as usize);
            self.output_buffers.update(id, before, conn.output_bytes);
            if conn.lagging && conn.output_bytes < ctx.config.outbound_lagging / 2 {
                self.set_lagging(ctx, id, false);
            }
        }
    }

    /// Queues one encoded frame; closes the connection when too much waits.
    fn write(&mut self, ctx: &mut Ctx, id: ConnId, frame: Bytes) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Closing {
            return;
        }
        // Frames of many connections share a chunk, which none that waits for long may keep.
        let should_copy =
            conn.output_bytes >= limits::FRAME_CHUNK_BYTES / 2 && frame.len() < limits::FRAME_CHUNK_BYTES / 2;
        let frame = if should_copy { Bytes::copy_from_slice(&frame) } else { frame };
        self.output_buffers.update(id, conn.output_bytes, conn.output_bytes + frame.len());
        conn.output_bytes += frame.len();
        conn.traffic.out_packets += 1;
        conn.traffic.out_packet_bytes += frame.len() as u64;
        if conn.frames.is_empty() {
            ctx.dirty_conns.push(id);
        }
        conn.frames.push(frame);
        if conn.output_bytes > ctx.config.outbound_max {
            // What waits is useless to a reader that does not read; the client syncs when it comes back.
            self.close(ctx, id, CloseReason::SlowReader);
        } else if conn.output_bytes > ctx.config.outbound_lagging && !conn.lagging && conn.state == ConnState::Active {
            self.set_lagging(ctx, id, true);
        }
        self.enforce_output_buffer_limit(ctx);
    }

    fn flush_one(&mut self, ctx: &mut Ctx, id: ConnId) {
        if let Some(conn) = self.map.get_mut(&id)
            && !conn.frames.is_empty()
        {
            let frames = core::mem::take(&mut conn.frames);
            ctx.push_output(Output::Write { conn: id, frames });
        }
    }

    /// Hands this turn's frames to the shell, one output per connection.
    pub fn flush(&mut self, ctx: &mut Ctx) {
        for id in core::mem::take(&mut ctx.dirty_conns) {
            self.flush_one(ctx, id);
        }
    }

    /// The user authority answered a CONNECT.
    pub fn on_connect_verdict(&mut self, ctx: &mut Ctx, conn_ref: ConnRef, verdict: ConnectVerdict) {
        let id = conn_ref.id;
        if !self.apply_verdict(ctx, id, verdict) {
            return;
        }
        match verdict {
            ConnectVerdict::Accepted { level, send_ban, .. } => self.accept(ctx, id, level, send_ban),
            ConnectVerdict::Refused(error) => self.on_login_refused(ctx, id, error),
            ConnectVerdict::Unavailable => self.close(ctx, id, CloseReason::ConnectUnavailable),
        }
    }

    fn accept(&mut self, ctx: &mut Ctx, id: ConnId, level: u8, send_ban: Option<bool>) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let Some(handshake) = conn.handshake.as_ref().filter(|_| conn.state == ConnState::Authenticating) else {
            return;
        };
        // Without a key there is no encryption: JSON-RPC.
        let mut server_key = Text::EMPTY;
        if let Some(client_key) = handshake.client_key {
            let mut random = [0; 48];
            self.secret_rng.fill(&mut random);
            let secret: [u8; 32] = core::array::from_fn(|i| random[i]);
            let salt = crypto::make_salt(core::array::from_fn(|i| random[32 + i]));
            match crypto::exchange_keys(client_key, secret, salt) {
                Ok((keys, public_key)) => (conn.keys, server_key) = (Some(keys), public_key),
                Err(_) => return self.refuse(ctx, id, LoginError::InvalidClientKey),
            }
        }
        let ack = ConnAck {
            server_version: (handshake.client_version > 3 || conn.decoder.is_json()).then_some(conn.version),
            time_diff: (ctx.now.wall.0 as i64).wrapping_sub(handshake.client_timestamp),
            reason: ReasonCode::SUCCESS,
            server_key,
            salt: conn.keys.as_ref().map_or(Text::EMPTY, SessionKeys::salt),
            node_id: u64::from(ctx.config.node.0),
        };
        conn.state = ConnState::Active;
        conn.level = level;
        conn.send_ban.banned = send_ban;
        conn.before_connack = conn.decoder.buffered() > 0;
        conn.deadline = Instant::NEVER;
        self.finish_handshake(id);
        let Some(conn) = self.map.get_mut(&id) else { return };
        ctx.counters.connects_accepted += 1;
        ctx.record_step(|| conn.timeline_step(id, StepKind::Connected { level }));
        ctx.observe(Observation::Connected { conn: id, uid: conn.uid.clone() });
        let version = conn.version;
        conn.decoder.set_version(version);
        self.rearm(ctx, id);
        self.put_conn_ack(ctx, id, &ack);
        self.run(ctx, id);
    }

    /// Encodes one frame into the shared buffer and queues it. Returns its length.
    fn encode<E>(&mut self, ctx: &mut Ctx, id: ConnId, write: impl FnOnce(&mut BytesMut) -> Result<(), E>) -> u64 {
        debug_assert!(self.encode_buffer.is_empty());
        // Frames are cut from chunks, so that most cost no allocation of their own.
        if self.encode_buffer.capacity() < limits::FRAME_CHUNK_BYTES / 8 {
            self.encode_buffer.reserve(limits::FRAME_CHUNK_BYTES);
        }
        if write(&mut self.encode_buffer).is_ok() {
            let frame = self.encode_buffer.split().freeze();
            let length = frame.len() as u64;
            self.write(ctx, id, frame);
            length
        } else {
            // A frame that cannot be encoded for this version (seq beyond u32) is not delivered (wire-protocol 4.5).
            self.encode_buffer.clear();
            ctx.counters.frames_ignored += 1;
            0
        }
    }

    /// The user authority replaced or kicked this connection (semantics 3.4).
    pub fn on_kick(
        &mut self,
        ctx: &mut Ctx,
        conn_ref: ConnRef,
        disconnect: Option<Text>,
        close_delay: Duration,
        reason: CloseReason,
    ) {
        let id = conn_ref.id;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state != ConnState::Active {
            return;
        }
        conn.state = ConnState::Draining(reason);
        if ctx.mutant(Mutant::UnackedBytesLeakOnKick) {
            conn.unacked = UnackedRecvs::default();
        }
        self.retries.release(&mut conn.unacked);
        conn.lag = None;
        let format = conn.wire_format();
        conn.deadline = ctx.now.mono + close_delay;
        if ctx.mutant(Mutant::KickSkipsCloseDelay) {
            conn.deadline = ctx.now.mono;
        }
        if let Some(text) = disconnect {
            let frame = Disconnect { flags: Flags::default(), reason: ReasonCode::CONNECT_KICK, text };
            self.put_disconnect(ctx, id, &frame, format);
        }
        if !ctx.config.is_standalone() {
            self.unregister(ctx, id);
        }
        self.rearm(ctx, id);
    }

    /// Writes the one SENDACK that a SEND is owed; later ones are discarded.
    pub fn on_send_ack(
        &mut self,
        ctx: &mut Ctx,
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
        let (version, format) = (c.version, c.wire_format());
        let pending = &mut c.pending_acks[at];
        if core::mem::replace(&mut pending.acked, true) {
            return;
        }
        let payload_bytes = pending.bytes as usize;
        // A seq that the client's version cannot carry (semantics 4.9.4).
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
        if ctx.mutant(Mutant::RejectedSendBytesLeak) && reason != ReasonCode::SUCCESS {
            c.pending_ack_bytes += payload_bytes;
        }
        while c.pending_acks.front().is_some_and(|pending| pending.acked) {
            c.pending_acks.pop_front();
        }
        if reason == ReasonCode::SUCCESS {
            ctx.counters.sendacks_success += 1;
        } else {
            ctx.counters.sendacks_refused += 1;
        }
        self.put_send_ack(ctx, conn, &ack, format);
        if ctx.mutant(Mutant::FullConnectionNotResumed) && was_full {
            return;
        }
        if was_full {
            ctx.run_queue.push_back(crate::ctx::RunKey::Conn(conn));
        }
        if self.shutting_down && self.map.get(&conn).is_some_and(|c| c.pending_ack_count == 0) {
            self.close(ctx, conn, CloseReason::Stopping);
        }
    }

    /// Graceful stop: closes every connection that owes nothing (all of them once `force`).
    pub fn shut_down(&mut self, ctx: &mut Ctx, force: bool) {
        self.shutting_down = true;
        let can_close = |id: &ConnId| force || self.map.get(id).is_some_and(|c| c.pending_ack_count == 0);
        let ids: Vec<ConnId> = self.sorted_ids.iter().copied().filter(can_close).collect();
        for id in ids {
            self.close(ctx, id, CloseReason::Stopping);
        }
    }
}
