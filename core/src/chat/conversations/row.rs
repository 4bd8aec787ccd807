//! One conversation of a sync, from its membership row to its entry in the response.

use super::unread::{read_position, unread_count};
use super::versions::message_changes;
use crate::api::{Conversation, ConversationSettingsRow, ConversationState, ConversationSync};
use crate::ids::{ChannelKey, access, kind};
use crate::shard_msg::ReadResponse;
use crate::store::Record;
use crate::store::record::payload_hash;
use crate::store::rows::{Membership, SyncStamp};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The order key of a conversation without visible messages. It sorts before the key of any message.
pub(super) const NO_MESSAGE_KEY: (u64, i64) = (0, 0);

/// What the response does with a conversation, as far as its reads have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowStatus {
    Needed,
    /// The conversation is returned, but its newest message does not fit.
    Shortened,
    /// The conversation is empty or unchanged.
    Unneeded,
    /// The channel is unavailable.
    Unresolved,
}

/// A membership row, together with the data that has been read from its channel.
#[derive(Clone, Debug)]
pub(super) struct ConversationRow {
    /// The key under which the channel is stored. For a person channel, its id contains the uids of both users.
    pub channel: ChannelKey,
    /// The channel id that the client uses. In a person channel, this is the uid of the other user.
    pub client_channel_id: Text,
    pub membership: Membership,
    /// The stamp that the latest read has found, or else the stored one.
    pub stamp: SyncStamp,
    pub status: RowStatus,
    /// The last seq of this channel that the client already has, or 0.
    pub client_seq: u64,
    /// Whether reads ignore `client_seq`, because the newest message is below it.
    pub is_client_ahead: bool,
    /// Whether reads ignore the read position, because the conversation is marked and has no message above it.
    pub is_only_marked: bool,
    /// The order key of the newest visible message, or [`NO_MESSAGE_KEY`] if there is none. `None` until the row is
    /// ranked.
    pub newest_key: Option<(u64, i64)>,
    /// The result of reading the channel's messages. `None` if they have not been read yet.
    pub response: Option<Box<ReadResponse>>,
    /// The bytes reserved for the read of this channel, or 0 if no read is in flight.
    pub byte_budget: usize,
}

impl ConversationRow {
    pub const fn new(channel: ChannelKey, client_channel_id: Text, membership: Membership) -> Self {
        Self {
            channel,
            client_channel_id,
            stamp: membership.stamp,
            membership,
            status: RowStatus::Needed,
            client_seq: 0,
            is_client_ahead: false,
            is_only_marked: false,
            newest_key: None,
            response: None,
            byte_budget: 0,
        }
    }

    /// Returns the lowest seq to read. A stamp needs the newest message, even if the client has it.
    pub fn lower_bound(&self, query: &ConversationSync) -> u64 {
        let from = match if self.is_client_ahead { 0 } else { self.client_seq } {
            0 if query.only_unread && !self.is_only_marked => self.membership.read_seq + 1,
            seq => seq.saturating_add(query.only_unread.into()),
        };
        from.max(self.membership.deleted_to + 1)
    }

    /// Lowers the bound if `read` has missed the newest message. Returns whether to read the channel again.
    pub fn widen_read(&mut self, query: &ConversationSync, read: &ReadResponse) -> bool {
        if !read.records.is_empty() || read.last == 0 {
            return false;
        }
        if self.client_seq > 0 && !self.is_client_ahead {
            self.is_client_ahead = !query.only_unread || self.client_seq > read.last;
            return self.is_client_ahead;
        }
        let is_marked = self.membership.marked_seq > read_position(&query.uid, &self.membership, read);
        query.only_unread && is_marked && !core::mem::replace(&mut self.is_only_marked, true)
    }

    pub fn bytes(&self) -> usize {
        self.response.as_ref().map_or(0, |read| read.bytes())
    }

    /// Removes the messages up to `seq` with their events, except the newest message.
    pub fn drop_messages_to(&mut self, seq: u64) {
        let Some(ReadResponse { records, events, .. }) = self.response.as_deref_mut() else { return };
        let count = records.partition_point(|record| record.seq <= seq).min(records.len().saturating_sub(1));
        for record in records.drain(..count) {
            events.remove(&record.message_id);
        }
    }

    /// Removes the messages that a client with the version `since` has. The SDKs would store each of them again.
    pub fn drop_known_messages(&mut self, uid: &Text, since: u64) {
        // A seq beyond the channel's end comes from data that no longer exists, for example from before a restore.
        let Some(read) = self.response.as_deref().filter(|read| self.client_seq <= read.last) else { return };
        let may_differ = self.stamp.seq < self.client_seq || message_changes(read) > 0;
        let repeats_newest = may_differ && self.stamp.message_version > since;
        if self.stamp.seq > self.client_seq || repeats_newest {
            self.drop_messages_to(self.client_seq);
        } else {
            self.omit_messages(uid);
        }
    }

