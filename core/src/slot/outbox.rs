//! A transactional outbox that keeps membership rows consistent with a channel's member, allow and deny lists
//! (semantics 6.2.8).
//!
//! The lists are stored in the channel's slot. A *membership row* records that one user is in the channel, and is
//! stored in that user's slot (the *target slot*). One list change can therefore require updates in many slots.
//!
//! An outbox entry is written atomically with the list change, and is deleted once every target slot has committed its
//! part. After a crash the entry is sent again, which is safe because membership updates are versioned and therefore
//! idempotent. The version is the log index of the list change. Only the leader of the channel's slot processes the
//! entries.
//!
//! The updates of one membership row are committed in log order, because a skipped update would leave the wrong read
//! position and command cursor. A part is therefore not sent while an earlier entry may have an unrecorded part for the
//! same row. The rows of an entry that is only on disk are unknown, so it delays all later parts for its target slots.
//!
//! A slot that does not work must not block the updates for other slots, and must not fill the memory:
//!
//! - Each target slot has its own request queue (`target.rs`). A target slot is *stalled* if it has no leader, rejects
//!   requests or does not respond.
//! - An entry that waits only for stalled slots is evicted from memory. It stays on disk, and is loaded again when one
//!   of those slots works again (`scan.rs`).
//! - If the working slots cannot keep up, new list changes are rejected ([`Outbox::is_overloaded`]).

mod entry;
mod scan;
mod target;

use super::slots::Slots;
use super::waiters::SlotWaiter;
use super::{SlotTimer, limits};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{Address, ChannelKey, SlotId, slot_of};
use crate::instrument::{SimOnly, Site};
use crate::map::BTreeMap;
use crate::map::BTreeSet;
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::{MembershipsRequest, OutboxPartId, ShardRequest, ShardResponse};
use crate::store::lists::OutboxEntry;
use crate::store::rows::RowFormat;
use crate::store::{QueryResult, keys};
use crate::tables::members::ListCommand;
use crate::tables::users::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use entry::PendingEntry;
use scan::StoredEntries;
use target::{TargetQueues, has_leader};
use wukong_proto::Text;

/// Identifies an entry by its slot and by the log index of the command that created it.
type EntryKey = (SlotId, u64);

const fn keys_of(slot: SlotId) -> RangeInclusive<EntryKey> {
    (slot, 0)..=(slot, u64::MAX)
}

/// Returns whether an earlier entry that is only on disk may have an unrecorded part for `target`.
fn waits_for_load(stored: &BTreeMap<SlotId, StoredEntries>, (slot, index): EntryKey, target: SlotId) -> bool {
    stored.get(&slot).is_some_and(|stored| stored.may_have_part_before(index, target))
}

/// The pending outbox entries of the slots that this shard leads.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    entries: BTreeMap<EntryKey, PendingEntry>,
    /// The approximate memory use of `entries`.
    bytes: usize,
    targets: TargetQueues,
    /// The slots that may have entries that are only on disk, or that have loaded entries in memory.
    stored: BTreeMap<SlotId, StoredEntries>,
    last_load_id: u64,
    /// For each slot, the latest time at which a removal of members may have been completed.
    last_removal_at: BTreeMap<SlotId, Instant>,
    timer: TimerState,
    /// Whether the process is shutting down. During shutdown, only a new entry causes requests, so that the outbox does
    /// not keep the disk busy continuously. The remaining entries stay on disk for the next process.
    shutting_down: bool,
    /// The API calls that wait for entries that may be only on disk. They are resumed after each page and each tick.
    calls_awaiting_load: Vec<u64>,
    /// The API calls whose wait has ended. The shard drains this list and resumes them.
    pub finished_calls: Vec<u64>,
    /// The parts that their target slots have reported as committed.
    committed_parts: SimOnly<BTreeSet<OutboxPartId>>,
}

