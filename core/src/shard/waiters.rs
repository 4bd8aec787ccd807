//! Routes due timers, completed storage operations and run keys to their subsystems, which dispatch them further.

use super::Shard;
use crate::call::CallInput;
use crate::channel::limits::PREFETCH_CHANNELS;
use crate::cluster::bulk_sync::SyncEnv;
use crate::config::TimerKind;
use crate::ctx::{LoadWaiter, OpResult, PersistWaiter, RunKey, Timer};
use crate::error::StoreFault;
use crate::ids::OpId;
use crate::input::Completion;
use crate::observation::Observation;
use crate::router::CreditRun;
use crate::slot::{SlotEnv, SlotLoad};
use crate::store::QueryResult;
use alloc::vec::Vec;

/// A timer of the shard itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardTimer {
    /// Advances slot leadership transfers.
    Transfers,
    /// The next deadline of a graceful shutdown.
    Shutdown,
    /// Sends the shard's report to the controllers.
    Report,
    /// Runs the controller.
    Controller,
    /// Sends the topology to the nodes that have missed it.
    ResendTopology,
    /// The deadline of the oldest batch of reads that this shard serves.
    ReadBatches,
}

impl ShardTimer {
    /// Returns the kind of deadline that the driver sees.
    pub const fn kind(self) -> TimerKind {
        if matches!(self, Self::Shutdown) { TimerKind::Shutdown } else { TimerKind::Slot }
    }
}

impl Shard {
    /// Runs one state machine and returns the number of events that it processed.
    pub(super) fn run(&mut self, key: RunKey) -> usize {
        let Self { ctx, conns, users, channels, slots, .. } = self;
        let events = match key {
            RunKey::Conn(key) => return key.dispatch(ctx, conns),
            RunKey::Channel(key) => return key.dispatch(ctx, channels, slots),
            RunKey::Pusher(key) => return key.dispatch(ctx, &mut self.pusher, slots, users),
            RunKey::Router(key) => return key.dispatch(ctx, |ctx, conn| conns.next_retry_id(ctx, conn)),
            RunKey::Credit(key) => return self.serve_credit_waiters(key),
            // These two subsystems may submit commands to slots.
            RunKey::Hook(key) => key.dispatch(ctx, &mut self.feeds, slots),
            RunKey::User(key) => key.dispatch(ctx, users, slots),
        };
        self.handle_slot_events();
        events
    }

    /// Runs each waiter of a credit window at most once, oldest first, until the credit is used up. Returns the number
    /// of processed events.
    ///
    /// The credit limits this work, and the turn does not. Waiters that remained although credit is left would keep
    /// it from the API calls, which cannot wait.
    fn serve_credit_waiters(&mut self, key: CreditRun) -> usize {
        let mut events = 0;
        for _ in 0..self.ctx.start_serving(key) {
            let Some(waiter) = self.ctx.take_credit_waiter(key) else { break };
            events += self.run(waiter).max(1);
        }
        self.ctx.finish_serving(key);
        events
    }

