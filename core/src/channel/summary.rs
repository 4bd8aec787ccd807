//! What became of messages that events followed, for whoever syncs them (semantics 7.5.2). Only messages with the stream bit are
//! looked up, a page of them at once.

use super::Channels;
use super::read::{answer, empty};
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::channel::original;
use crate::ids::slot_of;
use crate::limits;
use crate::mail::{ReadAnswer, ReadJob, Want};
use crate::mutants::Mutant;
use crate::slot::Slots;
use crate::store::events::MessageEvents;
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// An answer that lacks events.
#[derive(Clone, Debug)]
pub(super) struct Summary {
    read: ReadAnswer,
    /// Messages to look up, by id and number, the next ones last.
    missing: Vec<(i64, Text)>,
    /// Those being looked up, with their keys.
    reading: Vec<(i64, Text, Bytes)>,
    /// Of the snapshots so far.
    bytes: usize,
}

impl Channels {
    /// The messages of a read are there.
    pub(super) fn read_events(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, read: ReadAnswer) {
        let followed = read.records.iter().filter(|r| r.setting.stream() && !r.client_msg_no.is_empty());
        let mut missing: Vec<_> = followed.map(|r| (r.message_id, r.client_msg_no.clone())).collect();
        // Of the newest messages the newest is looked up first, so that it has what became of it whatever the others have.
        if !matches!(job.want, Want::Newest { .. }) {
            missing.reverse();
        }
        if missing.is_empty() {
            return answer(ctx, &job, read);
        }
        self.look_up(ctx, slots, job, Box::new(Summary { read, missing, reading: Vec::new(), bytes: 0 }));
    }

    fn look_up(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, mut summary: Box<Summary>) {
        let (slot, channel) = (slot_of(&job.channel.id, ctx.config.slots), original(&job.channel));
        let rest = summary.missing.len().saturating_sub(ctx.config.pages.events as usize);
        let next = summary.missing.split_off(rest).into_iter().rev();
        summary.reading = next.map(|(id, no)| (id, no.clone(), keys::events(slot, &channel, &no))).collect();
        if ctx.mutant(Mutant::EventsPageShort) && !summary.missing.is_empty() {
            summary.reading.pop();
        }
        let get = |(_, _, key): &(i64, Text, Bytes)| {
            // Kept until then, so that what was applied meanwhile is seen beside what is in memory.
            slots.begin_read(slot, key);
            Query::Get { family: Family::Meta, key: key.clone() }
        };
        let queries: Vec<Query> = summary.reading.iter().map(get).collect();
        let ticket = self.reads.next;
        self.reads.next += 1;
        ctx.load(LoadWaiter::Read(ticket), queries);
        self.reads.summaries.insert(ticket, (job, summary));
    }

    /// Events were read; `None` = the store could not.
    pub(super) fn on_events_read(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut summary: Box<Summary>,
        found: Option<Vec<Found>>,
    ) {
        let (slot, channel) = (slot_of(&job.channel.id, ctx.config.slots), original(&job.channel));
        let most = match job.want {
            Want::Newest { bytes, .. } | Want::Window { bytes, .. } => bytes,
            Want::Latest { .. } | Want::Unread { .. } | Want::Find { .. } | Want::Log { .. } => limits::SYNC_BYTES_MAX,
        } as usize;
        let newest = matches!(job.want, Want::Newest { .. });
        let mut found = found.map(Vec::into_iter);
        let (mut fault, mut cut) = (None, false);
        for (id, no, key) in core::mem::take(&mut summary.reading) {
            let loaded = found.as_mut().and_then(Iterator::next).and_then(|row| row.into_row().ok());
            fault = fault.or(loaded.is_none().then_some(StoreFault::Io));
            let row = slots.read_done(slot, &key, loaded);
            let Ok(events) = row.map(|r| MessageEvents::decode(&r)).transpose() else {
                fault = Some(StoreFault::Corrupt);
                continue;
            };
            if cut {
                continue;
            }
            let mut events = events.filter(|e| e.go_with(id)).unwrap_or_default();
            self.streams.lay_over(&(channel.clone(), no), &mut events);
            summary.bytes += events.bytes();
            if summary.bytes > most && !summary.read.events.is_empty() {
                if newest {
                    // A message without its text would look empty. Older ones are left out with it.
                    summary.read.leave_out(id);
                    summary.missing.clear();
                    cut = true;
                    continue;
                }
                // Too much for one answer: /message/eventsync has it.
                events.lanes.iter_mut().for_each(|l| l.snapshot = Bytes::new());
            }
            events.applied = Vec::new();
            summary.read.events.insert(id, Box::new(events));
        }
        match fault {
            Some(fault) => answer(ctx, &job, empty(Err(Refusal::Store(fault)))),
            None if summary.missing.is_empty() => answer(ctx, &job, summary.read),
            None => self.look_up(ctx, slots, job, summary),
        }
    }
}
