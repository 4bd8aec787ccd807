//! The requests that list all conversations, channels or commands of a user (http-api 4.3, 7).

use super::messages::{View, expect_messages};
use super::{Failure, INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::history::requests::RequestCall;
use crate::model::execution::Model;
use crate::model::state::{Channel, Conversation, Log, Settings};
use std::collections::BTreeSet;
use std::rc::Rc;
use wukong_api::api::notifications::CountBadges;
use wukong_api::api::{
    self, ApiResponse, BindCommands, CommandAck, CommandSync, ConversationChannels, ConversationPage,
    ConversationState, ConversationSync, CountUnread, ListConversations, ReadableChannels, RetryConversations,
    SyncByChannels, UserChannels,
};
use wukong_api::ids::access::resolve;
use wukong_api::ids::channel::{CMD_SUFFIX, SYSTEM_UID};
use wukong_api::ids::{ChannelKey, SlotId, channel_type, kind};
use wukong_api::store::access::Action;
use wukong_api::store::keys;
use wukong_proto::{Actor, Text};

/// A conversation in a user's list, with the messages that it shows.
pub(super) struct Listed {
    pub row: Rc<Conversation>,
    pub view: View,
}

impl Model<'_> {
    /// Returns the channels that get any message during the run, except command channels.
    pub(super) fn conversation_channels(&self) -> BTreeSet<ChannelKey> {
        self.h.requests.stored.keys().filter(|key| !key.id.ends_with(CMD_SUFFIX)).cloned().collect()
    }

    /// Returns whether the user's own slot lists the channel.
    fn takes_part(&self, uid: &Text, key: &ChannelKey, row: &Conversation) -> bool {
        if kind::names(key, uid) {
            // The server may also list a chat whose first message it has not stored.
            return row.is_live == Some(true) || !self.get::<Log>(key).is_empty() || self.either();
        }
        let is_live = row.is_live == Some(true) && (row.has_joined || key.kind == channel_type::INFO);
        let is_member = || self.call().is_quiet && self.get::<Channel>(key).members.contains_key(uid);
        !kind::is_two_party(key.kind) && (is_live || is_member())
    }

    /// Returns the conversation of a user, or `None` if the user takes no part in the channel.
    pub(super) fn conversation(&self, uid: &Text, key: &ChannelKey) -> Option<Listed> {
        let row = self.get::<Conversation>((uid, key));
        self.takes_part(uid, key, &row).then_some(())?;
        let reader = Actor::from_login_uid(uid.clone());
        let floor = self.authorize(&reader, key, Action::Read).ok()?;
        let mut view = self.view(&reader, key, Ok(floor), 0);
        view.messages.retain(|message| message.seq > row.deleted_to);
        Some(Listed { row, view })
    }

    /// Runs `rule` for each channel that has messages, and for each of `others`.
    fn for_each_channel(
        &self,
        others: impl IntoIterator<Item = ChannelKey>,
        rule: impl FnOnce(&ChannelKey) -> Result,
    ) -> Result {
        let mut channels = self.conversation_channels();
        let mut listed = BTreeSet::new();
        for key in others {
            ensure(listed.insert(key.clone()), format_args!("only one entry for {}", key.id))?;
        }
        channels.append(&mut listed);
        self.for_each(&Vec::from_iter(channels), |key| match rule(key) {
            Err(Failure::Mismatch(text)) => ensure(false, format_args!("for {}: {text}", key.id)),
            result => result,
        })
    }
}

fn stored_key(entry: &api::Conversation) -> ChannelKey {
    ChannelKey { id: entry.stored_id.clone(), kind: entry.channel_type }
}

impl Listed {
    /// Compares the parts of an entry that a device stores.
    fn expect_state(&self, entry: &api::Conversation) -> Result {
        let Self { row, view } = self;
        expect("the newest seq", entry.recents.first().map(|r| r.seq), view.messages.last().map(|m| m.seq))?;
        row.expect_unread(view, entry.unread)?;
        expect("the floor", entry.floor, row.deleted_to.max(view.floor.min(view.last_seq)))
    }

