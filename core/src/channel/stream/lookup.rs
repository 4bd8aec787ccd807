//! Holds events while their message is looked up in the channel's log (semantics 7.2.2).
//!
//! The log is the only source of a message's sender, audience and expiry time. An event therefore waits here unless its
//! message already has a stream in memory. `channel/read/find_message.rs` performs the read.

use super::{Channels, StreamMessage, refuse};
use crate::channel::limits;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{EventJob, MessageQuery, ReadJob, ReadKind, Reader};
use crate::slot::Slots;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The base channel, and the fields by which the events identify their message.
pub(super) type LookupKey = (ChannelKey, MessageQuery);

/// A read of a channel's log for the message of some events.
#[derive(Clone, Copy, Debug)]
struct LookupRead {
    started: Instant,
    /// The number of events that were queued when the read started. Later events need a newer read.
    event_count: usize,
    /// `false` for the read of the base channel, and `true` for the following read of its command channel.
    is_command_log: bool,
}

/// The events that wait for the lookup of their message.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookups {
    /// The events of each message with their arrival times, oldest first.
    queues: BTreeMap<LookupKey, VecDeque<(Instant, Box<EventJob>)>>,
    /// The reads in flight by lookup id. Each queue has either one read, or an entry in `retries`.
    reads: BTreeMap<u64, (LookupKey, LookupRead)>,
    /// The queues whose message was not found yet. The stream timer repeats their reads.
    retries: Vec<LookupKey>,
    next_id: u64,
}

impl Lookups {
    pub fn key(job: &EventJob) -> LookupKey {
        let event = &job.event;
        let client_msg_no = event.client_msg_no.clone();
        let from_uid = event.from_uid.clone();
        let message_id = if from_uid.is_empty() { event.message_id } else { 0 };
        (job.channel.clone(), MessageQuery { client_msg_no, from_uid, message_id, is_exact: true })
    }

    pub fn contains(&self, key: &LookupKey) -> bool {
        self.queues.contains_key(key)
    }

    /// Returns the number of waiting events.
    pub fn len(&self) -> usize {
        self.queues.values().map(VecDeque::len).sum::<usize>().max(self.reads.len() + self.retries.len())
    }

    /// Rejects the waiting events of the selected channels with `Refusal::Busy`.
    pub fn cancel(&mut self, ctx: &mut Router, is_selected: impl Fn(&ChannelKey) -> bool) {
        self.reads.retain(|_, ((channel, _), _)| !is_selected(channel));
        self.retries.retain(|(channel, _)| !is_selected(channel));
        self.queues.retain(|(channel, _), queue| {
            let is_cancelled = is_selected(channel);
            queue.iter().filter(|_| is_cancelled).for_each(|(_, job)| refuse(ctx, job, Refusal::Busy));
            !is_cancelled
        });
    }
}

impl Channels {
    /// Queues an event until its message is found. `arrived` is the time at which the event reached this shard.
    pub(super) fn wait_for_message(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        arrived: Instant,
        job: Box<EventJob>,
    ) {
        let key = Lookups::key(&job);
        let queues = &mut self.streams.lookups.queues;
        let is_full = match queues.get(&key) {
            Some(queue) => queue.len() >= limits::STREAM_QUEUE_MAX,
            None => queues.len() >= limits::STREAMS_MAX,
        };
        if is_full {
            return refuse(ctx, &job, Refusal::Busy);
        }
        let queue = queues.entry(key.clone()).or_default();
        queue.push_back((arrived, job));
        if queue.len() == 1 {
            self.start_lookup(ctx, slots, key);
        }
    }

    /// Repeats the lookups that did not find their message.
    pub(super) fn retry_lookups(&mut self, ctx: &mut Router, slots: &mut Slots) {
        for key in core::mem::take(&mut self.streams.lookups.retries) {
            self.start_lookup(ctx, slots, key);
        }
    }

    fn start_lookup(&mut self, ctx: &mut Router, slots: &mut Slots, key: LookupKey) {
        let event_count = self.streams.lookups.queues.get(&key).map_or(0, VecDeque::len);
        self.read_message(ctx, slots, key, LookupRead { started: ctx.now.mono, event_count, is_command_log: false });
    }

    fn read_message(&mut self, ctx: &mut Router, slots: &mut Slots, key: LookupKey, read: LookupRead) {
        let lookups = &mut self.streams.lookups;
        let (mut log, query) = key.clone();
        if read.is_command_log {
            log.id = channel::command_id(&log.id);
        }
        lookups.next_id += 1;
        lookups.reads.insert(lookups.next_id, (key, read));
        let reply_to = ctx.local_address(Reader::Event { lookup_id: lookups.next_id });
        let job = ReadJob::new(reply_to, log, ReadKind::Message(Box::new(query)));
        self.on_read(ctx, slots, Box::new(job));
    }

    /// Passes the events of a lookup to the stream of the message that was found.
    pub(in crate::channel) fn on_message_found(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        lookup_id: u64,
        message: StreamMessage,
    ) {
        let Some((key, read)) = self.streams.lookups.reads.remove(&lookup_id) else { return };
        let mut events = self.streams.lookups.queues.remove(&key).unwrap_or_default().into_iter();
        self.start_stream(ctx, slots, message, events.by_ref().take(read.event_count));
        events.for_each(|(arrived, job)| self.route_event(ctx, slots, arrived, job));
    }

    /// Handles a lookup that returned no message. `result` is `Ok` if the log does not contain the message.
    ///
    /// The SEND of the message may still be in flight, so the lookup is repeated until an event has waited for
    /// `limits::STREAM_MESSAGE_WAIT`.
    pub fn on_message_missing(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        lookup_id: u64,
        result: Result<(), Refusal>,
    ) {
        let Some((key, read)) = self.streams.lookups.reads.remove(&lookup_id) else { return };
        if result.is_ok() && !read.is_command_log {
            return self.read_message(ctx, slots, key, LookupRead { is_command_log: true, ..read });
        }
        let mut events = self.streams.lookups.queues.remove(&key).unwrap_or_default();
        let is_overdue = |arrived: Instant| result.is_err() || arrived + limits::STREAM_MESSAGE_WAIT <= read.started;
        let overdue = events.iter().take(read.event_count).take_while(|(arrived, _)| is_overdue(*arrived)).count();
        let refusal = result.err().unwrap_or(Refusal::MessageNotFound);
        events.drain(..overdue).for_each(|(_, job)| refuse(ctx, &job, refusal.clone()));
        if !events.is_empty() {
            self.streams.lookups.queues.insert(key.clone(), events);
            self.streams.lookups.retries.push(key);
            self.streams.wake_after(ctx, limits::STREAM_RETRY_INTERVAL);
        }
    }
}
