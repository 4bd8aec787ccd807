//! Connects `World` to the production runtime, for runs in which the runtime executes the shards (see
//! docs/internals/simulation.md).
//!
//! In such a run, `World` still simulates clients, faults and disks, and runs the checks. It controls processes, links
//! between nodes and client connections by queuing `RuntimeCommand`s. The runtime reports every input and output of a
//! shard to `World` as soon as that input or output occurs.

use super::World;
use super::net::{ToClient, global_process_id, global_shard_id};
use super::process::trigger_of;
use crate::state_machine::{ChannelStatus, ShardStatus, SimStateMachine};
use bytes::{Buf, Bytes};
use std::collections::{BTreeMap, VecDeque};
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_check::scenario::fault::Trigger;
use wukong_core::Counters;
use wukong_core::api::ApiRequest;
use wukong_core::error::BootError;
use wukong_core::ids::{CallId, ChannelKey, ConnId, SlotId};
use wukong_core::output::Frames;
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now};
use wukong_core::{BootInfo, Completion, Input, Output, Shard, ShardConfig, TimerKind};
use wukong_proto::Frame;

/// An action that the simulator requests from the runtime. Nodes are identified by their index in `World::nodes`, and
/// connections by their index in `World::conns`.
#[derive(Clone, Debug)]
pub enum RuntimeCommand {
    /// Starts the process of this node.
    Start(usize),
    /// Kills the process of this node immediately.
    Kill(usize),
    /// Starts a graceful shutdown of this node.
    Shutdown(usize),
    /// Pauses the node (first field) until the given time in nanoseconds (second field).
    Pause(usize, u64),
    /// Notifies a node that disk space is low, or sufficient again.
    DiskSpace {
        /// Index of the node.
        node: usize,
        /// `true` if disk space is low.
        low: bool,
    },
    /// Starts or ends a partition in one direction between two nodes.
    Partition {
        /// Index of the sending node.
        from: usize,
        /// Index of the receiving node.
        to: usize,
        /// `true` to block the traffic, `false` to unblock it.
        on: bool,
    },
    /// Breaks the current connection between two nodes.
    ResetLink(usize, usize),
    /// Sets the network latency to this multiple of the scenario's latency.
    LatencyFactor(u64),
    /// Opens this client connection.
    Open(ConnIx),
    /// Writes bytes from the client to this connection.
    Write(ConnIx, Bytes),
    /// Closes the client's end of this connection.
    Close(ConnIx),
    /// Makes an API call.
    Call {
        /// Index of the node that receives the call.
        node: usize,
        /// Index of the shard that receives the call.
        shard: u8,
        /// The simulator's ID for the call, used to report the response.
        call: CallId,
        /// The request to execute.
        request: ApiRequest,
    },
}

/// A copy of the latest status of a shard that the production runtime executes. `World` holds this mirror in place of
/// the shard's state machine, so that the checks can read the status. The mirror ignores all inputs.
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

/// The data in flight from the server to one client.
#[derive(Clone, Debug, Default)]
struct ConnStream {
    /// Bytes that a shard has written and the client has not read yet.
    unread: VecDeque<Bytes>,
    /// Total bytes that the client has read.
    read_bytes: u64,
    /// The decoded frames of each write that is not fully read yet, with the end offset of that write.
    frames: VecDeque<(u64, Vec<Frame>)>,
    /// Total bytes that the shard has written.
    written_bytes: u64,
}

/// The additional state of a `World` whose shards are executed by the production runtime.
#[derive(Clone, Debug, Default)]
pub struct RuntimeAdapter {
    /// Commands that the runtime has not executed yet, oldest first.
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
    /// Queues `command` for the runtime and returns `true`. If this run does not use the runtime, does nothing and
    /// returns `false`.
    pub(super) fn send_to_runtime(&mut self, command: RuntimeCommand) -> bool {
        let queued = self.runtime.as_mut().map(|runtime| runtime.commands.push_back(command));
        queued.is_some()
    }

    /// Converts a shard input into a runtime command, if the input needs one, and returns `true`. If this run does not
    /// use the runtime, does nothing and returns `false`.
    pub(super) fn forward_input_to_runtime(&mut self, node: usize, shard: u8, input: &Input) -> bool {
        if self.runtime.is_none() {
            return false;
        }
        match input {
            Input::Call { call, request } => {
                self.send_to_runtime(RuntimeCommand::Call { node, shard, call: *call, request: request.clone() });
            }
            // These commands apply to the whole node, so send them only once, for shard 0.
            Input::Shutdown if shard == 0 => drop(self.send_to_runtime(RuntimeCommand::Shutdown(node))),
            Input::DiskSpace { low } if shard == 0 => {
                self.send_to_runtime(RuntimeCommand::DiskSpace { node, low: *low });
            }
            // The runtime produces all other inputs by itself.
            _ => {}
        }
        true
    }

    /// Records a server write, so that it can be compared with the bytes that the client reads through the runtime, and
    /// returns `true`. If this run does not use the runtime, does nothing and returns `false`.
    pub(super) fn forward_write_to_runtime(&mut self, conn: ConnIx, frames: &Frames, decoded: &mut Vec<Frame>) -> bool {
        let recorded = self.runtime.as_mut().map(|runtime| runtime.record_write(conn, frames, std::mem::take(decoded)));
        recorded.is_some()
    }

