//! What the accepted changes of a back end amount to: who may have been on a list, what a flag may have been, and which reasons a
//! SEND may have been given, over any span of the run. A change without an answer may have happened or not; two that overlap happened
//! in either order. So every question has a set of answers, and an oracle objects only to what is in none.

mod register;
mod rows;
pub mod verdict;

pub use register::{Maybe, Op};
pub use rows::{Completion, RowState, SeqRange};

use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::{Call, ChannelIx, Event, History, UserIx};
use crate::scenario::fault::FaultKind;
use register::{Change, Register};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, ListChange};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits::{CALL_TIMEOUT, OUTBOX_WAIT_TIMEOUT};
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

/// Time that the outbox may take, while the process is up.
pub const OUTBOX_DELAY_MAX: u64 = 5 * SEC;

/// A list's changes: those of single uids, and those of the whole.
#[derive(Clone, Debug, Default)]
struct ListHistory {
    uids: BTreeMap<Text, Register<bool>>,
    sets: Vec<(Op, BTreeSet<Text>)>,
}

impl ListHistory {
    fn register_of(&self, uid: &str) -> Register<bool> {
        let mut all = self.uids.get(uid.as_bytes()).cloned().unwrap_or_default();
        all.extend(self.sets.iter().map(|(op, set)| Change { op: *op, value: set.contains(uid.as_bytes()) }));
        all
    }

    fn contains(&self, uid: &str, from: u64, to: u64) -> Maybe {
        match self.sets.is_empty() {
            true => self.uids.get(uid.as_bytes()).map_or(Maybe::NO, |r| register::possible_flag(r, from, to)),
            false => register::possible_flag(&self.register_of(uid), from, to),
        }
    }

    fn is_empty(&self, from: u64, to: u64) -> Maybe {
        let all: BTreeSet<&Text> = self.uids.keys().chain(self.sets.iter().flat_map(|(_, s)| s)).collect();
        all.into_iter().fold(Maybe::YES, |empty, uid| empty.and(self.contains(uid, from, to).not()))
    }
}

/// A change of members that began later, at another node, may have come first.
fn may_be_overtaken(h: &History, key: &ChannelKey, op: Op) -> bool {
    let changes = |c: &Call| matches!(&c.request, ApiRequest::ChangeList { channel, list: ListKind::Members, .. } if channel == key);
    h.is_cluster() && h.calls.iter().any(|c| (op.started..op.ended).contains(&c.started) && changes(c))
}

/// A write of a channel's flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlagWrite {
    All(ChannelFlags),
    Disbanded,
}

/// See the module. All times are ns of the run.
#[derive(Clone, Debug, Default)]
pub struct Model {
    lists: BTreeMap<(ChannelKey, ListKind), ListHistory>,
    flags: BTreeMap<ChannelKey, Vec<Change<FlagWrite>>>,
    records: BTreeMap<ChannelKey, Register<bool>>,
    system_uids: BTreeMap<Text, Register<bool>>,
    /// By uid and device flag: the token and its level.
    tokens: BTreeMap<(Text, u8), Register<(Text, u8)>>,
    rows: BTreeMap<(Text, ChannelKey), Vec<rows::RowChange>>,
    crashes: Vec<u64>,
    /// Of a cluster.
    fault_windows: Option<FaultWindows>,
    person_whitelist: bool,
}

