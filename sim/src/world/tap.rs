//! The tap: every frame the server writes is decoded at the instant it leaves the shard, and judged against the disk
//! as it is then.

use super::World;
use crate::machine::Machine;
use bytes::Bytes;
use wukong_check::history::{Event as Happened, LinkIx, Wrong, Wrongs};
use wukong_check::scenario::fault::Of;
use wukong_core::api::ApiAnswer;
use wukong_core::ids::{CallId, ConnId, channel_type};
use wukong_core::output::Frames;
use wukong_proto::{ConnAck, Frame, ReasonCode, SendAck, decode_one};

impl<M: Machine> World<M> {
    pub(super) fn write(&mut self, conn: ConnId, frames: &Frames) {
        let link = conn.0 as LinkIx;
        let Some(l) = self.links.get(link as usize) else {
            self.violation("CONN", format!("Write for connection {conn}, which never was"));
            return;
        };
        let (n, life, closing) = (l.node, self.life(l.node), l.closing);
        if closing {
            self.happened(Happened::Illegal { link, what: "a Write after Close" });
        }
        let mut decoded = Vec::with_capacity(frames.len());
        let mut bytes = 0;
        for chunk in frames {
            // A crash between two frames: the others never leave.
            if !self.lives(n, life) {
                break;
            }
            bytes += chunk.len() as u32;
            self.visible.num(u64::from(link));
            if self.links[link as usize].json {
                if let Some(frame) = self.document(link, chunk) {
                    self.tap(link, &frame);
                    decoded.push(frame);
                }
                continue;
            }
            let mut rest: Bytes = chunk.clone();
            while !rest.is_empty() && self.lives(n, life) {
                match decode_one(&rest, self.links[link as usize].version) {
                    Ok(Some((frame, n))) => {
                        let _ = rest.split_to(n);
                        self.tap(link, &frame);
                        decoded.push(frame);
                    }
                    Ok(None) => {
                        self.happened(Happened::Illegal { link, what: "a part of a frame" });
                        break;
                    }
                    Err(_) => {
                        self.happened(Happened::Illegal { link, what: "a frame that does not decode" });
                        break;
                    }
                }
            }
        }
        self.frames_leave(link, frames, decoded, bytes);
    }

    fn tap(&mut self, link: LinkIx, frame: &Frame) {
        self.see(frame);
        if !self.links[link as usize].connected && !matches!(frame, Frame::ConnAck(_) | Frame::Disconnect(_)) {
            self.happened(Happened::Illegal { link, what: "a frame before CONNACK" });
        }
        match frame {
            Frame::ConnAck(ack) => self.tap_connack(link, ack),
            Frame::SendAck(ack) => {
                self.tap_send_ack(link, ack);
                self.countdown_of(self.links[link as usize].node, Of::Acks);
            }
            Frame::Recv(recv) => {
                self.tap_recv(link, recv);
                let (n, of_group) = (self.links[link as usize].node, recv.channel_type == channel_type::GROUP);
                self.countdown_to_hang(n, of_group);
                self.countdown_of(n, Of::Recvs);
                if of_group {
                    self.countdown_of(n, Of::GroupRecvs);
                }
            }
            Frame::Event(event) => self.tap_event(link, event),
            Frame::Pong => self.happened(Happened::PongOut { link }),
            Frame::Disconnect(d) => {
                self.seen.disconnects += 1;
                self.happened(Happened::Disconnect { link, reason: d.reason.0 });
            }
            _ => self.happened(Happened::Illegal { link, what: "a frame no server sends" }),
        }
    }

    fn tap_event(&mut self, link: LinkIx, event: &wukong_proto::Event) {
        let l = &self.links[link as usize];
        if !l.json && l.version < 5 {
            self.happened(Happened::Illegal { link, what: "an EVENT for a client that does not know it" });
        }
        if !wukong_proto::events::is_json(&event.data) {
            self.happened(Happened::Illegal { link, what: "an EVENT whose data are not JSON" });
        }
        match event.id.strip_prefix('e').and_then(|call| call.parse().ok()) {
            Some(call) => self.happened(Happened::EventOut { link, call }),
            None => self.happened(Happened::Illegal { link, what: "an EVENT that no back end sent" }),
        }
    }

