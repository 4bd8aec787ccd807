//! The channel pool and the channel machine at its authority (semantics 2.3, 4.6–4.12).
//!
//! A channel in memory is a replica of its group, which decides what is committed; this machine owns the entries: rows and
//! indexes at every replica, and at the leader a queue of admitted SENDs, at most one append in flight, promises held until
//! committed, pushes until accepted.
//!
//! Its parts keep their fields to their own files: `Admission` (SENDs that wait), `Policy` (who may send), `Appended` (promises that are
//! held), `Head` (the head row), `Outgoing` and `Members` (what is handed on, and to whom), `Readers`, `Directory` (rows of participants),
//! `Control` (governance: assignment and deletion) and `Loading`. An `impl Channel` joins parts by their methods; an `impl Channels` takes
//! what the shard hands in.

mod activate;
mod admission;
mod admit;
mod append;
mod ask;
mod audience;
pub mod chain;
mod control;
pub mod dedup;
mod delete;
mod directory;
pub mod dirty;
mod dispatch;
pub mod distribute;
pub mod filter;
mod head;
mod import;
mod log_reads;
mod opening;
mod owe;
pub mod pair;
mod pending;
mod policy;
mod prune;
mod purge;
mod quiet;
pub mod read;
mod readers;
mod recent;
mod recipients;
mod replica;
mod returned;
mod rows;
mod settle;
mod span;
pub mod stream;
mod succession;
mod summary;

use crate::ctx::{Ctx, RunKey, answer_unstored};
use crate::error::StoreFault;
use crate::ids::{ChannelKey, ChannelNo, SlotId, channel, slot_of};
use crate::limits;
use crate::mail::{ChannelRef, PairFacts, SendEvent, SendOutcome};
use crate::map::{BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::raft::group::{GroupConfig, GroupCore, Input};
use crate::reclaim::Reclaimer;
use crate::slot::Slots;
use crate::store::Found;
use crate::store::lists::ChannelRecord;
use crate::time::Instant;
use activate::Loading;
use admission::Admission;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use append::Appended;
use control::Control;
use dedup::Dedup;
use directory::Directory;
use distribute::Outgoing;
use head::Head;
use opening::Opening;
use policy::Policy;
use readers::Readers;
use recipients::Members;
use slab::Slab;
use wukong_proto::{ReasonCode, Text};

/// Where a channel is on its way to taking part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Its rows are being read.
    Loading,
    /// Its replica takes part, or it has no log yet.
    Running,
    /// A damaged row: everything is refused.
    Stopped,
}

/// One channel in memory: where it is, when it runs, and its parts, each of which keeps its fields to itself.
///
/// Fields lie in memory as they stand here, and in the parts, too: what every message touches first, so that it is few cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Channel {
    /// None until its log is read, and while it has none.
    group: Option<Box<GroupCore>>,
    activation: u64,
    /// Number of the replica in memory: what was begun for another one is not for it.
    replica: u64,
    last_active: Instant,
    timer_at: Instant,
    /// When SENDs that could not be judged yet, and arrears that could not be read, are looked at again.
    ask_at: Instant,
    slot: SlotId,
    phase: Phase,
    /// Why it is stopped, if the store is to blame.
    fault: Option<StoreFault>,
    /// This replica leads.
    leading: bool,
    /// It began to lead while the slot was led elsewhere, and that has not changed.
    stands_in: bool,
    /// It was taken up as a dirty one, so it is again if the store could not read it just then.
    may_owe: bool,
    scheduled: bool,
    in_flush_list: bool,
    opening: Opening,
    /// Writes in flight. What is read of a log counts as durable, so it is not read again before they are.
    writes: u32,
    /// Loads under way that keep rows of the slot in memory.
    reading: u8,
    admission: Admission,
    appended: Appended,
    outgoing: Outgoing,
    /// The record and lists, as far as SENDs were judged by them.
    policy: Box<Policy>,
    key: ChannelKey,
    head: Head,
    members: Members,
    control: Control,
    readers: Readers,
    directory: Directory,
    loading: Loading,
}

/// All channels of one shard that are in memory.
#[derive(Clone, Debug)]
pub struct Channels {
    by_key: Map<ChannelKey, u32>,
    slab: Slab<Channel>,
    dedup: Dedup,
    next_activation: u64,
    /// What all replicas of channels share.
    group_config: Option<Arc<GroupConfig>>,
    /// Inputs that handling outputs gave; handled after them.
    local: VecDeque<(u32, Input)>,
    /// Entries of the proposal that is being made, in order.
    staged: VecDeque<append::Staged>,
    rows: rows::RowChunk,
    /// A step is being carried out.
    stepping: bool,
    pub reads: read::Reads,
    streams: stream::Streams,
    doomed: Reclaimer<purge::Doomed>,
    pruner: prune::Pruner,
    /// For keys that are made per entry.
    scratch: bytes::BytesMut,
    /// Led here, and stepped while a link was full.
    paused: BTreeSet<u32>,
    openings: opening::Openings,
    recent: recent::Recent,
    recording: owe::Recording,
    dispatch: dispatch::Dispatch,
    /// Where room was looked for last.
    hand: usize,
    /// Channels found dirty at boot and waiting for room.
    pub backlog: VecDeque<ChannelKey>,
    /// In a cluster they wait for their turn first.
    dirty: VecDeque<dirty::Due>,
    dirty_at: Instant,
    returned: returned::Returned,
    log_reads: log_reads::LogReads,
}

