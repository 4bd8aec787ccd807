//! Validation of uids and channel ids, and conversion between the id that a client sends and the stored id.
//!
//! The two forms differ for some channel types. For example, a client addresses a person channel by the other user's
//! uid, but the stored id contains both uids (semantics 4.2).
//!
//! A *command message* (one with `sync_once`) is meant for the client application, not for the user. It is stored in a
//! separate *command channel*, whose id is the id of the *base channel* followed by [`CMD_SUFFIX`].

use crate::error::IdError;
use crate::ids::{ChannelKey, channel_type};
use crate::limits;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// The uid under which the server itself sends messages.
pub const SYSTEM_UID: &str = "____system";
/// The device id that marks a message as originating in the server.
pub const SYSTEM_DEVICE: &str = "____device";
/// The uid that logs in with the manager token.
pub const MANAGER_UID: &str = "____manager";
/// The suffix that turns a channel id into the id of its command channel.
pub const CMD_SUFFIX: &str = "____cmd";
/// The id of the channel for command messages that are delivered only to online users (semantics 1.10).
pub const ONLINE_CMD: &str = "systemcmdonline";

/// Returns `true` if `s` contains `@`, `#` or `&`, which are not allowed in a uid or channel id (semantics 1.12).
#[must_use]
pub fn has_reserved_char(s: &str) -> bool {
    s.bytes().any(|b| matches!(b, b'@' | b'#' | b'&'))
}

/// Checks that `uid` may be used by a client or passed to the API (semantics 1.12).
///
/// # Errors
///
/// Fails if the uid is blank, too long or reserved, or contains a reserved character.
pub fn check_uid(uid: &str) -> Result<(), IdError> {
    if uid.trim().is_empty() || uid.len() > limits::UID_MAX || has_reserved_char(uid) {
        return Err(IdError::MalformedUid);
    }
    if uid.ends_with(CMD_SUFFIX) || uid == SYSTEM_UID || uid == SYSTEM_DEVICE {
        return Err(IdError::ReservedUid);
    }
    Ok(())
}

/// Returns the stored id of the person channel between two users, `<uid>@<uid>` (semantics 4.2.1).
///
/// The uid with the larger CRC-32 comes first. If the checksums are equal, the bytewise larger uid comes first.
#[must_use]
pub fn compose(a: &str, b: &str) -> Text {
    let ha = crc32fast::hash(a.as_bytes());
    let hb = crc32fast::hash(b.as_bytes());
    let (x, y) = if (ha, a.as_bytes()) >= (hb, b.as_bytes()) { (a, b) } else { (b, a) };
    Text::concat([x, "@", y])
}

/// Splits a composed id such as `a@b` into its two parts. Returns `None` unless `id` has exactly one `@` (semantics
/// 4.2.2).
#[must_use]
pub fn split(id: &str) -> Option<(&str, &str)> {
    split_at_last(id, b'@').filter(|(a, _)| !a.as_bytes().contains(&b'@'))
}

/// Like `str::rsplit_once` with an ASCII separator, but faster for short texts.
fn split_at_last(text: &str, separator: u8) -> Option<(&str, &str)> {
    let at = text.bytes().rposition(|byte| byte == separator)?;
    Some((&text[..at], &text[at + 1..]))
}

/// Returns `id` without the command channel suffix.
#[must_use]
pub fn base_id(id: &str) -> &str {
    id.strip_suffix(CMD_SUFFIX).unwrap_or(id)
}

/// Returns the key of the channel whose settings and whose member, allow and deny lists apply to the channel `key`.
///
/// A command channel uses the settings and lists of its base channel (semantics 4.6.1). For any other channel, the
/// result equals `key`.
#[must_use]
pub fn base_key(key: &ChannelKey) -> ChannelKey {
    let base = base_id(&key.id);
    let id = if base.len() == key.id.len() { key.id.clone() } else { Text::from(base) };
    ChannelKey { id, kind: key.kind }
}

/// Returns the id of the command channel that belongs to the stored id `id` (semantics 4.2.8).
#[must_use]
pub fn command_id(id: &str) -> Text {
    if id.ends_with(CMD_SUFFIX) {
        return Text::from(id);
    }
    Text::concat([id, CMD_SUFFIX])
}

/// Returns the participant of the person channel `id` who is not `uid`, or `uid` if the user chats with themselves.
/// Returns `None` if `id` does not have the form `a@b`.
#[must_use]
pub fn peer<'a>(id: &'a str, uid: &str) -> Option<&'a str> {
    let (a, b) = split(id)?;
    Some(if a == uid { b } else { a })
}

/// Returns `true` for the ids that a client may not use as a channel id.
fn is_reserved_id(id: &str) -> bool {
    id == ONLINE_CMD || id == MANAGER_UID || id == SYSTEM_DEVICE
}

/// Returns `true` if a client may use `part` as an id, or as one side of an id that contains `@`.
fn is_valid_part(part: &str) -> bool {
    !part.is_empty() && !has_reserved_char(part)
}

