//! A user's choices of what other users may see and do (http-api 6.14).

use crate::rows::codec::{enumeration, message, row};
use serde::{Deserialize, Serialize};

/// The users who see whether a user is online. Blocked users never do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnlineVisibility {
    /// The user's [contacts](super::contacts).
    #[default]
    Contacts,
    /// All users who may write to the user.
    All,
    /// No other user.
    Hidden,
}

enumeration!(OnlineVisibility { 0 Contacts, 1 All, 2 Hidden });

/// The privacy settings of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Privacy {
    /// Whether searches of the directory omit the user.
    pub is_unlisted: bool,
    /// Whether contacts too must invite the user, instead of adding the user to a group.
    pub requires_invitations: bool,
    /// The users who see the online status.
    pub online: OnlineVisibility,
    /// Whether the user's reads cause no receipts.
    pub hides_receipts: bool,
}

row!(Privacy { 1 is_unlisted, 2 requires_invitations, 3 online, 4 hides_receipts });

/// New values for some fields of [`Privacy`]. `None` keeps the stored value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivacyPatch {
    /// The new [`Privacy::is_unlisted`].
    pub is_unlisted: Option<bool>,
    /// The new [`Privacy::requires_invitations`].
    pub requires_invitations: Option<bool>,
    /// The new [`Privacy::online`].
    pub online: Option<OnlineVisibility>,
    /// The new [`Privacy::hides_receipts`].
    pub hides_receipts: Option<bool>,
}

message!(PrivacyPatch { 1 is_unlisted, 2 requires_invitations, 3 online, 4 hides_receipts });

impl PrivacyPatch {
    pub(super) fn applied_to(self, old: Privacy) -> Privacy {
        Privacy {
            is_unlisted: self.is_unlisted.unwrap_or(old.is_unlisted),
            requires_invitations: self.requires_invitations.unwrap_or(old.requires_invitations),
            online: self.online.unwrap_or(old.online),
            hides_receipts: self.hides_receipts.unwrap_or(old.hides_receipts),
        }
    }
}
