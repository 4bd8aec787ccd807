//! A fake server for testing the load generator and the chat client. It handles CONNECT, SEND and PING in memory and
//! can inject a fault.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use wukong_client::crypto::{KeyPair, Keys};
use wukong_client::sys::random;
use wukong_proto::{
    ConnAck, Connect, Decoder, Flags, Frame, ReasonCode, Recv, Send, SendAck, Text, encode_conn_ack, encode_pong,
    encode_recv, encode_send_ack,
};
use wukong_util::platform::Poller;

/// A fault for the fake server to inject. `RejectsLogins` affects every login. The other faults are triggered once, by
/// the 100th SEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Behaves correctly.
    None,
    /// Sends no SENDACK.
    NoAck,
    /// Sends the SENDACK twice.
    TwoAcks,
    /// Acknowledges the message but does not deliver it.
    NoDelivery,
    /// Delivers the message twice, without the DUP flag.
    TwoDeliveries,
    /// Skips a seq.
    Gap,
    /// Modifies the RECV after signing it.
    Tampered,
    /// Rejects the message with `RateLimit`.
    RejectsSend,
    /// Rejects logins with `AuthFail`.
    RejectsLogins,
    /// Stops responding on all connections.
    Hangs,
    /// Closes the connection without sending a DISCONNECT.
    DropsConnection,
}

/// A client connection of the fake server.
struct Peer {
    socket: TcpStream,
    decoder: Decoder,
    keys: Option<Keys>,
    uid: Text,
    version: u8,
    out: BytesMut,
}

struct FakeServer {
    fault: Fault,
    listener: TcpListener,
    poller: Poller,
    /// The connections, indexed by their token. A closed connection is `None`.
    peers: Vec<Option<Peer>>,
    by_uid: HashMap<Text, usize>,
    /// The last seq of each (sender, recipient) pair.
    seqs: HashMap<(Text, Text), u64>,
    /// The number of SENDs received. Also serves as the ID of the latest message.
    sends: i64,
}

/// Starts a fake server on a thread that runs until the process exits. Returns its address.
pub fn start(fault: Fault) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || serve(listener, fault));
    addr
}

/// Runs a fake server on `listener`. Never returns.
pub fn serve(listener: TcpListener, fault: Fault) {
    listener.set_nonblocking(true).unwrap();
    let poller = Poller::new(256).unwrap();
    // The token `usize::MAX` identifies the listener.
    poller.add(&listener, usize::MAX).unwrap();
    let peers = Vec::new();
    let by_uid = HashMap::new();
    let seqs = HashMap::new();
    FakeServer { fault, listener, poller, peers, by_uid, seqs, sends: 0 }.run();
}

