//! The access rule for all reads, cursor changes and deletions that are made on behalf of a user (decisions D21).
//!
//! A user has access to a channel if the user is one of its recipients: the channel id names the user, or the user is
//! on the member list. A user without access is an *outsider*. An outsider can read only the messages whose audience
//! names the outsider, has no conversation for the channel, and can delete nothing.
//!
//! [`Access::of`] decides as much as the uid and the channel id allow. The remaining cases need stored data: the member
//! list ([`Access::is_granted`]) or the user's membership row ([`has_conversation`]).

use super::channel::{self, SYSTEM_UID};
use super::{ChannelKey, channel_type, kind};
use crate::error::IdError;
use serde::{Deserialize, Serialize};

/// The condition under which a user has access to a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The user has access.
    Granted,
    /// The user is an outsider.
    Denied,
    /// The user has access only as a member.
    IfMember,
    /// The user has access as a member, and also if the backend has never created the channel. Such a channel has no
    /// member list, so only the backend knows who belongs to it.
    IfMemberOrNoRecord,
    /// The user has a membership row that grants access. The member list is consulted only if a recent removal of
    /// members may not have reached that row.
    IfStillMember,
    /// The condition of [`Self::IfMemberOrNoRecord`] applies unless the channel is open (semantics 5.11). Every user
    /// may read an open channel. This condition never permits a change.
    IfMemberOrOpen,
}

impl Access {
    /// Returns the condition under which `uid` has access to the channel `key`. A command channel follows its base
    /// channel.
    #[must_use]
    pub fn of(uid: &str, key: &ChannelKey) -> Self {
        // Any user may send to an info channel, so the channel is public.
        if is_backend(uid) || key.kind == channel_type::INFO {
            return Self::Granted;
        }
        if kind::is_two_party(key.kind) {
            return if kind::pair(key).is_some_and(|(a, b)| uid == a || uid == b) {
                Self::Granted
            } else {
                Self::Denied
            };
        }
        match kind::visitor(key) {
            Some(visitor) if visitor == uid => Self::Granted,
            // A visitor's chat is private even if the backend has not created the channel yet.
            Some(_) => Self::IfMember,
            None => Self::IfMemberOrNoRecord,
        }
    }

    /// Returns the condition for keeping a conversation, which is stricter: a channel without a member list has no
    /// conversations. A membership row that was created for such a channel would still exist after the channel has got
    /// a member list.
    #[must_use]
    pub const fn for_conversation(self) -> Self {
        if self.needs_member_list() { Self::IfMember } else { self }
    }

    /// Returns the condition for a user whose membership row grants access to the channel.
    #[must_use]
    pub const fn with_membership_row(self) -> Self {
        if self.needs_member_list() { Self::IfStillMember } else { Self::Granted }
    }

    /// Returns the condition for only reading the messages of `key`, which is weaker if the channel may be open.
    #[must_use]
    pub fn for_reading(self, key: &ChannelKey) -> Self {
        let may_be_open = kind::can_be_open(key.kind) && !key.id.ends_with(channel::CMD_SUFFIX);
        if may_be_open && self == Self::IfMemberOrNoRecord { Self::IfMemberOrOpen } else { self }
    }

    /// Returns the condition for changing or deleting messages. It reverses [`Self::for_reading`].
    #[must_use]
    pub const fn for_change(self) -> Self {
        if matches!(self, Self::IfMemberOrOpen) { Self::IfMemberOrNoRecord } else { self }
    }

    /// Returns whether the decision depends on the channel's member list.
    #[must_use]
    pub const fn needs_member_list(self) -> bool {
        matches!(self, Self::IfMember | Self::IfMemberOrNoRecord | Self::IfStillMember | Self::IfMemberOrOpen)
    }

    /// Returns whether the user has access, given whether the channel has a record and the user is on its member list.
    ///
    /// The deny list and the allow list do not matter. They restrict who may send, and their users still receive
    /// messages.
    #[must_use]
    pub const fn is_granted(self, has_record: bool, is_member: bool) -> bool {
        match self {
            Self::Granted => true,
            Self::Denied => false,
            Self::IfMember | Self::IfStillMember => is_member,
            Self::IfMemberOrNoRecord | Self::IfMemberOrOpen => is_member || !has_record,
        }
    }
}

