//! Checks the messages, stream events and hints that the server pushes to the devices of the request workload.
//!
//! A user gets only what that user may see, never the content of a recalled message, and a hint only after opting in.
//! A connection that stays open gets every message for which its user is a recipient.

use super::calls::abbreviate;
use super::execution::Model;
use super::rules::send::destination;
use super::state::{Channel, Deleted, Log, Updates};
use super::subscriptions::Subscriptions;
use super::{Oracle, Window};
use crate::clock::SEC;
use crate::history::conn_lifetimes::conn_lifetimes;
use crate::history::requests::{RequestCall, StoredMessage};
use crate::history::{ConnIx, Violation};
use std::collections::{BTreeMap, VecDeque};
use wukong_api::api::{ApiRequest, ChangeList, ListChange, SendRequest};
use wukong_api::ids::access::resolve;
use wukong_api::ids::channel::base_key;
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_api::store::updates::{DELETED_VERSION, RECALLED_PAYLOAD};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Event, Frame, Recv, Text, mark_read};

/// The time without faults within which a hint follows its cause.
const HINT_DELAY_MAX: u64 = 3 * SEC;

/// The time without faults within which all shards stop sending a deleted message.
const INVALIDATION_DELAY_MAX: u64 = 3 * SEC;

/// The description of a wrong frame.
pub(super) type Problem = &'static str;

/// The frames that one connection has received so far.
#[derive(Default)]
pub(super) struct Connection {
    uid: Text,
    subscriptions: Subscriptions,
    /// The opt-ins and opt-outs without a response.
    requested: VecDeque<(HintTopic, bool)>,
    enabled: BTreeMap<HintTopic, bool>,
    /// The time of the first RECV of each message, by channel and seq.
    received: BTreeMap<ChannelKey, BTreeMap<u64, u64>>,
}

impl Model<'_> {
    /// Returns whether the message `seq` is pushed to `uid`, assuming that it has no audience.
    pub fn is_recipient(&self, uid: &Text, key: &ChannelKey, seq: u64) -> bool {
        self.authorize_user(uid, key, Action::Receive).is_ok_and(|floor| seq > floor)
    }
}

impl Oracle<'_> {
    /// Returns the period before `at` in which a node may not have learned of a change, because it was unreachable.
    pub fn stale_window(&self, at: u64) -> Window {
        let is_disrupted =
            self.h.exempts("MODEL: unreachable node", self.faults.is_disrupted(at.saturating_sub(SEC), at));
        (if is_disrupted { self.faults.completed_before(at, SEC) } else { at.saturating_sub(1) }, at)
    }

    /// Returns the start of the first call that has sent a message.
    pub fn sent_at(&self, stored: &StoredMessage) -> u64 {
        let actor = stored.record.notice().map(|notice| notice.actor);
        // A call that was complete before the first write of a notice has not caused it.
        let is_open = |call: &RequestCall| self.deadlines(call, call.has_failed()).1 >= stored.at;
        let has_sent = |call: &&RequestCall| match &call.request {
            ApiRequest::Send(send) => send.payload == stored.record.payload,
            ApiRequest::SendBatch(batch) => batch.payload == stored.record.payload,
            ApiRequest::CreateGroup(create) => actor.as_ref() == Some(&create.owner) && is_open(call),
            ApiRequest::ChangeGroup(change) => actor.is_some() && actor.as_ref() == change.actor.uid() && is_open(call),
            _ => false,
        };
        self.h.requests.calls.iter().find(has_sent).map_or(0, |call| call.started)
    }

    /// Returns whether `payload` is a version of a message, and not one that a recall has removed by the time `at`.
    pub fn is_valid_content(&self, key: &ChannelKey, stored: &StoredMessage, payload: &[u8], at: u64) -> bool {
        self.could(self.stale_window(at), |m| {
            let update = m.get::<Updates>(key).get(&stored.record.seq).cloned().unwrap_or_default();
            let is_version = stored.record.payload == payload || update.edits.iter().any(|(_, edit)| edit == payload);
            if update.is_recalled { payload == RECALLED_PAYLOAD } else { is_version }
        })
    }
}

