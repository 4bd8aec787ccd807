//! The paged conversation list of upstream WuKongIM v3 (http-api 7.10).
//!
//! The order of the list depends only on the user's membership rows: the activated conversations come first, newest
//! activation first, and the others follow in storage order. Unlike a sync, a page therefore reads only its own
//! channels, and a new message cannot move a conversation to a page that the client has already read. Later
//! pages use the activation times that the first page has seen.

use super::limits;
use super::page_orders::{ORDER_LOST, PageOrder, PagedRoute, channel_hash};
use super::unread::{newest_read, unread_count};
use super::user_scan::{ParallelReads, memberships, user_scan};
use super::versions::hash;
use super::{grants_access, listed_channel_id};
use crate::api::{ConversationCursor, ConversationPage, ConversationSummary, ListConversations, RetryConversations};
use crate::call::{CallEnv, Execute, StepResult, resolve_channel, respond, wait};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::shard_msg::ReadResponse;
use crate::store::access::Action;
use crate::store::keys::{self, table};
use crate::store::rows::Membership;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;

/// The sort key of a conversation: the time of its activation, and the key of its membership row.
type ListPosition = (Reverse<u64>, Bytes);

/// One channel of a page.
#[derive(Clone, Debug)]
struct ListEntry {
    /// The channel in stored form.
    channel: ChannelKey,
    /// The channel in client form.
    client_channel: ChannelKey,
    membership: Membership,
    /// The channel's newest message. `None` if it is not read yet, or if the channel is unresolved.
    read: Option<Box<ReadResponse>>,
}

impl ListEntry {
    /// Returns `None` for a channel that never appears in conversation lists.
    fn new(uid: &str, channel: ChannelKey, membership: Membership) -> Option<Self> {
        let client_channel = ChannelKey { id: listed_channel_id(uid, &channel)?, kind: channel.kind };
        Some(Self { channel, client_channel, membership, read: None })
    }

    /// Adds the entry to the part of `page` to which it belongs, if any.
    fn add_to(self, page: &mut ConversationPage, uid: &Text) {
        let Self { client_channel: channel, membership, read, .. } = self;
        match read {
            None => page.unresolved.push(channel),
            Some(read) if read.is_outsider() => page.deletes.push(channel),
            Some(read) if read.records.is_empty() && membership.activated_ms == 0 => {}
            Some(mut read) => page.conversations.push(ConversationSummary {
                channel,
                activated_ms: membership.activated_ms,
                read_seq: membership.read_seq,
                deleted_to: membership.deleted_to,
                unread: unread_count(uid, &membership, &read),
                last_message: read.records.pop(),
            }),
        }
    }
}

/// The state of a call that scans the user's membership rows for the entries of one page.
#[derive(Clone, Debug)]
struct PageSelection {
    uid: Text,
    /// The end of the previous page, or `None` for the first page.
    after: Option<ListPosition>,
    limit: usize,
    /// The first entries after `after`. One entry more than `limit` shows that another page follows.
    entries: BTreeMap<ListPosition, ListEntry>,
    /// [`ConversationCursor::order`], if this is a later page.
    order: Option<u64>,
    /// The activation times of that order, unless they are lost.
    saved: Option<Arc<PageOrder>>,
    /// The current activation times, if there are no saved ones.
    activations: PageOrder,
}

impl Execute for ListConversations {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, after, limit } = self;
        let order = after.as_ref().map(|at| at.order);
        let after = after.map(|at| (Reverse(at.activated_ms), keys::membership(env.slot_of(&uid), &uid, &at.channel)));
        let limit = if limit == 0 { ConversationPage::CHANNELS_DEFAULT } else { limit as usize };
        let saved = order.and_then(|order| env.chat.page_orders.get(env.ctx.now.mono, &uid, PagedRoute::List, order));
        let entries = BTreeMap::new();
        let activations = PageOrder::new();
        let selection = PageSelection { uid, after, limit, entries, order, saved, activations };
        let cursor = selection.storage_cursor().cloned();
        selection.scan(env, cursor)
    }
}

impl PageSelection {
    /// Returns the last key of the previous page if the rest of the list is in storage order. Otherwise any row may
    /// belong to this page. A lost order needs all rows too.
    fn storage_cursor(&self) -> Option<&Bytes> {
        self.after
            .as_ref()
            .filter(|(Reverse(activated_ms), _)| *activated_ms == 0 && self.saved.is_some())
            .map(|(_, key)| key)
    }

    /// Returns the time by which the list sorts a conversation.
    fn activation_time(&mut self, channel: &ChannelKey, row: &Membership) -> u64 {
        if self.saved.is_none() && row.activated_ms > 0 && self.activations.len() < limits::CONVERSATIONS_PAGED_MAX {
            self.activations.insert(channel_hash(channel), row.activated_ms);
        }
        self.saved.as_ref().map_or(row.activated_ms, |saved| saved.get(&channel_hash(channel)).copied().unwrap_or(0))
    }

