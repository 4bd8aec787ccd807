//! Adds, lists and finishes the pending notifications of a slot.

use super::limits;
use crate::api::notifications::{
    FinishNotification, ListDueNotifications, NewMessages, NotifiedMembers, QueueNotifications, ReadNotifiedMembers,
};
use crate::call::rows::{RawGet, Scan};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::Refusal;
use crate::store::keys::{self, table};
use crate::store::lists::{ListHead, ListKind};
use crate::store::roles::Role;
use crate::tables::Command;
use crate::tables::notifications::QueueCommand;
use crate::tables::users::logouts::hash;
use alloc::boxed::Box;
use alloc::vec::Vec;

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
        let slot = env.led_slot(self.slot)?;
        let targets =
            Vec::from_iter(self.conversations.iter().map(|new| RawGet(keys::user_targets(slot, hash(&new.uid)))));
        env.load(targets).while_leading(slot).then(move |env, targets| {
            let needed = self.conversations.into_iter().zip(targets).filter_map(|(new, targets)| match targets {
                Some(_) => Some(new),
                None => (new.mentioned_seq > 0).then_some(NewMessages { last_seq: 0, ..new }),
            });
            let conversations = Vec::from_iter(needed);
            let due_ms = env.ctx.steady_ms() + u64::from(self.delay_ms);
            if conversations.is_empty() {
                return respond(());
            }
            env.propose(slot, Command::Notifications(QueueCommand::Add { conversations, due_ms }))?.then_respond(())
        })
    }
}

impl Execute for ListDueNotifications {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let now_ms = env.ctx.steady_ms();
        let from_ms = if self.after.is_some() { 0 } else { now_ms.saturating_sub(self.overdue_ms_max) };
        let [from, to] = [from_ms, now_ms + 1].map(|due_ms| keys::notification_queue(slot, due_ms, [0; 16]));
        let scan = Scan::new((from, to), limits::DUE_NOTIFICATIONS_PAGE).after(self.after.map(|entry| entry.key(slot)));
        env.load(scan).while_leading(slot).then(|_, page| {
            respond(Vec::from_iter(page.parse(table::notification_queue::Rows)?.into_iter().map(|(_, entry)| entry)))
        })
    }
}

impl Execute for FinishNotification {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.slot_of(&self.attempt.entry.uid);
        let attempt = Box::new(self.attempt);
        let next_ms = env.ctx.steady_ms() + u64::from(self.delay_ms);
        let retry_ms = next_ms + attempt.backoff_ms.min(limits::NOTIFICATION_BACKOFF_MAX_MS);
        env.propose(slot, Command::Notifications(QueueCommand::Finish { attempt, next_ms, retry_ms }))?.then_respond(())
    }
}
