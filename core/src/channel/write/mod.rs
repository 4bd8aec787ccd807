//! The write path: authorizes SENDs, rejects duplicates, appends messages to the log and acknowledges them.
//!
//! A SEND passes through these files:
//!
//! 1. `queues.rs` holds it, and `admit.rs` moves it through the next three steps.
//! 2. `policy.rs` authorizes it with cached data.
//! 3. `dedup.rs` recognizes a resend.
//! 4. `intercept.rs` passes it to the interceptors.
//! 5. `append.rs` proposes it to the Raft group, and acknowledges it after the commit.
//! 6. `directory.rs` holds that ack until the channel is in its participants' conversations.

mod admit;
mod append;
mod bloom;
mod contact_check;
mod dedup;
mod directory;
mod erased;
mod import;
mod intercept;
mod policy;
mod queues;

pub(super) use policy::PolicyCache;

use super::{Channel, Channels};
use crate::channel::limits;
use crate::config::ShardConfig;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, slot_of};
use crate::pools::{Handler, Queue};
use crate::raft::group::RaftGroup;
use crate::router::{Router, ack_unstored};
use crate::shard_msg::{SendEvent, SendOutcome};
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::store::rows::ChannelMeta;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use append::{AppendState, StagedEntry};
use contact_check::ContactChecks;
use dedup::DedupCache;
use directory::Directory;
use erased::ErasedSeqs;
use queues::Admission;
use wukong_proto::ReasonCode;

/// The write path of one channel.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct WriteState {
    /// Whether the channel is in `Writes::flush_list`.
    in_flush_list: bool,
    admission: Admission,
    append: AppendState,
    /// The cached channel flags and list entries (member, deny and allow lists) that are needed to authorize SENDs.
    policy: Box<PolicyCache>,
    /// The cached seqs of erased messages. `None` until a SEND arrives while the channel has deletions.
    erased: Option<Box<ErasedSeqs>>,
    directory: Directory,
}

/// The state that the write paths of a shard's channels share.
#[derive(Clone, Debug)]
pub(super) struct Writes {
    dedup: DedupCache,
    /// The entries of the proposal that is being built, in order.
    staged: VecDeque<StagedEntry>,
    /// The indexes of the channels that append at the end of the turn (one iteration of the shard's event loop).
    flush_list: Vec<u32>,
    contact_checks: ContactChecks,
}

impl Writes {
    /// Creates the state of a shard. `seeds` are for the dedup cache.
    pub fn new(config: &ShardConfig, seeds: [u64; 2]) -> Self {
        Self {
            dedup: DedupCache::new(seeds, config.dedup_bytes_max),
            staged: VecDeque::new(),
            flush_list: Vec::new(),
            contact_checks: ContactChecks::default(),
        }
    }

    /// Returns labeled counts of the work that is in flight or queued.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 2] {
        [("pending dedup keys", self.dedup.pending_count()), ("contact check requests", self.contact_checks.len())]
    }

    /// Returns the next entry of the proposal that the Raft group is appending, or `None` if it appends the entries of
    /// another leader.
    pub fn take_staged(&mut self) -> Option<StagedEntry> {
        self.staged.pop_front()
    }

    /// Schedules an append if the channel has admitted SENDs and can append them now. Called after each Raft step.
    pub fn request_append_if_ready(&mut self, channel: &mut Channel, index: u32) {
        if channel.write.admission.has_ready() && channel.is_serving() && !channel.is_appending() {
            self.request_append(&mut channel.write, index);
        }
    }

    /// Schedules an append for the end of the turn, so that the SENDs that are ready by then can share one batch.
    fn request_append(&mut self, write: &mut WriteState, index: u32) {
        if !core::mem::replace(&mut write.in_flush_list, true) {
            self.flush_list.push(index);
        }
    }
}

