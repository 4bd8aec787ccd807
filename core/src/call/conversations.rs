//! API calls that list a user's conversations (http-api 7, semantics 6.3, 6.4). A user has one *membership row* per
//! channel, which holds the user's read position. Each conversation is built from such a row and the messages of its
//! channel.
//!
//! A *sync* is the call that returns the most recent conversations. It loads all of the user's membership rows, page by
//! page. If the response can hold all of these conversations, the sync reads their messages directly. Otherwise it
//! first *ranks* the conversations: it reads the newest message of each one, and keeps the conversations whose message
//! has the highest *order key* ([`Record::order_key`], the time and the message ID). If a selected conversation turns
//! out to be empty when its messages are read, the sync starts again, so that another conversation takes its place.
//!
//! The size of a response is bounded. When a channel is read, it gets an equal share of the remaining byte budget. The
//! read returns the channel's newest message even if that message exceeds the share.
//!
//! A *small* sync ([`ConversationSync::is_small`]) has lower limits: its number of concurrent reads does not grow, and
//! each read returns about one message of the maximum size at most. It fails if these limits would change its response.

use super::rows::Page;
use super::unread::{newest_read, read_position, unread_count};
use super::user_scan::{ParallelReads, memberships, user_scan};
use super::{CallEnv, Execute, StepResult, limits, resolve_channel, respond, wait};
use crate::api::{ApiResponse, Conversation, ConversationChannels, ConversationSync, SyncByChannels, UserChannels};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, access, channel, channel_type, kind};
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use crate::store::keys::{self, table};
use crate::store::rows::Membership;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;

/// The order key of a conversation without visible messages. It sorts before the key of any message.
const NO_MESSAGE_KEY: (u64, i64) = (0, 0);

/// A membership row, together with the data that has been read from its channel.
#[derive(Clone, Debug)]
struct ConversationRow {
    /// The key under which the channel is stored. For a person channel, its id contains the uids of both users.
    channel: ChannelKey,
    /// The channel id that the client uses. In a person channel, this is the uid of the other user.
    client_channel_id: Text,
    membership: Membership,
    /// The last seq of this channel that the client already has, or `None` if the request does not list the channel.
    client_seq: Option<u64>,
    /// Whether the message at `client_seq` is returned again, because it is the last one and has been updated.
    repeats_last: bool,
    /// The order key of the newest visible message, or [`NO_MESSAGE_KEY`] if there is none. `None` until the row is
    /// ranked.
    newest_key: Option<(u64, i64)>,
    /// The result of reading the channel's messages. `None` if they have not been read yet.
    response: Option<Box<ReadResponse>>,
    /// The bytes reserved for the read of this channel, or 0 if no read is in flight.
    byte_budget: usize,
    /// Whether the latest read of this channel was sent without a leader request
    /// (see [`CallEnv::send_read_direct_if_local`]).
    is_read_direct: bool,
}

impl ConversationRow {
    const fn new(channel: ChannelKey, client_channel_id: Text, membership: Membership) -> Self {
        Self {
            channel,
            client_channel_id,
            membership,
            client_seq: None,
            repeats_last: false,
            newest_key: None,
            response: None,
            byte_budget: 0,
            is_read_direct: false,
        }
    }

    /// Replaces the messages with a tombstone (see [`Conversation::recents`]). Returns the number of bytes freed.
    fn omit_messages(&mut self, uid: &Text) -> usize {
        let Some(response) = self.response.as_deref_mut() else { return 0 };
        let bytes_before = response.bytes();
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
        bytes_before - response.bytes()
    }
}

/// The kind of list that the caller requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueryKind {
    /// The conversations that have the most recent messages, newest first.
    Newest,
    /// The conversations listed in the request, in request order, including those without messages.
    ByChannels,
    /// The keys of all of the user's channels, without messages.
    AllChannels,
    /// At most this many channel keys, in the order in which the membership rows are stored.
    ChannelPage(usize),
}

/// The purpose of the channel reads in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Reading the newest message of each channel to decide which rows to keep. The value is the index of the first row
    /// to rank.
    Ranking(usize),
    /// Reading the messages for the response.
    Reading,
}

