//! Tells from memory that a channel has not changed since an earlier read, even if the channel is not loaded.
//!
//! Within one epoch of a slot, all changes of its channels pass through the leader's shard. The shard counts them, and
//! keeps the count of the latest change for each *bucket* of channels. A change of another channel in the bucket, or a
//! new epoch, only causes a needless read.
//!
//! The expiry of a message is a change too, if a read with a mark has examined that message.

use super::read::Summary;
use crate::clock::{AgeClock, Expiry};
use crate::ctx::LruCache;
use crate::ids::{ChannelKey, Epoch};
use crate::map::BTreeMap;
use crate::shard_msg::ChangeProbe;
use crate::store::record::payload_hash;
use crate::store::rows::ChangeMark;
use alloc::vec::Vec;

/// The recent changes of a shard's channels.
#[derive(Clone, Debug)]
pub(crate) struct ChangeFilter {
    count: u64,
    /// The value of `count` after the latest change in each bucket. Empty until the first mark exists.
    buckets: Vec<u64>,
    /// For each bucket whose reads depend on the time: the next expiry, and the clock at the latest of these reads.
    expiries: BTreeMap<u16, (Expiry, AgeClock)>,
    /// The summaries of channels that have not changed since they were read. Empty until the first mark exists.
    pub(super) summaries: LruCache<ChannelKey, Summary>,
}

impl ChangeFilter {
    pub fn new(hash_seed: u64) -> Self {
        Self { count: 0, buckets: Vec::new(), expiries: BTreeMap::new(), summaries: LruCache::new(hash_seed) }
    }

    /// Returns the bucket of a channel, which is the same on all nodes.
    pub fn bucket_of(channel: &ChannelKey) -> u16 {
        let hash = payload_hash(channel.id.as_bytes());
        (hash ^ (hash >> 32)) as u16
    }

    /// Returns the mark for a read that starts now in a slot with this epoch.
    pub fn mark(&mut self, epoch: Epoch) -> ChangeMark {
        if self.buckets.is_empty() {
            self.buckets = alloc::vec![0; 1 << u16::BITS];
        }
        ChangeMark { epoch: epoch.0, count: self.count }
    }

    /// Records a change. It must be visible to new reads, and not be acknowledged yet.
    pub fn record(&mut self, channel: &ChannelKey) {
        if !self.buckets.is_empty() {
            self.count += 1;
            self.buckets[usize::from(Self::bucket_of(channel))] = self.count;
            self.summaries.remove(channel);
        }
    }

    fn has_passed_expiry(&self, clock: AgeClock, bucket: u16) -> bool {
        let is_outdated =
            |&(expiry, read_at): &(Expiry, AgeClock)| clock.may_have_passed(expiry) || !clock.follows(read_at);
        self.expiries.get(&bucket).is_some_and(is_outdated)
    }

    /// Records a passed expiry in the bucket of `channel` as a change, so that later marks are valid again.
    pub fn record_passed_expiry(&mut self, clock: AgeClock, channel: &ChannelKey) {
        if !self.expiries.is_empty() && self.has_passed_expiry(clock, Self::bucket_of(channel)) {
            self.expiries.remove(&Self::bucket_of(channel));
            self.record(channel);
        }
    }

    /// Records that the result of a read of `channel`, which ends at `clock`, holds only until `expiry`.
    pub fn add_expiry(&mut self, clock: AgeClock, channel: &ChannelKey, expiry: Expiry) {
        self.record_passed_expiry(clock, channel);
        let entry = self.expiries.entry(Self::bucket_of(channel)).or_insert((expiry, clock));
        *entry = (entry.0.earliest(expiry), clock);
    }

    /// Returns whether the read with the mark of `probe` would still have the same result. The leadership in `epoch`
    /// must be confirmed.
    pub fn is_current(&self, clock: AgeClock, epoch: Epoch, probe: &ChangeProbe) -> bool {
        self.is_unchanged(epoch, probe.bucket, probe.mark) && !self.has_passed_expiry(clock, probe.bucket)
    }

    /// Returns whether no channel in `bucket` has changed since `mark`. The leadership in `epoch` must be confirmed.
    pub fn is_unchanged(&self, epoch: Epoch, bucket: u16, mark: ChangeMark) -> bool {
        let is_own_mark = mark.epoch == epoch.0;
        is_own_mark && self.buckets.get(usize::from(bucket)).is_some_and(|changed_at| *changed_at <= mark.count)
    }
}
