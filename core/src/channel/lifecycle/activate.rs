//! Activates a channel, that is, loads it from storage into memory (cluster-and-raft 4.18, 4.19). An idle channel is
//! later *evicted*, that is, removed from memory.
//!
//! Every replica reads the *head row* (a stored summary of the log) and then restores its Raft group from the log (see
//! `replica/restore.rs`).
//!
//! The slot leader also reads the channel's metadata from the slot's tables. This metadata includes the *generation
//! row* ([`GenerationRow`]), which names the channel's generation.
//!
//! Each activation has a unique number. Every read from storage (a *load*) carries this number. If another channel has
//! reused the slab index in the meantime, the numbers differ and the result of the load is ignored.

use super::Phase;
use crate::channel::replica::start_head_load;
use crate::channel::{Channel, ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::channel::base_key;
use crate::ids::{ChannelKey, slot_of};
use crate::observation::Observation;
use crate::router::Router;
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::store::rows::{ChannelMeta, CorruptRow, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

impl Channels {
    /// Returns the slab index of the channel, and starts loading the channel if it is not in memory.
    ///
    /// Returns `None` if the slot is not loaded or there is no capacity for another channel.
    pub(in crate::channel) fn ensure_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
    ) -> Option<u32> {
        if let Some(index) = self.by_key.get(key) {
            return Some(*index);
        }
        // The channels of a slot cannot be loaded while the slot itself is being loaded or restored from a snapshot.
        let slot = slot_of(&key.id, ctx.config.slots);
        if !slots.is_loaded(slot) || !self.ensure_capacity(ctx, slots.leads(slot)) {
            return None;
        }
        let key = ChannelKey { id: key.id.detached(), kind: key.kind };
        let activation = self.activations.next_number();
        let channel = Channel::new(ctx, key.clone(), activation);
        let index = self.slab.insert(channel) as u32;
        self.activations.memory.insert(index, ctx.now.mono, slots.leads(slot));
        ctx.load(ChannelLoad::Head { index, activation }, start_head_load(slots, slot, &key));
        ctx.counters.channel.channels_activated += 1;
        self.activations.by_slot.insert((slot, index));
        self.by_key.insert(key, index);
        Some(index)
    }

    /// Like `ensure_loaded`, but also starts *managing* the channel. This means that this shard, as the slot leader,
    /// loads the channel's metadata and makes this node the channel's leader. A channel that does not exist is created.
    ///
    /// Returns the slab index, or `None` if there is no capacity for another channel or this shard does not lead the
    /// channel's slot.
    pub(in crate::channel) fn ensure_leader(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
    ) -> Option<u32> {
        let existing = self.by_key.get(key).copied();
        if let Some(control) =
            existing.map(|index| &mut self.slab[index as usize].lifecycle.control).filter(|c| c.is_managed())
        {
            control.allow_create();
            return existing;
        }
        if !slots.leads(slot_of(&key.id, ctx.config.slots)) {
            return None;
        }
        let index = self.ensure_loaded(ctx, slots, key)?;
        let channel = &mut self.slab[index as usize];
        channel.lifecycle.control.start_managing();
        channel.lifecycle.loads_in_flight += 1;
        channel.last_active = ctx.now.mono;
        let slot = channel.slot;
        let activation = channel.activation;
        let row_keys = metadata_keys(channel);
        // The creation of the channel and the commands on its messages read the generation row again.
        slots.start_read(slot, &row_keys[0]);
        for row_key in &row_keys[1..] {
            slots.start_single_read(slot, row_key);
        }
        let get = |key| Query::Get { family: Family::Meta, key };
        ctx.load(ChannelLoad::Metadata { index, activation }, row_keys.map(get));
        Some(index)
    }

    /// Activates dirty channels, which may have undistributed messages after a crash. If there is no capacity for a
    /// channel, it waits in `Activations::backlog`.
    pub(super) fn activate_dirty(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        channels: impl IntoIterator<Item = ChannelKey>,
    ) {
        for key in channels {
            match self.ensure_leader_if_exists(ctx, slots, &key) {
                Some(index) => self.slab[index as usize].lifecycle.from_dirty_list = true,
                None if slots.leads(slot_of(&key.id, ctx.config.slots)) => self.activations.backlog.push_back(key),
                // This shard lost the slot's leadership while the list of dirty channels was being read. The new leader
                // reads that list itself.
                None => {}
            }
        }
    }

    /// Handles the loaded head row, dirty row and generation row, then starts reading the log if necessary.
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
    pub(in crate::channel) fn on_head_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        debug_assert!(!self.is_copy_target(index), "a channel loads copied rows before they are durable");
        let Some(channel) = self.get(index, activation) else { return };
        channel.lifecycle.loads_in_flight -= 1;
        let fault = QueryResult::fault(results.as_deref());
        let rows = QueryResult::rows(results).ok();
        let generation_row_key = keys::generation_row(channel.slot, &channel.key);
        let generation_bytes =
            slots.finish_read(channel.slot, &generation_row_key, rows.as_ref().map(|rows| rows[2].clone()));
        if channel.lifecycle.phase == Phase::Stopped {
            // The metadata load failed in the meantime. The channel will be evicted and later loaded from scratch.
            return;
        }
        let recovered =
            rows.ok_or(CorruptRow).and_then(|r| channel.replica.on_head_loaded(&r, generation_bytes.as_ref()));
        let Ok(checkpoint) = recovered else { return self.stop(ctx, index, Some(fault)) };
        match checkpoint {
            _ if !channel.replica.head().exists() => self.finish_loading(ctx, slots, index),
            Some(checkpoint) => {
                channel.apply_checkpoint(checkpoint);
                self.restore_and_finish(ctx, slots, index);
            }
            None => channel.load_log(ctx, index, true),
        }
    }

    /// Handles the channel's metadata from the slot's tables: its [`GenerationRow`], [`ChannelMeta`] and
    /// [`ChannelRecord`].
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
    pub(in crate::channel) fn on_metadata_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        let keys = metadata_keys(channel);
        channel.lifecycle.loads_in_flight -= 1;
        let fault = QueryResult::fault(results.as_deref());
        let loaded = QueryResult::rows(results).ok();
        let applied: Vec<Option<Bytes>> = (0..keys.len())
            .map(|i| slots.finish_read(channel.slot, &keys[i], loaded.as_ref().map(|rows| rows[i].clone())))
            .collect();
        if channel.lifecycle.phase == Phase::Stopped {
            return;
        }
        if loaded.is_none() || channel.apply_metadata(&applied).is_err() {
            return self.stop(ctx, index, Some(fault));
        }
        channel.charge_new_chat(ctx);
        if channel.lifecycle.control.is_new() && !channel.needs_authorized_send(ctx) {
            channel.ensure_directory(ctx, index);
        }
        self.reconcile(ctx, slots, index);
    }

    /// Handles a loaded page of the log. Reads the next page, or restores the Raft group if this page was the last.
    ///
    /// `results` is `None` if the read failed. A failed read or a corrupt row stops the channel.
    pub(in crate::channel) fn on_log_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation).filter(|c| c.lifecycle.phase == Phase::Loading) else { return };
        let fault = QueryResult::fault(results.as_deref());
        match results.ok_or(CorruptRow).and_then(|pages| channel.apply_log_pages(pages)) {
            Err(CorruptRow) => self.stop(ctx, index, Some(fault)),
            Ok(true) => channel.load_log(ctx, index, false),
            Ok(false) => self.restore_and_finish(ctx, slots, index),
        }
    }

    fn restore_and_finish(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        match self.restore_group(ctx, index) {
            Ok(()) => self.finish_loading(ctx, slots, index),
            Err(CorruptRow) => {
                // The head row contradicts the log. Both are local, so another replica can serve the channel.
                ctx.report_corruption();
                self.stop(ctx, index, Some(StoreFault::Corrupt));
            }
        }
    }

    /// Moves the channel to `Phase::Running` and handles the inputs that were buffered during loading.
    fn finish_loading(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.lifecycle.phase = Phase::Running;
        channel.last_active = ctx.now.mono;
        self.replay_buffered_inputs(ctx, slots, index);
        self.reconcile(ctx, slots, index);
        self.slab[index as usize].arm(ctx, index);
    }

    /// Stops the channel. A stopped channel rejects all requests until it is evicted. The next request after the
    /// eviction loads it again.
    ///
    /// `fault` is the storage error that caused the stop. It is `None` if the cause is a failed proposal to
    /// create the channel.
    pub(in crate::channel) fn stop(&mut self, ctx: &mut Router, index: u32, fault: Option<StoreFault>) {
        self.stop_replica(ctx, index);
        let channel = &mut self.slab[index as usize];
        if let Some(fault) = fault {
            ctx.observe(Observation::ChannelStopped { channel: channel.key.clone(), fault });
        }
        cover!(ctx, "read error stopped a leader", fault.is_some() && channel.lifecycle.control.is_managed());
        cover!(ctx, "read error stopped a follower", fault.is_some() && !channel.lifecycle.control.is_managed());
        channel.lifecycle.phase = Phase::Stopped;
        channel.lifecycle.fault = fault;
        channel.last_active = ctx.now.mono;
        if channel.lifecycle.from_dirty_list && fault == Some(StoreFault::Io) {
            self.delay_reload(ctx.now.mono, index);
        }
        self.abandon_sends(ctx, index);
        let channel = &mut self.slab[index as usize];
        // Stream events (updates to sent messages) and transient (not stored) messages can be queued even while the
        // channel is loading. `step_down` clears the queue only on a leader, so clear it here too.
        channel.fanout.clear();
        channel.arm(ctx, index);
        self.fail_reads(ctx, index);
    }
}

/// Returns the keys of the channel's rows in the slot's tables: [`GenerationRow`], [`ChannelMeta`] and
/// [`ChannelRecord`].
fn metadata_keys(channel: &Channel) -> [Bytes; 3] {
    let slot = channel.slot;
    let key = &channel.key;
    [keys::generation_row(slot, key), keys::channel_meta(slot, key), keys::record(slot, &base_key(key))]
}

impl Channel {
    /// Decodes and caches the channel's metadata. `rows` must be in the order of `metadata_keys`.
    fn apply_metadata(&mut self, rows: &[Option<Bytes>]) -> Result<(), CorruptRow> {
        let [generation_row, meta, record] = rows else { return Err(CorruptRow) };
        let record = record.as_ref().map(ChannelRecord::decode).transpose()?;
        self.write.on_metadata_loaded(record.as_ref(), meta.as_ref().map(ChannelMeta::decode).transpose()?.as_ref());
        let generation_row = generation_row.as_ref().map(GenerationRow::decode).transpose()?;
        self.replica.record_deletions(generation_row.as_ref().is_some_and(|a| a.has_deletions));
        self.lifecycle.control.set_generation_row(generation_row);
        Ok(())
    }
}
