//! The hook-related part of a simulation run's history: the calls from the server to hook receivers and interceptors,
//! and the dead letters that the simulated operator saw.
//!
//! A *feed* is one kind of event for one hook receiver. Each call of a feed carries a batch of *items* (events). An
//! *interceptor* is a hook that can reject or rewrite a message before the server accepts it. A *dead letter* holds
//! items that the server has stopped retrying.
//!
//! A *poison item* is an item that the simulated receiver always fails on, until the operator repairs the receiver near
//! the end of the run.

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

/// One hook call and its result.
#[derive(Clone, Debug)]
pub struct HookExchange {
    /// The calling process: the node index in the high 32 bits and the incarnation in the low 32 bits.
    pub process: u64,
    /// Index of the calling shard within its process.
    pub shard: u8,
    /// Time at which the shard made the call, in nanoseconds.
    pub at: u64,
    /// The latest time, in Unix milliseconds, that any node may have used to check expiry until this call was made.
    /// `u64::MAX` if no such bound is known.
    pub wall_max_ms: u64,
    /// The call as the shard issued it.
    pub call: HookCall,
    /// Whether the receiver accepted the items, even if the shard never learned that.
    pub accepted: bool,
    /// Indexes of the poison items in the call.
    pub poison: Vec<usize>,
    /// The first result that the shard read for this call, and the time at which it was read. `None` if the shard read
    /// no result.
    pub result: Option<(u64, HookResult)>,
}

impl HookExchange {
    /// Returns the index of the calling node.
    #[must_use]
    pub const fn node(&self) -> u8 {
        (self.process >> 32) as u8
    }

    /// Returns the earliest time at which the call may time out, allowing for a clock that runs 0.1% fast.
    #[must_use]
    pub const fn deadline(&self) -> u64 {
        self.at + self.call.timeout.as_nanos() as u64 / 1000 * 999
    }

    /// Returns the result if the shard read it before the deadline. The shard must not treat such a call as timed out.
    #[must_use]
    pub fn timely_result(&self) -> Option<&HookResult> {
        self.result.as_ref().filter(|(at, _)| *at < self.deadline()).map(|(_, result)| result)
    }

    /// Returns the earliest time at which the shard may consider the call finished, by a result or by a timeout.
    #[must_use]
    pub fn finished_at(&self) -> u64 {
        self.result.as_ref().map_or(u64::MAX, |(at, _)| *at).min(self.deadline())
    }

    /// Returns whether the shard read a successful result before the deadline. A successful result says that the
    /// receiver accepted the items, or contains a decision, such as that of an interceptor.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        !matches!(self.timely_result(), None | Some(HookResult::Failed(_) | HookResult::Unavailable(_)))
    }

    /// Returns the items of a feed call, or an empty slice for other calls.
    #[must_use]
    pub fn items(&self) -> &[HookItem] {
        if let HookPayload::Notify { items, .. } = &self.call.payload { items } else { &[] }
    }

    /// Returns the message that the interceptor is asked to check, or `None` if this is not an interceptor call.
    #[must_use]
    pub fn send_check(&self) -> Option<&SendCheck> {
        if let HookPayload::CheckSend(check) = &self.call.payload { Some(check) } else { None }
    }
}

/// A dead letter that the simulated operator has seen.
#[derive(Clone, Debug)]
pub struct DeadLetterRecord {
    /// The dead letter as the server reported it.
    pub dead_letter: DeadLetter,
    /// Latest time at which the dead letter may have been created, in nanoseconds.
    pub created_by: u64,
    /// Time at which the operator requested a retry, if any. The operator sends at most one retry or drop request per
    /// dead letter.
    pub retried: Option<u64>,
    /// Whether the operator requested to drop the dead letter.
    pub dropped: bool,
    /// Whether the server responded to the retry or drop request with `Done`.
    pub done: bool,
}

