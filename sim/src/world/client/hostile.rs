//! The attacks of `node hostile=on`, and the checks of the limits and rules that protect the server (`HOSTILE`).
//!
//! An *attack* is a series of connections of one user, from one address to one shard. Each connection that logs in
//! sends requests that store nothing. The history has neither their frames nor their closes.

use super::json::{CONNECT_ID, PING_ID, send_request_id};
use crate::state_machine::SimStateMachine;
use crate::world::{Event, Phase, World};
use anyhow::{Result, bail, ensure};
use bytes::{BufMut, Bytes};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::ConnIx;
use wukong_check::history::sessions::token;
use wukong_core::config::limits::STRICT_CONNS_PER_UID;
use wukong_core::config::{AddressLimits, AnonymousLimits};
use wukong_core::ids::{channel_type, kind};
use wukong_proto::jsonrpc::{put_connect, put_event_request, put_ping, put_send};
use wukong_proto::{ConnAck, Connect, Frame, ReasonCode as Code, Send, SendAck, Setting, Text};
use wukong_proto::{encode_connect, encode_ping, encode_send};

/// The limits of each address on each shard.
pub const ADDRESS_LIMITS: AddressLimits =
    AddressLimits { connects_per_second: 25, connect_burst: 8, unauthenticated: 5 };
/// The limits of anonymous visitors.
pub const ANONYMOUS_LIMITS: AnonymousLimits =
    AnonymousLimits { visitor_messages: 5, address_logins: 6, address_conns: 4, ..AnonymousLimits::DEFAULT };

/// The number of connections of an attack, which exceeds the limit of one user.
const CONNS: usize = 24;
/// A key with which the shared secret does not depend on the server's key.
const LOW_ORDER_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
/// The result of a SEND that passes all checks of its connection. Its group does not exist.
const PASSED: Code = Code::SUBSCRIBER_NOT_EXIST;
/// The length of a payload. It is a multiple of a cipher block and of a base64 group.
const PAYLOAD_BYTES: usize = 144;

/// Changes an encrypted SEND before it is signed.
type Change = fn(&mut Send);

