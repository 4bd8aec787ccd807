//! Client connections (semantics 3.1).
//!
//! Each socket has one state machine on the shard that accepted it. That shard is the connection's *owner*. Logins are
//! decided by the *user authority*, the shard that leads the user's slot. The user authority also keeps a registry of
//! the user's connections.
//!
//! This module holds the connection state and handles opening, login results, output, SENDACKs and closing. The
//! submodules add decoding, delivery, retries and limits to [`Conns`].

pub mod address;
mod anonymous;
mod byte_budget;
pub mod chain;
pub(crate) mod connect_chain;
mod counters;
mod deleted_ids;
pub mod deliver;
mod drain;
pub mod frames;
mod hints;
pub mod id_allocator;
mod lagging;
pub mod limits;
mod mark_read;
pub mod output_buffer;
mod presence;
mod rate_limit;
mod refusal;
mod retry;
mod send;
mod shed;
pub mod stats;
pub(crate) mod subscriptions;
mod timers;
mod unauthenticated;
mod undecided;
mod waiters;
mod wire;

pub(crate) use counters::ConnCounters;
pub(crate) use waiters::{ConnLoad, ConnPersist, ConnRun, ConnTimer};

use crate::ctx::{Ctx, TimerState};
use crate::error::{CloseReason, LoginError};
use crate::histograms::since_send;
use crate::ids::{ConnId, ConnRef, ShardAddr};
use crate::input::Transport;
use crate::instrument::Site;
use crate::map::{BTreeSet, Map, hasher};
use crate::observation::Observation;
use crate::output::{Frames, Output};
use crate::rng::RngStream;
use crate::router::Router;
use crate::shard_msg::ConnectVerdict;
use crate::store::presence::LoginSeq;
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
use deleted_ids::DeletedIds;
use drain::Drain;
use id_allocator::MessageIdAllocator;
use lagging::LagState;
use output_buffer::OutputBufferUsage;
use presence::OwnerPresence;
use rate_limit::{Pause, PingCounts, UnreportedUsage};
use refusal::RefusedConns;
use retry::{RetryScheduler, UnackedRecvs};
use send::{CachedSendBan, MessageOrigins, SendQueues};
use shed::Shedding;
use stats::Traffic;
use subscriptions::Subscriptions;
use unauthenticated::UnauthenticatedConns;
use wire::{ConnDecoder, WireFormat};
pub use wukong_crypto as crypto;
use wukong_proto::hints::HintTopic;
use wukong_proto::{ConnAck, Disconnect, Flags, ReasonCode, SendAck, Text};

/// The lifecycle state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnState {
    /// Waiting for the CONNECT frame.
    AwaitConnect,
    /// Waiting for the user authority's verdict on the CONNECT.
    Authenticating,
    /// The login failed. The CONNACK with this reason is delayed until `Conn::deadline`. The connection is not
    /// registered at the user authority.
    RefusalDelayed(ReasonCode),
    /// The CONNACK that refuses the login has been sent. The connection is closed at `Conn::deadline`.
    Refused,
    /// Logged in.
    Active,
    /// *Kicked*: the server has ended this login. SENDs are still acknowledged, but no new messages are delivered. The
    /// connection is closed at `Conn::deadline`.
    Draining(CloseReason),
    /// The runtime has been asked to close the socket. Waiting for `Input::ConnClosed`.
    Closing,
}

/// A SEND that is waiting for its SENDACK (semantics 3.1.5).
#[derive(Clone, Debug)]
struct PendingAck {
    message_id: i64,
    client_seq: u32,
    /// The value to echo in the SENDACK: the JSON-RPC request ID, or the `client_msg_no` in binary protocol version 6
    /// and later. Empty in earlier versions.
    echo: Text,
    flags: Flags,
    /// When the SEND times out and gets a SENDACK with `SystemError`.
    deadline: Instant,
    /// Payload size in bytes, before decryption.
    bytes: u32,
    /// `true` if the SENDACK has been written. The entry is removed when it reaches the front of the queue.
    acked: bool,
}

