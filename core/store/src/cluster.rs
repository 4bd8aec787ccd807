//! The state of the cluster: the one row of the slot that no key hashes to (cluster-and-raft 4.22).

use super::hooks::{get_all, put_all};
use super::rows::{Damaged, Format, Replica, Row, get_replica, put_long, put_replica, put_u64};
use crate::founding::{Charter, Member, SharedSettings, Unfit, difference};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The highest level of features that this version knows (cluster-and-raft 4.26).
pub const LEVEL: u16 = 1;

/// What a cluster has stored of itself, or what a node was started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The level of features in use; of a node, the highest that it knows.
    pub level: u16,
    pub charter: Charter,
    /// The operator raises it to change the settings.
    pub revision: u64,
    pub settings: SharedSettings,
}

impl ClusterState {
    /// Of a node of this version.
    #[must_use]
    pub const fn new(charter: Charter, revision: u64, settings: SharedSettings) -> Self {
        Self { level: LEVEL, charter, revision, settings }
    }

    /// Addresses do not count: a node may move.
    fn has_charter_of(&self, other: &Self) -> bool {
        let (own, other, replica) = (&self.charter, &other.charter, |m: &Member| (m.node, m.store));
        own.cluster == other.cluster && own.members.iter().map(replica).eq(other.members.iter().map(replica))
    }

    /// What is stored after a leader has proposed this. None: nothing changes.
    #[must_use]
    pub fn after(&self, stored: Option<&Self>) -> Option<Self> {
        let Some(stored) = stored else { return Some(self.clone()) };
        let revises = self.has_charter_of(stored) && self.level >= stored.level && self.revision > stored.revision;
        // That the leader knows a higher level says nothing of the others.
        revises.then(|| Self { level: stored.level, ..self.clone() })
    }

    /// Whether a node that was started with this may serve. False: not until its revision is stored.
    ///
    /// # Errors
    /// It never may. Revision and level only rise, so a replica that is behind refuses no node that the leader would admit.
    pub fn check(&self, stored: &Self) -> Result<bool, Unfit> {
        let revision = stored.revision;
        if self.level < stored.level {
            Err(Unfit::Level { known: self.level, stored: stored.level })
        } else if !self.has_charter_of(stored) {
            Err(Unfit::OtherCharter(stored.charter.cluster))
        } else if self.revision < revision {
            Err(Unfit::OldRevision(revision))
        } else if self.revision > revision {
            Ok(false)
        } else if let Some([key, here, stored]) = difference(&self.settings, &stored.settings) {
            Err(Unfit::StoredSetting { key, here, stored, revision })
        } else {
            Ok(true)
        }
    }
}

fn get_string(r: &mut Row) -> Result<String, Damaged> {
    String::from_utf8(r.long()?.into()).map_err(|_| Damaged)
}

fn get_member(r: &mut Row) -> Result<Member, Damaged> {
    let Replica { node, store } = get_replica(r)?;
    Ok(Member { node, store, addr: get_string(r)? })
}

impl Format for ClusterState {
    // Later levels add rows beside this one: an older version has to be able to read that it is too old.
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.level.to_be_bytes());
        out.extend_from_slice(&self.charter.cluster.to_be_bytes());
        put_all(&self.charter.members, out, |m, out| {
            put_replica(Replica { node: m.node, store: m.store }, out);
            put_long(out, m.addr.as_bytes());
        });
        put_u64(self.revision, out);
        put_all(&Vec::from_iter(&self.settings), out, |(key, value), out| {
            put_long(out, key.as_bytes());
            put_long(out, value.as_bytes());
        });
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        let (level, cluster) = (r.u16()?, u128::from(r.u64()?) << 64 | u128::from(r.u64()?));
        let (charter, revision) = (Charter { cluster, members: get_all(r, get_member)? }, r.u64()?);
        let settings = get_all(r, |r| Ok((get_string(r)?, get_string(r)?)))?;
        if !settings.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(Damaged);
        }
        Ok(Self { level, charter, revision, settings: settings.into_iter().collect() })
    }
}
