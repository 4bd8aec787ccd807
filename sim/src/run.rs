//! Runs one scenario, checks its history with the oracles, and computes the coverage counters that depend on the
//! history.
//!
//! The *history* is the record of all events and API calls of a run. In the history, an *intent* is one message that a
//! user wants to send. All resends of the message have the same intent.

use crate::panics::{PANIC, catch_panic};
use crate::sometimes::Coverage;
use crate::state_machine::SimStateMachine;
use crate::world::{Phase, RunOptions, World};
use wukong_check::external::ExternalView;
use wukong_check::history::{Event, Violation};
use wukong_check::oracle;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::actions::ActionId;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, CommandPage, LanePage, ListChange, ListPage};
use wukong_core::store::lists::ListKind;

/// The result of one run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The invariant violations. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The actions of the generated workloads that ran, in order.
    pub actions: Vec<ActionId>,
    /// Duration of the active phase, in nanoseconds.
    pub active_ns: u64,
    /// Number of inputs that the shards processed.
    pub inputs: u64,
    /// Number of events popped from the event heap.
    pub heap_events: u64,
    /// Number of successful SENDACKs.
    pub acked: u64,
    /// Number of RECVs written to clients.
    pub received: u64,
    /// Number of process exits, including graceful shutdowns.
    pub crashes: u64,
    /// Simulated duration of the run, in nanoseconds.
    pub simulated_ns: u64,
    /// Hash of all inputs and outputs of the shards.
    pub trace_hash: u64,
    /// Hash of the frames and connection closes that clients saw, excluding times, message IDs and encryption keys.
    pub visible_hash: u64,
    /// The trace hash after every `RunOptions::checkpoint_interval` inputs.
    pub checkpoints: Vec<u64>,
    /// Counters of the states that the run reached.
    pub coverage: Coverage,
    /// The name of each oracle and the cases that it checked and exempted.
    pub checks: Vec<(&'static str, oracle::Cases)>,
    /// The part of the run's result that clients can observe and that does not depend on timing. Empty unless the users
    /// follow fixed scripts (`scripted_sends`).
    pub external: ExternalView,
}

impl Outcome {
    /// Returns the violation with the earliest time, which is usually the closest to the cause.
    #[must_use]
    pub fn earliest_violation(&self) -> Option<&Violation> {
        self.violations.iter().min_by_key(|violation| violation.at)
    }

    /// Returns the outcome of a run so far, without the checks of the oracles.
    pub fn unfinished<M>(world: &mut World<M>) -> Self {
        let count_events = |f: fn(&Event) -> bool| world.history.events.iter().filter(|(_, e)| f(e)).count() as u64;
        Self {
            acked: count_events(|e| matches!(e, Event::AckOut { reason: 1, .. })),
            received: count_events(|e| matches!(e, Event::RecvOut { .. })),
            violations: std::mem::take(&mut world.violations),
            actions: std::mem::take(&mut world.actions.started),
            active_ns: if world.phase == Phase::Active { world.now } else { world.recovery.started_at },
            crashes: world.coverage.crashes,
            inputs: world.inputs,
            heap_events: world.heap_events,
            simulated_ns: world.now,
            trace_hash: world.trace.value(),
            visible_hash: world.visible_trace.value(),
            checkpoints: std::mem::take(&mut world.checkpoints),
            coverage: std::mem::take(&mut world.coverage),
            ..Self::default()
        }
    }
}

/// Runs a scenario to its end and checks it with the oracles.
#[must_use]
pub fn run<M: SimStateMachine>(scenario: Scenario, options: RunOptions) -> Outcome {
    let mut world = World::<M>::new(scenario, options);
    world.run();
    finish(&mut world)
}

