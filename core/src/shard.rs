//! [`Shard`], the entry point of the core. A shard is the part of a node that runs on one thread.
//!
//! A shard consists of *state machines* for connections, users, channels, slots, pushes, API calls and hooks. They make
//! all protocol decisions. This module only routes inputs, storage completions and timers to them, and collects their
//! outputs.
//!
//! The *driver* is the code that owns the shard and performs its I/O: the production runtime or the simulator. A *turn*
//! is one round of running the state machines that have work, up to a limit on the number of events.

mod clock;
mod dispatch;
mod in_flight;
mod leader_requests;
mod leases;
mod peers;
mod shutdown;
mod state_machine;
mod transfer;
mod view;

pub use in_flight::InFlightCounts;
pub use view::ShardView;

use crate::anti_entropy::{AntiEntropy, AntiEntropyEnv};
use crate::call::{CallEnv, Calls};
use crate::channel::contact_check::ContactChecks;
use crate::channel::{Channels, dirty};
use crate::clock_monitor::ClockMonitor;
use crate::config::{BootInfo, ShardConfig, TimerKind};
use crate::conn::Conns;
use crate::ctx::{Ctx, LoadWaiter, OpResult, PersistWaiter, RunKey, Timer};
use crate::error::{BootError, StoreFault};
use crate::hook::Feeds;
use crate::hook::intercept::Interceptors;
use crate::ids::{ChannelNo, ConnId, SlotId, channel_type};
use crate::input::{Completion, Input};
use crate::limits;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::output::Output;
use crate::pusher::Pusher;
use crate::pusher::cluster::ClusterPusher;
use crate::rng::{RngStream, Seed};
use crate::shard_msg::{Invalidation, ShardResponse};
use crate::slot::cluster::ClusterSlot;
use crate::slot::grants::LeaseGrants;
use crate::slot::outbox::{self, Outbox};
use crate::slot::sweep::ListSweeper;
use crate::slot::{SlotWaiter, Slots};
use crate::store::QueryResult;
use crate::system::{self, SystemAccounts};
use crate::tables::{AppliedChange, Outcome};
use crate::time::{Instant, Now};
use crate::timeline::Timeline;
use crate::user::{Users, ban};
use alloc::vec::Vec;

/// One shard of a node. It holds all protocol state and performs no I/O.
///
/// A driver passes inputs to [`Self::handle`], drains [`Self::poll_output`], and waits until the next input or the time
/// returned by [`Self::poll_timeout`].
#[derive(Clone, Debug)]
pub struct Shard {
    ctx: Ctx,
    conns: Conns,
    users: Users,
    channels: Channels,
    /// Delivers messages to connections on a standalone node. A cluster uses `cluster_pusher`.
    pusher: Pusher,
    cluster_pusher: ClusterPusher,
    slots: Slots,
    /// The slot that stores the cluster's identity and shared settings, if this shard hosts it.
    cluster: Option<ClusterSlot>,
    /// Decides on the node's time. Only shard 0 has one.
    clock_monitor: Option<ClockMonitor>,
    calls: Calls,
    anti_entropy: AntiEntropy,
    outbox: Outbox,
    list_sweeper: ListSweeper,
    contact_checks: ContactChecks,
    system_accounts: SystemAccounts,
    /// The cache leases that this shard has granted to other nodes.
    grants: LeaseGrants,
    /// The pending events for webhooks and other hook receivers.
    feeds: Feeds,
    interceptors: Interceptors,
    /// Whether an input has been handled since the last flush in `poll_output`.
    needs_flush: bool,
    /// Whether startup has finished.
    ready: bool,
    /// The end of the shutdown grace period, or `None` if shutdown has not started.
    shutdown_deadline: Option<Instant>,
    shutdown_timer_at: Instant,
    shutdown_flush: shutdown::ShutdownFlush,
    transfers: transfer::Transfers,
}

