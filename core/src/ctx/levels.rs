//! The feature level that a shard uses (cluster-and-raft 4.26).

use super::{Ctx, PersistWaiter};
use crate::error::Refusal;
use crate::output::PersistClass;
use crate::store::{Family, levels};

impl Ctx {
    /// Returns the active feature level, as far as this shard knows it. The shard may store and send everything of
    /// this level.
    ///
    /// The result is at least the level of each message that this shard has received and of each row in its slots.
    /// Another shard may already use a higher level, and the level may rise between two steps of a call.
    pub const fn feature_level(&self) -> u16 {
        self.feature_level
    }

    /// Returns whether all shards that this one may reach understand batches of reads and `ReadKind::Count`.
    pub fn can_batch_reads(&self) -> bool {
        self.feature_level >= 2 || self.config.is_standalone()
    }

    /// Fails with [`Refusal::FeatureLevelTooLow`] unless the level `required` is active.
    pub const fn require_level(&self, required: u16) -> Result<(), Refusal> {
        let active = self.feature_level;
        if required <= active { Ok(()) } else { Err(Refusal::FeatureLevelTooLow { required, active }) }
    }

    /// Starts to use `level`, and writes its marker. The marker is durable no later than any write that follows.
    pub fn store_feature_level(&mut self, level: u16, waiter: impl Into<PersistWaiter>) {
        self.feature_level = level;
        let key = levels::marker_key(level, self.config.shard);
        self.batch().put(Family::Raft, &key, &[]);
        self.persist(waiter, PersistClass::Sync);
    }
}
