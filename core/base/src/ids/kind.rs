//! Rules that depend on the channel type: who may send, who takes part, and whether the channel appears in conversation
//! lists (the table in semantics 4.5).
//!
//! A *channel record* is the stored row with a channel's settings. A *visitor* is a guest user of a customer service
//! chat.

use super::{ChannelKey, channel, channel_type as t};
use wukong_proto::Text;

/// The users who may send to a channel. The server itself and system accounts are exempt from this check, and so are
/// backends unless they request it (semantics 4.6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendPermission {
    /// Any user may send.
    Everyone,
    /// Members may send unless they are on the deny list. If the allow list is not empty, a sender must also be on the
    /// allow list (semantics 4.6.3).
    Members,
    /// The recipient's own deny list and allow list decide (semantics 4.6.4).
    Person,
    /// Only the two users in the channel id may send.
    Pair,
    /// The visitor whose uid is the channel id may send. Other users are checked as for [`Self::Members`].
    Visitors,
}

/// The rules of one channel type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelRules {
    /// The users who may send to the channel.
    pub permission: SendPermission,
    /// Whether the `ban` and `disband` flags of the channel record are enforced.
    pub enforces_flags: bool,
    /// Whether the channel record must exist. If it is missing, a SEND is rejected with reason code 5
    /// (`ChannelNotExist`).
    pub requires_record: bool,
    /// Whether the channel appears in conversation lists.
    pub in_conversations: bool,
}

/// Returns the rules of the channel type `kind`.
///
/// Types 13 to 255 are free for applications to use, and follow the rules of groups (wire-protocol 6.4).
#[must_use]
pub const fn rules(kind: u8) -> ChannelRules {
    let group = ChannelRules {
        permission: SendPermission::Members,
        enforces_flags: true,
        requires_record: true,
        in_conversations: true,
    };
    match kind {
        t::PERSON => ChannelRules { permission: SendPermission::Person, requires_record: false, ..group },
        t::CUSTOMER_SERVICE | t::INFO => ChannelRules {
            permission: SendPermission::Everyone,
            enforces_flags: false,
            requires_record: false,
            ..group
        },
        t::TEMP => ChannelRules { requires_record: false, in_conversations: false, ..group },
        t::LIVE => ChannelRules { in_conversations: false, ..group },
        t::VISITORS => ChannelRules {
            permission: SendPermission::Visitors,
            enforces_flags: false,
            requires_record: false,
            ..group
        },
        t::AGENT => {
            ChannelRules { permission: SendPermission::Pair, enforces_flags: false, requires_record: false, ..group }
        }
        _ => group,
    }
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
    matches!(kind, t::INFO | t::DATA | t::LIVE)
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
        t::CUSTOMER_SERVICE => base.split_once('|').map(|(visitor, _)| visitor).filter(|v| !v.is_empty()),
        t::VISITORS => Some(base),
        _ => None,
    }
}

/// Returns the participants who get a membership row when the channel's first message is stored (semantics 6.2.3,
/// 6.2.8). That row adds the channel to the user's conversations.
///
/// `person_whitelist` is the server setting that enables allow lists for person channels.
pub fn participants(key: &ChannelKey, person_whitelist: bool) -> impl Iterator<Item = &str> {
    // If `person_whitelist` is enabled, a person channel's membership row is created together with the allow list entry
    // instead.
    let parties = pair(key).filter(|_| key.kind == t::AGENT || !person_whitelist);
    let visitor = (key.kind == t::CUSTOMER_SERVICE).then(|| visitor(key)).flatten();
    let (a, b) = parties.map_or((visitor, None), |(a, b)| (Some(a), (a != b).then_some(b)));
    a.into_iter().chain(b)
}

/// Returns `true` if `uid` belongs to a visitor (semantics 1.11).
#[must_use]
pub fn is_visitor(uid: &Text) -> bool {
    uid.ends_with("___vstr")
}

/// Returns `true` if the visitor `uid` passes the extra check for visitors when sending to the channel (semantics
/// 3.2.4). The channel's [`SendPermission`] still applies.
#[must_use]
pub fn is_open_to_visitor(key: &ChannelKey, uid: &Text) -> bool {
    match key.kind {
        t::VISITORS => true,
        t::CUSTOMER_SERVICE => visitor(key) == Some(&**uid),
        _ => false,
    }
}
