//! Actions that simulated devices start by themselves: logins, pings, random actions and the `step` lines of a
//! scenario.
//!
//! A population is a set of generated users whose devices share one configuration. The *active phase* is the part of a
//! run in which the workload and the faults run. A *frozen* connection is one whose client has stopped reading.
//! Probabilities are in per mille.

use super::DeviceState;
use super::json::{CONNECT_ID, DISCONNECT_ID, PING_ID};
use super::send::Draft;
use crate::state_machine::SimStateMachine;
use crate::world::net::InputMarker;
use crate::world::{Event, Phase, World};
use bytes::BufMut;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ConnIx, MANAGER_TOKEN, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::script::Action;
use wukong_client::session::{Login, Session};
use wukong_core::api::{ApiRequest, ConversationSync, MessageSync, SetToken};
use wukong_proto::jsonrpc::{put_connect, put_disconnect_request, put_ping};
use wukong_proto::{Actor, Connect, Disconnect, Flags, Text, encode_disconnect, encode_ping};

/// Mean reconnect backoff of a device that belongs to no population, in nanoseconds.
const DEFAULT_BACKOFF: u64 = 200 * MS;
/// After this many consecutive connection failures, the mean backoff is raised to at least `DEFAULT_BACKOFF`. While the
/// token interceptor is unavailable, every login fails, and millions of fast retries would test nothing new.
const FAST_RECONNECTS_MAX: u32 = 5_000;

