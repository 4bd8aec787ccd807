//! A business back end: it changes members, lists, flags and tokens while people talk, and sends of its own.

use crate::machine::Machine;
use crate::world::client::Device;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use std::collections::BTreeSet;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::payloads::payload;
use wukong_check::history::{BACK_END, ChannelIx, Intent, IntentIx, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::Backend;
use wukong_core::api::{ApiRequest, CursorMove, ListChange, SendRequest};
use wukong_core::ids::{ChannelKey, channel, channel_type as t};
use wukong_core::store::lists::{ChannelFlags, List};
use wukong_proto::{Flags, Text};

/// The channel that one-off commands name, which are not stored (semantics 4.11.4).
pub(crate) const ONLINE_COMMANDS: &str = "systemcmdonline";

/// What a back end remembers.
#[derive(Clone, Debug)]
pub struct Admin {
    pub rng: Rng,
    pub channels: Vec<ChannelIx>,
    pub users: Vec<UserIx>,
    /// Changes that it may take back, with the logs they look at.
    undo: Vec<(ApiRequest, Vec<ChannelIx>)>,
    /// Messages that it may send again.
    sent: Vec<(ApiRequest, IntentIx)>,
    /// Messages that it adds events to.
    pub writing: Vec<super::stream::Writing>,
}

impl Admin {
    #[must_use]
    pub const fn new(rng: Rng, channels: Vec<ChannelIx>, users: Vec<UserIx>) -> Self {
        Self { rng, channels, users, undo: Vec::new(), sent: Vec::new(), writing: Vec::new() }
    }
}

fn person(uid: &Text) -> ChannelKey {
    ChannelKey { id: uid.clone(), kind: t::PERSON }
}

impl<M: Machine> World<M> {
    pub(crate) fn administer(&mut self, index: usize) {
        if self.phase != Phase::Active {
            return;
        }
        let b = self.sc.backends[index].clone();
        let next = self.admins[index].rng.spread(b.think.0);
        self.later(next, Event::Backend { index });
        if self.is_idle() {
            return;
        }
        if self.admins[index].rng.chance(b.undo)
            && let Some((request, logs)) = self.admins[index].undo.pop()
        {
            self.seen.taken_back += 1;
            self.call(request, false, logs);
            return;
        }
        let weights = [
            b.members, b.set, b.deny, b.allow, b.flags, b.disband, b.person, b.ban, b.system, b.cursor, b.read, b.send,
            b.batch, b.push, b.quit, b.token, b.stream,
        ];
        match self.admins[index].rng.weighted(&weights) {
            0 => self.change_list(index, List::Members),
            1 => self.set_members(index),
            2 => self.change_list(index, List::Denied),
            3 => self.change_list(index, List::Allowed),
            4 => self.change_flags(index),
            5 => self.disband(index),
            6 => self.change_person(index),
            7 => self.ban_person(index),
            8 => self.change_system(index),
            9 => self.move_cursor(index),
            10 => self.read_something(index),
            11 => self.api_send(index, &b),
            12 => self.api_batch(index),
            13 => self.api_push(index, &b),
            14 => self.quit(index),
            15 => self.new_token(index),
            _ => self.write_on(index),
        }
    }

    pub(super) fn some_user(&mut self, index: usize) -> (UserIx, Text) {
        let a = &mut self.admins[index];
        let user = *a.rng.pick(&a.users);
        (user, self.history.users[user as usize].clone())
    }

    pub(super) fn some_channel(&mut self, index: usize) -> Option<ChannelIx> {
        let a = &mut self.admins[index];
        (!a.channels.is_empty()).then(|| *a.rng.pick(&a.channels))
    }

    fn some_uids(&mut self, index: usize) -> Vec<Text> {
        let n = 1 + self.admins[index].rng.index(3);
        (0..n).map(|_| self.some_user(index).1).collect()
    }

    /// A channel that has members; the two of an agent's channel are its own.
    fn some_listed(&mut self, index: usize) -> Option<(ChannelIx, ChannelKey)> {
        let channel = self.some_channel(index)?;
        let key = self.history.channels[channel as usize].key.clone();
        (key.kind != t::AGENT).then_some((channel, key))
    }

    fn change_list(&mut self, index: usize, list: List) {
        let Some((channel, key)) = self.some_listed(index) else { return };
        let uids = self.some_uids(index);
        let logs = self.logs_of(channel);
        let to = |change| ApiRequest::ChangeList { channel: key.clone(), list, change };
        let (add, remove) = (to(ListChange::Add(uids.clone())), to(ListChange::Remove(uids)));
        // Members mostly leave first, so that somebody misses them; others are put on a list first.
        let adds = self.admins[index].rng.chance(if list == List::Members { 300 } else { 700 });
        let (now, back) = if adds { (add, remove) } else { (remove, add) };
        self.admins[index].undo.push((back, logs.clone()));
        self.call(now, false, logs);
    }

    /// Members change right behind something that went wrong.
    pub(crate) fn upset(&mut self) {
        if self.phase == Phase::Active && !self.admins.is_empty() {
            let index = self.rng.clients.index(self.admins.len());
            self.change_list(index, List::Members);
        }
    }

    fn set_members(&mut self, index: usize) {
        let Some((channel, key)) = self.some_listed(index) else { return };
        let share = self.admins[index].rng.below(1001) as u32;
        let users = self.admins[index].users.clone();
        let mut uids: Vec<Text> = Vec::new();
        for user in users {
            if self.admins[index].rng.chance(share) {
                uids.push(self.history.users[user as usize].clone());
            }
        }
        // Now and then so many that one command cannot hold them.
        if self.admins[index].rng.chance(60) {
            let one = self.history.pages.command_uids;
            uids.extend((0..one + one / 10 + 1).map(|i| Text::from(format!("y{index}x{i:05}"))));
            self.seen.staged_sets += 1;
        }
        let logs = self.logs_of(channel);
        self.call(
            ApiRequest::ChangeList { channel: key, list: List::Members, change: ListChange::Set(uids) },
            false,
            logs,
        );
    }

    fn flagged(&mut self, index: usize, key: ChannelKey, flags: ChannelFlags) {
        let back = ApiRequest::SetChannel { channel: key.clone(), flags: ChannelFlags::default() };
        self.admins[index].undo.push((back, Vec::new()));
        self.call(ApiRequest::SetChannel { channel: key, flags }, false, Vec::new());
    }

    fn change_flags(&mut self, index: usize) {
        let rng = &mut self.admins[index].rng;
        let (ban, send_ban, large) = (rng.chance(400), rng.chance(400), rng.chance(300));
        let pair = rng.chance(250);
        let key = if pair {
            let (a, b) = (self.some_user(index).1, self.some_user(index).1);
            ChannelKey { id: channel::compose(&a, &b), kind: t::PERSON }
        } else {
            let Some(channel) = self.some_channel(index) else { return };
            self.history.channels[channel as usize].key.clone()
        };
        self.flagged(index, key, ChannelFlags { ban, send_ban, large, ..ChannelFlags::default() });
    }

    fn disband(&mut self, index: usize) {
        let Some(channel) = self.some_channel(index) else { return };
        let key = self.history.channels[channel as usize].key.clone();
        let back = ApiRequest::SetChannel { channel: key.clone(), flags: ChannelFlags::default() };
        self.admins[index].undo.push((back, Vec::new()));
        self.call(ApiRequest::Disband { channel: key }, false, Vec::new());
    }

    fn change_person(&mut self, index: usize) {
        let (_, uid) = self.some_user(index);
        let uids = self.some_uids(index);
        let list = if self.admins[index].rng.chance(500) { List::Denied } else { List::Allowed };
        let to = |change| ApiRequest::ChangeList { channel: person(&uid), list, change };
        let back = to(ListChange::Remove(uids.clone()));
        let now = if self.admins[index].rng.chance(100) { ListChange::Set(uids) } else { ListChange::Add(uids) };
        let now = to(now);
        self.admins[index].undo.push((back, Vec::new()));
        self.call(now, false, Vec::new());
    }

    fn ban_person(&mut self, index: usize) {
        let (_, uid) = self.some_user(index);
        let rng = &mut self.admins[index].rng;
        let (ban, send_ban, allow_stranger) = (rng.chance(300), rng.chance(500), rng.chance(400));
        let whitelist_only = rng.chance(self.sc.backends[index].closed);
        let flags = ChannelFlags { ban, send_ban, allow_stranger, whitelist_only, ..ChannelFlags::default() };
        self.flagged(index, person(&uid), flags);
    }

    fn change_system(&mut self, index: usize) {
        let uids = self.some_uids(index);
        let back = ApiRequest::ChangeSystemUids { uids: uids.clone(), add: false };
        self.admins[index].undo.push((back, Vec::new()));
        self.call(ApiRequest::ChangeSystemUids { uids, add: true }, false, Vec::new());
    }

    fn move_cursor(&mut self, index: usize) {
        let (user, uid) = self.some_user(index);
        let mine: Vec<ChannelIx> = self.channels_of(user).into_iter().filter(|c| self.bounds(*c).1 > 0).collect();
        if mine.is_empty() {
            return;
        }
        let rng = &mut self.admins[index].rng;
        let channel = *rng.pick(&mine);
        let to = match rng.below(5) {
            0 | 1 => CursorMove::Clear,
            2 | 3 => CursorMove::Unread(rng.below(6)),
            _ => CursorMove::Delete,
        };
        let at = self.named(user, channel);
        let request = ApiRequest::MoveCursor { uid, channel_id: at.channel_id, channel_type: at.channel_type, to };
        self.call(request, false, vec![channel]);
    }

    fn read_something(&mut self, index: usize) {
        let (user, uid) = self.some_user(index);
        let channel = self.some_channel(index);
        let draw = self.admins[index].rng.below(8);
        match (draw, channel) {
            (0, _) => {
                let mine = self.channels_of(user);
                self.call(ApiRequest::ConversationChannels { uid }, false, mine);
            }
            (1, Some(channel)) => {
                let key = self.history.channels[channel as usize].key.clone();
                let list = *self.admins[index].rng.pick(&List::ALL);
                let request = ApiRequest::ReadList { channel: key, list, after: Text::default(), limit: 10_000 };
                self.call(request, false, Vec::new());
            }
            (2, Some(channel)) => {
                let at = self.named(user, channel);
                self.call(ApiRequest::LastMessage { at }, false, vec![channel]);
            }
            (3, Some(channel)) => self.find(user, channel, index),
            (6, _) => {
                let mine = self.channels_of(user);
                self.call(ApiRequest::UserChannels { uid, after: None, limit: 2 }, false, mine);
            }
            (7, Some(channel)) => {
                let key = self.history.channels[channel as usize].key.clone();
                let list = *self.admins[index].rng.pick(&List::ALL);
                let request = ApiRequest::ReadList { channel: key, list, after: Text::default(), limit: 100 };
                self.call(request, false, Vec::new());
            }
            (4, _) => {
                let uids = self.some_uids(index);
                self.call(ApiRequest::OnlineStatus { uids }, false, Vec::new());
            }
            _ => {
                self.call(ApiRequest::SystemUids, false, Vec::new());
            }
        }
    }

    fn find(&mut self, user: UserIx, channel: ChannelIx, index: usize) {
        let at = self.named(user, channel);
        let last = self.bounds(channel).1;
        let rng = &mut self.admins[index].rng;
        let seqs = (0..3).map(|_| 1 + rng.below(last + 2)).collect();
        let known = self.history.intents.len() as u64;
        let client_msg_nos = (0..3).map(|_| Text::from(format!("m{}", rng.below(known + 1)))).collect();
        self.call(ApiRequest::FindMessages { at, seqs, ids: Vec::new(), client_msg_nos }, false, vec![channel]);
    }

    /// A new message of the API; none has a client_seq.
    pub(super) fn api_intent(
        &mut self,
        from: &Text,
        log: ChannelIx,
        flags: Flags,
        no: Text,
        only: Vec<UserIx>,
    ) -> IntentIx {
        let ix = self.history.intents.len() as IntentIx;
        let from = self.history.user(from);
        let intent =
            Intent { from, device: BACK_END, channel: Some(log), no, bytes: 12, flags, only, ..Intent::default() };
        self.history.intents.push(intent);
        ix
    }

    /// Now and then a message is judged by its sender's rights, or is for some only: what the request says of that.
    pub(super) fn some_rights(&mut self, index: usize, intent: IntentIx) -> SendRequest {
        let (b, i, rng) =
            (&self.sc.backends[index], &self.history.intents[intent as usize], &mut self.admins[index].rng);
        let of_two = i.channel.is_none_or(|c| self.history.channels[c as usize].key.kind == t::PERSON);
        let check = rng.chance(b.check);
        let for_some = !of_two && !i.flags.sync_once() && rng.chance(b.audience);
        // The server refuses both at once.
        let check = check && !for_some;
        let subscribers = if for_some { self.some_uids(index) } else { Vec::new() };
        let named: Vec<UserIx> = subscribers.iter().map(|uid| self.history.user(uid)).collect();
        let i = &mut self.history.intents[intent as usize];
        (i.checked, i.only) = (check, named.into_iter().chain(for_some.then_some(i.from)).collect());
        SendRequest { subscribers, check, ..SendRequest::default() }
    }

    pub(super) fn message_call(&mut self, request: ApiRequest, intent: IntentIx) -> Option<usize> {
        let log = self.history.intents[intent as usize].channel;
        let call = self.call(request, false, log.into_iter().collect())?;
        self.history.calls[call].intent = Some(intent);
        Some(call)
    }

    fn api_send(&mut self, index: usize, b: &Backend) {
        if self.admins[index].rng.chance(200)
            && let Some((request, intent)) = self.admins[index].sent.last().cloned()
        {
            self.seen.api_resends += 1;
            self.message_call(request, intent);
            return;
        }
        let (_, to) = self.some_user(index);
        let (_, sender) = self.some_user(index);
        let from = if self.admins[index].rng.chance(400) { Text::from_static(channel::SYSTEM_UID) } else { sender };
        let room = self.some_channel(index).filter(|_| self.admins[index].rng.chance(600));
        let channel = match room {
            // Nobody but its two parties can name an agent's channel.
            Some(c) if self.history.channels[c as usize].key.kind != t::AGENT => c,
            _ => {
                let (a, b) = (self.history.user(&from), self.history.user(&to));
                self.history.channel(a, b)
            }
        };
        let rng = &mut self.admins[index].rng;
        let mut flags = Flags(if rng.chance(500) { Flags::RED_DOT.0 } else { 0 });
        flags.0 |= if rng.chance(250) { Flags::SYNC_ONCE.0 } else { 0 };
        flags.0 |= if rng.chance(100) { Flags::NO_PERSIST.0 } else { 0 };
        let (wait, named) = (rng.chance(b.wait), rng.chance(600));
        let log = if flags.sync_once() { self.history.commands(channel) } else { channel };
        let no = if named { Text::from(format!("m{}", self.history.intents.len())) } else { Text::default() };
        let intent = self.api_intent(&from, log, flags, no.clone(), Vec::new());
        let user = self.history.user(&from);
        let request = ApiRequest::Send(Box::new(SendRequest {
            from_uid: if from == *channel::SYSTEM_UID { Text::default() } else { from },
            channel_id: self.history.shown(channel, user),
            channel_type: self.history.channels[channel as usize].key.kind,
            flags,
            client_msg_no: no.clone(),
            payload: Bytes::from(payload(intent, 12)),
            wait,
            ..self.some_rights(index, intent)
        }));
        if !no.is_empty() {
            self.admins[index].sent.push((request.clone(), intent));
        }
        self.message_call(request, intent);
    }

    fn api_batch(&mut self, index: usize) {
        let (_, from) = self.some_user(index);
        let mut subscribers = self.some_uids(index);
        subscribers.sort_unstable();
        subscribers.dedup();
        let flags = Flags::RED_DOT;
        let me = self.history.user(&from);
        let first = self.history.intents.len() as IntentIx;
        for uid in &subscribers {
            let to = self.history.user(uid);
            let channel = self.history.channel(me, to);
            let ix = self.api_intent(&from, channel, flags, Text::default(), Vec::new());
            self.history.intents[ix as usize].batch = if ix == first { subscribers.len() as u32 } else { 0 };
        }
        let payload = Bytes::from(payload(first, 12));
        self.message_call(ApiRequest::SendBatch { from_uid: from, subscribers, flags, payload }, first);
    }

    /// A command to exactly these.
    fn api_push(&mut self, index: usize, b: &Backend) {
        let mut subscribers = self.some_uids(index);
        subscribers.sort_unstable();
        subscribers.dedup();
        let only = subscribers.iter().map(|u| self.history.user(u)).collect();
        let rng = &mut self.admins[index].rng;
        let (passing, wait) = (rng.chance(300), rng.chance(b.wait));
        let mut flags = Flags::SYNC_ONCE;
        let key = if passing {
            flags.0 |= Flags::NO_PERSIST.0;
            ChannelKey { id: Text::from_static(ONLINE_COMMANDS), kind: t::TEMP }
        } else {
            ChannelKey { id: channel::of_list(&subscribers), kind: t::TEMP }
        };
        let channel = self.history.place(key, Vec::new());
        let log = self.history.commands(channel);
        let from = Text::from_static(channel::SYSTEM_UID);
        let given = Text::from(format!("m{}", self.history.intents.len()));
        let intent = self.api_intent(&from, log, flags, given.clone(), only);
        let request = ApiRequest::Send(Box::new(SendRequest {
            subscribers,
            flags,
            client_msg_no: given,
            payload: Bytes::from(payload(intent, 12)),
            wait,
            ..SendRequest::default()
        }));
        self.message_call(request, intent);
    }

    fn quit(&mut self, index: usize) {
        let (user, uid) = self.some_user(index);
        let flag = self.devices.iter().find(|d| d.user == user).map_or(0, |d| d.flag);
        self.call(ApiRequest::QuitDevices { uid, flags: vec![flag] }, false, Vec::new());
        // Sooner or later its user logs in again.
        let token = Text::from(format!("again {}", self.history.calls.len()));
        self.later(SEC, Event::Token { index: self.tokens_due.len() as u32 });
        self.tokens_due.push((user, flag, token));
    }

    fn new_token(&mut self, index: usize) {
        let (user, _) = self.some_user(index);
        if let Some(device) = self.devices.iter().position(|d| d.user == user) {
            self.some_token(device as u32);
        }
    }

    pub(super) fn lift_ban(&mut self, channel: ChannelKey) {
        self.until_done(ApiRequest::SetChannel { channel, flags: ChannelFlags::default() }, Vec::new(), 100 * MS);
    }

    /// The run calms down: who was banned may connect again, whoever has no token gets one.
    pub(crate) fn make_peace(&mut self) {
        let mut banned: Vec<ChannelKey> = Vec::new();
        for call in &self.history.calls {
            if let ApiRequest::SetChannel { channel, flags } = &call.request
                && (flags.ban || flags.send_ban)
                && channel.kind == t::PERSON
                && !banned.contains(channel)
            {
                banned.push(channel.clone());
            }
        }
        for channel in banned {
            self.lift_ban(channel);
        }
        // A visitor needs none until one of their devices is given one; then the others wait for theirs.
        let has = |d: &Device| !d.stranger && !d.token.is_empty();
        let known: Vec<UserIx> = self.devices.iter().filter(|d| has(d)).map(|d| d.user).collect();
        let waits = |d: &&Device| !d.stranger && d.token.is_empty() && known.contains(&d.user);
        let waiting: BTreeSet<(UserIx, u8)> = self.devices.iter().filter(waits).map(|d| (d.user, d.flag)).collect();
        for (n, (user, flag)) in waiting.into_iter().enumerate() {
            self.token_due(user, flag, Text::from(format!("late {n}")));
        }
    }
}
