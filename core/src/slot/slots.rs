//! The slots of this shard: each a replication group whose log feeds a state machine with tables in `meta`. Here: commands, reads
//! and applying; [`super::group`] drives the group.

use super::confirm::Confirmations;
use super::install::SnapshotRestore;
use super::overlay::Overlay;
use super::snapshot::{OutgoingSnapshot, SnapshotTask};
use crate::ctx::{Ctx, LoadWaiter, PersistWaiter, Timer};
use crate::error::StoreFault;
use crate::ids::{Address, ChannelKey, ConnRef, Epoch, PeerProcess, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::raft::config::Replica;
use crate::raft::group::{Input, RaftGroup};
use crate::raft::journal::WriteToken;
use crate::raft::message::Envelope;
use crate::shard_msg::{ChannelRef, OutboxPartId};
use crate::store::rows::{self, Counter, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::command::{AppliedChange, ApplyResult, Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Who is told what a command did, or whether a slot is confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotWaiter {
    /// Nobody: the command repairs or records something.
    NoWaiter,
    /// An API call.
    Call(u64),
    /// An API call of another shard.
    RemoteCall(Address<u64>),
    /// A question that was taken, by its number: it reads the slot.
    LeaderRequest(u64),
    /// An event of a message.
    Event { proposal_id: u64 },
    /// A read of a channel, for which the slot is confirmed.
    Read { read_id: u64 },
    /// A channel that wants its assignment.
    Channel { index: u32, activation: u64 },
    /// Whatever this node has of a channel, up to this generation: it was deleted.
    ChannelDeleted { channel: ChannelKey, generation: u64 },
    /// Whoever keeps in memory what an entry changed.
    AppliedChange { slot: SlotId, index: u64, change: AppliedChange },
    /// What a change of a channel's lists owes to users of this slot: one part of it.
    OutboxPart(Address<OutboxPartId>),
    /// Channels that owe something to receivers, by their number of the command.
    HookTasks { number: u64 },
    /// The pushes for a slot up to this ticket.
    Pushes { slot: SlotId, push_seq: u64 },
    /// The feeds.
    TaskUpdates,
    /// The office that proposed a roll.
    PresenceWatermarks { slot: SlotId, epoch: Epoch },
    /// A CONNECT, and the number of this attempt.
    Login { conn: ConnRef, login_id: u64 },
    /// Rows of a list that came to its end.
    SweepPurge { slot: SlotId, generation: u64, last: bool },
    /// Who was on such a list of denied ones.
    SweepMemberships { slot: SlotId, generation: u64 },
    /// A channel, here or on another shard, that wants a user's membership row.
    Membership { reply_to: Address<ChannelRef>, uid: Text },
}

/// An entry appended and not applied.
#[derive(Clone, Debug)]
pub(super) struct QueuedEntry {
    pub index: u64,
    command: Command,
    pub keys: Vec<Bytes>,
    /// The proposal of this process that made it, and who asked.
    pub proposal: u64,
    pub waiter: SlotWaiter,
}

/// Where a slot is on its way to serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotPhase {
    /// Its log and what it applied are being read.
    Loading,
    /// Its replica takes part.
    Running,
    /// It leads, and has applied everything of older epochs.
    Serving,
    /// A damaged row or unknown command: this slot serves nothing more, the others go on.
    Stopped,
}

#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub id: SlotId,
    /// Keys hash to it. The cluster's slot is hidden from the machines that serve keys, whatever slot their mail names.
    has_keys: bool,
    pub phase: SlotPhase,
    /// When it last began to serve.
    pub serving_since: Instant,
    /// The other machines were told that it serves.
    pub announced: bool,
    /// It is being given to another node.
    pub redirects_sends: bool,
    /// The process stops.
    pub shutting_down: bool,
    /// None while loading.
    pub group: Option<Box<RaftGroup>>,
    /// Whether somebody is known to lead, or nobody ever will: what the start of the shard waits for.
    pub boot_done: bool,
    pub applied: u64,
    pub next_channel_no: u64,
    pub(super) overlay: Overlay,
    pub(super) queue: VecDeque<QueuedEntry>,
    /// The command being proposed, until the group takes it.
    pub(super) proposing: Option<(Command, SlotWaiter)>,
    pub(super) proposals: u64,
    pub(super) confirmations: Confirmations,
    /// Persists in flight that carry applied rows: applied index and the rows' keys.
    persists_in_flight: VecDeque<(u64, Vec<Bytes>)>,
    loads: BTreeMap<u64, Vec<Bytes>>,
    next_load: u64,
    /// Reads that the store could not answer, tried again by the timer.
    pub(super) read_retries: Vec<ReadRetry>,
    retry_at: Instant,
    timer_at: Instant,
    /// What the replica asked for in the step under way.
    pub(super) snapshot_tasks: VecDeque<SnapshotTask>,
    /// A snapshot being sent.
    pub(super) outgoing_snapshot: Option<OutgoingSnapshot>,
    /// Followers for which a snapshot was begun, and its base, until they have the log from there on.
    pub(super) snapshot_followers: Vec<(Replica, u64)>,
    /// A snapshot being put in place.
    pub(super) restoring: Option<SnapshotRestore>,
    /// First entry of the page being read at boot.
    pub entries_from: u64,
    /// Entries were cut since that page was asked for.
    pub truncated: bool,
}

/// A read to repeat.
#[derive(Clone, Debug)]
pub(super) enum ReadRetry {
    Boot,
    Entries,
    /// The page after this key.
    Dirty(Option<Bytes>),
    Rows(Vec<Bytes>),
    /// Rows of a snapshot.
    StagedRows,
}

/// All slots of one shard.
#[derive(Clone, Debug)]
pub struct Slots {
    pub(super) slots: BTreeMap<u16, Slot>,
    /// Commands applied since the last drain.
    pub outcomes: VecDeque<(SlotWaiter, Outcome)>,
    /// Slots that ceased to be led here since the last drain, and that began to be.
    pub leadership_lost: Vec<SlotId>,
    pub leadership_won: Vec<SlotId>,
    /// Slots whose rows were replaced by a snapshot's.
    pub restored: Vec<SlotId>,
    /// Followers that have restored a snapshot of a slot that is led here. Meanwhile they took nothing of its channels.
    pub restored_followers: Vec<Replica>,
    pub(super) booting_count: usize,
    /// Some slot has a round of confirmation to begin.
    pub(super) confirm_round_due: bool,
}

impl Slots {
    /// Starts hydrating every slot that this shard owns.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let rows_max = ctx.config.overlay_rows_max;
        let mut slots = BTreeMap::new();
        for id in (0..ctx.config.slots).map(SlotId).chain(ctx.config.cluster_slot()) {
            let has_keys = id.0 < ctx.config.slots;
            if ctx.config.hosts(id) {
                let overlay = Overlay::new(rows_max);
                let overlay =
                    ctx.mutate(Mutant::StaleLoadAfterEviction, overlay, Overlay::new_evicting_pinned(rows_max));
                let slot = Slot {
                    id,
                    has_keys,
                    phase: SlotPhase::Loading,
                    serving_since: Instant(0),
                    announced: false,
                    redirects_sends: false,
                    shutting_down: false,
                    group: None,
                    boot_done: !has_keys,
                    applied: 0,
                    next_channel_no: 1,
                    overlay,
                    queue: VecDeque::new(),
                    proposing: None,
                    proposals: 0,
                    confirmations: Confirmations::default(),
                    persists_in_flight: VecDeque::new(),
                    loads: BTreeMap::new(),
                    next_load: 0,
                    read_retries: Vec::new(),
                    retry_at: Instant::NEVER,
                    timer_at: Instant::NEVER,
                    snapshot_tasks: VecDeque::new(),
                    outgoing_snapshot: None,
                    snapshot_followers: Vec::new(),
                    restoring: None,
                    entries_from: 0,
                    truncated: false,
                };
                slot.start_boot(ctx);
                slots.insert(id.0, slot);
            }
        }
        let booting_count = slots.values().filter(|slot| !slot.boot_done).count();
        Self {
            slots,
            outcomes: VecDeque::new(),
            leadership_lost: Vec::new(),
            leadership_won: Vec::new(),
            restored: Vec::new(),
            restored_followers: Vec::new(),
            booting_count,
            confirm_round_due: false,
        }
    }

    /// Every slot of keys has a leader, or has been stopped.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.booting_count == 0
    }

    /// What the slots have under way.
    pub fn in_flight(&self) -> [(&'static str, usize); 5] {
        let sum = |f: fn(&Slot) -> usize| self.slots.values().map(f).sum::<usize>();
        [
            ("unapplied slot entries", sum(|s| s.queue.len())),
            ("slot reads", sum(|s| s.loads.len() + s.read_retries.len())),
            ("reads waiting for a heartbeat", sum(|s| s.confirmations.len())),
            ("pinned or dirty overlay rows", sum(|s| s.overlay.busy_rows())),
            ("uncommitted slot bytes", sum(|s| s.group.as_ref().map_or(0, |g| g.uncommitted_bytes()))),
        ]
    }

    fn slot(&mut self, id: SlotId) -> &mut Slot {
        self.slots.get_mut(&id.0).expect("a slot of this shard")
    }

    /// Whether the slot takes commands and serves reads.
    #[must_use]
    pub fn leads(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.phase == SlotPhase::Serving && s.has_keys)
    }

    /// The epoch in which it does.
    #[must_use]
    pub fn leader_epoch(&self, id: SlotId) -> Option<Epoch> {
        self.slots.get(&id.0).filter(|s| s.phase == SlotPhase::Serving && s.has_keys)?.group.as_ref().map(|g| g.epoch())
    }

    /// Who leads the slot, as far as is known here.
    #[must_use]
    pub fn leader(&self, id: SlotId) -> Option<Replica> {
        self.slots.get(&id.0)?.group.as_ref()?.leader()
    }

    /// Whether the slot is led here, and that member was not heard since long: its process is not gone, and does nothing.
    #[must_use]
    pub fn is_unresponsive(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let Some(slot) = self.slots.get(&id.0).filter(|s| s.phase == SlotPhase::Serving && member != ctx.replica())
        else {
            return false;
        };
        let last_seen = slot.group.as_ref().and_then(|g| g.peer_last_seen(member));
        ctx.now.mono.since(last_seen.unwrap_or(slot.serving_since).max(slot.serving_since))
            >= limits::UNRESPONSIVE_TIMEOUT
    }

    /// Whether it is a slot of this shard.
    #[must_use]
    pub fn hosts(&self, id: SlotId) -> bool {
        self.slots.contains_key(&id.0)
    }

    pub(super) fn has_stopped(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.phase == SlotPhase::Stopped)
    }

    /// Its log and counters are read.
    #[must_use]
    pub fn is_loaded(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.phase != SlotPhase::Loading)
    }

    /// Appends a command; `waiter` learns its outcome once it is committed and applied. False: the slot does not take it.
    pub fn propose(&mut self, ctx: &mut Ctx, id: SlotId, command: Command, waiter: SlotWaiter) -> bool {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id.0).filter(|s| s.phase == SlotPhase::Serving) else { return false };
        let accepted = slot.propose(ctx, outcomes, command, waiter);
        ctx.counters.slot_entries += u64::from(accepted);
        self.after_step(ctx, id.0);
        accepted
    }

    /// A row of `meta` as applied, if it is resident: `Some(None)` = there is none.
    #[must_use]
    pub fn cached_row(&self, id: SlotId, key: &Bytes) -> Option<Option<Bytes>> {
        self.slots.get(&id.0)?.overlay.peek(key)
    }

    /// Keeps a row of `meta` resident for a read; true when the caller must load it and report by [`Self::finish_read`].
    pub fn start_read(&mut self, id: SlotId, key: &Bytes) -> bool {
        self.slot(id).overlay.pin(key)
    }

    /// Ends a read begun before; `loaded` is what the load found, if there was one. Returns the row as applied.
    pub fn finish_read(&mut self, id: SlotId, key: &Bytes, loaded: Option<Option<Bytes>>) -> Option<Bytes> {
        let overlay = &mut self.slot(id).overlay;
        if let Some(value) = loaded {
            overlay.on_loaded(key, value);
        }
        let value = overlay.peek(key).flatten();
        overlay.unpin(key);
        value
    }

    /// Takes a new channel number of the slot; the caller writes [`Self::channel_no_row`] with the channel's first row.
    pub fn allocate_channel_no(&mut self, ctx: &mut Ctx, id: SlotId) -> u64 {
        let slot = self.slot(id);
        let channel_no = slot.next_channel_no;
        slot.next_channel_no += 1;
        let row = Counter { value: slot.next_channel_no };
        ctx.batch().put_with(Family::Raft, &keys::singleton(id, keys::table::NEXT_CHANNEL_NO), |out| row.encode(out));
        channel_no
    }

    /// A message of another replica of a slot.
    pub fn on_peer_message(&mut self, ctx: &mut Ctx, id: SlotId, envelope: Envelope) {
        self.step(ctx, id.0, Input::Message(envelope));
    }

    /// A process is reachable again.
    pub fn on_peer_up(&mut self, ctx: &mut Ctx, peer: PeerProcess) {
        let replica = Replica { node: peer.node, store: peer.store };
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.step(ctx, id, Input::PeerUp(replica));
        }
    }

    /// A link that was full is not any more: leaders give their followers what they lack.
    pub fn resume(&mut self, ctx: &mut Ctx) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.step(ctx, id, Input::Tick);
        }
    }

    /// A write of the slot's group is durable.
    pub fn on_group_persisted(&mut self, ctx: &mut Ctx, id: u16, token: WriteToken) {
        self.step(ctx, id, Input::Persisted(token));
    }

    /// One input of a slot's replica, and what follows from it.
    pub(super) fn step(&mut self, ctx: &mut Ctx, id: u16, input: Input) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.step(ctx, outcomes, input);
            self.after_step(ctx, id);
        }
    }

    /// Whether the slot began or ceased to serve.
    pub(super) fn after_step(&mut self, ctx: &mut Ctx, id: u16) {
        self.run_snapshot_tasks(ctx, id);
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.try_start_restore(ctx);
        slot.collect_restored(&mut self.restored_followers);
        match slot.update_phase(ctx.now.mono) {
            Some(true) if !slot.has_keys => self.leadership_won.push(slot.id),
            Some(true) => {
                slot.start_dirty_scan(ctx, None);
                self.leadership_won.push(slot.id);
                slot.announced = true;
            }
            // Also one that has stopped, unless there is nobody else to serve it.
            transition
                if slot.announced
                    && slot.phase != SlotPhase::Serving
                    && (transition.is_some() || !ctx.config.is_standalone()) =>
            {
                slot.announced = false;
                self.leadership_lost.push(slot.id);
            }
            _ => {}
        }
        self.confirm_round_due |= slot.finish_confirm_rounds(&mut self.outcomes);
        if !slot.boot_done && (slot.phase == SlotPhase::Stopped || slot.knows_leader()) {
            slot.boot_done = true;
            self.booting_count -= 1;
        }
        self.fail_queue_if_stopped(ctx, SlotId(id));
    }

    /// Entries that a follower lacks were read.
    pub fn on_log_read(&mut self, ctx: &mut Ctx, id: u16, request: u64, results: Option<Vec<QueryResult>>) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.on_log_read(ctx, outcomes, request, results);
            self.after_step(ctx, id);
        }
    }

    /// Rows that the slot applied are durable.
    pub fn on_applied_persisted(&mut self, ctx: &mut Ctx, id: u16) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.on_applied_persisted(ctx, outcomes);
            self.after_step(ctx, id);
        }
    }

    /// Rows that queued commands read have arrived.
    pub fn on_rows(&mut self, ctx: &mut Ctx, id: u16, load: u64, results: Option<Vec<QueryResult>>) {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id) else {
            return;
        };
        let keys = slot.loads.remove(&load).unwrap_or_default();
        let mut retry_keys = Vec::new();
        let mut results = results.map(Vec::into_iter);
        for key in keys {
            match results.as_mut().and_then(Iterator::next).map(QueryResult::into_row) {
                Some(Ok(value)) => slot.overlay.on_loaded(&key, value),
                None | Some(Err(StoreFault::Io | StoreFault::Full | StoreFault::ResourceLimit)) => {
                    retry_keys.push(key.clone())
                }
                // A snapshot takes the place of the row, and of the entry that read it.
                Some(_) if slot.restoring.is_some() => {}
                // An entry that cannot be applied blocks all later ones: the slot stops, the others go on.
                Some(_) => slot.phase = SlotPhase::Stopped,
            }
            slot.overlay.unpin(&key);
        }
        if !retry_keys.is_empty() && slot.restoring.is_none() {
            slot.schedule_retry(ctx, ReadRetry::Rows(retry_keys));
        }
        slot.apply(ctx, outcomes);
        self.after_step(ctx, id);
    }

    /// The group's deadline, or reads that failed and are tried again.
    pub fn on_timer(&mut self, ctx: &mut Ctx, id: u16) {
        let slot = self.slot(SlotId(id));
        slot.timer_at = Instant::NEVER;
        let mut should_continue = false;
        if slot.retry_at <= ctx.now.mono {
            slot.retry_at = Instant::NEVER;
            for retry in core::mem::take(&mut slot.read_retries) {
                match retry {
                    ReadRetry::Boot => slot.start_boot(ctx),
                    // The log may have been cut or replaced since: where to go on is decided anew.
                    ReadRetry::Entries => {
                        should_continue = slot.phase == SlotPhase::Loading && slot.restoring.is_none()
                    }
                    ReadRetry::Dirty(after) => slot.start_dirty_scan(ctx, after),
                    ReadRetry::Rows(keys) => slot.load_rows(ctx, keys),
                    ReadRetry::StagedRows => slot.load_staged(ctx),
                }
            }
        }
        if should_continue {
            self.continue_loading(ctx, id);
        }
        if self.slot(SlotId(id)).deadline() <= ctx.now.mono {
            self.step(ctx, id, Input::Tick);
        }
        self.slot(SlotId(id)).arm(ctx);
    }

    pub(super) fn fail_queue_if_stopped(&mut self, ctx: &mut Ctx, id: SlotId) {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id.0) else { return };
        if slot.phase == SlotPhase::Stopped && !slot.queue.is_empty() {
            for entry in slot.queue.drain(..) {
                if entry.waiter != SlotWaiter::NoWaiter {
                    outcomes.push_back((entry.waiter, Outcome::Corrupt));
                }
            }
            ctx.observe(Observation::SlotStopped { slot: id, reason: "a stored row is damaged or of an unknown kind" });
        }
    }
}

