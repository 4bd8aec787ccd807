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
//! An entry is *queued*, *active* or *deferred*. It is active while one of its requests is in flight, and the number of
//! active entries is limited. If a request fails or a target slot has no leader, the entry is deferred until the timer
//! queues it again. A slot without a leader therefore does not block the other entries that are in memory.

use super::limits;
use super::slots::{SlotWaiter, Slots};
use super::{SlotLoad, SlotTimer};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{Address, ChannelKey, ShardAddr, SlotId, channel, channel_type, slot_of};
use crate::map::{BTreeMap, BTreeSet};
use crate::observation::Observation;
use crate::reclaim::mark_unscanned;
use crate::router::Router;
use crate::shard_msg::{MembershipsRequest, OutboxPartId, ShardRequest, ShardResponse};
use crate::store::lists::OutboxEntry;
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::lists::ListCommand;
use crate::tables::user::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The part of an outbox entry that is sent to one target slot in one request.
#[derive(Clone, Debug)]
struct OutboxPart {
    slot: SlotId,
    channel: ChannelKey,
    uids: Vec<Text>,
    state: PartState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartState {
    /// The request must be sent, or sent again after a failure.
    Unsent,
    /// The request is in flight.
    Sent,
    /// The target slot has committed the update.
    Recorded,
}

/// An outbox entry that is in memory and not completed yet.
#[derive(Clone, Debug)]
struct PendingEntry {
    outbox_entry: Box<OutboxEntry>,
    /// The requests to the target slots. Empty until the entry first leaves the queue.
    parts: Vec<OutboxPart>,
    added_at: Instant,
    /// The API calls that wait for this entry to complete.
    waiting_calls: Vec<u64>,
}

impl PendingEntry {
    fn is_active(&self) -> bool {
        self.parts.iter().any(|part| part.state == PartState::Sent)
    }
}

/// The pending outbox entries of the slots that this shard leads.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The entries, keyed by slot and by the log index of the command that created them.
    entries: BTreeMap<(SlotId, u64), PendingEntry>,
    /// The keys of the queued entries.
    queued: BTreeSet<(SlotId, u64)>,
    /// The number of active entries.
    active: usize,
    /// The slot of the entry that last left the queue, for round-robin scheduling.
    last_slot: SlotId,
    /// The slots whose stored entries are not all loaded, each with the log index at which loading resumes.
    load_cursors: BTreeMap<SlotId, u64>,
    timer: TimerState,
    /// Whether the process is shutting down. During shutdown, completing an entry does not start the next one, so that
    /// the outbox does not keep the disk busy continuously. The remaining entries stay on disk for the next process.
    shutting_down: bool,
    /// The API calls whose wait has ended. The shard drains this list and resumes them.
    pub finished_calls: Vec<u64>,
}

impl Outbox {
    /// Returns the number of pending entries in memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `true` if no pending entry is in memory.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of pending entries that have a request in flight.
    #[must_use]
    pub const fn active_count(&self) -> usize {
        self.active
    }

    /// Adds the entry that the command at log `index` created. Does nothing if this shard does not lead `slot`.
    pub fn add(&mut self, ctx: &mut Router, slots: &Slots, slot: SlotId, index: u64, outbox_entry: Box<OutboxEntry>) {
        if !slots.leads(slot) {
            return;
        }
        self.entries.entry((slot, index)).or_insert_with(|| {
            self.queued.insert((slot, index));
            PendingEntry { outbox_entry, parts: Vec::new(), added_at: ctx.now.mono, waiting_calls: Vec::new() }
        });
        self.start_entries(ctx);
    }

    /// Makes `call` wait until the entry completes or `limits::OUTBOX_WAIT_TIMEOUT` passes. Returns `false` if the
    /// entry is no longer pending.
    pub fn add_waiting_call(&mut self, slot: SlotId, index: u64, call: u64) -> bool {
        let entry = self.entries.get_mut(&(slot, index));
        entry.map(|e| e.waiting_calls.push(call)).is_some()
    }

    /// Starts to load the stored entries of a slot that this shard now leads.
    pub fn on_leadership_won(ctx: &mut Ctx, slot: SlotId) {
        Self::read(ctx, slot, 0);
    }

    fn read(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let range = Query::Range {
            family: Family::Meta,
            from: keys::outbox_entry(slot, from),
            to: keys::table_end(slot, keys::table::OUTBOX),
            rows_max: ctx.config.page_sizes.outbox,
            bytes_max: limits::OUTBOX_PAGE_BYTES,
            reverse: false,
        };
        ctx.load(SlotLoad::Outbox(slot), [range]);
    }

