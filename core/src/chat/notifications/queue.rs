//! Adds, lists and finishes the pending notifications of a slot.

use super::limits;
use crate::api::notifications::{
    DueNotification, FinishNotification, FinishNotifications, ListDueNotifications, NOTIFICATION_PAGE_MAX, NewMessages,
    NotifiedMembers, QueueForTargets, QueueNotifications, ReadNotifiedMembers,
};
use crate::call::rows::{Page, RawGet, Scan};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::Refusal;
use crate::ids::SlotId;
use crate::map::BTreeMap;
use crate::store::keys::{self, table};
use crate::store::lists::{ListHead, ListKind};
use crate::store::roles::Role;
use crate::tables::Command;
use crate::tables::notifications::{BatchCommand, QueueCommand};
use crate::tables::users::logouts::hash;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

impl Execute for ReadNotifiedMembers {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.channel.id)?;
        env.load(table::record::get(slot, &self.channel)).while_leading(slot).then(move |env, record| {
            let Self { channel, mut mentioned, mut announcers } = self;
            let record = record.unwrap_or_default();
            let ListHead { generation, count, .. } = *record.list(ListKind::Members);
            announcers.retain(|uid| uid.is_empty() || record.role_of(uid) != Role::Member);
            if count > u64::from(limits::MENTION_ALL_MEMBERS_MAX) {
                announcers.clear();
            }
            let is_large = count > limits::NOTIFIED_MEMBERS_MAX;
            let needs_all = !is_large || !announcers.is_empty();
            if needs_all {
                mentioned.clear();
            }
            let range = keys::list_range(slot, &channel, ListKind::Members, generation, "");
            let scan = Scan::new(range, if needs_all { limits::MENTION_ALL_MEMBERS_MAX } else { 1 });
            let lookups =
                Vec::from_iter(mentioned.iter().map(|uid| RawGet(keys::members(slot, &channel, generation, uid))));
            let rows = env.load(((table::record::get(slot, &channel), scan), lookups));
            rows.while_leading(slot).then(move |_, ((record, page), found)| {
                // The entries of a replaced list may already be deleted.
                if record.unwrap_or_default().list(ListKind::Members).generation != generation {
                    return Err(Refusal::Busy);
                }
                let uids = if needs_all {
                    page.keys(|key| keys::parse_list_entry(key, &channel))?
                } else {
                    mentioned.into_iter().zip(found).filter_map(|(uid, row)| row.map(|_| uid)).collect()
                };
                respond(NotifiedMembers { uids, is_large, announcers })
            })
        })
    }
}

impl Execute for QueueNotifications {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        queue_messages(env, self, |new| (new.mentioned_seq > 0).then_some(NewMessages { last_seq: 0, ..new }))
    }
}

impl Execute for QueueForTargets {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        queue_messages(env, self.queue, |_| None)
    }
}

/// Records the messages of `request`. `without_target` returns the part to record for a user who has no target.
fn queue_messages(
    env: &mut CallEnv<'_>,
    request: QueueNotifications,
    without_target: fn(NewMessages) -> Option<NewMessages>,
) -> StepResult {
    let QueueNotifications { slot, conversations, delay_ms } = request;
    env.led_slot(slot)?;
    let targets = Vec::from_iter(conversations.iter().map(|new| RawGet(keys::user_targets(slot, hash(&new.uid)))));
    env.load(targets).while_leading(slot).then(move |env, targets| {
        let needed = conversations.into_iter().zip(targets).filter_map(|(new, targets)| match targets {
            Some(_) => Some(new),
            None => without_target(new),
        });
        let conversations = Vec::from_iter(needed);
        let due_ms = env.ctx.steady_ms() + u64::from(delay_ms);
        if conversations.is_empty() {
            return respond(());
        }
        let command = if env.ctx.feature_level() >= 2 {
            Command::NotificationBatch(BatchCommand::Add { conversations, due_ms })
        } else {
            Command::Notifications(QueueCommand::Add { conversations, due_ms })
        };
        env.propose(slot, command)?.then_respond(())
    })
}