impl Slot {
    /// Queues an entry of the log for applying, and loads what it reads.
    pub(super) fn enqueue(&mut self, ctx: &mut Ctx, index: u64, command: Command, waiter: SlotWaiter) {
        let keys = command.read_keys(self.id);
        assert!(keys.len() <= limits::READ_SET_MAX, "a command's read set is bounded");
        let missing: Vec<Bytes> = keys.iter().filter(|k| self.overlay.pin(k)).cloned().collect();
        if !missing.is_empty() {
            self.load_rows(ctx, missing);
        }
        self.queue.push_back(QueuedEntry { index, command, keys, proposal: self.proposals, waiter });
    }

    /// Entries above `index` were cut: they are not applied.
    pub(super) fn truncate_queue(&mut self, index: u64, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        self.truncated = true;
        while let Some(entry) = self.queue.pop_back_if(|entry| entry.index > index) {
            for key in &entry.keys {
                self.overlay.unpin(key);
            }
            if entry.waiter != SlotWaiter::NoWaiter {
                outcomes.push_back((entry.waiter, Outcome::Unknown));
            }
        }
    }

    fn load_rows(&mut self, ctx: &mut Ctx, keys: Vec<Bytes>) {
        let load = self.next_load;
        self.next_load += 1;
        // Until it answers: another load may serve whoever waits for this one, and a newer row must not leave before an older one
        // arrives.
        keys.iter().for_each(|key| _ = self.overlay.pin(key));
        let get = |key: &Bytes| Query::Get { family: Family::Meta, key: key.clone() };
        ctx.load(LoadWaiter::SlotRows(self.id.0, load), keys.iter().map(get));
        self.loads.insert(load, keys);
    }

