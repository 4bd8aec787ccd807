//! The calls that hook receivers and interceptors saw in a run, and the dead letters that the operator saw.

use crate::clock::MS;
use crate::history::{IntentIx, LinkInfo, LinkIx};
use crate::scenario::fault::Kind;
use crate::scenario::hooks::{Checker, Feed};
use crate::scenario::{Scenario, Timing};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::{Asked, HookAnswer, HookCall, Item, SendCheck};
use wukong_api::ids::{self, HookId, LetterId};
use wukong_api::store::hooks::DeadLetter;

/// One call, and what became of it.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// As `world::net::process_number` counts.
    pub process: u64,
    pub shard: u8,
    pub at: u64,
    pub call: HookCall,
    /// The receiver has its items, whatever the shard hears of that.
    pub accepted: bool,
    /// Places of the items that the receiver cannot digest.
    pub poison: Vec<usize>,
    /// The first answer, and when the shard read it.
    pub heard: Option<(u64, HookAnswer)>,
}

impl Exchange {
    #[must_use]
    pub const fn node(&self) -> u8 {
        (self.process >> 32) as u8
    }

    /// From when on its time may be over, by a clock that runs a little fast.
    #[must_use]
    pub const fn deadline(&self) -> u64 {
        self.at + self.call.within.as_nanos() as u64 / 1000 * 999
    }

    /// The answer that has to count: it was read in time.
    #[must_use]
    pub fn answer(&self) -> Option<&HookAnswer> {
        self.heard.as_ref().filter(|(at, _)| *at < self.deadline()).map(|(_, answer)| answer)
    }

    /// From when on the shard may be done with it.
    #[must_use]
    pub fn over(&self) -> u64 {
        self.heard.as_ref().map_or(u64::MAX, |(at, _)| *at).min(self.deadline())
    }

    /// The shard knows that it was accepted, or has a verdict.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        !matches!(self.answer(), None | Some(HookAnswer::Failed(_) | HookAnswer::Unavailable(_)))
    }

    #[must_use]
    pub fn items(&self) -> &[Item] {
        if let Asked::Tell { items, .. } = &self.call.what { items } else { &[] }
    }

    #[must_use]
    pub fn check(&self) -> Option<&SendCheck> {
        if let Asked::Send(check) = &self.call.what { Some(check) } else { None }
    }
}

/// A dead letter that the operator has seen.
#[derive(Clone, Debug)]
pub struct Letter {
    pub letter: DeadLetter,
    /// It was made at this time or before.
    pub born: u64,
    /// When the operator asked for a retry. Each letter is asked for once at most, to be retried or dropped.
    pub retried: Option<u64>,
    pub dropped: bool,
    /// That was answered with `Done`.
    pub done: bool,
}

/// A message at the instant at which it was first stored or written to a client.
#[derive(Clone, Debug)]
pub struct Passed {
    pub at: u64,
    pub intent: IntentIx,
    pub payload: Bytes,
}

/// The part of a history that is about hooks.
#[derive(Clone, Debug, Default)]
pub struct Hooked {
    pub feeds: Vec<Feed>,
    pub checkers: Vec<Checker>,
    pub token_check: bool,
    /// Machines are not slower, and pages not smaller, than by default: tight promises of time can be judged.
    pub brisk: bool,
    /// An acceptance that nothing holds up is durable within this.
    pub recorded: u64,
    pub exchanges: Vec<Exchange>,
    /// Calls whose result the shard has not read yet: their index in `exchanges`, by process, shard and id.
    pub unheard: BTreeMap<(u64, u8, HookId), usize>,
    /// By message id, where anybody is told or asked.
    pub passed: BTreeMap<i64, Passed>,
    /// The same of a SEND that was repeated to another leader, whose checkers gave it another payload.
    pub passed_anew: BTreeMap<(i64, Bytes), Passed>,
    /// Payloads that checkers made up.
    pub made_up: BTreeSet<Bytes>,
    /// When a shard was told of the end of a connection.
    pub closed: BTreeMap<LinkIx, u64>,
    pub letters: BTreeMap<LetterId, Letter>,
    /// Those of the operator's last look.
    pub left: BTreeSet<LetterId>,
    /// What the last processes counted as lost.
    pub lost: BTreeMap<ids::Feed, u64>,
    /// From when on receivers digest everything; before that they had long been given nothing but poison.
    pub mended: Option<u64>,
    /// When the operator's last look was over.
    pub settled: Option<u64>,
}

impl Hooked {
    #[must_use]
    pub fn of(sc: &Scenario) -> Self {
        let (t, usual) = (&sc.time, Timing::default());
        let quick = t.sync.1 <= usual.sync.1 && t.load.1 <= usual.load.1 && t.turn.1 <= usual.turn.1;
        let brisk = quick && t.mail.1 <= 2 * MS && sc.node.pages.0.is_none();
        // A slow sync outlasts the fault in which it began.
        let slow = sc.faults.iter().filter(|f| f.kind == Kind::Slow).map(|f| f.fields.by.unsigned_abs() * MS);
        let slow = slow.fold(sc.node.cold.0, u64::max);
        Self {
            feeds: sc.feeds.clone(),
            checkers: sc.checkers.clone(),
            token_check: sc.hooks.token.0 > 0,
            brisk,
            recorded: slow + if brisk && sc.node.nodes == 1 { 100 * MS } else { 3_000 * MS },
            ..Self::default()
        }
    }

    /// Somebody is told or asked of messages.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        !self.feeds.is_empty() || !self.checkers.is_empty()
    }

    /// The calls of a feed, in order.
    pub fn calls_of(&self, of: &Feed) -> impl Iterator<Item = &Exchange> {
        let id = of.id();
        self.exchanges.iter().filter(move |x| matches!(x.call.what, Asked::Tell { feed, .. } if feed == id))
    }

    /// What the token check said of a connection's login until `to`.
    pub fn logins<'a>(&'a self, uid: &'a str, l: &'a LinkInfo, to: u64) -> impl Iterator<Item = &'a HookAnswer> {
        let since = &self.exchanges[self.exchanges.partition_point(|x| x.at < l.opened)..];
        since.iter().take_while(move |x| x.at <= to).filter_map(move |x| {
            let (Asked::Token(t), Some((at, answer))) = (&x.call.what, &x.heard) else { return None };
            let device = t.uid == *uid && t.device_id == l.device_id && t.device_flag == l.flag;
            (device && Some(&t.token) == l.token.as_ref() && *at <= to).then_some(answer)
        })
    }
}
