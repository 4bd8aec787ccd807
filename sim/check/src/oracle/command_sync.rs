//! Checks INV-37: command sync returns a user's stored command until an acknowledgment covers it. An acknowledgment for
//! one channel does not affect the commands of another channel.
//!
//! A *command* is a message with the `sync_once` flag. It is stored in the *command channel* that belongs to the
//! channel it was sent to.
//!
//! A *sync* (`CommandSync` call) returns the user's pending commands, and the server remembers the last returned seq of
//! each channel. An *ack* (`CommandAck` call) names no seqs. It acknowledges the commands that the user's last sync
//! returned.

use super::{Logs, kick, may_be_blocked_command, violation};
use crate::clock::SEC;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Call, ChannelIx, Event, History, Intent, UserIx, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, CommandAck, CommandPage, CommandSync, ListChange};
use wukong_api::ids::{channel, channel_type as t};
use wukong_api::store::lists::ListKind;
use wukong_proto::Text;

/// The time without faults within which a change of the members reaches the rows of the users.
const OUTBOX_DELAY_MAX: u64 = 5 * SEC;

/// Acknowledgments that may have taken effect, by user and command channel, as `(time, highest seq)`.
type AckedSeqs = BTreeMap<(UserIx, ChannelIx), Vec<(u64, u64)>>;

/// The last seq of each channel in the response to one sync.
type LastSeqs = Vec<(ChannelIx, u64)>;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let faults = ScopedFaults::new(h);
    let syncs = syncs_by_user(h);
    let possibly_acked = possibly_acked_seqs(h, &syncs);
    let mut certainly_acked: BTreeMap<(UserIx, ChannelIx), u64> = BTreeMap::new();
    let mut last_sync: BTreeMap<UserIx, Option<&Call>> = BTreeMap::new();
    // By user: the time until which an earlier sync may still be running.
    let mut busy_until: BTreeMap<UserIx, u64> = BTreeMap::new();
    let mut checked = 0;
    let mut calls: Vec<&Call> = h.calls.iter().collect();
    calls.sort_by_key(|c| c.started);
    for call in calls {
        match (&call.request, &call.response) {
            (ApiRequest::CommandSync(CommandSync { uid, limit, device: None }), response) => {
                let Some(user) = h.user_ix(uid) else { continue };
                if let Some(ApiResponse::Commands(CommandPage { commands: list, .. })) = response {
                    checked += 1;
                    let returned = by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq)));
                    let at = call.ended.unwrap_or(call.started);
                    let fail = |message: String| violation("INV-37", at, format!("command sync of {uid}: {message}"));
                    if list.len() > *limit as usize {
                        return fail(format!("returned {} commands, but the limit is {limit}", list.len()));
                    }
                    // The model of the request workload checks which commands a block hides.
                    let has_blocked = |channel: ChannelIx| {
                        let mut commands = h.intents.iter().filter(|intent| intent.channel == Some(channel));
                        let is_blocked = |intent| may_be_blocked_command(h, intent, user, (0, at));
                        h.exempts("INV-37: blocked sender", commands.any(is_blocked))
                    };
                    for (channel, seqs) in &returned {
                        let name = h.show_channel(*channel);
                        if seqs.windows(2).any(|w| w[1] != w[0] + 1) && !has_blocked(*channel) {
                            return fail(format!("seqs of {name} are not consecutive: {seqs:?}"));
                        }
                        let acked_seq = certainly_acked.get(&(user, *channel)).copied().unwrap_or(0);
                        if seqs[0] <= acked_seq {
                            return fail(format!("{name} seq {} was returned again after ack of {acked_seq}", seqs[0]));
                        }
                    }
                    // Look for a missing command. `low` is the last seq whose SEND was acknowledged before the sync. A
                    // response that reached the limit may end before `low`.
                    let full = list.len() == *limit as usize;
                    for (channel, low) in &call.acked_seqs {
                        let Some(start) = start_seq(h, &faults, *channel, user, call) else { continue };
                        let acks = possibly_acked.get(&(user, *channel)).into_iter().flatten();
                        let acked_max = acks
                            .filter(|(started, _)| *started <= at)
                            .map(|(_, seq)| *seq)
                            .max()
                            .unwrap_or(0)
                            .max(start);
                        let seqs = returned.get(channel).map(Vec::as_slice).unwrap_or_default();
                        let first_missing = match (seqs.first(), seqs.last()) {
                            (Some(first), _) if *first > acked_max.saturating_add(1) => Some(acked_max + 1),
                            (_, Some(last)) if *last < *low && !full => Some(last + 1),
                            (None, _) if acked_max < *low && !full => Some(acked_max + 1),
                            _ => None,
                        };
                        if let Some(seq) = first_missing.filter(|_| !has_blocked(*channel)) {
                            let name = h.show_channel(*channel);
                            return fail(format!(
                                "{name} seq {seq} is missing (got {seqs:?}, stored to {low}, acked to {acked_max})"
                            ));
                        }
                    }
                }
                // If two syncs overlap, it is unknown which of the two results the next ack covers.
                let busy_until = busy_until.entry(user).or_default();
                let is_exclusive = *busy_until < call.started;
                *busy_until = (*busy_until).max(completion_time(h, call));
                last_sync.insert(user, Some(call).filter(|_| is_exclusive && response.is_some()));
            }
            (ApiRequest::CommandAck(CommandAck { uid, device: None }), Some(ApiResponse::Done)) => {
                let Some(user) = h.user_ix(uid) else { continue };
                let Some(Some(sync)) = last_sync.insert(user, None) else { continue };
                if let Some(ApiResponse::Commands(CommandPage { commands: list, .. })) = &sync.response
                    && sync.ended.is_some_and(|e| e < call.started)
                    && !may_be_overtaken(h, &syncs[user as usize], call)
                    && !was_state_reset(h, h.slot(uid), sync.started, call.ended.unwrap_or(u64::MAX))
                {
                    for (channel, seqs) in by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq))) {
                        let last = seqs.last().copied().unwrap_or(0);
                        let highest_seq = certainly_acked.entry((user, channel)).or_default();
                        *highest_seq = (*highest_seq).max(last);
                    }
                }
            }
            (ApiRequest::CommandAck(CommandAck { uid, device: None }), _) => {
                if let Some(user) = h.user_ix(uid) {
                    last_sync.insert(user, None);
                }
            }
            _ => {}
        }
    }
    Ok(checked)
}