impl FakeServer {
    fn run(mut self) {
        let mut ready = Vec::with_capacity(256);
        let mut chunk = vec![0; 65_536];
        loop {
            self.poller.wait(Duration::from_secs(60), &mut ready).unwrap();
            for event in &ready {
                match event.token {
                    usize::MAX => self.accept(),
                    no => self.read(no, &mut chunk),
                }
            }
            for peer in self.peers.iter_mut().flatten().filter(|p| !p.out.is_empty()) {
                // The non-blocking write succeeds because tests send far less than the socket buffer holds.
                let _ = peer.socket.write_all(&peer.out);
                peer.out.clear();
            }
        }
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            socket.set_nonblocking(true).unwrap();
            socket.set_nodelay(true).unwrap();
            self.poller.add(&socket, self.peers.len()).unwrap();
            let decoder = Decoder::new(5);
            let out = BytesMut::new();
            self.peers.push(Some(Peer { socket, decoder, keys: None, uid: Text::EMPTY, version: 5, out }));
        }
    }

    fn read(&mut self, no: usize, chunk: &mut [u8]) {
        let Some(peer) = self.peers[no].as_mut() else {
            return;
        };
        match peer.socket.read(chunk) {
            Ok(n) if n > 0 => peer.decoder.feed(Bytes::copy_from_slice(&chunk[..n])),
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => return,
            _ => {
                self.peers[no] = None;
                return;
            }
        }
        while let Some(Ok(Some(frame))) = self.peers[no].as_mut().map(|p| p.decoder.next()) {
            match frame {
                Frame::Connect(connect) => self.on_connect(no, &connect),
                Frame::Send(send) => self.on_send(no, send),
                Frame::Ping => encode_pong(&mut self.peers[no].as_mut().unwrap().out),
                // Other frames, such as RECVACK, need no response.
                _ => {}
            }
        }
    }

    fn on_connect(&mut self, no: usize, connect: &Connect) {
        let peer = self.peers[no].as_mut().unwrap();
        let pair = KeyPair::new(random());
        let salt = "0123456789abcdef";
        let mut ack =
            ConnAck { server_version: Some(connect.version), reason: ReasonCode::AUTH_FAIL, ..ConnAck::default() };
        if self.fault != Fault::RejectsLogins {
            let keys = pair.derive_keys(&connect.client_key, salt).unwrap();
            peer.keys = Some(keys);
            ack = ConnAck {
                reason: ReasonCode::SUCCESS,
                server_key: pair.public().clone(),
                salt: salt.into(),
                node_id: 1,
                ..ack
            };
        }
        peer.version = connect.version;
        peer.uid = connect.uid.detached();
        peer.decoder.set_version(connect.version);
        self.by_uid.insert(peer.uid.clone(), no);
        encode_conn_ack(&ack, connect.version, &mut peer.out).unwrap();
    }

    fn on_send(&mut self, no: usize, send: Send) {
        self.sends += 1;
        let fault = if self.sends == 100 { self.fault } else { Fault::None };
        if fault == Fault::Hangs {
            self.fault = Fault::Hangs;
            std::thread::sleep(Duration::from_secs(3600));
        }
        if fault == Fault::DropsConnection {
            self.peers[no] = None;
            return;
        }
        let peer = self.peers[no].as_mut().unwrap();
        let keys = peer.keys.as_ref().unwrap();
        assert_eq!(keys.send_signature(&send), send.msg_key.as_bytes());
        let plaintext = keys.decrypt(&send.payload).unwrap();
        let seq = self.seqs.entry((peer.uid.clone(), send.channel_id.detached())).or_default();
        if fault != Fault::RejectsSend {
            *seq += if fault == Fault::Gap { 2 } else { 1 };
        }
        let ack = SendAck {
            flags: send.flags,
            message_id: self.sends,
            client_seq: send.client_seq,
            message_seq: if fault == Fault::RejectsSend { 0 } else { *seq },
            reason: if fault == Fault::RejectsSend { ReasonCode(22) } else { ReasonCode::SUCCESS },
            client_msg_no: send.client_msg_no.clone(),
        };
        let acks = match fault {
            Fault::NoAck => 0,
            Fault::TwoAcks => 2,
            _ => 1,
        };
        for _ in 0..acks {
            encode_send_ack(&ack, peer.version, &mut peer.out).unwrap();
        }
        let mut recv = Recv {
            flags: Flags::RED_DOT,
            from_uid: peer.uid.clone(),
            channel_id: peer.uid.clone(),
            channel_type: 1,
            client_msg_no: send.client_msg_no,
            message_id: ack.message_id,
            message_seq: ack.message_seq,
            timestamp: 1_700_000_000,
            ..Recv::default()
        };
        let to = self.by_uid.get(&send.channel_id).and_then(|no| self.peers[*no].as_mut());
        let (Some(to), false) = (to, matches!(fault, Fault::NoDelivery | Fault::RejectsSend)) else {
            return;
        };
        let keys = to.keys.as_ref().unwrap();
        recv.payload = keys.encrypt(&plaintext).into();
        recv.msg_key = String::from_utf8(keys.recv_signature(&recv).to_vec()).unwrap().into();
        if fault == Fault::Tampered {
            recv.timestamp += 1;
        }
        for _ in 0..1 + u8::from(fault == Fault::TwoDeliveries) {
            encode_recv(&recv, to.version, &mut to.out).unwrap();
        }
    }
}
