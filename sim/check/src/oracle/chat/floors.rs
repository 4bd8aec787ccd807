//! Checks FLOOR: a member of a group with the history visibility `joined` gets no message that was acknowledged before
//! the call that added the member, and can read every message that was sent after that call. In strict mode, the same
//! holds for all members of a recreated group. No message of a disbanded group is edited.

use super::{Message, Messages, messages_of, read_records, uid_of};
use crate::history::chat::{ChatCall, JOINERS};
use crate::history::model::register::{Change, Maybe, Op, Register, possible_flag};
use crate::history::{Call, History, Violation};
use crate::oracle::{Logs, violation};
use crate::scenario::chat::FLOORS_TYPE;
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetChannel};
use wukong_api::config::HistoryVisibility;
use wukong_api::store::lists::ListKind;
use wukong_proto::Frame;
use wukong_proto::hints::Hint;

const INVARIANT: &str = "FLOOR";

fn calls(h: &History) -> impl Iterator<Item = &ChatCall> {
    h.chat.calls.iter().filter(|call| call.kind == FLOORS_TYPE)
}

/// Returns the interval in which a change may have taken effect. Every failure counts as an unknown outcome.
fn op_of(h: &History, call: &ChatCall) -> Op {
    if call.response == Some(ApiResponse::Done) {
        return Op { started: call.started, ended: call.ended, certain: true };
    }
    h.model().op(&Call::new(call.request.clone(), call.started)).expect("a call without a response is not rejected")
}

/// Returns the writes of `value` that may have changed `register` by the time `to`.
fn transitions(register: &[Change<bool>], value: bool, to: u64) -> impl Iterator<Item = Op> {
    let writes = register.iter().filter(move |c| c.value == value && c.op.started <= to).map(|c| c.op);
    writes.filter(move |op| possible_flag(register, op.started, op.ended) != Maybe::from_bool(value))
}

/// Returns the writes of `value` that certainly took effect after the time `from` and before the time `to`.
fn writes_between(register: &[Change<bool>], value: bool, from: u64, to: u64) -> impl Iterator<Item = Op> {
    let writes = register.iter().filter(move |c| c.value == value).map(|c| c.op);
    writes.filter(move |op| op.certain && from < op.started && op.ended < to)
}

/// The changes of the group.
#[derive(Default)]
struct Group {
    strict: bool,
    /// Whether each of the `JOINERS` is a member.
    members: BTreeMap<&'static str, Register<bool>>,
    /// Whether the history visibility is `joined`.
    hides_history: Register<bool>,
    disbanded: Register<bool>,
}

impl Group {
    fn new(h: &History) -> Self {
        let server_wide = Change { op: Op { started: 0, ended: 0, certain: true }, value: h.history_joined };
        let mut group = Self { strict: h.strict, hides_history: vec![server_wide], ..Self::default() };
        for call in calls(h) {
            let write = |value| Change { op: op_of(h, call), value };
            match &call.request {
                ApiRequest::Disband(_) => group.disbanded.push(write(true)),
                ApiRequest::SetChannel(SetChannel { flags, .. }) => {
                    group.disbanded.push(write(flags.disband));
                    group
                        .hides_history
                        .extend(flags.history.map(|history| write(history == HistoryVisibility::Joined)));
                }
                ApiRequest::ChangeList(ChangeList { list: ListKind::Members, change, .. }) => {
                    let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = change;
                    for uid in JOINERS {
                        let is_listed = uids.iter().any(|listed| *listed == uid);
                        if is_listed || matches!(change, ListChange::Set(_)) {
                            let is_member = is_listed && !matches!(change, ListChange::Remove(_));
                            group.members.entry(uid).or_default().push(write(is_member));
                        }
                    }
                }
                _ => {}
            }
        }
        group
    }

    fn membership(&self, uid: &str) -> &[Change<bool>] {
        self.members.get(uid).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the calls that may have started a membership that `uid` had in `from..=to`. Each comes with whether it
    /// has set a floor.
    fn joins(&self, uid: &str, (from, to): (u64, u64)) -> impl Iterator<Item = (Op, Maybe)> {
        let membership = self.membership(uid);
        transitions(membership, true, to)
            .filter(move |join| writes_between(membership, false, join.ended, from).next().is_none())
            .map(|join| (join, self.sets_floor(join)))
    }

    /// In strict mode, joining a disbanded group also sets a floor, unless the group has never had a member list.
    fn sets_floor(&self, join: Op) -> Maybe {
        let [hides, disbanded] =
            [&self.hides_history, &self.disbanded].map(|flag| possible_flag(flag, join.started, join.ended));
        Maybe { yes: hides.yes || (self.strict && disbanded.yes), ..hides }
    }

    /// Returns whether a new group certainly started after the time `from` and before the time `to`.
    fn was_recreated(&self, from: u64, to: u64) -> bool {
        let is_undone = |disband: Op| writes_between(&self.disbanded, false, disband.ended, to).next().is_some();
        self.strict && writes_between(&self.disbanded, true, from, to).any(is_undone)
    }

    /// Returns whether `message` was hidden from `uid` during all of `from..=to`.
    fn must_hide(&self, message: &Message<'_>, uid: &str, (from, to): (u64, u64)) -> bool {
        self.joins(uid, (from, to)).all(|(join, has_floor)| {
            (has_floor.is_certain() && message.acked_at < join.started)
                || self.was_recreated(message.acked_at, from.max(join.started))
        })
    }

    /// Returns whether `uid` could read `message` during all of `from..=to`.
    fn must_show(&self, message: &Message<'_>, uid: &str, (from, to): (u64, u64)) -> bool {
        let joins = self.joins(uid, (from, to)).filter(|(_, has_floor)| has_floor.yes).map(|(join, _)| join);
        let recreations = transitions(&self.disbanded, false, to).filter(|_| self.strict);
        message.acked_at < from
            && possible_flag(self.membership(uid), from, to).is_certain()
            && joins.chain(recreations).all(|op| op.ended < message.sent_at)
    }
}

/// Data of a message that the server has given to a user, or to a hook receiver for that user.
struct Disclosure<'a> {
    message_id: i64,
    uid: &'a str,
    /// The start of the call that has caused the disclosure, or `None` if the message itself has caused it. The server
    /// may repeat a RECV from an earlier membership.
    requested_at: Option<u64>,
    at: u64,
}

