//! Who runs the shards when the heap does not: the production shell (docs/internals/simulation.md, "Scenarios over the runtime"). Then the world keeps
//! clients, faults, disks and judgement; what it wants done to processes, links and connections becomes orders, and it is told what
//! enters and leaves the shards at the instant it does.

use super::World;
use super::net::{ToClient, global_process_id, global_shard_id};
use super::process::trigger_of;
use crate::state_machine::{ChannelStatus, ShardStatus, SimStateMachine};
use bytes::{Buf, Bytes};
use std::collections::{BTreeMap, VecDeque};
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_check::scenario::fault::Trigger;
use wukong_core::api::ApiRequest;
use wukong_core::counters::Counters;
use wukong_core::error::BootError;
use wukong_core::ids::{CallId, ChannelKey, ConnId, SlotId, shard_of};
use wukong_core::output::Frames;
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now};
use wukong_core::{BootInfo, Completion, Input, Output, Shard, ShardConfig, TimerKind};
use wukong_proto::Frame;

/// What the shell has to do. Nodes count from 0, connections as in the world.
#[derive(Clone, Debug)]
pub enum RuntimeCommand {
    Start(usize),
    Kill(usize),
    /// A graceful stop.
    Shutdown(usize),
    /// The node stands still until that instant (ns).
    Pause(usize, u64),
    /// Its disk has little space left, or has room again.
    DiskSpace {
        node: usize,
        low: bool,
    },
    /// Nothing passes from one node to another, or again.
    Partition {
        from: usize,
        to: usize,
        on: bool,
    },
    /// The link of two nodes ends.
    ResetLink(usize, usize),
    /// Latency is this many times that of the scenario.
    LatencyFactor(u64),
    Open(ConnIx),
    Write(ConnIx, Bytes),
    Close(ConnIx),
    Call {
        node: usize,
        shard: u8,
        call: CallId,
        request: ApiRequest,
    },
}

/// What a shard that somebody else runs said of itself last.
#[derive(Clone, Debug, Default)]
pub struct ShardMirror {
    status: ShardStatus,
    catching_up: usize,
    served_slots: Vec<SlotId>,
    channels: BTreeMap<ChannelKey, ChannelStatus>,
    counters: Counters,
}

impl SimStateMachine for ShardMirror {
    fn start(_: ShardConfig, _: BootInfo, _: Seed, _: Now) -> Result<Self, BootError> {
        Ok(Self::default())
    }

    fn handle(&mut self, _: Now, _: Input) {}

    fn poll_output(&mut self) -> Option<Output> {
        None
    }

    fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        None
    }

    fn wants_input(&self) -> bool {
        true
    }

    fn wants_bytes(&self, _: ConnId) -> bool {
        true
    }

    fn status(&self) -> ShardStatus {
        self.status
    }

    fn catching_up(&self) -> usize {
        self.catching_up
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn leads_slot(&self, slot: SlotId) -> bool {
        self.served_slots.contains(&slot)
    }

    fn channel_status(&self, key: &ChannelKey) -> Option<ChannelStatus> {
        self.channels.get(key).copied()
    }
}

/// What is under way in a client's connection.
#[derive(Clone, Debug, Default)]
struct ConnStream {
    /// Bytes that a shard wrote and the client has not read.
    unread: VecDeque<Bytes>,
    /// How many bytes were read, and what the frames are that end behind so many.
    read_bytes: u64,
    frames: VecDeque<(u64, Vec<Frame>)>,
    written_bytes: u64,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct RuntimeAdapter {
    pub commands: VecDeque<RuntimeCommand>,
    streams: BTreeMap<ConnIx, ConnStream>,
}

impl RuntimeAdapter {
    fn record_write(&mut self, conn: ConnIx, frames: &Frames, decoded: Vec<Frame>) {
        let stream = self.streams.entry(conn).or_default();
        stream.written_bytes += frames.iter().map(|f| f.len() as u64).sum::<u64>();
        stream.unread.extend(frames.iter().cloned());
        stream.frames.push_back((stream.written_bytes, decoded));
    }
}

impl<M: SimStateMachine> World<M> {
    /// Gives an order; false when the heap runs the shards.
    pub(super) fn send_to_runtime(&mut self, command: RuntimeCommand) -> bool {
        let queued = self.runtime.as_mut().map(|runtime| runtime.commands.push_back(command));
        queued.is_some()
    }

