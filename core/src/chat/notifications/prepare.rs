//! Decides which pending messages are still worth a notification or a reminder.
//!
//! No logout, mute, read, recall or removal from a group changes a pending notification. Each attempt reads their
//! current state instead.

use super::blocks::DenyList;
use super::limits;
use crate::api::notifications::{DeviceNotification, PrepareNotification, PreparedNotification};
use crate::api::{ConversationSettingsRow, NotifyLevel, ReadChannel};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::chat::conversations::unread::{newest_read, read_position};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::ids::channel::person_key;
use crate::shard_msg::ReadKind;
use crate::store::Record;
use crate::store::access::Action;
use crate::store::keys::table;
use crate::store::lists::ListKind;
use crate::store::rows::Membership;
use crate::tables::notifications::{DueNotification, NotificationAttempt, NotificationState};
use crate::tables::users::logouts::hash;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;
use wukong_proto::mentions::Mentions;

/// Some messages of a user's conversation.
#[derive(Clone, Debug)]
pub(super) struct Candidates {
    pub uid: Text,
    pub channel: ChannelKey,
    pub membership: Membership,
    pub seqs: Vec<u64>,
    /// The seq up to which no message can replace a missing one.
    pub done_seq: u64,
    pub deny_list: DenyList,
}

impl Candidates {
    /// Passes the messages to `next` that the user may see and has not read, newest first. A message that is recalled,
    /// gone or from a blocked sender is replaced by those before it.
    pub fn read_unread(mut self, env: &mut CallEnv<'_>, next: impl Step<Vec<Record>>) -> StepResult {
        self.seqs.retain(|seq| *seq > self.membership.read_seq);
        let Some(from) = self.seqs.iter().copied().min() else { return next(env, Vec::new()) };
        let kind = newest_read(&self.membership, from, 1, 0);
        env.read(env.user_job(Action::Receive, 0, self.channel.clone(), &self.uid, kind)).then(move |env, newest| {
            let read_to = read_position(&self.uid, &self.membership, &newest);
            let seqs = &mut self.seqs;
            seqs.retain(|seq| *seq > read_to);
            self.done_seq = self.done_seq.max(read_to);
            // Usually only the newest message is pending, so no second read is needed.
            let newest = newest.records.into_iter().next_back().filter(|record| seqs.contains(&record.seq));
            let older = seqs.iter().copied().filter(|seq| newest.as_ref().is_none_or(|record| record.seq != *seq));
            let older = older.collect();
            let uid = self.uid.clone();
            find(env, uid.clone(), self.channel.clone(), older, move |env, mut messages: Vec<Record>| {
                messages.extend(newest.filter(|record| !record.is_recalled()));
                self.deny_list
                    .filter(env, &uid, messages, move |env, messages| self.add_replacements(env, messages, next))
            })
        })
    }

    /// Adds the messages before each seq that `messages` lacks.
    fn add_replacements(
        self,
        env: &mut CallEnv<'_>,
        mut messages: Vec<Record>,
        next: impl Step<Vec<Record>>,
    ) -> StepResult {
        let Self { uid, channel, seqs, done_seq, deny_list, .. } = self;
        let missing = seqs.iter().filter(|seq| messages.iter().all(|message| message.seq != **seq));
        let earlier = missing.flat_map(|&seq| seq.saturating_sub(limits::NOTIFICATION_FALLBACK_SCAN)..seq);
        let earlier = BTreeSet::from_iter(earlier.filter(|seq| *seq > done_seq));
        let earlier = Vec::from_iter(earlier.into_iter().rev().filter(|seq| !seqs.contains(seq)));
        find(env, uid.clone(), channel, earlier, move |env, mut others: Vec<Record>| {
            others.retain(|other| !other.is_silent && other.from_uid != uid);
            deny_list.filter(env, &uid, others, move |env, others| {
                messages.extend(others);
                messages.sort_by_key(|message| Reverse(message.seq));
                next(env, messages)
            })
        })
    }
}

fn find(
    env: &mut CallEnv<'_>,
    uid: Text,
    channel: ChannelKey,
    seqs: Vec<u64>,
    next: impl Step<Vec<Record>>,
) -> StepResult {
    if seqs.is_empty() {
        return next(env, Vec::new());
    }
    let kind = ReadKind::Find { seqs, ids: Vec::new(), client_msg_nos: Vec::new(), from_uid: Text::EMPTY };
    env.read(env.user_job(Action::Receive, 0, channel, &uid, kind)).then(move |env, found| {
        let records = found.records.into_iter();
        next(env, records.filter(|record| !record.is_recalled()).collect())
    })
}

/// Returns the first seq in `messages` that is the recorded mention or an earlier one. The senders' roles are unknown
/// here, so an earlier mention of all members counts only if the backend has sent it.
pub(super) fn newest_mention(uid: &Text, recorded_seq: u64, messages: &[Record]) -> Option<u64> {
    messages.iter().filter(|message| message.seq <= recorded_seq).find_map(|message| {
        let Mentions { all, uids } = Mentions::parse(&message.payload);
        (message.seq == recorded_seq || uids.contains(uid) || (all && message.by_backend)).then_some(message.seq)
    })
}

/// Returns whether the user's settings of the conversation allow a notification.
fn is_wanted(env: &CallEnv<'_>, settings: Option<ConversationSettingsRow>, is_mention: bool) -> bool {
    let mut settings = settings.unwrap_or_default();
    if is_mention && settings.notify == NotifyLevel::Mentions {
        settings.notify = NotifyLevel::All;
    }
    !settings.is_muted(env.ctx.now.wall.0)
}

