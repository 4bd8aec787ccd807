//! A minimal server with the interface of a shard, for testing the simulator without the core.

use crate::state_machine::{ShardStatus, SimStateMachine};
use bytes::BytesMut;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::counters::Counters;
use wukong_core::error::BootError;
use wukong_core::ids::{ConnId, OpId};
use wukong_core::rng::{RngStream, Seed};
use wukong_core::store::{Family, Load, Query, WriteBatch};
use wukong_core::time::{Instant, Now};
use wukong_core::{BootInfo, Completion, Effect, Input, Output, PersistClass, ShardConfig, TimerKind};
use wukong_proto::{ConnAck, Decoder, Frame, ReasonCode, SendAck, Text, encode_conn_ack, encode_pong, encode_send_ack};

/// A stub shard that stores every SEND and acknowledges it once the write is durable. It never delivers messages.
#[derive(Debug)]
pub struct StubShard {
    outputs: VecDeque<Output>,
    /// The decoder and the protocol version of each connection.
    conns: BTreeMap<ConnId, (Decoder, u8)>,
    /// The SENDACKs to send when each disk write completes, each with its connection and protocol version.
    acks_by_op: BTreeMap<OpId, Vec<(ConnId, u8, SendAck)>>,
    batch: WriteBatch,
    /// The SENDACKs for the messages in `batch`, which has not been submitted yet.
    batch_acks: Vec<(ConnId, u8, SendAck)>,
    next_op: u64,
    next_seq: u64,
    shard: u8,
    next_tick: Instant,
    halted: bool,
    key_rng: RngStream,
    counters: Counters,
}

impl StubShard {
    fn on_frame(&mut self, conn: ConnId, frame: Frame) {
        let version = self.conns.get(&conn).map_or(5, |c| c.1);
        let mut out = BytesMut::new();
        match frame {
            Frame::Connect(c) => {
                let version = c.version.min(6);
                if let Some(state) = self.conns.get_mut(&conn) {
                    state.0.set_version(version);
                    state.1 = version;
                }
                let mut secret = [0; 32];
                self.key_rng.fill(&mut secret);
                let pair = wukong_client::crypto::KeyPair::new(secret);
                let ack = ConnAck {
                    server_version: (c.version >= 4).then_some(version),
                    reason: ReasonCode::SUCCESS,
                    server_key: pair.public().clone(),
                    salt: Text::from_static("0123456789abcdef"),
                    ..ConnAck::default()
                };
                let _ = encode_conn_ack(&ack, version, &mut out);
            }
            Frame::Send(s) => {
                self.next_seq += 1;
                let key = [&[self.shard][..], &self.next_seq.to_be_bytes()].concat();
                self.batch.put(Family::Log, &key, &s.payload);
                let ack = SendAck {
                    client_seq: s.client_seq,
                    client_msg_no: s.client_msg_no,
                    message_seq: self.next_seq,
                    reason: ReasonCode::SUCCESS,
                    ..SendAck::default()
                };
                self.batch_acks.push((conn, version, ack));
            }
            Frame::Ping => encode_pong(&mut out),
            // The stub ignores all other frames.
            _ => {}
        }
        if !out.is_empty() {
            self.outputs.push_back(Output::Write { conn, frames: [out.freeze()].into_iter().collect() });
        }
    }

    fn close(&mut self, conn: ConnId) {
        if self.conns.remove(&conn).is_some() {
            self.outputs.push_back(Output::Close { conn, reason: wukong_core::CloseReason::Violation });
        }
    }

    fn start_effect(&mut self, effect: Effect) -> OpId {
        self.next_op += 1;
        self.outputs.push_back(Output::Start { op: OpId(self.next_op), effect });
        OpId(self.next_op)
    }
}

