//! Oracles: checks that run after a simulation run and verify the server's invariants.
//!
//! Each oracle is a pure function of the recorded [`History`] and the final channel logs. Labels such as `INV-4`, and
//! citations such as "semantics 6.6", refer to `docs/spec/semantics.md`.
//!
//! Conventions that all oracles share:
//!
//! - A timeout or a lost connection means that the outcome is unknown, not that the operation failed. An oracle reports
//!   a violation only if no possible outcome explains the history.
//! - An *intent* is a message that a client or the backend wanted to send, including all its resends. In a violation
//!   message, "message 7" is the intent with index 7.
//! - Times and durations are nanoseconds of simulated time.
//! - Reason codes often appear as numbers. 1 is Success, and `wukong_proto::ReasonCode` lists the others.
//! - A *fault window* is a period in which a shard, disk or link may not have worked. Most time limits restart at the
//!   end of a fault window.
//! - The *recovery phase* is the last part of a run. Faults have stopped, and the clients do their final reads.

mod access;
mod audience;
mod availability;
mod batch_send;
mod call_deadlines;
mod canonical_channel_ids;
mod command_isolation;
mod command_sync;
mod conversation_sync;
mod cursors;
mod deduplication;
mod delivery;
mod delivery_latency;
mod disband;
mod durability;
mod fault_isolation;
mod forwarding;
mod frame_contents;
mod full_sync;
mod graceful_shutdown;
mod hooks;
mod idempotent_acks;
mod idle_timeout;
mod kick;
mod kick_disconnect;
mod list_reads;
mod log_integrity;
mod login;
mod low_disk_space;
mod majority;
mod membership_rows;
mod message_lookup;
pub mod message_sync;
mod no_echo;
mod no_persist;
mod noisy_neighbor;
mod online_query;
pub mod pagination;
mod permission_bypass;
pub mod placeholders;
mod presence;
mod recipients;
mod recv_order;
mod recv_retry;
mod restart_redelivery;
mod send_order;
mod send_progress;
mod send_refusals;
mod sendacks;
mod slow_readers;
mod stream_events;
mod system_uids;
mod unique_ids;
mod write_failure;

