//! Wraps a real shard during a scenario. The wrapper lets the simulator's `World` see each input and output at the
//! moment it occurs, and crash the process between any two outputs.
//!
//! The wrapper also implements two *mutants*, which are deliberate bugs that the checks must detect: `LoseWrite` and
//! `RefuseStored` (see [`RuntimeMutant`]).

use super::bridge::Bridge;
use super::plan::RuntimeMutant;
use crate::world::process::conn_of;
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use wukong_check::history::ConnIx;
use wukong_core::ids::{ConnId, ShardId};
use wukong_core::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{Input, Output, Shard};
use wukong_proto::{Frame, ReasonCode, SendAck, decode_one, encode_send_ack};

/// A mutant affects every Nth write to a client, counting only the writes to which it applies. This constant is N.
const MUTATE_ONE_IN: u64 = 10;

/// A shard that reports its inputs and outputs to a `Bridge`.
pub struct ObservedShard {
    shard: Shard,
    bridge: Arc<Bridge>,
    node: usize,
    incarnation: u64,
    shard_id: ShardId,
    /// Client address of each open connection.
    addresses: BTreeMap<ConnId, SocketAddr>,
    /// The index in `World` of each connection that has been matched to a simulated client.
    conns: BTreeMap<ConnId, ConnIx>,
    /// The output most recently returned to the reactor. The reactor executes that output before it calls `handle` or
    /// `poll_output` again.
    last_output: Option<Output>,
    /// `true` once `World` has killed this process.
    dead: bool,
    mutant: Option<RuntimeMutant>,
    /// Number of client writes so far that the mutant could have affected.
    eligible_writes: u64,
}

impl ObservedShard {
    /// Wraps `shard`, which runs in process `incarnation` of the node with index `node`.
    #[must_use]
    pub fn new(
        shard: Shard,
        bridge: Arc<Bridge>,
        node: usize,
        incarnation: u64,
        shard_id: ShardId,
        mutant: Option<RuntimeMutant>,
    ) -> Self {
        Self {
            shard,
            bridge,
            node,
            incarnation,
            shard_id,
            addresses: BTreeMap::new(),
            conns: BTreeMap::new(),
            last_output: None,
            dead: false,
            mutant,
            eligible_writes: 0,
        }
    }

    /// Tells `World` that the reactor has executed `last_output`, which may make `World` crash the process. Returns
    /// `true` if the process is dead. A dead process accepts no input and produces no output.
    fn check_dead(&mut self) -> bool {
        let n = self.node;
        let incarnation = self.incarnation;
        let last_output = self.last_output.take();
        self.dead = self.dead
            || self.bridge.with_world(|w| {
                if let Some(output) = last_output.filter(|_| w.is_running(n, incarnation)) {
                    w.on_output_executed(n, &output);
                }
                !w.is_running(n, incarnation)
            });
        self.dead
    }

    /// Matches a connection of the shard to a simulated client by its address, and caches the result. Returns the index
    /// of the connection in `World`, or `None` if the address is unknown.
    fn resolve_conn(&mut self, conn_id: ConnId) -> Option<ConnIx> {
        if let Some(conn) = self.conns.get(&conn_id) {
            return Some(*conn);
        }
        let conn = self.bridge.conn_for_address(*self.addresses.get(&conn_id)?)?;
        self.conns.insert(conn_id, conn);
        Some(conn)
    }

    /// Returns `true` if the connection certainly belongs to a simulated client: it is already matched, or the client
    /// connection with its address is still open.
    ///
    /// Any other connection may be a discarded socket. `Bridge::connect_and_relay` discards each socket that gets the
    /// address of an earlier client connection, so such an address would match the wrong client.
    fn is_known(&self, conn_id: ConnId) -> bool {
        self.conns.contains_key(&conn_id)
            || self.addresses.get(&conn_id).is_some_and(|peer| self.bridge.is_conn_open(*peer))
    }

    fn report_input(&mut self, input: &Input) {
        if let Input::ConnOpened { conn: conn_id, peer, .. } = input {
            self.addresses.insert(*conn_id, *peer);
        }
        // Only an input with data may create a new match between a connection and a client, because a discarded socket
        // never sends data (see `is_known`).
        let has_data = matches!(input, Input::ConnReceived { .. });
        let conn =
            conn_of(input).and_then(|c| if has_data { self.resolve_conn(c) } else { self.conns.get(&c).copied() });
        self.bridge.with_world(|w| w.on_runtime_input(self.node, self.shard_id.0, self.incarnation, conn, input));
        if let Input::ConnClosed { conn: conn_id, .. } = input {
            self.addresses.remove(conn_id);
            self.conns.remove(conn_id);
        }
    }

