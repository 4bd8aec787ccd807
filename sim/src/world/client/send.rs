//! Generates and encodes the SENDs of simulated devices: direct messages, group messages, commands (messages with the
//! `sync_once` flag), and invalid messages that the server must reject.
//!
//! Each message starts as a [`Draft`] and is recorded in the history as an [`Intent`]. All retries of a message share
//! one intent. Probabilities are in per mille.

use super::json::send_request_id;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::net::InputMarker;
use bytes::{Bytes, BytesMut};
use wukong_check::history::payloads::payload;
use wukong_check::history::{BACKEND, ChannelIx, ConnIx, Intent, IntentIx, SendDefect};
use wukong_check::rng::Rng;
use wukong_check::scenario::Population;
use wukong_core::ids::channel_type;
use wukong_core::limits;
use wukong_proto::jsonrpc::put_send;
use wukong_proto::{Flags, Send, Setting, Text, encode_send};

/// Channel IDs that clients must not use with any channel type (wire-protocol 10, semantics 4.2.9).
const INVALID_CHANNEL_IDS: [&str; 7] = ["a@b", "x____cmd", "systemcmdonline", "____manager", "____device", "", "a#b"];
const INVALID_CHANNEL_TYPES: [u8; 1] = [0];

/// The parameters of a message, before it is recorded as an `Intent`.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The target channel. For a command, this is the channel that the client addresses, not the command channel that
    /// stores the command.
    pub channel: Option<ChannelIx>,
    /// The `client_msg_no`. If `None`, a unique one is generated.
    pub msg_no: Option<Text>,
    /// `true` to send the message with an empty `client_msg_no`.
    pub omit_msg_no: bool,
    /// Payload size in bytes.
    pub bytes: u32,
    /// The deliberate error in the SEND, if any.
    pub defect: SendDefect,
    /// Header flags of the SEND.
    pub flags: Flags,
    /// Lifetime of the message in seconds. 0 means that it never expires.
    pub expire: u32,
}

impl<M: SimStateMachine> World<M> {
    /// Encodes a new message, sometimes twice. The caller flushes the buffer.
    pub(super) fn send_random_message(&mut self, device: u32, conn: ConnIx, p: &Population) {
        let draft = self.random_draft(device, p);
        let unencrypted = self.devices[device as usize].rng.chance(p.unencrypted);
        let intent = self.add_intent(device, draft);
        self.send(device, conn, intent, unencrypted);
        if self.devices[device as usize].rng.chance(p.duplicate) {
            self.send(device, conn, intent, unencrypted);
        }
    }

    /// Resends a message that was already acknowledged, like an application that lost the SENDACK.
    pub(super) fn resend_acked(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        // Do not interfere with a scheduled retry of a rejected message.
        if d.sent_intents.is_empty() || d.pending_resends > 0 {
            return;
        }
        // Prefer a recent message, which may not be on every disk yet.
        let first_candidate = if d.rng.chance(700) { d.sent_intents.len().saturating_sub(3) } else { 0 };
        let intent = *d.rng.pick(&d.sent_intents[first_candidate..]);
        let i = &self.history.intents[intent as usize];
        if i.defect == SendDefect::None && !i.msg_no.is_empty() && !d.pending.values().any(|p| *p == intent) {
            d.pending_resends += 1;
            self.resend(device, intent);
        }
    }

    fn random_draft(&mut self, device: u32, p: &Population) -> Draft {
        let d = &mut self.devices[device as usize];
        let rng = &mut d.rng;
        let group = if rng.chance(p.group) && !d.groups.is_empty() { Some(*rng.pick(&d.groups)) } else { None };
        let peer = if d.peers.is_empty() || rng.chance(p.to_self) { d.user } else { *rng.pick(&d.peers) };
        let mut flags = Flags::RED_DOT;
        if rng.chance(p.command) {
            flags.0 |= Flags::SYNC_ONCE.0;
        }
        if rng.chance(p.no_persist) {
            flags.0 |= Flags::NO_PERSIST.0;
        }
        let defect = random_defect(rng, p);
        let omit_msg_no = rng.chance(p.no_msg_no);
        // JSON-RPC devices send no bad signatures, because JSON-RPC has no signatures. They also send no oversized
        // payloads, and always set a `client_msg_no`.
        let (defect, omit_msg_no) = match defect {
            SendDefect::Signature | SendDefect::Size if d.json => (SendDefect::None, false),
            defect => (defect, omit_msg_no && !d.json),
        };
        let bytes = rng.between(8, u64::from(p.payload.max(8))) as u32;
        let bytes = if defect == SendDefect::Size { limits::PAYLOAD_MAX as u32 + 1 } else { bytes };
        let flags = if bytes % 4 == 1 { flags.without(Flags::RED_DOT) } else { flags };
        // Commands must not expire, because clients are expected to fetch every one of them.
        let never_expires = flags.sync_once() || !rng.chance(p.expire);
        let expire = if never_expires { 0 } else { rng.between(1, 20) as u32 };
        let user = d.user;
        let channel = Some(group.unwrap_or_else(|| self.history.intern_person_channel(user, peer)));
        Draft { channel, msg_no: None, omit_msg_no, bytes, defect, flags, expire }
    }

