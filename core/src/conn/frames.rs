//! Inbound bytes: frames, CONNECT, SEND (decrypted at the owner), RECVACK, PING (wire-protocol 8).

use super::send::SendBan;
use super::wire::{Next, Wire};
use super::{Conns, Owed, State, crypto};
use crate::api::hooks::SendingDevice;
use crate::ctx::{Ctx, RunKey};
use crate::error::{CloseReason, LoginFault};
use crate::ids::ConnId;
use crate::ids::channel::check_uid;
use crate::limits;
use crate::mail::{ConnectEvent, SendEvent};
use crate::mutants::Mutant;
use crate::note::Note;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::string::ToString;
use bytes::Bytes;
use wukong_proto::{Connect, Detection, Frame, Protocol, ReasonCode, Send, Spoken, Text, detect};

/// Whether the next frame may be handled now.
enum Step {
    Again,
    /// Something must happen first: the connection is run again when it has.
    Wait,
}

impl Conns {
    /// Bytes arrived.
    pub fn received(&mut self, ctx: &mut Ctx, id: ConnId, bytes: Bytes) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == State::Closing || conn.is_refused() {
            return;
        }
        // Nothing arrived for the protocol, but something did for what carries it (a WebSocket ping, a part of a message):
        // the client is there (semantics 3.1.1).
        conn.last_active = ctx.now.mono;
        if bytes.is_empty() {
            return;
        }
        conn.traffic.in_packet_bytes += bytes.len() as u64;
        if !conn.detected {
            match detect(&bytes) {
                // TLS begins like a CONNECT that is too short.
                Detection::Is(Protocol::Binary, _) if Spoken::of(&bytes) != Spoken::Tls => conn.detected = true,
                Detection::Is(Protocol::JsonRpc, _) => {
                    conn.detected = true;
                    conn.wire = Wire::json(conn.transport);
                }
                // White space only: what comes next tells.
                Detection::NeedMore => return,
                Detection::Is(Protocol::Binary, _) | Detection::Violation => {
                    ctx.note(Note::NoLogin { conn: id, what: Spoken::of(&bytes).says() });
                    ctx.counters.violations += 1;
                    return self.close(ctx, id, CloseReason::Violation);
                }
            }
        }
        conn.wire.feed(bytes);
        conn.decoded = false;
        let max = match conn.state {
            State::Authenticating => limits::HELD_BYTES_MAX,
            _ => limits::INBOUND_BYTES_MAX,
        };
        self.run(ctx, id);
        if self.map.get(&id).is_some_and(|c| c.wire.buffered() > max) {
            self.close(ctx, id, CloseReason::Violation);
        }
    }

    /// Bytes that the connection takes at once. 0: it must wait for something else first, so its socket should not be read.
    #[must_use]
    pub fn room(&self, id: ConnId) -> usize {
        match self.map.get(&id) {
            // What a refused one sends is thrown away, so that its end is noticed.
            Some(conn) if conn.state == State::AwaitConnect || conn.is_refused() => limits::STRANGER_BYTES_MAX,
            // Nor should it while frames wait here: who sends faster than they are decoded waits, and is not cut off.
            Some(conn) if conn.blocked() || !conn.decoded => 0,
            _ => usize::MAX,
        }
    }

    /// Handles buffered frames until none is whole, or the connection must wait.
    pub fn run(&mut self, ctx: &mut Ctx, id: ConnId) {
        for turn in 0.. {
            if ctx.mutant(Mutant::FramesLeftBehind) && turn == ctx.config.pages.drain {
                return;
            }
            if turn == ctx.config.pages.drain {
                return ctx.run.push_back(RunKey::Conn(id));
            }
            let Some(conn) = self.map.get_mut(&id) else {
                return;
            };
            if self.stopping || conn.blocked() {
                return;
            }
            if let Some((send, request)) = conn.pending.take().map(|p| *p) {
                if matches!(self.on_send(ctx, id, send, request), Step::Wait) {
                    return;
                }
                continue;
            }
            let buffered = conn.wire.buffered();
            let next = if conn.state == State::AwaitConnect { conn.wire.first() } else { conn.wire.next() };
            match next {
                Next::Nothing => {
                    (conn.early, conn.decoded) = (false, true);
                    return;
                }
                Next::Frame(frame, request) => {
                    ctx.frame_bytes.received(&frame, buffered.saturating_sub(conn.wire.buffered()) as u64);
                    if matches!(self.on_frame(ctx, id, frame, request), Step::Wait) {
                        return;
                    }
                }
                Next::TooLong => {
                    ctx.note(Note::NoLogin { conn: id, what: "a connect longer than a login may be" });
                    ctx.counters.logins_too_long += 1;
                    return self.close(ctx, id, CloseReason::Violation);
                }
                Next::Ignored => self.on_ignored(ctx, id),
                Next::Refused(refusal) => self.on_refusal(ctx, id, &refusal),
                Next::Broken(violation) => {
                    if conn.state == State::AwaitConnect {
                        ctx.note(Note::NoLogin { conn: id, what: "a CONNECT that cannot be read" });
                    }
                    ctx.counters.violations += 1;
                    ctx.note(Note::Broken { conn: id, violation });
                    return self.close(ctx, id, CloseReason::Violation);
                }
            }
        }
    }

    fn on_frame(&mut self, ctx: &mut Ctx, id: ConnId, frame: Frame, request: Text) -> Step {
        let Some(conn) = self.map.get_mut(&id) else {
            return Step::Wait;
        };
        conn.traffic.in_packets += 1;
        match (conn.state, frame) {
            (State::AwaitConnect, Frame::Connect(connect)) => self.on_connect(ctx, id, connect, request),
            (State::AwaitConnect, _) => self.on_misplaced(ctx, id, &request),
            (_, Frame::Send(send)) if !send.early => return self.on_send(ctx, id, send, request),
            (_, Frame::RecvAck(ack)) => {
                ctx.counters.recvacks += 1;
                // NoPersist messages are not tracked (wire-protocol 8.5).
                if !ack.flags.no_persist() {
                    self.on_recv_ack(ctx, id, ack.message_id);
                }
            }
            (_, Frame::Ping) => {
                ctx.counters.pings += 1;
                self.put_pong(ctx, id, &request);
                self.on_ping(ctx, id);
            }
            (_, Frame::Disconnect(_)) => self.close(ctx, id, CloseReason::PeerDisconnect),
            // Some clients send an EVENT after each CONNACK, and a SEND before they have read it.
            (_, Frame::Pong | Frame::Sub(_) | Frame::Event(_) | Frame::Send(_)) => ctx.counters.frames_ignored += 1,
            (_, _) => self.on_misplaced(ctx, id, &request),
        }
        Step::Again
    }

    fn on_connect(&mut self, ctx: &mut Ctx, id: ConnId, connect: Connect, request: Text) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        // It is there as long as a CONNECT is awaited.
        let Some(handshake) = conn.handshake.as_mut() else { return };
        handshake.announced = conn.wire.connecting(connect.version, request);
        conn.version = handshake.announced.min(wukong_proto::MAX_VERSION);
        // Kept for the life of the connection: own memory, so that the receive buffer can go.
        let uid = connect.uid.detached();
        let bad_uid = check_uid(&uid).is_err();
        conn.uid = uid.clone();
        if bad_uid || connect.token.len() > limits::TOKEN_MAX || connect.device_id.len() > limits::DEVICE_ID_MAX {
            return self.refuse(ctx, id, LoginFault::Names);
        }
        let key = match crypto::check_client_key(&connect.client_key) {
            _ if conn.wire.is_json() => None,
            Ok(key) => Some(key),
            Err(crypto::KeyError::Empty) => return self.refuse(ctx, id, LoginFault::NoClientKey),
            Err(crypto::KeyError::NotUsable) => return self.refuse(ctx, id, LoginFault::ClientKey),
        };
        handshake.client_key = key;
        handshake.client_timestamp = connect.client_timestamp;
        conn.state = State::Authenticating;
        conn.deadline = ctx.now.mono + limits::AUTH;
        conn.device_flag = connect.device_flag;
        conn.ban = SendBan::asked(ctx, &uid);
        conn.device_id = connect.device_id.detached();
        let event = ConnectEvent {
            conn: ctx.here(id),
            uid,
            token: connect.token,
            device_id: conn.device_id.clone(),
            device_flag: connect.device_flag,
        };
        self.rearm(ctx, id);
        self.log_in(ctx, Box::new(event));
    }

    fn on_send(&mut self, ctx: &mut Ctx, id: ConnId, send: Send, request: Text) -> Step {
        let Some(message_id) = self.ids.next(ctx) else {
            // Nothing else of this connection is decoded meanwhile.
            if let Some(conn) = self.map.get_mut(&id) {
                if conn.without_ids {
                    conn.used.add(ctx, id, &conn.uid, send.payload.len());
                    self.renew_pause(ctx, id);
                    self.refuse_without_id(ctx, id, send, request);
                    return Step::Again;
                }
                conn.starved = true;
                conn.pending = Some(Box::new((send, request)));
                // The timeout began when the SEND was decoded, which may be before an earlier wait.
                conn.pending_until = conn.pending_until.min(ctx.now.mono + ctx.config.timeouts.send);
                let until = conn.pending_until;
                self.arm_by(ctx, id, until);
            }
            self.starved.push(id);
            return Step::Wait;
        };
        self.admit(ctx, id, message_id, send, request);
        Step::Again
    }

    /// A block of ids is durable: SENDs that waited for one go first.
    pub fn on_ids(&mut self, ctx: &mut Ctx) {
        self.ids.on_reserved();
        if ctx.mutant(Mutant::OnlyOneGetsAnId) {
            self.starved.truncate(1);
        }
        for id in core::mem::take(&mut self.starved) {
            if let Some(conn) = self.map.get_mut(&id) {
                (conn.starved, conn.without_ids) = (false, false);
                ctx.run.push_back(RunKey::Conn(id));
            }
        }
    }

    fn admit(&mut self, ctx: &mut Ctx, id: ConnId, message_id: i64, mut send: Send, request: Text) {
        ctx.counters.sends += 1;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == State::Closing {
            return;
        }
        let until = core::mem::replace(&mut conn.pending_until, Instant::NEVER);
        let deadline = until.min(ctx.now.mono + ctx.config.timeouts.send);
        let echo = match conn.version {
            _ if conn.wire.is_json() => request,
            6.. => send.client_msg_no.clone(),
            _ => Text::default(),
        };
        if conn.wire.is_json() && send.client_msg_no.is_empty() {
            // A JSON-RPC message always has a number, if need be one of the server's (wire-protocol 9.2).
            send.client_msg_no = Text::from(message_id.to_string());
        }
        ctx.trail_step(|| conn.sent(id, message_id, &send));
        conn.owed.push_back(Owed {
            message_id,
            client_seq: send.client_seq,
            echo,
            flags: send.flags,
            deadline,
            bytes: send.payload.len() as u32,
            answered: false,
        });
        conn.owed_count += 1;
        conn.owed_bytes += send.payload.len();
        conn.traffic.in_msgs += 1;
        conn.traffic.in_msg_bytes += send.payload.len() as u64;
        let opened = match &conn.keys {
            Some(keys) => crypto::open_send(keys, &send, &mut self.scratch),
            // JSON-RPC is never encrypted.
            None => Ok(send.payload.clone()),
        };
        let payload = match opened {
            Ok(payload) => payload,
            Err(_) if conn.early => {
                // Sent before this session's keys existed: clients repeat it once they have them (wire-protocol 15.4),
                // and a refusal now would be taken for the answer to the repetition.
                conn.owed_bytes -= send.payload.len();
                conn.owed_count -= 1;
                conn.owed.pop_back();
                ctx.counters.frames_ignored += 1;
                return;
            }
            Err(_) => {
                // It was work, although nothing came of it.
                conn.used.add(ctx, id, &conn.uid, send.payload.len());
                self.renew_pause(ctx, id);
                return self.on_send_ack(ctx, id, message_id, message_id, 0, ReasonCode::PAYLOAD_DECODE_ERROR);
            }
        };
        conn.used.add(ctx, id, &conn.uid, payload.len());
        let (ban, paced) = (conn.ban, conn.pause.is_some());
        let device = || SendingDevice {
            conn: ctx.here(id),
            id: conn.device_id.clone(),
            flag: conn.device_flag,
            level: conn.level,
        };
        let event = SendEvent {
            system: false,
            extras: None,
            forward: None,
            device: (!ctx.config.hooks.checkers.is_empty()).then(|| Box::new(device())),
            conn: ctx.here(id),
            message_id,
            deadline,
            from_uid: conn.uid.clone(),
            channel_id: send.channel_id,
            channel_type: send.channel_type,
            channel: None,
            flags: send.flags,
            setting: send.setting,
            client_seq: send.client_seq,
            client_msg_no: send.client_msg_no,
            stream_no: send.stream_no,
            expire: send.expire,
            topic: send.topic,
            payload,
        };
        self.send(ctx, ban, Box::new(event));
        self.arm_by(ctx, id, deadline);
        if paced {
            self.renew_pause(ctx, id);
        }
    }
}
