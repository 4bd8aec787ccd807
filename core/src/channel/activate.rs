//! From cold to taking part: the head row, the shape of the log and its tail; and where the slot's leader is, what the slot's
//! tables say (cluster-and-raft 4.18, 4.19).

use super::{Channel, Channels, Phase};
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, ChannelNo, Epoch, Position, slot_of};
use crate::limits;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::raft::Log;
use crate::raft::config::Config;
use crate::raft::group::{GroupConfig, Input, Mode, RaftGroup, StoredState};
use crate::raft::message::{Body, Entry};
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::store::rows::{Assignment, ChannelMeta, CorruptRow, EpochMarkerRow, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// What was read of a log: where its epochs begin, and its entries above the commit hint.
#[derive(Clone, Debug, Default)]
struct LogTail {
    markers_read: bool,
    markers: Vec<(Epoch, u64)>,
    entries: Vec<Entry>,
}

/// What a channel needs until it takes part.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadState {
    /// The log above the head row, while it is being read.
    tail: LogTail,
    /// What came for the replica meanwhile.
    buffered_inputs: VecDeque<(u64, Input)>,
}

impl LoadState {
    /// An input of the replica of `generation`, for later; beyond the bound it is lost.
    pub fn buffer_input(&mut self, generation: u64, input: Input) {
        if self.buffered_inputs.len() < limits::EARLY_INPUTS_MAX {
            self.buffered_inputs.push_back((generation, input));
        }
    }

    pub fn clear_tail(&mut self) {
        self.tail = LogTail::default();
    }
}

impl Channels {
    /// The channel in memory, loading it if need be. `None`: no room.
    pub(super) fn ensure_loaded(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        if let Some(index) = self.by_key.get(key) {
            return Some(*index);
        }
        // While the slot's rows are being read, or put in place, nothing can be said of its channels.
        if !slots.is_loaded(slot_of(&key.id, ctx.config.slots)) || !self.ensure_capacity(ctx) {
            return None;
        }
        let key = ChannelKey { id: key.id.detached(), kind: key.kind };
        let activation = self.next_activation;
        let channel = Channel::new(ctx, key.clone(), activation);
        let slot = channel.slot;
        self.next_activation += 1;
        let index = self.slab.insert(Channel { loads_in_flight: 1, ..channel }) as u32;
        let get = |family, key| Query::Get { family, key };
        // What the slot says of it, as far as it is applied here: a generation that was deleted is not taken up again.
        let assignment_key = keys::assignment(slot, &key);
        slots.start_read(slot, &assignment_key);
        let queries = [
            get(Family::Raft, keys::head(slot, &key)),
            get(Family::Raft, keys::dirty(slot, &key)),
            get(Family::Meta, assignment_key),
        ];
        ctx.load(LoadWaiter::ChannelHead(index, activation), queries);
        ctx.counters.channels_activated += 1;
        self.by_key.insert(key, index);
        Some(index)
    }

