//! What the machines of a shard share: outputs, the batch being gathered, effects in flight, timers, mail credit.

mod asks;
mod desk;
mod far;
mod forwards;
mod gaps;
mod lease;
mod mail;
mod orphans;
pub mod pace;
mod steps;
mod waiters;

pub(crate) use mail::answer_unstored;
pub use waiters::{LoadWaiter, PersistWaiter, RunKey, RunQueue, Timer};

use crate::api::hooks::HookCall;
use crate::config::{Boot, ShardConfig, TimerKind};
use crate::counters::Counters;
use crate::error::StoreFault;
use crate::ids::{
    Address, ChannelKey, ConnId, Home, HookId, Incarnation, NodeId, OpId, PeerProcess, SlotId, StoreId, slot_of,
};
use crate::ids::{Feed, ShardAddr};
use crate::input::Completion;
use crate::limits;
use crate::link::mail::MailLinks;
use crate::link::{self, Group, Item, Links};
use crate::mail::{Absences, Delivery, Mail};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::meters::{FrameBytes, Meters};
use crate::mutants::Mutant;
use crate::note::Note;
use crate::output::{Effect, Output, PersistClass};
use crate::raft::config::Replica;
use crate::raft::group::{Bounds, GroupConfig, Mode, Report, Timing};
use crate::raft::message::Envelope;
use crate::rng::Stream;
use crate::route::{Route, Routes};
use crate::store::rows::Assignment;
use crate::store::{Found, Load, Query, WriteBatch};
use crate::time::{Instant, Now, Steady};
use crate::trail::Trail;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
enum Op {
    Persist(Vec<PersistWaiter>),
    /// Waiters and how many answers each takes.
    Load(Vec<(LoadWaiter, usize)>),
}

/// What a completion means to the machines.
#[derive(Debug)]
pub enum Done {
    Persisted(Vec<PersistWaiter>),
    Loaded(Vec<(LoadWaiter, Vec<Found>)>),
    Failed(StoreFault),
    LoadFailed(Vec<LoadWaiter>, StoreFault),
    Late,
}

/// Who has handed on messages of which receivers are to hear (`channel/owe.rs`).
#[derive(Clone, Debug, Default)]
pub struct Debtors {
    /// Channels whose stored messages gather, and those that record with the next command.
    pub gathering: Vec<u32>,
    pub soon: Vec<u32>,
    /// Pushes of no channel, by the id of their message: how many shards have not accepted, and who was absent at the others.
    pub without_channel: BTreeMap<u64, (usize, Option<Box<Absences>>)>,
    /// In a cluster: those that have not left yet, with their recipients.
    pub unpushed: VecDeque<(Vec<Text>, Arc<Delivery>)>,
    pub unpushed_bytes: usize,
    /// Feeds whose last call failed. They will not read soon, so no rows are kept in memory for them.
    pub failing: Vec<Feed>,
    last_ticket: u64,
}

impl Debtors {
    /// For a push or a read of the log. No two of a shard have the same, so a late answer meets nothing newer.
    pub const fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub config: ShardConfig,
    pub store: StoreId,
    pub incarnation: Incarnation,
    me: ShardAddr,
    pub routes: Routes,
    forwards: forwards::Forwards,
    gaps: gaps::Gaps,
    pub asks: asks::Asks,
    pub desk: desk::Desk,
    pub now: Now,
    /// None until the store said where it goes on.
    pub steady: Option<Steady>,
    pub counters: Counters,
    pub frame_bytes: FrameBytes,
    pub meters: Meters,
    pub trail: Trail,
    pub halted: bool,
    /// The disk has little space left: nothing new is taken.
    pub space_low: bool,
    /// The counter of persisted bytes when that began.
    persisted_before_low: u64,
    /// System accounts beside the built-in one, sorted; none before slot 0 said so.
    pub system_uids: Option<Arc<[Text]>>,
    /// Who told them, in which epoch.
    pub system_from: Route,
    leases: lease::Leases,
    /// Raised when a person's lists change, by the hash of their uid: what was asked before is void.
    person_stamps: Vec<u32>,
    /// Mail to this shard itself, handled within the turn.
    pub local: VecDeque<Mail>,
    pub run: RunQueue,
    pub links: Links,
    pub mail_links: MailLinks,
    /// When credit that is owed to far shards leaves at the latest.
    credit_due: Instant,
    /// Near mails since the last one that went through the codec.
    uncoded: u32,
    /// Processes whose links were reset and are not open again, and until when they count as running.
    pub expected: BTreeMap<NodeId, (PeerProcess, Instant)>,
    /// What the frame at hand holds; kept for its memory.
    pub link_items: Vec<Item>,
    link_out: Vec<link::Output>,
    /// Outputs of the replica that is being stepped; kept for its memory.
    pub raft_out: VecDeque<crate::raft::group::Output>,
    /// For election jitter.
    jitter: Stream,
    /// Connections with frames to flush.
    pub dirty_conns: Vec<ConnId>,
    /// Channels with events to append at the end of the turn.
    pub flush_channels: Vec<u32>,
    pub debtors: Debtors,
    next_hook: u64,
    out: VecDeque<Output>,
    batch: WriteBatch,
    batch_sync: bool,
    batch_waiters: Vec<PersistWaiter>,
    load_queries: Vec<Query>,
    load_waiters: Vec<(LoadWaiter, usize)>,
    ops: Map<OpId, Op>,
    loads_in_flight: usize,
    /// With their bytes.
    persists_in_flight: VecDeque<(OpId, usize)>,
    writing_bytes: usize,
    /// Of messages that were taken and wait for the append before them.
    pub ready_bytes: usize,
    next_op: u64,
    timers: BTreeSet<(Instant, Timer)>,
    accounts: mail::Accounts,
}

