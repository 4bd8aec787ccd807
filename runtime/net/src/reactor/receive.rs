//! Handles the bytes read from a client socket: the PROXY protocol header, the WebSocket upgrade request, WebSocket
//! frames, and data for the shard's state machine.

use super::Reactor;
use super::conn::Layer;
use super::proxy_header::ParseProgress;
use super::refusals::RefusalCause;
use super::ws::{Event, Handshake, HandshakeProgress};
use bytes::Bytes;
use std::net::SocketAddr;
use wukong_api::{CloseCause, Input, Transport};

impl Reactor {
    /// Processes bytes received on the connection at table index `index`, according to its protocol layer. If
    /// `unauthenticated` is `true`, a lower WebSocket message size limit applies.
    pub(super) fn on_bytes(&mut self, index: u32, bytes: &[u8], unauthenticated: bool) {
        let conn = &mut self.conns[index as usize];
        let id = conn.id;
        match &mut conn.layer {
            Layer::ProxyHeader(parser) => match parser.feed(bytes) {
                ParseProgress::NeedMore => {}
                ParseProgress::Done(client, rest) => {
                    let transport = parser.transport;
                    self.on_client_addr_known(index, transport, client);
                    let rest = self.conns[index as usize].replay_initial_bytes(rest);
                    if !rest.is_empty() {
                        self.on_bytes(index, &rest, unauthenticated);
                    }
                }
                ParseProgress::Invalid(reason) => {
                    self.stats.proxy_headers_refused += 1;
                    self.log_refusal(
                        id,
                        RefusalCause::InvalidHandshake,
                        format!("invalid PROXY protocol header: {reason}"),
                    );
                    self.remove_conn(index, CloseCause::Transport);
                }
            },
            Layer::Raw => self.handle(Input::ConnReceived { conn: id, bytes: Bytes::copy_from_slice(bytes) }),
            Layer::WebSocket(_) => self.on_websocket_bytes(index, bytes, unauthenticated),
            Layer::WsHandshake(handshake) => match handshake.feed(bytes) {
                HandshakeProgress::NeedMore => {}
                HandshakeProgress::Refused(refusal) => {
                    self.stats.websocket_handshakes_refused += 1;
                    conn.push_raw(refusal.response);
                    self.log_refusal(id, RefusalCause::InvalidHandshake, refusal.reason.to_owned());
                    self.close(index, None);
                }
                // A proxy can try another node only before the upgrade. One that selects the node with the fewest
                // connections would otherwise send every client here.
                HandshakeProgress::Accepted(_) if self.state.borrow().rejects_logins => {
                    conn.push_raw(Handshake::unavailable_response());
                    self.close(index, None);
                }
                HandshakeProgress::Accepted(accepted) => {
                    conn.push_raw(accepted.response);
                    conn.layer = Layer::WebSocket(None);
                    conn.peer = accepted.forwarded.client_addr(conn.peer, &self.proxies);
                    let peer = conn.peer;
                    self.keepalive.schedule(id, self.now.mono);
                    self.mark_dirty(index);
                    self.register_conn(index, Transport::WebSocket, peer);
                    self.on_websocket_bytes(index, &accepted.rest, true);
                }
            },
        }
    }

    /// Switches the connection from the PROXY header layer to the layer for `transport`. Also registers a TCP
    /// connection with the state machine, unless it is already registered.
    ///
    /// `client` is the address in the PROXY header, if there was one. It is used only if the sender is a trusted proxy.
    fn on_client_addr_known(&mut self, index: u32, transport: Transport, client: Option<SocketAddr>) {
        let conn = &mut self.conns[index as usize];
        if let Some(client) = client.filter(|_| self.proxies.trusts(conn.peer.ip())) {
            conn.peer = client;
        }
        let peer = conn.peer;
        match transport {
            Transport::WebSocket => conn.layer = Layer::WsHandshake(Box::new(Handshake::new(self.origins.clone()))),
            Transport::Tcp => {
                conn.layer = Layer::Raw;
                if !conn.registered {
                    self.register_conn(index, transport, peer);
                }
            }
        }
    }

    /// Decodes WebSocket frames. The connection keeps its decoder only while a message is incomplete. Between messages,
    /// the decoder becomes the reactor's spare decoder, which any connection can take. If its buffer has grown too
    /// large, the decoder is dropped instead.
    fn on_websocket_bytes(&mut self, index: u32, bytes: &[u8], unauthenticated: bool) {
        let conn = &mut self.conns[index as usize];
        let id = conn.id;
        let Layer::WebSocket(conn_decoder) = &mut conn.layer else { return };
        let mut decoder = conn_decoder.take().or_else(|| self.spare_decoder.take()).unwrap_or_default();
        decoder.set_unauthenticated(unauthenticated);
        let mut had_event = false;
        for event in decoder.decode(bytes) {
            had_event = true;
            match event {
                Event::Data(payload) => {
                    // Copy the payload, so that the state machine does not keep the decoder's buffer alive.
                    let bytes = Bytes::copy_from_slice(&payload);
                    self.handle(Input::ConnReceived { conn: id, bytes });
                }
                // An empty input tells the state machine that the client is alive, which resets the connection's idle
                // timer.
                Event::Pong => self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() }),
                Event::Ping(pong) => {
                    self.conns[index as usize].push_pong(pong);
                    self.mark_dirty(index);
                    self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() });
                }
                Event::Close(close_frame) => {
                    self.conns[index as usize].push_raw(close_frame);
                    self.notify_closed(index, CloseCause::Peer);
                    return self.close(index, None);
                }
                Event::Violation(code) => {
                    self.stats.websocket_violations += 1;
                    self.notify_closed(index, CloseCause::Transport);
                    return self.close(index, Some(code));
                }
            }
        }
        if !had_event && !bytes.is_empty() {
            // A partial message also resets the idle timer.
            self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() });
        }
        if decoder.is_reusable() {
            self.spare_decoder = Some(decoder);
        } else if !decoder.is_idle()
            && let Layer::WebSocket(conn_decoder) = &mut self.conns[index as usize].layer
        {
            *conn_decoder = Some(decoder);
        }
    }
}
