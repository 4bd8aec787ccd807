//! The trace hash: a rolling hash of all inputs and outputs of the simulated shards.
//!
//! Two runs with equal hashes are considered identical, although some fields are not hashed. The value does not depend
//! on the build profile. The small integer constants in this file are arbitrary tags that distinguish enum variants.

use serde::Serialize;
use std::hash::{Hash, Hasher};
use wukong_core::shard_msg::{ShardMsg, ShardResponse, Work};
use wukong_core::{Input, Output};

/// A 64-bit multiply-fold hash for comparing runs. Do not use it for untrusted keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceHash(u64);

impl Default for TraceHash {
    fn default() -> Self {
        Self(0x243F_6A88_85A3_08D3)
    }
}

impl Hasher for TraceHash {
    fn write(&mut self, bytes: &[u8]) {
        self.add_bytes(bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl TraceHash {
    /// Returns the hash of all data added so far.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.0
    }

    /// Adds one integer to the hash.
    pub fn add_u64(&mut self, v: u64) {
        let wide = u128::from(self.0 ^ v) * 0x9E37_79B9_7F4A_7C15_u128;
        self.0 = (wide >> 64) as u64 ^ (wide as u64).rotate_left(23) ^ v.wrapping_mul(0xF39C_C060_5CED_C835);
    }

    /// Adds a byte string and its length to the hash.
    pub fn add_bytes(&mut self, b: &[u8]) {
        self.add_u64(b.len() as u64);
        let (chunks, rest) = b.as_chunks::<8>();
        for c in chunks {
            self.add_u64(u64::from_le_bytes(*c));
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.add_u64(u64::from_le_bytes(last));
        }
    }

    /// Adds an input of a shard to the hash.
    pub fn add_input(&mut self, input: &Input) {
        match input {
            Input::ShardMsg { from, msg } => {
                self.add_pair(5, u64::from(from.0));
                self.add_shard_msg(msg);
            }
            other => self.add_encoded(other),
        }
    }

    /// Adds an output of a shard to the hash.
    pub fn add_output(&mut self, output: &Output) {
        std::mem::discriminant(output).hash(self);
        match output {
            Output::Write { conn, frames } => (conn, &frames[..]).hash(self),
            Output::Close { conn, reason } => self.add_pair(conn.0, *reason as u64),
            Output::ShardMsg { to, msg } => {
                to.hash(self);
                self.add_shard_msg(msg);
            }
            Output::Start { op, effect } => (op, effect).hash(self),
            Output::ApiResponse { call, response } => self.add_encoded(&(call, response)),
            Output::PeerFrame { to, class, frame } => (to, *class as u8, frame).hash(self),
            Output::Hook { id, call } => self.add_encoded(&(id, call)),
            Output::PeerReset { to, incarnation } => (to, incarnation).hash(self),
            Output::Topology(topology) => self.add_encoded(topology),
            Output::Observation(_) => {}
        }
    }

    fn add_encoded(&mut self, value: &impl Serialize) {
        self.add_bytes(&postcard::to_allocvec(value).expect("inputs and outputs should be serializable"));
    }

    fn add_pair(&mut self, a: u64, b: u64) {
        self.add_u64(a);
        self.add_u64(b);
    }

    /// Adds only the fields that identify a shard message, or only a tag for some kinds. Payloads are left out because
    /// they are hashed where they enter and leave the node.
    fn add_shard_msg(&mut self, msg: &ShardMsg) {
        match msg {
            ShardMsg::Work(Work::Connect(c)) => self.add_pair(41, c.conn.id.0),
            ShardMsg::Work(Work::ChannelSend(s)) => self.add_pair(44, s.message_id as u64),
            ShardMsg::Work(Work::Push(p)) => {
                self.add_pair(47, p.id.attempt);
                p.recipients.iter().flat_map(|recipients| &*recipients.uids).for_each(|u| self.add_bytes(u.as_bytes()));
                p.deliveries.iter().for_each(|d| self.add_u64(d.message_id() as u64));
            }
            ShardMsg::Work(Work::Deliver { conn, delivery, .. }) => {
                self.add_pair(46, conn.id.0);
                self.add_pair(delivery.message_id() as u64, u64::from(delivery.redelivered));
            }
            ShardMsg::Response(ShardResponse::Connected { conn, .. }) => self.add_pair(51, conn.id.0),
            ShardMsg::Response(ShardResponse::SendAck { message_id, seq, reason, .. }) => {
                self.add_pair(52, *message_id as u64);
                self.add_pair(*seq, u64::from(reason.0));
            }
            ShardMsg::LeaderRequest(_)
            | ShardMsg::Run(_)
            | ShardMsg::LeaderResponse(_)
            | ShardMsg::Request(_)
            | ShardMsg::Response(_)
            | ShardMsg::Notification(_) => self.add_u64(53),
            ShardMsg::Credit { count, .. } => self.add_pair(54, u64::from(*count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_depends_on_chunk_boundaries_and_length() {
        let hash = |parts: &[&[u8]]| {
            let mut t = TraceHash::default();
            parts.iter().for_each(|p| t.add_bytes(p));
            t.value()
        };
        assert_ne!(hash(&[b"ab", b"c"]), hash(&[b"a", b"bc"]));
        assert_ne!(hash(&[b"x\0"]), hash(&[b"x"]));
        assert_eq!(hash(&[b"same"]), hash(&[b"same"]));
    }
}