fn disclosures(h: &History) -> Vec<Disclosure<'_>> {
    let lanes = calls(h).filter_map(|call| match (&call.request, &call.response) {
        (ApiRequest::EventSync(query), Some(ApiResponse::Events(page))) if !page.lanes.is_empty() => {
            Some((call, query.for_message_id))
        }
        _ => None,
    });
    let reads = read_records(h).map(|(call, record)| (call, record.message_id)).chain(lanes);
    let reads = reads.map(|(call, message_id)| Disclosure {
        message_id,
        uid: &call.uid,
        requested_at: Some(call.started),
        at: call.ended,
    });
    let frames = h.chat.joiner_frames.iter().filter_map(|(at, conn, frame)| {
        let (message_id, requested_at) = match frame {
            Frame::Recv(recv) => (recv.message_id, None),
            // An event without an ID stands for a hint that was sent as a command.
            Frame::Event(event) if event.id.is_empty() => match Hint::parse(event)?.2 {
                Hint::MessageUpdated { message_id, .. } | Hint::StreamEnded { message_id, .. } => (message_id, None),
                _ => return None,
            },
            Frame::Event(event) => calls(h).find_map(|call| match &call.request {
                ApiRequest::AppendEvent(sent) if sent.event_id == event.id => {
                    Some((sent.message_id, Some(call.started)))
                }
                _ => None,
            })?,
            _ => return None,
        };
        Some(Disclosure { message_id, uid: uid_of(h, *conn), requested_at, at: *at })
    });
    let mut all: Vec<_> = reads.chain(frames).collect();
    for hook in &h.chat.hook_items {
        let HookItem::Offline { record, to, .. } = &hook.item else { continue };
        let message_id = record.message_id;
        let at = hook.at;
        all.extend(to.iter().map(|offline| Disclosure { message_id, uid: &offline.uid, requested_at: None, at }));
    }
    all
}

/// Checks all reads, frames and offline reports. Returns the number of reads that had to return or omit a message.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let group = Group::new(h);
    let messages = messages_of(h, calls(h));
    for Disclosure { message_id, uid, requested_at, at } in disclosures(h) {
        let Some(message) = messages.get(&message_id) else { continue };
        let from = requested_at.unwrap_or(message.sent_at);
        if group.must_hide(message, uid, (from, at)) {
            let text = format!("seq {} is hidden from {uid}, but the call at {from} ns has disclosed it", message.seq);
            return violation(INVARIANT, at, text);
        }
    }
    for message in messages.values() {
        for (ack, _) in message.acks() {
            let first = message.updates.iter().find(|(call, _)| call.request == ack.request);
            if first.is_some_and(|(call, _)| possible_flag(&group.disbanded, call.started, ack.ended).is_certain()) {
                return violation(INVARIANT, ack.ended, format!("a disbanded group has accepted {:?}", ack.request));
            }
        }
    }
    check_readable(h, &group, &messages)
}

/// Checks that a lookup or a sync returns the message that it names, if that message is above the user's floor.
fn check_readable(h: &History, group: &Group, messages: &Messages<'_>) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in calls(h) {
        let Some(ApiResponse::Messages(page)) = &call.response else { continue };
        let requested = messages.iter().filter(|(id, message)| match &call.request {
            ApiRequest::MessageSync(query) => query.start == message.seq,
            ApiRequest::FindMessages(query) => !page.more && query.ids.contains(id),
            _ => false,
        });
        for (id, message) in requested {
            let during = (call.started, call.ended);
            let must_show = group.must_show(message, &call.uid, during);
            checked += u64::from(must_show || group.must_hide(message, &call.uid, during));
            if must_show && page.messages.iter().all(|record| record.message_id != *id) {
                let text = format!("seq {} is above the floor, but {:?} returned {page:?}", message.seq, call.request);
                return violation(INVARIANT, call.ended, text);
            }
        }
    }
    Ok(checked)
}
