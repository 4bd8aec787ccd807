//! What the accepted changes of a back end amount to: who may have been on a list, what a flag may have been, and which reasons a
//! SEND may have been given, over any span of the run. A change without an answer may have happened or not; two that overlap happened
//! in either order. So every question has a set of answers, and an oracle objects only to what is in none.

mod fate;
mod rows;
pub mod verdict;

pub use fate::{Maybe, Op};
pub use rows::{By, Range, RowState};

use crate::clock::SEC;
use crate::history::troubles::Troubles;
use crate::history::{Call, ChannelIx, Event, History, UserIx};
use crate::scenario::fault::Kind;
use fate::{Changed, Register};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits::{CALL, OUTBOX_WAIT};
use wukong_api::store::lists::{ChannelFlags, List};
use wukong_proto::Text;

/// Time that the outbox may take, while the process is up.
pub const OUTBOX_WITHIN: u64 = 5 * SEC;

/// A list's changes: those of single uids, and those of the whole.
#[derive(Clone, Debug, Default)]
struct Changes {
    uids: BTreeMap<Text, Register<bool>>,
    sets: Vec<(Op, BTreeSet<Text>)>,
}

impl Changes {
    fn of(&self, uid: &str) -> Register<bool> {
        let mut all = self.uids.get(uid.as_bytes()).cloned().unwrap_or_default();
        all.extend(self.sets.iter().map(|(op, set)| Changed { op: *op, to: set.contains(uid.as_bytes()) }));
        all
    }

    fn on(&self, uid: &str, from: u64, to: u64) -> Maybe {
        match self.sets.is_empty() {
            true => self.uids.get(uid.as_bytes()).map_or(Maybe::NO, |r| fate::holds(r, from, to)),
            false => fate::holds(&self.of(uid), from, to),
        }
    }

    fn empty(&self, from: u64, to: u64) -> Maybe {
        let all: BTreeSet<&Text> = self.uids.keys().chain(self.sets.iter().flat_map(|(_, s)| s)).collect();
        all.into_iter().fold(Maybe::YES, |empty, uid| empty.and(self.on(uid, from, to).not()))
    }
}

/// A change of members that began later, at another node, may have come first.
fn overtaken(h: &History, key: &ChannelKey, op: Op) -> bool {
    let changes =
        |c: &Call| matches!(&c.request, ApiRequest::ChangeList { channel, list: List::Members, .. } if channel == key);
    h.is_cluster() && h.calls.iter().any(|c| (op.began..op.ended).contains(&c.began) && changes(c))
}

/// A write of a channel's flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flagged {
    All(ChannelFlags),
    Disbanded,
}

/// See the module. All times are ns of the run.
#[derive(Clone, Debug, Default)]
pub struct Model {
    lists: BTreeMap<(ChannelKey, List), Changes>,
    flags: BTreeMap<ChannelKey, Vec<Changed<Flagged>>>,
    records: BTreeMap<ChannelKey, Register<bool>>,
    system: BTreeMap<Text, Register<bool>>,
    /// By uid and device flag: the token and its level.
    tokens: BTreeMap<(Text, u8), Register<(Text, u8)>>,
    rows: BTreeMap<(Text, ChannelKey), Vec<rows::Touch>>,
    crashes: Vec<u64>,
    /// Of a cluster.
    troubles: Option<Troubles>,
    whitelist: bool,
}

