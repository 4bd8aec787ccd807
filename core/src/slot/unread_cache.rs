//! Caches the conversations of recently counted users with their unread counts, so that a badge need not scan them.
//!
//! The slot's overlay reports each applied write, so the user's own state is always current. A count is valid while its
//! channel has not changed since the count began (its `ChangeMark`). Only the channel's leader knows that.
//!
//! A call *checks out* a user's entry, and returns it with the new counts. If another call checks it out or a write
//! concerns the user in the meantime, the result of the first call is dropped.

use super::{Slots, limits};
use crate::config::ShardConfig;
use crate::ctx::LruCache;
use crate::ids::{ChannelKey, SlotId};
use crate::store::keys::table;
use crate::store::rows::{ChangeMark, Membership, RowFormat};
use crate::tables::conversations::settings::ConversationSettingsRow;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// One conversation of a user, with the parts of its rows that its unread count depends on.
#[derive(Clone, Debug)]
pub(crate) struct CountedConversation {
    pub channel: ChannelKey,
    /// The slot of the channel.
    pub slot: SlotId,
    /// The channel's bucket in the change filter.
    pub bucket: u16,
    pub positions: ReadPositions,
    pub settings: ConversationSettingsRow,
    /// The result of the last count.
    pub unread: u64,
    /// The start of the read for that count. `None` if the conversation must be counted again.
    pub mark: Option<ChangeMark>,
}

/// The fields of a live [`Membership`] row that decide the user's access and unread count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPositions {
    version: u64,
    read_seq: u64,
    deleted_to: u64,
    marked_seq: u64,
}

impl ReadPositions {
    pub const fn of(&Membership { version, read_seq, deleted_to, marked_seq, .. }: &Membership) -> Self {
        Self { version, read_seq, deleted_to, marked_seq }
    }

    pub fn to_membership(self) -> Membership {
        let Self { version, read_seq, deleted_to, marked_seq } = self;
        Membership { live: true, version, read_seq, deleted_to, marked_seq, ..Membership::default() }
    }
}

/// The listed conversations of one user.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserConversations {
    /// Sorted by channel.
    pub conversations: Vec<CountedConversation>,
    /// Whether the user has further conversations.
    pub is_truncated: bool,
}

impl UserConversations {
    /// Applies a write of a membership row. Returns `false` if it may add or remove a conversation.
    fn apply(&mut self, channel: &ChannelKey, value: Option<&Bytes>) -> bool {
        let Ok(row) = value.map(Membership::decode).transpose() else { return false };
        let positions = row.filter(|row| row.live).map(|row| ReadPositions::of(&row));
        let Ok(index) = self.conversations.binary_search_by(|counted| counted.channel.cmp(channel)) else {
            return positions.is_none();
        };
        let counted = &mut self.conversations[index];
        let Some(positions) = positions.filter(|new| new.version == counted.positions.version) else { return false };
        if core::mem::replace(&mut counted.positions, positions) != positions {
            counted.mark = None;
        }
        true
    }
}

#[derive(Clone, Debug)]
enum Entry {
    /// The call with this number has the user's conversations, or loads them.
    CheckedOut(u64),
    Cached(UserConversations),
}

/// The cached users of one slot.
#[derive(Clone, Debug)]
pub(super) struct UnreadCache(LruCache<Text, Entry>);

impl UnreadCache {
    pub fn new(hash_seed: u64) -> Self {
        Self(LruCache::new(hash_seed))
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Records that a command has written a row of any table, or deleted it if `value` is `None`.
    pub fn on_write(&mut self, key: &Bytes, value: Option<&Bytes>) {
        let outdated_uid = match key.get(2).copied().filter(|_| !self.0.is_empty()) {
            Some(table::MEMBERSHIP) => {
                let Some((uid, channel)) = table::membership::parse(key) else { return };
                let Some(entry) = self.0.peek_mut(&uid) else { return };
                let is_applied = if let Entry::Cached(user) = entry { user.apply(&channel, value) } else { false };
                (!is_applied).then_some(uid)
            }
            Some(table::CONVERSATION_SETTINGS) => table::conversation_settings::parse(key).map(|(uid, _)| uid),
            _ => None,
        };
        if let Some(uid) = outdated_uid {
            self.0.remove(&uid);
        }
    }
}

/// Returns the memory for the cache of one slot.
fn bytes_max(config: &ShardConfig) -> usize {
    config.channel_bytes_max / limits::UNREAD_CACHE_DIVISOR / usize::from(config.slots.div_ceil(config.shards.into()))
}

impl Slots {
    /// Takes the conversations of `uid`, whose slot is `id`. After `None`, `call` must load them.
    pub(crate) fn check_out_conversations(
        &mut self,
        config: &ShardConfig,
        (id, uid): (SlotId, &Text),
        call: u64,
    ) -> Option<UserConversations> {
        let cache = &mut self.slots.get_mut(&id.0)?.overlay.unread.0;
        let (key, entry) = cache.remove(uid).unwrap_or_else(|| (uid.detached(), Entry::CheckedOut(call)));
        cache.insert(key, Entry::CheckedOut(call), uid.len(), bytes_max(config));
        if let Entry::Cached(user) = entry { Some(user) } else { None }
    }

    /// Caches the conversations of `uid`, unless they have changed since `call` checked them out.
    pub(crate) fn return_conversations(
        &mut self,
        config: &ShardConfig,
        (id, uid): (SlotId, &Text),
        call: u64,
        user: UserConversations,
    ) {
        let Some(cache) = self.slots.get_mut(&id.0).map(|slot| &mut slot.overlay.unread.0) else { return };
        if matches!(cache.peek_mut(uid), Some(Entry::CheckedOut(holder)) if *holder == call) {
            let ids = user.conversations.iter().map(|counted| counted.channel.id.len() + limits::SHARED_TEXT_BYTES);
            let heap_bytes = user.conversations.capacity() * size_of::<CountedConversation>() + ids.sum::<usize>();
            cache.insert(uid.detached(), Entry::Cached(user), uid.len() + heap_bytes, bytes_max(config));
        }
    }
}
