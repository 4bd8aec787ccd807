//! A fake server that a test controls frame by frame.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use wukong_client::crypto::{KeyPair, Keys};
use wukong_proto::{
    ConnAck, Connect, Decoder, Frame, MAX_VERSION, ReasonCode, Recv, Send, SendAck, Text, encode, encode_conn_ack,
};

const SALT: &str = "0123456789abcdef";

pub struct FakeServer {
    listener: TcpListener,
    pub addr: String,
}

impl FakeServer {
    pub async fn listen() -> FakeServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        FakeServer { listener, addr }
    }

    /// Accepts the next connection and reads its CONNECT, without responding.
    pub async fn expect_connect(&self) -> (ServerConn, Connect) {
        let (stream, _) = self.listener.accept().await.unwrap();
        let decoder = Decoder::new(MAX_VERSION);
        let mut conn = ServerConn { stream, decoder, keys: None };
        match conn.next().await {
            Some(Frame::Connect(connect)) => (conn, connect),
            other => panic!("expected CONNECT, got {other:?}"),
        }
    }

    /// Accepts the next connection and completes its login.
    pub async fn accept(&self) -> ServerConn {
        let (mut conn, connect) = self.expect_connect().await;
        conn.accept_login(&connect).await;
        conn
    }
}

/// The server side of one connection.
pub struct ServerConn {
    stream: TcpStream,
    decoder: Decoder,
    keys: Option<Keys>,
}

impl ServerConn {
    pub async fn accept_login(&mut self, connect: &Connect) {
        let pair = KeyPair::new([3; 32]);
        self.keys = Some(pair.derive_keys(&connect.client_key, SALT).unwrap());
        let ack = ConnAck {
            server_version: Some(MAX_VERSION),
            reason: ReasonCode::SUCCESS,
            server_key: pair.public().clone(),
            salt: SALT.into(),
            node_id: 1,
            ..ConnAck::default()
        };
        self.send_conn_ack(&ack).await;
    }

    pub async fn send_conn_ack(&mut self, ack: &ConnAck) {
        let mut out = BytesMut::new();
        encode_conn_ack(ack, MAX_VERSION, &mut out).unwrap();
        self.stream.write_all(&out).await.unwrap();
    }

    /// Returns the next frame, or `None` if the client has closed the connection.
    pub async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.next().expect("the client must send valid frames") {
                return Some(frame);
            }
            let mut chunk = BytesMut::with_capacity(4096);
            if self.stream.read_buf(&mut chunk).await.unwrap_or(0) == 0 {
                return None;
            }
            self.decoder.feed(chunk.freeze());
        }
    }

    pub async fn send_frame(&mut self, frame: Frame) {
        let mut out = BytesMut::new();
        encode(&frame, MAX_VERSION, &mut out).unwrap();
        self.stream.write_all(&out).await.unwrap();
    }

    /// Reads the next frame, which must be a correctly signed SEND. Returns it with its decrypted payload.
    pub async fn expect_send(&mut self) -> (Send, String) {
        match self.next().await {
            Some(Frame::Send(send)) => {
                let keys = self.keys.as_ref().unwrap();
                assert_eq!(keys.send_signature(&send), send.msg_key.as_bytes());
                let plain = keys.decrypt(&send.payload).unwrap();
                (send, String::from_utf8(plain).unwrap())
            }
            other => panic!("expected SEND, got {other:?}"),
        }
    }

    pub async fn ack_send(&mut self, send: &Send, reason: ReasonCode, message_seq: u64) {
        let ack = SendAck {
            client_seq: send.client_seq,
            client_msg_no: send.client_msg_no.clone(),
            message_id: 100 + i64::try_from(message_seq).unwrap(),
            message_seq,
            reason,
            ..SendAck::default()
        };
        self.send_frame(Frame::SendAck(ack)).await;
    }

    /// Delivers a message from `bob`, using `id` as both its message ID and its seq.
    pub async fn deliver(&mut self, id: i64, text: &str) {
        let keys = self.keys.as_ref().unwrap();
        let mut recv = Recv {
            from_uid: "bob".into(),
            channel_id: "bob".into(),
            channel_type: 1,
            message_id: id,
            message_seq: id.unsigned_abs(),
            payload: keys.encrypt(text.as_bytes()).into(),
            ..Recv::default()
        };
        recv.msg_key = Text::from(String::from_utf8(keys.recv_signature(&recv).to_vec()).unwrap());
        self.send_frame(Frame::Recv(recv)).await;
    }

    /// Reads the next frame, which must be a RECVACK, and returns its message ID.
    pub async fn expect_recv_ack(&mut self) -> i64 {
        match self.next().await {
            Some(Frame::RecvAck(ack)) => ack.message_id,
            other => panic!("expected RECVACK, got {other:?}"),
        }
    }
}
