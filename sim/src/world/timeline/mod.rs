//! Records a run as a list of event descriptions, from which the page of a failure is made (see `crate::page`).
//!
//! The simulator records a timeline only when it repeats a failed run. Recording changes nothing in the run.

mod frames;
mod logs;

use super::World;
use crate::state_machine::SimStateMachine;
use std::collections::BTreeMap;
use wukong_check::history::{ConnIx, Subject};
use wukong_core::api::hooks::HookCall;
use wukong_core::api::{ApiResponse, Properties, RetryPolicy};
use wukong_core::ids::{CallId, HookId, ShardAddr};
use wukong_core::shard_msg::{Notification, ShardMsg, Work};
use wukong_core::store::QueryResult;
use wukong_core::{Completion, Input};

/// A participant of a run. The page orders its lanes like these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The device with this index.
    Device(u32),
    /// All callers of the API.
    Backend,
    /// The node with this index.
    Node(usize),
    /// All hook receivers.
    Hooks,
}

/// The kind of an entry, which decides when and how the page shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A SEND, SENDACK or RECV, or the first write of a message.
    Message,
    /// Any other step of a message, such as a sync or a commit.
    Detail,
    /// The loss or deletion of a log row.
    Loss,
    /// A change of a channel replica or of a user's cursors.
    Channel,
    /// A login, a close or another event of a connection.
    Conn,
    /// A request that changes nothing, or its response.
    Read,
    /// Any other request, or its response.
    Write,
    /// A hook call, or its result.
    Hook,
    /// A node starts or stops serving a slot.
    Leader {
        /// The slot number.
        slot: u16,
        /// `true` if the node starts.
        on: bool,
    },
    /// A process ends.
    Exit,
    /// A process starts.
    Boot,
    /// A fault starts or ends.
    Fault,
    /// Any other change of a node or of the run.
    Status,
    /// An invariant is violated.
    Violation,
}

/// One event of a run.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Time of the event, in nanoseconds.
    pub at: u64,
    /// Number of inputs that the shards had handled.
    pub input: u64,
    /// The kind of the event.
    pub kind: Kind,
    /// The participant that acts. `None` for an event of the whole run.
    pub from: Option<Lane>,
    /// The participant that receives something.
    pub to: Option<Lane>,
    /// The description, without the participants.
    pub text: String,
    /// The messages, calls and other things that the event concerns.
    pub subjects: Vec<Subject>,
}

impl Entry {
    /// Creates an event of the whole run. [`World::add_entry`] sets its time.
    pub fn new(kind: Kind, text: impl Into<String>) -> Self {
        Self { at: 0, input: 0, kind, from: None, to: None, text: text.into(), subjects: Vec::new() }
    }

    fn on(self, node: impl Into<usize>) -> Self {
        Self { from: Some(Lane::Node(node.into())), ..self }
    }

    fn between(self, from: Lane, to: Lane) -> Self {
        Self { from: Some(from), to: Some(to), ..self }
    }

    fn about(mut self, subjects: impl IntoIterator<Item = Subject>) -> Self {
        self.subjects.extend(subjects);
        self
    }

    /// Returns the entry for the response to this request.
    fn response(self, text: String) -> Self {
        Self { from: self.to, to: self.from, text, ..self }
    }
}

/// The events of a run, and the state that is needed to describe further ones.
#[derive(Debug, Default)]
pub struct Timeline {
    /// The events, in order.
    pub entries: Vec<Entry>,
    /// Number of events and of connections in the history that already have their entries.
    copied: (usize, usize),
    /// The request of each API call without a response, with the name of the call.
    calls: BTreeMap<CallId, (Entry, String)>,
    /// The entry of each hook call without a result, by node, shard and ID.
    hook_calls: BTreeMap<(usize, u8, HookId), Entry>,
    logs: logs::LogTracker,
}

impl<M: SimStateMachine> World<M> {
    /// Adds the entries for everything that has changed since the last call. The page calls this after each step.
    pub fn update_timeline(&mut self) {
        let Some(mut timeline) = self.timeline.take() else { return };
        let mut entries = timeline.logs.poll(self);
        let new_events = &self.history.events[timeline.copied.0..];
        entries.extend(new_events.iter().filter_map(|(_, event)| self.describe_event(event)));
        entries.extend((timeline.copied.1..self.conns.len()).map(|conn| self.describe_connect(conn as ConnIx)));
        timeline.copied = (self.history.events.len(), self.conns.len());
        timeline.entries.extend(entries.into_iter().map(|entry| Entry { at: self.now, input: self.inputs, ..entry }));
        self.timeline = Some(timeline);
    }

    fn add_entry(&mut self, entry: Entry) {
        self.update_timeline();
        if let Some(timeline) = &mut self.timeline {
            timeline.entries.push(Entry { at: self.now, input: self.inputs, ..entry });
        }
    }

