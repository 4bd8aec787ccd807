//! Events of messages at the authority of their channel (semantics 7), so that they share its order of distribution. What deltas add
//! up to is kept here; every other event, and the first delta of a lane, is a command of the slot. Of one message one thing happens
//! after another: what comes while a command is under way waits behind it.

use super::{Channels, Phase};
use crate::api::EventAnswer;
use crate::ctx::{Ctx, Timer};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, FeedKind, SlotId, slot_of};
use crate::limits;
use crate::mail::{Answer, Delivery, EventJob};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::slot::{Slots, Waiter};
use crate::store::Record;
use crate::store::events::{MessageEvents, NUMBER_TAKEN, Status, StreamSession};
use crate::store::record::{Extras, payload_hash};
use crate::tables::events::{AppendEvent, Change, EventCommand, EventOutcome, FINISH, Fate};
use crate::tables::hooks::Announcement;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::events::{Growing, Told, ending_of, with_snapshot};
use wukong_proto::{Event, Flags, Text};

/// What the deltas of a lane add up to.
#[derive(Clone, Debug, Default)]
struct Live {
    /// None: all of it is stored.
    text: Option<Growing>,
    /// Bytes of its stored snapshot, which `text` began with and will replace.
    stored: usize,
    /// Seq of the lane's last stored event.
    seq: u64,
    /// Hashes of the ids of its last deltas.
    recent: VecDeque<u64>,
}

#[derive(Clone, Debug, Default)]
struct Stream {
    live: BTreeMap<Text, Live>,
    /// The id of the message that `live` is of if that has an audience, else 0.
    only_of: i64,
    /// Bytes of the snapshots that are stored.
    stored: usize,
    /// The event whose command is under way, and its ticket.
    storing: Option<(u64, Box<EventJob>)>,
    waiting: VecDeque<Box<EventJob>>,
    touched: Instant,
}

/// A message, by its channel and the number that its sender gave it.
type MessageKey = (ChannelKey, Text);

/// Messages that events are added to.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    streams: BTreeMap<MessageKey, Stream>,
    /// Commands under way.
    tickets: BTreeMap<u64, MessageKey>,
    next_ticket: u64,
    /// Bytes of all text in memory.
    bytes: usize,
    timer_at: Instant,
}

impl Default for Streams {
    fn default() -> Self {
        let (streams, tickets) = (BTreeMap::new(), BTreeMap::new());
        Self { streams, tickets, next_ticket: 0, bytes: 0, timer_at: Instant::NEVER }
    }
}

/// What an event is, by its type (http-api 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Delta,
    Snapshot,
    Ends(Status),
    Finish,
    Other,
}

fn kind_of(event_type: &str) -> Kind {
    match event_type {
        "stream.delta" => Kind::Delta,
        "stream.snapshot" => Kind::Snapshot,
        "stream.close" => Kind::Ends(Status::Closed),
        "stream.error" => Kind::Ends(Status::Error),
        "stream.cancel" => Kind::Ends(Status::Cancelled),
        "stream.finish" => Kind::Finish,
        _ => Kind::Other,
    }
}

/// As types are compared and stored.
fn plain(event_type: &Text) -> Text {
    Text::from(event_type.trim().to_lowercase())
}

/// Methods of [`EventJob`] that need this crate's types.
trait EventJobExt {
    fn kind(&self) -> Kind;
    fn lane(&self) -> Text;
    /// The hook event for this job, if the job ends lanes and a feed subscribes to the channel.
    fn announcement(&self, ctx: &Ctx) -> Option<Announcement>;
    fn message(&self) -> MessageKey;
    fn answer(&self, ctx: &mut Ctx, result: Result<(u64, Status), Refusal>);
}

impl EventJobExt for EventJob {
    fn kind(&self) -> Kind {
        kind_of(&plain(&self.event.event_type))
    }

    fn lane(&self) -> Text {
        match self.kind() {
            Kind::Finish => Text::from_static(FINISH),
            _ if self.event.event_key.trim().is_empty() => Text::from_static("main"),
            _ => self.event.event_key.detached(),
        }
    }

