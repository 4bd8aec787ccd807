//! What devices say: messages to one another, to groups, commands, and what must be refused.

use super::json::number_id;
use crate::machine::Machine;
use crate::world::World;
use crate::world::net::Mark;
use bytes::{Bytes, BytesMut};
use wukong_check::history::payloads::payload;
use wukong_check::history::{BACK_END, ChannelIx, Intent, IntentIx, LinkIx, Wrong};
use wukong_check::rng::Rng;
use wukong_check::scenario::Population;
use wukong_core::ids::channel_type;
use wukong_core::limits;
use wukong_proto::jsonrpc::put_send;
use wukong_proto::{Flags, Send, Setting, Text, encode_send};

/// Ids that no client may name, with any type (wire-protocol 10, semantics 4.2.9).
const BAD_IDS: [&str; 7] = ["a@b", "x____cmd", "systemcmdonline", "____manager", "____device", "", "a#b"];
const BAD_TYPES: [u8; 1] = [0];

/// A message to be.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The channel itself, also for a command.
    pub channel: Option<ChannelIx>,
    /// Its key; a number is given to a message without one.
    pub no: Option<Text>,
    pub nokey: bool,
    pub bytes: u32,
    pub wrong: Wrong,
    pub flags: Flags,
    pub expire: u32,
}

impl<M: Machine> World<M> {
    pub(super) fn talk(&mut self, device: u32, link: LinkIx, p: &Population) {
        if p.repeat > 0 && self.devices[device as usize].rng.chance(p.repeat) {
            return self.repeat(device);
        }
        let n = self.devices[device as usize].rng.between(1, u64::from(p.burst.max(1)));
        for _ in 0..n {
            let draft = self.draft(device, p);
            let plain = self.devices[device as usize].rng.chance(p.plain);
            let intent = self.intend(device, draft);
            self.send(device, link, intent, plain);
            if self.devices[device as usize].rng.chance(p.again) {
                self.send(device, link, intent, plain);
            }
        }
        self.late_acks(device, link);
        self.flush_up(link);
    }

    /// The application forgot that it was told.
    fn repeat(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        // What was refused comes again by itself.
        if d.sent.is_empty() || d.again > 0 {
            return;
        }
        // Mostly of something recent, which may not be on every disk yet.
        let recent = if d.rng.chance(700) { d.sent.len().saturating_sub(3) } else { 0 };
        let intent = *d.rng.pick(&d.sent[recent..]);
        let i = &self.history.intents[intent as usize];
        if i.wrong == Wrong::Nothing && !i.no.is_empty() && !d.pending.values().any(|p| *p == intent) {
            d.again += 1;
            self.again(device, intent);
        }
    }

    fn draft(&mut self, device: u32, p: &Population) -> Draft {
        let d = &mut self.devices[device as usize];
        let rng = &mut d.rng;
        let room = if rng.chance(p.group) && !d.rooms.is_empty() { Some(*rng.pick(&d.rooms)) } else { None };
        let peer = if d.peers.is_empty() || rng.chance(p.myself) { d.user } else { *rng.pick(&d.peers) };
        let mut flags = Flags::RED_DOT;
        if rng.chance(p.command) {
            flags.0 |= Flags::SYNC_ONCE.0;
        }
        if rng.chance(p.passing) {
            flags.0 |= Flags::NO_PERSIST.0;
        }
        let wrong = wrong(rng, p);
        let nokey = rng.chance(p.nokey);
        // JSON-RPC has no signature, and its messages always have a number.
        let (wrong, nokey) = match wrong {
            Wrong::Signature | Wrong::Size if d.json => (Wrong::Nothing, false),
            wrong => (wrong, nokey && !d.json),
        };
        let bytes = rng.between(8, u64::from(p.payload.max(8))) as u32;
        let bytes = if wrong == Wrong::Size { limits::PAYLOAD_MAX as u32 + 1 } else { bytes };
        // Commands are taken one by one until the last: none of them may vanish.
        let lasting = flags.sync_once() || !rng.chance(p.expire);
        let expire = if lasting { 0 } else { rng.between(1, 20) as u32 };
        let user = d.user;
        let channel = Some(room.unwrap_or_else(|| self.history.channel(user, peer)));
        Draft { channel, no: None, nokey, bytes, wrong, flags, expire }
    }

