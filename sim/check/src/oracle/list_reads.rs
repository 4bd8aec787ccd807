//! Checks INV-46 for reads of a channel's member, allow and deny lists: a read returns every user who is certainly on
//! the list, and no user who certainly is not.
//!
//! Replacing a list is atomic, so a read returns either the old or the new list (docs/guide/messenger.md).

use super::{Logs, violation};
use crate::history::{History, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, ListChange, ListPage, ReadChannel, ReadList};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::ChannelRecord;
use wukong_proto::Text;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        if let (ApiRequest::ReadChannel(ReadChannel { channel }), Some(ApiResponse::Channel(record))) =
            (&call.request, &call.response)
        {
            checked += check_counts(h, call.started, channel, record.as_deref())?;
        }
        let (
            ApiRequest::ReadList(ReadList { channel, list, after, .. }),
            Some(ApiResponse::List(ListPage { entries, more: false })),
        ) = (&call.request, &call.response)
        else {
            continue;
        };
        // Skip reads that continue from an earlier page. Also skip temporary channels, whose lists are built from the
        // messages sent to them.
        if !after.is_empty() || channel.kind == channel_type::TEMP {
            continue;
        }
        let at = call.ended.unwrap_or(call.started);
        let returned: BTreeSet<&Text> = entries.iter().map(|e| &e.uid).collect();
        if returned.len() != entries.len() {
            return violation("INV-35", at, format!("{list:?} of {}: page has a duplicate uid", channel.id));
        }
        for uid in h.users.iter().chain(returned.iter().copied()) {
            checked += 1;
            let possible = h.model().on_list(channel, *list, uid, call.started, at);
            let is_returned = returned.contains(uid);
            if (is_returned && !possible.yes) || (!is_returned && !possible.no) {
                let message = format!(
                    "{list:?} of {}: {uid} was {}returned; possible membership: {possible:?}",
                    channel.id,
                    if is_returned { "" } else { "not " }
                );
                return violation("INV-46", at, message);
            }
        }
        // Check atomicity for each replacement of the list that overlaps the read. Skip a replacement if another change
        // of the same list may have taken effect between the start of the replacement and the end of the read.
        for other in h.calls.iter().filter(|o| o.started <= at && o.ended.is_none_or(|e| e >= call.started)) {
            let ApiRequest::ChangeList(ChangeList {
                channel: changed_channel,
                list: changed_list,
                change: ListChange::Set(uids),
            }) = &other.request
            else {
                continue;
            };
            let is_only_change = h
                .calls
                .iter()
                .filter(|o| {
                    o.started <= at
                        && matches!(
                            &o.request,
                            ApiRequest::ChangeList(ChangeList { channel: other_channel, list: other_list, .. })
                                if other_channel == changed_channel && other_list == changed_list
                        )
                        && o.ended.is_none_or(|e| e >= other.started)
                })
                .count()
                == 1;
            if changed_channel == channel && changed_list == list && is_only_change {
                check_atomic_replace(h, other.started, &returned, uids, channel, at, *list)?;
            }
        }
    }
    Ok(checked)
}

/// Checks that the list counts in a [`ChannelRecord`] match the lengths of the lists returned by reads that started at
/// the same instant.
fn check_counts(
    h: &History,
    started: u64,
    channel: &ChannelKey,
    record: Option<&ChannelRecord>,
) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in h.calls.iter().filter(|c| c.started == started) {
        let (
            ApiRequest::ReadList(ReadList { channel: read_channel, list, .. }),
            Some(ApiResponse::List(ListPage { entries, more: false })),
        ) = (&call.request, &call.response)
        else {
            continue;
        };
        if read_channel != channel {
            continue;
        }
        checked += 1;
        let count = record.map_or(0, |record| record.list(*list).count);
        if count != entries.len() as u64 {
            let message =
                format!("{list:?} of {}: count is {count}, but the list has {} entries", channel.id, entries.len());
            return violation("INV-46", started, message);
        }
    }
    Ok(checked)
}

/// Checks that a read during the replacement of a list returned either the old or the new list.
///
/// The replacement started at time `started`, and `set` is the new list. The read ended at time `at`.
fn check_atomic_replace(
    h: &History,
    started: u64,
    returned: &BTreeSet<&Text>,
    set: &[Text],
    channel: &ChannelKey,
    at: u64,
    list: wukong_api::store::lists::ListKind,
) -> Result<(), Violation> {
    let before = started.saturating_sub(1);
    let was_listed = |uid: &Text| h.model().on_list(channel, list, uid, before, before);
    let set: BTreeSet<&Text> = set.iter().collect();
    let added = set.iter().filter(|u| was_listed(u).is_impossible());
    let removed: Vec<&Text> = h.users.iter().filter(|u| !set.contains(u) && was_listed(u).is_certain()).collect();
    let matches_new: Vec<bool> =
        added.map(|u| returned.contains(*u)).chain(removed.iter().map(|u| !returned.contains(*u))).collect();
    if matches_new.contains(&true) && matches_new.contains(&false) {
        let message = format!("{list:?} of {}: read returned a mix of the old and the new list", channel.id);
        return violation("INV-46", at, message);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListEntry;
    use wukong_api::store::lists::ListKind;

    fn read(h: &mut History, at: u64, uids: &[&str]) {
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let entries = uids.iter().map(|u| ListEntry { uid: Text::from(*u), since_ms: 0 }).collect();
        let request =
            ApiRequest::ReadList(ReadList { channel, list: ListKind::Members, after: Text::default(), limit: 9 });
        add_call(h, at, at + 1, request, ApiResponse::List(ListPage { entries, more: false }));
    }

    #[test]
    fn list_reads_match_changes_and_replace_is_atomic() {
        let history_with = |uids: &[&str], at| {
            let mut h = history(&[]);
            add_group(&mut h);
            change_members(&mut h, 10, 20, ListChange::Set(vec!["c".into(), "d".into()]));
            read(&mut h, at, uids);
            h
        };
        assert_passes(check, &history_with(&["a", "b"], 5), &[]);
        assert_violates(check, &history_with(&["a"], 5), &[], "INV-46");
        assert_violates(check, &history_with(&["a", "b", "c"], 5), &[], "INV-46");
        assert_passes(check, &history_with(&["c", "d"], 30), &[]);
        // Reads during the replacement.
        assert_passes(check, &history_with(&["a", "b"], 12), &[]);
        assert_passes(check, &history_with(&["c", "d"], 12), &[]);
        assert_violates(check, &history_with(&["a", "b", "c"], 12), &[], "INV-46");
        assert_violates(check, &history_with(&["c"], 12), &[], "INV-46");
    }
}
