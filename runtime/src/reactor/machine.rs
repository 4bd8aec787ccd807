//! What the reactor drives, and where the effects of it go. `wukong_core::Shard` is the real machine.

use wukong_core::conn::figures::ConnFigures;
use wukong_core::ids::{ConnId, OpId};
use wukong_core::meters::Meters;
use wukong_core::route::Route;
use wukong_core::slot::SlotReport;
use wukong_core::slot::cluster::ClusterReport;
use wukong_core::store::{Load, WriteBatch};
use wukong_core::time::{Instant, Now};
use wukong_core::trail::Excerpt;
use wukong_core::{Completion, Input, Output, PersistClass, Shard};

/// A pure machine: the face of a shard as far as the reactor uses it.
pub trait Machine: Send + 'static {
    fn handle(&mut self, now: Now, input: Input);
    fn poll_output(&mut self) -> Option<Output>;
    /// When to hand in `Input::Deadline` at the latest.
    fn poll_timeout(&self) -> Option<Instant>;
    /// False: no new work.
    fn wants_input(&self) -> bool;
    /// Bytes of this connection to hand in at once; 0: they stay in its socket for now. Less than `usize::MAX`: it has not logged in.
    fn room(&self, conn: ConnId) -> usize;
    /// False: this connection's bytes stay in its socket for now.
    fn wants_bytes(&self, conn: ConnId) -> bool {
        self.room(conn) > 0
    }
    /// The connection that has waited longest for its login.
    fn oldest_stranger(&self) -> Option<ConnId> {
        None
    }
    fn state(&self) -> MachineState;
    fn sample(&self) -> Sample;
    /// Its trail from this position on, if it keeps one.
    fn trail(&self, _from: u64) -> Option<Excerpt> {
        None
    }
    /// The leaders that it knows, by slot.
    fn routes(&self) -> Vec<Route> {
        Vec::new()
    }
    /// How the slots do that it leads.
    fn slots_led(&self) -> Vec<SlotReport> {
        Vec::new()
    }
    /// The cluster's slot, if it has that.
    fn cluster(&self) -> Option<ClusterReport> {
        None
    }
    /// What it knows of an authenticated connection.
    fn connection(&self, _: ConnId) -> Option<ConnFigures> {
        None
    }
}

/// What the world outside waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineState {
    pub ready: bool,
    pub stopped: bool,
    /// The node differs from the stored state of its cluster.
    pub unfit: bool,
}

/// What metrics show of a machine.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// Monotonic, by stable name.
    pub counters: Vec<(&'static str, u64)>,
    pub gauges: Vec<(&'static str, u64)>,
    /// Counters of its circuits to other nodes; none before the first frame.
    pub links: Vec<(&'static str, u64)>,
    pub meters: Meters,
}

impl Machine for Shard {
    fn handle(&mut self, now: Now, input: Input) {
        Self::handle(self, now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        Self::poll_output(self)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Self::poll_timeout(self).map(|(at, _)| at)
    }

    fn wants_input(&self) -> bool {
        Self::wants_input(self)
    }

    fn room(&self, conn: ConnId) -> usize {
        Self::room(self, conn)
    }

    fn oldest_stranger(&self) -> Option<ConnId> {
        Self::oldest_stranger(self)
    }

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

/// Where a shard's effects go. Completions that are not returned at once come through the shard's inbox.
pub trait Store: Send + 'static {
    fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass);
    /// Sees every persist that was started before it.
    fn load(&mut self, op: OpId, load: Load) -> Option<Completion>;
}