    /// What a client sees, without times, ids and keys: equal for equal behaviour.
    fn see(&mut self, frame: &Frame) {
        let v = &mut self.visible;
        v.num(frame.kind() as u64);
        match frame {
            Frame::ConnAck(a) => v.num(u64::from(a.reason.0)),
            Frame::SendAck(a) => {
                v.num(u64::from(a.client_seq));
                v.num(a.message_seq);
                v.num(u64::from(a.reason.0));
            }
            Frame::Recv(r) => {
                v.num(r.message_seq);
                v.bytes(r.client_msg_no.as_bytes());
                v.bytes(r.channel_id.as_bytes());
                v.num(u64::from(r.flags.0));
            }
            _ => {}
        }
    }

    fn tap_connack(&mut self, link: LinkIx, ack: &ConnAck) {
        let l = &self.links[link as usize];
        let twice = l.connected;
        let device = &self.devices[l.device as usize];
        if twice {
            self.happened(Happened::Illegal { link, what: "a second CONNACK" });
            return;
        }
        let user = device.user;
        let json = device.json;
        let version_right = ack.server_version == (json || device.version >= 4).then_some(device.version.min(6));
        let key = device.key;
        if !version_right {
            self.happened(Happened::Illegal { link, what: "a CONNACK with the wrong version byte" });
        }
        if ack.reason == ReasonCode::SUCCESS {
            let keys = self.keys[key].keys(&ack.server_key, &ack.salt).ok();
            // JSON-RPC is never encrypted.
            if keys.is_none() != json {
                self.happened(Happened::Illegal {
                    link,
                    what: "a CONNACK without usable keys, or with keys for JSON-RPC",
                });
            }
            let visitor = wukong_check::history::model::verdict::is_visitor(&self.history.users[user as usize]);
            if self.links[link as usize].wrong_token && !visitor {
                self.happened(Happened::Illegal { link, what: "a CONNACK for a token that was never stored" });
            }
            let l = &mut self.links[link as usize];
            l.connected = true;
            l.keys = keys;
            // What the keys make of nothing tells them apart.
            if let Some(keys) = &l.keys
                && !self.seen.sessions.insert(keys.encrypt(b""))
            {
                self.happened(Happened::Illegal { link, what: "keys of another connection" });
            }
        }
        *self.seen.connacks.entry(ack.reason.0).or_default() += 1;
        self.happened(Happened::Connack { link, reason: ack.reason.0 });
    }

    fn tap_send_ack(&mut self, link: LinkIx, ack: &SendAck) {
        if !self.mode.oracles {
            return;
        }
        let mut wrong = Wrongs::default();
        let l = &self.links[link as usize];
        let device = &self.devices[l.device as usize];
        let version = device.version.min(6);
        let asked = (ack.client_seq as usize).checked_sub(1).and_then(|i| device.sent.get(i)).copied();
        let Some(intent) = asked else {
            self.happened(Happened::Illegal { link, what: "a SENDACK for a client_seq never sent" });
            return;
        };
        let i = &self.history.intents[intent as usize];
        if version >= 6 && !device.json && ack.client_msg_no != i.no {
            wrong.0 |= Wrongs::UNASKED;
        }
        if ack.reason == ReasonCode::SUCCESS {
            let (channel, no, conflict) = (i.channel, i.no.clone(), i.wrong);
            match channel {
                Some(_) if i.flags.no_persist() && matches!(conflict, Wrong::Nothing) => {}
                Some(channel) if !matches!(conflict, Wrong::Signature | Wrong::Size) => {
                    let record = self.judge_row(channel, ack.message_seq, ack.message_id, &mut wrong);
                    if record.is_some_and(|r| {
                        r.client_msg_no != no || r.from_uid != self.history.users[i_from(self, intent)]
                    }) {
                        wrong.0 |= Wrongs::OTHER_ROW;
                    }
                    if ack.message_seq == 1 && !self.members_stand(channel) {
                        wrong.0 |= Wrongs::NO_MEMBERSHIP;
                    }
                    self.note_acked(channel, ack.message_seq);
                }
                _ => wrong.0 |= Wrongs::UNASKED,
            }
        }
        let (id, seq, reason) = (ack.message_id, ack.message_seq, ack.reason.0);
        *self.seen.reasons.entry(reason).or_default() += 1;
        self.happened(Happened::AckOut { link, intent, id, seq, reason, wrong });
    }

