//! SENDs of one channel before they are appended: queued until the chain has judged them, parked while dedup looks on disk, ready for
//! the next append; and what memory knows of the log's keys.

use super::ask::Asking;
use super::dedup::{Dedup, Fingerprint, Stored};
use crate::ctx::{Ctx, RunKey, answer_unstored};
use crate::error::StoreFault;
use crate::limits;
use crate::mail::{SendEvent, SendOutcome};
use crate::mutants::Mutant;
use crate::store::Found;
use crate::store::rows::DedupRow;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// A SEND that passed the chain up to dedup and waits to be appended.
#[derive(Clone, Debug)]
pub(super) struct Admitted {
    pub event: Box<SendEvent>,
    pub key: Option<Fingerprint>,
    pub payload_hash: u64,
}

impl Admitted {
    /// About what its entry will take.
    fn bytes(&self) -> usize {
        self.event.size()
    }
}

/// A SEND whose key is being looked up on disk.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    pub admitted: Admitted,
    pub lookup: Lookup,
}

/// What is known of a parked event's key.
#[derive(Clone, Debug)]
pub(super) enum Lookup {
    /// This load decides.
    Out(u64),
    /// Not in the log; it only waits behind an earlier event of the same sender.
    Fresh,
    InLog(Stored),
    Unreadable,
}

impl Lookup {
    fn of(row: Option<Found>) -> Self {
        match Found::decoded::<DedupRow>(row) {
            Ok(None) => Self::Fresh,
            Ok(Some(d)) => Self::InLog(Stored { seq: d.seq, message_id: d.message_id, payload_hash: d.payload_hash }),
            Err(_) => Self::Unreadable,
        }
    }
}

/// See the module.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct Admission {
    /// SENDs that have not passed the chain.
    queue: VecDeque<Box<SendEvent>>,
    ready: VecDeque<Admitted>,
    ready_bytes: usize,
    /// Memory holds the keys of every entry of the log.
    keys_complete: bool,
    /// Entries came from another leader: what memory knows of keys is not all.
    followed: bool,
    /// Its log began in this process: two planted bugs ask.
    created_here: bool,
    /// So many at the front of the queue wait for the system accounts, or behind one of their sender that does.
    aside: u32,
    /// When they are judged again: by then their verdict may not depend on the system accounts any more.
    review_at: Instant,
    parked_loads: usize,
    parked: VecDeque<Parked>,
    pub asking: Asking,
    /// Duplicates of entries in flight: answered with them.
    attached: Vec<(Fingerprint, Box<SendEvent>)>,
    next_load: u64,
}

impl Admission {
    /// Whether no other SEND is taken; `owed` counts those that are answered later.
    pub fn is_full(&self, owed: usize) -> bool {
        let waiting =
            self.queue.len() + self.parked.len() + self.asking.len() + self.ready.len() + self.attached.len() + owed;
        waiting >= limits::CHANNEL_QUEUE_MAX || self.ready_bytes > limits::UNCOMMITTED_BYTES_MAX
    }

    pub fn push(&mut self, event: Box<SendEvent>) {
        self.queue.push_back(event);
    }

    /// The next one to judge.
    pub fn pop(&mut self) -> Option<Box<SendEvent>> {
        self.queue.remove(self.aside as usize)
    }

    /// It cannot be judged yet.
    pub fn put_back(&mut self, event: Box<SendEvent>) {
        self.queue.insert(self.aside as usize, event);
    }

    /// It cannot be judged yet, and SENDs of other senders pass it.
    pub fn set_aside(&mut self, ctx: &Ctx, event: Box<SendEvent>) {
        if self.aside == 0 {
            self.review_at = ctx.now.mono + limits::LEASE_RENEW;
        }
        self.put_back(event);
        self.aside += 1;
    }

    pub fn has_aside(&self, sender: &Text) -> bool {
        self.queue.range(..self.aside as usize).any(|event| event.from_uid == *sender)
    }

    /// What was set aside is judged again when the system accounts are known, and else from time to time.
    pub fn review_aside(&mut self, ctx: &mut Ctx, index: u32) {
        if self.aside == 0 || self.review_at <= ctx.now.mono || ctx.system_holds() {
            self.aside = 0;
        } else {
            ctx.wait_lease(RunKey::Channel(index));
        }
    }

    /// Those that are judged next.
    pub fn queued(&self) -> impl Iterator<Item = &SendEvent> {
        self.queue.range(self.aside as usize..).map(|e| &**e)
    }

    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn ready_len(&self) -> usize {
        self.ready.len()
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Nothing waits to be appended.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.parked.is_empty() && self.asking.len() == 0 && self.ready.is_empty()
    }

    /// The queue waits until a load answers.
    pub const fn waits_for_loads(&self, ctx: &Ctx) -> bool {
        self.parked_loads >= ctx.config.pages.parked as usize
    }

    /// Parks a SEND that is new behind earlier ones of its sender, or gives it back if there are none.
    pub fn line_up(&mut self, admitted: Admitted) -> Option<Admitted> {
        let sender = &admitted.event.from_uid;
        if self.parked.iter().rev().any(|p| p.admitted.event.from_uid == *sender) {
            self.parked.push_back(Parked { admitted, lookup: Lookup::Fresh });
            return None;
        }
        Some(admitted)
    }