    /// Nothing under way knows rows of the state machine.
    pub(super) fn is_idle(&self) -> bool {
        self.loads.is_empty() && self.persists_in_flight.is_empty() && self.overlay.is_idle()
    }

    /// The store could not read: tried again in a while, because a disk may recover.
    pub(super) fn schedule_retry(&mut self, ctx: &mut Ctx, retry: ReadRetry) {
        self.read_retries.push(retry);
        self.retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        self.arm(ctx);
    }

    /// One timer for both: it may fire early, never late.
    pub(super) fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.deadline().min(self.retry_at);
        if at < self.timer_at || self.timer_at <= ctx.now.mono {
            ctx.arm(Timer::Slot(self.id.0), &mut self.timer_at, at);
        }
    }

    /// Applies committed entries whose rows are resident, in index order.
    pub(super) fn apply(&mut self, ctx: &mut Ctx, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        let hw = self.group.as_ref().map_or(0, |g| g.hw());
        let mut written = Vec::new();
        let before = self.applied;
        while let Some(entry) = self.queue.front() {
            if entry.index > hw || self.phase == SlotPhase::Stopped {
                break;
            }
            let rows: Vec<_> = entry.keys.iter().map_while(|k| self.overlay.peek(k)).collect();
            if rows.len() < entry.keys.len() {
                break;
            }
            let ApplyResult { outcome, written: puts, applied_change } =
                entry.command.apply(self.id, entry.index, &rows);
            if outcome == Outcome::Corrupt {
                self.phase = SlotPhase::Stopped;
                break;
            }
            let entry = self.queue.pop_front().expect("just looked at");
            for (key, value) in puts {
                if let Some(outgoing) = self.outgoing_snapshot.as_mut() {
                    // What it did not read, is keyed by its own index: there was no such row.
                    let read_index = entry.keys.iter().position(|k| *k == key);
                    outgoing.save_preimage(&key, read_index.and_then(|at| rows[at].as_ref()));
                }
                match &value {
                    Some(value) => ctx.batch().put(Family::Meta, &key, value),
                    None => ctx.batch().delete(Family::Meta, &key),
                }
                self.overlay.write(key.clone(), value);
                written.push(key);
            }
            for key in &entry.keys {
                self.overlay.unpin(key);
            }
            self.applied = entry.index;
            if let Some((channel, generation)) = entry.command.deleted_channel(&outcome) {
                outcomes.push_back((SlotWaiter::ChannelDeleted { channel, generation }, Outcome::Done));
            }
            // Before whoever asked: what they are told governs what comes after.
            if let Some(change) = applied_change {
                outcomes.push_back((
                    SlotWaiter::AppliedChange { slot: self.id, index: entry.index, change },
                    Outcome::Done,
                ));
            }
            if entry.waiter != SlotWaiter::NoWaiter {
                outcomes.push_back((entry.waiter, outcome));
            }
        }
        if self.applied > before {
            let row = rows::AppliedIndex { index: self.applied };
            ctx.batch().put_with(Family::Meta, &keys::singleton(self.id, keys::table::APPLIED), |out| row.encode(out));
            ctx.persist(PersistWaiter::SlotApplied(self.id.0), PersistClass::Lazy);
            self.persists_in_flight.push_back((self.applied, written));
        }
    }

    fn on_applied_persisted(&mut self, ctx: &mut Ctx, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        let (applied, written) = self.persists_in_flight.pop_front().expect("a completion without applied rows");
        for key in &written {
            self.overlay.on_persisted(key);
        }
        self.outgoing_snapshot.take_if(|outgoing| outgoing.is_abandoned(ctx.now.mono));
        // Entries far behind what is applied and durable go, in coarse steps; not those that whoever takes a snapshot needs next.
        let base = self.group.as_ref().map_or(0, |g| g.log().base.index);
        let (suffix, keep) = (ctx.config.slot_log_suffix, ctx.config.slot_log_max);
        if let Some(upto) = applied.checked_sub(suffix)
            && upto >= base + suffix
            && self.outgoing_snapshot.is_none()
            && self.restoring.is_none()
        {
            self.step(ctx, outcomes, Input::Compact { upto, keep });
        }
    }
}
