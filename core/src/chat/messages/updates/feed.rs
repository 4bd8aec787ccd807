//! The API call that reads a channel's update feed, and the reporting of deletions in that feed (semantics 6.10.5).
//!
//! The feed lists only seqs. The call reads the listed messages like any other read, so the user gets their current
//! content, and none that is hidden from the user. A change after the load of the feed has a later position.

use super::{HintScope, check_access, find, send_hint};
use crate::api::{ReadUpdates, UpdatePage};
use crate::call::{CallEnv, Execute, StepResult, live_generation, respond};
use crate::chat::messages::limits;
use crate::ctx::Ctx;
use crate::ids::ChannelKey;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use crate::store::keys::table;
use crate::store::retention::SeqSet;
use crate::store::tables::changes::{FeedRead, FeedRows};
use crate::store::updates::{DELETED_VERSION, DeletedRun, RecentDeletions, parse_update_seq};
use alloc::vec::Vec;

/// Maximum number of hints for one step of a deletion. Any hint makes a device read the whole feed.
const DELETION_HINTS_MAX: usize = 8;
/// Age of a message, in milliseconds, below which its first RECV may still be on its way to a device.
const RECV_DELAY_MAX_MS: u64 = 30_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum FeedChange {
    /// The message with this seq was edited or recalled, or its stream has ended.
    Updated(u64),
    Deleted(DeletedRun),
}

/// The state of a read of the feed.
#[derive(Clone, Debug)]
struct ReadUpdatesCall {
    request: ReadUpdates,
    /// The changes of the page, with their positions.
    changes: Vec<(u64, FeedChange)>,
    /// The part of the response that is known so far.
    page: UpdatePage,
}

impl Execute for ReadUpdates {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        let slot = env.led_slot_of(&channel.id)?;
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let generation = live_generation(row);
            let limit = self.page_size() as u32;
            let feed = FeedRead::of_log(slot, (&channel, generation), table::MESSAGE_UPDATE, self.cursor, limit);
            let queries = (&feed, table::recent_deletions::get(slot, generation));
            env.load(queries).while_leading(slot).then(move |env, (rows, deletions)| {
                let page = UpdatePage { channel, ..UpdatePage::default() };
                let mut call = ReadUpdatesCall { request: self, changes: Vec::new(), page };
                call.select_changes(env.ctx, &feed, rows, deletions.unwrap_or_default());
                env.read(call.read_job(env)).then(move |env, read| call.finish(env, *read))
            })
        })
    }
}

impl ReadUpdatesCall {
    /// Selects the changes that follow the request's cursor, or requires a reset if the feed may lack one of them.
    fn select_changes(&mut self, ctx: &mut Ctx, feed: &FeedRead, rows: FeedRows, deletions: RecentDeletions) {
        let last_position = rows.head.last;
        let updates = feed.page(ctx.config.content_epoch, rows);
        self.page.next = updates.next;
        let Some(cursor) = feed.cursor.filter(|c| !updates.is_reset && c.position >= deletions.dropped_to) else {
            ctx.counters.channel.update_feed_resets += u64::from(feed.cursor.is_some());
            // The reader gets the earlier changes with the messages themselves.
            self.page.next.position = last_position;
            self.page.reset_required = true;
            return;
        };
        let is_in_page = |run: &DeletedRun| cursor.position < run.position && run.position <= updates.next.position;
        let deleted = deletions.runs.into_iter().filter(is_in_page).map(|run| (run.position, FeedChange::Deleted(run)));
        let updated =
            updates.entries.iter().filter_map(|(at, key)| Some((*at, FeedChange::Updated(parse_update_seq(key)?))));
        self.changes = deleted.chain(updated).collect();
        self.changes.sort_by_key(|(position, _)| *position);
        self.page.more = updates.more || self.changes.len() > self.request.page_size();
        self.changes.truncate(self.request.page_size());
    }

