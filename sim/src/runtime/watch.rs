//! A shard whose node belongs to a [`Bridge`]: the world judges what leaves it at the instant it leaves, and says when it dies.

use super::bridge::Bridge;
use super::plan::Bug;
use crate::world::process::conn_of;
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use wukong_check::history::LinkIx;
use wukong_core::ids::{ConnId, ShardId};
use wukong_core::machine::{Machine, MachineState, Sample};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{Input, Output, Shard};
use wukong_proto::{Frame, ReasonCode, SendAck, decode_one, encode_send_ack};

/// A planted bug strikes one of so many writes.
const STRUCK_OF: u64 = 10;

pub struct Watched {
    shard: Shard,
    bridge: Arc<Bridge>,
    node: usize,
    life: u64,
    number: ShardId,
    /// Where a connection comes from, and which one of the world's it is.
    addresses: BTreeMap<ConnId, SocketAddr>,
    lines: BTreeMap<ConnId, LinkIx>,
    /// What was handed out last is carried out by now.
    handed_out: Option<Output>,
    dead: bool,
    bug: Option<Bug>,
    writes: u64,
}

impl Watched {
    #[must_use]
    pub fn new(shard: Shard, bridge: Arc<Bridge>, node: usize, life: u64, number: ShardId, bug: Option<Bug>) -> Self {
        Self {
            shard,
            bridge,
            node,
            life,
            number,
            addresses: BTreeMap::new(),
            lines: BTreeMap::new(),
            handed_out: None,
            dead: false,
            bug,
            writes: 0,
        }
    }

    /// Nothing happens any more to a process that died, or in it.
    fn dies(&mut self) -> bool {
        let (n, life, handed_out) = (self.node, self.life, self.handed_out.take());
        self.dead = self.dead
            || self.bridge.with(|w| {
                if let Some(output) = handed_out.filter(|_| w.runs(n, life)) {
                    w.carried_out(n, &output);
                }
                !w.runs(n, life)
            });
        self.dead
    }

    fn line(&mut self, conn: ConnId) -> Option<LinkIx> {
        if let Some(line) = self.lines.get(&conn) {
            return Some(*line);
        }
        let line = self.bridge.line_of(*self.addresses.get(&conn)?)?;
        self.lines.insert(conn, line);
        Some(line)
    }

    /// A connection that has said nothing, from an address that its client has given up, may be a spare one of `Bridge::talk`.
    fn is_known(&self, conn: ConnId) -> bool {
        self.lines.contains_key(&conn) || self.addresses.get(&conn).is_some_and(|peer| self.bridge.is_held(*peer))
    }

    fn enters(&mut self, input: &Input) {
        if let Input::ConnOpened { conn, peer, .. } = input {
            self.addresses.insert(*conn, *peer);
        }
        // Who has said nothing yet is not known.
        let speaks = matches!(input, Input::ConnReceived { .. });
        let link = conn_of(input).and_then(|c| if speaks { self.line(c) } else { self.lines.get(&c).copied() });
        self.bridge.with(|w| w.enters(self.node, self.number.0, self.life, link, input));
        if let Input::ConnClosed { conn, .. } = input {
            self.addresses.remove(conn);
            self.lines.remove(conn);
        }
    }

    fn leaves(&mut self, output: &Output) {
        let conn = match output {
            Output::Write { conn, .. } => Some(*conn),
            Output::Close { conn, .. } if self.is_known(*conn) => Some(*conn),
            _ => None,
        };
        let link = conn.and_then(|conn| self.line(conn));
        self.bridge.with(|w| w.leaves(self.node, link, output));
    }

    /// The version of the protocol that a client speaks; none for JSON-RPC.
    fn version(&mut self, conn: ConnId) -> Option<u8> {
        let link = self.line(conn)? as usize;
        self.bridge.with(|w| (!w.links[link].json).then_some(w.links[link].version.min(6)))
    }

    /// Whether a planted bug strikes here.
    fn strikes(&mut self, output: &Output) -> bool {
        let Output::Write { conn, frames } = output else { return false };
        let version = self.version(*conn);
        let is_answer = |f, version| matches!(decode_one(f, version), Ok(Some((Frame::SendAck(_), _))));
        let answers = || version.is_some_and(|version| frames.iter().any(|f| is_answer(f, version)));
        let fits = match self.bug {
            Some(Bug::LoseWrite) => true,
            Some(Bug::RefuseStored) => answers(),
            _ => false,
        };
        self.writes += u64::from(fits);
        fits && self.writes.is_multiple_of(STRUCK_OF)
    }
}

/// Refuses what these frames say is stored.
fn refuse(output: &mut Output, version: u8) {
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

impl Machine for Watched {
    fn handle(&mut self, now: Now, input: Input) {
        if self.dies() {
            return;
        }
        self.enters(&input);
        let now = Now { wall: WallTime(self.bridge.with(|w| w.wall_ms(self.node))), ..now };
        self.shard.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        loop {
            if self.dies() {
                return None;
            }
            let Some(mut output) = self.shard.poll_output() else {
                self.bridge.with(|w| w.stands(self.node, self.number.0, &self.shard));
                return None;
            };
            let struck = self.strikes(&output).then_some(self.bug).flatten();
            if let (Some(Bug::RefuseStored), Output::Write { conn, .. }) = (struck, &output) {
                let version = self.version(*conn).unwrap_or_default();
                refuse(&mut output, version);
                self.bridge.with(|w| w.seen.hit("refused what is stored"));
            }
            self.leaves(&output);
            if struck != Some(Bug::LoseWrite) {
                self.handed_out = Some(output.clone());
                return Some(output);
            }
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        if self.dead { None } else { Machine::poll_timeout(&self.shard) }
    }

    fn wants_input(&self) -> bool {
        Machine::wants_input(&self.shard)
    }

    fn room(&self, conn: ConnId) -> usize {
        Machine::room(&self.shard, conn)
    }

    fn oldest_stranger(&self) -> Option<ConnId> {
        Machine::oldest_stranger(&self.shard)
    }

    fn state(&self) -> MachineState {
        Machine::state(&self.shard)
    }

    fn sample(&self) -> Sample {
        Machine::sample(&self.shard)
    }
}
