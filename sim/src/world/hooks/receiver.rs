//! Simulates how hook receivers and interceptors respond to calls, including injected faults.
//!
//! A *hook receiver* is notified of events. An *interceptor* decides whether a SEND or a login is allowed, and may
//! rewrite the payload of a SEND.
//!
//! An *item* is one event in a hook call. Some items are *poison*: a hook receiver fails every call that contains one,
//! until the simulated operator repairs the receivers at the end of the run.

use crate::state_machine::SimStateMachine;
use crate::world::net::global_process_id;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::hooks::{HookExchange, PassedMessage};
use wukong_check::history::payloads::{payload, tag};
use wukong_check::history::{ConnIx, MANAGER_TOKEN, ViolationFlags};
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::FaultKind;
use wukong_check::scenario::hooks::HookFaultMode;
use wukong_core::Input;
use wukong_core::api::hooks::{HookCall, HookItem, HookPayload, HookResult, SendCheck, TokenCheck};
use wukong_core::ids::{HookId, Receiver};
use wukong_proto::ReasonCode;

/// Reason codes from this value upward are reserved for application backends.
const CUSTOM_REASON_MIN: u8 = 128;

impl<M: SimStateMachine> World<M> {
    /// Handles a hook call from a shard. The receiver processes the call immediately, and its response arrives after a
    /// delay.
    pub(crate) fn on_hook_call(&mut self, n: usize, shard: u8, id: HookId, call: HookCall) {
        self.trace_hook_call(n, shard, id, &call);
        if self.try_take_register_hook(n, shard, id, &call)
            || self.try_take_jwt_hook(n, shard, id, &call)
            || self.try_take_request_hook(n, shard, id, &call)
        {
            return;
        }
        let index = self.history.hooks.exchanges.len();
        let rng = &mut Rng::fork(self.scenario.seed, "hook call", index as u64);
        self.check_hook_call(&call);
        let fault_mode = self.hook_fault_mode(call.to, rng);
        let poison = self.poison_items(&call);
        let result = match (fault_mode, &call.payload) {
            (Some(HookFaultMode::Down), _) => HookResult::Unavailable("down".into()),
            (Some(HookFaultMode::Error | HookFaultMode::Ignore), _) => HookResult::Failed("error".into()),
            _ if !poison.is_empty() => HookResult::Failed("poison".into()),
            (_, HookPayload::Notify { .. }) => HookResult::Accepted,
            (_, HookPayload::CheckSend(check)) => self.intercept_send(call.to, check, rng),
            (_, HookPayload::CheckToken(check)) => intercept_login(check),
        };
        let timeout = call.timeout.as_nanos() as u64;
        let incarnation = self.incarnation(n);
        let delay = match fault_mode {
            Some(HookFaultMode::Slow) => rng.between(timeout / 2, timeout),
            Some(HookFaultMode::Late) => timeout + rng.below(SEC),
            _ => rng.between(self.scenario.hooks.latency.0, self.scenario.hooks.latency.1),
        };
        let completion_event =
            |result| Event::Arrive { node: n, shard, incarnation, input: Input::HookCompleted { id, result } };
        let accepted = result == HookResult::Accepted;
        if let HookPayload::Notify { feed, items } = &call.payload {
            self.check_retention_hook_call(*feed, items, accepted);
        }
        if fault_mode == Some(HookFaultMode::RespondTwice) {
            self.coverage.hook_responded_twice += 1;
            self.schedule(delay + 1 + rng.below(50 * MS), completion_event(opposite_result(&result)));
        }
        if !matches!(fault_mode, Some(HookFaultMode::NoResponse | HookFaultMode::Ignore)) {
            self.schedule(delay, completion_event(result));
        }
        self.coverage.hook_responded_late += u64::from(fault_mode == Some(HookFaultMode::Late));
        self.coverage.hook_accepted_without_response +=
            u64::from(accepted && fault_mode == Some(HookFaultMode::NoResponse));
        let process = global_process_id(n, incarnation);
        let at = self.now;
        let wall_max_ms = self.wall_clock_max_so_far();
        let hooks = &mut self.history.hooks;
        hooks.exchanges.push(HookExchange { process, shard, at, wall_max_ms, call, accepted, poison, result: None });
        if hooks.in_flight.insert((process, shard, id), index).is_some() {
            self.report_violation("HOOK", format!("two hook calls in flight have the same ID {}", id.0));
        }
    }