impl WriteState {
    pub fn new(key: &ChannelKey) -> Self {
        Self {
            in_flush_list: false,
            admission: Admission::default(),
            append: AppendState::default(),
            policy: Box::default(),
            erased: None,
            directory: Directory::new(key),
        }
    }

    /// Returns whether every SEND has received its response.
    pub fn is_idle(&self) -> bool {
        self.admission.is_empty() && self.append.is_empty() && self.directory.pending_ack_count() == 0
    }

    /// Returns whether a SEND waits for authorization.
    pub fn has_queued(&self) -> bool {
        self.admission.has_queued()
    }

    /// Returns whether a SEND waits for the interceptors.
    pub fn is_intercepting(&self) -> bool {
        self.admission.intercepting.len() > 0
    }

    /// Returns the seq of the last entry that this replica has appended since it became the leader, or 0.
    pub const fn last_appended(&self) -> u64 {
        self.append.last_seq()
    }

    /// Returns the SEND that is authorized next.
    pub fn first_queued(&self) -> Option<&SendEvent> {
        self.admission.queued().next()
    }

    /// Returns whether the channel is known to be in the conversations of all its participants.
    pub fn has_directory(&self) -> bool {
        self.directory.is_ready()
    }

    /// Returns the time at which to call [`Channel::on_directory_timer`], or `Instant::NEVER`.
    pub const fn deadline(&self) -> Instant {
        self.directory.deadline()
    }

    pub fn policy(&self) -> &PolicyCache {
        &self.policy
    }

    /// Caches the loaded rows of the channel. `None` means that a row does not exist or, for `meta`, was not loaded.
    pub fn on_metadata_loaded(&mut self, record: Option<&ChannelRecord>, meta: Option<&ChannelMeta>) {
        self.policy.set_record(record);
        if meta.is_some_and(|meta| meta.directory_ready) {
            self.directory.set_ready();
        }
    }

    /// Updates the cache after the channel's record or one of its user lists changed.
    pub fn on_record_changed(&mut self, record: &ChannelRecord) {
        self.policy.on_record_changed(record);
    }

    /// Invalidates everything that is cached from the rows of the channel's slot.
    pub fn invalidate(&mut self) {
        self.policy.invalidate();
        self.invalidate_erased();
    }

    /// Records that the replica has started an empty log, which has no dedup keys on disk.
    pub const fn on_new_log(&mut self) {
        self.admission.on_new_log();
    }

    /// Records that the replica has become the leader, and so has no append in flight.
    pub const fn on_become_leader(&mut self) {
        self.append.on_become_leader();
    }

    /// Records that the replica has stored an entry of another leader, whose dedup key is not in the cache.
    pub const fn on_entry_replicated(&mut self) {
        self.admission.mark_keys_incomplete();
    }

    /// Returns the timestamp of the last message in the log in Unix milliseconds, or 0 if it is unknown.
    pub const fn last_timestamp_ms(&self) -> u64 {
        self.append.last_timestamp_ms
    }

    /// Records the timestamp of the message that is now the last one in the log, in Unix milliseconds.
    pub const fn set_last_timestamp(&mut self, timestamp_ms: u64) {
        self.append.last_timestamp_ms = timestamp_ms;
    }

    /// Frees the unused capacity of the queues, because the channel has become idle.
    pub fn release_buffers(&mut self) {
        self.admission.release_buffers();
        self.append.release_buffers();
        self.directory.release_buffers();
    }

    /// Holds the SEND of a newly appended entry until the entry is committed.
    pub fn await_commit(&mut self, channel: ChannelKey, seq: u64, staged: StagedEntry) {
        self.append.await_commit(channel, seq, staged);
    }
}

impl Channel {
    /// Returns whether this leader has an append that is not committed yet.
    pub(super) fn is_appending(&self) -> bool {
        self.write.append.last_seq() > self.hw()
    }

