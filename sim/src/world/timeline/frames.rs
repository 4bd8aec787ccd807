//! Describes the events of the history: client frames, processes and slot leaders.

use super::{Entry, Kind, Lane};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use wukong_check::history::payloads::tag;
use wukong_check::history::{ConnIx, Event, IntentIx, SendDefect, Subject, ViolationFlags};
use wukong_proto::{Frame, ReasonCode, Text};

/// Formats the checks that failed when a frame was written.
fn failed_checks(flags: ViolationFlags) -> String {
    if flags.0 == 0 { String::new() } else { format!(" ⚠ {}", flags.names()) }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the name of a message, and its subject if the history has an intent for it.
    pub(super) fn name_message(&self, from: &Text, msg_no: &Text, payload: &[u8]) -> (String, Option<Subject>) {
        let h = &self.history;
        let is_sender =
            |intent: &u32| h.intents.get(*intent as usize).is_some_and(|i| h.users[i.from as usize] == *from);
        match tag(payload).filter(is_sender) {
            Some(intent) => (format!("message {intent}"), Some(Subject::Message(intent))),
            None => (format!("message {msg_no:?} from {from}"), None),
        }
    }

    /// Creates an entry for something that the client of `conn` sends to its node.
    fn client_entry(&self, kind: Kind, conn: ConnIx, text: &str) -> Entry {
        let c = &self.conns[conn as usize];
        Entry::new(kind, text).between(Lane::Device(c.device), Lane::Node(c.node)).about([Subject::Conn(conn)])
    }

    /// Creates an entry for something that a node sends to the client of `conn`.
    fn server_entry(&self, kind: Kind, conn: ConnIx, text: &str) -> Entry {
        self.client_entry(kind, conn, "").response(text.to_owned())
    }

    /// Adds a frame of the request workload to the event log, and to the timeline if it is a RECV.
    pub(in crate::world) fn trace_chat_frame(&mut self, conn: ConnIx, frame: &Frame) {
        self.log_event(format_args!("conn {conn}: {frame:?}"));
        if let (Frame::Recv(recv), Some(_)) = (frame, &self.timeline) {
            let text = format!("RECV id {}: seq {} of {}", recv.message_id, recv.message_seq, recv.channel_id);
            self.add_entry(self.server_entry(Kind::Message, conn, &text).about([Subject::MessageId(recv.message_id)]));
        }
    }

    pub(super) fn describe_connect(&self, conn: ConnIx) -> Entry {
        let info = &self.history.conns[conn as usize];
        let flag = ["app", "web", "PC"].get(usize::from(info.flag)).unwrap_or(&"other");
        let login = match &info.token {
            None => "and sends no CONNECT".to_owned(),
            Some(token) if token.is_empty() => format!("as device type {flag}"),
            Some(token) => format!("as device type {flag} with token {token:?}"),
        };
        self.client_entry(Kind::Conn, conn, &format!("opens connection {conn} to shard {} {login}", info.shard & 15))
    }

    fn describe_send(&self, conn: ConnIx, intent: IntentIx) -> Entry {
        let i = &self.history.intents[intent as usize];
        let channel = i.channel.map_or_else(|| "an invalid channel".to_owned(), |c| self.history.show_channel(c));
        let notes = [
            Some(format!("client_msg_no {:?}", i.msg_no)),
            i.flags.sync_once().then(|| "sync_once".to_owned()),
            i.flags.no_persist().then(|| "no_persist".to_owned()),
            (i.expire > 0).then(|| format!("expires in {} s", i.expire)),
            (i.defect != SendDefect::None).then(|| format!("deliberate defect: {:?}", i.defect)),
        ];
        let notes = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        self.client_entry(Kind::Message, conn, &format!("SEND message {intent} to {channel} ({notes})"))
            .about(self.message_subjects(intent, 0, 0))
    }

    /// Returns the subjects of a frame that carries a message. `id` and `seq` are 0 if the frame has none.
    fn message_subjects(&self, intent: IntentIx, id: i64, seq: u64) -> impl Iterator<Item = Subject> {
        let channel = self.history.intents[intent as usize].channel;
        let channel = channel.map(|c| self.history.channels[c as usize].key.id.clone());
        let row = channel.clone().filter(|_| seq > 0).map(|channel| Subject::Seq(channel, seq));
        let id = (id != 0).then_some(Subject::MessageId(id));
        [Some(Subject::Message(intent)), channel.map(Subject::Channel), row, id].into_iter().flatten()
    }

    /// Returns the entry for an event of the history, or `None` if the page never shows such events.
    pub(super) fn describe_event(&self, event: &Event) -> Option<Entry> {
        let status = |node: u8, text: &str| Entry::new(Kind::Status, text).on(node);
        Some(match *event {
            Event::SendIn { conn, intent } => self.describe_send(conn, intent),
            Event::AckOut { conn, intent, id, seq, reason, violations } => {
                let result = if reason == 1 { format!("seq {seq}") } else { format!("reason {}", ReasonCode(reason)) };
                let text = format!("SENDACK message {intent}: {result}{}", failed_checks(violations));
                self.server_entry(Kind::Message, conn, &text).about(self.message_subjects(intent, id, seq))
            }
            Event::RecvOut { conn, seq, id, intent, dup, violations, .. } => {
                let dup = if dup { ", DUP flag" } else { "" };
                let text = format!("RECV message {intent}: seq {seq}{dup}{}", failed_checks(violations));
                self.server_entry(Kind::Message, conn, &text).about(self.message_subjects(intent, id, seq))
            }
            Event::RecvAckIn { conn, id } => {
                self.client_entry(Kind::Detail, conn, &format!("RECVACK id {id}")).about([Subject::MessageId(id)])
            }
            Event::EventOut { conn, call } => self
                .server_entry(Kind::Message, conn, &format!("EVENT of call {call}"))
                .about([Subject::Call(call.into())]),
            Event::Leadership { slot, node, on } => {
                let verb = if on { "becomes" } else { "is no longer" };
                Entry::new(Kind::Leader { slot, on }, format!("{verb} the leader of slot {slot}")).on(node)
            }
            Event::Crash { node, .. } => Entry::new(Kind::Exit, "is down: its process has ended").on(node),
            Event::Boot { incarnation } => Entry::new(Kind::Boot, "starts a process").on((incarnation >> 32) as u8),
            Event::Draining { node } => status(node, "starts to drain its clients"),
            Event::Stopping { node } => status(node, "starts a graceful shutdown"),
            Event::Stopped { node } => status(node, "completes its graceful shutdown"),
            Event::CaughtUp { shard, messages } => {
                let text = format!("has read {messages} missed messages from the log for lagging connections");
                Entry::new(Kind::Message, text).on(shard >> 4)
            }
            Event::WriteFailed { shard } => status(shard >> 4, "gets an error from a disk write"),
            Event::Halted { shard } => status(shard >> 4, "halts after a storage failure"),
            Event::DiskSpace { low } => {
                Entry::new(Kind::Status, if low { "disk space is low" } else { "disk space is no longer low" })
            }
            Event::RecoveryStarted => Entry::new(Kind::Status, "the recovery phase starts: faults and workloads end"),
            _ => return self.describe_conn_event(event),
        })
    }

    fn describe_conn_event(&self, event: &Event) -> Option<Entry> {
        let from_server = |conn, text: String| self.server_entry(Kind::Conn, conn, &text);
        let at_client = |conn, text: String| Entry { to: None, ..self.client_entry(Kind::Conn, conn, &text) };
        Some(match *event {
            Event::Connack { conn, reason } => from_server(conn, format!("CONNACK {}", ReasonCode(reason))),
            Event::Disconnect { conn, reason } => from_server(conn, format!("DISCONNECT {}", ReasonCode(reason))),
            Event::CloseOut { conn, reason } => from_server(conn, format!("closes connection {conn}: {reason:?}")),
            Event::ProtocolViolation { conn, reason } => from_server(conn, format!("⚠ writes {reason}")),
            Event::ConnBroken { conn } => at_client(conn, format!("loses connection {conn}")),
            Event::Frozen { conn, on: true } => at_client(conn, "stops reading".to_owned()),
            Event::Frozen { conn, on: false } => at_client(conn, "resumes reading".to_owned()),
            _ => return None,
        })
    }
}