    /// Parks a SEND until the load that begins next says whether it is new.
    pub fn park(&mut self, admitted: Admitted) {
        self.parked.push_back(Parked { admitted, lookup: Lookup::Out(self.next_load) });
    }

    pub const fn begin_load(&mut self) -> u64 {
        let load = self.next_load;
        self.parked_loads += 1;
        self.next_load += 1;
        load
    }

    /// A load answered. Returns all that is parked: see [`Self::park_again`].
    pub fn end_load(&mut self, load: u64, found: Option<Vec<Found>>) -> VecDeque<Parked> {
        self.parked_loads = self.parked_loads.saturating_sub(1);
        let mut rows = found.unwrap_or_default().into_iter();
        for p in &mut self.parked {
            if matches!(p.lookup, Lookup::Out(l) if l == load) {
                p.lookup = Lookup::of(rows.next());
            }
        }
        core::mem::take(&mut self.parked)
    }

    /// In order per sender: one whose load is still out keeps its later ones back. Gives back what is free to go on.
    pub fn park_again(&mut self, p: Parked, blocked: &mut Vec<Text>) -> Option<Parked> {
        let sender = &p.admitted.event.from_uid;
        if !blocked.contains(sender) {
            if !matches!(p.lookup, Lookup::Out(_)) {
                return Some(p);
            }
            blocked.push(sender.clone());
        }
        self.parked.push_back(p);
        None
    }

    /// The SEND repeats one that is on its way.
    pub fn attach(&mut self, key: Fingerprint, event: Box<SendEvent>) {
        self.attached.push((key, event));
    }

    /// The repetitions of a SEND of which is known now what becomes.
    pub fn take_attached(&mut self, key: Fingerprint) -> impl Iterator<Item = Box<SendEvent>> {
        self.attached.extract_if(.., move |(k, _)| *k == key).map(|(_, event)| event)
    }

    /// It is appended with the next write.
    pub fn push_ready(&mut self, ctx: &mut Ctx, a: Admitted) {
        self.ready_bytes += a.bytes();
        ctx.ready_bytes += a.bytes();
        self.ready.push_back(a);
    }

    /// What one append may take, in order.
    pub fn take_ready(&mut self, ctx: &mut Ctx) -> Vec<Admitted> {
        let (mut n, mut bytes) = (0, 0);
        for a in &self.ready {
            bytes += a.bytes();
            if n > 0 && (n >= ctx.config.pages.append as usize || bytes > limits::APPEND_BYTES_MAX) {
                break;
            }
            n += 1;
        }
        let batch: Vec<Admitted> = self.ready.drain(..n).collect();
        let taken = batch.iter().map(Admitted::bytes).sum::<usize>();
        self.ready_bytes -= taken;
        ctx.ready_bytes -= taken;
        batch
    }

    /// Nobody can say whether they may.
    pub fn refuse_queued(&mut self, ctx: &mut Ctx) {
        self.aside = 0;
        for event in self.queue.drain(..) {
            answer_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
    }

    /// The channel cannot serve: every waiting SEND goes back to its owner, to be repeated unless the store is to blame.
    pub fn refuse_all(&mut self, ctx: &mut Ctx, dedup: &mut Dedup, fault: Option<StoreFault>) {
        let outcome = fault.map_or(SendOutcome::Moved, |_| SendOutcome::Refused(ReasonCode::SYSTEM_ERROR));
        let parked = self.parked.drain(..).map(|p| p.admitted);
        for a in parked.chain(self.asking.take_all()).chain(self.ready.drain(..)) {
            if let Some(key) = a.key {
                dedup.abandon(key);
            }
            ctx.end_send(&a.event, outcome);
        }
        self.aside = 0;
        for event in self.queue.drain(..).chain(self.attached.drain(..).map(|(_, e)| e)) {
            ctx.end_send(&event, outcome);
        }
        if ctx.mutant(Mutant::ReadyBytesKept) {
            self.ready_bytes = 0;
        }
        ctx.ready_bytes -= core::mem::take(&mut self.ready_bytes);
        self.parked_loads = 0;
    }

    /// A log begins.
    pub const fn begin_log(&mut self) {
        (self.keys_complete, self.created_here, self.followed) = (true, true, false);
    }

    /// An entry of another leader came.
    pub const fn follow(&mut self) {
        (self.followed, self.keys_complete) = (true, false);
    }

    pub const fn has_followed(&self) -> bool {
        self.followed
    }

    /// Memory may lack keys of the log from now on.
    pub const fn doubt_keys(&mut self) {
        self.keys_complete = false;
    }

    /// Whether a key that memory does not have is not in the log either.
    pub fn is_new(&self, ctx: &Ctx, dedup: &Dedup, key: Fingerprint) -> bool {
        if ctx.mutant(Mutant::DedupLruComplete) && self.created_here {
            return true;
        }
        if ctx.mutant(Mutant::DedupTailNotRebuilt) && !self.created_here {
            return true;
        }
        self.keys_complete && !dedup.maybe_evicted(key)
    }
}
