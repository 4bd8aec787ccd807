//! Prepares a history in which channels were deleted and recreated for the oracles.
//!
//! Each ended generation becomes a separate channel in the history, and each read is assigned to one generation. The
//! oracles can then check every generation like an ordinary channel.

use crate::history::{Call, ChannelIx, Event, History};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::Record;

/// A channel generation whose deletion was proposed.
#[derive(Clone, Debug)]
pub struct EndedGeneration {
    /// The channel that the generation belongs to.
    pub channel: ChannelIx,
    /// Time at which the deletion was proposed, in nanoseconds.
    pub at: u64,
    /// The messages committed in this generation.
    pub log: Vec<Record>,
}

/// A successful acknowledgment of a stored message, sent to a client or an API caller.
struct Ack {
    at: u64,
    generation: ChannelIx,
    seq: u64,
}

/// Adds each ended generation to `h.channels` and `logs` as a separate channel.
///
/// Also rewrites the [`Call::bounds`] of deleted channels to match the generation that each call may have seen.
pub fn split(h: &mut History, logs: &mut Vec<Vec<Record>>, ended: Vec<EndedGeneration>) {
    for EndedGeneration { channel, at, log } in ended {
        let (generation, delete_started) = (h.channels.len() as ChannelIx, earliest_delete_start(h, channel, at));
        h.generation_by_message.extend(log.iter().map(|r| (r.message_id, generation)));
        h.generation_ends.insert(generation, delete_started);
        h.deleted.insert(channel);
        h.channels.push(h.channels[channel as usize].clone());
        logs.push(log);
    }
    let acks = acks_by_channel(h);
    for call in 0..h.calls.len() {
        for index in 0..h.calls[call].bounds.len() {
            let bounds = h.calls[call].bounds[index];
            if let Some(acks) = acks.get(&bounds.0) {
                h.calls[call].bounds[index] = resolve_bounds(h, logs, &h.calls[call], bounds, acks);
            }
        }
    }
}

/// Returns the intents that were deleted with their channel before they were acknowledged, and then stored again by a
/// retry.
#[must_use]
pub fn stored_again(h: &History) -> BTreeSet<u32> {
    let (mut deleted, mut acked, mut again) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for (_, event) in h.events.iter().take_while(|_| !h.deleted.is_empty()) {
        if let Event::AckOut { intent, reason: 1, .. } = *event {
            acked.insert(intent);
        }
        let Event::Stored { intent, id, .. } = *event else { continue };
        if acked.contains(&intent) {
            continue;
        }
        let generation = h.generation_by_message.get(&id);
        if deleted.get(&intent).is_some_and(|first| Some(*first) != generation) {
            again.insert(intent);
        } else if let Some(generation) = generation {
            deleted.insert(intent, generation);
        }
    }
    again
}

/// Returns the start time of the earliest call that may have caused the deletion proposed at time `proposed`.
///
/// Calls that returned an error are included, because they may still take effect.
fn earliest_delete_start(h: &History, channel: ChannelIx, proposed: u64) -> u64 {
    let id = &h.channels[channel as usize].key.id;
    let deletes = |c: &&Call| matches!(&c.request, ApiRequest::DeleteChannel { channel_id, .. } if channel_id == id);
    let was_done = |c: &&Call| matches!(c.response, Some(ApiResponse::Done)) && c.ended < Some(proposed);
    h.calls.iter().filter(deletes).filter(|c| !was_done(c)).map(|c| c.started).fold(proposed, u64::min)
}

/// Returns the acknowledgments of each deleted channel, sorted by time.
fn acks_by_channel(h: &History) -> BTreeMap<ChannelIx, Vec<Ack>> {
    let mut all: BTreeMap<ChannelIx, Vec<Ack>> = h.deleted.iter().map(|c| (*c, Vec::new())).collect();
    let to_clients = h.events.iter().filter_map(|(at, event)| match *event {
        Event::AckOut { intent, id, seq, reason: 1, .. } => Some((*at, intent, id, seq)),
        _ => None,
    });
    let to_callers = h.calls.iter().filter_map(|call| match &call.response {
        Some(ApiResponse::Sent(sent)) => Some((call.ended?, call.intent?, sent.message_id, sent.seq)),
        _ => None,
    });
    for (at, intent, id, seq) in to_clients.chain(to_callers).filter(|(.., seq)| *seq > 0) {
        let Some(channel) = h.intents[intent as usize].channel else { continue };
        if let Some(acks) = all.get_mut(&channel) {
            acks.push(Ack { at, generation: h.generation(channel, id), seq });
        }
    }
    all.values_mut().for_each(|acks| acks.sort_by_key(|ack| ack.at));
    all
}

/// Computes the entry of [`Call::bounds`] for a deleted channel.
///
/// If a read returned messages, they identify the generation. Otherwise this uses the generation of the last
/// acknowledgment before the call or, if there is none, the first generation that outlasts the call.
fn resolve_bounds(
    h: &History,
    logs: &[Vec<Record>],
    call: &Call,
    (channel, _, high): (ChannelIx, u64, u64),
    acks: &[Ack],
) -> (ChannelIx, u64, u64) {
    let before = &acks[..acks.partition_point(|ack| ack.at < call.started)];
    let outlasts_call = |generation: ChannelIx| {
        h.generation_ends.get(&generation).is_none_or(|end| call.ended.is_some_and(|at| at < *end))
    };
    let (is_read, returned) = match &call.response {
        Some(ApiResponse::Messages(page)) => (true, page.messages.first()),
        Some(ApiResponse::Conversations(list)) => {
            let own = list.iter().find(|c| c.stored_id == h.channels[channel as usize].key.id);
            (true, own.and_then(|c| c.recents.first()))
        }
        _ => (false, None),
    };
    let returned = returned.map(|r| h.generation(channel, r.message_id));
    let acked = before.iter().rfind(|ack| outlasts_call(ack.generation)).or(before.last()).map(|ack| ack.generation);
    let ended = || h.generation_ends.keys().copied().filter(|e| h.channel_of_generation(*e) == channel);
    let first_outlasting = || ended().filter(|e| outlasts_call(*e)).min_by_key(|e| h.generation_ends[e]);
    let generation = returned.or(acked).or_else(first_outlasting).unwrap_or(channel);
    // A call that is concurrent with a deletion may return nothing.
    let required =
        before.iter().filter(|ack| ack.generation == generation && (returned.is_some() || outlasts_call(generation)));
    let low = required.map(|ack| ack.seq).max().unwrap_or(0);
    // The messages that the call read may have been deleted from the disks before the response was sent.
    let deleted = ended().filter(|e| !outlasts_call(*e) && (*e == generation || !is_read));
    let high = deleted.map(|e| logs[e as usize].len() as u64).fold(high, u64::max);
    (if is_read { generation } else { channel }, low, high)
}

#[cfg(test)]
mod tests;