    /// Returns whether the channel can admit SENDs.
    ///
    /// The appends and truncations from before this leadership must first be durable, because the duplicate check reads
    /// only durable dedup rows. It could otherwise miss an entry, or acknowledge a resend with a truncated one.
    pub(super) fn is_serving(&self) -> bool {
        let is_durable = self.replica.group().is_some_and(RaftGroup::has_stored_earlier_epochs);
        self.lifecycle.is_running() && self.replica.is_leader() && is_durable
    }

    /// Returns the outcome of a SEND that the channel cannot serve. After a storage fault, it is a rejection. Otherwise
    /// it is `Moved`, which tells the shard that owns the sender's connection to retry the SEND.
    fn unserved_outcome(&self) -> SendOutcome {
        self.lifecycle.fault().map_or(SendOutcome::Moved, |_| SendOutcome::Refused(ReasonCode::SYSTEM_ERROR))
    }
}

impl Channels {
    /// Handles a SEND that arrived at its channel's authority.
    ///
    /// Queues the SEND at its channel, or first for an activation if the channel is not managed. The SEND is rejected
    /// if the shard or the channel is overloaded. If the slot's leadership has changed or is being transferred, a
    /// forwarded SEND is returned to the shard that owns the sender's connection, which retries it.
    pub fn on_send(&mut self, ctx: &mut Router, slots: &mut Slots, mut event: Box<SendEvent>) {
        let size = event.size();
        let Some(key) = &event.channel else {
            return ack_unstored(ctx, &event, ReasonCode::CHANNEL_ID_ERROR);
        };
        if let Some(forward) = event.forward {
            event.message_id = forward.message_id;
            let leader = ctx.leader_for_key(&key.id);
            if leader.shard != ctx.me()
                || slots.authority_epoch(leader.slot) != Some(forward.epoch)
                || slots.is_redirecting_sends(leader.slot)
            {
                return ctx.finish_send(&event, SendOutcome::Moved);
            }
        }
        let call = ctx.start_handler(Handler::ChannelEnqueue);
        ctx.hold_send(&mut event.forward, size);
        if ctx.held_send_bytes() > held_bytes_max(ctx) {
            ctx.counters.overload.queue_refusals += 1;
            reject(ctx, &event, SendOutcome::QueueFull);
        } else if self.is_managed(key) {
            // Earlier SENDs may still wait for an activation, if a read or a repair has activated the channel.
            self.release_waiting_sends(ctx, slots, key);
            self.enqueue_send(ctx, slots, event);
        } else if let Err(outcome) = self.check_writable(ctx, key).and_then(|()| check_slot(ctx, slots, key)) {
            reject(ctx, &event, outcome);
        } else {
            self.request_activation(ctx, slots, key.clone(), event);
        }
        ctx.finish_handler(call);
    }

    /// Queues a SEND at its channel, or rejects it. Activates the channel if necessary.
    pub(super) fn enqueue_send(&mut self, ctx: &mut Router, slots: &mut Slots, event: Box<SendEvent>) {
        let key = event.channel.as_ref().ok_or(SendOutcome::Refused(ReasonCode::CHANNEL_ID_ERROR));
        match key.and_then(|key| self.find_queue(ctx, slots, key)) {
            Ok(index) if self.slab[index as usize].write.admission.is_full_for(ctx, &event) => {
                ctx.counters.overload.queue_refusals += 1;
                reject(ctx, &event, SendOutcome::QueueFull);
            }
            Ok(index) => {
                let channel = &mut self.slab[index as usize];
                channel.write.admission.push(event);
                channel.schedule(ctx, index);
            }
            Err(outcome) => reject(ctx, &event, outcome),
        }
    }