    /// The same, to be served by this node. `None`: no room, or its slot is led elsewhere.
    pub(super) fn ensure_leader(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        let existing = self.by_key.get(key).copied();
        if let Some(control) = existing.map(|index| &mut self.slab[index as usize].control).filter(|c| c.is_managed()) {
            control.allow_create();
            return existing;
        }
        if !slots.leads(slot_of(&key.id, ctx.config.slots)) {
            return None;
        }
        let index = self.ensure_loaded(ctx, slots, key)?;
        let channel = &mut self.slab[index as usize];
        channel.control.start_managing();
        channel.loads_in_flight += 1;
        channel.last_active = ctx.now.mono;
        let (slot, activation) = (channel.slot, channel.activation);
        let row_keys = metadata_keys(channel);
        for row_key in &row_keys {
            slots.start_read(slot, row_key);
        }
        let get = |key| Query::Get { family: Family::Meta, key };
        ctx.load(LoadWaiter::ChannelMetadata(index, activation), row_keys.map(get));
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
            match self.ensure_leader_if_exists(ctx, slots, &key) {
                Some(index) => self.slab[index as usize].from_dirty_list = true,
                None if slots.leads(slot_of(&key.id, ctx.config.slots)) => self.activation_backlog.push_back(key),
                // A page may come when its slot is led elsewhere: whoever leads it reads the list anew.
                None => {}
            }
        }
    }

    /// The head row was read; `None` = the store could not.
    pub fn on_head_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        channel.loads_in_flight -= 1;
        let fault = QueryResult::fault(results.as_deref());
        let rows = QueryResult::rows(results).ok();
        let assignment_key = keys::assignment(channel.slot, &channel.key);
        let assignment_row =
            slots.finish_read(channel.slot, &assignment_key, rows.as_ref().map(|rows| rows[2].clone()));
        if channel.phase == Phase::Stopped {
            // What the slot says of it could not be read: it is forgotten, and read again as a whole.
            return;
        }
        let recovered =
            rows.ok_or(CorruptRow).and_then(|r| channel.head.recover(r[0].as_ref(), &r[1], assignment_row.as_ref()));
        if recovered.is_err() {
            return self.stop(ctx, index, Some(fault));
        }
        self.end_generation_if_stale(ctx, index);
        let channel = &mut self.slab[index as usize];
        if channel.head.exists() {
            channel.load_log(ctx, index, true);
        } else {
            self.finish_loading(ctx, slots, index);
        }
        self.reconcile(ctx, slots, index);
    }

    /// What the slot's tables say was read; `None` = the store could not.
    pub fn on_metadata_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        let keys = metadata_keys(channel);
        channel.loads_in_flight -= 1;
        let fault = QueryResult::fault(results.as_deref());
        let loaded = QueryResult::rows(results).ok();
        let applied: Vec<Option<Bytes>> = (0..keys.len())
            .map(|i| slots.finish_read(channel.slot, &keys[i], loaded.as_ref().map(|rows| rows[i].clone())))
            .collect();
        if channel.phase == Phase::Stopped {
            return;
        }
        if loaded.is_none() || channel.apply_metadata(&applied).is_err() {
            return self.stop(ctx, index, Some(fault));
        }
        if self.try_open(ctx, index) {
            self.slab[index as usize].ensure_directory(ctx, index);
            self.reconcile(ctx, slots, index);
        }
    }

    /// A part of the log was read.
    pub fn on_log_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let group_config = self.group_config(ctx);
        let Some(channel) = self.get(index, activation).filter(|c| c.phase == Phase::Loading) else { return };
        let fault = QueryResult::fault(results.as_deref());
        match results.ok_or(CorruptRow).and_then(|pages| channel.apply_log_pages(ctx, pages)) {
            Err(CorruptRow) => self.stop(ctx, index, Some(fault)),
            Ok(true) => channel.load_log(ctx, index, false),
            Ok(false) => match channel.restore_group(ctx, group_config) {
                Ok(()) => self.finish_loading(ctx, slots, index),
                Err(CorruptRow) => self.stop(ctx, index, Some(StoreFault::Corrupt)),
            },
        }
    }

    fn group_config(&mut self, ctx: &Ctx) -> Arc<GroupConfig> {
        Arc::clone(self.group_config.get_or_insert_with(|| Arc::new(ctx.group_config(Mode::Assigned))))
    }

    /// Everything known of the log is in memory: what came meanwhile is handled.
    fn finish_loading(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.phase = Phase::Running;
        channel.last_active = ctx.now.mono;
        // It may have been deleted while its log was read.
        self.end_generation_if_stale(ctx, index);
        let channel = &mut self.slab[index as usize];
        let buffered_inputs = core::mem::take(&mut channel.load_state.buffered_inputs);
        for (generation, input) in buffered_inputs {
            self.route_input(ctx, slots, index, generation, input);
        }
        self.install_assignment(ctx, slots, index);
        self.slab[index as usize].arm(ctx, index);
    }

    /// The log begins: a generation of which nothing is stored here. What is left of an older one goes (S80).
    pub(super) fn start_generation(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        if ctx.mutant(Mutant::OldGenerationLogReused) && channel.group.is_some() {
            channel.head.set_generation(generation);
            return;
        }
        let had_old_log = channel.head.exists();
        self.end_generation(ctx, index);
        let group_config = self.group_config(ctx);
        let channel = &mut self.slab[index as usize];
        let channel_no = ChannelNo(slots.allocate_channel_no(ctx, channel.slot));
        channel.head.start_log(channel_no, generation);
        channel.admission.on_new_log();
        channel.create_group(ctx, group_config, Log::default(), 0);
        if had_old_log {
            // Nothing on disk may say any more that the older one is here.
            channel.write_head(ctx);
        }
    }

    /// A damaged or unreadable row (`fault`), or a slot that takes nothing: the channel refuses everything, and is forgotten so that
    /// a later try reads again.
    pub(super) fn stop(&mut self, ctx: &mut Ctx, index: u32, fault: Option<StoreFault>) {
        self.step_down(ctx, index);
        let channel = &mut self.slab[index as usize];
        if let Some(fault) = fault {
            ctx.observe(Observation::ChannelStopped { channel: channel.key.clone(), fault });
        }
        channel.phase = Phase::Stopped;
        channel.fault = fault;
        channel.group = None;
        channel.control.drop_controller();
        channel.last_active = ctx.now.mono;
        channel.admission.refuse_all(ctx, &mut self.dedup, fault);
        channel.directory.abandon(ctx);
        // Events and transient messages come to a channel that is still being read.
        channel.outgoing.clear();
        channel.control.finish_delete_requests(ctx, Err(Refusal::Timeout));
        channel.arm(ctx, index);
        self.fail_reads(ctx, index);
    }
}

