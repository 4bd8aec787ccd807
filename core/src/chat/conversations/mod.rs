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
//! An *incremental* sync has a known version (`versions.rs`). It reads only the channels that their leader
//! does not report as unchanged, and its ranking prefers the oldest changes.
//!
//! The size of a response is bounded. When a channel is read, it gets an equal share of the remaining byte budget. The
//! read returns the channel's newest message even if that message exceeds the share.
//!
//! A *small* sync ([`ConversationSync::is_small`]) has lower limits: its number of concurrent reads does not grow, and
//! each read returns about one message of the maximum size at most. It fails if these limits would change its response.

mod changes;
pub mod commands;
mod cursor;
mod limits;
mod list;
pub mod page_orders;
mod readable;
mod row;
mod settings;
pub mod unread;
mod unread_total;
pub mod user_scan;
mod versions;

use crate::api::{ApiResponse, Conversation, ConversationChannels, ConversationSync, SyncByChannels, UserChannels};
use crate::call::rows::Page;
use crate::call::{CallEnv, Execute, StepResult, resolve_channel, respond, wait};
use crate::error::Refusal;
use crate::ids::{ChannelKey, access, channel, channel_type, kind};
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::slot::{MembershipKeys, Memberships};
use crate::store::Record;
use crate::store::access::Action;
use crate::store::keys::{self, table};
use crate::store::rows::Membership;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use page_orders::{ORDER_LOST, PageOrder, PagedRoute, channel_hash, refill_page};
use row::{ClientSeqs, ConversationRow, NO_MESSAGE_KEY, RowStatus};
use settings::AllSettings;
use unread::{newest_read, unread_count};
use user_scan::{ParallelReads, memberships, user_scan};
use versions::{Probes, Versions, hash, observe, user_hash};
use wukong_proto::Text;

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

/// The order in which conversations are selected, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The first version that the client lacks, or `u64::MAX`. So each incremental sync advances the client's version.
    version: u64,
    newest_key: Reverse<Option<(u64, i64)>>,
}

fn rank(versions: &Versions, row: &ConversationRow) -> Rank {
    let version = versions.first_missing(&row.stamp).filter(|_| versions.since > 0);
    Rank { version: version.unwrap_or(u64::MAX), newest_key: Reverse(row.newest_key) }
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
    versions: Versions,
    client_seqs: ClientSeqs,
    /// The time from which a channel without a leader is unresolved.
    give_up_at: Instant,
    /// The entries of the unavailable channels.
    unresolved: Vec<Conversation>,
    /// On page 1, the rank and the [`channel_hash`] of the conversations of the later pages.
    later: Vec<(Rank, u64)>,
    /// On a later page, the offsets that page 1 has saved.
    saved: Option<Arc<PageOrder>>,
    /// The user's settings, if they were loaded together with all membership rows.
    settings: Option<AllSettings>,
}

impl Execute for ConversationSync {
    fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        self.msg_count = self.msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
        if self.msg_count < 1 {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        let mut sync = ConversationSyncCall::new(self, QueryKind::Newest, Vec::new());
        if sync.skip_and_take(env).0 > limits::CONVERSATIONS_PAGED_MAX {
            return respond(ApiResponse::Conversations(Vec::new()));
        }
        sync.give_up_at = env.ctx.now.mono + limits::LIST_LEADER_WAIT;
        if sync.query.page == 1 {
            env.chat.page_orders.remove(&sync.query.uid, PagedRoute::Sync, sync.query_hash());
        } else if sync.query.page > 1 {
            sync.saved =
                env.chat.page_orders.get(env.ctx.now.mono, &sync.query.uid, PagedRoute::Sync, sync.query_hash());
            if sync.saved.is_none() && sync.query.page_id != 0 {
                return Err(ORDER_LOST);
            }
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
        let Self { uid, channels, msg_count, is_small } = self;
        if is_small && channels.len() > limits::SMALL_SYNC_CONVERSATIONS_MAX {
            return Err(ConversationSync::NOT_SMALL);
        }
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
            let query = ConversationSync { uid, msg_count, is_small, ..ConversationSync::default() };
            let mut sync = Box::new(ConversationSyncCall::new(query, QueryKind::ByChannels, rows));
            sync.give_up_at = env.ctx.now.mono + limits::LIST_LEADER_WAIT;
            sync.read_messages(env)
        })
    }
}

