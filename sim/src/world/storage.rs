//! The storage thread: one queue for all shards; what waits is synced together, tokens complete in order.

use super::net::seat_number;
use super::{Event, World};
use crate::disk::{Disk, Synced};
use crate::machine::Machine;
use wukong_check::history::Event as Happened;
use wukong_check::scenario::fault::{Kind, Of, Rows};
use wukong_check::scenario::line::Value as _;
use wukong_core::error::StoreFault;
use wukong_core::ids::OpId;
use wukong_core::store::{Found, Load, WriteBatch, answer};
use wukong_core::{Completion, PersistClass};

/// What could not be read is read again after this.
const MISSED: u64 = wukong_core::limits::READ_RETRY.as_nanos() as u64;

#[derive(Clone, Copy, Debug)]
struct Token {
    shard: u8,
    op: OpId,
    number: u64,
}

/// The disk and who waits for it.
#[derive(Debug, Default)]
pub struct Storage {
    pub disk: Disk,
    /// Written, not part of a sync yet.
    queue: Vec<Token>,
    /// Some of the queue wants a sync now.
    urgent: bool,
    syncing: Option<Vec<Token>>,
    /// A write failed: this process writes nothing more.
    failed: Option<StoreFault>,
    pub stall_until: u64,
    pub slow_until: u64,
    pub slow_by: u64,
    pub full_until: u64,
    /// Space is low, and the shards are told.
    pub low_until: u64,
    pub io_until: u64,
    pub read_until: u64,
    /// Rows that the next load cannot read which asks for them, and how many such loads pass before.
    pub misses: Vec<(Rows, u32)>,
}

impl Storage {
    pub fn restart(&mut self) {
        self.queue.clear();
        self.urgent = false;
        self.syncing = None;
        self.failed = None;
    }

    pub fn heal(&mut self) {
        self.stall_until = 0;
        self.slow_until = 0;
        self.full_until = 0;
        self.low_until = 0;
        self.io_until = 0;
        self.read_until = 0;
        self.misses = Vec::new();
    }

    /// A write failed: what this process has in memory reaches the disk no more.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// A persist has started and not completed.
    #[must_use]
    pub fn busy(&self) -> bool {
        self.syncing.is_some() || !self.queue.is_empty()
    }
}

impl<M: Machine> World<M> {
    pub(super) fn persist(&mut self, n: usize, shard: u8, op: OpId, batch: &WriteBatch, class: PersistClass) {
        let number = match self.take_batch(n, batch) {
            Ok(number) => number,
            Err(fault) => return self.persist_fails(n, shard, op, fault),
        };
        self.nodes[n].storage.queue.push(Token { shard, op, number });
        self.nodes[n].storage.urgent |= class == PersistClass::Sync;
        self.begin_sync(n);
    }

    /// Writes a batch; its number.
    ///
    /// # Errors
    /// The disk takes nothing any more.
    pub fn take_batch(&mut self, n: usize, batch: &WriteBatch) -> Result<u64, StoreFault> {
        if self.nodes[n].storage.failed.is_none() && self.now < self.nodes[n].storage.full_until {
            self.nodes[n].storage.failed = Some(StoreFault::Full);
            self.seen.disk_full += 1;
        }
        if let Some(fault) = self.nodes[n].storage.failed {
            return Err(fault);
        }
        self.note_rows(n, batch);
        self.note_cuts(n, batch);
        let number = self.nodes[n].storage.disk.write(batch);
        self.note_batch(n, batch, number);
        self.note_applied(n, batch);
        self.note_retention(n, batch);
        Ok(number)
    }

    /// Makes everything up to a batch durable.
    ///
    /// # Errors
    /// The sync failed, now or before.
    pub fn sync_to(&mut self, n: usize, number: u64) -> Result<(), StoreFault> {
        let storage = &mut self.nodes[n].storage;
        if let Some(fault) = storage.failed.or_else(|| (self.now < storage.io_until).then_some(StoreFault::Io)) {
            storage.failed = Some(fault);
            self.seen.sync_failed += 1;
            return Err(fault);
        }
        storage.disk.sync(number);
        self.seen.syncs += 1;
        Ok(())
    }

    fn persist_fails(&mut self, n: usize, shard: u8, op: OpId, fault: StoreFault) {
        self.happened(Happened::WriteFailed { shard: seat_number(n, shard) });
        self.deliver_completion(n, shard, op, Completion::Persisted(Err(fault)));
    }

    fn begin_sync(&mut self, n: usize) {
        if self.nodes[n].storage.syncing.is_some() || !self.nodes[n].storage.urgent {
            return;
        }
        self.nodes[n].storage.syncing = Some(std::mem::take(&mut self.nodes[n].storage.queue));
        self.nodes[n].storage.urgent = false;
        let after = self.sync_latency(n);
        let life = self.life(n);
        self.later(after, Event::SyncDone { node: n, life });
    }

