//! Slot commands that change a table with one row per slot: the presence watermarks, the cluster state and the
//! topology.

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::cluster::ClusterState;
use crate::keys::{self, table};
use crate::presence::{LoginSeq, PresenceWatermarks};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message};
use crate::topology::Topology;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ShardAddr, SlotId};

/// Records that the slot leader has dropped connections from its registry of online users (semantics 3.8.6). The leader
/// kept only the connections whose *owner* (the shard that holds the socket) is in `owners`. See
/// [`PresenceWatermarks`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdatePresenceWatermarks {
    /// The owner shards that keep their watermarks.
    pub owners: Vec<ShardAddr>,
    /// The sequence number that the leader will give to the next login. It becomes the watermark of all other
    /// owners.
    pub next: LoginSeq,
}

message!(UpdatePresenceWatermarks { 1 owners, 2 next });

impl SlotCommand for UpdatePresenceWatermarks {
    command_type!(75);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::presence_watermarks(slot)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let old = decode::<PresenceWatermarks>(&rows[0])?;
        let watermarks = old.unwrap_or_default().with_owners(&self.owners, self.next);
        let written = vec![table::presence_watermarks::put(slot, &watermarks)];
        Ok(ApplyResult::new(Outcome::PresenceWatermarks(Box::new(watermarks)), written))
    }
}

impl SlotCommand for Box<ClusterState> {
    command_type!(76);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::cluster(slot)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let Some(new) = self.apply_to(decode::<ClusterState>(&rows[0])?.as_ref()) else {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        };
        let written = vec![table::cluster::put(slot, &new)];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Cluster), ..ApplyResult::done(written) })
    }
}

impl SlotCommand for Box<Topology> {
    command_type!(84);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::topology(slot)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let stored_version = decode::<Topology>(&rows[0])?.map_or(0, |stored| stored.version);
        if stored_version.checked_add(1) != Some(self.version) {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let written = vec![table::topology::put(slot, self)];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Topology(self.clone())), ..ApplyResult::done(written) })
    }
}
