//! Removes the rows of erased users and channels and of deleted messages, one page per call. The tables declare which
//! rows these are ([`crate::tables::owners`]).

use crate::api::retention::{Deletion, EraseRows, ErasedRows};
use crate::call::rows::{Page, Scan};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, live_generation, respond};
use crate::error::Refusal;
use crate::store::keys::table;
use crate::store::retention::SeqSet;
use crate::store::rows::is_corrupt_value;
use crate::tables::cleanup::{RowSubject, swept_tables};
use crate::tables::retention::{RetentionCommand, SweepRows};
use crate::tables::{Command, Table};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// Maximum number of ranges of seqs that one step of a sweep scans.
const SWEPT_RUNS_MAX: usize = 32;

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
        // A corrupt value names no user and is not counted. After this error, a voter with the intact row takes over.
        let is_needed = |key, row| table.has_names || subject.selects(table, key, row);
        let has_other_voters = env.slots.membership(slot).is_some_and(|config| config.voters.len() > 1);
        if has_other_voters && page.rows.iter().any(|(key, row)| is_corrupt_value(row) && is_needed(key, row)) {
            return Err(CORRUPT);
        }
        page.rows.retain(|(key, row)| subject.selects(table, key, row));
        let mut response = ErasedRows { counts: Default::default(), next: page.next.take() };
        for tally in page.rows.iter().filter_map(|(key, row)| table.rules?.tally(key, row)).flatten() {
            response.counts[*tally as usize] += 1;
        }
        if dry_run || page.rows.is_empty() {
            return respond(response);
        }
        let keys = keys_without_slot(&page).collect();
        env.propose(slot, Command::Retention(RetentionCommand::EraseRows { keys }))?.then_respond(response)
    })
}

/// Removes one page of the rows of the `unswept` messages, whichever deletion has deleted them. The set is not empty.
pub(super) fn sweep(env: &mut CallEnv<'_>, deletion: Deletion, unswept: &SeqSet) -> StepResult {
    let channel = deletion.channel.clone();
    let generation = deletion.progress.generation;
    let slot = env.slot_of(&channel.id);
    let tables = swept_tables().count();
    let runs = Vec::from_iter(unswept.runs().iter().take(SWEPT_RUNS_MAX).cloned());
    let rows_max = (env.ctx.config.page_sizes.delete / (runs.len() * tables) as u32).max(1);
    let scan = |table: &Table, run: &Range<u64>| {
        let bounds = [run.start, run.end].map(|seq| table.log_prefix(slot, &channel, generation, Some(seq)));
        Scan { rows_max, ..Scan::for_deletion(env, bounds.into()) }
    };
    let scans = Vec::from_iter(runs.iter().flat_map(|run| swept_tables().map(move |table| scan(table, run))));
    env.load(scans).while_leading(slot).then(move |env, pages| {
        let is_complete = pages.chunks(tables).map(|pages| pages.iter().all(|page| page.next.is_none()));
        let swept = runs.into_iter().zip(is_complete).filter_map(|(run, is_done)| is_done.then_some(run)).collect();
        let keys = pages.iter().flat_map(keys_without_slot).collect();
        let command = SweepRows { channel, generation, keys, swept };
        env.propose(slot, Command::Sweep(Box::new(command)))?.then_respond(deletion)
    })
}

fn keys_without_slot(page: &Page) -> impl Iterator<Item = Bytes> {
    page.rows.iter().map(|(key, _)| key.slice(2..))
}
