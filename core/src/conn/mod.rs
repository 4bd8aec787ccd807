//! Connections: one machine per socket, at the shard that accepted it (semantics 3.1).

pub mod address;
pub mod backlog;
mod base64;
pub mod chain;
pub mod crypto;
pub mod deliver;
pub mod figures;
pub mod frames;
pub mod ids;
mod lagging;
mod pause;
mod refusal;
mod retry;
mod roster;
mod send;
mod strangers;
mod timers;
mod wire;

use crate::ctx::{Ctx, Timer};
use crate::error::{CloseReason, LoginFault};
use crate::ids::{ConnId, ConnRef};
use crate::input::Transport;
use crate::limits;
use crate::mail::ConnectVerdict;
use crate::map::{BTreeSet, Map, hasher};
use crate::meters::since_send;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::output::{Frames, Output};
use crate::rng::Stream;
use crate::time::Instant;
use crate::trail::What;
use address::{Addresses, Network};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use backlog::Backlog;
use bytes::{Bytes, BytesMut};
use core::net::IpAddr;
use core::time::Duration;
use crypto::{Scratch, SessionKeys};
use figures::Traffic;
use ids::Ids;
use lagging::Lag;
use pause::{Pause, Pings, Used};
use refusal::TurnedAway;
use retry::{Retries, Unacked};
use roster::Rosters;
use send::{Origins, SendBan, Waiting};
use strangers::Strangers;
use wire::{Dialect, Wire};
use wukong_proto::{ConnAck, Disconnect, Flags, ReasonCode, SendAck, Text};

/// Where a connection is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    AwaitConnect,
    Authenticating,
    /// The login was wrong, and the answer is due at the deadline. The user's authority knows nothing of the connection.
    Refused(ReasonCode),
    /// That was answered, and the connection ends at the deadline.
    TurnedAway,
    Active,
    /// Kicked: SENDs are still acknowledged, nothing new is pushed, and it closes at the deadline.
    Draining(CloseReason),
    /// Close was asked for; only `ConnClosed` is awaited.
    Closing,
}

/// A SEND that has no SENDACK yet (semantics 3.1.5).
#[derive(Clone, Debug)]
struct Owed {
    message_id: i64,
    client_seq: u32,
    /// Repeated in the answer: the client_msg_no at version 6, the id of a JSON-RPC request.
    echo: Text,
    flags: Flags,
    deadline: Instant,
    bytes: u32,
    answered: bool,
}

/// What only the login needs.
#[derive(Clone, Debug, Default)]
struct Handshake {
    /// Protocol version of the client as announced.
    announced: u8,
    client_key: Option<[u8; 32]>,
    client_timestamp: i64,
    /// Where it counts as one that has not logged in.
    network: Option<Network>,
}

/// Fields lie in memory as they stand here: what every frame touches first, so that it is few cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Conn {
    state: State,
    /// The protocol was recognised from the first byte.
    detected: bool,
    transport: Transport,
    /// Protocol version as negotiated.
    version: u8,
    /// A decoded SEND waits for a message id, in `pending`.
    starved: bool,
    /// It waited in vain: until there are ids, SENDs are refused at once.
    without_ids: bool,
    /// Of what arrived every whole frame was taken.
    decoded: bool,
    /// What is being decoded arrived before CONNACK was written.
    early: bool,
    /// A SEND waits for the credit of a near shard.
    waits_credit: bool,
    device_flag: u8,
    /// 0 slave, 1 master.
    level: u8,
    /// Too much waits to be written.
    lagging: bool,
    ban: SendBan,
    used: Used,
    owed_count: usize,
    /// Payload bytes of what is owed.
    owed_bytes: usize,
    /// With the id of its request.
    pending: Option<Box<(wukong_proto::Send, Text)>>,
    last_active: Instant,
    /// When `pending` is answered at the latest.
    pending_until: Instant,
    /// Of the state: first frame, authentication, draining.
    deadline: Instant,
    timer_at: Instant,
    /// Bytes handed over and not yet credited, and bytes in `frames`.
    unwritten: usize,
    wire: Wire,
    uid: Text,
    /// Frames to hand to the shell at the end of the turn.
    frames: Frames,
    owed: VecDeque<Owed>,
    unacked: Unacked,
    /// Of one that is read too slowly, until it has caught up.
    lag: Option<Box<Lag>>,
    keys: Option<SessionKeys>,
    /// Until it has logged in.
    handshake: Option<Box<Handshake>>,
    traffic: Traffic,
    opened: Instant,
    device_id: Text,
    /// Its user is beyond their limits.
    pause: Option<Box<Pause>>,
}

