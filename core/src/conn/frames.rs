//! Inbound data of a client connection: detects the protocol, decodes frames, and handles CONNECT, SEND, RECVACK and
//! PING (wire-protocol 8). SEND payloads are decrypted here, on the shard that owns the connection.
//!
//! A connection is *blocked* while none of its frames may be handled, for example during the login or while it has too
//! many SENDs without a SENDACK (see `Conn::is_blocked`).

use super::connect_chain::{self, ConnectContext, Rejection};
use super::limits;
use super::rate_limit::is_oversized;
use super::send::CachedSendBan;
use super::undecided::is_flutter;
use super::wire::{ConnDecoder, DecodeResult};
use super::{ConnRun, ConnState, Conns, PendingAck, crypto};
use crate::api::hooks::SendingDevice;
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::{ConnectEvent, SendEvent};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::string::ToString;
use bytes::Bytes;
use wukong_proto::{Connect, Detection, ForeignProtocol, Frame, Protocol, ReasonCode, Send, Text, detect, mark_read};

/// Whether the next frame may be handled now.
enum FrameFlow {
    Continue,
    /// Stop decoding. The connection is scheduled again when it is unblocked.
    Wait,
}

impl Conns {
    /// Handles bytes read from a connection's socket. If `bytes` is empty, only the idle timeout is reset.
    pub fn on_received(&mut self, ctx: &mut Router, id: ConnId, bytes: Bytes) {
        self.decode_received(ctx, id, bytes);
        if self.unauthenticated.len() > 0 {
            self.limit_fragmented_connects(ctx, id);
        }
    }

    /// Tracks the connection if its CONNECT is still incomplete. At the limit, another connection of the same address
    /// is closed first, so that one address cannot evict the connections of others.
    fn limit_fragmented_connects(&mut self, ctx: &mut Router, id: ConnId) {
        let Some(conn) = self.map.get(&id).filter(|conn| conn.state == ConnState::AwaitConnect) else { return };
        let network = conn.handshake.as_ref().and_then(|handshake| handshake.network);
        let oldest =
            network.and_then(|network| self.fragmented.oldest_in_network(network)).or(self.fragmented.oldest());
        self.fragmented.insert(conn.opened_at, id, network);
        if let Some(oldest) = oldest.filter(|_| self.fragmented.len() > limits::FRAGMENTED_CONNECTS_MAX) {
            ctx.counters.conn.connections_too_many += 1;
            self.close(ctx, oldest, CloseReason::TooMany);
        }
    }