/// A message that has passed the interceptors, as it was first stored or written to a client.
#[derive(Clone, Debug)]
pub struct PassedMessage {
    /// Time at which the message was first seen, in nanoseconds.
    pub at: u64,
    /// The intent that produced the message.
    pub intent: IntentIx,
    /// The payload, which an interceptor may have rewritten.
    pub payload: Bytes,
}

/// The hook configuration and hook activity of a run.
#[derive(Clone, Debug, Default)]
pub struct HookHistory {
    /// The feeds of the scenario.
    pub feeds: Vec<Feed>,
    /// The interceptors of the scenario.
    pub interceptors: Vec<Interceptor>,
    /// Whether a backend hook checks login tokens.
    pub token_check: bool,
    /// Whether latencies are low and the shards' page sizes (limits on the work per step) have their defaults. If
    /// `true`, oracles can check tight time limits.
    pub normal_speed: bool,
    /// Maximum time from a receiver accepting a call until the server has recorded this durably, in nanoseconds. Faults
    /// can add to this time.
    pub durable_within: u64,
    /// All hook calls, in the order in which they were made.
    pub exchanges: Vec<HookExchange>,
    /// Calls whose result the shard has not read yet. Maps `(process, shard, call ID)` to an index in `exchanges`.
    pub in_flight: BTreeMap<(u64, u8, HookId), usize>,
    /// The first observation of each message, by message ID. Recorded only if the run has feeds or interceptors.
    pub passed: BTreeMap<i64, PassedMessage>,
    /// Messages that were seen with a different payload than in `passed`, by message ID and payload. This happens in a
    /// cluster if a message is retried at another leader, which calls the interceptors again.
    pub passed_again: BTreeMap<(i64, Bytes), PassedMessage>,
    /// All replacement payloads that interceptors returned.
    pub rewritten_payloads: BTreeSet<Bytes>,
    /// Per connection, the time at which its shard learned that it was closed.
    pub closed: BTreeMap<ConnIx, u64>,
    /// Per channel, the time at which the fault `bit-rot` first corrupted one of its messages.
    pub corrupted_at: BTreeMap<ids::ChannelKey, u64>,
    /// All dead letters that the operator saw during the run.
    pub dead_letters: BTreeMap<DeadLetterId, DeadLetterRecord>,
    /// The dead letters in the operator's final listing.
    pub remaining_dead_letters: BTreeSet<DeadLetterId>,
    /// Per feed, the number of items that the server reported as lost. Only the processes that are running at the end
    /// of the run contribute.
    pub lost: BTreeMap<ids::Feed, u64>,
    /// Time at which the operator repaired the receivers, so that they accept poison items too. Before the repair, the
    /// operator waits until, for a long time, the server has sent only poison items.
    pub repaired_at: Option<u64>,
    /// Time at which the operator's final listing of dead letters completed.
    pub final_listing_at: Option<u64>,
    /// The value of [`HookExchange::wall_max_ms`] at the time `final_listing_at`.
    pub final_wall_max_ms: u64,
}

impl HookHistory {
    /// Creates a hook history with the configuration of the scenario and no calls.
    #[must_use]
    pub fn new(sc: &Scenario) -> Self {
        let t = &sc.time;
        let default = Timing::default();
        let fast = t.sync.1 <= default.sync.1 && t.load.1 <= default.load.1 && t.turn.1 <= default.turn.1;
        let normal_speed = fast
            && t.slow_loads == 0
            && t.shard_msg.1 <= 2 * MS
            && sc.node.page_size.0.is_none()
            && !sc.has_scarce_resources();
        // A slow sync can complete after the end of the fault during which it started.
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

    /// Returns whether the run has any feed or interceptor.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        !self.feeds.is_empty() || !self.interceptors.is_empty()
    }

    /// Returns the calls of the feed `target`, in time order.
    pub fn calls_of(&self, target: &Feed) -> impl Iterator<Item = &HookExchange> {
        let id = target.id();
        self.exchanges.iter().filter(move |x| matches!(x.call.payload, HookPayload::Notify { feed, .. } if feed == id))
    }

    /// Returns the token check results for the login of connection `info` that a shard had read by time `to`.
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