/// Like [`run`], but reports a panic as a violation of the invariant `PANIC`, with the input that caused it.
#[must_use]
pub fn run_catching_panics<M: SimStateMachine>(scenario: &Scenario, options: RunOptions) -> Outcome {
    let run_to_end = |world: &mut World<M>| {
        world.run();
        finish(world)
    };
    let (outcome, _) = run_guarded(scenario, options, run_to_end);
    if outcome.violations.iter().all(|v| v.invariant != PANIC) {
        return outcome;
    }
    // Formatting every input would slow down all runs, so a second run formats only the last one.
    run_guarded(scenario, RunOptions { described_input: outcome.inputs, ..RunOptions::default() }, run_to_end).0
}

/// Creates a world and calls `run` with it. A panic becomes a violation with its time, node and input number. Also
/// returns the world, unless its creation panicked.
pub fn run_guarded<M: SimStateMachine>(
    scenario: &Scenario,
    options: RunOptions,
    run: impl FnOnce(&mut World<M>) -> Outcome,
) -> (Outcome, Option<World<M>>) {
    let mut world = None;
    let result = catch_panic(|| run(world.insert(World::new(scenario.clone(), options))));
    let outcome = result.unwrap_or_else(|panic| {
        let mut outcome = world.as_mut().map(Outcome::unfinished).unwrap_or_default();
        let context = world.as_ref().map(World::describe_turn).unwrap_or_default();
        outcome.violations.push(Violation::new(PANIC, outcome.simulated_ns, format!("{panic}{context}")));
        outcome
    });
    (outcome, world)
}

/// Checks a finished run and builds its outcome.
#[must_use]
#[inline(never)] // See `World::step`.
pub fn finish<M: SimStateMachine>(world: &mut World<M>) -> Outcome {
    world.collect_coverage();
    world.check_all_indexes();
    let mut violations = std::mem::take(&mut world.violations);
    let mut checks = Vec::new();
    let mut external = ExternalView::default();
    if world.options.oracles {
        let mut logs = Vec::with_capacity(world.history.channels.len());
        for channel in 0..world.history.channels.len() as u32 {
            match world.majority_log(channel) {
                Ok(log) => logs.push(log),
                Err(message) => {
                    violations.push(Violation::new("INV-3", world.now, message));
                    logs.push(Vec::new());
                }
            }
        }
        world.record_idle_conns();
        let (oracle_violations, counts) = oracle::check_all(&world.history, &logs);
        violations.extend(oracle_violations);
        checks = counts;
        world.history.exempts("run without tight time limits", !world.history.hooks.normal_speed);
        let exemptions = world.history.exemptions.take().into_iter();
        world.coverage.variants.extend(exemptions.map(|(name, uses)| (("exemption", name), uses)));
        external = ExternalView::new(&world.scenario, &world.history, &logs);
        count_history(&mut world.coverage, &world.history);
        crate::edge_cases::count_edge_cases(&mut world.coverage, &world.history);
    }
    Outcome { violations, checks, external, ..Outcome::unfinished(world) }
}

