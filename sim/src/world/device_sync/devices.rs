//! The syncs of the devices. A sync reads the changed conversations, the update feed of each listed chat, the feed of
//! the user's read state and the total unread count.

use super::JobOwner;
use super::actions::locator;
use super::database::LocalChat;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use std::collections::BTreeMap;
use wukong_check::history::device_sync::{CHATS, SyncRecord, USERS};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeCursor, ChannelLocator, Conversation, ConversationState, ConversationSync,
    CountUnread, MessageSync, ReadUpdates, SyncConversationSettings, SyncReadState, UnreadTotal,
};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::{ChannelKey, channel_type};

/// Number of complete syncs of each device after the last action. The second one must return nothing.
const FINAL_SYNCS: u32 = 2;

#[derive(Debug, Default)]
pub struct SyncDevice {
    pub user: usize,
    /// Whether the device clears its database before each sync.
    is_fresh: bool,
    msg_count: i64,
    pub chats: [LocalChat; CHATS],
    /// The sync in progress.
    sync: SyncRecord,
    /// The chat whose update feed the sync is reading.
    feed_chat: usize,
    /// The read position and the highest deleted seq of each chat, from the feed at `read_cursor`.
    read_state: BTreeMap<ChannelKey, (u64, u64)>,
    read_cursor: Option<ChangeCursor>,
    total: UnreadTotal,
    pub final_syncs_left: u32,
}

impl SyncDevice {
    /// Returns the devices of a user: one with Flutter's `msg_count`, one whose history gets gaps, and a fresh one.
    pub fn all_of(user: usize) -> [Self; 3] {
        [(200, false), (1, false), (200, true)].map(|(msg_count, is_fresh)| Self {
            user,
            is_fresh,
            msg_count,
            final_syncs_left: FINAL_SYNCS,
            ..Self::default()
        })
    }

    fn sync_request(&self) -> ConversationSync {
        let last_seqs = self.chats.iter().enumerate().filter_map(|(chat, local)| {
            let ChannelLocator { channel_id, channel_type, .. } = locator(chat, self.user);
            Some((channel_id, channel_type, local.reported_seq()?))
        });
        ConversationSync {
            uid: USERS[self.user].into(),
            version: self.chats.iter().map(|local| local.version).max().unwrap_or(0),
            last_seqs: last_seqs.collect(),
            msg_count: self.msg_count,
            ..ConversationSync::default()
        }
    }

