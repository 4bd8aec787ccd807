//! A user's *contacts* are those to whom the user has written directly, or whose invitation the user has accepted
//! (http-api 6.13). The log of the direct chat shows the former, so a message writes no row here.

use crate::rows::codec::row;

/// The consent that a user has given to one other user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContactRow {
    /// Whether the user has accepted an invitation of the other user.
    pub has_accepted: bool,
}

row!(ContactRow { 1 has_accepted });
