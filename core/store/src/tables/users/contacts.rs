//! The consent that a user has given to other users (http-api 6.13). These rows are in the user's slot.
//!
//! A user's *contacts* are the users to whom the user has written directly, or whose invitation the user has accepted.
//! A message writes no row here: the direct chat's log, and the stored senders of its deleted messages, show who has
//! written. A non-contact may put one group at a time into the user's conversations, and must *reserve* it here first.
//! An invitation is stored in the slot of its group, and is *listed* here first.

use super::logouts::hash;
use crate::keys::{self, table};
use crate::rows::codec::{command_type, message, oneof, row};
use crate::rows::{CorruptRow, Membership, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The time in milliseconds within which a group's slot has applied the change that follows a reservation or a listing.
pub const GROUP_CHANGE_TIMEOUT_MS: u64 = 60_000;
/// Maximum number of a user's invitations from one non-contact, and from all users before a non-contact is refused.
pub const NON_CONTACT_INVITATIONS_MAX: (usize, usize) = (5, 100);
/// Maximum number of a user's invitations from one contact, and from all users before a contact is refused. These
/// limits are higher, so that non-contacts cannot use up the capacity for contacts.
pub const CONTACT_INVITATIONS_MAX: (usize, usize) = (50, 200);

/// The group that a non-contact has put into a user's conversations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupReservation {
    /// The group.
    pub channel: ChannelKey,
    /// A version of the group's record at which the user was not a member.
    pub version: u64,
    /// The time of the reservation on the steady clock, in Unix milliseconds.
    pub at_ms: u64,
}

message!(GroupReservation { 1 channel, 2 version, 3 at_ms });

impl GroupReservation {
    /// Returns whether the user's membership has ended, or will not start any more.
    fn has_ended(&self, membership: &Membership, now_ms: u64) -> bool {
        let is_overdue = now_ms >= self.at_ms.saturating_add(GROUP_CHANGE_TIMEOUT_MS);
        !membership.live && (membership.version > self.version || is_overdue)
    }
}

/// The consent that a user has given to one other user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContactRow {
    /// Whether the user has accepted an invitation of the other user.
    pub has_accepted: bool,
    /// The latest group to which the other user has added the user as a non-contact.
    pub group: Option<GroupReservation>,
}

row!(ContactRow { 1 has_accepted, 2 group });

/// A group that may have an invitation for a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedInvitation {
    /// The group.
    pub channel: ChannelKey,
    /// The hash of the inviter's uid.
    pub inviter: [u8; 16],
    /// The time of the listing on the steady clock, in Unix milliseconds.
    pub at_ms: u64,
}

message!(ListedInvitation { 1 channel, 2 inviter, 3 at_ms });

/// The groups that may have an invitation for one user, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvitationList {
    /// One entry per group.
    pub entries: Vec<ListedInvitation>,
    /// The time at which an inviter last caused a search for obsolete entries, on the steady clock in Unix
    /// milliseconds. 0 if there was none.
    pub checked_ms: u64,
}

row!(InvitationList { 1 entries, 2 checked_ms });

impl InvitationList {
    /// Returns whether an inviter may cause a search for obsolete entries at `now_ms`.
    #[must_use]
    pub fn is_check_due(&self, now_ms: u64) -> bool {
        now_ms >= self.checked_ms.saturating_add(GROUP_CHANGE_TIMEOUT_MS)
    }

    /// Returns whether the limits allow `new`, which replaces an entry of the same group.
    #[must_use]
    pub fn has_capacity(&self, new: &ListedInvitation, is_contact: bool) -> bool {
        let (inviter_max, total_max) = if is_contact { CONTACT_INVITATIONS_MAX } else { NON_CONTACT_INVITATIONS_MAX };
        let others = || self.entries.iter().filter(|entry| entry.channel != new.channel);
        others().count() < total_max && others().filter(|entry| entry.inviter == new.inviter).count() < inviter_max
    }
}