impl Model {
    #[must_use]
    pub fn of(h: &History) -> Self {
        let troubles = h.is_cluster().then(|| Troubles::of(h));
        let crashes = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. })).map(|(at, _)| *at).collect();
        let mut m = Self { crashes, troubles, whitelist: h.person_whitelist, ..Self::default() };
        for call in &h.calls {
            if let Some(op) = m.op(call) {
                m.take(h, call, op);
            } else {
                m.take_staged(h, call);
            }
        }
        m
    }

    /// A long list that another one overtook was refused, but who was staged until then may have got their row.
    fn take_staged(&mut self, h: &History, call: &Call) {
        let ApiRequest::ChangeList { channel, list, change: change @ ListChange::Set(uids) } = &call.request else {
            return;
        };
        let rows = !matches!(channel.kind, channel_type::PERSON | channel_type::LIVE) && *list != List::Allowed;
        if rows && uids.len() > h.pages.command_uids as usize {
            let op = Op { began: call.began, ended: call.ended.unwrap_or(u64::MAX), certain: false };
            self.take_rows(h, call, op, channel, *list, change);
        }
    }

    /// When a call took effect, if it did; none: it certainly did not.
    #[must_use]
    pub fn op(&self, call: &Call) -> Option<Op> {
        let unknown = || {
            // It outlives the node that was asked, in mail or in a log, until the cluster has been well for longer than it may take.
            if let Some(troubles) = &self.troubles {
                return Op {
                    began: call.began,
                    ended: troubles.due(call.began, 2 * CALL.as_nanos() as u64),
                    certain: false,
                };
            }
            // What a dead process did not finish is on the disk or it is not: later changes come after it.
            let end = self.crashes.partition_point(|at| *at < call.began);
            Op { began: call.began, ended: self.crashes.get(end).copied().unwrap_or(u64::MAX), certain: false }
        };
        match (&call.answer, call.ended) {
            (Some(ApiAnswer::Refused(Refusal::Invalid(_) | Refusal::Reason(_))), _) => None,
            (Some(ApiAnswer::Refused(_)) | None, _) | (_, None) => Some(unknown()),
            (Some(_), Some(ended)) => Some(Op { began: call.began, ended, certain: true }),
        }
    }

    fn take(&mut self, h: &History, call: &Call, op: Op) {
        match &call.request {
            ApiRequest::SetChannel { channel, flags } => {
                self.flags.entry(channel.clone()).or_default().push(Changed { op, to: Flagged::All(*flags) });
                self.records.entry(channel.clone()).or_default().push(Changed { op, to: true });
            }
            ApiRequest::Disband { channel } => {
                // Of a channel that has no record nothing is made.
                let exists = self.exists(channel, op.began, op.ended);
                let op = Op { certain: op.certain && !exists.no, ..op };
                self.flags.entry(channel.clone()).or_default().push(Changed { op, to: Flagged::Disbanded });
            }
            ApiRequest::ChangeList { channel, list, change } => self.take_list(h, call, op, channel, *list, change),
            ApiRequest::ChangeSystemUids { uids, add } => {
                for uid in uids {
                    self.system.entry(uid.clone()).or_default().push(Changed { op, to: *add });
                }
            }
            ApiRequest::SetToken { uid, token, device_flag, device_level } => {
                let to = (token.clone(), *device_level);
                self.tokens.entry((uid.clone(), *device_flag)).or_default().push(Changed { op, to });
            }
            ApiRequest::QuitDevices { uid, flags } => {
                for flag in flags {
                    let to = (Text::default(), 0);
                    self.tokens.entry((uid.clone(), *flag)).or_default().push(Changed { op, to });
                }
            }
            ApiRequest::MoveCursor { uid, channel_id, channel_type, to } => {
                if let Some(key) = call.bounds.first().map(|b| h.channels[b.0 as usize].key.clone()) {
                    let touch = rows::Touch::moved(op, *to, call, &rows::hidden(h, call.bounds[0].0, uid));
                    self.rows.entry((uid.clone(), key)).or_default().push(touch);
                }
                let _ = (channel_id, channel_type);
            }
            _ => {}
        }
    }

    fn take_list(&mut self, h: &History, call: &Call, op: Op, key: &ChannelKey, list: List, change: &ListChange) {
        let named: &[Text] = match change {
            ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids) => uids,
        };
        let person = key.kind == channel_type::PERSON;
        let certain = op.certain && list == List::Members;
        self.records.entry(key.clone()).or_default().push(Changed { op: Op { certain, ..op }, to: true });
        if !person && key.kind != channel_type::LIVE && list != List::Allowed {
            self.take_rows(h, call, op, key, list, change);
        }
        let changes = self.lists.entry((key.clone(), list)).or_default();
        match change {
            ListChange::Set(uids) => changes.sets.push((op, uids.iter().cloned().collect())),
            ListChange::Add(_) | ListChange::Remove(_) => {
                let to = matches!(change, ListChange::Add(_));
                for uid in named {
                    changes.uids.entry(uid.clone()).or_default().push(Changed { op, to });
                }
            }
        }
    }

    /// How long after its answer the rows of a change may still be on their way. Each page of them takes a sync, so a slow disk counts.
    fn slack(h: &History, op: Op) -> u64 {
        let slack = OUTBOX_WITHIN + h.pause_max + h.stall_max;
        let slow =
            h.faults.iter().filter(|(kind, from, _)| *kind == Kind::Slow && *from <= op.ended.saturating_add(slack));
        slack + slow.map(|(_, _, to)| to.saturating_sub(op.ended)).max().unwrap_or(0)
    }

    /// When the rows of other slots follow a change: before its answer, unless the call got tired of waiting for them.
    fn rows_follow(&self, h: &History, op: Op) -> u64 {
        // A call that is repeated to the next leader finds its change made, and has nothing to wait for.
        let repeated = self.troubles.as_ref().is_some_and(|t| t.shaken(op.began, op.ended));
        if !repeated && op.ended.saturating_sub(op.began) < OUTBOX_WAIT.as_nanos() as u64 {
            return op.ended;
        }
        let slack = Self::slack(h, op);
        if let Some(troubles) = &self.troubles {
            return troubles.due(op.ended, slack);
        }
        let (mut ended, mut down) = (op.ended.saturating_add(slack), false);
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } => down = (op.began..=ended).contains(at),
                // What is owed is on the disk, and paid after the start.
                Event::Boot { .. } if std::mem::take(&mut down) => ended = ended.max(at + slack),
                _ => {}
            }
        }
        if down { u64::MAX } else { ended }
    }

    /// What a change of a list does to the rows of conversations. Only users of the run are followed.
    fn take_rows(&mut self, h: &History, call: &Call, op: Op, key: &ChannelKey, list: List, change: &ListChange) {
        let follows = self.rows_follow(h, op);
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = change;
        let (named, adds) = (uids.iter().collect::<BTreeSet<_>>(), !matches!(change, ListChange::Remove(_)));
        for uid in &h.users {
            let touch = match (list, named.contains(uid), adds) {
                (List::Members, true, true) if matches!(change, ListChange::Add(_)) => {
                    // Who is a member already keeps what they have; others may take them off the list at the same time.
                    let new = self.member(key, uid, op.began, op.ended).never();
                    rows::Touch::joined(Op { certain: op.certain && new, ..op }, follows, call, true)
                }
                (List::Members, true, true) => rows::Touch::joined(op, follows, call, false),
                // Who was a member until now has left: the row ends with the list that this one took the place of. That may be the list of
                // a call that began later.
                (List::Members, false, _) if matches!(change, ListChange::Set(_)) => {
                    let member = self.member(key, uid, op.began, op.ended);
                    let ended = follows.max(op.ended.saturating_add(Self::slack(h, op)));
                    rows::Touch::ended(Op { ended, certain: op.certain && member.certainly(), ..op }, ended)
                }
                (List::Members, true, false) | (List::Denied, true, true) => rows::Touch::ended(op, follows),
                // Back from the deny list: their row lives again if they are a member.
                (List::Denied, true, false) => {
                    let member =
                        if overtaken(h, key, op) { Maybe::ANY } else { self.member(key, uid, op.began, op.ended) };
                    match (member.yes, member.no) {
                        (true, false) => rows::Touch::readmitted(op, follows),
                        (false, _) => continue,
                        (true, true) => rows::Touch::readmitted(Op { certain: false, ..op }, follows),
                    }
                }
                (List::Denied, false, _) if matches!(change, ListChange::Set(_)) => {
                    // Who was denied until now may have a row again.
                    if self.on(key, List::Denied, uid, 0, op.ended) == Maybe::NO {
                        continue;
                    }
                    rows::Touch::readmitted(Op { certain: false, ..op }, follows)
                }
                _ => continue,
            };
            self.rows.entry((uid.clone(), key.clone())).or_default().push(touch);
        }
    }

    /// On a list of a channel at some moment of the span, or not on it.
    #[must_use]
    pub fn on(&self, key: &ChannelKey, list: List, uid: &str, from: u64, to: u64) -> Maybe {
        self.lists.get(&(key.clone(), list)).map_or(Maybe::NO, |c| c.on(uid, from, to))
    }

    #[must_use]
    pub fn member(&self, key: &ChannelKey, uid: &str, from: u64, to: u64) -> Maybe {
        self.on(key, List::Members, uid, from, to)
    }

    #[must_use]
    pub fn exists(&self, key: &ChannelKey, from: u64, to: u64) -> Maybe {
        self.records.get(key).map_or(Maybe::NO, |r| fate::holds(r, from, to))
    }

    /// One of a channel's flags.
    #[must_use]
    pub fn flag(&self, key: &ChannelKey, which: fn(&ChannelFlags) -> bool, from: u64, to: u64) -> Maybe {
        let Some(all) = self.flags.get(key) else { return Maybe::NO };
        let is_disband = which(&ChannelFlags { disband: true, ..ChannelFlags::default() });
        let register: Register<bool> = all
            .iter()
            .filter_map(|c| match c.to {
                Flagged::All(flags) => Some(Changed { op: c.op, to: which(&flags) }),
                Flagged::Disbanded => is_disband.then_some(Changed { op: c.op, to: true }),
            })
            .collect();
        fate::holds(&register, from, to)
    }

    #[must_use]
    pub fn is_system(&self, uid: &str, from: u64, to: u64) -> Maybe {
        if uid == wukong_api::ids::channel::SYSTEM_UID {
            return Maybe::YES;
        }
        self.system.get(uid.as_bytes()).map_or(Maybe::NO, |r| fate::holds(r, from, to))
    }

    /// Tokens and levels that a device flag may have had.
    #[must_use]
    pub fn tokens(&self, uid: &Text, flag: u8, from: u64, to: u64) -> Vec<(Text, u8)> {
        let none = (Text::default(), 0);
        self.tokens.get(&(uid.clone(), flag)).map_or_else(|| vec![none.clone()], |r| fate::values(r, &none, from, to))
    }

    /// Whether a device of this flag, and whether one of another, was given a token by some moment of the span; it may have been taken
    /// back since.
    #[must_use]
    pub fn registered(&self, uid: &Text, flag: u8, from: u64, to: u64) -> (Maybe, Maybe) {
        let (mut own, mut others) = (Maybe::NO, Maybe::NO);
        for ((_, of), all) in self.tokens.range((uid.clone(), 0)..=(uid.clone(), u8::MAX)) {
            let given = all.iter().filter(|c| !c.to.0.is_empty());
            let given = fate::holds(&given.map(|c| Changed { op: c.op, to: true }).collect::<Vec<_>>(), from, to);
            let which = if *of == flag { &mut own } else { &mut others };
            *which = which.or(given);
        }
        (own, others)
    }

    /// Calls that ended, or may have, connections of this flag within the span.
    #[must_use]
    pub fn may_quit(&self, uid: &Text, flag: u8, from: u64, to: u64) -> bool {
        let Some(all) = self.tokens.get(&(uid.clone(), flag)) else { return false };
        let quits = |c: &&Changed<(Text, u8)>| c.to.0.is_empty() || c.to.1 == 1;
        all.iter().filter(quits).any(|c| c.op.began <= to && (c.op.ended >= from || c.op.ended == u64::MAX))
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
            _ => self.member(&c.key, &h.users[user as usize], from, to),
        }
    }

    /// Something may have changed a user's row of a channel besides its messages.
    #[must_use]
    pub fn touched(&self, key: &ChannelKey, uid: &Text) -> bool {
        self.rows.contains_key(&(uid.clone(), key.clone()))
    }

    /// Somebody may have ended a user's row of a channel by then.
    #[must_use]
    pub fn may_end(&self, key: &ChannelKey, uid: &Text, by: u64) -> bool {
        self.rows.get(&(uid.clone(), key.clone())).is_some_and(|t| rows::ends(t, by))
    }

    /// What a user's row of a channel with members may be at the end of the span, having begun as nothing.
    #[must_use]
    pub fn row(&self, key: &ChannelKey, uid: &Text, by: By, from: u64, to: u64) -> RowState {
        self.row_from(RowState::default(), key, uid, by, (from, to))
    }

    /// The same for a channel that gives its parties a row with its first message.
    #[must_use]
    pub fn pair_row(&self, key: &ChannelKey, uid: &Text, by: By, from: u64, to: u64) -> RowState {
        self.row_from(RowState::pair(), key, uid, by, (from, to))
    }

    fn row_from(&self, first: RowState, key: &ChannelKey, uid: &Text, by: By, (from, to): (u64, u64)) -> RowState {
        let touched = self.rows.get(&(uid.clone(), key.clone()));
        touched.map_or(first, |t| rows::fold(first, t, by, from, to))
    }
}

#[cfg(test)]
mod tests;
