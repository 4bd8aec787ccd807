//! The devices of the chat workload. They opt in to hints, subscribe, stop reading and go offline.

use super::followers::Follower;
use super::{GROUP, ROOM};
use crate::state_machine::SimStateMachine;
use crate::world::client::DeviceState;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::ConnIx;
use wukong_check::history::chat::{OUTSIDERS, PREFIX, members};
use wukong_core::ids::channel_type;
use wukong_proto::hints::{HINT_MESSAGE_ID, Hint, HintTopic};
use wukong_proto::jsonrpc::{put_event_request, put_sub};
use wukong_proto::{Frame, ReasonCode, Recv, Sub, Text, encode_event, encode_sub};

/// The topics that the main random stream chooses from. A further entry would change the run of every saved scenario.
const TOPICS: [HintTopic; 5] = [
    HintTopic::MessageUpdates,
    HintTopic::ReadReceipts,
    HintTopic::ConversationSettings,
    HintTopic::Reactions,
    HintTopic::Groups,
];

#[derive(Debug)]
pub struct ChatDevice {
    /// Index into `World::devices`.
    device: u32,
    /// The last connection that has sent its opt-ins and its SUB.
    pub conn: Option<ConnIx>,
    /// The device does not connect before this time.
    offline_until: u64,
    /// The indexes of the device's followers, by channel type.
    followers: BTreeMap<u8, usize>,
}

impl<M: SimStateMachine> World<M> {
    /// Adds three devices of members and three of non-members. The third member is always offline.
    pub(super) fn add_chat_devices(&mut self) {
        let pair = members(channel_type::PERSON);
        let [x, y] = OUTSIDERS;
        for (uid, flag) in [(pair[0], 0), (pair[0], 1), (pair[1], 0), (x, 0), (x, 1), (y, 0)] {
            let user = self.history.intern_user(uid);
            let device = self.devices.len() as u32;
            let chat = &mut self.chat;
            let mut followers = BTreeMap::new();
            for (index, channel) in chat.channels.iter().enumerate().filter(|(i, _)| *i == ROOM || pair.contains(&uid))
            {
                followers.insert(channel.key.kind, chat.followers.len());
                chat.followers.push(Follower::new(index, channel.locator(uid)));
            }
            chat.devices.push(ChatDevice { device, conn: None, offline_until: 0, followers });
            let version = chat.rng.between(5, 6) as u8;
            let json = chat.rng.chance(300);
            let d = self.add_device(user, &format!("dev{flag}"), flag, version);
            // The server keeps a copy of each unacknowledged RECV, which a recall must stop.
            d.json = json;
            d.ack_share = 800;
        }
    }

    /// Connects the devices whose offline time has ended. Most new connections opt in and subscribe.
    pub(super) fn set_up_chat_conns(&mut self) {
        for index in 0..self.chat.devices.len() {
            let ChatDevice { device, conn: known, offline_until, .. } = self.chat.devices[index];
            let d = &mut self.devices[device as usize];
            match d.state {
                DeviceState::Disconnected if !d.wants_connection && self.now >= offline_until => {
                    d.wants_connection = true;
                    self.schedule_reconnect(device);
                }
                DeviceState::Active(conn) if known != Some(conn) && self.chat.channels[ROOM].is_created => {
                    self.chat.devices[index].conn = Some(conn);
                    if self.scenario.chat.pins && self.chat.pin_rng.chance(600) {
                        self.send_opt_in(conn, HintTopic::Pins, true);
                    }
                    for topic in TOPICS {
                        if self.chat.rng.chance(600) {
                            self.send_opt_in(conn, topic, true);
                        }
                    }
                    if self.chat.rng.chance(800) {
                        self.send_sub(conn, ROOM, Sub::SUBSCRIBE);
                    }
                }
                _ => {}
            }
        }
    }

