//! The outbox between slots: what a change of a channel's lists owes to the slots of its users (semantics 6.2.8).
//!
//! The rows that say so are written with the change, and go once every slot has committed its part: a crash in between repeats
//! what is idempotent by version. Only the leader of the channel's slot works on them.

use super::slots::{SlotWaiter, Slots};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{Address, ChannelKey, SlotId, channel, channel_type, slot_of};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::reclaim::mark_unread;
use crate::shard_msg::{MembershipsRequest, OutboxPartId, ShardRequest, ShardResponse};
use crate::store::lists::{MembershipChange, OutboxEntry};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::lists::ListCommand;
use crate::tables::user::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Users of one slot.
#[derive(Clone, Debug)]
struct OutboxPart {
    slot: SlotId,
    channel: ChannelKey,
    uids: Vec<Text>,
    state: PartState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartState {
    Unsent,
    Sent,
    Recorded,
}

#[derive(Clone, Debug)]
struct PendingEntry {
    outbox_entry: Box<OutboxEntry>,
    /// Empty until it is worked on.
    parts: Vec<OutboxPart>,
    added_at: Instant,
    /// Calls that are answered once it is paid.
    waiting_calls: Vec<u64>,
}

/// What this shard's slots owe, by slot and index of the command.
#[derive(Clone, Debug)]
pub struct Outbox {
    entries: BTreeMap<(SlotId, u64), PendingEntry>,
    /// Entries worked on.
    active: usize,
    /// Whose entry was begun last.
    last_slot: SlotId,
    /// Slots of which not everything was read: from which command on.
    unread: BTreeMap<SlotId, u64>,
    timer_at: Instant,
    /// The process stops: an entry that is paid no longer begins the next one, so that the disk comes to rest between two ticks of the
    /// timer. The rest is there for the next process.
    shutting_down: bool,
    /// Calls that need not wait any more.
    pub finished_calls: Vec<u64>,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            active: 0,
            last_slot: SlotId(0),
            unread: BTreeMap::new(),
            timer_at: Instant::NEVER,
            shutting_down: false,
            finished_calls: Vec::new(),
        }
    }
}

impl Outbox {
    /// Entries that are not paid.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Of these, how many count as worked on.
    #[must_use]
    pub const fn active_count(&self) -> usize {
        self.active
    }

    /// A command was applied that owes rows.
    pub fn add(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, index: u64, outbox_entry: Box<OutboxEntry>) {
        if !slots.leads(slot) {
            return;
        }
        let added_at = ctx.now.mono;
        let entry = PendingEntry { outbox_entry, parts: Vec::new(), added_at, waiting_calls: Vec::new() };
        self.entries.entry((slot, index)).or_insert(entry);
        self.start_entries(ctx);
    }

    /// The call is answered once these are paid, or after `limits::OUTBOX_WAIT_TIMEOUT`. False: they are paid already.
    pub fn add_waiting_call(&mut self, slot: SlotId, index: u64, call: u64) -> bool {
        let entry = self.entries.get_mut(&(slot, index));
        entry.map(|e| e.waiting_calls.push(call)).is_some()
    }

