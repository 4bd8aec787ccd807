//! What the world drives: a shard, or something that looks like one.

use wukong_core::counters::Counters;
use wukong_core::error::BootError;
use wukong_core::ids::{ChannelKey, ConnId, SlotId};
use wukong_core::rng::Seed;
use wukong_core::shard::InFlightCounts;
use wukong_core::time::{Instant, Now};
use wukong_core::{BootInfo, Input, Output, Shard, ShardConfig, TimerKind};

/// A look at a machine, for checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStatus {
    pub ready: bool,
    pub stopped: bool,
    /// It has nothing to hand on again when it is back.
    pub flushed: bool,
    pub halted: bool,
    pub connections: usize,
    pub users_online: usize,
    pub channels: usize,
    /// Bytes that wait to be written to all connections.
    pub output_buffer_bytes: usize,
}

/// A replica of a channel, as its shard sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelStatus {
    pub generation: u64,
    /// Last committed seq.
    pub committed: u64,
    /// Last seq that was handed on.
    pub distributed: u64,
    pub is_leader: bool,
}

/// The five functions of a shard, and a look at it.
pub trait SimStateMachine: Sized {
    /// # Errors
    /// The configuration is impossible.
    fn start(config: ShardConfig, boot: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError>;
    fn handle(&mut self, now: Now, input: Input);
    fn poll_output(&mut self) -> Option<Output>;
    fn poll_timeout(&self) -> Option<(Instant, TimerKind)>;
    fn wants_input(&self) -> bool;
    /// False: this connection's bytes stay in its socket for now.
    fn wants_bytes(&self, conn: ConnId) -> bool;
    fn status(&self) -> ShardStatus;
    /// Connections that have missed something and will still get it; takes as long as there are connections.
    fn catching_up(&self) -> usize {
        0
    }
    /// What is under way or waits in it, by name; nothing when it rests. Looks at everything.
    fn in_flight(&self) -> InFlightCounts {
        InFlightCounts::new()
    }
    /// The connections that its registries name.
    fn registered_conns(&self) -> Vec<ConnId> {
        Vec::new()
    }
    /// Bytes of messages that are being written and are in memory only.
    fn stream_bytes(&self) -> usize {
        0
    }
    fn counters(&self) -> &Counters;
    /// It leads a slot, and serves whoever belongs there.
    fn leads_slot(&self, _: SlotId) -> bool {
        true
    }
    /// Its replica of a channel, if that is in memory.
    fn channel_status(&self, _: &ChannelKey) -> Option<ChannelStatus> {
        None
    }
}

impl SimStateMachine for Shard {
    fn start(config: ShardConfig, boot: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError> {
        Self::new(config, boot, seed, now)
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
        ShardStatus {
            ready: v.is_ready(),
            stopped: v.is_stopped(),
            flushed: v.is_flushed(),
            halted: v.is_halted(),
            connections: v.connections(),
            users_online: v.users_online(),
            channels: v.channels(),
            output_buffer_bytes: v.output_buffer_bytes(),
        }
    }

    fn catching_up(&self) -> usize {
        self.view().catching_up()
    }

    fn in_flight(&self) -> InFlightCounts {
        self.view().in_flight()
    }

    fn registered_conns(&self) -> Vec<ConnId> {
        self.view().registered_conns().map(|conn| conn.id).collect()
    }

    fn stream_bytes(&self) -> usize {
        self.view().stream_bytes()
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
        let generation = view.channel_generation(key)?;
        Some(ChannelStatus { generation, committed, distributed, is_leader: view.leads_channel(key) })
    }
}
