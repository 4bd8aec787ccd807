//! The clients and API calls of scripted tests.

use crate::node::{Node, Observer, SECOND};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync, RequestSpec, ResponseData};
use wukong_core::ids::{CallId, ConnId, slot_of};
use wukong_core::{CloseCause, CloseReason, Input, Output, Transport};
use wukong_proto::{
    Actor, Connect, Decoder, Flags, Frame, ReasonCode, Send, Setting, Text, encode_connect, encode_send,
};

/// The client side of a connection.
#[derive(Clone)]
struct Client {
    shard: usize,
    decoder: Decoder,
    inbox: Vec<Frame>,
    /// The documents that a JSON-RPC client has received. `None` for a binary protocol client.
    documents: Option<Vec<Bytes>>,
    /// Bytes written to the client since the last [`Node::drain_socket`].
    unread_bytes: u32,
}

/// The scripted clients of a node, by connection ID. Each keeps its frames until the test takes them.
#[derive(Clone, Default)]
pub struct Clients(BTreeMap<u64, Client>);

impl Observer for Clients {
    fn on_output(&mut self, output: &mut Output) -> Option<Input> {
        let Output::Write { conn, frames } = output else { return None };
        let c = self.0.get_mut(&conn.0).expect("the connection must have been opened");
        for f in frames.drain(..) {
            c.unread_bytes += f.len() as u32;
            if let Some(documents) = &mut c.documents {
                documents.push(f);
                continue;
            }
            c.decoder.feed(f);
            while let Some(frame) = c.decoder.next().unwrap() {
                c.inbox.push(frame);
            }
        }
        None
    }
}

impl Node<Clients> {
    /// Advances time in steps of one second. Every open client sends a PING every 20 s, and the PONGs are discarded.
    pub fn idle_for_secs(&mut self, seconds: u64) {
        for s in 0..seconds {
            if s % 20 == 0 {
                let open: Vec<u64> = self.observer.0.keys().copied().collect();
                for c in open.into_iter().filter(|c| !self.closed.contains_key(c)).collect::<Vec<_>>() {
                    // 0x70 is an encoded PING.
                    self.send_bytes(c, &[0x70]);
                }
            }
            self.advance(SECOND);
        }
        for c in self.observer.0.values_mut() {
            c.inbox.retain(|f| *f != Frame::Pong);
        }
    }

    /// Closes the connection from the client side.
    pub fn close(&mut self, conn: u64) {
        let shard = self.observer.0[&conn].shard;
        self.closed.insert(conn, CloseReason::PeerDisconnect);
        self.feed_and_run(shard, Input::ConnClosed { conn: ConnId(conn), cause: CloseCause::Peer });
    }

    /// Opens a TCP connection from the loopback address.
    pub fn open(&mut self, shard: usize, conn: u64) {
        self.open_from(shard, conn, "127.0.0.1:1");
    }

    /// Opens a TCP connection from the address `peer`.
    pub fn open_from(&mut self, shard: usize, conn: u64, peer: &str) {
        self.open_conn(shard, conn, Transport::Tcp, None, peer);
    }

    /// Opens the connection of a JSON-RPC client.
    pub fn open_json(&mut self, shard: usize, conn: u64, transport: Transport) {
        self.open_conn(shard, conn, transport, Some(Vec::new()), "127.0.0.1:1");
    }

    fn open_conn(&mut self, shard: usize, conn: u64, transport: Transport, documents: Option<Vec<Bytes>>, peer: &str) {
        self.observer
            .0
            .insert(conn, Client { shard, decoder: Decoder::new(5), inbox: Vec::new(), documents, unread_bytes: 0 });
        let peer = peer.parse().unwrap();
        self.feed_and_run(shard, Input::ConnOpened { conn: ConnId(conn), transport, peer });
    }

    /// Takes the documents written to a JSON-RPC client since the last call.
    pub fn take_documents(&mut self, conn: u64) -> Vec<Bytes> {
        self.observer.0.get_mut(&conn).and_then(|c| c.documents.as_mut()).map(std::mem::take).unwrap_or_default()
    }

    /// Passes bytes from a client to its shard, and runs until idle.
    pub fn send_bytes(&mut self, conn: u64, bytes: &[u8]) {
        let bytes = Bytes::copy_from_slice(bytes);
        let shard = self.observer.0[&conn].shard;
        let conn = ConnId(conn);
        self.feed_and_run(shard, Input::ConnReceived { conn, bytes });
    }

    /// Opens a connection on `shard` and sends a CONNECT. `conn` must be unique within the node.
    pub fn connect(&mut self, shard: usize, conn: u64, uid: &str, device: &str) {
        self.open(shard, conn);
        let frame = connect_frame(uid, device, "");
        self.send_bytes(conn, &frame);
    }

    /// Connects and asserts that the login succeeds immediately.
    pub fn log_in(&mut self, shard: usize, conn: u64, uid: &str) {
        self.connect(shard, conn, uid, "dev");
        match self.take_frames(conn).as_slice() {
            [Frame::ConnAck(a)] if a.reason == ReasonCode::SUCCESS => {}
            other => panic!("{uid}: {other:?}"),
        }
    }

    /// Sends `payload` to the user `to`. `msg_no` is the `client_msg_no`, by which the server recognizes a resend.
    pub fn send(&mut self, conn: u64, to: &str, msg_no: &str, payload: &str) {
        let frame = send_frame(to, msg_no, payload);
        self.send_bytes(conn, &frame);
    }

