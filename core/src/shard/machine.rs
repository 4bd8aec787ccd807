//! [`Shard`] as the [`Machine`] that the runtime drives.

use super::Shard;
use crate::ids::ConnId;
use crate::input::Input;
use crate::machine::{Machine, MachineState, Sample};
use crate::output::Output;
use crate::route::Route;
use crate::status::{ClusterReport, ConnFigures, SlotReport};
use crate::time::{Instant, Now};
use crate::trail::Excerpt;
use alloc::vec;
use alloc::vec::Vec;

impl Machine for Shard {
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
    fn room(&self, conn: ConnId) -> usize {
        Self::room(self, conn)
    }

    fn oldest_stranger(&self) -> Option<ConnId> {
        Self::oldest_stranger(self)
    }

    #[inline]
    fn state(&self) -> MachineState {
        let view = self.view();
        MachineState { ready: view.ready(), stopped: view.stopped(), unfit: view.unfit() }
    }

    fn sample(&self) -> Sample {
        let view = self.view();
        let linked = view.link_counters().frames_out > 0;
        let counters = view.counters().iter().chain(view.frame_bytes().iter());
        Sample {
            meters: view.meters().clone(),
            counters: counters.chain(view.mail_counters().iter().filter(|_| linked)).collect(),
            links: view.link_counters().iter().filter(|_| linked).collect(),
            gauges: vec![
                ("connections", view.connections() as u64),
                ("connections_lagging", view.lagging() as u64),
                ("unwritten_bytes", view.backlog() as u64),
                ("users_online", view.users_online() as u64),
                ("channels", view.channels() as u64),
            ],
        }
    }

    fn trail(&self, from: u64) -> Option<Excerpt> {
        self.view().trail().excerpt(from)
    }

    fn routes(&self) -> Vec<Route> {
        self.view().routes().iter().map(|(_, route)| route).collect()
    }

    fn slots_led(&self) -> Vec<SlotReport> {
        self.view().slots_led().collect()
    }

    fn cluster(&self) -> Option<ClusterReport> {
        self.view().cluster()
    }

    fn connection(&self, conn: ConnId) -> Option<ConnFigures> {
        self.view().connection(conn)
    }
}