    /// Records hook results and closed connections in the hook history, just before a shard handles `input`.
    pub(crate) fn observe_hook_input(&mut self, n: usize, shard: u8, input: &Input) {
        let process = global_process_id(n, self.incarnation(n));
        let hooks = &mut self.history.hooks;
        match input {
            Input::HookCompleted { id, result } => {
                if let Some(index) = hooks.in_flight.remove(&(process, shard, *id)) {
                    hooks.exchanges[index].result = Some((self.now, result.clone()));
                }
            }
            Input::ConnClosed { conn, .. } if hooks.is_enabled() => {
                hooks.closed.insert(conn.0 as ConnIx, self.now);
            }
            _ => {}
        }
    }

    /// Returns `true` if `actual` is a valid payload for message `id`: either the sender's payload, or one that an
    /// interceptor produced. The payload can change between observations, because the interceptors are called again for
    /// a retried message.
    ///
    /// The INV-52 oracle checks later whether the message should have the original payload or the rewritten one.
    pub(crate) fn check_payload(&mut self, id: i64, actual: &Bytes) -> bool {
        let intent_and_len =
            tag(actual).and_then(|intent| Some((intent, self.history.intents.get(intent as usize)?.bytes)));
        let Some((intent, bytes)) = intent_and_len else { return false };
        let hooks = &mut self.history.hooks;
        let new_entry = || PassedMessage { at: self.now, intent, payload: actual.clone() };
        let is_same = !hooks.is_enabled() || hooks.passed.entry(id).or_insert_with(new_entry).payload == *actual;
        if !is_same {
            hooks.passed_again.entry((id, actual.clone())).or_insert_with(new_entry);
        }
        *actual == payload(intent, bytes)[..] || hooks.rewritten_payloads.contains(actual)
    }

    /// Checks the receiver and the batch size of a `Notify` call. Also checks that each stored message in the call is
    /// committed and matches the disks. The disks change later, so this must be checked at the time of the call.
    fn check_hook_call(&mut self, call: &HookCall) {
        let (HookPayload::Notify { feed, items }, true) = (&call.payload, self.options.oracles) else { return };
        let batch_max = self.scenario.feeds.iter().find(|f| f.id() == *feed).map_or(0, |f| f.batch as usize);
        if call.to != feed.to || !(1..=batch_max).contains(&items.len()) {
            self.report_violation(
                "HOOK",
                format!("invalid batch size or receiver: {} items of {feed:?} in a call to {:?}", items.len(), call.to),
            );
        }
        for item in items {
            let (HookItem::Stored { channel, record, .. } | HookItem::Offline { channel, record, .. }) = item else {
                continue;
            };
            if record.is_expired(self.wall_clock_range().0) {
                self.report_violation("INV-35", format!("{feed:?} received an expired message: {record:?}"));
            }
            if self.is_retention_channel(channel) {
                continue;
            }
            let mut violations = ViolationFlags::default();
            let is_valid = if matches!(item, HookItem::Offline { .. }) && record.flags.no_persist() {
                self.coverage.offline_not_stored += 1;
                record.seq == 0 && self.check_payload(record.message_id, &record.payload)
            } else {
                let channel_ix = self.history.channel_by_id.get(&channel.id).copied();
                let row = channel_ix
                    .and_then(|c| self.check_message_durable(c, record.seq, record.message_id, &mut violations));
                row.as_ref() == Some(record) && violations == ViolationFlags::default()
            };
            if !is_valid {
                let message = format!(
                    "{feed:?} received a message that is not committed in {}: {}; {record:?}",
                    channel.id,
                    violations.names()
                );
                self.report_violation("INV-23", message);
            }
        }
    }