    /// What a shard should be given, if the shell is to give it; false when the heap runs the shards.
    pub(super) fn forward_input_to_runtime(&mut self, node: usize, shard: u8, input: &Input) -> bool {
        if self.runtime.is_none() {
            return false;
        }
        match input {
            Input::Call { call, request } => {
                self.send_to_runtime(RuntimeCommand::Call { node, shard, call: *call, request: request.clone() });
            }
            // Each is for all shards of a node.
            Input::Shutdown if shard == 0 => drop(self.send_to_runtime(RuntimeCommand::Shutdown(node))),
            Input::DiskSpace { low } if shard == 0 => {
                self.send_to_runtime(RuntimeCommand::DiskSpace { node, low: *low });
            }
            // The shell hears of everything else by itself.
            _ => {}
        }
        true
    }

    /// A shard wrote to a client, over real streams; false when the heap carries the frames.
    pub(super) fn forward_write_to_runtime(&mut self, conn: ConnIx, frames: &Frames, decoded: &mut Vec<Frame>) -> bool {
        let recorded = self.runtime.as_mut().map(|runtime| runtime.record_write(conn, frames, std::mem::take(decoded)));
        recorded.is_some()
    }

    /// A client read these bytes: they have to be those that a shard wrote, in that order.
    pub fn on_client_read(&mut self, conn: ConnIx, mut bytes: Bytes) {
        let Some(stream) = self.runtime.as_mut().map(|runtime| runtime.streams.entry(conn).or_default()) else {
            return;
        };
        while !bytes.is_empty() {
            let Some(next) = stream.unread.front_mut() else {
                return self
                    .report_violation("STREAM", format!("connection {conn}: {bytes:?} arrived, and nobody wrote it"));
            };
            let n = next.len().min(bytes.len());
            if next[..n] != bytes[..n] {
                let message = format!("connection {conn}: {:?} arrived, {:?} was written", &bytes[..n], &next[..n]);
                return self.report_violation("STREAM", message);
            }
            bytes.advance(n);
            next.advance(n);
            stream.read_bytes += n as u64;
            if stream.unread.front().is_some_and(Bytes::is_empty) {
                stream.unread.pop_front();
            }
        }
        let mut complete_frames = Vec::new();
        while let Some((_, frames)) = stream.frames.pop_front_if(|(end, _)| *end <= stream.read_bytes) {
            complete_frames.extend(frames);
        }
        if !complete_frames.is_empty() {
            self.send_to_client(conn, ToClient::Frames(complete_frames));
        }
    }

    /// A client's connection ended.
    pub fn on_client_eof(&mut self, conn: ConnIx) {
        self.send_to_client(conn, ToClient::Fin);
    }

    /// An input enters a shard of the process `life`; with the connection that it is about, if a client is known to hold it.
    pub fn on_runtime_input(&mut self, n: usize, shard: u8, incarnation: u64, conn: Option<ConnIx>, input: &Input) {
        self.inputs += 1;
        if let (Some(conn), Input::ConnReceived { .. }) = (conn, input) {
            self.bind_conn_to_process(incarnation, conn);
        }
        self.observe_input(n, shard, conn, input);
        match (input, conn) {
            (Input::ConnDrained { bytes, .. }, Some(conn)) => self.record_drained(conn, *bytes),
            (Input::ConnClosed { .. }, Some(conn)) => self.conns[conn as usize].server_open = false,
            (Input::Completed { completion: Completion::Persisted(Err(_)), .. }, _) => {
                self.record_event(HistoryEvent::WriteFailed { shard: global_shard_id(n, shard) });
            }
            _ => {}
        }
    }