    fn announcement(&self, ctx: &Ctx) -> Option<Announcement> {
        let ends = matches!(self.kind(), Kind::Ends(_) | Kind::Finish);
        let feeds =
            ctx.config.hooks.feeds_of(FeedKind::Stream).filter(|config| ends && config.takes_channel(&self.channel));
        let to: Vec<_> = feeds.map(|config| config.feed.to).collect();
        let (from_uid, message_id) = (self.event.from_uid.clone(), self.event.message_id);
        (!to.is_empty()).then(|| Announcement {
            to,
            from_uid,
            message_id,
            audience: self.for_some.audience.clone(),
            now_ms: ctx.steady_ms(),
        })
    }

    fn message(&self) -> MessageKey {
        (self.channel.clone(), self.event.client_msg_no.detached())
    }

    fn answer(&self, ctx: &mut Ctx, result: Result<(u64, Status), Refusal>) {
        let (from_uid, event_key) = (self.event.from_uid.clone(), self.lane());
        let result = result.map(|(seq, status)| EventAnswer { from_uid, event_key, seq, status });
        ctx.answer(self.back.shard, Answer::Event { call: self.back.who, result: Box::new(result) });
    }
}

fn delta_id(job: &EventJob) -> u64 {
    payload_hash(job.event.event_id.as_bytes())
}

impl Live {
    fn bytes(&self) -> usize {
        self.text.as_ref().map_or(0, Growing::len)
    }

    /// What it takes of `limits::EVENT_SNAPSHOTS_MAX`.
    fn size(&self) -> usize {
        self.bytes().max(self.stored)
    }
}

impl Stream {
    fn bytes(&self) -> usize {
        self.live.values().map(Live::bytes).sum()
    }

    /// What all lanes take of `limits::EVENT_SNAPSHOTS_MAX`.
    fn size(&self) -> usize {
        self.stored + self.live.values().map(|live| live.size() - live.stored).sum::<usize>()
    }

    /// Whether these snapshots leave the other lanes their room. What is in memory has its own already.
    fn has_room_for(&self, snapshots: &[(Text, Bytes)]) -> bool {
        let growth = |(lane, new): &(Text, Bytes)| new.len().saturating_sub(self.live.get(lane).map_or(0, Live::size));
        let fits_an_entry = snapshots.iter().map(|(_, new)| new.len()).sum::<usize>() <= limits::EVENT_SNAPSHOTS_MAX;
        let room = limits::EVENT_SNAPSHOTS_MAX.saturating_sub(self.size());
        fits_an_entry && snapshots.iter().map(growth).sum::<usize>() <= room
    }

    /// The delta was added before: seq of its lane.
    fn repeats(&self, job: &EventJob) -> Option<u64> {
        let live = self.live.get(&job.lane()).filter(|_| job.kind() == Kind::Delta)?;
        live.recent.contains(&delta_id(job)).then_some(live.seq)
    }

    /// The command of an event, with what it is to take along from memory; none for a delta that needs none.
    fn command(&self, ctx: &Ctx, job: &EventJob) -> Option<AppendEvent> {
        let (event, lane) = (&job.event, job.lane());
        let text = |lane: &Text| self.live.get(lane).and_then(|l| l.text.as_ref());
        let text_of = |lane: &Text| text(lane).map(|t| (lane.clone(), t.snapshot()));
        let mut snapshots = Vec::new();
        let change = match job.kind() {
            Kind::Delta if text(&lane).is_some() => return None,
            Kind::Delta => Change::Begin,
            Kind::Other => Change::Note,
            Kind::Snapshot => {
                snapshots.push((lane.clone(), event.payload.clone()));
                Change::Snapshot
            }
            Kind::Finish => {
                snapshots.extend(self.live.keys().filter_map(text_of));
                Change::Finish
            }
            Kind::Ends(status) => {
                let ending = ending_of(&event.payload);
                // Who says themselves what there is to see, knows.
                let own = Some((lane.clone(), ending.snapshot)).filter(|(_, s)| !s.is_empty());
                snapshots.extend(own.or_else(|| text_of(&lane)));
                if ctx.mutant(Mutant::LostTextStored) && snapshots.is_empty() {
                    snapshots.push((lane.clone(), Bytes::from_static(b"{}")));
                }
                Change::End { status, reason: ending.reason, error: ending.error }
            }
        };
        let command = AppendEvent {
            channel: job.channel.clone(),
            client_msg_no: event.client_msg_no.clone(),
            lane,
            event_id: event.event_id.clone(),
            event_type: plain(&event.event_type),
            visibility: event.visibility.clone(),
            occurred_at: event.occurred_at,
            change,
            snapshots,
            announcement: job.announcement(ctx),
            only_of: job.for_some.message_id as u64,
        };
        if ctx.mutant(Mutant::EventAppliedTwice) {
            let event_id = Text::from(alloc::format!("{} of call {}", event.event_id, job.back.who));
            return Some(AppendEvent { event_id, ..command });
        }
        Some(command)
    }