/// State that is only needed until the login completes.
#[derive(Clone, Debug, Default)]
struct Handshake {
    /// The protocol version that the client announced.
    client_version: u8,
    /// The client's X25519 public key. `None` for JSON-RPC, which is not encrypted.
    client_key: Option<[u8; 32]>,
    /// The client's clock in the CONNECT, in milliseconds. The CONNACK reports the difference from the server's clock.
    client_timestamp: i64,
    /// The client address under which `AddressLimiter` counts this connection. `None` if no per-IP limit applies to it.
    network: Option<Network>,
    /// When the undecided login is checked again. `None` while an attempt is in flight or waits for a leader.
    retry_at: Option<Instant>,
    /// `true` if the connection must not be closed without a CONNACK (`undecided.rs`).
    needs_conn_ack: bool,
}

/// The state of one client connection.
///
/// `repr(C)` preserves the field order. The fields that every frame touches come first, so that they share few cache
/// lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Conn {
    state: ConnState,
    /// `true` once the protocol has been detected from the first byte.
    protocol_detected: bool,
    transport: Transport,
    /// The negotiated protocol version.
    version: u8,
    /// `true` while the SEND in `blocked_send` waits for a message ID.
    waits_for_id: bool,
    /// `true` if the wait for a message ID timed out. Further SENDs are rejected immediately until IDs are available.
    id_wait_timed_out: bool,
    /// `true` if the decoder holds no complete frame.
    fully_decoded: bool,
    /// `true` while decoding bytes that arrived before the CONNACK was written.
    before_connack: bool,
    /// `true` while a SEND waits for *credit* (flow control permission), which it needs to be forwarded to a shard of
    /// this node.
    waits_for_credit: bool,
    device_flag: u8,
    /// The device level, in upstream WuKongIM's terms: 0 is a slave (secondary) device, 1 is a master (primary) device.
    level: u8,
    /// The sequence number that the leader of the user's slot assigned to the login.
    login_seq: LoginSeq,
    /// The applied index of that slot at the login.
    applied_index: u64,
    /// `true` while the client reads too slowly: from when the output buffer exceeds `ShardConfig::outbound_lagging`
    /// until it drains to half of that size.
    lagging: bool,
    /// Whether the client has opted in to each [`HintTopic`]. `None` if it has neither opted in nor out.
    hint_topics: [Option<bool>; HintTopic::ALL.len()],
    send_ban: CachedSendBan,
    usage: UnreportedUsage,
    /// Number of entries in `pending_acks` that are not acked yet.
    pending_ack_count: usize,
    /// Total payload size of the SENDs that are not acked yet.
    pending_ack_bytes: usize,
    /// A decoded SEND that has no message ID yet, and its JSON-RPC request ID.
    blocked_send: Option<Box<(wukong_proto::Send, Text)>>,
    last_active: Instant,
    /// When `blocked_send` times out.
    blocked_send_deadline: Instant,
    /// When the current `state` times out. The `Active` state times out only if a JWT expires.
    deadline: Instant,
    timer: TimerState,
    /// Size of the output buffer: the bytes in `frames`, plus those that the runtime has not written to the socket yet.
    output_bytes: usize,
    decoder: ConnDecoder,
    uid: Text,
    /// Encoded frames to pass to the runtime at the end of the turn (the current iteration of the shard's event loop).
    frames: Frames,
    /// Pending acks in ascending order of message ID.
    pending_acks: VecDeque<PendingAck>,
    /// The RECVs that the client has not acknowledged yet.
    unacked: UnackedRecvs,
    /// The messages that were withheld while the connection was lagging, and the progress in delivering them. Present
    /// from when the connection starts lagging until it has caught up.
    lag: Option<Box<LagState>>,
    keys: Option<SessionKeys>,
    /// Present until the login is accepted, the refusal is sent, or the connection is closed.
    handshake: Option<Box<Handshake>>,
    traffic: Traffic,
    opened_at: Instant,
    device_id: Text,
    /// Present while the connection is throttled by a rate limit.
    pause: Option<Box<Pause>>,
}