use crate::history::model::Maybe;
use crate::history::{ConnIx, Event, History, IntentIx, UserIx, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::Record;

/// The records that each channel's log holds on disk at the end of a run, indexed by channel.
pub type Logs = [Vec<Record>];

/// An oracle. Returns the number of items that it checked, or the first violation that it found.
///
/// A count of 0 means that the run did not exercise the invariant.
pub type Check = fn(&History, &Logs) -> Result<u64, Violation>;

/// The oracles that check every run, with their names. An oracle's name is the name of its source file.
pub const ALL: &[(&str, Check)] = &[
    ("durability", durability::check),
    ("log_integrity", log_integrity::check),
    ("deduplication", deduplication::check),
    ("idempotent_acks", idempotent_acks::check),
    ("unique_ids", unique_ids::check),
    ("sendacks", sendacks::check),
    ("send_refusals", send_refusals::check),
    ("no_echo", no_echo::check),
    ("recv_order", recv_order::check),
    ("frame_contents", frame_contents::check),
    ("recv_retry", recv_retry::check),
    ("delivery", delivery::check),
    ("delivery_latency", delivery_latency::check),
    ("slow_readers", slow_readers::check),
    ("restart_redelivery", restart_redelivery::check),
    ("noisy_neighbor", noisy_neighbor::check),
    ("login", login::check),
    ("write_failure", write_failure::check),
    ("graceful_shutdown", graceful_shutdown::check),
    ("call_deadlines", call_deadlines::check),
    ("low_disk_space", low_disk_space::check),
    ("message_sync", message_sync::check),
    ("placeholders", placeholders::check),
    ("permission_bypass", permission_bypass::check),
    ("disband", disband::check),
    ("recipients", recipients::check),
    ("audience", audience::check),
    ("access", access::check),
    ("no_persist", no_persist::check),
    ("command_isolation", command_isolation::check),
    ("kick", kick::check),
    ("kick_disconnect", kick_disconnect::check),
    ("idle_timeout", idle_timeout::check),
    ("cursors", cursors::check),
    ("membership_rows", membership_rows::check),
    ("full_sync", full_sync::check),
    ("command_sync", command_sync::check),
    ("send_order", send_order::check),
    ("canonical_channel_ids", canonical_channel_ids::check),
    ("send_progress", send_progress::check),
    ("list_reads", list_reads::check),
    ("pagination", pagination::check),
    ("online_query", online_query::check),
    ("system_uids", system_uids::check),
    ("batch_send", batch_send::check),
    ("message_lookup", message_lookup::check),
    ("conversation_sync", conversation_sync::check),
    ("stream_events", stream_events::check),
    ("stored_messages", hooks::stored_messages::check),
    ("offline_recipients", hooks::offline_recipients::check),
    ("online_status", hooks::online_status::check),
    ("stream_ends", hooks::stream_ends::check),
    ("dead_letters", hooks::dead_letters::check),
    ("interceptors", hooks::interceptors::check),
    ("sendack_latency", hooks::sendack_latency::check),
    ("forwarding", forwarding::check),
    ("availability", availability::check),
];

/// Additional oracles for clusters, each with the minimum number of nodes that it needs.
const CLUSTER_ORACLES: [(usize, (&str, Check)); 3] = [
    (2, ("minority", majority::check_minority_closes_conns)),
    (2, ("majority", majority::check_majority_elects_leaders)),
    (3, ("fault_isolation", fault_isolation::check)),
];

/// Returns the name of the oracle that reported `violation`, or `None` if the simulator reported it during the run.
#[must_use]
pub fn oracle_name(violation: &Violation) -> Option<&str> {
    Some(violation.message.strip_prefix('[')?.split_once(']')?.0)
}

/// The server's idle timeout in nanoseconds. If a connection stays open without input for longer than this, the
/// simulator records an [`Event::ConnIdle`].
pub const IDLE_TIMEOUT_NS: u64 = wukong_api::limits::IDLE_TIMEOUT.as_nanos() as u64;

/// Runs all oracles that apply to `history`.
///
/// Returns the violations in time order (at most one per oracle), and the number of items that each passing oracle
/// checked. Each violation message starts with `[oracle name]`.
#[must_use]
pub fn check_all(history: &History, logs: &Logs) -> (Vec<Violation>, Vec<(&'static str, u64)>) {
    let (mut violations, mut checked) = (Vec::new(), Vec::new());
    let cluster_oracles =
        CLUSTER_ORACLES.into_iter().filter(|(nodes, _)| history.nodes >= *nodes).map(|(_, oracle)| oracle);
    for (name, check) in ALL.iter().copied().chain(cluster_oracles) {
        match check(history, logs) {
            Ok(n) => checked.push((name, n)),
            Err(v) => violations.push(Violation { message: format!("[{name}] {}", v.message), ..v }),
        }
    }
    violations.sort_by_key(|v| v.at);
    (violations, checked)
}

/// Returns a violation of `invariant` as an error. `at` is `u64::MAX` for a violation in the final state.
fn violation<T>(invariant: &'static str, at: u64, message: String) -> Result<T, Violation> {
    Err(Violation { invariant, at, message })
}

/// One attempt to send a message, by a SEND frame or an API call, together with its result.
struct ObservedSend {
    intent: IntentIx,
    /// Earliest time at which the server can have decided the result.
    from: u64,
    /// Time of the response, or `u64::MAX` if the result is unknown.
    to: u64,
    /// Reason code of the response. `None` if there was no response, or if the API call did not wait for the result.
    reason: Option<u8>,
    /// Message id in the response, or 0 if the result is unknown.
    id: i64,
    /// Seq in the response, or 0 if the result is unknown or the response has no seq.
    seq: u64,
    /// Connection that carried the SEND. `None` for an API call.
    conn: Option<ConnIx>,
}

/// Returns all send attempts of the run.
///
/// If a connection sent an intent several times, a SENDACK may carry the result of its own SEND or of the previous
/// SEND. For a resend that got a SENDACK, `from` is therefore the time of the previous SEND.
fn observed_sends(h: &History) -> Vec<ObservedSend> {
    // By connection and intent: the times of the SENDs, and the number of SENDACKs so far.
    let mut sends: BTreeMap<(ConnIx, IntentIx), (Vec<u64>, usize)> = BTreeMap::new();
    let mut out = Vec::new();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => sends.entry((conn, intent)).or_default().0.push(*at),
            Event::AckOut { conn, intent, reason, id, seq, .. } => {
                let (times, acked) = sends.entry((conn, intent)).or_default();
                let from = times.get(acked.saturating_sub(1)).copied().unwrap_or(0);
                *acked += 1;
                out.push(ObservedSend { intent, from, to: *at, reason: Some(reason), id, seq, conn: Some(conn) });
            }
            _ => {}
        }
    }
    for ((conn, intent), (times, acked)) in sends {
        let pending = times.iter().skip(acked);
        let to_unacked = |from: &u64| ObservedSend {
            intent,
            from: *from,
            to: u64::MAX,
            reason: None,
            id: 0,
            seq: 0,
            conn: Some(conn),
        };
        out.extend(pending.map(to_unacked));
    }
    for call in &h.calls {
        let (Some(intent), ApiRequest::Send(q)) = (call.intent, &call.request) else { continue };
        // The response holds the result only if the call waited for it. The call waits if it sets `wait` or `check`, or
        // if it has both a channel and `subscribers`.
        let result = match &call.response {
            Some(ApiResponse::Sent(sent))
                if q.wait || q.check || !(q.channel_id.is_empty() || q.subscribers.is_empty()) =>
            {
                Some((sent.reason.0, sent.message_id, sent.seq))
            }
            _ => None,
        };
        let (reason, id, seq) = result.map_or((None, 0, 0), |(r, i, s)| (Some(r), i, s));
        let to = if reason.is_some() { call.ended.unwrap_or(u64::MAX) } else { u64::MAX };
        out.push(ObservedSend { intent, from: call.started, to, reason, id, seq, conn: None });
    }
    out
}

