//! Keeps pushes from the members whose floor hides a message (semantics 6.2.9).
//!
//! A push goes to the users who are members when it is sent. That can be long after the message was stored, for example
//! after a failover. The events of a streamed message and the hints about edits also follow their message later.

use crate::channel::limits;
use crate::ctx::Ctx;
use crate::map::BTreeMap;
use crate::shard_msg::Delivery;
use crate::store::access::{AccessInput, Action, ListEntries, authorize_user};
use crate::store::lists::ListEntryRow;
use crate::store::rows::{CorruptRow, RowFormat};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The floors in one page of a member list.
#[derive(Clone, Debug)]
pub(super) struct MemberFloors {
    /// The members whose floor is above 0, sorted by uid.
    members: Vec<(Text, u64)>,
    highest: u64,
}

impl MemberFloors {
    /// Decodes the list entries `rows` of the members `uids`. Returns `None` if none of them has a floor.
    pub fn decode(
        input: AccessInput<'_>,
        uids: &[Text],
        rows: &[(Bytes, Bytes)],
    ) -> Result<Option<Box<Self>>, CorruptRow> {
        let entries = rows.iter().map(|(_, row)| ListEntryRow::decode(row)).collect::<Result<Vec<_>, _>>()?;
        Ok(Self::from_entries(input, uids.iter().zip(entries)))
    }

    fn from_entries<'a>(
        input: AccessInput<'_>,
        entries: impl Iterator<Item = (&'a Text, ListEntryRow)>,
    ) -> Option<Box<Self>> {
        let mut members = Vec::new();
        for (uid, entry) in entries {
            // A push does not load the deny and allow lists. If one of them has entries, it may exclude this member
            // from an open channel, so the member's floor applies.
            let entries = ListEntries { member_floor: Some(entry.floor), denied: true, ..ListEntries::default() };
            let input = AccessInput { entries: Some(entries), ..input };
            let floor = authorize_user(uid, &input, Action::Read).unwrap_or(entry.floor);
            members.extend((floor > 0).then(|| (uid.clone(), floor)));
        }
        let highest = members.iter().map(|(_, floor)| *floor).max();
        highest.map(|highest| Box::new(Self { members, highest }))
    }

    /// Marks `delivery` as hidden from the members who joined after its message. A message with an audience is not
    /// addressed through the member list.
    pub fn apply(&self, delivery: &mut Arc<Delivery>) {
        let seq = delivery.seq().max(delivery.event_seq());
        if (1..=self.highest).contains(&seq) && delivery.audience().is_empty() {
            let late = self.members.iter().filter(|(_, floor)| *floor >= seq);
            Arc::make_mut(delivery).hidden_from = late.map(|(uid, _)| uid.clone()).collect();
        }
    }
}

/// The highest floors of a large member list, which are those of its newest members. Holds at most two pages.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentFloors {
    by_uid: BTreeMap<Text, u64>,
    omitted_up_to: u64,
}

impl RecentFloors {
    /// Returns the seq above which all floors are known.
    pub const fn omitted_up_to(&self) -> u64 {
        self.omitted_up_to
    }

    pub fn bytes(&self) -> usize {
        self.by_uid.len() * limits::CACHED_UID_BYTES
    }

    /// Sets the floor in the list entry of `uid`. It is 0 for a removed member.
    pub fn set(&mut self, ctx: &Ctx, uid: &Text, floor: u64) {
        if floor <= self.omitted_up_to {
            self.by_uid.remove(uid);
            return;
        }
        self.by_uid.insert(uid.detached(), floor);
        let page = ctx.config.page_sizes.members as usize;
        if self.by_uid.len() > 2 * page {
            let mut floors: Vec<u64> = self.by_uid.values().copied().collect();
            let median = *floors.select_nth_unstable(page).1;
            self.by_uid.retain(|_, floor| *floor > median);
            self.omitted_up_to = median;
        }
    }

    /// Returns the floors that may hide the message `seq` or later ones. `seq` must exceed [`Self::omitted_up_to`].
    pub fn hiding(&self, input: AccessInput<'_>, seq: u64) -> Option<Box<MemberFloors>> {
        let newer = self.by_uid.iter().filter(|(_, floor)| **floor >= seq);
        MemberFloors::from_entries(
            input,
            newer.map(|(uid, floor)| (uid, ListEntryRow { floor: *floor, ..<_>::default() })),
        )
    }
}