    /// The first thing that a process hears of a connection, which may have been opened to an earlier one.
    fn bind_conn_to_process(&mut self, incarnation: u64, conn: ConnIx) {
        let c = &mut self.conns[conn as usize];
        if !c.server_open {
            (c.server_open, c.incarnation, c.last_input_at) = (true, incarnation, self.now);
            self.history.conns[conn as usize].incarnation = global_process_id(c.node, incarnation);
        }
    }

    /// An output leaves a shard; with the connection that it is about. Of persists and answers the world is told by themselves.
    pub fn on_runtime_output(&mut self, n: usize, conn: Option<ConnIx>, output: &Output) {
        match (output, conn.map(|conn| ConnId(u64::from(conn)))) {
            (Output::Write { frames, .. }, Some(conn_id)) => self.on_write_output(conn_id, frames),
            (Output::Write { conn: conn_id, .. }, None) => {
                self.report_violation("CONN", format!("n{n} writes to {conn_id}, of which nothing was read"));
            }
            (Output::Close { reason, .. }, Some(conn_id)) => self.on_close_output(conn_id, *reason),
            (Output::ShardMsg { msg, .. }, _) => self.on_push_sent(n, msg),
            (Output::Observation(observation), _) => self.on_observation(n, observation),
            _ => {}
        }
    }

    /// It was carried out. A crash may have waited for that.
    pub fn on_output_executed(&mut self, n: usize, output: &Output) {
        self.count_down_crash(n, trigger_of(output));
    }

    /// The process of a node runs, and is this one.
    #[must_use]
    pub fn is_running(&self, n: usize, incarnation: u64) -> bool {
        self.is_alive(n, incarnation)
    }

    /// A sync is done. A crash may have waited for that.
    pub fn on_synced(&mut self, n: usize) {
        self.count_down_crash_on(n, Trigger::Syncs);
    }

    /// A shard made its last promise: the process ends.
    pub fn on_shard_halted(&mut self, n: usize, shard: u8) {
        self.record_event(HistoryEvent::Halted { shard: global_shard_id(n, shard) });
        self.exit(n);
    }

    /// A call did not reach the node, or went with its process.
    pub fn on_call_lost(&mut self, call: CallId) {
        let c = &mut self.history.calls[call.0 as usize];
        if c.ended.is_none() && !std::mem::replace(&mut c.lost, true) {
            self.on_call_ended(call);
        }
    }

    /// Runs until that instant.
    pub fn run_until(&mut self, until: u64) {
        while self.phase != super::Phase::Finished && self.heap.next_at().is_some_and(|at| at <= until) && self.step() {
        }
        self.now = self.now.max(until);
    }

    /// When something happens next.
    #[must_use]
    pub fn next_event_at(&self) -> Option<u64> {
        self.heap.next_at()
    }
}

impl World<ShardMirror> {
    /// After a turn of a shard: what it says of itself.
    pub fn update_mirror(&mut self, n: usize, shard: u8, real_shard: &Shard) {
        let (slots, shards) = (self.scenario.node.slots, self.scenario.node.shards);
        let is_own_slot = |slot: SlotId| shard_of(slot, shards).0 == shard;
        let served_slots =
            (0..slots).map(SlotId).filter(|s| is_own_slot(*s) && SimStateMachine::leads_slot(real_shard, *s)).collect();
        // Nobody asks for other replicas than the open ones before the final reads are over.
        let is_needed = |channel| self.recovery.final_reads_ok || self.replicas.is_watched(n, shard, channel);
        let keys = (0..).zip(&self.history.channels).filter(|(channel, _)| is_needed(*channel)).map(|(_, c)| &c.key);
        let channels =
            keys.filter_map(|key| Some((key.clone(), SimStateMachine::channel_status(real_shard, key)?))).collect();
        let mirror = ShardMirror {
            status: SimStateMachine::status(real_shard),
            catching_up: SimStateMachine::catching_up(real_shard),
            served_slots,
            channels,
            counters: SimStateMachine::counters(real_shard).clone(),
        };
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            sim_shard.machine = mirror;
            self.after_turn(n, shard);
        }
    }
}