/// Converts the channel `id` and type `kind` in a request from the user `from` to the stored key (semantics 4.2.3 to
/// 4.2.10).
///
/// # Errors
///
/// Returns `ChannelIDError` if the id is invalid, and `NotSupportChannelType` for type 0.
pub fn stored_key(from: &str, id: &str, kind: u8) -> Result<ChannelKey, ReasonCode> {
    use channel_type as t;
    if kind == 0 {
        return Err(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE);
    }
    if is_too_long(id, kind) || id.ends_with(CMD_SUFFIX) || is_reserved_id(id) {
        return Err(ReasonCode::CHANNEL_ID_ERROR);
    }
    let id = match kind {
        t::PERSON if is_valid_part(id) => compose(from, id),
        // A user sends only the agent's uid; an agent sends the full `user@agent` id (semantics 4.2.3).
        t::AGENT if is_valid_part(id) => Text::concat([from, "@", id]),
        t::AGENT | t::COMMUNITY_TOPIC => match split(id) {
            Some((a, b)) if is_valid_part(a) && is_valid_part(b) => Text::from(id),
            None if kind == t::COMMUNITY_TOPIC && is_valid_part(id) => Text::from(id),
            _ => return Err(ReasonCode::CHANNEL_ID_ERROR),
        },
        _ if kind != t::PERSON && is_valid_part(id) => Text::from(id),
        _ => return Err(ReasonCode::CHANNEL_ID_ERROR),
    };
    Ok(ChannelKey { id, kind })
}

/// Returns whether `id`, or a uid in the id of a person or agent channel, exceeds its limit.
fn is_too_long(id: &str, kind: u8) -> bool {
    let has_uids = matches!(kind, channel_type::PERSON | channel_type::AGENT);
    id.len() > limits::CHANNEL_ID_MAX || (has_uids && id.split('@').any(|uid| uid.len() > limits::UID_MAX))
}

/// Returns the user and the agent if `id` and `kind` name an agent channel by its stored id, `user@agent`.
#[must_use]
pub fn agent_channel_users(id: &str, kind: u8) -> Option<(&str, &str)> {
    split(id).filter(|_| kind == channel_type::AGENT && stored_key("", id, kind).is_ok())
}

/// Splits the text between two `|` of `last_msg_seqs` into the end of an id, a channel type and a seq. Returns `None`
/// if the text ends no entry, and so belongs to an id. The seq may be invalid, such as `undefined`.
#[must_use]
pub fn split_last_seq(part: &str) -> Option<(&str, u64, &str)> {
    let (rest, seq) = split_at_last(part, b':').filter(|(_, seq)| !seq.as_bytes().contains(&b'@'))?;
    let (id, kind) = split_at_last(rest, b':')?;
    Some((id, kind.parse().ok()?, seq))
}

/// Like [`stored_key`], for a new message.
///
/// # Errors
///
/// Also returns `ChannelIDError` if the stored id contains an entry of `last_msg_seqs`, as `x:1:1|ann` does. The SDKs
/// join the ids of their conversations without escaping, so such a conversation could hide the messages of another one.
pub fn stored_key_for_send(from: &str, id: &str, kind: u8) -> Result<ChannelKey, ReasonCode> {
    let key = stored_key(from, id, kind)?;
    let has_entry =
        key.id.as_bytes().contains(&b'|') && key.id.rsplit('|').skip(1).any(|part| split_last_seq(part).is_some());
    if has_entry { Err(ReasonCode::CHANNEL_ID_ERROR) } else { Ok(key) }
}

