//! From cold to taking part: the head row, the shape of the log and its tail; and where the slot's leader is, what the slot's
//! tables say (cluster-and-raft 4.18, 4.19).

use super::{Channel, Channels, Phase};
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::channel::original;
use crate::ids::{ChannelKey, ChannelNo, Epoch, Position, slot_of};
use crate::limits;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::raft::Log;
use crate::raft::config::Config;
use crate::raft::group::{GroupConfig, GroupCore, Input, Mode, Stored};
use crate::raft::message::{Body, Entry};
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::store::rows::{Assignment, ChannelMeta, Damaged, Format, Mark};
use crate::store::{Family, Found, Query, Record, keys};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// What was read of a log: where its epochs begin, and its entries above the commit hint.
#[derive(Clone, Debug, Default)]
struct Tail {
    marks_read: bool,
    marks: Vec<(Epoch, u64)>,
    entries: Vec<Entry>,
}

/// What a channel needs until it takes part.
#[derive(Clone, Debug, Default)]
pub(super) struct Loading {
    /// The log above the head row, while it is being read.
    tail: Tail,
    /// What came for the replica meanwhile.
    early: VecDeque<(u64, Input)>,
}

impl Loading {
    /// An input of the replica of `generation`, for later; beyond the bound it is lost.
    pub fn keep(&mut self, generation: u64, input: Input) {
        if self.early.len() < limits::EARLY_INPUTS_MAX {
            self.early.push_back((generation, input));
        }
    }

    pub fn forget_log(&mut self) {
        self.tail = Tail::default();
    }
}

impl Channels {
    /// The channel in memory, loading it if need be. `None`: no room.
    pub(super) fn ensure(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        if let Some(index) = self.by_key.get(key) {
            return Some(*index);
        }
        // While the slot's rows are being read, or put in place, nothing can be said of its channels.
        if !slots.hydrated(slot_of(&key.id, ctx.config.slots)) || !self.make_room(ctx) {
            return None;
        }
        let key = ChannelKey { id: key.id.detached(), kind: key.kind };
        let activation = self.next_activation;
        let channel = Channel::new(ctx, key.clone(), activation);
        let slot = channel.slot;
        self.next_activation += 1;
        let index = self.slab.insert(Channel { reading: 1, ..channel }) as u32;
        let get = |family, key| Query::Get { family, key };
        // What the slot says of it, as far as it is applied here: a generation that was deleted is not taken up again.
        let record = keys::assignment(slot, &key);
        slots.begin_read(slot, &record);
        let rows = [
            get(Family::Raft, keys::head(slot, &key)),
            get(Family::Raft, keys::dirty(slot, &key)),
            get(Family::Meta, record),
        ];
        ctx.load(LoadWaiter::ChannelHead(index, activation), rows);
        ctx.counters.channels_activated += 1;
        self.by_key.insert(key, index);
        Some(index)
    }

    /// The same, to be served by this node. `None`: no room, or its slot is led elsewhere.
    pub(super) fn want(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        let known = self.by_key.get(key).copied();
        if let Some(control) = known.map(|index| &mut self.slab[index as usize].control).filter(|c| c.is_wanted()) {
            control.want_again();
            return known;
        }
        if !slots.leads(slot_of(&key.id, ctx.config.slots)) {
            return None;
        }
        let index = self.ensure(ctx, slots, key)?;
        let channel = &mut self.slab[index as usize];
        channel.control.want();
        channel.reading += 1;
        channel.last_active = ctx.now.mono;
        let (slot, activation) = (channel.slot, channel.activation);
        let rows = facts(channel);
        for row in &rows {
            slots.begin_read(slot, row);
        }
        let get = |key| Query::Get { family: Family::Meta, key };
        ctx.load(LoadWaiter::ChannelFacts(index, activation), rows.map(get));
        Some(index)
    }