    fn save_entry(&mut self, entry: &Conversation) -> Result<(), &'static str> {
        let chat = (0..CHATS).find(|chat| locator(*chat, self.user).channel_id == entry.channel_id);
        let chat = chat.ok_or("unknown conversation")?;
        if entry.state == ConversationState::Unresolved {
            self.sync.unresolved.insert(chat);
        } else if self.sync.returned.insert(chat, entry.version).is_none() {
            self.chats[chat].save_entry(entry);
        } else {
            return Err("duplicate conversation");
        }
        Ok(())
    }

    /// Returns the read of the feed of the first listed chat at or after `from`. A fresh device needs no feed.
    fn feed_request(&mut self, from: usize) -> Option<ApiRequest> {
        let chat = (from..CHATS).find(|chat| self.chats[*chat].is_listed && !self.is_fresh)?;
        self.feed_chat = chat;
        let locator = locator(chat, self.user);
        let cursor = self.chats[chat].cursor;
        Some(ReadUpdates { locator, cursor, limit: 0, floor: 0 }.into())
    }

    fn read_state_request(&self) -> ApiRequest {
        let page = SyncConversationSettings { uid: USERS[self.user].into(), cursor: self.read_cursor, limit: 2 };
        SyncReadState { page }.into()
    }

    /// Checks a device whose final syncs have ended against its own list and the user's other `devices`.
    fn check_final_state(&self, devices: &[Self]) -> Result<(), &'static str> {
        let unread: u64 = self.chats.iter().filter_map(LocalChat::view).map(|view| view.unread).sum();
        if self.total.unread != unread {
            return Err("the total is not the sum of the unread counts");
        }
        let mut finished = devices.iter().filter(|other| other.user == self.user && other.final_syncs_left == 0);
        if finished.any(|other| other.read_state != self.read_state) {
            return Err("the read state differs from that of another device");
        }
        Ok(())
    }

    /// Stores a response. Returns the next request, or `None` at the end of the sync.
    fn on_response(&mut self, response: &ApiResponse) -> Result<Option<ApiRequest>, &'static str> {
        let chat = self.feed_chat;
        let next_chat = match response {
            ApiResponse::Conversations(list) => {
                list.iter().try_for_each(|entry| self.save_entry(entry))?;
                0
            }
            ApiResponse::Updates(page) => {
                self.chats[chat].save_updates(page);
                if page.reset_required {
                    let ChannelLocator { actor, channel_id, channel_type } = locator(chat, self.user);
                    let read = MessageSync { channel_id, channel_type, limit: 1_000, ..MessageSync::new(actor) };
                    return Ok(Some(read.into()));
                }
                chat + usize::from(!page.more)
            }
            ApiResponse::Messages(page) => {
                self.chats[chat].save_history(&page.messages);
                chat + 1
            }
            ApiResponse::ReadStateChanges(page) => {
                for (channel, read_seq, deleted_to) in &page.conversations {
                    // Joining a group also moves the read position, but the feed lists only the user's own changes.
                    let read_seq = if channel.kind == channel_type::PERSON { *read_seq } else { 0 };
                    self.read_state.insert(channel.clone(), (read_seq, *deleted_to));
                }
                self.read_cursor = Some(page.next);
                if !page.more {
                    return Ok(Some(CountUnread { uid: USERS[self.user].into(), include_muted: true }.into()));
                }
                CHATS
            }
            ApiResponse::UnreadTotal(total) => {
                self.total = *total;
                return Ok(None);
            }
            // The user has just left the group. After a wrong refusal, the oracle finds outdated messages.
            ApiResponse::Refused(Refusal::Coded(ErrorCode::ChannelNotAccessible)) => chat + 1,
            _ => return Err("unexpected response"),
        };
        Ok(Some(self.feed_request(next_chat).unwrap_or_else(|| self.read_state_request())))
    }
}

impl<M: SimStateMachine> World<M> {
    /// Starts a sync of the device, unless one is in progress.
    pub(super) fn start_sync_of(&mut self, device: usize) {
        if self.device_sync.jobs.contains_key(&JobOwner::Device(device)) {
            return;
        }
        let d = &mut self.device_sync.devices[device];
        let user = d.user;
        let is_fresh = d.is_fresh;
        let started = self.now;
        if is_fresh {
            d.chats = Default::default();
            d.read_state.clear();
            d.read_cursor = None;
        }
        let request = d.sync_request();
        d.sync = SyncRecord { device, user, is_fresh, started, request: request.clone(), ..SyncRecord::default() };
        self.device_sync.queue(JobOwner::Device(device), request.into(), started);
    }

    /// Continues the sync of a device after a definite response.
    pub(super) fn continue_sync_of(&mut self, device: usize, response: &ApiResponse) -> Result<(), &'static str> {
        let d = &mut self.device_sync.devices[device];
        if let Some(request) = d.on_response(response)? {
            self.device_sync.queue(JobOwner::Device(device), request, self.now);
            return Ok(());
        }
        let views = d.chats.iter().enumerate().filter_map(|(chat, local)| Some((chat, local.view()?))).collect();
        let sync = SyncRecord { ended: self.now, views, ..std::mem::take(&mut d.sync) };
        if self.device_sync.is_final {
            let is_complete = sync.unresolved.is_empty() && !d.total.is_partial;
            d.final_syncs_left = if is_complete { d.final_syncs_left - 1 } else { FINAL_SYNCS };
            if d.final_syncs_left == 0 {
                self.device_sync.devices[device].check_final_state(&self.device_sync.devices)?;
            }
        }
        if sync.returned.keys().any(|chat| !sync.views.contains_key(chat)) {
            self.coverage.hit("sync removed a conversation");
        }
        if sync.views.keys().any(|chat| !sync.returned.contains_key(chat)) {
            self.coverage.hit("device kept an omitted conversation");
        }
        self.log_event(format_args!("{sync:?}"));
        self.history.device_sync.syncs.push(sync);
        Ok(())
    }
}
