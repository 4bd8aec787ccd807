//! Counts how often a run reached the edge cases that the scenario generator aims for. The counts are computed from
//! the run's history.
//!
//! In the history, an *intent* is one message that a client or backend wants to send. A resend has the same intent as
//! the first SEND.

use crate::sometimes::Coverage;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::SEC;
use wukong_check::history::{Event, History};
use wukong_check::scenario::fault::FaultKind;
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::channel::limits::STREAM_IDLE_TIMEOUT;
use wukong_core::limits::{APPEND_BYTES_MAX, PENDING_ACK_BYTES_MAX, PENDING_ACKS_MAX};

/// Adds the edge cases found in the history `h` to `coverage`.
pub fn count_edge_cases(coverage: &mut Coverage, h: &History) {
    count_pending_acks(coverage, h);
    count_early_resends(coverage, h);
    count_expired_unread(coverage, h);
    count_pages(coverage, h);
    count_long_streams(coverage, h);
    let has_crash =
        |from: u64, to: u64| h.events.iter().any(|(at, e)| matches!(e, Event::Crash { .. }) && (from..to).contains(at));
    // Count the pauses that outlast the request timeouts (10 s) and are followed by a crash within one second.
    let is_long_pause = |(kind, from, to): &&(FaultKind, u64, u64)| *kind == FaultKind::Pause && to - from > 10 * SEC;
    coverage.long_pauses_then_crash +=
        h.faults.iter().filter(is_long_pause).filter(|(_, _, to)| has_crash(*to, to + SEC)).count() as u64;
}

/// Counts the SENDs that arrived while too many SENDs were pending, which means that they had no SENDACK yet. Three
/// limits are compared: the count and the bytes per connection, and, per channel, the size of one Raft append batch.
fn count_pending_acks(coverage: &mut Coverage, h: &History) {
    let mut pending_by_conn: BTreeMap<u32, (usize, usize)> = BTreeMap::new();
    let mut bytes_by_channel: BTreeMap<u32, usize> = BTreeMap::new();
    let mut unacked: BTreeSet<u32> = BTreeSet::new();
    for (_, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => {
                let i = &h.intents[intent as usize];
                let (count, bytes) = pending_by_conn.entry(conn).or_default();
                *count += 1;
                *bytes += i.bytes as usize;
                coverage.pending_acks_full += u64::from(*count > PENDING_ACKS_MAX);
                coverage.pending_ack_bytes_full += u64::from(*bytes > PENDING_ACK_BYTES_MAX);
                if let Some(channel) = i.channel.filter(|_| unacked.insert(intent)) {
                    let bytes = bytes_by_channel.entry(channel).or_default();
                    *bytes += i.bytes as usize;
                    coverage.append_bytes_exceeded += u64::from(*bytes > APPEND_BYTES_MAX);
                }
            }
            Event::AckOut { conn, intent, .. } => {
                let bytes = h.intents[intent as usize].bytes as usize;
                let (count, total_bytes) = pending_by_conn.entry(conn).or_default();
                *count = count.saturating_sub(1);
                *total_bytes = total_bytes.saturating_sub(bytes);
                if let Some(channel) = h.intents[intent as usize].channel.filter(|_| unacked.remove(&intent)) {
                    let total_bytes = bytes_by_channel.entry(channel).or_default();
                    *total_bytes = total_bytes.saturating_sub(bytes);
                }
            }
            Event::Crash { .. } => {
                pending_by_conn.clear();
                bytes_by_channel.clear();
                unacked.clear();
            }
            _ => {}
        }
    }
}

/// Counts resends of already stored messages that arrive after a restart, before the new process has stored any
/// message.
fn count_early_resends(coverage: &mut Coverage, h: &History) {
    let mut stored: BTreeSet<u32> = BTreeSet::new();
    let mut no_commit_since_boot = false;
    for (_, event) in &h.events {
        match *event {
            Event::Stored { intent, .. } => {
                stored.insert(intent);
                no_commit_since_boot = false;
            }
            Event::Boot { .. } => no_commit_since_boot = true,
            Event::SendIn { intent, .. } => {
                coverage.resent_before_commit += u64::from(no_commit_since_boot && stored.contains(&intent))
            }
            _ => {}
        }
    }
}

/// Counts messages that expired while a recipient was not reading from its connection.
fn count_expired_unread(coverage: &mut Coverage, h: &History) {
    let mut frozen_conns: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::Frozen { conn, on: true } => {
                frozen_conns.insert(conn, Vec::new());
            }
            Event::Frozen { conn, on: false } => {
                let expiry_times = frozen_conns.remove(&conn).unwrap_or_default();
                coverage.expired_unread += expiry_times.iter().filter(|expires_at| *expires_at < at).count() as u64;
            }
            Event::Stored { intent, channel, .. } if h.intents[intent as usize].expire > 0 => {
                let expires_at = at + u64::from(h.intents[intent as usize].expire) * SEC;
                let c = &h.channels[channel as usize];
                let is_recipient = |conn: &u32| c.users.is_empty() || c.users.contains(&h.conns[*conn as usize].user);
                frozen_conns
                    .iter_mut()
                    .filter(|(conn, _)| is_recipient(conn))
                    .for_each(|(_, expiry_times)| expiry_times.push(expires_at));
            }
            Event::ConnBroken { conn } | Event::CloseOut { conn, .. } => {
                frozen_conns.remove(&conn);
            }
            _ => {}
        }
    }
}

/// Counts the non-empty responses to paged conversation syncs, excluding first pages.
fn count_pages(coverage: &mut Coverage, h: &History) {
    for call in &h.calls {
        if let (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(list))) =
            (&call.request, &call.response)
        {
            coverage.conversation_pages += u64::from(q.page > 1 && !list.is_empty());
        }
    }
}

/// Counts the updates to long-lived streamed messages. An update (`AppendEvent`) counts if it was sent more than
/// `STREAM_IDLE_TIMEOUT` after the first update to the same message.
fn count_long_streams(coverage: &mut Coverage, h: &History) {
    let mut first_event_at: BTreeMap<&str, u64> = BTreeMap::new();
    let idle_timeout_ns = STREAM_IDLE_TIMEOUT.as_nanos() as u64;
    for call in &h.calls {
        let (ApiRequest::AppendEvent(e), Some(ApiResponse::Event(_))) = (&call.request, &call.response) else {
            continue;
        };
        let started = *first_event_at.entry(&e.client_msg_no).or_insert(call.started);
        coverage.long_streams += u64::from(call.started > started + idle_timeout_ns);
    }
}