    /// Compares an entry, which must have up to `count` of the messages above `known_seq`.
    fn expect_entry(&self, entry: &api::Conversation, count: usize, known_seq: u64) -> Result {
        let Self { row, view } = self;
        self.expect_state(entry)?;
        expect("the read position", entry.read_to.max(view.deleted_to), row.position(view).max(view.deleted_to))?;
        let needed = view.messages.iter().filter(|message| message.seq > known_seq).count();
        let needed = needed.min(if view.has_short_pages { 1 } else { count });
        let records = Vec::from_iter(entry.recents.iter().filter(|record| !record.is_tombstone()));
        expect_messages(&records, view.messages.iter().rev().take(records.len().clamp(needed, count)))
    }
}

/// Returns the entry for `key` that a device has received from `call`.
fn received_entry<'a>(call: &'a RequestCall, key: &ChannelKey) -> Option<&'a api::Conversation> {
    let Some(ApiResponse::Conversations(entries)) = &call.response else { return None };
    entries.iter().find(|entry| stored_key(entry) == *key && entry.state != ConversationState::Unresolved)
}

/// Returns the newest entry for `key` that the device has received before this sync.
fn known_entry<'a>(m: &Model<'a>, key: &ChannelKey) -> Option<&'a api::Conversation> {
    m.chain().skip(1).find_map(|call| received_entry(call, key))
}

/// Checks that a group has no new profile or roles, and was not disbanded, since the device has last received it.
fn expect_unchanged_group(m: &Model<'_>, key: &ChannelKey) -> Result {
    // Feature level 1 does not report these changes.
    let is_covered = key.kind == channel_type::GROUP && !m.h.requests.has_upgrade;
    let received = m.chain().skip(1).find(|call| is_covered && received_entry(call, key).is_some());
    let Some(call) = received else { return Ok(()) };
    let known = m.possible((call.started, call.ended), |m| m.get::<Channel>(key));
    let is_known = |m: &Model<'_>| {
        let new = m.get::<Channel>(key);
        let mut candidates = known.iter().filter(|old| old.flags.disband || !new.flags.disband);
        candidates.any(|old| old.profile == new.profile && old.holders == new.holders)
    };
    ensure(m.could(is_known), format_args!("the changed group"))
}

/// Checks one channel of a sync. `may_omit` is `true` if the response has no capacity for it.
fn check_synced(
    m: &Model<'_>,
    query: &ConversationSync,
    key: &ChannelKey,
    entry: Option<&api::Conversation>,
    may_omit: bool,
) -> Result {
    let is_key = |id: &str, kind: u8| resolve(&query.uid, id, kind).as_ref() == Ok(key);
    let client_seq = query.last_seqs.iter().filter(|(id, kind, _)| is_key(id, *kind)).map(|(.., seq)| *seq).min();
    let is_excluded = query.exclude_types.contains(&key.kind) && client_seq.is_none();
    let client_seq = client_seq.unwrap_or(0);
    let listed = m.conversation(&query.uid, key).filter(|listed| !listed.view.messages.is_empty() && !is_excluded);
    let known = known_entry(m, key).filter(|known| known.state.is_listed());
    match (entry.map(|entry| (entry, entry.state)), listed) {
        (Some((_, ConversationState::Unresolved)), _) => Ok(()),
        (Some((_, ConversationState::Deleted)), listed) => expect("a visible message", false, listed.is_some()),
        (Some(_), None) => ensure(false, format_args!("no conversation")),
        (Some((entry, _)), Some(listed)) => {
            let is_quiet = m.chain().take(2).filter(|call| call.is_quiet).count() == 2;
            let is_repeated =
                is_quiet && query.version > 0 && known.is_some_and(|known| known.version == entry.version);
            ensure(!is_repeated, format_args!("that an unchanged conversation is omitted"))?;
            ensure(!query.only_unread || entry.unread > 0, format_args!("only unread conversations"))?;
            let read_to = if query.only_unread { listed.row.read_seq } else { 0 };
            listed.expect_entry(entry, query.msg_count.min(1_000) as usize, client_seq.max(read_to))
        }
        (None, _) if may_omit => Ok(()),
        (None, None) => {
            let is_foreign = client_seq > 0 && query.version > 0 && known_entry(m, key).is_none();
            ensure(!(known.is_some() || is_foreign) || query.only_unread, format_args!("its removal"))
        }
        (None, Some(Listed { row, view })) if query.only_unread => {
            let is_new =
                view.messages.last().is_some_and(|newest| newest.seq > client_seq) || client_seq > view.last_seq;
            expect("the unread count", 0, if is_new { row.unread(&view) } else { 0 })
        }
        // The device keeps its stored entry, which must therefore still be current.
        (None, Some(listed)) => {
            let Some(known) = known.filter(|_| query.version > 0) else {
                return ensure(false, format_args!("a conversation"));
            };
            listed.expect_state(known)?;
            expect_unchanged_group(m, key)?;
            let newest = known.recents.first().filter(|record| !record.is_tombstone());
            newest.map_or(Ok(()), |record| listed.view.expect_visible(record).map(drop))
        }
    }
}

