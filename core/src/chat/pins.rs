//! API calls for pinned messages (http-api 4.17). They run on the leader of the channel's slot.
//!
//! Each call reads the messages as its actor, so a pin is hidden whenever its message is. Such a pin stays in the row
//! until a new pin needs its place. The limit therefore reveals no hidden pin either.

use super::messages::updates::{check_access, find};
use crate::api::{PINS_PER_READ, PinMessage, PinnedMessage, ReadPins};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, check_outcome, live_generation, respond};
use crate::channel::hint_channel;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, channel};
use crate::shard_msg::{ReadJob, ReadKind};
use crate::store::Record;
use crate::store::access::Action;
use crate::tables::pins::{MessagePin, PINS_MAX, SetPin};
use crate::tables::{Command, Outcome, table};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::hints::Hint;
use wukong_proto::{Actor, ReasonCode, Text};

/// The fields of a message that decide who may learn of its pin.
#[derive(Clone, Debug)]
struct Visibility {
    seq: u64,
    /// The only users who may see the message. Empty if it has no audience.
    viewers: Vec<Text>,
}

impl Visibility {
    /// Returns `None` for a message that cannot have a pin.
    fn of(record: &Record) -> Option<Self> {
        let can_have_pin = !record.is_recalled() && !record.flags.sync_once();
        can_have_pin.then(|| Self { seq: record.seq, viewers: record.viewers().map(Text::from).collect() })
    }

    fn is_hidden_from(&self, actor: &Actor, floor: u64) -> bool {
        self.seq <= floor || actor.uid().is_some_and(|uid| !self.viewers.is_empty() && !self.viewers.contains(uid))
    }

    fn send_hint(&self, env: &mut CallEnv<'_>, channel: &ChannelKey) {
        hint_channel(env.ctx, channel, &self.viewers, &Hint::PinsChanged { message_seq: self.seq });
    }
}

/// Loads the pins of a channel, and looks up their messages.
#[derive(Clone, Debug)]
struct PinLookup {
    channel: ChannelKey,
    viewer: Actor,
    floor: u64,
    /// The seq up to which the previous read hid the messages from the viewer.
    hidden_to: u64,
    pins: Vec<MessagePin>,
    /// The messages that the viewer may see, by id.
    found: BTreeMap<i64, Visibility>,
}

impl PinLookup {
    fn run(env: &mut CallEnv<'_>, channel: ChannelKey, viewer: Actor, floor: u64, next: impl Step<Self>) -> StepResult {
        let slot = env.led_slot_of(&channel.id)?;
        env.load(table::pins::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let pins = row.unwrap_or_default().pins;
            Self { channel, viewer, floor, hidden_to: 0, pins, found: BTreeMap::new() }.read_from(env, 0, next)
        })
    }

    /// Reads the messages of the pins from the index `start` onward. Without pins, the read only checks the access.
    fn read_from(mut self, env: &mut CallEnv<'_>, start: usize, next: impl Step<Self>) -> StepResult {
        let ids = Vec::from_iter(self.pins.iter().skip(start).take(PINS_PER_READ).map(|pin| pin.message_id));
        let end = start + ids.len();
        let kind = if ids.is_empty() { ReadKind::END } else { find(Vec::new(), ids) };
        let job = env.read_job(0, self.channel.clone(), &self.viewer, kind);
        env.read(ReadJob { floor: self.floor, ..job }).then(move |env, read| {
            check_access(&read)?;
            // The viewer now sees another part of the history, for example after leaving and joining again.
            if core::mem::replace(&mut self.hidden_to, read.floor) != read.floor && start > 0 {
                self.found.clear();
                return self.read_from(env, 0, next);
            }
            let found = read.records.iter().filter_map(|record| Some((record.message_id, Visibility::of(record)?)));
            self.found.extend(found);
            if end < self.pins.len() { self.read_from(env, end, next) } else { next(env, self) }
        })
    }
}

impl Execute for ReadPins {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        PinLookup::run(env, channel, self.locator.actor, self.floor, |_, lookup| {
            let visible = lookup.pins.iter().filter_map(|&MessagePin { message_id, pinned_at_ms }| {
                Some(PinnedMessage { message_id, seq: lookup.found.get(&message_id)?.seq, pinned_at_ms })
            });
            respond(Vec::from_iter(visible))
        })
    }
}

