//! The shard: routes inputs to machines and drains their outputs. It decides nothing.

mod asked;
mod leases;
mod machine;
mod mail;
mod peers;
mod rest;
mod seal;
mod transfer;
mod view;

pub use rest::Amounts;
pub use view::ShardView;

use crate::audit::{Around, Audits};
use crate::call::{Calls, Machines};
use crate::channel::pair::Pairs;
use crate::channel::{Channels, dirty};
use crate::config::{Boot, ShardConfig, TimerKind};
use crate::conn::Conns;
use crate::ctx::{Ctx, Done, LoadWaiter, PersistWaiter, RunKey, Timer};
use crate::error::{BootError, StoreFault};
use crate::hook::Feeds;
use crate::hook::check::Checks;
use crate::ids::{ChannelNo, ConnId, SlotId, channel_type};
use crate::input::{Completion, Input};
use crate::limits;
use crate::mail::{Answer, Forgotten};
use crate::mutants::Mutant;
use crate::note::Note;
use crate::output::Output;
use crate::pusher::Pusher;
use crate::pusher::cluster::ClusterPusher;
use crate::rng::{Seed, Stream};
use crate::slot::cluster::ClusterSlot;
use crate::slot::grants::Grants;
use crate::slot::outbox::{self, Outbox};
use crate::slot::sweep::Sweep;
use crate::slot::{Slots, Waiter};
use crate::store::Found;
use crate::system::{self, SystemAccounts};
use crate::tables::{Outcome, Touched};
use crate::time::{Instant, Now};
use crate::trail::Trail;
use crate::user::{Users, ban};
use alloc::vec::Vec;

/// One shard of a node: all protocol state, no IO.
#[derive(Clone, Debug)]
pub struct Shard {
    ctx: Ctx,
    conns: Conns,
    users: Users,
    channels: Channels,
    pusher: Pusher,
    cluster_pusher: ClusterPusher,
    slots: Slots,
    cluster: Option<ClusterSlot>,
    calls: Calls,
    audits: Audits,
    outbox: Outbox,
    sweep: Sweep,
    pairs: Pairs,
    system: SystemAccounts,
    grants: Grants,
    feeds: Feeds,
    checks: Checks,
    /// The machines have handled inputs since the last drain.
    gathered: bool,
    ready: bool,
    /// The end of the grace.
    stopping: Option<Instant>,
    stop_timer_at: Instant,
    seal: seal::Seal,
    transfers: transfer::Transfers,
}

impl Shard {
    /// # Errors
    /// The configuration is impossible.
    pub fn new(config: ShardConfig, boot: Boot, seed: Seed, now: Now) -> Result<Self, BootError> {
        if config.node.0 == 0 || config.node.0 > 1023 {
            return Err(BootError::NodeOutOfRange);
        }
        if config.shards == 0 || config.shards > 16 || config.shard.0 >= config.shards {
            return Err(BootError::ShardOutOfRange);
        }
        if config.slots == 0 || config.slots == u16::MAX {
            return Err(BootError::SlotsOutOfRange);
        }
        assert!(config.mail_credit >= limits::CONNS_PER_UID, "mail credit below what one delivery needs");
        let mut hash = Stream::fork(&seed.jitter, "hash");
        let salt = config.hash_salt;
        let mut hash = move || hash.u64() ^ salt;
        let election = Stream::fork(&seed.jitter, "election");
        let mut ctx = Ctx::new(config, boot, now, hash(), election);
        let conns = Conns::boot(&mut ctx, Stream::fork(&seed.keys, "session"), hash());
        let users = Users::new(ctx.config.user_limits, ctx.config.alone(), hash());
        let seeds = [hash(), hash(), hash()];
        let mut channels = Channels::new(&ctx.config, seeds);
        let slots = Slots::boot(&mut ctx);
        channels.boot(&mut ctx);
        Ok(Self {
            cluster: ClusterSlot::boot(&mut ctx),
            feeds: Feeds::new(&ctx),
            cluster_pusher: ClusterPusher::new(ctx.config.slots),
            checks: Checks::default(),
            ctx,
            conns,
            users,
            channels,
            pusher: Pusher::default(),
            slots,
            calls: Calls::default(),
            audits: Audits::default(),
            outbox: Outbox::default(),
            sweep: Sweep::default(),
            pairs: Pairs::default(),
            system: SystemAccounts::default(),
            grants: Grants::default(),
            gathered: true,
            ready: false,
            stopping: None,
            stop_timer_at: Instant::NEVER,
            seal: seal::Seal::default(),
            transfers: transfer::Transfers::default(),
        })
    }

