//! Checks the part of INV-35 that concerns *placeholders*, which stand for seqs that have no message for the reader
//! (semantics 6.6.9). A sync with both bounds accounts for every seq that it covers, and no placeholder stands for a
//! message that the reader may see, now or later.

use super::audience::is_visible_to;
use super::{Logs, violation};
use crate::history::{History, Violation};
use anyhow::{Result, anyhow};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, MessagePage, MessageSync};
use wukong_api::limits::PLACEHOLDERS_MAX;

/// Returns the seqs of the placeholders in `page`, in ascending order.
pub fn seqs(page: &MessagePage) -> impl Iterator<Item = u64> + '_ {
    page.placeholders.seqs.runs().iter().cloned().flatten()
}

/// Checks that `page` has a placeholder for exactly the seqs that it covers and that have no message in it. The
/// channel's last seq was at least `last_min` when the sync started.
///
/// # Errors
///
/// Returns a description of the missing or surplus placeholder.
pub fn check_page(q: &MessageSync, page: &MessagePage, last_min: u64) -> Result<()> {
    let placeholders = BTreeSet::from_iter(seqs(page));
    let messages = BTreeSet::from_iter(page.messages.iter().map(|m| m.seq));
    let requested = match (q.start, q.end) {
        (0, _) | (_, 0) => 0..0,
        _ if q.pull_up => q.start..q.end,
        _ => q.end.saturating_add(1)..q.start.saturating_add(1),
    };
    if let Some(seq) = placeholders.iter().find(|seq| !requested.contains(*seq) || messages.contains(*seq)) {
        return Err(anyhow!("{q:?} must not have a placeholder for seq {seq}"));
    }
    // A user who is not a member gets only the messages whose audience names them, and no placeholders.
    let is_member = !placeholders.is_empty() || page.messages.iter().any(|m| m.audience().is_empty());
    if !is_member || placeholders.len() == PLACEHOLDERS_MAX {
        return Ok(());
    }
    // The page covers the existing seqs from the start of the request. If it is not full, it covers them all.
    let first = messages.union(&placeholders).min();
    let last = messages.union(&placeholders).max();
    let first = first.copied().unwrap_or(0);
    let last = last.copied().unwrap_or(0);
    let is_full = page.more || (q.limit > 0 && messages.len() as i64 >= q.limit);
    let from = if is_full && !q.pull_up { first } else { requested.start };
    let to = if is_full && q.pull_up { last } else { last.max(last_min) };
    let is_missing = |seq: &u64| requested.contains(seq) && !messages.contains(seq) && !placeholders.contains(seq);
    (from..=to).find(is_missing).map_or(Ok(()), |seq| Err(anyhow!("{q:?} returned nothing for seq {seq}")))
}

/// Checks every message sync in the history, and returns the number of syncs checked.
pub(super) fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let (ApiRequest::MessageSync(q), Some(ApiResponse::Messages(page)), Some((channel, low, high))) =
            (&call.request, &call.response, call.bounds.first().copied())
        else {
            continue;
        };
        checked += 1;
        let at = call.ended.unwrap_or(call.started);
        let name = h.show_channel(channel);
        if let Err(message) = check_page(q, page, low) {
            return violation("INV-35", at, format!("{name}: {message}"));
        }
        let record = |seq: u64| logs.get(channel as usize)?.get(seq as usize - 1);
        let is_readable =
            |seq| record(seq).is_some_and(|r| is_visible_to(q.actor.login_uid(), r) && !r.is_expired(call.wall.1));
        if let Some(seq) = seqs(page).find(|seq| *seq > high.max(low) || is_readable(*seq)) {
            return violation("INV-35", at, format!("{name}: a placeholder hides the readable or future seq {seq}"));
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::{history, log};
    use super::*;
    use crate::history::Call;
    use wukong_api::api::Placeholders;
    use wukong_proto::Actor;

    #[test]
    fn placeholders_stand_for_exactly_the_unreadable_seqs() {
        let mut logs = log(3);
        (logs[0][1].expire, logs[0][1].timestamp_ms) = (1, 1_000);
        let is_valid = |end, messages: &[usize], placeholders: &[u64]| {
            let query = MessageSync { start: 1, end, pull_up: true, ..MessageSync::new(Actor::Backend) };
            let page = MessagePage {
                messages: messages.iter().map(|seq| logs[0][seq - 1].clone()).collect(),
                placeholders: Placeholders { seqs: placeholders.iter().copied().collect(), ..Placeholders::default() },
                ..MessagePage::default()
            };
            let call = Call::completed(ApiRequest::MessageSync(query), 0, 1, ApiResponse::Messages(page));
            let mut h = history(&[]);
            h.calls.push(Call { bounds: vec![(0, 3, 3)], wall: (9_000, 9_000), ..call });
            check(&h, &logs).is_ok()
        };
        assert!(is_valid(9, &[1, 3], &[2]) && is_valid(0, &[1, 3], &[]));
        assert!(!is_valid(9, &[1, 3], &[]), "a placeholder is missing");
        assert!(!is_valid(0, &[1, 3], &[2]), "an open range has a placeholder");
        assert!(!is_valid(9, &[1], &[2, 3]), "a placeholder hides a message");
        assert!(!is_valid(9, &[1, 3], &[2, 4]), "a placeholder hides a future message");
    }
}