    /// A delta of a lane that is in memory.
    fn add(&mut self, room: usize, job: &EventJob) -> Result<(), Refusal> {
        let all = self.size();
        let live = self.live.get_mut(&job.lane()).ok_or(Refusal::StreamLost)?;
        let most = limits::EVENT_SNAPSHOTS_MAX.saturating_sub(all - live.size()).min(live.bytes() + room);
        if !live.text.as_mut().is_some_and(|text| text.add(&job.event.payload, most)) {
            return Err(Refusal::StreamFull);
        }
        live.recent.push_back(delta_id(job));
        if live.recent.len() > limits::DELTA_IDS_MAX {
            live.recent.pop_front();
        }
        Ok(())
    }

    /// An event of this job is stored: what memory has of its lanes is stored with it.
    fn stored(&mut self, ctx: &Ctx, job: &EventJob, outcome: &EventOutcome) {
        (self.stored, self.only_of) = (outcome.bytes, job.for_some.message_id);
        let lane = job.lane();
        match job.kind() {
            Kind::Delta => {
                let live = self.live.entry(lane).or_default();
                (live.text, live.seq) = (Some(Growing::from_snapshot(&outcome.lane.snapshot)), outcome.lane.seq);
                live.stored = outcome.lane.snapshot.len();
            }
            Kind::Other | Kind::Snapshot => {
                if let Some(live) = self.live.get_mut(&lane) {
                    (live.seq, live.stored) = (outcome.lane.seq, outcome.lane.snapshot.len());
                    // The ids of its deltas are still known.
                    live.text.take_if(|_| job.kind() == Kind::Snapshot);
                }
            }
            Kind::Ends(_) => {
                if ctx.mutant(Mutant::LaneOutlivesItsEnd) {
                    return;
                }
                self.live.remove(&lane);
            }
            Kind::Finish => self.live.clear(),
        }
    }
}

