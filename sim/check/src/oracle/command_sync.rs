//! INV-37: a command that is stored for somebody is handed to them until an acknowledgement covers it; that of one channel takes nothing
//! of another.

use super::membership_rows::OutboxLag;
use super::{Logs, kick, violation};
use crate::history::model::Completion;
use crate::history::{Call, ChannelIx, Event, History, Intent, UserIx, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::{channel, channel_type as t};
use wukong_proto::Text;

/// Seqs of commands that were handed out or acknowledged: user, channel of commands, when, up to where.
type AckedSeqs = BTreeMap<(UserIx, ChannelIx), Vec<(u64, u64)>>;

/// The last seq of each channel in the answer to one sync.
type LastSeqs = Vec<(ChannelIx, u64)>;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let outbox_lag = OutboxLag::new(h);
    let syncs = syncs_by_user(h);
    let possibly_acked = possibly_acked_seqs(h, &syncs);
    let mut certainly_acked: BTreeMap<(UserIx, ChannelIx), u64> = BTreeMap::new();
    let mut last_sync: BTreeMap<UserIx, Option<&Call>> = BTreeMap::new();
    // Until when one of them was under way.
    let mut busy_until: BTreeMap<UserIx, u64> = BTreeMap::new();
    let mut checked = 0;
    let mut calls: Vec<&Call> = h.calls.iter().collect();
    calls.sort_by_key(|c| c.started);
    for call in calls {
        match (&call.request, &call.response) {
            (ApiRequest::CommandSync { uid, limit }, response) => {
                let Some(user) = h.user_ix(uid) else { continue };
                if let Some(ApiResponse::Commands(list, _)) = response {
                    checked += 1;
                    let returned = by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq)));
                    let at = call.ended.unwrap_or(call.started);
                    let fail = |message: String| violation("INV-37", at, format!("commands of {uid}: {message}"));
                    if list.len() > *limit as usize {
                        return fail(format!("{} of at most {limit}", list.len()));
                    }
                    for (channel, seqs) in &returned {
                        let name = h.show_channel(*channel);
                        if seqs.windows(2).any(|w| w[1] != w[0] + 1) {
                            return fail(format!("{name} skips: {seqs:?}"));
                        }
                        let acked_seq = certainly_acked.get(&(user, *channel)).copied().unwrap_or(0);
                        if seqs[0] <= acked_seq {
                            return fail(format!("{name} seq {} comes again, acknowledged up to {acked_seq}", seqs[0]));
                        }
                    }
                    let full = list.len() == *limit as usize;
                    for (channel, low, _) in &call.bounds {
                        let Some(start) = start_seq(h, &outbox_lag, *channel, user, call) else { continue };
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
                        if let Some(seq) = first_missing {
                            let name = h.show_channel(*channel);
                            return fail(format!(
                                "{name} seq {seq} is not told ({seqs:?}, stored up to {low}, taken {acked_max})"
                            ));
                        }
                    }
                }
                // Of two at once nobody knows which was remembered.
                let busy_until = busy_until.entry(user).or_default();
                let is_exclusive = *busy_until < call.started;
                *busy_until = (*busy_until).max(completion_time(h, call));
                last_sync.insert(user, Some(call).filter(|_| is_exclusive && response.is_some()));
            }
            (ApiRequest::CommandAck { uid }, Some(ApiResponse::Done)) => {
                let Some(user) = h.user_ix(uid) else { continue };
                let Some(Some(sync)) = last_sync.insert(user, None) else { continue };
                if let Some(ApiResponse::Commands(list, _)) = &sync.response
                    && sync.ended.is_some_and(|e| e < call.started)
                    && !may_be_overtaken(h, &syncs[user as usize], call)
                    && !was_restarted(h, sync.started, call.ended.unwrap_or(u64::MAX))
                {
                    for (channel, seqs) in by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq))) {
                        let last = seqs.last().copied().unwrap_or(0);
                        let highest_seq = certainly_acked.entry((user, channel)).or_default();
                        *highest_seq = (*highest_seq).max(last);
                    }
                }
            }
            (ApiRequest::CommandAck { uid }, _) => {
                if let Some(user) = h.user_ix(uid) {
                    last_sync.insert(user, None);
                }
            }
            _ => {}
        }
    }
    Ok(checked)
}

/// From when on a call does nothing more. What one node has given up another may still carry out.
fn completion_time(h: &History, call: &Call) -> u64 {
    let op = if h.is_cluster() { h.model().op(call) } else { None };
    op.map(|op| op.ended).or(call.ended).unwrap_or(u64::MAX)
}

/// A sync that began later, at another node, may have come before this acknowledgement.
fn may_be_overtaken(h: &History, syncs: &[&Call], ack: &Call) -> bool {
    let ack_span = ack.started..ack.ended.unwrap_or(u64::MAX);
    h.is_cluster() && syncs.iter().any(|c| ack_span.contains(&c.started))
}

/// By user: the calls that ask for their commands.
fn syncs_by_user(h: &History) -> Vec<Vec<&Call>> {
    let mut all = vec![Vec::new(); h.users.len()];
    for call in &h.calls {
        if let ApiRequest::CommandSync { uid, .. } = &call.request
            && let Some(user) = h.user_ix(uid)
        {
            all[user as usize].push(call);
        }
    }
    all
}

fn was_restarted(h: &History, from: u64, to: u64) -> bool {
    let at = h.events.partition_point(|(at, _)| *at < from);
    h.events[at..].iter().take_while(|(at, _)| *at <= to).any(|(_, e)| e.resets_volatile_state())
}

