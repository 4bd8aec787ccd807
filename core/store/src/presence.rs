//! The roll of a slot: which connections have been in all its registries (semantics 3.8.6).

use super::hooks::{get_vec, put_vec};
use super::rows::{CorruptRow, RowFormat, RowReader, put_u64};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ShardAddr};

/// The place of a login among all logins of its slot, whoever led it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoginSeq {
    pub epoch: Epoch,
    pub count: u64,
}

impl LoginSeq {
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        put_u64(self.epoch.0, out);
        put_u64(self.count, out);
    }

    pub(crate) fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { epoch: Epoch(r.u64()?), count: r.u64()? })
    }
}

/// For each owner, the stamp at which a leader last went on without it. Its older connections may have missed a push or a kick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceWatermarks {
    by_owner: Vec<(ShardAddr, LoginSeq)>,
    default: LoginSeq,
}

impl PresenceWatermarks {
    /// The lowest stamp with which a connection of this owner has missed nothing.
    #[must_use]
    pub fn watermark(&self, owner: ShardAddr) -> LoginSeq {
        self.by_owner.iter().find(|(addr, _)| *addr == owner).map_or(self.default, |(_, watermark)| *watermark)
    }

    /// The leader goes on with these owners alone; `next` is the stamp of its next login.
    #[must_use]
    pub fn with_owners(&self, owners: &[ShardAddr], next: LoginSeq) -> Self {
        Self { by_owner: owners.iter().map(|owner| (*owner, self.watermark(*owner))).collect(), default: next }
    }
}

impl RowFormat for PresenceWatermarks {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        self.default.put(out);
        put_vec(&self.by_owner, out, |(owner, watermark), out| {
            put_u64(owner.0, out);
            watermark.put(out);
        });
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { default: LoginSeq::get(r)?, by_owner: get_vec(r, |r| Ok((ShardAddr(r.u64()?), LoginSeq::get(r)?)))? })
    }
}