impl Model {
    #[must_use]
    pub fn new(h: &History) -> Self {
        let fault_windows = h.is_cluster().then(|| FaultWindows::new(h));
        let crashes = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. })).map(|(at, _)| *at).collect();
        let mut m = Self { crashes, fault_windows, person_whitelist: h.person_whitelist, ..Self::default() };
        for call in &h.calls {
            if let Some(op) = m.op(call) {
                m.apply_call(h, call, op);
            } else {
                m.apply_staged(h, call);
            }
        }
        m
    }

    /// A long list that another one overtook was refused, but who was staged until then may have got their row.
    fn apply_staged(&mut self, h: &History, call: &Call) {
        let ApiRequest::ChangeList { channel, list, change: change @ ListChange::Set(uids) } = &call.request else {
            return;
        };
        let has_rows = !matches!(channel.kind, channel_type::PERSON | channel_type::LIVE) && *list != ListKind::Allowed;
        if has_rows && uids.len() > h.page_sizes.command_uids as usize {
            let op = Op { started: call.started, ended: call.ended.unwrap_or(u64::MAX), certain: false };
            self.apply_row_changes(h, call, op, channel, *list, change);
        }
    }

    /// When a call took effect, if it did; none: it certainly did not.
    #[must_use]
    pub fn op(&self, call: &Call) -> Option<Op> {
        let unknown = || {
            // It outlives the node that was asked, in mail or in a log, until the cluster has been well for longer than it may take.
            if let Some(fault_windows) = &self.fault_windows {
                return Op {
                    started: call.started,
                    ended: fault_windows.deadline(call.started, 2 * CALL_TIMEOUT.as_nanos() as u64),
                    certain: false,
                };
            }
            // What a dead process did not finish is on the disk or it is not: later changes come after it.
            let end = self.crashes.partition_point(|at| *at < call.started);
            Op { started: call.started, ended: self.crashes.get(end).copied().unwrap_or(u64::MAX), certain: false }
        };
        match (&call.response, call.ended) {
            (Some(ApiResponse::Refused(Refusal::Invalid(_) | Refusal::Reason(_))), _) => None,
            (Some(ApiResponse::Refused(_)) | None, _) | (_, None) => Some(unknown()),
            (Some(_), Some(ended)) => Some(Op { started: call.started, ended, certain: true }),
        }
    }

    fn apply_call(&mut self, h: &History, call: &Call, op: Op) {
        match &call.request {
            ApiRequest::SetChannel { channel, flags } => {
                self.flags.entry(channel.clone()).or_default().push(Change { op, value: FlagWrite::All(*flags) });
                self.records.entry(channel.clone()).or_default().push(Change { op, value: true });
            }
            ApiRequest::Disband { channel } => {
                // Of a channel that has no record nothing is made.
                let exists = self.exists(channel, op.started, op.ended);
                let op = Op { certain: op.certain && !exists.no, ..op };
                self.flags.entry(channel.clone()).or_default().push(Change { op, value: FlagWrite::Disbanded });
            }
            ApiRequest::ChangeList { channel, list, change } => {
                self.apply_list_change(h, call, op, channel, *list, change)
            }
            ApiRequest::ChangeSystemUids { uids, add } => {
                for uid in uids {
                    self.system_uids.entry(uid.clone()).or_default().push(Change { op, value: *add });
                }
            }
            ApiRequest::SetToken { uid, token, device_flag, device_level } => {
                let value = (token.clone(), *device_level);
                self.tokens.entry((uid.clone(), *device_flag)).or_default().push(Change { op, value });
            }
            ApiRequest::QuitDevices { uid, flags } => {
                for flag in flags {
                    let value = (Text::default(), 0);
                    self.tokens.entry((uid.clone(), *flag)).or_default().push(Change { op, value });
                }
            }
            ApiRequest::MoveCursor { uid, channel_id, channel_type, to } => {
                if let Some(key) = call.bounds.first().map(|b| h.channels[b.0 as usize].key.clone()) {
                    let change = rows::RowChange::moved(op, *to, call, &rows::hidden_seqs(h, call.bounds[0].0, uid));
                    self.rows.entry((uid.clone(), key)).or_default().push(change);
                }
                let _ = (channel_id, channel_type);
            }
            _ => {}
        }
    }

    fn apply_list_change(
        &mut self,
        h: &History,
        call: &Call,
        op: Op,
        key: &ChannelKey,
        list: ListKind,
        change: &ListChange,
    ) {
        let named: &[Text] = match change {
            ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids) => uids,
        };
        let is_person_channel = key.kind == channel_type::PERSON;
        let certain = op.certain && list == ListKind::Members;
        self.records.entry(key.clone()).or_default().push(Change { op: Op { certain, ..op }, value: true });
        if !is_person_channel && key.kind != channel_type::LIVE && list != ListKind::Allowed {
            self.apply_row_changes(h, call, op, key, list, change);
        }
        let changes = self.lists.entry((key.clone(), list)).or_default();
        match change {
            ListChange::Set(uids) => changes.sets.push((op, uids.iter().cloned().collect())),
            ListChange::Add(_) | ListChange::Remove(_) => {
                let value = matches!(change, ListChange::Add(_));
                for uid in named {
                    changes.uids.entry(uid.clone()).or_default().push(Change { op, value });
                }
            }
        }
    }

    /// How long after its answer the rows of a change may still be on their way. Each page of them takes a sync, so a slow disk counts.
    fn slack(h: &History, op: Op) -> u64 {
        let slack = OUTBOX_DELAY_MAX + h.pause_max + h.stall_max;
        let slow = h
            .faults
            .iter()
            .filter(|(kind, from, _)| *kind == FaultKind::SlowDisk && *from <= op.ended.saturating_add(slack));
        slack + slow.map(|(_, _, to)| to.saturating_sub(op.ended)).max().unwrap_or(0)
    }

    /// When the rows of other slots follow a change: before its answer, unless the call got tired of waiting for them.
    fn rows_updated_at(&self, h: &History, op: Op) -> u64 {
        // A call that is repeated to the next leader finds its change made, and has nothing to wait for.
        let retried = self.fault_windows.as_ref().is_some_and(|t| t.is_disrupted(op.started, op.ended));
        if !retried && op.ended.saturating_sub(op.started) < OUTBOX_WAIT_TIMEOUT.as_nanos() as u64 {
            return op.ended;
        }
        let slack = Self::slack(h, op);
        if let Some(fault_windows) = &self.fault_windows {
            return fault_windows.deadline(op.ended, slack);
        }
        let (mut ended, mut down) = (op.ended.saturating_add(slack), false);
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } => down = (op.started..=ended).contains(at),
                // What is owed is on the disk, and paid after the start.
                Event::Boot { .. } if std::mem::take(&mut down) => ended = ended.max(at + slack),
                _ => {}
            }
        }
        if down { u64::MAX } else { ended }
    }

    /// What a change of a list does to the rows of conversations. Only users of the run are followed.
    fn apply_row_changes(
        &mut self,
        h: &History,
        call: &Call,
        op: Op,
        key: &ChannelKey,
        list: ListKind,
        change: &ListChange,
    ) {
        let rows_updated_at = self.rows_updated_at(h, op);
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = change;
        let (named, adds) = (uids.iter().collect::<BTreeSet<_>>(), !matches!(change, ListChange::Remove(_)));
        for uid in &h.users {
            let row_change = match (list, named.contains(uid), adds) {
                (ListKind::Members, true, true) if matches!(change, ListChange::Add(_)) => {
                    // Who is a member already keeps what they have; others may take them off the list at the same time.
                    let new = self.is_member(key, uid, op.started, op.ended).is_impossible();
                    rows::RowChange::joined(Op { certain: op.certain && new, ..op }, rows_updated_at, call, true)
                }
                (ListKind::Members, true, true) => rows::RowChange::joined(op, rows_updated_at, call, false),
                // Who was a member until now has left: the row ends with the list that this one took the place of. That may be the list of
                // a call that began later.
                (ListKind::Members, false, _) if matches!(change, ListChange::Set(_)) => {
                    let member = self.is_member(key, uid, op.started, op.ended);
                    let ended = rows_updated_at.max(op.ended.saturating_add(Self::slack(h, op)));
                    rows::RowChange::ended(Op { ended, certain: op.certain && member.is_certain(), ..op }, ended)
                }
                (ListKind::Members, true, false) | (ListKind::Denied, true, true) => {
                    rows::RowChange::ended(op, rows_updated_at)
                }
                // Back from the deny list: their row lives again if they are a member.
                (ListKind::Denied, true, false) => {
                    let member = if may_be_overtaken(h, key, op) {
                        Maybe::ANY
                    } else {
                        self.is_member(key, uid, op.started, op.ended)
                    };
                    match (member.yes, member.no) {
                        (true, false) => rows::RowChange::readmitted(op, rows_updated_at),
                        (false, _) => continue,
                        (true, true) => rows::RowChange::readmitted(Op { certain: false, ..op }, rows_updated_at),
                    }
                }
                (ListKind::Denied, false, _) if matches!(change, ListChange::Set(_)) => {
                    // Who was denied until now may have a row again.
                    if self.on_list(key, ListKind::Denied, uid, 0, op.ended) == Maybe::NO {
                        continue;
                    }
                    rows::RowChange::readmitted(Op { certain: false, ..op }, rows_updated_at)
                }
                _ => continue,
            };
            self.rows.entry((uid.clone(), key.clone())).or_default().push(row_change);
        }
    }

    /// On a list of a channel at some moment of the span, or not on it.
    #[must_use]
    pub fn on_list(&self, key: &ChannelKey, list: ListKind, uid: &str, from: u64, to: u64) -> Maybe {
        self.lists.get(&(key.clone(), list)).map_or(Maybe::NO, |c| c.contains(uid, from, to))
    }

    #[must_use]
    pub fn is_member(&self, key: &ChannelKey, uid: &str, from: u64, to: u64) -> Maybe {
        self.on_list(key, ListKind::Members, uid, from, to)
    }

    #[must_use]
    pub fn exists(&self, key: &ChannelKey, from: u64, to: u64) -> Maybe {
        self.records.get(key).map_or(Maybe::NO, |r| register::possible_flag(r, from, to))
    }

    /// One of a channel's flags.
    #[must_use]
    pub fn flag(&self, key: &ChannelKey, get_flag: fn(&ChannelFlags) -> bool, from: u64, to: u64) -> Maybe {
        let Some(all) = self.flags.get(key) else { return Maybe::NO };
        let is_disband = get_flag(&ChannelFlags { disband: true, ..ChannelFlags::default() });
        let register: Register<bool> = all
            .iter()
            .filter_map(|c| match c.value {
                FlagWrite::All(flags) => Some(Change { op: c.op, value: get_flag(&flags) }),
                FlagWrite::Disbanded => is_disband.then_some(Change { op: c.op, value: true }),
            })
            .collect();
        register::possible_flag(&register, from, to)
    }

    #[must_use]
    pub fn is_system(&self, uid: &str, from: u64, to: u64) -> Maybe {
        if uid == wukong_api::ids::channel::SYSTEM_UID {
            return Maybe::YES;
        }
        self.system_uids.get(uid.as_bytes()).map_or(Maybe::NO, |r| register::possible_flag(r, from, to))
    }

    /// Tokens and levels that a device flag may have had.
    #[must_use]
    pub fn tokens(&self, uid: &Text, flag: u8, from: u64, to: u64) -> Vec<(Text, u8)> {
        let none = (Text::default(), 0);
        self.tokens
            .get(&(uid.clone(), flag))
            .map_or_else(|| vec![none.clone()], |r| register::possible_values(r, &none, from, to))
    }

    /// Whether a device of this flag, and whether one of another, was given a token by some moment of the span; it may have been taken
    /// back since.
    #[must_use]
    pub fn has_token(&self, uid: &Text, flag: u8, from: u64, to: u64) -> (Maybe, Maybe) {
        let (mut own, mut others) = (Maybe::NO, Maybe::NO);
        for ((_, device_flag), all) in self.tokens.range((uid.clone(), 0)..=(uid.clone(), u8::MAX)) {
            let issued = all.iter().filter(|c| !c.value.0.is_empty());
            let issued = register::possible_flag(
                &issued.map(|c| Change { op: c.op, value: true }).collect::<Vec<_>>(),
                from,
                to,
            );
            let target = if *device_flag == flag { &mut own } else { &mut others };
            *target = target.or(issued);
        }
        (own, others)
    }

    /// Calls that ended, or may have, connections of this flag within the span.
    #[must_use]
    pub fn may_quit(&self, uid: &Text, flag: u8, from: u64, to: u64) -> bool {
        let Some(all) = self.tokens.get(&(uid.clone(), flag)) else { return false };
        let quits = |c: &&Change<(Text, u8)>| c.value.0.is_empty() || c.value.1 == 1;
        all.iter().filter(quits).any(|c| c.op.started <= to && (c.op.ended >= from || c.op.ended == u64::MAX))
    }

    /// Whether a message of `channel` may be for `user` at some moment of the span, and whether not.
    #[must_use]
    pub fn receives(&self, h: &History, channel: ChannelIx, user: UserIx, from: u64, to: u64) -> Maybe {
        let c = &h.channels[h.origin(channel) as usize];
        if c.users.contains(&user) {
            return Maybe::YES;
        }
        match c.key.kind {
            channel_type::PERSON | channel_type::AGENT => Maybe::NO,
            _ => self.is_member(&c.key, &h.users[user as usize], from, to),
        }
    }

    /// Something may have changed a user's row of a channel besides its messages.
    #[must_use]
    pub fn has_row_changes(&self, key: &ChannelKey, uid: &Text) -> bool {
        self.rows.contains_key(&(uid.clone(), key.clone()))
    }

    /// Somebody may have ended a user's row of a channel by then.
    #[must_use]
    pub fn may_have_ended(&self, key: &ChannelKey, uid: &Text, at: u64) -> bool {
        self.rows.get(&(uid.clone(), key.clone())).is_some_and(|t| rows::may_have_ended(t, at))
    }

    /// What a user's row of a channel with members may be at the end of the span, having begun as nothing.
    #[must_use]
    pub fn row(&self, key: &ChannelKey, uid: &Text, completion: Completion, from: u64, to: u64) -> RowState {
        self.row_from(RowState::default(), key, uid, completion, (from, to))
    }

    /// The same for a channel that gives its parties a row with its first message.
    #[must_use]
    pub fn pair_row(&self, key: &ChannelKey, uid: &Text, completion: Completion, from: u64, to: u64) -> RowState {
        self.row_from(RowState::pair(), key, uid, completion, (from, to))
    }

    fn row_from(
        &self,
        initial: RowState,
        key: &ChannelKey,
        uid: &Text,
        completion: Completion,
        (from, to): (u64, u64),
    ) -> RowState {
        let changes = self.rows.get(&(uid.clone(), key.clone()));
        changes.map_or(initial, |t| rows::fold(initial, t, completion, from, to))
    }
}

#[cfg(test)]
mod tests;
