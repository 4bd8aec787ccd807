//! One run: a scenario in, an outcome out.

use crate::machine::Machine;
use crate::sometimes::Seen;
use crate::world::{Mode, World};
use wukong_check::external::External;
use wukong_check::history::{Event, Violation};
use wukong_check::oracle;
use wukong_check::scenario::Scenario;
use wukong_core::api::{ApiAnswer, ApiRequest, CursorMove, ListChange};
use wukong_core::store::lists::List;

/// What came of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub violations: Vec<Violation>,
    pub handled: u64,
    /// Events taken from the heap.
    pub popped: u64,
    pub acked: u64,
    pub received: u64,
    pub crashes: u64,
    /// Simulated nanoseconds.
    pub simulated: u64,
    pub trace: u64,
    pub visible: u64,
    pub checkpoints: Vec<u64>,
    pub seen: Seen,
    /// How much each oracle had to judge.
    pub judged: Vec<(&'static str, u64)>,
    /// What it looks like from outside, if its users have scripts.
    pub external: External,
}

/// Runs a scenario to its end and judges it.
#[must_use]
pub fn run<M: Machine>(scenario: Scenario, mode: Mode) -> Outcome {
    let mut world = World::<M>::new(scenario, mode);
    world.run();
    finish(&mut world)
}

/// The same, with a panic of the core caught as a violation.
#[must_use]
pub fn run_caught<M: Machine>(scenario: &Scenario, mode: Mode) -> Outcome {
    let result = std::panic::catch_unwind(|| run::<M>(scenario.clone(), mode));
    result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        let what = format!("panic: {}", text.unwrap_or_default());
        let violation = Violation { invariant: "PANIC", at: 0, what };
        Outcome { violations: vec![violation], ..Outcome::default() }
    })
}

/// Judges a run that is over.
#[must_use]
pub fn finish<M: Machine>(world: &mut World<M>) -> Outcome {
    world.gather();
    world.check_all_indexes();
    let mut violations = std::mem::take(&mut world.found);
    let (mut judged, mut external) = (Vec::new(), External::default());
    if world.mode.oracles {
        let mut logs = Vec::with_capacity(world.history.channels.len());
        for channel in 0..world.history.channels.len() as u32 {
            match world.log(channel) {
                Ok(log) => logs.push(log),
                Err(what) => {
                    violations.push(Violation { invariant: "INV-3", at: world.now, what });
                    logs.push(Vec::new());
                }
            }
        }
        wukong_check::generations::split(&mut world.history, &mut logs, world.replicas.over());
        world.history.heads = world.all_heads();
        world.note_silence();
        let (found, counts) = oracle::judge(&world.history, &logs);
        violations.extend(found);
        judged = counts;
        external = External::of(&world.sc, &world.history, &logs);
        count_history(&mut world.seen, &world.history);
        crate::corners::count(&mut world.seen, &world.history);
    }
    let of = |f: fn(&Event) -> bool| world.history.events.iter().filter(|(_, e)| f(e)).count() as u64;
    Outcome {
        acked: of(|e| matches!(e, Event::AckOut { reason: 1, .. })),
        received: of(|e| matches!(e, Event::RecvOut { .. })),
        crashes: world.seen.crashes,
        handled: world.handled,
        popped: world.popped,
        simulated: world.now,
        trace: world.trace.value(),
        visible: world.visible.value(),
        checkpoints: std::mem::take(&mut world.checkpoints),
        seen: std::mem::take(&mut world.seen),
        external,
        violations,
        judged,
    }
}