/// Updates the coverage counters that are derived from the history.
fn count_history(coverage: &mut Coverage, h: &wukong_check::history::History) {
    use std::collections::{BTreeMap, BTreeSet};
    let mut acked_in: BTreeMap<u32, u64> = BTreeMap::new();
    let mut stored_in: BTreeMap<u32, u64> = BTreeMap::new();
    let mut delivered: BTreeSet<(u32, i64)> = BTreeSet::new();
    let mut first_delivered_in: BTreeMap<i64, u64> = BTreeMap::new();
    let mut current_incarnation = 0;
    for (_, event) in &h.events {
        match *event {
            Event::Boot { incarnation } => current_incarnation = incarnation,
            Event::Stored { intent, .. } => {
                stored_in.entry(intent).or_insert(current_incarnation);
            }
            Event::AckOut { intent, reason, .. } => {
                // Reason codes: 1 is success, 11 is "not allowed to send", and 28 is an idempotency conflict.
                if reason == 1 {
                    if let Some(previous) = acked_in.insert(intent, current_incarnation) {
                        coverage.resend_acked_by_dedup += 1;
                        coverage.acked_again_after_crash += u64::from(previous != current_incarnation);
                    }
                    coverage.resend_acked_after_crash +=
                        u64::from(stored_in.get(&intent).is_some_and(|l| *l != current_incarnation));
                }
                coverage.conflict_refused += u64::from(matches!(reason, 28 | 11));
            }
            Event::RecvOut { conn, id, .. } => {
                coverage.recv_redelivered += u64::from(!delivered.insert((conn, id)));
                coverage.recv_after_restart +=
                    u64::from(*first_delivered_in.entry(id).or_insert(current_incarnation) != current_incarnation);
            }
            _ => {}
        }
    }
    for call in &h.calls {
        match &call.response {
            Some(ApiResponse::Messages(p)) => coverage.message_sync_nonempty += u64::from(!p.messages.is_empty()),
            Some(ApiResponse::Conversations(c)) => {
                coverage.conversation_sync_nonempty += u64::from(!c.is_empty());
                coverage.conversations_full += u64::from(h.conversations_max.is_some_and(|max| c.len() == max));
                coverage.unread_seen += u64::from(c.iter().any(|c| c.unread > 0 && c.read_to > 0));
            }
            Some(ApiResponse::Commands(CommandPage { commands: c, .. })) => {
                coverage.commands_synced += u64::from(!c.is_empty());
                let channels: BTreeSet<_> = c.iter().map(|(k, _)| &k.id).collect();
                coverage.commands_of_several_channels += u64::from(channels.len() > 1);
            }
            Some(ApiResponse::Event(e)) => {
                let delta = matches!(&call.request, ApiRequest::AppendEvent(r) if r.event_type == "stream.delta");
                coverage.stream_lost += u64::from(e.incomplete);
                coverage.deltas_accepted += u64::from(delta);
                coverage.events_stored += u64::from(!delta);
                coverage.message_finished +=
                    u64::from(e.event_key == wukong_core::tables::messages::events::FINISH_LANE);
                coverage.lane_closed += u64::from(e.status.is_terminal());
            }
            Some(ApiResponse::Events(LanePage { lanes, .. })) => coverage.events_read += u64::from(!lanes.is_empty()),
            Some(ApiResponse::Refused(wukong_core::error::Refusal::MessageNotFound)) => {
                coverage.event_without_message += 1
            }
            Some(ApiResponse::Refused(wukong_core::error::Refusal::StreamClosed)) => coverage.event_after_close += 1,
            Some(ApiResponse::List(ListPage { entries, .. })) => {
                coverage.long_list_read += u64::from(entries.len() > 512)
            }
            Some(ApiResponse::Refused(wukong_core::error::Refusal::Invalid(_))) => coverage.call_invalid += 1,
            Some(ApiResponse::Refused(wukong_core::error::Refusal::Timeout)) => coverage.call_timed_out += 1,
            _ => {}
        }
        let counter = match (&call.request, &call.response) {
            (_, None) if call.lost => Some(&mut coverage.call_lost),
            (ApiRequest::CommandAck(_), Some(ApiResponse::Done)) => Some(&mut coverage.commands_acked),
            (
                ApiRequest::ChangeList(ChangeList { change: ListChange::Set(_), list: ListKind::Members, .. }),
                Some(ApiResponse::Done),
            ) => Some(&mut coverage.members_replaced),
            (ApiRequest::ChangeList(ChangeList { channel, .. }), Some(ApiResponse::Done)) if channel.kind == 1 => {
                Some(&mut coverage.person_list_changed)
            }
            (ApiRequest::QuitDevices(_), Some(ApiResponse::Done)) => Some(&mut coverage.devices_quit),
            (ApiRequest::Disband(_), Some(ApiResponse::Done)) => Some(&mut coverage.disbanded),
            _ => None,
        };
        if let Some(count) = counter {
            *count += 1;
        }
    }
    count_model_outcomes(coverage, h);
    count_account_outcomes(coverage, h);
}

