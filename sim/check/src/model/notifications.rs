//! Checks that every registered device is notified of the messages that its user has not read, and only once.

use super::rules::notifications::registration_of;
use super::state::{Channel, Conversation, Deleted, Log, Settings, Updates};
use super::{Oracle, Window};
use crate::history::Violation;
use crate::history::requests::{CallOutcome, RequestCall, StoredMessage};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::NotifyLevel;
use wukong_api::api::notifications::{NotificationAttempt, NotificationTarget, PreparedNotification};
use wukong_api::ids::{ChannelKey, kind};
use wukong_proto::Text;
use wukong_proto::mentions::Mentions;

/// The decision about a notification, and the request that has recorded its result.
struct Attempt<'a> {
    call: &'a RequestCall,
    prepared: &'a PreparedNotification,
    finish: Option<(&'a RequestCall, &'a NotificationAttempt)>,
}

/// Returns the attempts of each user and channel.
fn attempts(calls: &[RequestCall]) -> BTreeMap<(&Text, &ChannelKey), Vec<Attempt<'_>>> {
    let mut finishes = BTreeMap::new();
    for call in calls {
        let finished = call.finished_attempts().iter();
        finishes.extend(finished.map(|attempt| ((call.previous, &attempt.entry), (call, attempt))));
    }
    let mut attempts: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, call) in calls.iter().enumerate() {
        for prepared in call.prepared_notifications() {
            let entry = &prepared.attempt.entry;
            let attempt = Attempt { call, prepared, finish: finishes.get(&(Some(index), entry)).copied() };
            attempts.entry((&entry.uid, &entry.channel)).or_default().push(attempt);
        }
    }
    attempts
}

/// Returns whether a device must be notified of `stored`, because nothing has prevented that throughout `window`.
fn is_due(
    oracle: &Oracle<'_>,
    device: (&Text, &NotificationTarget),
    key: &ChannelKey,
    stored: &StoredMessage,
    window: Window,
) -> bool {
    let (uid, target) = device;
    let record = &stored.record;
    let seq = record.seq;
    let at_end = (window.1 - 1, window.1);
    let is_mention = !kind::is_two_party(key.kind) && Mentions::parse(&record.payload).uids.contains(uid);
    let is_wanted = |settings: &Settings| {
        settings.mute_until == 0
            && (settings.notify == NotifyLevel::All || (is_mention && settings.notify == NotifyLevel::Mentions))
    };
    let is_unread = |log: &Log| log.iter().skip(seq as usize).all(|later| later.record.from_uid != *uid);
    oracle.always(window, |m| m.is_registered(uid, target))
        && oracle.always(window, |m| m.is_recipient(uid, key, seq) && m.get::<Channel>(key).members.len() <= 500)
        && oracle.always(window, |m| is_wanted(&m.get((uid, key))))
        && oracle.always(window, |m| !m.user(uid).denied.contains(&record.from_uid))
        && oracle.always(window, |m| {
            let conversation = m.get::<Conversation>((uid, key));
            conversation.read_seq.max(conversation.deleted_to) < seq
        })
        && oracle.always(at_end, |m| m.get::<Log>(key).get(seq as usize - 1).is_some_and(|s| **s == *stored))
        && oracle.always(at_end, |m| is_unread(&m.get(key)))
        && oracle.always(at_end, |m| !m.get::<Deleted>(key).contains(&seq) && !m.get::<Updates>(key).contains_key(&seq))
}

/// Returns whether the last message of an attempt may have been removed, while it or a later one is a mention.
fn ends_with_removed_mention(oracle: &Oracle<'_>, Attempt { call, prepared, .. }: &Attempt<'_>) -> bool {
    let NotificationAttempt { entry, seq, .. } = &prepared.attempt;
    oracle.could((call.started, call.ended), |m| {
        let log = m.get::<Log>(&entry.channel);
        let Some(pending @ [last, ..]) = log.get(*seq as usize - 1..) else { return false };
        let mut mentions = pending.iter().map(|stored| Mentions::parse(&stored.record.payload));
        let is_recalled = m.get::<Updates>(&entry.channel).get(seq).is_some_and(|update| update.is_recalled);
        let is_removed = is_recalled || last.record.expire > 0 || m.get::<Deleted>(&entry.channel).contains(seq);
        is_removed && mentions.any(|Mentions { all, uids }| all || uids.contains(&entry.uid))
    })
}

/// Describes a device that gets a message of which it has already been notified.
fn find_repeated(attempts: &[Attempt<'_>]) -> Option<(u64, String)> {
    attempts.iter().find_map(|Attempt { call, prepared, .. }| {
        let finished = attempts.iter().filter_map(|earlier| earlier.finish);
        let finished =
            finished.filter(|(finish, _)| finish.ended < call.started && finish.outcome() == CallOutcome::Succeeded);
        let device = prepared.devices.iter().find(|device| {
            let id = device.registration.target.id();
            let is_same = |done: &NotificationAttempt| done.entry == prepared.attempt.entry;
            finished
                .clone()
                .any(|(_, done)| is_same(done) && done.completed.contains(&id) && device.message.seq <= done.seq)
        })?;
        Some((call.ended, format!("{} is notified again of seq {}", prepared.attempt.entry.uid, device.message.seq)))
    })
}

/// Checks all attempts. Returns the number of notifications.
pub(super) fn check(oracle: &Oracle<'_>) -> Result<u64, Violation> {
    let h = oracle.h;
    let attempts = attempts(&h.requests.calls);
    if let Some((at, message)) = attempts.values().find_map(|attempts| find_repeated(attempts)) {
        return Err(Violation::new("MODEL", at, message));
    }
    // A jump of the clock can expire or postpone a notification.
    if !h.requests.is_complete || h.exempts("NOTIFY: clock jump", h.has_clock_jump(u64::MAX)) {
        return Ok(0);
    }
    let succeeded = h.requests.calls.iter().filter(|call| call.outcome() == CallOutcome::Succeeded);
    let registrations = succeeded.filter_map(|call| registration_of(&call.request));
    let devices = Vec::from_iter(registrations.map(|register| (&register.uid, &register.target)));
    let mut notified = BTreeSet::new();
    for (key, stored) in oracle.messages.values() {
        let record = &stored.record;
        if record.is_silent || record.flags.sync_once() || record.expire > 0 || kind::is_short_lived(key.kind) {
            continue;
        }
        for (uid, target) in
            devices.iter().copied().filter(|(uid, _)| record.from_uid != **uid && record.is_visible_to(uid))
        {
            let own = attempts.get(&(uid, *key)).into_iter().flatten();
            // An attempt that starts earlier but ends later may see that this one has finished.
            let first = own.filter(|a| a.prepared.attempt.seq >= record.seq).min_by_key(|a| a.call.ended);
            if first.is_some_and(|first| first.prepared.devices.iter().any(|d| d.registration.target == *target)) {
                notified.insert((uid, &target.address, record.message_id));
                continue;
            }
            let window = (oracle.sent_at(stored), first.map_or(u64::MAX, |first| first.call.ended));
            let has_lost_mention = || first.is_some_and(|first| ends_with_removed_mention(oracle, first));
            if is_due(oracle, (uid, target), key, stored, window) && !h.exempts("NOTIFY: KI-465", has_lost_mention()) {
                let message =
                    format!("{} of {uid} is not notified of seq {} of {}", target.address, record.seq, key.id);
                return Err(Violation::new("MODEL", window.1, message));
            }
        }
    }
    Ok(notified.len() as u64)
}
