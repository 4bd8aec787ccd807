//! [`Shard`], the entry point of the core. A shard is the part of a node that runs on one thread.
//!
//! A shard consists of *state machines* for connections, users, channels, slots, pushes, API calls and hooks. They make
//! all protocol decisions. This module only routes inputs, storage completions and timers to them, and collects their
//! outputs.
//!
//! The *driver* is the code that owns the shard and performs its I/O: the production runtime or the simulator. A *turn*
//! is one round of running the state machines that have work, up to a limit on the number of events.

mod clock;
mod counters;
mod dispatch;
mod drain;
mod health;
mod in_flight;
mod inject;
mod leader_requests;
mod leases;
mod levels;
pub mod limits;
mod link_gate;
mod members;
mod metrics;
mod moves;
mod peers;
mod read_batches;
mod replicas;
mod settings;
mod shutdown;
mod state_machine;
mod topology;
mod transfer;
mod view;
mod waiters;

pub(crate) use counters::ShardCounters;
pub use in_flight::InFlightCounts;
pub(crate) use levels::UpgradePersist;
pub use view::ShardView;
pub(crate) use waiters::ShardTimer;

use crate::call::{CallEnv, CallInput, Caller, Calls, OutboundBatches};
use crate::channel::Channels;
use crate::channel::dirty;
use crate::chat::ChatState;
use crate::chat::members::notices::Notices;
use crate::cluster::bulk_sync::BulkSync;
use crate::cluster::clock_monitor::ClockMonitor;
use crate::cluster::controller::Controller;
use crate::cluster::health::HealthMonitor;
use crate::cluster::slot_move::Mover;
use crate::cluster::store_check::StoreCheck;
use crate::config::{BootInfo, ShardConfig, TimerKind};
use crate::conn::Conns;
use crate::ctx::{Ctx, PersistWaiter, TimerState};
use crate::error::{BootError, Refusal};
use crate::hook::Feeds;
use crate::hook::intercept::Interceptors;
use crate::ids::{ConnId, SlotId, channel_type};
use crate::input::Input;
use crate::instrument::Site;
use crate::link::Item;
use crate::observation::Observation;
use crate::output::Output;
use crate::pusher::Pusher;
use crate::rng::{RngStream, Seed};
use crate::router::Router;
use crate::shard_msg::{Invalidation, ShardResponse};
use crate::slot::cluster::ClusterSlot;
use crate::slot::grants::LeaseGrants;
use crate::slot::outbox::{self, Outbox};
use crate::slot::sweep::ListSweeper;
use crate::slot::{SlotWaiter, Slots};
use crate::system::{self, SystemAccounts};
use crate::tables::{AppliedChange, Outcome};
use crate::time::{Instant, Now};
use crate::timeline::Timeline;
use crate::user::{Kick, Users};
use alloc::vec::Vec;

/// One shard of a node. It holds all protocol state and performs no I/O.
///
/// A driver passes inputs to [`Self::handle`], drains [`Self::poll_output`], and waits until the next input or the time
/// returned by [`Self::poll_timeout`].
#[derive(Clone, Debug)]
pub struct Shard {
    ctx: Router,
    conns: Conns,
    users: Users,
    channels: Channels,
    pusher: Pusher,
    slots: Slots,
    /// The slot that stores the cluster's identity and shared settings, if this shard owns it.
    cluster: Option<ClusterSlot>,
    /// Changes the topology. Only the shard of the cluster slot has one.
    controller: Option<Controller>,
    topology_timers: topology::TopologyTimers,
    /// Decides on the node's time. Only shard 0 has one.
    clock_monitor: Option<ClockMonitor>,
    store_check: StoreCheck,
    link_gate: link_gate::LinkGate,
    health: HealthMonitor,
    calls: Calls,
    outbound_batches: OutboundBatches,
    inbound_batches: read_batches::InboundBatches,
    chat: ChatState,
    bulk_sync: BulkSync,
    mover: Mover,
    outbox: Outbox,
    list_sweeper: ListSweeper,
    system_accounts: SystemAccounts,
    /// The cache leases that this shard has granted to other nodes.
    grants: LeaseGrants,
    /// The pending events for webhooks and other hook receivers.
    feeds: Feeds,
    interceptors: Interceptors,
    /// Reusable buffer for the items of a received peer frame.
    link_items: Vec<Item>,
    /// Whether an input has been handled since the last flush in `poll_output`.
    needs_flush: bool,
    /// Whether startup has finished.
    ready: bool,
    /// The end of the shutdown grace period, or `None` if shutdown has not started.
    shutdown_deadline: Option<Instant>,
    shutdown_timer: TimerState,
    shutdown_flush: shutdown::ShutdownFlush,
    transfers: transfer::Transfers,
}

