//! The conversation that a user expects after a sequence of actions. The model has no versions, cursors or devices.

use crate::history::device_sync::{Action, ActionRecord, ChatView, DIRECT_CHAT, PRIVATE_GROUP};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::store::lists::ListKind;
use wukong_api::store::updates::RECALLED_PAYLOAD;

/// One chat, as one user expects it.
#[derive(Debug, Default)]
pub struct ExpectedChat {
    is_member: bool,
    /// The number of messages that were sent.
    sent: u64,
    /// The payloads of the visible messages, by seq.
    messages: BTreeMap<u64, Bytes>,
    /// The seqs of the new messages that the user still has to read.
    unread: BTreeSet<u64>,
    /// Up to this many older messages also count, because the user has marked them as unread.
    marked: u64,
    /// Whether the user has marked the chat as unread and has not opened it since.
    needs_badge: bool,
}

impl ExpectedChat {
    pub fn new(chat: usize, user: usize, actions: &[ActionRecord]) -> Self {
        let mut expected = Self { is_member: chat == DIRECT_CHAT, ..Self::default() };
        actions.iter().for_each(|record| expected.apply(chat, &record.action, record.user == user));
        expected
    }

    fn apply(&mut self, chat: usize, action: &Action, is_own: bool) {
        match action {
            Action::Send(payload, has_red_dot) => {
                self.sent += 1;
                self.messages.insert(self.sent, payload.clone());
                if is_own {
                    self.read(self.sent);
                } else if *has_red_dot {
                    self.unread.insert(self.sent);
                }
            }
            Action::Edit(seq, payload) => _ = self.messages.entry(*seq).and_modify(|old| *old = payload.clone()),
            Action::Recall(seq) => {
                self.messages.entry(*seq).and_modify(|old| *old = Bytes::from_static(RECALLED_PAYLOAD));
                self.unread.remove(seq);
            }
            Action::DeleteMessage(seq) => {
                self.messages.remove(seq);
                self.unread.remove(seq);
                // The mark may end with the marked messages.
                self.needs_badge = false;
            }
            _ if !is_own => {}
            Action::Read(seq) => self.read(*seq),
            Action::MarkUnread(count) => {
                self.unread = BTreeSet::new();
                self.marked = *count;
                self.needs_badge = !self.messages.is_empty();
            }
            Action::DeleteConversation => self.clear(),
            Action::SetListed(ListKind::Members, is_member) if *is_member != self.is_member => {
                self.is_member = *is_member;
                if chat == PRIVATE_GROUP { self.clear() } else { self.read(self.sent) }
            }
            // Deny lists and allow lists change only the right to send.
            Action::Create | Action::SetListed(..) => {}
        }
    }

    fn read(&mut self, to: u64) {
        self.unread.retain(|seq| *seq > to);
        self.needs_badge = false;
        if self.messages.keys().all(|seq| *seq <= to) {
            self.marked = 0;
        }
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.read(self.sent);
    }

    /// Describes how `view` differs from the expectation, if it does. A `view` of `None` is a chat that is not listed.
    pub fn find_difference(&self, view: Option<&ChatView>) -> Option<&'static str> {
        let (view, last_seq) = match (view, self.messages.keys().next_back().filter(|_| self.is_member)) {
            (None, None) => return None,
            (None, Some(_)) => return Some("the conversation is missing"),
            (Some(_), None) => return Some("the conversation should be gone"),
            (Some(view), Some(last_seq)) => (view, *last_seq),
        };
        let unread = self.unread.len() as u64;
        // The SDKs load older messages on demand, so only the newest one must be stored.
        if view.last_seq != last_seq || !view.messages.contains_key(&last_seq) {
            Some("the preview does not show the newest message")
        } else if !(unread.max(u64::from(self.needs_badge))..=unread + self.marked).contains(&view.unread) {
            Some("the unread count is wrong")
        } else if view.messages.iter().any(|(seq, payload)| self.messages.get(seq) != Some(payload)) {
            Some("a message is outdated")
        } else {
            None
        }
    }
}