impl Rule for ConversationSync {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        // The limits of a small sync depend on the sizes of the messages.
        require(!self.is_small || m.either(), INVALID)?;
        let entries = reply.get()?;
        if self.msg_count < 1 {
            return expect("the number of conversations", entries.len(), 0);
        }
        let page_size = if self.page_size <= 0 { 100 } else { self.page_size.min(500) as usize };
        let capacity = if self.page > 0 { page_size } else { m.h.conversations_max.unwrap_or(10_000) };
        let count = entries.iter().filter(|entry| entry.state != ConversationState::Unresolved).count();
        ensure(count <= capacity, format_args!("at most {capacity} conversations"))?;
        let newest = entries.iter().filter_map(|entry| entry.recents.first()).filter(|record| !record.is_tombstone());
        ensure(newest.rev().is_sorted_by_key(|record| record.order_key()), format_args!("the newest one first"))?;
        m.for_each(&Vec::from_iter(entries.iter().take(10)), |entry| {
            let ConversationState::ListedWithSettings(row) = &entry.state else { return Ok(()) };
            expect("the settings", Settings::of(row), *m.get((&self.uid, &stored_key(entry))))
        })?;
        let named = self.last_seqs.iter().filter_map(|(id, kind, _)| resolve(&self.uid, id, *kind).ok());
        let mut omitted = BTreeSet::from_iter(named.filter(|_| self.version > 0));
        omitted.retain(|key| entries.iter().all(|entry| stored_key(entry) != *key));
        m.for_each_channel(entries.iter().map(stored_key).chain(omitted), |key| {
            let entry = entries.iter().find(|entry| stored_key(entry) == *key);
            check_synced(m, self, key, entry, entries.len() >= capacity || self.page > 1)
        })
    }
}

impl Rule for SyncByChannels {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.channels.len(), if self.is_small { 128 } else { 1_000 })?;
        let keys =
            self.channels.iter().map(|(id, kind)| resolve(&self.uid, id, *kind)).collect::<Result<Vec<_>, _>>()?;
        require(!self.is_small || m.either(), INVALID)?;
        let entries = reply.get()?;
        expect("the number of entries", entries.len(), keys.len())?;
        let count = if self.msg_count <= 0 { 15 } else { self.msg_count.min(1_000) as usize };
        let resolved = entries.iter().filter(|entry| entry.state != ConversationState::Unresolved);
        m.for_each(&Vec::from_iter(resolved.take(10)), |entry| {
            let key = stored_key(entry);
            ensure(keys.contains(&key), format_args!("only the requested channels"))?;
            let mut row = m.get::<Conversation>((&self.uid, &key));
            if row.is_live == Some(false) {
                row = Rc::new(Conversation { deleted_to: row.deleted_to, ..Conversation::default() });
            }
            let mut view = m.read(&Actor::from_login_uid(self.uid.clone()), &key, 0);
            view.messages.retain(|message| message.seq > row.deleted_to);
            if view.has_access && !view.messages.is_empty() {
                return Listed { row, view }.expect_entry(entry, count, 0);
            }
            let count = if view.has_short_pages { entry.recents.len().clamp(1, count) } else { count };
            expect_messages(&Vec::from_iter(&entry.recents), view.messages.iter().rev().take(count))
        })
    }
}