impl Ctx {
    pub fn new(config: ShardConfig, boot: Boot, now: Now, hash_seed: u64, jitter: Stream) -> Self {
        let addr = ShardAddr::new(config.node, boot.incarnation, config.shard);
        let me = Replica { node: config.node, store: boot.store };
        let links =
            Links::new(me, boot.incarnation, config.cluster, config.shards, config.shard).with_pause(config.link_pause);
        let mut ctx = Self {
            mail_links: MailLinks::new(addr, config.shards, config.mail_part),
            credit_due: Instant::NEVER,
            uncoded: 0,
            expected: BTreeMap::new(),
            me: addr,
            forwards: forwards::Forwards::new(config.slots, hash_seed),
            gaps: gaps::Gaps::default(),
            routes: Routes::new(&config, addr),
            config,
            store: boot.store,
            incarnation: boot.incarnation,
            now,
            asks: asks::Asks::default(),
            desk: desk::Desk::default(),
            steady: None,
            counters: Counters::default(),
            frame_bytes: FrameBytes::default(),
            meters: Meters::default(),
            trail: Trail::default(),
            halted: false,
            space_low: false,
            persisted_before_low: 0,
            system_uids: None,
            system_from: Route::default(),
            leases: lease::Leases::default(),
            person_stamps: alloc::vec![0; limits::PERSON_STAMPS],
            local: VecDeque::new(),
            run: RunQueue::default(),
            links,
            link_items: Vec::new(),
            link_out: Vec::new(),
            raft_out: VecDeque::new(),
            jitter,
            dirty_conns: Vec::new(),
            flush_channels: Vec::new(),
            debtors: Debtors::default(),
            next_hook: 0,
            out: VecDeque::new(),
            batch: WriteBatch::new(),
            batch_sync: false,
            batch_waiters: Vec::new(),
            load_queries: Vec::new(),
            load_waiters: Vec::new(),
            ops: Map::with_hasher(hasher(hash_seed)),
            loads_in_flight: 0,
            persists_in_flight: VecDeque::new(),
            writing_bytes: 0,
            ready_bytes: 0,
            next_op: 1,
            timers: BTreeSet::new(),
            accounts: Vec::new(),
        };
        ctx.open_accounts(ctx.near_shards());
        ctx
    }