impl Outbox {
    /// Returns labeled counts of the work in flight. All counts are 0 when the shard is idle.
    #[must_use]
    pub fn in_flight(&self) -> [(&'static str, usize); 4] {
        [
            ("outbox entries", self.entries.len()),
            ("bytes of outbox entries", self.bytes),
            ("outbox requests", self.targets.in_flight()),
            ("slots with outbox entries to load", self.stored.len()),
        ]
    }

    /// Returns whether the entries in memory have reached `OUTBOX_BYTES_MAX`.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.bytes >= limits::OUTBOX_BYTES_MAX
    }

    /// Returns whether a new list change for `uids` must be rejected, because the outbox is full or the slot of one of
    /// these users cannot keep up with its updates.
    #[must_use]
    pub fn is_overloaded(&self, ctx: &Router, uids: &[Text]) -> bool {
        let is_lagging = |target| {
            self.targets.is_lagging(ctx, target, |id| waits_for_load(&self.stored, (id.slot, id.index), target))
        };
        let targets = || uids.iter().map(|uid| slot_of(uid, ctx.config.slots)).collect::<BTreeSet<_>>();
        self.is_full() || !self.entries.is_empty() && targets().into_iter().any(is_lagging)
    }

    /// Returns whether a running API call may have read the membership row of a former member of `channel` before the
    /// outbox updated that row. The result covers all channels of the slot, and ignores the lists that the
    /// [`ListSweeper`](super::sweep::ListSweeper) has not processed yet.
    #[must_use]
    pub fn may_have_outdated_rows(&self, ctx: &Ctx, channel: &ChannelKey) -> bool {
        let slot = slot_of(&channel.id, ctx.config.slots);
        self.stored.contains_key(&slot)
            || self.entries.range(keys_of(slot)).next().is_some()
            || self.last_removal_at.get(&slot).is_some_and(|at| ctx.now.mono < *at + limits::CALL_TIMEOUT)
    }

    /// Adds the entry that the command at log `index` created. Does nothing if this shard does not lead `slot`.
    pub fn add(&mut self, ctx: &mut Router, slots: &Slots, slot: SlotId, index: u64, stored: OutboxEntry) {
        if slots.leads(slot) && !self.entries.contains_key(&(slot, index)) {
            let entry = PendingEntry::new(ctx, stored, Some(ctx.now.mono));
            let targets: BTreeSet<SlotId> = entry.pending_targets().collect();
            self.insert(ctx, (slot, index), entry);
            targets.into_iter().for_each(|target| self.send_requests(ctx, target));
        }
    }

    fn insert(&mut self, ctx: &mut Router, (slot, index): EntryKey, entry: PendingEntry) {
        for (part, contents) in (0..).zip(&entry.parts).filter(|(_, contents)| !contents.is_recorded) {
            self.targets.push(contents.target, (entry.applied_at, OutboxPartId { slot, index, part }));
        }
        self.bytes += entry.bytes;
        self.entries.insert((slot, index), entry);
        self.arm_timer(ctx);
    }

    /// Removes an entry from memory, and releases the calls that wait for it.
    fn remove(&mut self, (slot, index): EntryKey) -> Option<PendingEntry> {
        let mut entry = self.entries.remove(&(slot, index))?;
        for (part, contents) in (0..).zip(&entry.parts) {
            self.targets.remove(contents.target, (entry.applied_at, OutboxPartId { slot, index, part }));
        }
        if let Some(stored) = self.stored.get_mut(&slot) {
            stored.loaded -= usize::from(entry.applied_at.is_none());
        }
        self.bytes -= entry.bytes;
        self.finished_calls.append(&mut entry.waiting_calls);
        Some(entry)
    }

    /// Makes `call` wait until the entry completes or `limits::OUTBOX_WAIT_TIMEOUT` passes. Returns `false` if the
    /// entry is no longer in memory.
    pub fn add_waiting_call(&mut self, slot: SlotId, index: u64, call: u64) -> bool {
        let entry = self.entries.get_mut(&(slot, index));
        entry.map(|e| e.waiting_calls.push(call)).is_some()
    }