/// Returns the time after which `call` can have no more effect.
///
/// In a cluster this can be after the response, because another node may still execute a call that has timed out.
fn completion_time(h: &History, call: &Call) -> u64 {
    let op = if h.is_cluster() { h.model().op(call) } else { None };
    op.map(|op| op.ended).or(call.ended).unwrap_or(u64::MAX)
}

/// Returns whether one of `syncs` started while `ack` was in flight. In a cluster, such a sync may go through another
/// node and be executed before `ack`.
fn may_be_overtaken(h: &History, syncs: &[&Call], ack: &Call) -> bool {
    let ack_span = ack.started..ack.ended.unwrap_or(u64::MAX);
    h.is_cluster() && syncs.iter().any(|c| ack_span.contains(&c.started))
}

/// Returns the command sync calls of each user, indexed by user.
fn syncs_by_user(h: &History) -> Vec<Vec<&Call>> {
    let mut all = vec![Vec::new(); h.users.len()];
    for call in &h.calls {
        if let ApiRequest::CommandSync(CommandSync { uid, .. }) = &call.request
            && let Some(user) = h.user_ix(uid)
        {
            all[user as usize].push(call);
        }
    }
    all
}

/// Returns whether a restart or leader change reset the in-memory state of `slot` between `from` and `to`.
fn was_state_reset(h: &History, slot: u16, from: u64, to: u64) -> bool {
    let at = h.events.partition_point(|(at, _)| *at < from);
    h.events[at..].iter().take_while(|(at, _)| *at <= to).any(|(_, e)| e.resets_slot_state(h, slot))
}

/// Groups seqs by command channel. An id in `list` can name either the command channel or the channel that it belongs
/// to.
fn by_channel<'a>(h: &History, list: impl Iterator<Item = (&'a Text, u64)>) -> BTreeMap<ChannelIx, Vec<u64>> {
    let mut out: BTreeMap<ChannelIx, Vec<u64>> = BTreeMap::new();
    for (name, seq) in list {
        if let Some(channel) = h.channel_by_id.get(&channel::command_id(name)) {
            out.entry(*channel).or_default().push(seq);
        }
    }
    out
}