    /// Whether this bug is planted: see [`crate::mutants`].
    #[inline]
    #[must_use]
    #[allow(clippy::missing_const_for_fn, unused_variables, clippy::unused_self)]
    pub fn mutant(&self, m: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.config.mutant == Some(m);
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// What is right, unless this bug is planted: see [`crate::mutants`].
    #[inline]
    pub fn plant<T>(&self, m: Mutant, right: T, wrong: T) -> T {
        if self.mutant(m) { wrong } else { right }
    }

    pub const fn me(&self) -> ShardAddr {
        self.me
    }

    /// The address of somebody at this shard.
    pub const fn here<T>(&self, who: T) -> Address<T> {
        Address { shard: self.me, who }
    }

    /// Where a key is at home.
    pub fn home(&self, key: impl AsRef<[u8]>) -> Home {
        self.home_of(slot_of(key, self.config.slots))
    }

    pub fn home_of(&self, slot: SlotId) -> Home {
        Home { slot, shard: self.routes.get(slot).leader }
    }

    /// Milliseconds that rise always.
    pub fn steady_ms(&self) -> u64 {
        self.steady.map_or(self.now.wall.0, |steady| steady.at(self.now.mono))
    }

    // ---- what slots of other shards say of users

    /// Whether this is the server itself or a system account (semantics 1.11).
    pub fn is_system(&self, uid: &str) -> bool {
        let listed = |uids: &[Text]| uids.binary_search_by(|u| (**u).cmp(uid)).is_ok();
        uid == crate::ids::channel::SYSTEM_UID
            || self.system_uids.as_deref().is_some_and(listed)
            || listed(&self.config.hooks.system_uids)
    }

    const fn person_bucket(hash: u32) -> usize {
        hash as usize % limits::PERSON_STAMPS
    }

    /// What was asked of a person's lists is void when this changes: they have changed, or news of that may have been missed.
    pub fn person_stamp(&self, uid: &str) -> u32 {
        let changes = self.person_stamps[Self::person_bucket(crc32fast::hash(uid.as_bytes()))];
        if self.config.alone() { changes } else { changes.wrapping_add(self.routes.version(self.home(uid).slot)) }
    }

    /// A person's lists changed.
    pub fn forget_person(&mut self, uid: &str) {
        let stamp = &mut self.person_stamps[Self::person_bucket(crc32fast::hash(uid.as_bytes()))];
        *stamp = stamp.wrapping_add(1);
    }

    // ---- replication

    /// This process as a member of groups.
    pub const fn replica(&self) -> Replica {
        Replica { node: self.config.node, store: self.store }
    }

    pub fn jitter(&mut self) -> u64 {
        self.jitter.u64()
    }

    /// What all groups of a mode share.
    pub fn group_config(&self, mode: Mode) -> GroupConfig {
        let timing = Timing { settle_idle: limits::SETTLE_IDLE, ..Timing::default() };
        let tail = match mode {
            Mode::Elected => limits::SLOT_TAIL_BYTES,
            Mode::Assigned => limits::CHANNEL_TAIL_BYTES,
        };
        let bounds = Bounds { uncommitted: limits::UNCOMMITTED_BYTES_MAX, tail, ..Bounds::default() };
        GroupConfig {
            me: self.replica(),
            incarnation: self.incarnation,
            mode,
            timing,
            bounds,
            lease: false,
            preferred: false,
            seed: 0,
            mutant: None,
        }
    }

    /// A message of a replica to another one. It may be lost.
    pub fn post(&mut self, slot: SlotId, channel: Option<(&ChannelKey, u64)>, envelope: Envelope) {
        let group = channel
            .map_or(Group::Slot(slot), |(channel, generation)| Group::Channel { channel: channel.clone(), generation });
        self.links.send(envelope.to.node, slot, Item::Group { group, envelope });
    }

    pub fn post_assign(&mut self, to: Replica, channel: &ChannelKey, assignment: Arc<Assignment>) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(to.node, slot, Item::Assign { channel: channel.clone(), assignment });
    }

