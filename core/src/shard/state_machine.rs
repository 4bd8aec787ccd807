//! Implements [`StateMachine`], the interface that the runtime drives, for [`Shard`].

use super::Shard;
use crate::ids::ConnId;
use crate::input::Input;
use crate::output::Output;
use crate::route::Route;
use crate::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use crate::status::{ClusterReport, ConnStats, SlotReport};
use crate::time::{Instant, Now};
use crate::timeline::TimelineSnapshot;
use alloc::vec;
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
            ready: view.is_ready(),
            stopped: view.is_stopped(),
            cluster_mismatch: view.has_cluster_mismatch(),
        }
    }

    fn metrics(&self) -> MetricsSnapshot {
        let view = self.view();
        // Link counters are reported only after the shard has sent a frame to a peer, so a standalone node omits them.
        let has_link_traffic = view.link_counters().frames_out > 0;
        let counters = view.counters().iter().chain(view.frame_bytes().iter());
        MetricsSnapshot {
            clock: view.clock(),
            histograms: view.histograms().clone(),
            counters: counters.chain(view.shard_link_counters().iter().filter(|_| has_link_traffic)).collect(),
            links: view.link_counters().iter().filter(|_| has_link_traffic).collect(),
            gauges: vec![
                ("connections", view.connections() as u64),
                ("connections_lagging", view.lagging() as u64),
                ("output_buffer_bytes", view.output_buffer_bytes() as u64),
                ("users_online", view.users_online() as u64),
                ("channels", view.channels() as u64),
            ],
        }
    }

    fn timeline(&self, from: u64) -> Option<TimelineSnapshot> {
        self.view().timeline().snapshot(from)
    }

    fn routes(&self) -> Vec<Route> {
        self.view().routes().iter().map(|(_, route)| route).collect()
    }

    fn slot_reports(&self) -> Vec<SlotReport> {
        self.view().slot_reports().collect()
    }

    fn cluster(&self) -> Option<ClusterReport> {
        self.view().cluster()
    }

    fn connection(&self, conn: ConnId) -> Option<ConnStats> {
        self.view().connection(conn)
    }
}