    /// Lets a random device act, if it is logged in.
    pub(super) fn run_chat_device_action(&mut self) {
        let chat = &mut self.chat;
        let think = self.scenario.chat.think.0;
        let index = chat.rng.index(chat.devices.len());
        let rng = &mut chat.rng;
        let d = &mut chat.devices[index];
        let Some(conn) = d.conn.filter(|c| self.devices[d.device as usize].state == DeviceState::Active(*c)) else {
            return;
        };
        let followers: Vec<usize> = d.followers.values().copied().collect();
        let topic = *rng.pick(&TOPICS);
        let is_on = rng.chance(600);
        let follower = *rng.pick(&followers);
        match rng.weighted(&[40, 20, 8, 4, 4, 10, 6, 6]) {
            0 => chat.start_sync(follower),
            1 => self.send_sub(conn, ROOM, Sub::SUBSCRIBE),
            2 => self.send_sub(conn, ROOM, Sub::UNSUBSCRIBE),
            // UNSUB and SUB alternate without waiting for their SUBACKs.
            3 => (0..3 + u8::from(is_on)).for_each(|i| self.send_sub(conn, ROOM, (i + 1) % 2)),
            4 => self.send_sub(conn, GROUP, Sub::SUBSCRIBE),
            5 => self.send_opt_in(conn, topic, is_on),
            6 => {
                let delay = rng.between(100 * MS, 8 * SEC);
                self.set_frozen(conn, true);
                // `run_scenario_step` interprets this index as "unfreeze `conn`".
                self.schedule(delay, Event::ScenarioStep { index: u32::MAX - conn });
            }
            _ => {
                d.offline_until = self.now + rng.below(100 * think);
                self.devices[d.device as usize].wants_connection = false;
                followers.iter().for_each(|follower| chat.followers[*follower].was_offline = true);
                self.abort_conn(conn, is_on);
            }
        }
    }

    fn send_sub(&mut self, conn: ConnIx, channel: usize, action: u8) {
        let sub_no = Text::from(self.chat.next_number().to_string());
        let key = self.chat.channels[channel].key.clone();
        let sub = Sub { sub_no, channel_id: key.id, channel_type: key.kind, action, ..Sub::default() };
        if self.conns[conn as usize].json {
            put_sub(&sub.sub_no, &sub, self.client_buffer(conn));
        } else {
            encode_sub(&sub, self.client_buffer(conn)).expect("the fields of the SUB are short");
        }
        self.record_chat_frame(conn, Frame::Sub(sub));
        self.flush_to_server(conn);
    }

    fn send_opt_in(&mut self, conn: ConnIx, topic: HintTopic, is_on: bool) {
        let event = topic.enable_event(is_on);
        if self.conns[conn as usize].json {
            put_event_request(&Text::EMPTY, &event, self.client_buffer(conn));
        } else {
            encode_event(&event, self.client_buffer(conn)).expect("the fields of the EVENT are short");
        }
        self.record_chat_frame(conn, Frame::Event(event));
        self.flush_to_server(conn);
    }

    fn record_chat_frame(&mut self, conn: ConnIx, frame: Frame) {
        self.log_event(format_args!("conn {conn}: {frame:?}"));
        self.history.chat.frames.push((self.now, conn, frame));
    }

    /// Records a frame of the server if it belongs to this workload, and returns `true` in that case. The tap reports a
    /// hint or a SUBACK for any other device as a protocol violation.
    pub(in crate::world) fn try_take_chat_frame(&mut self, conn: ConnIx, frame: &Frame) -> bool {
        if let Frame::Recv(Recv { message_id: HINT_MESSAGE_ID, payload, .. }) = frame
            && let Some(Ok(payload)) = self.conns[conn as usize].keys.as_ref().map(|keys| keys.decrypt(payload))
            && let Some(event) = Hint::command_to_event(&Bytes::from(payload))
        {
            // The oracles check a command like the event of its hint. Other workloads have no model of hints.
            if self.try_take_chat_frame(conn, &Frame::Event(event)) {
                self.coverage.hit("hint sent as command");
            }
            return true;
        }
        if self.try_take_joiner_frame(conn, frame) {
            return true;
        }
        let c = &self.conns[conn as usize];
        let Some(device) = self.chat.devices.iter().find(|d| d.device == c.device) else { return false };
        let mut recorded = frame.clone();
        match &mut recorded {
            Frame::Recv(Recv { client_msg_no, payload, .. }) if client_msg_no.starts_with(PREFIX) => {
                if let Some(keys) = &c.keys {
                    *payload = keys.decrypt(payload).map(Bytes::from).unwrap_or_default();
                }
            }
            Frame::SubAck(ack) if ack.sub_no.is_empty() && ack.reason != ReasonCode::IN_BLACKLIST => {
                self.coverage.hit("room closed with subscribers");
            }
            Frame::SubAck(ack) if ack.sub_no.is_empty() => self.coverage.hit("subscription revoked"),
            Frame::SubAck(ack) if ack.reason != ReasonCode::SUCCESS => self.coverage.hit("SUB rejected"),
            Frame::SubAck(_) => {}
            Frame::Event(event) => {
                // Hints are best effort, so the device may ignore most of them.
                if let Some((_, kind, Hint::MessageUpdated { .. })) = Hint::parse(event)
                    && let Some(follower) = device.followers.get(&kind).copied()
                    && self.phase == Phase::Active
                    && c.client_open
                    && self.chat.rng.chance(200)
                {
                    self.chat.start_sync(follower);
                }
            }
            _ => return false,
        }
        self.record_chat_frame(conn, recorded);
        true
    }
}