impl Channels {
    pub fn new(config: &crate::config::ShardConfig, seeds: [u64; 3]) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(seeds[2])),
            slab: Slab::new(),
            dedup: Dedup::new([seeds[0], seeds[1]], config.dedup_bytes_max),
            next_activation: 1,
            group_config: None,
            local: VecDeque::new(),
            staged: VecDeque::new(),
            rows: rows::RowChunk::default(),
            stepping: false,
            reads: read::Reads::default(),
            streams: stream::Streams::default(),
            doomed: Reclaimer::default(),
            pruner: prune::Pruner::default(),
            scratch: bytes::BytesMut::new(),
            paused: BTreeSet::new(),
            openings: opening::Openings::default(),
            recording: owe::Recording::default(),
            recent: recent::Recent::default(),
            dispatch: dispatch::Dispatch::default(),
            hand: 0,
            backlog: VecDeque::new(),
            dirty: VecDeque::new(),
            dirty_at: Instant::NEVER,
            returned: returned::Returned::new(),
            log_reads: log_reads::LogReads::default(),
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.slab.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    /// What channels have under way, or wait for.
    pub fn under_way(&self) -> [(&'static str, usize); 11] {
        let (events, astray) = self.streams.under_way();
        let (read, unread) = self.log_reads.under_way();
        [
            ("message keys of what is on its way", self.dedup.pending()),
            ("reads", self.reads.len()),
            ("channels that somebody opens", self.openings.len()),
            ("channels that wait for room or their turn", self.backlog.len() + self.dirty.len()),
            ("nodes of whose return not all channels know", self.returned.len()),
            ("logs that are read for followers", read),
            ("logs that wait to be read for followers", unread),
            ("events of messages", events),
            ("bytes of text that is nowhere", astray),
            ("logs that go", self.doomed.len()),
            ("logs that are pruned", self.pruner.len()),
        ]
    }

    /// Bytes of messages that are being written, and are in memory only.
    #[must_use]
    pub const fn stream_bytes(&self) -> usize {
        self.streams.bytes()
    }

    /// The channel's (committed seq, distributed seq), if it is in memory and serves.
    #[must_use]
    pub fn look(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        let group = self.slab[*self.by_key.get(key)? as usize].group.as_ref()?;
        Some((group.hw(), group.distributed()))
    }

    /// The generation of the log in memory.
    #[must_use]
    pub fn generation(&self, key: &ChannelKey) -> Option<u64> {
        let channel = &self.slab[*self.by_key.get(key)? as usize];
        channel.group.as_ref().map(|_| channel.head.row().generation)
    }

    /// Whether this replica leads the channel.
    #[must_use]
    pub fn leads(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|i| self.slab[*i as usize].leading)
    }

    fn get(&mut self, index: u32, activation: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.activation == activation)
    }

    fn get_replica(&mut self, index: u32, replica: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.replica == replica)
    }

    /// A SEND arrived at its channel's authority.
    pub fn on_send(&mut self, ctx: &mut Ctx, slots: &mut Slots, mut event: Box<SendEvent>) {
        let Some(key) = &event.channel else {
            return answer_unstored(ctx, &event, ReasonCode::CHANNEL_ID_ERROR);
        };
        if let Some(forward) = event.forward {
            event.message_id = forward.message_id;
            let home = ctx.home(&key.id);
            if home.shard != ctx.me()
                || slots.epoch_led(home.slot) != Some(forward.epoch)
                || slots.returns_sends(home.slot)
            {
                return ctx.end_send(&event, SendOutcome::Moved);
            }
        }
        // Taking it up would write, too. Where it is served a repetition still finds its message.
        if ctx.space_low && !self.leads(key) {
            ctx.counters.space_refusals += 1;
            return answer_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
        if ctx.is_disk_behind() && !self.leads(key) {
            ctx.counters.disk_refusals += 1;
            return answer_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        let Some(index) = self.want(ctx, slots, key) else {
            ctx.counters.queue_refusals += 1;
            let starting = !slots.leads(slot_of(&key.id, ctx.config.slots));
            let reason = if starting { ReasonCode::SYSTEM_ERROR } else { ReasonCode::RATE_LIMIT };
            return answer_unstored(ctx, &event, reason);
        };
        let channel = &mut self.slab[index as usize];
        let owed = channel.directory.owed() + channel.appended.late_hits();
        let behind = channel.outgoing.len() >= limits::OUTGOING_MAX;
        if behind || channel.admission.is_full(owed) {
            ctx.counters.queue_refusals += 1;
            return answer_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        channel.admission.push(event);
        channel.schedule(ctx, index);
    }

    /// A channel's record or a list changed, and so what holds for its commands.
    pub fn on_touched(&mut self, ctx: &Ctx, key: &ChannelKey, record: &ChannelRecord) {
        let command = ChannelKey { id: channel::command(&key.id), kind: key.kind };
        for key in [key, &command] {
            if let Some(index) = self.by_key.get(key) {
                let channel = &mut self.slab[*index as usize];
                channel.policy.touched(ctx, record);
                channel.members.touched(ctx, record);
            }
        }
    }

    /// The rows of a slot were replaced by those of a snapshot: nothing that was read of them holds.
    pub fn on_replaced(&mut self, ctx: &mut Ctx, slot: SlotId) {
        for (_, channel) in &mut self.slab {
            if channel.slot == slot {
                channel.policy.forget();
                channel.members.forget();
            }
        }
        if ctx.mutant(Mutant::SnapshotNotPruned) {
            return;
        }
        self.pruner.look(ctx, &[slot]);
    }

    /// What judging SENDs needs was read; `None` = the store could not.
    pub fn on_senders(&mut self, ctx: &mut Ctx, index: u32, activation: u64, found: Option<Vec<Found>>) {
        let Some(channel) = self.get(index, activation) else { return };
        let result = channel.policy.on_senders(ctx, found);
        self.judged(ctx, index, result);
    }

    /// The same of a person's lists.
    pub fn on_pair(&mut self, ctx: &mut Ctx, at: ChannelRef, sender: &Text, facts: PairFacts) {
        let index = at.index;
        let Some(channel) = self.get(index, at.activation) else { return };
        let result = channel.policy.on_pair(&channel.key, sender, facts);
        if ctx.mutant(Mutant::AskedAgainByNobody) && facts.later {
            return;
        }
        if facts.later && !ctx.config.alone() {
            return ctx.wait_lease(RunKey::Channel(index));
        }
        if facts.later {
            channel.ask_at = channel.ask_at.min(ctx.now.mono + limits::READ_RETRY);
            return channel.arm(ctx, index);
        }
        self.judged(ctx, index, result);
    }

    fn judged(&mut self, ctx: &mut Ctx, index: u32, result: Result<(), ()>) {
        let channel = &mut self.slab[index as usize];
        if result.is_err() {
            channel.admission.refuse_queued(ctx);
        }
        channel.schedule(ctx, index);
    }

    /// Runs one channel: admits queued events, then pushes what is committed. Returns the events handled.
    pub fn run(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        let Some(channel) = self.slab.get_mut(index as usize) else {
            return 0;
        };
        channel.scheduled = false;
        if channel.phase == Phase::Stopped {
            channel.admission.refuse_all(ctx, &mut self.dedup, channel.fault);
            return 1;
        }
        if !channel.serves() {
            return 0;
        }
        let handled = self.admit_queue(ctx, index);
        self.distribute(ctx, index);
        handled
    }
}

impl Channel {
    fn new(ctx: &Ctx, key: ChannelKey, activation: u64) -> Self {
        let slot = slot_of(&key.id, ctx.config.slots);
        let directory = Directory::new(&key, ctx.config.person_whitelist);
        Self {
            group: None,
            activation,
            replica: activation,
            last_active: ctx.now.mono,
            timer_at: Instant::NEVER,
            ask_at: Instant::NEVER,
            slot,
            phase: Phase::Loading,
            fault: None,
            leading: false,
            stands_in: false,
            may_owe: false,
            scheduled: false,
            in_flush_list: false,
            opening: Opening::Not,
            writes: 0,
            reading: 0,
            admission: Admission::default(),
            appended: Appended::default(),
            outgoing: Outgoing::default(),
            policy: Box::default(),
            members: Members::new(ctx, &key, activation),
            key,
            head: Head::default(),
            control: Control::default(),
            readers: Readers::default(),
            directory,
            loading: Loading::default(),
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.scheduled {
            self.scheduled = true;
            ctx.run.push_back(RunKey::Channel(index));
        }
    }

    /// How others address it; `index` is its own.
    const fn at(&self, index: u32) -> ChannelRef {
        ChannelRef { index, activation: self.activation }
    }

    fn no(&self) -> ChannelNo {
        self.head.row().channel_no
    }

    /// Everything committed at this replica.
    fn hw(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.hw())
    }

    /// End of its log.
    fn last(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.log().end().index)
    }

    fn distributed(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.distributed())
    }

    /// An append of this leader is not committed.
    fn appending(&self) -> bool {
        self.appended.last() > self.hw()
    }

    /// Takes SENDs. What came from another leader must be durable first: keys are looked up on disk.
    fn serves(&self) -> bool {
        let caught_up = |g: &GroupCore| !self.admission.has_followed() || g.durable().epoch == g.epoch();
        self.phase == Phase::Running && self.leading && self.group.as_deref().is_some_and(caught_up)
    }
}
