//! A model of the server state that results from the API calls of a simulation run.
//!
//! For any time range, the model tells which users may have been on a channel's member, deny or allow list, which
//! values a channel flag may have had, and which reason codes a SEND may have received.
//!
//! The model also tracks *membership rows*. Such a row links a user to a channel and is stored in the user's slot. The
//! server updates the row through the *outbox*, which holds the updates that one slot must still apply to other slots.
//! The row can therefore lag behind the channel's member list.
//!
//! A call without a response may or may not have taken effect, and concurrent calls may have taken effect in either
//! order. Each query therefore returns a set of possible values, and an oracle reports a violation only for a value
//! outside that set.

mod access;
pub(crate) mod register;
mod rows;
pub mod verdict;

pub use register::{Maybe, Op};
pub use rows::{Completion, RowState, SeqRange};

use crate::clock::SEC;
use crate::history::fault_windows::{FaultWindows, extend_limit};
use crate::history::{Call, ChannelIx, Event, History, UserIx};
use crate::scenario::fault::FaultKind;
use register::{Change, Register};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{
    ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, Disband, ListChange, MoveCursor, QuitDevices, SetChannel,
    SetToken,
};
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::limits::{CALL_TIMEOUT, OUTBOX_WAIT_TIMEOUT};
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

/// Maximum time that an outbox entry may take to complete while the process is running, in nanoseconds.
pub const OUTBOX_DELAY_MAX: u64 = 5 * SEC;

/// The changes of one member, deny or allow list.
#[derive(Clone, Debug, Default)]
struct ListHistory {
    /// Additions (`true`) and removals (`false`), by uid.
    uids: BTreeMap<Text, Register<bool>>,
    /// Replacements of the whole list.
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

/// A write of a channel's flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlagWrite {
    All(ChannelFlags),
    Disbanded,
}

/// The possible states of channels, lists, tokens and membership rows over the course of a run.
///
/// All times are nanoseconds since the start of the run. A query with `from` and `to` returns every value that was
/// possible at some time in `from..=to`.
#[derive(Clone, Debug, Default)]
pub struct Model {
    lists: BTreeMap<(ChannelKey, ListKind), ListHistory>,
    flags: BTreeMap<ChannelKey, Vec<Change<FlagWrite>>>,
    /// Whether each channel has a `ChannelRecord`, the stored row that makes the channel exist.
    records: BTreeMap<ChannelKey, Register<bool>>,
    system_uids: BTreeMap<Text, Register<bool>>,
    /// The token and the device level, by uid and device flag.
    tokens: BTreeMap<(Text, u8), Register<(Text, u8)>>,
    /// The `CloseConn` calls, by the uid and the device flag of their connection.
    closes: BTreeMap<(Text, u8), Vec<Op>>,
    /// The changes of each membership row, by uid and channel.
    rows: BTreeMap<(Text, ChannelKey), Vec<rows::RowChange>>,
    /// The members of the temporary channels that the server creates for commands to a list of users, by channel id.
    temp_members: BTreeMap<Text, Vec<Text>>,
    /// The times at which a process exited, in order.
    crashes: Vec<u64>,
    /// The fault windows of a cluster. `None` for a standalone node.
    fault_windows: Option<FaultWindows>,
    person_whitelist: bool,
    strict: bool,
}