/// Converts the channel id in a backend's read request to the stored key (http-api 2.6, 4.7, 4.8).
///
/// Unlike [`stored_key`], this also accepts an id that is already in stored form, and the id of a command channel.
/// `login_uid` is the user for whom the channel is read, and may be empty. This function does not check access: use
/// [`super::access::resolve`] for a request that is made on behalf of a user.
///
/// # Errors
///
/// Returns the same errors as [`stored_key`]. For a person channel, also returns `ChannelIDError` if the two
/// participants cannot be determined or `login_uid` is not one of them.
pub fn stored_key_for_read(login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, ReasonCode> {
    let base = base_id(id);
    if is_too_long(base, kind) {
        return Err(ReasonCode::CHANNEL_ID_ERROR);
    }
    let composed = matches!(kind, channel_type::PERSON | channel_type::AGENT) && split(base).is_some();
    let mut key = if composed && login_uid.is_empty() {
        let (a, b) = split(base).expect("a composed id contains exactly one @");
        if !is_valid_part(a) || !is_valid_part(b) {
            return Err(ReasonCode::CHANNEL_ID_ERROR);
        }
        let id = if kind == channel_type::PERSON { compose(a, b) } else { Text::from(base) };
        ChannelKey { id, kind }
    } else if composed && kind == channel_type::PERSON {
        // Some backends send the stored `a@b` id even though they also send `login_uid`.
        match split(base) {
            Some((a, b)) if a == login_uid || b == login_uid => ChannelKey { id: compose(a, b), kind },
            _ => return Err(ReasonCode::CHANNEL_ID_ERROR),
        }
    } else if login_uid.is_empty() && matches!(kind, channel_type::PERSON | channel_type::AGENT) {
        return Err(ReasonCode::CHANNEL_ID_ERROR);
    } else {
        stored_key(login_uid, base, kind)?
    };
    if base.len() != id.len() {
        key.id = command_id(&key.id);
    }
    Ok(key)
}

/// Returns the id of the temporary channel for exactly these users (semantics 4.11.3).
///
/// The id is the decimal 64-bit FNV-1a hash of the sorted, deduplicated and comma-separated uids.
#[must_use]
pub fn temp_channel_id(uids: &[Text]) -> Text {
    let mut sorted: Vec<&Text> = uids.iter().collect();
    sorted.sort_unstable();
    sorted.dedup();
    // This is the 64-bit FNV offset basis. The multiplier below is the FNV prime.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for (i, uid) in sorted.into_iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        for byte in comma.bytes().chain(uid.bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    Text::from(alloc::format!("{hash}"))
}

/// Returns the channel key under which a user's own settings, allow list and deny list are stored. The id is the single
/// uid, not a composed id.
#[must_use]
pub fn person_key(uid: &Text) -> ChannelKey {
    ChannelKey { id: uid.clone(), kind: channel_type::PERSON }
}

#[cfg(test)]
mod tests {
    use crate::ids::channel::*;

    #[test]
    fn stored_form_of_a_chat_has_only_valid_uids() {
        let [longest, too_long] = [0, 1].map(|excess| compose("ann", &"b".repeat(limits::UID_MAX + excess)));
        for kind in [channel_type::PERSON, channel_type::AGENT] {
            for login_uid in ["", "ann"] {
                assert!(stored_key_for_read(login_uid, &longest, kind).is_ok());
                assert_eq!(stored_key_for_read(login_uid, &too_long, kind), Err(ReasonCode::CHANNEL_ID_ERROR));
            }
            assert_eq!(stored_key_for_send("ann", &too_long, kind), Err(ReasonCode::CHANNEL_ID_ERROR));
        }
    }

    #[test]
    fn compose_is_symmetric_and_split_reverses_it() {
        for (a, b) in [("u1", "u2"), ("a", "a"), ("群一", "x"), ("plumless", "buckeroo")] {
            let id = compose(a, b);
            assert_eq!(id, compose(b, a));
            let (x, y) = split(&id).unwrap();
            assert!((x, y) == (a, b) || (x, y) == (b, a));
            assert_eq!(peer(&id, a), Some(b));
        }
        // With equal CRC-32 values, the bytewise larger uid comes first, regardless of the argument order.
        assert_eq!(crc32fast::hash(b"plumless"), crc32fast::hash(b"buckeroo"));
        assert_eq!(&*compose("buckeroo", "plumless"), "plumless@buckeroo");
        assert_eq!(split("a@b@c"), None);
    }

    #[test]
    fn reserved_ids_are_rejected() {
        for id in ["", "a@b", "x#", "y____cmd", "systemcmdonline", "____manager", "____device"] {
            assert_eq!(stored_key("u", id, 1), Err(ReasonCode::CHANNEL_ID_ERROR), "{id}");
        }
        assert!(stored_key("u", SYSTEM_UID, 1).is_ok());
        assert_eq!(stored_key("u", "g", 0), Err(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE));
        for kind in 2..=255 {
            assert_eq!(stored_key("u", "g____cmd", kind), Err(ReasonCode::CHANNEL_ID_ERROR), "type {kind}");
            assert_eq!(stored_key("u", "systemcmdonline", kind), Err(ReasonCode::CHANNEL_ID_ERROR), "type {kind}");
        }
    }

    #[test]
    fn each_channel_type_maps_to_stored_key() {
        let id = |from: &str, id: &str, kind| stored_key(from, id, kind).map(|k| k.id);
        assert_eq!(id("u", "g", 2), Ok("g".into()));
        for kind in 12..=255 {
            assert_eq!(id("u", "g-vtr", kind), Ok("g-vtr".into()), "type {kind}");
        }
        assert_eq!(id("u", "v|1", 3), Ok("v|1".into()));
        assert_eq!(id("u", "c@t", 5), Ok("c@t".into()));
        assert_eq!(id("u", "c@t", 4), Err(ReasonCode::CHANNEL_ID_ERROR));
        // A user sends only the agent's uid; the agent sends the full id.
        assert_eq!(id("u", "bot", 11), Ok("u@bot".into()));
        assert_eq!(id("bot", "u@bot", 11), Ok("u@bot".into()));
        let read = |uid: &str, id: &str, kind| stored_key_for_read(uid, id, kind).map(|k| k.id);
        let ab = compose("a", "b");
        assert_eq!(read("a", "b", 1), Ok(ab.clone()));
        assert_eq!(read("", &ab, 1), Ok(ab.clone()));
        assert!(read("", "b", 1).is_err());
        assert_eq!(read("a", "g____cmd", 2), Ok("g____cmd".into()));
        assert_eq!(read("c", &ab, 1), Err(ReasonCode::CHANNEL_ID_ERROR));
        assert_eq!(temp_channel_id(&["b".into(), "a".into(), "b".into()]), temp_channel_id(&["a".into(), "b".into()]));
    }
}