    /// Takes the frames written to a binary protocol client since the last call.
    pub fn take_frames(&mut self, conn: u64) -> Vec<Frame> {
        self.observer.0.get_mut(&conn).map(|c| std::mem::take(&mut c.inbox)).unwrap_or_default()
    }

    /// Reports to the shard that the client has read all bytes written so far. Without this call, the connection's
    /// output buffer only grows.
    pub fn drain_socket(&mut self, conn: u64) {
        let c = self.observer.0.get_mut(&conn).expect("the connection must have been opened");
        let shard = c.shard;
        let bytes = std::mem::take(&mut c.unread_bytes);
        self.feed_and_run(shard, Input::ConnDrained { conn: ConnId(conn), bytes });
    }

    /// Takes the new SENDACKs as (reason, seq, message id). Other frames are dropped.
    pub fn take_acks(&mut self, conn: u64) -> Vec<(ReasonCode, u64, i64)> {
        self.take_frames(conn)
            .iter()
            .filter_map(|f| match f {
                Frame::SendAck(a) => Some((a.reason, a.message_seq, a.message_id)),
                _ => None,
            })
            .collect()
    }

    /// Takes the new RECVs as (seq, DUP flag). Other frames are dropped.
    pub fn take_recvs(&mut self, conn: u64) -> Vec<(u64, bool)> {
        self.take_frames(conn)
            .iter()
            .filter_map(|f| match f {
                Frame::Recv(r) => Some((r.message_seq, r.flags.dup())),
                _ => None,
            })
            .collect()
    }

    /// Starts an API call on `shard` and runs until idle. Removes and returns the newest response, or returns `None` if
    /// there is none yet.
    pub fn call_on_shard(&mut self, shard: usize, request: ApiRequest) -> Option<ApiResponse> {
        let call = CallId(1);
        self.feed_and_run(shard, Input::Call { call, request });
        self.responses.pop()
    }

    /// Makes an API call on the shard that is responsible for it. Panics if the call does not complete immediately.
    pub fn call(&mut self, request: impl Into<ApiRequest>) -> ApiResponse {
        let request = request.into();
        let shard = request.target_shard(self.config.slots, self.config.shard_map());
        self.call_on_shard(usize::from(shard.0), request).expect("the call must complete immediately")
    }

    /// Makes a call that must succeed, and returns its typed response.
    pub fn request<R: RequestSpec>(&mut self, request: R) -> R::Response {
        let response = self.call(request);
        R::Response::from_response(response.clone()).unwrap_or_else(|| panic!("unexpected response: {response:?}"))
    }

    /// Returns the messages between `uid` and `peer` as (seq, payload).
    pub fn history(&mut self, uid: &str, peer: &str) -> Vec<(u64, String)> {
        let query = MessageSync {
            channel_id: peer.into(),
            channel_type: 1,
            limit: 10_000,
            ..MessageSync::new(Actor::from_login_uid(uid))
        };
        match self.call(query) {
            ApiResponse::Messages(page) => {
                page.messages.iter().map(|m| (m.seq, String::from_utf8(m.payload.to_vec()).unwrap())).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of channels in memory, summed over all running shards.
    pub fn channel_count(&self) -> usize {
        self.shards.iter().flatten().map(|s| s.view().channels()).sum()
    }

    /// Returns the counter `name`, summed over all running shards. Panics if there is no such counter.
    pub fn counter(&self, name: &str) -> u64 {
        let counters = self.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
        let values = counters.filter(|counter| counter.name == name).map(|counter| counter.value);
        values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("unknown counter {name}"))
    }

    /// Returns the index of the shard that hosts the slot of `key`.
    pub fn shard_for_key(&self, key: &str) -> usize {
        usize::from(self.config.shard_map().shard_of(slot_of(key, self.config.slots)).0)
    }

    /// Returns a uid that starts with `prefix` and whose slot is hosted by `shard`. That shard is then the user's
    /// authority.
    pub fn uid_on_shard(&self, shard: usize, prefix: &str) -> String {
        (0..).map(|i| format!("{prefix}{i}")).find(|u| self.shard_for_key(u) == shard).unwrap()
    }
}

/// Encodes a CONNECT of protocol version 5, with device flag 0.
pub fn connect_frame(uid: &str, device: &str, token: &str) -> BytesMut {
    versioned_connect_frame(5, 0, uid, device, token)
}

/// Encodes a CONNECT.
pub fn versioned_connect_frame(version: u8, device_flag: u8, uid: &str, device: &str, token: &str) -> BytesMut {
    let connect = Connect {
        version,
        device_flag,
        device_id: Text::from(device),
        uid: Text::from(uid),
        token: Text::from(token),
        // A valid X25519 public key, in base64.
        client_key: Text::from("CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
        ..Connect::default()
    };
    let mut out = BytesMut::new();
    encode_connect(&connect, &mut out).unwrap();
    out
}

/// Encodes a [`plain_send`] with the `client_seq` 1.
pub fn send_frame(to: &str, msg_no: &str, payload: &str) -> BytesMut {
    encode_to_bytes(Send { client_seq: 1, ..plain_send(to, msg_no, payload) })
}

/// Returns an unencrypted SEND to the user `to`.
pub fn plain_send(to: &str, msg_no: &str, payload: &str) -> Send {
    Send {
        flags: Flags::RED_DOT,
        setting: Setting::NO_ENCRYPT,
        client_msg_no: Text::from(msg_no),
        channel_id: Text::from(to),
        channel_type: 1,
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..Send::default()
    }
}

/// Encodes a SEND in protocol version 5.
pub fn encode_to_bytes(send: Send) -> BytesMut {
    let mut out = BytesMut::new();
    encode_send(&send, 5, &mut out).unwrap();
    out
}