/// Ids may be those of the channels or of their commands.
fn by_channel<'a>(h: &History, list: impl Iterator<Item = (&'a Text, u64)>) -> BTreeMap<ChannelIx, Vec<u64>> {
    let mut out: BTreeMap<ChannelIx, Vec<u64>> = BTreeMap::new();
    for (name, seq) in list {
        if let Some(channel) = h.channel_by_id.get(&channel::command_id(name)) {
            out.entry(*channel).or_default().push(seq);
        }
    }
    out
}

/// Commands that were stored while a sync was under way, in channels that were not known as its user's when it began.
fn commands_in_new_channels<'a>(h: &'a History, sync: &'a Call, until: u64) -> impl Iterator<Item = (ChannelIx, u64)> {
    let (first, until) = (h.events.partition_point(|(at, _)| *at < sync.started), completion_time(h, sync).min(until));
    let is_new = |c: ChannelIx| h.channels[c as usize].origin.is_some() && sync.bounds.iter().all(|b| b.0 != c);
    h.events[first..].iter().take_while(move |(at, _)| *at <= until).filter_map(move |(_, event)| match *event {
        Event::Stored { channel, seq, .. } if is_new(channel) => Some((channel, seq)),
        _ => None,
    })
}

/// What may have been acknowledged: all that was handed out before an acknowledgement ended, and RECVACKs of masters.
fn possibly_acked_seqs(h: &History, syncs: &[Vec<&Call>]) -> AckedSeqs {
    let mut acked = AckedSeqs::new();
    let acks = h
        .calls
        .iter()
        .filter(|c| !matches!(c.response, Some(ApiResponse::Refused(wukong_api::error::Refusal::Invalid(_)))));
    // By user and sync: the last seq of each channel in the answer. Computed once, not for every acknowledgement.
    let last_seqs = |sync: &&Call| match &sync.response {
        Some(ApiResponse::Commands(list, _)) => {
            let seqs = by_channel(h, list.iter().map(|(key, r)| (&key.id, r.seq)));
            Some(seqs.into_iter().map(|(channel, seqs)| (channel, seqs.last().copied().unwrap_or(0))).collect())
        }
        _ => None,
    };
    let returned: Vec<Vec<Option<LastSeqs>>> =
        syncs.iter().map(|user_syncs| user_syncs.iter().map(last_seqs).collect()).collect();
    for ack in acks {
        let ApiRequest::CommandAck { uid } = &ack.request else { continue };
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
                // Perhaps everything was handed out, and nobody heard it.
                None => {
                    sync.bounds.iter().map(|(channel, ..)| (*channel, u64::MAX - 1)).for_each(&mut raise);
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

/// Up to where the commands of a channel are certainly not for a user; none if nobody knows whether any are.
fn start_seq(h: &History, outbox_lag: &OutboxLag, commands: ChannelIx, user: UserIx, call: &Call) -> Option<u64> {
    let at = call.ended.unwrap_or(call.started);
    let since = outbox_lag.applied_up_to(h, call.started)?;
    let c = &h.channels[h.origin(commands) as usize];
    let uid = &h.users[user as usize];
    match c.key.kind {
        t::PERSON if h.person_whitelist => None,
        t::AGENT if h.model().may_have_ended(&c.key, uid, at) => None,
        t::PERSON | t::AGENT => c.users.contains(&user).then_some(0),
        t::LIVE => None,
        t::TEMP => {
            // Their row follows the first command to them like that of any member.
            let is_for_user = |i: &Intent| i.channel == Some(commands) && i.audience.contains(&user);
            let was_sent =
                |c: &Call| matches!(c.response, Some(ApiResponse::Sent(_))) && c.ended.is_some_and(|e| e <= since);
            let joined =
                h.calls.iter().any(|c| was_sent(c) && c.intent.is_some_and(|i| is_for_user(&h.intents[i as usize])));
            joined.then_some(0)
        }
        _ if c.users.contains(&user) => None,
        _ => {
            let row = h.model().row(&c.key, uid, Completion::Response, since, at);
            row.live.is_certain().then_some(row.commands.high)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::store::Record;

    /// Commands 1 and 2 are stored for `b`; each call takes a second.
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
                ApiRequest::CommandSync { uid: "b".into(), limit: 9 },
                ApiResponse::Commands(list, Default::default()),
            );
            h.calls.last_mut().unwrap().bounds = vec![(commands, 2, 2)];
            if acks.contains(&i) {
                add_call(&mut h, at + 2, at + 3, ApiRequest::CommandAck { uid: "b".into() }, ApiResponse::Done);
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
        // Nobody knows whether a call without an answer handed anything out.
        let mut h = history_with(&[&[1, 2], &[]], &[]);
        h.calls[0].response = None;
        h.calls.insert(
            1,
            Call::completed(
                ApiRequest::CommandAck { uid: "b".into() },
                12_000_000_000,
                13_000_000_000,
                ApiResponse::Done,
            ),
        );
        assert_passes(check, &h, &[]);
        // Of a channel that it did not begin with: only what was stored meanwhile.
        let (channel, ..) = h.calls[0].bounds.remove(0);
        assert_violates(check, &h, &[], "INV-37");
        h.events.push((10_500_000_000, Event::Stored { channel, seq: 1, intent: 0, id: 1, node: 0 }));
        assert_violates(check, &h, &[], "INV-37");
        h.events.push((10_600_000_000, Event::Stored { channel, seq: 2, intent: 1, id: 2, node: 0 }));
        assert_passes(check, &h, &[]);
    }
}