impl Shard {
    /// Creates a shard and queues the loads that restore its state from the store.
    ///
    /// # Errors
    /// Returns a [`BootError`] if the node ID, shard index, shard count or slot count is out of range.
    ///
    /// # Panics
    /// Panics if `config.shard_msg_credit` is less than `limits::CONNS_PER_UID`.
    pub fn new(config: ShardConfig, boot: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError> {
        // A message ID has 10 bits for the node ID.
        if config.node.0 == 0 || config.node.0 > 1023 {
            return Err(BootError::NodeOutOfRange);
        }
        // A message ID has 4 bits for the shard ID.
        if config.shards == 0 || config.shards > 16 || config.shard.0 >= config.shards {
            return Err(BootError::ShardOutOfRange);
        }
        // The cluster slot uses the ID that follows those of the regular slots, so that ID must still be available.
        if config.slots == 0 || config.slots == u16::MAX {
            return Err(BootError::SlotsOutOfRange);
        }
        // A message is delivered to all connections of a user at once, and each connection needs one credit.
        assert!(config.shard_msg_credit >= limits::CONNS_PER_UID, "shard_msg_credit is too low for one delivery");
        let mut hash_rng = RngStream::fork(&seed.jitter, "hash");
        let salt = config.hash_salt;
        let mut next_hash_seed = move || hash_rng.u64() ^ salt;
        let election_rng = RngStream::fork(&seed.jitter, "election");
        let mut ctx = Ctx::new(config, boot, now, next_hash_seed(), election_rng);
        let conns = Conns::boot(&mut ctx, RngStream::fork(&seed.keys, "session"), next_hash_seed());
        let users = Users::new(ctx.config.user_limits, ctx.config.is_standalone(), next_hash_seed());
        let hash_seeds = [next_hash_seed(), next_hash_seed(), next_hash_seed()];
        let mut channels = Channels::new(&ctx.config, hash_seeds);
        let slots = Slots::boot(&mut ctx);
        channels.boot(&mut ctx);
        Ok(Self {
            cluster: ClusterSlot::boot(&mut ctx),
            clock_monitor: ClockMonitor::boot(&mut ctx),
            feeds: Feeds::new(&ctx),
            cluster_pusher: ClusterPusher::new(ctx.config.slots),
            interceptors: Interceptors::default(),
            ctx,
            conns,
            users,
            channels,
            pusher: Pusher::default(),
            slots,
            calls: Calls::default(),
            anti_entropy: AntiEntropy::default(),
            outbox: Outbox::default(),
            list_sweeper: ListSweeper::default(),
            contact_checks: ContactChecks::default(),
            system_accounts: SystemAccounts::default(),
            grants: LeaseGrants::default(),
            needs_flush: true,
            ready: false,
            shutdown_deadline: None,
            shutdown_timer_at: Instant::NEVER,
            shutdown_flush: shutdown::ShutdownFlush::default(),
            transfers: transfer::Transfers::default(),
        })
    }

    /// Enables the [`Timeline`], a ring buffer of recent events for diagnostics. `bytes` is the size of the buffer. The
    /// timeline affects no output, so it is not part of the configuration.
    #[must_use]
    pub fn with_timeline(mut self, bytes: usize) -> Self {
        self.ctx.timeline = Timeline::new(bytes);
        self
    }

    /// Handles one input at time `now`. Never fails, and never panics on untrusted bytes. A shard that has halted after
    /// a fatal storage error ignores all inputs.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.ctx.set_time(now);
        self.ctx.counters.inputs += 1;
        if self.ctx.halted {
            return;
        }
        self.needs_flush = true;
        // If work is already queued, handle the input but do not run a turn, and leave that to `poll_output`. For
        // example, the delivery to a large group causes thousands of RECVACK inputs. If each of them ran a turn, the
        // next one would have to wait for a full turn of that delivery.
        let has_backlog = !(self.ctx.run_queue.is_empty() && self.ctx.loopback.is_empty());
        match input {
            Input::ConnOpened { conn, transport, peer } => self.conns.open(&mut self.ctx, conn, transport, peer.ip()),
            Input::ConnReceived { conn, bytes } => self.conns.on_received(&mut self.ctx, conn, bytes),
            Input::ConnDrained { conn, bytes } => self.conns.on_drained(&mut self.ctx, conn, bytes),
            Input::ConnClosed { conn, .. } => self.conns.on_closed(&mut self.ctx, conn),
            Input::ShardMsg { from, msg } => self.on_shard_msg(self.ctx.me().with_shard(from), msg),
            Input::Completed { op, completion } => self.on_completed(op, completion),
            Input::Call { call, request } => self.on_call(call, request),
            Input::PeerUp { peer } => self.on_peer_up(peer),
            Input::PeerDown { node, incarnation, end } => self.on_peer_down(node, incarnation, end),
            Input::PeerFrame { node, incarnation, frame } => self.on_peer_frame(node, incarnation, &frame),
            Input::DiskSpace { low } => self.ctx.set_space_low(low),
            Input::HookCompleted { id, result } => {
                if !self.interceptors.on_result(&mut self.ctx, id, &result) {
                    self.feeds.on_result(&mut self.ctx, id, &result);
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
                    self.conns.reset_rate_limits(now.mono);
                }
            }
            Input::Deadline => self.on_deadline(),
            Input::Shutdown => self.start_shutdown(),
        }
        if !has_backlog {
            self.run_turn();
        }
    }

