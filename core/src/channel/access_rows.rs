//! Loads the rows that [`authorize`] needs: a channel's record, and the entries of some users in its lists.
//!
//! The key of a list entry contains the list's *generation*, which is stored in the record and changes when the list is
//! replaced. Each load therefore reads the record together with the entries, from one snapshot. The first load assumes
//! that there are no lists. It is repeated with the right generations if a decision needs the entries.

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, channel, slot_of};
use crate::store::access::{AccessError, AccessInput, Action, ListEntries, authorize};
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind};
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use wukong_proto::{Actor, ReasonCode, Text};

/// The generation of each list, indexed by [`ListKind`]. A list that was never created has 0, and is not read. An empty
/// list is read, because a load would otherwise be repeated whenever the list gets its first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListGenerations([u64; 3]);

impl ListGenerations {
    pub(super) fn of(record: Option<&ChannelRecord>) -> Self {
        Self(record.map_or([0; 3], |record| record.lists.map(|list| list.generation)))
    }

    /// Returns the queries for the record of the channel `key` and for the entries of `uids`.
    pub(super) fn queries(self, ctx: &Ctx, key: &ChannelKey, uids: &[Text]) -> Vec<Query> {
        let slot = slot_of(&key.id, ctx.config.slots);
        let base = &channel::base_key(key);
        let lists = ListKind::ALL.into_iter().zip(self.0).filter(|(_, generation)| *generation != 0);
        let entries = uids.iter().flat_map(|uid| {
            lists.clone().map(move |(list, generation)| keys::list_entry(slot, base, list, generation, uid))
        });
        let row_keys = [keys::record(slot, base)].into_iter().chain(entries);
        row_keys.map(|key| Query::Get { family: Family::Meta, key }).collect()
    }

    /// Decodes the results of [`Self::queries`] for `count` users.
    pub(super) fn decode(self, count: usize, results: Vec<QueryResult>) -> Result<AccessRows, CorruptRow> {
        let mut results = results.into_iter();
        let record = QueryResult::decode_row::<ChannelRecord>(results.next())?;
        let valid_count = if Self::of(record.as_ref()) == self { count } else { 0 };
        let mut next = |generation| match generation {
            0 => Ok(None),
            _ => QueryResult::decode_row::<ListEntryRow>(results.next()),
        };
        let [members, denied, allowed] = self.0;
        let entries = (0..valid_count).map(|_| Ok([next(members)?, next(denied)?, next(allowed)?].into()));
        Ok(AccessRows { record, entries: entries.collect::<Result<_, CorruptRow>>()? })
    }
}

/// The result of one load.
pub(super) struct AccessRows {
    /// The channel's record, or `None` if the channel was never created.
    pub record: Option<ChannelRecord>,
    /// The entries of each user. Empty if the load has assumed other generations than the record has.
    pub entries: Vec<ListEntries>,
}

impl AccessRows {
    /// Returns the floor or the rejection of each of `uids`, which are [`Actor::login_uid`]s.
    ///
    /// # Errors
    ///
    /// Returns the generations with which the load must be repeated.
    pub fn authorize(
        &self,
        input: AccessInput<'_>,
        uids: &[Text],
        action: Action,
    ) -> Result<Vec<Result<u64, ReasonCode>>, ListGenerations> {
        let record = self.record.as_ref();
        let decide = |(position, uid): (usize, &Text)| {
            let input = AccessInput { record: Some(record), entries: self.entries.get(position).copied(), ..input };
            match authorize(&Actor::from_login_uid(uid.clone()), &input, action) {
                Ok(floor) => Ok(Ok(floor)),
                Err(AccessError::Rejected(reason)) => Ok(Err(reason)),
                Err(AccessError::NeedsEntries) => Err(ListGenerations::of(record)),
                // The requester has omitted the contact, which no load here can provide.
                Err(AccessError::NeedsRecord | AccessError::NeedsContact) => Ok(Err(ReasonCode::SYSTEM_ERROR)),
            }
        };
        uids.iter().enumerate().map(decide).collect()
    }
}