    fn decode_received(&mut self, ctx: &mut Router, id: ConnId, bytes: Bytes) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Closing || conn.is_refused() {
            return;
        }
        // Empty input means that only the transport received data, such as a WebSocket ping or a partial message. That
        // still shows that the client is alive (semantics 3.1.1).
        conn.last_active = ctx.now.mono;
        if bytes.is_empty() {
            return;
        }
        conn.traffic.in_packet_bytes += bytes.len() as u64;
        if !conn.protocol_detected {
            match detect(&bytes) {
                // `detect` mistakes the start of a TLS handshake for a binary CONNECT. Exclude TLS here, so that the
                // last arm reports it as the wrong protocol.
                Detection::Detected(Protocol::Binary, _) if ForeignProtocol::guess(&bytes) != ForeignProtocol::Tls => {
                    conn.protocol_detected = true
                }
                Detection::Detected(Protocol::JsonRpc, _) => {
                    conn.protocol_detected = true;
                    conn.decoder = ConnDecoder::json(conn.transport);
                }
                // Only whitespace so far. The next bytes determine the protocol.
                Detection::NeedMore => return,
                Detection::Detected(Protocol::Binary, _) | Detection::Violation => {
                    ctx.observe(Observation::InvalidHandshake {
                        conn: id,
                        description: ForeignProtocol::guess(&bytes).description(),
                    });
                    ctx.counters.conn.violations += 1;
                    return self.close(ctx, id, CloseReason::Violation);
                }
            }
        }
        conn.decoder.feed(bytes);
        // One WebSocket read can be many inputs. They must not resume a connection that has yielded for a throttle.
        let must_wait = !core::mem::take(&mut conn.fully_decoded) && ctx.config.user_limits.strict;
        let buffered_max = match conn.state {
            ConnState::Authenticating => limits::AUTH_BUFFER_BYTES_MAX,
            _ => limits::INBOUND_BYTES_MAX,
        };
        if !must_wait {
            self.run(ctx, id);
        }
        if self.map.get(&id).is_some_and(|c| c.decoder.buffered() > buffered_max) {
            self.close(ctx, id, CloseReason::Violation);
        }
    }

    /// Returns the maximum number of bytes that the runtime should read from the connection's socket at once. 0 means
    /// that the socket should not be read now.
    #[must_use]
    pub fn read_capacity(&self, id: ConnId) -> usize {
        match self.map.get(&id) {
            // After a login was refused, input is read and discarded, so that the runtime notices when the client
            // closes the connection.
            Some(conn) if conn.state == ConnState::AwaitConnect || conn.is_refused() => {
                limits::UNAUTHENTICATED_READ_BYTES
            }
            // Do not read while the connection is blocked or complete frames are still buffered. A client that sends
            // faster than the server decodes then gets backpressure and is not disconnected.
            Some(conn) if conn.is_blocked() || !conn.fully_decoded => 0,
            _ => usize::MAX,
        }
    }

    /// Handles buffered frames until no complete frame is left or the connection is blocked. After `page_sizes.drain`
    /// frames, reschedules the connection so that other work can run.
    pub fn run(&mut self, ctx: &mut Router, id: ConnId) {
        for frames_handled in 0.. {
            if frames_handled == ctx.config.page_sizes.drain {
                return ctx.run_queue.push_back(ConnRun::Input(id));
            }
            let Some(conn) = self.map.get_mut(&id) else {
                return;
            };
            if self.shutting_down || conn.is_blocked() {
                return;
            }
            if let Some((send, request_id)) = conn.blocked_send.take().map(|p| *p) {
                if matches!(self.on_send(ctx, id, send, request_id), FrameFlow::Wait) {
                    return;
                }
                continue;
            }
            let buffered = conn.decoder.buffered();
            let next = if conn.state == ConnState::AwaitConnect {
                conn.decoder.next_unauthenticated()
            } else {
                conn.decoder.next()
            };
            let bytes = buffered.saturating_sub(conn.decoder.buffered());
            match next {
                DecodeResult::Incomplete => {
                    conn.before_connack = false;
                    conn.fully_decoded = true;
                    return;
                }
                DecodeResult::Frame(frame, request_id) => {
                    ctx.counters.conn.record_received(&frame, bytes as u64);
                    let is_untrusted_send = ctx.config.user_limits.strict && matches!(frame, Frame::Send(_));
                    if matches!(self.on_frame(ctx, id, frame, request_id, bytes), FrameFlow::Wait) {
                        return;
                    }
                    // Yield after a usage report, so that the resulting throttle can stop the rest of the batch.
                    if is_untrusted_send && self.map.get(&id).is_some_and(|conn| conn.usage.is_empty()) {
                        return ctx.run_queue.push_back(ConnRun::Input(id));
                    }
                }
                DecodeResult::TooLong => {
                    ctx.observe(Observation::InvalidHandshake {
                        conn: id,
                        description: "CONNECT exceeds the size limit for unauthenticated connections",
                    });
                    ctx.counters.conn.logins_too_large += 1;
                    return self.close(ctx, id, CloseReason::Violation);
                }
                DecodeResult::Ignored => {
                    self.on_ignored(ctx, id);
                    self.charge_frame(ctx, id, bytes);
                }
                DecodeResult::InvalidRequest(error) => {
                    self.on_request_error(ctx, id, &error);
                    self.charge_frame(ctx, id, bytes);
                }
                DecodeResult::Violation(violation) => {
                    if conn.state == ConnState::AwaitConnect {
                        ctx.observe(Observation::InvalidHandshake { conn: id, description: "malformed CONNECT" });
                    }
                    ctx.counters.conn.violations += 1;
                    ctx.observe(Observation::ProtocolViolation { conn: id, violation });
                    return self.close(ctx, id, CloseReason::Violation);
                }
            }
        }
    }

    fn on_frame(&mut self, ctx: &mut Router, id: ConnId, frame: Frame, request_id: Text, bytes: usize) -> FrameFlow {
        if bytes > limits::FRAME_OVERHEAD_FREE {
            self.charge_padding(ctx, id, &frame, bytes);
        }
        let Some(conn) = self.map.get_mut(&id) else {
            return FrameFlow::Wait;
        };
        conn.traffic.in_packets += 1;
        match (conn.state, frame) {
            (ConnState::AwaitConnect, Frame::Connect(connect)) => self.on_connect(ctx, id, connect, request_id),
            (ConnState::AwaitConnect, _) => self.on_unexpected_frame(ctx, id, &request_id),
            (_, Frame::Send(send)) if !send.before_connack => return self.on_send(ctx, id, send, request_id),
            (_, Frame::RecvAck(ack)) => {
                ctx.counters.conn.recvacks += 1;
                // The server does not track RECVs with the `no_persist` flag for retry, so their RECVACKs match
                // nothing (wire-protocol 8.5).
                if ack.flags.no_persist() {
                    self.on_unmatched_ack(ctx, id);
                } else {
                    self.on_recv_ack(ctx, id, ack.message_id);
                }
            }
            (_, Frame::Ping) => {
                ctx.counters.conn.pings += 1;
                self.put_pong(ctx, id, &request_id);
                self.charge_frame(ctx, id, bytes);
                self.on_ping(ctx, id);
            }
            (_, Frame::Disconnect(_)) => self.close(ctx, id, CloseReason::PeerDisconnect),
            (_, Frame::Sub(sub)) => self.on_sub(ctx, id, &sub, &request_id),
            (_, Frame::Event(event)) if event.kind == *mark_read::REQUEST_TYPE => {
                self.on_mark_read(ctx, id, &event, &request_id);
            }
            (_, Frame::Event(event)) => {
                self.charge_frame(ctx, id, bytes);
                self.on_client_event(ctx, id, &event, &request_id);
            }
            // These frames are ignored and do not close the connection.
            // A SEND gets here only if the client wrote it before reading the CONNACK (`Send::before_connack`). The
            // client resends such a SEND afterward.
            (_, Frame::Pong | Frame::Send(_)) => {
                ctx.counters.conn.frames_ignored += 1;
                self.charge_frame(ctx, id, bytes);
            }
            (_, _) => self.on_unexpected_frame(ctx, id, &request_id),
        }
        FrameFlow::Continue
    }

    /// Validates a CONNECT and forwards it to the user authority, which is the shard that leads the user's slot.
    fn on_connect(&mut self, ctx: &mut Router, id: ConnId, connect: Connect, request_id: Text) {
        let rejection = self.login_rejection(ctx);
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        // The handshake is always present in the `AwaitConnect` state.
        let Some(handshake) = conn.handshake.as_mut() else { return };
        handshake.client_version = conn.decoder.on_connect(connect.version, request_id);
        conn.version = handshake.client_version.min(wukong_proto::MAX_VERSION);
        handshake.needs_conn_ack = !conn.decoder.is_json() && is_flutter(&connect);
        // Only the CONNECT shows whether the client would notice a close without a CONNACK.
        if let Some(reason) = rejection {
            return self.close(ctx, id, reason);
        }
        // The uid lives as long as the connection. Copy it so that it does not keep the receive buffer alive.
        let uid = connect.uid.detached();
        conn.uid = uid.clone();
        let input = ConnectContext {
            connect: &connect,
            is_json: conn.decoder.is_json(),
            network: handshake.network,
            address_limiter: &mut self.address_limiter,
            anonymous: &self.anonymous,
            client_key: None,
        };
        handshake.client_key = match connect_chain::run_chain(ctx, input) {
            Ok(key) => key,
            Err(Rejection::Refused(error)) => return self.refuse(ctx, id, error),
            Err(Rejection::VisitorRate) => return self.refuse_visitor(ctx, id),
            Err(Rejection::TokenCheckRate) => {
                ctx.counters.conn.logins_over_token_check_rate += 1;
                return self.close(ctx, id, CloseReason::ConnectUnavailable);
            }
        };
        handshake.client_timestamp = connect.client_timestamp;
        conn.state = ConnState::Authenticating;
        let timeout = if handshake.needs_conn_ack { limits::FLUTTER_AUTH_TIMEOUT } else { limits::AUTH_TIMEOUT };
        conn.deadline = ctx.now.mono + timeout;
        conn.device_flag = connect.device_flag;
        conn.send_ban = CachedSendBan::pending(ctx, &uid);
        conn.device_id = connect.device_id.detached();
        let event = ConnectEvent {
            conn: ctx.local_address(id),
            uid,
            token: connect.token,
            device_id: conn.device_id.clone(),
            device_flag: connect.device_flag,
            token_source: ctx.config.token_source(),
        };
        self.rearm(ctx, id);
        self.start_login(ctx, Box::new(event));
    }

    /// Assigns a message ID to a SEND and processes the SEND. If no ID is available, blocks the connection until one
    /// is. However, if an earlier SEND has timed out during the current shortage of IDs, rejects this SEND immediately.
    fn on_send(&mut self, ctx: &mut Router, id: ConnId, send: Send, request_id: Text) -> FrameFlow {
        let Some(message_id) = self.ids.next_id(ctx) else {
            // No further frames of this connection are decoded while the SEND waits for an ID.
            if let Some(conn) = self.map.get_mut(&id) {
                if conn.id_wait_timed_out {
                    cover!(ctx, "SEND failed behind a SEND without a message ID");
                    conn.usage.add(ctx, id, &conn.uid, send.payload.len());
                    self.renew_pause(ctx, id);
                    self.reject_send_without_message_id(ctx, id, send, request_id);
                    return FrameFlow::Continue;
                }
                conn.waits_for_id = true;
                conn.blocked_send = Some(Box::new((send, request_id)));
                // The timeout starts when the SEND is decoded. If this SEND has waited before, keep its earlier
                // deadline.
                conn.blocked_send_deadline = conn.blocked_send_deadline.min(ctx.now.mono + ctx.config.timeouts.send);
                let deadline = conn.blocked_send_deadline;
                self.arm_if_earlier(ctx, id, deadline);
            }
            self.id_waiters.push(id);
            return FrameFlow::Wait;
        };
        self.process_send(ctx, id, message_id, send, request_id);
        FrameFlow::Continue
    }

    /// Resumes the connections that were waiting for a message ID. Called when a newly reserved block (range) of IDs
    /// has become durable.
    pub fn on_id_block_reserved(&mut self, ctx: &mut Ctx) {
        self.ids.on_reserved();
        for id in core::mem::take(&mut self.id_waiters) {
            if let Some(conn) = self.map.get_mut(&id) {
                conn.waits_for_id = false;
                conn.id_wait_timed_out = false;
                ctx.run_queue.push_back(ConnRun::Input(id));
            }
        }
    }

    /// Records that the SEND awaits a SENDACK, decrypts the payload, and passes the SEND on to the checks in
    /// `chain.rs`.
    fn process_send(&mut self, ctx: &mut Router, id: ConnId, message_id: i64, mut send: Send, request_id: Text) {
        ctx.counters.conn.sends += 1;
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        if conn.state == ConnState::Closing {
            return;
        }
        let blocked_deadline = core::mem::replace(&mut conn.blocked_send_deadline, Instant::NEVER);
        let deadline = blocked_deadline.min(ctx.now.mono + ctx.config.timeouts.send);
        // The value that the SENDACK repeats, so that the client can match it to this SEND.
        let echo = match conn.version {
            _ if conn.decoder.is_json() => request_id,
            6.. => send.client_msg_no.clone(),
            _ => Text::default(),
        };
        if conn.decoder.is_json() && send.client_msg_no.is_empty() {
            // A JSON-RPC message always has a `client_msg_no`. It defaults to the message ID (wire-protocol 9.2).
            send.client_msg_no = Text::from(message_id.to_string());
        }
        ctx.record_step(|| conn.timeline_step_for_send(id, message_id, &send));
        conn.pending_acks.push_back(PendingAck {
            message_id,
            client_seq: send.client_seq,
            echo,
            flags: send.flags,
            deadline,
            bytes: send.payload.len() as u32,
            acked: false,
        });
        conn.pending_ack_count += 1;
        conn.pending_ack_bytes += send.payload.len();
        conn.traffic.in_msgs += 1;
        conn.traffic.in_msg_bytes += send.payload.len() as u64;
        if is_oversized(ctx, &conn.uid, &send, conn.keys.is_some()) {
            // The payload was only copied, which costs much less than its size suggests.
            conn.usage.add(ctx, id, &conn.uid, ctx.config.user_limits.bytes as usize);
            self.renew_pause(ctx, id);
            return self.on_send_ack(ctx, id, message_id, message_id, 0, ReasonCode::NOT_ALLOW_SEND);
        }
        ctx.run_queue.add_push_budget(crate::pusher::payload_events(send.payload.len()));
        let decrypted = match &conn.keys {
            Some(keys) => crypto::decrypt_send(keys, &send, &mut self.crypto_buffers),
            // JSON-RPC is never encrypted.
            None => Ok(send.payload.clone()),
        };
        let payload = match decrypted {
            Ok(payload) => payload,
            Err(_) if conn.before_connack => {
                // The client sent this SEND before it had the session keys, and will resend it once it has them
                // (wire-protocol 15.4). Drop this SEND silently, because the client would mistake a rejection for the
                // response to the resent SEND.
                conn.pending_ack_bytes -= send.payload.len();
                conn.pending_ack_count -= 1;
                conn.pending_acks.pop_back();
                ctx.counters.conn.frames_ignored += 1;
                return;
            }
            Err(_) => {
                // A SEND that cannot be decrypted still costs CPU, so it counts toward the rate limit.
                conn.usage.add(ctx, id, &conn.uid, send.payload.len());
                self.renew_pause(ctx, id);
                return self.on_send_ack(ctx, id, message_id, message_id, 0, ReasonCode::PAYLOAD_DECODE_ERROR);
            }
        };
        conn.usage.add(ctx, id, &conn.uid, payload.len());
        if !self.anonymous.try_send(ctx.now.mono, id, &send, payload.len()) {
            ctx.counters.conn.anonymous_sends_refused += 1;
            self.renew_pause(ctx, id);
            return self.on_send_ack(ctx, id, message_id, message_id, 0, ReasonCode::RATE_LIMIT);
        }
        let ban = conn.send_ban;
        let paused = conn.pause.is_some();
        let device = || SendingDevice {
            conn: ctx.local_address(id),
            id: conn.device_id.clone(),
            flag: conn.device_flag,
            level: conn.level,
        };
        let event = SendEvent {
            system: false,
            extras: None,
            forward: None,
            device: (!ctx.config.hooks.interceptors.is_empty()).then(|| Box::new(device())),
            conn: ctx.local_address(id),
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
        self.arm_if_earlier(ctx, id, deadline);
        if paused {
            self.renew_pause(ctx, id);
        }
    }
}