    /// A new message of a device.
    pub(crate) fn intend(&mut self, device: u32, mut draft: Draft) -> IntentIx {
        let ix = self.history.intents.len() as IntentIx;
        let d = &self.devices[device as usize];
        let user = d.user;
        let mut key = draft.no.take().unwrap_or_else(|| Text::from(format!("m{ix}")));
        let mut log = None;
        if draft.wrong == Wrong::Conflict {
            // The key and the channel of something sent before.
            let known = &self.history.intents;
            let earlier = d.sent.iter().rev().map(|i| &known[*i as usize]);
            let stored = |i: &&Intent| !i.no.is_empty() && i.channel.is_some() && !i.flags.no_persist();
            match earlier.take(20).find(|i| i.wrong == Wrong::Nothing && stored(i)) {
                Some(e) => {
                    key = e.no.clone();
                    log = e.channel;
                    draft.flags = e.flags;
                    // It is stored if the earlier one is not, and no command expires (see `draft`).
                    draft.expire = if e.flags.sync_once() { 0 } else { draft.expire };
                }
                None => draft.wrong = Wrong::Nothing,
            }
        } else if draft.nokey {
            key = Text::default();
        }
        let channel = match draft.wrong {
            Wrong::ChannelId | Wrong::ChannelType => None,
            _ if log.is_some() => log,
            _ => draft.channel.map(|c| if draft.flags.sync_once() { self.history.commands(c) } else { c }),
        };
        // The codec of old clients knows no lifetime.
        let d = &mut self.devices[device as usize];
        let expire = if d.version < 3 { 0 } else { draft.expire };
        d.sent.push(ix);
        let client_seq = d.sent.len() as u32;
        d.pending.insert(client_seq.to_string(), ix);
        self.history.intents.push(Intent {
            from: user,
            device,
            channel,
            client_seq,
            no: key,
            bytes: draft.bytes,
            wrong: draft.wrong,
            flags: draft.flags,
            expire,
            ..Intent::default()
        });
        ix
    }

    /// The id and type that a SEND of an intent carries.
    fn addressed(&mut self, i: &Intent) -> (Text, u8) {
        let rng = &mut self.devices[i.device as usize].rng;
        match (i.wrong, i.channel) {
            (Wrong::ChannelId, _) => (Text::from(*rng.pick(&BAD_IDS)), *rng.pick(&[1, 1, 2])),
            (Wrong::ChannelType, _) | (_, None) => (Text::from_static("group"), *rng.pick(&BAD_TYPES)),
            (_, Some(c)) => {
                let origin = self.history.origin(c);
                let channel = &self.history.channels[origin as usize];
                // An agent names the pair, its user only the agent (semantics 4.2.3); so does whoever is neither.
                let agent = channel.key.kind == channel_type::AGENT && channel.users.first() != Some(&i.from);
                let id = if agent { channel.key.id.clone() } else { self.history.shown(origin, i.from) };
                (id, channel.key.kind)
            }
        }
    }