impl Conn {
    /// Nothing more may be decoded before something else has happened (back-pressure to the socket, semantics 3.1.5).
    fn blocked(&self) -> bool {
        matches!(self.state, State::Authenticating | State::Closing)
            || self.is_refused()
            || self.starved
            || self.waits_credit
            || self.owes_too_much()
            || self.pause.as_ref().is_some_and(|p| p.holds())
    }

    /// Nothing that it says is listened to.
    const fn is_refused(&self) -> bool {
        matches!(self.state, State::Refused(_) | State::TurnedAway)
    }

    const fn dialect(&self) -> Dialect {
        self.wire.dialect(self.version)
    }

    fn owes_too_much(&self) -> bool {
        self.owed_count >= limits::OWED_ACKS_MAX || self.owed_bytes >= limits::OWED_BYTES_MAX
    }
}

/// All connections of one shard.
#[derive(Clone, Debug)]
pub struct Conns {
    /// Boxed: a table of large entries has a third of them empty, and moves them all when it grows.
    map: Map<ConnId, Box<Conn>>,
    /// The keys of `map`, for what must be done in a fixed order.
    order: BTreeSet<ConnId>,
    pub ids: Ids,
    secrets: Stream,
    scratch: Scratch,
    encoded: BytesMut,
    strangers: Strangers,
    turned_away: TurnedAway,
    pings: Pings,
    lagging: usize,
    retries: Retries,
    rosters: Rosters,
    addresses: Addresses,
    backlog: Backlog,
    /// Connections whose next SEND waits for a message id.
    starved: Vec<ConnId>,
    waiting: Waiting,
    origins: Origins,
    pub stopping: bool,
}