/// Returns `true` if a request with this uid is made by the backend itself and not on behalf of a user.
#[must_use]
pub fn is_backend(uid: &str) -> bool {
    uid.is_empty() || uid == SYSTEM_UID
}

/// Returns whether a live membership row with the version `row_version` gives `uid` access to the channel `key`.
///
/// Only a change of one of the channel's lists sets a version above 0. A row with version 0 was created by the first
/// message of a two-party channel or by a cursor change. Earlier server versions created such rows for outsiders too.
#[must_use]
pub fn has_conversation(uid: &str, key: &ChannelKey, row_version: u64) -> bool {
    Access::of(uid, key).for_conversation().is_granted(true, row_version > 0)
}

/// Converts the channel of a request that is made on behalf of `uid` to the stored key. `uid` may also be empty or the
/// system uid.
///
/// # Errors
///
/// Fails if the uid or the channel id is invalid, or if the id names a two-party channel of
/// other users.
pub fn resolve(uid: &str, id: &str, kind: u8) -> Result<ChannelKey, IdError> {
    if !is_backend(uid) {
        channel::check_uid(uid)?;
    }
    let names_both_users = kind::is_two_party(kind) && id.contains('@');
    let key = channel::stored_key_for_read(if names_both_users { "" } else { uid }, id, kind)
        .map_err(|_| IdError::MalformedChannel)?;
    if Access::of(uid, &key) == Access::Denied {
        return Err(IdError::ForeignChannel);
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn access_depends_on_channel_type_and_id() {
        use Access::{Denied, Granted, IfMember, IfMemberOrNoRecord};
        // Each case has the channel type, the id, and the conditions for ann and for eve.
        for (kind, id, expected) in [
            (1, "ann@bob", [Granted, Denied]),
            (1, "ann", [Denied, Denied]),
            (11, "ann@tutor", [Granted, Denied]),
            (11, "bob@ann", [Granted, Denied]),
            (3, "ann|shop", [Granted, IfMember]),
            (3, "shop", [IfMemberOrNoRecord; 2]),
            (10, "ann", [Granted, IfMember]),
            (6, "news", [Granted; 2]),
            (5, "ann@topic", [IfMemberOrNoRecord; 2]),
            (2, "ann", [IfMemberOrNoRecord; 2]),
            (200, "ann", [IfMemberOrNoRecord; 2]),
        ] {
            for suffix in ["", channel::CMD_SUFFIX] {
                let key = ChannelKey { id: format!("{id}{suffix}").into(), kind };
                assert_eq!(["ann", "eve"].map(|uid| Access::of(uid, &key)), expected, "{key:?}");
                assert_eq!(["", SYSTEM_UID].map(|uid| Access::of(uid, &key)), [Granted; 2], "{key:?}");
            }
        }
    }

    #[test]
    fn row_without_version_does_not_prove_membership() {
        let key = |id: &str, kind| ChannelKey { id: id.into(), kind };
        assert_eq!([0, 7].map(|version| has_conversation("eve", &key("team", 2), version)), [false, true]);
        assert_eq!([0, 7].map(|version| has_conversation("eve", &key("ann@tutor", 11), version)), [false, false]);
        assert!(has_conversation("ann", &key("ann@tutor", 11), 0));
    }

    #[test]
    fn only_participants_and_backend_resolve_two_party_id() {
        for kind in [channel_type::PERSON, channel_type::AGENT] {
            for id in ["ann@bob", "ann@bob____cmd"] {
                let resolves = |uid| resolve(uid, id, kind).is_ok();
                assert_eq!(["ann", "bob", "", SYSTEM_UID].map(resolves), [true; 4], "{id} {kind}");
                assert_eq!(["eve", "ann@bob", "bob____cmd"].map(resolves), [false; 3], "{id} {kind}");
            }
            assert!(resolve("", "bob", kind).is_err() && resolve("ann", "ann@bob@eve", kind).is_err());
        }
        assert_eq!(resolve("ann", "bob", 1), resolve("", "bob@ann", 1));
    }
}