impl Execute for PrepareNotification {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let DueNotification { due_ms, uid, channel } = self.entry.clone();
        let slot = env.led_slot_of(&uid)?;
        // No message counts as expired until the clock is set.
        if !env.ctx.clock.is_set() {
            return Err(Refusal::Busy);
        }
        let rows = (table::notification_state::get(slot, &uid, &channel), table::membership::get(slot, &uid, &channel));
        let rules =
            (table::conversation_settings::get(slot, &uid, &channel), table::record::get(slot, &person_key(&uid)));
        env.load((rows, rules)).while_leading(slot).then(move |env, ((state, membership), (settings, record))| {
            let state = state.filter(|state| state.due_ms == due_ms).unwrap_or_default();
            let overdue_ms = env.ctx.steady_ms().saturating_sub(state.last_due_ms);
            // A mention has priority. The first message is the fallback for a recall of the last one.
            let mut seqs = vec![state.mentioned_seq, state.last_seq, state.first_seq];
            seqs.dedup();
            seqs.retain(|seq| state.done_seq < *seq && *seq <= state.last_seq);
            // An unwanted first message is read too: while it is unread, a later mention must not be postponed.
            let has_wanted = seqs.iter().any(|seq| is_wanted(env, settings, *seq == state.mentioned_seq));
            if !has_wanted || overdue_ms > limits::NOTIFICATION_AGE_MAX_MS {
                seqs.clear();
            }
            // Waiting as long again doubles the backoff.
            let backoff_ms = overdue_ms;
            let attempt = NotificationAttempt { entry: self.entry, seq: state.last_seq, backoff_ms, ..<_>::default() };
            let membership = membership.unwrap_or_default();
            let deny_list = DenyList::of(record.as_ref());
            let candidates = Candidates { uid, channel, membership, seqs, done_seq: state.done_seq, deny_list };
            candidates.read_unread(env, move |env, messages| check_group_size(env, attempt, state, messages))
        })
    }
}

/// Calls [`select_devices`]. If the last message was queued as a mention, the group may be so large that other messages
/// notify no user. That matters only if no mention is left.
fn check_group_size(
    env: &mut CallEnv<'_>,
    attempt: NotificationAttempt,
    state: NotificationState,
    messages: Vec<Record>,
) -> StepResult {
    let DueNotification { uid, channel, .. } = &attempt.entry;
    let needs_mention = state.mentioned_seq == state.last_seq;
    let has_others = messages.iter().any(|message| message.seq != state.first_seq);
    if !needs_mention || !has_others || newest_mention(uid, state.mentioned_seq, &messages).is_some() {
        return select_devices(env, attempt, state, messages, needs_mention);
    }
    // A needless notification is better than a lost one.
    if env.ctx.feature_level() < 2 {
        return select_devices(env, attempt, state, messages, false);
    }
    env.call_at_leader(env.slot_of(&channel.id), ReadChannel { channel: channel.clone() }).then(move |env, record| {
        let is_large = record.is_some_and(|record| record.list(ListKind::Members).count > limits::NOTIFIED_MEMBERS_MAX);
        select_devices(env, attempt, state, messages, is_large)
    })
}

/// Responds with the first of the unread `messages` that each device needs. The read of the channel can take seconds,
/// so the targets and the settings are loaded after it.
fn select_devices(
    env: &mut CallEnv<'_>,
    mut attempt: NotificationAttempt,
    mut state: NotificationState,
    mut messages: Vec<Record>,
    needs_mention: bool,
) -> StepResult {
    let now_ms = env.ctx.steady_ms();
    messages.retain(|message| now_ms.saturating_sub(message.steady_ms()) <= limits::NOTIFICATION_AGE_MAX_MS);
    state.mentioned_seq = newest_mention(&attempt.entry.uid, state.mentioned_seq, &messages).unwrap_or(0);
    // The user may be reading the chat, so the newer messages get their full delay.
    if now_ms < state.last_due_ms && messages.iter().all(|message| message.seq > state.first_seq) {
        attempt.seq = state.first_seq;
        messages = Vec::new();
    }
    messages.retain(|message| !needs_mention || [state.mentioned_seq, state.first_seq].contains(&message.seq));
    messages.sort_by_key(|message| message.seq != state.mentioned_seq);
    for message in messages.iter_mut().filter(|message| message.payload.len() > limits::PREVIEW_PAYLOAD_MAX) {
        message.payload = Bytes::new();
    }
    let DueNotification { uid, channel, .. } = &attempt.entry;
    let slot = env.led_slot_of(uid)?;
    let user = hash(uid);
    let rows = (table::user_targets::get(slot, user), table::revocations::get(slot, user));
    let rows = env.load((rows, table::conversation_settings::get(slot, uid, channel)));
    rows.while_leading(slot).then(move |env, ((targets, revocations), settings)| {
        messages.retain(|message| is_wanted(env, settings, message.seq == state.mentioned_seq));
        let mut devices = Vec::new();
        let revocations = revocations.unwrap_or_default();
        for (registration, token) in targets.unwrap_or_default().with_tokens() {
            let done_seq = state.done_seq_of(registration.target.id());
            if !registration.is_active(token, &revocations, now_ms) {
                attempt.ended.push(registration.version());
            } else if let Some(message) = messages.iter().find(|message| message.seq > done_seq) {
                let is_mention = message.seq == state.mentioned_seq;
                devices.push(DeviceNotification { registration, message: message.clone(), is_mention });
            }
        }
        respond(PreparedNotification { devices, attempt })
    })
}
