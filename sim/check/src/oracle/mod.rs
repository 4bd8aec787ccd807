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
//!   end of a fault window. Only the windows of the nodes and slots that an operation needs (its *scope*) count.
//! - The *recovery phase* is the last part of a run. Faults have stopped, and the clients do their final reads.

mod availability;
mod byte_budget;
mod call_deadlines;
mod command_isolation;
mod command_sync;
mod deduplication;
mod delivery;
mod delivery_latency;
mod durability;
mod error_causes;
mod failover;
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
mod no_echo;
mod no_persist;
mod noisy_neighbor;
mod online_query;
mod pings;
mod presence;
mod recipients;
mod recv_order;
mod recv_retry;
mod registry;
mod rejected_sends;
mod rejections;
mod restart_redelivery;
mod send_order;
mod send_progress;
mod send_refusals;
mod send_retries;
mod sendacks;
mod sessions;
mod slow_readers;
mod stream_events;
mod unique_ids;
mod write_failure;
mod zone_loss;

pub use crate::history::Cases;
pub use hooks::interceptors::InterceptorCalls;
pub use registry::{ALL, Oracle};

use crate::history::conn_lifetimes::{ConnLifetimes, conn_lifetimes};
use crate::history::model::Maybe;
use crate::history::{BACKEND, Intent};
use crate::history::{ConnIx, Event, History, IntentIx, Subject, UserIx, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::channel::person_key;
use wukong_api::ids::kind;
use wukong_api::store::Record;
use wukong_api::store::lists::ListKind;
use wukong_proto::ReasonCode;

/// The records that each channel's log holds on disk at the end of a run, indexed by channel.
pub type Logs = [Vec<Record>];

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
/// Returns the violations in time order (at most one per oracle), and the cases of each passing oracle. Each violation
/// message starts with `[oracle name]`.
#[must_use]
pub fn check_all(history: &History, logs: &Logs) -> (Vec<Violation>, Vec<(&'static str, Cases)>) {
    let mut violations = Vec::new();
    let mut cases = Vec::new();
    for oracle in ALL.iter().filter(|oracle| history.nodes.max(1) >= oracle.nodes_min) {
        match oracle.check(history, logs) {
            Ok(count) => cases.push((oracle.name, count)),
            Err(v) => violations.push(Violation { message: format!("[{}] {}", oracle.name, v.message), ..v }),
        }
    }
    violations.sort_by_key(|v| v.at);
    (violations, cases)
}

/// Returns a violation of `invariant` as an error. `at` is `u64::MAX` for a violation in the final state.
fn violation<T>(invariant: &'static str, at: u64, message: String) -> Result<T, Violation> {
    Err(Violation::new(invariant, at, message))
}

/// Like [`violation`], with the messages or calls that explain it.
fn violation_about<T>(invariant: &'static str, at: u64, message: String, subjects: &[Subject]) -> Result<T, Violation> {
    Err(Violation { subjects: subjects.to_vec(), ..Violation::new(invariant, at, message) })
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
    /// Index of the node that received the SEND or the API call.
    node: u8,
    /// Whether the response guarantees that this attempt had no effect.
    is_rejected: bool,
}

/// Returns whether `reason` guarantees that a SEND had no effect.
fn is_rejection(reason: ReasonCode) -> bool {
    !matches!(reason, ReasonCode::SUCCESS | ReasonCode::SYSTEM_ERROR)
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
                let node = h.conns[conn as usize].node();
                let is_rejected = is_rejection(ReasonCode(reason));
                let reason = Some(reason);
                let conn = Some(conn);
                out.push(ObservedSend { intent, from, to: *at, reason, id, seq, conn, node, is_rejected });
            }
            _ => {}
        }
    }
    for ((conn, intent), (times, acked)) in sends {
        let node = h.conns[conn as usize].node();
        let conn = Some(conn);
        let to = u64::MAX;
        for from in times.into_iter().skip(acked) {
            out.push(ObservedSend { intent, from, to, reason: None, id: 0, seq: 0, conn, node, is_rejected: false });
        }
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
        let is_rejected =
            call.was_rejected() || matches!(&call.response, Some(ApiResponse::Sent(sent)) if is_rejection(sent.reason));
        let from = call.started;
        let node = call.node as u8;
        out.push(ObservedSend { intent, from, to, reason, id, seq, conn: None, node, is_rejected });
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
            let f = &mut first[intent as usize];
            *f = (*f).min(call.started);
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

/// Returns whether a message is a command to a group from a sender whom `user` may have blocked in `from..=to`.
fn may_be_blocked_command(h: &History, intent: &Intent, user: UserIx, (from, to): (u64, u64)) -> bool {
    let is_in_group = intent.channel.is_some_and(|c| !kind::is_two_party(h.channels[c as usize].key.kind));
    let is_from_user = intent.device != BACKEND || intent.check_permissions;
    if !intent.flags.sync_once() || !is_in_group || !is_from_user {
        return false;
    }
    let lists = person_key(&h.users[user as usize]);
    h.model().on_list(&lists, ListKind::Denied, &h.users[intent.from as usize], from, to).yes
}

/// Returns whether the message must be pushed to `user`, as far as the lists in `from..=to` decide that.
fn must_be_pushed(h: &History, intent: IntentIx, user: UserIx, from: u64, to: u64) -> bool {
    let message = &h.intents[intent as usize];
    is_recipient(h, intent, user, from, to).is_certain() && !may_be_blocked_command(h, message, user, (from, to))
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

/// Returns whether `conn` had not ended by `at`. Does not check that it had already been opened.
fn is_open_at(lifetimes: &ConnLifetimes, conn: ConnIx, at: u64) -> bool {
    lifetimes.ended[conn as usize].is_none_or(|end| end > at)
}

#[cfg(test)]
pub(crate) mod synthetic {
    //! Helpers that build small histories for the unit tests of the oracles.

    use super::*;
    use crate::clock::SEC;
    use crate::history::cluster::FaultSite;
    use crate::history::{Call, ChannelIx, ConnInfo, Intent, ViolationFlags};
    use crate::scenario::fault::FaultKind;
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
            let device_id = "dev".into();
            h.conns.push(ConnInfo { device: user, device_id, user, version: 5, incarnation: 1, ..ConnInfo::default() });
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

    /// The function of an oracle that counts its cases as `T`.
    pub trait Check<T>: Fn(&History, &Logs) -> Result<T, Violation> {}

    impl<T, F: Fn(&History, &Logs) -> Result<T, Violation>> Check<T> for F {}

    /// Like [`history`], but for three nodes with one slot, which `leader` leads. Both connections are at node 0.
    pub fn cluster_history(leader: u8, events: &[(u64, Event)]) -> History {
        History { nodes: 3, slots: 1, leader_changes: vec![(0, 0, leader, true)], ..history(events) }
    }

    /// Adds a fault at `site`. Times are in seconds.
    pub fn add_fault(h: &mut History, kind: FaultKind, from: u64, to: u64, site: FaultSite) {
        h.faults.push((kind, from * SEC, to * SEC));
        h.set_fault_site(site);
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
    pub fn assert_passes<T: Into<Cases>>(check: impl Check<T>, h: &History, logs: &Logs) {
        assert!(check(h, logs).unwrap().into().checked > 0, "the oracle checked nothing");
    }

    /// Asserts that the oracle finds no violation because it exempts the only case.
    pub fn assert_exempts(check: impl Check<Cases>, h: &History, logs: &Logs) {
        assert_eq!(check(h, logs), Ok(Cases { checked: 0, exempted: 1 }));
    }

    /// Asserts that the oracle reports a violation of `invariant`.
    pub fn assert_violates<T: std::fmt::Debug>(check: impl Check<T>, h: &History, logs: &Logs, invariant: &str) {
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

    /// Returns a SENDACK on connection 0 that gives `reason` for intent 0.
    pub fn refusal(reason: u8) -> Event {
        Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason, violations: ViolationFlags::default() }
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
    pub fn assert_events_pass<T: Into<Cases>>(check: impl Check<T>, events: &[(u64, Event)], rows: u64) {
        assert_passes(check, &history(events), &log(rows));
    }

    /// Asserts that the oracle reports a violation of `invariant` for `events` and a log of `rows` messages.
    pub fn assert_events_violate<T: std::fmt::Debug>(
        check: impl Check<T>,
        events: &[(u64, Event)],
        rows: u64,
        invariant: &str,
    ) {
        assert_violates(check, &history(events), &log(rows), invariant);
    }
}