/// The state of a call that lists a user's conversations or channels.
#[derive(Clone, Debug)]
struct ConversationSyncCall {
    query: ConversationSync,
    query_kind: QueryKind,
    rows: Vec<ConversationRow>,
    /// The key after which the next page of membership rows starts. `None` before the first page and after the last
    /// page.
    after_key: Option<Bytes>,
    phase: Phase,
    reads: ParallelReads,
    /// The total size in bytes of the read results (`ConversationRow::response`) in `rows`.
    bytes: usize,
    /// The sum of the byte budgets of the reads in flight.
    reserved_bytes: usize,
    /// Whether the ranking has discarded conversations that are older than the selected ones.
    has_older: bool,
    /// The number of times that the sync has started again.
    restarts: u8,
}

impl Execute for ConversationSync {
    fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        self.msg_count = self.msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
        self.last_seqs.sort_unstable();
        if self.msg_count < 1 {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        let sync = ConversationSyncCall::new(self, QueryKind::Newest, Vec::new());
        if sync.skip_and_take(env).0 > limits::CONVERSATIONS_PAGED_MAX {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        sync.load_page(env)
    }
}

impl Execute for ConversationChannels {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid } = self;
        let query = ConversationSync { uid, msg_count: 1, ..ConversationSync::default() };
        ConversationSyncCall::new(query, QueryKind::AllChannels, Vec::new()).load_page(env)
    }
}

impl Execute for UserChannels {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, after, limit } = self;
        let after_key = after.map(|channel| keys::membership(env.slot_of(&uid), &uid, &channel));
        // The HTTP layer requests one extra channel to detect whether another page follows.
        let count_max = limit.clamp(1, limits::LIST_PAGE_MAX + 1) as usize;
        let query = ConversationSync { uid, ..ConversationSync::default() };
        ConversationSyncCall {
            after_key,
            ..ConversationSyncCall::new(query, QueryKind::ChannelPage(count_max), Vec::new())
        }
        .load_page(env)
    }
}

impl Execute for SyncByChannels {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channels, msg_count } = self;
        let slot = env.led_slot_of(&uid)?;
        let msg_count = if msg_count <= 0 { limits::SYNC_BY_CHANNELS_MESSAGES_DEFAULT } else { msg_count };
        let msg_count = msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
        let mut rows = Vec::new();
        for (client_channel_id, kind) in &channels {
            let channel = resolve_channel(&uid, client_channel_id, *kind)?;
            rows.push(ConversationRow::new(channel, client_channel_id.clone(), Membership::default()));
        }
        if rows.is_empty() {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        let queries = rows.iter().map(|row| table::membership::get(slot, &uid, &row.channel));
        env.load(Vec::from_iter(queries)).then(move |env, stored| {
            for (row, stored) in rows.iter_mut().zip(stored) {
                let ended =
                    Membership { deleted_to: stored.as_ref().map_or(0, |m| m.deleted_to), ..Membership::default() };
                row.membership = stored.filter(|membership| membership.live).unwrap_or(ended);
            }
            let query = ConversationSync { uid, msg_count, ..ConversationSync::default() };
            Box::new(ConversationSyncCall::new(query, QueryKind::ByChannels, rows)).read_messages(env)
        })
    }
}

impl ConversationSyncCall {
    fn new(query: ConversationSync, query_kind: QueryKind, rows: Vec<ConversationRow>) -> Self {
        Self {
            query,
            query_kind,
            rows,
            after_key: None,
            phase: Phase::Ranking(0),
            reads: ParallelReads::default(),
            bytes: 0,
            reserved_bytes: 0,
            has_older: false,
            restarts: 0,
        }
    }

    /// Loads the next page of the user's membership rows.
    fn load_page(self, env: &mut CallEnv<'_>) -> StepResult {
        let scan = user_scan(env, table::MEMBERSHIP, &self.query.uid, self.after_key.as_ref())?;
        env.load(scan).then(move |env, page| Box::new(self).on_page(env, &page))
    }

