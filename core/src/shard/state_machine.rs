//! Implements [`StateMachine`], the interface that the runtime drives, for [`Shard`].

use super::Shard;
use crate::ids::{ConnId, NodeId, SlotId};
use crate::input::Input;
use crate::output::Output;
use crate::route::Route;
use crate::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use crate::status::{ClusterReport, ConnStats, SlotReport};
use crate::time::{Instant, Now};
use crate::timeline::TimelineSnapshot;
use alloc::vec::Vec;

impl StateMachine for Shard {
    #[inline]
    fn handle(&mut self, now: Now, input: Input) {
        Self::handle(self, now, input);
    }

    #[inline]
    fn poll_output(&mut self) -> Option<Output> {
        Self::poll_output(self)
    }

    #[inline]
    fn poll_timeout(&self) -> Option<Instant> {
        Self::poll_timeout(self).map(|(at, _)| at)
    }

    #[inline]
    fn wants_input(&self) -> bool {
        Self::wants_input(self)
    }

    #[inline]
    fn read_capacity(&self, conn: ConnId) -> usize {
        Self::read_capacity(self, conn)
    }

    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        Self::oldest_unauthenticated(self)
    }

    #[inline]
    fn state(&self) -> LifecycleState {
        let view = self.view();
        LifecycleState {
            ready: view.is_connected(),
            health: view.health(),
            member: view.member_state(),
            feature_level: self.ctx.feature_level(),
            stopped: view.is_stopped(),
            drain: self.drain_state(),
            rejects_logins: self.conns.is_partitioned() || self.conns.login_rejection(&self.ctx).is_some(),
            cluster_mismatch: self.cluster.as_ref().is_some_and(|cluster| cluster.join_error().is_some()),
        }
    }

    fn metrics(&self) -> MetricsSnapshot {
        self.view().metrics()
    }

    fn timeline(&self, from: u64) -> Option<TimelineSnapshot> {
        self.ctx.timeline.snapshot(from)
    }

    fn routes(&self) -> Vec<Route> {
        self.view().routes().iter().map(|(_, route)| route).collect()
    }

    fn withdrawn_peers(&self) -> Vec<NodeId> {
        self.health.withdrawn_peers(&self.ctx)
    }

    fn slot_reports(&self) -> Vec<SlotReport> {
        let report = |slot| {
            let out_of_sync = self.bulk_sync.out_of_sync(&self.ctx, &self.slots, slot).collect();
            self.slots.report(&self.ctx, slot, self.transfers.target(slot), out_of_sync, self.move_progress(slot))
        };
        (0..self.ctx.config.slots).map(SlotId).filter_map(report).collect()
    }

    fn cluster(&self) -> Option<ClusterReport> {
        self.view().cluster()
    }

    fn connection(&self, conn: ConnId) -> Option<ConnStats> {
        self.conns.stats(conn)
    }
}