/// A slot command that changes a user's consent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsentCommand {
    /// Makes `inviter` a contact (type 191).
    Accept {
        /// The user who accepts an invitation.
        uid: Text,
        /// The user who has sent it.
        inviter: Text,
    },
    /// Replaces [`ContactRow::group`] (type 192). Stale if the user is in the row's group, or may still join it.
    Reserve {
        /// The user who is to be added.
        uid: Text,
        /// The non-contact who adds the user.
        inviter: Text,
        /// The new reservation.
        group: GroupReservation,
        /// The group of the stored reservation, as the proposer has read it.
        previous: ChannelKey,
    },
    /// Changes an [`InvitationList`] (type 193).
    List {
        /// The invited user.
        uid: Text,
        /// The entries to remove, unless they were replaced.
        obsolete: Vec<ListedInvitation>,
        /// The entry to add.
        new: Option<ListedInvitation>,
        /// Whether the inviter of `new` is a contact.
        is_contact: bool,
    },
    /// Sets [`InvitationList::checked_ms`] (type 194). Stale within [`GROUP_CHANGE_TIMEOUT_MS`] of the stored time.
    StartCheck {
        /// The invited user.
        uid: Text,
        /// The time of the proposal on the steady clock, in Unix milliseconds.
        now_ms: u64,
    },
}

oneof!(ConsentCommand {
    191 Accept { 1 uid, 2 inviter },
    192 Reserve { 1 uid, 2 inviter, 3 group, 4 previous },
    193 List { 1 uid, 2 obsolete, 3 new, 4 is_contact },
    194 StartCheck { 1 uid, 2 now_ms },
});

impl SlotCommand for ConsentCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Accept { uid, inviter } => vec![keys::contact(slot, uid, hash(inviter))],
            Self::Reserve { uid, inviter, previous, .. } => {
                vec![keys::contact(slot, uid, hash(inviter)), keys::membership(slot, uid, previous)]
            }
            Self::List { uid, .. } | Self::StartCheck { uid, .. } => vec![keys::invitation_list(slot, uid)],
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let written = match self {
            Self::Accept { uid, inviter } => {
                table::contact::put(slot, uid, hash(inviter), &ContactRow { has_accepted: true, group: None })
            }
            Self::Reserve { uid, inviter, group, previous } => {
                let row: ContactRow = decode(&rows[0])?.unwrap_or_default();
                let membership = decode(&rows[1])?.unwrap_or_default();
                let mut group = group.clone();
                match &row.group {
                    Some(old) if old.channel == group.channel => group.version = group.version.max(old.version),
                    Some(old) if old.channel != *previous || !old.has_ended(&membership, group.at_ms) => {
                        return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
                    }
                    _ => {}
                }
                table::contact::put(slot, uid, hash(inviter), &ContactRow { group: Some(group), ..row })
            }
            Self::List { uid, obsolete, new, is_contact } => {
                let mut list: InvitationList = decode(&rows[0])?.unwrap_or_default();
                list.entries.retain(|entry| !obsolete.contains(entry));
                if let Some(new) = new {
                    if !list.has_capacity(new, *is_contact) {
                        return Ok(ApplyResult::new(Outcome::Rejected(ErrorCode::InvitationsFull), Vec::new()));
                    }
                    list.entries.retain(|entry| entry.channel != new.channel);
                    list.entries.push(new.clone());
                }
                (keys::invitation_list(slot, uid), (!list.entries.is_empty()).then(|| list.to_bytes()))
            }
            Self::StartCheck { uid, now_ms } => {
                let Some(list) = decode::<InvitationList>(&rows[0])?.filter(|list| list.is_check_due(*now_ms)) else {
                    return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
                };
                table::invitation_list::put(slot, uid, &InvitationList { checked_ms: *now_ms, ..list })
            }
        };
        Ok(ApplyResult::done(vec![written]))
    }
}