impl Conn {
    /// Returns `true` if no further frames may be decoded now. This applies backpressure to the socket (semantics
    /// 3.1.5).
    fn is_blocked(&self) -> bool {
        matches!(self.state, ConnState::Authenticating | ConnState::Closing)
            || self.is_refused()
            || self.waits_for_id
            || self.waits_for_credit
            || self.is_at_pending_ack_limit()
            || self.pause.as_ref().is_some_and(|p| p.is_blocking())
    }

    /// Returns `true` if the login was refused. All further input is discarded.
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

/// All client connections of one shard.
#[derive(Clone, Debug)]
pub struct Conns {
    /// The values are boxed to keep the hash table small: about a third of its buckets are empty, and growing it moves
    /// every entry.
    map: Map<ConnId, Box<Conn>>,
    /// The keys of `map`, for iteration in a deterministic order.
    sorted_ids: BTreeSet<ConnId>,
    /// The shard's message ID allocator.
    pub ids: MessageIdAllocator,
    /// Generates the secrets and salts for key exchanges.
    secret_rng: RngStream,
    crypto_buffers: CryptoBuffers,
    encode_buffer: BytesMut,
    unauthenticated: UnauthenticatedConns,
    /// The unauthenticated connections whose first read had no complete CONNECT.
    fragmented: UnauthenticatedConns,
    refused: RefusedConns,
    pings: PingCounts,
    exceeded_budgets: byte_budget::ExceededBudgets,
    mark_reads: mark_read::PendingMarkReads,
    lagging_count: usize,
    retries: RetryScheduler,
    presence: OwnerPresence,
    shedding: Shedding,
    drain: Drain,
    address_limiter: AddressLimiter,
    anonymous: anonymous::AnonymousLimiter,
    output_buffers: OutputBufferUsage,
    /// Connections that have a SEND waiting for a message ID.
    id_waiters: Vec<ConnId>,
    send_queues: SendQueues,
    origins: MessageOrigins,
    /// Connections with frames to flush.
    dirty: Vec<ConnId>,
    /// The deleted messages that must not be written to clients.
    pub(crate) deleted_ids: DeletedIds,
    /// The channels that connections follow with SUB.
    pub(crate) subscriptions: Subscriptions,
    /// `true` once shutdown has started. New connections are closed, and no further frames are decoded.
    pub shutting_down: bool,
}

impl Conns {
    /// Creates an empty connection table and starts loading the state of the message ID allocator.
    pub fn boot(ctx: &mut Ctx, secret_rng: RngStream, hash_seed: u64) -> Self {
        Self {
            map: Map::with_hasher(hasher(hash_seed)),
            sorted_ids: BTreeSet::new(),
            ids: MessageIdAllocator::boot(ctx),
            secret_rng,
            crypto_buffers: CryptoBuffers::default(),
            encode_buffer: BytesMut::new(),
            unauthenticated: UnauthenticatedConns::default(),
            fragmented: UnauthenticatedConns::default(),
            refused: RefusedConns::default(),
            pings: PingCounts::default(),
            exceeded_budgets: byte_budget::ExceededBudgets::default(),
            mark_reads: mark_read::PendingMarkReads::default(),
            lagging_count: 0,
            retries: RetryScheduler::default(),
            presence: OwnerPresence::new(ctx),
            shedding: Shedding::default(),
            drain: Drain::default(),
            address_limiter: AddressLimiter::new(ctx.config.address_limits, ctx.config.shards, hash_seed),
            anonymous: anonymous::AnonymousLimiter::new(ctx.config.anonymous_limits, ctx.config.shards),
            output_buffers: OutputBufferUsage::new(ctx.config.output_buffer_max),
            id_waiters: Vec::new(),
            dirty: Vec::new(),
            deleted_ids: DeletedIds::default(),
            subscriptions: Subscriptions::default(),
            send_queues: SendQueues::default(),
            origins: MessageOrigins::default(),
            shutting_down: false,
        }
    }