    /// The slot is led here now: what it owes is read.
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
        ctx.load(LoadWaiter::SlotOutbox(slot.0), [range]);
    }

    /// Reads the next page of each slot whose last one is paid, whatever was added since; only those from command `least` on.
    fn read_next_pages(&mut self, ctx: &mut Ctx, from_min: u64) {
        let entries = &self.entries;
        self.unread.retain(|slot, from| {
            let should_read = *from >= from_min && entries.range((*slot, 0)..(*slot, *from)).next().is_none();
            if should_read {
                Self::read(ctx, *slot, *from);
            }
            !should_read
        });
    }

    /// A graceful stop begins.
    pub const fn start_shutdown(&mut self) {
        self.shutting_down = true;
    }

    /// What a slot owes was read; `None` = the store could not.
    pub fn on_page(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, results: Option<Vec<QueryResult>>) {
        let Ok((rows, more)) = QueryResult::page(results) else {
            self.unread.insert(slot, 0);
            return self.start_entries(ctx);
        };
        if more && let Some(last) = rows.last().and_then(|(key, _)| keys::parse_numbered(key)) {
            mark_unread(&mut self.unread, slot, last + 1);
        }
        if ctx.mutant(Mutant::OutboxFirstPageOnly) {
            self.unread.remove(&slot);
        }
        for (key, row) in rows {
            // A damaged row would have stopped its slot when it was applied; the others of the page are owed all the same.
            if let (Some(index), Ok(outbox_entry)) = (keys::parse_numbered(&key), OutboxEntry::decode(&row)) {
                self.add(ctx, slots, slot, index, Box::new(outbox_entry));
            }
        }
    }

    /// The slot is led here no more.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.unread.remove(&slot);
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

    /// The oldest entry that waits, of the next slot that has any: a busy slot must not keep the others waiting.
    fn next_round_robin(&self) -> Option<(SlotId, u64)> {
        let after_last_slot = (self.last_slot, u64::MAX);
        let mut candidates = self.entries.range(after_last_slot..).chain(self.entries.range(..after_last_slot));
        candidates.find(|(_, entry)| entry.parts.is_empty()).map(|(key, _)| *key)
    }

    /// Begins entries, as far as there is room.
    fn start_entries(&mut self, ctx: &mut Ctx) {
        while self.active < ctx.config.page_sizes.outbox_in_flight as usize
            && let Some((slot, index)) = self.next_round_robin()
        {
            (self.active, self.last_slot) = (self.active + 1, slot);
            let entry = self.entries.get_mut(&(slot, index)).expect("just found");
            entry.parts = split_by_slot(ctx, &entry.outbox_entry);
            for part in 0..entry.parts.len() {
                send_part(ctx, slot, index, entry, part);
            }
        }
        if self.timer_at == Instant::NEVER && !(self.entries.is_empty() && self.unread.is_empty()) {
            let at = ctx.now.mono + limits::OUTBOX_RETRY_INTERVAL;
            ctx.arm(Timer::Outbox, &mut self.timer_at, at);
        }
    }

    /// Parts that were refused are asked for again; calls that waited long enough are let go.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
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

    /// A slot of users committed its part, or may not have.
    pub fn on_response(&mut self, ctx: &mut Ctx, slots: &mut Slots, part_id: OutboxPartId, recorded: bool) {
        let OutboxPartId { slot, index, part } = part_id;
        let Some(entry) = self.entries.get_mut(&(slot, index)) else { return };
        // An entry that waits for its turn has no parts: the question was asked when the slot was led here before.
        let Some(part) = entry.parts.get_mut(part as usize) else { return };
        part.state = if recorded { PartState::Recorded } else { PartState::Unsent };
        if entry.parts.iter().all(|p| p.state == PartState::Recorded) {
            // Should it be lost, the rows are found by the next leader, and paid again.
            let command = ListCommand::CompleteOutbox { indexes: alloc::vec![index] };
            if !slots.propose(ctx, slot, Command::Lists(command), SlotWaiter::NoWaiter) {
                // There may be no next leader, as when a transfer fails: the timer asks for one part again, which leads back here.
                entry.parts.iter_mut().take(1).for_each(|part| part.state = PartState::Unsent);
                return self.finished_calls.append(&mut entry.waiting_calls);
            }
            self.remove_entry(slot, index);
            ctx.counters.outbox_completed += 1;
            if !self.shutting_down {
                // What could not be read begins at 0, and waits for the timer.
                self.read_next_pages(ctx, 1);
                self.start_entries(ctx);
            }
        }
    }
}

fn split_by_slot(ctx: &Ctx, outbox_entry: &OutboxEntry) -> Vec<OutboxPart> {
    let slot = |uid: &Text| slot_of(uid, ctx.config.slots);
    if outbox_entry.channel.kind == channel_type::PERSON {
        // Each has a channel of their own with the person whose list it is.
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

fn send_part(ctx: &mut Ctx, slot: SlotId, index: u64, entry: &mut PendingEntry, part: usize) {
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

/// Rows that are due in a slot of users: it records them, or says that it cannot.
pub fn on_memberships_request(ctx: &mut Ctx, slots: &mut Slots, request: MembershipsRequest) {
    let MembershipsRequest { reply_to, slot, channel, join, uids } = request;
    let now_ms = ctx.now.wall.0;
    if ctx.mutant(Mutant::OutboxCompletedBeforeCommit) {
        on_recorded(ctx, reply_to, &Outcome::Done);
    }
    let membership_change = ctx.mutate(Mutant::JoinIgnoresLastSeq, join, MembershipChange { last_seq: 0, ..join });
    let command =
        UserCommand::UpdateMemberships { channel, version: reply_to.id.index, membership_change, now_ms, uids };
    if !slots.propose(ctx, slot, Command::User(command), SlotWaiter::OutboxPart(reply_to)) {
        on_recorded(ctx, reply_to, &Outcome::Stale);
    }
}

/// They are committed, or perhaps not.
pub fn on_recorded(ctx: &mut Ctx, reply_to: Address<OutboxPartId>, outcome: &Outcome) {
    ctx.respond(
        reply_to.shard,
        ShardResponse::Memberships { part_id: reply_to.id, recorded: *outcome == Outcome::Done },
    );
}
