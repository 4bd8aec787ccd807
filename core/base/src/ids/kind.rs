//! What the type of a channel decides (the table of semantics 4.5).

use super::{ChannelKey, channel, channel_type as t};
use wukong_proto::Text;

/// Who may send, the system aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendPermission {
    Everyone,
    /// Members who are not denied, and allowed if anybody is (4.6.3).
    Members,
    /// The lists of the receiver (4.6.4).
    Person,
    /// The two that the id names.
    Pair,
    /// The visitor whose id it is; others as members.
    Visitors,
}

/// The rules of one type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelRules {
    pub permission: SendPermission,
    /// `ban` and `disband` of its record are binding.
    pub enforces_flags: bool,
    /// Who is not on record may not be written to: reason 5.
    pub requires_record: bool,
    /// Shown in conversation lists.
    pub in_conversations: bool,
}

/// The rules of a type; those of groups for one that has no name (13 to 255), which applications use as they like (wire-protocol 6.4).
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

/// Whether a message of such a channel may be for some only (semantics 4.11.7): not where two talk.
#[must_use]
pub const fn supports_audience(kind: u8) -> bool {
    !matches!(kind, t::PERSON | t::AGENT)
}

/// The two whose channel it is, who need no list: of types 1 and 11.
#[must_use]
pub fn pair(key: &ChannelKey) -> Option<(&str, &str)> {
    matches!(key.kind, t::PERSON | t::AGENT).then(|| channel::split(channel::base_id(&key.id))).flatten()
}

/// Who takes part beside the members: the visitor of types 3 and 10 (4.2.4, 4.2.6).
#[must_use]
pub fn visitor(key: &ChannelKey) -> Option<&str> {
    let base = channel::base_id(&key.id);
    match key.kind {
        t::CUSTOMER_SERVICE => base.split_once('|').map(|(visitor, _)| visitor).filter(|v| !v.is_empty()),
        t::VISITORS => Some(base),
        _ => None,
    }
}

/// Whose membership rows its first message makes (6.2.3, 6.2.8).
pub fn participants(key: &ChannelKey, person_whitelist: bool) -> impl Iterator<Item = &str> {
    // With allow lists a person's row comes with the list.
    let parties = pair(key).filter(|_| key.kind == t::AGENT || !person_whitelist);
    let visitor = (key.kind == t::CUSTOMER_SERVICE).then(|| visitor(key)).flatten();
    let (a, b) = parties.map_or((visitor, None), |(a, b)| (Some(a), (a != b).then_some(b)));
    a.into_iter().chain(b)
}

/// Whether the uid is that of a visitor (semantics 1.11).
#[must_use]
pub fn is_visitor(uid: &Text) -> bool {
    uid.ends_with("___vstr")
}

/// Whether a visitor may send there (3.2.4).
#[must_use]
pub fn is_open_to_visitor(key: &ChannelKey, uid: &Text) -> bool {
    match key.kind {
        t::VISITORS => true,
        t::CUSTOMER_SERVICE => visitor(key) == Some(&**uid),
        _ => false,
    }
}