/// Returns the commands that were stored during `sync`, up to time `until`, in channels that the simulator did not know
/// when the sync started. The sync may also have returned these commands.
fn commands_in_new_channels<'a>(h: &'a History, sync: &'a Call, until: u64) -> impl Iterator<Item = (ChannelIx, u64)> {
    let first = h.events.partition_point(|(at, _)| *at < sync.started);
    let until = completion_time(h, sync).min(until);
    let is_new = |c: ChannelIx| h.channels[c as usize].origin.is_some() && sync.acked_seqs.iter().all(|b| b.0 != c);
    h.events[first..].iter().take_while(move |(at, _)| *at <= until).filter_map(move |(_, event)| match *event {
        Event::Stored { channel, seq, .. } if is_new(channel) => Some((channel, seq)),
        _ => None,
    })
}

/// Returns the commands that may have been acknowledged.
///
/// An ack may cover the result of any sync that started before the ack completed. A RECVACK from a device with the
/// master device level also acknowledges a command.
fn possibly_acked_seqs(h: &History, syncs: &[Vec<&Call>]) -> AckedSeqs {
    let mut acked = AckedSeqs::new();
    let acks = h
        .calls
        .iter()
        .filter(|c| !matches!(c.response, Some(ApiResponse::Refused(wukong_api::error::Refusal::Invalid(_)))));
    // By user and sync: the last seq of each channel in the response. Computed once, not for every ack.
    let last_seqs = |sync: &&Call| match &sync.response {
        Some(ApiResponse::Commands(CommandPage { commands: list, .. })) => {
            let seqs = by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq)));
            Some(seqs.into_iter().map(|(channel, seqs)| (channel, seqs.last().copied().unwrap_or(0))).collect())
        }
        _ => None,
    };
    let returned: Vec<Vec<Option<LastSeqs>>> =
        syncs.iter().map(|user_syncs| user_syncs.iter().map(last_seqs).collect()).collect();
    for ack in acks {
        let ApiRequest::CommandAck(CommandAck { uid, device: None }) = &ack.request else { continue };
        let Some(user) = h.user_ix(uid) else { continue };
        let until = completion_time(h, ack);
        let mut highest: BTreeMap<ChannelIx, u64> = BTreeMap::new();
        let mut raise = |(channel, seq): (ChannelIx, u64)| {
            let highest_seq = highest.entry(channel).or_default();
            *highest_seq = seq.max(*highest_seq);
        };
        let user_syncs = syncs[user as usize].iter().zip(&returned[user as usize]);
        for (sync, last_seqs) in user_syncs.filter(|(sync, _)| sync.started <= until) {
            match last_seqs {
                Some(last_seqs) => last_seqs.iter().copied().for_each(&mut raise),
                // The response is unknown, so the sync may have returned every command. `u64::MAX - 1` stands for all
                // seqs.
                None => {
                    sync.acked_seqs.iter().map(|(channel, ..)| (*channel, u64::MAX - 1)).for_each(&mut raise);
                    commands_in_new_channels(h, sync, until).for_each(&mut raise);
                }
            }
        }
        for (channel, seq) in highest {
            acked.entry((user, channel)).or_default().push((ack.started, seq));
        }
    }
    let mut seqs: BTreeMap<i64, (ChannelIx, u64)> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::RecvOut { channel, seq, id, .. } if h.channels[channel as usize].origin.is_some() => {
                seqs.insert(id, (channel, seq));
            }
            Event::RecvAckIn { conn, id } => {
                let Some((channel, seq)) = seqs.get(&id) else { continue };
                if kick::is_master(h, conn, *at).yes {
                    acked.entry((h.conns[conn as usize].user, *channel)).or_default().push((*at, *seq));
                }
            }
            _ => {}
        }
    }
    acked
}

