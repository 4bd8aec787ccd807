//! Client connections (semantics 3.1).
//!
//! Each socket has one state machine on the shard that accepted it. That shard is the connection's *owner*. Logins are
//! decided by the *user authority*, the shard that leads the user's slot. The user authority also keeps a registry of
//! the user's connections.
//!
//! This module holds the connection state and handles opening and closing. The submodules add logins, decoding,
//! delivery, output, retries and limits to [`Conns`].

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
mod login;
mod mark_read;
mod output;
pub mod output_buffer;
mod presence;
mod rate_limit;
mod refusal;
mod retry;
mod send;
mod send_ack;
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
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::input::Transport;
use crate::instrument::Site;
use crate::map::{BTreeSet, Map, hasher};
use crate::observation::Observation;
use crate::output::{Frames, Output};
use crate::rng::RngStream;
use crate::router::Router;
use crate::store::presence::LoginSeq;
use crate::time::Instant;
use address::{AddressLimiter, Network};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::net::IpAddr;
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
use wukong_proto::{Flags, ReasonCode, Text};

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
