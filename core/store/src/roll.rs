//! The roll of a slot: which connections have been in all its registries (semantics 3.8.6).

use super::hooks::{get_all, put_all};
use super::rows::{Damaged, Format, Row, put_u64};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ShardAddr};

/// The place of a login among all logins of its slot, whoever led it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    pub epoch: Epoch,
    pub count: u64,
}

impl Stamp {
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        put_u64(self.epoch.0, out);
        put_u64(self.count, out);
    }

    pub(crate) fn get(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { epoch: Epoch(r.u64()?), count: r.u64()? })
    }
}

/// For each owner, the stamp at which a leader last went on without it. Its older connections may have missed a push or a kick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roll {
    present: Vec<(ShardAddr, Stamp)>,
    others: Stamp,
}

impl Roll {
    /// The lowest stamp with which a connection of this owner has missed nothing.
    #[must_use]
    pub fn since(&self, owner: ShardAddr) -> Stamp {
        self.present.iter().find(|(of, _)| *of == owner).map_or(self.others, |(_, since)| *since)
    }

    /// The leader goes on with these owners alone; `next` is the stamp of its next login.
    #[must_use]
    pub fn with_only(&self, owners: &[ShardAddr], next: Stamp) -> Self {
        Self { present: owners.iter().map(|owner| (*owner, self.since(*owner))).collect(), others: next }
    }
}

impl Format for Roll {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        self.others.put(out);
        put_all(&self.present, out, |(owner, since), out| {
            put_u64(owner.0, out);
            since.put(out);
        });
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { others: Stamp::get(r)?, present: get_all(r, |r| Ok((ShardAddr(r.u64()?), Stamp::get(r)?)))? })
    }
}