    /// Scans the membership rows after the key `cursor`, and then reads the channels of the page.
    fn scan(mut self, env: &mut CallEnv<'_>, cursor: Option<Bytes>) -> StepResult {
        env.load(user_scan(env, table::MEMBERSHIP, &self.uid, cursor.as_ref())?).then(move |env, page| {
            for ((channel, membership), (key, _)) in memberships(&page)?.into_iter().zip(page.rows) {
                let position = (Reverse(self.activation_time(&channel, &membership)), key);
                if Some(&position) > self.after.as_ref() {
                    self.entries.extend(ListEntry::new(&self.uid, channel, membership).map(|entry| (position, entry)));
                }
                if self.entries.len() > self.limit + 1 {
                    self.entries.pop_last();
                }
            }
            let has_next_page = self.entries.len() > self.limit;
            if page.next.is_some() && !(has_next_page && self.storage_cursor().is_some()) {
                return self.scan(env, page.next);
            }
            let current = hash(self.activations.iter().flat_map(|(channel, time)| [*channel, *time]));
            let order = self.order.unwrap_or(current);
            if self.saved.is_none() && order != current {
                return Err(ORDER_LOST);
            }
            let last = self.entries.iter().nth(self.limit - 1).filter(|_| has_next_page);
            let next = last.map(|((Reverse(activated_ms), _), last)| ConversationCursor {
                order,
                activated_ms: *activated_ms,
                channel: last.channel.clone(),
            });
            if self.saved.is_none() && has_next_page {
                env.chat.page_orders.save(env.ctx.now.mono, &self.uid, PagedRoute::List, order, self.activations);
            }
            let entries = self.entries.into_values().take(self.limit).collect();
            Box::new(PageReads::new(env, self.uid, entries, next)).resume(env)
        })
    }
}

impl Execute for RetryConversations {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channels: requested } = self;
        let slot = env.led_slot_of(&uid)?;
        let mut channels = Vec::new();
        for ChannelKey { id, kind } in requested {
            let channel = resolve_channel(&uid, &id, kind)?;
            if !channels.contains(&channel) {
                channels.push(channel);
            }
        }
        let queries = channels.iter().map(|channel| table::membership::get(slot, &uid, channel));
        env.load(Vec::from_iter(queries)).then(move |env, rows| {
            let rows = channels.into_iter().zip(rows);
            let entries = rows.filter_map(|(key, row)| ListEntry::new(&uid, key, row.unwrap_or_default())).collect();
            Box::new(PageReads::new(env, uid, entries, None)).resume(env)
        })
    }
}

/// The state of a call that reads the newest message of each entry.
#[derive(Clone, Debug)]
struct PageReads {
    uid: Text,
    entries: Vec<ListEntry>,
    reads: ParallelReads,
    /// The total size in bytes of the messages in `entries`.
    bytes: usize,
    page: ConversationPage,
    /// The time from which a channel without a leader stays unresolved.
    give_up_at: Instant,
}

impl PageReads {
    fn new(env: &CallEnv<'_>, uid: Text, entries: Vec<ListEntry>, next: Option<ConversationCursor>) -> Self {
        let (entries, ended): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| grants_access(&uid, &entry.channel, &entry.membership));
        let deletes = ended.into_iter().map(|entry| entry.client_channel).collect();
        let page = ConversationPage { deletes, next, ..ConversationPage::default() };
        let give_up_at = env.ctx.now.mono + limits::LIST_LEADER_WAIT;
        Self { uid, entries, reads: ParallelReads::default(), bytes: 0, page, give_up_at }
    }

    /// Starts further reads, or responds if all of them have completed.
    fn resume(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        while let Some(index) = self.reads.start_next(&env.ctx.config.page_sizes, self.entries.len()) {
            let ListEntry { channel, membership, .. } = &self.entries[index];
            let kind = newest_read(membership, membership.deleted_to + 1, 1, 0);
            let job = env.user_job(Action::Read, index as u32, channel.clone(), &self.uid, kind);
            env.send_read_by(job.with_membership_row(), self.give_up_at);
        }
        if !self.reads.is_done(self.entries.len()) {
            return wait::ANY_READ.then(move |env, (part, response)| self.on_read(env, part, response));
        }
        let Self { uid, entries, mut page, .. } = *self;
        entries.into_iter().for_each(|entry| entry.add_to(&mut page, &uid));
        respond(ConversationPage { now_ms: env.ctx.now.wall.0, ..page })
    }

    fn on_read(mut self: Box<Self>, env: &mut CallEnv<'_>, part: u32, response: Box<ReadResponse>) -> StepResult {
        self.reads.on_completed();
        let bytes = self.bytes + response.bytes();
        match (response.result.clone(), self.entries.get_mut(part as usize)) {
            (Ok(()), Some(entry)) if bytes <= ConversationPage::BYTES_MAX => {
                entry.read = Some(response);
                self.bytes = bytes;
            }
            // The channel stays unresolved.
            (Ok(()) | Err(Refusal::Busy | Refusal::Timeout), _) => {}
            (Err(refusal), _) => return Err(refusal),
        }
        self.resume(env)
    }
}