impl Shard {
    /// Creates a shard and queues the loads that restore its state from the store.
    ///
    /// # Errors
    /// Returns a [`BootError`] if the node ID, shard index, shard count, slot count or incarnation is out of range,
    /// if the topology is invalid, or if the data needs an unsupported feature level.
    ///
    /// # Panics
    /// Panics if `config.shard_msg_credit` is 0.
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
        if config.topology.as_ref().is_some_and(|t| !t.is_valid() || t.cluster_slot() != SlotId(config.slots)) {
            return Err(BootError::InvalidTopology);
        }
        // Shard addresses contain the node ID and the incarnation, but not the store.
        let own_record = config.admitted_nodes().find(|record| record.replica.store == boot.store);
        if let Some(record) = own_record.filter(|record| boot.incarnation < record.incarnation_min) {
            return Err(BootError::IncarnationTooLow(boot.incarnation.0, record.incarnation_min.0));
        }
        let level = config.levels.stored.max(config.levels.initial);
        if level > config.levels.supported {
            return Err(BootError::UnsupportedLevel(level, config.levels.supported));
        }
        assert!(config.shard_msg_credit > 0, "shard_msg_credit must be at least 1");
        let mut hash_rng = RngStream::fork(&seed.jitter, "hash");
        let salt = config.hash_salt;
        let mut next_hash_seed = move || hash_rng.u64() ^ salt;
        let election_rng = RngStream::fork(&seed.jitter, "election");
        let hash_seed = next_hash_seed();
        let mut ctx = Router::new(Ctx::new(config, boot, now, hash_seed, election_rng), hash_seed);
        if level > ctx.feature_level() {
            ctx.store_feature_level(level, PersistWaiter::SyncOnly);
        }
        let conns = Conns::boot(&mut ctx, RngStream::fork(&seed.keys, "session"), next_hash_seed());
        let users = Users::new(ctx.config.user_limits, ctx.config.slots, next_hash_seed());
        let hash_seeds = [next_hash_seed(), next_hash_seed(), next_hash_seed()];
        let mut channels = Channels::new(&ctx.config, hash_seeds);
        let slots = Slots::boot(&mut ctx);
        channels.boot(&mut ctx);
        Ok(Self {
            cluster: ClusterSlot::boot(&mut ctx),
            controller: Controller::boot(&ctx),
            topology_timers: topology::TopologyTimers::default(),
            clock_monitor: ClockMonitor::boot(&mut ctx),
            store_check: StoreCheck::boot(&mut ctx),
            link_gate: link_gate::LinkGate::default(),
            health: HealthMonitor::boot(&mut ctx),
            feeds: Feeds::new(&ctx),
            pusher: Pusher::new(ctx.config.slots),
            interceptors: Interceptors::default(),
            ctx,
            conns,
            users,
            channels,
            slots,
            calls: Calls::default(),
            outbound_batches: OutboundBatches::default(),
            inbound_batches: read_batches::InboundBatches::default(),
            chat: ChatState::default(),
            bulk_sync: BulkSync::default(),
            mover: Mover::default(),
            outbox: Outbox::default(),
            list_sweeper: ListSweeper::default(),
            system_accounts: SystemAccounts::default(),
            grants: LeaseGrants::default(),
            link_items: Vec::new(),
            needs_flush: true,
            ready: false,
            shutdown_deadline: None,
            shutdown_timer: TimerState::default(),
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

    /// Makes the shard measure the run time of its handlers with `stopwatch`, which returns a monotonic time in
    /// nanoseconds. The readings affect only the metrics, so the shard stays deterministic.
    #[must_use]
    pub fn with_stopwatch(mut self, stopwatch: fn() -> u64) -> Self {
        self.ctx.pools.stopwatch = Some(stopwatch);
        self
    }

    /// Handles one input at time `now`. Never fails, and never panics on untrusted bytes. A shard that has halted after
    /// a fatal storage error ignores all inputs.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.ctx.set_time(now);
        self.ctx.counters.shard.inputs += 1;
        if self.ctx.halted {
            return;
        }
        self.needs_flush = true;
        self.ctx.io.has_injected_backpressure = self.ctx.instruments.inject(Site::WriteQueueFull, None);
        // If work is already queued, handle the input but do not run a turn, and leave that to `poll_output`. For
        // example, the delivery to a large group causes thousands of RECVACK inputs. If each of them ran a turn, the
        // next one would have to wait for a full turn of that delivery.
        let has_backlog = self.ctx.backlog() > 0;
        if !matches!(input, Input::Deadline) {
            self.ctx.run_queue.charge_input();
        }
        match input {
            Input::ConnOpened { conn, transport, peer } => self.conns.open(&mut self.ctx, conn, transport, peer.ip()),
            Input::ConnReceived { conn, bytes } => self.conns.on_received(&mut self.ctx, conn, bytes),
            Input::ConnDrained { conn, bytes } => self.conns.on_drained(&mut self.ctx, conn, bytes),
            Input::ConnClosed { conn, .. } => self.conns.on_closed(&mut self.ctx, conn),
            Input::ShardMsg { from, msg } => self.on_shard_msg(self.ctx.me().with_shard(from), msg),
            Input::Completed { op, completion } => self.on_completed(op, completion),
            Input::Call { call, request } => self.on_call(call, request),
            Input::PeerUp { peer } => self.on_link_connected(peer),
            Input::PeerDown { node, incarnation, end } => self.on_link_disconnected(node, incarnation, end),
            Input::PeerFrame { node, incarnation, frame } => self.on_link_frame(node, incarnation, frame),
            Input::DiskSpace { low } => {
                self.ctx.disk.set_space_low(low);
                self.report_soon();
            }
            Input::Topology(topology) => self.learn_topology(topology),
            Input::DataCorrupt => self.ctx.report_corruption(),
            Input::HookCompleted { id, result } => {
                if !self.interceptors.on_result(&mut self.ctx, id, &result)
                    && !self.users.on_jwt_checked(&mut self.ctx, &mut self.slots, id, &result)
                {
                    self.feeds.on_result(&mut self.ctx, id, &result);
                }
            }
            Input::Hooks(config) => self.set_hooks(*config),
            Input::Limits(limits) => {
                self.conns.set_limits(&mut self.ctx, limits);
                self.bulk_sync.set_rate(&mut self.ctx, limits.sync_rate);
                if core::mem::replace(&mut self.ctx.config.user_limits, limits.user) != limits.user {
                    self.users.set_limits(&mut self.ctx, limits.user);
                    self.conns.reset_rate_limits(now.mono);
                }
            }
            Input::Deadline => self.on_deadline(),
            Input::Drain => self.start_drain(),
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
        while self.needs_flush && !self.ctx.halted {
            self.needs_flush = false;
            self.slots.inject_resignation(&mut self.ctx);
            self.handle_slot_events();
            self.run_turn();
            if self.outbound_batches.has_queued() {
                // The batches for this shard then share the confirmations of this turn.
                self.outbound_batches.flush(&mut self.ctx);
                self.run_turn();
            }
            self.confirm_leadership();
            self.outbound_batches.flush(&mut self.ctx);
            self.ctx.run_queue.on_flush();
            self.pusher.flush(&mut self.ctx, &self.slots, &self.users);
            self.channels.flush(&mut self.ctx, &mut self.slots);
            if self.shutdown_deadline.is_some() && !self.transfers.is_delaying_shutdown() {
                self.flush_for_shutdown();
            }
            self.bulk_sync.take_lagging(&mut self.ctx, &self.slots, &mut self.channels);
            self.slots.flush_batches(&mut self.ctx);
            self.slots.start_confirm_rounds(&mut self.ctx);
            self.slots.delete_drained(&mut self.ctx, |ctx, slot| self.channels.uses_slot(ctx, slot));
            self.conns.flush(&mut self.ctx);
            self.ctx.close_runs();
            // A turn returns the shard's own credit only if it runs out of work, and under overload none does. Loopback
            // messages precede the run queue, so with new credit after every turn they could keep it from running.
            if self.ctx.run_queue.try_start_pass() {
                self.ctx.return_credit_to_self();
            }
            self.ctx.return_credit_to_others();
            self.ctx.flush_links();
            // A link to another node has capacity again, so resume the Raft groups that were paused. That causes new
            // work, and may fill and drain the link once more, so flush again instead of waiting for the next input.
            if self.ctx.take_drained() {
                let Self { ctx, channels, slots, .. } = self;
                slots.resume(ctx);
                channels.resume_paused(ctx, slots);
                self.needs_flush = true;
                continue;
            }
            self.ctx.flush_store();
            self.store_check.flush(&mut self.ctx);
            self.health.flush(&mut self.ctx);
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
        let has_work = self.ctx.backlog() > 0 || self.outbound_batches.has_queued();
        if has_work || self.ctx.routes().has_changed() || self.slots.needs_another_turn() {
            return Some((self.ctx.now.mono, TimerKind::Run));
        }
        self.ctx.next_timeout()
    }

    /// Returns whether the shard accepts new work: bytes from clients, new connections and API calls. The driver must
    /// pass all other inputs even if this is `false`.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.ready && !self.ctx.halted && self.ctx.backlog() < limits::RUN_QUEUE_THRESHOLD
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

    /// Starts the leadership confirmations that are due. A sole voter confirms at once, so its waiters continue in the
    /// current turn and their writes join the current batch.
    fn confirm_leadership(&mut self) {
        self.slots.start_confirm_rounds(&mut self.ctx);
        if !self.slots.outcomes.is_empty() {
            self.handle_slot_events();
            self.run_turn();
        }
    }

    /// Runs one turn: runs the state machines that have work, until none has any or `PageSizes::turn` events have been
    /// processed.
    fn run_turn(&mut self) {
        let mut budget = self.ctx.config.page_sizes.turn as usize;
        if self.ctx.backlog() > 0 && self.ctx.instruments.inject(Site::TurnShortened, None) {
            budget = 1;
        }
        while budget > 0 {
            if self.ctx.routes().has_changed() {
                self.on_routes_changed();
            } else if let Some(msg) = self.ctx.pop_loopback() {
                let me = self.ctx.me();
                self.on_shard_msg(me, msg);
                self.ctx.instruments.count_events(1);
                budget -= 1;
            } else if let Some(key) = self.ctx.run_queue.pop_front() {
                let events = self.run(key).max(1);
                self.ctx.run_queue.charge(key, events);
                self.ctx.instruments.count_events(events);
                budget = budget.saturating_sub(events);
            } else if !self.ctx.return_credit_to_self() {
                break;
            }
        }
        self.spend_push_budget();
        self.announce_verified_settings();
        self.check_ready();
        self.start_waiting_requests();
    }

    /// Runs the push queues for as long as the payloads of large SENDs have taken. These are decoded outside a turn, so
    /// they would otherwise take almost all time from the deliveries.
    fn spend_push_budget(&mut self) {
        while self.ctx.run_queue.has_push_budget() && !self.ctx.routes().has_changed() {
            if let Some(msg) = self.ctx.pop_loopback() {
                self.on_shard_msg(self.ctx.me(), msg);
                self.ctx.run_queue.charge_push_budget(1);
            } else if let Some(key) = self.ctx.run_queue.pop_push_queue() {
                let events = self.run(key).max(1);
                self.ctx.run_queue.charge_push_budget(events);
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
        let finished_calls = self.outbox.finished_calls.len() + self.chat.notices.finished_calls.len();
        if slot_changes + slots.outcomes.len() + finished_calls > 0 || slots.has_replica_events() {
            self.dispatch_slot_events();
        }
    }

    fn dispatch_slot_events(&mut self) {
        for slot in core::mem::take(&mut self.slots.leadership_lost) {
            self.announce_leadership(slot);
            self.channels.on_slot_lost(&mut self.ctx, &mut self.slots, slot);
            self.channels.return_waiting_sends(&mut self.ctx, &self.slots);
            self.outbox.on_leadership_lost(slot);
            self.chat.notices.on_leadership_lost(&self.ctx, slot);
            self.users.on_leadership_lost(&self.ctx, &mut self.slots, slot);
            self.feeds.on_leadership_lost(&mut self.ctx, slot);
            self.list_sweeper.on_leadership_lost(slot);
            self.transfers.on_leadership_lost(slot);
            if slot.0 == 0 {
                for call in self.system_accounts.on_leadership_lost() {
                    self.resume_call(call, CallInput::Aborted(Refusal::Timeout));
                }
            }
            self.bulk_sync.on_leadership_lost(slot);
        }
        for slot in core::mem::take(&mut self.slots.restored) {
            match self.cluster.as_mut().filter(|cluster| cluster.id() == slot) {
                Some(cluster) => cluster.read(&mut self.ctx),
                None => self.channels.on_slot_restored(&mut self.ctx, slot),
            }
        }
        for (slot, follower) in core::mem::take(&mut self.slots.restored_followers) {
            self.channels.on_peer_up(&mut self.ctx, &mut self.slots, follower);
            self.bulk_sync.on_missed(&mut self.ctx, &self.slots, slot, follower);
        }
        for slot in core::mem::take(&mut self.slots.leadership_won) {
            self.mover.wake(&mut self.ctx);
            if let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.id() == slot) {
                cluster.on_leadership_won(&mut self.ctx, &mut self.slots);
                self.controller.iter_mut().for_each(|controller| controller.on_leadership_won(self.ctx.now.mono));
                self.wake_controller();
                continue;
            }
            self.announce_leadership(slot);
            self.users.on_leadership_won(&mut self.ctx, &self.slots, slot);
            if let Some(epoch) = self.slots.authority_epoch(slot).filter(|_| slot.0 == 0) {
                self.system_accounts.on_leadership_won(&mut self.ctx, epoch);
            }
            // A stopped slot does no background work.
            if self.slots.has_stopped(slot) {
                continue;
            }
            self.outbox.on_leadership_won(&mut self.ctx, slot);
            dirty::query_voters(&mut self.ctx, &self.slots, slot, |_| true);
            self.feeds.on_leadership_won(&mut self.ctx, &self.slots, &self.users, slot);
            ListSweeper::on_leadership_won(&mut self.ctx, slot);
            self.chat.index_pass.on_leadership_won(&mut self.ctx, slot);
            Notices::on_leadership_won(&mut self.ctx, slot);
            self.bulk_sync.on_leadership_won(&mut self.ctx, &self.slots, slot);
        }
        while let Some((waiter, outcome)) = self.slots.outcomes.pop_front() {
            if self.ctx.instruments.is_enabled() {
                self.slots.check_confirmation(&waiter, &outcome);
            }
            let Self { ctx, channels, slots, .. } = self;
            match waiter {
                SlotWaiter::NoWaiter => {}
                SlotWaiter::Call(call) => self.resume_call(call, CallInput::Applied(outcome)),
                SlotWaiter::Calls(calls) => {
                    calls.into_iter().for_each(|call| self.resume_call(call, CallInput::Applied(outcome.clone())));
                }
                SlotWaiter::RemoteCall(reply_to) => {
                    ctx.respond(reply_to.shard, ShardResponse::Proposed { call: reply_to.id, outcome: outcome.into() });
                }
                SlotWaiter::LeaderRequest(number) => self.on_request_confirmed(number, &outcome),
                SlotWaiter::Read { read_id } => channels.on_read_confirmed(ctx, slots, read_id, &outcome),
                SlotWaiter::ReadBatch { batch, slot } => self.on_read_batch_confirmed(batch, slot, &outcome),
                SlotWaiter::Event { proposal_id } => channels.on_event_applied(ctx, slots, proposal_id, outcome),
                SlotWaiter::AppliedChange { slot, index, change } => self.on_applied_change(slot, index, change),
                SlotWaiter::HookTasks { number } => channels.on_hook_tasks_applied(ctx, number, &outcome),
                SlotWaiter::Pushes { slot, push_seq } => {
                    self.pusher.on_confirmed(slot, push_seq, outcome == Outcome::Done)
                }
                SlotWaiter::Controller(number) => self.on_controller_outcome(number, &outcome),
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
                    channels.on_create_applied(ctx, slots, index, activation, outcome)
                }
                SlotWaiter::Memberships(requesters) => {
                    let recorded = outcome == Outcome::Done;
                    for (reply_to, uid) in requesters {
                        ctx.respond(reply_to.shard, ShardResponse::Membership { channel: reply_to.id, uid, recorded });
                    }
                }
            }
        }
        self.outbox.finished_calls.append(&mut self.chat.notices.finished_calls);
        for call in core::mem::take(&mut self.outbox.finished_calls) {
            self.resume_call(call, CallInput::Outbox);
        }
        self.on_replica_events();
    }

    fn resume_call(&mut self, call: u64, input: CallInput) {
        self.with_calls(|calls, env| calls.resume(env, call, input));
    }

    /// Calls `run` with the API call state and the state machines that API calls use.
    fn with_calls<R>(&mut self, run: impl FnOnce(&mut Calls, &mut CallEnv<'_>) -> R) -> R {
        let unpruned_logs = self.channels.unpruned_log_count();
        let Self { ctx, conns, users, slots, outbox, system_accounts, grants, calls, feeds, interceptors, .. } = self;
        run(
            calls,
            &mut CallEnv {
                call: 0,
                caller: Caller::Spawned,
                spawned: Vec::new(),
                batches: &mut self.outbound_batches,
                ctx,
                slots,
                ids: &mut conns.ids,
                outbox,
                users,
                system_accounts,
                grants,
                feeds,
                interceptors,
                chat: &mut self.chat,
                changes: &self.channels.changes,
                pusher: &self.pusher,
                unpruned_logs,
            },
        )
    }

    /// Updates or invalidates cached state after a slot has applied a command. This runs before the proposer of the
    /// command receives its outcome.
    fn on_applied_change(&mut self, slot: SlotId, index: u64, change: AppliedChange) {
        let Self { ctx, users, channels, slots, outbox, .. } = self;
        // Only a leader that is ready to serve broadcasts cache invalidations. Changes that it applied before it was
        // ready need no broadcast, because other shards invalidate their caches when the leader announces its epoch.
        let should_broadcast = slots.authority_epoch(slot).is_some();
        match change {
            AppliedChange::Channel { channel, record, delta, outbox_entry, obsolete_lists, hook_tasks, has_notice } => {
                if has_notice && slots.leads(slot) {
                    self.chat.notices.add(ctx, &channel);
                }
                channels.on_member_delta(ctx, &channel, &record, &delta);
                channels.on_record_changed(&channel, &record);
                channels.reauthorize_subscribers(ctx, &channel, &record);
                self.feeds.on_record_changed(&channel);
                self.feeds.on_tasks_changed(ctx, slot, hook_tasks);
                if channel.kind == channel_type::PERSON {
                    users.on_record_changed(&channel.id, record.flags);
                    self.pusher.on_user_changed(&channel.id);
                    if record.flags.ban {
                        users.revoke(ctx, slot, index, &channel.id, &Kick::BAN);
                    }
                    // The API call that made the change also broadcasts this invalidation, but that call may already
                    // have ended. The call ID 0 means that no API call waits for this broadcast.
                    if should_broadcast {
                        system::broadcast_invalidation(ctx, 0, &Invalidation::User(channel.id));
                    }
                }
                if let Some(entry) = outbox_entry {
                    outbox.add(ctx, slots, slot, index, *entry);
                }
                for (generation, obsolete) in obsolete_lists {
                    self.list_sweeper.add(ctx, slots, slot, generation, obsolete);
                }
            }
            AppliedChange::Deletions { channel, generation, seqs, queued_ids } => {
                system::broadcast_deleted_ids(ctx, queued_ids);
                self.feeds.on_deletions(&channel);
                channels.remove_deleted_streams(ctx, &channel, &seqs);
                channels.changes.record(&channel);
                channels.on_messages_deleted(ctx, &channel, (slot, generation));
            }
            AppliedChange::Update(update) => {
                let recalled_id = update.revision.is_recalled.then_some(update.message_id);
                system::broadcast_deleted_ids(ctx, recalled_id.into_iter().collect());
                channels.on_message_updated(ctx, &update);
                self.feeds.on_message_updated(ctx, slot, (&update.channel, update.seq), update.tasks);
            }
            AppliedChange::Token { uid, flag, is_master } => {
                if let Some(kick) = Kick::for_token(ctx, &uid, flag, is_master) {
                    users.revoke(ctx, slot, index, &uid, &kick);
                }
            }
            AppliedChange::TokensCleared(uid, flags) => users.on_tokens_cleared(ctx, slot, index, &uid, flags),
            AppliedChange::Logout(logout) => users.on_logout(ctx, slot, index, &logout),
            AppliedChange::LoginsRevoked(uid, flags, logouts) => {
                let kick = Kick::for_logout(ctx, flags, *logouts);
                users.revoke(ctx, slot, index, &uid, &kick);
            }
            AppliedChange::Erasure(channel) => channels.on_messages_erased(&channel),
            AppliedChange::HookTasks(changed) => self.feeds.on_tasks_changed(ctx, slot, changed),
            AppliedChange::HookBatches(batches) => self.feeds.on_batches_added(ctx, slot, &batches),
            // The list of system accounts has changed. Reload it, which also sends it to the other shards.
            AppliedChange::System if should_broadcast => self.system_accounts.read(ctx),
            AppliedChange::System => {}
            AppliedChange::Target(target) => self.mover.on_target_applied(ctx, slot, *target),
            AppliedChange::Cluster => self.cluster.iter_mut().for_each(|cluster| cluster.read(ctx)),
            AppliedChange::Topology(topology) => self.on_topology_applied(slot, topology),
        }
    }

    /// Returns whether this node may serve requests, which requires its configuration to match the state in the cluster
    /// slot. Always `true` on a shard that does not host the cluster slot.
    fn is_admitted(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.is_admitted(&self.slots))
    }

    /// Marks the shard as ready once its slots have started, it can allocate message IDs, it knows the system accounts
    /// and `is_admitted` returns `true`.
    fn check_ready(&mut self) {
        if !self.ready
            && self.slots.is_ready()
            && self.conns.ids.is_ready()
            && self.ctx.system_uids().is_some()
            && self.is_admitted()
        {
            self.ready = true;
            self.ctx.observe(Observation::Ready);
            self.report_soon();
        }
    }
}