impl Connection {
    /// Returns whether the user may have seen the message `stored` at some moment of `window`.
    fn may_see(&self, oracle: &Oracle<'_>, key: &ChannelKey, stored: &StoredMessage, window: Window) -> bool {
        let record = &stored.record;
        if record.audience().is_empty() {
            self.may_follow(oracle, key, record.seq, window)
        } else {
            record.is_visible_to(&self.uid)
        }
    }

    fn may_follow(&self, oracle: &Oracle<'_>, key: &ChannelKey, seq: u64, window: Window) -> bool {
        let is_viewer = |m: &Model<'_>| m.authorize_user(&self.uid, key, Action::Subscribe).is_ok();
        // In an open channel, a member may also read the messages from before the join.
        let is_reader = |m: &Model<'_>| m.authorize_user(&self.uid, key, Action::Read).is_ok_and(|floor| seq > floor);
        oracle.could(window, |m| m.is_recipient(&self.uid, key, u64::MAX) && is_reader(m))
            || (self.subscriptions.overlaps(key, window) && oracle.could(window, is_viewer))
    }

    fn on_recv(&mut self, oracle: &Oracle<'_>, recv: &Recv, at: u64) -> Result<(), Problem> {
        if recv.flags.no_persist() {
            return self.on_transient(oracle, recv, at);
        }
        let &(key, stored) = oracle.messages.get(&recv.message_id).ok_or("a message that is not stored")?;
        let window = (oracle.sent_at(stored), at);
        let is_at_seq = |m: &Model<'_>| {
            m.get::<Log>(key).get(recv.message_seq as usize - 1).is_some_and(|s| s.record.message_id == recv.message_id)
        };
        if recv.message_seq == 0 || !oracle.could(window, is_at_seq) {
            return Err("a message with a wrong seq");
        }
        if !self.may_see(oracle, key, stored, window) {
            return Err("a message that is hidden from its user");
        }
        let is_blocked = |m: &Model<'_>| m.is_blocked_command(&self.uid, key, &stored.record);
        if stored.record.from_uid != self.uid && oracle.always(window, is_blocked) {
            return Err("a command of a blocked sender");
        }
        if !oracle.is_valid_content(key, stored, &recv.payload, at) {
            return Err("a recalled or wrong payload");
        }
        let deleted_by = (oracle.faults.completed_before(at, INVALIDATION_DELAY_MAX), at);
        if oracle.always(deleted_by, |m| m.get::<Deleted>(key).contains(&recv.message_seq)) {
            return Err("a deleted message");
        }
        let received = self.received.entry(key.clone()).or_default();
        let is_repeated = received.contains_key(&recv.message_seq);
        received.entry(recv.message_seq).or_insert(at);
        let is_subscribed = self.subscriptions.covers(key, (window.0, u64::MAX));
        if is_repeated && !recv.flags.dup() && is_subscribed { Err("a second copy") } else { Ok(()) }
    }

    /// Returns whether a block certainly hides the transient message of `send` during `window`.
    fn has_blocked_command(&self, oracle: &Oracle<'_>, key: &ChannelKey, send: &SendRequest, window: Window) -> bool {
        let from_uid = send.from_uid.clone();
        let record = Record { from_uid, flags: send.flags, by_backend: !send.check, ..Record::default() };
        // Subscribers are filtered from feature level 2, with a cache that a block invalidates.
        let may_be_unfiltered = oracle.h.requests.has_upgrade && self.subscriptions.overlaps(&base_key(key), window);
        let since = oracle.faults.completed_before(window.0, INVALIDATION_DELAY_MAX);
        record.from_uid != self.uid
            && !may_be_unfiltered
            && oracle.always((since, window.1), |m| m.is_blocked_command(&self.uid, key, &record))
    }

    fn on_transient(&self, oracle: &Oracle<'_>, recv: &Recv, at: u64) -> Result<(), Problem> {
        let is_justified = |call: &RequestCall| match &call.request {
            ApiRequest::Send(send) if send.payload == recv.payload && !send.subscribers.is_empty() => {
                send.subscribers.contains(&self.uid) || send.from_uid == self.uid
            }
            ApiRequest::Send(send) if send.payload == recv.payload => destination(send).is_ok_and(|key| {
                self.may_follow(oracle, &base_key(&key), u64::MAX, (call.started, at))
                    && !self.has_blocked_command(oracle, &key, send, (call.started, at))
            }),
            ApiRequest::SendBatch(batch) if batch.payload == recv.payload => {
                batch.subscribers.contains(&self.uid) || batch.from_uid == self.uid
            }
            _ => false,
        };
        if oracle.h.requests.calls.iter().any(is_justified) { Ok(()) } else { Err("a message for other users") }
    }

    fn on_event(&mut self, oracle: &Oracle<'_>, event: &Event, at: u64) -> Result<(), Problem> {
        if let Some(request) = HintTopic::parse_enable(event) {
            self.requested.push_back(request);
            return Ok(());
        }
        if let Some((id, kind, hint)) = Hint::parse(event) {
            // A hint without an ID was sent as a command. A connection gets those only before it opts in or out.
            if self.enabled.get(&hint.topic()) != (!event.id.is_empty()).then_some(&true) {
                return Err("a hint without an opt-in");
            }
            let key = resolve(&self.uid, &id, kind).map_err(|_| "a hint about a foreign channel")?;
            return if self.is_justified(oracle, &key, &hint, at) { Ok(()) } else { Err("a wrong or secret hint") };
        }
        // The ID of an event is unique only within its message.
        let data: serde_json::Value = serde_json::from_slice(&event.data).unwrap_or_default();
        let is_source = |call: &&RequestCall| match &call.request {
            ApiRequest::AppendEvent(e) => e.event_id == event.id && data["client_msg_no"] == *e.client_msg_no,
            _ => false,
        };
        if let Some(call) = oracle.h.requests.calls.iter().find(is_source) {
            return self.on_stream_event(oracle, call, at);
        }
        let (topic, is_on) = self.requested.pop_front().ok_or("an event that no call has sent")?;
        self.enabled.insert(topic, is_on);
        let ready = topic.ready_event(is_on);
        let is_offer = is_on && topic == HintTopic::ReadReceipts && event.data == mark_read::READY_DATA;
        if ready.kind == event.kind && (is_offer || ready.data == event.data) {
            Ok(())
        } else {
            Err("a wrong opt-in response")
        }
    }

    fn on_stream_event(&self, oracle: &Oracle<'_>, call: &RequestCall, at: u64) -> Result<(), Problem> {
        let ApiRequest::AppendEvent(event) = &call.request else { return Ok(()) };
        let is_visible = oracle.messages.values().any(|(key, stored)| {
            let is_recalled =
                |m: &Model<'_>| m.get::<Updates>(*key).get(&stored.record.seq).is_some_and(|u| u.is_recalled);
            stored.record.client_msg_no == event.client_msg_no
                && self.may_see(oracle, key, stored, (call.started, at))
                && !oracle.always(oracle.stale_window(at), is_recalled)
        });
        if is_visible { Ok(()) } else { Err("an event of a hidden or recalled message") }
    }

    /// Returns whether only its author has tried to recall `stored`, while this user's block applied to the channel.
    fn is_blocked_recall(&self, oracle: &Oracle<'_>, key: &ChannelKey, stored: &StoredMessage, at: u64) -> bool {
        let author = &stored.record.from_uid;
        let mut recalls = oracle.h.requests.calls.iter().filter_map(|call| match &call.request {
            ApiRequest::UpdateMessage(update) if update.message_id == stored.record.message_id => Some((call, update)),
            _ => None,
        });
        let is_blocked = |m: &Model<'_>| m.user(&self.uid).denied.contains(author) && !m.is_system_account(author);
        *author != self.uid
            && kind::counterpart(key, author) == Some(self.uid.as_str())
            && recalls.all(|(call, update)| {
                let is_by_author = update.author_rule.is_some() && update.locator.actor.is_user(author);
                call.started >= at || (is_by_author && oracle.always((call.started, at), is_blocked))
            })
    }

    fn is_justified(&self, oracle: &Oracle<'_>, key: &ChannelKey, hint: &Hint, at: u64) -> bool {
        let uid = &self.uid;
        let window = (oracle.faults.completed_before(at, HINT_DELAY_MAX), at);
        let seq = hint.message_seq();
        let copies = oracle.h.requests.stored.get(key).and_then(|log| log.get(&seq));
        let is_visible = || copies.into_iter().flatten().any(|stored| self.may_see(oracle, key, stored, window));
        match *hint {
            Hint::MessageUpdated { version: DELETED_VERSION, .. } => {
                is_visible() && oracle.could(window, |m| m.get::<Deleted>(key).contains(&seq))
            }
            Hint::MessageUpdated { version, recalled, .. } => {
                let has_version = |m: &Model<'_>| {
                    m.get::<Updates>(key)
                        .get(&seq)
                        .is_some_and(|u| u.version() >= version && (u.is_recalled || !recalled))
                };
                let is_own = copies.into_iter().flatten().any(|stored| stored.record.from_uid == *uid);
                let is_secret = || copies.into_iter().flatten().any(|s| self.is_blocked_recall(oracle, key, s, at));
                (is_visible() || (is_own && recalled))
                    && oracle.could(window, has_version)
                    && !(recalled && is_secret())
            }
            Hint::ReactionsChanged { .. } | Hint::PinsChanged { .. } | Hint::StreamEnded { .. } => is_visible(),
            Hint::MessageRead { .. } => {
                oracle.could(window, |m| m.authorize_user(uid, key, Action::ReadReceipts).is_ok())
            }
            Hint::ChannelUpdated if key.kind == wukong_api::ids::channel_type::PERSON => {
                let peer = wukong_api::ids::channel::peer(&key.id, uid);
                oracle.h.requests.calls.iter().take_while(|call| call.started <= at).any(
                    |call| matches!(&call.request, ApiRequest::SetUserProfile(set) if Some(set.uid.as_str()) == peer),
                )
            }
            Hint::ChannelUpdated | Hint::MembersChanged => {
                let removes = |call: &RequestCall| match &call.request {
                    ApiRequest::ChangeList(ChangeList { channel, change: ListChange::Remove(uids), .. }) => {
                        channel == key && uids.contains(uid)
                    }
                    ApiRequest::ChangeGroup(change) => change.channel == *key && change.uids.contains(uid),
                    _ => false,
                };
                oracle.could(window, |m| m.get::<Channel>(key).members.contains_key(uid))
                    || oracle.h.requests.calls.iter().any(|call| call.started <= at && removes(call))
            }
            Hint::InvitationsChanged => oracle.h.requests.calls.iter().any(|call| match &call.request {
                ApiRequest::CreateGroup(create) => call.started <= at && create.uids.contains(uid),
                ApiRequest::ChangeGroup(change) => {
                    call.started <= at && change.channel == *key && change.uids.contains(uid)
                }
                _ => false,
            }),
            // These hints only report the user's own actions.
            Hint::ConversationRead { .. }
            | Hint::ConversationSettingsChanged
            | Hint::UnreadChanged { .. }
            | Hint::ConversationDeleted => true,
        }
    }

    /// Describes a message that the connection lacks, although it has a later one or was open until the end of the run.
    fn find_missing(&self, oracle: &Oracle<'_>, connected_at: u64, is_final: bool) -> Option<String> {
        for (key, log) in &oracle.h.requests.stored {
            let received = self.received.get(key);
            for (seq, stored) in log.iter().filter(|(seq, _)| !received.is_some_and(|seqs| seqs.contains_key(seq))) {
                let [stored] = &stored[..] else { continue };
                let overtaken_at = received.and_then(|seqs| seqs.range(seq..).map(|(_, at)| *at).min());
                let Some(until) = overtaken_at.or(is_final.then_some(u64::MAX)) else { continue };
                let sent_at = oracle.sent_at(stored);
                let window = (sent_at, until);
                // A subscription can overtake a push, and the connection can close before that arrives.
                let needs_push = !self.subscriptions.covers(key, window) || !stored.record.audience().is_empty();
                let is_late = !is_final && needs_push && self.subscriptions.overlaps(key, window);
                // The push of a message with an audience can overtake a subscription that ends before it catches up.
                let has_audience = |seq| log.get(seq).is_some_and(|copies| !copies[0].record.audience().is_empty());
                let is_overtaken = received.is_some_and(|seqs| seqs.range(seq..).any(|(seq, _)| has_audience(seq)))
                    && !needs_push
                    && !(is_final && self.subscriptions.covers(key, (sent_at, u64::MAX)));
                if connected_at < sent_at
                    && self.must_get(oracle, key, stored, window)
                    && !oracle.h.exempts("MODEL: KI-544", is_late || is_overtaken)
                {
                    return Some(format!("seq {seq} of {}, which was sent at {:.6} s", key.id, sent_at as f64 / 1e9));
                }
            }
        }
        None
    }

    fn must_get(&self, oracle: &Oracle<'_>, key: &ChannelKey, stored: &StoredMessage, window: Window) -> bool {
        let record = &stored.record;
        let end = (u64::MAX - 1, u64::MAX);
        // A ban stops the pushes before the SUBACK that reports it, which must arrive before the run ends.
        let is_allowed = || oracle.always(window, |m| m.authorize_user(&self.uid, key, Action::Subscribe).is_ok());
        let is_subscriber = self.subscriptions.covers(key, window) && (window.1 == u64::MAX || is_allowed());
        let is_addressed = match record.audience() {
            [] => is_subscriber || oracle.always(window, |m| m.is_recipient(&self.uid, key, record.seq)),
            audience => {
                audience.contains(&self.uid) && oracle.always(window, |m| m.is_recipient(&self.uid, key, record.seq))
            }
        };
        is_addressed
            && !oracle.could(window, |m| m.is_blocked_command(&self.uid, key, record))
            && record.expire == 0
            && oracle.always(end, |m| m.get::<Log>(key).len() as u64 >= record.seq)
            && oracle.always(end, |m| !m.get::<Deleted>(key).contains(&record.seq))
            && oracle.always(end, |m| m.get::<Updates>(key).get(&record.seq).is_none_or(|update| !update.is_recalled))
    }
}

