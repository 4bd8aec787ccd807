//! Channel ids: client form to stored form and back (semantics 4.2).

use crate::ids::{ChannelKey, channel_type};
use crate::limits;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// The built-in sender of the server itself.
pub const SYSTEM_UID: &str = "____system";
/// Marks a send that originates in the server.
pub const SYSTEM_DEVICE: &str = "____device";
pub const MANAGER_UID: &str = "____manager";
/// The command channel suffix.
pub const CMD_SUFFIX: &str = "____cmd";
/// The channel of commands that only reach who is online (1.10).
pub const ONLINE_CMD: &str = "systemcmdonline";

/// A uid or channel id must not contain these (semantics 1.12).
#[must_use]
pub fn has_reserved(s: &str) -> bool {
    s.bytes().any(|b| matches!(b, b'@' | b'#' | b'&'))
}

/// Whether a uid may be used by a client or given to the API (semantics 1.12). The error says what is wrong.
///
/// # Errors
/// It is blank, too long, or reserved.
pub fn check_uid(uid: &str) -> Result<(), &'static str> {
    if uid.trim().is_empty() || uid.len() > limits::UID_MAX || has_reserved(uid) {
        return Err("a uid must be 1 to 120 bytes and must not contain @, # or &");
    }
    if uid.ends_with(CMD_SUFFIX) || uid == SYSTEM_UID || uid == SYSTEM_DEVICE {
        return Err("this uid is the server's own; choose another");
    }
    Ok(())
}

/// Canonical id of the person channel of two uids: larger CRC-32 first, on equality the bytewise larger (4.2.1).
#[must_use]
pub fn compose(a: &str, b: &str) -> Text {
    let (ha, hb) = (crc32fast::hash(a.as_bytes()), crc32fast::hash(b.as_bytes()));
    let (x, y) = if (ha, a.as_bytes()) >= (hb, b.as_bytes()) { (a, b) } else { (b, a) };
    Text::concat([x, "@", y])
}

/// The two uids of a composed id; `None` unless there is exactly one `@` (4.2.2).
#[must_use]
pub fn split(id: &str) -> Option<(&str, &str)> {
    let (a, b) = id.split_once('@')?;
    (!b.contains('@')).then_some((a, b))
}

/// The id without the command suffix.
#[must_use]
pub fn base_id(id: &str) -> &str {
    id.strip_suffix(CMD_SUFFIX).unwrap_or(id)
}

/// The channel whose record and lists count: a command channel has none of its own (4.6.1).
#[must_use]
pub fn base_key(key: &ChannelKey) -> ChannelKey {
    let base = base_id(&key.id);
    let id = if base.len() == key.id.len() { key.id.clone() } else { Text::from(base) };
    ChannelKey { id, kind: key.kind }
}

/// The command channel of a stored id (4.2.8).
#[must_use]
pub fn command_id(id: &str) -> Text {
    if id.ends_with(CMD_SUFFIX) {
        return Text::from(id);
    }
    Text::concat([id, CMD_SUFFIX])
}

/// The other party of a person channel; `uid` itself for a note to self.
#[must_use]
pub fn peer<'a>(id: &'a str, uid: &str) -> Option<&'a str> {
    let (a, b) = split(id)?;
    Some(if a == uid { b } else { a })
}

/// The online-command channel's id, and the uids that no client may name.
fn is_reserved_id(id: &str) -> bool {
    id == ONLINE_CMD || id == MANAGER_UID || id == SYSTEM_DEVICE
}

/// Whether the part of an id may be given by a client: reserved characters aside, which depend on the type.
fn is_valid_part(part: &str) -> bool {
    !part.is_empty() && !has_reserved(part)
}

/// Stored form of an id given by a client: who speaks, the id as sent, its type (4.2.3 to 4.2.10).
///
/// # Errors
/// `ChannelIDError` for an id that breaks a rule, `NotSupportChannelType` for type 0.
pub fn stored_key(from: &str, id: &str, kind: u8) -> Result<ChannelKey, ReasonCode> {
    use channel_type as t;
    if kind == 0 {
        return Err(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE);
    }
    let too_long = id.len() > limits::CHANNEL_ID_MAX || (kind == t::PERSON && id.len() > limits::UID_MAX);
    if too_long || id.ends_with(CMD_SUFFIX) || is_reserved_id(id) {
        return Err(ReasonCode::CHANNEL_ID_ERROR);
    }
    let id = match kind {
        t::PERSON if is_valid_part(id) => compose(from, id),
        // A user names the agent; an agent names both (4.2.3).
        t::AGENT if is_valid_part(id) && id.len() <= limits::UID_MAX => Text::concat([from, "@", id]),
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

/// Stored form of an id that a back end reads by: it may name the stored form itself, and a command channel (http-api 2.6, 4.7, 4.8).
///
/// # Errors
/// As [`stored`].
pub fn stored_key_for_read(login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, ReasonCode> {
    let base = base_id(id);
    if base.len() > limits::CHANNEL_ID_MAX {
        return Err(ReasonCode::CHANNEL_ID_ERROR);
    }
    let composed = matches!(kind, channel_type::PERSON | channel_type::AGENT) && split(base).is_some();
    let mut key = if composed && login_uid.is_empty() {
        let (a, b) = split(base).expect("just looked at");
        if !is_valid_part(a) || !is_valid_part(b) {
            return Err(ReasonCode::CHANNEL_ID_ERROR);
        }
        let id = if kind == channel_type::PERSON { compose(a, b) } else { Text::from(base) };
        ChannelKey { id, kind }
    } else if composed && kind == channel_type::PERSON {
        // Some back ends name the pair although they name the reader.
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

/// Id of the temporary channel of exactly these users, in any order: the decimal FNV-1a 64 of their sorted uids (4.11.3).
#[must_use]
pub fn temp_channel_id(uids: &[Text]) -> Text {
    let mut sorted: Vec<&Text> = uids.iter().collect();
    sorted.sort_unstable();
    sorted.dedup();
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for (i, uid) in sorted.into_iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        for byte in comma.bytes().chain(uid.bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    Text::from(alloc::format!("{hash}"))
}

/// The "channel" that a person's record and lists are kept under.
#[must_use]
pub fn person_key(uid: &Text) -> ChannelKey {
    ChannelKey { id: uid.clone(), kind: channel_type::PERSON }
}

#[cfg(test)]
mod tests {
    use crate::ids::channel::*;

    #[test]
    fn compose_is_symmetric_and_split_reverses_it() {
        for (a, b) in [("u1", "u2"), ("a", "a"), ("群一", "x"), ("plumless", "buckeroo")] {
            let id = compose(a, b);
            assert_eq!(id, compose(b, a));
            let (x, y) = split(&id).unwrap();
            assert!((x, y) == (a, b) || (x, y) == (b, a));
            assert_eq!(peer(&id, a), Some(b));
        }
        // Equal CRC-32: the bytewise larger comes first, whatever the argument order.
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
        // A user names the agent, the agent the pair.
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