/// Returns the key of a listed channel. A former member of another user's chat gets that chat in stored form.
fn stored_form(uid: &Text, channel: &ChannelKey) -> ChannelKey {
    resolve(uid, &channel.id, channel.kind).unwrap_or_else(|_| channel.clone())
}

/// Checks one channel of a page of summaries. Returns whether the page has the channel.
fn check_summary(m: &Model<'_>, uid: &Text, key: &ChannelKey, page: &ConversationPage) -> Result<bool> {
    let is_key = |channel: &ChannelKey| stored_form(uid, channel) == *key;
    if page.deletes.iter().any(is_key) {
        return ensure(m.conversation(uid, key).is_none(), format_args!("a conversation")).map(|()| true);
    }
    let Some(summary) = page.conversations.iter().find(|summary| is_key(&summary.channel)) else {
        return Ok(page.unresolved.iter().any(is_key));
    };
    let Some(Listed { row, view }) = m.conversation(uid, key) else {
        return ensure(false, format_args!("no conversation")).map(|()| true);
    };
    expect_messages(&Vec::from_iter(&summary.last_message), view.messages.last())?;
    let state = (summary.read_seq, summary.deleted_to, summary.activated_ms > 0);
    expect("read_seq, deleted_to and the activation", state, (row.read_seq, row.deleted_to, row.is_activated))?;
    if !view.messages.is_empty() {
        row.expect_unread(&view, summary.unread)?;
    }
    Ok(true)
}

fn is_empty(m: &Model<'_>, uid: &Text, key: &ChannelKey) -> bool {
    m.conversation(uid, key).is_none_or(|listed| listed.view.messages.is_empty() && !listed.row.is_activated)
}

fn page_channels<'a>(uid: &'a Text, page: &'a ConversationPage) -> impl Iterator<Item = ChannelKey> + 'a {
    let channels =
        page.conversations.iter().map(|summary| &summary.channel).chain(&page.deletes).chain(&page.unresolved);
    channels.map(|channel| stored_form(uid, channel))
}

impl Rule for ListConversations {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.limit as usize, 200)?;
        // The server keeps the order of the first page in memory, and may lose it.
        require(self.after.is_none() || m.either(), INVALID)?;
        let page = reply.get()?;
        let pages = m.chain().filter_map(|call| match &call.response {
            Some(ApiResponse::ConversationPage(page)) => Some(&**page),
            _ => None,
        });
        let listed = Vec::from_iter(pages.flat_map(|page| page_channels(&self.uid, page)));
        m.for_each_channel(listed.clone(), |key| {
            let may_follow = check_summary(m, &self.uid, key, page)? || page.next.is_some() || listed.contains(key);
            let was_empty = || m.could_since(m.chain_start(), |m| is_empty(m, &self.uid, key));
            ensure(may_follow || was_empty(), format_args!("a conversation on some page"))
        })
    }
}

impl Rule for RetryConversations {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.channels.len(), 200)?;
        let keys = self.channels.iter().map(|channel| resolve(&self.uid, &channel.id, channel.kind));
        let keys = keys.collect::<Result<BTreeSet<_>, _>>()?;
        let page = reply.get()?;
        m.for_each(&Vec::from_iter(keys.iter().filter(|key| !key.id.ends_with(CMD_SUFFIX))), |key| {
            let is_listed = check_summary(m, &self.uid, key, page)?;
            ensure(is_listed || is_empty(m, &self.uid, key), format_args!("the conversation {}", key.id))
        })
    }
}

impl Rule for CountBadges {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        expect("the number of results", reply.get()?.len(), self.uids.len())?;
        m.for_each(&Vec::from_iter(self.uids.iter().zip(reply.get()?)), |(uid, total)| {
            let request = CountUnread { uid: Text::clone(uid), include_muted: false };
            total.as_ref().map_or(Ok(()), |total| request.apply(m, Reply(Some(total))))
        })
    }
}

