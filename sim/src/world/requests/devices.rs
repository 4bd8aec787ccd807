//! The devices of the request workload. They opt in to hints, subscribe, stop reading and go offline.

use crate::state_machine::SimStateMachine;
use crate::world::client::DeviceState;
use crate::world::{Event, World};
use bytes::Bytes;
use wukong_check::clock::{MS, SEC};
use wukong_check::generator::{CONNECTED_USERS, USERS};
use wukong_check::history::ConnIx;
use wukong_check::rng::Rng;
use wukong_core::ids::ChannelKey;
use wukong_proto::hints::{HINT_MESSAGE_ID, Hint, HintTopic};
use wukong_proto::jsonrpc::{put_event_request, put_sub};
use wukong_proto::mark_read::parse_result;
use wukong_proto::{Frame, ReasonCode, Sub, Text, encode_event, encode_sub};

#[derive(Clone, Copy, Debug)]
pub(super) struct ChatDevice {
    /// Index into `World::devices`.
    pub device: u32,
    /// The last connection that has sent its opt-ins and its SUB.
    conn: Option<ConnIx>,
    /// The device does not connect before this time.
    offline_until: u64,
}

impl<M: SimStateMachine> World<M> {
    /// Adds a device for each connected user, and a second one for the first user.
    pub(super) fn add_chat_devices(&mut self) {
        let mut rng = Rng::fork(self.scenario.seed, "chat devices", 0);
        for (uid, flag) in USERS[..CONNECTED_USERS].iter().map(|uid| (*uid, 0)).chain([(USERS[0], 1)]) {
            let user = self.history.intern_user(uid);
            self.requests.devices.push(ChatDevice { device: self.devices.len() as u32, conn: None, offline_until: 0 });
            let d = self.add_device(user, &format!("dev{flag}"), flag, rng.between(5, 6) as u8);
            d.json = rng.chance(300);
            // The server keeps a copy of each unacknowledged RECV, which a recall must stop.
            d.ack_share = 800;
        }
    }

    /// Connects the devices whose offline time has ended. Most new connections opt in and subscribe.
    pub(super) fn set_up_chat_conns(&mut self) {
        for index in 0..self.requests.devices.len() {
            let ChatDevice { device, conn: known, offline_until } = self.requests.devices[index];
            let d = &mut self.devices[device as usize];
            match d.state {
                DeviceState::Disconnected if !d.wants_connection && self.now >= offline_until => {
                    d.wants_connection = true;
                    self.schedule_reconnect(device);
                }
                DeviceState::Active(conn) if known != Some(conn) && self.requests.setup.is_empty() => {
                    self.requests.devices[index].conn = Some(conn);
                    let mut rng = d.rng.clone();
                    let topics = Vec::from_iter(HintTopic::ALL.into_iter().filter(|_| rng.chance(600)));
                    topics.into_iter().for_each(|topic| self.send_opt_in(conn, topic, true));
                    if rng.chance(800) {
                        self.send_sub(conn, self.room(), Sub::SUBSCRIBE, "0".into());
                    }
                }
                _ => {}
            }
        }
    }

    fn room(&self) -> ChannelKey {
        ChannelKey { id: "chat-room".into(), kind: self.scenario.requests.room_type }
    }

    /// Lets a random device act, if it is logged in. `number` is unique.
    pub(super) fn run_chat_device_action(&mut self, rng: &mut Rng, number: u64) {
        let index = rng.index(self.requests.devices.len());
        let ChatDevice { device, conn, .. } = self.requests.devices[index];
        let Some(conn) = conn.filter(|conn| self.devices[device as usize].state == DeviceState::Active(*conn)) else {
            return;
        };
        let is_on = rng.chance(600);
        let sub_no = |part: u8| Text::from(format!("{}{part}", number + 1));
        match rng.weighted(&[24, 8, 4, 4, 12, 4, 6]) {
            0 => self.send_sub(conn, self.room(), Sub::SUBSCRIBE, sub_no(0)),
            1 => self.send_sub(conn, self.room(), Sub::UNSUBSCRIBE, sub_no(0)),
            // UNSUB and SUB alternate without waiting for their SUBACKs.
            2 => (0..3 + u8::from(is_on)).for_each(|i| self.send_sub(conn, self.room(), (i + 1) % 2, sub_no(i))),
            3 => self.send_sub(conn, rng.pick(&self.requests.pools.channels).clone(), Sub::SUBSCRIBE, sub_no(0)),
            4 => self.send_opt_in(conn, *rng.pick(&HintTopic::ALL), is_on),
            5 => {
                self.set_frozen(conn, true);
                // `run_scenario_step` interprets this index as "unfreeze `conn`".
                self.schedule(rng.between(100 * MS, 8 * SEC), Event::ScenarioStep { index: u32::MAX - conn });
            }
            _ => {
                self.requests.devices[index].offline_until = self.now + rng.below(4 * SEC);
                self.devices[device as usize].wants_connection = false;
                self.abort_conn(conn, is_on);
            }
        }
    }

    fn send_sub(&mut self, conn: ConnIx, key: ChannelKey, action: u8, sub_no: Text) {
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
        self.trace_chat_frame(conn, &frame);
        self.history.requests.frames.push((self.now, conn, frame));
    }

    /// Records a frame of the server if it belongs to this workload, and returns `true` in that case. The tap reports a
    /// hint or a SUBACK for any other device as a protocol violation.
    pub(in crate::world) fn try_take_chat_frame(&mut self, conn: ConnIx, frame: &Frame) -> bool {
        let is_own = self.requests.has_device(self.conns[conn as usize].device);
        if !is_own && !matches!(frame, Frame::Recv(recv) if recv.message_id == HINT_MESSAGE_ID) {
            return false;
        }
        if let Frame::Event(event) = frame
            && let Some(reason) = parse_result(event)
        {
            self.on_mark_read_result(conn, &event.id, reason);
            return true;
        }
        let c = &self.conns[conn as usize];
        let mut recorded = frame.clone();
        match &mut recorded {
            Frame::Recv(recv) => {
                if let Some(keys) = &c.keys {
                    recv.payload = keys.decrypt(&recv.payload).map(Bytes::from).unwrap_or_default();
                }
                // The model checks a command like the event of its hint. Other workloads have no model of hints.
                if recv.message_id == HINT_MESSAGE_ID {
                    let Some(event) = Hint::command_to_event(&recv.payload) else { return false };
                    self.coverage.hit("hint sent as command");
                    recorded = Frame::Event(event);
                }
            }
            Frame::SubAck(ack) if ack.sub_no.is_empty() => self.coverage.hit("subscription revoked"),
            Frame::SubAck(ack) if ack.reason != ReasonCode::SUCCESS => self.coverage.hit("SUB rejected"),
            Frame::SubAck(_) | Frame::Event(_) => {}
            _ => return false,
        }
        if is_own {
            self.record_chat_frame(conn, recorded);
        }
        true
    }
}
