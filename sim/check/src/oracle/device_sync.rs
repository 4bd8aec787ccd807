//! Checks DEVICE-SYNC: after a sync, every device shows the conversations that its user expects, as a fresh device
//! does. Also checks SYNC-REPEAT: a further sync returns nothing.

mod model;
#[cfg(test)]
mod tests;

use super::{Cases, Logs, violation};
use crate::history::device_sync::{ActionRecord, SyncRecord};
use crate::history::fault_windows::{FaultWindows, storage_failures};
use crate::history::{History, Violation};
use model::ExpectedChat;
use std::collections::BTreeMap;

/// Returns the actions before `from`, or `None` if an action may have taken effect in `from..=to`.
fn actions_before(actions: &[ActionRecord], from: u64, to: u64) -> Option<&[ActionRecord]> {
    let started = &actions[..actions.partition_point(|record| record.started <= to)];
    started.last().is_none_or(|record| record.ended < from).then_some(started)
}

/// Describes a sync, the device's previous one, and the actions in a chat. Times are in nanoseconds.
fn describe(h: &History, sync: &SyncRecord, chat: usize) -> String {
    let previous =
        h.device_sync.syncs.iter().rfind(|other| other.device == sync.device && other.started < sync.started);
    let actions = h.device_sync.actions[chat].iter().filter(|record| record.started <= sync.ended);
    let actions = actions.map(|r| format!("{}..{} user {}: {:?}", r.started, r.ended, r.user, r.action));
    format!("\n  sync: {sync:?}\n  previous sync: {previous:?}\n  {}", Vec::from_iter(actions).join("\n  "))
}

/// Checks each chat that did not change during a sync, also during faults. Counts the listed conversations of the
/// incremental syncs.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    let mut first_syncs = BTreeMap::new();
    for sync in &h.device_sync.syncs {
        for (chat, actions) in h.device_sync.actions.iter().enumerate() {
            let actions = actions_before(actions, sync.started, sync.ended);
            let Some(actions) = actions.filter(|_| !sync.unresolved.contains(&chat)) else { continue };
            let expected = ExpectedChat::new(chat, sync.user, actions);
            let view = sync.views.get(&chat);
            if let Some(difference) = expected.find_difference(view) {
                let context = describe(h, sync, chat);
                let message = format!("chat {chat}: {difference}: {view:?}, but {expected:?}{context}");
                return violation("DEVICE-SYNC", sync.ended, message);
            }
            // The model allows several counts for a chat that is marked as unread, but the devices must agree.
            let first = *first_syncs.entry((sync.user, chat, actions.len())).or_insert(sync);
            if first.views.get(&chat).map(|view| view.unread) != view.map(|view| view.unread) {
                let message =
                    format!("chat {chat}: the unread count differs from {first:?}{}", describe(h, sync, chat));
                return violation("DEVICE-SYNC", sync.ended, message);
            }
            checked += u64::from(view.is_some() && sync.request.version > 0);
        }
    }
    Ok(checked)
}

/// Checks that a sync omits each chat that has not changed since the start of the device's previous sync.
///
/// The server may repeat a change after a partial or concurrent sync, and while it cannot write (http-api 7.1).
pub fn check_repeats(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let windows = FaultWindows::whole_run(h);
    let failures = storage_failures(h);
    let mut cases = Cases::default();
    let mut previous_syncs = BTreeMap::new();
    for sync in h.device_sync.syncs.iter().filter(|sync| !sync.is_fresh) {
        let Some(previous) = previous_syncs.insert(sync.device, sync) else { continue };
        let from = previous.started;
        let to = sync.ended;
        let overlaps = |other: &SyncRecord| other.started <= previous.ended && previous.started <= other.ended;
        let was_concurrent =
            h.device_sync.syncs.iter().any(|o| o.user == sync.user && o.device != sync.device && overlaps(o));
        let is_exempt = was_concurrent
            || !previous.unresolved.is_empty()
            || windows.may_affect(from, to)
            || failures.overlaps(from, to);
        for (chat, actions) in h.device_sync.actions.iter().enumerate() {
            if actions.is_empty() || actions_before(actions, from, to).is_none() {
                continue;
            }
            cases.count(is_exempt);
            if !is_exempt && sync.returned.contains_key(&chat) {
                let message = format!("chat {chat} was returned again without a change{}", describe(h, sync, chat));
                return violation("SYNC-REPEAT", to, message);
            }
        }
    }
    Ok(cases)
}
