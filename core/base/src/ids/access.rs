//! Resolves the user and the channel of a request that is made on behalf of a user (decisions D21).
//! `wukong_store::access::authorize` decides what that user may do.

use super::channel::{self, SYSTEM_UID};
use super::{ChannelKey, channel_type, kind};
use crate::error::{ErrorCode, IdError, Refusal};
use wukong_proto::Actor;

/// Returns `true` if a request with this uid is made by the backend itself and not on behalf of a user.
#[must_use]
pub fn is_backend(uid: &str) -> bool {
    uid.is_empty() || uid == SYSTEM_UID
}

/// Returns `true` for the backend, and for a request that the backend makes with the system uid.
#[must_use]
pub fn has_backend_rights(actor: &Actor) -> bool {
    actor.uid().is_none_or(|uid| uid == SYSTEM_UID)
}

/// Returns whether a live membership row with the version `row_version` makes `key` a conversation of `uid`.
///
/// Only a change of one of the channel's lists sets a version above 0. A row with version 0 was created by the first
/// message of a two-party channel or by a cursor change. Earlier server versions created such rows for outsiders too.
#[must_use]
pub fn has_conversation(uid: &str, key: &ChannelKey, row_version: u64) -> bool {
    let is_member = row_version > 0 && !kind::is_two_party(key.kind);
    is_member || key.kind == channel_type::INFO || kind::names(key, uid) || is_backend(uid)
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
    if kind::is_two_party(kind) && !is_backend(uid) && !kind::names(&key, uid) {
        return Err(IdError::ForeignChannel);
    }
    Ok(key)
}

/// Like [`resolve`], for a request that the user has sent without the backend.
///
/// # Errors
///
/// Fails with [`ErrorCode::ChannelNotAccessible`] for a two-party channel of other users, and for a command channel,
/// whose history has commands from before the user joined.
pub fn resolve_own(uid: &str, id: &str, kind: u8) -> Result<ChannelKey, Refusal> {
    match resolve(uid, id, kind) {
        Ok(key) if !key.id.ends_with(channel::CMD_SUFFIX) => Ok(key),
        Ok(_) | Err(IdError::ForeignChannel) => Err(ErrorCode::ChannelNotAccessible.into()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the channel is closed to the requests of users until it is created. Before that, only the backend
/// knows who belongs to it.
#[must_use]
pub fn needs_record(key: &ChannelKey) -> bool {
    !kind::is_two_party(key.kind) && key.kind != channel_type::INFO && kind::visitor(key).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_a_long_group_id_names_the_limit() {
        let limit = crate::limits::CHANNEL_ID_MAX;
        assert!(resolve("ann", &"g".repeat(limit), 2).is_ok());
        let error = resolve("ann", &"g".repeat(limit + 1), 2).unwrap_err();
        assert!(alloc::format!("{error}").contains(&alloc::format!("1 to {limit} bytes")), "{error}");
    }

    #[test]
    fn visitor_uid_may_contain_the_separator() {
        let key = ChannelKey { id: "auth0|65f1|shop".into(), kind: channel_type::CUSTOMER_SERVICE };
        assert_eq!(["auth0|65f1", "auth0"].map(|uid| kind::names(&key, uid)), [true, false]);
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
