//! Activates a channel, that is, loads it from storage into memory (cluster-and-raft 4.18, 4.19). An idle channel is
//! later *evicted*, that is, removed from memory.
//!
//! Every replica reads the *head row* (a stored summary of the log), the *epoch markers* (the log index at which each
//! epoch began) and the tail of the log. The replica then restores its Raft group. A channel is *dirty* if its log may
//! have entries that the head row does not reflect yet. A *dirty row* in storage marks such a channel.
//!
//! The slot leader also reads the channel's metadata from the slot's tables. This metadata includes the *assignment*
//! ([`Assignment`]), which names the channel's generation, epoch and leader. A channel that is deleted and created
//! again gets a new generation.
//!
//! Each activation has a unique number. Every read from storage (a *load*) carries this number. If another channel has
//! reused the slab index in the meantime, the numbers differ and the result of the load is ignored.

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

/// The part of a log that is read to restore the Raft group.
#[derive(Clone, Debug, Default)]
struct LogTail {
    /// `true` once the epoch markers have been read. They are the first result of the first load.
    markers_read: bool,
    /// Each epoch with the log index of its marker.
    markers: Vec<(Epoch, u64)>,
    /// The entries above the high watermark that is stored in the head row.
    entries: Vec<Entry>,
}

/// State that a channel needs only while it is loading.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadState {
    /// The part of the log that has been read so far.
    tail: LogTail,
    /// Raft inputs that arrived during loading, each with the channel generation that it is addressed to.
    buffered_inputs: VecDeque<(u64, Input)>,
}

impl LoadState {
    /// Buffers a Raft input for `generation` until loading finishes. Drops the input if the buffer is full, which is
    /// safe because Raft tolerates lost messages.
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
    /// Returns the slab index of the channel, and starts loading the channel if it is not in memory.
    ///
    /// Returns `None` if the slot is not loaded or there is no capacity for another channel.
    pub(super) fn ensure_loaded(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) -> Option<u32> {
        if let Some(index) = self.by_key.get(key) {
            return Some(*index);
        }
        // The channels of a slot cannot be loaded while the slot itself is being loaded or restored from a snapshot.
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
        // Also read the locally applied assignment, so that a deleted generation is not activated again.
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

    /// Like `ensure_loaded`, but also starts *managing* the channel. This means that this shard, as the slot leader,
    /// loads the channel's metadata and makes this node the channel's leader. A channel that does not exist is created.
    ///
    /// Returns the slab index, or `None` if there is no capacity for another channel or this shard does not lead the
    /// channel's slot.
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

    /// Activates dirty channels, which may have undistributed messages after a crash. If there is no capacity for a
    /// channel, it waits in `activation_backlog`.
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
                // This shard lost the slot's leadership while the list of dirty channels was being read. The new leader
                // reads that list itself.
                None => {}
            }
        }
    }

    /// Handles the loaded head row, dirty row and assignment, then starts reading the log if there is one.
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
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
            // The metadata load failed in the meantime. The channel will be evicted and later loaded from scratch.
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

    /// Handles the channel's metadata from the slot's tables: its [`Assignment`], [`ChannelMeta`] and
    /// [`ChannelRecord`].
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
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

    /// Handles a loaded page of the log. Reads the next page, or restores the Raft group if this page was the last.
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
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

    /// Moves the channel to `Phase::Running` and handles the inputs that were buffered during loading.
    fn finish_loading(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.phase = Phase::Running;
        channel.last_active = ctx.now.mono;
        // The channel may have been deleted while its log was being read.
        self.end_generation_if_stale(ctx, index);
        let channel = &mut self.slab[index as usize];
        let buffered_inputs = core::mem::take(&mut channel.load_state.buffered_inputs);
        for (generation, input) in buffered_inputs {
            self.route_input(ctx, slots, index, generation, input);
        }
        self.install_assignment(ctx, slots, index);
        self.slab[index as usize].arm(ctx, index);
    }

    /// Starts an empty log for `generation`, and deletes the log of any older generation (S80).
    pub(super) fn start_generation(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        if ctx.has_mutant(Mutant::OldGenerationLogReused) && channel.group.is_some() {
            channel.head.set_generation(generation);
            return;
        }
        let had_old_log = channel.head.exists();
        self.end_generation(ctx, index);
        let group_config = self.group_config(ctx);
        let channel = &mut self.slab[index as usize];
        let channel_no = ChannelNo(slots.allocate_channel_no(ctx, channel.slot));
        // All replicas compute the same start, so the skipped seqs are never replicated.
        let start = ctx.config.seq_skip.log_start(channel.slot, generation);
        channel.head.start_log(channel_no, generation, start);
        channel.admission.on_new_log();
        channel.create_group(ctx, group_config, Log::recover(Position::default(), Vec::new(), start), start);
        if had_old_log {
            // Write the new head row now, so that nothing on disk refers to the older generation.
            channel.write_head(ctx);
        }
    }

    /// Stops the channel. A stopped channel rejects all requests until it is evicted. The next request after the
    /// eviction loads it again.
    ///
    /// `fault` is the storage error that caused the stop. It is `None` if the cause is a failed proposal of the
    /// channel's assignment.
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
        // Stream events (updates to sent messages) and transient (not stored) messages can be queued even while the
        // channel is loading. `step_down` clears the queue only on a leader, so clear it here too.
        channel.outgoing.clear();
        channel.control.finish_delete_requests(ctx, Err(Refusal::Timeout));
        channel.arm(ctx, index);
        self.fail_reads(ctx, index);
    }
}

