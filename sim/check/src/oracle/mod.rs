//! Guarantees, one file each: pure functions over a history and the logs that the disk held at the end.
//! A timeout or a lost connection means "unknown", never "did not happen".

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
mod deleted_channels;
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

/// The log of each channel, by index, as the disk held it in the end.
pub type Logs = [Vec<Record>];

/// Looks for a violation; the number of things it could judge otherwise.
pub type Check = fn(&History, &Logs) -> Result<u64, Violation>;

/// Every oracle by name.
pub const ALL: [(&str, Check); 54] = [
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
    ("permission_bypass", permission_bypass::check),
    ("disband", disband::check),
    ("recipients", recipients::check),
    ("audience", audience::check),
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
    ("deleted_channels", deleted_channels::check),
    ("stored_messages", hooks::stored_messages::check),
    ("offline_recipients", hooks::offline_recipients::check),
    ("online_status", hooks::online_status::check),
    ("stream_ends", hooks::stream_ends::check),
    ("dead_letters", hooks::dead_letters::check),
    ("interceptors", hooks::interceptors::check),
    ("sendack_latency", hooks::sendack_latency::check),
];

/// Those of clusters, each with the number of nodes that it takes.
const CLUSTER_ORACLES: [(usize, (&str, Check)); 5] = [
    (2, ("forwarding", forwarding::check)),
    (2, ("availability", availability::check)),
    (2, ("minority", majority::check_minority_closes_conns)),
    (2, ("majority", majority::check_majority_elects_leaders)),
    (3, ("fault_isolation", fault_isolation::check)),
];

/// The oracle that found a violation; none if the world did while it ran.
#[must_use]
pub fn oracle_name(violation: &Violation) -> Option<&str> {
    Some(violation.message.strip_prefix('[')?.split_once(']')?.0)
}

/// Longer silences of a connection are noted.
pub const IDLE_TIMEOUT_NS: u64 = wukong_api::limits::IDLE_TIMEOUT.as_nanos() as u64;

/// Judges a run: all violations, at most one per oracle, and how much each had to judge.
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

fn violation<T>(invariant: &'static str, at: u64, message: String) -> Result<T, Violation> {
    Err(Violation { invariant, at, message })
}

/// One judgement of a message: on a connection, or by a call that waits for it.
struct ObservedSend {
    intent: IntentIx,
    /// It was judged within this span, ns.
    from: u64,
    to: u64,
    /// None: the answer never came.
    reason: Option<u8>,
    id: i64,
    seq: u64,
    conn: Option<ConnIx>,
}

/// Every judgement of the run. Of several SENDs of one intent on a connection an answer belongs to its own, or to the one before.
fn observed_sends(h: &History) -> Vec<ObservedSend> {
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

/// When each intent was first read, on any connection or by any call.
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

/// Who a message is for: those it names, or whoever may be in its channel within the span.
fn is_recipient(h: &History, intent: IntentIx, user: UserIx, from: u64, to: u64) -> Maybe {
    let i = &h.intents[intent as usize];
    match i.channel {
        _ if !i.audience.is_empty() => Maybe::from_bool(i.audience.contains(&user)),
        Some(c) => h.model().receives(h, c, user, from, to),
        None => Maybe::NO,
    }
}

/// The connections of each user.
struct ConnsByUser(Vec<Vec<ConnIx>>);

impl ConnsByUser {
    fn new(h: &History) -> Self {
        let mut all = vec![Vec::new(); h.users.len()];
        (0..).zip(&h.conns).for_each(|(conn, info)| all[info.user as usize].push(conn));
        Self(all)
    }

    /// In order, those of everybody whom [`recipient`] does not rule out at once.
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

/// When each connection began to be served, and when it ended.
struct ConnLifetimes {
    connected: Vec<Option<u64>>,
    ended: Vec<Option<u64>>,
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

/// Links of the process that ends at the last crash or still runs are compared by their end only.
fn is_open_at(lifetimes: &ConnLifetimes, conn: ConnIx, at: u64) -> bool {
    lifetimes.ended[conn as usize].is_none_or(|end| end > at)
}

#[cfg(test)]
pub(crate) mod synthetic {
    //! Histories made by hand.

    use super::*;
    use crate::clock::SEC;
    use crate::history::{Call, ChannelIx, ConnInfo, Intent, ViolationFlags};
    use bytes::Bytes;
    use wukong_api::api::ListChange;
    use wukong_api::ids::ChannelKey;
    use wukong_api::store::lists::ListKind;
    use wukong_proto::Text;

    /// Two users, one channel, two connections (0 of the sender, 1 of the receiver), three messages.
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

    /// A group `g` of which both are members from the first second on; its channel.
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

    /// A change of the members of `g` that was answered; times are seconds.
    pub fn change_members(h: &mut History, started: u64, ended: u64, change: ListChange) {
        let channel = ChannelKey { id: Text::from("g"), kind: 2 };
        add_call(
            h,
            started,
            ended,
            ApiRequest::ChangeList { channel, list: ListKind::Members, change },
            ApiResponse::Done,
        );
    }

    pub fn add_call(h: &mut History, started: u64, ended: u64, request: ApiRequest, response: ApiResponse) {
        h.calls.push(Call::completed(request, started * SEC, ended * SEC, response));
    }

    /// The same as `good` and `bad`, of a history that was worked on.
    pub fn assert_passes(check: Check, h: &History, logs: &Logs) {
        assert!(check(h, logs).unwrap() > 0, "vacuous");
    }

    pub fn assert_violates(check: Check, h: &History, logs: &Logs, invariant: &str) {
        let v = check(h, logs).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.message);
    }

    /// The log that holds messages 0, 1, … in order.
    pub fn log(n: u64) -> Vec<Vec<Record>> {
        vec![(0..n).map(record).collect()]
    }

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

    pub fn ack(intent: u32, seq: u64) -> Event {
        Event::AckOut { conn: 0, intent, id: 99 + seq as i64, seq, reason: 1, violations: ViolationFlags::default() }
    }

    pub fn recv(intent: u32, seq: u64) -> Event {
        let id = 99 + seq as i64;
        Event::RecvOut { conn: 1, channel: 0, seq, id, intent, dup: false, violations: ViolationFlags::default() }
    }

    pub fn stored(intent: u32, seq: u64) -> Event {
        Event::Stored { channel: 0, seq, intent, id: 99 + seq as i64, node: 0 }
    }

    pub fn send(intent: u32) -> Event {
        Event::SendIn { conn: 0, intent }
    }

    pub fn assert_events_pass(check: Check, events: &[(u64, Event)], rows: u64) {
        assert!(check(&history(events), &log(rows)).unwrap() > 0, "vacuous");
    }

    pub fn assert_events_violate(check: Check, events: &[(u64, Event)], rows: u64, invariant: &str) {
        let v = check(&history(events), &log(rows)).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.message);
    }
}