    /// Records `draft` as a new intent of the device, assigns its `client_seq`, and returns the index of the intent.
    /// Does not send the message.
    pub(crate) fn add_intent(&mut self, device: u32, mut draft: Draft) -> IntentIx {
        let ix = self.history.intents.len() as IntentIx;
        let d = &self.devices[device as usize];
        let user = d.user;
        let mut msg_no = draft.msg_no.take().unwrap_or_else(|| Text::from(format!("m{ix}")));
        let mut log = None;
        if draft.defect == SendDefect::Conflict {
            // Reuse the `client_msg_no` and the channel of an earlier message.
            let intents = &self.history.intents;
            let earlier = d.sent_intents.iter().rev().map(|i| &intents[*i as usize]);
            let is_stored_with_msg_no =
                |i: &&Intent| !i.msg_no.is_empty() && i.channel.is_some() && !i.flags.no_persist();
            match earlier.take(20).find(|i| i.defect == SendDefect::None && is_stored_with_msg_no(i)) {
                Some(e) => {
                    msg_no = e.msg_no.clone();
                    log = e.channel;
                    draft.flags = e.flags;
                    // If the earlier message was never stored, there is no conflict and the server stores this one. The
                    // copied flags can make it a command, and commands must not expire (see `random_draft`).
                    if e.flags.sync_once() && std::mem::take(&mut draft.expire) > 0 {
                        self.coverage.hit("expiring message became a command");
                    }
                }
                None => draft.defect = SendDefect::None,
            }
        } else if draft.omit_msg_no {
            msg_no = Text::default();
        }
        let channel = match draft.defect {
            SendDefect::ChannelId | SendDefect::ChannelType => None,
            _ if log.is_some() => log,
            _ => {
                draft.channel.map(|c| if draft.flags.sync_once() { self.history.intern_command_channel(c) } else { c })
            }
        };
        // Protocol versions below 3 have no `expire` field.
        let d = &mut self.devices[device as usize];
        let expire = if d.version < 3 { 0 } else { draft.expire };
        d.sent_intents.push(ix);
        let client_seq = d.sent_intents.len() as u32;
        d.pending.insert(client_seq.to_string(), ix);
        self.history.intents.push(Intent {
            from: user,
            device,
            channel,
            client_seq,
            msg_no,
            bytes: draft.bytes,
            defect: draft.defect,
            flags: draft.flags,
            expire,
            ..Intent::default()
        });
        ix
    }

    /// Returns the channel ID and channel type to put into the SEND for an intent.
    fn send_target(&mut self, i: &Intent) -> (Text, u8) {
        let rng = &mut self.devices[i.device as usize].rng;
        match (i.defect, i.channel) {
            (SendDefect::ChannelId, _) => (Text::from(*rng.pick(&INVALID_CHANNEL_IDS)), *rng.pick(&[1, 1, 2])),
            (SendDefect::ChannelType, _) | (_, None) => (Text::from_static("group"), *rng.pick(&INVALID_CHANNEL_TYPES)),
            (_, Some(c)) => {
                let origin = self.history.origin(c);
                let channel = &self.history.channels[origin as usize];
                // An agent channel connects a user and an agent. That user addresses it by the agent's uid (semantics
                // 4.2.3). All other senders, including the agent, use the full channel ID.
                let needs_full_id = channel.key.kind == channel_type::AGENT && channel.users.first() != Some(&i.from);
                let id =
                    if needs_full_id { channel.key.id.clone() } else { self.history.client_channel_id(origin, i.from) };
                (id, channel.key.kind)
            }
        }
    }