/// The payloads and changes of the SENDs, each with its required result. The position is the `client_seq`.
const SENDS: [(&str, Option<Change>, Code); 12] = [
    (r#"{"type":1}"#, None, PASSED),
    (r#"{"type":1002}"#, None, Code::NOT_ALLOW_SEND),
    (r#"{"type":1,"type":99}"#, None, Code::NOT_ALLOW_SEND),
    (r#"{"type":99,"cmd":"messageRevoke"}"#, None, Code::NOT_ALLOW_SEND),
    (r#"{"type":99,"cmd":"typing","param":{"from_uid":"UID","channel_id":"missing","channel_type":2}}"#, None, PASSED),
    (r#"{"type":99,"cmd":"typing","param":{"from_uid":"p0u0"}}"#, None, Code::NOT_ALLOW_SEND),
    (r#"{"type":99,"cmd":"typing","channel_id":"other"}"#, None, Code::NOT_ALLOW_SEND),
    ("{}", Some(|send| send.topic = "x".repeat(3_000).into()), Code::NOT_ALLOW_SEND),
    ("{}", Some(|send| send.payload = [&send.payload[..76], b"\r\n", &send.payload[76..]].concat().into()), PASSED),
    ("{}", Some(|send| send.payload = Bytes::from_static(&[b'*'; 64])), Code::PAYLOAD_DECODE_ERROR),
    // The first ciphertext ends within a block, and the second has no padding.
    ("{}", Some(|send| send.payload.truncate(60)), Code::PAYLOAD_DECODE_ERROR),
    ("{}", Some(|send| send.payload.truncate(64)), Code::PAYLOAD_DECODE_ERROR),
];

/// The state of one attack.
#[derive(Clone, Debug, Default)]
pub struct Attack {
    started_at: u64,
    /// The time between two connections.
    interval: u64,
    /// The number of connections that were attempted.
    attempts: usize,
    logins: Vec<ConnIx>,
    /// The time of the first login with a JWT.
    verified_at: Option<u64>,
    /// The number of anonymous SENDs that were within the rate limit.
    anonymous_sends: u64,
    /// The connections that have sent a JWT.
    with_jwt: Vec<ConnIx>,
}

impl<M: SimStateMachine> World<M> {
    /// Starts an attack, and schedules the next one.
    pub(crate) fn start_attack(&mut self) {
        if self.phase != Phase::Active {
            return;
        }
        self.schedule(700 * MS, Event::StartAttack);
        let Some(mut rng) = self.next_action("attack", true) else { return };
        let device = self.devices.len() as u32;
        let user = self.history.intern_user(&format!("hostile{device}{}", rng.pick(&["", "___vstr"])));
        let node = rng.index(self.nodes.len());
        let interval = *rng.pick(&[0, 10, 60, 60]) * MS;
        let started_at = self.now;
        let d = self.add_device(user, "", 0, 6);
        d.is_impostor = true;
        d.json = rng.chance(250);
        d.node = Some(node);
        d.shard = Some(rng.u64() as u8);
        d.attack = Some(Box::new(Attack { started_at, interval, ..Attack::default() }));
        d.rng = rng;
        self.continue_attack(device);
    }

    fn attack(&mut self, device: u32) -> &mut Attack {
        self.devices[device as usize].attack.as_mut().expect("the device belongs to an attack")
    }

    /// Returns whether the connection belongs to an attack.
    pub(crate) fn is_hostile(&self, conn: ConnIx) -> bool {
        self.devices[self.conns[conn as usize].device as usize].attack.is_some()
    }

    /// Opens the next connection. A visitor starts anonymously, and sometimes has a JWT later.
    pub(crate) fn continue_attack(&mut self, device: u32) {
        let attack = self.attack(device);
        attack.attempts += 1;
        let Attack { attempts, interval, .. } = *attack;
        if attempts < CONNS {
            self.schedule(interval, Event::ContinueAttack { device });
        }
        let Some(conn) = self.open_conn(device) else { return };
        let mut client_key = self.key_pair(device).public().clone();
        let d = &mut self.devices[device as usize];
        let uid = self.history.users[d.user as usize].clone();
        let has_jwt = !kind::is_visitor(&uid) || (attempts > 2 && d.rng.chance(80));
        let token = if has_jwt { token(self.now + 3_600 * SEC) } else { Text::EMPTY };
        if d.rng.chance(40) {
            client_key = LOW_ORDER_KEY.into();
        }
        let connect = Connect { uid, token, client_key, ..Connect::default() };
        self.attack(device).with_jwt.extend(has_jwt.then_some(conn));
        if self.conns[conn as usize].json {
            self.client_buffer(conn).put_slice(b"\n");
            self.flush_to_server(conn);
            put_connect(&CONNECT_ID, &connect, self.client_buffer(conn));
        } else {
            let out = self.client_buffer(conn);
            encode_connect(&Connect { version: 6, ..connect }, out).expect("the fields are short");
            // The client does not have the keys yet.
            let send = Send { client_seq: SENDS.len() as u32 - 1, msg_key: "wrong".into(), ..Send::default() };
            encode_send(&send, 6, out).expect("the fields are short");
        }
        self.flush_to_server(conn);
    }

    /// Checks a frame of the server for a hostile connection.
    pub(crate) fn tap_hostile_frame(&mut self, conn: ConnIx, frame: &Frame) {
        let result = match frame {
            Frame::ConnAck(ack) if ack.reason == Code::SUCCESS => self.on_hostile_login(conn, ack),
            Frame::SendAck(ack) => self.check_hostile_send(conn, ack),
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.report_violation("HOSTILE", format!("{} got {frame:?}, but {error}", self.history.show_conn(conn)));
        }
    }

    /// Checks that a login is within the limits, and sends the requests on the first connections.
    fn on_hostile_login(&mut self, conn: ConnIx, ack: &ConnAck) -> Result<()> {
        let device = self.conns[conn as usize].device;
        let keys = self.key_pair(device).derive_keys(&ack.server_key, &ack.salt).ok();
        let c = &mut self.conns[conn as usize];
        c.logged_in = true;
        c.keys = keys;
        let now = self.now;
        let attack = self.attack(device);
        attack.logins.push(conn);
        let is_anonymous = !attack.with_jwt.contains(&conn);
        attack.verified_at = attack.verified_at.or((!is_anonymous).then_some(now));
        let attack = attack.clone();
        let info = &self.history.conns[conn as usize];
        let on_same_shard = attack.logins.iter().filter(|other| {
            let other = &self.history.conns[**other as usize];
            (other.shard, other.incarnation) == (info.shard, info.incarnation)
        });
        let refilled = (now - attack.started_at) * u64::from(ADDRESS_LIMITS.connects_per_second) / SEC + 1;
        let allowed = u64::from(ADDRESS_LIMITS.connect_burst) + refilled;
        ensure!(on_same_shard.clone().count() as u64 <= allowed, "its address may open only {allowed} connections");
        let is_open = |other: &ConnIx| self.conns[*other as usize].server_open && !self.conns[*other as usize].closing;
        let anonymous = on_same_shard.filter(|other| is_open(other) && !attack.with_jwt.contains(other)).count();
        let anonymous_max = ANONYMOUS_LIMITS.address_conns.div_ceil(self.scenario.node.shards.into());
        ensure!(anonymous as u32 <= anonymous_max, "its address has {anonymous} anonymous sessions");
        let is_reserved = attack.verified_at.is_some_and(|at| at < info.opened);
        ensure!(!(is_anonymous && is_reserved), "a JWT has reserved the uid");
        if attack.logins.len() <= 2 {
            self.send_hostile_requests(conn);
        }
        Ok(())
    }

    fn send_hostile_requests(&mut self, conn: ConnIx) {
        let uid = self.history.users[self.history.conns[conn as usize].user as usize].clone();
        let keys = self.conns[conn as usize].keys.clone();
        let out = self.client_buffer(conn);
        for (client_seq, (payload, change, _)) in (0..).zip(SENDS) {
            let payload = format!("{:PAYLOAD_BYTES$}", payload.replace("UID", &uid));
            let channel_id = Text::from("missing");
            let mut send = Send { client_seq, channel_id, channel_type: channel_type::GROUP, ..Send::default() };
            if let Some(keys) = &keys {
                send.setting = Setting::TOPIC;
                send.payload = keys.encrypt(payload.as_bytes()).into();
                change.inspect(|change| change(&mut send));
                send.msg_key = String::from_utf8_lossy(&keys.send_signature(&send)).as_ref().into();
                encode_send(&send, 6, out).expect("the fields are short");
            } else if change.is_none() {
                put_send(&send_request_id(client_seq), &Send { payload: payload.into(), ..send }, out);
            }
        }
        if keys.is_none() {
            put_event_request(&PING_ID, &wukong_proto::Event { kind: "unknown".into(), ..<_>::default() }, out);
        }
        // These exceed the rate of PINGs.
        (0..110).for_each(|_| if keys.is_some() { encode_ping(out) } else { put_ping(&PING_ID, out) });
        self.flush_to_server(conn);
    }

    fn check_hostile_send(&mut self, conn: ConnIx, ack: &SendAck) -> Result<()> {
        let Some((.., expected)) = SENDS.get(ack.client_seq as usize) else { bail!("it has not sent that") };
        let device = self.conns[conn as usize].device;
        let is_visitor = kind::is_visitor(&self.history.users[self.history.conns[conn as usize].user as usize]);
        // A visitor may not send to a group.
        let expected = if is_visitor && *expected == PASSED { Code::NOT_ALLOW_SEND } else { *expected };
        if matches!(ack.reason, Code::RATE_LIMIT | Code::SYSTEM_ERROR) {
            return Ok(());
        }
        // Later logins end a session if they exceed the limit of its user, or if a JWT claims its anonymous uid.
        let Attack { attempts, with_jwt, .. } = self.attack(device);
        let may_be_kicked = *attempts > STRICT_CONNS_PER_UID || !(with_jwt.is_empty() || with_jwt.contains(&conn));
        if ack.reason == Code::CONNECT_KICK && may_be_kicked {
            return Ok(());
        }
        ensure!(ack.reason == expected, "{expected:?} is required");
        self.coverage.hit("hostile SEND rejected");
        let now = self.now;
        let attack = self.attack(device);
        if !attack.with_jwt.contains(&conn) && expected != Code::PAYLOAD_DECODE_ERROR && attack.logins[0] == conn {
            attack.anonymous_sends += 1;
            let per_minute = u64::from(ANONYMOUS_LIMITS.visitor_messages);
            let allowed = per_minute + (now - attack.started_at) * per_minute / (59 * SEC);
            ensure!(attack.anonymous_sends <= allowed, "the visitor may send only {allowed} messages");
        }
        Ok(())
    }
}
