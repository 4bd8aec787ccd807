//! Scans a slot's hook tasks and dead letters page by page, for the retention calls (docs/operations/retention.md).
//!
//! A *hook task* is a row that lists events that a hook receiver, such as a webhook, still has to get. A *dead letter*
//! is a task that the server has stopped retrying.

use super::rows::{Page, Scan};
use super::{CORRUPT, CallEnv, limits};
use crate::api::retention::{DeletionProgress, HookRowPosition};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId};
use crate::store::hooks::{DeadLetter, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::retention::SeqSet;
use crate::store::rows::RowFormat;
use alloc::vec::Vec;
use bytes::Bytes;

/// Returns the query for the page after `position`.
pub(super) fn scan(env: &CallEnv<'_>, slot: SlotId, position: &HookRowPosition) -> Scan {
    let table = if position.is_dead_letter { table::DEAD_LETTER } else { table::HOOK_TASK };
    let last_key = Bytes::from([&keys::singleton(slot, table), &position.after[..]].concat());
    Scan::for_deletion(env, keys::table_range(slot, table)).after(Some(last_key))
}

/// One decoded page of hook tasks or of dead letters.
pub(super) struct HookRows {
    is_dead_letter: bool,
    tasks: Vec<HookTask>,
    /// The position of the next page, or `None` after the last page of the dead letters.
    pub next: Option<HookRowPosition>,
}

impl HookRows {
    /// Decodes the result of [`scan`] for `position`.
    pub fn decode(position: &HookRowPosition, Page { rows, next }: &Page) -> Result<Self, Refusal> {
        let is_dead_letter = position.is_dead_letter;
        let decode = |(_, row): &(Bytes, Bytes)| {
            let task = if is_dead_letter { DeadLetter::decode(row).map(|d| d.task) } else { HookTask::decode(row) };
            task.map_err(|_| CORRUPT)
        };
        let tasks = rows.iter().map(decode).collect::<Result<Vec<_>, Refusal>>()?;
        let next = match next {
            Some(key) => Some(HookRowPosition { is_dead_letter, after: keys::hook::task_name(key) }),
            None => (!is_dead_letter).then(|| HookRowPosition { is_dead_letter: true, after: Bytes::new() }),
        };
        Ok(Self { is_dead_letter, tasks, next })
    }

    /// Records in `progress` which messages of `channel` a hook receiver still needs, and which are in dead letters.
    /// `deleted` holds the seqs that are already deleted.
    ///
    /// No task for a message is missed. The deletion ends at or below the channel's `distributed` watermark, which
    /// advances only after the hook tasks for the messages up to it are committed. The watermark was read before this
    /// page, so those tasks already existed when the page was read.
    pub fn record_in(&self, ctx: &Ctx, channel: &ChannelKey, deleted: &SeqSet, progress: &mut DeletionProgress) {
        let mut dead_lettered = progress.dead_lettered.runs().to_vec();
        for task in self.tasks.iter().filter(|task| task.channel() == Some(channel)) {
            let (from, to) = match &task.subject {
                TaskSubject::Stream(stream) => (stream.seq, stream.seq),
                _ => (task.delivered_to + 1, task.pending_to),
            };
            let first_seq = deleted.first_outside(from);
            // A task whose feed (receiver and event kind) is no longer configured does not block the deletion.
            if self.is_dead_letter {
                dead_lettered.push(first_seq..to.saturating_add(1));
            } else if first_seq <= to && ctx.config.hooks.feeds.iter().any(|config| config.feed == task.feed) {
                progress.pending_seq = Some(progress.pending_seq.map_or(first_seq, |seq| seq.min(first_seq)));
            }
        }
        let merged: SeqSet = dead_lettered.into_iter().collect();
        progress.dead_lettered = merged.runs().iter().take(limits::DELETE_PAGE).cloned().collect();
    }
}