impl ConversationSyncCall {
    fn new(query: ConversationSync, query_kind: QueryKind, rows: Vec<ConversationRow>) -> Self {
        Self {
            client_seqs: ClientSeqs::new(&query),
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
            versions: Versions::default(),
            give_up_at: Instant::NEVER,
            unresolved: Vec::new(),
            later: Vec::new(),
            saved: None,
            settings: None,
        }
    }

    fn has_versions(&self) -> bool {
        self.query_kind == QueryKind::Newest && !self.query.only_unread
    }

    /// Returns a hash of the request fields that all pages share.
    fn query_hash(&self) -> u64 {
        let query = &self.query;
        let fields = [query.version as u64, query.page_size as u64, query.page_id.into(), query.only_unread.into()];
        hash(fields.into_iter().chain(query.exclude_types.iter().copied().map(u64::from)))
    }

    /// Loads the next page of the user's membership rows.
    fn load_page(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let uid = &self.query.uid;
        let scan = user_scan(env, table::MEMBERSHIP, uid, self.after_key.as_ref())?;
        if self.after_key.is_some() || !self.has_versions() {
            return env.load(scan).then(move |env, page| Box::new(self).on_page(env, &page));
        }
        let slot = env.slot_of(uid);
        let cache = env.slots.membership_cache(slot).filter(|_| self.query.version > 0);
        let cached = cache.and_then(|cache| cache.get_or_start_scan(env.call, MembershipKeys::new(slot, uid)));
        if let Some((rows, highest_version)) = cached {
            env.ctx.counters.slot.membership_cache_hits += 1;
            self.versions = Versions::new(env, self.query.version, highest_version);
            return Box::new(self).probe(env, rows);
        }
        let versions = (table::sync_version::get(slot, uid), table::sync_stamps::get(slot, uid));
        // Most incremental syncs return no conversation, and so need no settings.
        let needs_settings = self.query.version <= 0 && (env.ctx.feature_level() >= 2 || env.slots.is_sole_voter());
        let settings = needs_settings.then(|| user_scan(env, table::CONVERSATION_SETTINGS, uid, None)).transpose()?;
        env.load(((versions, scan), Vec::from_iter(settings))).then(
            move |env, (((highest, user_stamps), page), settings)| {
                let highest_version = highest.map_or(0, |row| row.value);
                self.versions = Versions::new(env, self.query.version, highest_version);
                self.versions.user_stamps = Some(user_stamps.unwrap_or_default());
                let rows = self.versions.with_user_stamps(memberships(&page)?);
                // The settings and the membership rows must come from one snapshot.
                let settings = settings.first().filter(|settings| settings.next.is_none() && page.next.is_none());
                self.settings = settings.map(AllSettings::decode).transpose()?;
                if page.next.is_none()
                    && rows.len() >= env.ctx.config.page_sizes.cached_memberships_min as usize
                    && let Some(cache) = env.slots.membership_cache(slot)
                {
                    let user_stamps = self.versions.user_stamps.clone().unwrap_or_default();
                    cache.finish_scan(env.call, &page.rows, &rows, highest_version, user_stamps);
                    env.slots.trim_membership_caches(env.ctx.config.channel_bytes_max);
                }
                self.after_key = page.next;
                Box::new(self).probe(env, rows)
            },
        )
    }

    fn on_page(mut self: Box<Self>, env: &mut CallEnv<'_>, page: &Page) -> StepResult {
        self.after_key = page.next.clone();
        let rows = self.versions.with_user_stamps(memberships(page)?);
        self.probe(env, rows)
    }