    /// Returns the number of connections, including unauthenticated and closing ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Returns `true` if the shard has no connections in any state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Returns the number of connections that are currently lagging.
    #[must_use]
    pub const fn lagging_count(&self) -> usize {
        self.lagging_count
    }

    /// Adds a newly accepted socket. Closes it immediately if it cannot be admitted under the connection limits, or if
    /// the shard is shutting down.
    pub fn open(&mut self, ctx: &mut Router, id: ConnId, transport: Transport, peer: IpAddr) {
        ctx.counters.conn.connections_opened += 1;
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
            timer: TimerState::default(),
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
            login_seq: LoginSeq::default(),
            applied_index: 0,
            lagging: false,
            hint_topics: [None; HintTopic::ALL.len()],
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
        ctx.arm(ConnTimer::Deadline(id), &mut conn.timer, deadline);
        self.map.insert(id, Box::new(conn));
        self.sorted_ids.insert(id);
        if let Some(reason) = close_reason {
            self.close(ctx, id, reason);
        }
    }

    /// Applies the connection limits to a new connection. At a limit on the number of connections, an older connection
    /// is closed to admit the new one. This is the oldest unauthenticated connection of the shard or, for the per-IP
    /// limit, of the same address.
    ///
    /// Returns the client address under which the per-IP limits count the new connection, if any. An error is the
    /// reason to close the new connection: the shard is shutting down, the shard is full of connections that cannot be
    /// evicted, or the address has exceeded its connection rate.
    fn admit_unauthenticated(
        &mut self,
        ctx: &mut Router,
        id: ConnId,
        peer: IpAddr,
    ) -> Result<Option<Network>, CloseReason> {
        if self.shutting_down {
            return Err(CloseReason::Stopping);
        }
        let full = self.map.len() >= limits::CONNS_MAX || ctx.instruments.inject(Site::ConnTableFull, None);
        if full || self.unauthenticated.len() >= limits::UNAUTHENTICATED_MAX {
            ctx.counters.conn.connections_too_many += 1;
            let oldest = if full { self.oldest_unauthenticated() } else { self.unauthenticated.oldest() };
            let oldest = oldest.ok_or(CloseReason::TooMany)?;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let now = ctx.now.mono;
        let network = Network::from_ip(peer);
        if self.address_limiter.is_full(network)
            && let Some(oldest) = self.unauthenticated.oldest_in_network(network)
        {
            ctx.counters.conn.connections_over_address_unauthenticated += 1;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let Ok(network) = self.address_limiter.try_connect(now, network) else {
            ctx.counters.conn.connections_over_address_rate += 1;
            return Err(CloseReason::TooMany);
        };
        self.unauthenticated.insert(now, id, network);
        Ok(network)
    }

    /// Stops tracking a connection as unauthenticated, after its login has ended or it has been closed. Returns the
    /// handshake state, or `None` if the handshake was already finished.
    fn finish_handshake(&mut self, id: ConnId) -> Option<Box<Handshake>> {
        let conn = self.map.get_mut(&id)?;
        let handshake = conn.handshake.take()?;
        self.unauthenticated.remove(conn.opened_at, id, handshake.network);
        self.fragmented.remove(conn.opened_at, id, handshake.network);
        if let Some(network) = handshake.network {
            self.address_limiter.release_unauthenticated(network);
        }
        Some(handshake)
    }

    /// Returns the connection to evict first: the oldest one whose login was refused, or else the one that has waited
    /// longest to log in.
    ///
    /// The runtime uses this to choose a connection to close when there is no capacity for a new socket.
    #[must_use]
    pub fn oldest_unauthenticated(&self) -> Option<ConnId> {
        let refused = self.refused.first().map(|(_, conn)| *conn);
        refused.or_else(|| self.unauthenticated.oldest())
    }

    /// Removes a connection after the runtime has closed its socket.
    pub fn on_closed(&mut self, ctx: &mut Router, id: ConnId) {
        self.record_disconnect(ctx, id, None);
        self.tear_down(ctx, id);
        self.sorted_ids.remove(&id);
        if let Some(mut conn) = self.map.remove(&id) {
            ctx.arm(ConnTimer::Deadline(id), &mut conn.timer, Instant::NEVER);
            ctx.counters.conn.connections_closed += 1;
        }
    }

    /// Ends the handshake, and unregisters the connection from the user authority if it may be registered there.
    fn end_session(&mut self, ctx: &mut Router, id: ConnId) {
        self.finish_handshake(id);
        let Some(conn) = self.map.get(&id) else { return };
        if matches!(conn.state, ConnState::Authenticating | ConnState::Active | ConnState::Draining(_)) {
            self.unregister(ctx, id);
        }
    }

    /// Unregisters the connection, releases its resources, and moves it to `Closing`. Idempotent.
    fn tear_down(&mut self, ctx: &mut Router, id: ConnId) {
        self.end_session(ctx, id);
        self.subscriptions.remove_conn(ctx, id);
        self.anonymous.release(id);
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Refused {
            self.refused.remove(&(conn.deadline, id));
        }
        conn.state = ConnState::Closing;
        conn.usage.flush_if_strict(ctx, id, &conn.uid);
        byte_budget::report_stored_bytes(ctx, &conn.uid, &mut conn.usage.stored_bytes);
        self.retries.release(&mut conn.unacked);
        conn.lag = None;
        self.lagging_count -= usize::from(core::mem::take(&mut conn.lagging));
        if conn.pending_ack_count > 0 {
            ctx.on_conn_closed_with_sends(id);
        }
        conn.pending_acks.clear();
        conn.pending_ack_count = 0;
        conn.pending_ack_bytes = 0;
        // The runtime writes or drops the remaining output within seconds, so stop counting it toward the shard's
        // output buffer limit.
        let before = core::mem::take(&mut conn.output_bytes);
        self.output_buffers.update(id, before, 0);
    }

    /// Flushes the queued frames and asks the runtime to close the socket after writing them (semantics 3.1).
    pub fn close(&mut self, ctx: &mut Router, id: ConnId, reason: CloseReason) {
        self.report_undecided_login(ctx, id);
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        if conn.state == ConnState::Closing {
            return;
        }
        self.record_disconnect(ctx, id, Some(reason));
        self.flush_one(ctx, id);
        self.tear_down(ctx, id);
        if let Some(conn) = self.map.get_mut(&id) {
            // Nothing further is decoded or written. Replacing the decoder frees the buffered input.
            conn.decoder = ConnDecoder::binary();
            ctx.arm(ConnTimer::Deadline(id), &mut conn.timer, Instant::NEVER);
        }
        ctx.observe(Observation::Closed { conn: id, reason });
        ctx.push_output(Output::Close { conn: id, reason });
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

    /// Queues one encoded frame. If the output buffer grows too large, marks the connection as lagging or closes it.
    fn write(&mut self, ctx: &mut Router, id: ConnId, frame: Bytes) {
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

    fn flush_one(&mut self, ctx: &mut Ctx, id: ConnId) {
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

    /// Handles the verdict of the user authority `from` on a CONNECT.
    pub fn on_connect_verdict(&mut self, ctx: &mut Router, from: ShardAddr, id: ConnId, verdict: ConnectVerdict) {
        // If `from` no longer leads, the resync with the next leader repeats the login.
        if matches!(verdict, ConnectVerdict::Unavailable)
            && (self.synced_leader(ctx, id) != Some(from) || self.retry_login_if_time_remains(ctx, id))
        {
            return;
        }
        if !self.apply_verdict(ctx, id, verdict) {
            return;
        }
        if ctx.config.hooks.token_check.is_some()
            && !matches!(verdict, ConnectVerdict::Refused(_))
            && let Some(network) = self.map.get(&id).and_then(|conn| conn.handshake.as_ref()?.network)
        {
            self.address_limiter.refund_token_check(network);
        }
        match verdict {
            ConnectVerdict::Accepted { .. } if !self.admit_if_anonymous(ctx, id) => {}
            ConnectVerdict::Accepted { level, send_ban, .. } => self.accept(ctx, id, level, send_ban),
            ConnectVerdict::Refused(error) => self.on_login_refused(ctx, id, error),
            ConnectVerdict::Unavailable => self.close(ctx, id, CloseReason::ConnectUnavailable),
        }
    }

    /// Completes a successful login: derives the session keys, sends the CONNACK, and resumes decoding.
    fn accept(&mut self, ctx: &mut Router, id: ConnId, level: u8, send_ban: Option<bool>) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let Some(handshake) = conn.handshake.as_ref().filter(|_| conn.state == ConnState::Authenticating) else {
            return;
        };
        // JSON-RPC connections have no client key and are not encrypted.
        let mut server_key = Text::EMPTY;
        if let Some(client_key) = handshake.client_key {
            // 32 bytes for the server's secret key, and 16 bytes for the salt.
            let mut random = [0; 48];
            self.secret_rng.fill(&mut random);
            let secret: [u8; 32] = core::array::from_fn(|i| random[i]);
            let salt = crypto::make_salt(core::array::from_fn(|i| random[32 + i]));
            match crypto::exchange_keys(client_key, secret, salt) {
                Ok((keys, public_key)) => {
                    conn.keys = Some(keys);
                    server_key = public_key;
                }
                Err(_) => return self.refuse(ctx, id, LoginError::InvalidClientKey),
            }
        }
        let ack = ConnAck {
            // The binary CONNACK reports the server's version only to clients of version 4 or later.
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
        conn.deadline = self.presence.expires_at(ctx, &conn.uid, id);
        self.finish_handshake(id);
        let Some(conn) = self.map.get_mut(&id) else { return };
        ctx.counters.conn.connects_accepted += 1;
        ctx.record_step(|| conn.timeline_step(id, StepKind::Connected { level }));
        ctx.observe(Observation::Connected { conn: id, uid: conn.uid.clone() });
        let version = conn.version;
        conn.decoder.set_version(version);
        self.rearm(ctx, id);
        self.put_conn_ack(ctx, id, &ack);
        self.run(ctx, id);
    }

    /// Encodes one frame into the shared buffer and queues it. Returns its length in bytes, or 0 if encoding fails.
    fn encode<E>(&mut self, ctx: &mut Router, id: ConnId, write: impl FnOnce(&mut BytesMut) -> Result<(), E>) -> u64 {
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

    /// Kicks an active connection: stops delivering messages to it, and closes it after `close_delay` (semantics 3.4).
    ///
    /// If `disconnect` is `Some`, a DISCONNECT frame with that text is sent first.
    pub fn on_kick(
        &mut self,
        ctx: &mut Router,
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
        self.retries.release(&mut conn.unacked);
        conn.lag = None;
        let format = conn.wire_format();
        // A kicked connection leaves the registry, so a later JWT of the visitor could not stop it from sending.
        let is_replaced = reason == CloseReason::Kicked && disconnect.is_none();
        let closes_now = is_replaced && ctx.config.jwt_login && self.presence.is_anonymous(ctx, &conn.uid, id);
        let close_delay = if closes_now { Duration::ZERO } else { close_delay };
        conn.deadline = ctx.now.mono + close_delay;
        if let Some(text) = disconnect {
            let frame = Disconnect { flags: Flags::default(), reason: ReasonCode::CONNECT_KICK, text };
            self.put_disconnect(ctx, id, &frame, format);
        }
        // Unregister now. Otherwise the connection would be reported as logged in to the slot's next leader.
        self.unregister(ctx, id);
        self.rearm(ctx, id);
    }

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

    /// Starts a graceful shutdown and closes every connection that has no pending acks. With `force`, closes all
    /// connections.
    pub fn shut_down(&mut self, ctx: &mut Router, force: bool) {
        self.shutting_down = true;
        let can_close = |id: &ConnId| force || self.map.get(id).is_some_and(|c| c.pending_ack_count == 0);
        let ids: Vec<ConnId> = self.sorted_ids.iter().copied().filter(can_close).collect();
        for id in ids {
            self.close(ctx, id, CloseReason::Stopping);
        }
    }
}
