//! Checks INV-35 for a user's channel list and a channel's member, allow and deny lists. Reading a list page by page
//! must return the same entries, in the same order, as reading it in one call.
//!
//! Only reads in the recovery phase (the last part of a run) are compared, because the lists no longer change in that
//! phase.

use super::{Logs, first_read_times, violation};
use crate::history::{ChannelIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, ListPage, ReadList, UserChannels};
use wukong_api::ids::ChannelKey;

/// Maximum number of entries in one response. The oracle treats a read with this limit as a read of the whole list.
pub const FULL_LIST_LIMIT: u32 = 10_000;

/// The results of the final reads of one list.
#[derive(Default)]
struct ListReads {
    /// Entries returned by the read of the whole list. `None` if there was no such read.
    full: Option<Vec<String>>,
    /// Entries of all pages, concatenated. `None` if there was no paged read.
    paged: Option<Vec<String>>,
    /// The channels that have no acknowledged message yet, and whose leader changed after they were sent a message.
    /// Another call may activate (load) such a channel between the full read and the paged read. Activation creates the
    /// rows that put the channel in its participants' channel lists (semantics 6.2.8), so the channel may appear in
    /// only one of the two reads.
    unacked_channels: Vec<String>,
    /// Time at which the last read ended.
    ended: u64,
}

fn name_of(channel: &ChannelKey) -> String {
    format!("{} {}", channel.id, channel.kind)
}

/// Returns the channels whose slot got a new leader after the server had received a message for the channel.
fn interrupted_channels(h: &History) -> BTreeSet<ChannelIx> {
    let elections = h.leader_changes.iter().filter(|(.., gained)| *gained);
    let last_elected_at: BTreeMap<u16, u64> = elections.map(|(at, slot, ..)| (*slot, *at)).collect();
    // A standalone node elects itself after every crash, which `leader_changes` does not record.
    let last_crash = h.events.iter().rfind(|(_, event)| !h.is_cluster() && matches!(event, Event::Crash { .. }));
    let sent = h.intents.iter().zip(first_read_times(h)).filter_map(|(i, at)| Some((h.origin(i.channel?), at)));
    let is_interrupted = |(channel, sent_at): &(ChannelIx, u64)| {
        let elected_at = last_elected_at.get(&h.slot(&h.channels[*channel as usize].key.id));
        elected_at.or(last_crash.map(|(at, _)| at)).is_some_and(|at| at >= sent_at)
    };
    sent.filter(is_interrupted).map(|(channel, _)| channel).collect()
}

