//! A model of the server state that results from the API calls of a simulation run.
//!
//! For any time range, the model tells which users may have been on a channel's member, deny or allow list, which
//! values a channel flag may have had, and which reason codes a SEND may have received.
//!
//! A call without a response may or may not have taken effect, and concurrent calls may have taken effect in either
//! order. Each query therefore returns a set of possible values, and an oracle reports a violation only for a value
//! outside that set.

pub(crate) mod register;
pub mod verdict;

pub use register::{Maybe, Op};

use crate::history::fault_windows::FaultWindows;
use crate::history::{Call, ChannelIx, Event, History, UserIx};
use register::{Change, Register};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{
    ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, Disband, ListChange, SetChannel, SetToken,
};
use wukong_api::ids::{ChannelKey, channel, channel_type, kind};
use wukong_api::limits::CALL_TIMEOUT;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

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

/// The possible states of channels, lists and tokens over the course of a run.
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
            }
        }
        m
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
                self.apply_list_change(op, channel, *list, change)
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
            ApiRequest::QuitDevices(_) | ApiRequest::EndDevice(_) => {
                let Some((uid, flags)) = super::sessions::logged_out_flags(h, &call.request) else { return };
                for flag in flags {
                    let value = (Text::default(), 0);
                    self.tokens.entry((uid.clone(), flag)).or_default().push(Change { op, value });
                }
            }
            ApiRequest::CloseConn(close) => {
                let info = &h.conns[close.conn.id.0 as usize];
                self.closes.entry((h.users[info.user as usize].clone(), info.flag)).or_default().push(op);
            }
            _ => {}
        }
    }

    fn apply_list_change(&mut self, op: Op, key: &ChannelKey, list: ListKind, change: &ListChange) {
        // Changing the member list creates the `ChannelRecord`. Changing another list may or may not create it.
        let certain = op.certain && list == ListKind::Members;
        self.records.entry(key.clone()).or_default().push(Change { op: Op { certain, ..op }, value: true });
        let changes = self.lists.entry((key.clone(), list)).or_default();
        match change {
            ListChange::Set(uids) => changes.sets.push((op, uids.iter().cloned().collect())),
            ListChange::Add(uids) | ListChange::Remove(uids) => {
                let value = matches!(change, ListChange::Add(_));
                for uid in uids {
                    changes.uids.entry(uid.clone()).or_default().push(Change { op, value });
                }
            }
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

    /// Returns whether the id of the channel `key` names `uid`, or `uid` may have been a member in `from..=to`.
    #[must_use]
    pub fn is_named_or_member(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        match self.temp_members.get(&key.id) {
            _ if kind::names(key, uid) => Maybe::YES,
            _ if kind::is_two_party(key.kind) => Maybe::NO,
            Some(members) => Maybe::from_bool(members.iter().any(|member| member.as_str() == uid)),
            None => self.is_member(key, uid, from, to),
        }
    }
}

#[cfg(test)]
mod tests;