    /// Returns the client's last seq or 0, or `None` if the request excludes the channel (http-api 7.1 steps 3 and 6).
    fn filter_row(&mut self, uid: &str, channel: &ChannelKey, membership: &Membership) -> Option<u64> {
        let has_access = || grants_access(uid, channel, membership);
        if self.query_kind != QueryKind::Newest {
            return (has_access() && kind::in_conversations(&channel.id, channel.kind)).then_some(0);
        }
        let listed_seq = self.client_seqs.find(&self.query, listed_id(uid, channel)?, channel.kind);
        let is_excluded = self.query.exclude_types.contains(&channel.kind) && listed_seq.is_none();
        let client_seq = listed_seq.unwrap_or(0);
        // A client that has the conversation must learn that the user has left.
        (!is_excluded && (client_seq > 0 || has_access())).then_some(client_seq)
    }

    /// Adds the conversations of `stored`, except the unchanged ones. Most are unchanged, so those are not copied.
    fn probe(mut self: Box<Self>, env: &mut CallEnv<'_>, stored: Memberships) -> StepResult {
        let (skip, take) = self.skip_and_take(env);
        let mut probes = Probes::default();
        let offsets = skip as u64..(skip + take) as u64;
        let mut selected: Vec<Option<u64>> = alloc::vec![None; stored.len()];
        // Each conversion of a `Text` validates it.
        let uid = self.query.uid.clone();
        let uid = uid.as_str();
        for (index, (channel, row)) in stored.iter().enumerate() {
            let Some(client_seq) = self.filter_row(uid, channel, row) else { continue };
            if let Some(saved) = &self.saved
                && !saved.get(&channel_hash(channel)).is_some_and(|offset| offsets.contains(offset))
            {
                self.versions.omit(&row.stamp, client_seq);
                continue;
            }
            if let Some(mark) = row.stamp.mark.filter(|_| self.versions.since > 0)
                && !self.versions.is_needed(&row.stamp, client_seq)
                && row.stamp.user_hash == user_hash(env, row)
            {
                probes.add(env, index as u32, channel, mark);
            }
            selected[index] = Some(client_seq);
        }
        let give_up_at = self.give_up_at;
        probes.send(env, give_up_at, move |env, unchanged: Vec<u32>| {
            for index in unchanged {
                *selected.get_mut(index as usize).ok_or_else(|| env.unexpected_result())? = None;
            }
            for ((channel, row), client_seq) in stored.iter().zip(selected) {
                let Some(client_seq) = client_seq else { continue };
                let id = listed_channel_id(&self.query.uid, channel).unwrap_or_default();
                self.rows
                    .push(ConversationRow { client_seq, ..ConversationRow::new(channel.clone(), id, row.clone()) });
            }
            self.on_probed(env)
        })
    }

    fn on_probed(self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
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
        let skip = if self.saved.is_some() { 0 } else { skip };
        // After a leader change, an incremental sync has many rows, but needs the messages of few.
        let direct_max = if self.versions.since > 0 { take.min(limits::SMALL_SYNC_CONVERSATIONS_MAX) } else { take };
        if self.rows.len() > direct_max && self.rows.iter().any(|row| row.newest_key.is_none()) {
            // The ranked rows of earlier pages come before the unranked rows of this page.
            let ranked = self.rows.iter().take_while(|row| row.newest_key.is_some()).count();
            self.phase = Phase::Ranking(ranked);
            self.reads = ParallelReads::default();
            self.start_reads(env);
            return self.await_read();
        }
        if self.after_key.is_some() {
            return self.load_page(env);
        }
        if skip > 0 {
            self.rows.sort_unstable_by_key(|row| rank(&self.versions, row));
            let skipped = ..skip.min(self.rows.len());
            self.rows.drain(skipped).for_each(|row| self.versions.omit(&row.stamp, row.client_seq));
        }
        if self.query.page == 1 && (self.rows.len() == take || self.query.page_id != 0) {
            self.later.sort_unstable();
            let order = self.later.iter().map(|(_, channel)| *channel).zip(take as u64..).collect();
            env.chat.page_orders.save(env.ctx.now.mono, &self.query.uid, PagedRoute::Sync, self.query_hash(), order);
        }
        self.read_messages(env)
    }