/// Counts the ended devices, and the messages that the backend has sent for a user who had exceeded the byte budget.
fn count_account_outcomes(coverage: &mut Coverage, h: &wukong_check::history::History) {
    let mut exceeded_at = std::collections::BTreeMap::new();
    for (at, event) in &h.events {
        if let Event::AckOut { intent, reason, .. } = *event
            && reason == wukong_proto::ReasonCode::STORAGE_QUOTA_EXCEEDED.0
        {
            exceeded_at.entry(&h.users[h.intents[intent as usize].from as usize]).or_insert(*at);
        }
    }
    for call in &h.calls {
        match (&call.request, &call.response) {
            (ApiRequest::EndDevice(end), Some(ApiResponse::Done)) => {
                let has_jwt = end.uid.starts_with(wukong_check::history::sessions::UID_PREFIX);
                coverage.hit(if has_jwt { "connected device with a JWT ended" } else { "connected device ended" });
            }
            (ApiRequest::Send(send), Some(ApiResponse::Sent(sent)))
                if sent.seq > 0 && exceeded_at.get(&send.from_uid).is_some_and(|at| *at < call.started) =>
            {
                coverage.hit("backend sent beyond the byte budget");
            }
            _ => {}
        }
    }
}

/// Updates the coverage counters that depend on the kind of a message, or on the history's model of expected
/// memberships and permissions.
fn count_model_outcomes(coverage: &mut Coverage, h: &wukong_check::history::History) {
    use wukong_core::ids::channel::SYSTEM_UID;
    let mut non_members = std::collections::BTreeSet::new();
    let mut sent_at: std::collections::BTreeMap<u32, u64> = std::collections::BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { intent, .. } => {
                sent_at.insert(intent, *at);
            }
            Event::AckOut { intent, reason, .. } => {
                let i = &h.intents[intent as usize];
                let (Some(channel), Some(sent_time)) = (i.channel, sent_at.get(&intent)) else { continue };
                let key = &h.channels[h.origin(channel) as usize].key;
                let uid = &h.users[i.from as usize];
                // Reason codes: 1 is success, 3 is "not a member", 19 is "banned", and 24 is "disbanded".
                if reason == 3 {
                    coverage.removed_member_refused += u64::from(h.model().is_member(key, uid, 0, *at).yes);
                    non_members.insert((key, uid));
                }
                coverage.sent_after_rejoin += u64::from(reason == 1 && non_members.contains(&(key, uid)));
                if matches!(reason, 19 | 24) && h.model().is_system(uid, *sent_time, *at).is_certain() {
                    coverage.system_uid_refused += 1;
                }
                if reason == 1 && i.flags.sync_once() {
                    coverage.command_send_acked += 1;
                }
            }
            Event::RecvOut { intent, channel, .. } => {
                let i = &h.intents[intent as usize];
                coverage.recv_of_command += u64::from(h.channels[channel as usize].origin.is_some());
                coverage.recv_not_stored += u64::from(i.flags.no_persist());
                coverage.recv_of_audience_command += u64::from(!i.audience.is_empty() && i.flags.sync_once());
                coverage.recv_of_system += u64::from(h.users[i.from as usize] == *SYSTEM_UID);
            }
            _ => {}
        }
    }
    let mut responses_by_intent: std::collections::BTreeMap<u32, u32> = std::collections::BTreeMap::new();
    for call in &h.calls {
        let Some(ApiResponse::Sent(s)) = &call.response else { continue };
        let Some(intent) = call.intent.filter(|_| s.seq > 0) else { continue };
        let count = responses_by_intent.entry(intent).or_default();
        coverage.api_deduplicated += u64::from(*count > 0);
        *count += 1;
    }
}
