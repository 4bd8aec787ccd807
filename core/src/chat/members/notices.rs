//! Appends the [pending notices](crate::tables::members::notices) of a group to its log, on the leader of its slot.
//!
//! A spawned call, the group's *writer*, sends one notice at a time and waits for its commit, so the notices are in
//! order. Each has its own `client_msg_no`, so the channel recognizes a notice that an earlier writer has appended.

use super::limits;
use crate::api::SendRequest;
use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, CallLoad, CallTimer, StepResult, respond, wait};
use crate::chat::messages::send::{build_event, route};
use crate::ctx::{Ctx, TimerState};
use crate::ids::{ChannelKey, SlotId, slot_of};
use crate::map::BTreeMap;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::members::notices::{CompleteNotices, Notice};
use crate::tables::{Command, table};
use crate::time::Instant;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::notices::CLIENT_MSG_NO_PREFIX;
use wukong_proto::{Flags, ReasonCode};

/// A group that may have pending notices.
#[derive(Clone, Debug, Default)]
struct PendingGroup {
    /// The time until which a writer may be running, or until which a failed one is not repeated.
    busy_until: Instant,
    /// Whether a notice may have been stored since the writer has started its load.
    has_new: bool,
    /// The calls that wait, each with the log index of its change and the end of its wait.
    waiting_calls: Vec<(u64, u64, Instant)>,
}

/// The groups with pending notices in the slots that this shard leads.
#[derive(Clone, Debug, Default)]
pub struct Notices {
    groups: BTreeMap<ChannelKey, PendingGroup>,
    /// The slots whose table of pending notices is not completely loaded, each with the last key that is.
    unloaded: BTreeMap<SlotId, Option<Bytes>>,
    timer: TimerState,
    /// The API calls whose wait has ended. The shard drains this list and resumes them.
    pub finished_calls: Vec<u64>,
}

impl Notices {
    /// Returns the number of groups and slots that may have pending notices.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.groups.len() + self.unloaded.len()
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        let at = ctx.now.mono + limits::NOTICE_TICK;
        ctx.arm_by(CallTimer::Notices, &mut self.timer, at);
    }

    /// Records that `group`, whose slot this shard leads, has a new notice.
    pub fn add(&mut self, ctx: &mut Ctx, group: &ChannelKey) {
        self.groups.entry(group.clone()).or_default().has_new = true;
        self.arm_timer(ctx);
    }

    /// Starts to load the notices that earlier leaders of `slot` have left.
    pub fn on_leadership_won(ctx: &mut Ctx, slot: SlotId) {
        load_page(ctx, slot, None);
    }

    /// Forgets the groups of a slot that this shard no longer leads, and releases their waiting calls.
    pub fn on_leadership_lost(&mut self, ctx: &Ctx, slot: SlotId) {
        self.unloaded.remove(&slot);
        for (_, group) in self.groups.extract_if(.., |key, _| slot_of(&key.id, ctx.config.slots) == slot) {
            self.finished_calls.extend(group.waiting_calls.into_iter().map(|(call, ..)| call));
        }
    }

    /// Releases the calls that wait for the notices of `group` up to the log index `appended_to`.
    fn release(&mut self, group: &ChannelKey, appended_to: u64) {
        let Some(group) = self.groups.get_mut(group) else { return };
        let released = group.waiting_calls.extract_if(.., |(_, index, _)| *index <= appended_to);
        self.finished_calls.extend(released.map(|(call, ..)| call));
    }
}

fn load_page(ctx: &mut Ctx, slot: SlotId, after: Option<&Bytes>) {
    let range = keys::table_after(slot, table::PENDING_NOTICE, after);
    let page = Query::page(Family::Meta, range, ctx.config.page_sizes.outbox, ctx.config.page_sizes.outbox_bytes);
    ctx.load(CallLoad::Notices { slot }, [page]);
}

/// Handles a page of the pending notices of `slot`. The timer loads the next page, or starts again after a failure.
pub(crate) fn on_page(env: &mut CallEnv<'_>, slot: SlotId, results: Option<Vec<QueryResult>>) {
    if !env.slots.leads(slot) {
        return;
    }
    let notices = &mut env.chat.notices;
    let (rows, more) = QueryResult::page(results).unwrap_or((Vec::new(), true));
    for (group, _) in rows.iter().filter_map(|(key, _)| table::pending_notice::parse(key)) {
        notices.add(env.ctx, &group);
    }
    if more {
        notices.unloaded.insert(slot, rows.last().map(|(key, _)| key.clone()));
        notices.arm_timer(env.ctx);
    }
}