    /// Channels that may owe distribution after a crash are activated.
    pub(super) fn activate_dirty(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        channels: impl IntoIterator<Item = ChannelKey>,
    ) {
        for key in channels {
            match self.tend(ctx, slots, &key) {
                Some(index) => self.slab[index as usize].may_owe = true,
                None if slots.leads(slot_of(&key.id, ctx.config.slots)) => self.backlog.push_back(key),
                // A page may come when its slot is led elsewhere: whoever leads it reads the list anew.
                None => {}
            }
        }
    }

    /// The head row was read; `None` = the store could not.
    pub fn on_head(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        found: Option<Vec<Found>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        channel.reading -= 1;
        let fault = Found::fault(found.as_deref());
        let rows = Found::rows(found).ok();
        let record = keys::assignment(channel.slot, &channel.key);
        let record = slots.read_done(channel.slot, &record, rows.as_ref().map(|rows| rows[2].clone()));
        if channel.phase == Phase::Stopped {
            // What the slot says of it could not be read: it is forgotten, and read again as a whole.
            return;
        }
        let recovered = rows.ok_or(Damaged).and_then(|r| channel.head.recover(r[0].as_ref(), &r[1], record.as_ref()));
        if recovered.is_err() {
            return self.stop(ctx, index, Some(fault));
        }
        self.end_if_void(ctx, index);
        let channel = &mut self.slab[index as usize];
        if channel.head.exists() {
            channel.load_log(ctx, index, true);
        } else {
            self.take_part(ctx, slots, index);
        }
        self.decide(ctx, slots, index);
    }

    /// What the slot's tables say was read; `None` = the store could not.
    pub fn on_facts(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        found: Option<Vec<Found>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        let keys = facts(channel);
        channel.reading -= 1;
        let fault = Found::fault(found.as_deref());
        let loaded = Found::rows(found).ok();
        let applied: Vec<Option<Bytes>> = (0..keys.len())
            .map(|i| slots.read_done(channel.slot, &keys[i], loaded.as_ref().map(|rows| rows[i].clone())))
            .collect();
        if channel.phase == Phase::Stopped {
            return;
        }
        if loaded.is_none() || channel.learn(&applied).is_err() {
            return self.stop(ctx, index, Some(fault));
        }
        if self.may_open(ctx, index) {
            self.slab[index as usize].ensure_directory(ctx, index);
            self.decide(ctx, slots, index);
        }
    }

    /// A part of the log was read.
    pub fn on_log(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, activation: u64, found: Option<Vec<Found>>) {
        let shared = self.shared(ctx);
        let Some(channel) = self.get(index, activation).filter(|c| c.phase == Phase::Loading) else { return };
        let fault = Found::fault(found.as_deref());
        match found.ok_or(Damaged).and_then(|pages| channel.take_pages(ctx, pages)) {
            Err(Damaged) => self.stop(ctx, index, Some(fault)),
            Ok(true) => channel.load_log(ctx, index, false),
            Ok(false) => match channel.restore(ctx, shared) {
                Ok(()) => self.take_part(ctx, slots, index),
                Err(Damaged) => self.stop(ctx, index, Some(StoreFault::Corrupt)),
            },
        }
    }

    fn shared(&mut self, ctx: &Ctx) -> Arc<GroupConfig> {
        Arc::clone(self.group_config.get_or_insert_with(|| Arc::new(ctx.group_config(Mode::Assigned))))
    }

    /// Everything known of the log is in memory: what came meanwhile is handled.
    fn take_part(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.phase = Phase::Running;
        channel.last_active = ctx.now.mono;
        // It may have been deleted while its log was read.
        self.end_if_void(ctx, index);
        let channel = &mut self.slab[index as usize];
        let early = core::mem::take(&mut channel.loading.early);
        for (generation, input) in early {
            self.peer_input(ctx, slots, index, generation, input);
        }
        self.install(ctx, slots, index);
        self.slab[index as usize].arm(ctx, index);
    }