/// Checks all frames, and returns their number.
pub(super) fn check(oracle: &Oracle<'_>) -> Result<u64, Violation> {
    let h = oracle.h;
    let mut connections: BTreeMap<ConnIx, Connection> = BTreeMap::new();
    for (at, conn, frame) in &h.requests.frames {
        let uid = &h.users[h.conns[*conn as usize].user as usize];
        let connection = connections.entry(*conn).or_insert_with(|| Connection { uid: uid.clone(), ..<_>::default() });
        let result = match frame {
            Frame::Recv(recv) => connection.on_recv(oracle, recv, *at),
            Frame::Event(event) => connection.on_event(oracle, event, *at),
            _ => connection.subscriptions.on_frame(oracle, *conn, frame, *at),
        };
        if let Err(problem) = result {
            let message = format!("{} got {problem}: {}", h.show_conn(*conn), abbreviate(&format!("{frame:?}")));
            return Err(Violation::new("MODEL", *at, message));
        }
    }
    let lifetimes = conn_lifetimes(h);
    for (conn, connection) in connections {
        let is_final = h.requests.is_complete && lifetimes.ended[conn as usize].is_none();
        let connected_at = lifetimes.connected[conn as usize].unwrap_or(u64::MAX);
        let unanswered = (is_final && connection.subscriptions.has_pending()).then(|| "a SUBACK".to_owned());
        if let Some(missing) = unanswered.or_else(|| connection.find_missing(oracle, connected_at, is_final)) {
            let message = format!("{} did not get {missing}", h.show_conn(conn));
            return Err(Violation::new("MODEL", u64::MAX, message));
        }
    }
    Ok(h.requests.frames.len() as u64)
}