    /// Handles the loaded membership rows.
    fn on_page(mut self: Box<Self>, env: &mut CallEnv<'_>, page: &Page) -> StepResult {
        self.after_key = page.next.clone();
        for (channel, membership) in memberships(page)? {
            if !grants_access(&self.query.uid, &channel, &membership) || !kind::in_conversations(channel.kind) {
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
        if self.query.is_small && self.rows.len() > limits::SMALL_SYNC_CONVERSATIONS_MAX {
            return Err(ConversationSync::NOT_SMALL);
        }
        let QueryKind::ChannelPage(count_max) = self.query_kind else { return self.select_rows(env) };
        if self.rows.len() < count_max && self.after_key.is_some() {
            return self.load_page(env);
        }
        let channels = self.rows.into_iter().take(count_max).map(|row| row.channel).collect();
        respond(ApiResponse::Channels(channels))
    }

    /// Returns the number of conversations to skip in newest-first order, and the maximum number to return.
    fn skip_and_take(&self, env: &CallEnv<'_>) -> (usize, usize) {
        if self.query.page <= 0 {
            return (0, env.ctx.config.conversations_max as usize);
        }
        // A page has 100 conversations by default, and at most 500.
        let size = if self.query.page_size <= 0 { 100 } else { self.query.page_size.min(500) } as usize;
        let skip = usize::try_from(self.query.page - 1).unwrap_or(usize::MAX).saturating_mul(size);
        (skip, size)
    }

    /// Chooses the next step after a page of membership rows is loaded or ranked. If there are more rows than the
    /// response can hold and some are not ranked yet, ranks those rows. Otherwise loads the next page or, after the
    /// last page, reads the messages.
    fn select_rows(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let (skip, take) = self.skip_and_take(env);
        if self.rows.len() > take && self.rows.iter().any(|row| row.newest_key.is_none()) {
            // The ranked rows of earlier pages come before the unranked rows of this page.
            let ranked = self.rows.iter().take_while(|row| row.newest_key.is_some()).count();
            (self.phase, self.reads) = (Phase::Ranking(ranked), ParallelReads::default());
            self.start_reads(env);
            return self.await_read();
        }
        if self.after_key.is_some() {
            return self.load_page(env);
        }
        if self.rows.len() > take || skip > 0 {
            self.rows.sort_unstable_by_key(|row| Reverse(row.newest_key));
            self.rows = self.rows.into_iter().skip(skip).take(take).collect();
        }
        self.read_messages(env)
    }

    /// Continues after all loaded rows are ranked, and keeps only the most recent conversations. Conversations without
    /// visible messages are removed before the limit is applied, so they do not count toward it.
    fn on_ranked(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        if self.query_kind == QueryKind::Newest {
            self.rows.retain(|row| row.newest_key != Some(NO_MESSAGE_KEY));
        }
        let (skip, take) = self.skip_and_take(env);
        let keep_count = skip + take;
        if self.rows.len() > keep_count {
            self.rows.select_nth_unstable_by_key(keep_count, |row| Reverse(row.newest_key));
            self.rows.truncate(keep_count);
            self.has_older = true;
        }
        self.select_rows(env)
    }

    /// Reads the messages of the selected conversations, or responds immediately if no messages are needed.
    fn read_messages(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        if self.query_kind == QueryKind::AllChannels {
            let mut channels: Vec<ChannelKey> = self.rows.into_iter().map(|row| row.channel).collect();
            channels.sort_unstable();
            return respond(ApiResponse::Channels(channels));
        }
        if self.rows.is_empty() {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        (self.phase, self.reads) = (Phase::Reading, ParallelReads::default());
        self.start_reads(env);
        self.await_read()
    }

    /// Starts as many channel reads as the concurrency limit allows.
    fn start_reads(&mut self, env: &mut CallEnv<'_>) {
        let first_index = if let Phase::Ranking(first_index) = self.phase { first_index } else { 0 };
        while let Some(index) = self.reads.start_next(&env.ctx.config.page_sizes, self.rows.len() - first_index) {
            self.start_read(env, first_index + index);
        }
    }

    /// Starts the read of the channel of `rows[index]` that the current phase needs.
    fn start_read(&mut self, env: &mut CallEnv<'_>, index: usize) {
        let job = self.prepare_read(env, index);
        self.rows[index].is_read_direct = env.send_read_direct_if_local(job);
    }

    /// Builds the read of the channel of `rows[index]`, and reserves its byte budget in place of an earlier one.
    fn prepare_read(&mut self, env: &CallEnv<'_>, index: usize) -> ReadJob {
        let unstarted_count = self.rows.len() - index;
        let (row, is_by_channels) = (&mut self.rows[index], self.query_kind == QueryKind::ByChannels);
        let from = if is_by_channels { row.membership.deleted_to + 1 } else { lower_bound(&self.query, row) };
        let count = self.query.msg_count as u64;
        let kind = if self.phase == Phase::Reading {
            // Split the remaining budget evenly among the channels whose reads have not started. If messages do not
            // fit, the client can fetch them later with the message sync API.
            self.reserved_bytes -= row.byte_budget;
            let remaining_bytes = (response_bytes_max(env) / 2).saturating_sub(self.bytes + self.reserved_bytes);
            let bytes_max = if self.query.is_small { limits::PAYLOAD_MAX } else { usize::MAX };
            row.byte_budget = bytes_max.min(remaining_bytes / unstarted_count);
            self.reserved_bytes += row.byte_budget;
            newest_read(&row.membership, from, count, row.byte_budget as u32)
        } else if self.query.only_unread {
            newest_read(&row.membership, from, count, 0)
        } else {
            ReadKind::Latest { from, count }
        };
        let job = env.read_job(index as u32, row.channel.clone(), &self.query.uid, kind);
        // Unless the request names the channels, they come from membership rows that grant access.
        let job = if is_by_channels { job } else { job.with_membership_row() };
        ReadJob { events: self.phase == Phase::Reading, ..job }
    }

    /// Returns whether a small sync can add `response`, the messages of `row`. That is not the case if the byte budget
    /// of the read may have excluded older messages.
    fn fits_small_sync(&self, row: &ConversationRow, response: &ReadResponse) -> bool {
        let has_older = response.records.first().is_some_and(|oldest| oldest.seq > lower_bound(&self.query, row));
        let may_be_truncated = has_older
            && response.records.len() < self.query.msg_count as usize
            && (response.full || !response.events.is_empty());
        !may_be_truncated && self.bytes + response.bytes() <= limits::SMALL_SYNC_BYTES_MAX
    }

    /// Stores the messages that were read for `rows[index]`.
    fn store_response(&mut self, index: usize, response: Box<ReadResponse>) -> Result<(), Refusal> {
        if self.query.is_small && self.rows.get(index).is_some_and(|row| !self.fits_small_sync(row, &response)) {
            return Err(ConversationSync::NOT_SMALL);
        }
        let Some(row) = self.rows.get_mut(index) else { return Ok(()) };
        self.reserved_bytes -= core::mem::take(&mut row.byte_budget);
        self.bytes += response.bytes();
        row.newest_key = Some(response.records.last().map_or(NO_MESSAGE_KEY, Record::order_key));
        row.response = Some(response);
        Ok(())
    }

    /// If the messages exceed `bytes_max`, reduces each conversation to its newest message, and then omits the largest
    /// of these. All conversations stay in the response.
    fn shorten(&mut self, bytes_max: usize) {
        if self.bytes <= bytes_max {
            return;
        }
        self.bytes -=
            self.rows.iter_mut().filter_map(|row| row.response.as_deref_mut()).map(drop_older_messages).sum::<usize>();
        let mut rows: Vec<_> = self.rows.iter_mut().collect();
        rows.sort_by_cached_key(|row| (row.response.as_ref().map(|read| read.bytes()), Reverse(row.newest_key)));
        // Free an eighth of the limit, so that the rows are not sorted again after every read.
        while self.bytes > bytes_max - bytes_max / 8
            && let Some(largest) = rows.pop()
        {
            self.bytes -= largest.omit_messages(&self.query.uid);
        }
    }

    /// Returns whether the response would have room for a conversation that the ranking has discarded. A selected
    /// conversation becomes empty if its messages are deleted or expire, or if the user is removed from the channel.
    fn has_unused_capacity(&self) -> bool {
        let is_empty = |row: &ConversationRow| row.response.as_ref().is_some_and(|read| read.records.is_empty());
        self.query_kind == QueryKind::Newest && self.has_older && self.rows.iter().any(is_empty)
    }

    fn await_read(self: Box<Self>) -> StepResult {
        wait::ANY_READ.then(move |env, (part, response)| self.on_read(env, part, response))
    }

    /// Handles the result of reading the channel of `rows[part]`.
    ///
    /// A failed read fails the whole call, because a partial list would look complete to the caller.
    fn on_read(mut self: Box<Self>, env: &mut CallEnv<'_>, part: u32, mut response: Box<ReadResponse>) -> StepResult {
        // A direct read is not retried automatically. Resend it as a leader request, which follows a leader change.
        if matches!(response.result, Err(Refusal::Busy | Refusal::Store(StoreFault::Corrupt)))
            && self.rows.get_mut(part as usize).is_some_and(|row| core::mem::take(&mut row.is_read_direct))
        {
            let job = self.prepare_read(env, part as usize);
            env.send_read(job);
            return self.await_read();
        }
        response.result.clone()?;
        // The membership row is outdated: the user has left the member list. A conversation without messages is not
        // listed, unless the request names it.
        if response.is_outsider() && self.query_kind != QueryKind::ByChannels {
            *response = ReadResponse::empty(Ok(()));
        }
        // A client that is ahead of the channel's end got its seq from data that no longer exists, for example from
        // before a restore. That seq says nothing about the current messages, so read the channel again without it.
        let is_ahead = |row: &&mut ConversationRow| response.last > 0 && row.client_seq > Some(response.last);
        if let Some(row) = self.rows.get_mut(part as usize).filter(is_ahead) {
            row.client_seq = None;
            self.start_read(env, part as usize);
            return self.await_read();
        }
        // The client has the last message, but perhaps not its current content.
        let has_last = |row: &&mut ConversationRow| row.client_seq == Some(response.last) && !row.repeats_last;
        if response.full
            && !self.query.only_unread
            && let Some(row) = self.rows.get_mut(part as usize).filter(has_last)
        {
            row.repeats_last = true;
            self.start_read(env, part as usize);
            return self.await_read();
        }
        let is_read = |row: &ConversationRow| unread_count(&self.query.uid, &row.membership, &response) == 0;
        if self.query.only_unread && self.rows.get(part as usize).is_some_and(is_read) {
            *response = ReadResponse::empty(Ok(()));
        }
        if self.query.is_small {
            self.reads.on_completed();
        } else {
            self.reads.on_response(response.bytes());
        }
        if self.phase == Phase::Reading {
            self.store_response(part as usize, response)?;
            self.shorten(response_bytes_max(env));
        } else if let Some(row) = self.rows.get_mut(part as usize) {
            row.newest_key = Some(response.records.last().map_or(NO_MESSAGE_KEY, Record::order_key));
        }
        self.start_reads(env);
        let first_index = if let Phase::Ranking(first_index) = self.phase { first_index } else { 0 };
        if !self.reads.is_done(self.rows.len() - first_index) {
            return self.await_read();
        }
        if self.phase != Phase::Reading {
            return self.on_ranked(env);
        }
        // A list that is shorter than the limit tells the client that the user has no further conversations.
        if self.restarts < limits::CONVERSATION_SYNC_RESTARTS_MAX && self.has_unused_capacity() {
            let restarts = self.restarts + 1;
            return Self { restarts, ..Self::new(self.query, QueryKind::Newest, Vec::new()) }.load_page(env);
        }
        let Self { query, mut rows, query_kind, .. } = *self;
        if query_kind == QueryKind::Newest {
            rows.retain(|row| row.response.as_ref().is_some_and(|read| !read.records.is_empty()));
            rows.sort_unstable_by_key(|row| Reverse(row.newest_key));
        }
        let list: Vec<Conversation> = rows.into_iter().filter_map(|row| build_conversation(&query, row)).collect();
        respond(list)
    }
}

/// Returns the maximum size in bytes of the messages in a response. Older messages may use half of it.
fn response_bytes_max(env: &CallEnv<'_>) -> usize {
    if env.ctx.config.user_limits.strict {
        limits::STRICT_CONVERSATION_BYTES
    } else {
        limits::CONVERSATION_NEWEST_BYTES
    }
}

/// Removes all messages except the newest one, along with their events. Returns the number of bytes freed.
fn drop_older_messages(response: &mut ReadResponse) -> usize {
    let bytes_before = response.bytes();
    let older_count = response.records.len().saturating_sub(1);
    for record in response.records.drain(..older_count) {
        response.events.remove(&record.message_id);
    }
    bytes_before - response.bytes()
}

/// Returns the id under which the conversation lists of `uid` show `channel`, or `None` if they omit it.
pub(super) fn listed_channel_id(uid: &str, channel: &ChannelKey) -> Option<Text> {
    let id = match channel.kind {
        channel_type::PERSON => Text::from(channel::peer(&channel.id, uid)?),
        // All other types use the stored id. This includes an agent channel (a chat between a user and a bot):
        // the user sends to it with their own uid as the channel id, but reads it by its stored id, which names both
        // the user and the agent (http-api 2.6).
        _ => channel.id.clone(),
    };
    kind::in_conversations(channel.kind).then_some(id)
}

/// Builds the [`ConversationRow`] for a membership row, or returns `None` if the response excludes the channel
/// (http-api 7.1 steps 3 and 6).
fn filter_row(query: &ConversationSync, channel: ChannelKey, membership: Membership) -> Option<ConversationRow> {
    let client_channel_id = listed_channel_id(&query.uid, &channel)?;
    let client_seq = client_last_seq(query, &client_channel_id, channel.kind);
    if query.exclude_types.contains(&channel.kind) && client_seq.is_none() {
        return None;
    }
    Some(ConversationRow { client_seq, ..ConversationRow::new(channel, client_channel_id, membership) })
}

/// Returns the last seq that the client reported for a channel. `query.last_seqs` must be sorted.
fn client_last_seq(query: &ConversationSync, client_channel_id: &Text, kind: u8) -> Option<u64> {
    let index = query.last_seqs.partition_point(|(c, k, _)| (c, *k) < (client_channel_id, kind));
    query.last_seqs.get(index).filter(|(c, k, _)| c == client_channel_id && *k == kind).map(|(_, _, seq)| *seq)
}

/// Returns the lowest seq to read from the channel (http-api 7.1 step 4).
fn lower_bound(query: &ConversationSync, row: &ConversationRow) -> u64 {
    let from = match row.client_seq {
        Some(seq) if seq > 0 => seq.saturating_add(u64::from(!row.repeats_last)),
        _ if query.version > 0 || query.only_unread => row.membership.read_seq + 1,
        _ => 0,
    };
    from.max(row.membership.deleted_to + 1)
}

/// Returns whether the membership row of `uid` gives the user access to `channel` (decisions D21).
pub(super) fn grants_access(uid: &str, channel: &ChannelKey, membership: &Membership) -> bool {
    membership.live && access::has_conversation(uid, channel, membership.version)
}

/// Builds the response entry for a row and computes its unread count. Returns `None` if the row's messages were
/// not read.
fn build_conversation(query: &ConversationSync, row: ConversationRow) -> Option<Conversation> {
    let response = row.response?;
    let unread = unread_count(&query.uid, &row.membership, &response);
    let read_to = read_position(&query.uid, &row.membership, &response);
    let mut recents = response.records;
    recents.reverse();
    Some(Conversation {
        channel_id: row.client_channel_id,
        stored_id: row.channel.id,
        channel_type: row.channel.kind,
        unread,
        read_to,
        recents,
        events: response.events,
    })
}
