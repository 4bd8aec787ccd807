//! A client for the power loss tests. It sends messages until the server is killed, and records the acks and
//! deliveries.
//!
//! A test consists of rounds. In each round, the senders connect to a newly started server.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, OutgoingMessage, sys};
use wukong_proto::{Flags, ReasonCode, Text};
use wukong_tests::support::{SenderLog, SentMessage, StoredMessage, TIMEOUT};

/// Maximum number of unacknowledged messages.
const UNACKED_MAX: usize = 6;
/// Minimum time between two new messages. This keeps the number of messages that the test must check small.
const SEND_INTERVAL: Duration = Duration::from_millis(4);

/// One user who sends messages to another user. The recorded messages accumulate over all rounds.
pub struct Sender {
    pub log: SenderLog,
    /// The uid of the recipient.
    peer: String,
    /// The messages that were delivered to this user.
    pub received: Vec<StoredMessage>,
}

/// State that all senders share during one round.
#[derive(Default)]
pub struct RoundState {
    /// If `true`, senders create no new messages and stop when all their messages are acknowledged.
    pub draining: AtomicBool,
    /// Number of senders that have received an ack in this round.
    pub active_senders: AtomicUsize,
}

impl Sender {
    pub fn new(uid: &str, peer: &str) -> Sender {
        Sender { log: SenderLog::new(uid), peer: peer.to_owned(), received: Vec::new() }
    }

    /// Connects, resends the unacknowledged messages, and sends new ones. Returns when the connection closes, or when
    /// [`RoundState::draining`] is set and all messages are acknowledged.
    pub fn run(&mut self, addr: &str, round_state: &RoundState) {
        let mut client = self.connect(addr);
        let mut unacked: Vec<usize> =
            (0..self.log.sent.len()).filter(|index| self.log.sent[*index].ack.is_none()).collect();
        for index in unacked.clone() {
            if self.send(&mut client, index, Flags::RED_DOT).is_err() {
                return;
            }
        }
        let (mut last_send, mut is_counted_as_active) = (Instant::now(), false);
        loop {
            let draining = round_state.draining.load(Ordering::Relaxed);
            if draining && unacked.is_empty() {
                return;
            }
            if !draining && unacked.len() < UNACKED_MAX && last_send.elapsed() >= SEND_INTERVAL {
                last_send = Instant::now();
                unacked.push(self.new_message());
                if self.send(&mut client, self.log.sent.len() - 1, Flags::RED_DOT).is_err() {
                    return;
                }
            }
            match client.recv(SEND_INTERVAL) {
                Ok(Some(Event::SendAck(ack))) => {
                    let index = ack.client_seq as usize - 1;
                    assert_eq!(ack.reason, ReasonCode::SUCCESS, "{}'s message {index} was rejected", self.log.uid);
                    let id_and_seq = (ack.message_id, ack.message_seq);
                    let sent = &mut self.log.sent[index];
                    assert!(
                        sent.ack.is_none_or(|a| a == id_and_seq),
                        "ack changed from {:?} to {id_and_seq:?}",
                        sent.ack
                    );
                    sent.ack = Some(id_and_seq);
                    unacked.retain(|other| *other != index);
                    if !is_counted_as_active {
                        is_counted_as_active = true;
                        round_state.active_senders.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Ok(Some(Event::Recv(recv))) => {
                    self.received.push(StoredMessage {
                        seq: recv.message_seq,
                        id: recv.message_id,
                        client_msg_no: recv.client_msg_no.to_string(),
                        from: recv.from_uid.to_string(),
                        payload: recv.payload.to_vec(),
                    });
                    if client.recv_ack(&recv).is_err() {
                        return;
                    }
                }
                Ok(_) => {}
                Err(wukong_client::RecvError::Closed(_)) => return,
                Err(error) => panic!("{}: {error}", self.log.uid),
            }
        }
    }

    fn connect(&self, addr: &str) -> Connection {
        let login = Login { version: 5, device_id: "d".into(), ..Login::new(&self.log.uid) };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match Connection::connect(addr, &login) {
                Ok(client) => return client,
                Err(e) if e.is_transient() && Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(e) => panic!("{} cannot connect: {e}", self.log.uid),
            }
        }
    }

    /// Appends a new message to `self.log` without sending it, and returns its index.
    fn new_message(&mut self) -> usize {
        let index = self.log.sent.len();
        // Every 16th payload is large enough to be stored in a RocksDB blob file.
        let padding = "#".repeat(if index % 16 == 15 { 6_000 } else { index * 37 % 300 });
        let payload = format!(r#"{{"type":1,"content":"{} {index} {padding}"}}"#, self.log.uid);
        let client_msg_no = sys::new_msg_no();
        self.log.sent.push(SentMessage { client_msg_no, payload: payload.into(), ack: None, refused: false });
        index
    }

    fn send(&self, client: &mut Connection, index: usize, flags: Flags) -> std::io::Result<()> {
        let sent = &self.log.sent[index];
        client.write(&OutgoingMessage {
            client_seq: index as u32 + 1,
            client_msg_no: &Text::from(sent.client_msg_no.as_str()),
            channel_id: &Text::from(self.peer.as_str()),
            channel_type: 1,
            flags,
            payload: &sent.payload,
        })
    }
}