    /// Encodes a SEND of an intent on an active connection.
    pub(crate) fn send(&mut self, device: u32, link: LinkIx, intent: IntentIx, plain: bool) {
        let i = self.history.intents[intent as usize].clone();
        debug_assert_ne!(i.device, BACK_END, "a message of the API is no SEND");
        let d = &self.devices[device as usize];
        let (version, json) = (d.version.min(6), d.json);
        let (channel_id, channel_type) = self.addressed(&i);
        let mut send = Send {
            flags: i.flags,
            setting: Setting::default(),
            client_seq: i.client_seq,
            client_msg_no: i.no.clone(),
            channel_id,
            channel_type,
            expire: i.expire,
            ..Send::default()
        };
        let body = payload(intent, i.bytes);
        let (l, mut out) = (&self.links[link as usize], BytesMut::new());
        let clear = plain || i.wrong == Wrong::Size;
        let encoded = match &l.session {
            Some(session) if !clear && i.wrong != Wrong::Signature => session.send_frame(send, &body, &mut out),
            _ => {
                match l.keys.as_ref().filter(|_| !clear) {
                    _ if json => send.payload = Bytes::from(body),
                    Some(keys) => keys.seal(&mut send, &body),
                    None => (send.setting, send.payload) = (Setting::NO_ENCRYPT, Bytes::from(body)),
                }
                if i.wrong == Wrong::Signature {
                    send.msg_key = Text::from_static("00000000000000000000000000000000");
                }
                if json {
                    put_send(&number_id(send.client_seq), &send, &mut out);
                    Ok(())
                } else {
                    encode_send(&send, version, &mut out)
                }
            }
        };
        if encoded.is_err() {
            return;
        }
        self.out(link).extend_from_slice(&out);
        self.mark(link, Mark::Send(intent));
        self.seen.sends += 1;
        self.seen.json_sends += u64::from(json);
        self.seen.oversized += u64::from(i.wrong == Wrong::Size);
    }

    /// Somebody says more at once than may be unanswered on a connection.
    pub(crate) fn flood(&mut self, count: u32, bytes: u32) {
        let talks = |d: &super::Device| match d.state {
            super::State::Active(link) if !d.stranger && d.population.is_some() => Some(link),
            _ => None,
        };
        let able = self.devices.iter().enumerate().filter_map(|(i, d)| Some((i as u32, talks(d)?)));
        let able: Vec<(u32, LinkIx)> = able.collect();
        if able.is_empty() {
            return;
        }
        let (device, link) = *self.rng.clients.pick(&able);
        let d = &self.devices[device as usize];
        let (user, peer) = (d.user, d.peers.first().copied().unwrap_or(d.user));
        let channel = Some(self.history.channel(user, peer));
        for _ in 0..count {
            let intent = self.intend(device, Draft { channel, bytes, flags: Flags::RED_DOT, ..Draft::default() });
            self.send(device, link, intent, false);
        }
        self.flush_up(link);
    }

    /// When everything has calmed down each connected device says one thing more, and must be told what became of it (INV-50).
    pub(crate) fn probes(&mut self) {
        for device in 0..self.devices.len() as u32 {
            let d = &self.devices[device as usize];
            let super::State::Active(link) = d.state else { continue };
            // The end of a script is the last word.
            if d.stranger || d.follows {
                continue;
            }
            let (user, rooms) = (d.user, d.rooms.clone());
            let peer = d.peers.first().copied().unwrap_or(user);
            let n = rooms.len() + 1;
            let channel = match rooms.get(device as usize % n) {
                Some(room) => *room,
                None => self.history.channel(user, peer),
            };
            let command = if device % 3 == 2 { Flags::SYNC_ONCE.0 } else { 0 };
            let flags = Flags(Flags::RED_DOT.0 | command);
            let intent = self.intend(device, Draft { channel: Some(channel), bytes: 8, flags, ..Draft::default() });
            self.send(device, link, intent, false);
            self.flush_up(link);
        }
    }
}

fn wrong(rng: &mut Rng, p: &Population) -> Wrong {
    let shares = [
        (p.conflict, Wrong::Conflict),
        (p.badkey, Wrong::Signature),
        (p.badchannel, Wrong::ChannelId),
        (p.badchannel, Wrong::ChannelType),
        (p.big, Wrong::Size),
    ];
    let mut draw = rng.below(1000) as u32;
    for (share, wrong) in shares {
        if draw < share {
            return wrong;
        }
        draw -= share;
    }
    Wrong::Nothing
}