    /// Returns `false` if the membership rows of `uids` for `channel` are up to date in every slot that has a leader.
    /// Otherwise returns `true`, and later resumes `call`, which must then check again.
    pub fn wait_for_rows(&mut self, ctx: &mut Router, channel: &ChannelKey, uids: &[Text], call: u64) -> bool {
        let slot = slot_of(&channel.id, ctx.config.slots);
        let mut entries = self.entries.range_mut(keys_of(slot)).map(|(_, entry)| entry);
        if let Some(entry) = entries.find(|e| e.channel == *channel && e.pending_targets().any(|t| has_leader(ctx, t)))
        {
            entry.waiting_calls.push(call);
            return true;
        }
        let Some(stored) = self.stored.get(&slot) else { return false };
        let mut targets = uids.iter().map(|uid| slot_of(uid, ctx.config.slots));
        let must_wait = targets.any(|target| stored.may_have_part_before(u64::MAX, target) && has_leader(ctx, target));
        if must_wait {
            self.calls_awaiting_load.push(call);
            self.arm_timer(ctx);
        }
        must_wait
    }

    /// Starts to load the stored entries of a slot that this shard now leads.
    pub fn on_leadership_won(&mut self, ctx: &mut Router, slot: SlotId) {
        self.on_leadership_lost(slot);
        self.last_removal_at.insert(slot, ctx.now.mono);
        self.stored.insert(slot, StoredEntries::unread());
        self.load_next_page(ctx, slot);
    }