    pub(super) fn on_deadline(&mut self) {
        for _ in 0..self.ctx.config.page_sizes.turn {
            let Some(timer) = self.ctx.pop_due_timer() else { return };
            self.ctx.instruments.count_events(1);
            self.on_timer(timer);
            self.handle_slot_events();
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        let Self { ctx, conns, channels, slots, .. } = self;
        match timer {
            Timer::Conn(timer) => timer.dispatch(ctx, conns),
            Timer::Router(timer) => timer.dispatch(ctx),
            Timer::User(timer) => timer.dispatch(ctx),
            Timer::Channel(timer) => timer.dispatch(ctx, channels, slots),
            Timer::Slot(timer) => {
                for call in timer.dispatch(self.slot_env()) {
                    self.resume_call(call, CallInput::Invalidated);
                }
            }
            Timer::Call(timer) => self.with_calls(|calls, env| timer.dispatch(calls, env)),
            Timer::BulkSync(_) => self.bulk_sync.on_timer(&mut SyncEnv { ctx, slots, channels }),
            Timer::Move(_) => self.on_moves_timer(),
            Timer::System(timer) => self.system_accounts.on_timer(ctx, timer),
            Timer::Pusher(timer) => timer.dispatch(ctx, &mut self.pusher, slots),
            Timer::Hook(timer) => timer.dispatch(ctx, &mut self.feeds, &mut self.interceptors),
            Timer::Clock(timer) => self.clock_monitor.iter_mut().for_each(|monitor| monitor.on_timer(ctx, timer)),
            Timer::StoreCheck(timer) => self.store_check.on_timer(ctx, timer),
            Timer::Health(timer) => self.on_health_timer(timer),
            Timer::Shard(ShardTimer::Transfers) => self.on_transfers_timer(),
            Timer::Shard(ShardTimer::Shutdown) => self.on_shutdown_timer(),
            Timer::Shard(ShardTimer::Report) => self.on_report_timer(),
            Timer::Shard(ShardTimer::Controller) => self.on_controller_timer(),
            Timer::Shard(ShardTimer::ResendTopology) => self.on_resend_topology_timer(),
            Timer::Shard(ShardTimer::ReadBatches) => self.on_read_batches_timer(),
        }
    }

    pub(super) fn on_completed(&mut self, op: OpId, completion: Completion) {
        match self.ctx.complete_op(op, completion) {
            OpResult::Persisted(waiters) => {
                let mut rest = waiters.into_iter();
                while !rest.as_slice().is_empty() {
                    self.channels.prefetch_for_writes(rest.as_slice());
                    rest.by_ref().take(PREFETCH_CHANNELS).for_each(|w| self.on_persisted(w));
                }
            }
            OpResult::Loaded(loaded) => {
                let mut rest = loaded.into_iter();
                while !rest.as_slice().is_empty() {
                    self.channels.prefetch_for_loads(rest.as_slice());
                    rest.by_ref().take(PREFETCH_CHANNELS).for_each(|(w, results)| self.on_loaded(w, Some(results)));
                }
            }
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
            PersistWaiter::Conn(write) => write.dispatch(ctx, conns),
            PersistWaiter::Channel(write) => write.dispatch(ctx, channels, slots),
            PersistWaiter::Slot(write) => write.dispatch(ctx, slots),
            PersistWaiter::BulkSync(write) => {
                self.bulk_sync.on_persisted(&mut SyncEnv { ctx, slots, channels }, &write)
            }
            PersistWaiter::Clock(write) => {
                if let Some(monitor) = &mut self.clock_monitor {
                    monitor.on_saved(ctx, write);
                }
            }
            PersistWaiter::StoreCheck(write) => self.store_check.on_saved(ctx, write),
            PersistWaiter::Upgrade(write) => write.respond(ctx),
            PersistWaiter::SyncOnly => {}
        }
    }

    /// Passes the results of a load to the subsystem of `waiter`. `results` is `None` if the load failed.
    fn on_loaded(&mut self, waiter: LoadWaiter, results: Option<Vec<QueryResult>>) {
        let results = results.and_then(|results| self.inject_load_failure(&waiter, results));
        let Self { ctx, conns, users, channels, slots, .. } = self;
        match waiter {
            LoadWaiter::Conn(load) => load.dispatch(ctx, conns, results).unwrap_or_else(|fault| self.halt(fault)),
            LoadWaiter::User(load) => load.dispatch(ctx, users, slots, results),
            LoadWaiter::Channel(load) => {
                // An earlier load of this batch may have let a slot apply a stream event. Dispatch that outcome first,
                // so that a read sees buffered stream text that matches the stored events.
                self.handle_slot_events();
                load.dispatch(&mut self.ctx, &mut self.channels, &mut self.slots, results);
            }
            LoadWaiter::Slot(load) => {
                let is_cluster_load = matches!(load, SlotLoad::Cluster);
                if let Some(dirty) = load.dispatch(self.slot_env(), results) {
                    self.channels.on_dirty_loaded(&mut self.ctx, &mut self.slots, dirty);
                }
                if is_cluster_load {
                    self.on_cluster_rows_loaded();
                }
            }
            LoadWaiter::Call(load) => self.with_calls(|calls, env| load.dispatch(calls, env, results)),
            LoadWaiter::BulkSync(load) => {
                self.bulk_sync.on_loaded(&mut SyncEnv { ctx, slots, channels }, &load, results)
            }
            LoadWaiter::Move(load) => self.mover.on_loaded(ctx, &load, results),
            LoadWaiter::System(load) => {
                if let Some((invalidation, waiting_calls)) = self.system_accounts.on_rows(ctx, load, results) {
                    for call in waiting_calls {
                        self.resume_call(call, CallInput::SystemUids(invalidation.clone()));
                    }
                }
            }
            LoadWaiter::Pusher(load) => load.dispatch(ctx, &mut self.pusher, results),
            LoadWaiter::StoreCheck(_) => self.store_check.on_loaded(ctx, results),
            LoadWaiter::Hook(load) => load.dispatch(ctx, &mut self.feeds, results),
            LoadWaiter::Clock(load) => {
                if let Some(Err(fault)) = self.clock_monitor.as_mut().map(|clock| clock.on_loaded(ctx, load, results)) {
                    self.halt(fault);
                }
            }
        }
    }

    fn slot_env(&mut self) -> SlotEnv<'_> {
        let Self { ctx, slots, cluster, outbox, list_sweeper, grants, .. } = self;
        SlotEnv { ctx, slots, cluster: cluster.as_mut(), outbox, list_sweeper, grants }
    }
}