impl Execute for ListDueNotifications {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let now_ms = env.ctx.steady_ms();
        let from_ms = self.after.as_ref().map_or(now_ms.saturating_sub(self.overdue_ms_max), |entry| entry.due_ms);
        let times = [from_ms.min(now_ms + 1), now_ms + 1];
        let after = self.after.map(|entry| entry.key(slot));
        let [from, to] = times.map(|due_ms| keys::notification_queue(slot, due_ms, [0; 16]));
        let singles = Scan::new((from, to), NOTIFICATION_PAGE_MAX as u32).after(after.clone());
        let [from, to] = times.map(|due_ms| keys::notification_batch(slot, due_ms));
        let batches = Scan::new((from, to), limits::DUE_BATCHES_PAGE);
        env.load((singles, batches))
            .while_leading(slot)
            .then(move |_, (singles, batches)| respond(merge_due(slot, after, &singles, &batches)?))
    }
}

/// Merges a page of single entries and a page of batches. Returns the first entries whose keys are above `after`.
fn merge_due(
    slot: SlotId,
    after: Option<Bytes>,
    singles: &Page,
    batches: &Page,
) -> Result<Vec<DueNotification>, Refusal> {
    let mut entries = BTreeMap::new();
    let mut has_more_batches = batches.next.is_some();
    let mut last_due_ms = 0;
    for (due_ms, batch) in batches.parse(table::notification_batch::Rows)? {
        if entries.len() >= NOTIFICATION_PAGE_MAX {
            has_more_batches = true;
            break;
        }
        let listed = batch.conversations.into_iter().map(|(uid, channel)| DueNotification { due_ms, uid, channel });
        entries.extend(listed.map(|entry| (entry.key(slot), entry)).filter(|(key, _)| Some(key) > after.as_ref()));
        last_due_ms = due_ms;
    }
    // The result ends where either page ends, so that the next one skips no entry.
    let rows = singles.rows.iter().zip(singles.parse(table::notification_queue::Rows)?);
    let rows = rows.map(|((key, _), (_, entry))| (key.clone(), entry));
    entries.extend(rows.filter(|(_, entry)| !has_more_batches || entry.due_ms <= last_due_ms));
    let complete = entries.into_iter().take_while(|(key, _)| singles.next.as_ref().is_none_or(|last| key <= last));
    Ok(complete.map(|(_, entry)| entry).take(NOTIFICATION_PAGE_MAX).collect())
}

impl Execute for FinishNotification {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if env.ctx.feature_level() >= 2 {
            return FinishNotifications { attempts: alloc::vec![self.attempt], delay_ms: self.delay_ms }.start(env);
        }
        let slot = env.slot_of(&self.attempt.entry.uid);
        let attempt = Box::new(self.attempt);
        let next_ms = env.ctx.steady_ms() + u64::from(self.delay_ms);
        let retry_ms = next_ms + attempt.backoff_ms.min(limits::NOTIFICATION_BACKOFF_MAX_MS);
        env.propose(slot, Command::Notifications(QueueCommand::Finish { attempt, next_ms, retry_ms }))?.then_respond(())
    }
}

impl Execute for FinishNotifications {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { mut attempts, delay_ms } = self;
        let slot = env.slot_of(&attempts[0].entry.uid);
        attempts.retain(|attempt| env.slot_of(&attempt.entry.uid) == slot);
        for attempt in &mut attempts {
            attempt.backoff_ms = attempt.backoff_ms.min(limits::NOTIFICATION_BACKOFF_MAX_MS);
        }
        let next_ms = env.ctx.steady_ms() + u64::from(delay_ms);
        env.propose(slot, Command::NotificationBatch(BatchCommand::Finish { attempts, next_ms }))?.then_respond(())
    }
}
