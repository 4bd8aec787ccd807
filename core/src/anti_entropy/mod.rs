//! Anti-entropy: finds quiesced (idle) channels whose replicas differ (cluster-and-raft 4.19).
//!
//! A replica that was unreachable when its channel quiesced may be missing entries. Only the channel's leader knows
//! this. That knowledge is lost when the channel is evicted from memory or the leader's node restarts.
//!
//! The leader of each slot therefore compares its replicas of the slot's quiesced channels with those of each other
//! *member* (node) of the slot's Raft group. It does so about once an hour, and also soon after it becomes leader or a
//! peer comes up. It wakes the channels that differ, and normal replication repairs them. Anti-entropy itself copies no
//! entries.
//!
//! The members compare *head rows*, each of which summarizes one channel's log. Each channel hashes to a *bucket*, and
//! the *sum* of a bucket is a checksum of its rows.
//!
//! ```text
//!   slot leader                                 member
//!     | hashes its head rows into buckets         |
//!     |--- GetSums ------------------------------>| hashes its head rows into buckets
//!     |<-- Sums: non-empty buckets (of 1,024) ----|
//!     |--- GetRows: buckets that differ --------->|
//!     |<-- Rows: one batch -----------------------| repeated up to the end of the slot
//!     | wakes the channels that differ            |
//! ```
//!
//! Followers need not compare with each other: if every member matches the leader, all members match. A shard compares
//! one slot at a time and reads one page of rows at a time. If a request or response is lost, the leader skips that
//! member until the next comparison.

mod compare;
mod counters;
mod head_scan;
mod limits;
mod serve;

pub(crate) use counters::AntiEntropyCounters;

use crate::channel::Channels;
use crate::ctx::{Ctx, TimerState};
use crate::ids::{ChannelKey, SlotId};
use crate::link::Item;
use crate::link::anti_entropy::{AntiEntropyMsg, ReplicaState, ReplicaSummary};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::router::Router;
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::store::record::payload_hash;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

/// One checksum per bucket: the wrapping sum of the hashes of the bucket's rows.
type BucketSums = Box<[u64]>;

fn empty_sums() -> BucketSums {
    alloc::vec![0; limits::ANTI_ENTROPY_BUCKETS].into_boxed_slice()
}