    /// Handles bytes that a client has read from the runtime. Checks that the shard wrote exactly these bytes in this
    /// order, and delivers the fully read frames to the device.
    pub fn on_client_read(&mut self, conn: ConnIx, mut bytes: Bytes) {
        let Some(stream) = self.runtime.as_mut().map(|runtime| runtime.streams.entry(conn).or_default()) else {
            return;
        };
        while !bytes.is_empty() {
            let Some(next) = stream.unread.front_mut() else {
                return self.report_violation(
                    "STREAM",
                    format!("connection {conn}: client read {bytes:?}, which no shard wrote"),
                );
            };
            let n = next.len().min(bytes.len());
            if next[..n] != bytes[..n] {
                let message =
                    format!("connection {conn}: client read {:?}, but the shard wrote {:?}", &bytes[..n], &next[..n]);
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

    /// Handles the end of the stream that a client reads from.
    pub fn on_client_eof(&mut self, conn: ConnIx) {
        self.send_to_client(conn, ToClient::Fin);
    }

    /// Observes an input that a shard of the given process incarnation is about to handle. `conn` is the client
    /// connection that the input belongs to, if it is known.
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

    /// Assigns a connection to the server process that first reads from it. The incarnation that was recorded when the
    /// client opened the connection may belong to an earlier process.
    fn bind_conn_to_process(&mut self, incarnation: u64, conn: ConnIx) {
        let c = &mut self.conns[conn as usize];
        if !c.server_open {
            c.server_open = true;
            c.incarnation = incarnation;
            c.last_input_at = self.now;
            self.history.conns[conn as usize].incarnation = global_process_id(c.node, incarnation);
        }
    }

    /// Observes an output of a shard. `conn` is the client connection that the output belongs to, if it is known. Disk
    /// writes and API responses are reported separately, through `write_batch` and `on_api_response`.
    pub fn on_runtime_output(&mut self, n: usize, conn: Option<ConnIx>, output: &Output) {
        match (output, conn.map(|conn| ConnId(u64::from(conn)))) {
            (Output::Write { frames, .. }, Some(conn_id)) => self.on_write_output(conn_id, frames),
            (Output::Write { conn: conn_id, .. }, None) => {
                self.report_violation("CONN", format!("n{n} wrote to connection {conn_id} before reading from it"));
            }
            (Output::Close { reason, .. }, Some(conn_id)) => self.on_close_output(conn_id, *reason),
            (Output::ShardMsg { msg, .. }, _) => self.on_push_sent(n, msg),
            (Output::Observation(observation), _) => self.on_observation(n, observation),
            _ => {}
        }
    }

    /// Counts an output that the runtime has executed. If a fault is set to crash node `n` after a number of such
    /// outputs, this call may trigger the crash.
    pub fn on_output_executed(&mut self, n: usize, output: &Output) {
        self.count_down_crash(n, trigger_of(output));
    }

    /// Returns `true` if node `n` is up and its process has this incarnation.
    #[must_use]
    pub fn is_running(&self, n: usize, incarnation: u64) -> bool {
        self.is_alive(n, incarnation)
    }

    /// Counts a completed disk sync. If a fault is set to crash node `n` after a number of syncs, this call may trigger
    /// the crash.
    pub fn on_synced(&mut self, n: usize) {
        self.count_down_crash_on(n, Trigger::Syncs);
    }

    /// Records that a shard has halted, and ends its process.
    pub fn on_shard_halted(&mut self, n: usize, shard: u8) {
        self.record_event(HistoryEvent::Halted { shard: global_shard_id(n, shard) });
        self.exit(n);
    }

    /// Marks a call as lost, because it did not reach the node or because the node's process ended without responding.
    pub fn on_call_lost(&mut self, call: CallId) {
        let c = &mut self.history.calls[call.0 as usize];
        if c.ended.is_none() && !std::mem::replace(&mut c.lost, true) {
            self.on_call_ended(call);
        }
    }

    /// Processes all events up to and including time `until`, in nanoseconds, and advances the clock to that time.
    pub fn run_until(&mut self, until: u64) {
        while self.phase != super::Phase::Finished && self.heap.next_at().is_some_and(|at| at <= until) && self.step() {
        }
        self.now = self.now.max(until);
    }

    /// Returns the time of the next event in nanoseconds, or `None` if no event is scheduled.
    #[must_use]
    pub fn next_event_at(&self) -> Option<u64> {
        self.heap.next_at()
    }
}

impl World<ShardMirror> {
    /// Copies the status of `real_shard` into its mirror after a turn (one iteration of the shard's event loop), and
    /// runs the checks that follow a turn.
    pub fn update_mirror(&mut self, n: usize, shard: u8, real_shard: &Shard) {
        let slots = self.scenario.node.slots;
        let map = self.nodes[n].shard_map;
        let is_own_slot = |slot: SlotId| map.shard_of(slot).0 == shard;
        let served_slots =
            (0..slots).map(SlotId).filter(|s| is_own_slot(*s) && SimStateMachine::leads_slot(real_shard, *s)).collect();
        // Until the final reads at the end of the run have succeeded, the checks need the status of only those channel
        // replicas that `ReplicaTracker` watches. After that, they need all channels.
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