    /// How long a sync takes that begins now, if nobody looks at it in between.
    pub fn sync_takes(&mut self, n: usize) -> u64 {
        let stalled = self.nodes[n].storage.stall_until.saturating_sub(self.now);
        stalled + self.sync_latency(n)
    }

    fn sync_latency(&mut self, n: usize) -> u64 {
        let (from, to) = self.sc.time.sync;
        let slow = if self.now < self.nodes[n].storage.slow_until { self.nodes[n].storage.slow_by } else { 0 };
        self.rng.disk.between(from, to) + slow
    }

    pub(super) fn sync_done(&mut self, n: usize) {
        if self.now < self.nodes[n].storage.stall_until {
            self.seen.sync_stalled += 1;
            let after = self.nodes[n].storage.stall_until - self.now + self.sync_latency(n);
            let life = self.life(n);
            self.later(after, Event::SyncDone { node: n, life });
            return;
        }
        let Some(tokens) = self.nodes[n].storage.syncing.take() else { return };
        if let Err(fault) = self.sync_to(n, tokens.last().map_or(0, |t| t.number)) {
            tokens.iter().for_each(|t| self.persist_fails(n, t.shard, t.op, fault));
            for t in std::mem::take(&mut self.nodes[n].storage.queue) {
                self.persist_fails(n, t.shard, t.op, fault);
            }
            return;
        }
        if tokens.len() > 1 {
            self.seen.batches_merged += 1;
        }
        let life = self.life(n);
        for t in tokens {
            self.deliver_completion(n, t.shard, t.op, Completion::Persisted(Ok(())));
        }
        self.countdown_of(n, Of::Syncs);
        if self.lives(n, life) {
            self.begin_sync(n);
        }
    }

    /// Lazy batches do not wait for ever.
    pub(super) fn lazy_sync(&mut self, n: usize) {
        if !self.nodes[n].storage.queue.is_empty() {
            self.nodes[n].storage.urgent = true;
            self.begin_sync(n);
        }
        let life = self.life(n);
        self.later(self.sc.time.lazy.0, Event::LazySync { node: n, life });
    }

    /// A load sees every persist its shard started before it, and whatever else is written until it is answered.
    pub(super) fn load(&mut self, n: usize, shard: u8, op: OpId, load: Load) {
        let (from, to) = self.sc.time.load;
        let after = self.rng.disk.between(from, to);
        let life = self.life(n);
        if self.rng.disk.chance(500) {
            self.later(after, Event::LoadDone { node: n, shard, life, op, load });
            return;
        }
        let completion = self.read(n, &load);
        let input = wukong_core::Input::Completed { op, completion };
        self.later(after, Event::Arrive { node: n, shard, life, input });
    }

    pub(super) fn load_done(&mut self, n: usize, shard: u8, op: OpId, load: &Load) {
        let completion = self.read(n, load);
        self.deliver_completion(n, shard, op, completion);
    }

    /// The answer to a load, faults of this disk included.
    pub fn read(&mut self, n: usize, load: &Load) -> Completion {
        // Keys that memory does not know are asked of what is synced, or of more.
        if self.nodes.len() > 1 && load.needs_only_durable() && self.rng.disk.chance(500) {
            return Completion::Loaded(answer(&Synced(&self.nodes[n].storage.disk), load));
        }
        if self.now < self.nodes[n].storage.read_until {
            self.seen.read_failed += 1;
            if self.rng.disk.chance(300) {
                return Completion::Loaded(Err(StoreFault::Io));
            }
            // Some rows cannot be read, the others of the same load can.
            let mut found = answer(&self.nodes[n].storage.disk, load);
            for f in found.iter_mut().flatten() {
                if self.rng.disk.chance(500) {
                    *f = Found::Unreadable(StoreFault::Io);
                }
            }
            return Completion::Loaded(found);
        }
        let found = answer(&self.nodes[n].storage.disk, load);
        match self.missed(n, load) {
            Some(_) if self.rng.disk.chance(300) => Completion::Loaded(Err(StoreFault::Io)),
            Some(at) => Completion::Loaded(found.map(|mut found| {
                found[at] = Found::Unreadable(StoreFault::Io);
                found
            })),
            None => Completion::Loaded(found),
        }
    }

    /// Which query of a load cannot be answered, if any. Every other time a list changes right behind it.
    fn missed(&mut self, n: usize, load: &Load) -> Option<usize> {
        let misses = &mut self.nodes[n].storage.misses;
        for i in 0..misses.len() {
            let (rows, left) = misses[i];
            let Some(at) = load.queries.iter().position(|q| Rows::of(q) == Some(rows)) else { continue };
            if left > 0 {
                misses[i].1 -= 1;
                continue;
            }
            misses.remove(i);
            *self.seen.missed.entry(rows.show()).or_default() += 1;
            self.history.faults.push((Kind::Miss, self.now, self.now + MISSED));
            let after = self.rng.disk.below(MISSED);
            if self.rng.disk.chance(500) {
                self.later(after, Event::Upset);
            }
            return Some(at);
        }
        None
    }
}