/// Byte sequences that violate the binary protocol. Each one makes the server close the connection (wire-protocol 10).
const GARBAGE: [&[u8]; 6] = [
    // Reserved frame type 0.
    &[0x00, 0x00],
    // Unassigned frame type 13.
    &[0xD0, 0x01, 0x00],
    // SEND with an empty body.
    &[0x30, 0x00],
    // SEND whose length field is too long.
    &[0x30, 0x80, 0x80, 0x80, 0x80],
    // RECVACK with a truncated body.
    &[0x60, 0x0B, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    // CONNACK, which only the server may send.
    &[0x20, 0x00],
];

impl<M: SimStateMachine> World<M> {
    /// Runs the next scripted or random action of a device in a population, and schedules the following one.
    pub(crate) fn on_device_action(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        if self.phase != Phase::Active {
            return;
        }
        let Some(p) = d.population.and_then(|p| self.scenario.populations.get(p)).cloned() else { return };
        let name = d.name.clone();
        let state = d.state;
        let mut schedule = self.schedule_rng(&name);
        self.schedule(schedule.around(p.think.0), Event::DeviceAction { device });
        let conn = if let DeviceState::Active(conn) = state { Some(conn) } else { None };
        if p.scripted_sends > 0 {
            return conn.into_iter().for_each(|conn| self.run_script_step(device, conn));
        }
        let conn = conn.filter(|_| !self.is_workload_paused() && self.now >= self.devices[device as usize].idle_until);
        let weights = [p.send, p.abort, p.disconnect, p.idle, p.garbage, p.freeze, p.sync, p.set_token, p.command_sync];
        let choice = schedule.weighted(&weights);
        let is_burst = choice == 0 && !schedule.chance(p.resend_acked);
        // Each message of a burst is an action.
        let count = if is_burst { schedule.between(1, u64::from(p.burst.max(1))) } else { 1 };
        let mut has_sent = false;
        for _ in 0..count {
            let (Some(rng), Some(conn)) = (self.next_action(&name, conn.is_some()), conn) else { continue };
            self.devices[device as usize].rng = rng;
            if is_burst {
                self.send_random_message(device, conn, &p);
                has_sent = true;
            } else {
                self.run_random_action(device, conn, choice);
            }
        }
        if let Some(conn) = conn.filter(|_| has_sent) {
            self.maybe_send_late_acks(device, conn);
            self.flush_to_server(conn);
        }
    }

    /// Runs an action other than a new message. `choice` is the index of its weight in `on_device_action`.
    fn run_random_action(&mut self, device: u32, conn: ConnIx, choice: usize) {
        match choice {
            0 => self.resend_acked(device),
            1 => {
                let server_notified = self.devices[device as usize].rng.chance(800);
                self.abort_conn(conn, server_notified);
            }
            2 => self.send_disconnect(conn),
            3 => {
                let d = &mut self.devices[device as usize];
                d.idle_until = self.now + d.rng.between(5 * SEC, 400 * SEC);
            }
            4 if self.devices[device as usize].rng.chance(400) => self.send_ignored_frame(device, conn),
            4 => self.send_garbage(device, conn),
            5 => {
                let delay = self.devices[device as usize].rng.between(100 * MS, 20 * SEC);
                self.set_frozen(conn, true);
                // `run_scenario_step` interprets this index as "unfreeze `conn`".
                self.schedule(delay, Event::ScenarioStep { index: u32::MAX - conn });
            }
            6 => self.send_random_sync(device),
            7 => self.rotate_token(device),
            _ => {
                let user = self.devices[device as usize].user;
                self.sync_commands(user);
            }
        }
    }

    pub(crate) fn send_disconnect(&mut self, conn: ConnIx) {
        let json = self.conns[conn as usize].json;
        let out = self.client_buffer(conn);
        if json {
            put_disconnect_request(&DISCONNECT_ID, &Disconnect::default(), out);
        } else {
            let _ = encode_disconnect(&Disconnect::default(), out);
        }
        self.add_marker(conn, InputMarker::End);
        self.flush_to_server(conn);
    }

    /// Sends bytes that violate the protocol.
    pub(crate) fn send_garbage(&mut self, device: u32, conn: ConnIx) {
        self.coverage.garbage += 1;
        if self.conns[conn as usize].json {
            return self.send_json_garbage(device, conn);
        }
        let bytes = *self.devices[device as usize].rng.pick(&GARBAGE);
        self.client_buffer(conn).put_slice(bytes);
        self.add_marker(conn, InputMarker::End);
        self.flush_to_server(conn);
    }

    /// Sends a PING and schedules the next one. During the active phase, only devices with `sends_pings` do so. After
    /// it, all devices do.
    pub(crate) fn on_ping_timer(&mut self, device: u32, conn: ConnIx) {
        let d = &self.devices[device as usize];
        if d.state != DeviceState::Active(conn) || !(d.sends_pings || self.phase > Phase::Active) {
            return;
        }
        self.send_ping(conn);
        self.schedule(60 * SEC, Event::Ping { device, conn });
    }

    pub(crate) fn send_ping(&mut self, conn: ConnIx) {
        let json = self.conns[conn as usize].json;
        let out = self.client_buffer(conn);
        if json {
            put_ping(&PING_ID, out);
        } else {
            encode_ping(out);
        }
        self.add_marker(conn, InputMarker::Ping);
        self.flush_to_server(conn);
    }

    /// Opens a connection and sends CONNECT, if the device is disconnected and still wants a connection.
    pub(crate) fn reconnect(&mut self, device: u32) {
        let d = &self.devices[device as usize];
        if !d.wants_connection || d.state != DeviceState::Disconnected {
            return;
        }
        let Some(conn) = self.open_conn(device) else {
            self.schedule_reconnect(device);
            return;
        };
        if self.phase == Phase::Active && self.maybe_skip_login(device, conn) {
            return;
        }
        let d = &mut self.devices[device as usize];
        // In the active phase, 5% of the logins use a wrong token. This does not apply to an impostor, which is a
        // device that never has a valid token. Its token is chosen separately below.
        let wrong_token =
            self.scenario.node.token_auth && self.phase == Phase::Active && d.rng.chance(50) && !d.is_impostor;
        let client_timestamp = self.wall_ms(self.conns[conn as usize].node) as i64;
        let d = &mut self.devices[device as usize];
        d.state = DeviceState::Connecting(conn);
        d.unacked.clear();
        let uid = self.history.users[d.user as usize].clone();
        let token = match d.is_impostor {
            true if !d.token.is_empty() => d.token.clone(),
            true => d.rng.pick(&["", "no such token", MANAGER_TOKEN].map(Text::from_static)).clone(),
            false if wrong_token => Text::from_static("no such token"),
            false => d.token.clone(),
        };
        let info = &mut self.history.conns[conn as usize];
        info.token = Some(token.clone());
        let version = d.version;
        let device_flag = d.flag;
        let device_id = d.id.clone();
        self.conns[conn as usize].wrong_token = wrong_token;
        let key_pair = self.key_pair(device);
        if self.conns[conn as usize].json {
            let flags = Flags::default();
            let client_key = key_pair.public().clone();
            let connect = Connect { flags, version, device_flag, device_id, uid, token, client_timestamp, client_key };
            put_connect(&CONNECT_ID, &connect, self.client_buffer(conn));
        } else {
            let [uid, token, device_id] = [uid, token, device_id].map(|text| text.to_string());
            let login = Login { uid, token, device_flag, device_id, version };
            let session = Session::start_with(&login, key_pair, client_timestamp, self.client_buffer(conn));
            self.conns[conn as usize].session = session.ok().map(Box::new);
        }
        self.maybe_send_before_connack(device, conn);
        self.flush_to_server(conn);
        self.maybe_close_early(device, conn);
    }

    /// Randomly aborts the connection before CONNACK arrives.
    fn maybe_close_early(&mut self, device: u32, conn: ConnIx) {
        let d = &mut self.devices[device as usize];
        let share = d.population.and_then(|p| self.scenario.populations.get(p)).map_or(0, |p| p.early_close);
        if self.phase == Phase::Active && d.rng.chance(share) {
            let server_notified = d.rng.chance(900);
            self.coverage.closed_before_connack += 1;
            self.abort_conn(conn, server_notified);
        }
    }

    /// Randomly leaves the connection without a login: the device sends nothing, or no complete and valid CONNECT.
    /// Returns `true` if the login was skipped.
    fn maybe_skip_login(&mut self, device: u32, conn: ConnIx) -> bool {
        let d = &mut self.devices[device as usize];
        let share = d.population.and_then(|p| self.scenario.populations.get(p)).map_or(0, |p| p.no_login);
        if !d.rng.chance(share) {
            return false;
        }
        d.state = DeviceState::Connecting(conn);
        if !d.json && d.rng.chance(500) {
            // The first 3 bytes of a CONNECT that declares a 32-byte body.
            self.client_buffer(conn).put_slice(&[0x10, 0x20, 0x05]);
            self.flush_to_server(conn);
        } else if d.rng.chance(700) {
            self.send_invalid_handshake(device, conn);
        }
        self.coverage.no_login += 1;
        true
    }

    /// Simulates a reconnect storm: aborts all logged-in connections of a population at once. Also schedules the next
    /// storm.
    pub(crate) fn on_reconnect_storm(&mut self, population: usize) {
        let interval = self.scenario.populations[population].storm.0;
        if self.phase != Phase::Active || interval == 0 {
            return;
        }
        self.schedule(interval, Event::ReconnectStorm { population });
        let Some(mut rng) = self.next_action(&format!("storm{population}"), true) else { return };
        self.coverage.reconnect_storms += 1;
        for device in 0..self.devices.len() as u32 {
            let d = &self.devices[device as usize];
            let server_notified = rng.chance(700);
            if let (true, DeviceState::Active(conn)) = (d.population == Some(population), d.state) {
                self.abort_conn(conn, server_notified);
            }
        }
    }

    /// Randomly sends an unencrypted message directly after CONNECT, without waiting for CONNACK.
    fn maybe_send_before_connack(&mut self, device: u32, conn: ConnIx) {
        if self.is_workload_paused() {
            return;
        }
        let d = &mut self.devices[device as usize];
        let share = d.population.and_then(|p| self.scenario.populations.get(p)).map_or(0, |p| p.unencrypted);
        if self.phase == Phase::Active && d.rng.chance(share * 4) && !d.peers.is_empty() {
            let user = d.user;
            let peer = *d.rng.pick(&d.peers);
            let channel = Some(self.history.intern_person_channel(user, peer));
            let intent = self.add_intent(device, Draft { channel, bytes: 8, ..Draft::default() });
            self.send(device, conn, intent, true);
            self.coverage.pipelined += 1;
        }
    }

    /// Schedules a reconnect after a random backoff, if the device wants a connection.
    pub(crate) fn schedule_reconnect(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        if !d.wants_connection {
            return;
        }
        let mean_backoff =
            d.population.and_then(|p| self.scenario.populations.get(p)).map_or(DEFAULT_BACKOFF, |p| p.backoff.0);
        d.connect_failures += 1;
        // The next connection must not depend on the device's latest action, which `sim shrink` may remove.
        d.reconnects += 1;
        d.rng = Rng::fork(self.scenario.seed, &d.name, u64::MAX - d.reconnects);
        let mean_backoff =
            if d.connect_failures > FAST_RECONNECTS_MAX { mean_backoff.max(DEFAULT_BACKOFF) } else { mean_backoff };
        let delay = if self.phase == Phase::Active { d.rng.around(mean_backoff) } else { d.rng.around(300 * MS) };
        self.schedule(delay, Event::Reconnect { device });
    }

    /// Replaces the token of the device with a new one. The device level of the new token (master or slave) is random.
    pub(crate) fn rotate_token(&mut self, device: u32) {
        let n = self.history.calls.len();
        let d = &mut self.devices[device as usize];
        let token = Text::from(format!("token {n}"));
        let level = u8::from(d.rng.chance(200));
        let user = d.user;
        let device_flag = d.flag;
        self.set_token(user, device_flag, token, level);
    }

    /// Gives `token` to all devices of `user` that have `device_flag`, except impostors, and calls the API to store it.
    /// The devices use the token immediately, before the call completes.
    pub(crate) fn set_token(&mut self, user: UserIx, device_flag: u8, token: Text, level: u8) {
        for d in &mut self.devices {
            if d.user == user && d.flag == device_flag && !d.is_impostor {
                d.token = token.clone();
            }
        }
        let uid = self.history.users[user as usize].clone();
        self.call(ApiRequest::SetToken(SetToken { uid, token, device_flag, device_level: level }), false, Vec::new());
    }

    /// Runs the scenario's `step` line with this index. The special index `u32::MAX - conn` unfreezes connection `conn`
    /// instead.
    pub(crate) fn run_scenario_step(&mut self, index: u32) {
        let Some(step) = self.scenario.steps.get(index as usize).cloned() else {
            let conn = u32::MAX - index;
            if (conn as usize) < self.conns.len() {
                self.set_frozen(conn, false);
            }
            return;
        };
        let Some(device) = self.scenario.devices.iter().position(|d| d.name == step.device) else { return };
        let device = device as u32;
        let f = &step.fields;
        let conn = match self.devices[device as usize].state {
            DeviceState::Active(conn) => Some(conn),
            DeviceState::Connecting(conn) if step.action == Action::Abort => Some(conn),
            _ => None,
        };
        let user = self.devices[device as usize].user;
        let peer = if f.to.is_empty() { user } else { self.history.intern_user(&f.to) };
        match (step.action, conn) {
            (Action::Connect, _) => {
                let d = &mut self.devices[device as usize];
                d.wants_connection = true;
                self.reconnect(device);
            }
            (Action::Send, _) => {
                for _ in 0..f.times {
                    let msg_no = (!f.msg_no.is_empty()).then(|| Text::from(f.msg_no.as_str()));
                    let channel = Some(self.history.intern_person_channel(user, peer));
                    let draft = Draft { channel, msg_no, bytes: f.bytes, ..Draft::default() };
                    let intent = self.add_intent(device, draft);
                    if let Some(conn) = conn {
                        self.send(device, conn, intent, false);
                    }
                }
                if let Some(conn) = conn {
                    self.flush_to_server(conn);
                }
            }
            (Action::Acks, _) => self.devices[device as usize].ack_share = if f.on { 1000 } else { 0 },
            (Action::Ping, Some(conn)) => self.send_ping(conn),
            (Action::Abort, Some(conn)) => {
                self.devices[device as usize].wants_connection = f.on;
                self.abort_conn(conn, true);
            }
            (Action::Disconnect, Some(conn)) => {
                self.devices[device as usize].wants_connection = false;
                self.send_disconnect(conn);
            }
            (Action::Garbage, Some(conn)) => self.send_garbage(device, conn),
            (Action::Freeze, Some(conn)) => self.set_frozen(conn, true),
            (Action::Unfreeze, Some(conn)) => self.set_frozen(conn, false),
            (Action::Sync, _) => {
                let channel = self.history.intern_person_channel(user, peer);
                let query = MessageSync {
                    start: f.start,
                    end: f.end,
                    limit: f.limit,
                    pull_up: f.up,
                    ..MessageSync::new(Actor::Backend)
                };
                self.sync_messages(user, channel, query, false);
            }
            (Action::Conversations, _) => {
                let query = ConversationSync { msg_count: f.limit, ..ConversationSync::default() };
                self.sync_conversations(user, query, false);
            }
            // The remaining actions need a logged-in connection, so skip the step.
            (_, None) => {}
        }
    }
}
