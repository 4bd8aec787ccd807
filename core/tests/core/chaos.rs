//! Runs random SENDs, resends and crashes on one node while delaying storage writes, storage reads (loads) and messages
//! between shards. Then checks the invariants in section 12 of docs/spec/semantics.md.
//!
//! Each distinct chat message has a *message number*, from which its `client_msg_no` and its payload are derived.
//!
//! To run more seeds: `REVIEW_SEEDS=500 REVIEW_FIRST=1 cargo test -p wukong-core --test core chaos::`

#![allow(clippy::collapsible_match, clippy::disallowed_methods)]

use crate::support::{Disk, Node, SECOND, config};
use bytes::BytesMut;
use std::collections::{BTreeMap, BTreeSet};
use wukong_core::ShardConfig;
use wukong_proto::{Frame, ReasonCode};

/// An xorshift64* random number generator.
struct XorShiftRng(u64);

impl XorShiftRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % bound
    }
}

/// The state of one client connection: the SENDs that it made and the frames that it received.
#[derive(Clone)]
struct Session {
    /// Index into `Chaos::users`.
    user: usize,
    /// SENDs without a SENDACK, as `client_seq` → (recipient index, message number).
    pending_acks: BTreeMap<u32, (usize, u32)>,
    /// The highest seq received without the DUP flag, by channel id.
    last_seqs: BTreeMap<String, u32>,
    received_ids: BTreeSet<i64>,
    /// The step in which the CONNACK arrived, or `u64::MAX` before that.
    logged_in_step: u64,
}

/// One random test run: a node, its clients, and the expected state.
struct Chaos {
    node: Node,
    rng: XorShiftRng,
    users: Vec<String>,
    sessions: BTreeMap<u64, Session>,
    next_conn: u64,
    next_client_seq: u32,
    next_msg_no: u32,
    step: u64,
    /// Acknowledged messages, as (sender, recipient, message number) → (seq, message id, step of the first ack).
    acked: BTreeMap<(usize, usize, u32), (u64, i64, u64)>,
    /// Every distinct message, as (sender, recipient, message number, step of the first SEND).
    sent: Vec<(usize, usize, u32, u64)>,
}

impl Chaos {
    fn new(seed: u64) -> Self {
        let mut rng = XorShiftRng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        let shards = 1 + rng.below(3) as u8;
        let tiny_dedup_cache = rng.below(2) == 0;
        let config = ShardConfig {
            overlay_rows_max: [0, 1, 4096][rng.below(3) as usize],
            // One cached key takes 112 bytes, so the tiny cache holds at most three keys.
            dedup_bytes_max: if tiny_dedup_cache { 112 * rng.below(4) as usize } else { 1 << 20 },
            shard_msg_credit: [64, 8_192][rng.below(2) as usize],
            ..config(shards)
        };
        let users = (0..4).map(|i| format!("user{i}x{}", rng.below(1_000))).collect();
        Self {
            node: Node::new(config),
            rng,
            users,
            sessions: BTreeMap::new(),
            next_conn: 1,
            next_client_seq: 1,
            next_msg_no: 1,
            step: 0,
            acked: BTreeMap::new(),
            sent: Vec::new(),
        }
    }

    fn connect(&mut self) {
        let user = self.rng.below(4) as usize;
        let conn = self.next_conn;
        self.next_conn += 1;
        let shard = self.rng.below(u64::from(self.node.config.shards)) as usize;
        let uid = self.users[user].clone();
        self.node.connect(shard, conn, &uid, &format!("device{conn}"));
        self.sessions.insert(
            conn,
            Session {
                user,
                pending_acks: BTreeMap::new(),
                last_seqs: BTreeMap::new(),
                received_ids: BTreeSet::new(),
                logged_in_step: u64::MAX,
            },
        );
    }