/// Returns the time at which the server first received each intent, in a SEND or an API call (`u64::MAX` if never).
fn first_read_times(h: &History) -> Vec<u64> {
    let mut first = vec![u64::MAX; h.intents.len()];
    for (at, event) in &h.events {
        if let Event::SendIn { intent, .. } = event {
            let f = &mut first[*intent as usize];
            *f = (*f).min(*at);
        }
    }
    for call in &h.calls {
        if let Some(intent) = call.intent {
            let batch = h.intents[intent as usize].batch.max(1);
            for f in &mut first[intent as usize..(intent + batch) as usize] {
                *f = (*f).min(call.started);
            }
        }
    }
    first
}

/// Returns whether `user` is a recipient of the message between `from` and `to`.
///
/// If the sender restricted the message to certain users (its *audience*), they are the recipients. Otherwise the users
/// in the message's channel are.
fn is_recipient(h: &History, intent: IntentIx, user: UserIx, from: u64, to: u64) -> Maybe {
    let i = &h.intents[intent as usize];
    match i.channel {
        _ if !i.audience.is_empty() => Maybe::from_bool(i.audience.contains(&user)),
        Some(c) => h.model().receives(h, c, user, from, to),
        None => Maybe::NO,
    }
}

/// The connections of each user, indexed by user.
struct ConnsByUser(Vec<Vec<ConnIx>>);

impl ConnsByUser {
    fn new(h: &History) -> Self {
        let mut all = vec![Vec::new(); h.users.len()];
        (0..).zip(&h.conns).for_each(|(conn, info)| all[info.user as usize].push(conn));
        Self(all)
    }

    /// Returns the connections that may receive the message, in ascending order.
    ///
    /// This is a cheap filter to apply before [`is_recipient`]. For a message without an audience in a channel with
    /// exactly two participants, it returns the connections of these two users. For any other message, it returns all
    /// connections.
    fn candidates(&self, h: &History, intent: IntentIx) -> Vec<ConnIx> {
        let i = &h.intents[intent as usize];
        let pair = i.channel.filter(|_| i.audience.is_empty()).and_then(|c| h.channels[h.origin(c) as usize].pair());
        let Some(pair) = pair else { return (0..h.conns.len() as ConnIx).collect() };
        let mut all: Vec<ConnIx> = pair.iter().flat_map(|user| &self.0[*user as usize]).copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// The lifetime of each client connection. All fields are indexed by connection.
struct ConnLifetimes {
    /// Time of the successful CONNACK. `None` if the connection never logged in.
    connected: Vec<Option<u64>>,
    /// Time at which the connection was closed or broke. `None` if it was still open at the end of the run.
    ended: Vec<Option<u64>>,
    /// Whether the client stopped reading from the connection at any time.
    frozen: Vec<bool>,
}

fn conn_lifetimes(h: &History) -> ConnLifetimes {
    let n = h.conns.len();
    let mut lifetimes = ConnLifetimes { connected: vec![None; n], ended: vec![None; n], frozen: vec![false; n] };
    for (at, event) in &h.events {
        match *event {
            Event::Connack { conn, reason: 1 } => lifetimes.connected[conn as usize] = Some(*at),
            Event::CloseOut { conn, .. } | Event::ConnBroken { conn } => {
                lifetimes.ended[conn as usize].get_or_insert(*at);
            }
            Event::Frozen { conn, on: true } => lifetimes.frozen[conn as usize] = true,
            _ => {}
        }
    }
    lifetimes
}

/// Returns whether `conn` had not ended by `at`. Does not check that it had already been opened.
fn is_open_at(lifetimes: &ConnLifetimes, conn: ConnIx, at: u64) -> bool {
    lifetimes.ended[conn as usize].is_none_or(|end| end > at)
}

#[cfg(test)]
pub(crate) mod synthetic {
    //! Helpers that build small histories for the unit tests of the oracles.

    use super::*;
    use crate::clock::SEC;
    use crate::history::{Call, ChannelIx, ConnInfo, Intent, ViolationFlags};
    use bytes::Bytes;
    use wukong_api::api::ChangeList;
    use wukong_api::api::ListChange;
    use wukong_api::ids::ChannelKey;
    use wukong_api::store::lists::ListKind;
    use wukong_proto::Text;

    /// Returns a history with the given events, whose times are in seconds.
    ///
    /// The history has the users `a` and `b`, their person channel, and three intents from `a`. Connection 0 belongs to
    /// `a`, and connection 1 to `b`.
    pub fn history(events: &[(u64, Event)]) -> History {
        let mut h = History::default();
        let (a, b) = (h.intern_user("a"), h.intern_user("b"));
        let channel = h.intern_person_channel(a, b);
        for user in [a, b] {
            h.conns.push(ConnInfo { device: user, user, version: 5, incarnation: 1, ..ConnInfo::default() });
        }
        for i in 0..3 {
            h.intents.push(Intent {
                from: a,
                device: 0,
                channel: Some(channel),
                client_seq: i + 1,
                msg_no: Text::from(format!("m{i}")),
                bytes: 8,
                ..Intent::default()
            });
        }
        h.events = vec![(0, Event::Connack { conn: 0, reason: 1 }), (0, Event::Connack { conn: 1, reason: 1 })];
        h.events.extend(events.iter().map(|(secs, e)| (secs * SEC, *e)));
        h
    }

    /// Adds a group `g` whose members are `a` and `b` from second 1 on, and addresses all intents to it. Returns the
    /// group's index.
    pub fn add_group(h: &mut History) -> ChannelIx {
        let key = ChannelKey { id: Text::from("g"), kind: 2 };
        let channel = h.intern_channel(key, Vec::new());
        let uids = vec![Text::from("a"), Text::from("b")];
        change_members(h, 0, 1, ListChange::Add(uids));
        for i in &mut h.intents {
            i.channel = Some(channel);
        }
        channel
    }

    /// Adds a successful call that changes the members of group `g`. Times are in seconds.
    pub fn change_members(h: &mut History, started: u64, ended: u64, change: ListChange) {
        let channel = ChannelKey { id: Text::from("g"), kind: 2 };
        add_call(
            h,
            started,
            ended,
            ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Members, change }),
            ApiResponse::Done,
        );
    }

