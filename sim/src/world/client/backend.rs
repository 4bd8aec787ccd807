//! A simulated application backend. While users chat, the backend uses the API to change members, deny and allow lists,
//! channel flags and tokens. It also sends its own messages, including *commands* (messages with the `sync_once` flag).
//!
//! Each backend manages one population, which is a set of generated users. In this file, `index` is the index of a
//! backend in `World::backends`, and probabilities are in per mille.

use crate::state_machine::SimStateMachine;
use crate::world::client::{Device, DeviceState};
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use std::collections::BTreeSet;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::payloads::payload;
use wukong_check::history::{BACKEND, ChannelIx, Intent, IntentIx, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::Backend;
use wukong_core::api::account::EndDevice;
use wukong_core::api::{
    ApiRequest, ChangeList, ChangeSystemUids, CloseConn, Disband, ListChange, MessageSync, OnlineStatus, QuitDevices,
    ReadList, SendRequest, SetChannel, SystemUids,
};
use wukong_core::ids::{ChannelKey, ConnId, ConnRef, Incarnation, ShardAddr, ShardId, channel, channel_type as t};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Flags, Text};

/// ID of the channel that carries non-persistent commands (semantics 4.11.4).
pub(crate) const ONLINE_COMMANDS: &str = "systemcmdonline";

/// The state of one simulated backend.
#[derive(Clone, Debug)]
pub struct BackendState {
    /// Source of the backend's random choices. Each action replaces it.
    pub rng: Rng,
    /// The groups of the backend's population.
    pub channels: Vec<ChannelIx>,
    /// The users of the backend's population.
    pub users: Vec<UserIx>,
    /// Requests that undo earlier changes.
    undo_stack: Vec<ApiRequest>,
    /// Earlier send requests that have a `client_msg_no`. The backend may resend the last of these requests.
    sent_requests: Vec<(ApiRequest, IntentIx)>,
    /// Streamed messages to which the backend is still appending events.
    pub open_streams: Vec<super::stream::OpenStream>,
}