    /// Continues after all loaded rows are ranked, and keeps only the most recent conversations. Conversations without
    /// visible messages are removed before the limit is applied, so they do not count toward it.
    fn on_ranked(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        self.drop_unneeded_rows();
        let (skip, take) = self.skip_and_take(env);
        let keep_count = skip + take;
        if self.rows.len() > keep_count {
            self.rows.select_nth_unstable_by_key(keep_count, |row| rank(&self.versions, row));
            for row in self.rows.split_off(keep_count) {
                self.versions.omit(&row.stamp, row.client_seq);
                if self.query.page == 1 && self.later.len() < limits::CONVERSATIONS_PAGED_MAX {
                    self.later.push((rank(&self.versions, &row), channel_hash(&row.channel)));
                }
            }
            self.has_older = true;
        }
        self.select_rows(env)
    }

    fn drop_unneeded_rows(&mut self) {
        let Self { rows, versions, unresolved, query, .. } = self;
        for row in rows.extract_if(.., |row| matches!(row.status, RowStatus::Unneeded | RowStatus::Unresolved)) {
            if row.status == RowStatus::Unneeded {
                versions.refresh(&row.channel, row.stamp);
                continue;
            }
            versions.omit(&row.stamp, row.client_seq);
            if unresolved.len() < limits::CONVERSATIONS_MAX as usize {
                unresolved.push(row.into_conversation(&query.uid, None, None));
            }
        }
    }

    /// Reads the messages of the selected conversations, or responds immediately if no messages are needed.
    fn read_messages(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        if self.query_kind == QueryKind::AllChannels {
            let mut channels: Vec<ChannelKey> = self.rows.into_iter().map(|row| row.channel).collect();
            channels.sort_unstable();
            return respond(ApiResponse::Channels(channels));
        }
        if self.rows.is_empty() {
            return self.finish(env);
        }
        self.phase = Phase::Reading;
        self.reads = ParallelReads::default();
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
        env.send_read_by(job, self.give_up_at);
    }

