//! Generates the API requests of the chat workload.

use super::{ChatWorkload, GROUP, Job, ROOM, Stage};
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::history::chat::{DENIED_UID, OUTSIDERS, PREFIX, SPAM, members};
use wukong_check::scenario::RecoveryLength;
use wukong_check::scenario::chat::FLOORS_TYPE;
use wukong_core::api::retention::{Deletion, EraseRows, RowSubject, Selection};
use wukong_core::api::{
    ActivateConversation, ApiRequest, ApiResponse, AuthorRule, BindCommands, ChangeList, ChannelLocator,
    ConversationSync, CursorMove, EventRequest, EventSync, FindMessages, LastMessage, ListChange, ListConversations,
    MarkRead, MessageChange, MessageSync, MoveCursor, ReadReceipts, RetryConversations, SendRequest, SendResult,
    SetChannel, UpdateMessage,
};
use wukong_core::config::HistoryVisibility;
use wukong_core::ids::channel::{compose, peer, stored_key};
use wukong_core::ids::{ChannelKey, channel_type::PERSON, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_core::store::retention::RetentionRule;
use wukong_proto::{Actor, Setting, Text};

/// An acknowledged message.
#[derive(Clone, Debug)]
pub struct ChatMessage {
    pub id: i64,
    seq: u64,
    pub send: SendRequest,
    /// The highest acknowledged version.
    pub version: u64,
}

impl ChatMessage {
    pub fn new(send: &SendRequest, sent: &SendResult) -> Self {
        Self { id: sent.message_id, seq: sent.seq, send: send.clone(), version: 0 }
    }
}

/// The workload's knowledge of one channel.
#[derive(Debug)]
pub struct ChatChannel {
    pub key: ChannelKey,
    /// Whether the channel has its members.
    pub is_created: bool,
    /// Whether the last requested change has restricted the access (see `access.rs`).
    pub is_restricted: bool,
    /// The acknowledged messages by seq.
    pub messages: BTreeMap<u64, ChatMessage>,
    /// The acknowledged sends and updates, which the workload repeats at random.
    finished: Vec<Job>,
}

impl ChatChannel {
    pub const fn new(key: ChannelKey, is_created: bool) -> Self {
        Self { key, is_created, is_restricted: false, messages: BTreeMap::new(), finished: Vec::new() }
    }

    /// Returns the channel as the user `uid` names it.
    pub fn locator(&self, uid: &str) -> ChannelLocator {
        let id = &self.key.id;
        let channel_id = peer(id, uid).filter(|_| self.key.kind == PERSON).map_or_else(|| id.clone(), Text::from);
        ChannelLocator::new(Actor::from_login_uid(uid), channel_id, self.key.kind)
    }
}

impl ChatWorkload {
    pub(super) fn add_channel(&mut self, kind: u8) {
        let uids = members(kind);
        let is_created = kind == PERSON;
        let id = if is_created { uids[1].to_owned() } else { format!("{PREFIX}{kind}") };
        let key = stored_key(uids[0], &id, kind).expect("the channel IDs of the workload are valid");
        if !is_created {
            // The flag opens the room. It must not open the group.
            let flags =
                ChannelFlags { allow_stranger: true, history: Some(HistoryVisibility::All), ..ChannelFlags::default() };
            self.queue(self.channels.len(), "", SetChannel { channel: key.clone(), flags });
        }
        self.channels.push(ChatChannel::new(key, is_created));
    }

    pub(super) fn queue(&mut self, channel: usize, uid: &str, request: impl Into<ApiRequest>) {
        self.queued.push(Job { channel, uid: uid.into(), request: request.into(), follower: None });
    }

    /// Returns the channel as a random user names it. `outsiders` is the fraction of non-members, per mille.
    fn random_locator(&mut self, channel: usize, outsiders: u32) -> ChannelLocator {
        let kind = self.channels[channel].key.kind;
        let uids = if kind != PERSON && self.rng.chance(outsiders) { &OUTSIDERS[..] } else { members(kind) };
        self.channels[channel].locator(uids[self.rng.index(uids.len())])
    }

    /// Returns a unique ID, and a unique payload of random size that starts with `word`.
    pub(super) fn new_content(&mut self, word: &str) -> (Text, Bytes) {
        let number = self.next_number();
        let padding = "x".repeat(*self.rng.pick(&[0, 0, 20, 200]));
        (format!("{PREFIX}{number}").into(), format!("{word} {number} {padding}").into())
    }

    /// Queues a random request. Most requests refer to a recent message, so that they race with its delivery.
    pub(super) fn queue_random_request(&mut self, channel: usize, may_write: bool, recovery: RecoveryLength) {
        let rng = &mut self.rng;
        let messages = &self.channels[channel].messages;
        let candidates = messages.len().min(*rng.pick(&[1, 4, 4, 30])).max(1);
        let Some(message) = messages.values().rev().nth(rng.index(candidates)).cloned() else {
            return self.queue_send(channel);
        };
        let receipt_weight = if channel == ROOM { 0 } else { 22 };
        let weights = [14, receipt_weight, 28, 16, 6, 4, 4, if channel == ROOM { 4 } else { 0 }];
        match rng.weighted(&weights[..if may_write { weights.len() } else { 2 }]) {
            0 => self.queue_read(channel, &message),
            1 => self.queue_read_state(channel, message.seq),
            2 if channel == ROOM => (0..rng.between(1, 4)).for_each(|_| self.queue_send(ROOM)),
            2 => self.queue_send(channel),
            3 if message.send.setting.stream() && rng.chance(900) => {
                self.queue_stream_event(channel, &message, recovery)
            }
            3 => (0..rng.between(1, 3)).for_each(|_| self.queue_edit(channel, &message)),
            4 => self.queue_update(channel, &message, MessageChange::Recall),
            5 => self.queued.push(rng.pick(&self.channels[channel].finished).clone()),
            6 => self.queue_deletion(channel, message.seq),
            _ => {
                let uids = vec![DENIED_UID.into()];
                let change = if rng.chance(500) { ListChange::Add(uids) } else { ListChange::Remove(uids) };
                self.queue(
                    ROOM,
                    "",
                    ChangeList { channel: self.channels[ROOM].key.clone(), list: ListKind::Denied, change },
                );
            }
        }
    }

    /// Sends some of the `left` messages to the group. If none is left, deletes all its messages with one call.
    pub(super) fn queue_bulk_step(&mut self, left: u32) {
        let count = left.min(20);
        (0..count).for_each(|_| self.queue_send(GROUP));
        self.bulk_left = (left > 0).then_some(left - count);
        if left == 0 {
            let all = Selection::Range { from: 1, to: u64::MAX };
            self.queue(GROUP, "", Deletion::new(self.channels[GROUP].key.clone(), all));
        }
    }

    fn queue_send(&mut self, channel: usize) {
        let ChannelLocator { actor, channel_id, channel_type } = self.random_locator(channel, 0);
        let (client_msg_no, payload) = self.new_content("sent");
        let from_uid = actor.login_uid().clone();
        let mut send = SendRequest { from_uid, channel_id, channel_type, client_msg_no, payload, ..<_>::default() };
        if channel_type != PERSON && self.rng.chance(100) {
            send.subscribers = vec![self.random_locator(channel, 0).actor.login_uid().clone()];
        }
        if channel_type != PERSON && self.rng.chance(200) {
            send.setting = Setting::STREAM;
        } else if self.rng.chance(120) {
            send.expire = self.rng.between(1, 3) as u32;
        }
        // The author may edit a message only if it was sent with `check`.
        let can_check = send.subscribers.is_empty() && !send.setting.stream() && self.bulk_left.is_none();
        send.check = can_check && !self.last_number.is_multiple_of(4);
        self.queue(channel, actor.login_uid(), SendRequest { wait: true, ..send });
    }

    fn queue_edit(&mut self, channel: usize, message: &ChatMessage) {
        let word = if self.rng.chance(100) { SPAM } else { "edited" };
        let (request_id, payload) = self.new_content(word);
        let expected_version = message.version.saturating_sub(u64::from(self.rng.chance(100)));
        self.queue_update(
            channel,
            message,
            MessageChange::Edit { expected_version, expected_content_epoch: 0, request_id, payload },
        );
    }

    /// Queues an update, usually by the sender. Sometimes a retry or a read runs at the same time.
    fn queue_update(&mut self, channel: usize, message: &ChatMessage, change: MessageChange) {
        let sender = self.channels[channel].locator(&message.send.from_uid);
        let locator = if self.rng.chance(850) { sender } else { self.random_locator(channel, 400) };
        let author_rule = self.rng.chance(500).then_some(AuthorRule { window_ms: u64::MAX });
        let update = UpdateMessage { locator, message_id: message.id, change, author_rule };
        self.queue(channel, update.locator.actor.login_uid(), update.clone());
        match self.rng.below(8) {
            0 => self.queue(channel, update.locator.actor.login_uid(), update.clone()),
            1 => self.queue_read(channel, message),
            _ => {}
        }
    }

    pub(super) fn queue_stream_event(&mut self, channel: usize, message: &ChatMessage, recovery: RecoveryLength) {
        let SendRequest { channel_id, channel_type, client_msg_no, .. } = message.send.clone();
        // A long recovery would wait half an hour for the text of an open lane to expire.
        let (event_type, payload) = if recovery == RecoveryLength::Short && self.rng.chance(600) {
            ("stream.delta".into(), r#"{"kind":"text","delta":"x"}"#.into())
        } else {
            ("stream.close".into(), Bytes::new())
        };
        let event_id = self.new_content("").0;
        let event_key = "main".into();
        let message_id = message.id;
        let event = EventRequest { channel_id, channel_type, client_msg_no, message_id, ..EventRequest::default() };
        self.queue(channel, "", EventRequest { event_id, event_type, event_key, payload, ..event });
    }

    fn queue_deletion(&mut self, channel: usize, seq: u64) {
        let ids = Vec::new();
        let client_msg_nos = Vec::new();
        let (selection, erase) = match self.rng.below(4) {
            0 => (Selection::Rule(RetentionRule { count: 20, ..RetentionRule::default() }), false),
            1 => (Selection::Range { from: seq, to: seq + 1 }, self.rng.chance(500)),
            _ => (Selection::Explicit { seqs: vec![seq], ids, client_msg_nos, from_uid: Text::EMPTY }, false),
        };
        self.queue(channel, "", Deletion { erase, ..Deletion::new(self.channels[channel].key.clone(), selection) });
    }

    /// Queues one of the reads that can return `message`.
    fn queue_read(&mut self, channel: usize, message: &ChatMessage) {
        let locator = self.random_locator(channel, 150);
        self.queue_read_as(channel, locator, message);
    }

    pub(super) fn queue_read_as(&mut self, channel: usize, locator: ChannelLocator, message: &ChatMessage) {
        let ChannelLocator { actor, channel_id, channel_type } = locator.clone();
        let uid = actor.login_uid().clone();
        let reader = uid.clone();
        let client_msg_no = message.send.client_msg_no.clone();
        let request: ApiRequest = match self.rng.below(10) {
            _ if message.send.setting.stream() && self.rng.chance(400) => {
                let actor = if channel_type == FLOORS_TYPE { actor } else { Actor::Backend };
                EventSync {
                    channel_id,
                    channel_type,
                    client_msg_no,
                    for_message_id: message.id,
                    ..EventSync::new(actor)
                }
                .into()
            }
            0 => LastMessage { locator }.into(),
            1 => ConversationSync { uid, msg_count: 4, ..ConversationSync::default() }.into(),
            2 => ListConversations { uid, ..ListConversations::default() }.into(),
            3 => RetryConversations { uid, channels: vec![ChannelKey { id: channel_id, kind: channel_type }] }.into(),
            4 | 5 => {
                let seqs = vec![self.rng.between(1, message.seq)];
                let ids = vec![message.id];
                FindMessages { locator, seqs, ids, client_msg_nos: Vec::new(), from_uid: Text::EMPTY }.into()
            }
            _ => {
                let start = message.seq;
                let limit = *self.rng.pick(&[1, 5, 20]);
                let pull_up = self.rng.chance(500);
                MessageSync { actor, channel_id, channel_type, start, end: 0, limit, pull_up, floor: 0 }.into()
            }
        };
        self.queue(channel, &reader, request);
    }

    /// Queues a request about a user's read position or conversation. `MarkRead` and `Clear` advance a receipt.
    fn queue_read_state(&mut self, channel: usize, seq: u64) {
        let locator = self.random_locator(channel, 100);
        let ChannelLocator { actor, channel_id, channel_type } = locator.clone();
        let uid = actor.login_uid().clone();
        let user = uid.clone();
        let rng = &mut self.rng;
        let request: ApiRequest = match rng.weighted(&[16, 6, 10, 1, 1, 1]) {
            0 => MarkRead { uid, channel_id, channel_type, seq: if rng.chance(50) { seq + 1_000 } else { seq } }.into(),
            1 => {
                let to =
                    *rng.pick(&[CursorMove::Clear, CursorMove::Unread(3), CursorMove::Unread(9), CursorMove::Delete]);
                MoveCursor { uid, channel_id, channel_type, to }.into()
            }
            2 => ReadReceipts { seq: *rng.pick(&[0, seq]), ..ReadReceipts::new(locator) }.into(),
            3 => ActivateConversation { uid, channel_id, channel_type }.into(),
            4 => BindCommands { uid, channel_id, channel_type, bind: rng.chance(500) }.into(),
            _ => self.erase_read_state(channel, uid).into(),
        };
        self.queue(channel, &user, request);
    }

    /// Returns a request that resets an activation or the bindings of `uid`, or counts the receipts of the channel.
    fn erase_read_state(&mut self, channel: usize, uid: Text) -> EraseRows {
        let table = *self.rng.pick(&[table::MEMBERSHIP, table::COMMAND_CURSOR, table::RECEIPT]);
        if table == table::RECEIPT {
            let key = self.channels[channel].key.clone();
            let slot = slot_of(&key.id, self.slots);
            return EraseRows { slot, table, subject: RowSubject::Channel(key), after: None, dry_run: true };
        }
        // The user must stay in the groups. Their IDs are shorter than that of the direct chat, so they sort before it.
        let before_direct = ChannelKey { id: compose(members(PERSON)[0], members(PERSON)[1]), kind: 0 };
        let slot = slot_of(&uid, self.slots);
        let after = (table == table::MEMBERSHIP).then(|| keys::membership(slot, &uid, &before_direct));
        EraseRows { slot, table, subject: RowSubject::User(uid), after, dry_run: false }
    }

    fn queue_receipt_query(&mut self, channel: usize, uid: &str) {
        self.queue(channel, uid, ReadReceipts::new(self.channels[channel].locator(uid)));
    }

    /// Reads all settings and receipts, and lets each follower catch up and compare its cache.
    pub(super) fn start_final_reads(&mut self) {
        members(PERSON).iter().for_each(|uid| self.sync_settings(uid));
        for channel in GROUP..self.shared_channels() {
            members(self.channels[channel].key.kind).iter().for_each(|uid| self.queue_receipt_query(channel, uid));
            self.queue_reaction_sync(channel, members(self.channels[channel].key.kind)[0], 200);
        }
        (0..self.followers.len()).for_each(|follower| self.start_sync(follower));
    }

    /// Handles the definite result of a job. An acknowledged update or receipt is read back at once.
    pub(super) fn on_response(&mut self, job: Job, response: &ApiResponse) {
        let channel = &mut self.channels[job.channel];
        match (&job.request, response) {
            (ApiRequest::SetChannel(_), ApiResponse::Done)
                if channel.is_created && !channel.is_restricted && self.stage == Stage::RandomActions =>
            {
                // The room is open again, so the devices repeat their SUBs.
                self.devices.iter_mut().for_each(|device| device.conn = None);
            }
            (ApiRequest::SetChannel(_), ApiResponse::Done) if !channel.is_created => {
                let change = ListChange::Add(members(channel.key.kind).iter().copied().map(Text::from).collect());
                let request = ChangeList { channel: channel.key.clone(), list: ListKind::Members, change };
                self.queue(job.channel, "", request);
            }
            (ApiRequest::ChangeList(_), ApiResponse::Done) => channel.is_created = true,
            (ApiRequest::MarkRead(_), ApiResponse::Done) => {
                let uid = self.random_locator(job.channel, 0).actor.login_uid().clone();
                self.queue_receipt_query(job.channel, &uid);
            }
            (_, ApiResponse::SettingsChanges(page)) => self.on_settings_changes(&job.uid, page),
            (_, ApiResponse::Deletion(next)) if !next.is_done() => self.queue(job.channel, "", (**next).clone()),
            (ApiRequest::Send(send), ApiResponse::Sent(sent)) if sent.seq > 0 => {
                let message = ChatMessage::new(send, sent);
                channel.messages.entry(sent.seq).or_insert(message.clone());
                channel.finished.push(job.clone());
                if self.rng.chance(50) {
                    self.queue_update(job.channel, &message, MessageChange::Recall);
                }
            }
            (_, ApiResponse::Updated(updated)) => {
                channel.finished.push(job.clone());
                let Some(message) = channel.messages.get_mut(&updated.seq) else { return };
                message.version = message.version.max(updated.revision.version);
                let message = message.clone();
                self.queue_read(job.channel, &message);
            }
            _ => {}
        }
    }
}