/// What the slot's tables say of a channel: its assignment, whether its participants have their rows, its record.
fn metadata_keys(channel: &Channel) -> [Bytes; 3] {
    let (slot, key) = (channel.slot, &channel.key);
    [keys::assignment(slot, key), keys::channel_meta(slot, key), keys::record(slot, &base_key(key))]
}

impl Channel {
    /// The rows that [`facts`] names.
    fn apply_metadata(&mut self, rows: &[Option<Bytes>]) -> Result<(), CorruptRow> {
        let [assignment, meta, record] = rows else { return Err(CorruptRow) };
        self.policy.set_record(record.as_ref().map(ChannelRecord::decode).transpose()?.as_ref());
        let ready = meta.as_ref().map(ChannelMeta::decode).transpose()?.is_some_and(|m| m.directory_ready);
        if ready {
            self.directory.set_ready();
        }
        let assignment = assignment.as_ref().map(Assignment::decode).transpose()?;
        self.head.record_deletions(assignment.as_ref().is_some_and(|a| a.has_deletions));
        self.control.set_assignment(assignment);
        Ok(())
    }

    /// Where the log begins to be read: above the commit hint, or nowhere if the head row is exact.
    fn load_log(&mut self, ctx: &mut Ctx, index: u32, is_first_page: bool) {
        let mut queries = Vec::with_capacity(2);
        let range = |family, from: [u8; 18], to: [u8; 18], rows_max, bytes_max| Query::Range {
            family,
            from: Bytes::copy_from_slice(&from),
            to: Bytes::copy_from_slice(&to),
            rows_max,
            bytes_max,
            reverse: false,
        };
        let (slot, channel_no) = (self.slot, self.channel_no());
        if is_first_page {
            let (from, to) =
                (keys::epoch_marker(slot, channel_no, Epoch(0)), keys::epoch_marker(slot, channel_no, Epoch(u64::MAX)));
            queries.push(range(
                Family::EpochMarkers,
                from,
                to,
                limits::EPOCH_MARKERS_MAX,
                limits::EPOCH_MARKERS_BYTES_MAX,
            ));
        }
        if self.head.is_dirty() {
            let next = self.load_state.tail.entries.last().map_or(self.head.row().hw, |e| e.index) + 1;
            let (from, to) = (keys::log(slot, channel_no, next), keys::log(slot, channel_no, u64::MAX));
            queries.push(range(Family::Log, from, to, ctx.config.page_sizes.log, limits::APPEND_BYTES_MAX as u32));
        }
        if is_first_page && !ctx.config.is_standalone() {
            // For its timestamp.
            let seq = if self.head.is_dirty() { self.head.row().hw } else { self.head.row().end.index };
            queries.push(Query::Get {
                family: Family::Log,
                key: Bytes::copy_from_slice(&keys::log(slot, channel_no, seq)),
            });
        }
        ctx.load(LoadWaiter::ChannelLog(index, self.activation), queries);
    }