    /// An API call was answered.
    pub fn answered(&mut self, call: CallId, answer: ApiAnswer) {
        if self.archivist_takes(call, &answer) {
            return;
        }
        let now = self.now;
        let Some(c) = self.history.calls.get(call.0 as usize) else {
            self.violation("CALL", format!("an answer to call {call}, which never was made"));
            return;
        };
        if c.ended.is_some() {
            self.violation("CALL", format!("a second answer to call {call}"));
            return;
        }
        let channels: Vec<_> = c.bounds.iter().map(|(c, _, _)| *c).collect();
        self.narrate(format_args!("call {call} is answered {answer:?}"));
        let mut durable = true;
        let mut highest = Vec::with_capacity(channels.len());
        if self.mode.oracles {
            for channel in &channels {
                let (_, written) = self.bounds(*channel);
                highest.push(written);
            }
            if let (ApiAnswer::Messages(page), Some(channel)) = (&answer, channels.first()) {
                durable = page.messages.iter().all(|m| self.is_durable(*channel, m.seq, m.message_id));
            }
        }
        self.tap_sent(call, &answer);
        // What was given up here may still be carried out at another node.
        if self.nodes.len() > 1 && matches!(answer, ApiAnswer::Refused(_)) {
            highest.fill(u64::MAX);
        }
        let wall = self.calendars();
        let c = &mut self.history.calls[call.0 as usize];
        c.wall = (c.wall.0.min(wall.0), c.wall.1.max(wall.1));
        c.bounds.iter_mut().zip(highest).for_each(|(b, h)| b.2 = h);
        c.durable = durable;
        c.ended = Some(now);
        c.answer = Some(answer);
        self.call_ends(call);
    }

    /// A message of the API was answered for: it stands by then.
    fn tap_sent(&mut self, call: CallId, answer: &ApiAnswer) {
        let (ApiAnswer::Sent(sent), Some(intent)) = (answer, self.history.calls[call.0 as usize].intent) else {
            return;
        };
        if !self.mode.oracles {
            return;
        }
        *self.seen.reasons.entry(sent.reason.0).or_default() += 1;
        let i = &self.history.intents[intent as usize];
        let Some(channel) = i.channel.filter(|_| sent.reason == ReasonCode::SUCCESS && sent.seq > 0) else { return };
        let mut wrong = Wrongs::default();
        let given = i.no.is_empty() || i.no == sent.client_msg_no;
        let record = self.judge_row(channel, sent.seq, sent.message_id, &mut wrong);
        if !given || record.is_some_and(|r| r.client_msg_no != sent.client_msg_no) {
            wrong.0 |= Wrongs::OTHER_ROW;
        }
        if sent.seq == 1 && !self.members_stand(channel) {
            wrong.0 |= Wrongs::NO_MEMBERSHIP;
        }
        self.note_acked(channel, sent.seq);
        self.history.calls[call.0 as usize].wrong = wrong;
    }

    /// The process died: calls in flight were lost. Token calls are made again: devices use the token already.
    pub(super) fn lose_calls(&mut self, n: usize) {
        let mut lost = Vec::new();
        for (i, c) in self.history.calls.iter_mut().enumerate().rev().take(5_000) {
            if c.node == n && c.ended.is_none() && !c.lost {
                c.lost = true;
                lost.push(CallId(i as u64));
            }
        }
        lost.into_iter().for_each(|call| self.call_ends(call));
    }
}

fn i_from<M>(w: &World<M>, intent: u32) -> usize {
    w.history.intents[intent as usize].from as usize
}
