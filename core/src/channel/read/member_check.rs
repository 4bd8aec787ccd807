//! Looks up a read's viewer in the channel's member list, for the access rule in [`crate::ids::access`].
//!
//! The key of a list entry contains the list's *generation*, which is stored in the channel record and changes when the
//! list is replaced. Each load therefore reads the record together with the entry, from one snapshot. The first load
//! uses generation 0, which means that the channel has no member list. If the record has another generation, the load
//! is repeated with that generation. A channel with members therefore needs two loads.

use crate::channel::fanout::is_open;
use crate::ids::access::Access;
use crate::ids::{SlotId, channel};
use crate::shard_msg::ReadJob;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;

/// The result of one load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberCheck {
    /// The viewer's access is known. The value is [`Access::Granted`] or [`Access::Denied`].
    Decided(Access),
    /// The load must be repeated with this generation of the member list.
    Reload(u64),
}

/// Returns the queries for the channel record and for the viewer's entry in generation `generation` of the member list.
pub(super) fn queries(slot: SlotId, job: &ReadJob, generation: u64) -> Vec<Query> {
    let base = channel::base_key(&job.channel);
    let entry = keys::list_entry(slot, &base, ListKind::Members, generation, &job.viewer);
    [keys::record(slot, &base), entry].map(|key| Query::Get { family: Family::Meta, key }).into()
}

/// Evaluates the results of [`queries`] for the same `generation`.
pub(super) fn evaluate(job: &ReadJob, generation: u64, results: Vec<QueryResult>) -> Result<MemberCheck, CorruptRow> {
    let mut results = results.into_iter();
    let record = QueryResult::decode_row::<ChannelRecord>(results.next())?;
    if job.access == Access::IfMemberOrOpen && record.as_ref().is_some_and(|record| is_open(&job.channel, record)) {
        return Ok(MemberCheck::Decided(Access::Granted));
    }
    let current_generation = record.as_ref().map_or(generation, |record| record.list(ListKind::Members).generation);
    if current_generation != generation {
        return Ok(MemberCheck::Reload(current_generation));
    }
    let is_member = record.is_some() && matches!(results.next(), Some(QueryResult::Point(Some(_))));
    let is_granted = job.access.is_granted(record.is_some(), is_member);
    Ok(MemberCheck::Decided(if is_granted { Access::Granted } else { Access::Denied }))
}