    /// The log begins: a generation of which nothing is stored here. What is left of an older one goes (S80).
    pub(super) fn begin_generation(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        if ctx.mutant(Mutant::OldGenerationKept) && channel.group.is_some() {
            channel.head.rename(generation);
            return;
        }
        let anew = channel.head.exists();
        self.end_generation(ctx, index);
        let shared = self.shared(ctx);
        let channel = &mut self.slab[index as usize];
        let channel_no = ChannelNo(slots.take_channel_no(ctx, channel.slot));
        channel.head.begin(channel_no, generation);
        channel.admission.begin_log();
        channel.make_group(ctx, shared, Log::default(), 0);
        if anew {
            // Nothing on disk may say any more that the older one is here.
            channel.write_head(ctx);
        }
    }

    /// A damaged or unreadable row (`fault`), or a slot that takes nothing: the channel refuses everything, and is forgotten so that
    /// a later try reads again.
    pub(super) fn stop(&mut self, ctx: &mut Ctx, index: u32, fault: Option<StoreFault>) {
        self.lose_office(ctx, index);
        let channel = &mut self.slab[index as usize];
        if let Some(fault) = fault {
            ctx.note(Note::ChannelStopped { channel: channel.key.clone(), fault });
        }
        channel.phase = Phase::Stopped;
        channel.fault = fault;
        channel.group = None;
        channel.control.dismiss();
        channel.last_active = ctx.now.mono;
        channel.admission.refuse_all(ctx, &mut self.dedup, fault);
        channel.directory.abandon(ctx);
        // Events and transient messages come to a channel that is still being read.
        channel.outgoing.clear();
        channel.control.answer_deletions(ctx, Err(Refusal::Timeout));
        channel.arm(ctx, index);
        self.fail_readers(ctx, index);
    }
}

/// What the slot's tables say of a channel: its assignment, whether its participants have their rows, its record.
fn facts(channel: &Channel) -> [Bytes; 3] {
    let (slot, key) = (channel.slot, &channel.key);
    [keys::assignment(slot, key), keys::channel_meta(slot, key), keys::record(slot, &original(key))]
}

impl Channel {
    /// The rows that [`facts`] names.
    fn learn(&mut self, rows: &[Option<Bytes>]) -> Result<(), Damaged> {
        let [assignment, meta, record] = rows else { return Err(Damaged) };
        self.policy.learn(record.as_ref().map(ChannelRecord::decode).transpose()?.as_ref());
        let ready = meta.as_ref().map(ChannelMeta::decode).transpose()?.is_some_and(|m| m.directory_ready);
        if ready {
            self.directory.learn_ready();
        }
        let assignment = assignment.as_ref().map(Assignment::decode).transpose()?;
        self.head.note_deletions(assignment.as_ref().is_some_and(|a| a.has_deletions));
        self.control.learn(assignment);
        Ok(())
    }

    /// Where the log begins to be read: above the commit hint, or nowhere if the head row is exact.
    fn load_log(&mut self, ctx: &mut Ctx, index: u32, first: bool) {
        let mut pages = Vec::with_capacity(2);
        let range = |family, from: [u8; 18], to: [u8; 18], rows_max, bytes_max| Query::Range {
            family,
            from: Bytes::copy_from_slice(&from),
            to: Bytes::copy_from_slice(&to),
            rows_max,
            bytes_max,
            reverse: false,
        };
        let (slot, no) = (self.slot, self.no());
        if first {
            let (from, to) = (keys::mark(slot, no, Epoch(0)), keys::mark(slot, no, Epoch(u64::MAX)));
            pages.push(range(Family::Marks, from, to, limits::MARKS_MAX, limits::MARKS_BYTES_MAX));
        }
        if self.head.is_dirty() {
            let next = self.loading.tail.entries.last().map_or(self.head.row().hw, |e| e.index) + 1;
            let (from, to) = (keys::log(slot, no, next), keys::log(slot, no, u64::MAX));
            pages.push(range(Family::Log, from, to, ctx.config.pages.log, limits::APPEND_BYTES_MAX as u32));
        }
        if first && !ctx.config.alone() {
            // For its timestamp.
            let seq = if self.head.is_dirty() { self.head.row().hw } else { self.head.row().end.index };
            pages.push(Query::Get { family: Family::Log, key: Bytes::copy_from_slice(&keys::log(slot, no, seq)) });
        }
        ctx.load(LoadWaiter::ChannelLog(index, self.activation), pages);
    }