    /// Returns the position before the first update of a new message in `records`, or `None` if there is none.
    ///
    /// A device ignores the update of a message that it lacks, and the RECV with the original content may arrive later.
    /// The cursor stays at this position, so that the next read returns the update again.
    fn position_to_repeat(&self, now_ms: u64, records: &[Record]) -> Option<u64> {
        // The records are in the order of the changes.
        let first_new = records.iter().find(|record| now_ms.abs_diff(record.timestamp_ms) < RECV_DELAY_MAX_MS)?;
        let (position, _) = self.changes.iter().find(|(_, change)| *change == FeedChange::Updated(first_new.seq))?;
        position.checked_sub(1)
    }

    /// Returns the read of the updated messages.
    fn read_job(&self, env: &CallEnv<'_>) -> ReadJob {
        let updated = self.changes.iter().filter_map(|(_, change)| match change {
            FeedChange::Updated(seq) => Some(*seq),
            FeedChange::Deleted(_) => None,
        });
        let seqs: Vec<u64> = updated.collect();
        // A read without messages still checks the user's access.
        let kind = if seqs.is_empty() { ReadKind::END } else { find(seqs, Vec::new()) };
        let job = env.read_job(0, self.page.channel.clone(), &self.request.locator.actor, kind);
        ReadJob { floor: self.request.floor, events: true, ..job }
    }

    fn finish(self, env: &CallEnv<'_>, mut response: ReadResponse) -> StepResult {
        check_access(&response)?;
        truncate_to_snapshots(&mut response);
        let repeat_from = self.position_to_repeat(env.ctx.now.wall.0, &response.records);
        let mut page = self.page;
        let mut deleted = Vec::new();
        // If the read has reached its size limit, the page ends with the last message that it has returned.
        let last_seq = response.records.last().filter(|_| response.full).map(|record| record.seq);
        for (position, change) in self.changes {
            page.next.position = position;
            match change {
                FeedChange::Updated(seq) if Some(seq) == last_seq => break,
                FeedChange::Updated(_) => {}
                FeedChange::Deleted(DeletedRun { start, end, message_id, .. }) => {
                    deleted.push(start..end);
                    page.deleted_ids.extend(message_id.filter(|_| start > response.floor).map(|id| (start, id)));
                }
            }
        }
        let more = page.more || response.full;
        let deleted = SeqSet::from_iter(deleted);
        // A reader that is told to continue must make progress.
        page.next.position = repeat_from.filter(|_| !more).unwrap_or(page.next.position);
        respond(UpdatePage { updates: response.records, events: response.events, deleted, more, ..page })
    }
}

/// Ends `response` before the first message whose snapshots the read may have omitted because of its size limit.
fn truncate_to_snapshots(response: &mut ReadResponse) {
    let mut bytes = 0;
    let first_omitted = response.records.iter().position(|record| {
        let is_full = bytes + limits::EVENT_SNAPSHOT_BYTES_MAX > limits::SYNC_BYTES_MAX as usize;
        bytes += response.events.get(&record.message_id).map_or(0, |events| events.bytes());
        is_full
    });
    let Some(index) = first_omitted else { return };
    response.full = true;
    for record in response.records.drain(index..) {
        response.events.remove(&record.message_id);
    }
}

/// The messages of a deletion step that devices learn of individually. The default has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletionReport {
    /// The value for `DeleteCommand::reported_ids`.
    pub ids: Vec<(u64, i64)>,
    /// The newest messages, which get hints.
    newest: Vec<Record>,
}

impl DeletionReport {
    pub fn new(selected: &[&Record]) -> Self {
        let mut records: Vec<&Record> = selected.iter().copied().filter(|record| !record.flags.sync_once()).collect();
        records.sort_by_key(|record| record.seq);
        records.dedup_by_key(|record| record.seq);
        // The audience of a deleted message is unknown, so the feed could not hide its id from other members.
        let unrestricted = records.iter().filter(|record| record.audience().is_empty());
        let ids = unrestricted.map(|record| (record.seq, record.message_id)).collect();
        Self { ids, newest: records.into_iter().rev().take(DELETION_HINTS_MAX).cloned().collect() }
    }

    /// Notifies the online devices after the command was applied.
    pub fn send_hints(&self, env: &mut CallEnv<'_>, channel: &ChannelKey) {
        self.newest
            .iter()
            .rev()
            .for_each(|record| send_hint(env, channel, record, (DELETED_VERSION, false), HintScope::Viewers));
    }
}
