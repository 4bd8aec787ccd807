//! API calls that read a channel's record and lists (http-api 6).

use super::limits;
use crate::api::{ListEntry, ListPage, ReadChannel, ReadList};
use crate::call::rows::Scan;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::store::keys;
use crate::store::lists::{ChannelRecord, ListEntryRow};
use crate::tables::table;
use alloc::boxed::Box;

/// Responds with a page of a list, and the record from the same snapshot.
type RespondWithPage = fn(ChannelRecord, ListPage) -> StepResult;

impl Execute for ReadList {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        read_page(env, self, |_, page| respond(page))
    }
}

pub(super) fn read_page(env: &mut CallEnv<'_>, request: ReadList, finish: RespondWithPage) -> StepResult {
    env.load(table::record::get(env.led_slot_of(&request.channel.id)?, &request.channel)).then(move |env, row| {
        let generation = row.unwrap_or_default().list(request.list).generation;
        read_list(env, request, generation, finish)
    })
}

/// Responds with a page of the list, whose generation was `generation` in the previous load.
fn read_list(env: &mut CallEnv<'_>, request: ReadList, generation: u64, finish: RespondWithPage) -> StepResult {
    let slot = env.slot_of(&request.channel.id);
    let range = keys::list_range(slot, &request.channel, request.list, generation, &request.after);
    let scan = Scan::new(range, request.limit.clamp(1, limits::LIST_PAGE_MAX));
    // Another call may replace the list, and a background task may then remove the old rows before this call loads
    // them. The record in the same snapshot shows whether the rows belong to the current generation.
    env.load((table::record::get(slot, &request.channel), scan)).then(move |env, (record, page)| {
        let record = record.unwrap_or_default();
        let current = record.list(request.list).generation;
        if current != generation {
            cover!(env.ctx, "list replaced during its read");
            return read_list(env, request, current, finish);
        }
        let rows = page.decode::<_, ListEntryRow>(|key| keys::parse_list_entry(key, &request.channel))?;
        let entries = rows.into_iter().map(|(uid, row)| ListEntry { uid, since_ms: row.since_ms }).collect();
        finish(record, ListPage { entries, more: page.next.is_some() })
    })
}

impl Execute for ReadChannel {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.channel.id)?;
        env.load(table::record::get(slot, &self.channel)).then(|_, record| respond(record.map(Box::new)))
    }
}
