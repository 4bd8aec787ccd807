//! Keeps pushes from the members whose floor hides a message (semantics 6.2.9).
//!
//! A push goes to the users who are members when it is sent. That can be long after the message was stored, for example
//! after a failover. The events of a streamed message and the hints about edits also follow their message later.

use crate::shard_msg::Delivery;
use crate::store::access::{AccessInput, Action, Actor, authorize};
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
        let mut members = Vec::new();
        for (uid, (_, row)) in uids.iter().zip(rows) {
            let entry = ListEntryRow::decode(row)?;
            let input = AccessInput { entries: Some([Some(entry), None, None].into()), ..input };
            let floor = authorize(Actor::User(uid), &input, Action::Read).unwrap_or(entry.floor);
            members.extend((floor > 0).then(|| (uid.clone(), floor)));
        }
        let highest = members.iter().map(|(_, floor)| *floor).max();
        Ok(highest.map(|highest| Box::new(Self { members, highest })))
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
