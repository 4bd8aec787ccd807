//! Reads of a channel's lists: who is certainly on a list is told, who certainly is not is not, and a list that is put in the place of
//! another one is seen whole or not at all (docs/messenger.md, "Lists"; INV-46 of reads).

use super::{Logs, broken};
use crate::history::{History, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::ChannelRecord;
use wukong_proto::Text;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in &h.calls {
        if let (ApiRequest::ReadChannel { channel }, Some(ApiAnswer::Channel(record))) = (&call.request, &call.answer) {
            judged += counts(h, call.began, channel, record.as_deref())?;
        }
        let (ApiRequest::ReadList { channel, list, after, .. }, Some(ApiAnswer::List { entries, more: false })) =
            (&call.request, &call.answer)
        else {
            continue;
        };
        // The list of a temporary channel is made by what is sent to it.
        if !after.is_empty() || channel.kind == channel_type::TEMP {
            continue;
        }
        let at = call.ended.unwrap_or(call.began);
        let told: BTreeSet<&Text> = entries.iter().map(|e| &e.uid).collect();
        if told.len() != entries.len() {
            return broken("INV-35", at, format!("a page of {list:?} of {} names somebody twice", channel.id));
        }
        for uid in h.users.iter().chain(told.iter().copied()) {
            judged += 1;
            let may = h.model().on(channel, *list, uid, call.began, at);
            let is = told.contains(uid);
            if (is && !may.yes) || (!is && !may.no) {
                let what = format!(
                    "{list:?} of {}: {uid} is {}told, possible {may:?}",
                    channel.id,
                    if is { "" } else { "not " }
                );
                return broken("INV-46", at, what);
            }
        }
        for other in h.calls.iter().filter(|o| o.began <= at && o.ended.is_none_or(|e| e >= call.began)) {
            let ApiRequest::ChangeList { channel: c, list: l, change: ListChange::Set(uids) } = &other.request else {
                continue;
            };
            let alone = h
                .calls
                .iter()
                .filter(|o| {
                    o.began <= at
                        && matches!(&o.request, ApiRequest::ChangeList { channel: d, list: m, .. } if d == c && m == l)
                        && o.ended.is_none_or(|e| e >= other.began)
                })
                .count()
                == 1;
            if c == channel && l == list && alone {
                whole(h, other.began, &told, uids, channel, at, *list)?;
            }
        }
    }
    Ok(judged)
}

/// The record of a channel says how long each list is that was read at the same time.
fn counts(h: &History, began: u64, channel: &ChannelKey, record: Option<&ChannelRecord>) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in h.calls.iter().filter(|c| c.began == began) {
        let (ApiRequest::ReadList { channel: of, list, .. }, Some(ApiAnswer::List { entries, more: false })) =
            (&call.request, &call.answer)
        else {
            continue;
        };
        if of != channel {
            continue;
        }
        judged += 1;
        let count = record.map_or(0, |record| record.list(*list).count);
        if count != entries.len() as u64 {
            let what = format!("{list:?} of {}: {count} are counted, {} are there", channel.id, entries.len());
            return broken("INV-46", began, what);
        }
    }
    Ok(judged)
}

/// Of a list that is being replaced either the old one or the new one is told.
fn whole(
    h: &History,
    began: u64,
    told: &BTreeSet<&Text>,
    set: &[Text],
    channel: &ChannelKey,
    at: u64,
    list: wukong_api::store::lists::List,
) -> Result<(), Violation> {
    let before = began.saturating_sub(1);
    let was = |uid: &Text| h.model().on(channel, list, uid, before, before);
    let set: BTreeSet<&Text> = set.iter().collect();
    let came = set.iter().filter(|u| was(u).never());
    let left: Vec<&Text> = h.users.iter().filter(|u| !set.contains(u) && was(u).certainly()).collect();
    let new: Vec<bool> = came.map(|u| told.contains(*u)).chain(left.iter().map(|u| !told.contains(*u))).collect();
    if new.contains(&true) && new.contains(&false) {
        return broken(
            "INV-46",
            at,
            format!("{list:?} of {}: half of the old list and half of the new one", channel.id),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListEntry;
    use wukong_api::store::lists::List;

    fn read(h: &mut History, at: u64, uids: &[&str]) {
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let entries = uids.iter().map(|u| ListEntry { uid: Text::from(*u), since_ms: 0 }).collect();
        let request = ApiRequest::ReadList { channel, list: List::Members, after: Text::default(), limit: 9 };
        call(h, at, at + 1, request, ApiAnswer::List { entries, more: false });
    }

    #[test]
    fn lists_are_told_as_they_are() {
        let told = |uids: &[&str], at| {
            let mut h = history(&[]);
            group(&mut h);
            members(&mut h, 10, 20, ListChange::Set(vec!["c".into(), "d".into()]));
            read(&mut h, at, uids);
            h
        };
        fine(check, &told(&["a", "b"], 5), &[]);
        broken_by(check, &told(&["a"], 5), &[], "INV-46");
        broken_by(check, &told(&["a", "b", "c"], 5), &[], "INV-46");
        fine(check, &told(&["c", "d"], 30), &[]);
        // While it is replaced.
        fine(check, &told(&["a", "b"], 12), &[]);
        fine(check, &told(&["c", "d"], 12), &[]);
        broken_by(check, &told(&["a", "b", "c"], 12), &[], "INV-46");
        broken_by(check, &told(&["c"], 12), &[], "INV-46");
    }
}
