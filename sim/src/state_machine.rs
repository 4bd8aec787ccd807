//! The interface through which the simulator drives a shard. `Shard` and `ShardMirror` implement it.

use wukong_core::Counters;
use wukong_core::Waiter;
use wukong_core::error::BootError;
use wukong_core::ids::{ChannelKey, ConnId, NodeId, ShardAddr, SlotId};
use wukong_core::impairment::HealthStatus;
use wukong_core::instrument::Instruments;
use wukong_core::pools::QueueMetrics;
use wukong_core::rng::Seed;
use wukong_core::shard::InFlightCounts;
use wukong_core::state_machine::DrainState;
use wukong_core::time::{Instant, Now};
use wukong_core::{BootInfo, Input, Output, Shard, ShardConfig, TimerKind};

/// A snapshot of a shard's state, for the simulator's checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStatus {
    /// Whether the shard serves requests and has not withdrawn. A leaving node does so, although it rejects clients.
    pub ready: bool,
    /// The progress of the drain before a shutdown.
    pub drain: DrainState,
    /// Whether a graceful shutdown has completed.
    pub stopped: bool,
    /// Whether the shutdown has written `distributed` (see [`ChannelStatus::distributed`]) of all channels to disk, so
    /// that nothing needs to be redelivered after a restart.
    pub flushed: bool,
    /// Whether the shard has halted after a storage failure.
    pub halted: bool,
    /// Number of open client connections.
    pub connections: usize,
    /// Number of users that the shard has registered as online.
    pub users_online: usize,
    /// Number of channels in memory.
    pub channels: usize,
    /// Number of channels that are being loaded for a SEND.
    pub activations: usize,
    /// Total size of the output buffers of all connections, in bytes.
    pub output_buffer_bytes: usize,
    /// The node's impairments, as the shard knows them.
    pub health: HealthStatus,
    /// The feature level that the shard uses.
    pub feature_level: u16,
    /// Whether the process must exit, because it conflicts with the cluster state.
    pub cluster_mismatch: bool,
}

/// The state of one channel replica, as its shard sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelStatus {
    /// The last committed seq.
    pub committed: u64,
    /// The seq up to which the channel's messages have been distributed to their recipients. After a crash, the
    /// messages above it are redelivered.
    pub distributed: u64,
    /// Whether this replica is the leader of the channel.
    pub is_leader: bool,
}

