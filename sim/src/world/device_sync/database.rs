//! The local database of WuKongIMFlutterSDK 1.7.9 and WuKongIMAndroidSDK 1.5.5, with the app code that converts the
//! update feed into *message extras*.

use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_check::history::device_sync::ChatView;
use wukong_core::api::{ChangeCursor, Conversation, ConversationState, UpdatePage};
use wukong_core::store::Record;

/// The rows of one chat on one device.
#[derive(Debug, Default)]
pub struct LocalChat {
    /// Whether the conversation exists and is not deleted.
    pub is_listed: bool,
    /// The version of the latest entry. A deleted conversation keeps its row, and thus its version.
    pub version: i64,
    last_seq: u64,
    unread: u64,
    /// The app hides the messages up to this seq.
    floor: u64,
    /// The first payload that the device got for each seq. The SDKs never overwrite or remove a message.
    messages: BTreeMap<u64, Bytes>,
    /// The payloads that replace those of `messages`. `None` hides a message.
    extras: BTreeMap<u64, Option<Bytes>>,
    /// The position in the update feed. `None` before the first read.
    pub cursor: Option<ChangeCursor>,
}

impl LocalChat {
    /// Returns the chat's seq in `last_msg_seqs`, or `None` if the SDKs omit the chat.
    pub fn reported_seq(&self) -> Option<u64> {
        self.messages.keys().next_back().copied().filter(|_| self.is_listed)
    }

    pub fn save_entry(&mut self, entry: &Conversation) {
        self.is_listed = entry.state == ConversationState::Listed;
        self.floor = entry.floor;
        if !self.is_listed {
            // The app deletes the conversation instead of passing the entry to the SDK.
            return;
        }
        self.last_seq = entry.recents.first().map_or(0, |newest| newest.seq);
        self.version = entry.version;
        self.unread = entry.unread;
        for record in entry.recents.iter().filter(|record| !record.is_tombstone()) {
            self.messages.entry(record.seq).or_insert_with(|| record.payload.clone());
        }
    }

    /// Stores a message that arrives while the device is online. The version does not change.
    pub fn save_live_message(&mut self, seq: u64, payload: &Bytes, is_unread: bool) {
        if self.messages.contains_key(&seq) {
            return;
        }
        self.messages.insert(seq, payload.clone());
        self.is_listed = true;
        self.last_seq = seq;
        self.unread += u64::from(is_unread);
    }

    pub fn save_updates(&mut self, page: &UpdatePage) {
        self.cursor = Some(page.next);
        self.extras.extend(page.updates.iter().map(|record| (record.seq, Some(record.payload.clone()))));
        self.extras.extend(page.deleted.runs().iter().cloned().flatten().map(|seq| (seq, None)));
    }

    /// Corrects the stored messages with the whole history, which the app reads after it gets a new cursor.
    pub fn save_history(&mut self, history: &[Record]) {
        if history.is_empty() {
            // The user may have just left the group, so the next sync tries again.
            self.cursor = None;
            return;
        }
        let current = |seq: u64| history.iter().find(|record| record.seq == seq).map(|record| record.payload.clone());
        self.extras.extend(self.messages.keys().map(|seq| (*seq, current(*seq))));
    }

    /// Returns the conversation as the user sees it, or `None` if the list does not have it.
    pub fn view(&self) -> Option<ChatView> {
        let messages = self.messages.range(self.floor + 1..).filter_map(|(seq, original)| {
            let payload = self.extras.get(seq).map_or(Some(original), Option::as_ref)?;
            Some((*seq, payload.clone()))
        });
        self.is_listed.then(|| ChatView { last_seq: self.last_seq, unread: self.unread, messages: messages.collect() })
    }
}