/// Mixes the bits of a hash (the 64-bit finalizer of `MurmurHash3`).
const fn mix_bits(mut h: u64) -> u64 {
    h = (h ^ (h >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    h = (h ^ (h >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    h ^ (h >> 33)
}

/// Returns the bucket of a channel. The result is the same on every node.
fn bucket_of(channel: &ChannelKey) -> usize {
    mix_bits(payload_hash(channel.id.as_bytes()) ^ u64::from(channel.kind)) as usize % limits::ANTI_ENTROPY_BUCKETS
}

/// Adds the hash of `row` to the sum of its bucket. The sums do not depend on the order of the rows.
fn add_to_sums(sums: &mut BucketSums, row: &ReplicaSummary) {
    let mut h = payload_hash(row.channel.id.as_bytes());
    let dirty = u64::from(row.state == ReplicaState::Dirty);
    for field in
        [u64::from(row.channel.kind), row.generation, row.epoch.0, row.end.epoch.0, row.end.index, row.hw, dirty]
    {
        h = mix_bits(h ^ field).wrapping_add(field);
    }
    let sum = &mut sums[bucket_of(&row.channel)];
    *sum = sum.wrapping_add(h);
}

/// A timer of anti-entropy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AntiEntropyTimer {
    /// The next step of the comparison or of the responder.
    Step,
}

/// A load of anti-entropy.
#[derive(Clone, Debug)]
pub enum AntiEntropyLoad {
    /// Head rows for a scan.
    Heads {
        /// Identifies the load.
        load_id: u64,
    },
}

/// The anti-entropy state machine of a shard. It compares the slots that the shard leads and serves requests from other
/// slot leaders.
#[derive(Clone, Debug, Default)]
pub struct AntiEntropy {
    /// When to compare each slot next, by slot number. `Instant::NEVER` if no comparison is scheduled. Slots that this
    /// shard no longer leads are skipped.
    next_scan_at: BTreeMap<u16, Instant>,
    /// The comparison in progress, if any.
    comparison: Option<compare::Comparison>,
    responder: serve::Responder,
    /// The last ID assigned to a comparison or a load (storage read).
    last_id: u64,
    timer: TimerState,
}

/// The parts of the shard that anti-entropy uses.
pub struct AntiEntropyEnv<'a> {
    /// The shard's shared context: clock, configuration, links and storage access.
    pub ctx: &'a mut Router,
    /// The shard's slots, used to check which of them it hosts and leads.
    pub slots: &'a mut Slots,
    /// The shard's channels, used to check for activity and to wake those that differ.
    pub channels: &'a mut Channels,
}

impl AntiEntropyEnv<'_> {
    fn send(&mut self, to: Replica, slot: SlotId, scan_id: u64, msg: AntiEntropyMsg) {
        let from = self.ctx.replica();
        self.ctx.send_item(to.node, slot, Item::AntiEntropy { slot, from, scan: scan_id, msg });
    }
}

/// Returns a random duration between `base` and twice `base`.
fn with_jitter(ctx: &mut Ctx, base: Duration) -> Duration {
    base + Duration::from_nanos(ctx.jitter() % (base.as_nanos() as u64).max(1))
}

impl AntiEntropy {
    /// Schedules an early comparison of `slot` after this node became its leader, because the new leader does not know
    /// which replicas lag.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, slot: SlotId) {
        let at = ctx.now.mono + with_jitter(ctx, ctx.config.anti_entropy_delay);
        let scan_at = self.next_scan_at.entry(slot.0).or_insert(Instant::NEVER);
        *scan_at = (*scan_at).min(at);
        self.arm_timer(ctx);
    }

    /// Schedules an early comparison of all slots that this shard leads, because a peer may have missed entries. Called
    /// when a peer has started, reconnected or finished restoring a snapshot.
    pub fn on_peer_up(&mut self, ctx: &mut Ctx) {
        let at = ctx.now.mono + with_jitter(ctx, ctx.config.anti_entropy_delay);
        self.next_scan_at.values_mut().for_each(|scan_at| *scan_at = (*scan_at).min(at));
        self.arm_timer(ctx);
    }

    /// Handles an anti-entropy request or response from another node. Messages for slots that this shard does not host
    /// are ignored.
    pub fn on_message(
        &mut self,
        env: &mut AntiEntropyEnv,
        slot: SlotId,
        from: Replica,
        scan_id: u64,
        msg: AntiEntropyMsg,
    ) {
        if !env.slots.hosts(slot) {
            return;
        }
        match msg {
            AntiEntropyMsg::GetSums => {
                self.on_request(env, serve::ScanRequest { from, slot, scan_id, row_filter: None })
            }
            AntiEntropyMsg::GetRows { buckets, after } => {
                self.on_request(env, serve::ScanRequest { from, slot, scan_id, row_filter: Some((buckets, after)) });
            }
            AntiEntropyMsg::Sums(sums) => self.on_sums(env, from, scan_id, &sums),
            AntiEntropyMsg::Rows { rows, upto } => self.on_rows(env, from, scan_id, rows, upto),
        }
        self.arm_timer(env.ctx);
    }

    /// Handles a completed storage read, which belongs either to this shard's comparison or to a request from another
    /// slot leader. `results` is `None` if the read failed.
    pub fn on_loaded(&mut self, env: &mut AntiEntropyEnv, load: AntiEntropyLoad, results: Option<Vec<QueryResult>>) {
        let AntiEntropyLoad::Heads { load_id } = load;
        if self.comparison.as_ref().is_some_and(|c| c.scanner.load_id == load_id) {
            self.on_comparison_loaded(env, results);
        } else {
            self.on_responder_loaded(env, load_id, results);
        }
        self.arm_timer(env.ctx);
    }

    /// Handles the anti-entropy timer: starts the comparisons that are due, loads the next pages, and skips a member
    /// whose response has timed out.
    pub fn on_timer(&mut self, env: &mut AntiEntropyEnv, timer: AntiEntropyTimer) {
        let AntiEntropyTimer::Step = timer;
        self.timer.mark_fired();
        self.tick_comparison(env);
        self.tick_responder(env);
        self.arm_timer(env.ctx);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        let scan_at = self.next_scan_at.values().copied().min().unwrap_or(Instant::NEVER);
        let at = self.comparison.as_ref().map_or(scan_at, |c| c.next_step_at).min(self.responder.next_page_at());
        ctx.arm(AntiEntropyTimer::Step, &mut self.timer, at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Position};
    use wukong_proto::Text;

    fn row(id: &str, hw: u64) -> ReplicaSummary {
        let end = Position { epoch: Epoch(2), index: hw };
        let channel = ChannelKey { id: Text::from(id), kind: 1 };
        ReplicaSummary { channel, generation: 3, epoch: Epoch(2), end, hw, state: ReplicaState::Quiesced }
    }

    #[test]
    fn sums_depend_on_every_field_but_not_on_row_order() {
        let sum = |rows: &[ReplicaSummary]| {
            let mut sums = empty_sums();
            rows.iter().for_each(|r| add_to_sums(&mut sums, r));
            sums
        };
        let (a, b) = (row("a@b", 4), row("c@d", 9));
        assert_eq!(sum(&[a.clone(), b.clone()]), sum(&[b.clone(), a.clone()]));
        let variants = [
            row("a@b", 5),
            ReplicaSummary { generation: 4, ..a.clone() },
            ReplicaSummary { epoch: Epoch(3), ..a.clone() },
            ReplicaSummary { end: Position { epoch: Epoch(1), index: 4 }, ..a.clone() },
            ReplicaSummary { hw: 3, ..a.clone() },
            ReplicaSummary { state: ReplicaState::Dirty, ..a.clone() },
        ];
        for variant in variants {
            assert_ne!(sum(core::slice::from_ref(&a)), sum(core::slice::from_ref(&variant)), "{variant:?}");
            assert_eq!(bucket_of(&a.channel), bucket_of(&variant.channel));
        }
    }
}