    /// Loads the next page of stored entries for each slot that has completed all entries before that page. Pending
    /// entries with higher log indexes do not delay the load. Skips a slot if its next page starts below the log index
    /// `from_min`.
    fn read_next_pages(&mut self, ctx: &mut Ctx, from_min: u64) {
        let entries = &self.entries;
        self.load_cursors.retain(|slot, from| {
            let should_read = *from >= from_min && entries.range((*slot, 0)..(*slot, *from)).next().is_none();
            if should_read {
                Self::read(ctx, *slot, *from);
            }
            !should_read
        });
    }

    /// Starts a graceful shutdown. From now on, completing an entry does not start the next one.
    pub const fn start_shutdown(&mut self) {
        self.shutting_down = true;
    }

    /// Adds a loaded page of stored entries. `None` means that the load failed, in which case the timer retries it.
    pub fn on_page(&mut self, ctx: &mut Router, slots: &Slots, slot: SlotId, results: Option<Vec<QueryResult>>) {
        let Ok((rows, more)) = QueryResult::page(results) else {
            self.load_cursors.insert(slot, 0);
            return self.start_entries(ctx);
        };
        if more && let Some(last) = rows.last().and_then(|(key, _)| keys::parse_numbered(key)) {
            mark_unscanned(&mut self.load_cursors, slot, last + 1);
        }
        for (key, row) in rows {
            // Report a corrupt row and skip it, so that the other rows of the page are still processed.
            if let (Some(index), Ok(outbox_entry)) = (keys::parse_numbered(&key), OutboxEntry::decode(&row)) {
                self.add(ctx, slots, slot, index, Box::new(outbox_entry));
            } else {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
            }
        }
    }

    /// Drops the in-memory entries of a slot that this shard no longer leads, and releases their waiting calls.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.load_cursors.remove(&slot);
        let indexes: Vec<u64> = self.entries.range((slot, 0)..=(slot, u64::MAX)).map(|((_, i), _)| *i).collect();
        for index in indexes {
            self.remove_entry(slot, index);
        }
    }

    fn remove_entry(&mut self, slot: SlotId, index: u64) {
        if let Some(entry) = self.entries.remove(&(slot, index)) {
            self.queued.remove(&(slot, index));
            self.active -= usize::from(entry.is_active());
            self.finished_calls.extend(entry.waiting_calls);
        }
    }

    /// Returns the oldest queued entry of the first slot after `last_slot` that has such an entry. Slots take turns,
    /// so a busy slot cannot starve the others.
    fn next_round_robin(&self) -> Option<(SlotId, u64)> {
        self.queued.range((self.last_slot, u64::MAX)..).next().or(self.queued.first()).copied()
    }

    /// Sends the requests of queued entries up to the concurrency limit, and arms the timer if work remains.
    fn start_entries(&mut self, ctx: &mut Router) {
        while self.active < ctx.config.page_sizes.outbox_in_flight as usize
            && let Some((slot, index)) = self.next_round_robin()
        {
            self.queued.remove(&(slot, index));
            self.last_slot = slot;
            let entry = self.entries.get_mut(&(slot, index)).expect("a queued entry exists");
            if entry.parts.is_empty() {
                entry.parts = split_by_slot(ctx, &entry.outbox_entry);
            }
            send_parts(ctx, (slot, index), entry);
            self.active += usize::from(entry.is_active());
        }
        let has_work = !self.entries.is_empty() || !self.load_cursors.is_empty();
        if has_work && !self.timer.is_armed() {
            let at = ctx.now.mono + limits::OUTBOX_RETRY_INTERVAL;
            ctx.arm(SlotTimer::Outbox, &mut self.timer, at);
        }
    }

    /// Queues the deferred entries, retries failed parts and loads, and releases the calls whose wait has timed out.
    pub fn on_timer(&mut self, ctx: &mut Router) {
        self.timer.mark_fired();
        self.read_next_pages(ctx, 0);
        let now = ctx.now.mono;
        for (key, entry) in &mut self.entries {
            if now >= entry.added_at + limits::OUTBOX_WAIT_TIMEOUT {
                self.finished_calls.append(&mut entry.waiting_calls);
            }
            if entry.is_active() {
                send_parts(ctx, *key, entry);
            } else {
                self.queued.insert(*key);
            }
        }
        self.start_entries(ctx);
    }

    /// Handles a target slot's response for one part. `recorded` is `false` if the target slot may not have committed
    /// the part, in which case the timer sends the part again.
    pub fn on_response(&mut self, ctx: &mut Router, slots: &mut Slots, part_id: OutboxPartId, recorded: bool) {
        let OutboxPartId { slot, index, part } = part_id;
        let Some(entry) = self.entries.get_mut(&(slot, index)) else { return };
        // If the part is not in flight, the response belongs to a request that this shard sent as leader of the slot in
        // an earlier epoch.
        let Some(part) = entry.parts.get_mut(part as usize).filter(|part| part.state == PartState::Sent) else {
            return;
        };
        part.state = if recorded { PartState::Recorded } else { PartState::Unsent };
        if entry.is_active() {
            return;
        }
        self.active -= 1;
        if entry.parts.iter().all(|part| part.state == PartState::Recorded) {
            self.complete(ctx, slots, slot, index);
        }
        if !self.shutting_down {
            // A slot whose load failed resumes at index 0. Pass 1 to skip such slots, so that only the timer retries
            // failed loads.
            self.read_next_pages(ctx, 1);
            self.start_entries(ctx);
        }
    }

    /// Proposes the deletion of an entry whose parts are all committed.
    fn complete(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId, index: u64) {
        // If this proposal is lost, the next leader finds the entry and processes it again.
        let command = ListCommand::CompleteOutbox { indexes: alloc::vec![index] };
        if slots.propose(ctx, slot, Command::Lists(command), SlotWaiter::NoWaiter) {
            self.remove_entry(slot, index);
            ctx.counters.slot.outbox_completed += 1;
        } else if let Some(entry) = self.entries.get_mut(&(slot, index)) {
            // The slot rejected the proposal. Do not leave the entry to the next leader, because this shard may remain
            // the leader, for example if a leadership transfer fails. Mark one part as unsent. That part is sent again
            // later, and the response triggers this proposal again.
            entry.parts.iter_mut().take(1).for_each(|part| part.state = PartState::Unsent);
            self.finished_calls.append(&mut entry.waiting_calls);
        }
    }
}

