//! Removes the rows of erased users and channels and of deleted messages, one page per call. The tables declare which
//! rows these are ([`crate::tables::owners`]).

use super::rows::Scan;
use super::{CORRUPT, CallEnv, Execute, StepResult, live_generation, respond};
use crate::api::ApiResponse;
use crate::api::retention::{Deletion, DeletionStage, EraseRows, ErasedRows, Selection};
use crate::error::Refusal;
use crate::ids::SlotId;
use crate::store::keys::{self, table};
use crate::store::retention::SeqSet;
use crate::tables::cleanup::{RowSubject, swept_tables};
use crate::tables::retention::RetentionCommand;
use crate::tables::{Command, Table};
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::once;

impl Execute for EraseRows {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let RowSubject::Channel(channel) = &self.subject else { return erase_page(env, self, 0) };
        env.load(table::generation_row::get(slot, channel))
            .while_leading(slot)
            .then(move |env, row| erase_page(env, self, live_generation(row)))
    }
}

fn erase_page(env: &mut CallEnv<'_>, request: EraseRows, generation: u64) -> StepResult {
    let EraseRows { slot, table, subject, after, dry_run } = request;
    let table = Table::erasable(table).ok_or(Refusal::invalid("the rows of this table cannot be erased"))?;
    env.load(Scan::for_deletion(env, subject.range(table, slot, generation)).after(after)).then(move |env, mut page| {
        page.rows.retain(|(key, row)| subject.selects(table, key, row));
        let mut response = ErasedRows { counts: Default::default(), next: page.next };
        for tally in page.rows.iter().filter_map(|(key, row)| table.rules?.tally(key, row)) {
            response.counts[tally as usize] += 1;
        }
        if dry_run { respond(response) } else { remove(env, slot, &page.rows, response) }
    })
}

/// Runs one step of [`DeletionStage::Sweep`]. `deleted` holds all deleted seqs of the log, and `last_stage` follows.
pub(super) fn sweep(
    env: &mut CallEnv<'_>,
    mut deletion: Deletion,
    deleted: &SeqSet,
    (position, from): (u8, u64),
    last_stage: DeletionStage,
) -> StepResult {
    // The scope includes the messages of earlier attempts, which may have ended before their sweep.
    let scope = match deletion.selection {
        Selection::Range { from, to } => once(from..to.saturating_add(1)).collect(),
        Selection::Explicit { .. } => deletion.progress.found.clone(),
        _ => deleted.clone(),
    };
    let seqs = deleted.difference(&deleted.difference(&scope, u64::MAX), u64::MAX);
    let first_seq = seqs.runs().iter().find(|run| from < run.end).map(|run| run.start.max(from));
    let mut tables = swept_tables().skip(position.into());
    let table = tables.next();
    deletion.progress.stage = tables.next().map_or(last_stage, |_| DeletionStage::Sweep(position + 1, 0));
    let Some((table, first_seq)) = table.zip(first_seq) else { return respond(deletion) };
    let slot = env.slot_of(&deletion.channel.id);
    let prefix = |seq| table.log_prefix(slot, &deletion.channel, deletion.progress.generation, Some(seq));
    let range = (prefix(first_seq), keys::prefix_range(prefix(seqs.last())).1);
    env.load(Scan::for_deletion(env, range)).while_leading(slot).then(move |env, mut page| {
        let seq_of = |key: &Bytes| table.names(key, &Bytes::new()).seq;
        // The next step either skips this seq, or no longer finds the rows that this step removes.
        if let Some(key) = &page.next {
            deletion.progress.stage = DeletionStage::Sweep(position, seq_of(key).ok_or(CORRUPT)?);
        }
        page.rows.retain(|(key, _)| seq_of(key).is_some_and(|seq| seqs.contains(seq)));
        remove(env, slot, &page.rows, deletion)
    })
}

fn remove(
    env: &mut CallEnv<'_>,
    slot: SlotId,
    rows: &[(Bytes, Bytes)],
    response: impl Into<ApiResponse> + Clone + Send + 'static,
) -> StepResult {
    if rows.is_empty() {
        return respond(response);
    }
    let keys = Vec::from_iter(rows.iter().map(|(key, _)| key.slice(2..)));
    env.propose(slot, Command::Retention(RetentionCommand::EraseRows { keys }))?.then_respond(response)
}
