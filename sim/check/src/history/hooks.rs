//! The calls that hook receivers and interceptors saw in a run, and the dead letters that the operator saw.

use crate::clock::MS;
use crate::history::{ConnInfo, ConnIx, IntentIx};
use crate::scenario::fault::FaultKind;
use crate::scenario::hooks::{Feed, Interceptor};
use crate::scenario::{Scenario, Timing};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult, SendCheck};
use wukong_api::ids::{self, DeadLetterId, HookId};
use wukong_api::store::hooks::DeadLetter;

/// One call, and what became of it.
#[derive(Clone, Debug)]
pub struct HookExchange {
    /// As `world::net::global_process_id` counts.
    pub process: u64,
    pub shard: u8,
    pub at: u64,
    pub call: HookCall,
    /// The receiver has its items, whatever the shard hears of that.
    pub accepted: bool,
    /// Places of the items that the receiver cannot digest.
    pub poison: Vec<usize>,
    /// The first answer, and when the shard read it.
    pub result: Option<(u64, HookResult)>,
}

impl HookExchange {
    #[must_use]
    pub const fn node(&self) -> u8 {
        (self.process >> 32) as u8
    }

    /// From when on its time may be over, by a clock that runs a little fast.
    #[must_use]
    pub const fn deadline(&self) -> u64 {
        self.at + self.call.timeout.as_nanos() as u64 / 1000 * 999
    }

    /// The answer that has to count: it was read in time.
    #[must_use]
    pub fn timely_result(&self) -> Option<&HookResult> {
        self.result.as_ref().filter(|(at, _)| *at < self.deadline()).map(|(_, result)| result)
    }

    /// From when on the shard may be done with it.
    #[must_use]
    pub fn finished_at(&self) -> u64 {
        self.result.as_ref().map_or(u64::MAX, |(at, _)| *at).min(self.deadline())
    }

    /// The shard knows that it was accepted, or has a verdict.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        !matches!(self.timely_result(), None | Some(HookResult::Failed(_) | HookResult::Unavailable(_)))
    }

    #[must_use]
    pub fn items(&self) -> &[HookItem] {
        if let HookPayload::Notify { items, .. } = &self.call.payload { items } else { &[] }
    }

    #[must_use]
    pub fn send_check(&self) -> Option<&SendCheck> {
        if let HookPayload::CheckSend(check) = &self.call.payload { Some(check) } else { None }
    }
}

/// A dead letter that the operator has seen.
#[derive(Clone, Debug)]
pub struct DeadLetterRecord {
    pub dead_letter: DeadLetter,
    /// It was made at this time or before.
    pub created_by: u64,
    /// When the operator asked for a retry. Each letter is asked for once at most, to be retried or dropped.
    pub retried: Option<u64>,
    pub dropped: bool,
    /// That was answered with `Done`.
    pub done: bool,
}

/// A message at the instant at which it was first stored or written to a client.
#[derive(Clone, Debug)]
pub struct PassedMessage {
    pub at: u64,
    pub intent: IntentIx,
    pub payload: Bytes,
}

/// The part of a history that is about hooks.
#[derive(Clone, Debug, Default)]
pub struct HookHistory {
    pub feeds: Vec<Feed>,
    pub interceptors: Vec<Interceptor>,
    pub token_check: bool,
    /// Machines are not slower, and pages not smaller, than by default: tight promises of time can be judged.
    pub normal_speed: bool,
    /// An acceptance that nothing holds up is durable within this.
    pub durable_within: u64,
    pub exchanges: Vec<HookExchange>,
    /// Calls whose result the shard has not read yet: their index in `exchanges`, by process, shard and id.
    pub in_flight: BTreeMap<(u64, u8, HookId), usize>,
    /// By message id, where anybody is told or asked.
    pub passed: BTreeMap<i64, PassedMessage>,
    /// The same of a SEND that was repeated to another leader, whose checkers gave it another payload.
    pub passed_again: BTreeMap<(i64, Bytes), PassedMessage>,
    /// Payloads that checkers made up.
    pub rewritten_payloads: BTreeSet<Bytes>,
    /// When a shard was told of the end of a connection.
    pub closed: BTreeMap<ConnIx, u64>,
    pub dead_letters: BTreeMap<DeadLetterId, DeadLetterRecord>,
    /// Those of the operator's last look.
    pub remaining_dead_letters: BTreeSet<DeadLetterId>,
    /// What the last processes counted as lost.
    pub lost: BTreeMap<ids::Feed, u64>,
    /// From when on receivers digest everything; before that they had long been given nothing but poison.
    pub repaired_at: Option<u64>,
    /// When the operator's last look was over.
    pub final_listing_at: Option<u64>,
}

impl HookHistory {
    #[must_use]
    pub fn new(sc: &Scenario) -> Self {
        let (t, default) = (&sc.time, Timing::default());
        let fast = t.sync.1 <= default.sync.1 && t.load.1 <= default.load.1 && t.turn.1 <= default.turn.1;
        let normal_speed = fast && t.shard_msg.1 <= 2 * MS && sc.node.page_size.0.is_none();
        // A slow sync outlasts the fault in which it began.
        let slow =
            sc.faults.iter().filter(|f| f.kind == FaultKind::SlowDisk).map(|f| f.fields.amount.unsigned_abs() * MS);
        let slow = slow.fold(sc.node.cold_sync.0, u64::max);
        Self {
            feeds: sc.feeds.clone(),
            interceptors: sc.interceptors.clone(),
            token_check: sc.hooks.token_timeout.0 > 0,
            normal_speed,
            durable_within: slow + if normal_speed && sc.node.nodes == 1 { 100 * MS } else { 3_000 * MS },
            ..Self::default()
        }
    }

    /// Somebody is told or asked of messages.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        !self.feeds.is_empty() || !self.interceptors.is_empty()
    }

    /// The calls of a feed, in order.
    pub fn calls_of(&self, target: &Feed) -> impl Iterator<Item = &HookExchange> {
        let id = target.id();
        self.exchanges.iter().filter(move |x| matches!(x.call.payload, HookPayload::Notify { feed, .. } if feed == id))
    }

    /// What the token check said of a connection's login until `to`.
    pub fn token_check_results<'a>(
        &'a self,
        uid: &'a str,
        info: &'a ConnInfo,
        to: u64,
    ) -> impl Iterator<Item = &'a HookResult> {
        let since = &self.exchanges[self.exchanges.partition_point(|x| x.at < info.opened)..];
        since.iter().take_while(move |x| x.at <= to).filter_map(move |x| {
            let (HookPayload::CheckToken(t), Some((at, result))) = (&x.call.payload, &x.result) else { return None };
            let device = t.uid == *uid && t.device_id == info.device_id && t.device_flag == info.flag;
            (device && Some(&t.token) == info.token.as_ref() && *at <= to).then_some(result)
        })
    }
}
