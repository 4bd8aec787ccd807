//! The log indexes of each user's latest ban, token changes and logouts. A new slot leader uses them to close the
//! connections that the previous leader has failed to close (semantics 3.3.4).

use super::logouts;
use crate::keys;
use crate::rows::codec::{oneof, row};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::command::WrittenRow;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

/// Returns the key of a [`Revocations`] row. It has a hash of the uid, because the row outlasts the user's erasure.
#[must_use]
pub fn key(slot: SlotId, uid: &str) -> Bytes {
    keys::revocations(slot, logouts::hash(uid))
}

/// A change that closes connections of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revocation {
    /// The user was banned.
    Ban,
    /// A visitor got a token with the level slave.
    VisitorToken,
    /// The device with this flag got a token with the level master.
    MasterToken(u8),
    /// The device with this flag was logged out.
    Logout(u8),
    /// The token of the device with this flag was replaced by a different one with the level slave. This closes no
    /// connection, but ends the push registrations that were made with the previous token.
    ReplacedToken(u8),
}

/// The revocations of a user with their log indexes, oldest first. Each [`Revocation`] occurs at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations(pub Vec<(Revocation, u64)>);

/// Returns the row of `uid` after the entry `index` has added the revocations `added` to the row `old`.
pub(crate) fn record(
    (slot, uid): (SlotId, &str),
    old: Option<&Bytes>,
    index: u64,
    added: impl IntoIterator<Item = Revocation>,
) -> Result<WrittenRow, CorruptRow> {
    let mut row = old.map(Revocations::decode).transpose()?.unwrap_or_default();
    for revocation in added {
        row.0.retain(|(earlier, _)| *earlier != revocation);
        row.0.push((revocation, index));
    }
    Ok((key(slot, uid), Some(row.to_bytes())))
}

oneof!(Revocation { 1 Ban, 2 VisitorToken, 3 MasterToken(1 flag), 4 Logout(1 flag), 5 ReplacedToken(1 flag) });
row!(Revocations(1 entries));
