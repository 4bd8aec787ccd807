//! The state of the cluster: the one row of the slot that no key hashes to (cluster-and-raft 4.22).

use super::hooks::{get_vec, put_vec};
use super::rows::{CorruptRow, Replica, RowFormat, RowReader, get_replica, put_bytes32, put_replica, put_u64};
use crate::bootstrap::{ClusterIdentity, ClusterJoinError, Member, SharedSettings, first_difference};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The highest level of features that this version knows (cluster-and-raft 4.26).
pub const FEATURE_LEVEL: u16 = 1;

/// What a cluster has stored of itself, or what a node was started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The level of features in use; of a node, the highest that it knows.
    pub level: u16,
    pub identity: ClusterIdentity,
    /// The operator raises it to change the settings.
    pub revision: u64,
    pub settings: SharedSettings,
}

impl ClusterState {
    /// Of a node of this version.
    #[must_use]
    pub const fn new(identity: ClusterIdentity, revision: u64, settings: SharedSettings) -> Self {
        Self { level: FEATURE_LEVEL, identity, revision, settings }
    }

    /// Addresses do not count: a node may move.
    fn has_same_identity(&self, other: &Self) -> bool {
        let (own, other, replica) = (&self.identity, &other.identity, |m: &Member| (m.node, m.store));
        own.cluster == other.cluster && own.members.iter().map(replica).eq(other.members.iter().map(replica))
    }

    /// What is stored after a leader has proposed this. None: nothing changes.
    #[must_use]
    pub fn apply_to(&self, stored: Option<&Self>) -> Option<Self> {
        let Some(stored) = stored else { return Some(self.clone()) };
        let is_newer = self.has_same_identity(stored) && self.level >= stored.level && self.revision > stored.revision;
        // That the leader knows a higher level says nothing of the others.
        is_newer.then(|| Self { level: stored.level, ..self.clone() })
    }

    /// Whether a node that was started with this may serve. False: not until its revision is stored.
    ///
    /// # Errors
    /// It never may. Revision and level only rise, so a replica that is behind refuses no node that the leader would admit.
    pub fn check(&self, stored: &Self) -> Result<bool, ClusterJoinError> {
        let revision = stored.revision;
        if self.level < stored.level {
            Err(ClusterJoinError::UnsupportedLevel { supported: self.level, stored: stored.level })
        } else if !self.has_same_identity(stored) {
            Err(ClusterJoinError::IdentityMismatch(stored.identity.cluster))
        } else if self.revision < revision {
            Err(ClusterJoinError::OldRevision(revision))
        } else if self.revision > revision {
            Ok(false)
        } else if let Some([key, local, stored]) = first_difference(&self.settings, &stored.settings) {
            Err(ClusterJoinError::StoredSettingMismatch { key, local, stored, revision })
        } else {
            Ok(true)
        }
    }
}

fn get_string(r: &mut RowReader) -> Result<String, CorruptRow> {
    String::from_utf8(r.bytes32()?.into()).map_err(|_| CorruptRow)
}

fn get_member(r: &mut RowReader) -> Result<Member, CorruptRow> {
    let Replica { node, store } = get_replica(r)?;
    Ok(Member { node, store, addr: get_string(r)? })
}

impl RowFormat for ClusterState {
    // Later levels add rows beside this one: an older version has to be able to read that it is too old.
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.level.to_be_bytes());
        out.extend_from_slice(&self.identity.cluster.to_be_bytes());
        put_vec(&self.identity.members, out, |m, out| {
            put_replica(Replica { node: m.node, store: m.store }, out);
            put_bytes32(out, m.addr.as_bytes());
        });
        put_u64(self.revision, out);
        put_vec(&Vec::from_iter(&self.settings), out, |(key, value), out| {
            put_bytes32(out, key.as_bytes());
            put_bytes32(out, value.as_bytes());
        });
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (level, cluster) = (r.u16()?, u128::from(r.u64()?) << 64 | u128::from(r.u64()?));
        let (identity, revision) = (ClusterIdentity { cluster, members: get_vec(r, get_member)? }, r.u64()?);
        let settings = get_vec(r, |r| Ok((get_string(r)?, get_string(r)?)))?;
        if !settings.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(CorruptRow);
        }
        Ok(Self { level, identity, revision, settings: settings.into_iter().collect() })
    }
}
