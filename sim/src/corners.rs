//! Whether a run was where worlds are led (`scenario/corners.rs`), as far as its history shows.

use crate::sometimes::Seen;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::SEC;
use wukong_check::history::{Event, History};
use wukong_check::scenario::fault::Kind;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::limits::{APPEND_BYTES_MAX, OWED_ACKS_MAX, OWED_BYTES_MAX, STREAM_IDLE};

pub fn count(seen: &mut Seen, h: &History) {
    count_owed(seen, h);
    count_early_repeats(seen, h);
    count_expired(seen, h);
    count_pages(seen, h);
    count_stories(seen, h);
    let crash =
        |from: u64, to: u64| h.events.iter().any(|(at, e)| matches!(e, Event::Crash { .. }) && (from..to).contains(at));
    let long = |(kind, from, to): &&(Kind, u64, u64)| *kind == Kind::Pause && to - from > 10 * SEC;
    seen.long_pauses_then_crash +=
        h.faults.iter().filter(long).filter(|(_, _, to)| crash(*to, to + SEC)).count() as u64;
}

/// What connections had unanswered at once, and channels in front of their logs.
fn count_owed(seen: &mut Seen, h: &History) {
    let mut owed: BTreeMap<u32, (usize, usize)> = BTreeMap::new();
    let mut ready: BTreeMap<u32, usize> = BTreeMap::new();
    let mut waiting: BTreeSet<u32> = BTreeSet::new();
    for (_, event) in &h.events {
        match *event {
            Event::SendIn { link, intent } => {
                let i = &h.intents[intent as usize];
                let (count, bytes) = owed.entry(link).or_default();
                (*count, *bytes) = (*count + 1, *bytes + i.bytes as usize);
                seen.owed_full += u64::from(*count > OWED_ACKS_MAX);
                seen.owed_bytes_full += u64::from(*bytes > OWED_BYTES_MAX);
                if let Some(channel) = i.channel.filter(|_| waiting.insert(intent)) {
                    let bytes = ready.entry(channel).or_default();
                    *bytes += i.bytes as usize;
                    seen.ready_behind_append += u64::from(*bytes > APPEND_BYTES_MAX);
                }
            }
            Event::AckOut { link, intent, .. } => {
                let bytes = h.intents[intent as usize].bytes as usize;
                let (count, all) = owed.entry(link).or_default();
                (*count, *all) = (count.saturating_sub(1), all.saturating_sub(bytes));
                if let Some(channel) = h.intents[intent as usize].channel.filter(|_| waiting.remove(&intent)) {
                    let all = ready.entry(channel).or_default();
                    *all = all.saturating_sub(bytes);
                }
            }
            Event::Crash { .. } => (owed, ready, waiting) = Default::default(),
            _ => {}
        }
    }
}

/// What is repeated in a new process before anything was stored in it.
fn count_early_repeats(seen: &mut Seen, h: &History) {
    let mut stored: BTreeSet<u32> = BTreeSet::new();
    let mut fresh = false;
    for (_, event) in &h.events {
        match *event {
            Event::Stored { intent, .. } => {
                stored.insert(intent);
                fresh = false;
            }
            Event::Boot { .. } => fresh = true,
            Event::SendIn { intent, .. } => seen.repeated_before_commit += u64::from(fresh && stored.contains(&intent)),
            _ => {}
        }
    }
}

/// Messages to a client that read nothing until their lifetime was over.
fn count_expired(seen: &mut Seen, h: &History) {
    let mut deaf: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::Frozen { link, on: true } => {
                deaf.insert(link, Vec::new());
            }
            Event::Frozen { link, on: false } => {
                let over = deaf.remove(&link).unwrap_or_default();
                seen.expired_unread += over.iter().filter(|end| *end < at).count() as u64;
            }
            Event::Stored { intent, channel, .. } if h.intents[intent as usize].expire > 0 => {
                let end = at + u64::from(h.intents[intent as usize].expire) * SEC;
                let c = &h.channels[channel as usize];
                let reads = |link: &u32| c.users.is_empty() || c.users.contains(&h.links[*link as usize].user);
                deaf.iter_mut().filter(|(link, _)| reads(link)).for_each(|(_, ends)| ends.push(end));
            }
            Event::Broken { link } | Event::CloseOut { link, .. } => {
                deaf.remove(&link);
            }
            _ => {}
        }
    }
}

fn count_pages(seen: &mut Seen, h: &History) {
    for call in &h.calls {
        match (&call.request, &call.answer) {
            (ApiRequest::ConversationSync(q), Some(ApiAnswer::Conversations(list))) => {
                seen.conversation_pages += u64::from(q.page > 1 && !list.is_empty());
            }
            (ApiRequest::UserChannels { after: Some(_), .. }, Some(ApiAnswer::Channels(list))) => {
                seen.channel_pages += u64::from(!list.is_empty());
            }
            (ApiRequest::ReadList { after, .. }, Some(ApiAnswer::List { entries, .. })) => {
                seen.list_pages += u64::from(!after.is_empty() && !entries.is_empty());
            }
            _ => {}
        }
    }
}

/// Messages that were written for longer than their text is kept when nobody adds to it.
fn count_stories(seen: &mut Seen, h: &History) {
    let mut first: BTreeMap<&str, u64> = BTreeMap::new();
    let kept = STREAM_IDLE.as_nanos() as u64;
    for call in &h.calls {
        let (ApiRequest::AppendEvent(e), Some(ApiAnswer::Event(_))) = (&call.request, &call.answer) else { continue };
        let began = *first.entry(&e.client_msg_no).or_insert(call.began);
        seen.long_stories += u64::from(call.began > began + kept);
    }
}
