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

use super::limits;
use super::slots::{SlotWaiter, Slots};
use super::{SlotLoad, SlotTimer};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{Address, ChannelKey, SlotId, channel, channel_type, slot_of};
use crate::map::BTreeMap;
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
    /// The requests to the target slots. Empty until the entry is *started*, which is when its requests are first sent.
    parts: Vec<OutboxPart>,
    added_at: Instant,
    /// The API calls that wait for this entry to complete.
    waiting_calls: Vec<u64>,
}

/// The pending outbox entries of the slots that this shard leads.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// The entries, keyed by slot and by the log index of the command that created them.
    entries: BTreeMap<(SlotId, u64), PendingEntry>,
    /// The number of entries in `entries` that have been started.
    active: usize,
    /// The slot of the most recently started entry, for round-robin scheduling.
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

    /// Returns the number of pending entries that have been started.
    #[must_use]
    pub const fn active_count(&self) -> usize {
        self.active
    }

    /// Adds the entry that the command at log `index` created. Does nothing if this shard does not lead `slot`.
    pub fn add(&mut self, ctx: &mut Router, slots: &Slots, slot: SlotId, index: u64, outbox_entry: Box<OutboxEntry>) {
        if !slots.leads(slot) {
            return;
        }
        let added_at = ctx.now.mono;
        let entry = PendingEntry { outbox_entry, parts: Vec::new(), added_at, waiting_calls: Vec::new() };
        self.entries.entry((slot, index)).or_insert(entry);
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
            self.active -= usize::from(!entry.parts.is_empty());
            self.finished_calls.extend(entry.waiting_calls);
        }
    }

    /// Returns the oldest unstarted entry of the first slot after `last_slot` that has such an entry. Slots take turns,
    /// so a busy slot cannot starve the others.
    fn next_round_robin(&self) -> Option<(SlotId, u64)> {
        let after_last_slot = (self.last_slot, u64::MAX);
        let mut candidates = self.entries.range(after_last_slot..).chain(self.entries.range(..after_last_slot));
        candidates.find(|(_, entry)| entry.parts.is_empty()).map(|(key, _)| *key)
    }

    /// Starts entries up to the concurrency limit, and arms the timer if work remains.
    fn start_entries(&mut self, ctx: &mut Router) {
        while self.active < ctx.config.page_sizes.outbox_in_flight as usize
            && let Some((slot, index)) = self.next_round_robin()
        {
            (self.active, self.last_slot) = (self.active + 1, slot);
            let entry = self.entries.get_mut(&(slot, index)).expect("next_round_robin returned an existing entry");
            entry.parts = split_by_slot(ctx, &entry.outbox_entry);
            for part in 0..entry.parts.len() {
                send_part(ctx, slot, index, entry, part);
            }
        }
        let has_work = !self.entries.is_empty() || !self.load_cursors.is_empty();
        if has_work && !self.timer.is_armed() {
            let at = ctx.now.mono + limits::OUTBOX_RETRY_INTERVAL;
            ctx.arm(SlotTimer::Outbox, &mut self.timer, at);
        }
    }

    /// Retries failed parts and loads, and releases the calls whose wait has timed out.
    pub fn on_timer(&mut self, ctx: &mut Router) {
        self.timer.mark_fired();
        self.read_next_pages(ctx, 0);
        let now = ctx.now.mono;
        for ((slot, index), entry) in &mut self.entries {
            if now >= entry.added_at + limits::OUTBOX_WAIT_TIMEOUT {
                self.finished_calls.append(&mut entry.waiting_calls);
            }
            for part in 0..entry.parts.len() {
                if entry.parts[part].state == PartState::Unsent {
                    send_part(ctx, *slot, *index, entry, part);
                }
            }
        }
        self.start_entries(ctx);
    }

    /// Handles a target slot's response for one part. `recorded` is `false` if the target slot may not have committed
    /// the part, in which case the timer sends the part again.
    pub fn on_response(&mut self, ctx: &mut Router, slots: &mut Slots, part_id: OutboxPartId, recorded: bool) {
        let OutboxPartId { slot, index, part } = part_id;
        let Some(entry) = self.entries.get_mut(&(slot, index)) else { return };
        // An unstarted entry has no parts. A response for such an entry belongs to a request that this shard sent as
        // leader of the slot in an earlier epoch, so ignore it.
        let Some(part) = entry.parts.get_mut(part as usize) else { return };
        part.state = if recorded { PartState::Recorded } else { PartState::Unsent };
        if entry.parts.iter().all(|p| p.state == PartState::Recorded) {
            // If this proposal is lost, the next leader finds the entry and processes it again.
            let command = ListCommand::CompleteOutbox { indexes: alloc::vec![index] };
            if !slots.propose(ctx, slot, Command::Lists(command), SlotWaiter::NoWaiter) {
                // The slot rejected the proposal. Do not leave the entry to the next leader, because this shard may
                // remain the leader, for example if a leadership transfer fails. Mark one part as unsent. The timer
                // resends that part, and the response triggers this proposal again.
                entry.parts.iter_mut().take(1).for_each(|part| part.state = PartState::Unsent);
                return self.finished_calls.append(&mut entry.waiting_calls);
            }
            self.remove_entry(slot, index);
            ctx.counters.slot.outbox_completed += 1;
            if !self.shutting_down {
                // A slot whose load failed resumes at index 0. Pass 1 to skip such slots, so that only the timer
                // retries failed loads.
                self.read_next_pages(ctx, 1);
                self.start_entries(ctx);
            }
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

fn send_part(ctx: &mut Router, slot: SlotId, index: u64, entry: &mut PendingEntry, part: usize) {
    let p = &mut entry.parts[part];
    p.state = PartState::Sent;
    let request = MembershipsRequest {
        reply_to: ctx.local_address(OutboxPartId { slot, index, part: part as u32 }),
        slot: p.slot,
        channel: p.channel.clone(),
        join: entry.outbox_entry.membership_change,
        uids: p.uids.clone(),
    };
    ctx.send_to_leader(ctx.slot_leader(p.slot), ShardRequest::Memberships(Box::new(request)));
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