impl Channels {
    /// An event arrived at the authority of its channel.
    pub fn on_event(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<EventJob>) {
        let message = job.message();
        let known = self.streams.streams.contains_key(&message);
        if !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) {
            return job.answer(ctx, Err(Refusal::Busy));
        }
        if !known && self.streams.streams.len() >= limits::STREAMS_MAX {
            // Nobody else's text goes for it.
            return job.answer(ctx, Err(Refusal::StreamFull));
        }
        let stream = self.streams.streams.entry(message.clone()).or_default();
        if stream.waiting.len() >= limits::STREAM_QUEUE_MAX {
            return job.answer(ctx, Err(Refusal::Busy));
        }
        stream.touched = ctx.now.mono;
        stream.waiting.push_back(job);
        self.go_on(ctx, slots, &message);
        if self.streams.timer_at == Instant::NEVER {
            ctx.arm(Timer::Streams, &mut self.streams.timer_at, ctx.now.mono + limits::STREAM_SWEEP);
        }
    }

    /// Deals with what waits, up to the next command.
    fn go_on(&mut self, ctx: &mut Ctx, slots: &mut Slots, message: &MessageKey) {
        while let Some(stream) = self.streams.streams.get_mut(message).filter(|s| s.storing.is_none()) {
            let Some(job) = stream.waiting.pop_front() else {
                if stream.live.is_empty() {
                    self.streams.streams.remove(message);
                }
                return;
            };
            // A message without a session is being written under this number, and its readers are shown what is in memory.
            if !stream.live.is_empty() && stream.only_of != job.for_some.message_id {
                job.answer(ctx, Err(NUMBER_TAKEN));
                continue;
            }
            let repeated = stream.repeats(&job);
            let repeated = ctx.plant(Mutant::DeltaAddedTwice, repeated, None);
            if let Some(seq) = repeated {
                job.answer(ctx, Ok((seq, Status::Open)));
                continue;
            }
            let Some(command) = stream.command(ctx, &job) else {
                self.add_delta(ctx, slots, message, &job);
                continue;
            };
            if !stream.has_room_for(&command.snapshots) {
                job.answer(ctx, Err(Refusal::StreamFull));
                continue;
            }
            let ticket = self.streams.next_ticket;
            let slot = slot_of(&job.channel.id, ctx.config.slots);
            let command = Command::Events(EventCommand::Append(Box::new(command)));
            if !slots.propose(ctx, slot, command, Waiter::Event { ticket }) {
                job.answer(ctx, Err(Refusal::Busy));
                continue;
            }
            self.streams.next_ticket += 1;
            self.streams.tickets.insert(ticket, message.clone());
            if ctx.mutant(Mutant::LaneNotAwaited) && job.kind() == Kind::Delta {
                job.answer(ctx, Ok((0, Status::Open)));
            }
            stream.storing = Some((ticket, job));
            return;
        }
    }

    fn add_delta(&mut self, ctx: &mut Ctx, slots: &mut Slots, message: &MessageKey, job: &EventJob) {
        let Some(stream) = self.streams.streams.get_mut(message) else { return };
        let before = stream.bytes();
        let added = stream.add(limits::STREAM_BYTES_MAX.saturating_sub(self.streams.bytes), job);
        self.streams.bytes = self.streams.bytes + stream.bytes() - before;
        let seq = stream.live.get(&job.lane()).map_or(0, |l| l.seq);
        if added.is_ok() {
            self.tell(ctx, slots, job, seq, Status::Open, job.event.payload.clone());
        }
        job.answer(ctx, added.map(|()| (seq, Status::Open)));
    }

    /// A command of an event was applied, or not.
    pub fn on_event_applied(&mut self, ctx: &mut Ctx, slots: &mut Slots, ticket: u64, outcome: Outcome) {
        let Some(message) = self.streams.tickets.remove(&ticket) else { return };
        let Some(stream) = self.streams.streams.get_mut(&message) else { return };
        let Some((_, job)) = stream.storing.take_if(|(of, _)| *of == ticket) else { return };
        let Outcome::Event(outcome) = outcome else {
            let refusal =
                if outcome == Outcome::Damaged { Refusal::Store(StoreFault::Corrupt) } else { Refusal::Timeout };
            job.answer(ctx, Err(refusal));
            // Nobody knows what is stored: what is in memory may be more, or less, than what follows it.
            return self.forget_stream(ctx, &message);
        };
        match outcome.fate {
            Fate::Applied => self.event_stored(ctx, slots, &message, &job, &outcome),
            Fate::Unchanged if job.kind() == Kind::Delta => job.answer(ctx, Err(Refusal::StreamClosed)),
            Fate::Unchanged => job.answer(ctx, Ok((outcome.lane.seq, outcome.lane.status))),
            Fate::Lost => job.answer(ctx, Err(Refusal::StreamLost)),
            Fate::Full => job.answer(ctx, Err(Refusal::StreamFull)),
        }
        self.go_on(ctx, slots, &message);
    }

    fn event_stored(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        message: &MessageKey,
        job: &EventJob,
        outcome: &EventOutcome,
    ) {
        let Some(stream) = self.streams.streams.get_mut(message) else { return };
        let before = stream.bytes();
        stream.stored(ctx, job, outcome);
        self.streams.bytes = self.streams.bytes + stream.bytes() - before;
        if job.kind() == Kind::Delta {
            return self.add_delta(ctx, slots, message, job);
        }
        let (seq, status) = (outcome.lane.seq, outcome.lane.status);
        let ends = matches!(job.kind(), Kind::Ends(_)) && !outcome.lane.snapshot.is_empty();
        let has_own = !ending_of(&job.event.payload).snapshot.is_empty();
        let payload = if ends && !has_own {
            with_snapshot(&job.event.payload, &outcome.lane.snapshot)
        } else {
            job.event.payload.clone()
        };
        self.tell(ctx, slots, job, seq, status, payload);
        job.answer(ctx, Ok((seq, status)));
    }

    /// Whoever is there receives it, behind the messages that came before (7.3.3). Nobody else ever does.
    fn tell(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: &EventJob, seq: u64, status: Status, payload: Bytes) {
        let e = &job.event;
        let told = Told {
            client_msg_no: e.client_msg_no.clone(),
            channel_id: e.channel_id.clone(),
            channel_type: e.channel_type,
            from_uid: e.from_uid.clone(),
            message_id: e.message_id,
            event_key: job.lane(),
            msg_event_seq: seq,
            stream_status: status.name(),
            visibility: e.visibility.clone(),
            payload,
        };
        let (id, kind) = (e.event_id.clone(), e.event_type.clone());
        let event = Event { flags: Flags::default(), id, kind, timestamp: e.occurred_at, data: told.to_json() };
        let Some(index) = self.want(ctx, slots, &job.channel) else {
            ctx.counters.events_untold += 1;
            return;
        };
        let channel = &mut self.slab[index as usize];
        if channel.phase == Phase::Stopped || channel.outgoing.len() >= limits::OUTGOING_MAX / 2 {
            // It hands nothing on, or messages need the room.
            ctx.counters.events_untold += 1;
            return;
        }
        let StreamSession { from_uid, audience, .. } = job.for_some.clone();
        let extras = Extras { audience, ..Extras::default() }.if_any();
        let extras = ctx.plant(Mutant::EventsForEverybody, extras, None);
        // Without a seq and not stored: nobody acknowledges it.
        let record = Record { flags: Flags::NO_PERSIST, from_uid, extras, ..Record::default() };
        let (channel_key, event) = (channel.key.clone(), Some(Box::new(event)));
        channel.outgoing.push(Arc::new(Delivery { event, ..Delivery::message(channel_key, record, None) }));
        channel.last_active = ctx.now.mono;
        channel.schedule(ctx, index);
    }

    /// What is in memory of a message goes, and whoever waits is refused.
    fn forget_stream(&mut self, ctx: &mut Ctx, message: &MessageKey) {
        let Some(stream) = self.streams.streams.remove(message) else { return };
        self.streams.bytes -= stream.bytes();
        if ctx.mutant(Mutant::StreamRoomKept) {
            self.streams.bytes += stream.bytes();
        }
        if let Some((_, job)) = stream.storing {
            job.answer(ctx, Err(Refusal::Timeout));
        }
        for job in stream.waiting {
            job.answer(ctx, Err(Refusal::Busy));
        }
    }

    /// These messages are deleted: the end of a lane must not store their text again.
    pub fn end_streams(&mut self, ctx: &mut Ctx, key: &ChannelKey, numbers: Vec<Text>) {
        let channel = crate::ids::channel::original(key);
        numbers.into_iter().for_each(|number| self.forget_stream(ctx, &(channel.clone(), number)));
    }

    /// The slot is led elsewhere now: who leads it knows nothing of what is in memory here.
    pub(super) fn forget_streams(&mut self, ctx: &mut Ctx, slot: SlotId) {
        let of_slot = |(channel, _): &&MessageKey| slot_of(&channel.id, ctx.config.slots) == slot;
        let gone: Vec<MessageKey> = self.streams.streams.keys().filter(of_slot).cloned().collect();
        gone.iter().for_each(|message| self.forget_stream(ctx, message));
    }

    /// Text that nobody adds to any more goes.
    pub fn on_stream_timer(&mut self, ctx: &mut Ctx) {
        self.streams.timer_at = Instant::NEVER;
        let now = ctx.now.mono;
        let idle = |s: &Stream| s.storing.is_none() && now.since(s.touched) >= limits::STREAM_IDLE;
        let gone: Vec<MessageKey> =
            self.streams.streams.iter().filter(|(_, s)| idle(s)).map(|(key, _)| key.clone()).collect();
        gone.iter().for_each(|message| self.forget_stream(ctx, message));
        if ctx.mutant(Mutant::IdleTextKept) {
            return;
        }
        if !self.streams.streams.is_empty() {
            ctx.arm(Timer::Streams, &mut self.streams.timer_at, now + limits::STREAM_SWEEP);
        }
    }
}

impl Streams {
    /// Events that are being stored, or wait behind one; and bytes that are counted and nowhere.
    pub fn under_way(&self) -> (usize, usize) {
        let waiting: usize = self.streams.values().map(|s| s.waiting.len() + usize::from(s.storing.is_some())).sum();
        let bytes: usize = self.streams.values().map(Stream::bytes).sum();
        (waiting.max(self.tickets.len()), self.bytes.abs_diff(bytes))
    }

    /// Bytes of all text in memory.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Puts what is in memory of a message over what is stored of it (7.5.2).
    pub fn lay_over(&self, message: &MessageKey, events: &mut MessageEvents) {
        for (key, live) in self.streams.get(message).into_iter().flat_map(|s| &s.live) {
            let lane = events.lanes.iter_mut().find(|l| l.key == *key && l.ahead);
            if let (Some(lane), Some(text)) = (lane, &live.text) {
                lane.snapshot = text.snapshot();
            }
        }
    }
}