    pub fn post_handover(&mut self, leader: Replica, channel: &ChannelKey, generation: u64, target: Replica) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(leader.node, slot, Item::Handover { channel: channel.clone(), generation, target });
    }

    pub fn post_report(&mut self, to: Replica, channel: &ChannelKey, generation: u64, report: Report) {
        let slot = slot_of(&channel.id, self.config.slots);
        let from = self.replica();
        self.links.send(to.node, slot, Item::Report { channel: channel.clone(), generation, from, report });
    }

    /// The process of a node to which a link is open.
    pub fn peer(&self, node: NodeId) -> Option<&PeerProcess> {
        self.links.process(node)
    }

    /// Whether that process is this one, or one to which a link is open or is being opened anew.
    pub fn runs(&self, r: Replica, incarnation: Incarnation) -> bool {
        if r == self.replica() {
            return incarnation == self.incarnation;
        }
        self.living(r.node).is_some_and(|p| p.store == r.store && p.incarnation == incarnation)
    }

    /// What was said to peers since the last drain leaves, as far as there is credit.
    pub fn flush_links(&mut self) {
        let mut out = core::mem::take(&mut self.link_out);
        self.links.flush(self.now.mono, &mut out);
        self.mail_links.flush(self.now.mono, &mut out);
        for output in out.drain(..) {
            self.push(match output {
                link::Output::Frame { to, class, frame } => Output::PeerFrame { to, class, frame },
                link::Output::Reset { node, incarnation } => Output::PeerReset { to: node, incarnation },
            });
        }
        self.link_out = out;
        self.reset_failed_links();
    }

    // ---- outputs

    pub fn push(&mut self, output: Output) {
        self.out.push_back(output);
    }

    /// Has the shell call somebody outside.
    pub fn call_out(&mut self, call: HookCall) -> HookId {
        self.next_hook += 1;
        let id = HookId(self.next_hook);
        self.push(Output::Hook { id, call: Box::new(call) });
        id
    }

    pub fn note(&mut self, note: Note) {
        self.out.push_back(Output::Note(note));
    }

    pub fn pop(&mut self) -> Option<Output> {
        if !self.halted {
            return self.out.pop_front();
        }
        // After a failed write nothing but notes may leave: no promise can be kept.
        while let Some(output) = self.out.pop_front() {
            if matches!(output, Output::Note(_)) {
                return Some(output);
            }
        }
        None
    }

    pub fn outputs_waiting(&self) -> usize {
        self.out.len()
    }

    // ---- writes

    /// The batch being gathered; it leaves when outputs are drained.
    pub fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    /// Tells `waiter` when the current batch is durable.
    pub fn persist(&mut self, waiter: PersistWaiter, class: PersistClass) {
        self.batch_waiters.push(waiter);
        self.batch_sync |= class == PersistClass::Sync;
    }

    /// Adds queries that are answered together, as one batch with everyone else's of this turn.
    pub fn load(&mut self, waiter: LoadWaiter, queries: impl IntoIterator<Item = Query>) {
        let before = self.load_queries.len();
        self.load_queries.extend(queries);
        self.load_waiters.push((waiter, self.load_queries.len() - before));
    }

    /// Sends what was gathered to the store: writes first, so that loads see them.
    pub fn flush_store(&mut self) {
        if !self.batch.is_empty() {
            // The next batch is likely to be as large.
            let next = WriteBatch::with_capacity(self.batch.bytes().min(limits::BATCH_RESERVE_MAX));
            let batch = core::mem::replace(&mut self.batch, next);
            if self.mutant(Mutant::TokenCompletesEarlier)
                && let Some(Op::Persist(earlier)) =
                    self.persists_in_flight.back().and_then(|(op, _)| self.ops.get_mut(op))
            {
                earlier.append(&mut self.batch_waiters);
            }
            let waiters = core::mem::take(&mut self.batch_waiters);
            let class = if self.batch_sync { PersistClass::Sync } else { PersistClass::Lazy };
            self.batch_sync = false;
            self.counters.persists += 1;
            self.counters.persisted_bytes += batch.bytes() as u64;
            let op = self.start(Op::Persist(waiters));
            let bytes = batch.bytes() + limits::WRITE_OVERHEAD;
            self.persists_in_flight.push_back((op, bytes));
            self.writing_bytes += bytes;
            debug_assert!(
                self.writing_bytes <= 4 * self.writes_waiting_max(),
                "somebody writes and does not ask whether they may"
            );
            self.push(Output::Start { op, effect: Effect::Persist { batch, class } });
        }
        while !self.load_waiters.is_empty() && self.loads_in_flight < self.config.pages.loads as usize {
            let (mut take, mut queries) = (0, 0);
            // Look-ups of keys go by themselves: they need not wait for this turn's writes.
            let is_lookup = |w: &LoadWaiter| matches!(w, LoadWaiter::ChannelDedup(..));
            let lookups = is_lookup(&self.load_waiters[0].0);
            for (waiter, n) in &self.load_waiters {
                if take > 0 && (queries + n > self.config.pages.load_points as usize || is_lookup(waiter) != lookups) {
                    break;
                }
                take += 1;
                queries += n;
            }
            let rest = self.load_queries.split_off(queries);
            let queries = core::mem::replace(&mut self.load_queries, rest);
            let rest = self.load_waiters.split_off(take);
            let waiters = core::mem::replace(&mut self.load_waiters, rest);
            self.counters.loads += 1;
            self.loads_in_flight += 1;
            let op = self.start(Op::Load(waiters));
            self.push(Output::Start { op, effect: Effect::Load(Load { queries }) });
        }
    }

    fn start(&mut self, op: Op) -> OpId {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.ops.insert(id, op);
        id
    }

    /// Matches a completion with the operation it ends.
    pub fn complete(&mut self, op: OpId, completion: Completion) -> Done {
        match (self.ops.remove(&op), completion) {
            (Some(Op::Persist(waiters)), Completion::Persisted(result)) => {
                if let Some(at) = self.persists_in_flight.iter().position(|(p, _)| *p == op)
                    && let Some((_, bytes)) = self.persists_in_flight.remove(at)
                {
                    self.writing_bytes -= bytes;
                }
                match result {
                    Ok(()) => Done::Persisted(waiters),
                    Err(fault) => Done::Failed(fault),
                }
            }
            (Some(Op::Load(waiters)), Completion::Loaded(result)) => {
                self.loads_in_flight -= 1;
                if self.mutant(Mutant::FailedLoadCounted) && result.is_err() {
                    self.loads_in_flight += 1;
                }
                match result {
                    Ok(found) => {
                        let mut found = found.into_iter();
                        Done::Loaded(waiters.into_iter().map(|(w, n)| (w, found.by_ref().take(n).collect())).collect())
                    }
                    Err(fault) => Done::LoadFailed(waiters.into_iter().map(|(w, _)| w).collect(), fault),
                }
            }
            (taken, _) => {
                // Answered twice, or with the wrong kind: the shell's error, harmless if dropped.
                if let Some(op_state) = taken {
                    self.ops.insert(op, op_state);
                }
                self.counters.late_completions += 1;
                Done::Late
            }
        }
    }

    /// Something is being read.
    pub const fn is_loading(&self) -> bool {
        self.loads_in_flight > 0
    }

    /// More waits for the disk than may: nothing is taken that would add to it.
    pub fn is_disk_behind(&self) -> bool {
        self.writing_bytes + self.batch.bytes() + self.ready_bytes > self.writes_waiting_max()
    }

    /// Whether a follower has room for entries. Leaders commit without it, so nothing else keeps them from filling its memory or its disk.
    /// Messages that wait here for a commit do not count: two leaders would wait for each other.
    pub fn takes_entries(&self, of: &crate::link::Group) -> bool {
        // What was accepted before space ran low still has to be committed, and slots have to go on.
        let part = limits::LOW_SPACE_ENTRIES_BYTES / u64::from(self.config.shards);
        let used_up = self.space_low && self.counters.persisted_bytes - self.persisted_before_low > part;
        let is_slot = matches!(of, crate::link::Group::Slot(_));
        self.writing_bytes + self.batch.bytes() <= self.writes_waiting_max() && (is_slot || !used_up)
    }

    /// Space on the disk has run low, or there is enough again.
    pub const fn set_space_low(&mut self, low: bool) {
        if !core::mem::replace(&mut self.space_low, low) {
            self.persisted_before_low = self.counters.persisted_bytes;
        }
    }

    /// This shard's part.
    fn writes_waiting_max(&self) -> usize {
        limits::WRITES_WAITING_MAX / usize::from(self.config.shards)
    }

    /// Nothing waits for the store.
    pub fn store_idle(&self) -> bool {
        self.persists_in_flight.is_empty() && self.batch.is_empty()
    }

    /// What the next effect will be called.
    pub const fn next_op(&self) -> OpId {
        OpId(self.next_op)
    }

    /// Every write that began before this effect is done.
    pub fn has_written_before(&self, op: OpId) -> bool {
        self.persists_in_flight.front().is_none_or(|(oldest, _)| oldest.0 >= op.0)
    }

    // ---- timers

    /// Moves a timer: `armed` is where the machine remembers its current instant (`NEVER` = not armed).
    pub fn arm(&mut self, timer: Timer, armed: &mut Instant, at: Instant) {
        if *armed == at {
            return;
        }
        if *armed != Instant::NEVER {
            self.timers.remove(&(*armed, timer));
        }
        *armed = at;
        if at != Instant::NEVER {
            self.timers.insert((at, timer));
        }
    }

    pub fn next_timeout(&self) -> Option<(Instant, TimerKind)> {
        let timer = self.timers.first().map(|(at, t)| (*at, t.kind()));
        let link = self.links.deadline().min(self.mail_links.deadline()).min(self.credit_due).max(self.now.mono);
        match timer {
            Some((at, _)) if at <= link => timer,
            _ if link == Instant::NEVER => timer,
            _ => Some((link, TimerKind::Link)),
        }
    }

    /// The next timer that is due, removed.
    pub fn due(&mut self) -> Option<Timer> {
        let (at, _) = *self.timers.first()?;
        (at <= self.now.mono).then(|| self.timers.pop_first().map(|(_, t)| t))?
    }
}