    /// Adds a line to the event log and to the timeline. `node` is `None` for an event of the whole run.
    pub(super) fn log_notable(&mut self, kind: Kind, node: Option<usize>, text: std::fmt::Arguments<'_>) {
        match node {
            Some(n) => self.log_event(format_args!("n{n} {text}")),
            None => self.log_event(text),
        }
        if self.timeline.is_some() {
            self.add_entry(Entry { from: node.map(Lane::Node), ..Entry::new(kind, text.to_string()) });
        }
    }

    /// Records an input that a shard of node `n` is about to handle.
    pub(super) fn trace_input(&mut self, n: usize, shard: u8, input: &Input) {
        let Some(timeline) = &mut self.timeline else { return };
        let entry = match input {
            Input::Call { call, request } => {
                let Properties { is_write, retry_policy, .. } = request.properties();
                let kind = if is_write || retry_policy != RetryPolicy::AnyOrder { Kind::Write } else { Kind::Read };
                let name = format!("call {call}");
                let intent = self.history.calls.get(call.0 as usize).and_then(|call| call.intent);
                let suffix = intent.map(|intent| format!(" (message {intent})")).unwrap_or_default();
                let entry = Entry::new(kind, format!("{name}{suffix}: {request:?}"))
                    .between(Lane::Backend, Lane::Node(n))
                    .about(intent.map(Subject::Message).into_iter().chain([Subject::Call(call.0)]));
                timeline.calls.insert(*call, (entry.clone(), name));
                entry
            }
            Input::HookCompleted { id, result } => {
                let Some(call) = timeline.hook_calls.remove(&(n, shard, *id)) else { return };
                call.response(format!("hook call {} returns {result:?}", id.0))
            }
            Input::PeerDown { node, incarnation, .. } if shard == 0 => {
                let peer = self.host_of_process(*node, *incarnation);
                Entry::new(Kind::Status, format!("loses its link to n{peer}")).on(n)
            }
            Input::Completed { completion: Completion::Loaded(results), .. }
                if !results.as_ref().is_ok_and(|results| results.iter().all(QueryResult::is_readable)) =>
            {
                Entry::new(Kind::Fault, "gets an error from a storage read").on(n)
            }
            _ => return,
        };
        self.add_entry(entry);
    }

    /// Records the response to an API call of any workload.
    pub(super) fn trace_response(&mut self, call: CallId, response: &ApiResponse) {
        if let Some((request, name)) = self.timeline.as_mut().and_then(|timeline| timeline.calls.remove(&call)) {
            self.add_entry(request.response(format!("{name} returns {response:?}")));
        }
    }

    /// Records a call from a shard of node `n` to a hook receiver.
    pub(super) fn trace_hook_call(&mut self, n: usize, shard: u8, id: HookId, call: &HookCall) {
        let Some(timeline) = &mut self.timeline else { return };
        let text = format!("hook call {}: {:?}", id.0, call.payload);
        let ids = text.split("message_id: ").skip(1).filter_map(|rest| rest.split([',', ' ']).next()?.parse().ok());
        let subjects: Vec<_> = ids.map(Subject::MessageId).chain([Subject::HookCall(timeline.entries.len())]).collect();
        let entry = Entry::new(Kind::Hook, text).between(Lane::Node(n), Lane::Hooks).about(subjects);
        timeline.hook_calls.insert((n, shard, id), entry.clone());
        self.add_entry(entry);
    }

    /// Records a forwarded SEND, a push or a kick that a shard of node `n` sends.
    pub(super) fn trace_shard_msg(&mut self, n: usize, target: ShardAddr, msg: &ShardMsg) {
        if self.timeline.is_none() {
            return;
        }
        let shard = target.id();
        let entries = match msg {
            ShardMsg::Work(Work::ChannelSend(send)) => {
                let (name, subject) = self.name_message(&send.from_uid, &send.client_msg_no, &send.payload);
                let text = format!("forwards the SEND of {name} to shard {shard}");
                vec![Entry::new(Kind::Detail, text).about(subject).about([Subject::MessageId(send.message_id)])]
            }
            ShardMsg::Work(Work::Push(push)) => {
                let uids: Vec<&str> = push.recipients.iter().flat_map(|r| r.uids.iter()).map(|u| u.as_str()).collect();
                let describe = |seq, channel: &wukong_proto::Text| {
                    let text = format!("pushes seq {seq} of {channel} to shard {shard} for {}", uids.join(", "));
                    Entry::new(Kind::Detail, text).about([Subject::Seq(channel.clone(), seq)])
                };
                push.deliveries.iter().filter(|d| d.seq() > 0).map(|d| describe(d.seq(), &d.channel.id)).collect()
            }
            ShardMsg::Notification(Notification::Kick { conn, .. }) => {
                let text = format!("asks shard {shard} to kick connection {}", conn.id.0);
                vec![Entry::new(Kind::Conn, text).about([Subject::Conn(conn.id.0 as ConnIx)])]
            }
            _ => return,
        };
        let to = Some(Lane::Node(self.host_at(target))).filter(|to| *to != Lane::Node(n));
        entries.into_iter().for_each(|entry| self.add_entry(Entry { to, ..entry.on(n) }));
    }
}