/// Continues the loads, starts the writers that are due, and releases the calls whose wait has timed out.
pub(crate) fn on_timer(env: &mut CallEnv<'_>) {
    let now = env.ctx.now.mono;
    let notices = &mut env.chat.notices;
    notices.timer.mark_fired();
    for (slot, after) in core::mem::take(&mut notices.unloaded) {
        load_page(env.ctx, slot, after.as_ref());
    }
    for group in notices.groups.values_mut() {
        let overdue = group.waiting_calls.extract_if(.., |(.., until)| *until <= now);
        notices.finished_calls.extend(overdue.map(|(call, ..)| call));
    }
    if !notices.groups.is_empty() {
        notices.arm_timer(env.ctx);
    }
    let due = notices.groups.iter().filter(|(_, group)| group.busy_until <= now);
    for group in Vec::from_iter(due.map(|(key, _)| key.clone()).take(limits::NOTICE_WRITERS_PER_TICK)) {
        spawn_writer(env, group);
    }
}

/// Runs `next` once the notice of the command at log `index`, if it has one, is appended, or the wait has timed out.
pub(super) fn await_notice(env: &mut CallEnv<'_>, group: &ChannelKey, index: u64, next: impl Step<()>) -> StepResult {
    if !env.slots.leads(env.slot_of(&group.id)) {
        return next(env, ());
    }
    let now = env.ctx.now.mono;
    env.chat.notices.add(env.ctx, group);
    let pending = env.chat.notices.groups.entry(group.clone()).or_default();
    pending.waiting_calls.push((env.call, index, now + limits::OUTBOX_WAIT_TIMEOUT));
    if pending.busy_until <= now {
        spawn_writer(env, group.clone());
    }
    wait::OUTBOX.then(next)
}

fn spawn_writer(env: &mut CallEnv<'_>, group: ChannelKey) {
    let Some(pending) = env.chat.notices.groups.get_mut(&group) else { return };
    pending.busy_until = env.ctx.now.mono + limits::CALL_TIMEOUT;
    pending.has_new = false;
    let slot = env.slot_of(&group.id);
    env.spawn(move |env, ()| {
        let range = (keys::pending_notice(slot, &group, 0), keys::pending_notice(slot, &group, u64::MAX));
        env.load(Scan::new(range, limits::NOTICES_PER_WRITER)).then_result(move |env, page| {
            let Ok(page) = page else { return retry_later(env, &group) };
            // A corrupt row must not block the later notices.
            let rows = page.rows.iter().filter_map(|(key, row)| {
                Some((table::pending_notice::parse(key)?.1, crate::store::rows::RowFormat::decode(row).ok()))
            });
            let notices = Vec::from_iter(rows);
            if notices.is_empty() { finish_writer(env, group) } else { append(env, group, notices, 0) }
        })
    });
}

/// Ends a writer that has found no notice.
fn finish_writer(env: &mut CallEnv<'_>, group: ChannelKey) -> StepResult {
    let notices = &mut env.chat.notices;
    if notices.groups.get(&group).is_some_and(|pending| pending.has_new) {
        spawn_writer(env, group);
    } else {
        notices.release(&group, u64::MAX);
        notices.groups.remove(&group);
    }
    respond(())
}

fn retry_later(env: &mut CallEnv<'_>, group: &ChannelKey) -> StepResult {
    if let Some(pending) = env.chat.notices.groups.get_mut(group) {
        pending.busy_until = env.ctx.now.mono + limits::NOTICE_TICK;
    }
    respond(())
}

/// Appends `notices` from `position` on, and then removes all of them from the table.
fn append(
    env: &mut CallEnv<'_>,
    group: ChannelKey,
    notices: Vec<(u64, Option<Notice>)>,
    position: usize,
) -> StepResult {
    // Another leader may have appended and removed the loaded notices, and a deletion may have followed.
    if !env.slots.leads(env.slot_of(&group.id)) {
        return retry_later(env, &group);
    }
    let (index, notice) = match notices.get(position) {
        Some((index, Some(notice))) => (*index, notice),
        Some((_, None)) => return append(env, group, notices, position + 1),
        None => return complete(env, group, notices.into_iter().map(|(index, _)| index).collect()),
    };
    let send = SendRequest {
        channel_id: group.id.clone(),
        channel_type: group.kind,
        flags: Flags(0),
        client_msg_no: format!("{CLIENT_MSG_NO_PREFIX}{index}").into(),
        payload: notice.to_payload(),
        ..SendRequest::default()
    };
    if build_event(env, Some(group.clone()), &send).and_then(|event| route(env, event, true)).is_err() {
        return retry_later(env, &group);
    }
    wait::SEND_ACK.then(move |env, ack| {
        // A conflict means that another version of the server has appended the notice, with another text.
        if ![ReasonCode::SUCCESS, ReasonCode::IDEMPOTENCY_CONFLICT].contains(&ack.reason) {
            return retry_later(env, &group);
        }
        env.chat.notices.release(&group, index);
        append(env, group, notices, position + 1)
    })
}

fn complete(env: &mut CallEnv<'_>, group: ChannelKey, indexes: Vec<u64>) -> StepResult {
    let command = Command::Notices(CompleteNotices { channel: group.clone(), indexes });
    let Ok(outcome) = env.propose(env.slot_of(&group.id), command) else { return retry_later(env, &group) };
    outcome.then_result(move |env, outcome| {
        if outcome.is_err() {
            return retry_later(env, &group);
        }
        spawn_writer(env, group);
        respond(())
    })
}
