//! However long a slot takes nothing, what it lacks stays small: stored messages become ranges of the log, which are read again when they
//! can leave, and the others are given up.

use super::{OpenPush, Pending};
use crate::channel::recipients::bytes_of;
use crate::ctx::Ctx;
use crate::hook::offline;
use crate::ids::{ChannelKey, SlotSet};
use crate::limits;
use crate::mail::Delivery;
use crate::store::Record;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

impl OpenPush {
    pub(super) fn bytes(&self) -> usize {
        let recipients = self.targets.iter().map(|(_, uids)| bytes_of(uids));
        self.deliveries.iter().map(|d| d.size() as usize).chain(recipients).sum()
    }

    /// Leaves stored messages to the log. Returns their bytes.
    pub(super) fn evict(&mut self) -> usize {
        let bytes = self.bytes();
        self.origins.extend(take(&mut self.deliveries).iter().filter_map(|d| Some((d.record.seq, d.origin?))));
        bytes
    }

    /// Messages that are not stored wait no longer.
    fn expire(&mut self, ctx: &mut Ctx) {
        ctx.counters.pushes_given_up += u64::from(!self.lacking.is_empty());
        offline::tell_transient(ctx, &take(&mut self.deliveries), &take(&mut self.absent));
        self.lacking = SlotSet::default();
        self.targets.clear();
    }

    /// Takes in the next push, if they differ in nothing but their seqs.
    fn absorb(&mut self, next: &mut Self) -> bool {
        let is_range = |p: &Self| p.deliveries.is_empty() && p.awaited.is_empty() && !p.seqs.is_empty();
        let alike = (&self.lacking, &self.doubtful, &self.reached) == (&next.lacking, &next.doubtful, &next.reached);
        if !(is_range(self) && is_range(next) && alike && self.seqs.end == next.seqs.start) {
            return false;
        }
        self.absent.sort_unstable();
        next.absent.sort_unstable();
        if self.absent != next.absent {
            return false;
        }
        self.seqs.end = next.seqs.end;
        self.paged |= next.paged;
        self.origins.append(&mut next.origins);
        self.origins.truncate(limits::PENDING_ORIGINS_MAX);
        true
    }
}

impl Pending {
    /// New pushes have to wait.
    pub fn is_full(&self) -> bool {
        self.len() >= limits::PENDING_PUSHES_MAX
            || self.bytes >= limits::PENDING_BYTES_MAX
            || self.absent >= limits::PENDING_ABSENT_MAX
    }

    pub(super) fn compact(&mut self, ctx: &mut Ctx) {
        let (current, full) = (self.current.as_ref().map(|(number, _)| *number), self.is_full());
        // Each is taken from the front, and what is kept goes to the back.
        let mut kept = false;
        for _ in 0..self.len() {
            let Some(mut push) = self.pushes.pop_front() else { break };
            let stored = !push.seqs.is_empty();
            let life = if stored || full { limits::PENDING_IN_MEMORY } else { limits::TRANSIENT_PATIENCE };
            if Some(push.number) != current && push.since + life <= ctx.now.mono {
                if stored {
                    push.evict();
                } else {
                    push.expire(ctx);
                }
            }
            let gone = !stored && push.deliveries.is_empty() && push.awaited.is_empty();
            if !(gone || kept && self.pushes.back_mut().is_some_and(|last| last.absorb(&mut push))) {
                self.pushes.push_back(push);
                kept = true;
            }
        }
        self.bytes = self.pushes.iter().map(OpenPush::bytes).sum();
        self.absent = self.pushes.iter().map(|push| push.absent.len()).sum();
    }

    /// The ticket and the seqs of a read for the push at this place, if one may begin.
    pub fn begin_read(&mut self, ctx: &mut Ctx, at: usize, hw: u64) -> Option<(u64, Range<u64>)> {
        let push = &self.pushes[at];
        // Only the oldest can make room.
        let room = at == 0 || !self.is_full();
        if self.reading.is_some() || ctx.now.mono < self.read_at || push.seqs.start > hw || !room {
            return None;
        }
        let ticket = ctx.debtors.next_ticket();
        self.reading = Some((ticket, push.number));
        ctx.counters.pushes_from_log += 1;
        Some((ticket, push.seqs.start..push.seqs.end.min(hw + 1)))
    }

    pub fn is_reading(&self, ticket: u64) -> bool {
        self.reading.is_some_and(|(of, _)| of == ticket)
    }

    /// The first messages of a range were read, and become a push of their own. `None`: the store could not read just now.
    pub fn on_read(&mut self, ctx: &Ctx, channel: &ChannelKey, records: Option<Vec<Record>>) {
        let Some((_, number)) = self.reading.take() else { return };
        let Some(mut records) = records else {
            self.read_at = ctx.now.mono + limits::READ_RETRY;
            return;
        };
        let at = self.place(number);
        // The one before it may have taken it in.
        let Some(push) = self.pushes.get_mut(at).filter(|push| push.number == number) else { return };
        records.truncate(records.iter().take_while(|r| r.viewers().eq(records[0].viewers())).count());
        let Some(end) = records.last().map(|record| record.seq + 1) else {
            push.lacking = SlotSet::default();
            return;
        };
        let mut origins = take(&mut push.origins);
        let rest = (end < push.seqs.end).then(|| OpenPush {
            number: number + (end - push.seqs.start),
            seqs: end..push.seqs.end,
            origins: origins.split_off(origins.partition_point(|(seq, _)| *seq < end)),
            ..push.clone()
        });
        for record in records {
            let origin = origins.iter().find(|(seq, _)| *seq == record.seq).map(|(_, conn)| *conn);
            push.deliveries.push(Arc::new(Delivery::message(channel.clone(), record, origin)));
        }
        (push.seqs.end, push.since) = (end, ctx.now.mono);
        self.bytes += push.bytes();
        if let Some(rest) = rest {
            self.absent += rest.absent.len();
            self.pushes.insert(at + 1, rest);
        }
    }
}
