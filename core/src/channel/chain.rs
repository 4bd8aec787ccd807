//! What a SEND passes at its channel's authority before it is appended (semantics 2.6, 4.6), in order. The first reason counts.

use super::policy::{Policy, SenderFacts};
use crate::ctx::Ctx;
use crate::ids::kind::{self, Rule};
use crate::ids::{ChannelKey, channel};
use crate::mutants::Mutant;
use crate::store::lists::List;
use wukong_proto::{ReasonCode, Text};

/// What a stage decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    /// It may be appended; no later stage is asked.
    Pass,
    Stop(ReasonCode),
    /// Something has to be read first.
    Ask,
}

/// A SEND and what is known of its channel.
pub(super) struct Judged<'a> {
    pub key: &'a ChannelKey,
    pub from_uid: &'a Text,
    /// From the server itself or a system account.
    pub system: bool,
    pub policy: &'a Policy,
    pub person_whitelist: bool,
    pub ctx: &'a Ctx,
}

/// A named step of the chain.
pub(super) struct Stage {
    pub name: &'static str,
    pub run: fn(&Judged<'_>) -> Flow,
}

/// The chain. What follows it is not a choice: dedup, append.
pub(super) const CHANNEL_SEND_CHAIN: &[Stage] = &[
    Stage { name: "record", run: record },
    Stage { name: "flags", run: flags },
    Stage { name: "system", run: system },
    Stage { name: "mute", run: mute },
    Stage { name: "sender", run: sender },
];

/// Names of the stages, in order.
pub fn stages() -> impl Iterator<Item = &'static str> {
    CHANNEL_SEND_CHAIN.iter().map(|stage| stage.name)
}

pub(super) fn judge(j: &Judged<'_>) -> Flow {
    let decided = CHANNEL_SEND_CHAIN.iter().map(|stage| (stage.run)(j)).find(|flow| *flow != Flow::Continue);
    decided.unwrap_or(Flow::Stop(ReasonCode::SYSTEM_ERROR))
}

/// The record is in memory.
fn record(j: &Judged<'_>) -> Flow {
    if j.policy.is_known() { Flow::Continue } else { Flow::Ask }
}

/// Ban and disband hold for everyone (4.6.1).
fn flags(j: &Judged<'_>) -> Flow {
    let (kind, flags) = (kind::of(j.key.kind), j.policy.flags());
    if kind.flags && flags.ban {
        return Flow::Stop(ReasonCode::BAN);
    }
    if j.ctx.mutant(Mutant::DisbandSparesCommands) && j.key.id.ends_with(channel::CMD_SUFFIX) {
        return Flow::Continue;
    }
    if kind.flags && flags.disband {
        return Flow::Stop(ReasonCode::DISBAND);
    }
    Flow::Continue
}

/// The server and system accounts pass (4.6.2).
fn system(j: &Judged<'_>) -> Flow {
    if j.system { Flow::Pass } else { Flow::Continue }
}

/// A channel in which nobody else may speak (4.6.6). A person's own record is asked at their own authority.
fn mute(j: &Judged<'_>) -> Flow {
    if j.policy.flags().send_ban && kind::of(j.key.kind).rule != Rule::Person {
        return Flow::Stop(ReasonCode::SEND_BAN);
    }
    Flow::Continue
}

fn sender(j: &Judged<'_>) -> Flow {
    match kind::of(j.key.kind).rule {
        Rule::Everyone => Flow::Pass,
        Rule::Members => members(j),
        Rule::Person => person(j),
        Rule::Pair => match kind::pair(j.key) {
            Some((a, b)) if a == &**j.from_uid || b == &**j.from_uid => Flow::Pass,
            _ => Flow::Stop(ReasonCode::NOT_ALLOW_SEND),
        },
        Rule::Visitors if kind::visitor(j.key) == Some(j.from_uid) => Flow::Pass,
        Rule::Visitors => members(j),
    }
}

/// The members rule (4.6.3).
fn members(j: &Judged<'_>) -> Flow {
    if !j.policy.exists() {
        let missing = kind::of(j.key.kind).record;
        return Flow::Stop(if missing { ReasonCode::CHANNEL_NOT_EXIST } else { ReasonCode::SUBSCRIBER_NOT_EXIST });
    }
    let Some(&SenderFacts { member, denied, allowed }) = j.policy.sender(j.from_uid) else { return Flow::Ask };
    let denied = j.ctx.plant(Mutant::DeniedMembersPass, denied, false);
    if denied {
        Flow::Stop(ReasonCode::IN_BLACKLIST)
    } else if !member {
        Flow::Stop(ReasonCode::SUBSCRIBER_NOT_EXIST)
    } else if j.policy.list(List::Allowed).count > 0 && !allowed {
        Flow::Stop(ReasonCode::NOT_IN_WHITELIST)
    } else {
        Flow::Pass
    }
}

/// The lists of who is written to (4.6.4).
fn person(j: &Judged<'_>) -> Flow {
    let Some((a, b)) = kind::pair(j.key) else { return Flow::Stop(ReasonCode::CHANNEL_ID_ERROR) };
    let (at, receiver) = if a == &**j.from_uid { (0, b) } else { (1, a) };
    if at == 1 && b != &**j.from_uid {
        return Flow::Stop(ReasonCode::CHANNEL_ID_ERROR);
    }
    if j.ctx.is_system(receiver) {
        return Flow::Pass;
    }
    let pair = j.policy.pair(at).filter(|p| p.stamp == j.ctx.person_stamp(receiver));
    let pair = j.ctx.plant(Mutant::PersonListsKept, pair, j.policy.pair(at));
    // Nobody has to be on their own list to write notes to themselves.
    let closed = pair.is_some_and(|p| p.whitelist_only) && a != b;
    let closed = j.ctx.plant(Mutant::ClosedBySettingOnly, closed, closed && j.person_whitelist);
    match pair {
        None => Flow::Ask,
        Some(p) if p.denied => Flow::Stop(ReasonCode::IN_BLACKLIST),
        Some(p) if closed && !p.allowed => Flow::Stop(ReasonCode::NOT_IN_WHITELIST),
        Some(p) if j.person_whitelist && !p.allowed && !p.allow_stranger => Flow::Stop(ReasonCode::NOT_IN_WHITELIST),
        Some(_) => Flow::Pass,
    }
}