/// States that show in the history only.
fn count_history(seen: &mut Seen, h: &wukong_check::history::History) {
    use std::collections::{BTreeMap, BTreeSet};
    let mut acked: BTreeMap<u32, u64> = BTreeMap::new();
    let mut stored: BTreeMap<u32, u64> = BTreeMap::new();
    let mut written: BTreeSet<(u32, i64)> = BTreeSet::new();
    let mut ids: BTreeMap<i64, u64> = BTreeMap::new();
    let mut life = 0;
    for (_, event) in &h.events {
        match *event {
            Event::Boot { incarnation } => life = incarnation,
            Event::Stored { intent, .. } => {
                stored.entry(intent).or_insert(life);
            }
            Event::AckOut { intent, reason, .. } => {
                if reason == 1 {
                    if let Some(before) = acked.insert(intent, life) {
                        seen.resend_answered_by_dedup += 1;
                        seen.acked_after_crash += u64::from(before != life);
                    }
                    seen.resend_after_crash_answered += u64::from(stored.get(&intent).is_some_and(|l| *l != life));
                }
                seen.conflict_refused += u64::from(matches!(reason, 28 | 11));
            }
            Event::RecvOut { link, id, .. } => {
                seen.recv_repeated += u64::from(!written.insert((link, id)));
                seen.recv_after_restart += u64::from(*ids.entry(id).or_insert(life) != life);
            }
            _ => {}
        }
    }
    for call in &h.calls {
        match &call.answer {
            Some(ApiAnswer::Messages(p)) => seen.sync_answered += u64::from(!p.messages.is_empty()),
            Some(ApiAnswer::Conversations(c)) => {
                seen.conversation_answered += u64::from(!c.is_empty());
                seen.conversations_full += u64::from(h.conversations_max.is_some_and(|most| c.len() == most));
                seen.unread_seen += u64::from(c.iter().any(|c| c.unread > 0 && c.read_to > 0));
            }
            Some(ApiAnswer::Commands(c, _)) => {
                seen.commands_handed_out += u64::from(!c.is_empty());
                let channels: BTreeSet<_> = c.iter().map(|(k, _)| &k.id).collect();
                seen.commands_of_several_channels += u64::from(channels.len() > 1);
            }
            Some(ApiAnswer::Event(e)) => {
                let delta = matches!(&call.request, ApiRequest::AppendEvent(r) if r.event_type == "stream.delta");
                seen.deltas_taken += u64::from(delta);
                seen.events_stored += u64::from(!delta);
                seen.message_finished += u64::from(e.event_key == wukong_core::tables::events::FINISH);
                seen.lane_closed += u64::from(e.status.is_terminal());
            }
            Some(ApiAnswer::Events(lanes, _)) => seen.events_read += u64::from(!lanes.is_empty()),
            Some(ApiAnswer::Refused(wukong_core::error::Refusal::StreamLost)) => seen.stream_lost += 1,
            Some(ApiAnswer::Refused(wukong_core::error::Refusal::StreamClosed)) => seen.event_behind_the_end += 1,
            Some(ApiAnswer::SentBatch(failed)) => seen.batch_partly_refused += u64::from(!failed.is_empty()),
            Some(ApiAnswer::List { entries, .. }) => seen.long_list_read += u64::from(entries.len() > 512),
            Some(ApiAnswer::Refused(wukong_core::error::Refusal::Invalid(_))) => seen.call_invalid += 1,
            Some(ApiAnswer::Refused(wukong_core::error::Refusal::Timeout)) => seen.call_timed_out += 1,
            _ => {}
        }
        let kind = match (&call.request, &call.answer) {
            (_, None) if call.lost => Some(&mut seen.call_lost),
            (ApiRequest::CommandAck { .. }, Some(ApiAnswer::Done)) => Some(&mut seen.commands_acked),
            (ApiRequest::ChangeList { change: ListChange::Set(_), list: List::Members, .. }, Some(ApiAnswer::Done)) => {
                Some(&mut seen.members_replaced)
            }
            (ApiRequest::ChangeList { channel, .. }, Some(ApiAnswer::Done)) if channel.kind == 1 => {
                Some(&mut seen.person_list_changed)
            }
            (ApiRequest::MoveCursor { to: CursorMove::Clear, .. }, Some(ApiAnswer::Done)) => {
                Some(&mut seen.unread_cleared)
            }
            (ApiRequest::MoveCursor { to: CursorMove::Unread(n), .. }, Some(ApiAnswer::Done)) if *n > 0 => {
                Some(&mut seen.unread_set)
            }
            (ApiRequest::MoveCursor { to: CursorMove::Delete, .. }, Some(ApiAnswer::Done)) => {
                Some(&mut seen.conversation_deleted)
            }
            (ApiRequest::QuitDevices { .. }, Some(ApiAnswer::Done)) => Some(&mut seen.devices_quit),
            (ApiRequest::Disband { .. }, Some(ApiAnswer::Done)) => Some(&mut seen.disbanded),
            _ => None,
        };
        if let Some(count) = kind {
            *count += 1;
        }
    }
    count_judgements(seen, h);
}

/// What became of whom, as far as the model knows.
fn count_judgements(seen: &mut Seen, h: &wukong_check::history::History) {
    use wukong_core::ids::channel::SYSTEM_UID;
    let mut sent: std::collections::BTreeMap<u32, u64> = std::collections::BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { intent, .. } => {
                sent.insert(intent, *at);
            }
            Event::AckOut { intent, reason, .. } => {
                let i = &h.intents[intent as usize];
                let (Some(channel), Some(from)) = (i.channel, sent.get(&intent)) else { continue };
                let key = &h.channels[h.origin(channel) as usize].key;
                let uid = &h.users[i.from as usize];
                if key.kind != 1 && reason == 3 {
                    seen.removed_member_refused += u64::from(h.model().touched(key, uid));
                }
                if reason == 1 && h.model().may_end(key, uid, *from) {
                    seen.sent_after_rejoin += 1;
                }
                if matches!(reason, 19 | 24) && h.model().is_system(uid, *from, *at).certainly() {
                    seen.system_account_stopped += 1;
                }
                if reason == 1 && i.flags.sync_once() {
                    seen.command_acked += 1;
                }
            }
            Event::RecvOut { intent, channel, .. } => {
                let i = &h.intents[intent as usize];
                seen.recv_of_command += u64::from(h.channels[channel as usize].origin.is_some());
                seen.recv_not_stored += u64::from(i.flags.no_persist());
                seen.recv_of_list += u64::from(!i.only.is_empty() && i.flags.sync_once());
                seen.recv_of_system += u64::from(h.users[i.from as usize] == *SYSTEM_UID);
            }
            _ => {}
        }
    }
    let mut named: std::collections::BTreeMap<u32, u32> = std::collections::BTreeMap::new();
    for call in &h.calls {
        let Some(ApiAnswer::Sent(s)) = &call.answer else { continue };
        let Some(intent) = call.intent.filter(|_| s.seq > 0) else { continue };
        let times = named.entry(intent).or_default();
        seen.api_deduplicated += u64::from(*times > 0);
        *times += 1;
    }
}