impl SimStateMachine for StubShard {
    fn start(config: ShardConfig, _: BootInfo, seed: Seed, now: Now) -> Result<Self, BootError> {
        let shard = config.shard.0;
        let mut stub = Self {
            outputs: VecDeque::new(),
            conns: BTreeMap::new(),
            acks_by_op: BTreeMap::new(),
            batch: WriteBatch::new(),
            batch_acks: Vec::new(),
            next_op: 0,
            next_seq: 0,
            shard,
            next_tick: now.mono,
            halted: false,
            key_rng: RngStream::fork(&seed.keys, "stub"),
            counters: Counters::default(),
        };
        // Load this shard's last log row, so that seqs continue from there after a restart.
        let shard_prefix = |shard: u8| bytes::Bytes::copy_from_slice(&[shard]);
        let query = Query::Range {
            family: Family::Log,
            from: shard_prefix(shard),
            to: shard_prefix(shard + 1),
            rows_max: 1,
            bytes_max: 1 << 20,
            reverse: true,
        };
        stub.start_effect(Effect::Load(Load { queries: vec![query] }));
        Ok(stub)
    }

    fn handle(&mut self, now: Now, input: Input) {
        self.counters.inputs += 1;
        match input {
            Input::ConnOpened { conn, .. } => {
                // Assume protocol version 5 until the CONNECT frame arrives.
                self.conns.insert(conn, (Decoder::new(5), 5));
            }
            Input::ConnReceived { conn, bytes } => {
                let Some((decoder, _)) = self.conns.get_mut(&conn) else { return };
                decoder.feed(bytes);
                while let Some((decoder, _)) = self.conns.get_mut(&conn) {
                    match decoder.next() {
                        Ok(Some(frame)) => self.on_frame(conn, frame),
                        Ok(None) => break,
                        Err(_) => self.close(conn),
                    }
                }
            }
            Input::ConnClosed { conn, .. } => {
                self.conns.remove(&conn);
            }
            Input::Completed { op, completion: Completion::Persisted(Ok(())) } => {
                for (conn, version, ack) in self.acks_by_op.remove(&op).unwrap_or_default() {
                    if self.conns.contains_key(&conn) {
                        let mut out = BytesMut::new();
                        let _ = encode_send_ack(&ack, version, &mut out);
                        self.outputs.push_back(Output::Write { conn, frames: [out.freeze()].into_iter().collect() });
                    }
                }
            }
            Input::Completed { completion: Completion::Persisted(Err(_)), .. } => self.halted = true,
            Input::Completed { completion: Completion::Loaded(Ok(results)), .. } => {
                if let Some(wukong_core::store::QueryResult::Page { rows, .. }) = results.first()
                    && let Some(last) = rows.first().and_then(|(k, _)| k.get(1..9)?.try_into().ok())
                {
                    self.next_seq = self.next_seq.max(u64::from_be_bytes(last));
                }
            }
            Input::Deadline if self.next_tick <= now.mono => {
                self.next_tick = now.mono + core::time::Duration::from_secs(1)
            }
            Input::Shutdown => {
                let conn_ids: Vec<ConnId> = self.conns.keys().copied().collect();
                conn_ids.into_iter().for_each(|c| self.close(c));
            }
            // The stub ignores all other inputs.
            _ => {}
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        if !self.batch.is_empty() && !self.halted {
            let batch = std::mem::take(&mut self.batch);
            let op = self.start_effect(Effect::Persist { batch, class: PersistClass::Sync });
            self.acks_by_op.insert(op, std::mem::take(&mut self.batch_acks));
        }
        if self.halted { None } else { self.outputs.pop_front() }
    }

    fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        Some((self.next_tick, TimerKind::Channel))
    }

    fn wants_input(&self) -> bool {
        // Apply backpressure while 8 disk writes are in flight.
        self.acks_by_op.len() < 8
    }

    fn wants_bytes(&self, _: ConnId) -> bool {
        true
    }

    fn status(&self) -> ShardStatus {
        ShardStatus {
            ready: true,
            stopped: self.acks_by_op.is_empty() && self.conns.is_empty(),
            halted: self.halted,
            connections: self.conns.len(),
            ..ShardStatus::default()
        }
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }
}