    /// Drops the in-memory entries of a slot that this shard no longer leads, and releases their waiting calls.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.stored.remove(&slot);
        for key in self.entries.range(keys_of(slot)).map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove(key);
        }
    }

    /// Starts a graceful shutdown. From now on, the outbox sends requests only when it gets a new entry.
    pub const fn start_shutdown(&mut self) {
        self.shutting_down = true;
    }

    /// Loads the next page of the slot's stored entries, if one is due.
    fn load_next_page(&mut self, ctx: &mut Router, slot: SlotId) {
        let Some(stored) = self.stored.get_mut(&slot) else { return };
        if stored.is_finished() {
            assert!(
                stored.unread_indexes.get().is_none_or(BTreeSet::is_empty),
                "an evicted outbox entry is never read"
            );
            self.stored.remove(&slot);
        } else if !self.shutting_down {
            let is_stalled = |target| self.targets.is_stalled(ctx, target);
            stored.cancel_stalled_rescan(is_stalled);
            stored.start_rescan(is_stalled);
            if stored.has_long_rescan() && ctx.instruments.inject(Site::RescanCanceled, slot) {
                stored.cancel_stalled_rescan(|_| true);
                stored.start_rescan(|_| false);
            }
            self.last_load_id += 1;
            stored.load_next_page(ctx, slot, self.last_load_id);
        }
    }

    /// Adds a loaded page of stored entries. `None` means that the load failed, in which case the timer retries it.
    pub fn on_page(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        slot: SlotId,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(stored) = self.stored.get_mut(&slot).filter(|stored| stored.is_loading(load_id)) else { return };
        let Ok((rows, more)) = QueryResult::page(results) else {
            stored.on_load_failed(ctx.now.mono);
            return self.arm_timer(ctx);
        };
        let next = rows.last().and_then(|(key, _)| keys::parse_numbered(key)).filter(|_| more).map(|last| last + 1);
        let mut page = Vec::new();
        for (key, row) in rows {
            // Report a corrupt row and skip it, so that the other rows of the page are still processed.
            let (Some(index), Ok(decoded)) = (keys::parse_numbered(&key), OutboxEntry::decode(&row)) else {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
                continue;
            };
            if !self.entries.contains_key(&(slot, index)) {
                let mut entry = PendingEntry::new(ctx, decoded, None);
                for (part, contents) in (0..).zip(&mut entry.parts) {
                    contents.is_recorded = stored.recorded_parts.remove(&OutboxPartId { slot, index, part })
                        || !stored.may_have_part_before(index + 1, contents.target);
                }
                page.push(((slot, index), entry));
            }
        }
        stored.loaded += page.len();
        stored.on_page_loaded(next);
        let loaded: Vec<EntryKey> = page.iter().map(|(key, _)| *key).collect();
        // The whole page must be in memory before a later entry checks for earlier updates.
        page.into_iter().for_each(|(key, entry)| self.insert(ctx, key, entry));
        (0..ctx.config.slots).for_each(|target| self.send_requests(ctx, SlotId(target)));
        loaded.into_iter().for_each(|key| self.complete_or_evict(ctx, slots, key));
        self.finished_calls.append(&mut self.calls_awaiting_load);
        self.load_next_page(ctx, slot);
    }

    /// Sends the queued requests to `target`, up to its concurrency limit.
    fn send_requests(&mut self, ctx: &mut Router, target: SlotId) {
        let is_in_order = |OutboxPartId { slot, index, part }| {
            let entry = &self.entries[&(slot, index)];
            let mut earlier = self.entries.range((slot, 0)..(slot, index)).map(|(_, earlier)| earlier);
            !waits_for_load(&self.stored, (slot, index), target)
                && !earlier.any(|e| e.channel == entry.channel && e.has_pending_row_of(&entry.parts[part as usize]))
        };
        while let Some(id) = self.targets.start_next(ctx, target, is_in_order) {
            let entry = self.entries.get(&(id.slot, id.index)).expect("a queued part belongs to an entry in memory");
            let part = &entry.parts[id.part as usize];
            let request = MembershipsRequest {
                reply_to: ctx.local_address(id),
                slot: target,
                channel: part.channel.clone(),
                join: entry.membership_change,
                uids: part.uids.clone(),
            };
            let leader = ctx.slot_leader(target);
            ctx.send_to_leader(leader, ShardRequest::Memberships(Box::new(request)));
        }
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        let has_work = !self.entries.is_empty() || !self.stored.is_empty();
        if has_work && !self.timer.is_armed() {
            let at = ctx.now.mono + limits::OUTBOX_TICK;
            ctx.arm(SlotTimer::Outbox, &mut self.timer, at);
        }
    }

    /// Retries requests, proposals and loads, evicts entries, and releases the calls whose wait has timed out.
    pub fn on_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.timer.mark_fired();
        if !self.shutting_down {
            (0..ctx.config.slots).for_each(|target| self.send_requests(ctx, SlotId(target)));
        }
        let mut due = Vec::new();
        for (key, entry) in &mut self.entries {
            if !entry.is_recent(ctx.now.mono) || entry.is_recorded() {
                cover!(ctx, "call returned before its membership rows", !entry.waiting_calls.is_empty());
                self.finished_calls.append(&mut entry.waiting_calls);
                due.push(*key);
            }
        }
        due.into_iter().for_each(|key| self.complete_or_evict(ctx, slots, key));
        for slot in self.stored.keys().copied().collect::<Vec<_>>() {
            self.load_next_page(ctx, slot);
        }
        self.finished_calls.append(&mut self.calls_awaiting_load);
        self.arm_timer(ctx);
    }

    /// Handles a target slot's response for one part. `recorded` is `false` if the target slot may not have committed
    /// the part, in which case the part is sent again after a backoff.
    ///
    /// The request may have been sent before the entry was evicted, or during an earlier leadership. The response still
    /// applies, because a committed entry always has the same parts.
    pub fn on_response(&mut self, ctx: &mut Router, slots: &mut Slots, id: OutboxPartId, recorded: bool) {
        if let Some(parts) = self.committed_parts.get_or_create(&ctx.instruments) {
            parts.extend(recorded.then_some(id));
        }
        let Some(target) = self.targets.on_response(ctx.now.mono, id, recorded) else { return };
        ctx.counters.slot.outbox_requests_failed += u64::from(!recorded);
        if let Some(entry) = self.entries.get_mut(&(id.slot, id.index)) {
            let part = &mut entry.parts[id.part as usize];
            part.is_recorded |= recorded;
            if !part.is_recorded {
                self.targets.push(target, (entry.applied_at, id));
            }
            self.complete_or_evict(ctx, slots, (id.slot, id.index));
        } else if let Some(stored) = self.stored.get_mut(&id.slot) {
            stored.recorded_parts.extend(recorded.then_some(id));
        }
        if !self.shutting_down {
            self.send_requests(ctx, target);
        }
        self.load_next_page(ctx, id.slot);
    }

    /// Proposes the deletion of an entry whose parts are all recorded. Evicts an entry that waits only for stalled
    /// slots or for entries on disk, unless its API call may still be waiting.
    fn complete_or_evict(&mut self, ctx: &mut Router, slots: &mut Slots, key: EntryKey) {
        let (slot, index) = key;
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let is_blocked = |target| self.targets.is_stalled(ctx, target) || waits_for_load(&self.stored, key, target);
        if entry.is_recorded() {
            self.finished_calls.append(&mut entry.waiting_calls);
            if !entry.membership_change.live {
                self.last_removal_at.insert(slot, ctx.now.mono);
            }
            if let Some(parts) = self.committed_parts.get_or_create(&ctx.instruments) {
                let mut ids = (0..).zip(&entry.parts).map(|(part, _)| OutboxPartId { slot, index, part });
                assert!(ids.all(|id| parts.contains(&id)), "an outbox entry is deleted before all parts are committed");
            }
            if !entry.parts.is_empty() && ctx.instruments.inject(Site::OutboxEvicted, slot) {
                entry.parts.iter_mut().for_each(|part| part.is_recorded = false);
                // A real stall evicts several entries, so the rescan also covers the earlier indexes.
                self.stored.entry(slot).or_default().on_evicted(0, entry.pending_targets());
                return self.evict(ctx, key);
            }
            // If this proposal is lost, the next leader finds the entry and processes it again. If the slot rejects the
            // proposal, the timer repeats it, because this shard may remain the leader, as after a failed transfer.
            let command = ListCommand::CompleteOutbox { indexes: alloc::vec![index] };
            if slots.propose(ctx, slot, Command::Lists(command), SlotWaiter::NoWaiter) {
                self.remove(key);
                ctx.counters.slot.outbox_completed += 1;
            }
        } else if !entry.is_recent(ctx.now.mono) && entry.pending_targets().all(is_blocked) {
            self.evict(ctx, key);
        }
    }

    fn evict(&mut self, ctx: &mut Ctx, (slot, index): EntryKey) {
        let Some(entry) = self.remove((slot, index)) else { return };
        let stored = self.stored.entry(slot).or_default();
        stored.on_evicted(index, entry.pending_targets());
        if let Some(unread) = stored.unread_indexes.get_or_create(&ctx.instruments) {
            unread.insert(index);
        }
        ctx.counters.slot.outbox_evicted += 1;
    }
}

/// Handles an outbox part at the target slot by proposing the membership update. Responds with a failure immediately if
/// the slot rejects the proposal.
pub fn on_memberships_request(ctx: &mut Router, slots: &mut Slots, request: MembershipsRequest) {
    let MembershipsRequest { reply_to, slot, channel, join, uids } = request;
    let command = UserCommand::UpdateMemberships { channel, version: reply_to.id.index, membership_change: join, uids };
    if !slots.propose(ctx, slot, Command::User(command), SlotWaiter::OutboxPart(reply_to)) {
        respond_to_outbox(ctx, reply_to, &Outcome::Stale);
    }
}

/// Reports the outcome of a membership update to the outbox that requested it. Only [`Outcome::Done`] counts as
/// committed.
pub fn respond_to_outbox(ctx: &mut Router, reply_to: Address<OutboxPartId>, outcome: &Outcome) {
    ctx.respond(
        reply_to.shard,
        ShardResponse::Memberships { part_id: reply_to.id, recorded: *outcome == Outcome::Done },
    );
}