    fn send(&mut self) {
        let conns: Vec<u64> = self.sessions.keys().copied().collect();
        let Some(conn) = conns.get(self.rng.below(conns.len().max(1) as u64) as usize).copied() else {
            return;
        };
        let user = self.sessions[&conn].user;
        if self.sessions[&conn].logged_in_step == u64::MAX {
            return;
        }
        let mut frames = BytesMut::new();
        for _ in 0..=self.rng.below(4) {
            let is_resend = !self.sent.is_empty() && self.rng.below(3) == 0;
            let (peer, msg_no) = if is_resend {
                let s = self.sent[self.rng.below(self.sent.len() as u64) as usize];
                if s.0 != user {
                    continue;
                }
                (s.1, s.2)
            } else {
                let msg_no = self.next_msg_no;
                self.next_msg_no += 1;
                let peer = self.rng.below(4) as usize;
                self.sent.push((user, peer, msg_no, self.step));
                (peer, msg_no)
            };
            let seq = self.next_client_seq;
            self.next_client_seq += 1;
            let frame = crate::support::send_frame_with_seq(
                seq,
                &self.users[peer],
                &format!("n{msg_no}"),
                &format!("{user}:{msg_no}"),
            );
            frames.extend_from_slice(&frame);
            self.sessions.get_mut(&conn).unwrap().pending_acks.insert(seq, (peer, msg_no));
        }
        if !frames.is_empty() {
            self.node.send_bytes(conn, &frames);
        }
    }

    fn collect_frames(&mut self) {
        let conns: Vec<u64> = self.sessions.keys().copied().collect();
        for conn in conns {
            for frame in self.node.take_frames(conn) {
                let s = self.sessions.get_mut(&conn).unwrap();
                match frame {
                    Frame::ConnAck(a) => {
                        assert_eq!(a.reason, ReasonCode::SUCCESS);
                        s.logged_in_step = self.step;
                    }
                    Frame::SendAck(a) => {
                        let (peer, msg_no) =
                            s.pending_acks.remove(&a.client_seq).expect("each SEND must get exactly one ack");
                        if a.reason == ReasonCode::SUCCESS {
                            let key = (s.user, peer, msg_no);
                            let stored = (a.message_seq, a.message_id, self.step);
                            let first = *self.acked.entry(key).or_insert(stored);
                            assert_eq!(
                                (first.0, first.1),
                                (stored.0, stored.1),
                                "a resend must get the same seq and message id"
                            );
                        }
                    }
                    Frame::Recv(r) => {
                        if !r.flags.dup() {
                            let last = s.last_seqs.entry(r.channel_id.to_string()).or_default();
                            assert!(r.message_seq as u32 > *last, "RECVs of a channel must arrive in order");
                            *last = r.message_seq as u32;
                        }
                        s.received_ids.insert(r.message_id);
                    }
                    _ => {}
                }
            }
            if self.node.closed.contains_key(&conn) {
                self.sessions.remove(&conn);
            }
        }
    }

    fn crash(&mut self) {
        let n = std::mem::replace(&mut self.node, Node::unstarted(Disk::default(), 0, config(1), 0));
        self.node = n.crash_and_restart();
        assert!(self.node.is_ready());
        self.sessions.clear();
    }

    fn step(&mut self) {
        self.step += 1;
        match self.rng.below(40) {
            0..=1 => self.connect(),
            2 => {
                if let Some(conn) = self.sessions.keys().next().copied()
                    && self.rng.below(4) == 0
                {
                    self.sessions.remove(&conn);
                    self.node.close(conn);
                }
            }
            3..=14 => self.send(),
            15..=22 => {
                if !self.node.held_writes.is_empty() {
                    self.node.sync_next_write();
                }
            }
            23..=27 => {
                let index = self.rng.below(self.node.loads.len().max(1) as u64) as usize;
                self.node.complete_load_at(index);
                self.node.run_until_idle();
            }
            28..=35 => {
                let shards = u64::from(self.node.config.shards);
                let (from, to) = (self.rng.below(shards), self.rng.below(shards));
                for _ in 0..self.rng.below(8) {
                    self.node.deliver_shard_msg(from as usize, to as usize);
                }
            }
            36 => {
                self.node.hold_writes = self.rng.below(2) == 0;
                self.node.hold_loads = self.rng.below(2) == 0;
                self.node.evaluate_loads_early = self.rng.below(2) == 0;
                self.node.hold_shard_msgs = self.rng.below(2) == 0;
                if !self.node.hold_writes {
                    self.node.release_writes();
                }
                self.node.run_until_idle();
            }
            37 => {
                let ns = [1_000_000, SECOND, 12 * SECOND][self.rng.below(3) as usize];
                self.node.advance(ns);
            }
            38 if self.rng.below(6) == 0 => self.crash(),
            39 if self.rng.below(6) == 0 => {
                self.release_all();
                let seconds = 30 + self.rng.below(60);
                self.node.idle_for_secs(seconds);
            }
            _ => {}
        }
        self.collect_frames();
    }

