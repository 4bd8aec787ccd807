//! Conversations: a user's membership rows beside what their channels hold (http-api 7, semantics 6.3, 6.4).
//!
//! All rows are read, page by page. While they fit the answer, their channels are read at once. When there are more, the newest message
//! of each channel is looked at first, and the channels with the newest ones stay.
//!
//! An answer has room for so many bytes, whatever its messages are: each conversation gets its part of what is left when it is read.

use super::user_scan::{ParallelReads, next_page_key, user_page_query};
use super::{CORRUPT, CallEnv, CallState, NextAction, StepResult, into_pages, into_rows, invalid_channel};
use crate::api::{ApiResponse, Conversation, ConversationSync};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, channel_type, kind};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::keys::{self, table};
use crate::store::rows::{Membership, RowFormat};
use crate::store::{Family, Query, QueryResult, Record};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;

/// Older than any message.
const NO_MESSAGE_KEY: (u64, i64) = (0, 0);

/// One row that is being read.
#[derive(Clone, Debug)]
struct ConversationRow {
    channel: ChannelKey,
    client_channel_id: Text,
    membership: Membership,
    /// The client's own last seq of this channel.
    client_seq: Option<u64>,
    /// When the newest message that is shown came, `NOTHING` if none is; unknown before it was looked at.
    newest_key: Option<(u64, i64)>,
    response: Option<Box<ReadResponse>>,
    /// Bytes that it may bring, while it is being read.
    byte_budget: usize,
}

impl ConversationRow {
    const fn new(channel: ChannelKey, client_channel_id: Text, membership: Membership) -> Self {
        Self {
            channel,
            client_channel_id,
            membership,
            client_seq: None,
            newest_key: None,
            response: None,
            byte_budget: 0,
        }
    }
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueryKind {
    /// The conversations with the newest messages.
    Newest,
    /// Exactly these, in this order, whatever they hold.
    ByChannels,
    /// The names of all channels.
    AllChannels,
    /// So many names, in the order of their rows.
    ChannelPage(usize),
}

/// What the reads under way are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// To see which rows stay: those from this one on were not looked at.
    Ranking(usize),
    Reading,
}

/// A list of conversations on its way.
#[derive(Clone, Debug)]
pub(super) struct ConversationSyncCall {
    query: ConversationSync,
    query_kind: QueryKind,
    rows: Vec<ConversationRow>,
    /// The last row that was read, if there are more.
    after_key: Option<Bytes>,
    phase: Phase,
    reads: ParallelReads,
    /// Of the messages read so far.
    bytes: usize,
    /// Of the parts of those that are being read.
    reserved_bytes: usize,
    /// There was no room for conversations that are as old.
    cutoff: Option<(u64, i64)>,
}

pub(super) fn start_sync(env: &mut CallEnv<'_>, call: u64, mut query: ConversationSync) -> StepResult {
    query.msg_count = query.msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
    query.last_seqs.sort_unstable();
    channel::check_uid(&query.uid).map_err(Refusal::invalid)?;
    if query.msg_count < 1 {
        return Ok(NextAction::Respond(ApiResponse::Conversations(Vec::new())));
    }
    let sync = ConversationSyncCall::new(query, QueryKind::Newest, Vec::new());
    if sync.skip_and_take(env).0 > limits::CONVERSATIONS_PAGED_MAX {
        return Ok(NextAction::Respond(ApiResponse::Conversations(Vec::new())));
    }
    sync.load_page(env, call)
}

pub(super) fn list_channels(env: &mut CallEnv<'_>, call: u64, uid: Text) -> StepResult {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let query = ConversationSync { uid, msg_count: 1, ..ConversationSync::default() };
    ConversationSyncCall::new(query, QueryKind::AllChannels, Vec::new()).load_page(env, call)
}

pub(super) fn list_channels_after(
    env: &mut CallEnv<'_>,
    call: u64,
    uid: Text,
    after: Option<&ChannelKey>,
    limit: u32,
) -> StepResult {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let after_key = after.map(|channel| keys::membership(env.slot_of(&uid), &uid, channel));
    let count_max = limit.clamp(1, limits::LIST_PAGE_MAX + 1) as usize;
    let query = ConversationSync { uid, ..ConversationSync::default() };
    ConversationSyncCall {
        after_key,
        ..ConversationSyncCall::new(query, QueryKind::ChannelPage(count_max), Vec::new())
    }
    .load_page(env, call)
}

