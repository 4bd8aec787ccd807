//! Properties that depend on the channel type: whom the id names, and whether the channel appears in conversation lists
//! (semantics 4.5). A *visitor* is the customer in a support chat.

pub use super::channel_type::{ChannelClass, class};

use super::{ChannelKey, channel, channel_type as t};

/// Returns `true` if the channel can appear in conversation lists, which only those for commands to a list of users
/// cannot. A user may have thousands of them, and each would cost every sync a read of an empty log.
#[must_use]
pub fn in_conversations(id: &str, kind: u8) -> bool {
    // See `channel::temp_channel_id`. The rare hash with fewer digits only causes that read.
    kind != t::TEMP || id.len() < 15 || id.parse::<u64>().is_err()
}

/// Returns `true` for temporary and live channels, which have neither search nor receipts.
#[must_use]
pub const fn is_short_lived(kind: u8) -> bool {
    matches!(kind, t::TEMP | t::LIVE)
}

/// Returns `true` if a sender may restrict a message in this type of channel to an audience, that is, to some of the
/// members (semantics 4.11.7).
#[must_use]
pub const fn supports_audience(kind: u8) -> bool {
    !is_two_party(kind)
}

/// Returns `true` if a channel of this type can be open to non-members. Its record decides (semantics 5.11).
#[must_use]
pub const fn can_be_open(kind: u8) -> bool {
    matches!(class(kind), ChannelClass::Info | ChannelClass::Room)
}

/// Returns `true` for person and agent channels, whose stored id names their two participants.
#[must_use]
pub const fn is_two_party(kind: u8) -> bool {
    matches!(kind, t::PERSON | t::AGENT)
}

/// Returns the two participants of a person or agent channel, or `None` for other types. These participants need not be
/// on a member list.
#[must_use]
pub fn pair(key: &ChannelKey) -> Option<(&str, &str)> {
    is_two_party(key.kind).then(|| channel::split(channel::base_id(&key.id))).flatten()
}

/// Returns the visitor of a customer service or visitors channel, or `None` if there is none. The visitor takes part in
/// addition to the members (semantics 4.2.4, 4.2.6).
#[must_use]
pub fn visitor(key: &ChannelKey) -> Option<&str> {
    let base = channel::base_id(&key.id);
    match key.kind {
        // A uid may contain the separator, as in `auth0|65f1`.
        t::CUSTOMER_SERVICE => base.rsplit_once('|').map(|(visitor, _)| visitor).filter(|v| !v.is_empty()),
        t::VISITORS => Some(base),
        _ => None,
    }
}

/// Returns `true` if the id of the channel `key` names the user `uid`.
#[must_use]
pub fn names(key: &ChannelKey, uid: &str) -> bool {
    pair(key).map_or_else(|| visitor(key) == Some(uid), |(a, b)| uid == a || uid == b)
}

/// Returns the named user whom the messages of `sender` reach, and whose deny list and allow list therefore apply.
#[must_use]
pub fn counterpart<'a>(key: &'a ChannelKey, sender: &str) -> Option<&'a str> {
    let named = pair(key).map(|(a, b)| if a == sender { b } else { a }).or_else(|| visitor(key));
    // As upstream, a user's lists also apply to the direct chat with oneself.
    named.filter(|uid| key.kind == t::PERSON || *uid != sender)
}

/// Returns the participants who get a membership row when the channel's first message is stored (semantics 6.2.3,
/// 6.2.8). That row adds the channel to the user's conversations.
pub fn participants(key: &ChannelKey) -> impl Iterator<Item = &str> {
    let (a, b) = pair(key).map_or((visitor(key), None), |(a, b)| (Some(a), (a != b).then_some(b)));
    a.into_iter().chain(b)
}

/// Returns `true` if `uid` belongs to a visitor (semantics 1.11).
#[must_use]
pub fn is_visitor(uid: &str) -> bool {
    uid.ends_with("___vstr")
}

/// Returns `false` if `uid` belongs to a visitor, and the channel is not one to which visitors send (semantics 3.2.4).
#[must_use]
pub fn passes_visitor_rule(key: &ChannelKey, uid: &str) -> bool {
    !is_visitor(uid) || key.kind == t::VISITORS || visitor(key) == Some(uid)
}
