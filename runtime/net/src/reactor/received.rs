//! What arrived on a socket: the header of a proxy, bytes for the machine, an upgrade request, WebSocket frames.

use super::conn::Layer;
use super::proxy_header::Begun;
use super::refusals::Cause;
use super::ws::{Event, Handshake, Progress};
use super::{Machine, Reactor, Store};
use bytes::Bytes;
use std::net::SocketAddr;
use wukong_api::{CloseCause, Input, Transport};

impl<M: Machine, S: Store> Reactor<M, S> {
    pub(super) fn received(&mut self, slot: u32, bytes: &[u8], stranger: bool) {
        let conn = &mut self.conns[slot as usize];
        let id = conn.id;
        match &mut conn.layer {
            Layer::Beginning(beginning) => match beginning.feed(bytes) {
                Begun::More => {}
                Begun::Is(client, rest) => {
                    let transport = beginning.transport;
                    self.begin(slot, transport, client);
                    let rest = self.conns[slot as usize].begin(rest);
                    if !rest.is_empty() {
                        self.received(slot, &rest, stranger);
                    }
                }
                Begun::Broken(why) => {
                    self.stats.proxy_headers_refused += 1;
                    self.turned_away(id, Cause::Protocol, format!("the header of the PROXY protocol: {why}"));
                    self.forget(slot, CloseCause::Transport);
                }
            },
            Layer::Raw => self.handle(Input::ConnReceived { conn: id, bytes: Bytes::copy_from_slice(bytes) }),
            Layer::Web(_) => self.received_frames(slot, bytes, stranger),
            Layer::Handshake(handshake) => match handshake.feed(bytes) {
                Progress::More => {}
                Progress::Refused(refusal) => {
                    self.stats.websocket_handshakes_refused += 1;
                    conn.push_own(refusal.response);
                    self.turned_away(id, Cause::Protocol, refusal.why.to_owned());
                    self.close(slot, None);
                }
                Progress::Accepted(accepted) => {
                    conn.push_own(accepted.response);
                    conn.layer = Layer::Web(None);
                    conn.peer = accepted.forwarded.client(conn.peer, &self.proxies);
                    let peer = conn.peer;
                    self.silence.watch(id, self.now.mono);
                    self.mark_dirty(slot);
                    self.open(slot, Transport::WebSocket, peer);
                    self.received_frames(slot, &accepted.rest, true);
                }
            },
        }
    }

    /// It is known whose connection this is, and that of a TCP client can be opened.
    fn begin(&mut self, slot: u32, transport: Transport, client: Option<SocketAddr>) {
        let conn = &mut self.conns[slot as usize];
        if let Some(client) = client.filter(|_| self.proxies.trusts(conn.peer.ip())) {
            conn.peer = client;
        }
        let peer = conn.peer;
        match transport {
            Transport::WebSocket => conn.layer = Layer::Handshake(Box::new(Handshake::new(self.origins.clone()))),
            Transport::Tcp => {
                conn.layer = Layer::Raw;
                if !conn.known {
                    self.open(slot, transport, peer);
                }
            }
        }
    }

    /// The connection keeps the decoder only if it holds a part of a message; else the next connection uses it.
    fn received_frames(&mut self, slot: u32, bytes: &[u8], stranger: bool) {
        let conn = &mut self.conns[slot as usize];
        let id = conn.id;
        let Layer::Web(kept) = &mut conn.layer else { return };
        let mut decoder = kept.take().or_else(|| self.decoder.take()).unwrap_or_default();
        decoder.expect(stranger);
        let mut told = false;
        for event in decoder.decode(bytes) {
            told = true;
            match event {
                Event::Data(payload) => {
                    // The payload shares the decoder's buffer, which the machine must not hold on to.
                    let bytes = Bytes::copy_from_slice(&payload);
                    self.handle(Input::ConnReceived { conn: id, bytes });
                }
                // No bytes for the machine, but a sign of life, which its idle timer wants to know of.
                Event::Pong => self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() }),
                Event::Ping(pong) => {
                    self.conns[slot as usize].push_pong(pong);
                    self.mark_dirty(slot);
                    self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() });
                }
                Event::Close(answer) => {
                    self.conns[slot as usize].push_own(answer);
                    self.tell_closed(slot, CloseCause::Peer);
                    return self.close(slot, None);
                }
                Event::Violation(code) => {
                    self.stats.websocket_violations += 1;
                    self.tell_closed(slot, CloseCause::Transport);
                    return self.close(slot, Some(code));
                }
            }
        }
        if !told && !bytes.is_empty() {
            // A part of a message: a sign of life, like a ping.
            self.handle(Input::ConnReceived { conn: id, bytes: Bytes::new() });
        }
        if decoder.is_reusable() {
            self.decoder = Some(decoder);
        } else if !decoder.is_idle()
            && let Layer::Web(kept) = &mut self.conns[slot as usize].layer
        {
            *kept = Some(decoder);
        }
    }
}