pub(super) fn sync_by_channels(
    env: &mut CallEnv<'_>,
    call: u64,
    uid: Text,
    channels: &[(Text, u8)],
    msg_count: i64,
) -> StepResult {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    if channels.len() > limits::FIND_MESSAGES_MAX {
        return Err(Refusal::invalid("at most 1000 channels may be asked for at once"));
    }
    let slot = env.slot_of(&uid);
    if !env.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    let msg_count = if msg_count <= 0 { limits::SYNC_BY_CHANNELS_MESSAGES_DEFAULT } else { msg_count };
    let msg_count = msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
    let mut rows = Vec::new();
    for (client_channel_id, kind) in channels {
        let channel = channel::stored_key_for_read(&uid, client_channel_id, *kind).map_err(|_| invalid_channel())?;
        rows.push(ConversationRow::new(channel, client_channel_id.clone(), Membership::default()));
    }
    if rows.is_empty() {
        return Ok(NextAction::Respond(ApiResponse::Conversations(Vec::new())));
    }
    let get =
        |row: &ConversationRow| Query::Get { family: Family::Meta, key: keys::membership(slot, &uid, &row.channel) };
    env.load(call, rows.iter().map(get).collect::<Vec<_>>());
    let query = ConversationSync { uid, msg_count, ..ConversationSync::default() };
    Ok(NextAction::Wait(CallState::ConversationSync(Box::new(ConversationSyncCall::new(
        query,
        QueryKind::ByChannels,
        rows,
    )))))
}

impl ConversationSyncCall {
    fn new(query: ConversationSync, query_kind: QueryKind, rows: Vec<ConversationRow>) -> Self {
        let (phase, reads) = (Phase::Ranking(0), ParallelReads::default());
        Self { query, query_kind, rows, after_key: None, phase, reads, bytes: 0, reserved_bytes: 0, cutoff: None }
    }

    /// The next page of the user's rows.
    fn load_page(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let query = user_page_query(env, table::MEMBERSHIP, &self.query.uid, self.after_key.as_ref())?;
        env.load(call, [query]);
        Ok(NextAction::Wait(CallState::ConversationSync(Box::new(self))))
    }

    /// Rows were read.
    pub fn on_rows(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        results: Option<Vec<QueryResult>>,
    ) -> StepResult {
        if self.query_kind == QueryKind::ByChannels {
            for (row, stored) in self.rows.iter_mut().zip(into_rows(results)?) {
                let decoded = stored.map(|r| Membership::decode(&r)).transpose().map_err(|_| CORRUPT)?;
                row.membership = decoded.filter(|membership| membership.live).unwrap_or_default();
            }
            return self.read_messages(env, call);
        }
        let (entries, more) = into_pages(results)?.pop().ok_or(CORRUPT)?;
        self.after_key = next_page_key(env, &entries, more)?;
        for (key, row) in entries {
            let channel = keys::parse_membership(&key, &self.query.uid).ok_or(CORRUPT)?;
            let membership = Membership::decode(&row).map_err(|_| CORRUPT)?;
            if !membership.live || !kind::rules(channel.kind).in_conversations {
                continue;
            }
            let row = match self.query_kind {
                QueryKind::AllChannels | QueryKind::ChannelPage(_) => {
                    Some(ConversationRow::new(channel, Text::default(), membership))
                }
                _ => filter_row(&self.query, channel, membership),
            };
            self.rows.extend(row);
        }
        let QueryKind::ChannelPage(count_max) = self.query_kind else { return self.select_rows(env, call) };
        if self.rows.len() < count_max && self.after_key.is_some() {
            return self.load_page(env, call);
        }
        let channels = self.rows.into_iter().take(count_max).map(|row| row.channel).collect();
        Ok(NextAction::Respond(ApiResponse::Channels(channels)))
    }

    /// Of the conversations by their newest messages: how many come before the answer, and how many it may hold.
    fn skip_and_take(&self, env: &CallEnv<'_>) -> (usize, usize) {
        if self.query.page <= 0 {
            return (0, env.ctx.config.conversations_max as usize);
        }
        let size = if self.query.page_size <= 0 { 100 } else { self.query.page_size.min(500) } as usize;
        let skip = usize::try_from(self.query.page - 1).unwrap_or(usize::MAX).saturating_mul(size);
        (skip, size)
    }