/// The sans-IO interface of a shard, plus read-only accessors for the simulator's checks.
pub trait SimStateMachine: Sized {
    /// Creates the state machine when its process starts.
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration is invalid.
    fn start(config: ShardConfig, boot: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError>;
    /// Processes one input at time `now`.
    fn handle(&mut self, now: Now, input: Input);
    /// Returns the next pending output, or `None` if there is none.
    fn poll_output(&mut self) -> Option<Output>;
    /// Returns the time by which the caller must pass `Input::Deadline`, and the kind of that timer. Returns `None` if
    /// no timer is set.
    fn poll_timeout(&self) -> Option<(Instant, TimerKind)>;
    /// Returns `false` if the shard applies backpressure. The caller must then hold back new connections, client bytes
    /// and API calls.
    fn wants_input(&self) -> bool;
    /// Returns `false` if the bytes of `conn` must stay in its socket for now.
    fn wants_bytes(&self, conn: ConnId) -> bool;
    /// Returns a snapshot of the shard's state.
    fn status(&self) -> ShardStatus;
    /// Returns the number of connections that are lagging or are catching up on missed messages. Scans all connections.
    fn catching_up(&self) -> usize;
    /// Returns the counts of the shard's pending work, by name. An idle shard has no pending work. Scans all state of
    /// the shard.
    fn in_flight(&self) -> InFlightCounts {
        InFlightCounts::new()
    }
    /// Returns the metrics of each kind of queue.
    fn queues(&self) -> &[QueueMetrics] {
        &[]
    }
    /// Returns the connections that the shard's slots have registered as online.
    fn registered_conns(&self) -> Vec<ConnId> {
        Vec::new()
    }
    /// Returns the size in bytes of the streamed message text that exists only in memory.
    fn stream_bytes(&self) -> usize {
        0
    }
    /// Returns the slot and the target of each leadership transfer in progress, and whether the leadership was already
    /// offered to the target.
    fn transfers(&self) -> Vec<(SlotId, NodeId, bool)> {
        Vec::new()
    }
    /// Returns the number of logged-in connections whose socket the shard holds.
    fn session_count(&self) -> usize {
        0
    }
    /// Returns the node to which the shard routes the requests for `_slot`, or `None` if it knows no leader.
    fn slot_leader(&self, _slot: SlotId) -> Option<NodeId> {
        None
    }
    /// Returns the other nodes that the shard, as the leader of the slot, has confirmed to be in sync.
    fn confirmed_in_sync(&self, _: SlotId) -> Vec<NodeId> {
        Vec::new()
    }
    /// Returns the leader of the cluster slot, or `None` if the shard does not own that slot or knows no leader.
    fn controller(&self) -> Option<NodeId> {
        None
    }

    /// Returns the production shard, or `None` if `self` only mirrors one.
    fn as_shard(&self) -> Option<&Shard> {
        None
    }
    /// Enables the shard's timeline with the smallest size, and the measurement of its handlers.
    #[must_use]
    fn with_diagnostics(self) -> Self {
        self
    }

    /// Returns the shard's instrumentation, or `None` if it has none.
    fn instruments(&mut self) -> Option<&mut Instruments<Waiter>> {
        None
    }
    /// Returns the shard's metric counters.
    fn counters(&self) -> &Counters;
    /// Returns whether the shard leads the slot and serves its requests.
    fn leads_slot(&self, slot: SlotId) -> bool;
    /// Returns the state of the shard's replica of a channel, or `None` if the replica is not in memory.
    fn channel_status(&self, key: &ChannelKey) -> Option<ChannelStatus>;
}

impl SimStateMachine for Shard {
    fn start(config: ShardConfig, boot: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError> {
        let mut shard = Self::new(config, boot, seed.clone(), now)?;
        Self::instruments(&mut shard).enable(&seed.jitter);
        Ok(shard)
    }

    fn as_shard(&self) -> Option<&Shard> {
        Some(self)
    }

    fn with_diagnostics(self) -> Self {
        self.with_timeline(1).with_stopwatch(|| 0)
    }

    fn instruments(&mut self) -> Option<&mut Instruments<Waiter>> {
        Some(Self::instruments(self))
    }

    fn handle(&mut self, now: Now, input: Input) {
        Self::handle(self, now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        Self::poll_output(self)
    }

    fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        Self::poll_timeout(self)
    }

    fn wants_input(&self) -> bool {
        Self::wants_input(self)
    }

    fn wants_bytes(&self, conn: ConnId) -> bool {
        Self::wants_bytes(self, conn)
    }

    fn status(&self) -> ShardStatus {
        let v = self.view();
        let state = wukong_core::state_machine::StateMachine::state(self);
        ShardStatus {
            ready: state.ready && !state.health.withdrawn,
            stopped: state.stopped,
            drain: state.drain,
            flushed: v.is_flushed(),
            halted: v.is_halted(),
            connections: v.connections(),
            users_online: v.users_online(),
            channels: v.channels(),
            activations: v.activations(),
            output_buffer_bytes: v.output_buffer_bytes(),
            health: state.health,
            feature_level: state.feature_level,
            cluster_mismatch: state.cluster_mismatch,
        }
    }

    fn catching_up(&self) -> usize {
        self.view().catching_up()
    }

    fn in_flight(&self) -> InFlightCounts {
        self.view().in_flight()
    }

    fn queues(&self) -> &[QueueMetrics] {
        self.view().queues()
    }

    fn registered_conns(&self) -> Vec<ConnId> {
        self.view().registered_conns().map(|conn| conn.id).collect()
    }

    fn stream_bytes(&self) -> usize {
        self.view().stream_bytes()
    }

    fn transfers(&self) -> Vec<(SlotId, NodeId, bool)> {
        self.view().transfers().collect()
    }

    fn session_count(&self) -> usize {
        self.view().sessions()
    }

    fn slot_leader(&self, slot: SlotId) -> Option<NodeId> {
        Some(self.view().routes().get(slot).leader).filter(|leader| *leader != ShardAddr::NONE).map(ShardAddr::node)
    }

    fn confirmed_in_sync(&self, slot: SlotId) -> Vec<NodeId> {
        self.view().confirmed_in_sync(slot).collect()
    }

    fn controller(&self) -> Option<NodeId> {
        self.view().cluster()?.leader
    }

    fn counters(&self) -> &Counters {
        self.view().counters()
    }

    fn leads_slot(&self, slot: SlotId) -> bool {
        self.view().leads_slot(slot) == Some(true)
    }

    fn channel_status(&self, key: &ChannelKey) -> Option<ChannelStatus> {
        let view = self.view();
        let (committed, distributed) = view.channel_seqs(key)?;
        Some(ChannelStatus { committed, distributed, is_leader: view.leads_channel(key) })
    }
}
