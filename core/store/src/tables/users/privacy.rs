//! A user's choices of what other users may see and do (http-api 6.13).

use crate::rows::codec::{enumeration, row};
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