    /// Keeps what was read; true when there is more.
    fn take_pages(&mut self, ctx: &Ctx, mut pages: Vec<Found>) -> Result<bool, Damaged> {
        // A message that cannot be read is its readers' trouble, and stops no sender.
        if let Some(last) = pages.pop_if(|_| !self.loading.tail.marks_read && !ctx.config.alone())
            && let Ok(Some(row)) = last.into_row()
            && let Ok(record) = Record::decode(0, &row)
        {
            self.appended.note_time(&record);
        }
        let mut again = false;
        for page in pages {
            let (rows, more) = page.into_page().map_err(|_| Damaged)?;
            let marks = !core::mem::replace(&mut self.loading.tail.marks_read, true);
            again = more;
            for (key, row) in rows {
                let last = keys::parse_log_seq(&key).ok_or(Damaged)?;
                if marks {
                    self.loading.tail.marks.push((Epoch(last), Mark::decode(&row)?.at));
                } else {
                    let record = Record::decode(last, &row)?;
                    self.appended.note_time(&record);
                    // The head row, and with it the senders' last seqs, may be older than this entry.
                    self.head.sent(&record.from_uid, last, self.head.row().hw);
                    self.head.note_lifetime(last, record.expire);
                    self.loading.tail.entries.push(Entry { index: last, epoch: record.epoch, body: Body::Data(row) });
                }
            }
            if marks && more {
                return Err(Damaged);
            }
        }
        Ok(again)
    }

    /// The replica as the disk has it.
    fn restore(&mut self, ctx: &Ctx, shared: Arc<GroupConfig>) -> Result<(), Damaged> {
        if ctx.mutant(Mutant::SeqReusedAfterRestart) && self.head.is_dirty() {
            let end = self.head.row().end.index;
            self.loading.tail.entries.retain(|e| e.index <= end);
            self.loading.tail.marks.retain(|(_, at)| *at <= end);
        }
        if ctx.mutant(Mutant::SendersForgotten) {
            self.head.forget_senders();
        }
        let hw = if self.head.is_dirty() { self.head.row().hw } else { self.head.row().end.index };
        let last = self.loading.tail.entries.last().map_or(hw, |e| e.index);
        let log = Log::recovered(Position::default(), core::mem::take(&mut self.loading.tail.marks), last);
        let whole = (hw + 1..).zip(&self.loading.tail.entries).all(|(i, e)| e.index == i && e.epoch == log.epoch_of(i));
        if !whole || last < self.head.row().end.index || log.marks().last().is_some_and(|(_, at)| *at > last) {
            return Err(Damaged);
        }
        self.make_group(ctx, shared, log, hw);
        Ok(())
    }

    fn make_group(&mut self, ctx: &Ctx, shared: Arc<GroupConfig>, log: Log, hw: u64) {
        let stored = Stored {
            epoch: self.head.row().epoch.max(log.end().epoch),
            voted_for: None,
            hw,
            distributed: self.head.row().distributed.min(hw),
            tail: core::mem::take(&mut self.loading.tail.entries),
            log,
            configs: alloc::vec![(0, Arc::new(Config::default()))],
            snapshot: None,
            damaged: false,
        };
        let mut group = GroupCore::new(shared, stored, ctx.now.mono);
        // Nothing fetches every microsecond, so this is above all numbers of an earlier activation.
        let fetches = ctx.now.mono.0 / 1_000;
        let fetches = ctx.plant(Mutant::FetchesNumberedAnew, fetches, 0);
        group.number_fetches(fetches);
        self.group = Some(Box::new(group));
    }
}