    /// Keeps what was read; true when there is more.
    fn apply_log_pages(&mut self, ctx: &Ctx, mut pages: Vec<QueryResult>) -> Result<bool, CorruptRow> {
        // A message that cannot be read is its readers' trouble, and stops no sender.
        if let Some(last_row) = pages.pop_if(|_| !self.load_state.tail.markers_read && !ctx.config.is_standalone())
            && let Ok(Some(row)) = last_row.into_row()
            && let Ok(record) = Record::decode(0, &row)
        {
            self.append_state.record_timestamp(&record);
        }
        let mut has_more = false;
        for page in pages {
            let (rows, more) = page.into_page().map_err(|_| CorruptRow)?;
            let is_marker_page = !core::mem::replace(&mut self.load_state.tail.markers_read, true);
            has_more = more;
            for (key, row) in rows {
                let key_number = keys::parse_log_seq(&key).ok_or(CorruptRow)?;
                if is_marker_page {
                    self.load_state.tail.markers.push((Epoch(key_number), EpochMarkerRow::decode(&row)?.at));
                } else {
                    let record = Record::decode(key_number, &row)?;
                    self.append_state.record_timestamp(&record);
                    // The head row, and with it the senders' last seqs, may be older than this entry.
                    self.head.record_sender_seq(&record.from_uid, key_number, self.head.row().hw);
                    self.head.record_expiry(key_number, record.expire);
                    self.load_state.tail.entries.push(Entry {
                        index: key_number,
                        epoch: record.epoch,
                        body: Body::Data(row),
                    });
                }
            }
            if is_marker_page && more {
                return Err(CorruptRow);
            }
        }
        Ok(has_more)
    }

    /// The replica as the disk has it.
    fn restore_group(&mut self, ctx: &Ctx, group_config: Arc<GroupConfig>) -> Result<(), CorruptRow> {
        if ctx.mutant(Mutant::SeqReusedAfterRestart) && self.head.is_dirty() {
            let end = self.head.row().end.index;
            self.load_state.tail.entries.retain(|e| e.index <= end);
            self.load_state.tail.markers.retain(|(_, at)| *at <= end);
        }
        if ctx.mutant(Mutant::SendersNotRebuilt) {
            self.head.clear_senders();
        }
        let hw = if self.head.is_dirty() { self.head.row().hw } else { self.head.row().end.index };
        let last_seq = self.load_state.tail.entries.last().map_or(hw, |e| e.index);
        let log = Log::recover(Position::default(), core::mem::take(&mut self.load_state.tail.markers), last_seq);
        let contiguous =
            (hw + 1..).zip(&self.load_state.tail.entries).all(|(i, e)| e.index == i && e.epoch == log.epoch_of(i));
        if !contiguous
            || last_seq < self.head.row().end.index
            || log.markers().last().is_some_and(|(_, at)| *at > last_seq)
        {
            return Err(CorruptRow);
        }
        self.create_group(ctx, group_config, log, hw);
        Ok(())
    }

    fn create_group(&mut self, ctx: &Ctx, group_config: Arc<GroupConfig>, log: Log, hw: u64) {
        let stored = StoredState {
            epoch: self.head.row().epoch.max(log.end().epoch),
            voted_for: None,
            hw,
            distributed: self.head.row().distributed.min(hw),
            tail: core::mem::take(&mut self.load_state.tail.entries),
            log,
            configs: alloc::vec![(0, Arc::new(Config::default()))],
            snapshot: None,
            corrupt: false,
        };
        let mut group = RaftGroup::new(group_config, stored, ctx.now.mono);
        // Nothing fetches every microsecond, so this is above all numbers of an earlier activation.
        let fetch_seq = ctx.now.mono.0 / 1_000;
        let fetch_seq = ctx.mutate(Mutant::FetchSeqResetOnReload, fetch_seq, 0);
        group.set_fetch_seq(fetch_seq);
        self.group = Some(Box::new(group));
    }
}