    /// Returns the fault to inject into the current call to `to`, if any.
    fn hook_fault_mode(&self, to: Receiver, rng: &mut Rng) -> Option<HookFaultMode> {
        let faults = self.scenario.faults.iter().filter(|f| f.kind == FaultKind::Hook && self.phase == Phase::Active);
        let mut active = faults.map(|f| &f.fields).filter(|f| (f.at.0..f.at.0 + f.duration.0).contains(&self.now));
        active.find(|f| u16::from(f.to) == to.0 && rng.chance(f.share)).map(|f| f.mode)
    }

    /// Returns the indexes of the poison items in `call`. Returns no indexes once the receivers are repaired.
    fn poison_items(&self, call: &HookCall) -> Vec<usize> {
        let (HookPayload::Notify { feed, items }, None) = (&call.payload, self.history.hooks.repaired_at) else {
            return Vec::new();
        };
        let share = self.scenario.feeds.iter().find(|f| f.id() == *feed).map_or(0, |f| f.poison);
        let is_poison = |item: &HookItem| {
            let (label, number) = match item {
                HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => {
                    ("poison", record.message_id as u64)
                }
                HookItem::Status { line, .. } => ("poison", line.conn.id.0 << 1 | u64::from(line.online)),
                HookItem::Members(change) => ("poison", change.version),
                HookItem::Report(event) => ("poison", event.id.index),
                HookItem::Stream(ended) => (ended.client_msg_no.as_str(), ended.event_key.len() as u64),
            };
            Rng::fork(self.scenario.seed, label, number).chance(share)
        };
        (0..items.len()).filter(|i| is_poison(&items[*i])).collect()
    }

    /// Decides whether an interceptor denies, rewrites or allows a SEND.
    ///
    /// An interceptor either always or never denies a given message. The reason code is derived from the message's
    /// intent index (its index in `History::intents`), so few messages share a code. Each rewritten payload is unique.
    fn intercept_send(&mut self, to: Receiver, check: &SendCheck, rng: &mut Rng) -> HookResult {
        let interceptor = self.scenario.interceptors.iter().find(|c| c.receiver() == to);
        let (Some(interceptor), Some(intent)) = (interceptor, tag(&check.payload)) else {
            self.report_violation("INV-52", format!("{to:?} is not an interceptor, or no client sent {check:?}"));
            return HookResult::Allowed(None);
        };
        if Rng::fork(self.scenario.seed, "denied", u64::from(intent) << 16 | u64::from(to.0)).chance(interceptor.deny) {
            self.coverage.interceptor_denied += 1;
            return HookResult::Denied(ReasonCode(CUSTOM_REASON_MIN | intent as u8));
        }
        let hooks = &mut self.history.hooks;
        let rewritten =
            rng.chance(interceptor.rewrite).then(|| Bytes::from(format!("{intent:08x}~{}", hooks.exchanges.len())));
        self.coverage.interceptor_rewrote += u64::from(rewritten.is_some());
        hooks.rewritten_payloads.extend(rewritten.clone());
        HookResult::Allowed(rewritten)
    }
}

/// Decides whether the token interceptor allows a login. It denies invalid tokens. It also denies impostors, the
/// simulated devices that have no valid token, whose device IDs start with `stranger`. The first device of each user
/// gets the master device level.
fn intercept_login(check: &TokenCheck) -> HookResult {
    if check.device_id.starts_with("stranger") || ["no such token", MANAGER_TOKEN].contains(&check.token.as_str()) {
        return HookResult::Denied(ReasonCode::AUTH_FAIL);
    }
    HookResult::LoggedIn { level: u8::from(check.device_id == *"dev0") }
}

/// Returns a result that contradicts `result`, for a receiver that responds twice.
fn opposite_result(result: &HookResult) -> HookResult {
    match result {
        HookResult::Accepted => HookResult::Failed("on second thought".into()),
        HookResult::Allowed(_) | HookResult::LoggedIn { .. } => HookResult::Denied(ReasonCode(CUSTOM_REASON_MIN)),
        HookResult::Denied(ReasonCode::AUTH_FAIL) => HookResult::LoggedIn { level: 1 },
        HookResult::Denied(_) => HookResult::Allowed(None),
        HookResult::Failed(_) | HookResult::Unavailable(_) => HookResult::Accepted,
        HookResult::Jwt(_) | HookResult::InvalidJwt(_) => unreachable!("only the JWT workload verifies JWTs"),
    }
}