    /// Encodes the SEND for `intent` into the client buffer of `conn`. The caller flushes the buffer.
    pub(crate) fn send(&mut self, device: u32, conn: ConnIx, intent: IntentIx, unencrypted: bool) {
        let i = self.history.intents[intent as usize].clone();
        debug_assert_ne!(i.device, BACKEND, "an API message cannot be sent as a SEND frame");
        let d = &self.devices[device as usize];
        let version = d.version.min(6);
        let json = d.json;
        let (channel_id, channel_type) = self.send_target(&i);
        let mut send = Send {
            flags: i.flags,
            setting: Setting::default(),
            client_seq: i.client_seq,
            client_msg_no: i.msg_no.clone(),
            channel_id,
            channel_type,
            expire: i.expire,
            ..Send::default()
        };
        let body = payload(intent, i.bytes);
        let c = &self.conns[conn as usize];
        let mut out = BytesMut::new();
        let skip_encryption = unencrypted || i.defect == SendDefect::Size;
        let encoded = match &c.session {
            Some(session) if !skip_encryption && i.defect != SendDefect::Signature => {
                session.send_frame(send, &body, &mut out)
            }
            _ => {
                match c.keys.as_ref().filter(|_| !skip_encryption) {
                    _ if json => send.payload = Bytes::from(body),
                    Some(keys) => keys.seal(&mut send, &body),
                    None => {
                        send.setting = Setting::NO_ENCRYPT;
                        send.payload = Bytes::from(body);
                    }
                }
                if i.defect == SendDefect::Signature {
                    send.msg_key = Text::from_static("00000000000000000000000000000000");
                }
                if json {
                    put_send(&send_request_id(send.client_seq), &send, &mut out);
                    Ok(())
                } else {
                    encode_send(&send, version, &mut out)
                }
            }
        };
        if encoded.is_err() {
            return;
        }
        self.client_buffer(conn).extend_from_slice(&out);
        self.add_marker(conn, InputMarker::Send(intent));
        self.coverage.sends += 1;
        self.coverage.json_sends += u64::from(json);
        self.coverage.oversized += u64::from(i.defect == SendDefect::Size);
    }

    /// Makes a random logged-in device send `count` messages at once, each with a payload of `bytes` bytes. The purpose
    /// is to exceed the server's limit on unacknowledged SENDs per connection.
    pub(crate) fn flood(&mut self, count: u32, bytes: u32) {
        let active_conn = |d: &super::Device| match d.state {
            super::DeviceState::Active(conn) if !d.is_impostor && d.population.is_some() => Some(conn),
            _ => None,
        };
        let candidates = self.devices.iter().enumerate().filter_map(|(i, d)| Some((i as u32, active_conn(d)?)));
        let candidates: Vec<(u32, ConnIx)> = candidates.collect();
        if candidates.is_empty() {
            return;
        }
        let (device, conn) = *self.rng.clients.pick(&candidates);
        let d = &self.devices[device as usize];
        let user = d.user;
        let peer = d.peers.first().copied().unwrap_or(d.user);
        let channel = Some(self.history.intern_person_channel(user, peer));
        for _ in 0..count {
            let intent = self.add_intent(device, Draft { channel, bytes, flags: Flags::RED_DOT, ..Draft::default() });
            self.send(device, conn, intent, false);
        }
        self.flush_to_server(conn);
    }

    /// Makes each logged-in device send one more message after the cluster has recovered from all faults. Each of these
    /// messages must get a SENDACK (INV-50). Skips scripted devices and impostors (devices without a valid token).
    pub(crate) fn send_probes(&mut self) {
        for device in 0..self.devices.len() as u32 {
            let d = &self.devices[device as usize];
            let super::DeviceState::Active(conn) = d.state else { continue };
            // A scripted device must not send anything after the end of its script. The model knows no SEND frames.
            if d.is_impostor || d.is_scripted || self.requests.has_device(device) {
                continue;
            }
            let user = d.user;
            let groups = d.groups.clone();
            let peer = d.peers.first().copied().unwrap_or(user);
            if self.start_action("probe", device.into()).is_none() {
                continue;
            }
            let choices = groups.len() + 1;
            let channel = match groups.get(device as usize % choices) {
                Some(group) => *group,
                None => self.history.intern_person_channel(user, peer),
            };
            let command = if device % 3 == 2 && !self.scenario.node.hostile { Flags::SYNC_ONCE.0 } else { 0 };
            let flags = Flags(Flags::RED_DOT.0 | command);
            let intent = self.add_intent(device, Draft { channel: Some(channel), bytes: 8, flags, ..Draft::default() });
            self.send(device, conn, intent, false);
            self.flush_to_server(conn);
        }
    }
}

fn random_defect(rng: &mut Rng, p: &Population) -> SendDefect {
    let shares = [
        (p.conflict, SendDefect::Conflict),
        (p.bad_signature, SendDefect::Signature),
        (p.bad_channel, SendDefect::ChannelId),
        (p.bad_channel, SendDefect::ChannelType),
        (p.oversized, SendDefect::Size),
    ];
    let mut sample = rng.below(1000) as u32;
    for (share, defect) in shares {
        if sample < share {
            return defect;
        }
        sample -= share;
    }
    SendDefect::None
}