/// The state of a [`PinMessage`] call.
#[derive(Clone, Debug)]
struct PinCall {
    request: PinMessage,
    channel: ChannelKey,
    generation: u64,
    /// The value for [`SetPin::replaced_ids`].
    replaced_ids: Vec<i64>,
    /// The replaced message, if it still exists.
    displaced: Option<Visibility>,
}

impl Execute for PinMessage {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        let slot = env.led_slot_of(&channel.id)?;
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let generation = live_generation(row);
            PinCall { request: self, channel, generation, replaced_ids: Vec::new(), displaced: None }.authorize(env)
        })
    }
}

impl PinCall {
    /// Like an edit, a change of the pins needs the right to send, and no connection has checked the user's bans.
    fn authorize(self, env: &mut CallEnv<'_>) -> StepResult {
        if self.request.locator.actor.is_backend() {
            return self.read_message(env, None);
        }
        let actor = env.sending_actor(self.request.locator.actor.clone());
        let job = env.job_for(Action::Edit, 0, self.channel.clone(), &actor, ReadKind::END);
        env.authorize(job, move |env, read| self.read_message(env, read.denial))
    }

    /// `denial` is the reason why the user may not send. An outsider must not learn it.
    fn read_message(self, env: &mut CallEnv<'_>, denial: Option<ReasonCode>) -> StepResult {
        let kind = find(Vec::new(), vec![self.request.message_id]);
        let job = env.read_job(0, self.channel.clone(), &self.request.locator.actor, kind);
        env.read(ReadJob { floor: self.request.floor, ..job }).then(move |env, read| {
            check_access(&read)?;
            let record = read.records.first().filter(|_| !self.channel.id.ends_with(channel::CMD_SUFFIX));
            let message = record.and_then(Visibility::of).ok_or(ErrorCode::MessageNotFound)?;
            if let Some(reason) = denial {
                return Err(Refusal::Reason(reason));
            }
            self.propose(env, message, read.floor)
        })
    }

    /// `floor` is the seq up to which the messages are hidden from the actor.
    fn propose(self, env: &mut CallEnv<'_>, message: Visibility, floor: u64) -> StepResult {
        let command = SetPin {
            channel: self.channel.clone(),
            actor: self.request.locator.actor.clone(),
            pin: MessagePin { message_id: self.request.message_id, pinned_at_ms: env.ctx.now.wall.0 },
            is_pinned: self.request.is_pinned,
            replaced_ids: self.replaced_ids.clone(),
            generation: self.generation,
            seq: message.seq,
        };
        let proposal = env.propose(env.slot_of(&self.channel.id), Command::Pin(Box::new(command)))?;
        proposal.unchecked().then(move |env, outcome| {
            if outcome == Outcome::Rejected(ErrorCode::TooManyPins) {
                return self.retry_with_replacement(env, floor);
            }
            check_outcome(&outcome)?;
            // A repeated request changes nothing, but its first attempt may have ended before the hint.
            message.send_hint(env, &self.channel);
            if let Some(displaced) = &self.displaced {
                displaced.send_hint(env, &self.channel);
            }
            respond(())
        })
    }

    /// Repeats the call after it has found the list full. The pin then replaces those whose messages are gone, or else
    /// the oldest one that the actor cannot see, and therefore cannot unpin.
    fn retry_with_replacement(mut self, env: &mut CallEnv<'_>, floor: u64) -> StepResult {
        PinLookup::run(env, self.channel.clone(), Actor::Backend, 0, move |env, PinLookup { pins, found, .. }| {
            let ids = || pins.iter().map(|pin| pin.message_id);
            self.replaced_ids = ids().filter(|id| !found.contains_key(id)).collect();
            self.displaced = None;
            // A concurrent call may have pinned the same message.
            if found.len() >= PINS_MAX && !found.contains_key(&self.request.message_id) {
                let actor = &self.request.locator.actor;
                let is_hidden = |id: &i64| found.get(id).is_some_and(|message| message.is_hidden_from(actor, floor));
                let id = ids().find(is_hidden).ok_or(ErrorCode::TooManyPins)?;
                self.replaced_ids.push(id);
                self.displaced = found.get(&id).cloned();
            }
            self.authorize(env)
        })
    }
}