/// Splits an entry into one part per target slot. If the changed list is a user's own allow or deny list, creates one
/// part per listed uid instead.
fn split_by_slot(ctx: &Ctx, outbox_entry: &OutboxEntry) -> Vec<OutboxPart> {
    let slot = |uid: &Text| slot_of(uid, ctx.config.slots);
    if outbox_entry.channel.kind == channel_type::PERSON {
        // Each listed user has a separate person channel (one-to-one chat) with the user who owns the list.
        let person_channel = |uid: &Text| ChannelKey {
            id: channel::compose(uid, &outbox_entry.channel.id),
            kind: outbox_entry.channel.kind,
        };
        let part = |u: &Text| OutboxPart {
            slot: slot(u),
            channel: person_channel(u),
            uids: alloc::vec![u.clone()],
            state: PartState::Unsent,
        };
        return outbox_entry.uids.iter().map(part).collect();
    }
    let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
    for uid in &outbox_entry.uids {
        by_slot.entry(slot(uid)).or_default().push(uid.clone());
    }
    let part =
        |(slot, uids)| OutboxPart { slot, channel: outbox_entry.channel.clone(), uids, state: PartState::Unsent };
    by_slot.into_iter().map(part).collect()
}

/// Sends the unsent parts of `entry`, except those whose target slot has no known leader.
fn send_parts(ctx: &mut Router, (slot, index): (SlotId, u64), entry: &mut PendingEntry) {
    for (number, part) in (0..).zip(&mut entry.parts) {
        let leader = ctx.slot_leader(part.slot);
        if part.state != PartState::Unsent || leader.shard == ShardAddr::NONE {
            continue;
        }
        part.state = PartState::Sent;
        let request = MembershipsRequest {
            reply_to: ctx.local_address(OutboxPartId { slot, index, part: number }),
            slot: part.slot,
            channel: part.channel.clone(),
            join: entry.outbox_entry.membership_change,
            uids: part.uids.clone(),
        };
        ctx.send_to_leader(leader, ShardRequest::Memberships(Box::new(request)));
    }
}

/// Handles an outbox part at the target slot by proposing the membership update. Responds with a failure immediately if
/// the slot rejects the proposal.
pub fn on_memberships_request(ctx: &mut Router, slots: &mut Slots, request: MembershipsRequest) {
    let MembershipsRequest { reply_to, slot, channel, join, uids } = request;
    let now_ms = ctx.now.wall.0;
    let command =
        UserCommand::UpdateMemberships { channel, version: reply_to.id.index, membership_change: join, now_ms, uids };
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