impl Conns {
    pub fn boot(ctx: &mut Ctx, secrets: Stream, hash_seed: u64) -> Self {
        Self {
            map: Map::with_hasher(hasher(hash_seed)),
            order: BTreeSet::new(),
            ids: Ids::boot(ctx),
            secrets,
            scratch: Scratch::default(),
            encoded: BytesMut::new(),
            strangers: Strangers::default(),
            turned_away: TurnedAway::default(),
            pings: Pings::default(),
            lagging: 0,
            retries: Retries::new(),
            rosters: Rosters::new(ctx),
            addresses: Addresses::new(ctx.config.address_limits, ctx.config.shards, hash_seed),
            backlog: Backlog::new(ctx.config.backlog_max),
            starved: Vec::new(),
            waiting: Waiting::default(),
            origins: Origins::default(),
            stopping: false,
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
    pub const fn lagging(&self) -> usize {
        self.lagging
    }

    /// A socket was accepted.
    pub fn open(&mut self, ctx: &mut Ctx, id: ConnId, transport: Transport, peer: IpAddr) {
        ctx.counters.connections_opened += 1;
        let now = ctx.now.mono;
        let mut conn = Conn {
            state: State::AwaitConnect,
            wire: Wire::binary(),
            detected: false,
            transport,
            version: 0,
            uid: Text::default(),
            handshake: None,
            keys: None,
            owed: VecDeque::new(),
            ban: SendBan::default(),
            used: Used::default(),
            owed_count: 0,
            frames: Frames::new(),
            unwritten: 0,
            last_active: now,
            deadline: now + limits::FIRST_FRAME,
            timer_at: Instant::NEVER,
            starved: false,
            without_ids: false,
            pending: None,
            pending_until: Instant::NEVER,
            owed_bytes: 0,
            early: false,
            decoded: true,
            waits_credit: false,
            traffic: Traffic::default(),
            opened: now,
            device_flag: 0,
            level: 0,
            lagging: false,
            unacked: Unacked::default(),
            lag: None,
            device_id: Text::default(),
            pause: None,
        };
        let refused = match self.admit_stranger(ctx, id, peer) {
            Ok(network) => {
                conn.handshake = Some(Box::new(Handshake { network, ..Handshake::default() }));
                None
            }
            Err(reason) => Some(reason),
        };
        let deadline = conn.deadline;
        ctx.arm(Timer::Conn(id), &mut conn.timer_at, deadline);
        self.map.insert(id, Box::new(conn));
        self.order.insert(id);
        if let Some(reason) = refused {
            self.close(ctx, id, reason);
        }
    }

    /// Finds a place for a connection that has yet to log in: where there is none, the one that has waited longest for its login goes.
    fn admit_stranger(&mut self, ctx: &mut Ctx, id: ConnId, peer: IpAddr) -> Result<Option<Network>, CloseReason> {
        if self.stopping {
            return Err(CloseReason::Stopping);
        }
        let full = self.map.len() >= limits::CONNS_MAX;
        if full || self.strangers.len() >= limits::UNAUTHENTICATED_MAX {
            ctx.counters.connections_too_many += 1;
            let oldest = if full { self.oldest_stranger() } else { self.strangers.oldest() };
            let oldest = oldest.ok_or(CloseReason::TooMany)?;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let (now, network) = (ctx.now.mono, Network::of(peer));
        if self.addresses.is_full(network)
            && let Some(oldest) = self.strangers.oldest_of(network)
        {
            ctx.counters.connections_over_address_unauthenticated += 1;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
        let Ok(network) = self.addresses.connect(now, network) else {
            ctx.counters.connections_over_address_rate += 1;
            return Err(CloseReason::TooMany);
        };
        self.strangers.insert(now, id, network);
        Ok(network)
    }

    /// A connection has logged in, or will not.
    fn no_stranger(&mut self, id: ConnId) -> Option<Box<Handshake>> {
        let conn = self.map.get_mut(&id)?;
        let handshake = conn.handshake.take()?;
        self.strangers.remove(conn.opened, id, handshake.network);
        if let Some(network) = handshake.network {
            self.addresses.settled(network);
        }
        Some(handshake)
    }

    /// Whose place is needed least, of those that have not logged in: who was refused, else who has waited longest. The shell ends it
    /// when there is no place for new sockets.
    #[must_use]
    pub fn oldest_stranger(&self) -> Option<ConnId> {
        let refused = self.turned_away.first().map(|(_, conn)| *conn);
        refused.or_else(|| self.strangers.oldest())
    }

    /// The socket is gone.
    pub fn closed(&mut self, ctx: &mut Ctx, id: ConnId) {
        self.trail_end(ctx, id, None);
        self.leave(ctx, id);
        self.order.remove(&id);
        if let Some(mut conn) = self.map.remove(&id) {
            ctx.arm(Timer::Conn(id), &mut conn.timer_at, Instant::NEVER);
            ctx.counters.connections_closed += 1;
        }
    }

    /// The user authority forgets the connection, if it knows it.
    fn end_session(&mut self, ctx: &mut Ctx, id: ConnId) {
        if ctx.mutant(Mutant::LoginsCountedForEver)
            && let Some(conn) = self.map.get_mut(&id).filter(|c| c.state == State::Authenticating)
        {
            conn.handshake.iter_mut().for_each(|h| h.network = None);
        }
        self.no_stranger(id);
        let Some(conn) = self.map.get(&id) else { return };
        if matches!(conn.state, State::Authenticating | State::Active | State::Draining(_)) {
            self.sign_off(ctx, id);
        }
    }

    /// Ends the session, once.
    fn leave(&mut self, ctx: &mut Ctx, id: ConnId) {
        self.end_session(ctx, id);
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == State::TurnedAway {
            self.turned_away.remove(&(conn.deadline, id));
        }
        conn.state = State::Closing;
        self.retries.forget(&mut conn.unacked);
        conn.lag = None;
        self.lagging -= usize::from(core::mem::take(&mut conn.lagging));
        if conn.owed_count > 0 {
            ctx.orphan_forwards(id);
        }
        conn.owed.clear();
        (conn.owed_count, conn.owed_bytes) = (0, 0);
        // What waits is written within seconds, or never.
        let before = core::mem::take(&mut conn.unwritten);
        self.backlog.changed(id, before, 0);
    }

    /// Closes after what was written before (semantics 3.1).
    pub fn close(&mut self, ctx: &mut Ctx, id: ConnId, reason: CloseReason) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        if conn.state == State::Closing {
            return;
        }
        if ctx.mutant(Mutant::LastWordsLost) {
            self.map.get_mut(&id).into_iter().for_each(|conn| conn.frames.clear());
        }
        self.trail_end(ctx, id, Some(reason));
        self.flush_one(ctx, id);
        self.leave(ctx, id);
        if let Some(conn) = self.map.get_mut(&id) {
            // Nothing further is decoded or written.
            conn.wire = Wire::binary();
            ctx.arm(Timer::Conn(id), &mut conn.timer_at, Instant::NEVER);
        }
        ctx.note(Note::Closed { conn: id, reason });
        ctx.push(Output::Close { conn: id, reason });
    }

    /// Bytes left for the kernel.
    pub fn drained(&mut self, ctx: &mut Ctx, id: ConnId, bytes: u32) {
        if let Some(conn) = self.map.get_mut(&id) {
            let before = conn.unwritten;
            conn.unwritten = before.saturating_sub(bytes as usize);
            self.backlog.changed(id, before, conn.unwritten);
            if conn.lagging && conn.unwritten < ctx.config.outbound_lagging / 2 {
                self.lag(ctx, id, false);
            }
        }
    }

    /// Queues one encoded frame; closes the connection when too much waits.
    fn write(&mut self, ctx: &mut Ctx, id: ConnId, frame: Bytes) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == State::Closing {
            return;
        }
        // Frames of many connections share a chunk, which none that waits for long may keep.
        let waits = conn.unwritten >= limits::FRAME_CHUNK / 2 && frame.len() < limits::FRAME_CHUNK / 2;
        let frame = if waits { Bytes::copy_from_slice(&frame) } else { frame };
        self.backlog.changed(id, conn.unwritten, conn.unwritten + frame.len());
        conn.unwritten += frame.len();
        conn.traffic.out_packets += 1;
        conn.traffic.out_packet_bytes += frame.len() as u64;
        if conn.frames.is_empty() {
            ctx.dirty_conns.push(id);
        }
        conn.frames.push(frame);
        if conn.unwritten > ctx.config.outbound_max {
            // What waits is useless to a reader that does not read; the client syncs when it comes back.
            self.close(ctx, id, CloseReason::SlowReader);
        } else if conn.unwritten > ctx.config.outbound_lagging && !conn.lagging && conn.state == State::Active {
            self.lag(ctx, id, true);
        }
        self.relieve(ctx);
    }

    fn flush_one(&mut self, ctx: &mut Ctx, id: ConnId) {
        if let Some(conn) = self.map.get_mut(&id)
            && !conn.frames.is_empty()
        {
            let frames = core::mem::take(&mut conn.frames);
            ctx.push(Output::Write { conn: id, frames });
        }
    }

    /// Hands this turn's frames to the shell, one output per connection.
    pub fn flush(&mut self, ctx: &mut Ctx) {
        for id in core::mem::take(&mut ctx.dirty_conns) {
            self.flush_one(ctx, id);
        }
    }

    /// The user authority answered a CONNECT.
    pub fn on_connected(&mut self, ctx: &mut Ctx, conn_ref: ConnRef, verdict: ConnectVerdict) {
        let id = conn_ref.who;
        if !self.takes_verdict(ctx, id, verdict) {
            return;
        }
        match verdict {
            ConnectVerdict::Accepted { level, send_ban, .. } => self.accept(ctx, id, level, send_ban),
            ConnectVerdict::Refused(fault) => self.on_refused(ctx, id, fault),
            ConnectVerdict::Unavailable => self.close(ctx, id, CloseReason::ConnectUnavailable),
        }
    }

    fn accept(&mut self, ctx: &mut Ctx, id: ConnId, level: u8, send_ban: Option<bool>) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let Some(handshake) = conn.handshake.as_ref().filter(|_| conn.state == State::Authenticating) else {
            return;
        };
        // Without a key there is no encryption: JSON-RPC.
        let mut server_key = Text::EMPTY;
        if let Some(public) = handshake.client_key {
            let mut random = [0; 48];
            self.secrets.fill(&mut random);
            let secret: [u8; 32] = core::array::from_fn(|i| random[i]);
            let salt = crypto::salt(core::array::from_fn(|i| random[32 + i]));
            match crypto::exchange(public, secret, salt) {
                Ok((keys, public)) => (conn.keys, server_key) = (Some(keys), public),
                Err(_) => return self.refuse(ctx, id, LoginFault::ClientKey),
            }
        }
        let ack = ConnAck {
            server_version: (handshake.announced > 3 || conn.wire.is_json()).then_some(conn.version),
            time_diff: (ctx.now.wall.0 as i64).wrapping_sub(handshake.client_timestamp),
            reason: ReasonCode::SUCCESS,
            server_key,
            salt: conn.keys.as_ref().map_or(Text::EMPTY, SessionKeys::salt),
            node_id: u64::from(ctx.config.node.0),
        };
        conn.state = State::Active;
        conn.level = level;
        conn.ban.banned = send_ban;
        conn.early = conn.wire.buffered() > 0;
        conn.deadline = Instant::NEVER;
        self.no_stranger(id);
        let Some(conn) = self.map.get_mut(&id) else { return };
        ctx.counters.connects_accepted += 1;
        ctx.trail_step(|| conn.step(id, What::Connected { level }));
        ctx.note(Note::Connected { conn: id, uid: conn.uid.clone() });
        let version = conn.version;
        conn.wire.set_version(version);
        self.rearm(ctx, id);
        self.put_conn_ack(ctx, id, &ack);
        self.run(ctx, id);
    }

    /// Encodes one frame into the shared buffer and queues it. Returns its length.
    fn encode<E>(&mut self, ctx: &mut Ctx, id: ConnId, write: impl FnOnce(&mut BytesMut) -> Result<(), E>) -> u64 {
        debug_assert!(self.encoded.is_empty());
        // Frames are cut from chunks, so that most cost no allocation of their own.
        if self.encoded.capacity() < limits::FRAME_CHUNK / 8 {
            self.encoded.reserve(limits::FRAME_CHUNK);
        }
        if write(&mut self.encoded).is_ok() {
            let frame = self.encoded.split().freeze();
            let length = frame.len() as u64;
            self.write(ctx, id, frame);
            length
        } else {
            // A frame that cannot be encoded for this version (seq beyond u32) is not delivered (wire-protocol 4.5).
            self.encoded.clear();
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
        after: Duration,
        reason: CloseReason,
    ) {
        let id = conn_ref.who;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state != State::Active {
            return;
        }
        conn.state = State::Draining(reason);
        if ctx.mutant(Mutant::UnackedOfTheKicked) {
            conn.unacked = Unacked::default();
        }
        self.retries.forget(&mut conn.unacked);
        conn.lag = None;
        let dialect = conn.dialect();
        conn.deadline = ctx.now.mono + after;
        if ctx.mutant(Mutant::KickedAtOnce) {
            conn.deadline = ctx.now.mono;
        }
        if let Some(text) = disconnect {
            let frame = Disconnect { flags: Flags::default(), reason: ReasonCode::CONNECT_KICK, text };
            self.put_disconnect(ctx, id, &frame, dialect);
        }
        if !ctx.config.alone() {
            self.sign_off(ctx, id);
        }
        self.rearm(ctx, id);
    }

    /// Writes the one SENDACK that a SEND is owed; later ones are discarded.
    pub fn on_send_ack(
        &mut self,
        ctx: &mut Ctx,
        conn: ConnId,
        owed_id: i64,
        message_id: i64,
        seq: u64,
        reason: ReasonCode,
    ) {
        let Some(c) = self.map.get_mut(&conn) else {
            return;
        };
        let Ok(at) = c.owed.binary_search_by_key(&owed_id, |o| o.message_id) else {
            return;
        };
        let (version, dialect) = (c.version, c.dialect());
        let owed = &mut c.owed[at];
        if core::mem::replace(&mut owed.answered, true) {
            return;
        }
        let owed_bytes = owed.bytes as usize;
        // A seq that the client's version cannot carry (semantics 4.9.4).
        let too_long = version < 6 && seq > u64::from(u32::MAX) && matches!(dialect, Dialect::Binary(_));
        let (seq, reason) = if too_long { (0, ReasonCode::MESSAGE_SEQ_EXHAUSTED) } else { (seq, reason) };
        let ack = SendAck {
            flags: owed.flags,
            message_id,
            client_seq: owed.client_seq,
            message_seq: seq,
            reason: reason.for_version(version),
            client_msg_no: owed.echo.clone(),
        };
        let latency_us = since_send(ctx.now.mono, owed.deadline, ctx.config.timeouts.send);
        ctx.answered(owed_id, (message_id, seq), reason, Some(latency_us));
        let was_full = c.owes_too_much();
        c.owed_count -= 1;
        c.owed_bytes -= owed_bytes;
        if ctx.mutant(Mutant::RefusedBytesOwed) && reason != ReasonCode::SUCCESS {
            c.owed_bytes += owed_bytes;
        }
        while c.owed.front().is_some_and(|o| o.answered) {
            c.owed.pop_front();
        }
        if reason == ReasonCode::SUCCESS {
            ctx.counters.sendacks_success += 1;
        } else {
            ctx.counters.sendacks_refused += 1;
        }
        self.put_send_ack(ctx, conn, &ack, dialect);
        if ctx.mutant(Mutant::FullConnectionSleeps) && was_full {
            return;
        }
        if was_full {
            ctx.run.push_back(crate::ctx::RunKey::Conn(conn));
        }
        if self.stopping && self.map.get(&conn).is_some_and(|c| c.owed_count == 0) {
            self.close(ctx, conn, CloseReason::Stopping);
        }
    }

    /// Graceful stop: closes every connection that owes nothing (all of them once `force`).
    pub fn stop(&mut self, ctx: &mut Ctx, force: bool) {
        self.stopping = true;
        let idle = |id: &ConnId| force || self.map.get(id).is_some_and(|c| c.owed_count == 0);
        let ids: Vec<ConnId> = self.order.iter().copied().filter(idle).collect();
        for id in ids {
            self.close(ctx, id, CloseReason::Stopping);
        }
    }
}