/// Returns the keys of the channel's rows in the slot's tables: [`Assignment`], [`ChannelMeta`] and [`ChannelRecord`].
fn metadata_keys(channel: &Channel) -> [Bytes; 3] {
    let (slot, key) = (channel.slot, &channel.key);
    [keys::assignment(slot, key), keys::channel_meta(slot, key), keys::record(slot, &base_key(key))]
}

impl Channel {
    /// Decodes and caches the channel's metadata. `rows` must be in the order of `metadata_keys`.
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

    /// Starts reading the next page of the log tail. The first load also reads the epoch markers and, in a cluster, the
    /// last committed message.
    ///
    /// Only a dirty channel has a tail to read. For any other channel, the head row already has the exact end of the
    /// log.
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
            // Read the last committed message for its timestamp (see `AppendState::next_timestamp`).
            let seq = if self.head.is_dirty() { self.head.row().hw } else { self.head.row().end.index };
            queries.push(Query::Get {
                family: Family::Log,
                key: Bytes::copy_from_slice(&keys::log(slot, channel_no, seq)),
            });
        }
        ctx.load(LoadWaiter::ChannelLog(index, self.activation), queries);
    }

    /// Adds the results of `load_log` to the log tail. Returns `true` if there is another page.
    fn apply_log_pages(&mut self, ctx: &Ctx, mut pages: Vec<QueryResult>) -> Result<bool, CorruptRow> {
        // In a cluster, the last result of the first load is the last committed message. Only its timestamp is needed,
        // so it is decoded with the placeholder seq 0. An unreadable message is ignored: reads of that message will
        // fail, but the channel can still accept SENDs.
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
                // The key of an epoch marker ends with its epoch, and the key of a log entry ends with its seq.
                let key_number = keys::parse_log_seq(&key).ok_or(CorruptRow)?;
                if is_marker_page {
                    self.load_state.tail.markers.push((Epoch(key_number), EpochMarkerRow::decode(&row)?.at));
                } else {
                    let record = Record::decode(key_number, &row)?;
                    self.append_state.record_timestamp(&record);
                    // The rows that hold each sender's last seq are written only together with the head row. They may
                    // therefore not reflect this entry yet.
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
                // All epoch markers must fit in one page.
                return Err(CorruptRow);
            }
        }
        Ok(has_more)
    }

    /// Restores the Raft group from the head row and the log tail. Fails if the two are inconsistent.
    fn restore_group(&mut self, ctx: &Ctx, group_config: Arc<GroupConfig>) -> Result<(), CorruptRow> {
        if ctx.has_mutant(Mutant::SeqReusedAfterRestart) && self.head.is_dirty() {
            let end = self.head.row().end.index;
            self.load_state.tail.entries.retain(|e| e.index <= end);
            self.load_state.tail.markers.retain(|(_, at)| *at <= end);
        }
        if ctx.has_mutant(Mutant::SendersNotRebuilt) {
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
        // A follower numbers its fetch requests, and the leader ignores a fetch whose number does not increase. The
        // numbers must therefore continue above those of any earlier activation in this process. The monotonic clock in
        // microseconds is always above them, because a replica sends less than one fetch per microsecond.
        let fetch_seq = ctx.now.mono.0 / 1_000;
        let fetch_seq = ctx.mutate(Mutant::FetchSeqResetOnReload, fetch_seq, 0);
        group.set_fetch_seq(fetch_seq);
        self.group = Some(Box::new(group));
    }
}