    /// A page of rows is there: while more were read than the answer may hold, those with the newest messages stay.
    fn select_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let (skip, take) = self.skip_and_take(env);
        let skip = env.ctx.mutate(Mutant::ConversationsPageSkipsFirst, skip, skip + usize::from(skip > 0));
        if self.rows.len() > take && self.rows.iter().any(|row| row.newest_key.is_none()) {
            // Those that stayed stand before those of this page.
            let ranked = self.rows.iter().take_while(|row| row.newest_key.is_some()).count();
            (self.phase, self.reads) = (Phase::Ranking(ranked), ParallelReads::default());
            self.start_reads(env, call);
            return Ok(NextAction::Wait(CallState::ConversationSync(self)));
        }
        if self.after_key.is_some() {
            return self.load_page(env, call);
        }
        if self.rows.len() > take || skip > 0 {
            self.rows.sort_unstable_by_key(|row| Reverse(row.newest_key));
            self.rows = self.rows.into_iter().skip(skip).take(take).collect();
        }
        self.read_messages(env, call)
    }

    /// All rows were looked at: what has nothing to show takes nobody's place.
    fn on_ranked(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if self.query_kind == QueryKind::Newest {
            self.rows.retain(|row| row.newest_key != Some(NO_MESSAGE_KEY));
        }
        let (skip, take) = self.skip_and_take(env);
        let keep_count = skip + take;
        if self.rows.len() > keep_count {
            self.rows.select_nth_unstable_by_key(keep_count, |row| Reverse(row.newest_key));
            self.rows.truncate(keep_count);
        }
        self.select_rows(env, call)
    }

    /// The rows are those of the answer: their channels are read.
    fn read_messages(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if self.query_kind == QueryKind::AllChannels {
            let mut channels: Vec<ChannelKey> = self.rows.into_iter().map(|row| row.channel).collect();
            channels.sort_unstable();
            return Ok(NextAction::Respond(ApiResponse::Channels(channels)));
        }
        if self.rows.is_empty() {
            return Ok(NextAction::Respond(ApiResponse::Conversations(Vec::new())));
        }
        (self.phase, self.reads) = (Phase::Reading, ParallelReads::default());
        self.start_reads(env, call);
        Ok(NextAction::Wait(CallState::ConversationSync(self)))
    }

    /// Channels are read, as many as may be at once.
    fn start_reads(&mut self, env: &mut CallEnv<'_>, call: u64) {
        let first_index = if let Phase::Ranking(first_index) = self.phase { first_index } else { 0 };
        while let Some(index) = self.reads.start_next(&env.ctx.config.page_sizes, self.rows.len() - first_index) {
            let row = &self.rows[first_index + index];
            let is_by_channels = self.query_kind == QueryKind::ByChannels;
            let from =
                if is_by_channels { visibility_floor(&row.membership) + 1 } else { lower_bound(&self.query, row) };
            let from = env.ctx.mutate(Mutant::DeletedConversationShowsHistory, from, 0);
            let count = self.query.msg_count as u64;
            let (part, channel) = ((first_index + index) as u32, row.channel.clone());
            if self.phase != Phase::Reading {
                env.read(call, part, channel, &self.query.uid, ReadKind::Latest { from, count });
                continue;
            }
            let read_to = row.membership.read_seq.max(visibility_floor(&row.membership));
            // What else a channel holds can be read there.
            let remaining_bytes = limits::CONVERSATION_BYTES_MAX.saturating_sub(self.bytes + self.reserved_bytes);
            let bytes = remaining_bytes / (self.rows.len() - index);
            (self.reserved_bytes, self.rows[index].byte_budget) = (self.reserved_bytes + bytes, bytes);
            let kind = ReadKind::Newest { from, count, read_to, bytes: bytes as u32 };
            env.read_with_events(call, part, channel, &self.query.uid, kind);
        }
    }

    /// Keeps what was read of a channel, as far as there is room.
    fn store_response(&mut self, index: usize, response: Box<ReadResponse>) -> Result<(), Refusal> {
        let Some(row) = self.rows.get_mut(index) else { return Ok(()) };
        self.reserved_bytes -= core::mem::take(&mut row.byte_budget);
        if self.cutoff.is_some_and(|cutoff| response.records.last().is_some_and(|r| r.order_key() <= cutoff)) {
            return Ok(());
        }
        self.bytes += response.bytes();
        row.response = Some(response);
        if self.bytes <= limits::CONVERSATION_NEWEST_BYTES {
            return Ok(());
        }
        self.bytes -=
            self.rows.iter_mut().filter_map(|row| row.response.as_deref_mut()).map(drop_older_messages).sum::<usize>();
        while self.bytes > limits::CONVERSATION_NEWEST_BYTES {
            // Nobody would see that something lacks that they named, or that is on no page.
            if self.query_kind == QueryKind::ByChannels || self.query.page > 0 {
                return Err(Refusal::invalid(
                    "the newest messages of these conversations are too long for one answer: ask for fewer at once",
                ));
            }
            if !self.drop_oldest_conversation() {
                break;
            }
        }
        Ok(())
    }

    /// Of all that were read, the conversation with the oldest newest message goes, if there is one.
    fn drop_oldest_conversation(&mut self) -> bool {
        let newest_key = |row: &ConversationRow| Some(row.response.as_ref()?.records.last()?.order_key());
        let read_rows = self.rows.iter_mut().filter_map(|row| Some((newest_key(row)?, row)));
        let Some((order_key, row)) = read_rows.min_by_key(|(order_key, _)| *order_key) else { return false };
        self.cutoff = self.cutoff.max(Some(order_key));
        self.bytes -= row.response.take().map_or(0, |response| response.bytes());
        true
    }

    /// One channel was read. A partial list would look complete: one that cannot be read fails the call.
    pub fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        part: u32,
        response: Box<ReadResponse>,
    ) -> StepResult {
        response.result.clone()?;
        self.reads.on_response(response.bytes());
        if self.phase == Phase::Reading {
            self.store_response(part as usize, response)?;
        } else if let Some(row) = self.rows.get_mut(part as usize) {
            row.newest_key = Some(response.records.last().map_or(NO_MESSAGE_KEY, Record::order_key));
        }
        self.start_reads(env, call);
        let first_index = if let Phase::Ranking(first_index) = self.phase { first_index } else { 0 };
        if !self.reads.is_done(self.rows.len() - first_index) {
            return Ok(NextAction::Wait(CallState::ConversationSync(self)));
        }
        if self.phase != Phase::Reading {
            return self.on_ranked(env, call);
        }
        let Self { query, rows, query_kind, .. } = *self;
        let mut list: Vec<Conversation> =
            rows.into_iter().filter_map(|row| build_conversation(env.ctx, &query, row)).collect();
        if query_kind == QueryKind::Newest {
            list.retain(|c| !c.recents.is_empty());
            list.sort_unstable_by_key(|c| Reverse(c.recents.first().map(Record::order_key)));
        }
        Ok(NextAction::Respond(ApiResponse::Conversations(list)))
    }
}