impl Rule for CountUnread {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let total = reply.get()?;
        let mut bounds = [(0, 0); 2];
        for key in m.conversation_channels() {
            let counts = m.possible(m.context.window, |m| {
                let listed = m.conversation(&self.uid, &key).filter(|listed| !listed.view.messages.is_empty());
                let is_counted = || self.include_muted || !m.get::<Settings>((&self.uid, &key)).is_muted(m, false);
                listed.filter(|_| is_counted()).map_or(0, |listed| listed.row.unread(&listed.view))
            });
            let extremes = [counts.iter().min().filter(|_| !total.is_partial), counts.iter().max()];
            for ((unread, conversations), count) in bounds.iter_mut().zip(extremes) {
                *unread += count.unwrap_or(&0);
                *conversations += u64::from(count > Some(&0));
            }
        }
        let [low, high] = bounds;
        let is_within = (low.0..=high.0).contains(&total.unread) && (low.1..=high.1).contains(&total.conversations);
        ensure(is_within, format_args!("from {low:?} to {high:?} unread messages and conversations"))
    }
}

/// Compares a list of channels with the channels in which the user takes part. `is_covered` selects those that the list
/// must have.
fn check_channels(
    m: &Model<'_>,
    uid: &Text,
    listed: &[ChannelKey],
    is_covered: impl Fn(&ChannelKey) -> bool,
) -> Result {
    m.for_each_channel(listed.iter().cloned(), |key| {
        let takes_part = m.takes_part(uid, key, &m.get((uid, key)));
        ensure(
            takes_part == listed.contains(key) || (takes_part && !is_covered(key)),
            format_args!("listed: {takes_part}"),
        )
    })
}

impl Rule for ConversationChannels {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let listed = reply.get()?;
        check_channels(m, &self.uid, listed, |_| m.h.conversations_max.is_none())
    }
}

impl Rule for UserChannels {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let listed = reply.get()?;
        ensure(listed.len() <= self.limit.max(1) as usize, format_args!("at most {} channels", self.limit))?;
        // The pages are in storage order.
        let position = |key: &ChannelKey| keys::membership(SlotId(0), &self.uid, key);
        let positions = Vec::from_iter(self.after.iter().chain(listed).map(position));
        ensure(positions.is_sorted_by(|a, b| a < b), format_args!("ascending channels after the cursor"))?;
        let end = positions.last().filter(|_| listed.len() >= self.limit.max(1) as usize);
        check_channels(m, &self.uid, listed, |key| {
            Some(position(key)) > self.after.as_ref().map(position) && end.is_none_or(|end| position(key) < *end)
        })
    }
}

impl Rule for ReadableChannels {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let readable = reply.get()?;
        for (key, floor) in readable {
            let is_current = m.could(|m| m.get::<Conversation>((&self.uid, key)).deleted_to == *floor);
            ensure(is_current, format_args!("another floor in {}", key.id))?;
        }
        let is_covered = |key: &ChannelKey| {
            let is_searchable = !kind::is_short_lived(key.kind) && !kind::names(key, SYSTEM_UID);
            is_searchable && self.only_channel.as_ref().is_none_or(|only| only == key)
        };
        check_channels(m, &self.uid, &Vec::from_iter(readable.iter().map(|(key, _)| key.clone())), is_covered)
    }
}

/// The `command_sync` oracle checks the cursors. The model checks that the user may read each returned command.
impl Rule for CommandSync {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let commands = &reply.get()?.commands;
        m.for_each(&Vec::from_iter(BTreeSet::from_iter(commands.iter().map(|(key, _)| key))), |key| {
            let view = m.read(&Actor::from_login_uid(self.uid.clone()), key, 0);
            let records = Vec::from_iter(commands.iter().filter(|(other, _)| other == *key).map(|(_, record)| record));
            let messages = view.messages.iter().filter(|message| message.seq >= records[0].seq);
            let allowed = messages.filter(|message| !m.derive(|m| m.is_blocked_command(&self.uid, key, message)));
            expect_messages(&records, allowed.take(records.len()))
        })
    }
}

impl Rule for CommandAck {
    fn apply(&self, _: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(())
    }
}

impl Rule for BindCommands {
    fn apply(&self, _: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(resolve(&self.uid, &self.channel_id, self.channel_type).map(drop)?)
    }
}
