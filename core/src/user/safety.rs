//! Checks that a slot continues without a connection only if its committed watermarks close that connection
//! (semantics 3.8.6).

use crate::ids::ShardAddr;
use crate::map::BTreeMap;
use crate::store::presence::{LoginSeq, PresenceWatermarks};

/// The owners whose connections a slot's leader has dropped since the slot was last synced, each with the number of
/// the next login at that time.
#[derive(Clone, Debug, Default)]
pub(super) struct PresenceMonitor(BTreeMap<ShardAddr, LoginSeq>);

impl PresenceMonitor {
    /// Records that the leader has dropped connections of `owner`, which may still be open.
    pub fn on_dropped(&mut self, owner: ShardAddr, next_login_seq: LoginSeq) {
        self.0.insert(owner, next_login_seq);
    }

    /// Checks the `watermarks` with which the slot counts as synced.
    pub fn on_synced(&mut self, watermarks: &PresenceWatermarks) {
        for (owner, needed) in core::mem::take(&mut self.0) {
            assert!(watermarks.watermark(owner) >= needed, "a slot continues without valid connections of {owner:?}");
        }
    }
}