    /// Replaces the messages with a tombstone (see [`Conversation::recents`]).
    pub fn omit_messages(&mut self, uid: &Text) {
        let Some(response) = self.response.as_deref_mut() else { return };
        // The read position depends on the sender of the newest message, which a tombstone lacks.
        self.membership.read_seq = read_position(uid, &self.membership, response);
        let tombstone = response.records.last().map(|newest| Record {
            timestamp_ms: newest.timestamp_ms,
            drift_ms: newest.drift_ms,
            client_msg_no: newest.client_msg_no.detached(),
            ..Record::tombstone(newest.seq, newest.epoch)
        });
        response.records = tombstone.into_iter().collect();
        response.events.clear();
    }

    /// Builds the response entry. Without a `version`, the entry gets the second of its newest message.
    pub fn into_conversation(
        self,
        uid: &Text,
        version: Option<i64>,
        settings: Option<ConversationSettingsRow>,
    ) -> Conversation {
        let mut entry = Conversation {
            channel_id: self.client_channel_id,
            stored_id: self.channel.id,
            channel_type: self.channel.kind,
            ..Conversation::default()
        };
        let Some(response) = self.response else {
            return Conversation { state: ConversationState::Unresolved, ..entry };
        };
        let second = response.records.last().map_or(0, |newest| newest.steady_ms() / 1_000) as i64;
        entry.version = version.unwrap_or(second.saturating_mul(1_000_000_000));
        entry.floor = self.membership.deleted_to.max(response.floor.min(response.last));
        if response.records.is_empty() && self.client_seq > 0 {
            return Conversation { state: ConversationState::Deleted, ..entry };
        }
        entry.unread = unread_count(uid, &self.membership, &response);
        entry.read_to = read_position(uid, &self.membership, &response);
        let ReadResponse { records: mut recents, events, .. } = *response;
        recents.reverse();
        let state = settings.map_or(ConversationState::Listed, ConversationState::ListedWithSettings);
        Conversation { recents, events, state, ..entry }
    }
}

/// Matches [`ConversationSync::last_seqs`] with the user's membership rows.
#[derive(Clone, Debug)]
pub(super) struct ClientSeqs {
    /// The lowest entry of each channel. Sorted by hash first, so that few ids are compared.
    entries: Vec<ClientSeq>,
}

#[derive(Clone, Copy, Debug)]
struct ClientSeq {
    id_hash: u64,
    /// The index in [`ConversationSync::last_seqs`].
    index: usize,
    has_row: bool,
}

impl ClientSeq {
    fn channel(self, query: &ConversationSync) -> (&[u8], u8) {
        let (id, channel_type, _) = &query.last_seqs[self.index];
        (id.as_bytes(), *channel_type)
    }
}

impl ClientSeqs {
    pub fn new(query: &ConversationSync) -> Self {
        let seqs = &query.last_seqs;
        let hashes = seqs.iter().map(|(id, ..)| payload_hash(id.as_bytes())).enumerate();
        let mut entries = Vec::from_iter(hashes.map(|(index, id_hash)| ClientSeq { id_hash, index, has_row: false }));
        entries.sort_unstable_by(|a, b| a.id_hash.cmp(&b.id_hash).then_with(|| seqs[a.index].cmp(&seqs[b.index])));
        entries.dedup_by(|a, b| a.id_hash == b.id_hash && a.channel(query) == b.channel(query));
        Self { entries }
    }

    /// Returns the client's last seq in a channel, and records that the channel has a row.
    pub fn find(&mut self, query: &ConversationSync, id: &str, channel_type: u8) -> Option<u64> {
        let id_hash = payload_hash(id.as_bytes());
        let wanted = (id.as_bytes(), channel_type);
        let compare = |entry: &ClientSeq| entry.id_hash.cmp(&id_hash).then_with(|| entry.channel(query).cmp(&wanted));
        let position = self.entries.binary_search_by(compare).ok()?;
        let entry = &mut self.entries[position];
        entry.has_row = true;
        Some(query.last_seqs[entry.index].2)
    }

    /// Returns deletions for the client's conversations that have no row, as after a restore or an erasure.
    pub fn removed(&self, query: &ConversationSync, count_max: usize) -> Vec<Conversation> {
        if query.version <= 0 || query.only_unread || query.page > 1 {
            return Vec::new();
        }
        let unmatched = self.entries.iter().filter(|entry| !entry.has_row);
        let mut unmatched = Vec::from_iter(unmatched.map(|entry| &query.last_seqs[entry.index]));
        unmatched.sort_unstable();
        let entries = unmatched.into_iter().filter_map(|(id, channel_type, seq)| {
            if *seq == 0 || !kind::in_conversations(id, *channel_type) {
                return None;
            }
            Some(Conversation {
                // The id shares the buffer of the whole request.
                channel_id: id.detached(),
                stored_id: access::resolve(&query.uid, id, *channel_type).ok()?.id,
                channel_type: *channel_type,
                state: ConversationState::Deleted,
                ..Conversation::default()
            })
        });
        entries.take(count_max).collect()
    }
}