/// Compares the paged read of each list with its full read, and returns the number of lists compared.
///
/// # Errors
///
/// Returns a violation of INV-35 if the two reads differ.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let Some(recovery_start) = h.events.iter().find(|(_, e)| *e == Event::RecoveryStarted).map(|(at, _)| *at) else {
        return Ok(0);
    };
    let interrupted = interrupted_channels(h);
    let mut lists: BTreeMap<String, ListReads> = BTreeMap::new();
    for call in h.calls.iter().filter(|c| c.started > recovery_start) {
        let (name, limit, names): (_, _, Vec<String>) = match (&call.request, &call.response) {
            (ApiRequest::UserChannels(UserChannels { uid, limit, .. }), Some(ApiResponse::Channels(page))) => {
                (format!("channels of {uid}"), *limit, page.iter().map(name_of).collect())
            }
            (
                ApiRequest::ReadList(ReadList { channel, list, limit, .. }),
                Some(ApiResponse::List(ListPage { entries, .. })),
            ) => {
                let name = format!("{list:?} of {} {}", channel.id, channel.kind);
                (name, *limit, entries.iter().map(|e| e.uid.to_string()).collect())
            }
            _ => continue,
        };
        let list = lists.entry(name).or_default();
        list.ended = call.ended.unwrap_or(call.started);
        if limit == FULL_LIST_LIMIT {
            let unacked = call.bounds.iter().filter(|(c, acked, _)| *acked == 0 && interrupted.contains(c));
            let with_parties = unacked.map(|(c, ..)| &h.channels[*c as usize]).filter(|c| !c.users.is_empty());
            list.unacked_channels.extend(with_parties.map(|c| name_of(&c.key)));
            list.full.get_or_insert_default().extend(names);
        } else {
            list.paged.get_or_insert_default().extend(names);
        }
    }
    let mut checked = 0;
    for (name, list) in &lists {
        let (Some(full), Some(paged)) = (&list.full, &list.paged) else { continue };
        checked += 1;
        let is_comparable =
            |name: &&String| !list.unacked_channels.contains(name) || full.contains(name) && paged.contains(name);
        let [full, paged] = [full, paged].map(|names| names.iter().filter(is_comparable).collect::<Vec<_>>());
        if full != paged {
            let first_difference =
                full.iter().zip(&paged).position(|(a, b)| a != b).unwrap_or(full.len().min(paged.len()));
            let expected = full.get(first_difference);
            let returned = paged.get(first_difference);
            let message = format!("paged read of the {name} returned {returned:?} instead of {expected:?}");
            return violation("INV-35", list.ended, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    /// Adds a full read that lacks channel 0, which has no acknowledged message, and a paged read that has it.
    fn with_late_channel(mut h: History) -> History {
        for (limit, page) in [(FULL_LIST_LIMIT, Vec::new()), (2, vec![h.channels[0].key.clone()])] {
            let request = ApiRequest::UserChannels(UserChannels { uid: "a".into(), after: None, limit });
            add_call(&mut h, 6, 7, request, ApiResponse::Channels(page));
        }
        h.calls[0].bounds = vec![(0, 0, 1)];
        h
    }

    #[test]
    fn crash_counts_as_leader_change_only_on_standalone_node_after_send() {
        let (crash, recovery) = (|| Event::Crash { node: 0, last_surviving_batch: 0 }, || (5, Event::RecoveryStarted));
        let crash_after_send = [(1, send(0)), (2, crash()), recovery()];
        assert_passes(check, &with_late_channel(history(&crash_after_send)), &[]);
        let mut acked = with_late_channel(history(&crash_after_send));
        acked.calls[0].bounds = vec![(0, 1, 1)];
        assert_violates(check, &acked, &[], "INV-35");
        for h in [
            history(&[(1, send(0)), recovery()]),
            history(&[(1, crash()), (2, send(0)), recovery()]),
            cluster_history(1, &crash_after_send),
        ] {
            assert_violates(check, &with_late_channel(h), &[], "INV-35");
        }
    }

    #[test]
    fn unacked_channel_may_appear_between_reads_only_after_leader_change() {
        let mut h = with_late_channel(cluster_history(1, &[(1, send(0)), (5, Event::RecoveryStarted)]));
        assert_violates(check, &h, &[], "INV-35");
        h.leader_changes.push((2 * crate::clock::SEC, 0, 2, true));
        assert_passes(check, &h, &[]);
    }

    #[test]
    fn pages_add_up_to_full_list() {
        let history_with = |pages: &[&str]| {
            let mut h = history(&[(1, Event::RecoveryStarted)]);
            let key = |id: &&str| ChannelKey { id: (*id).into(), kind: 2 };
            let mut read = |limit, ids: &[&str]| {
                let request = ApiRequest::UserChannels(UserChannels { uid: "a".into(), after: None, limit });
                add_call(&mut h, 2, 3, request, ApiResponse::Channels(ids.iter().map(key).collect()));
            };
            read(FULL_LIST_LIMIT, &["x", "y", "z"]);
            pages.chunks(2).for_each(|page| read(2, page));
            h
        };
        assert_passes(check, &history_with(&["x", "y", "z"]), &[]);
        for bad in [&["x", "y"][..], &["x", "z"], &["x", "y", "y", "z"], &["x", "z", "y"]] {
            assert_violates(check, &history_with(bad), &[], "INV-35");
        }
    }
}
