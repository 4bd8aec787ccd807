//! Adapts the history of a run that deletes and recreates channels, so that the oracles can check it.
//!
//! Deleting a channel ends its current *generation*. If the channel is recreated, a new generation starts with an empty
//! log. This module turns each ended generation into a separate channel of the history, and assigns each read to one
//! generation. The oracles can then check every generation like an ordinary channel.

use crate::history::{Call, ChannelIx, Event, History};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::Record;

/// A channel generation that ended because the deletion of the channel was proposed to the slot's Raft group.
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
/// Also rewrites the [`Call::bounds`] entries of deleted channels, to match the generation that each call may have
/// seen. Such an entry is `(channel, low, high)`: the last seq that the call sees in the channel must be in
/// `low..=high`.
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

/// Returns the intents (messages that a client wanted to send) that were stored in two generations before a SENDACK.
///
/// This happens if a message is stored, its channel is deleted before the SENDACK, and a retry stores the message
/// again.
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
/// Failed calls are also considered, because a failed call may still take effect after its response.
fn earliest_delete_start(h: &History, channel: ChannelIx, proposed: u64) -> u64 {
    let id = &h.channels[channel as usize].key.id;
    let deletes = |c: &&Call| matches!(&c.request, ApiRequest::DeleteChannel { channel_id, .. } if channel_id == id);
    let was_done = |c: &&Call| matches!(c.response, Some(ApiResponse::Done)) && c.ended < Some(proposed);
    h.calls.iter().filter(deletes).filter(|c| !was_done(c)).map(|c| c.started).fold(proposed, u64::min)
}

/// Returns the message acknowledgments of each channel that was deleted at least once, sorted by time.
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

/// Computes the entry of [`Call::bounds`] for a channel that was deleted at least once.
///
/// The bounds refer to one generation, which is chosen by the first of these rules that applies:
///
/// 1. The generation of the messages that the call returned.
/// 2. The generation of the last acknowledgment before the call. Generations that still exist when the call ends are
///    preferred.
/// 3. The oldest generation that still exists when the call ends.
///
/// For a read, the returned entry names that generation. For any other call, it still names `channel`.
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
    // An acknowledged message need not be visible if the call returned nothing and its generation may have been deleted
    // before the call ended.
    let required =
        before.iter().filter(|ack| ack.generation == generation && (returned.is_some() || outlasts_call(generation)));
    let low = required.map(|ack| ack.seq).max().unwrap_or(0);
    // `high` is the last seq that was on disk when the response was sent. A deletion may have removed messages after
    // the call read them but before the response. Therefore raise `high` to the length of the deleted log.
    let deleted = ended().filter(|e| !outlasts_call(*e) && (*e == generation || !is_read));
    let high = deleted.map(|e| logs[e as usize].len() as u64).fold(high, u64::max);
    (if is_read { generation } else { channel }, low, high)
}

#[cfg(test)]
mod tests;