/// The bytes of messages that are left out, with what became of them.
fn drop_older_messages(response: &mut ReadResponse) -> usize {
    let bytes_before = response.bytes();
    let older_count = response.records.len().saturating_sub(1);
    for record in response.records.drain(..older_count) {
        response.events.remove(&record.message_id);
    }
    bytes_before - response.bytes()
}

/// A row that takes part in the answer, with its client form (http-api 7.1 steps 3 and 6).
fn filter_row(query: &ConversationSync, channel: ChannelKey, membership: Membership) -> Option<ConversationRow> {
    let client_channel_id = match channel.kind {
        channel_type::PERSON => Text::from(channel::peer(&channel.id, &query.uid)?),
        // An agent's user named it by its own uid, but reads go by the pair (http-api 2.6).
        _ => channel.id.clone(),
    };
    if &*client_channel_id == channel::SYSTEM_UID {
        return None;
    }
    let client_seq = client_last_seq(query, &client_channel_id, channel.kind);
    if query.exclude_types.contains(&channel.kind) && client_seq.is_none() {
        return None;
    }
    Some(ConversationRow { client_seq, ..ConversationRow::new(channel, client_channel_id, membership) })
}

/// What the client holds of a channel; the list is sorted.
fn client_last_seq(query: &ConversationSync, client_channel_id: &Text, kind: u8) -> Option<u64> {
    let index = query.last_seqs.partition_point(|(c, k, _)| (c, *k) < (client_channel_id, kind));
    query.last_seqs.get(index).filter(|(c, k, _)| c == client_channel_id && *k == kind).map(|(_, _, seq)| *seq)
}

/// The lowest seq wanted of a channel (http-api 7.1 step 4).
fn lower_bound(query: &ConversationSync, row: &ConversationRow) -> u64 {
    let from = match row.client_seq {
        Some(seq) if seq > 0 => seq.saturating_add(1),
        _ if query.version > 0 || query.only_unread => row.membership.read_seq + 1,
        _ => 0,
    };
    from.max(visibility_floor(&row.membership) + 1)
}

/// Nothing at or below it is visible or counted (semantics 6.3.2).
pub(super) fn visibility_floor(membership: &Membership) -> u64 {
    membership.join_seq.saturating_sub(1).max(membership.deleted_to)
}

fn build_conversation(ctx: &Ctx, query: &ConversationSync, row: ConversationRow) -> Option<Conversation> {
    let response = row.response?;
    let last_seq = response.last;
    let is_newest_own =
        response.records.last().is_some_and(|record| record.from_uid == query.uid && record.seq == last_seq);
    let own_last_seq = if is_newest_own { last_seq } else { response.own_last };
    let own_last_seq = ctx.mutate(Mutant::UnreadCountsOwn, own_last_seq, 0);
    let read_to = row.membership.read_seq.max(own_last_seq).max(visibility_floor(&row.membership)).min(last_seq);
    let mut recents = response.records;
    recents.reverse();
    Some(Conversation {
        channel_id: row.client_channel_id,
        stored_id: row.channel.id,
        channel_type: row.channel.kind,
        unread: (last_seq - read_to).saturating_sub(response.hidden),
        read_to,
        recents,
        events: response.events,
    })
}
