//! Scans a slot's hook tasks and dead letters page by page, for the retention calls (docs/operations/retention.md).
//!
//! A *hook task* is a row that lists events that a hook receiver, such as a webhook, still has to get. A *dead letter*
//! is a task that the server has stopped retrying.

use super::limits;
use crate::api::retention::{HookRowPage, HookRowPosition, ScanHookRows};
use crate::call::rows::{Page, Scan};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, respond};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::SlotId;
use crate::store::hooks::{DeadLetter, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use alloc::vec::Vec;
use bytes::Bytes;

/// Returns the queries for the page after `position`.
///
/// The first page also has all hook batches, which are few. A task moves from a batch to its own row and from there to
/// a dead letter, so this order misses none.
pub(super) fn scan(env: &CallEnv<'_>, slot: SlotId, position: &HookRowPosition) -> (Scan, Vec<Scan>) {
    let has_batches = *position == HookRowPosition::default() && env.ctx.feature_level() >= 2;
    let batches = has_batches.then(|| Scan::new(keys::table_range(slot, table::HOOK_BATCH), limits::HOOK_BATCHES_MAX));
    let table = if position.is_dead_letter { table::DEAD_LETTER } else { table::HOOK_TASK };
    let last_key = Bytes::from([&keys::singleton(slot, table), &position.after[..]].concat());
    (Scan::for_deletion(env, keys::table_range(slot, table)).after(Some(last_key)), Vec::from_iter(batches))
}

/// Decodes the result of [`scan`] for `position`.
pub(super) fn decode(
    ctx: &Ctx,
    position: &HookRowPosition,
    (page, batches): &(Page, Vec<Page>),
) -> Result<HookRowPage, Refusal> {
    let is_dead_letter = position.is_dead_letter;
    // A task whose feed (receiver and event kind) is no longer configured does not block a deletion.
    let is_configured = |feed| ctx.config.hooks.feeds.iter().any(|config| config.feed == feed);
    let mut seqs = Vec::new();
    for page in batches {
        if page.next.is_some() {
            return Err(Refusal::Busy);
        }
        for (_, mut batch) in page.parse(table::hook_batch::Rows)? {
            batch.retain(|_, (feed, _)| is_configured(feed));
            seqs.extend(batch.ranges.iter().map(|(_, r)| (r.channel.clone(), r.delivered_to() + 1..r.pending_to + 1)));
        }
    }
    for (_, row) in &page.rows {
        let task = if is_dead_letter { DeadLetter::decode(row).map(|d| d.task) } else { HookTask::decode(row) };
        let task = task.map_err(|_| CORRUPT)?;
        let (from, to) = match &task.subject {
            TaskSubject::Stream(stream) => (stream.seq, stream.seq),
            _ => (task.delivered_to + 1, task.pending_to),
        };
        if is_dead_letter || is_configured(task.feed) {
            seqs.extend(task.channel().map(|channel| (channel.clone(), from..to.saturating_add(1))));
        }
    }
    let next = match &page.next {
        Some(key) => Some(HookRowPosition { is_dead_letter, after: keys::hook::task_name(key) }),
        None => (!is_dead_letter).then(|| HookRowPosition { is_dead_letter: true, after: Bytes::new() }),
    };
    Ok(HookRowPage { is_dead_letter, seqs, next })
}

impl Execute for ScanHookRows {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let query = scan(env, slot, &self.position);
        env.load(query).while_leading(slot).then(move |env, page| respond(decode(env.ctx, &self.position, &page)?))
    }
}