    /// Returns the next output, or `None` if there is none.
    ///
    /// The driver may pass many inputs before it drains the outputs. The shard then batches the writes and network
    /// frames that these inputs cause.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.needs_flush && !self.ctx.halted {
            self.needs_flush = false;
            self.handle_slot_events();
            self.run_turn();
            self.cluster_pusher.flush(&mut self.ctx, &self.slots, &self.users);
            self.channels.flush(&mut self.ctx, &mut self.slots);
            if self.shutdown_deadline.is_some() && !self.transfers.is_delaying_shutdown() {
                self.flush_for_shutdown();
            }
            self.slots.start_confirm_rounds(&mut self.ctx);
            self.conns.flush(&mut self.ctx);
            self.ctx.return_credit_to_others();
            self.ctx.flush_links();
            // A link to another node has capacity again, so resume the Raft groups that were paused.
            if self.ctx.links.take_drained() {
                let Self { ctx, channels, slots, .. } = self;
                slots.resume(ctx);
                channels.resume_paused(ctx, slots);
                self.handle_slot_events();
                self.ctx.flush_links();
            }
            self.ctx.flush_store();
        }
        self.ctx.pop_output()
    }

    /// Returns the latest time at which the driver must pass `Input::Deadline`, and the kind of timer. If work is still
    /// queued, that time is the current time. Returns `None` if there is no work and no timer, or if the shard has
    /// halted.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        if self.ctx.halted {
            return None;
        }
        if !self.ctx.run_queue.is_empty()
            || !self.ctx.loopback.is_empty()
            || self.ctx.routes.has_changed()
            || self.slots.needs_another_turn()
        {
            return Some((self.ctx.now.mono, TimerKind::Run));
        }
        self.ctx.next_timeout()
    }

    /// Returns whether the shard accepts new work: bytes from clients, new connections and API calls. The driver must
    /// pass all other inputs even if this is `false`.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.ready
            && !self.ctx.halted
            && self.ctx.run_queue.len() + self.ctx.loopback.len() < limits::RUN_QUEUE_THRESHOLD
    }

    /// Returns whether the shard accepts bytes from `conn`. While this is `false`, the driver leaves the bytes in the
    /// socket.
    #[must_use]
    pub fn wants_bytes(&self, conn: ConnId) -> bool {
        self.conns.read_capacity(conn) > 0
    }

    /// Returns the maximum number of bytes from `conn` to pass in one input. The result is 0 while
    /// [`Self::wants_bytes`] is `false`, and small for unauthenticated connections.
    #[must_use]
    pub fn read_capacity(&self, conn: ConnId) -> usize {
        self.conns.read_capacity(conn)
    }

    /// Returns the oldest unauthenticated connection. At a connection limit, the driver closes this connection in order
    /// to accept a new one.
    #[must_use]
    pub fn oldest_unauthenticated(&self) -> Option<ConnId> {
        self.conns.oldest_unauthenticated()
    }

    /// Returns a read-only view for checks, metrics and administration. It must not be used for protocol decisions.
    #[must_use]
    pub fn view(&self) -> ShardView<'_> {
        ShardView { shard: self }
    }

    /// Runs one turn: runs the state machines that have work, until none has any or `TURN_EVENTS_MAX` events have been
    /// processed.
    fn run_turn(&mut self) {
        let mut budget = limits::TURN_EVENTS_MAX;
        while budget > 0 {
            if self.ctx.routes.has_changed() {
                self.on_routes_changed();
            } else if let Some(msg) = self.ctx.loopback.pop_front() {
                let me = self.ctx.me();
                self.on_shard_msg(me, msg);
                budget -= 1;
            } else if let Some(key) = self.ctx.run_queue.pop_front() {
                budget = budget.saturating_sub(self.run(key).max(1));
            } else if !self.ctx.return_credit_to_self() {
                break;
            }
        }
        self.check_ready();
        if !self.ctx.inbound_requests.recheck.is_empty() {
            self.start_waiting_requests();
        }
    }

    /// Runs one state machine and returns the number of events that it processed.
    fn run(&mut self, key: RunKey) -> usize {
        let Self { ctx, conns, users, channels, pusher, slots, .. } = self;
        match key {
            RunKey::Conn(id) => {
                conns.run(ctx, id);
                1
            }
            RunKey::Sends(id) => conns.run_sends(ctx, id),
            RunKey::Channel(index) => channels.run(ctx, index),
            RunKey::ChannelCredit(index) => channels.on_local_credit(ctx, index),
            RunKey::PushQueue(index) => pusher.run(ctx, users, index),
            RunKey::OwnerQueue(owner) => self.cluster_pusher.run_owner_queue(ctx, owner),
            RunKey::Relay => self.cluster_pusher.relay.run(ctx),
            RunKey::ParkedPushes => self.cluster_pusher.run_parked(ctx, slots, users),
            RunKey::RetryMessageIds(window_id) => {
                ctx.renew_message_ids(window_id, |ctx, conn| conns.next_retry_id(ctx, conn))
            }
            RunKey::PushesWithoutChannel => channels.dispatch_without_channel(ctx),
            RunKey::Feeds => {
                self.feeds.run(ctx, slots);
                self.handle_slot_events();
                1
            }
            RunKey::RecvRetry => conns.on_retry_timer(ctx),
            RunKey::SlotPresence => {
                users.run_slot_presence(ctx, slots);
                self.handle_slot_events();
                1
            }
        }
    }

    fn on_completed(&mut self, op: crate::ids::OpId, completion: Completion) {
        match self.ctx.complete_op(op, completion) {
            OpResult::Persisted(waiters) => waiters.into_iter().for_each(|w| self.on_persisted(w)),
            OpResult::Loaded(loaded) => loaded.into_iter().for_each(|(w, results)| self.on_loaded(w, Some(results))),
            OpResult::LoadFailed(waiters, fault) => {
                self.ctx.observe(Observation::StoreFailed { fault });
                waiters.into_iter().for_each(|w| self.on_loaded(w, None));
            }
            OpResult::PersistFailed(fault) => self.halt(fault),
            OpResult::Unmatched => {}
        }
        self.handle_slot_events();
    }

    /// Halts the shard after a fatal storage error. Durability can no longer be guaranteed, so from now on the only
    /// outputs are [`Observation`]s, which are used for monitoring (cluster-and-raft P9).
    fn halt(&mut self, fault: StoreFault) {
        self.ctx.halted = true;
        self.ctx.observe(Observation::Halted { fault });
    }

    fn on_persisted(&mut self, waiter: PersistWaiter) {
        let Self { ctx, conns, channels, slots, .. } = self;
        match waiter {
            PersistWaiter::SlotGroup(id, token) => slots.on_group_persisted(ctx, id, token),
            PersistWaiter::SlotApplied(id) => slots.on_applied_persisted(ctx, id),
            PersistWaiter::SlotChunk(id, snapshot, last) => slots.on_chunk_persisted(ctx, id, snapshot, last),
            PersistWaiter::SlotRestored(id) => slots.on_restore_page_persisted(ctx, id),
            PersistWaiter::ChannelGroup(index, replica, token) => {
                channels.on_persisted(ctx, slots, index, replica, token);
            }
            PersistWaiter::IdBlock => conns.on_id_block_reserved(ctx),
            PersistWaiter::Clock => self.clock_monitor.iter_mut().for_each(|monitor| monitor.on_saved(ctx)),
            PersistWaiter::SyncOnly => {}
        }
    }

    /// Passes the results of a storage read to the state machine that `waiter` identifies. `results` is `None` if the
    /// read failed.
    fn on_loaded(&mut self, waiter: LoadWaiter, results: Option<Vec<QueryResult>>) {
        let Self { ctx, conns, users, channels, slots, .. } = self;
        match waiter {
            LoadWaiter::UserAuth(login_id) => users.on_login_rows(ctx, slots, login_id, results),
            LoadWaiter::UserRecord(reply_to) => ban::on_record_loaded(ctx, reply_to, results),
            LoadWaiter::ChannelHead(index, activation) => {
                channels.on_head_loaded(ctx, slots, index, activation, results)
            }
            LoadWaiter::ChannelMetadata(index, activation) => {
                channels.on_metadata_loaded(ctx, slots, index, activation, results)
            }
            LoadWaiter::ChannelLog(index, activation) => channels.on_log_loaded(ctx, slots, index, activation, results),
            LoadWaiter::ChannelRedelivery(index, replica) => {
                channels.on_redelivery_loaded(ctx, index, replica, results)
            }
            LoadWaiter::ChannelMissedPushes(index, load_id) => channels.on_missed_loaded(ctx, index, load_id, results),
            LoadWaiter::ChannelEntries(index, replica, request) => {
                channels.on_entries_loaded(ctx, slots, (index, replica, request), results);
            }
            LoadWaiter::ChannelDedup(index, activation, load) => {
                channels.on_dedup_loaded(ctx, index, activation, load, results)
            }
            LoadWaiter::AntiEntropy(load_id) => {
                self.anti_entropy.on_loaded(&mut AntiEntropyEnv { ctx, slots, channels }, load_id, results);
            }
            LoadWaiter::ObsoleteLogs => channels.on_obsolete_list_loaded(ctx, results),
            LoadWaiter::ObsoleteLogRows(id, channel_no) => {
                channels.on_obsolete_rows_loaded(ctx, SlotId(id), ChannelNo(channel_no), results)
            }
            LoadWaiter::Prune => channels.on_prune_list_loaded(ctx, results),
            LoadWaiter::PruneRows(slot, generation) => channels.on_prune_rows_loaded(ctx, (slot, generation), results),
            LoadWaiter::Heads(load) => channels.on_heads_loaded(ctx, load, results),
            LoadWaiter::Read(read_id) => {
                // An earlier load of this batch may have applied an event. The read must see the matching buffered
                // text.
                self.handle_slot_events();
                self.channels.on_read_loaded(&mut self.ctx, &mut self.slots, read_id, results);
            }
            LoadWaiter::Call(call) => self.with_calls(|calls, env| calls.on_rows(env, call, results)),
            LoadWaiter::ChannelSenders(index, activation) => channels.on_policy_loaded(ctx, index, activation, results),
            LoadWaiter::ChannelErased(index, activation) => channels.on_erased_loaded(ctx, index, activation, results),
            LoadWaiter::ChannelMembers(index, number) => channels.on_members_loaded(ctx, index, number, results),
            LoadWaiter::Feed(feed, table) => self.feeds.on_rows(ctx, feed, table, results),
            LoadWaiter::ContactCheck(load_id) => self.contact_checks.on_loaded(ctx, load_id, results),
            LoadWaiter::SlotOutbox(id) => self.outbox.on_page(ctx, slots, SlotId(id), results),
            LoadWaiter::ObsoleteLists(id) => self.list_sweeper.on_obsolete_lists(ctx, slots, SlotId(id), results),
            LoadWaiter::ObsoleteListRows(id, generation) => {
                self.list_sweeper.on_rows(ctx, slots, SlotId(id), generation, results)
            }
            LoadWaiter::SystemAccounts => {
                if let Some((invalidation, waiting_calls)) = self.system_accounts.on_rows(ctx, results) {
                    for call in waiting_calls {
                        self.with_calls(|calls, env| calls.on_system_uids(env, call, &invalidation));
                    }
                }
            }
            LoadWaiter::Cluster => {
                if let Some(cluster) = &mut self.cluster {
                    cluster.on_row(ctx, results);
                }
            }
            LoadWaiter::SlotBoot(id) => slots.on_boot_rows(ctx, id, results),
            LoadWaiter::SlotEntries(id, from) => slots.on_entries(ctx, id, from, results),
            LoadWaiter::SlotRows(id, load) => slots.on_rows(ctx, id, load, results),
            LoadWaiter::SlotLog(id, request) => slots.on_log_read(ctx, id, request, results),
            LoadWaiter::SlotSnapshot(id, snapshot, offset) => {
                slots.on_snapshot_page(ctx, id, snapshot, offset, results)
            }
            LoadWaiter::SlotStagedRows(id) => slots.on_staged_rows(ctx, id, results),
            LoadWaiter::SlotDirty(id, after) => {
                let dirty = slots.on_dirty_page(ctx, id, after, results);
                channels.on_dirty_loaded(ctx, slots, dirty);
                self.anti_entropy.on_leadership_won(ctx, SlotId(id));
            }
            LoadWaiter::DirtyForLeader(leader, slot) => dirty::on_request_loaded(ctx, leader, slot, results),
            LoadWaiter::Clock => self.on_clock_loaded(results),
            LoadWaiter::IdBlock => {
                if let Err(fault) = conns.ids.on_block_loaded(ctx, results) {
                    // The stored row records which message IDs may have been used. Without it, new IDs could duplicate
                    // earlier ones.
                    self.halt(fault);
                }
            }
            LoadWaiter::NewestMessageIds => {
                if let Err(fault) = conns.ids.on_newest_ids_loaded(ctx, results) {
                    self.halt(fault);
                }
            }
        }
    }

    /// Dispatches leadership changes and the outcomes of slot commands to the state machines that wait for them.
    #[inline]
    fn handle_slot_events(&mut self) {
        // Fast path: this runs several times per message, and there is almost never anything to do.
        let slots = &self.slots;
        let slot_changes = slots.leadership_lost.len()
            + slots.restored.len()
            + slots.restored_followers.len()
            + slots.leadership_won.len();
        if slot_changes + slots.outcomes.len() + self.outbox.finished_calls.len() > 0 {
            self.dispatch_slot_events();
        }
    }

    fn dispatch_slot_events(&mut self) {
        for slot in core::mem::take(&mut self.slots.leadership_lost) {
            self.announce_leadership(slot);
            self.channels.on_slot_lost(&mut self.ctx, slot);
            self.outbox.on_leadership_lost(slot);
            self.users.on_leadership_lost(&self.ctx, &mut self.slots, slot);
            self.feeds.on_leadership_lost(&mut self.ctx, slot);
            self.list_sweeper.on_leadership_lost(slot);
            self.transfers.on_leadership_lost(slot);
        }
        for slot in core::mem::take(&mut self.slots.restored) {
            match self.cluster.as_mut().filter(|cluster| cluster.id() == slot) {
                Some(cluster) => cluster.read(&mut self.ctx),
                None => self.channels.on_slot_restored(&mut self.ctx, slot),
            }
        }
        for follower in core::mem::take(&mut self.slots.restored_followers) {
            self.on_replica_up(follower);
        }
        for slot in core::mem::take(&mut self.slots.leadership_won) {
            if let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.id() == slot) {
                cluster.on_leadership_won(&mut self.ctx, &mut self.slots);
                continue;
            }
            self.announce_leadership(slot);
            Outbox::on_leadership_won(&mut self.ctx, slot);
            dirty::query_voters(&mut self.ctx, slot, |_| true);
            self.users.on_leadership_won(&mut self.ctx, &self.slots, slot);
            self.feeds.on_leadership_won(&mut self.ctx, &self.slots, &self.users, slot);
            ListSweeper::on_leadership_won(&mut self.ctx, slot);
            if let Some(epoch) = self.slots.leader_epoch(slot).filter(|_| slot.0 == 0) {
                self.system_accounts.on_leadership_won(&mut self.ctx, epoch);
            }
        }
        while let Some((waiter, outcome)) = self.slots.outcomes.pop_front() {
            let Self { ctx, channels, slots, .. } = self;
            match waiter {
                SlotWaiter::NoWaiter => {}
                SlotWaiter::Call(call) => self.with_calls(|calls, env| calls.on_applied(env, call, &outcome)),
                SlotWaiter::RemoteCall(reply_to) => {
                    ctx.respond(reply_to.shard, ShardResponse::Proposed { call: reply_to.id, outcome: outcome.into() });
                }
                SlotWaiter::LeaderRequest(number) => self.on_request_confirmed(number, &outcome),
                SlotWaiter::Read { read_id } => channels.on_read_confirmed(ctx, slots, read_id, &outcome),
                SlotWaiter::Event { proposal_id } => channels.on_event_applied(ctx, slots, proposal_id, outcome),
                SlotWaiter::AppliedChange { slot, index, change } => self.on_applied_change(slot, index, change),
                SlotWaiter::HookTasks { number } => channels.on_hook_tasks_applied(ctx, number, &outcome),
                SlotWaiter::Pushes { slot, push_seq } => {
                    self.cluster_pusher.on_confirmed(slot, push_seq, outcome == Outcome::Done)
                }
                SlotWaiter::TaskUpdates => self.feeds.on_applied(ctx),
                SlotWaiter::PresenceWatermarks { slot, epoch } => self.on_presence_watermarks(slot, epoch, outcome),
                SlotWaiter::Login { conn, login_id } => {
                    self.users.on_confirmed(ctx, slots, conn, login_id, outcome == Outcome::Done)
                }
                SlotWaiter::SweepPurge { slot, generation, last } => {
                    self.list_sweeper.on_purged(ctx, slot, generation, last)
                }
                SlotWaiter::SweepMemberships { slot, generation } => {
                    self.list_sweeper.on_memberships_updated(ctx, slot, generation, &outcome)
                }
                SlotWaiter::OutboxPart(reply_to) => outbox::respond_to_outbox(ctx, reply_to, &outcome),
                SlotWaiter::Channel { index, activation } => {
                    channels.on_assigned(ctx, slots, index, activation, outcome)
                }
                SlotWaiter::ChannelDeleted { channel, generation } => {
                    self.feeds.on_deletions(&channel);
                    channels.on_delete_applied(ctx, slots, &channel, generation)
                }
                SlotWaiter::Membership { reply_to, uid } => {
                    ctx.respond(
                        reply_to.shard,
                        ShardResponse::Membership { channel: reply_to.id, uid, recorded: outcome == Outcome::Done },
                    );
                }
            }
        }
        for call in core::mem::take(&mut self.outbox.finished_calls) {
            self.with_calls(|calls, env| calls.on_outbox_completed(env, call));
        }
    }

    /// Calls `run` with the API call state and the state machines that API calls use.
    fn with_calls<R>(&mut self, run: impl FnOnce(&mut Calls, &mut CallEnv<'_>) -> R) -> R {
        let unpruned_logs = self.channels.unpruned_log_count();
        let Self { ctx, conns, users, slots, outbox, system_accounts, grants, calls, feeds, interceptors, .. } = self;
        run(
            calls,
            &mut CallEnv {
                ctx,
                slots,
                ids: &mut conns.ids,
                outbox,
                users,
                system_accounts,
                grants,
                feeds,
                interceptors,
                unpruned_logs,
            },
        )
    }

    /// Updates or invalidates cached state after a slot has applied a command. This runs before the proposer of the
    /// command receives its outcome.
    fn on_applied_change(&mut self, slot: SlotId, index: u64, change: AppliedChange) {
        let Self { ctx, users, channels, slots, outbox, .. } = self;
        // In a cluster, only a leader that is ready to serve broadcasts cache invalidations. Changes that it applied
        // before it was ready need no broadcast, because other shards invalidate their caches when the leader announces
        // its new epoch. A standalone node makes no such announcement, so it always broadcasts.
        let should_broadcast = slots.leads(slot) || ctx.config.is_standalone();
        match change {
            AppliedChange::Channel { channel, record, outbox_entry, obsolete_lists } => {
                channels.on_record_changed(ctx, &channel, &record);
                if channel.kind == channel_type::PERSON {
                    users.on_record_changed(ctx, &channel.id, record.flags);
                    // The API call that made the change also broadcasts this invalidation, but that call may already
                    // have ended. The call ID 0 means that no API call waits for this broadcast.
                    if should_broadcast {
                        system::broadcast_invalidation(ctx, 0, &Invalidation::User(channel.id));
                    }
                }
                if let Some(entry) = outbox_entry {
                    outbox.add(ctx, slots, slot, index, entry);
                }
                for (generation, obsolete) in obsolete_lists {
                    self.list_sweeper.add(ctx, slots, slot, generation, obsolete);
                }
            }
            AppliedChange::Deletions { channel, generation, seqs } => {
                self.feeds.on_deletions(&channel);
                channels.remove_deleted_streams(ctx, &channel, generation, Some(&seqs));
                channels.on_messages_deleted(ctx, &channel, (slot, generation));
            }
            AppliedChange::Erasure(channel) => channels.on_messages_erased(&channel),
            AppliedChange::HookTasks(changed) => self.feeds.on_tasks_changed(ctx, slot, changed),
            // The list of system accounts has changed. Reload it, which also sends it to the other shards.
            AppliedChange::System if should_broadcast => self.system_accounts.read(ctx),
            AppliedChange::System => {}
            AppliedChange::Cluster => self.cluster.iter_mut().for_each(|cluster| cluster.read(ctx)),
        }
    }

    fn on_deadline(&mut self) {
        let mut budget = limits::TURN_EVENTS_MAX;
        while budget > 0
            && let Some(timer) = self.ctx.pop_due_timer()
        {
            budget -= 1;
            let Self { ctx, conns, channels, slots, calls, .. } = self;
            match timer {
                Timer::Forwards => ctx.on_forwards_timer(),
                Timer::Conn(id) => conns.on_timer(ctx, id),
                Timer::RecvRetry => ctx.run_queue.push_back(RunKey::RecvRetry),
                Timer::Partition => conns.close_partitioned(ctx),
                Timer::SlotPresence => ctx.run_queue.push_back(RunKey::SlotPresence),
                Timer::Channel(index) => channels.on_timer(ctx, slots, index),
                Timer::Slot(id) => slots.on_timer(ctx, id),
                Timer::Calls => calls.on_timer(ctx),
                Timer::LeaderRequests => ctx.on_requests_timer(),
                Timer::Outbox => self.outbox.on_timer(ctx),
                Timer::Sweep => self.list_sweeper.on_timer(ctx),
                Timer::SystemAccounts => self.system_accounts.on_timer(ctx),
                Timer::Cluster => self.cluster.iter_mut().for_each(|cluster| cluster.on_timer(ctx)),
                Timer::Leases => ctx.wake_lease_waiters(),
                Timer::LeaseGrants => self.on_leases_expired(),
                Timer::Streams => channels.on_stream_timer(ctx, slots),
                Timer::AntiEntropy => self.anti_entropy.on_timer(&mut AntiEntropyEnv { ctx, slots, channels }),
                Timer::Heads => channels.on_heads_timer(ctx, slots),
                Timer::ObsoleteLogs => channels.on_obsolete_timer(ctx),
                Timer::Prune => channels.on_prune_timer(ctx),
                Timer::PruneDelay => channels.on_prune_delay_timer(ctx),
                Timer::HookTasks => channels.on_hook_tasks_timer(),
                Timer::PendingPushes => channels.on_pushes_timer(ctx),
                Timer::PushAccept => self.cluster_pusher.on_timer(ctx, slots),
                Timer::Feeds => self.feeds.on_timer(ctx),
                Timer::Interceptors => self.interceptors.on_timer(ctx),
                Timer::Dirty => channels.on_dirty_timer(ctx, slots),
                Timer::PeerUp => channels.on_peer_up_timer(ctx, slots),
                Timer::Clock => self.clock_monitor.iter_mut().for_each(|monitor| monitor.on_timer(ctx)),
                Timer::Transfers => self.on_transfers_timer(),
                Timer::Shutdown => self.on_shutdown_timer(),
            }
            self.handle_slot_events();
        }
    }

    /// Returns whether this node may serve requests, which requires its configuration to match the state in the cluster
    /// slot. Always `true` on a shard that does not host the cluster slot.
    fn is_admitted(&self) -> bool {
        if self.ctx.has_mutant(Mutant::ServesWithoutAdmission) {
            return true;
        }
        self.cluster.as_ref().is_none_or(|cluster| cluster.is_admitted(&self.slots))
    }

    /// Marks the shard as ready once its slots have started, it can allocate message IDs, it knows the system accounts
    /// and `is_admitted` returns `true`.
    fn check_ready(&mut self) {
        let needs_system_uids = !self.ready && self.slots.is_ready() && self.ctx.system_uids.is_none();
        if needs_system_uids && self.ctx.config.is_standalone() && self.slots.hosts(SlotId(0)) {
            // The system accounts are normally loaded when this shard becomes the leader of slot 0. If the slot has
            // stopped, for example because of corruption, that never happens, so load them here. A cluster does not
            // need this, because another node leads the slot and sends the accounts.
            self.system_accounts.read_if_idle(&mut self.ctx);
        }
        if !self.ready
            && self.slots.is_ready()
            && self.conns.ids.is_ready()
            && self.ctx.system_uids.is_some()
            && self.is_admitted()
        {
            self.ready = true;
            self.ctx.observe(Observation::Ready);
        }
    }
}