    fn release_all(&mut self) {
        (self.node.hold_loads, self.node.hold_shard_msgs) = (false, false);
        self.node.release_writes();
        self.node.run_until_idle();
        self.collect_frames();
    }

    /// Releases all delayed writes, loads and shard messages, waits for the remaining acks, and checks the invariants.
    fn finish(&mut self) {
        self.release_all();
        self.node.advance(SECOND);
        self.node.advance(10 * SECOND);
        self.collect_frames();
        for (conn, s) in &self.sessions {
            assert!(s.pending_acks.is_empty(), "conn {conn}: {} SENDs without an ack", s.pending_acks.len());
        }
        for a in 0..4 {
            for b in a..4 {
                let (uid_a, uid_b) = (self.users[a].clone(), self.users[b].clone());
                let log = self.node.history(&uid_a, &uid_b);
                let seqs: Vec<u64> = log.iter().map(|(s, _)| *s).collect();
                assert_eq!(seqs, (1..=log.len() as u64).collect::<Vec<_>>(), "seqs must have no gaps");
                let texts: BTreeSet<&String> = log.iter().map(|(_, t)| t).collect();
                assert_eq!(texts.len(), log.len(), "no message may be stored twice");
                for ((from, to, msg_no), (seq, _, _)) in &self.acked {
                    if (*from, *to) == (a, b) || (*from, *to) == (b, a) {
                        assert_eq!(
                            log[*seq as usize - 1].1,
                            format!("{from}:{msg_no}"),
                            "an acknowledged message must be stored"
                        );
                    }
                }
            }
        }
        // A connection must have received every acknowledged message from another user, provided that the message was
        // first sent after the connection logged in.
        for (conn, s) in &self.sessions {
            for ((from, to, msg_no), (_, id, _)) in &self.acked {
                let sent_at = self.sent.iter().find(|x| (x.0, x.1, x.2) == (*from, *to, *msg_no)).unwrap().3;
                if *to == s.user && *from != s.user && s.logged_in_step != u64::MAX && sent_at > s.logged_in_step {
                    assert!(s.received_ids.contains(id), "conn {conn} never received {from}:{msg_no}");
                }
            }
        }
        self.node.idle_for_secs(90);
        self.node.idle_for_secs(90);
        assert_eq!(self.node.channel_count(), 0, "idle channels must be evicted");
        // After a crash, resends of acknowledged messages must be deduplicated from the log.
        self.crash();
        let acked = self.acked.clone();
        for ((from, to, msg_no), (seq, id, _)) in acked.into_iter().take(20) {
            let conn = self.next_conn;
            self.next_conn += 1;
            let (uid_a, uid_b) = (self.users[from].clone(), self.users[to].clone());
            self.node.log_in(0, conn, &uid_a);
            self.node.send(conn, &uid_b, &format!("n{msg_no}"), &format!("{from}:{msg_no}"));
            assert_eq!(self.node.take_acks(conn), [(ReasonCode::SUCCESS, seq, id)]);
        }
    }
}

#[test]
fn delays_and_crashes_cause_no_loss_duplication_or_reordering() {
    let seeds = std::env::var("REVIEW_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(3);
    let first = std::env::var("REVIEW_FIRST").ok().and_then(|s| s.parse().ok()).unwrap_or(1);
    for seed in first..first + seeds {
        let result = std::panic::catch_unwind(|| {
            let mut c = Chaos::new(seed);
            for _ in 0..400 {
                c.step();
            }
            c.finish();
        });
        assert!(result.is_ok(), "seed {seed}");
    }
}