    fn report_output(&mut self, output: &Output) {
        let conn_id = match output {
            Output::Write { conn: conn_id, .. } => Some(*conn_id),
            Output::Close { conn: conn_id, .. } if self.is_known(*conn_id) => Some(*conn_id),
            _ => None,
        };
        let conn = conn_id.and_then(|conn_id| self.resolve_conn(conn_id));
        self.bridge.with_world(|w| w.on_runtime_output(self.node, conn, output));
    }

    /// Returns the client's binary protocol version, or `None` for a JSON-RPC client or an unknown connection.
    fn protocol_version(&mut self, conn_id: ConnId) -> Option<u8> {
        let conn = self.resolve_conn(conn_id)? as usize;
        self.bridge.with_world(|w| (!w.conns[conn].json).then_some(w.conns[conn].version.min(6)))
    }

    /// Returns `true` if the mutant should affect this output.
    fn should_mutate(&mut self, output: &Output) -> bool {
        let Output::Write { conn: conn_id, frames } = output else { return false };
        let version = self.protocol_version(*conn_id);
        let is_send_ack = |f, version| matches!(decode_one(f, version), Ok(Some((Frame::SendAck(_), _))));
        let has_send_ack = || version.is_some_and(|version| frames.iter().any(|f| is_send_ack(f, version)));
        let eligible = match self.mutant {
            Some(RuntimeMutant::LoseWrite) => true,
            Some(RuntimeMutant::RefuseStored) => has_send_ack(),
            _ => false,
        };
        self.eligible_writes += u64::from(eligible);
        eligible && self.eligible_writes.is_multiple_of(MUTATE_ONE_IN)
    }
}

/// Replaces every SENDACK in `output` with a `SYSTEM_ERROR` SENDACK.
fn turn_acks_into_refusals(output: &mut Output, version: u8) {
    let Output::Write { frames, .. } = output else { return };
    for frame in frames {
        if let Ok(Some((Frame::SendAck(ack), _))) = decode_one(frame, version) {
            let mut refusal = BytesMut::new();
            let ack = SendAck { reason: ReasonCode::SYSTEM_ERROR, message_seq: 0, ..ack };
            if encode_send_ack(&ack, version, &mut refusal).is_ok() {
                *frame = refusal.freeze();
            }
        }
    }
}

impl StateMachine for ObservedShard {
    fn handle(&mut self, now: Now, input: Input) {
        if self.check_dead() {
            return;
        }
        self.report_input(&input);
        // Use the wall clock of `World`, which the scenario controls.
        let now = Now { wall: WallTime(self.bridge.with_world(|w| w.wall_ms(self.node))), ..now };
        StateMachine::handle(&mut self.shard, now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        loop {
            if self.check_dead() {
                return None;
            }
            let Some(mut output) = StateMachine::poll_output(&mut self.shard) else {
                self.bridge.with_world(|w| w.update_mirror(self.node, self.shard_id.0, &self.shard));
                return None;
            };
            let active_mutant = self.should_mutate(&output).then_some(self.mutant).flatten();
            if let (Some(RuntimeMutant::RefuseStored), Output::Write { conn: conn_id, .. }) = (active_mutant, &output) {
                let version = self.protocol_version(*conn_id).unwrap_or_default();
                turn_acks_into_refusals(&mut output, version);
                self.bridge.with_world(|w| w.coverage.hit("stored message refused"));
            }
            self.report_output(&output);
            // The `LoseWrite` mutant drops the write after `World` has seen it, and continues with the next output.
            if active_mutant != Some(RuntimeMutant::LoseWrite) {
                self.last_output = Some(output.clone());
                return Some(output);
            }
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        if self.dead { None } else { StateMachine::poll_timeout(&self.shard) }
    }

    fn wants_input(&self) -> bool {
        StateMachine::wants_input(&self.shard)
    }

    fn read_capacity(&self, conn_id: ConnId) -> usize {
        StateMachine::read_capacity(&self.shard, conn_id)
    }

    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        StateMachine::oldest_unauthenticated(&self.shard)
    }

    fn state(&self) -> LifecycleState {
        StateMachine::state(&self.shard)
    }

    fn metrics(&self) -> MetricsSnapshot {
        StateMachine::metrics(&self.shard)
    }
}
