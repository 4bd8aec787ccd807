//! Slot commands that change a table with one row per slot: the presence watermarks, the cluster state and the
//! topology.

use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::cluster::ClusterState;
use crate::keys::{self, table};
use crate::presence::{LoginSeq, PresenceWatermarks};
use crate::rows::{CorruptRow, RowFormat, RowReader, get_vec, put_u64, put_vec};
use crate::topology::Topology;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ShardAddr, SlotId};

/// The type number of [`UpdatePresenceWatermarks`].
const PRESENCE_KIND: u16 = 75;
/// The type number of the command that stores a [`ClusterState`].
const CLUSTER_KIND: u16 = 76;
/// The type number of the command that stores a [`Topology`].
const TOPOLOGY_KIND: u16 = 84;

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

impl SlotCommand for UpdatePresenceWatermarks {
    fn kind(&self) -> u16 {
        PRESENCE_KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_vec(&self.owners, out, |owner, out| put_u64(owner.0, out));
        self.next.put(out);
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        if kind != PRESENCE_KIND {
            return Ok(None);
        }
        Ok(Some(Self { owners: get_vec(r, |r| r.u64().map(ShardAddr))?, next: LoginSeq::get(r)? }))
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::singleton(slot, table::PRESENCE_WATERMARKS)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let old = rows[0].as_ref().map(PresenceWatermarks::decode).transpose()?;
        let watermarks = old.unwrap_or_default().with_owners(&self.owners, self.next);
        let written = vec![(keys::singleton(slot, table::PRESENCE_WATERMARKS), Some(watermarks.to_bytes()))];
        Ok(ApplyResult::new(Outcome::PresenceWatermarks(Box::new(watermarks)), written))
    }
}

impl SlotCommand for Box<ClusterState> {
    fn kind(&self) -> u16 {
        CLUSTER_KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.encode_body(out);
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        (kind == CLUSTER_KIND).then(|| ClusterState::decode_body(r).map(Self::new)).transpose()
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::singleton(slot, table::CLUSTER)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let Some(new) = self.apply_to(rows[0].as_ref().map(ClusterState::decode).transpose()?.as_ref()) else {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        };
        let written = vec![(keys::singleton(slot, table::CLUSTER), Some(new.to_bytes()))];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Cluster), ..ApplyResult::done(written) })
    }
}

impl SlotCommand for Box<Topology> {
    fn kind(&self) -> u16 {
        TOPOLOGY_KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.encode_body(out);
    }

    fn get(kind: u16, r: &mut RowReader) -> Result<Option<Self>, CorruptRow> {
        (kind == TOPOLOGY_KIND).then(|| Topology::decode_body(r).map(Self::new)).transpose()
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::singleton(slot, table::TOPOLOGY)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let stored_version = rows[0].as_ref().map(Topology::decode).transpose()?.map_or(0, |stored| stored.version);
        if stored_version.checked_add(1) != Some(self.version) {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let written = vec![(keys::singleton(slot, table::TOPOLOGY), Some(self.to_bytes()))];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Topology(self.clone())), ..ApplyResult::done(written) })
    }
}
