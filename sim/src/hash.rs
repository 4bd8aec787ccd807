//! The trace hash: a rolling hash of all inputs and outputs of the simulated shards.
//!
//! Two runs with equal hashes are considered identical, although some fields are not hashed. The value does not depend
//! on the build profile. The small integer constants in this file are arbitrary tags that distinguish enum variants.

use wukong_core::api::hooks::{HookCall, HookItem, HookPayload};
use wukong_core::api::{ApiRequest, ApiResponse, Conversation};
use wukong_core::shard_msg::{ShardMsg, ShardResponse, Work};
use wukong_core::store::{Query, QueryResult, Record, Write};
use wukong_core::{Completion, Effect, Input, Output};

/// A 64-bit multiply-fold hash for comparing runs. Do not use it for untrusted keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceHash(u64);

impl Default for TraceHash {
    fn default() -> Self {
        Self(0x243F_6A88_85A3_08D3)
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
            Input::ConnOpened { conn, .. } => self.add_pair(1, conn.0),
            Input::ConnReceived { conn, bytes } => {
                self.add_pair(2, conn.0);
                self.add_bytes(bytes);
            }
            Input::ConnDrained { conn, bytes } => {
                self.add_pair(3, conn.0);
                self.add_u64(u64::from(*bytes));
            }
            Input::ConnClosed { conn, cause } => {
                self.add_pair(4, conn.0);
                self.add_u64(*cause as u64);
            }
            Input::ShardMsg { from, msg } => {
                self.add_pair(5, u64::from(from.0));
                self.add_shard_msg(msg);
            }
            Input::Completed { op, completion } => {
                self.add_pair(6, op.0);
                self.add_completion(completion);
            }
            Input::Call { call, request } => {
                self.add_pair(7, call.0);
                self.add_request(request);
            }
            Input::Deadline => self.add_u64(8),
            Input::Shutdown => self.add_u64(9),
            Input::HookCompleted { id, result: response } => {
                self.add_pair(24, id.0);
                self.add_bytes(format!("{response:?}").as_bytes());
            }
            Input::Hooks(config) => self.add_bytes(format!("{config:?}").as_bytes()),
            Input::Limits(limits) => self.add_bytes(format!("{limits:?}").as_bytes()),
            Input::DiskSpace { low } => self.add_pair(23, u64::from(*low)),
            Input::PeerUp { peer } => {
                self.add_pair(10, u64::from(peer.node.0));
                self.add_pair(peer.incarnation.0, u64::from(peer.shards));
            }
            Input::PeerDown { node, incarnation, end } => {
                self.add_u64(*end as u64);
                self.add_pair(17, u64::from(node.0));
                self.add_u64(incarnation.0);
            }
            Input::PeerFrame { node, incarnation, frame } => {
                self.add_pair(18, u64::from(node.0));
                self.add_u64(incarnation.0);
                self.add_bytes(frame);
            }
        }
    }

    /// Adds an output of a shard to the hash.
    pub fn add_output(&mut self, output: &Output) {
        match output {
            Output::Write { conn, frames } => {
                self.add_pair(11, conn.0);
                frames.iter().for_each(|f| self.add_bytes(f));
            }
            Output::Close { conn, reason } => {
                self.add_pair(12, conn.0);
                self.add_u64(*reason as u64);
            }
            Output::ShardMsg { to, msg } => {
                self.add_pair(13, u64::from(to.0));
                self.add_shard_msg(msg);
            }
            Output::Start { op, effect } => {
                self.add_pair(14, op.0);
                self.add_effect(effect);
            }
            Output::ApiResponse { call, response } => {
                self.add_pair(15, call.0);
                self.add_response(response);
            }
            Output::PeerFrame { to, class, frame } => {
                self.add_pair(19, u64::from(to.0));
                self.add_u64(*class as u64);
                self.add_bytes(frame);
            }
            Output::Hook { id, call } => {
                self.add_pair(25, id.0);
                self.add_hook_call(call);
            }
            Output::PeerReset { to, incarnation } => {
                self.add_pair(20, u64::from(to.0));
                self.add_u64(incarnation.0);
            }
            Output::Observation(_) => self.add_u64(16),
        }
    }

    fn add_pair(&mut self, a: u64, b: u64) {
        self.add_u64(a);
        self.add_u64(b);
    }

    fn add_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Persist { batch, class } => {
                self.add_pair(21, *class as u64);
                for write in batch {
                    match write {
                        Write::Put { family, key, value } => {
                            self.add_u64(family as u64);
                            self.add_bytes(key);
                            self.add_bytes(value);
                        }
                        Write::Delete { family, key } => {
                            self.add_u64(0x100 | family as u64);
                            self.add_bytes(key);
                        }
                        Write::DeleteRange { family, from, to } => {
                            self.add_u64(0x200 | family as u64);
                            self.add_bytes(from);
                            self.add_bytes(to);
                        }
                    }
                }
            }
            Effect::Load(load) => {
                self.add_u64(22);
                for query in &load.queries {
                    match query {
                        Query::Get { family, key } => {
                            self.add_u64(*family as u64);
                            self.add_bytes(key);
                        }
                        Query::Range { family, from, to, rows_max, bytes_max, reverse } => {
                            self.add_pair(*family as u64, u64::from(*rows_max));
                            self.add_pair(u64::from(*bytes_max), u64::from(*reverse));
                            self.add_bytes(from);
                            self.add_bytes(to);
                        }
                    }
                }
            }
        }
    }

    fn add_completion(&mut self, completion: &Completion) {
        match completion {
            Completion::Persisted(r) => self.add_u64(r.err().map_or(0, |f| 1 + f as u64)),
            Completion::Loaded(Err(f)) => self.add_pair(31, *f as u64),
            Completion::Loaded(Ok(results)) => results.iter().for_each(|f| match f {
                QueryResult::Point(None) => self.add_u64(32),
                QueryResult::Unreadable(fault) => self.add_pair(34, *fault as u64),
                QueryResult::Point(Some(v)) => self.add_bytes(v),
                QueryResult::Page { rows, more } => {
                    self.add_pair(33, u64::from(*more));
                    for (k, v) in rows {
                        self.add_bytes(k);
                        self.add_bytes(v);
                    }
                }
            }),
        }
    }

    /// Adds only the fields that identify a shard message, or only a tag for some kinds. Payloads are left out because
    /// they are hashed where they enter and leave the node.
    fn add_shard_msg(&mut self, msg: &ShardMsg) {
        match msg {
            ShardMsg::Work(Work::Connect(c)) => self.add_pair(41, c.conn.id.0),
            ShardMsg::Work(Work::ChannelSend(s)) => self.add_pair(44, s.message_id as u64),
            ShardMsg::Work(Work::Push(p)) => {
                self.add_pair(45, p.number);
                p.uids.iter().for_each(|u| self.add_bytes(u.as_bytes()));
                p.deliveries.iter().for_each(|d| self.add_u64(d.record.message_id as u64));
            }
            ShardMsg::Work(Work::SlotPush(p)) => {
                self.add_pair(47, p.id.attempt);
                p.recipients.iter().flat_map(|recipients| &*recipients.uids).for_each(|u| self.add_bytes(u.as_bytes()));
                p.deliveries.iter().for_each(|d| self.add_u64(d.record.message_id as u64));
            }
            ShardMsg::Work(Work::Deliver { conn, delivery, .. }) => {
                self.add_pair(46, conn.id.0);
                self.add_pair(delivery.record.message_id as u64, u64::from(delivery.redelivered));
            }
            ShardMsg::Response(ShardResponse::Connected { conn, .. }) => self.add_pair(51, conn.id.0),
            ShardMsg::Response(ShardResponse::SendAck { message_id, seq, reason, .. }) => {
                self.add_pair(52, *message_id as u64);
                self.add_pair(*seq, u64::from(reason.0));
            }
            ShardMsg::LeaderRequest(_)
            | ShardMsg::LeaderResponse(_)
            | ShardMsg::Request(_)
            | ShardMsg::Response(_)
            | ShardMsg::Notification(_) => self.add_u64(53),
            ShardMsg::Credit { count, .. } => self.add_pair(54, u64::from(*count)),
        }
    }

    fn add_request(&mut self, request: &ApiRequest) {
        match request {
            ApiRequest::SetToken { uid, token, .. } => {
                self.add_bytes(uid.as_bytes());
                self.add_bytes(token.as_bytes());
            }
            ApiRequest::MessageSync(q) => {
                self.add_bytes(q.channel_id.as_bytes());
                self.add_pair(q.start, q.end);
            }
            ApiRequest::ConversationSync(q) => self.add_bytes(q.uid.as_bytes()),
            ApiRequest::TransferSlot { slot, to } => self.add_u64(u64::from(slot.0) << 16 | u64::from(to.0)),
            ApiRequest::DeleteChannel { channel_id, .. } => self.add_bytes(channel_id.as_bytes()),
            // Hash all other requests by their `Debug` text.
            other => self.add_bytes(format!("{other:?}").as_bytes()),
        }
    }

    fn add_response(&mut self, response: &ApiResponse) {
        match response {
            ApiResponse::Done => self.add_u64(61),
            ApiResponse::Refused(_) => self.add_u64(62),
            ApiResponse::Messages(page) => {
                self.add_pair(63, u64::from(page.more));
                page.messages.iter().for_each(|r| self.add_record(r));
                page.placeholders.seqs.runs().iter().for_each(|run| self.add_pair(run.start, run.end));
            }
            ApiResponse::Conversations(list) => list.iter().for_each(|c: &Conversation| {
                self.add_bytes(c.channel_id.as_bytes());
                self.add_pair(c.unread, c.read_to);
                c.recents.iter().for_each(|r| self.add_record(r));
            }),
            ApiResponse::Commands(list, events) => {
                for (channel, record) in list {
                    self.add_bytes(channel.id.as_bytes());
                    self.add_record(record);
                }
                self.add_bytes(format!("{events:?}").as_bytes());
            }
            other => self.add_bytes(format!("{other:?}").as_bytes()),
        }
    }

    fn add_hook_call(&mut self, call: &HookCall) {
        self.add_pair(u64::from(call.to.0), call.timeout.as_nanos() as u64);
        match &call.payload {
            HookPayload::Notify { feed, items } => {
                self.add_u64(feed.kind as u64);
                items.iter().for_each(|item| self.add_hook_item(item));
            }
            HookPayload::CheckSend(check) => {
                self.add_u64(check.message_id as u64);
                self.add_bytes(check.from_uid.as_bytes());
                self.add_bytes(check.channel_id.as_bytes());
                self.add_bytes(&check.payload);
            }
            HookPayload::CheckToken(check) => self.add_bytes(format!("{check:?}").as_bytes()),
        }
    }

    fn add_hook_item(&mut self, item: &HookItem) {
        match item {
            HookItem::Stored { record, .. } => self.add_record(record),
            HookItem::Offline { record, to, .. } => {
                self.add_record(record);
                for recipient in to {
                    self.add_bytes(recipient.uid.as_bytes());
                    self.add_bytes(&recipient.devices);
                }
            }
            other => self.add_bytes(format!("{other:?}").as_bytes()),
        }
    }

    fn add_record(&mut self, r: &Record) {
        self.add_pair(r.seq, r.message_id as u64);
        self.add_bytes(&r.payload);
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