    /// The same shard with a [`Trail`] of so many bytes. No output depends on it, so it is no part of the configuration.
    #[must_use]
    pub fn with_trail(mut self, bytes: usize) -> Self {
        self.ctx.trail = Trail::new(bytes);
        self
    }

    /// Total: never fails, never panics on outside bytes.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.ctx.now = now;
        self.ctx.counters.inputs += 1;
        if self.ctx.halted {
            return;
        }
        self.gathered = true;
        // While it is behind, it takes in whatever is ready before it goes on: the queue is served when outputs are drained.
        // Otherwise each of ten thousand RECVACKs would wait for a turn of the fan-out that they answer.
        let behind = !(self.ctx.run.is_empty() && self.ctx.local.is_empty());
        match input {
            Input::ConnOpened { conn, transport, peer } => self.conns.open(&mut self.ctx, conn, transport, peer.ip()),
            Input::ConnReceived { conn, bytes } => self.conns.received(&mut self.ctx, conn, bytes),
            Input::ConnDrained { conn, bytes } => self.conns.drained(&mut self.ctx, conn, bytes),
            Input::ConnClosed { conn, .. } => self.conns.closed(&mut self.ctx, conn),
            Input::Mail { from, mail } => self.on_mail(self.ctx.me().beside(from), mail),
            Input::Completed { op, completion } => self.on_completed(op, completion),
            Input::Call { call, request } => self.on_call(call, request),
            Input::PeerUp { peer } => self.on_peer_up(peer),
            Input::PeerDown { node, incarnation, end } => self.on_peer_down(node, incarnation, end),
            Input::PeerFrame { node, incarnation, frame } => self.on_peer_frame(node, incarnation, &frame),
            Input::Space { low } => self.ctx.set_space_low(low),
            Input::HookAnswered { id, answer } => {
                if !self.checks.on_answer(&mut self.ctx, id, &answer) {
                    self.feeds.on_answer(&mut self.ctx, id, &answer);
                }
            }
            Input::Hooks(config) => {
                self.ctx.config.hooks = *config;
                self.feeds.on_config(&mut self.ctx, &self.users);
            }
            Input::Limits(limits) => {
                self.conns.set_limits(&mut self.ctx, limits);
                if core::mem::replace(&mut self.ctx.config.user_limits, limits.user) != limits.user {
                    self.users.set_limits(limits.user);
                    self.conns.end_pauses(now.mono);
                }
            }
            Input::Deadline => self.on_deadline(),
            Input::Stop => self.begin_stop(),
        }
        if !behind {
            self.turn();
        }
    }

    /// The next output. Many inputs may be handled before a drain; what they caused is batched.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.gathered && !self.ctx.halted {
            self.gathered = false;
            self.drain_slots();
            self.turn();
            self.cluster_pusher.flush(&mut self.ctx, &self.slots, &self.users);
            self.channels.flush(&mut self.ctx, &mut self.slots);
            if self.stopping.is_some() && !self.transfers.delay_stop() {
                self.seal_channels();
            }
            self.slots.begin_rounds(&mut self.ctx);
            self.conns.flush(&mut self.ctx);
            self.ctx.flush_credit_out();
            self.ctx.flush_links();
            if self.ctx.links.take_drained() {
                let Self { ctx, channels, slots, .. } = self;
                slots.resume(ctx);
                channels.resume(ctx, slots);
                self.drain_slots();
                self.ctx.flush_links();
            }
            self.ctx.flush_store();
        }
        self.ctx.pop()
    }

    /// When to hand in `Input::Deadline` at the latest, and why.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        if self.ctx.halted {
            return None;
        }
        if !self.ctx.run.is_empty()
            || !self.ctx.local.is_empty()
            || self.ctx.routes.has_changed()
            || self.slots.wants_drain()
        {
            return Some((self.ctx.now.mono, TimerKind::Run));
        }
        self.ctx.next_timeout()
    }

    /// False: hand in no new work (connection bytes, connections, API calls); everything else always.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.ready && !self.ctx.halted && self.ctx.run.len() + self.ctx.local.len() < limits::RUN_QUEUE_HIGH
    }

    /// False: the connection waits for something else; leave its bytes in the socket until this is true again.
    #[must_use]
    pub fn wants_bytes(&self, conn: ConnId) -> bool {
        self.conns.room(conn) > 0
    }

    /// Bytes of a connection to hand in at once; none while [`Self::wants_bytes`] is false. Strangers get little room.
    #[must_use]
    pub fn room(&self, conn: ConnId) -> usize {
        self.conns.room(conn)
    }

    /// The connection that has waited longest for its login. When there is no place for new sockets, it is the one to close.
    #[must_use]
    pub fn oldest_stranger(&self) -> Option<ConnId> {
        self.conns.oldest_stranger()
    }

    /// For checks, metrics and admin; never for decisions elsewhere.
    #[must_use]
    pub fn view(&self) -> ShardView<'_> {
        ShardView { shard: self }
    }

    /// Runs machines until nothing is left to do or the turn is long enough.
    fn turn(&mut self) {
        let mut budget = limits::TURN_EVENTS_MAX;
        while budget > 0 {
            if self.ctx.routes.has_changed() {
                self.on_routes();
            } else if let Some(mail) = self.ctx.local.pop_front() {
                let me = self.ctx.me();
                self.on_mail(me, mail);
                budget -= 1;
            } else if let Some(key) = self.ctx.run.pop_front() {
                budget = budget.saturating_sub(self.run(key).max(1));
            } else if !self.ctx.flush_credit_self() {
                break;
            }
        }
        self.check_ready();
        if !self.ctx.desk.again.is_empty() {
            self.begin_questions();
        }
    }

    fn run(&mut self, key: RunKey) -> usize {
        let Self { ctx, conns, users, channels, pusher, slots, .. } = self;
        match key {
            RunKey::Conn(id) => {
                conns.run(ctx, id);
                1
            }
            RunKey::Sends(id) => conns.run_sends(ctx, id),
            RunKey::Channel(index) => channels.run(ctx, index),
            RunKey::ChannelCredited(index) => channels.credited(ctx, index),
            RunKey::PushQueue(index) => pusher.run(ctx, users, index),
            RunKey::OwnerQueue(owner) => self.cluster_pusher.run_owner(ctx, owner),
            RunKey::Relay => self.cluster_pusher.relay.run(ctx),
            RunKey::ColdPushes => self.cluster_pusher.run_cold(ctx, slots, users),
            RunKey::RepeatIds(series) => ctx.renew_ids(series, |ctx, conn| conns.repeat_id(ctx, conn)),
            RunKey::PushesWithoutChannel => channels.dispatch_without_channel(ctx),
            RunKey::Feeds => {
                self.feeds.run(ctx, slots);
                self.drain_slots();
                1
            }
            RunKey::Retry => conns.on_retry_timer(ctx),
            RunKey::Offices => {
                users.run_offices(ctx, slots);
                self.drain_slots();
                1
            }
        }
    }

    fn on_completed(&mut self, op: crate::ids::OpId, completion: Completion) {
        match self.ctx.complete(op, completion) {
            Done::Persisted(waiters) => waiters.into_iter().for_each(|w| self.on_persisted(w)),
            Done::Loaded(answers) => answers.into_iter().for_each(|(w, found)| self.on_loaded(w, Some(found))),
            Done::LoadFailed(waiters, fault) => {
                self.ctx.note(Note::StoreFailed { fault });
                waiters.into_iter().for_each(|w| self.on_loaded(w, None));
            }
            Done::Failed(fault) => self.halt(fault),
            Done::Late => {}
        }
        self.drain_slots();
    }

    /// A write failed: what was promised cannot be kept, so nothing leaves any more (cluster-and-raft P9).
    fn halt(&mut self, fault: StoreFault) {
        self.ctx.halted = true;
        self.ctx.note(Note::Halted { fault });
    }

    fn on_persisted(&mut self, waiter: PersistWaiter) {
        let Self { ctx, conns, channels, slots, .. } = self;
        match waiter {
            PersistWaiter::SlotGroup(id, token) => slots.on_group_persisted(ctx, id, token),
            PersistWaiter::SlotApplied(id) => slots.on_applied_persisted(ctx, id),
            PersistWaiter::SlotChunk(id, snapshot, last) => slots.on_chunk_persisted(ctx, id, snapshot, last),
            PersistWaiter::SlotRestored(id) => slots.on_restored(ctx, id),
            PersistWaiter::ChannelGroup(index, replica, token) => {
                channels.on_persisted(ctx, slots, index, replica, token);
            }
            PersistWaiter::IdBlock => conns.on_ids(ctx),
            PersistWaiter::SyncOnly => {}
        }
    }

    /// `found` = `None`: the store could not read.
    fn on_loaded(&mut self, waiter: LoadWaiter, found: Option<Vec<Found>>) {
        let Self { ctx, conns, users, channels, slots, .. } = self;
        match waiter {
            LoadWaiter::UserAuth(auth) => users.on_auth_row(ctx, slots, auth, found),
            LoadWaiter::UserRecord(back) => ban::on_record(ctx, back, found),
            LoadWaiter::ChannelHead(index, activation) => channels.on_head(ctx, slots, index, activation, found),
            LoadWaiter::ChannelFacts(index, activation) => channels.on_facts(ctx, slots, index, activation, found),
            LoadWaiter::ChannelLog(index, activation) => channels.on_log(ctx, slots, index, activation, found),
            LoadWaiter::ChannelArrears(index, replica) => channels.on_arrears(ctx, index, replica, found),
            LoadWaiter::ChannelLacking(index, ticket) => channels.on_lacking(ctx, index, ticket, found),
            LoadWaiter::ChannelEntries(index, replica, request) => {
                channels.on_entries(ctx, slots, (index, replica, request), found);
            }
            LoadWaiter::ChannelDedup(index, activation, load) => {
                channels.on_dedup_rows(ctx, index, activation, load, found)
            }
            LoadWaiter::Audit(ticket) => {
                self.audits.on_found(&mut Around { ctx, slots, channels }, ticket, found);
            }
            LoadWaiter::Doomed => channels.on_doomed(ctx, found),
            LoadWaiter::DoomedRows(id, no) => channels.on_doomed_rows(ctx, SlotId(id), ChannelNo(no), found),
            LoadWaiter::Prune => channels.on_prune_list(ctx, found),
            LoadWaiter::PruneRows(slot, generation) => channels.on_prune_rows(ctx, (slot, generation), found),
            LoadWaiter::Heads(load) => channels.on_head_rows(ctx, load, found),
            LoadWaiter::Read(ticket) => channels.on_read_rows(ctx, slots, ticket, found),
            LoadWaiter::Call(call) => self.with_calls(|calls, m| calls.on_rows(m, call, found)),
            LoadWaiter::ChannelSenders(index, activation) => channels.on_senders(ctx, index, activation, found),
            LoadWaiter::ChannelMembers(index, number) => channels.on_members(ctx, index, number, found),
            LoadWaiter::Feed(feed, table) => self.feeds.on_rows(ctx, feed, table, found),
            LoadWaiter::Pair(ticket) => self.pairs.on_rows(ctx, ticket, found),
            LoadWaiter::SlotOwed(id) => self.outbox.on_found(ctx, slots, SlotId(id), found),
            LoadWaiter::SlotDead(id) => self.sweep.on_dead(ctx, slots, SlotId(id), found),
            LoadWaiter::DeadRows(id, generation) => self.sweep.on_rows(ctx, slots, SlotId(id), generation, found),
            LoadWaiter::System => {
                if let Some((told, waiting)) = self.system.on_rows(ctx, found) {
                    for call in waiting {
                        self.with_calls(|calls, m| calls.on_system(m, call, &told));
                    }
                }
            }
            LoadWaiter::Cluster => {
                if let Some(cluster) = &mut self.cluster {
                    cluster.on_row(ctx, found);
                }
            }
            LoadWaiter::SlotBoot(id) => slots.on_boot_rows(ctx, id, found),
            LoadWaiter::SlotEntries(id, from) => slots.on_entries(ctx, id, from, found),
            LoadWaiter::SlotRows(id, load) => slots.on_rows(ctx, id, load, found),
            LoadWaiter::SlotLog(id, request) => slots.on_log(ctx, id, request, found),
            LoadWaiter::SlotSnapshot(id, snapshot, offset) => slots.on_snapshot_page(ctx, id, snapshot, offset, found),
            LoadWaiter::SlotAside(id) => slots.on_aside(ctx, id, found),
            LoadWaiter::SlotDirty(id, after) => {
                let dirty = slots.on_dirty(ctx, id, after, found);
                channels.on_dirty(ctx, slots, dirty);
                self.audits.on_led(ctx, SlotId(id));
            }
            LoadWaiter::DirtyFor(leader, slot) => dirty::on_read(ctx, leader, slot, found),
            LoadWaiter::IdBlock => {
                if let Err(fault) = conns.ids.on_row(ctx, found) {
                    // Without it an id might repeat one of before.
                    self.halt(fault);
                }
            }
            LoadWaiter::IdsStored => {
                if let Err(fault) = conns.ids.on_stored(ctx, found) {
                    self.halt(fault);
                }
            }
        }
    }

    /// Tells whoever waited for slot commands what they did.
    #[inline]
    fn drain_slots(&mut self) {
        // Asked several times for each message, and nearly always there is nothing.
        let s = &self.slots;
        let offices = s.lost.len() + s.replaced.len() + s.restored_followers.len() + s.won.len();
        if offices + s.done.len() + self.outbox.answered.len() > 0 {
            self.tell_of_slots();
        }
    }

    fn tell_of_slots(&mut self) {
        for slot in core::mem::take(&mut self.slots.lost) {
            self.announce(slot);
            self.channels.on_slot_lost(&mut self.ctx, slot);
            self.outbox.on_lost(slot);
            self.users.on_lost(&self.ctx, &mut self.slots, slot);
            self.feeds.on_lost(&mut self.ctx, slot);
            self.sweep.on_lost(slot);
            self.transfers.on_lost(slot);
        }
        for slot in core::mem::take(&mut self.slots.replaced) {
            match self.cluster.as_mut().filter(|cluster| cluster.id() == slot) {
                Some(cluster) => cluster.read(&mut self.ctx),
                None => self.channels.on_replaced(&mut self.ctx, slot),
            }
        }
        for follower in core::mem::take(&mut self.slots.restored_followers) {
            self.on_returned(follower);
        }
        for slot in core::mem::take(&mut self.slots.won) {
            if let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.id() == slot) {
                cluster.on_won(&mut self.ctx, &mut self.slots);
                continue;
            }
            self.announce(slot);
            Outbox::on_won(&mut self.ctx, slot);
            dirty::ask_voters(&mut self.ctx, slot, |_| true);
            self.users.on_won(&mut self.ctx, &self.slots, slot);
            self.feeds.on_won(&mut self.ctx, &self.slots, &self.users, slot);
            Sweep::on_won(&mut self.ctx, slot);
            if let Some(epoch) = self.slots.epoch_led(slot).filter(|_| slot.0 == 0) {
                self.system.on_won(&mut self.ctx, epoch);
            }
        }
        while let Some((waiter, outcome)) = self.slots.done.pop_front() {
            let Self { ctx, channels, slots, .. } = self;
            match waiter {
                Waiter::Nobody => {}
                Waiter::Call(call) => self.with_calls(|calls, m| calls.on_applied(m, call, &outcome)),
                Waiter::FarCall(back) => {
                    ctx.answer(back.shard, Answer::Proposed { call: back.who, outcome: outcome.into() });
                }
                Waiter::Question(number) => self.on_question_confirmed(number, &outcome),
                Waiter::Read { ticket } => channels.on_read_confirmed(ctx, slots, ticket, &outcome),
                Waiter::Event { ticket } => channels.on_event_applied(ctx, slots, ticket, outcome),
                Waiter::Touched { slot, index, touched } => self.on_touched(slot, index, touched),
                Waiter::Debts { number } => channels.on_debts_recorded(ctx, number, &outcome),
                Waiter::Pushes { slot, ticket } => {
                    self.cluster_pusher.on_confirmed(slot, ticket, outcome == Outcome::Done)
                }
                Waiter::Ledger => self.feeds.on_recorded(ctx),
                Waiter::Roll { slot, epoch } => self.on_roll(slot, epoch, outcome),
                Waiter::Login { conn, number } => {
                    self.users.on_confirmed(ctx, slots, conn, number, outcome == Outcome::Done)
                }
                Waiter::Swept { slot, generation, last } => self.sweep.on_swept(ctx, slot, generation, last),
                Waiter::Replaced { slot, generation } => self.sweep.on_replaced(ctx, slot, generation, &outcome),
                Waiter::Owed(back) => outbox::on_recorded(ctx, back, &outcome),
                Waiter::Channel { index, activation } => channels.on_assigned(ctx, slots, index, activation, outcome),
                Waiter::Deleted { channel, generation } => channels.on_deleted(ctx, slots, &channel, generation),
                Waiter::Membership { back, uid } => {
                    ctx.answer(
                        back.shard,
                        Answer::Membership { channel: back.who, uid, recorded: outcome == Outcome::Done },
                    );
                }
            }
        }
        for call in core::mem::take(&mut self.outbox.answered) {
            self.with_calls(|calls, m| calls.on_paid(m, call));
        }
    }

    /// Calls, with the machines that they use.
    fn with_calls<R>(&mut self, run: impl FnOnce(&mut Calls, &mut Machines<'_>) -> R) -> R {
        let unpruned = self.channels.unpruned();
        let Self { ctx, conns, users, slots, outbox, system, grants, calls, feeds, checks, .. } = self;
        run(
            calls,
            &mut Machines { ctx, slots, ids: &mut conns.ids, outbox, users, system, grants, feeds, checks, unpruned },
        )
    }

    /// A slot command changed what others keep in memory. They forget it before the change is answered.
    fn on_touched(&mut self, slot: SlotId, index: u64, touched: Touched) {
        let Self { ctx, users, channels, slots, outbox, .. } = self;
        // What is applied before a leader serves is void with its epoch, which a node that is alone does not announce.
        let tells = slots.leads(slot) || ctx.config.alone();
        match touched {
            Touched::Channel { channel, record, owed, died } => {
                channels.on_touched(ctx, &channel, &record);
                if channel.kind == channel_type::PERSON {
                    users.on_record(ctx, &channel.id, record.flags);
                    // The call may be gone that would tell them.
                    if tells {
                        system::tell_all(ctx, 0, &Forgotten::Person(channel.id));
                    }
                }
                if let Some(owed) = owed {
                    outbox.add(ctx, slots, slot, index, owed);
                }
                for (generation, dead) in died {
                    self.sweep.add(ctx, slots, slot, generation, dead);
                }
            }
            Touched::Deletions { channel, generation, numbers } => {
                self.feeds.on_deletions(&channel);
                channels.end_streams(ctx, &channel, numbers);
                channels.on_deletions(ctx, &channel, (slot, generation));
            }
            Touched::Debts(changed) => self.feeds.on_debts(ctx, slot, changed),
            Touched::System if tells => self.system.read(ctx),
            Touched::System => {}
            Touched::Cluster => self.cluster.iter_mut().for_each(|cluster| cluster.read(ctx)),
        }
    }

    fn on_deadline(&mut self) {
        let mut budget = limits::TURN_EVENTS_MAX;
        while budget > 0
            && let Some(timer) = self.ctx.due()
        {
            budget -= 1;
            let Self { ctx, conns, channels, slots, calls, .. } = self;
            match timer {
                Timer::Forwards => ctx.on_forwards_timer(),
                Timer::Conn(id) => conns.on_timer(ctx, id),
                Timer::Retry => ctx.run.push_back(RunKey::Retry),
                Timer::CutOff => conns.close_unserved(ctx),
                Timer::Offices => ctx.run.push_back(RunKey::Offices),
                Timer::Channel(index) => channels.on_timer(ctx, slots, index),
                Timer::Slot(id) => slots.on_timer(ctx, id),
                Timer::Calls => calls.on_timer(ctx),
                Timer::Asks => ctx.on_asks_timer(),
                Timer::Outbox => self.outbox.on_timer(ctx),
                Timer::Sweep => self.sweep.on_timer(ctx),
                Timer::System => self.system.on_timer(ctx),
                Timer::Cluster => self.cluster.iter_mut().for_each(|cluster| cluster.on_timer(ctx)),
                Timer::Leases => ctx.wake_lease_waiters(),
                Timer::Grants => self.on_leases_out(),
                Timer::Streams => channels.on_stream_timer(ctx),
                Timer::Audit => self.audits.on_timer(&mut Around { ctx, slots, channels }),
                Timer::Heads => channels.on_heads_timer(ctx, slots),
                Timer::Doomed => channels.on_doomed_timer(ctx),
                Timer::Prune => channels.on_prune_timer(ctx),
                Timer::PruneDelay => channels.on_prune_delay(ctx),
                Timer::Debts => channels.on_debts_timer(),
                Timer::Pushes => channels.on_pushes_timer(ctx),
                Timer::Acceptance => self.cluster_pusher.on_timer(ctx, slots),
                Timer::Feeds => self.feeds.on_timer(ctx),
                Timer::Checks => self.checks.on_timer(ctx),
                Timer::Dirty => channels.on_dirty_timer(ctx, slots),
                Timer::Returned => channels.on_returned_timer(ctx, slots),
                Timer::Transfers => self.on_transfers_timer(),
                Timer::Stop => self.on_stop_timer(),
            }
            self.drain_slots();
        }
    }

    fn is_admitted(&self) -> bool {
        if self.ctx.mutant(Mutant::ServesUnadmitted) {
            return true;
        }
        self.cluster.as_ref().is_none_or(|cluster| cluster.admits(&self.slots))
    }

    fn check_ready(&mut self) {
        let lacks_system = !self.ready && self.slots.ready() && self.ctx.system_uids.is_none();
        if lacks_system && self.ctx.config.alone() && self.slots.hosts(SlotId(0)) {
            // A slot that has stopped never begins to lead. In a cluster another node does, and tells them.
            self.system.read_once(&mut self.ctx);
        }
        if !self.ready
            && self.slots.ready()
            && self.conns.ids.ready()
            && self.ctx.system_uids.is_some()
            && self.is_admitted()
        {
            self.ready = true;
            self.ctx.note(Note::Ready);
        }
    }
}