/// Returns the seq above which the user must get every command of the command channel `commands`.
///
/// Returns `None` if it is uncertain whether the user gets any commands from this channel.
fn start_seq(h: &History, faults: &ScopedFaults<'_>, commands: ChannelIx, user: UserIx, call: &Call) -> Option<u64> {
    let at = call.ended.unwrap_or(call.started);
    let c = &h.channels[h.origin(commands) as usize];
    let uid = &h.users[user as usize];
    let since =
        faults.of(Scope::channel(h, commands) | Scope::key(h, uid)).completed_before(call.started, OUTBOX_DELAY_MAX);
    match c.key.kind {
        t::PERSON | t::AGENT => c.users.contains(&user).then_some(0),
        t::LIVE => None,
        t::TEMP => {
            // In a temporary channel, the first command to the user creates the membership row that links the user to
            // the channel. As for any new member, the row appears after a delay. It certainly exists only if the
            // command was sent by the time `since`.
            let is_for_user = |i: &Intent| i.channel == Some(commands) && i.audience.contains(&user);
            let was_sent =
                |c: &Call| matches!(c.response, Some(ApiResponse::Sent(_))) && c.ended.is_some_and(|e| e <= since);
            let joined =
                h.calls.iter().any(|c| was_sent(c) && c.intent.is_some_and(|i| is_for_user(&h.intents[i as usize])));
            joined.then_some(0)
        }
        _ if c.users.contains(&user) => None,
        _ => {
            // A member gets the commands after the first join, even those that were pending during an absence.
            let is_member = |from, to| h.model().is_member(&c.key, uid, from, to).is_certain();
            is_member(since, at).then_some(())?;
            let joined_at = h.calls.iter().find_map(|call| {
                let ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Members, change }) = &call.request
                else {
                    return None;
                };
                let adds = matches!(change, ListChange::Add(uids) | ListChange::Set(uids) if uids.contains(uid));
                let has_joined = adds && *channel == c.key && call.response == Some(ApiResponse::Done);
                call.ended.filter(|ended| has_joined && is_member(ended + 1, ended + 1))
            })?;
            let stored = h.events.iter().take_while(|(at, _)| *at <= joined_at).map(|(_, event)| match *event {
                Event::Stored { channel, seq, .. } if channel == commands => seq,
                _ => 0,
            });
            stored.max()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::store::Record;

    /// Returns a history in which commands 1 and 2 are stored for user `b`. Each call takes one second.
    ///
    /// `steps` holds the seqs that each sync returns. `acks` holds the indexes of the syncs that are followed by an
    /// ack.
    fn history_with(steps: &[&[u64]], acks: &[usize]) -> History {
        let mut h = history(&[]);
        let commands = h.intern_command_channel(0);
        let key = h.channels[0].key.clone();
        for (i, seqs) in steps.iter().enumerate() {
            let list = seqs.iter().map(|s| (key.clone(), Record { seq: *s, ..Record::default() })).collect();
            let at = 10 + 4 * i as u64;
            add_call(
                &mut h,
                at,
                at + 1,
                ApiRequest::CommandSync(CommandSync { uid: "b".into(), limit: 9, device: None }),
                ApiResponse::Commands(CommandPage { commands: list, events: Default::default() }),
            );
            h.calls.last_mut().unwrap().acked_seqs = vec![(commands, 2)];
            if acks.contains(&i) {
                add_call(
                    &mut h,
                    at + 2,
                    at + 3,
                    ApiRequest::CommandAck(CommandAck { uid: "b".into(), device: None }),
                    ApiResponse::Done,
                );
            }
        }
        h
    }

    #[test]
    fn commands_are_returned_until_acked() {
        assert_passes(check, &history_with(&[&[1, 2], &[1, 2], &[]], &[1]), &[]);
        assert_violates(check, &history_with(&[&[1, 2], &[]], &[]), &[], "INV-37");
        assert_violates(check, &history_with(&[&[2]], &[]), &[], "INV-37");
        assert_violates(check, &history_with(&[&[1]], &[]), &[], "INV-37");
        assert_violates(check, &history_with(&[&[1, 2], &[1, 2]], &[0]), &[], "INV-37");
        // A sync without a response may have returned any command.
        let mut h = history_with(&[&[1, 2], &[]], &[]);
        h.calls[0].response = None;
        h.calls.insert(
            1,
            Call::completed(
                ApiRequest::CommandAck(CommandAck { uid: "b".into(), device: None }),
                12_000_000_000,
                13_000_000_000,
                ApiResponse::Done,
            ),
        );
        assert_passes(check, &h, &[]);
        // If the channel is not in `acked_seqs`, the ack covers only commands stored during the sync.
        let (channel, ..) = h.calls[0].acked_seqs.remove(0);
        assert_violates(check, &h, &[], "INV-37");
        h.events.push((10_500_000_000, Event::Stored { channel, seq: 1, intent: 0, id: 1, node: 0 }));
        assert_violates(check, &h, &[], "INV-37");
        h.events.push((10_600_000_000, Event::Stored { channel, seq: 2, intent: 1, id: 2, node: 0 }));
        assert_passes(check, &h, &[]);
    }
}