    /// Builds the read of the channel of `rows[index]`, and reserves its byte budget in place of an earlier one.
    fn prepare_read(&mut self, env: &CallEnv<'_>, index: usize) -> ReadJob {
        let unstarted_count = self.rows.len() - index;
        let row = &mut self.rows[index];
        let is_by_channels = self.query_kind == QueryKind::ByChannels;
        let from = row.lower_bound(&self.query);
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
        } else if self.query.only_unread || self.versions.since > 0 {
            newest_read(&row.membership, from, count, 0)
        } else {
            ReadKind::Latest { from, count }
        };
        let job = env.user_job(Action::Read, index as u32, row.channel.clone(), &self.query.uid, kind);
        // Unless the request names the channels, they come from membership rows. `on_read` checks those.
        let job = if is_by_channels { job } else { job.with_membership_row() };
        ReadJob { events: self.phase == Phase::Reading || self.versions.since > 0, ..job }
    }

    /// Returns whether a small sync can add `response`, the messages of `row`. That is not the case if the byte budget
    /// of the read may have excluded older messages.
    fn fits_small_sync(&self, row: &ConversationRow, response: &ReadResponse) -> bool {
        let has_older = response.records.first().is_some_and(|oldest| oldest.seq > row.lower_bound(&self.query));
        let may_be_truncated = has_older
            && response.records.len() < self.query.msg_count as usize
            && (response.full || !response.events.is_empty());
        !may_be_truncated && self.bytes + response.bytes() <= limits::SMALL_SYNC_BYTES_MAX
    }

    /// Decides from a successful read whether `rows[index]` is needed, and stores its messages if so.
    fn store_response(&mut self, env: &CallEnv<'_>, index: usize, response: Box<ReadResponse>) -> Result<(), Refusal> {
        let is_reading = self.phase == Phase::Reading;
        let has_versions = self.has_versions();
        if is_reading && self.query.is_small && !self.fits_small_sync(&self.rows[index], &response) {
            return Err(ConversationSync::NOT_SMALL);
        }
        let row = &mut self.rows[index];
        let uid = &self.query.uid;
        row.newest_key = Some(response.records.last().map_or(NO_MESSAGE_KEY, Record::order_key));
        let unread = unread_count(uid, &row.membership, &response);
        let is_needed = if has_versions && (is_reading || self.versions.since > 0) {
            row.stamp = observe(env, &row.membership, &response, unread);
            self.versions.is_needed(&row.stamp, row.client_seq)
        } else if self.query.only_unread {
            !response.records.is_empty() && unread > 0
        } else {
            !response.records.is_empty() || row.client_seq > 0 || self.query_kind != QueryKind::Newest
        };
        if !is_needed {
            row.status = RowStatus::Unneeded;
        } else if is_reading {
            row.response = Some(response);
            if has_versions {
                row.drop_known_messages(uid, self.versions.since);
            } else if row.is_only_marked {
                row.drop_messages_to(row.membership.read_seq);
            }
            self.bytes += row.bytes();
            self.shorten(response_bytes_max(env));
        }
        Ok(())
    }

    /// If the messages exceed `bytes_max`, reduces each conversation to its newest message, and then omits the largest
    /// of these. All conversations stay in the response.
    fn shorten(&mut self, bytes_max: usize) {
        if self.bytes <= bytes_max {
            return;
        }
        self.rows.iter_mut().for_each(|row| row.drop_messages_to(u64::MAX));
        self.bytes = self.rows.iter().map(ConversationRow::bytes).sum();
        let mut rows: Vec<_> = self.rows.iter_mut().filter(|row| row.response.is_some()).collect();
        rows.sort_by_cached_key(|row| (row.bytes(), Reverse(row.newest_key)));
        // Free an eighth of the limit, so that the rows are not sorted again after every read.
        while self.bytes > bytes_max - bytes_max / 8
            && let Some(largest) = rows.pop()
        {
            self.bytes -= largest.bytes();
            largest.omit_messages(&self.query.uid);
            self.bytes += largest.bytes();
            largest.status = RowStatus::Shortened;
        }
    }

    fn await_read(self: Box<Self>) -> StepResult {
        wait::ANY_READ.then(move |env, (part, response)| self.on_read(env, part, response))
    }

    /// Handles the result of reading the channel of `rows[part]`.
    fn on_read(mut self: Box<Self>, env: &mut CallEnv<'_>, part: u32, mut response: Box<ReadResponse>) -> StepResult {
        let index = part as usize;
        let is_sync = self.query_kind != QueryKind::AllChannels;
        let row = self.rows.get_mut(index).ok_or_else(|| env.unexpected_result())?;
        // The user has left. The membership row may not show that yet.
        let has_left = response.is_outsider() || !grants_access(&self.query.uid, &row.channel, &row.membership);
        if has_left && self.query_kind != QueryKind::ByChannels {
            *response = ReadResponse { mark: response.mark, ..ReadResponse::empty(response.result.clone()) };
        }
        if row.widen_read(&self.query, &response) {
            self.start_read(env, index);
            return self.await_read();
        }
        self.reserved_bytes -= core::mem::take(&mut row.byte_budget);
        if self.query.is_small || response.result.is_err() {
            self.reads.on_completed();
        } else {
            self.reads.on_response(response.bytes());
        }
        match response.result.clone() {
            Ok(()) => self.store_response(env, index, response)?,
            Err(Refusal::Busy | Refusal::Timeout) if is_sync => row.status = RowStatus::Unresolved,
            Err(refusal) => return Err(refusal),
        }
        self.start_reads(env);
        let first_index = if let Phase::Ranking(first_index) = self.phase { first_index } else { 0 };
        if !self.reads.is_done(self.rows.len() - first_index) {
            return self.await_read();
        }
        if self.phase == Phase::Reading { self.finish(env) } else { self.on_ranked(env) }
    }

    fn restart(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { query, restarts, give_up_at, saved, .. } = self;
        let fresh = Self::new(query, QueryKind::Newest, Vec::new());
        Self { restarts: restarts + 1, give_up_at, saved, ..fresh }.load_page(env)
    }

    /// Assigns the versions of the changed conversations, and responds.
    fn finish(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let can_restart = self.restarts < limits::CONVERSATION_SYNC_RESTARTS_MAX;
        // A list that is shorter than the limit tells the client that the user has no further conversations.
        if can_restart && self.has_older && self.rows.iter().any(|row| row.status == RowStatus::Unneeded) {
            return self.restart(env);
        }
        self.drop_unneeded_rows();
        if self.query_kind == QueryKind::ByChannels && self.rows.is_empty() {
            return Err(Refusal::Busy);
        }
        let (skip, take) = self.skip_and_take(env);
        if let Some(saved) = self.saved.as_deref().filter(|_| can_restart && self.unresolved.is_empty())
            && let Some(order) = refill_page(saved, skip, take, self.rows.iter().map(|row| channel_hash(&row.channel)))
        {
            self.saved = Some(Arc::new(order.clone()));
            env.chat.page_orders.save(env.ctx.now.mono, &self.query.uid, PagedRoute::Sync, self.query_hash(), order);
            return self.restart(env);
        }
        if self.query_kind == QueryKind::Newest {
            self.rows.sort_unstable_by_key(|row| Reverse(row.newest_key));
        }
        let removed = self.client_seqs.removed(&self.query, take.saturating_sub(self.rows.len()));
        if self.query.is_small && removed.len() > limits::SMALL_SYNC_CONVERSATIONS_MAX {
            return Err(ConversationSync::NOT_SMALL);
        }
        let mut versions = core::mem::take(&mut self.versions);
        for row in self.rows.iter_mut().rev() {
            match row.status {
                // The iOS SDK ignores a conversation without messages.
                RowStatus::Shortened => versions.omit(&row.stamp, row.client_seq),
                _ => versions.assign(&row.channel, &mut row.stamp),
            }
        }
        let uid = self.query.uid.clone();
        versions.store(env, uid, move |env, (versions, is_overtaken): (Versions, bool)| {
            if is_overtaken && can_restart && env.ctx.now.mono < self.give_up_at {
                return self.restart(env);
            }
            let has_versions = self.has_versions();
            let Self { query, rows, unresolved, settings, .. } = self;
            let entries = rows.into_iter().map(|row| {
                let version = has_versions.then(|| versions.report(&row.stamp));
                let settings = settings.as_ref().map(|settings| settings.get(&row.channel));
                row.into_conversation(&query.uid, version, settings)
            });
            respond(Vec::from_iter(entries.chain(removed).chain(unresolved)))
        })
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

/// Returns the id under which the conversation lists of `uid` show `channel`, or `None` if they omit it.
pub(super) fn listed_channel_id(uid: &str, channel: &ChannelKey) -> Option<Text> {
    listed_id(uid, channel).map(|id| channel.id.slice_ref(id))
}

fn listed_id<'a>(uid: &str, channel: &'a ChannelKey) -> Option<&'a str> {
    let id = match channel.kind {
        channel_type::PERSON => channel::peer(&channel.id, uid)?,
        // All other types use the stored id. This includes an agent channel (a chat between a user and a bot):
        // the user sends to it with their own uid as the channel id, but reads it by its stored id, which names both
        // the user and the agent (http-api 2.6).
        _ => channel.id.as_str(),
    };
    kind::in_conversations(&channel.id, channel.kind).then_some(id)
}

/// Returns whether the membership row of `uid` gives the user access to `channel` (decisions D21).
pub(super) fn grants_access(uid: &str, channel: &ChannelKey, membership: &Membership) -> bool {
    membership.live && access::has_conversation(uid, channel, membership.version)
}