impl Model {
    /// Builds the model from the API calls in `h`.
    #[must_use]
    pub fn new(h: &History) -> Self {
        let fault_windows = h.is_cluster().then(|| FaultWindows::whole_run(h));
        let crashes = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. })).map(|(at, _)| *at).collect();
        let mut m =
            Self { crashes, fault_windows, person_whitelist: h.person_whitelist, strict: h.strict, ..Self::default() };
        for call in &h.calls {
            if let Some(op) = m.op(call) {
                m.apply_call(h, call, op);
            } else {
                m.apply_staged(h, call);
            }
        }
        m.drop_cursor_changes_of_outsiders();
        m
    }

    /// Applies the possible side effects of `call` if it is a rejected replacement of a whole member list.
    ///
    /// The server first stages a long list: it writes the list in several steps, before the list takes effect. It
    /// rejects the call if another replacement overtakes this one. By then, the server may already have changed the
    /// membership rows of the users on the staged list.
    fn apply_staged(&mut self, h: &History, call: &Call) {
        let ApiRequest::ChangeList(ChangeList { channel, list, change: change @ ListChange::Set(uids) }) =
            &call.request
        else {
            return;
        };
        let has_rows = channel.kind != channel_type::PERSON && *list == ListKind::Members;
        if has_rows && uids.len() > h.page_sizes.command_uids as usize {
            let op = Op { started: call.started, ended: call.ended.unwrap_or(u64::MAX), certain: false };
            self.apply_row_changes(h, call, op, channel, change);
        }
    }

    /// Returns the interval in which `call` may have taken effect, or `None` if it certainly had no effect.
    #[must_use]
    pub fn op(&self, call: &Call) -> Option<Op> {
        let unknown = || {
            // The call can outlive the node that received it, in a shard message or a Raft log. It may still take
            // effect until the cluster has had no fault for twice the call timeout.
            if let Some(fault_windows) = &self.fault_windows {
                return Op {
                    started: call.started,
                    ended: fault_windows.deadline(call.started, 2 * CALL_TIMEOUT.as_nanos() as u64),
                    certain: false,
                };
            }
            // On a standalone node, the change is either on disk or lost once the process exits. It cannot take effect
            // after that.
            let end = self.crashes.partition_point(|at| *at < call.started);
            Op { started: call.started, ended: self.crashes.get(end).copied().unwrap_or(u64::MAX), certain: false }
        };
        match (&call.response, call.ended) {
            _ if call.was_rejected() => None,
            (Some(ApiResponse::Refused(_)) | None, _) | (_, None) => Some(unknown()),
            (Some(_), Some(ended)) => Some(Op { started: call.started, ended, certain: true }),
        }
    }

    fn apply_call(&mut self, h: &History, call: &Call, op: Op) {
        match &call.request {
            ApiRequest::SetChannel(SetChannel { channel, flags }) => {
                self.flags.entry(channel.clone()).or_default().push(Change { op, value: FlagWrite::All(*flags) });
                self.records.entry(channel.clone()).or_default().push(Change { op, value: true });
            }
            ApiRequest::Disband(Disband { channel }) => {
                // Disbanding has no effect if the channel has no `ChannelRecord`, so the change is certain only if the
                // channel certainly exists.
                let exists = self.exists(channel, op.started, op.ended);
                let op = Op { certain: op.certain && !exists.no, ..op };
                self.flags.entry(channel.clone()).or_default().push(Change { op, value: FlagWrite::Disbanded });
            }
            ApiRequest::ChangeList(ChangeList { channel, list, change }) => {
                self.apply_list_change(h, call, op, channel, *list, change)
            }
            ApiRequest::Send(send) if send.channel_id.is_empty() => {
                self.temp_members.insert(channel::temp_channel_id(&send.subscribers), send.subscribers.clone());
            }
            ApiRequest::ChangeSystemUids(ChangeSystemUids { uids, add }) => {
                for uid in uids {
                    self.system_uids.entry(uid.clone()).or_default().push(Change { op, value: *add });
                }
            }
            ApiRequest::SetToken(SetToken { uid, token, device_flag, device_level }) => {
                let value = (token.clone(), *device_level);
                self.tokens.entry((uid.clone(), *device_flag)).or_default().push(Change { op, value });
                // A token ends a visitor's anonymous sessions, whatever their device flag.
                if h.token_auth && verdict::is_visitor(uid) {
                    let flags = h.conns.iter().filter(|info| h.users[info.user as usize] == *uid).map(|info| info.flag);
                    for flag in flags.collect::<BTreeSet<_>>() {
                        self.closes.entry((uid.clone(), flag)).or_default().push(op);
                    }
                }
            }
            ApiRequest::QuitDevices(QuitDevices { uid, flags }) => {
                for flag in &super::sessions::logged_out_flags(uid, flags) {
                    let value = (Text::default(), 0);
                    self.tokens.entry((uid.clone(), *flag)).or_default().push(Change { op, value });
                }
            }
            ApiRequest::CloseConn(close) => {
                let info = &h.conns[close.conn.id.0 as usize];
                self.closes.entry((h.users[info.user as usize].clone(), info.flag)).or_default().push(op);
            }
            ApiRequest::MoveCursor(MoveCursor { uid, channel_id, channel_type, to }) => {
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
        // Changing the member list creates the `ChannelRecord`. Changing another list may or may not create it.
        let certain = op.certain && list == ListKind::Members;
        self.records.entry(key.clone()).or_default().push(Change { op: Op { certain, ..op }, value: true });
        if !is_person_channel && list == ListKind::Members {
            self.apply_row_changes(h, call, op, key, change);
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

    /// Returns how long after the response to `op` the membership rows may still be outdated, in nanoseconds.
    ///
    /// The server updates the rows in batches, and each batch needs a disk sync. Slow-disk faults therefore extend this
    /// time.
    fn slack(h: &History, op: Op) -> u64 {
        let stalls = h.fault_periods(&[FaultKind::Pause, FaultKind::DiskStall]);
        let slack = extend_limit(&stalls, op.ended, OUTBOX_DELAY_MAX);
        let slow = h
            .faults
            .iter()
            .filter(|(kind, from, _)| *kind == FaultKind::SlowDisk && *from <= op.ended.saturating_add(slack));
        slack + slow.map(|(_, _, to)| to.saturating_sub(op.ended)).max().unwrap_or(0)
    }

    /// Returns the time by which the membership rows in other slots reflect `op`.
    ///
    /// This is the time of the response, unless the call timed out waiting for the outbox or may have been retried.
    fn rows_updated_at(&self, h: &History, op: Op) -> u64 {
        // A call that is retried at a new leader finds its change already applied and does not wait for the outbox.
        let retried = self.fault_windows.as_ref().is_some_and(|t| t.is_disrupted(op.started, op.ended));
        if !retried && op.ended.saturating_sub(op.started) < OUTBOX_WAIT_TIMEOUT.as_nanos() as u64 {
            return op.ended;
        }
        let slack = Self::slack(h, op);
        if let Some(fault_windows) = &self.fault_windows {
            return fault_windows.deadline(op.ended, slack);
        }
        let mut ended = op.ended.saturating_add(slack);
        let mut down = false;
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } => down = (op.started..=ended).contains(at),
                // Pending outbox entries are on disk and complete after the restart.
                Event::Boot { .. } if std::mem::take(&mut down) => {
                    ended = ended.max(at + slack.max(Self::slack(h, Op { ended: *at, ..op })));
                }
                _ => {}
            }
        }
        if down { u64::MAX } else { ended }
    }

    /// Records the effect of a member change on membership rows. Only the users in `History::users` are tracked.
    fn apply_row_changes(&mut self, h: &History, call: &Call, op: Op, key: &ChannelKey, change: &ListChange) {
        let rows_updated_at = self.rows_updated_at(h, op);
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = change;
        let named = uids.iter().collect::<BTreeSet<_>>();
        let adds = !matches!(change, ListChange::Remove(_));
        for uid in &h.users {
            let is_party = access::named_users(key).contains(&uid.as_str());
            let row_change = match (named.contains(uid), adds) {
                (true, true) if matches!(change, ListChange::Add(_)) => {
                    // Adding an existing member leaves the row unchanged. The change is therefore certain only if the
                    // user was certainly not a member during the call.
                    let new = self.is_member(key, uid, op.started, op.ended).is_impossible();
                    rows::RowChange::joined(Op { certain: op.certain && new, ..op }, rows_updated_at, call, true)
                }
                // The change may create the row before the channel's first message does.
                (true, true) if is_party => {
                    rows::RowChange::joined(Op { certain: false, ..op }, rows_updated_at, call, true)
                }
                (true, true) => rows::RowChange::joined(op, rows_updated_at, call, false),
                _ if is_party => continue,
                // A replacement removes every previous member that it does not name. The member's row ends later, when
                // the server cleans up the replaced list. A concurrent call may have written the replaced list, even if
                // that call started later. Membership is therefore checked for the whole duration of `op`.
                (false, _) if matches!(change, ListChange::Set(_)) => {
                    let member = self.is_member(key, uid, op.started, op.ended);
                    let ended = rows_updated_at.max(op.ended.saturating_add(Self::slack(h, op)));
                    rows::RowChange::ended(Op { ended, certain: op.certain && member.is_certain(), ..op }, ended)
                }
                (true, false) => rows::RowChange::ended(op, rows_updated_at),
                _ => continue,
            };
            self.rows.entry((uid.clone(), key.clone())).or_default().push(row_change);
        }
    }

    /// Returns whether `uid` may have been on the given list of channel `key` in `from..=to`.
    #[must_use]
    pub fn on_list(&self, key: &ChannelKey, list: ListKind, uid: &str, from: u64, to: u64) -> Maybe {
        self.lists.get(&(key.clone(), list)).map_or(Maybe::NO, |c| c.contains(uid, from, to))
    }

    /// Returns whether `uid` may have been a member of channel `key` in `from..=to`.
    #[must_use]
    pub fn is_member(&self, key: &ChannelKey, uid: &str, from: u64, to: u64) -> Maybe {
        self.on_list(key, ListKind::Members, uid, from, to)
    }

    /// Returns whether channel `key` may have existed (had a `ChannelRecord`) in `from..=to`.
    #[must_use]
    pub fn exists(&self, key: &ChannelKey, from: u64, to: u64) -> Maybe {
        self.records.get(key).map_or(Maybe::NO, |r| register::possible_flag(r, from, to))
    }

    /// Returns the possible values in `from..=to` of the channel flag that `get_flag` selects.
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

    /// Returns whether `uid` may have been a system account in `from..=to`.
    #[must_use]
    pub fn is_system(&self, uid: &str, from: u64, to: u64) -> Maybe {
        if uid == wukong_api::ids::channel::SYSTEM_UID {
            return Maybe::YES;
        }
        self.system_uids.get(uid.as_bytes()).map_or(Maybe::NO, |r| register::possible_flag(r, from, to))
    }

    /// Returns the `(token, device level)` pairs that `uid` may have had for device flag `flag` in `from..=to`.
    ///
    /// An empty token means that no token was set.
    #[must_use]
    pub fn tokens(&self, uid: &Text, flag: u8, from: u64, to: u64) -> Vec<(Text, u8)> {
        let none = (Text::default(), 0);
        self.tokens
            .get(&(uid.clone(), flag))
            .map_or_else(|| vec![none.clone()], |r| register::possible_values(r, &none, from, to))
    }

    /// Returns whether `uid` may have been issued a token at any time up to `to`, even if the token was revoked later.
    /// The result is certain only if a token was certainly issued before `from`.
    ///
    /// The first element of the returned pair is for device flag `flag`, and the second is for all other device flags.
    #[must_use]
    pub fn has_token(&self, uid: &Text, flag: u8, from: u64, to: u64) -> (Maybe, Maybe) {
        let mut own = Maybe::NO;
        let mut others = Maybe::NO;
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

    /// Returns whether an API call may have disconnected the devices of `uid` with device flag `flag` in `from..=to`.
    #[must_use]
    pub fn may_have_disconnected(&self, uid: &Text, flag: u8, from: u64, to: u64) -> bool {
        let key = (uid.clone(), flag);
        // Both revoking a token and setting a token with the master device level (1) disconnect the devices.
        let quits = self.tokens.get(&key).into_iter().flatten().filter(|c| c.value.0.is_empty() || c.value.1 == 1);
        let mut ops = quits.map(|c| &c.op).chain(self.closes.get(&key).into_iter().flatten());
        ops.any(|op| op.started <= to && op.ended >= from)
    }

    /// Returns whether `user` may have been a recipient of the messages of `channel` in `from..=to`.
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

    /// Returns whether any API call may have changed the membership row of `uid` in channel `key`. Sending a message
    /// does not count.
    #[must_use]
    pub fn has_row_changes(&self, key: &ChannelKey, uid: &Text) -> bool {
        self.rows.contains_key(&(uid.clone(), key.clone()))
    }

    /// Returns whether an API call may have ended the membership of `uid` in channel `key` by time `at`.
    #[must_use]
    pub fn may_have_ended(&self, key: &ChannelKey, uid: &Text, at: u64) -> bool {
        self.rows.get(&(uid.clone(), key.clone())).is_some_and(|t| rows::may_have_ended(t, at))
    }

    /// Returns the possible states at time `to` of the membership row of `uid` in a channel that has a member list.
    ///
    /// Initially there is no row. A change that has not completed before `from` may or may not be applied.
    #[must_use]
    pub fn row(&self, key: &ChannelKey, uid: &Text, completion: Completion, from: u64, to: u64) -> RowState {
        self.row_from(RowState::default(), key, uid, completion, (from, to))
    }

    /// Like [`Self::row`], but for a user whom the channel id names. The first message creates the row, so it is
    /// initially active.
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