    /// Adds a completed API call. Times are in seconds.
    pub fn add_call(h: &mut History, started: u64, ended: u64, request: ApiRequest, response: ApiResponse) {
        h.calls.push(Call::completed(request, started * SEC, ended * SEC, response));
    }

    /// Asserts that the oracle finds no violation and checks at least one item.
    pub fn assert_passes(check: Check, h: &History, logs: &Logs) {
        assert!(check(h, logs).unwrap() > 0, "the oracle checked nothing");
    }

    /// Asserts that the oracle reports a violation of `invariant`.
    pub fn assert_violates(check: Check, h: &History, logs: &Logs, invariant: &str) {
        let v = check(h, logs).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.message);
    }

    /// Returns the logs of a single channel that holds the first `n` intents in order.
    pub fn log(n: u64) -> Vec<Vec<Record>> {
        vec![(0..n).map(record).collect()]
    }

    /// Returns the stored record of intent `i`, with seq `i + 1` and message id `100 + i`.
    pub fn record(i: u64) -> Record {
        Record {
            seq: i + 1,
            message_id: 100 + i as i64,
            from_uid: Text::from("a"),
            client_msg_no: Text::from(format!("m{i}")),
            payload: Bytes::from(format!("{i:08x}")),
            ..Record::default()
        }
    }

    /// Returns a successful SENDACK on connection 0.
    pub fn ack(intent: u32, seq: u64) -> Event {
        Event::AckOut { conn: 0, intent, id: 99 + seq as i64, seq, reason: 1, violations: ViolationFlags::default() }
    }

    /// Returns a RECV on connection 1.
    pub fn recv(intent: u32, seq: u64) -> Event {
        let id = 99 + seq as i64;
        Event::RecvOut { conn: 1, channel: 0, seq, id, intent, dup: false, violations: ViolationFlags::default() }
    }

    /// Returns an event that stores a message in the log of channel 0.
    pub fn stored(intent: u32, seq: u64) -> Event {
        Event::Stored { channel: 0, seq, intent, id: 99 + seq as i64, node: 0 }
    }

    /// Returns a SEND on connection 0.
    pub fn send(intent: u32) -> Event {
        Event::SendIn { conn: 0, intent }
    }

    /// Asserts that the oracle passes, and checks at least one item, for `events` and a log of `rows` messages.
    pub fn assert_events_pass(check: Check, events: &[(u64, Event)], rows: u64) {
        assert!(check(&history(events), &log(rows)).unwrap() > 0, "the oracle checked nothing");
    }

    /// Asserts that the oracle reports a violation of `invariant` for `events` and a log of `rows` messages.
    pub fn assert_events_violate(check: Check, events: &[(u64, Event)], rows: u64, invariant: &str) {
        let v = check(&history(events), &log(rows)).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.message);
    }
}