impl BackendState {
    /// Creates a backend that manages `channels` and `users`.
    #[must_use]
    pub const fn new(rng: Rng, channels: Vec<ChannelIx>, users: Vec<UserIx>) -> Self {
        Self { rng, channels, users, undo_stack: Vec::new(), sent_requests: Vec::new(), open_streams: Vec::new() }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Runs one random action of backend `index` and schedules the next one.
    pub(crate) fn on_backend_action(&mut self, index: usize) {
        if self.phase != Phase::Active {
            return;
        }
        let config = self.scenario.backends[index].clone();
        let source = format!("backend{index}");
        self.schedule(self.schedule_rng(&source).around(config.think.0), Event::BackendAction { index });
        let Some(rng) = self.next_action(&source, !self.is_workload_paused()) else { return };
        self.backends[index].rng = rng;
        if self.backends[index].rng.chance(config.undo)
            && let Some(request) = self.backends[index].undo_stack.pop()
        {
            self.coverage.changes_undone += 1;
            self.call(request, false, Vec::new());
            return;
        }
        let weights = [
            config.members,
            config.set_members,
            config.deny,
            config.allow,
            config.flags,
            if self.scenario.node.strict { 0 } else { config.disband },
            config.user_lists,
            config.user_flags,
            config.system_uids,
            config.read,
            config.send,
            config.command,
            config.quit,
            config.set_token,
            config.stream,
            config.close,
            config.end_device,
        ];
        match self.backends[index].rng.weighted(&weights) {
            0 => self.change_list(index, ListKind::Members),
            1 => self.set_members(index),
            2 => self.change_list(index, ListKind::Denied),
            3 => self.change_list(index, ListKind::Allowed),
            4 => self.change_flags(index),
            5 => self.disband(index),
            6 => self.change_user_list(index),
            7 => self.change_user_flags(index),
            8 => self.change_system_uids(index),
            9 => self.send_random_read(index),
            10 => self.api_send(index, &config),
            11 => self.api_send_command(index, &config),
            12 => self.quit_devices(index),
            13 => self.rotate_random_user_token(index),
            14 => self.continue_stream(index),
            15 => self.close_connection(index),
            _ => self.end_device(index),
        }
    }

    pub(super) fn random_user(&mut self, index: usize) -> (UserIx, Text) {
        let backend = &mut self.backends[index];
        let user = *backend.rng.pick(&backend.users);
        (user, self.history.users[user as usize].clone())
    }

    pub(super) fn random_channel(&mut self, index: usize) -> Option<ChannelIx> {
        let backend = &mut self.backends[index];
        (!backend.channels.is_empty()).then(|| *backend.rng.pick(&backend.channels))
    }

    fn random_uids(&mut self, index: usize) -> Vec<Text> {
        let count = 1 + self.backends[index].rng.index(3);
        (0..count).map(|_| self.random_user(index).1).collect()
    }

    /// Picks a random group whose members can be changed. Returns `None` if the backend has no groups, or if the picked
    /// group is an agent channel, whose two members are fixed.
    fn random_member_channel(&mut self, index: usize) -> Option<ChannelKey> {
        let channel = self.random_channel(index)?;
        let key = self.history.channels[channel as usize].key.clone();
        (key.kind != t::AGENT).then_some(key)
    }

    fn change_list(&mut self, index: usize, list: ListKind) {
        let Some(key) = self.random_member_channel(index) else { return };
        let uids = self.random_uids(index);
        let build_request = |change| ApiRequest::ChangeList(ChangeList { channel: key.clone(), list, change });
        let add = build_request(ListChange::Add(uids.clone()));
        let remove = build_request(ListChange::Remove(uids));
        // For a member list, the request usually removes users and the undo adds them back, so that they miss the
        // messages in between. For a deny or allow list, the request usually adds users.
        let should_add = self.backends[index].rng.chance(if list == ListKind::Members { 300 } else { 700 });
        let (request, undo) = if should_add { (add, remove) } else { (remove, add) };
        self.backends[index].undo_stack.push(undo);
        self.call(request, false, Vec::new());
    }

    /// Changes the members of a random group. After injecting a storage read error, the simulator may schedule this
    /// call so that the members change before the server retries the read.
    pub(crate) fn change_random_members(&mut self) {
        let is_possible = self.phase == Phase::Active && !self.backends.is_empty();
        if let Some(mut rng) = self.next_action("change-after-read-error", is_possible) {
            let index = rng.index(self.backends.len());
            self.backends[index].rng = rng;
            self.change_list(index, ListKind::Members);
        }
    }

    /// Replaces the member list of a random group with a random subset of the users.
    fn set_members(&mut self, index: usize) {
        let Some(key) = self.random_member_channel(index) else { return };
        let share = self.backends[index].rng.below(1001) as u32;
        let users = self.backends[index].users.clone();
        let mut uids: Vec<Text> = Vec::new();
        for user in users {
            if self.backends[index].rng.chance(share) {
                uids.push(self.history.users[user as usize].clone());
            }
        }
        // Sometimes add more uids than one slot command (an entry of the slot's log) can hold. The server must then
        // build the new member list with several slot commands before it replaces the old list.
        if self.backends[index].rng.chance(60) {
            let uids_per_command = self.history.page_sizes.command_uids;
            uids.extend(
                (0..uids_per_command + uids_per_command / 10 + 1).map(|i| Text::from(format!("y{index}x{i:05}"))),
            );
            self.coverage.staged_sets += 1;
        }
        let request = ChangeList { channel: key, list: ListKind::Members, change: ListChange::Set(uids) };
        self.call(request.into(), false, Vec::new());
    }

    fn set_flags_with_undo(&mut self, index: usize, key: ChannelKey, flags: ChannelFlags) {
        let undo = ApiRequest::SetChannel(SetChannel { channel: key.clone(), flags: ChannelFlags::default() });
        self.backends[index].undo_stack.push(undo);
        self.call(ApiRequest::SetChannel(SetChannel { channel: key, flags }), false, Vec::new());
    }

    fn change_flags(&mut self, index: usize) {
        let rng = &mut self.backends[index].rng;
        let ban = rng.chance(400);
        let send_ban = rng.chance(400);
        let large = rng.chance(300);
        let is_person = rng.chance(250);
        let key = if is_person {
            let a = self.random_user(index).1;
            let b = self.random_user(index).1;
            ChannelKey { id: channel::compose(&a, &b), kind: t::PERSON }
        } else {
            let Some(channel) = self.random_channel(index) else { return };
            self.history.channels[channel as usize].key.clone()
        };
        // The flag opens a data or live channel to all readers, until the change is reverted.
        let allow_stranger = (self.scenario.requests.is_enabled() || self.scenario.node.strict) && !is_person;
        let allow_comments = large && !is_person;
        let flags = ChannelFlags { ban, send_ban, large, allow_stranger, allow_comments, ..ChannelFlags::default() };
        self.set_flags_with_undo(index, key, flags);
    }

    fn disband(&mut self, index: usize) {
        let Some(channel) = self.random_channel(index) else { return };
        let key = self.history.channels[channel as usize].key.clone();
        let undo = ApiRequest::SetChannel(SetChannel { channel: key.clone(), flags: ChannelFlags::default() });
        self.backends[index].undo_stack.push(undo);
        self.call(ApiRequest::Disband(Disband { channel: key }), false, Vec::new());
    }

    fn change_user_list(&mut self, index: usize) {
        let (_, uid) = self.random_user(index);
        let uids = self.random_uids(index);
        let list = if self.backends[index].rng.chance(500) { ListKind::Denied } else { ListKind::Allowed };
        let build_request =
            |change| ApiRequest::ChangeList(ChangeList { channel: channel::person_key(&uid), list, change });
        let undo = build_request(ListChange::Remove(uids.clone()));
        let change = if self.backends[index].rng.chance(100) { ListChange::Set(uids) } else { ListChange::Add(uids) };
        let request = build_request(change);
        self.backends[index].undo_stack.push(undo);
        self.call(request, false, Vec::new());
    }

    fn change_user_flags(&mut self, index: usize) {
        let (_, uid) = self.random_user(index);
        let rng = &mut self.backends[index].rng;
        let ban = rng.chance(300);
        let send_ban = rng.chance(500);
        let allow_stranger = rng.chance(400);
        let whitelist_only = rng.chance(self.scenario.backends[index].whitelist_only);
        let flags = ChannelFlags { ban, send_ban, allow_stranger, whitelist_only, ..ChannelFlags::default() };
        self.set_flags_with_undo(index, channel::person_key(&uid), flags);
    }

    fn change_system_uids(&mut self, index: usize) {
        let uids = self.random_uids(index);
        let undo = ApiRequest::ChangeSystemUids(ChangeSystemUids { uids: uids.clone(), add: false });
        self.backends[index].undo_stack.push(undo);
        self.call(ApiRequest::ChangeSystemUids(ChangeSystemUids { uids, add: true }), false, Vec::new());
    }

    /// Makes a read that races with the changes. The user and the channel are chosen independently, so the user may
    /// have no access.
    fn send_random_read(&mut self, index: usize) {
        let (user, _) = self.random_user(index);
        let channel = self.random_channel(index);
        let request: ApiRequest = match (self.backends[index].rng.below(4), channel) {
            (0, Some(channel)) => {
                let query = MessageSync { limit: 3, ..MessageSync::new(Actor::Backend) };
                return self.sync_messages(user, channel, query, false);
            }
            (1, Some(channel)) => {
                let channel = self.history.channels[channel as usize].key.clone();
                let list = *self.backends[index].rng.pick(&ListKind::ALL);
                ReadList { channel, list, after: Text::default(), limit: 10_000 }.into()
            }
            (2, _) => SystemUids.into(),
            _ => OnlineStatus { uids: self.random_uids(index) }.into(),
        };
        self.call(request, false, Vec::new());
    }

    /// Records a new API message in the history as an [`Intent`], which describes what the sender meant to send, and
    /// returns the index of the intent. `log` is the channel that should store the message. API messages have no
    /// `client_seq`.
    pub(super) fn add_api_intent(
        &mut self,
        from: &Text,
        log: ChannelIx,
        flags: Flags,
        msg_no: Text,
        audience: Vec<UserIx>,
    ) -> IntentIx {
        let ix = self.history.intents.len() as IntentIx;
        let from = self.history.intern_user(from);
        let intent = Intent {
            from,
            device: BACKEND,
            channel: Some(log),
            msg_no,
            bytes: 12,
            flags,
            audience,
            ..Intent::default()
        };
        self.history.intents.push(intent);
        ix
    }

    /// Randomly enables the permission check, restricts the message to an audience (a list of users), or does neither.
    /// Records the choice in `intent`. Returns a request with the chosen options and with default values in all other
    /// fields.
    pub(super) fn random_send_options(&mut self, index: usize, intent: IntentIx) -> SendRequest {
        let config = &self.scenario.backends[index];
        let i = &self.history.intents[intent as usize];
        let rng = &mut self.backends[index].rng;
        let is_person = i.channel.is_none_or(|c| self.history.channels[c as usize].key.kind == t::PERSON);
        let check = rng.chance(config.check_permissions);
        let has_audience = !is_person && !i.flags.sync_once() && rng.chance(config.audience);
        // The server rejects a request that has both options.
        let check = check && !has_audience;
        let subscribers = if has_audience { self.random_uids(index) } else { Vec::new() };
        let audience: Vec<UserIx> = subscribers.iter().map(|uid| self.history.intern_user(uid)).collect();
        let i = &mut self.history.intents[intent as usize];
        i.check_permissions = check;
        i.audience = audience.into_iter().chain(has_audience.then_some(i.from)).collect();
        SendRequest { subscribers, check, ..SendRequest::default() }
    }

    /// Makes an API call that sends `intent`. Returns the index of the call, or `None` if no node is available.
    pub(super) fn call_with_intent(&mut self, request: ApiRequest, intent: IntentIx) -> Option<usize> {
        let call = self.call(request, false, Vec::new())?;
        self.history.calls[call].intent = Some(intent);
        Some(call)
    }

    fn api_send(&mut self, index: usize, config: &Backend) {
        if self.backends[index].rng.chance(200)
            && let Some((request, intent)) = self.backends[index].sent_requests.last().cloned()
        {
            self.coverage.api_resends += 1;
            self.call_with_intent(request, intent);
            return;
        }
        let (_, to) = self.random_user(index);
        let (_, sender) = self.random_user(index);
        let from = if self.backends[index].rng.chance(400) { Text::from_static(channel::SYSTEM_UID) } else { sender };
        let group = self.random_channel(index).filter(|_| self.backends[index].rng.chance(600));
        let channel = match group {
            // Only the two participants of an agent channel can address it.
            Some(c) if self.history.channels[c as usize].key.kind != t::AGENT => c,
            _ => {
                let a = self.history.intern_user(&from);
                let b = self.history.intern_user(&to);
                self.history.intern_person_channel(a, b)
            }
        };
        let rng = &mut self.backends[index].rng;
        let mut flags = Flags(if rng.chance(500) { Flags::RED_DOT.0 } else { 0 });
        flags.0 |= if rng.chance(250) { Flags::SYNC_ONCE.0 } else { 0 };
        flags.0 |= if rng.chance(100) { Flags::NO_PERSIST.0 } else { 0 };
        let wait = rng.chance(config.wait);
        let has_msg_no = rng.chance(600);
        let log = if flags.sync_once() { self.history.intern_command_channel(channel) } else { channel };
        let msg_no = if has_msg_no { Text::from(format!("m{}", self.history.intents.len())) } else { Text::default() };
        let intent = self.add_api_intent(&from, log, flags, msg_no.clone(), Vec::new());
        let user = self.history.intern_user(&from);
        let request = ApiRequest::Send(Box::new(SendRequest {
            from_uid: if from == *channel::SYSTEM_UID { Text::default() } else { from },
            channel_id: self.history.client_channel_id(channel, user),
            channel_type: self.history.channels[channel as usize].key.kind,
            flags,
            client_msg_no: msg_no.clone(),
            payload: Bytes::from(payload(intent, 12)),
            wait,
            ..self.random_send_options(index, intent)
        }));
        if !msg_no.is_empty() {
            self.backends[index].sent_requests.push((request.clone(), intent));
        }
        self.call_with_intent(request, intent);
    }

    /// Sends a command to an explicit list of random users.
    fn api_send_command(&mut self, index: usize, config: &Backend) {
        let mut subscribers = self.random_uids(index);
        subscribers.sort_unstable();
        subscribers.dedup();
        let audience = subscribers.iter().map(|u| self.history.intern_user(u)).collect();
        let rng = &mut self.backends[index].rng;
        let no_persist = rng.chance(300);
        let wait = rng.chance(config.wait);
        let mut flags = Flags::SYNC_ONCE;
        let key = if no_persist {
            flags.0 |= Flags::NO_PERSIST.0;
            ChannelKey { id: Text::from_static(ONLINE_COMMANDS), kind: t::TEMP }
        } else {
            ChannelKey { id: channel::temp_channel_id(&subscribers), kind: t::TEMP }
        };
        let channel = self.history.intern_channel(key, Vec::new());
        let log = self.history.intern_command_channel(channel);
        let from = Text::from_static(channel::SYSTEM_UID);
        let msg_no = Text::from(format!("m{}", self.history.intents.len()));
        let intent = self.add_api_intent(&from, log, flags, msg_no.clone(), audience);
        let request = ApiRequest::Send(Box::new(SendRequest {
            subscribers,
            flags,
            client_msg_no: msg_no,
            payload: Bytes::from(payload(intent, 12)),
            wait,
            ..SendRequest::default()
        }));
        self.call_with_intent(request, intent);
    }

    /// Picks a random user, and logs out all devices of that user that have the same device flag as the user's first
    /// device.
    fn quit_devices(&mut self, index: usize) {
        let (user, uid) = self.random_user(index);
        let flag = self.devices.iter().find(|d| d.user == user).map_or(0, |d| d.flag);
        self.call(ApiRequest::QuitDevices(QuitDevices { uid, flags: vec![flag] }), false, Vec::new());
        self.schedule_new_token(user, flag);
    }

    /// Ends a random device of a random user. The device may be offline.
    fn end_device(&mut self, index: usize) {
        let (user, uid) = self.random_user(index);
        let devices = Vec::from_iter(self.devices.iter().filter(|d| d.user == user && !d.is_impostor));
        let Some(device) = devices.get(self.backends[index].rng.index(devices.len().max(1))) else { return };
        let flag = device.flag;
        self.call(EndDevice { uid, device_id: device.id.clone(), issued_ms: None }.into(), false, Vec::new());
        self.schedule_new_token(user, flag);
    }

    /// Issues a new token after a logout, so that the user can log in again.
    fn schedule_new_token(&mut self, user: UserIx, flag: u8) {
        let token = Text::from(format!("again {}", self.history.calls.len()));
        self.schedule(SEC, Event::SetToken { index: self.pending_tokens.len() as u32 });
        self.pending_tokens.push((user, flag, token));
    }

    /// Kicks the first logged-in device of a random user.
    fn close_connection(&mut self, index: usize) {
        let (user, _) = self.random_user(index);
        let mut states = self.devices.iter().filter(|d| d.user == user).map(|d| d.state);
        let Some(DeviceState::Active(conn)) = states.find(|state| matches!(state, DeviceState::Active(_))) else {
            return;
        };
        let c = &self.conns[conn as usize];
        let shard = ShardAddr::new(self.node_replica(c.node).node, Incarnation(c.incarnation), ShardId(c.shard));
        let request = CloseConn { conn: ConnRef { shard, id: ConnId(conn.into()) }, kick: true };
        self.call(request.into(), false, Vec::new());
    }

    fn rotate_random_user_token(&mut self, index: usize) {
        let (user, _) = self.random_user(index);
        if let Some(device) = self.devices.iter().position(|d| d.user == user) {
            self.rotate_token(device as u32);
        }
    }

    /// Clears all flags of `channel`, and retries until the call completes.
    pub(super) fn lift_ban(&mut self, channel: ChannelKey) {
        self.call_until_done(SetChannel { channel, flags: ChannelFlags::default() }.into(), 100 * MS);
    }

    /// Allows all users to log in again during recovery: lifts all bans on users and person channels, and issues
    /// missing tokens.
    pub(crate) fn restore_logins(&mut self) {
        let mut banned: Vec<ChannelKey> = Vec::new();
        for call in &self.history.calls {
            if let ApiRequest::SetChannel(SetChannel { channel, flags }) = &call.request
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
        // A visitor needs no token until one of the visitor's devices gets one. After that, the other devices need
        // tokens too.
        let has_token = |d: &Device| !d.is_impostor && !d.token.is_empty();
        let users_with_token: Vec<UserIx> = self.devices.iter().filter(|d| has_token(d)).map(|d| d.user).collect();
        let needs_token = |d: &&Device| !d.is_impostor && d.token.is_empty() && users_with_token.contains(&d.user);
        let missing_tokens: BTreeSet<(UserIx, u8)> =
            self.devices.iter().filter(needs_token).map(|d| (d.user, d.flag)).collect();
        for (n, (user, flag)) in missing_tokens.into_iter().enumerate() {
            self.schedule_set_token(user, flag, Text::from(format!("late {n}")));
        }
    }
}