    /// Fails if a SEND to the channel `key` must be rejected because of the state of the disk.
    fn check_writable(&self, ctx: &mut Ctx, key: &ChannelKey) -> Result<(), SendOutcome> {
        // Activating a channel writes to disk, so reject the SEND now if the disk is nearly full or overloaded. If this
        // replica already leads the channel, let the SEND continue, so that a resend can still be acked as a duplicate.
        if ctx.disk.space_low && !self.is_leader(key) {
            ctx.counters.overload.space_refusals += 1;
            return Err(SendOutcome::Refused(ReasonCode::SYSTEM_ERROR));
        }
        if ctx.is_write_queue_full() && !self.is_leader(key) {
            ctx.counters.overload.disk_refusals += 1;
            return Err(SendOutcome::QueueFull);
        }
        Ok(())
    }

    /// Activates the channel `key` if necessary, and returns its index if its queue can take another SEND.
    fn find_queue(&mut self, ctx: &mut Router, slots: &mut Slots, key: &ChannelKey) -> Result<u32, SendOutcome> {
        self.check_writable(ctx, key)?;
        let Some(index) = self.ensure_leader(ctx, slots, key) else {
            check_slot(ctx, slots, key)?;
            ctx.counters.overload.queue_refusals += 1;
            return Err(SendOutcome::QueueFull);
        };
        let channel = &self.slab[index as usize];
        // A stopped channel serves again only after its eviction, which a queued SEND would postpone.
        if channel.lifecycle.is_stopped() {
            return Err(channel.unserved_outcome());
        }
        let pending_acks = channel.write.directory.pending_ack_count() + channel.write.append.duplicate_ack_count();
        // The SENDACKs that the channel is holding back count toward the limit of its queue.
        let waiting = channel.write.admission.len() + pending_acks;
        let outgoing = channel.fanout.len();
        ctx.record_queue(Queue::ChannelSends, waiting, Some(key));
        ctx.record_queue(Queue::ChannelOutgoing, outgoing, Some(key));
        if waiting >= limits::CHANNEL_QUEUE_MAX
            || outgoing >= limits::OUTGOING_ENTRIES_MAX
            || channel.write.admission.is_over_byte_limit()
            || waiting > 0 && ctx.held_send_bytes() > held_bytes_max(ctx) / 2
        {
            ctx.counters.overload.queue_refusals += 1;
            return Err(SendOutcome::QueueFull);
        }
        Ok(index)
    }

    /// Fails the SENDs that are not appended yet.
    pub(super) fn refuse_sends(&mut self, ctx: &mut Router, index: u32) {
        let channel = &mut self.slab[index as usize];
        let outcome = channel.unserved_outcome();
        channel.write.admission.refuse_all(ctx, &mut self.writes.dedup, outcome);
    }

    /// Ends all SENDs, because the replica no longer leads the channel. Those that are appended but not acked yet end
    /// with `SendOutcome::Unknown`.
    pub(super) fn abandon_sends(&mut self, ctx: &mut Router, index: u32) {
        let write = &mut self.slab[index as usize].write;
        write.append.abandon(ctx, &mut self.writes.dedup);
        write.directory.abandon(ctx);
        write.admission.mark_keys_incomplete();
        self.refuse_sends(ctx, index);
    }
}

/// Returns this shard's share of `limits::HELD_SEND_BYTES_MAX`, which shrinks with the write queue on a small host.
fn held_bytes_max(ctx: &Ctx) -> usize {
    limits::HELD_SEND_BYTES_MAX / limits::WRITE_QUEUE_BYTES_MAX * ctx.write_queue_bytes_max()
}

/// Fails if this shard cannot serve the slot of the channel `key`, for example because the slot has stopped.
fn check_slot(ctx: &Ctx, slots: &Slots, key: &ChannelKey) -> Result<(), SendOutcome> {
    if slots.leads(slot_of(&key.id, ctx.config.slots)) {
        Ok(())
    } else {
        Err(SendOutcome::Refused(ReasonCode::SYSTEM_ERROR))
    }
}

/// Rejects a SEND that its channel has not queued.
fn reject(ctx: &mut Router, event: &SendEvent, outcome: SendOutcome) {
    ctx.count_error(Handler::ChannelEnqueue);
    ctx.finish_send(event, outcome);
}
