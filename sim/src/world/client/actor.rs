//! What devices do of their own accord.

use super::State;
use super::json::{CONNECT_ID, LEAVE_ID, PING_ID};
use super::say::Draft;
use crate::machine::Machine;
use crate::world::net::Mark;
use crate::world::{Event, Phase, World};
use bytes::BufMut;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{LinkIx, MANAGER_TOKEN, UserIx};
use wukong_check::scenario::Population;
use wukong_check::scenario::script::Action;
use wukong_client::session::{Login, Session};
use wukong_core::api::{ApiRequest, ConversationSync, MessageSync};
use wukong_proto::jsonrpc::{put_connect, put_leave, put_ping};
use wukong_proto::{Connect, Disconnect, Flags, Text, encode_disconnect, encode_ping};

/// Mean pause of a device before it connects again, if its population has none of its own.
const USUAL_BACKOFF: u64 = 200 * MS;
/// After so many failures in a row even the most eager device pauses as usual. Millions of logins at a dead token check show nothing new.
const EAGER_ATTEMPTS: u32 = 5_000;

/// Breaks of the protocol, each closing the connection (wire-protocol 10).
const GARBAGE: [&[u8]; 6] = [
    &[0x00, 0x00],
    &[0xD0, 0x01, 0x00],
    &[0x30, 0x00],
    &[0x30, 0x80, 0x80, 0x80, 0x80],
    &[0x60, 0x0B, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    &[0x20, 0x00],
];

impl<M: Machine> World<M> {
    /// A device of a population wakes up.
    pub(crate) fn act(&mut self, device: u32, life: u32) {
        let d = &mut self.devices[device as usize];
        if self.phase != Phase::Active || d.life != life {
            return;
        }
        let Some(p) = d.population.and_then(|p| self.sc.populations.get(p)).cloned() else { return };
        let mut next = d.rng.spread(p.think.0);
        if let (State::Active(link), 1..) = (d.state, p.sends) {
            self.follow_script(device, link);
        } else if let (State::Active(link), false) = (d.state, self.is_idle()) {
            next += self.choose(device, link, &p);
        }
        self.later(next, Event::Act { device, life });
    }

    fn choose(&mut self, device: u32, link: LinkIx, p: &Population) -> u64 {
        let weights = [p.send, p.cut, p.bye, p.idle, p.garbage, p.freeze, p.sync, p.token, p.commands];
        let rng = &mut self.devices[device as usize].rng;
        let choice = rng.weighted(&weights);
        match choice {
            0 => self.talk(device, link, p),
            1 => {
                let heard = self.devices[device as usize].rng.chance(800);
                self.cut(link, heard);
            }
            2 => self.bye(link),
            3 => return self.devices[device as usize].rng.between(5 * SEC, 400 * SEC),
            4 => self.garbage(device, link),
            5 => {
                let after = self.devices[device as usize].rng.between(100 * MS, 20 * SEC);
                self.freeze(link, true);
                self.later(after, Event::Step { index: u32::MAX - link });
            }
            6 => self.some_sync(device),
            7 => self.some_token(device),
            _ => {
                let user = self.devices[device as usize].user;
                self.command_sync(user);
            }
        }
        0
    }

    pub(crate) fn bye(&mut self, link: LinkIx) {
        let (json, out) = (self.links[link as usize].json, self.out(link));
        if json {
            put_leave(&LEAVE_ID, &Disconnect::default(), out);
        } else {
            let _ = encode_disconnect(&Disconnect::default(), out);
        }
        self.mark(link, Mark::End);
        self.flush_up(link);
    }

    pub(crate) fn garbage(&mut self, device: u32, link: LinkIx) {
        self.seen.garbage += 1;
        if self.links[link as usize].json {
            return self.json_garbage(device, link);
        }
        let bytes = *self.devices[device as usize].rng.pick(&GARBAGE);
        self.out(link).put_slice(bytes);
        self.mark(link, Mark::End);
        self.flush_up(link);
    }

    pub(crate) fn ping_timer(&mut self, device: u32, link: LinkIx) {
        let d = &self.devices[device as usize];
        if d.state != State::Active(link) || !(d.pings || self.phase > Phase::Active) {
            return;
        }
        self.ping(link);
        self.later(60 * SEC, Event::Ping { device, link });
    }

    pub(crate) fn ping(&mut self, link: LinkIx) {
        let (json, out) = (self.links[link as usize].json, self.out(link));
        if json {
            put_ping(&PING_ID, out);
        } else {
            encode_ping(out);
        }
        self.mark(link, Mark::Ping);
        self.flush_up(link);
    }

    /// Connects if the device still wants to and is not connected.
    pub(crate) fn reconnect(&mut self, device: u32, life: u32) {
        let d = &self.devices[device as usize];
        if d.life != life || !d.wanted || d.state != State::Off {
            return;
        }
        let Some(link) = self.open(device) else {
            self.come_back(device);
            return;
        };
        if self.phase == Phase::Active && self.silent(device, link) {
            return;
        }
        let d = &mut self.devices[device as usize];
        // Strangers choose among tokens of their own.
        let wrong_token = self.sc.node.tokens && self.phase == Phase::Active && d.rng.chance(50) && !d.stranger;
        let client_timestamp = self.wall_ms(self.links[link as usize].node) as i64;
        let d = &mut self.devices[device as usize];
        d.state = State::Connecting(link);
        d.unacked.clear();
        let uid = self.history.users[d.user as usize].clone();
        let token = match d.stranger {
            true => d.rng.pick(&["", "no such token", MANAGER_TOKEN].map(Text::from_static)).clone(),
            false if wrong_token => Text::from_static("no such token"),
            false => d.token.clone(),
        };
        let info = &mut self.history.links[link as usize];
        info.token = Some(token.clone());
        let (version, device_flag, device_id) = (d.version, d.flag, d.id.clone());
        self.links[link as usize].wrong_token = wrong_token;
        let pair = self.key_pair(device);
        if self.links[link as usize].json {
            let (flags, client_key) = (Flags::default(), pair.public().clone());
            let connect = Connect { flags, version, device_flag, device_id, uid, token, client_timestamp, client_key };
            put_connect(&CONNECT_ID, &connect, self.out(link));
        } else {
            let [uid, token, device_id] = [uid, token, device_id].map(|text| text.to_string());
            let login = Login { uid, token, device_flag, device_id, version };
            let session = Session::begin_with(&login, pair, client_timestamp, self.out(link));
            self.links[link as usize].session = session.ok().map(Box::new);
        }
        self.pipelined(device, link);
        self.flush_up(link);
        self.hang_up_early(device, link);
    }

    /// Some do not wait for the answer to their login.
    fn hang_up_early(&mut self, device: u32, link: LinkIx) {
        let d = &mut self.devices[device as usize];
        let share = d.population.and_then(|p| self.sc.populations.get(p)).map_or(0, |p| p.hang);
        if self.phase == Phase::Active && d.rng.chance(share) {
            let heard = d.rng.chance(900);
            self.seen.hung_up += 1;
            self.cut(link, heard);
        }
    }

    /// Some connect and say nothing, or do not finish what they say.
    fn silent(&mut self, device: u32, link: LinkIx) -> bool {
        let d = &mut self.devices[device as usize];
        let mute = d.population.and_then(|p| self.sc.populations.get(p)).map_or(0, |p| p.mute);
        if !d.rng.chance(mute) {
            return false;
        }
        d.state = State::Connecting(link);
        if !d.json && d.rng.chance(500) {
            self.out(link).put_slice(&[0x10, 0x20, 0x05]);
            self.flush_up(link);
        }
        self.seen.mute += 1;
        true
    }

    /// All connections of a population break.
    pub(crate) fn storm(&mut self, population: usize) {
        let every = self.sc.populations[population].storm.0;
        if self.phase != Phase::Active || every == 0 {
            return;
        }
        self.seen.storms += 1;
        for device in 0..self.devices.len() as u32 {
            let d = &mut self.devices[device as usize];
            if let (true, State::Active(link)) = (d.population == Some(population), d.state) {
                let heard = d.rng.chance(700);
                self.cut(link, heard);
            }
        }
        self.later(every, Event::Storm { population });
    }

    /// Some clients do not wait for CONNACK.
    fn pipelined(&mut self, device: u32, link: LinkIx) {
        let d = &mut self.devices[device as usize];
        let plain = d.population.and_then(|p| self.sc.populations.get(p)).map_or(0, |p| p.plain);
        if self.phase == Phase::Active && d.rng.chance(plain * 4) && !d.peers.is_empty() {
            let (user, peer) = (d.user, *d.rng.pick(&d.peers));
            let channel = Some(self.history.channel(user, peer));
            let intent = self.intend(device, Draft { channel, bytes: 8, ..Draft::default() });
            self.send(device, link, intent, true);
            self.seen.pipelined += 1;
        }
    }

    /// A device without connection tries again later.
    pub(crate) fn come_back(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        if !d.wanted {
            return;
        }
        let mean = d.population.and_then(|p| self.sc.populations.get(p)).map_or(USUAL_BACKOFF, |p| p.backoff.0);
        d.failures += 1;
        let mean = if d.failures > EAGER_ATTEMPTS { mean.max(USUAL_BACKOFF) } else { mean };
        let after = if self.phase == Phase::Active { d.rng.spread(mean) } else { d.rng.spread(300 * MS) };
        let life = d.life;
        self.later(after, Event::Reconnect { device, life });
    }

    pub(crate) fn some_token(&mut self, device: u32) {
        let n = self.history.calls.len();
        let d = &mut self.devices[device as usize];
        let token = Text::from(format!("token {n}"));
        let level = u8::from(d.rng.chance(200));
        let (user, device_flag) = (d.user, d.flag);
        self.set_token(user, device_flag, token, level);
    }

    pub(crate) fn set_token(&mut self, user: UserIx, device_flag: u8, token: Text, level: u8) {
        for d in &mut self.devices {
            if d.user == user && d.flag == device_flag && !d.stranger {
                d.token = token.clone();
            }
        }
        let uid = self.history.users[user as usize].clone();
        self.call(ApiRequest::SetToken { uid, token, device_flag, device_level: level }, false, Vec::new());
    }

    /// Steps of a script; large numbers end a freeze.
    pub(crate) fn scripted(&mut self, index: u32) {
        let Some(step) = self.sc.steps.get(index as usize).cloned() else {
            let link = u32::MAX - index;
            if (link as usize) < self.links.len() {
                self.freeze(link, false);
            }
            return;
        };
        let Some(device) = self.sc.devices.iter().position(|d| d.name == step.device) else { return };
        let device = device as u32;
        let f = &step.fields;
        let link = match self.devices[device as usize].state {
            State::Active(link) => Some(link),
            State::Connecting(link) if step.action == Action::Cut => Some(link),
            _ => None,
        };
        let user = self.devices[device as usize].user;
        let peer = if f.to.is_empty() { user } else { self.history.user(&f.to) };
        match (step.action, link) {
            (Action::Connect, _) => {
                let d = &mut self.devices[device as usize];
                d.wanted = true;
                let life = d.life;
                self.reconnect(device, life);
            }
            (Action::Send, _) => {
                for _ in 0..f.times {
                    let no = (!f.no.is_empty()).then(|| Text::from(f.no.as_str()));
                    let channel = Some(self.history.channel(user, peer));
                    let draft = Draft { channel, no, bytes: f.bytes, ..Draft::default() };
                    let intent = self.intend(device, draft);
                    if let Some(link) = link {
                        self.send(device, link, intent, false);
                    }
                }
                if let Some(link) = link {
                    self.flush_up(link);
                }
            }
            (Action::Acks, _) => self.devices[device as usize].acks = if f.on { 1000 } else { 0 },
            (Action::Ping, Some(link)) => self.ping(link),
            (Action::Cut, Some(link)) => {
                self.devices[device as usize].wanted = f.on;
                self.cut(link, true);
            }
            (Action::Bye, Some(link)) => {
                self.devices[device as usize].wanted = false;
                self.bye(link);
            }
            (Action::Garbage, Some(link)) => self.garbage(device, link),
            (Action::Freeze, Some(link)) => self.freeze(link, true),
            (Action::Thaw, Some(link)) => self.freeze(link, false),
            (Action::Sync, _) => {
                let channel = self.history.channel(user, peer);
                let window =
                    MessageSync { start: f.start, end: f.end, limit: f.limit, up: f.up, ..MessageSync::default() };
                self.messages(user, channel, window, false);
            }
            (Action::Conversations, _) => {
                let query = ConversationSync { msg_count: f.limit, ..ConversationSync::default() };
                self.conversations(user, query, false);
            }
            (_, None) => {}
        }
    }
}
